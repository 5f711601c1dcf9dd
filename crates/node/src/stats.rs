//! Node statistics, with one row of counters per worker so that workers never write to the same
//! cache line.
//!
//! A worker counts in plain integers ([`Counts`]) during a batch and adds them to its row when the
//! batch ends. Readers sum the rows, so a total may lag by one batch but never decreases.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringhold_shard::Removed;
use ringhold_types::time::Instant;

use crate::call_id::{CALLS, CallId};
use crate::telemetry::Timings;

/// A counted event or quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Counter {
    /// Accepted connections.
    Connections,
    /// Connections rejected because of the connection limit.
    ConnectionsRejected,
    /// RESP commands that were executed or rejected.
    Commands,
    /// HTTP requests that received a response.
    Requests,
    /// Memcached requests that were executed. Each key of a `get` counts as one.
    MemcacheRequests,
    /// RESP and memcached commands that returned an error.
    Errors,
    /// Keys that a read found.
    Hits,
    /// Keys that a read did not find.
    Misses,
    /// Bytes received from clients.
    BytesIn,
    /// Bytes sent to clients.
    BytesOut,
    /// Transactions in a cluster that spanned slots, including refused ones.
    CrossSlotTransactions,
    /// Transactions, scripts and commands that this node committed across slots.
    AtomicTransactions,
    /// Rounds of calls to other slots. A group of transactions shares its rounds.
    TransactionRounds,
    /// Attempts that gave way to an older transaction and started again.
    TransactionConflicts,
    /// Committed writes across slots that this node could not apply.
    TransactionWritesLost,
    /// Requests that waited for a key that a transaction had locked.
    LockWaits,
    /// Requests and parts of requests that were sent to other nodes, including retries.
    Forwarded,
    /// Reads that this node served as a backup.
    ReplicaReads,
    /// Reads that missed so that their client would refresh the entry.
    EarlyRefreshes,
    /// The outcomes of memcached requests other than reads, for its `stats`.
    StoresRefused,
    CasHits,
    CasMisses,
    CasConflicts,
    DeleteHits,
    DeleteMisses,
    IncrementHits,
    IncrementMisses,
    DecrementHits,
    DecrementMisses,
    TouchHits,
    TouchMisses,
    /// Reads of other nodes' hot keys that were served locally under a hot-key lease.
    LeasedReads,
}

const COUNTERS: usize = Counter::LeasedReads as usize + 1;

/// The error codes that are counted separately. The last one collects all others.
const ERROR_CODES: [&str; 17] = [
    "ERR",
    "NOAUTH",
    "WRONGPASS",
    "NOPROTO",
    "OOM",
    "TRYAGAIN",
    "EXECABORT",
    "INDOUBT",
    "MOVED",
    "CROSSSLOT",
    "CLUSTERDOWN",
    "NOREPLICAS",
    "UNBLOCKED",
    "WRONGTYPE",
    "NOSCRIPT",
    "NOPERM",
    "OTHER",
];

/// Returns the index in [`ERROR_CODES`] for an error reply.
fn error_idx(text: &str) -> usize {
    let code = text.split(' ').next().unwrap_or_default();
    ERROR_CODES.iter().position(|known| *known == code).unwrap_or(ERROR_CODES.len() - 1)
}

/// Scripts can invent codes. As in Redis, only this many are told apart.
const OTHER_CODES_MAX: usize = 128;
/// Maximum number of errors of one batch whose codes are kept.
const OTHER_ERRORS_MAX: usize = 4096;

/// Returns the code of an error that is counted as `OTHER`, if it can be the name of a field.
fn other_code(text: &str) -> Option<Box<str>> {
    let code = text.split(' ').next().filter(|it| !ERROR_CODES.contains(it))?;
    let is_name = code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_name && (1..=32).contains(&code.len())).then(|| code.into())
}

/// One worker's counts for the current batch.
#[derive(Clone, Debug)]
pub struct Counts {
    counters: [u64; COUNTERS],
    calls: [u64; CALLS],
    /// The indexes in `calls` that may not be zero, since a batch uses only a few commands.
    called: Vec<usize>,
    /// Counts of rejected and failed calls. They are skipped when flushing a batch that had none.
    error_counts: ErrorCounts<u64>,
    has_errors: bool,
    /// The codes of the errors that are counted as `OTHER`.
    other_codes: Vec<Box<str>>,
    pub(crate) timings: Timings,
}

