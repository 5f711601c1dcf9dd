//! How much of the data of slots may be sent to members that are being filled: what the cluster's setting allows, a little at a
//! time, and less while this machine has too much to do. That is seen by how late this thread wakes up; what is sent is halved
//! then, and grows again little by little (D. Chiu and R. Jain, "Analysis of the increase and decrease algorithms for congestion
//! avoidance", 1989). Where clients are served and nobody waits for the copies, it grows more slowly: docs/decisions/0071.

use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_types::id::Member;
use ringhold_types::time::Instant;

/// Bytes that are sent at a time at usual rates, in a fraction of a millisecond: what clients write waits for no more.
const PART_LEN: u64 = 32 << 10;
/// Where the rate is low, a part is what it allows in this time.
const PART_TIME: Duration = Duration::from_millis(1);
/// Where it is high, parts are longer instead of more often than this: each costs both nodes calls of the system.
const PART_TIME_MIN: Duration = Duration::from_micros(250);
/// What was not used for longer than this is lost: who comes late has too much to do already.
const KEPT: Duration = Duration::from_millis(10);

/// Bytes a second, if no setting says less: between two parts the thread is to sleep.
const RATE_MAX: u64 = 1 << 30;
/// Who wakes up so much later than it wanted had to wait for a processor. A kernel that counts in milliseconds is no later
/// than one.
const LATE: Duration = Duration::from_micros(1300);
/// All of what is allowed.
const WHOLE: u64 = 512;
/// The least share of it.
const SHARE_MIN: u64 = WHOLE / 16;

/// Who gives way. Its number is the share that is won back with each waking in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Transfers do: with one waking in a hundred late they settle at three tenths of what is allowed.
    Yielding = 1,
    /// They keep nine tenths then.
    Pressing = 8,
}

impl Pace {
    /// That of a node with clients: somebody waits for the copies if slots lack some, or have all of theirs on nodes that are
    /// on their way out and may not stay for ever.
    pub(super) fn beside_clients(map: &Map) -> Self {
        let gives_up =
            |member: &Member| map.node(member.node).is_some_and(|it| it.state.gives_up());
        let is_at_stake = map.configs().any(|(config, _)| config.isr.iter().all(gives_up));
        if is_at_stake || SlotCounts::of(map).degraded > 0 {
            Self::Pressing
        } else {
            Self::Yielding
        }
    }
}

/// What may be sent now.
#[derive(Debug)]
pub(super) struct TransferThrottle {
    /// In bytes.
    len: u64,
    /// Bytes that were sent before they were allowed.
    owed: u64,
    /// When it last grew.
    at: Instant,
    /// Bytes a second.
    rate: u64,
    /// Of [`WHOLE`].
    share: u64,
}

impl Default for TransferThrottle {
    fn default() -> Self {
        Self { len: 0, owed: 0, at: Instant(0), rate: 0, share: WHOLE }
    }
}

impl TransferThrottle {
    /// Notes how late the thread woke up.
    pub(super) fn note_late(&mut self, late: Duration, pace: Pace) {
        let share = if late > LATE { self.share / 2 } else { self.share + pace as u64 };
        self.share = share.clamp(SHARE_MIN, WHOLE);
    }

    /// Adds what has come since the last call where `rate` bytes a second are allowed.
    pub(super) fn grow(&mut self, now: Instant, rate: u64) {
        self.rate = (rate.min(RATE_MAX) * self.share / WHOLE).max(1);
        let come = self.len_of(now.since(self.at));
        if come > 0 {
            self.at = now;
            let paid = come.min(self.owed);
            self.owed -= paid;
            self.len = self.len.saturating_add(come - paid).min(self.len_of(KEPT).max(1));
        }
    }

    fn len_of(&self, time: Duration) -> u64 {
        let len = u128::from(self.rate) * time.as_micros() / 1_000_000;
        u64::try_from(len).unwrap_or(u64::MAX)
    }

    /// What is sent at a time: less than usual where the rate is low, more where it is high.
    fn part(&self) -> u64 {
        PART_LEN.clamp(self.len_of(PART_TIME_MIN), self.len_of(PART_TIME)).max(1)
    }

    /// Takes as much as is sent at a time, if there is so much.
    pub(super) fn take(&mut self) -> Option<usize> {
        let part = self.part();
        self.len = self.len.checked_sub(part)?;
        usize::try_from(part).ok()
    }

    /// Notes that more was sent than was taken.
    pub(super) fn owe(&mut self, len: usize) {
        self.owed = self.owed.saturating_add(len as u64);
    }

