//! Finds the voters and learners that send heartbeats, but acknowledge no entries.

use std::collections::BTreeMap;

use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, member_of};

/// Time without progress after which a log is stuck. It allows for one lost snapshot.
const STUCK_AFTER: Duration = Duration::from_secs(8);
/// How long a node that was replaced for being stuck gets no new seat.
const EXCLUSION_TIME: Duration = Duration::from_secs(20);

/// The leader's record of the logs that lag behind its own.
#[derive(Debug, Default)]
pub(super) struct VoterProgress(BTreeMap<RaftId, Lag>);

#[derive(Debug)]
struct Lag {
    matched: u64,
    since: Instant,
    seen_at: Instant,
}

impl VoterProgress {
    /// Compares the logs of the responsive members with the leader's `log`.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        log: &MetaLog,
        is_responsive: impl Fn(RaftId) -> bool,
    ) {
        self.0.retain(|id, lag| match log.matched(*id) {
            Some(matched) => matched == lag.matched && is_responsive(*id),
            None => lag.is_stuck() && now.since(lag.seen_at) < EXCLUSION_TIME,
        });
        for &id in log.membership().voters.iter().chain(&log.membership().learners) {
            if let Some(matched) = log.matched(id).filter(|it| *it < log.last_idx()) {
                self.0.entry(id).or_insert(Lag { matched, since: now, seen_at: now }).seen_at = now;
            }
        }
    }

    /// Returns whether `id` is stuck, or has recently lost its seat for that reason.
    pub(super) fn is_stuck(&self, id: RaftId) -> bool {
        self.0.get(&id).is_some_and(Lag::is_stuck)
    }
}

impl Lag {
    fn is_stuck(&self) -> bool {
        self.seen_at.since(self.since) >= STUCK_AFTER
    }
}

impl Controller {
    /// Returns the running voters that acknowledge no entries, if this node is the leader.
    #[must_use]
    pub fn stuck_voters(&self) -> Vec<Member> {
        let (Some(leading), Some(log)) = (&self.leading, &self.log) else { return Vec::new() };
        let stuck = log.membership().voters.iter().filter(|id| leading.progress.is_stuck(**id));
        stuck.filter_map(|id| member_of(&self.map, *id)).collect()
    }
}
