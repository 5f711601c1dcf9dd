//! Commands that take effect through the metadata log: `ACL SETUSER`, `ACL DELUSER`, `CONFIG SET`,
//! `SAVE`, `BGSAVE`, `IMPORT` and the changes of `FUNCTION`. The request waits meanwhile, and
//! its handler only writes the reply.
//!
//! A change is conditional on the version that it was derived from. If another change wins, it is
//! derived again. The reply then waits briefly for the other nodes, so that a client can use the
//! change on any of them. For libraries it must hear from every node that holds a slot, because
//! those run the calls. The same holds for an import, whose databases they must protect.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::backups::BackupChange;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::config::ConfigValues;
use ringhold_cluster::map::history::{ChangeId, Fate};
use ringhold_cluster::map::imports::Imports;
use ringhold_cluster::map::libraries::stored_len;
use ringhold_cluster::map::users::UserChange;
use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Instant;
use ringhold_wire::resp::table::CommandId;

use crate::authorize::change;
use crate::commands::scripts::library_change::LibraryRequest;
use crate::commands::server::{config, import, requirepass, save};
use crate::connection::ConnectionState;
use crate::state::{BatchContext, NodeState};

/// A proposal is lost if the metadata leader fails.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// The interval grows with the length of a proposal, so that copies do not fill a slow link.
const RESEND_DELAY_PER_BYTE: Duration = Duration::from_micros(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the reply waits for other nodes to apply a committed change.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const IN_TRANSACTION: Failure = Failure::text(
    "ERR this command changes the whole cluster, and is not allowed inside a transaction or a \
     script: send it on its own",
);
const UNCONFIRMED: Failure = Failure::text(
    "INDOUBT the change was not confirmed in time: check that the cluster has a quorum, and retry",
);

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
    Libraries(LibraryRequest),
    Imports {
        next: Imports,
        /// Whether a node that lacks the change would accept writes that it must refuse.
        is_strict: bool,
    },
}

/// Returns whether a command always needs a proposal, which a transaction cannot wait for.
pub(crate) fn is_refused_in_transaction(id: CommandId, args: Args<'_>) -> bool {
    matches!(id, CommandId::Function | CommandId::Import) && id.resolve(args.get(1)).is_write()
}

/// Returns whether a command creates, changes or deletes a user.
pub(crate) fn changes_users(id: CommandId, args: Args<'_>) -> bool {
    id == CommandId::Acl && (args.is(1, "setuser") || args.is(1, "deluser"))
        || id == CommandId::Config && requirepass::is_set_by(args)
}

/// Returns whether a command outside a transaction needs a proposal.
pub(crate) fn is_needed(id: CommandId, args: Args<'_>, node: &NodeState) -> bool {
    let is_supported = || node.users.host.get().is_some() && node.latest_view.get().is_some();
    id.resolve(args.get(1)).accepts_arity(args.len())
        && (is_refused_in_transaction(id, args) && !args.is(1, "attach")
            || id == CommandId::Acl && (args.is(1, "setuser") || args.is(1, "deluser"))
            || id == CommandId::Config
                && requirepass::is_set_by(args)
                && requirepass::is_stored(node)
                && node.users.host.get().is_some()
            || matches!(id, CommandId::Save | CommandId::BgSave) && is_supported()
            || id == CommandId::Config
                && args.is(1, "set")
                && is_supported()
                && config::shared_values(args, node).is_ok_and(|it| !it.is_empty()))
}

