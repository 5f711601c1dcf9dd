//! Recovery from permanent quorum loss (docs/design/replication.md, section 14).
//!
//! The node that takes over starts a new log from its newest map, with itself as the only voter,
//! and then adds voters like any leader. The new index and term exceed those of the old log, so the
//! other members accept the new map and discard their old logs.
//!
//! An operator forces such a takeover, and the survivors then keep their replicas. A cache without
//! directories restarts empty by itself ([`crate::recovery`]).

use ringhold_cluster::failover::detector::DETECT;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::LEADER_TIMEOUT;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::{Durability, MetaLog};
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output};

/// Number of terms that a new log skips, so that delayed messages of the old log cannot disrupt it.
const TERMS_SKIPPED: u64 = 1 << 20;
/// Time that a two-node cluster adds to its failure detection. A node often stalls before it
/// crashes. If the voter continued alone meanwhile, a forced takeover would keep stale replicas.
pub(super) const PAIR_SLACK: Duration = Duration::from_millis(2500);

/// Tracks whether [`PAIR_SLACK`] applies.
#[derive(Debug, Default)]
pub(super) struct Pair {
    /// Until when it does. A third node is no voter yet when it joins.
    slack_until: Option<Instant>,
}

impl Pair {
    /// Records that the leader has answered a heartbeat. The leader answers its own, too.
    pub(super) fn note_leader_reply(&mut self, now: Instant, map: &Map) {
        if map.members().take(3).count() == 2 {
            self.slack_until = Some(now.after(DETECT + PAIR_SLACK));
        }
    }

    /// Returns the time that this node waits beyond [`DETECT`] before it removes a silent replica.
    pub(super) fn slack(&self, now: Instant) -> Duration {
        if Some(now) < self.slack_until { PAIR_SLACK } else { Duration::ZERO }
    }
}

impl Controller {
    /// Returns whether a leader backed by a quorum has recently acknowledged a heartbeat.
    #[must_use]
    pub fn has_leader(&self, now: Instant) -> bool {
        now.since(self.meta_acked_at) < LEADER_TIMEOUT
    }

    /// Makes this node the only voter, unless the cluster has a leader.
    pub(super) fn take_over_if_leaderless(&mut self, now: Instant, out: &mut Vec<Output>) {
        let is_persisting = self.log.as_ref().is_some_and(MetaLog::is_persisting);
        // If the takeover is skipped, the requester retries.
        if let Some(me) = self.me.filter(|_| !self.has_leader(now) && !is_persisting) {
            self.replace_log(now, self.map.for_replacement_log(me.node), out);
        }
    }

    /// Records that this node holds entries that may not be evicted, although the map lacks that.
    pub(crate) fn note_unmarked_entries(&mut self) {
        self.has_unmarked_entries = true;
    }

    /// Returns whether this node lets its cluster restart empty without an operator.
    pub(super) fn is_disposable(&self) -> bool {
        self.identity.durability == Durability::Memory
            && self.map.settings.is_auto_reset
            && !self.has_unmarked_entries
            && !self.map.members().any(|member| self.map.has_protected_entries(member))
    }

    /// Resets every slot, after a survey has proven that the members in `gone` took the quorum with
    /// them.
    pub(super) fn restart_empty(&mut self, now: Instant, gone: &[Member], out: &mut Vec<Output>) {
        let is_persisting = self.log.as_ref().is_some_and(MetaLog::is_persisting);
        // If the restart is skipped, later surveys reach the same verdict.
        let own = self.map.node_by_name(&self.identity.name).filter(|_| !is_persisting);
        let Some((node, _)) = own else { return };
        let map = self.map.for_empty_restart(node, gone);
        out.push(Output::RestartedEmpty);
        self.replace_log(now, map, out);
    }

    /// Starts a log that begins with `map` and has this node as its only voter.
    fn replace_log(&mut self, now: Instant, map: Map, out: &mut Vec<Output>) {
        let id = RaftId(self.identity.announced.raft_id);
        if id.0 == 0 {
            return;
        }
        let terms = [self.log.as_ref().map(MetaLog::term), self.leader.map(|(term, _)| term)];
        let term = terms.into_iter().flatten().max().unwrap_or(0) + TERMS_SKIPPED;
        let (seed, durability) = (self.identity.seed, self.identity.durability);
        self.log = Some(MetaLog::bootstrap_at_term(id, seed, durability, map, term));
        (self.leading, self.leader) = (None, None);
        self.start_log(now, out);
    }

    /// Discards the local log if a takeover has superseded it.
    pub(super) fn drop_old_log(&mut self) {
        let newest = self.map.cluster_incarnation;
        let is_old = |log: &MetaLog| {
            !log.is_persisting() && (1..newest).contains(&log.map().cluster_incarnation)
        };
        if self.log.as_ref().is_some_and(is_old) {
            (self.log, self.leading) = (None, None);
        }
    }
}
