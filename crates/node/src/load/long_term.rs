//! Long-term load estimates per slot, used for load balancing.
//!
//! For a slot with few requests, a five-minute average is far more accurate than a ten-second one,
//! but it misses recent changes. Each slot therefore uses the long-window rate unless the
//! short-window rate differs significantly, and the short-window rate unless the rate of the last
//! few seconds differs significantly. The last step matters because the short window still shows
//! half the old rate seven seconds after clients switch keys, and balancing on that would move the
//! wrong slots. A change that is spread over many slots, and too small to detect in any one, is
//! distributed proportionally among them.

use std::sync::PoisonError;

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::{Amounts, Load, MEASURES, Measure, SlotStats, WINDOWS, add, decay_factor, seen};

/// Number of standard deviations at which a difference between two rates is significant.
const DEVIATIONS: f64 = 4.0;
/// How long requests for a slot are ignored after it moves away. Clients keep sending them until
/// they learn of the move, and this load is gone before any balancing decision could use it.
const CLIENT_REFRESH_DELAY: Duration = Duration::from_secs(5);
/// Sample counts needed to trust a slot's own estimate. Below them, the estimate is blended with
/// those of other slots.
///
/// With 16 samples the standard deviation is 25%. A slot must also exceed the median by more
/// standard deviations than any one of thousands of slots would by chance.
const TRUSTED_SAMPLES_MIN: f64 = 16.0;
const OUTLIER_DEVIATIONS: f64 = 6.0;
/// Length of a checkpoint interval. "The last few seconds" are the current interval and the
/// previous one.
const CHECKPOINT_INTERVAL_NANOS: u64 = 2_500_000_000;

/// A slot's short-window rates at the start of an interval in which it received requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checkpoint {
    pub(super) at: Instant,
    pub(super) rates: Amounts,
}

/// A slot whose load has not changed significantly.
#[derive(Clone, Copy, Debug)]
struct SteadySlot {
    slot: Slot,
    /// Rates per second.
    amounts: Amounts,
    /// Effective sample count and observation time: an undecayed measurement with these values
    /// would be as accurate as the decayed one.
    measured: f64,
    seconds: f64,
}

/// A node's long-term load, split into its own slots and the remainder.
#[derive(Clone, Debug)]
pub struct LongTermLoad {
    /// Per-second load that does not move with any slot: keyless requests and requests for other
    /// nodes.
    pub rest: Amounts,
    /// The part of `rest` that consists of requests for other nodes.
    pub elsewhere: Amounts,
    /// Per-second load of each local slot that has received requests, in slot order.
    pub slots: Vec<(Slot, Amounts)>,
}

