//! Commands about the node and its cluster. This file has the small ones: `TIME`, `MODULE`,
//! `WAIT` and `WAITAOF`.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

pub(super) mod acl;
pub(crate) mod backup;
pub(crate) mod cluster;
mod colocation;
pub(super) mod command;
pub(super) mod config;
pub(super) mod diagnostics;
pub(super) mod hotkeys;
pub(super) mod import;
pub(super) mod info;
pub(super) mod latency;
pub(super) mod load;
pub(super) mod memory_stats;
pub(crate) mod proposal;
pub(super) mod reports;
mod requirepass;
pub(crate) mod save;
pub(crate) mod sentinel;
pub(super) mod shutdown;
pub(super) mod sync;
pub(super) mod traces;

use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_types::time::Duration;
use ringhold_wire::resp::table::CommandId;

use super::{Call, CommandResult};
use crate::connection::{Awaited, WaitCommand};

/// `MODULE HELP | LIST`
pub(super) fn module(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.is(1, "list") {
        call.reply().array(0);
    } else {
        command::help(call, CommandId::Module);
    }
    Ok(())
}

/// `TIME`: returns the Unix time as seconds and microseconds.
pub(super) fn time(call: &mut Call<'_, '_>) -> CommandResult {
    let micros = call.node.clock.wall(call.now).unix_micros;
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk((micros / 1_000_000).to_string().as_bytes());
    reply.bulk((micros % 1_000_000).to_string().as_bytes());
    Ok(())
}

/// `WAIT replicas timeout`
///
/// A write is acknowledged only once every in-sync replica has it, so this replies at once if there
/// are enough backups. Otherwise it blocks until there are, for at most `timeout` milliseconds
/// unless that is 0. It never blocks inside a transaction, which holds shard locks.
pub(super) fn wait(call: &mut Call<'_, '_>) -> CommandResult {
    let replicas = call.integer(1)?;
    wait_for(Awaited::Backups, Some(replicas), 2, call)
}

/// `WAITAOF numlocal numreplicas timeout`: replies as a Redis without append-only files does.
pub(super) fn waitaof(call: &mut Call<'_, '_>) -> CommandResult {
    let local = Some(call.integer(1)?).filter(|count| (0..=1).contains(count));
    let local =
        local.ok_or(Failure::text("ERR value is out of range, value must between 0 and 1"))?;
    let replicas = call.integer(2).ok().filter(|count| *count >= 0);
    let replicas = replicas.ok_or(Failure::text("ERR value is out of range, must be positive"))?;
    if local == 1 {
        timeout(call, 3)?;
        return Err(Failure::text(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    wait_for(Awaited::Logs, (replicas == 0).then_some(0), 3, call)
}

fn timeout(call: &Call<'_, '_>, idx: usize) -> Result<Option<Duration>, Failure> {
    let millis = number::parse_i64(call.args.get(idx)).ok_or(Failure::BAD_TIMEOUT)?;
    let millis = u64::try_from(millis).map_err(|_| Failure::NEGATIVE_TIMEOUT)?;
    Ok((millis > 0).then(|| Duration::from_millis(millis)))
}

fn wait_for(
    awaited: Awaited,
    backups_min: Option<i64>,
    timeout_idx: usize,
    call: &mut Call<'_, '_>,
) -> CommandResult {
    let until = timeout(call, timeout_idx)?.map(|timeout| call.now.instant.after(timeout));
    let is_atomic =
        call.access.is_holding() || call.access.transaction.is_some() || call.is_replayed();
    let backups = call.node.latest_view.backups();
    let is_met = backups_min.is_some_and(|count| count <= backups);
    if is_met || is_atomic || call.node.process.is_draining.load(Ordering::Relaxed) {
        awaited.reply(backups, &mut call.reply());
    } else {
        call.state.begin_wait(WaitCommand { awaited, backups_min, until, has_reply: true });
    }
    Ok(())
}
