//! Request timings and traces: latency histograms, the slow log, latency spikes and `MONITOR`.
//!
//! Two times are measured. *Execution time* is what Redis reports: the time in a command's handler,
//! on the node that executes it. *Latency* runs from the start of the request's batch until its
//! reply can be sent, on the client's node, so it includes forwarding and replication.
//!
//! Two clock reads would be a noticeable part of a `GET`. Latency, and the execution time of
//! constant-time commands, are therefore measured only for the requests that [`crate::load`]
//! samples, and each sample is weighted with the number of requests that it represents. All other
//! commands are always timed. While the node is *tracing*, every request takes the general path and
//! is timed.

mod distribution;
pub(crate) mod monitor;
mod redaction;
pub mod slow_log;
pub(crate) mod spikes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ringhold_types::time::{Duration, Instant};
use ringhold_wire::resp::table::{COMMANDS, CommandId};

use self::monitor::Feed;
use self::slow_log::SlowLog;
use self::spikes::Spikes;
use crate::call_id::CallId;

pub use distribution::Distribution;
pub(crate) use redaction::{http_args, redacted};

/// With a slow log threshold below this, constant-time commands may qualify, so the node traces.
const TRACING_THRESHOLD: Duration = Duration::from_millis(1);
/// Unless requests are traced, a request and a reply of up to this many bytes are not measured.
pub(crate) const UNMEASURED_LEN_MAX: usize = 64 * 1024;

/// The kind of a client's request, which selects its latency histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestClass {
    /// `resp` or `http`.
    pub protocol: &'static str,
    /// The command group, such as `string` or `hash`.
    pub family: &'static str,
    /// Whether the request may change data.
    pub is_write: bool,
}

/// Identifies a histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Series {
    /// The execution time of a command.
    Execution(CallId),
    /// The latency of this node's clients.
    Latency(RequestClass),
    /// The time for which a write on this node waits for its backups.
    Replication,
}

/// A measurement that ends when a reply is released.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenSample {
    pub(crate) series: Series,
    pub(crate) since: Instant,
    /// The number of requests that the sample represents.
    pub(crate) weight: u64,
    /// The first ticket after those of the request, or `None` to wait for all pending replies.
    pub(crate) ticket_next: Option<u32>,
}

/// One worker's measurements in the current batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timings {
    /// Whether every request is timed and shown to monitors.
    pub(crate) is_tracing: bool,
    /// The weight of the current request if it is sampled, and otherwise 0.
    pub(crate) sample_weight: u64,
    /// One bit for each command that has run since the last load report.
    pub(crate) seen: [u64; COMMANDS.len().div_ceil(64)],
    /// The measured times, each with its weight.
    pub(crate) finished: Vec<(Series, Duration, u64)>,
}

impl Timings {
    /// Returns the weight with which to time a constant-time command, or 0. Its first call in each
    /// period is timed, because the sampler would miss a rare command.
    #[inline]
    pub(crate) fn weight_of(&mut self, id: CommandId) -> u64 {
        let (word, bit) = (&mut self.seen[id as usize / 64], 1 << (id as usize % 64));
        let is_first = *word & bit == 0;
        *word |= bit;
        self.sample_weight.max(is_first.into())
    }
}

/// The histograms of one worker, on cache lines of their own.
#[repr(align(128))]
#[derive(Debug, Default)]
struct WorkerHistograms(Mutex<BTreeMap<Series, Distribution>>);

/// The source of the reports that other nodes can request.
pub trait Reporter: std::fmt::Debug + Send + Sync {
    /// Returns a report as JSON, or `None` for an unknown `kind`. Each kind defines `number`.
    fn report(&self, kind: &[u8], number: u64) -> Option<Vec<u8>>;
}

/// The timings and traces of a node.
#[derive(Debug)]
pub struct Telemetry {
    clock: fn() -> Instant,
    histograms: Box<[WorkerHistograms]>,
    /// Error responses by problem code. The codes are literals, which bounds their number.
    http_errors: Mutex<BTreeMap<String, u64>>,
    /// The recent slow requests.
    pub slow_log: SlowLog,
    /// The logs of large requests and of large replies.
    pub(crate) large_logs: [SlowLog; 2],
    /// Set by the I/O layer at startup.
    pub reporter: OnceLock<Arc<dyn Reporter>>,
    pub(crate) spikes: Spikes,
    pub(crate) monitors: Arc<Feed>,
}

impl Default for Telemetry {
    /// Returns telemetry with a clock that stands still, for deterministic runs.
    fn default() -> Self {
        Self::new(1, Instant::default)
    }
}

impl Telemetry {
    /// Creates empty telemetry. `clock` must be the clock that batches get their time from.
    #[must_use]
    pub fn new(workers: usize, clock: fn() -> Instant) -> Self {
        Self {
            clock,
            histograms: (0..workers).map(|_| WorkerHistograms::default()).collect(),
            http_errors: Mutex::default(),
            slow_log: SlowLog::new(10_000),
            large_logs: [(); 2].map(|()| SlowLog::new(1 << 20)),
            reporter: OnceLock::new(),
            spikes: Spikes::default(),
            monitors: Arc::default(),
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Returns whether every request must be timed and shown to monitors.
    #[inline]
    pub(crate) fn is_tracing(&self) -> bool {
        self.monitors.is_active()
            || self.slow_log.has_threshold_below(TRACING_THRESHOLD)
            || self.large_logs.iter().any(|log| log.is_large(UNMEASURED_LEN_MAX))
    }

    /// Moves a batch's measurements into the histograms of `worker`.
    #[inline(never)]
    pub(crate) fn take(&self, worker: usize, timings: &mut Timings) {
        let mut histograms = lock(&self.histograms[worker % self.histograms.len()].0);
        for (series, duration, weight) in timings.finished.drain(..) {
            histograms.entry(series).or_default().record(duration, weight);
        }
    }

    /// Sums the histograms of all workers, grouped by `group_of`. Skips series without a group.
    pub fn histograms<G: Ord>(
        &self,
        group_of: impl Fn(Series) -> Option<G>,
    ) -> BTreeMap<G, Distribution> {
        let mut sums = BTreeMap::<G, Distribution>::new();
        for worker in &self.histograms {
            for (series, distribution) in lock(&worker.0).iter() {
                if let Some(group) = group_of(*series) {
                    sums.entry(group).or_default().add(distribution);
                }
            }
        }
        sums
    }

    /// Returns the execution times of the commands that have any, by name.
    pub(crate) fn execution_times(&self) -> BTreeMap<&'static str, Distribution> {
        self.histograms(|series| match series {
            Series::Execution(call) => Some(call.name()),
            Series::Latency(_) | Series::Replication => None,
        })
    }

    /// Discards the execution times, for `CONFIG RESETSTAT`.
    pub(crate) fn reset_execution_times(&self) {
        for worker in &self.histograms {
            lock(&worker.0).retain(|series, _| !matches!(series, Series::Execution(_)));
        }
    }

    /// Counts an HTTP problem response, unless it is an ordinary outcome: a miss or a failed
    /// condition.
    pub fn count_http_error(&self, status: u16, code: &str) {
        if status != 412 && code != "no-such-key" {
            *lock(&self.http_errors).entry(code.to_owned()).or_default() += 1;
        }
    }

    /// Returns the number of HTTP errors with each problem code.
    #[must_use]
    pub fn http_errors(&self) -> BTreeMap<String, u64> {
        lock(&self.http_errors).clone()
    }
}

/// Converts a duration to whole microseconds.
#[inline]
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
