//! Measures the cost of requests per slot.
//!
//! Each worker samples its requests: all of them at low rates, and a few hundred per second at high
//! rates. A sampled request is executed on its own and represents the unsampled requests of the
//! same period. The worker thread's CPU time, including socket I/O, is attributed to slots in
//! proportion to the sampled costs, except for the fixed overhead of each batch. [`Load`]
//! aggregates the reports of all workers into exponentially weighted moving averages (EWMA).
//!
//! For a slot that receives a share p of the requests, the estimated request count has a relative
//! standard deviation of `sqrt((1 - p) / (p n))`. One worker takes n = 5,000 samples in ten
//! seconds, which gives 14% for a slot with 1% of the requests. The errors for CPU time and bytes
//! are larger when a few requests dominate them.

mod hot;
mod hot_key_hints;
mod keys;
mod long_term;
mod session;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::hash::HashSeed;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

pub use hot::HotKey;
use hot::HotKeys;
pub(crate) use hot::KEY_LEN_MAX;
use hot_key_hints::Spread;
pub(crate) use keys::Keys;
use long_term::Mark;
pub use long_term::Settled;
pub(crate) use session::{Plan, Told, Tracking};

/// A measured quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Measure {
    /// Read-only requests.
    Reads,
    /// Requests that may write.
    Writes,
    /// Keys that a read did not find.
    Misses,
    /// Requests for keys on another node, which were forwarded or redirected.
    Elsewhere,
    /// Request bytes. The bytes of a transaction's commands are not attributed to a slot.
    BytesIn,
    /// Reply bytes, excluding replies produced by other nodes.
    BytesOut,
    /// CPU time, in nanoseconds.
    CpuNanos,
}

/// Number of [`Measure`] variants.
pub const MEASURES: usize = Measure::CpuNanos as usize + 1;

/// One value per [`Measure`].
pub type Amounts = [f64; MEASURES];

/// The hot-key rankings: by requests, by bytes, and by reads from this node's own clients. For a
/// key, [`Measure::Elsewhere`] counts the reads forwarded by other nodes.
const BY: [&[Measure]; 3] = [
    &[Measure::Reads, Measure::Writes, Measure::Elsewhere],
    &[Measure::BytesIn, Measure::BytesOut],
    &[Measure::Reads],
];

/// The averaging windows: a short one for recent load and a long one for placement.
pub const WINDOWS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(300)];

/// Interval at which a worker reports its samples. It reports earlier once it has [`SAMPLE_MAX`].
const PERIOD: Duration = Duration::from_millis(100);
/// Target number of sampled requests per period.
const SAMPLE_GOAL: u64 = 50;
const SAMPLE_MAX: usize = 100;
/// Upper bound in nanoseconds on the fixed cost of a batch (wake-up, read and send), as on a slow,
/// lightly loaded machine.
const BATCH_NANOS_MAX: f64 = 100_000.0;
/// Maximum average number of requests that one sample represents.
const GAP_MAX: u64 = 1 << 20;

/// Number of rows that a scan copies per lock acquisition. Workers that report samples block during
/// the copy.
const ROWS_AT_A_TIME: usize = 64;

/// Returns, for each window, the share of the EWMA's weight that lies within the last `past`.
fn seen(past: Duration) -> [f64; WINDOWS.len()] {
    WINDOWS.map(|window| (1.0 - left(past, window)).max(f64::EPSILON))
}

