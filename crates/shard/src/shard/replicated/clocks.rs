//! Per-slot clocks in Unix microseconds, which continue across primary changes
//! (docs/design/replication.md, section 6.6).
//!
//! A slot's clock is the node's deadline clock, unless the previous primary's clock was ahead. The
//! new primary then continues from where that clock would be now, less the message delay. The
//! continuation runs on the monotonic clock, so a deadline clock that catches up does not add to
//! it.

use std::collections::BTreeMap;

use ringhold_cluster::timing::STAMP_DELAY_MAX_US;
use ringhold_types::prefetch::prefetch;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

/// A slot clock that is ahead of the node's runs slower by 1/n until the two agree, so it never
/// goes backward.
const SLEW_DIVISOR: u64 = 100;
/// Two nodes' clocks drift apart by at most 1/n of the elapsed time: each may be off by 4%, plus 3%
/// for slewing.
const DRIFT_DIVISOR: u64 = 8;
/// The deadline clock goes back only by more than this many microseconds.
const JUMP_MIN_US: u64 = 3_000_000;
/// Interval at which the clocks that the node's has caught up with are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

/// The clocks of one shard's slots.
#[derive(Debug)]
pub(super) struct Clocks {
    /// The clock of each slot's remote primary, indexed by slot number / shard count.
    seen: Box<[Reading]>,
    /// Upper bound on the clocks in `seen`.
    furthest_seen: Reading,
    shards_log2: u32,
    /// The clocks of the local primary slots that are, or recently were, ahead of the node's.
    ahead: BTreeMap<Slot, Reading>,
    /// The furthest clock in `ahead`.
    furthest: Reading,
    pruned_at: Instant,
    /// A slot whose clock shows a fixed time while the calls of an intent run.
    pub(super) stopped: Option<(Slot, u64)>,
}

/// The time that a slot's clock showed at the time `at` of the node.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    clock_us: u64,
    at: Now,
}

impl Reading {
    /// Returns the time at `now` of a clock that runs slower than the node's by `1/divisor`.
    fn advanced(self, now: Now, divisor: u64) -> u64 {
        let boot_us = now.instant.0.saturating_sub(self.at.instant.0) / 1000;
        // The deadline clock takes back a jump of the boot time.
        let corrected_us = now.unix_micros.checked_sub(self.at.unix_micros);
        let elapsed_us = corrected_us.filter(|it| it + JUMP_MIN_US < boot_us).unwrap_or(boot_us);
        self.clock_us + elapsed_us - elapsed_us.div_ceil(divisor)
    }

    /// Returns the time at `now`, after slewing.
    fn slewed(self, now: Now) -> u64 {
        self.advanced(now, SLEW_DIVISOR)
    }
}

impl Clocks {
    /// Creates the clocks of a shard with `slot_count` slots, one of `1 << shards_log2` shards.
    pub(super) fn new(slot_count: usize, shards_log2: u32) -> Self {
        Self {
            seen: vec![Reading::default(); slot_count].into_boxed_slice(),
            furthest_seen: Reading::default(),
            shards_log2,
            ahead: BTreeMap::new(),
            furthest: Reading::default(),
            pruned_at: Instant(0),
            stopped: None,
        }
    }

    /// Returns the clock of `slot` at `now`.
    #[inline]
    pub(super) fn of(&self, slot: Slot, now: Now) -> u64 {
        if let Some((_, clock_us)) = self.stopped.filter(|it| it.0 == slot) {
            return clock_us;
        }
        if self.ahead.is_empty() {
            return now.unix_micros;
        }
        self.ahead.get(&slot).map_or(0, |ahead| ahead.slewed(now)).max(now.unix_micros)
    }

    /// Returns the clock that `slot` would have if this member took it over at `now`.
    pub(super) fn of_backup(&self, slot: Slot, now: Now) -> u64 {
        self.seen[slot.index() >> self.shards_log2].slewed(now).max(self.of(slot, now))
    }

    /// Prefetches what [`Self::observe`] updates.
    #[inline]
    pub(super) fn prefetch(&self, slot: Slot) {
        prefetch(&self.seen[slot.index() >> self.shards_log2]);
    }

    /// Records that the remote primary of `slot` reported `clock_us`.
    pub(super) fn observe(&mut self, slot: Slot, clock_us: u64, now: Now) {
        let furthest_us = self.furthest_seen.slewed(now);
        if clock_us.max(furthest_us) <= now.unix_micros {
            return;
        }
        let seen = &mut self.seen[slot.index() >> self.shards_log2];
        // A delayed stamp understates the clock, so keep the known time, less the possible drift
        // since it was observed. A stamp that no delay explains is from another timeline.
        let known_us = Some(seen.advanced(now, DRIFT_DIVISOR))
            .filter(|known_us| known_us.saturating_sub(clock_us) <= STAMP_DELAY_MAX_US);
        *seen = Reading { clock_us: clock_us.max(known_us.unwrap_or(0)), at: now };
        if clock_us > furthest_us {
            self.furthest_seen = *seen;
        }
    }

    /// Continues the clock of `slot` from the previous primary's, as this member becomes the
    /// primary.
    pub(super) fn take_over(&mut self, slot: Slot, now: Now) {
        let clock_us = self.seen[slot.index() >> self.shards_log2].slewed(now);
        if clock_us > self.of(slot, now) {
            let reading = Reading { clock_us, at: now };
            self.ahead.insert(slot, reading);
            self.furthest =
                Reading { clock_us: clock_us.max(self.furthest.slewed(now)), ..reading };
        }
    }

    /// Returns `slot` to the node's clock.
    pub(super) fn release(&mut self, slot: Slot) {
        self.ahead.remove(&slot);
    }

    /// Returns the largest amount by which a slot's clock is ahead of the node's. Removes the
    /// clocks that no longer are, but only periodically, because a failover leaves thousands.
    pub(super) fn tick(&mut self, now: Now) -> Duration {
        if now.instant.since(self.pruned_at) >= PRUNE_INTERVAL {
            self.pruned_at = now.instant;
            self.ahead.retain(|_, ahead| ahead.slewed(now) > now.unix_micros);
        }
        Duration::from_micros(self.furthest.slewed(now).saturating_sub(now.unix_micros))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrected_jump_of_the_boot_time_does_not_advance_a_slot() {
        let (mut clocks, before) =
            (Clocks::new(1, 0), Now { instant: Instant(0), unix_micros: 1 << 50 });
        clocks.observe(Slot::MIN, before.unix_micros + 20_000, before);
        let after = Now { instant: Instant(0).after(Duration::from_hours(1)), ..before };
        clocks.take_over(Slot::MIN, after);
        assert_eq!(clocks.of(Slot::MIN, after), before.unix_micros + 20_000);
    }
}
