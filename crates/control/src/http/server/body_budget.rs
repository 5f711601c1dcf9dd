//! The memory budget shared by all request bodies that are being read.
//!
//! A body reserves memory as its bytes arrive, so a client cannot hold memory by announcing a large
//! body and sending nothing. Part of the budget is set aside for the first bytes of each body,
//! which lets short bodies through while long ones wait. When the budget is exhausted, one body is
//! exempted and may finish. Otherwise two half-received long bodies could block each other forever.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use super::read_body::BodyError;

/// Granularity of a reservation, in bytes.
const UNIT: usize = 1024;
/// Length of the body prefix that is charged to the separate prefix pool, in bytes.
const PREFIX_LEN: usize = 64 * UNIT;

/// The budget shared by all bodies.
#[derive(Debug)]
pub(crate) struct BodyBudget {
    /// Pool for body prefixes.
    prefixes: Semaphore,
    /// Pool for the bytes after the prefix.
    rest: Semaphore,
    /// A single permit that lets one body exceed the budget.
    exemption: Semaphore,
    /// Each body that waits for memory holds a clone.
    waiters: Arc<()>,
}

/// The units that one body holds from one pool.
#[derive(Debug)]
struct PoolUnits<'s> {
    pool: &'s Semaphore,
    taken: usize,
}

/// The memory reserved by one body.
#[derive(Debug)]
pub(crate) struct Reservation<'s> {
    prefix: PoolUnits<'s>,
    rest: PoolUnits<'s>,
    budget: &'s BodyBudget,
    exemption: Option<SemaphorePermit<'s>>,
}

/// The result of waiting for more memory.
enum Grant<'s> {
    Units(SemaphorePermit<'s>),
    Exemption(SemaphorePermit<'s>),
}

impl BodyBudget {
    /// Creates a budget of `len` bytes, a quarter of it for body prefixes.
    pub(crate) fn new(len: usize) -> Self {
        let units = len / UNIT;
        Self {
            prefixes: Semaphore::new(units / 4),
            rest: Semaphore::new(units - units / 4),
            exemption: Semaphore::new(1),
            waiters: Arc::default(),
        }
    }

    /// Returns whether a body waits for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1
    }

    /// Returns an empty reservation for a new body.
    pub(crate) fn reserve(&self) -> Reservation<'_> {
        Reservation {
            prefix: PoolUnits { pool: &self.prefixes, taken: 0 },
            rest: PoolUnits { pool: &self.rest, taken: 0 },
            budget: self,
            exemption: None,
        }
    }
}

impl Reservation<'_> {
    /// Grows the reservation to cover `len` received bytes, waiting for memory if necessary.
    ///
    /// # Errors
    ///
    /// [`BodyError::OverBudget`] if no memory became available within `timeout`.
    pub(crate) async fn grow(&mut self, len: usize, timeout: Duration) -> Result<(), BodyError> {
        let prefix = len.min(PREFIX_LEN);
        for (part, len) in [(&mut self.prefix, prefix), (&mut self.rest, len - prefix)] {
            let missing = len.div_ceil(UNIT).saturating_sub(part.taken);
            if missing == 0 || self.exemption.is_some() {
                continue;
            }
            let count = u32::try_from(missing).unwrap_or(u32::MAX);
            let _waiter = Arc::clone(&self.budget.waiters);
            let grant = acquire_or_exempt(part.pool, count, &self.budget.exemption);
            match tokio::time::timeout(timeout, grant).await.map_err(|_| BodyError::OverBudget)? {
                Ok(Grant::Units(units)) => {
                    units.forget();
                    part.taken += missing;
                }
                Ok(Grant::Exemption(exemption)) => self.exemption = Some(exemption),
                Err(_) => return Err(BodyError::Stopping),
            }
        }
        Ok(())
    }
}

/// Waits for `count` units or for the exemption, whichever is available first.
async fn acquire_or_exempt<'s>(
    units: &'s Semaphore,
    count: u32,
    exemptions: &'s Semaphore,
) -> Result<Grant<'s>, AcquireError> {
    let (mut units, mut exemption) = (pin!(units.acquire_many(count)), pin!(exemptions.acquire()));
    poll_fn(|context| match units.as_mut().poll(context) {
        Poll::Ready(units) => Poll::Ready(units.map(Grant::Units)),
        Poll::Pending => exemption.as_mut().poll(context).map(|grant| grant.map(Grant::Exemption)),
    })
    .await
}

impl Drop for PoolUnits<'_> {
    fn drop(&mut self) {
        self.pool.add_permits(self.taken);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(1);
    const LATE: Duration = Duration::from_secs(60);

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("the runtime starts").block_on(test);
    }

    /// Returns whether all permits have been returned.
    fn is_fully_released(budget: &BodyBudget) -> bool {
        let free = [&budget.prefixes, &budget.rest, &budget.exemption];
        free.map(Semaphore::available_permits) == [256, 768, 1]
    }

    #[test]
    fn one_long_body_and_short_bodies_proceed_when_exhausted() {
        run(async {
            let budget = BodyBudget::new(1 << 20);
            let (mut one, mut other, mut third) =
                (budget.reserve(), budget.reserve(), budget.reserve());
            assert_eq!(one.grow(512 * UNIT, SOON).await, Ok(()));
            assert_eq!(other.grow(300 * UNIT, SOON).await, Ok(()));
            // The budget is exhausted, but one body gets the exemption.
            assert_eq!(one.grow(1024 * UNIT, SOON).await, Ok(()));
            assert_eq!(other.grow(600 * UNIT, SOON).await, Err(BodyError::OverBudget));
            assert_eq!(
                third.grow(PREFIX_LEN, SOON).await,
                Ok(()),
                "a short body fits the prefix pool"
            );
            drop(one);
            assert_eq!(other.grow(600 * UNIT, SOON).await, Ok(()));
            drop((other, third));
            assert!(is_fully_released(&budget));
        });
    }

    #[test]
    fn waiting_body_resumes_when_another_finishes() {
        run(async {
            let budget = BodyBudget::new(1 << 20);
            let (mut one, mut slow, mut third) =
                (budget.reserve(), budget.reserve(), budget.reserve());
            assert_eq!(one.grow(800 * UNIT, SOON).await, Ok(()));
            assert_eq!(slow.grow(800 * UNIT, SOON).await, Ok(()), "the body is exempt");
            {
                let mut waiting = pin!(third.grow(700 * UNIT, LATE));
                let is_waiting =
                    poll_fn(|context| Poll::Ready(waiting.as_mut().poll(context).is_pending()));
                assert!(is_waiting.await);
                drop(one);
                assert_eq!(waiting.await, Ok(()));
            }
            drop((slow, third));
            assert!(is_fully_released(&budget));
        });
    }
}
