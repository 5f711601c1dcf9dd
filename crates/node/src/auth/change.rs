//! Carries out `ACL SETUSER` and `ACL DELUSER` through the metadata log.
//!
//! The client's node applies the rules to the stored user, and proposes the result on condition
//! that no user has changed meanwhile. If another change wins, it starts again. The reply then
//! waits briefly for the other nodes, so that a client can use the change on any of them.

use std::sync::Arc;

use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::users::{USERS_MAX, UserChange};
use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};
use ringhold_wire::resp::table::CommandId;

use super::LocalUsers;
use super::rules::{RuleError, User, parse_name};
use crate::state::NodeState;

/// A proposal is lost if the metadata leader fails.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the reply waits for other nodes to apply a committed change.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of one command.
#[derive(Debug)]
pub(crate) struct PendingChange {
    change: UserChange,
    /// When the wait for the commit, or later for the peers, began.
    since: Instant,
    resend_at: Instant,
    /// A map that has the change.
    committed: Option<MapIdx>,
}

/// Returns whether a command changes the stored users.
pub(crate) fn is_change(id: CommandId, args: Args<'_>) -> bool {
    id == CommandId::Acl && args.len() > 2 && (args.is(1, "setuser") || args.is(1, "deluser"))
}

/// Advances the command in `args`. Returns the number of changed users once it is complete.
pub(crate) fn advance(
    state: &mut Option<Box<PendingChange>>,
    args: Args<'_>,
    node: &NodeState,
    now: Instant,
) -> Result<Option<usize>, Failure> {
    let view = node.latest_view.get().filter(|view| view.map.is_alive(view.me));
    let view = view.ok_or(Failure::text("CLUSTERDOWN this node has not joined a cluster yet"))?;
    let pending = match state {
        Some(pending) => pending,
        None => {
            let change = plan(args, &view.map, node)?;
            state.insert(Box::new(PendingChange {
                change,
                since: now,
                resend_at: now,
                committed: None,
            }))
        }
    };
    if pending.committed.is_none() && view.map.users.ver != pending.change.as_of {
        if view.map.users.reflects(&pending.change) {
            (pending.committed, pending.since) = (Some(view.map.idx), now);
        } else {
            (pending.change, pending.resend_at) = (plan(args, &view.map, node)?, now);
        }
    }
    pending.poll(&view, node, now)
}

impl PendingChange {
    fn poll(
        &mut self,
        view: &View,
        node: &NodeState,
        now: Instant,
    ) -> Result<Option<usize>, Failure> {
        if let Some(idx) = self.committed {
            let peers = neighbors::peers(&view.map, view.me);
            // Check every peer, so that the missing heartbeats are all requested at once.
            let lagging = peers.into_iter().filter(|peer| !view.leases.has_applied(*peer, idx));
            let is_spread = lagging.count() == 0;
            let is_late = view.busy().has_passed(SPREAD_TIMEOUT, self.since, now);
            return Ok((is_spread || is_late).then_some(self.change.names.len()));
        }
        if view.busy().has_passed(COMMIT_TIMEOUT, self.since, now) {
            return Err(Failure::text(
                "INDOUBT the change of users was not confirmed in time: check that the cluster has \
                 a quorum, and retry",
            ));
        }
        if let Some(host) = node.users.host.get().filter(|_| now >= self.resend_at) {
            host.propose(Command::SetUsers { change: self.change.clone() });
            self.resend_at = now.after(RESEND_INTERVAL);
        }
        Ok(None)
    }
}

fn plan(args: Args<'_>, map: &Map, node: &NodeState) -> Result<UserChange, Failure> {
    if let Some(outdated) = map.outdated_nodes().next() {
        return Err(Failure::owned(format!(
            "ERR node {} runs an older release, which has no users: upgrade or remove it",
            outdated.name
        )));
    }
    let (local, as_of) = (node.users.local(), map.users.ver);
    if args.is(1, "setuser") {
        let user = changed_user(args, map, &local)?;
        return Ok(UserChange { as_of, rules: Some(user.rules().into()), names: vec![user.name] });
    }
    let mut names = Vec::new();
    for name in (2..args.len()).filter_map(|idx| parse_name(args.get(idx)).ok()) {
        if name == DEFAULT_USER {
            return Err(Failure::text("ERR The 'default' user cannot be removed"));
        }
        check_not_in_file(name, &local)?;
        let stored = map.users.rules.get_key_value(name).map(|(name, _)| Arc::clone(name));
        names.extend(stored.filter(|name| !names.contains(name)));
    }
    Ok(UserChange { as_of, names, rules: None })
}

fn changed_user(args: Args<'_>, map: &Map, local: &LocalUsers) -> Result<User, Failure> {
    let invalid = |error: RuleError| Failure::owned(format!("ERR Error in ACL SETUSER {error}"));
    let name = parse_name(args.get(2)).map_err(invalid)?;
    check_not_in_file(name, local)?;
    let rules = || (3..args.len()).map(|idx| args.get(idx));
    let is_any = |word: &str| rules().any(|rule| rule.eq_ignore_ascii_case(word.as_bytes()));
    let sets_password =
        is_any("resetpass") || rules().any(|it| matches!(it, [b'>' | b'<' | b'#' | b'!', ..]));
    let has_files = local.passwords.is_some() || local.file.is_some();
    if name == DEFAULT_USER
        && (local.passwords.is_some() && sets_password || has_files && is_any("nopass"))
    {
        return Err(Failure::text(
            "ERR --password-file or --acl-file decides how the default user logs in: change the \
             file and send SIGHUP",
        ));
    }
    let user = match map.users.rules.get(name) {
        Some(stored) => User::from_stored(name, stored),
        None if map.users.rules.len() >= USERS_MAX => {
            return Err(Failure::owned(format!(
                "ERR the limit of {USERS_MAX} users is reached: delete one"
            )));
        }
        None if name == DEFAULT_USER => local.initial_default_user(),
        None => User::new(name),
    };
    user.with(rules()).map_err(invalid)
}

fn check_not_in_file(name: &str, local: &LocalUsers) -> Result<(), Failure> {
    if local.file.as_ref().is_some_and(|file| file.0.contains_key(name)) {
        return Err(Failure::owned(format!(
            "ERR user {name} is defined in --acl-file: change the file and run ACL LOAD"
        )));
    }
    Ok(())
}