/// Load statistics of a node.
#[derive(Debug)]
pub struct Load {
    /// Returns the calling thread's CPU time in nanoseconds. `None` disables measurement.
    stopwatch: Option<fn() -> u64>,
    began: Instant,
    /// Statistics per slot. The key `None` collects keyless requests and costs that belong to no
    /// slot.
    rows: Mutex<BTreeMap<Option<Slot>, Row>>,
    /// The slots that this node served at the last long-term estimate. `None` before the first one.
    ours: Mutex<Option<SlotSet>>,
    /// One top-k sketch per ranking in [`BY`].
    hot: Mutex<[HotKeys; BY.len()]>,
    spread: Spread,
    /// The `HOTKEYS` session.
    tracking: Mutex<Tracking>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Row {
    /// Time from which requests count toward the rates. May be in the future.
    since: Instant,
    at: Instant,
    /// Rates as of `at`.
    rates: [Amounts; WINDOWS.len()],
    total: Amounts,
    /// Sampled requests per second.
    measured: [f64; WINDOWS.len()],
    /// The two most recent checkpoints, oldest first.
    marks: [Mark; 2],
}

/// The load of one slot.
#[derive(Clone, Copy, Debug)]
pub struct SlotLoad {
    /// The slot, or `None` for keyless requests and costs that belong to no slot.
    pub slot: Option<Slot>,
    /// Rates per second, averaged over each of [`WINDOWS`].
    pub rates: [Amounts; WINDOWS.len()],
    /// Totals since the node started.
    pub total: Amounts,
}

/// Returns the factor by which an EWMA over `window` decays during `past`.
fn left(past: Duration, window: Duration) -> f64 {
    (-past.as_secs_f64() / window.as_secs_f64()).exp()
}

impl Row {
    /// Decays the rates to `now`.
    fn fade(&mut self, now: Instant) {
        let past = now.since(self.at);
        if past.is_zero() {
            return;
        }
        let left = WINDOWS.map(|window| left(past, window));
        for ((rates, measured), left) in self.rates.iter_mut().zip(&mut self.measured).zip(left) {
            rates.iter_mut().for_each(|rate| *rate *= left);
            *measured *= left;
        }
        self.at = now.max(self.at);
    }

    /// Returns the rates at `now` for a node started at `began`, extrapolating windows that are not
    /// yet full.
    fn rates_at(mut self, now: Instant, began: Instant) -> [Amounts; WINDOWS.len()] {
        self.fade(now);
        let seen = seen(now.since(began.max(self.since)));
        for (rates, seen) in self.rates.iter_mut().zip(seen) {
            rates.iter_mut().for_each(|rate| *rate /= seen);
        }
        self.rates
    }

    fn add(&mut self, now: Instant, amounts: &Amounts) {
        add(&mut self.total, amounts);
        if now < self.since {
            return;
        }
        self.fade(now);
        self.mark(now);
        for ((rates, measured), window) in
            self.rates.iter_mut().zip(&mut self.measured).zip(WINDOWS)
        {
            let per_second = window.as_secs_f64().recip();
            rates.iter_mut().zip(amounts).for_each(|(rate, more)| *rate += more * per_second);
            *measured += per_second;
        }
    }
}

impl Load {
    /// Creates the statistics of a node that starts at `now`. `stopwatch` returns the calling
    /// thread's CPU time in nanoseconds.
    #[must_use]
    pub fn new(now: Instant, stopwatch: fn() -> u64) -> Self {
        Self { stopwatch: Some(stopwatch), began: now, ..Self::off() }
    }

    /// Creates an instance with measurement disabled.
    #[must_use]
    pub fn off() -> Self {
        let (rows, ours, hot, spread, tracking) = Default::default();
        Self { stopwatch: None, began: Instant::default(), rows, ours, hot, spread, tracking }
    }

    fn add(&self, now: Instant, amounts: impl Iterator<Item = (Option<Slot>, Amounts)>) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        amounts.for_each(|(slot, amounts)| rows.entry(slot).or_default().add(now, &amounts));
    }

    /// Visits all rows in chunks and calls `pause` after each chunk. Rows may change between
    /// chunks.
    fn each_row(&self, mut look: impl FnMut(Option<Slot>, Row), mut pause: impl FnMut()) {
        let (mut some, mut after) = (Vec::with_capacity(ROWS_AT_A_TIME), Bound::Unbounded);
        loop {
            let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
            let next = rows.range((after, Bound::Unbounded)).take(ROWS_AT_A_TIME);
            some.extend(next.map(|(slot, row)| (*slot, *row)));
            drop(rows);
            let Some((last, _)) = some.last() else { return };
            after = Bound::Excluded(*last);
            some.drain(..).for_each(|(slot, row)| look(slot, row));
            pause();
        }
    }

