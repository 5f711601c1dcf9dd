//! Whether the workers make progress: each says when its turn began, and the cluster's thread looks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringhold_types::time::Instant;

/// A worker hangs whose turn takes longer: the longest step of one takes milliseconds, and writes that wait for it are in doubt after five seconds.
const TURN_MAX: Duration = Duration::from_secs(2);
/// When the turn of a worker began that waits for events, or has ended.
const NEVER: Instant = Instant(u64::MAX);

/// When a worker's turn began, in a cache line of its own.
#[derive(Debug)]
#[repr(align(128))]
struct Pulse(AtomicU64);

/// Those of all workers.
#[derive(Debug)]
pub(crate) struct Pulses(Box<[Pulse]>);

impl Pulses {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| Pulse(AtomicU64::new(NEVER.0))).collect())
    }

    /// A turn of `worker` begins.
    #[inline]
    pub(crate) fn begin(&self, worker: usize, now: Instant) {
        self.0[worker].0.store(now.0, Ordering::Relaxed);
    }

    /// It is over.
    #[inline]
    pub(crate) fn end(&self, worker: usize) {
        self.begin(worker, NEVER);
    }

    /// A worker whose turn has taken longer than [`TURN_MAX`].
    pub(crate) fn hung(&self, now: Instant) -> Option<usize> {
        let began = |pulse: &Pulse| Instant(pulse.0.load(Ordering::Relaxed));
        self.0.iter().position(|pulse| now.since(began(pulse)) > TURN_MAX)
    }
}
