//! Rate limit for outgoing state transfers (docs/design/migration.md).
//!
//! Data is sent in small parts at up to the cluster's `transfer_rate`, and more slowly while this
//! machine is overloaded. A late wakeup of this thread signals overload. The rate is then halved
//! and recovers additively (D. Chiu and R. Jain, "Analysis of the increase and decrease algorithms
//! for congestion avoidance", 1989). It recovers more slowly if the node is serving clients and the
//! new replicas are not urgent.

use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_types::id::Member;
use ringhold_types::time::Instant;

/// Size of a part in bytes at typical rates. Sending it takes a fraction of a millisecond, which
/// bounds the delay to client writes.
const PART_LEN: u64 = 32 << 10;
/// At low rates, a part is limited to the bytes allowed in this time.
const PART_TIME: Duration = Duration::from_millis(1);
/// At high rates, parts grow rather than being sent more often than this, because each costs system
/// calls on both nodes.
const PART_TIME_MIN: Duration = Duration::from_micros(250);
/// Unused budget accumulates for at most this long. A thread that runs late is already overloaded
/// and should not burst.
const BURST_TIME: Duration = Duration::from_millis(10);

/// Upper limit on the rate in bytes per second, which ensures that the thread sleeps between parts.
const RATE_MAX: u64 = 1 << 30;
/// A wakeup that is later than this means that the thread waited for a CPU. A kernel with
/// millisecond timers is at most 1 ms late.
const LATE: Duration = Duration::from_micros(1300);
/// The `share` that stands for the full configured rate.
const SHARE_FULL: u64 = 512;
/// The lowest `share`.
const SHARE_MIN: u64 = SHARE_FULL / 16;

/// How quickly the rate recovers. The value is the share regained on each timely wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Transfers yield to clients. With one late wakeup in a hundred, they settle at 30% of the
    /// configured rate.
    Yielding = 1,
    /// Transfers are urgent. With one late wakeup in a hundred, they keep 90% of the configured
    /// rate.
    Urgent = 8,
}

impl Pace {
    /// Returns the pace for a node that is serving clients. Transfers are urgent if a slot is
    /// degraded or has all of its replicas on draining nodes, which may not stay for long.
    pub(super) fn with_clients(map: &Map) -> Self {
        let is_draining =
            |member: &Member| map.node(member.node).is_some_and(|it| it.state.is_draining());
        let is_at_risk = map.configs().any(|(config, _)| config.isr.iter().all(is_draining));
        if is_at_risk || SlotCounts::of(map).degraded > 0 { Self::Urgent } else { Self::Yielding }
    }
}

/// A token bucket for transfer bytes with an adaptive rate.
#[derive(Debug)]
pub(super) struct TransferThrottle {
    /// The available budget in bytes.
    len: u64,
    /// Bytes sent in excess of the budget, which future refills pay off first.
    owed: u64,
    /// When the budget was last refilled.
    at: Instant,
    /// The effective rate in bytes per second.
    rate: u64,
    /// The fraction of the configured rate in use, out of [`SHARE_FULL`].
    share: u64,
}

impl Default for TransferThrottle {
    fn default() -> Self {
        Self { len: 0, owed: 0, at: Instant(0), rate: 0, share: SHARE_FULL }
    }
}

impl TransferThrottle {
    /// Adjusts the share after the thread woke up `late`.
    pub(super) fn note_late(&mut self, late: Duration, pace: Pace) {
        let share = if late > LATE { self.share / 2 } else { self.share + pace as u64 };
        self.share = share.clamp(SHARE_MIN, SHARE_FULL);
    }

    /// Refills the budget for the time since the last refill, given a configured `rate` in bytes
    /// per second.
    pub(super) fn refill(&mut self, now: Instant, rate: u64) {
        self.rate = (rate.min(RATE_MAX) * self.share / SHARE_FULL).max(1);
        let earned = self.len_of(now.since(self.at));
        if earned > 0 {
            self.at = now;
            let paid = earned.min(self.owed);
            self.owed -= paid;
            self.len = self.len.saturating_add(earned - paid).min(self.len_of(BURST_TIME).max(1));
        }
    }

    fn len_of(&self, time: Duration) -> u64 {
        let len = u128::from(self.rate) * time.as_micros() / 1_000_000;
        u64::try_from(len).unwrap_or(u64::MAX)
    }

    /// Returns the part size in bytes, which is smaller at low rates and larger at high rates.
    fn part(&self) -> u64 {
        PART_LEN.clamp(self.len_of(PART_TIME_MIN), self.len_of(PART_TIME)).max(1)
    }

    /// Takes the budget for one part and returns its size, or `None` if the budget is too small.
    pub(super) fn take(&mut self) -> Option<usize> {
        let part = self.part();
        self.len = self.len.checked_sub(part)?;
        usize::try_from(part).ok()
    }

