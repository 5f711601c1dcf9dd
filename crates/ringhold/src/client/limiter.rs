//! Bounds how many requests of one client are under way.
//!
//! Nearly all only count themselves. Who finds half of the most there queues for the other half, first come, first served.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The most requests that are under way.
const MOST: usize = 4096;

/// The places for them.
#[derive(Debug)]
pub(super) struct Turns {
    counted: AtomicUsize,
    queue: Semaphore,
}

/// A place, or some, until this is dropped.
#[derive(Debug)]
pub(super) enum Turn<'a> {
    Counted(&'a AtomicUsize),
    /// `None` never comes: the queue is not closed.
    Queued {
        _permit: Option<SemaphorePermit<'a>>,
    },
}

impl Turns {
    pub(super) const fn new() -> Self {
        Self { counted: AtomicUsize::new(0), queue: Semaphore::const_new(MOST / 2) }
    }

    /// Waits for a place, so long at most; `None`: there was none.
    pub(super) async fn next(&self, within: Duration) -> Option<Turn<'_>> {
        if self.counted.fetch_add(1, Ordering::Relaxed) < MOST / 2 {
            return Some(Turn::Counted(&self.counted));
        }
        self.counted.fetch_sub(1, Ordering::Relaxed);
        self.queued(1, within).await
    }

    /// Waits for so many places in the queue, which are a quarter of the most, or fewer; so long at most.
    pub(super) async fn queued(&self, count: u32, within: Duration) -> Option<Turn<'_>> {
        let permit = self.queue.acquire_many(count);
        let permit = Box::pin(timeout(within, permit)).await.ok()?;
        Some(Turn::Queued { _permit: permit.ok() })
    }
}

impl Turn<'_> {
    /// Whether it may have taken a while.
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
        let runtime = runtime.expect("there are timers");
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
            all.push(next().expect("one is gone"));
            assert!(next().is_none());
        }
        assert!(
            runtime.block_on(turns.next(Duration::from_millis(1))).is_none(),
            "the time is over"
        );
    }
}
