//! Keeps one member's wrong clock from expiring entries.
//!
//! A member follows a reading that is far ahead only together with half of its cluster, and goes
//! back if most members are far behind. After its start, and after a long gap in its own time, it
//! compares its clock with theirs before it relies on it.

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{ClockSync, Peer, SETTLE_TIME, TOLERANCE_MS};
use crate::failover::detector::Echo;
use crate::timing::META_LEASE;

/// No drift between two readings explains a difference of this many microseconds.
const FAR_US: i64 = 5_000_000;
/// The lead at which a clock steps back. It is below [`FAR_US`], so every difference is corrected.
const AHEAD_MAX_US: i64 = 4_000_000;
/// A member relies on its own clock if too few peers have sent a reading within this time.
const COMPARISON_TIME: Duration = Duration::from_secs(2);
/// A majority of this many clocks confirms the wall time in a larger cluster too.
const COMPARED_CLOCKS_MAX: usize = 5;

/// Where a peer's deadline clock is, by its last reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Near,
    /// By this many microseconds.
    Ahead(u64),
    Behind(u64),
}

impl ClockSync {
    /// Returns whether this node's time may have jumped, so that it must not serve yet. From the
    /// inside, that looks like a long pause.
    #[must_use]
    pub fn may_have_jumped(&self) -> bool {
        let is_near = |it: &&Peer| it.standing == Some(Standing::Near);
        self.gap_at.is_some_and(|at| self.system.instant.since(at) < COMPARISON_TIME)
            && self.clock_count() > 2
            && 2 * (self.voters().filter(is_near).count() + 1) <= self.voters().count() + 1
    }

    /// Notes a gap since the last reading of the system's clocks that has ended every lease.
    pub(super) fn check_gap(&mut self, now: Instant) {
        if self.has_timeline() && now.since(self.system.instant) > META_LEASE {
            self.gap_at = Some(now);
            self.peers.values_mut().for_each(|it| it.standing = None);
        }
    }

    /// Follows the deadline clock of a peer on the same timeline.
    pub(super) fn follow(&mut self, from: Member, clock_us: u64, echo: Option<Echo>) {
        let own_us = self.now().unix_micros;
        let lead_us = clock_us.wrapping_sub(own_us).cast_signed();
        // A delayed reading understates the sender's clock, but it was sent after that heartbeat.
        let delay_max = echo.map(|it| self.system.instant.since(it.arrived_at) + it.round_trip);
        let excess = Duration::from_micros((lead_us + AHEAD_MAX_US).unsigned_abs());
        let standing = match lead_us {
            FAR_US.. => Some(Standing::Ahead(lead_us.unsigned_abs())),
            _ if lead_us >= -AHEAD_MAX_US => Some(Standing::Near),
            _ if delay_max.is_some_and(|it| it < excess.min(COMPARISON_TIME)) => {
                Some(Standing::Behind(lead_us.unsigned_abs()))
            }
            _ => None,
        };
        self.peers.entry(from).and_modify(|it| it.standing = standing);
        let same_kind = self.voters().filter_map(|it| it.standing).filter(|it| {
            standing.is_some_and(|new| std::mem::discriminant(it) == std::mem::discriminant(&new))
        });
        let (alike, clock_count) = (Vec::from_iter(same_kind), self.clock_count());
        // A gap in this node's own time decides a tie among the running nodes.
        let is_suspect = clock_count > 2
            && self.gap_at.is_some_and(|it| self.system.instant.since(it) < SETTLE_TIME);
        let against_count = alike.len() + usize::from(is_suspect);
        let target_us = match alike.iter().min() {
            _ if standing == Some(Standing::Near)
                && lead_us / 1000 > TOLERANCE_MS.cast_signed() =>
            {
                return self.step_to(clock_us);
            }
            Some(Standing::Ahead(us)) if 2 * alike.len() >= clock_count => own_us + us,
            Some(Standing::Behind(us)) if 2 * against_count > clock_count => own_us - us,
            Some(_) | None => return,
        };
        self.step_to(target_us);
        self.gap_at = None;
        self.peers.values_mut().for_each(|it| it.standing = None);
    }

    /// Tells the node's other threads whether they may load saved entries, and by which wall time.
    /// `doubt_ms` is how far the lower median of all clocks is behind the wall time.
    pub(super) fn publish_doubt(&self, doubt_ms: u64) {
        // Later, the wall time has had a majority, and a tie is no reason to doubt it.
        let is_new = self.origin_us.is_some_and(|it| {
            Duration::from_micros(self.now().unix_micros.saturating_sub(it)) < SETTLE_TIME
        });
        let known_count = 1 + self.peers.values().filter(|it| it.offset_ms.is_some()).count();
        let is_confirmed = self.clock.is_confirmed()
            || self.node_count.is_some_and(|it| 2 * known_count > it.min(COMPARED_CLOCKS_MAX))
            || self.loads_since.is_some_and(|it| self.system.instant.since(it) >= COMPARISON_TIME);
        self.clock.set_doubt(is_confirmed.then_some(if is_new && doubt_ms > TOLERANCE_MS {
            doubt_ms
        } else {
            0
        }));
    }

    /// Counts a node that is down too, so that the two others do not follow each other blindly.
    fn clock_count(&self) -> usize {
        (self.voters().count() + 1).max(self.node_count.unwrap_or(0).min(3))
    }

    /// Returns the peers whose readings arrive often.
    fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|it| !self.on_demand.contains(it.0)).map(|it| it.1)
    }
}
