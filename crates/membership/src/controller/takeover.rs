//! Recovery from permanent quorum loss (docs/design/replication.md, section 14).
//!
//! The node that takes over starts a new log from its newest map, with itself as the only voter,
//! and then adds voters like any leader. The new index and term exceed those of the old log, so the
//! other members accept the new map and discard their old logs.
//!
//! An operator can force a takeover. It is automatic when a survey proves that the voters have
//! restarted without their logs ([`crate::recovery`]). A two-node cluster need not wait
//! for that if the other node was in contact with the sole voter until it provably ended
//! ([`super::exits`]): the voter had no time to continue alone, so the other node has every
//! acknowledged write. [`PAIR_SLACK`] makes that hold even if one of the two had stalled.

use std::sync::Arc;

use ringhold_cluster::failover::detector::DETECT;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::takeover::Replicas;
use ringhold_cluster::map::view::LEADER_TIMEOUT;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output};

/// Number of terms that a new log skips, so that delayed messages of the old log cannot disrupt it.
const TERMS_SKIPPED: u64 = 1 << 20;
/// Time that a two-node cluster adds to its failure detection. A node often stalls before it
/// crashes, and the survivor must discard its replicas after any silence that was long enough for
/// the voter to continue alone.
pub(super) const PAIR_SLACK: Duration = Duration::from_millis(2500);
/// The part of [`PAIR_SLACK`] that the survivor relies on. The rest covers clock drift.
const PAIR_SLACK_TRUSTED: Duration = Duration::from_millis(2250);

/// What a node tracks for the takeover in a two-node cluster.
#[derive(Debug, Default)]
pub(super) struct Pair {
    /// Until when this node's peer may rely on [`PAIR_SLACK`], even if a third node has joined.
    slack_until: Option<Instant>,
    /// Until when the leader cannot have removed this node's replicas unseen.
    in_sync_until: Option<Instant>,
    /// The sole voter, if its process ended before `in_sync_until`.
    pub(super) lost_voter: Option<NodeId>,
}

impl Pair {
    /// Records that the leader has answered a heartbeat. The leader answers its own, too.
    pub(super) fn note_leader_reply(&mut self, now: Instant, sent_at: Instant, map: &Map) {
        self.lost_voter = None;
        let has_slack = map.members().take(3).count() == 2;
        let trusted = if has_slack { PAIR_SLACK_TRUSTED } else { Duration::ZERO };
        self.in_sync_until = Some(sent_at.after(DETECT + trusted));
        if has_slack {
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
        if !self.has_leader(now) && !is_persisting {
            self.take_over(now, out);
        }
    }

    fn take_over(&mut self, now: Instant, out: &mut Vec<Output>) {
        if let Some(me) = self.me {
            self.replace_log(now, self.map.for_replacement_log(me.node), out);
        }
    }

    /// Takes over after a survey has proven that the members in `gone` took the quorum with them.
    pub(super) fn take_over_from(
        &mut self,
        now: Instant,
        gone: &[Member],
        replicas: Replicas,
        out: &mut Vec<Output>,
    ) {
        let is_persisting = self.log.as_ref().is_some_and(MetaLog::is_persisting);
        // If the takeover is skipped, later surveys reach the same verdict.
        let own = self.map.node_by_name(&self.identity.name).filter(|_| !is_persisting);
        let Some((node, _)) = own else { return };
        let map = self.map.for_automatic_takeover(node, gone, replicas);
        out.push(Output::TookOver { replicas });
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
        (self.leading, self.leader, self.pair.lost_voter) = (None, None, None);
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

    /// Records that `member`'s process appears to have ended.
    pub(super) fn note_process_exit(&mut self, now: Instant, member: Member) {
        self.exits.note_exit(now, member);
        self.note_if_voter_is_lost(now, member);
    }

    /// Records the orderly end of `member`'s control connection.
    pub(super) fn on_hang_up(&mut self, now: Instant, member: Member, opened_at: Instant) {
        self.exits.note_hang_up(now, member, opened_at);
        self.note_if_voter_is_lost(now, member);
    }

    fn note_if_voter_is_lost(&mut self, now: Instant, member: Member) {
        let map = Arc::clone(&self.map);
        let mut others = map.members().filter(|other| Some(*other) != self.me);
        let is_only_other = others.next() == Some(member) && others.next().is_none();
        let was_in_contact = Some(now) < self.pair.in_sync_until;
        if self.log.is_none() && self.exits.is_proven(member) && is_only_other && was_in_contact {
            self.pair.lost_voter = Some(member.node);
        }
    }

    /// Handles an accepted recall: the new process of `node` is joining and has no log.
    pub(super) fn on_recall_accepted(&mut self, now: Instant, node: NodeId, out: &mut Vec<Output>) {
        if self.pair.lost_voter == Some(node) && self.log.is_none() {
            self.take_over(now, out);
        }
    }
}