/// A snapshot of the counters during a batch.
#[derive(Debug)]
pub(crate) struct CountsSnapshot([u64; COUNTERS]);

/// Per-command counts of calls that were rejected before execution and of calls that failed.
#[derive(Clone, Debug)]
struct ErrorCounts<N> {
    rejected: [N; CALLS],
    failed: [N; CALLS],
    /// Error counts by error code.
    errors: [N; ERROR_CODES.len()],
}

impl Default for Counts {
    fn default() -> Self {
        let error_counts = ErrorCounts {
            rejected: [0; CALLS],
            failed: [0; CALLS],
            errors: [0; ERROR_CODES.len()],
        };
        Self {
            counters: [0; COUNTERS],
            calls: [0; CALLS],
            called: Vec::new(),
            error_counts,
            has_errors: false,
            other_codes: Vec::new(),
            timings: Timings::default(),
        }
    }
}

impl Counts {
    #[inline]
    pub(crate) fn add(&mut self, counter: Counter, count: u64) {
        self.counters[counter as usize] += count;
    }

    /// Counts `count` calls of a command.
    #[inline]
    pub(crate) fn call(&mut self, CallId(idx): CallId, count: u64) {
        if self.calls[idx] == 0 {
            self.called.push(idx);
        }
        self.calls[idx] += count;
    }

    /// Removes the current command from [`Counter::Commands`].
    pub(crate) fn uncount_command(&mut self) {
        let count = &mut self.counters[Counter::Commands as usize];
        *count = count.saturating_sub(1);
    }

    /// Returns a counter's value in the current batch.
    #[must_use]
    pub(crate) fn count(&self, counter: Counter) -> u64 {
        self.counters[counter as usize]
    }

    /// Returns a snapshot to roll back to. It does not cover the per-command and per-error counts.
    #[must_use]
    pub(crate) fn snapshot(&self) -> CountsSnapshot {
        CountsSnapshot(self.counters)
    }

    /// Restores the counters from a snapshot and, if `call` is given, uncounts one call of that
    /// command.
    pub(crate) fn roll_back(
        &mut self,
        CountsSnapshot(counters): CountsSnapshot,
        call: Option<CallId>,
    ) {
        self.counters = counters;
        if let Some(CallId(idx)) = call {
            self.calls[idx] -= 1;
        }
    }

    /// Counts an error reply with this text.
    pub fn error(&mut self, text: &str) {
        self.add(Counter::Errors, 1);
        self.has_errors = true;
        self.error_counts.errors[error_idx(text)] += 1;
        self.other_codes
            .extend(other_code(text).filter(|_| self.other_codes.len() < OTHER_ERRORS_MAX));
    }

    /// Counts a command that was rejected before execution, for example for missing arguments or
    /// authentication.
    pub(crate) fn rejected(&mut self, CallId(idx): CallId) {
        self.has_errors = true;
        self.error_counts.rejected[idx] += 1;
    }

    /// Counts a call that returned an error.
    pub fn failed(&mut self, CallId(idx): CallId) {
        self.has_errors = true;
        self.error_counts.failed[idx] += 1;
    }
}

/// Call statistics of one command or subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallStats {
    /// The command name. A subcommand includes its parent, as in `client|list`.
    pub name: &'static str,
    /// Number of executions, including failed ones.
    pub calls: u64,
    /// Number of calls rejected before execution.
    pub rejected: u64,
    pub failed: u64,
}

/// One worker's counters, aligned to their own cache lines.
#[repr(align(128))]
#[derive(Debug)]
struct WorkerCounters {
    counters: [AtomicU64; COUNTERS],
    calls: [AtomicU64; CALLS],
    error_counts: ErrorCounts<AtomicU64>,
}

/// The counters of a node.
#[derive(Debug)]
pub struct Stats {
    rows: Box<[WorkerCounters]>,
    /// The totals at the last reset, which are subtracted from all readings.
    base: WorkerCounters,
    /// The counts of [`Removed`] at the last reset.
    removed_base: [AtomicU64; 3],
    /// The errors since the last reset whose codes are not in [`ERROR_CODES`].
    other_errors: Mutex<BTreeMap<Box<str>, u64>>,
    commands: Rate,
    bytes_in: Rate,
    bytes_out: Rate,
    sampled_at: AtomicU64,
}

