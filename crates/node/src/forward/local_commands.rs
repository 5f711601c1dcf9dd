//! Keeps the commands that concern the connection or its node out of a forwarded transaction.
//!
//! A peer would apply `SELECT`, `CLIENT SETNAME` or `CONFIG` to its own session and node. The
//! transaction is therefore forwarded without them. If it executes, they run on the client's node,
//! and their replies are put in place. `SELECT` and `HELLO` also affect the commands after them, so
//! the peer gets a stand-in for each, whose reply is discarded.

use ringhold_request::args::Args;
use ringhold_wire::resp::table::CommandId;

use super::split;
use crate::commands;
use crate::connection::locator::Locator;
use crate::connection::transaction::{LocalCommands, Place, Queue};
use crate::databases::parse_database;
use crate::input::footprint::{self, Scope};

/// Returns whether a command of a transaction on `scope` must run on the client's node.
///
/// An atomic transaction publishes on a primary, so that its messages are in commit order and
/// outlive the client's node.
pub(crate) fn is_local(id: CommandId, args: Args<'_>, locator: Locator<'_>, scope: &Scope) -> bool {
    !(split::runs_on_any_node(id)
        || id.runs_script() && locator.is_atomic()
        || id.publishes() && (matches!(scope, Scope::Slot(_)) || locator.is_atomic()))
        && footprint::scope(id, args, locator) == Scope::Session
}

impl LocalCommands {
    /// Takes the local commands out of `queue`, and leaves the transaction to forward.
    pub(crate) fn take_from(queue: &mut Queue, locator: Locator<'_>, scope: &Scope) -> Self {
        let all = std::mem::take(queue);
        let mut local = Self::default();
        for (id, args, locator) in locator.through(&all) {
            if !is_local(id, args, locator, scope) {
                queue.push_unchecked(id, args);
                local.places.push(Place::Remote);
                continue;
            }
            local.queue.push_unchecked(id, args);
            let has_stand_in = id == CommandId::Select && parse_database(args.get(1)).is_ok()
                || id == CommandId::Hello && commands::changes_protocol(args, locator.node);
            if has_stand_in {
                // Only the database or the version: credentials and names stay here.
                queue.push_unchecked(id, Args { ranges: &args.ranges[..2], ..args });
            }
            local.places.push(if has_stand_in { Place::Both } else { Place::Local });
        }
        local
    }
}
