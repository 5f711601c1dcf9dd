//! Commands that take effect through the metadata log: `ACL SETUSER`, `ACL DELUSER`, `CONFIG SET`,
//! `SAVE` and `BGSAVE`. The request is on hold meanwhile, and its handler only writes the reply.
//!
//! A change is conditional on the version that it was derived from. If another change wins, it is
//! derived again. The reply then waits briefly for the other nodes, so that a client can use the
//! change on any of them.

use std::time::Duration;

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::backups::BackupChange;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::config::ConfigValues;
use ringhold_cluster::map::users::UserChange;
use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::MapIdx;
use ringhold_types::time::Instant;
use ringhold_wire::resp::table::CommandId;

use super::{config, save};
use crate::auth::change;
use crate::state::NodeState;

/// A proposal is lost if the metadata leader fails.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the reply waits for other nodes to apply a committed change.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of one command.
#[derive(Debug)]
pub(crate) struct Proposal {
    goal: Goal,
    /// When the wait for the commit, or later for the peers, began.
    since: Instant,
    resend_at: Instant,
    /// A map that has the change.
    committed: Option<MapIdx>,
}

#[derive(Debug)]
enum Goal {
    Users(UserChange),
    Settings {
        as_of: u64,
        values: ConfigValues,
    },
    /// Any backup with a number above `after` began after the request.
    Backup {
        id: u64,
        after: u64,
    },
}

/// Returns whether a command outside a transaction needs a proposal.
pub(crate) fn is_needed(id: CommandId, args: Args<'_>, node: &NodeState) -> bool {
    let is_supported = || {
        node.users.host.get().is_some()
            && node.latest_view.get().is_some_and(|it| it.map.node_below(3).is_none())
    };
    id.resolve(args.get(1)).accepts_arity(args.len())
        && (id == CommandId::Acl && (args.is(1, "setuser") || args.is(1, "deluser"))
            || matches!(id, CommandId::Save | CommandId::BgSave) && is_supported()
            || id == CommandId::Config
                && args.is(1, "set")
                && is_supported()
                && config::shared_values(args, node).is_ok_and(|it| !it.is_empty()))
}

/// Advances a command. Returns the number of changed users or settings once it is complete.
pub(crate) fn advance(
    state: &mut Option<Box<Proposal>>,
    id: CommandId,
    args: Args<'_>,
    node: &NodeState,
    now: Instant,
) -> Result<Option<usize>, Failure> {
    let view = node.latest_view.get().filter(|view| view.map.is_alive(view.me));
    let view = view.ok_or(Failure::text("CLUSTERDOWN this node has not joined a cluster yet"))?;
    let plan = || Goal::plan(id, args, &view, node, now);
    let proposal = match state {
        Some(proposal) => proposal,
        None => state.insert(Box::new(Proposal {
            goal: plan()?,
            since: now,
            resend_at: now,
            committed: None,
        })),
    };
    if proposal.committed.is_none() {
        match proposal.goal.is_reached(&view.map) {
            Some(true) => (proposal.committed, proposal.since) = (Some(view.map.idx), now),
            Some(false) => (proposal.goal, proposal.resend_at) = (plan()?, now),
            None => {}
        }
    }
    let Some(idx) = proposal.committed else {
        return proposal.send(&view, node, now).map(|()| None);
    };
    let count = match &proposal.goal {
        Goal::Backup { after, .. }
            if id == CommandId::Save && !save::is_saved(*after, &view, node, now)? =>
        {
            return Ok(None);
        }
        Goal::Backup { .. } => 0,
        Goal::Users(change) => change.names.len(),
        Goal::Settings { values, .. } => values.len(),
    };
    // Check every peer, so that the missing heartbeats are all requested at once.
    let peers = neighbors::peers(&view.map, view.me).into_iter();
    let is_spread = peers.filter(|peer| !view.leases.has_applied(*peer, idx)).count() == 0;
    Ok((is_spread || view.busy().has_passed(SPREAD_TIMEOUT, proposal.since, now)).then_some(count))
}

impl Proposal {
    fn send(&mut self, view: &View, node: &NodeState, now: Instant) -> Result<(), Failure> {
        if view.busy().has_passed(COMMIT_TIMEOUT, self.since, now) {
            return Err(Failure::text(
                "INDOUBT the change was not confirmed in time: check that the cluster has a \
                 quorum, and retry",
            ));
        }
        if let Some(host) = node.users.host.get().filter(|_| now >= self.resend_at) {
            host.propose(match &self.goal {
                Goal::Users(change) => Command::SetUsers { change: change.clone() },
                Goal::Settings { as_of, values } => {
                    Command::Configure { as_of: *as_of, values: values.clone() }
                }
                Goal::Backup { id, .. } => {
                    Command::Backup { by: view.me, change: BackupChange::Request { id: *id } }
                }
            });
            self.resend_at = now.after(RESEND_INTERVAL);
        }
        Ok(())
    }
}

impl Goal {
    fn plan(
        id: CommandId,
        args: Args<'_>,
        View { map, me, .. }: &View,
        node: &NodeState,
        now: Instant,
    ) -> Result<Self, Failure> {
        if id == CommandId::Acl {
            change::plan(args, map, node).map(Self::Users)
        } else if id == CommandId::Config {
            let values = config::shared_values(args, node)?;
            node.tunables.unstored().retain(|name, _| !values.contains_key(name));
            Ok(Self::Settings { as_of: map.config().ver, values })
        } else {
            save::check(id, args, map, node)?;
            Ok(Self::Backup { id: now.0 ^ u64::from(me.node.0).reverse_bits(), after: 0 })
        }
    }

    /// Returns whether this or another change has won, or `None` if `map` has neither.
    fn is_reached(&mut self, map: &Map) -> Option<bool> {
        match self {
            Self::Users(change) => {
                (map.users.ver != change.as_of).then(|| map.users.reflects(change))
            }
            Self::Settings { as_of, values } => {
                (map.config().ver != *as_of).then(|| map.has_config(values))
            }
            Self::Backup { id, after } => {
                *after = map.backups().requested_after;
                (map.backups().request_id == *id).then_some(true)
            }
        }
    }
}