/// Advances a command. Returns the number of changed users or settings once it is complete.
pub(crate) fn advance(
    progress: &mut Option<Box<Proposal>>,
    state: &ConnectionState,
    id: CommandId,
    args: Args<'_>,
    ctx: BatchContext<'_>,
) -> Result<Option<usize>, Failure> {
    let (node, now) = (ctx.node, ctx.now.instant);
    let view = node.latest_view.get().filter(|view| view.map.is_alive(view.me));
    let view = view.ok_or(Failure::text("CLUSTERDOWN this node has not joined a cluster yet"))?;
    let plan = || {
        if id == CommandId::Import {
            Goal::plan_import(args, state, &view)
        } else if id == CommandId::Config && requirepass::is_set_by(args) {
            requirepass::plan(args, state.login.user(), &view.map, node).map(Goal::Users)
        } else {
            Goal::plan(id, args, state, &view, node, now)
        }
    };
    let proposal = match progress {
        Some(proposal) => proposal,
        state => {
            // Running the code of a library takes time.
            let (goal, since) = (plan()?, node.clock.catch_up(ctx.now).instant);
            state.insert(Box::new(Proposal { goal, since, resend_at: now, committed: None }))
        }
    };
    while proposal.committed.is_none() {
        match (proposal.goal.fate(&view, now), &mut proposal.goal) {
            (Fate::Open, _) => return proposal.send(&view, ctx).map(|()| None),
            (Fate::Unknown, _) => return Err(UNCONFIRMED),
            (Fate::Applied, Goal::Libraries(_)) => {
                (proposal.committed, proposal.since) = (Some(view.map.libraries().changed_at), now);
            }
            (Fate::Applied, _) => (proposal.committed, proposal.since) = (Some(view.map.idx), now),
            (Fate::Superseded, Goal::Libraries(request)) => {
                request.derive(&view.map, state, node);
                // Another client has made progress, so the cluster is not the obstacle.
                (proposal.since, proposal.resend_at) = (now, now);
            }
            (Fate::Superseded, _) => (proposal.goal, proposal.resend_at) = (plan()?, now),
        }
    }
    proposal.finish(id, &view, node, now)
}

impl Proposal {
    fn send(&mut self, view: &View, ctx: BatchContext<'_>) -> Result<(), Failure> {
        let now = ctx.now.instant;
        if view.busy().has_passed(COMMIT_TIMEOUT, self.since, now) {
            return Err(UNCONFIRMED);
        } else if now < self.resend_at {
            return Ok(());
        }
        self.resend_at = now.after(RESEND_INTERVAL);
        ctx.shards.outbox.propose(match &self.goal {
            Goal::Users(change) => Command::SetUsers { change: change.clone() },
            Goal::Settings { as_of, values } => {
                Command::Configure { as_of: *as_of, values: values.clone() }
            }
            Goal::Imports { next, .. } => Command::SetImports { imports: next.clone() },
            Goal::Backup { id, .. } => {
                Command::Backup { by: view.me, change: BackupChange::Request { id: *id } }
            }
            Goal::Libraries(LibraryRequest { verdict: Some(_), .. }) => return Ok(()),
            Goal::Libraries(LibraryRequest { change, .. }) => {
                let len = u32::try_from(stored_len(&change.added)).unwrap_or(u32::MAX);
                self.resend_at = self.resend_at.after(RESEND_DELAY_PER_BYTE * len);
                Command::SetLibraries { change: Box::new(change.clone()) }
            }
        });
        Ok(())
    }

    /// Returns the result of a committed change once it is due.
    fn finish(
        &self,
        id: CommandId,
        view: &View,
        node: &NodeState,
        now: Instant,
    ) -> Result<Option<usize>, Failure> {
        let count = match &self.goal {
            Goal::Backup { after, .. }
                if id == CommandId::Save && !save::is_saved(*after, view, node, now)? =>
            {
                return Ok(None);
            }
            Goal::Imports { is_strict: true, .. } => {
                return Ok(self.is_on_all_holders("imports", view, now)?.then_some(0));
            }
            Goal::Backup { .. } | Goal::Imports { .. } => 0,
            Goal::Users(change) => change.names.len(),
            Goal::Settings { values, .. } => values.len(),
            Goal::Libraries(LibraryRequest { verdict, .. }) => {
                // After a refusal too, the client relies on the library that it was told about.
                let is_spread = self.is_on_all_holders("libraries", view, now)?;
                return is_spread
                    .then(|| verdict.clone().unwrap_or(Ok(())).map(|()| 0))
                    .transpose();
            }
        };
        let peers = neighbors::peers(&view.map, view.me).into_iter();
        let is_spread = self.lagging(peers, view, now).is_empty();
        Ok((is_spread || view.busy().has_passed(SPREAD_TIMEOUT, self.since, now)).then_some(count))
    }