    fn add_keys(&self, now: Instant, keys: &Keys) {
        let mut hot = self.hot.lock().unwrap_or_else(PoisonError::into_inner);
        for (hot, by) in hot.iter_mut().zip(BY) {
            hot.fade(now);
            for (key, amounts) in keys.iter() {
                let sum: f64 = by.iter().map(|&measure| amounts[measure as usize]).sum();
                hot.add(key, sum / WINDOWS[0].as_secs_f64());
            }
        }
    }

    /// Locks the `HOTKEYS` session.
    pub(crate) fn tracking(&self) -> MutexGuard<'_, Tracking> {
        self.tracking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the top `count` keys by recent request rate and by recent byte rate.
    #[must_use]
    pub fn hot_keys(&self, now: Instant, count: usize) -> [Vec<HotKey>; 2] {
        let [seen, _] = seen(now.since(self.began));
        let mut hot = self.hot.lock().unwrap_or_else(PoisonError::into_inner);
        let [requests, bytes, _] = &mut *hot;
        [requests, bytes].map(|hot| {
            hot.fade(now);
            let mut first = hot.first(count);
            for key in &mut first {
                (key.rate, key.error) = (key.rate / seen, key.error / seen);
            }
            first
        })
    }

    /// Selects the keys whose reads clients should spread across all nodes.
    ///
    /// A key is selected at `from` local reads per second and stays selected until its rate drops
    /// below `until`. If too many keys qualify, the most frequently read ones win.
    pub(crate) fn choose_spread(&self, now: Instant, seed: HashSeed, [from, until]: [f64; 2]) {
        let [seen, _] = seen(now.since(self.began));
        let mut hot = self.hot.lock().unwrap_or_else(PoisonError::into_inner);
        let [.., reads] = &mut *hot;
        reads.fade(now);
        let often = reads.rates().map(|(key, rate)| (key, rate / seen));
        let often = often.filter(|(_, rate)| *rate >= until);
        let hashes = often.map(|(key, rate)| (seed.hash(key), rate));
        let mut chosen: Vec<(u64, f64)> =
            hashes.filter(|(hash, rate)| *rate >= from || self.is_spread(*hash)).collect();
        chosen.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        self.spread.set(chosen.into_iter().map(|(hash, _)| hash));
    }

    /// Returns whether clients should spread reads of the key with this hash across all nodes.
    #[inline]
    pub(crate) fn is_spread(&self, hash: u64) -> bool {
        self.spread.has(hash)
    }

    /// Returns the load of every slot that has received requests since the node started.
    #[must_use]
    pub fn slots(&self, now: Instant) -> Vec<SlotLoad> {
        let mut told = Vec::new();
        self.each_row(
            |slot, row| {
                let rates = row.rates_at(now, self.began);
                told.push(SlotLoad { slot, rates, total: row.total });
            },
            || {},
        );
        told
    }
}

/// State captured at the start of a sampled request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Begun {
    pub(crate) slots: Vec<Slot>,
    /// The request's first few keys, and its total number of keys.
    pub(crate) keys: Keys,
    pub(crate) keys_len: usize,
    pub(crate) is_write: bool,
    /// Whether another node forwarded the request.
    pub(crate) is_guests: bool,
    /// Output length, miss count and number of reads served from hot-key leases before the request.
    pub(crate) out_len: usize,
    pub(crate) misses: u64,
    pub(crate) borrowed: u64,
    /// Length in bytes of a large value that was received separately from the request.
    pub(crate) value_len: usize,
    cpu: u64,
}

/// Selects which requests of one worker to sample, and buffers their costs until they are reported
/// to [`Load`].
#[derive(Debug)]
pub(crate) struct Sampler {
    /// Number of requests to skip before the next sample.
    left: usize,
    /// The value of `left` when it was last drawn.
    drawn: usize,
    /// Average number of requests per sample.
    gap: u64,
    prng: Prng,
    begun: Option<Begun>,
    /// The previous sample's state, kept to reuse its buffers.
    spare: Begun,
    /// Sampled costs, with each request's cost divided among its slots.
    sample: Vec<(Option<Slot>, Amounts)>,
    /// Sampled costs per key. Only the first few keys of a request are recorded.
    keys: Keys,
    measured: usize,
    /// Executed requests not yet represented by a reported sample, and those executed since the
    /// last report.
    seen: u64,
    recent: u64,
    /// Number of batches in which those requests arrived.
    batches: u64,
    told_at: Instant,
    /// Time between reports, unless the sample buffer fills up first.
    period: Duration,
    /// CPU time of the worker's thread at the last report. `None` if the worker has no dedicated
    /// thread.
    thread_cpu: Option<u64>,
    /// Cost of reading the CPU clock, in nanoseconds.
    overhead: Option<u64>,
}

