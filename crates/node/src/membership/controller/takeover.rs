//! Taking over a cluster that nobody can decide for any more, because a majority of its voters is gone for good (section 14).
//!
//! The node that does it begins a new log with the newest map that it knows, as its only voter, and chooses others as any
//! leader does. Index and term are beyond all of the old log's: members of that one take the new map, and give up their
//! part of the old log.
//!
//! An operator says that the others are gone. In one case it is proven: of two nodes the one that decided comes back
//! without its log, and the other one was in touch with it until it ended. It could not have gone on alone in so short a
//! time, so the other one has everything that was acknowledged.

use std::sync::Arc;

use ringhold_cluster::failover::detector::DETECT;
use ringhold_cluster::map::view::LEADERLESS;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::Instant;

use super::{Controller, Output};

/// Terms that a new log leaves out, so that nothing that is still said of the old one disturbs it.
const TERMS_SKIPPED: u64 = 1 << 20;

impl Controller {
    /// Whether a leader whom a majority of the voters follows has answered lately.
    #[must_use]
    pub fn is_led(&self, now: Instant) -> bool {
        now.since(self.meta_answered) < LEADERLESS
    }

    /// Makes this node the only voter, unless there is a leader.
    pub(super) fn take_over_if_leaderless(&mut self, now: Instant, out: &mut Vec<Output>) {
        let is_persisting = self.log.as_ref().is_some_and(MetaLog::is_persisting);
        // Who asked asks again.
        if !self.is_led(now) && !is_persisting {
            self.take_over(now, out);
        }
    }

    fn take_over(&mut self, now: Instant, out: &mut Vec<Output>) {
        let id = RaftId(self.identity.announced.raft_id);
        let Some(me) = self.me.filter(|_| id.0 != 0) else { return };
        let terms = [self.log.as_ref().map(MetaLog::term), self.leader.map(|(term, _)| term)];
        let term = terms.into_iter().flatten().max().unwrap_or(0) + TERMS_SKIPPED;
        let (seed, durability) = (self.identity.seed, self.identity.durability);
        self.log =
            Some(MetaLog::succeed((id, term), seed, durability, self.map.taken_over(me.node)));
        (self.leading, self.leader, self.bereft_of) = (None, None, None);
        self.start_log(now, out);
    }

    /// Gives up the part of a log after which another one was begun.
    pub(super) fn drop_old_log(&mut self) {
        let newest = self.map.cluster_incarnation;
        let is_old = |log: &MetaLog| {
            !log.is_persisting() && (1..newest).contains(&log.map().cluster_incarnation)
        };
        if self.log.as_ref().is_some_and(is_old) {
            (self.log, self.leading) = (None, None);
        }
    }

    /// Notes that the process of `member` seems to have ended.
    pub(super) fn note_end(&mut self, now: Instant, member: Member) {
        let map = Arc::clone(&self.map);
        let mut others = map.members().filter(|other| Some(*other) != self.me);
        let is_only_other = others.next() == Some(member) && others.next().is_none();
        let was_in_touch = now.since(self.meta_answered) < DETECT;
        if self.log.is_none() && self.leader() == Some(member) && is_only_other && was_in_touch {
            self.bereft_of = Some(member.node);
        }
    }

    /// The new process of `node` comes into this cluster, and has no log.
    pub(super) fn followed(&mut self, now: Instant, node: NodeId, out: &mut Vec<Output>) {
        if self.bereft_of == Some(node) && self.log.is_none() {
            self.take_over(now, out);
        }
    }
}
