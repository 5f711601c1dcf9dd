//! Limits the number of requests that one client has in flight.
//!
//! Up to half of the limit, a request only increments an atomic counter. Beyond that, requests
//! queue first come, first served on a semaphore that holds the other half.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Maximum number of requests in flight.
const MOST: usize = 4096;

/// The limiter of one client.
#[derive(Debug)]
pub(super) struct Turns {
    counted: AtomicUsize,
    queue: Semaphore,
}

/// Permission for one or more requests to be in flight. Released on drop.
#[derive(Debug)]
pub(super) enum Turn<'a> {
    Counted(&'a AtomicUsize),
    /// Acquired from the semaphore. The permit is never `None`, because the semaphore is never
    /// closed.
    Queued {
        _permit: Option<SemaphorePermit<'a>>,
    },
}

impl Turns {
    pub(super) const fn new() -> Self {
        Self { counted: AtomicUsize::new(0), queue: Semaphore::const_new(MOST / 2) }
    }

    /// Acquires a permit for one request. Returns `None` if `within` elapses first.
    pub(super) async fn next(&self, within: Duration) -> Option<Turn<'_>> {
        if self.counted.fetch_add(1, Ordering::Relaxed) < MOST / 2 {
            return Some(Turn::Counted(&self.counted));
        }
        self.counted.fetch_sub(1, Ordering::Relaxed);
        self.queued(1, within).await
    }

    /// Acquires `count` permits from the semaphore, at most a quarter of the limit. Returns `None`
    /// if `within` elapses first.
    pub(super) async fn queued(&self, count: u32, within: Duration) -> Option<Turn<'_>> {
        let permit = self.queue.acquire_many(count);
        let permit = Box::pin(timeout(within, permit)).await.ok()?;
        Some(Turn::Queued { _permit: permit.ok() })
    }
}

impl Turn<'_> {
    /// Returns whether acquiring the permit may have taken time.
    pub(super) const fn was_waited_for(&self) -> bool {
        matches!(self, Self::Queued { .. })
    }
}

impl Drop for Turn<'_> {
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
    fn no_more_than_the_most_are_under_way_and_the_next_takes_the_place_of_one() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("the runtime starts");
        let _entered = runtime.enter();
        let turns = Turns::new();
        let mut context = Context::from_waker(Waker::noop());
        let mut next = || match pin!(turns.next(Duration::from_secs(60))).poll(&mut context) {
            Poll::Ready(turn) => turn,
            Poll::Pending => None,
        };
        let mut all: Vec<Turn<'_>> = std::iter::from_fn(&mut next).collect();
        assert_eq!(all.len(), MOST);
        for idx in [0, MOST - 2] {
            drop(all.swap_remove(idx));
            all.push(next().expect("a permit was released"));
            assert!(next().is_none());
        }
        assert!(
            runtime.block_on(turns.next(Duration::from_millis(1))).is_none(),
            "the wait times out"
        );
    }
}