/// Adds `more` to `sum`.
pub(crate) fn add(sum: &mut Amounts, more: &Amounts) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

/// Converts a count to `f64`, saturating at `u32::MAX`. No single measurement exceeds that.
fn amount(count: u64) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

impl Sampler {
    /// Creates the sampler of worker `number`. `has_thread` is true if the worker has a dedicated
    /// thread.
    pub(crate) fn new(load: &Load, number: usize, has_thread: bool) -> Self {
        let is_on = load.stopwatch.is_some();
        let left = if is_on { 0 } else { usize::MAX };
        Self {
            left,
            drawn: left,
            gap: 1,
            prng: Prng::new(u64::try_from(number).unwrap_or(0)),
            begun: None,
            spare: Begun::default(),
            sample: Vec::new(),
            keys: Keys::default(),
            measured: 0,
            seen: 0,
            recent: 0,
            batches: 0,
            told_at: Instant::default(),
            period: if is_on { PERIOD } else { Duration::MAX },
            thread_cpu: has_thread.then_some(0),
            overhead: None,
        }
    }

    /// Returns the number of requests to skip before the next sample.
    #[inline]
    pub(crate) const fn left(&self) -> usize {
        self.left
    }

    /// Records that a batch of requests arrived on a connection.
    #[inline]
    pub(crate) const fn hear(&mut self) {
        self.batches += 1;
    }

    /// Records `count` unsampled requests. `count` must not exceed the number left to skip.
    #[inline]
    pub(crate) const fn pass(&mut self, count: usize) {
        self.left -= count;
    }

    /// Returns the initial state of a sampled request on `slots`, for the caller to complete.
    pub(crate) fn prepare(&mut self, slots: &[Slot], is_write: bool) -> Begun {
        let mut begun = std::mem::take(&mut self.spare);
        begun.slots.clear();
        begun.slots.extend_from_slice(slots);
        begun.keys.clear();
        Begun { is_write, slots: begun.slots, keys: begun.keys, ..Begun::default() }
    }

    /// Starts timing a sampled request.
    pub(crate) fn begin(&mut self, load: &Load, mut begun: Begun) {
        let Some(stopwatch) = load.stopwatch else { return };
        if self.overhead.is_none() {
            let readings = (0..16).map(|_| stopwatch().abs_diff(stopwatch()));
            self.overhead = readings.min();
            self.thread_cpu = self.thread_cpu.map(|_| stopwatch());
        }
        begun.cpu = stopwatch();
        self.begun = Some(begun);
    }

    /// Stops timing and returns the request's start state and its CPU time in nanoseconds.
    pub(crate) fn end(&mut self, load: &Load) -> Option<(Begun, u64)> {
        let begun = self.begun.take()?;
        let cpu = load.stopwatch.map_or(0, |stopwatch| stopwatch().saturating_sub(begun.cpu));
        Some((begun, cpu.saturating_sub(self.overhead.unwrap_or(0))))
    }

    /// Records the cost of a sampled request and schedules the next sample. The cost is divided
    /// among the request's slots and keys, but each key counts one whole request.
    pub(crate) fn keep(&mut self, begun: Begun, amounts: [u64; MEASURES]) {
        let part_of = |parts: usize| amounts.map(|all| amount(all) / amount(parts.max(1) as u64));
        let (slots, part, mut of_key) =
            (&begun.slots, part_of(begun.slots.len()), part_of(begun.keys_len));
        for measure in [Measure::Reads, Measure::Writes] {
            of_key[measure as usize] = amount(amounts[measure as usize]);
        }
        if begun.is_guests {
            of_key.swap(Measure::Reads as usize, Measure::Elsewhere as usize);
        }
        begun.keys.iter().for_each(|(key, _)| self.keys.push(key, of_key));
        if slots.is_empty() {
            self.sample.push((None, part));
        }
        self.sample.extend(slots.iter().map(|&slot| (Some(slot), part)));
        self.measured += 1;
        self.recent += self.drawn as u64 + 1;
        self.spare = begun;
        self.draw();
    }