impl Load {
    /// Estimates the long-term load, given that this node serves the slots in `served_slots`.
    ///
    /// Measurement restarts for slots gained or lost since the previous call. `pause` is called
    /// periodically.
    #[must_use]
    pub(crate) fn long_term(
        &self,
        now: Instant,
        served_slots: &SlotSet,
        mut pause: impl FnMut(),
    ) -> LongTermLoad {
        self.update_served_slots(now, served_slots);
        let (mut rest, mut elsewhere) = ([0.0; MEASURES], [0.0; MEASURES]);
        // Sum of the latest rates of the slots that use their long-window rates.
        let mut short_sum = rest;
        let (mut estimates, mut steady) = (Vec::new(), Vec::new());
        let mut visit = |slot: Option<Slot>, mut row: SlotStats| {
            // The row may have been updated since the scan started.
            let now = now.max(row.at);
            row.decay(now);
            let [mut short, long] = row.rates_at(now, self.started_at);
            let (latest, mut elapsed) = row.latest(now, self.started_at);
            if row.differ_significantly([&latest, &short], elapsed) {
                short = latest;
            } else {
                // An EWMA has the variance of a plain average over twice its window.
                elapsed = 2 * WINDOWS[0];
            }
            let has_changed = row.differ_significantly([&short, &long], elapsed);
            match slot.filter(|&slot| served_slots.contains(slot)) {
                None => {
                    add(&mut rest, &short);
                    if slot.is_some() {
                        add(&mut elsewhere, &short);
                    }
                }
                Some(slot) if has_changed => estimates.push((slot, short)),
                Some(slot) => {
                    add(&mut short_sum, &latest);
                    steady.push(row.steady(now, slot, long, self.started_at));
                }
            }
        };
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let (sampled_at, unattributed) = (rows.slot_sampled_at, rows.get(0));
        drop(rows);
        // After twelve windows, the rates of all slots have decayed to a few millionths.
        if sampled_at.is_some_and(|at| now.since(at) < 12 * WINDOWS[0]) {
            self.for_each_row(visit, &mut pause);
        } else if let Some((slot, row)) = unattributed {
            visit(slot, row);
        }
        shrink_toward_mean(&mut steady);
        pause();
        let mut long_sum = [0.0; MEASURES];
        steady.iter().for_each(|row| add(&mut long_sum, &row.amounts));
        estimates.extend(steady.into_iter().map(|SteadySlot { slot, mut amounts, .. }| {
            let sums = long_sum.iter().zip(&short_sum);
            for (amount, (long, short)) in amounts.iter_mut().zip(sums) {
                *amount *= if *long <= 0.0 { 1.0 } else { short / long };
            }
            (slot, amounts)
        }));
        estimates.sort_unstable_by_key(|(slot, _)| *slot);
        LongTermLoad { rest, elsewhere, slots: estimates }
    }

    /// Resets the rates of slots that this node gained or lost, because requests cost a different
    /// amount on a node that is not the primary.
    fn update_served_slots(&self, now: Instant, served_slots: &SlotSet) {
        let mut known = self.served_slots.lock().unwrap_or_else(PoisonError::into_inner);
        let before = known.replace(served_slots.clone());
        let Some(before) = before.filter(|before| before != served_slots) else { return };
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        for slot in Slot::all().filter(|&slot| before.contains(slot) != served_slots.contains(slot))
        {
            let since =
                if served_slots.contains(slot) { now } else { now.after(CLIENT_REFRESH_DELAY) };
            rows.update(Some(slot), |row| {
                *row = SlotStats { since, at: now, total: row.total, ..SlotStats::default() };
            });
        }
    }
}

/// Shrinks the estimates of slots with few samples toward their common mean.
///
/// Among thousands of such slots, the apparently heaviest are just sampling noise, and moving them
/// would shift almost no load. Each slot's own estimate is weighted by its credibility, which
/// depends on how much the slots differ beyond chance (H. Bühlmann, E. Straub, "Glaubwürdigkeit für
/// Schadensätze", 1970).
fn shrink_toward_mean(slots: &mut [SteadySlot]) {
    let mut counts: Vec<f64> = slots.iter().map(|row| row.measured).collect();
    let middle = counts.len() / 2;
    if counts.len() < 2 {
        return;
    }
    let (_, median, _) = counts.select_nth_unstable_by(middle, f64::total_cmp);
    let trusted_samples_min = TRUSTED_SAMPLES_MIN.max(*median + OUTLIER_DEVIATIONS * median.sqrt());
    // Skip slots that have been observed for less than a second.
    let mut few: Vec<&mut SteadySlot> = slots
        .iter_mut()
        .filter(|row| row.measured < trusted_samples_min && row.seconds >= 1.0)
        .collect();
    let sum = |of: &dyn Fn(&SteadySlot) -> f64| few.iter().map(|row| of(row)).sum::<f64>();
    let seconds = sum(&|row| row.seconds);
    // Estimate the mean sample rate per slot and its variance between slots.
    let mean = sum(&|row| row.measured) / seconds;
    if few.len() < 2 || mean <= 0.0 {
        return;
    }
    let differences = sum(&|row| row.seconds * (row.measured / row.seconds - mean).powi(2));
    let by_chance = mean * (few.len() - 1) as f64;
    let spread = seconds - sum(&|row| row.seconds.powi(2)) / seconds;
    let variance = (differences - by_chance).max(0.0) / spread;
    let mut amounts = [0.0; MEASURES];
    for row in &few {
        let part = row.seconds / seconds;
        add(&mut amounts, &row.amounts.map(|amount| amount * part));
    }
    for row in &mut few {
        let credibility = row.seconds * variance / (row.seconds * variance + mean);
        for (own, all) in row.amounts.iter_mut().zip(amounts) {
            *own = all + credibility * (*own - all);
        }
    }
}

