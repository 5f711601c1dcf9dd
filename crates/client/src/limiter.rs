//! Limits the number of requests that one client has in flight.
//!
//! Up to half of the limit, a request only increments an atomic counter. Beyond that, requests
//! queue first come, first served on a semaphore that holds the other half.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Maximum number of requests in flight.
const IN_FLIGHT_MAX: usize = 4096;

/// The limiter of one client.
#[derive(Debug)]
pub(super) struct Limiter {
    counted: AtomicUsize,
    queue: Semaphore,
}

/// Permission for one or more requests to be in flight. Released on drop.
#[derive(Debug)]
pub(super) enum Permit<'a> {
    Counted(&'a AtomicUsize),
    /// Acquired from the semaphore. The permit is never `None`, because the semaphore is never
    /// closed.
    Queued {
        _permit: Option<SemaphorePermit<'a>>,
    },
}

impl Limiter {
    pub(super) const fn new() -> Self {
        Self { counted: AtomicUsize::new(0), queue: Semaphore::const_new(IN_FLIGHT_MAX / 2) }
    }

    /// Acquires a permit for one request. Returns `None` if `within` elapses first.
    pub(super) async fn acquire(&self, within: Duration) -> Option<Permit<'_>> {
        if self.counted.fetch_add(1, Ordering::Relaxed) < IN_FLIGHT_MAX / 2 {
            return Some(Permit::Counted(&self.counted));
        }
        self.counted.fetch_sub(1, Ordering::Relaxed);
        self.acquire_queued(1, within).await
    }

    /// Acquires `count` permits from the semaphore, at most a quarter of the limit. Returns `None`
    /// if `within` elapses first.
    pub(super) async fn acquire_queued(&self, count: u32, within: Duration) -> Option<Permit<'_>> {
        let permit = self.queue.acquire_many(count);
        let permit = Box::pin(timeout(within, permit)).await.ok()?;
        Some(Permit::Queued { _permit: permit.ok() })
    }
}

impl Permit<'_> {
    /// Returns whether acquiring the permit may have taken time.
    pub(super) const fn was_queued(&self) -> bool {
        matches!(self, Self::Queued { .. })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Self::Counted(counted) = self {
            counted.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn limiter_caps_requests_and_reuses_released_permits() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("the runtime starts");
        let _entered = runtime.enter();
        let limiter = Limiter::new();
        let mut context = Context::from_waker(Waker::noop());
        let mut next = || match pin!(limiter.acquire(Duration::from_secs(60))).poll(&mut context) {
            Poll::Ready(permit) => permit,
            Poll::Pending => None,
        };
        let mut all: Vec<Permit<'_>> = std::iter::from_fn(&mut next).collect();
        assert_eq!(all.len(), IN_FLIGHT_MAX);
        for idx in [0, IN_FLIGHT_MAX - 2] {
            drop(all.swap_remove(idx));
            all.push(next().expect("a permit was released"));
            assert!(next().is_none());
        }
        assert!(
            runtime.block_on(limiter.acquire(Duration::from_millis(1))).is_none(),
            "the wait times out"
        );
    }
}