    fn is_on_all_holders(&self, what: &str, view: &View, now: Instant) -> Result<bool, Failure> {
        let lagging = self.lagging(view.map.members().filter(|it| *it != view.me), view, now);
        let holds_slots =
            |it: &Member| view.map.configs().any(|(config, _)| config.isr.contains(it));
        let has_passed = |timeout| view.busy().has_passed(timeout, self.since, now);
        if lagging.is_empty() || !has_passed(SPREAD_TIMEOUT) {
            return Ok(lagging.is_empty());
        }
        match lagging.into_iter().find(holds_slots).and_then(|it| view.map.node(it.node)) {
            None => Ok(true),
            Some(_) if !has_passed(COMMIT_TIMEOUT) => Ok(false),
            Some(record) => Err(Failure::owned(format!(
                "INDOUBT node {} has not confirmed the current {what}, and may still run the \
                 earlier ones: check that node, and retry",
                record.name
            ))),
        }
    }

    /// Returns the `peers` that may lack the change, and requests all their heartbeats at once.
    /// Leaves out those that have been failed over.
    fn lagging(
        &self,
        peers: impl Iterator<Item = Member>,
        view: &View,
        now: Instant,
    ) -> Vec<Member> {
        let idx = self.committed.expect("the change is committed");
        let lagging = peers.filter(|peer| !view.leases.has_applied(*peer, idx));
        lagging.filter(|peer| !neighbors::is_failed_over(view, *peer, now)).collect()
    }
}

impl Goal {
    fn plan_import(args: Args<'_>, state: &ConnectionState, view: &View) -> Result<Self, Failure> {
        let is_strict = args.is(1, "begin") || args.is(1, "stop");
        Ok(Self::Imports { next: import::plan(args, state, &view.map)?, is_strict })
    }

    fn plan(
        id: CommandId,
        args: Args<'_>,
        state: &ConnectionState,
        View { map, me, .. }: &View,
        node: &NodeState,
        now: Instant,
    ) -> Result<Self, Failure> {
        if id == CommandId::Acl {
            change::plan(args, map, node).map(Self::Users)
        } else if id == CommandId::Function {
            let number = node.process.change_count.fetch_add(1, Ordering::Relaxed);
            let change_id = ChangeId { by: *me, number };
            let mut request = LibraryRequest::parse(change_id, args, state, node)?;
            request.derive(map, state, node);
            Ok(Self::Libraries(request))
        } else if id == CommandId::Config {
            let values = config::shared_values(args, node)?;
            node.tunables.unstored().retain(|name, _| !values.contains_key(name));
            Ok(Self::Settings { as_of: map.config().ver, values })
        } else {
            save::check(id, args, map, node)?;
            Ok(Self::Backup { id: now.0 ^ u64::from(me.node.0).reverse_bits(), after: 0 })
        }
    }

    /// Returns whether this or another change has won.
    fn fate(&mut self, view: &View, now: Instant) -> Fate {
        let map = &view.map;
        let (is_decided, is_applied) = match self {
            Self::Users(change) => (map.users.ver != change.as_of, map.users.reflects(change)),
            Self::Settings { as_of, values } => {
                (map.config().ver != *as_of, map.has_config(values))
            }
            Self::Imports { next, .. } => {
                (map.imports().ver >= next.ver, map.imports().by_id == next.by_id)
            }
            Self::Backup { id, after } => {
                *after = map.backups().requested_after;
                (map.backups().request_id == *id, true)
            }
            Self::Libraries(LibraryRequest { change, verdict: None, .. }) => {
                return map.libraries().history.fate_of(change.as_of, change.id);
            }
            // Without a leader, the map may be too old to decide from.
            Self::Libraries(LibraryRequest { change, .. }) => {
                (view.has_quorum(now), map.libraries().history.ver == change.as_of)
            }
        };
        match (is_decided, is_applied) {
            (false, _) => Fate::Open,
            (true, true) => Fate::Applied,
            (true, false) => Fate::Superseded,
        }
    }
}