/// Number of samples that a rate is averaged over, the same as in Redis.
const SAMPLES: usize = 16;

/// A per-second rate, computed from periodic samples of a counter.
#[derive(Debug, Default)]
struct Rate {
    samples: [AtomicU64; SAMPLES],
    next: AtomicU64,
    last_count: AtomicU64,
}

impl Rate {
    /// Takes a sample. `count` is the current total and `elapsed` is the time since the previous
    /// sample.
    fn sample(&self, count: u64, elapsed: Duration) {
        let more = count.saturating_sub(self.last_count.swap(count, Ordering::Relaxed));
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).max(1);
        if elapsed < Duration::from_secs(10) {
            let next = self.next.fetch_add(1, Ordering::Relaxed);
            let sample = &self.samples[usize::try_from(next).unwrap_or(0) % SAMPLES];
            sample.store(more.saturating_mul(1_000_000) / micros, Ordering::Relaxed);
        }
    }

    /// Returns the mean of the recent samples.
    fn mean(&self) -> u64 {
        let sum: u64 = self.samples.iter().map(|sample| sample.load(Ordering::Relaxed)).sum();
        sum / SAMPLES as u64
    }
}

/// Accessors for the executed, rejected and failed call counters.
const BY_COMMAND: [fn(&WorkerCounters) -> &[AtomicU64; CALLS]; 3] =
    [|row| &row.calls, |row| &row.error_counts.rejected, |row| &row.error_counts.failed];

impl WorkerCounters {
    fn zero() -> Self {
        Self {
            counters: std::array::from_fn(|_| AtomicU64::new(0)),
            calls: std::array::from_fn(|_| AtomicU64::new(0)),
            error_counts: ErrorCounts {
                rejected: std::array::from_fn(|_| AtomicU64::new(0)),
                failed: std::array::from_fn(|_| AtomicU64::new(0)),
                errors: std::array::from_fn(|_| AtomicU64::new(0)),
            },
        }
    }
}

