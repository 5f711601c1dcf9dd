//! `XGROUP`: creates, moves and removes consumer groups and their consumers.

use ringhold_request::args::Args;
use ringhold_request::args::stream_id::StreamId;
use ringhold_request::args::stream_read::check_name;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Kind, View};
use ringhold_wire::resp::table::CommandId;

use super::group::Group;
use super::stream::Stream;
use super::{bad_options, no_group};
use crate::commands::collections::Task;
use crate::commands::server::command;
use crate::commands::{Call, CommandResult};

const NEEDS_KEY: Failure = Failure::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

/// The options of `CREATE` and `SETID`.
#[derive(Clone, Copy, Default)]
struct Options {
    may_create_stream: bool,
    read_count: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let (mut options, mut idxs) = (Self::default(), 5..args.len());
        while let Some(idx) = idxs.next() {
            if args.is(idx, "mkstream") && args.is(1, "create") {
                options.may_create_stream = true;
            } else if args.is(idx, "entriesread")
                && let Some(idx) = idxs.next()
            {
                let count @ -1.. = args.integer(idx)? else {
                    return Err(Failure::text("ERR value for ENTRIESREAD must be positive or -1"));
                };
                options.read_count = count.try_into().ok();
            } else {
                return Err(bad_options(args));
            }
        }
        Ok(options)
    }
}

/// `XGROUP CREATE | SETID | DESTROY | CREATECONSUMER | DELCONSUMER key group …`, `XGROUP HELP`
pub(crate) fn xgroup(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, options) = (call.args, Options::parse(call.args)?);
    if args.is(1, "help") {
        command::help(call, CommandId::XGroup);
        return Ok(());
    }
    call.edit_collection(2, Kind::Stream, &mut |view, task| edit(args, options, view, task))
        .map(drop)
}

fn edit(args: Args<'_>, options: Options, view: View<'_>, task: &mut Task<'_>) -> CommandResult {
    let (mut stream, name, arg) = (Stream::of(view), args.get(3), args.get(4));
    if !stream.exists() && !options.may_create_stream {
        return Err(NEEDS_KEY);
    }
    let place = |mut group: Group<'_>, id, task: &mut Task<'_>| {
        (group.last_id, group.read_count) = (id, options.read_count);
        task.reply().ok();
        group.save(task)
    };
    match (args.get(1).to_ascii_lowercase().as_slice(), Group::find(view, name)) {
        (b"create", found) => {
            let id = if arg == b"$" { stream.last_id } else { StreamId::parse(arg)? };
            if found.is_some() {
                return Err(Failure::text("BUSYGROUP Consumer Group name already exists"));
            }
            place(Group::add(&mut stream, name)?, id, task)?;
            stream.save(task)
        }
        (b"destroy", None) => task.count(0),
        (_, None) => Err(no_group(args)),
        (b"destroy", Some(group)) => {
            group.destroy(task)?;
            task.count(1)
        }
        (b"setid", Some(group)) if arg == b"$" => place(group, stream.last_id, task),
        (b"setid", Some(group)) => place(group, StreamId::parse_bound(arg, 0)?, task),
        (b"createconsumer", Some(group)) if !group.has_consumer(arg) => {
            check_name(arg)?;
            group.note_attempt(arg, 0, task)?;
            task.count(1)
        }
        (b"delconsumer", Some(group)) if group.has_consumer(arg) => {
            group.remove_consumer(arg, task)?;
            task.count(group.pending_count(Some(arg)))
        }
        // The consumer to create exists, or the one to delete does not.
        (_, Some(_)) => task.count(0),
    }
}
