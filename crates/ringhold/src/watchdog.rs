//! Detects hung workers. Each worker records when its batch began, and the cluster thread checks
//! those times.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringhold_types::time::Instant;

/// A worker whose batch takes longer than this is considered hung. The longest normal step takes
/// milliseconds, and writes that wait for the worker are in doubt after five seconds.
const BATCH_TIME_MAX: Duration = Duration::from_secs(2);
/// The recorded start time of a worker that is waiting for events or has exited.
const NEVER: Instant = Instant(u64::MAX);

/// The start time of one worker's batch, on its own cache line.
#[derive(Debug)]
#[repr(align(128))]
struct BatchStart(AtomicU64);

/// The batch start times of all workers.
#[derive(Debug)]
pub(crate) struct Watchdog(Box<[BatchStart]>);

impl Watchdog {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| BatchStart(AtomicU64::new(NEVER.0))).collect())
    }

    /// Records that `worker` has started a batch.
    #[inline]
    pub(crate) fn begin(&self, worker: usize, now: Instant) {
        self.0[worker].0.store(now.0, Ordering::Relaxed);
    }

    /// Records that `worker` has finished its batch.
    #[inline]
    pub(crate) fn end(&self, worker: usize) {
        self.begin(worker, NEVER);
    }

    /// Returns a worker whose batch has been running for longer than [`BATCH_TIME_MAX`], if any.
    pub(crate) fn hung(&self, now: Instant) -> Option<usize> {
        let began = |start: &BatchStart| Instant(start.0.load(Ordering::Relaxed));
        self.0.iter().position(|start| now.since(began(start)) > BATCH_TIME_MAX)
    }
}
