//! `SAVE`, `BGSAVE` and `LASTSAVE`, which stand for the cluster's scheduled backups.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::time::Instant;
use ringhold_wire::resp::table::CommandId;

use crate::commands::{Call, CommandResult};
use crate::state::NodeState;

const NO_DIRECTORY: Failure = Failure::text(
    "ERR no running node writes backups: start one with --backup-dir, or run `ringhold backup`",
);

/// `SAVE`
pub(crate) fn save(call: &mut Call<'_, '_>) -> CommandResult {
    confirm(call, "OK")
}

/// `BGSAVE [SCHEDULE]`
pub(crate) fn bgsave(call: &mut Call<'_, '_>) -> CommandResult {
    confirm(call, "Background saving started")
}

/// `LASTSAVE`
pub(crate) fn lastsave(call: &mut Call<'_, '_>) -> CommandResult {
    let seconds = last_save_time(call.node);
    call.reply().unsigned(seconds);
    Ok(())
}

/// Returns the Unix time of the last good backup, or else that of the node's start.
pub(super) fn last_save_time(node: &NodeState) -> u64 {
    let saved_ms =
        node.latest_view.get().map(|view| view.map.backups().saved_ms).filter(|it| *it > 0);
    saved_ms.unwrap_or_else(|| node.started.unix().0) / 1000
}

/// Replies to a request that its [proposal](super::proposal) has carried out.
fn confirm(call: &mut Call<'_, '_>, status: &str) -> CommandResult {
    if call.state.changed_count.take().is_none() {
        return Err(Failure::text(
            "ERR a backup cannot be requested inside a transaction: send the command on its own",
        ));
    }
    call.reply().simple(status);
    Ok(())
}

/// Checks a request before it is proposed.
pub(super) fn check(id: CommandId, args: Args<'_>, map: &Map, node: &NodeState) -> CommandResult {
    if args.len() > 1 + usize::from(args.is(1, "schedule")) {
        return Err(Failure::SYNTAX);
    }
    if id == CommandId::BgSave && args.len() == 1 && map.running_job().is_some() {
        return Err(Failure::text("ERR Background save already in progress"));
    }
    require_writer(map, node)
}

fn require_writer(map: &Map, node: &NodeState) -> CommandResult {
    let is_starting = node.process.writes_backups.load(Relaxed);
    (is_starting || map.backup_directories().next().is_some()).then_some(()).ok_or(NO_DIRECTORY)
}

/// Returns whether a backup with a number above `after` is complete.
pub(super) fn is_saved(
    after: u64,
    view: &View,
    node: &NodeState,
    now: Instant,
) -> Result<bool, Failure> {
    let backups = view.map.backups();
    if backups.saved_number > after {
        Ok(true)
    } else if backups.failed_number > after {
        let writer = backups.last_node.and_then(|it| view.map.node(it));
        let name = writer.map_or("", |it| it.name.as_str());
        Err(Failure::owned(format!("ERR the backup failed: see the log of node {name}")))
    } else if node.process.is_draining.load(Relaxed) || !view.has_quorum(now) {
        Err(Failure::text("INDOUBT this node can no longer follow the backup: check LASTSAVE"))
    } else {
        require_writer(&view.map, node).map(|()| false)
    }
}
