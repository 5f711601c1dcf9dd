//! `XINFO`: describes a stream, its groups and their consumers.

use ringhold_request::args::Args;
use ringhold_request::args::stream_id::StreamId;
use ringhold_store::collection::{Kind, View};
use ringhold_wire::resp::table::CommandId;

use super::group::Group;
use super::stream::Stream;
use super::{NO_KEY, bad_options, no_group};
use crate::commands::collections::Task;
use crate::commands::server::command;
use crate::commands::wall_time::WallTime;
use crate::commands::{Call, CommandResult};

/// The default length of the lists in `XINFO STREAM … FULL`.
const COUNT_DEFAULT: usize = 10;
/// Describing a group or a consumer takes about this many lookups.
const LOOKUPS: usize = 4;

/// `XINFO STREAM | GROUPS | CONSUMERS key …`, `XINFO HELP`
pub(crate) fn xinfo(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, wall) = (call.args, call.wall_time());
    if args.is(1, "help") {
        command::help(call, CommandId::XInfo);
        return Ok(());
    }
    call.view_collection(2, Kind::Stream, &mut |view, task| describe(args, wall, view, task))
}

fn describe(args: Args<'_>, wall: WallTime, view: View<'_>, task: &mut Task<'_>) -> CommandResult {
    let stream = Some(Stream::of(view)).filter(Stream::exists).ok_or(NO_KEY)?;
    if args.is(1, "consumers") {
        return consumers(Group::find(view, args.get(3)).ok_or_else(|| no_group(args))?, task);
    }
    if args.is(1, "groups") {
        return groups(&stream, task);
    }
    let count = match args.len() {
        3 => return summary(&stream, task),
        4 if args.is(3, "full") => COUNT_DEFAULT,
        6 if args.is(3, "full") && args.is(4, "count") => {
            args.integer(5)?.try_into().unwrap_or(COUNT_DEFAULT)
        }
        _ => return Err(bad_options(args)),
    };
    Details { count: if count == 0 { usize::MAX } else { count }, wall }.stream(&stream, task)
}

/// Replies with the name of a field, and returns the task for its value.
fn field<'t, 'o>(name: &str, task: &'t mut Task<'o>) -> &'t mut Task<'o> {
    task.reply().bulk(name.as_bytes());
    task
}

/// Starts the description of a group or consumer, which has `field_count` fields.
fn begin(name: &[u8], field_count: usize, task: &mut Task<'_>) -> CommandResult {
    task.search(LOOKUPS)?;
    task.reply().map(field_count);
    field("name", task).bulk(name)
}

fn consumers(group: Group<'_>, task: &mut Task<'_>) -> CommandResult {
    let now_ms = task.clock.as_millis();
    let since = |time_ms| now_ms.saturating_sub(time_ms).cast_signed();
    task.array_of(group.consumers().1, |consumer, task| {
        begin(consumer.name, 4, task)?;
        field("pending", task).count(group.pending_count(Some(consumer.name)))?;
        field("idle", task).reply().integer(since(consumer.seen_ms));
        field("inactive", task).reply().integer(consumer.active_ms.map_or(-1, since));
        Ok(())
    })
}

fn groups(stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
    task.array_of(Group::all(stream.view).1, |group, task| {
        begin(group.name, 6, task)?;
        field("consumers", task).count(group.consumers().0)?;
        field("pending", task).count(group.pending_count(None))?;
        position(group, stream, task)
    })
}

/// Replies with the three fields that tell how far a group has read.
fn position(group: Group<'_>, stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
    field("last-delivered-id", task).stream_id(group.last_id)?;
    let read_count = group.read_count.map(u64::cast_signed);
    for (name, number) in [("entries-read", read_count), ("lag", group.lag(stream))] {
        match number {
            Some(number) => field(name, task).reply().integer(number),
            None => field(name, task).reply().null(),
        }
    }
    Ok(())
}

/// Starts the description of a stream, to which the caller adds `more_count` fields.
fn header(stream: &Stream<'_>, more_count: usize, task: &mut Task<'_>) -> CommandResult {
    task.reply().map(7 + more_count);
    field("length", task).reply().unsigned(stream.len);
    // Clients require these two fields. Blocks and records are their closest equivalents.
    field("radix-tree-keys", task).count(stream.block_count())?;
    field("radix-tree-nodes", task).count(stream.view.stored_len())?;
    field("last-generated-id", task).stream_id(stream.last_id)?;
    field("max-deleted-entry-id", task).stream_id(stream.deleted_id_max)?;
    field("entries-added", task).reply().integer(stream.added_count.cast_signed());
    field("recorded-first-entry-id", task).stream_id(stream.first_id())
}

fn summary(stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
    header(stream, 3, task)?;
    field("groups", task).count(Group::all(stream.view).0)?;
    for (name, entry) in
        [("first-entry", stream.first_entry()), ("last-entry", stream.last_entry())]
    {
        match entry {
            Some(entry) => entry.reply(field(name, task))?,
            None => field(name, task).reply().null(),
        }
    }
    Ok(())
}

/// Writes the reply to `XINFO STREAM … FULL`.
#[derive(Clone, Copy)]
struct Details {
    /// Maximum length of each list of entries.
    count: usize,
    wall: WallTime,
}

impl Details {
    fn stream(self, stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
        header(stream, 2, task)?;
        let entries = stream.entries(StreamId::ALL).take(self.count);
        field("entries", task).array_of(entries, |entry, task| entry.reply(task))?;
        field("groups", task).array_of(Group::all(stream.view).1, |group, task| {
            begin(group.name, 7, task)?;
            position(group, stream, task)?;
            self.pending(group, None, task)?;
            field("consumers", task).array_of(group.consumers().1, |consumer, task| {
                begin(consumer.name, 5, task)?;
                self.time(Some(consumer.seen_ms), field("seen-time", task));
                self.time(consumer.active_ms, field("active-time", task));
                self.pending(group, Some(consumer.name), task)
            })
        })
    }

    fn pending(
        self,
        group: Group<'_>,
        consumer: Option<&[u8]>,
        task: &mut Task<'_>,
    ) -> CommandResult {
        field("pel-count", task).count(group.pending_count(consumer))?;
        let all = group.pending_in(consumer, &StreamId::ALL).take(self.count);
        field("pending", task).array_of(all, |pending, task| {
            task.search(1)?;
            task.reply().array(3 + usize::from(consumer.is_none()));
            task.stream_id(pending.id)?;
            if consumer.is_none() {
                task.bulk(pending.consumer)?;
            }
            self.time(Some(pending.delivered_ms), task);
            task.reply().unsigned(pending.delivery_count);
            Ok(())
        })
    }

    fn time(self, time_ms: Option<u64>, task: &mut Task<'_>) {
        let unix_ms = time_ms.map_or(-1, |it| self.wall.to_unix(it.cast_signed(), task.clock));
        task.reply().integer(unix_ms);
    }
}
