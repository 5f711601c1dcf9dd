//! The periods in which members were busy, which timeouts leave out (docs/design/replication.md,
//! section 8.5).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::timing::HEARTBEAT_PERIOD;

/// How long a member counts as busy after a notice. It is shorter than `BUSY_AFTER`, so that
/// transfers advance between two long requests.
const NOTICE_TTL: Duration = HEARTBEAT_PERIOD.saturating_mul(3);
/// Maximum time that is left out of one timeout, so that even in a cluster that is always busy
/// somewhere, a request whose reply was lost ends.
const EXTENSION_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of recorded periods. The oldest is forgotten.
const PERIODS_MAX: usize = 256;

/// The recent periods in which members were busy, including this one, on this node's clock.
#[derive(Debug, Default)]
pub struct BusyPeriods(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    /// The union over all members: disjoint, and oldest first.
    all: VecDeque<Period>,
    /// The period of each node's last notice.
    latest: BTreeMap<NodeId, Period>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Period {
    start: Instant,
    end: Instant,
}

impl Period {
    fn overlap(self, since: Instant, now: Instant) -> Duration {
        self.end.min(now).since(self.start.max(since))
    }
}

impl BusyPeriods {
    /// Records that `member` has been busy for `elapsed` at `now`, which must not decrease.
    pub fn record(&self, member: Member, elapsed: Duration, now: Instant) {
        let start = Instant(0).after(now.since(Instant(0).after(elapsed)));
        let (mut period, mut periods) = (Period { start, end: now.after(NOTICE_TTL) }, self.lock());
        periods.latest.insert(member.node, period);
        while let Some(last) = periods.all.pop_back_if(|last| last.end >= period.start) {
            period.start = period.start.min(last.start);
        }
        if periods.all.len() == PERIODS_MAX {
            periods.all.pop_front();
        }
        periods.all.push_back(period);
    }

    /// Returns until when `member` counts as busy, or time zero if it has never been.
    #[must_use]
    pub fn until(&self, member: Member) -> Instant {
        self.latest(member).end
    }

    /// Returns whether `timeout` has passed since `since` while no member was busy. A request can
    /// wait for any member, such as the backup of another slot that has filled a shared log.
    #[inline]
    #[must_use]
    pub fn has_passed(&self, timeout: Duration, since: Instant, now: Instant) -> bool {
        now.since(since) >= timeout && now.since(since) >= timeout + self.extension(since, now)
    }

    /// Like [`Self::has_passed`], for an exchange between the two members of `pair`. Only the last
    /// period of each is left out, because a member handles its messages between two periods.
    #[inline]
    pub(crate) fn has_passed_for(
        &self,
        pair: [Member; 2],
        timeout: Duration,
        since: Instant,
        now: Instant,
    ) -> bool {
        let overlaps = pair.into_iter().map(|member| self.latest(member).overlap(since, now));
        now.since(since) >= timeout && now.since(since) >= timeout + overlaps.sum()
    }

    #[cold]
    fn extension(&self, since: Instant, now: Instant) -> Duration {
        let periods = self.lock();
        let recent = periods.all.iter().rev().take_while(|period| period.end > since);
        recent.map(|period| period.overlap(since, now)).sum::<Duration>().min(EXTENSION_MAX)
    }

    fn latest(&self, member: Member) -> Period {
        self.lock().latest.get(&member.node).copied().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Periods> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
