//! `XACK` and `XPENDING`: acknowledge and list the pending entries of a group.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ringhold_request::args::Args;
use ringhold_request::args::collection::magnitude;
use ringhold_request::args::stream_id::StreamId;
use ringhold_request::error::Failure;
use ringhold_store::collection::Kind;

use super::group::Group;
use super::no_key_or_group;
use crate::commands::collections::Task;
use crate::commands::{Call, CommandResult};

/// `XACK key group id [id …]`
pub(crate) fn xack(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    call.edit_collection(1, Kind::Stream, &mut |view, task| {
        let Some(group) = Group::find(view, args.get(2)) else { return task.count(0) };
        task.search(args.len())?;
        let ids: Result<BTreeSet<_>, _> = args.from(3).values().map(StreamId::parse).collect();
        let mut count = 0;
        for pending in ids?.into_iter().filter_map(|id| group.pending(id)) {
            group.acknowledge(pending, task)?;
            count += 1;
        }
        task.count(count)
    })?;
    Ok(())
}

/// `XPENDING key group [[IDLE milliseconds] start end count [consumer]]`
pub(crate) fn xpending(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let (key, name) = (args.get(1), args.get(2));
    let query = (args.len() > 3).then(|| Query::parse(args.from(3))).transpose()?;
    call.view_collection(1, Kind::Stream, &mut |view, task| {
        let group = Group::find(view, name).ok_or_else(|| no_key_or_group(key, name))?;
        match &query {
            Some(query) => query.reply(group, task),
            None => summarize(group, task),
        }
    })
}

struct Query<'a> {
    idle_ms_min: u64,
    ids: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    fn parse(mut args: Args<'a>) -> Result<Self, Failure> {
        let mut idle_ms_min = 0;
        if args.len() >= 3 && args.is(0, "idle") {
            (idle_ms_min, args) = (args.integer(1)?.try_into().unwrap_or(0), args.from(2));
        }
        if !matches!(args.len(), 3 | 4) {
            return Err(Failure::SYNTAX);
        }
        let count = magnitude(args.integer(2)?.max(0));
        let ids = StreamId::parse_range(args.get(0), args.get(1))?;
        Ok(Self { idle_ms_min, ids, count, consumer: args.values().nth(3) })
    }

    fn reply(&self, group: Group<'_>, task: &mut Task<'_>) -> CommandResult {
        let (mut all, mut found) = (group.pending_in(self.consumer, &self.ids), Vec::new());
        while found.len() < self.count
            && let Some(pending) = all.next()
        {
            let is_idle = pending.idle_ms(task) >= self.idle_ms_min;
            if is_idle || self.consumer.is_some() { task.search(1) } else { task.visit(1) }?;
            found.extend(is_idle.then_some(pending));
        }
        task.array_of(found.iter(), |pending, task| {
            task.reply().array(4);
            task.stream_id(pending.id)?;
            task.bulk(pending.consumer)?;
            for number in [pending.idle_ms(task), pending.delivery_count] {
                task.reply().unsigned(number);
            }
            Ok(())
        })
    }
}

fn summarize(group: Group<'_>, task: &mut Task<'_>) -> CommandResult {
    task.reply().array(4);
    task.count(group.pending_count(None))?;
    let mut all = group.pending_in(None, &StreamId::ALL);
    let Some(first) = all.next() else {
        task.reply().null();
        task.reply().null();
        task.reply().null_array();
        return Ok(());
    };
    task.stream_id(first.id)?;
    task.stream_id(all.next_back().unwrap_or(first).id)?;
    let (consumer_count, consumers) = group.consumers();
    task.search(consumer_count)?;
    let counts = consumers.map(|it| (it.name, group.pending_count(Some(it.name))));
    task.array_of(counts.filter(|(_, count)| *count > 0), |(name, count), task| {
        task.reply().array(2);
        task.bulk(name)?;
        task.bulk(count.to_string().as_bytes())
    })
}