impl SlotStats {
    /// Returns the steady-state estimate of `slot` with rates `amounts`, at `now` on a node started
    /// at `started_at`.
    fn steady(
        mut self,
        now: Instant,
        slot: Slot,
        amounts: Amounts,
        started_at: Instant,
    ) -> SteadySlot {
        self.decay(now);
        let [_, seen] = seen(now.since(started_at.max(self.since)));
        let [_, measured] = self.measured;
        // Once its window is full, a decaying count has half the variance of a plain count.
        let seconds = WINDOWS[1].as_secs_f64() * seen / (1.0 - seen / 2.0);
        SteadySlot { slot, amounts, measured: measured / seen * seconds, seconds }
    }

    /// Saves a checkpoint of the rates at the start of the current interval. Must be called before
    /// the interval's first sample is added.
    pub(super) fn checkpoint(&mut self, now: Instant) {
        let at = Instant(now.0 - now.0 % CHECKPOINT_INTERVAL_NANOS);
        if at > self.checkpoints[1].at {
            self.decay(at);
            self.checkpoints = [self.checkpoints[1], Checkpoint { at, rates: self.rates[0] }];
        }
    }

    /// Returns the rates over only the last few seconds, and the length of that period.
    fn latest(mut self, now: Instant, started_at: Instant) -> (Amounts, Duration) {
        self.decay(now);
        let from = Instant(
            (now.0 - now.0 % CHECKPOINT_INTERVAL_NANOS).saturating_sub(CHECKPOINT_INTERVAL_NANOS),
        );
        // No samples arrived between `from` and the first later checkpoint. Without such a
        // checkpoint, none arrived at all.
        let first = self.checkpoints.iter().find(|checkpoint| checkpoint.at >= from);
        let mut rates = self.rates[0];
        let before = first.map_or(rates, |checkpoint| {
            checkpoint.rates.map(|rate| rate * decay_factor(now.since(checkpoint.at), WINDOWS[0]))
        });
        let elapsed = now.since(from.max(started_at).max(self.since));
        let [seen, _] = seen(elapsed);
        for (rate, before) in rates.iter_mut().zip(before) {
            *rate = (*rate - before).max(0.0) / seen;
        }
        (rates, elapsed)
    }

