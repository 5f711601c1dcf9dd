//! `DUMP`: serializes a value in the format of Redis.

use ringhold_request::error::Failure;
use ringhold_store::collection::{Kind, View};
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_wire::rdb;
use ringhold_wire::rdb::encode::Payload;
use ringhold_wire::resp::table::CommandId;

use super::expire::millis;
use crate::commands::atomic::LockScope;
use crate::commands::collections::{Task, streams};
use crate::commands::entry::{Usage, ValueType};
use crate::commands::wall_time::WallTime;
use crate::commands::{Call, CommandResult};

/// `DUMP key`
pub(crate) fn dump(call: &mut Call<'_, '_>) -> CommandResult {
    call.atomically(LockScope::Command(CommandId::Dump), |call| {
        let (key, wall) = (call.key(1), call.wall_time());
        let kind = call.access.read(key.at.slot, |shard| match shard.peek(key, call.now) {
            Lookup::Hit(entry) => Kind::of(entry.kind()),
            Lookup::Miss | Lookup::Expired => None,
        });
        let Some(kind) = kind else { return dump_string(call) };
        call.view_collection(1, kind, &mut |view, task| {
            if view.is_empty() {
                return task.bulk_or_null(None);
            }
            let payload = of_collection(view, wall, task)?;
            task.bulk(&payload.finish())
        })
    })
}

fn dump_string(call: &mut Call<'_, '_>) -> CommandResult {
    let (target, limits) = (call.target(1, ValueType::String), call.limits());
    let usage = if call.state.is_no_touch { Usage::Peek } else { Usage::Touch };
    let payload = call.read(target, usage, |entry, _, _| {
        let value = entry.value()?;
        let value = value.get();
        limits.admit_reply(value.len())?;
        let mut payload = Payload::new(rdb::Kind::String, value.len());
        match value {
            ValueRef::Bytes(bytes) => payload.append(bytes),
            ValueRef::Large(large) => large.chunks().for_each(|chunk| payload.append(chunk)),
        }
        Ok::<_, Failure>(payload.finish())
    })?;
    match payload.transpose()? {
        Some(payload) => {
            call.access.add_work(payload.len() as u64);
            call.reply().bulk(&payload);
        }
        None => call.reply().null(),
    }
    Ok(())
}

pub(super) fn of_collection(
    view: View<'_>,
    wall: WallTime,
    task: &mut Task<'_>,
) -> Result<Payload, Failure> {
    task.visit(view.stored_len())?;
    let mut payload = match view.kind() {
        Kind::Stream => return streams::dump(view, wall, task),
        Kind::Hash if view.iter().any(|it| it.deadline.is_some()) => {
            Payload::hash_with_ttls(view.len())
        }
        Kind::Hash => Payload::new(rdb::Kind::Hash, view.len()),
        Kind::Set => Payload::new(rdb::Kind::Set, view.len()),
        Kind::SortedSet => Payload::new(rdb::Kind::SortedSet, view.len()),
        Kind::List => Payload::new(rdb::Kind::List, view.len()),
    };
    for element in view.iter() {
        let (name, value, score) = (&*element.name, &*element.value, element.score);
        let deadline_ms = element.deadline.map(|it| wall.to_unix(millis(it), task.clock));
        task.touch(name.len() + value.len())?;
        payload.element(rdb::Element { name, value, score, deadline_ms });
        task.limits.admit_reply(payload.encoded_len())?;
    }
    Ok(payload)
}
