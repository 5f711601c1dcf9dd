//! Tells a busy member from a failed one (docs/design/replication.md, section 8.5).
//!
//! A member whose worker runs a long request still answers heartbeats, but no other message. It
//! sends *busy notices* for that time. Every member records them in its [`BusyPeriods`], and leaves
//! these periods out of its timeouts. No lease is extended, so a lost or wrong notice costs only
//! time or an error reply.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::detector::HeartbeatMessage;
use crate::timing::HEARTBEAT_PERIOD;

/// A member is busy once it has left its peers' messages unhandled for this long.
pub const BUSY_AFTER: Duration = Duration::from_millis(200);
/// How long a member counts as busy after a notice. It is shorter than [`BUSY_AFTER`], so that
/// transfers advance between two long requests.
const NOTICE_TTL: Duration = HEARTBEAT_PERIOD.saturating_mul(3);
/// Maximum time that is left out of one timeout, so that even in a cluster that is always busy
/// somewhere, a request whose reply was lost ends.
const EXTENSION_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of recorded periods. The oldest is forgotten.
const PERIODS_MAX: usize = 256;
/// A notice is a reply to a heartbeat that was never sent, which an older release ignores. Its id
/// is this number plus the milliseconds for which the sender has been busy.
const NOTICE_ID_FIRST: u64 = 1 << 63;
/// Asks a member to stop its long scripts. A forwarded `SCRIPT KILL` would wait behind them.
pub const KILL_SCRIPTS: HeartbeatMessage =
    HeartbeatMessage::Reply { id: NOTICE_ID_FIRST + (1 << 32), idx: MapIdx(0) };

/// The state of a member's workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// All workers handle messages promptly.
    #[default]
    Responsive,
    /// The member has been working on one thing for at least [`BUSY_AFTER`].
    Busy { since: Instant },
    /// A worker makes no progress, so other members must take over the slots that they can.
    Stuck,
}

/// Returns the notice of a member that has been busy for `elapsed`.
#[must_use]
pub fn notice(elapsed: Duration) -> HeartbeatMessage {
    let elapsed_ms = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
    HeartbeatMessage::Reply { id: NOTICE_ID_FIRST + u64::from(elapsed_ms), idx: MapIdx(0) }
}

/// Returns for how long the sender of `beat` has been busy, or `None` if it is no [`notice`].
#[must_use]
pub fn parse_notice(beat: HeartbeatMessage) -> Option<Duration> {
    let HeartbeatMessage::Reply { id, .. } = beat else { return None };
    let elapsed_ms = u32::try_from(id.checked_sub(NOTICE_ID_FIRST)?).ok()?;
    Some(Duration::from_millis(elapsed_ms.into()))
}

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