    /// Draws a random skip count below twice the gap, so that sampling does not correlate with
    /// periodic client patterns.
    fn draw(&mut self) {
        self.drawn = usize::try_from(self.prng.below(2 * self.gap - 1)).unwrap_or(0);
        self.left = self.drawn;
    }

    /// Returns whether the samples should be reported to [`Load`] now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now.since(self.told_at) >= self.period || self.sample.len() >= SAMPLE_MAX
    }

    /// Reports the samples taken since the last report.
    #[cold]
    pub(crate) fn tell(&mut self, load: &Load, now: Instant) {
        let recent = std::mem::take(&mut self.recent) + (self.drawn - self.left) as u64;
        self.seen += recent;
        let past = u64::try_from(now.since(self.told_at).as_micros()).unwrap_or(u64::MAX).max(1);
        let period = u64::try_from(PERIOD.as_micros()).unwrap_or(u64::MAX);
        let expected = recent.saturating_mul(period) / past;
        self.told_at = now;
        // Grow the gap gradually. All requests of a batch share one timestamp, which exaggerates
        // the rate.
        self.gap = (expected / SAMPLE_GOAL).clamp(1, 8 * self.gap).min(GAP_MAX);
        self.draw();
        if self.measured == 0 {
            if recent == 0 {
                // The worker is idle. Do not attribute earlier requests or idle CPU time to the
                // next sample.
                (self.seen, self.batches) = (0, 0);
                self.thread_cpu = self.thread_cpu.and(load.stopwatch).map(|stopwatch| stopwatch());
            }
            return;
        }
        let weight = amount(self.seen) / amount(self.measured as u64);
        let cpu_idx = Measure::CpuNanos as usize;
        let taken: f64 = self.sample.iter().map(|(_, amounts)| amounts[cpu_idx]).sum();
        let (mut weights, mut stays) = ([weight; MEASURES], 0.0);
        if let (Some(stopwatch), Some(before)) = (load.stopwatch, &mut self.thread_cpu)
            && taken > 0.0
        {
            let since = std::mem::replace(before, stopwatch());
            let all = amount(before.saturating_sub(since));
            stays = self.part_that_stays((all - taken * weight).max(0.0));
            weights[cpu_idx] = (all - stays) / taken;
        }
        let scale = |amounts: &mut Amounts| {
            amounts.iter_mut().zip(weights).for_each(|(amount, weight)| *amount *= weight);
        };
        self.keys.scale(scale);
        load.add_keys(now, &self.keys);
        self.sample.iter_mut().for_each(|(_, amounts)| scale(amounts));
        load.tracking().add(now, &self.sample, &self.keys);
        self.keys.clear();
        let mut rest = [0.0; MEASURES];
        rest[cpu_idx] = stays;
        let rest = (stays > 0.0).then_some((None, rest));
        load.add(now, self.sample.drain(..).chain(rest));
        (self.measured, self.seen, self.batches) = (0, 0, 0);
    }

    /// Returns how much of the I/O time `beside` (in nanoseconds) the node would still spend at a
    /// slightly lower request rate.
    ///
    /// This fixed cost is not attributed to slots. A busier node has larger batches and therefore
    /// less overhead per request, so its slots would look cheap and then cost more on any node that
    /// they move to.
    fn part_that_stays(&self, beside: f64) -> f64 {
        let batches = amount(self.batches);
        let part = (1.0 - batches / amount(self.seen.max(1))).max(0.0);
        beside.min(batches * BATCH_NANOS_MAX) * part
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ringhold_types::id::NamespaceId;

    use super::*;

    thread_local! {
        static CPU: Cell<u64> = const { Cell::new(0) };
    }

    fn slot(number: u16) -> Slot {
        Slot::new(number).expect("the slot number is valid")
    }

    /// Returns the rates of two slots after ten seconds of requests. The first slot gets three
    /// requests for each one on the second, whose requests take ten times the CPU time and reply
    /// bytes.
    fn told(per_second: u64) -> [Amounts; 2] {
        let load = Load::new(Instant(0), || CPU.get());
        let mut sampler = Sampler::new(&load, 0, true);
        for number in 0..10 * per_second {
            let now = Instant(0).after(
                Duration::from_secs(1) / 1_000_000
                    * u32::try_from(number * 1_000_000 / per_second).expect("the value is small"),
            );
            let is_second = number % 4 == 3;
            let (slots, nanos) = if is_second { ([slot(2)], 1000) } else { ([slot(1)], 100) };
            sampler.hear();
            let is_measured = sampler.left() == 0;
            if is_measured {
                let begun = sampler.prepare(&slots, is_second);
                sampler.begin(&load, begun);
            }
            CPU.set(CPU.get() + nanos);
            match sampler.end(&load) {
                Some((begun, cpu)) => {
                    assert_eq!(cpu, nanos);
                    sampler.keep(begun, [1, 0, 0, 0, 10, nanos, cpu]);
                }
                None => sampler.pass(1),
            }
            // Simulate socket I/O.
            CPU.set(CPU.get() + 100);
            if sampler.is_due(now) {
                sampler.tell(&load, now);
            }
        }
        let told = load.slots(Instant(0).after(Duration::from_secs(10)));
        assert_eq!(
            told.iter().map(|row| row.slot).collect::<Vec<_>>(),
            [1, 2].map(|it| Some(slot(it)))
        );
        [told[0].rates[0], told[1].rates[0]]
    }

    fn is_near(value: f64, expected: f64, tolerance: f64) -> bool {
        (value / expected - 1.0).abs() < tolerance
    }

    #[test]
    fn few_requests_are_all_measured_and_many_in_a_sample() {
        for (per_second, tolerance) in [(40, 0.05), (200_000, 0.15)] {
            let [first, second] = told(per_second);
            let rate = amount(per_second);
            let reads = Measure::Reads as usize;
            assert!(is_near(first[reads], rate * 0.75, tolerance), "{first:?}");
            assert!(is_near(second[reads], rate * 0.25, tolerance), "{second:?}");
            let cpu = Measure::CpuNanos as usize;
            // The total of 425 ns per request is split between the slots in the ratio 300 to 1000.
            assert!(is_near(first[cpu] + second[cpu], rate * 425.0, tolerance));
            assert!(is_near(second[cpu] / first[cpu], 10.0 / 3.0, 2.0 * tolerance));
        }
    }

    #[test]
    fn what_a_batch_takes_beside_its_requests_is_no_slots() {
        for (batch_len, stays) in [(1, 0.0), (10, 0.9)] {
            let load = Load::new(Instant(0), || CPU.get());
            let mut sampler = Sampler::new(&load, 0, true);
            for number in 0..10_000_u32 {
                let now = Instant(0).after(Duration::from_millis(1) * number);
                // Simulate socket I/O.
                if number % batch_len == 0 {
                    sampler.hear();
                    CPU.set(CPU.get() + 1000);
                }
                if sampler.left() == 0 {
                    let begun = sampler.prepare(&[slot(1)], false);
                    sampler.begin(&load, begun);
                }
                CPU.set(CPU.get() + 100);
                match sampler.end(&load) {
                    Some((begun, cpu)) => sampler.keep(begun, [1, 0, 0, 0, 0, 0, cpu]),
                    None => sampler.pass(1),
                }
                if sampler.is_due(now) {
                    sampler.tell(&load, now);
                }
            }
            let told = load.slots(Instant(0).after(Duration::from_secs(10)));
            let cpu = |row: &SlotLoad| row.total[Measure::CpuNanos as usize];
            let all = 100.0 + 1000.0 / f64::from(batch_len);
            let expected = 1000.0 / f64::from(batch_len) * stays / all;
            let rest = told.iter().filter(|row| row.slot.is_none()).map(cpu).sum::<f64>();
            let part = rest / told.iter().map(cpu).sum::<f64>();
            assert!((part - expected).abs() < 0.03, "{batch_len}: {part} {expected}");
        }
    }

    #[test]
    fn what_comes_after_a_pause_stands_for_itself() {
        let load = Load::new(Instant(0), || CPU.get());
        let mut sampler = Sampler::new(&load, 0, true);
        let mut request = |number, at: Instant| {
            sampler.hear();
            if sampler.left() == 0 {
                let begun = sampler.prepare(&[slot(number)], false);
                sampler.begin(&load, begun);
            }
            CPU.set(CPU.get() + 100);
            match sampler.end(&load) {
                Some((begun, cpu)) => {
                    sampler.keep(begun, [1, 0, 0, 0, 0, 0, cpu]);
                }
                None => sampler.pass(1),
            }
            if sampler.is_due(at) {
                sampler.tell(&load, at);
            }
        };
        // All requests of a batch share one timestamp.
        (0..2000).for_each(|_| request(1, Instant(1)));
        for tick in 1..36_000 {
            CPU.set(CPU.get() + 100_000);
            sampler.tell(&load, Instant(0).after(PERIOD * tick));
        }
        let late = Instant(0).after(PERIOD * 36_000);
        let mut request = |number, at: Instant| {
            sampler.hear();
            let begun = sampler.prepare(&[slot(number)], false);
            sampler.begin(&load, begun);
            CPU.set(CPU.get() + 100);
            let (begun, cpu) = sampler.end(&load).expect("the request is sampled");
            sampler.keep(begun, [1, 0, 0, 0, 0, 0, cpu]);
            sampler.tell(&load, at);
        };
        request(2, late);
        let told = load.slots(late);
        let cpu = Measure::CpuNanos as usize;
        assert!(is_near(told[1].total[0], 1.0, 0.01) && told[1].total[cpu] < 200_000.0, "{told:?}");
        assert!(told[0].total[0] > 1000.0, "most earlier requests were reported: {told:?}");
    }

    #[test]
    fn a_key_is_spread_from_one_rate_of_its_reads_until_another() {
        let (load, seed) = (Load::new(Instant(0), || 0), HashSeed::new(7));
        let at = |secs| Instant(0).after(Duration::from_secs(secs));
        // Runs for `secs` more seconds at the given rates and returns whether the key is then
        // hinted as hot.
        let mut second = 1;
        let mut run = |secs, reads: f64, writes: f64| {
            for _ in 0..secs {
                let mut amounts = [0.0; MEASURES];
                (amounts[Measure::Reads as usize], amounts[Measure::Writes as usize]) =
                    (reads, writes);
                let mut keys = Keys::default();
                keys.push((NamespaceId::DEFAULT, b"k"), amounts);
                load.add_keys(at(second), &keys);
                load.choose_spread(at(second), seed, [3000.0, 700.0]);
                second += 1;
            }
            load.is_spread(seed.hash(b"k"))
        };
        assert!(!run(60, 2000.0, 9000.0), "writes do not count");
        assert!(run(60, 4000.0, 0.0));
        assert!(run(60, 1000.0, 0.0), "the key stays hot while its reads are spread");
        assert!(!run(60, 500.0, 0.0));
        assert!(!run(60, 2000.0, 0.0));
        assert!(!load.is_spread(seed.hash(b"another")) && !load.is_spread(0));
    }

    #[test]
    fn rates_fade_when_nothing_comes() {
        let load = Load::new(Instant(0), || 0);
        let at = |secs| Instant(0).after(Duration::from_secs(secs));
        load.add(at(100), std::iter::once((None, [1000.0; MEASURES])));
        let rate = |secs| load.slots(at(secs))[0].rates.map(|rates| rates[0]);
        let [late, early] = [rate(100), rate(110)];
        assert!(is_near(late[0], 100.0, 0.01) && is_near(early[0], 36.8, 0.01));
        assert!(early[1] > 0.85 * late[1], "the long window decays slowly");
        assert!(is_near(load.slots(at(1000))[0].total[0], 1000.0, 0.001));
    }
}