    /// Returns whether the `short` rates, measured over `elapsed`, differ significantly from the
    /// `long` rates in requests or CPU time. A count of n samples has a standard deviation of
    /// `sqrt(n)`.
    fn differ_significantly(&self, [short, long]: [&Amounts; 2], elapsed: Duration) -> bool {
        let seen = (elapsed.as_secs_f64() * self.measured[0]).max(1.0);
        let operations =
            |rates: &Amounts| rates[Measure::Reads as usize] + rates[Measure::Writes as usize];
        let cpu = |rates: &Amounts| rates[Measure::CpuNanos as usize];
        [(operations(short), operations(long)), (cpu(short), cpu(long))]
            .into_iter()
            .any(|(short, long)| (short - long).abs() > DEVIATIONS / seen.sqrt() * short.max(long))
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use ringhold_types::prng::Prng;

    use super::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).expect("the slot number is valid")
    }

    /// Reports `per_second` requests per second on one slot to `load`, all of them sampled.
    fn add_requests(load: &Load, number: u16, seconds: core::ops::Range<u64>, per_second: u64) {
        for second in seconds {
            for part in 0..per_second {
                let now = Instant(0)
                    .after(Duration::from_millis(1000 * second + 1000 * part / per_second));
                let mut amounts = [0.0; MEASURES];
                (amounts[Measure::Reads as usize], amounts[Measure::CpuNanos as usize]) =
                    (1.0, 1e4);
                load.add(now, once((Some(slot(number)), amounts)));
            }
        }
    }

    #[test]
    fn samples_added_during_a_scan_do_not_lower_estimates() {
        let load = Load::new(Instant(0), || 0);
        (1..=200).for_each(|number| add_requests(&load, number, 0..60, 20));
        // During the scan, the next interval starts and receives its first requests.
        let pause = || {
            let now = Instant(0).after(Duration::from_millis(60_100));
            let mut amounts = [0.0; MEASURES];
            amounts[Measure::Reads as usize] = 1.0;
            load.add(now, (1..=200).map(|number| (Some(slot(number)), amounts)));
        };
        let served_slots = (1..=200).map(slot).collect();
        let long_term =
            load.long_term(Instant(0).after(Duration::from_millis(59_900)), &served_slots, pause);
        let least = (1..=200).map(|number| reads(&long_term, number)).fold(f64::INFINITY, f64::min);
        assert!(least > 17.0, "{least}");
    }

    fn reads(long_term: &LongTermLoad, number: u16) -> f64 {
        let of = long_term.slots.iter().find(|(of, _)| *of == slot(number));
        of.map_or(0.0, |(_, amounts)| amounts[Measure::Reads as usize])
    }

    #[test]
    fn changed_slots_use_recent_rates_and_others_long_term_rates() {
        let load = Load::new(Instant(0), || 0);
        add_requests(&load, 1, 0..300, 50);
        add_requests(&load, 1, 300..310, 200);
        add_requests(&load, 2, 0..310, 1);
        let served_slots = [1, 2].map(slot).into_iter().collect();
        let long_term =
            load.long_term(Instant(0).after(Duration::from_secs(310)), &served_slots, || {});
        assert!(reads(&long_term, 1) > 130.0, "{long_term:?}");
        assert!((0.8..1.2).contains(&reads(&long_term, 2)), "{long_term:?}");
    }

    #[test]
    fn sudden_shift_uses_only_the_last_seconds() {
        let load = Load::new(Instant(0), || 0);
        add_requests(&load, 1, 0..60, 20);
        add_requests(&load, 2, 0..60, 200);
        add_requests(&load, 1, 60..66, 200);
        add_requests(&load, 2, 60..66, 20);
        let served_slots = [1, 2].map(slot).into_iter().collect();
        let long_term =
            load.long_term(Instant(0).after(Duration::from_secs(66)), &served_slots, || {});
        assert!((180.0..220.0).contains(&reads(&long_term, 1)), "{long_term:?}");
        assert!((15.0..30.0).contains(&reads(&long_term, 2)), "{long_term:?}");
    }

    #[test]
    fn total_load_of_rarely_used_slots_is_accurate() {
        let load = Load::new(Instant(0), || 0);
        let count = 200;
        for tick in 0..3000_u16 {
            let now = Instant(0).after(Duration::from_millis(100) * u32::from(tick));
            let mut amounts = [0.0; MEASURES];
            amounts[Measure::Reads as usize] = 1.0;
            // Six requests per second in total, each on a different slot.
            if tick % 5 < 3 {
                load.add(now, once((Some(slot(tick.wrapping_mul(7919) % count)), amounts)));
            }
        }
        let served_slots = (0..count).map(slot).collect();
        let long_term =
            load.long_term(Instant(0).after(Duration::from_secs(300)), &served_slots, || {});
        assert_eq!(long_term.slots.len(), usize::from(count), "each slot appears once");
        let sum: f64 = (0..count).map(|number| reads(&long_term, number)).sum();
        assert!((5.0..7.0).contains(&sum), "{sum}");
    }

    /// Returns the most expensive of 2,000 slots and its cost relative to the mean. Requests are
    /// random, and odd slots get `times` as many as even slots.
    fn costliest(times: u64, seconds: u64) -> (Slot, f64) {
        let (load, mut prng) = (Load::new(Instant(0), || 0), Prng::new(1));
        let mut draw = |below| u16::try_from(prng.below(below)).expect("the number fits in a u16");
        for tick in 0..100 * seconds {
            let number = draw(1000) * 2 + u16::from(draw(1 + times) > 0);
            let mut amounts = [0.0; MEASURES];
            amounts[Measure::CpuNanos as usize] = 1.0;
            load.add(
                Instant(0).after(Duration::from_millis(10 * tick)),
                once((Some(slot(number)), amounts)),
            );
        }
        let at = Instant(0).after(Duration::from_secs(seconds));
        let long_term = load.long_term(at, &(0..2000).map(slot).collect(), || {});
        let costs = long_term
            .slots
            .iter()
            .map(|(slot, amounts)| (*slot, amounts[Measure::CpuNanos as usize]));
        let mean = costs.clone().map(|(_, cost)| cost).sum::<f64>() / 2000.0;
        let costliest = costs.max_by(|(_, one), (_, other)| one.total_cmp(other));
        let (slot, cost) = costliest.expect("at least one slot has load");
        (slot, cost / mean)
    }

    #[test]
    fn equal_slots_get_similar_estimates() {
        // These durations give about 3, 16 and 80 samples per slot.
        for seconds in [60, 320, 1600] {
            let (_, cost) = costliest(1, seconds);
            assert!(cost < 1.4, "{cost} after {seconds} s");
        }
    }

    #[test]
    fn unequal_slots_are_distinguished_with_few_samples() {
        let (slot, cost) = costliest(9, 60);
        assert!(slot.index() % 2 == 1 && cost > 1.5, "{slot:?} {cost}");
    }

    #[test]
    fn new_slots_do_not_affect_existing_estimates() {
        let load = Load::new(Instant(0), || 0);
        let now = Instant(0).after(Duration::from_secs(10));
        add_requests(&load, 1, 0..10, 1);
        let known = reads(&load.long_term(now, &[1].map(slot).into_iter().collect(), || {}), 1);
        let long_term = load.long_term(now, &[1, 2, 3].map(slot).into_iter().collect(), || {});
        let estimates = reads(&long_term, 1);
        assert!(
            known > 0.5 && (estimates - known).abs() < 0.1,
            "{known} to {estimates}: {long_term:?}"
        );
    }

    #[test]
    fn gained_slot_is_remeasured_and_lost_slot_counts_as_rest() {
        let load = Load::new(Instant(0), || 0);
        let at = |seconds| Instant(0).after(Duration::from_secs(seconds));
        add_requests(&load, 1, 0..100, 50);
        let first = [1].map(slot).into_iter().collect();
        assert!(reads(&load.long_term(at(100), &first, || {}), 1) > 45.0);
        // Clients keep sending some requests for the lost slot to this node.
        let other = [2].map(slot).into_iter().collect();
        assert!(load.long_term(at(100), &other, || {}).rest[Measure::Reads as usize] < 0.1);
        add_requests(&load, 1, 100..105, 3000);
        add_requests(&load, 1, 105..108, 10);
        add_requests(&load, 2, 100..108, 40);
        let long_term = load.long_term(at(108), &other, || {});
        assert!((35.0..45.0).contains(&reads(&long_term, 2)), "{long_term:?}");
        assert!((8.0..12.0).contains(&long_term.rest[Measure::Reads as usize]), "{long_term:?}");
    }
}
