//! Commands about the node and its cluster. This file has the small ones: `TIME`, `ROLE` and
//! `WAIT`.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

pub(super) mod acl;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(super) mod command;
pub(super) mod config;
pub(super) mod diagnostics;
pub(super) mod hotkeys;
pub(super) mod info;
pub(super) mod key_counts;
pub(super) mod latency;
pub(super) mod load;
pub(crate) mod proposal;
pub(super) mod reports;
pub(super) mod save;
pub(crate) mod sentinel;
pub(super) mod traces;

use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_types::time::Duration;

use super::{Call, CommandResult};
use crate::session::resp::Wait;

/// `TIME`: returns the Unix time as seconds and microseconds.
pub(super) fn time(call: &mut Call<'_, '_>) -> CommandResult {
    let micros = call.node.clock.wall(call.now).unix_micros;
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk((micros / 1_000_000).to_string().as_bytes());
    reply.bulk((micros % 1_000_000).to_string().as_bytes());
    Ok(())
}

/// `ROLE`: always reports `master`, because every node accepts writes for every key.
pub(super) fn role(call: &mut Call<'_, '_>) -> CommandResult {
    let mut reply = call.reply();
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(0);
    reply.array(0);
    Ok(())
}

/// `WAIT replicas timeout`
///
/// A write is acknowledged only once every in-sync replica has it, so this replies at once if there
/// are enough backups. Otherwise it blocks for `timeout` milliseconds, or indefinitely for 0. It
/// never blocks inside a transaction, which holds shard locks.
pub(super) fn wait(call: &mut Call<'_, '_>) -> CommandResult {
    let replicas = call.integer(1)?;
    let millis = number::parse_i64(call.args.get(2)).ok_or(Failure::BAD_TIMEOUT)?;
    let millis = u64::try_from(millis).map_err(|_| Failure::NEGATIVE_TIMEOUT)?;
    let may_wait =
        !call.access.is_holding() && !call.node.process.is_draining.load(Ordering::Relaxed);
    let backups = call.node.latest_view.backups();
    if replicas <= backups || !may_wait {
        call.reply().integer(backups);
        return Ok(());
    }
    let until = (millis > 0).then(|| call.now.instant.after(Duration::from_millis(millis)));
    call.session.begin_wait(Wait { until, has_reply: true });
    Ok(())
}