    /// Records that `len` bytes were sent beyond the budget taken.
    pub(super) fn owe(&mut self, len: usize) {
        self.owed = self.owed.saturating_add(len as u64);
    }

    /// Returns the time until the budget covers another part.
    pub(super) fn wait(&self) -> Duration {
        let missing = self.part().saturating_sub(self.len).saturating_add(self.owed);
        Duration::from_micros(missing.saturating_mul(1_000_000).div_ceil(self.rate))
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::node::{NodeName, NodeState, Registration};
    use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Settings};
    use ringhold_types::id::{Incarnation, MapIdx};
    use ringhold_types::slot::SLOTS;

    use super::*;

    #[test]
    fn transfers_yield_unless_replicas_are_missing_or_draining() {
        let name = |text| NodeName::new(text).expect("the name is valid");
        let (state, weight) = (NodeState::Draining, Default::default());
        for (replicas, is_drained, pace) in
            [(1, false, Pace::Yielding), (2, false, Pace::Urgent), (1, true, Pace::Urgent)]
        {
            let settings = Settings { replicas, ..Settings::DEFAULT };
            let bootstrap =
                BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
            let mut map = Map::bootstrap(bootstrap, name("a"), Registration::of(1, 1, "a:1"));
            let announced = Box::new(Registration::of(2, 2, "b:1"));
            let mut commands =
                vec![Command::Register { name: name("b"), after: Incarnation(0), announced }];
            commands.extend(is_drained.then_some(Command::SetNode {
                node: FIRST_MEMBER.node,
                state,
                weight,
            }));
            map.apply(MapIdx(map.idx.0 + 1), 1, &commands);
            assert_eq!(
                Pace::with_clients(&map),
                pace,
                "{replicas} replicas, drained: {is_drained}"
            );
        }
    }

    #[test]
    fn throughput_matches_the_rate_in_small_parts() {
        for rate in [1, 999, 70_000, 1 << 20, 64 << 20, (64 << 20) + 1, 1 << 40, u64::MAX] {
            let mut throttle = TransferThrottle::default();
            let (mut now, mut sent, mut parts) = (Instant(0), 0u128, 0);
            while parts < 10_000 && now < Instant(0).after(Duration::from_secs(2)) {
                throttle.refill(now, rate);
                if let Some(len) = throttle.take() {
                    assert!(len <= if rate <= 100 << 20 { 32 << 10 } else { 270_000 });
                    // Entries are never split, so a part can exceed its budget.
                    let beyond = parts % 3 * 10_000;
                    throttle.owe(beyond);
                    (sent, parts) = (sent + (len + beyond) as u128, parts + 1);
                }
                // A poll returns at or slightly after its timeout.
                now = now.after(throttle.wait()).after(Duration::from_micros(3));
            }
            let passed = now.since(Instant(0)).as_micros();
            let allowed = u128::from(rate) * passed / 1_000_000;
            assert!(
                sent <= allowed + 20_001,
                "sent {sent} of {allowed} allowed bytes at {rate} bytes/s"
            );
            if rate < 1 << 30 {
                assert!(
                    (sent + 1) * 5 >= allowed * 4,
                    "sent {sent} of {allowed} allowed bytes at {rate} bytes/s"
                );
            }
        }
    }

    #[test]
    fn rate_drops_while_the_cpu_is_contended() {
        let mut throttle = TransferThrottle::default();
        let mut rate_after = |late, times| {
            (0..times).for_each(|_| throttle.note_late(Duration::from_micros(late), Pace::Urgent));
            throttle.refill(Instant(0), 64_000);
            throttle.rate
        };
        assert_eq!(rate_after(900, 9), 64_000, "normal timer slack does not reduce the rate");
        assert_eq!(rate_after(5000, 1), 32_000);
        assert_eq!(rate_after(5000, 99), 4000, "the rate has a floor");
        assert_eq!(rate_after(900, 30), 34_000);
        assert_eq!(rate_after(900, 30), 64_000);
    }

    #[test]
    fn yielding_transfers_recover_their_rate_slowly() {
        // The mean share in percent when one wakeup in `period` is late.
        let percent = |pace, period: u64| {
            let mut throttle = TransferThrottle::default();
            let shares = (1..=100_000).map(|wakeup| {
                throttle.note_late(if wakeup % period == 0 { 2 * LATE } else { LATE }, pace);
                throttle.share
            });
            shares.sum::<u64>() / SHARE_FULL / 1000
        };
        assert_eq!([20, 100, 2000].map(|period| percent(Pace::Yielding, period)), [8, 29, 96]);
        assert_eq!([20, 100, 2000].map(|period| percent(Pace::Urgent, period)), [44, 91, 99]);
    }
}