    /// How long it takes until there is so much again.
    pub(super) fn wait(&self) -> Duration {
        let missing = self.part().saturating_sub(self.len).saturating_add(self.owed);
        Duration::from_micros(missing.saturating_mul(1_000_000).div_ceil(self.rate))
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::node::{Announcement, NodeName, NodeState};
    use ringhold_cluster::map::{ClusterId, FOUNDER, Founding, Settings};
    use ringhold_types::id::{Incarnation, MapIdx};
    use ringhold_types::slot::SLOTS;

    use super::*;

    #[test]
    fn transfers_give_way_unless_copies_are_missing_or_about_to_go() {
        let name = |text| NodeName::new(text).expect("a name");
        let (state, weight) = (NodeState::Draining, Default::default());
        for (replicas, is_drained, pace) in
            [(1, false, Pace::Yielding), (2, false, Pace::Pressing), (1, true, Pace::Pressing)]
        {
            let settings = Settings { replicas, ..Settings::STANDARD };
            let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
            let mut map = Map::founded(founding, name("a"), Announcement::of(1, 1, "a:1"));
            let announced = Box::new(Announcement::of(2, 2, "b:1"));
            let mut commands =
                vec![Command::Register { name: name("b"), after: Incarnation(0), announced }];
            commands.extend(is_drained.then_some(Command::SetNode {
                node: FOUNDER.node,
                state,
                weight,
            }));
            map.apply(MapIdx(map.idx.0 + 1), 1, &commands);
            assert_eq!(
                Pace::beside_clients(&map),
                pace,
                "{replicas} copies, drained: {is_drained}"
            );
        }
    }

    #[test]
    fn as_much_is_sent_as_the_rate_says_in_small_parts() {
        for rate in [1, 999, 70_000, 1 << 20, 64 << 20, (64 << 20) + 1, 1 << 40, u64::MAX] {
            let mut allowance = TransferThrottle::default();
            let (mut now, mut sent, mut parts) = (Instant(0), 0u128, 0);
            while parts < 10_000 && now < Instant(0).after(Duration::from_secs(2)) {
                allowance.grow(now, rate);
                if let Some(len) = allowance.take() {
                    assert!(len <= if rate <= 100 << 20 { 32 << 10 } else { 270_000 });
                    // Entries are whole.
                    let beyond = parts % 3 * 10_000;
                    allowance.owe(beyond);
                    (sent, parts) = (sent + (len + beyond) as u128, parts + 1);
                }
                // A poll ends when its time is over, or a little later.
                now = now.after(allowance.wait()).after(Duration::from_micros(3));
            }
            let passed = now.since(Instant(0)).as_micros();
            let allowed = u128::from(rate) * passed / 1_000_000;
            assert!(sent <= allowed + 20_001, "{sent} of {allowed} bytes at {rate} a second");
            if rate < 1 << 30 {
                assert!(
                    (sent + 1) * 5 >= allowed * 4,
                    "{sent} of {allowed} bytes at {rate} a second"
                );
            }
        }
    }

    #[test]
    fn less_is_sent_while_others_need_the_processor() {
        let mut allowance = TransferThrottle::default();
        let mut rate_after = |late, times| {
            (0..times)
                .for_each(|_| allowance.note_late(Duration::from_micros(late), Pace::Pressing));
            allowance.grow(Instant(0), 64_000);
            allowance.rate
        };
        assert_eq!(rate_after(900, 9), 64_000, "a timer is as late as that");
        assert_eq!(rate_after(5000, 1), 32_000);
        assert_eq!(rate_after(5000, 99), 4000, "some is always sent");
        assert_eq!(rate_after(900, 30), 34_000);
        assert_eq!(rate_after(900, 30), 64_000);
    }

    #[test]
    fn what_nobody_waits_for_is_slow_to_take_its_share_back() {
        // The mean share in percent, where one waking in `period` is late.
        let percent = |pace, period: u64| {
            let mut allowance = TransferThrottle::default();
            let shares = (1..=100_000).map(|turn| {
                allowance.note_late(if turn % period == 0 { 2 * LATE } else { LATE }, pace);
                allowance.share
            });
            shares.sum::<u64>() / WHOLE / 1000
        };
        assert_eq!([20, 100, 2000].map(|period| percent(Pace::Yielding, period)), [8, 29, 96]);
        assert_eq!([20, 100, 2000].map(|period| percent(Pace::Pressing, period)), [44, 91, 99]);
    }
}