impl Stats {
    /// Creates zeroed counters for `workers` workers.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        Self {
            rows: (0..workers).map(|_| WorkerCounters::zero()).collect(),
            base: WorkerCounters::zero(),
            removed_base: Default::default(),
            other_errors: Mutex::default(),
            commands: Rate::default(),
            bytes_in: Rate::default(),
            bytes_out: Rate::default(),
            sampled_at: AtomicU64::new(0),
        }
    }

    /// Adds `counts` to the row of worker `idx` and resets them to zero.
    pub fn take(&self, idx: usize, counts: &mut Counts) {
        let row = &self.rows[idx % self.rows.len()];
        flush_counts(&mut counts.counters, &row.counters);
        for idx in counts.called.drain(..) {
            row.calls[idx].fetch_add(std::mem::take(&mut counts.calls[idx]), Ordering::Relaxed);
        }
        if std::mem::take(&mut counts.has_errors) {
            let (total, count) = (&row.error_counts, &mut counts.error_counts);
            flush_counts(&mut count.rejected, &total.rejected);
            flush_counts(&mut count.failed, &total.failed);
            flush_counts(&mut count.errors, &total.errors);
            counts.other_codes.drain(..).for_each(|code| self.add_other_error(code));
        }
    }

    /// Adds to a counter outside of a batch.
    pub fn add(&self, idx: usize, counter: Counter, count: u64) {
        // Avoid the modulo where possible, since it would double the cost of this function.
        let row = self.rows.get(idx).unwrap_or_else(|| &self.rows[idx % self.rows.len()]);
        row.counters[counter as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// Counts an error reply outside of a batch.
    pub(crate) fn add_error(&self, text: &str) {
        self.add(0, Counter::Errors, 1);
        self.rows[0].error_counts.errors[error_idx(text)].fetch_add(1, Ordering::Relaxed);
        other_code(text).into_iter().for_each(|code| self.add_other_error(code));
    }

    fn other_errors(&self) -> MutexGuard<'_, BTreeMap<Box<str>, u64>> {
        self.other_errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_other_error(&self, code: Box<str>) {
        let mut counts = self.other_errors();
        if counts.len() < OTHER_CODES_MAX || counts.contains_key(&code) {
            *counts.entry(code).or_default() += 1;
        }
    }

    /// Like [`Self::errors`], without zeros, and with the codes among `OTHER` named where possible.
    #[must_use]
    pub fn error_codes(&self) -> BTreeMap<Box<str>, u64> {
        let mut counts = self.other_errors().clone();
        let named_count: u64 = counts.values().sum();
        for (code, count) in self.errors() {
            let count = count.saturating_sub(if code == "OTHER" { named_count } else { 0 });
            counts.extend((count > 0).then(|| (code.into(), count)));
        }
        counts
    }

    /// Returns a counter's total since the start or the last reset.
    #[must_use]
    pub fn total(&self, counter: Counter) -> u64 {
        let base = self.base.counters[counter as usize].load(Ordering::Relaxed);
        self.sum(counter).saturating_sub(base)
    }

    /// Returns the statistics of every command that was called or rejected since the start or the
    /// last reset.
    pub(crate) fn calls(&self) -> impl Iterator<Item = CallStats> {
        CallId::all().filter_map(|(idx, name)| {
            let since = |of: fn(&WorkerCounters) -> &[AtomicU64; CALLS]| {
                let base = of(&self.base)[idx].load(Ordering::Relaxed);
                self.sum_by_command(of, idx).saturating_sub(base)
            };
            let [calls, rejected, failed] = BY_COMMAND.map(since);
            let is_used = calls > 0 || rejected > 0 || failed > 0;
            is_used.then_some(CallStats { name, calls, rejected, failed })
        })
    }

    /// Returns each error code with its count since the start or the last reset.
    pub fn errors(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ERROR_CODES.iter().enumerate().map(|(idx, code)| {
            let base = self.base.error_counts.errors[idx].load(Ordering::Relaxed);
            (*code, self.sum_errors(idx).saturating_sub(base))
        })
    }

    /// Returns how many of the entries that the shards have `removed` count since the last reset.
    #[must_use]
    pub fn removed_since_reset(&self, removed: Removed) -> Removed {
        let [expired, evicted, fields] =
            self.removed_base.each_ref().map(|it| it.load(Ordering::Relaxed));
        Removed {
            expired: removed.expired.saturating_sub(expired),
            evicted: removed.evicted.saturating_sub(evicted),
            expired_fields: removed.expired_fields.saturating_sub(fields),
        }
    }

    /// Resets only the count of expired fields, which `INFO` sums over all nodes.
    pub(crate) fn reset_expired_fields(&self, removed: Removed) {
        self.removed_base[2].store(removed.expired_fields, Ordering::Relaxed);
    }

    /// Resets all reported totals and rates to zero. `removed` are the shards' current totals.
    pub fn reset(&self, removed: Removed) {
        self.removed_base[0].store(removed.expired, Ordering::Relaxed);
        self.removed_base[1].store(removed.evicted, Ordering::Relaxed);
        self.reset_expired_fields(removed);
        self.other_errors().clear();
        for (rate, count) in self.rates() {
            rate.last_count.store(count, Ordering::Relaxed);
            rate.samples.iter().for_each(|sample| sample.store(0, Ordering::Relaxed));
        }
        for (idx, base) in self.base.counters.iter().enumerate() {
            let sum = self.rows.iter().map(|row| row.counters[idx].load(Ordering::Relaxed)).sum();
            base.store(sum, Ordering::Relaxed);
        }
        for of in BY_COMMAND {
            for (idx, base) in of(&self.base).iter().enumerate() {
                base.store(self.sum_by_command(of, idx), Ordering::Relaxed);
            }
        }
        for (idx, base) in self.base.error_counts.errors.iter().enumerate() {
            base.store(self.sum_errors(idx), Ordering::Relaxed);
        }
    }

    /// Samples the per-second rates. One worker must call this every 100 ms.
    pub fn sample(&self, now: Instant) {
        let elapsed = now.since(Instant(self.sampled_at.swap(now.0, Ordering::Relaxed)));
        self.rates().into_iter().for_each(|(rate, count)| rate.sample(count, elapsed));
    }

    /// Returns each rate with the current total that it is computed from.
    fn rates(&self) -> [(&Rate, u64); 3] {
        [
            (&self.commands, self.sum(Counter::Commands) + self.sum(Counter::Requests)),
            (&self.bytes_in, self.sum(Counter::BytesIn)),
            (&self.bytes_out, self.sum(Counter::BytesOut)),
        ]
    }

    /// Returns the recent rate of RESP commands and HTTP requests per second.
    #[must_use]
    pub fn commands_per_second(&self) -> u64 {
        self.commands.mean()
    }

    /// Returns the recent rate of bytes received from clients per second.
    #[must_use]
    pub(crate) fn bytes_in_per_second(&self) -> u64 {
        self.bytes_in.mean()
    }

    /// Returns the recent rate of bytes sent to clients per second.
    #[must_use]
    pub(crate) fn bytes_out_per_second(&self) -> u64 {
        self.bytes_out.mean()
    }

    /// Returns a counter's total since the start, regardless of resets.
    #[must_use]
    pub fn sum(&self, counter: Counter) -> u64 {
        self.rows.iter().map(|row| row.counters[counter as usize].load(Ordering::Relaxed)).sum()
    }

    fn sum_errors(&self, idx: usize) -> u64 {
        let of_row = |row: &WorkerCounters| row.error_counts.errors[idx].load(Ordering::Relaxed);
        self.rows.iter().map(of_row).sum()
    }

    fn sum_by_command(&self, of: fn(&WorkerCounters) -> &[AtomicU64; CALLS], idx: usize) -> u64 {
        self.rows.iter().map(|row| of(row)[idx].load(Ordering::Relaxed)).sum()
    }
}

/// Adds `counts` to `totals` and resets them. Chunks of zeros are skipped, since a batch uses only
/// a few counters.
fn flush_counts(counts: &mut [u64], totals: &[AtomicU64]) {
    const CHUNK_LEN: usize = 16;
    for (counts, totals) in counts.chunks_mut(CHUNK_LEN).zip(totals.chunks(CHUNK_LEN)) {
        if counts.iter().fold(0, |any, count| any | count) == 0 {
            continue;
        }
        for (count, total) in counts.iter_mut().zip(totals).filter(|(count, _)| **count > 0) {
            total.fetch_add(std::mem::take(count), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringhold_wire::resp::table::CommandId;

    use super::*;

    #[test]
    fn counts_of_all_workers_are_summed_and_can_be_reset() {
        let stats = Stats::new(2);
        for worker in 0..2 {
            let mut counts = Counts::default();
            counts.add(Counter::Hits, 3);
            counts.call(CallId::plain(CommandId::Get), 1);
            counts.call(CallId::of(CommandId::Incr, b"k"), 1);
            counts.failed(CallId::plain(CommandId::Incr));
            counts.rejected(CallId::plain(CommandId::Set));
            counts.call(CallId::of(CommandId::Client, b"LIST"), 1);
            counts.call(CallId::of(CommandId::Object, b"freq"), 1);
            counts.call(CallId::of(CommandId::Client, b"none"), 1);
            counts.error("OOM command not allowed");
            counts.error("SOMETHING else");
            stats.take(worker, &mut counts);
            stats.take(worker, &mut counts);
        }
        assert_eq!(stats.total(Counter::Hits), 6);
        let row = |name, calls, rejected, failed| CallStats { name, calls, rejected, failed };
        let mut seen: Vec<_> = stats.calls().collect();
        seen.sort_unstable_by_key(|calls| calls.name);
        let expected = [
            row("client", 2, 0, 0),
            row("client|list", 2, 0, 0),
            row("get", 2, 0, 0),
            row("incr", 2, 0, 2),
            row("object|freq", 2, 0, 0),
            row("set", 0, 2, 0),
        ];
        assert_eq!(seen, expected);
        let errors = || stats.errors().filter(|(_, count)| *count > 0);
        assert_eq!(errors().collect::<Vec<_>>(), [("OOM", 2), ("OTHER", 2)]);
        assert_eq!(stats.total(Counter::Errors), 4);
        stats.reset(Removed::default());
        assert_eq!(stats.total(Counter::Hits), 0);
        assert_eq!((stats.calls().count(), errors().count()), (0, 0));
        stats.add(1, Counter::Commands, 16);
        stats.add(1, Counter::BytesIn, 3200);
        stats.add(1, Counter::BytesOut, 32);
        stats.sample(Instant(1_000_000_000));
        assert_eq!(
            stats.commands_per_second(),
            1,
            "the mean of one sample of 16 and 15 empty samples"
        );
        assert_eq!((stats.bytes_in_per_second(), stats.bytes_out_per_second()), (200, 2));
    }
}
