//! The memory budget shared by all request bodies that are being read.
//!
//! A body reserves memory as its bytes arrive, so a client cannot hold memory by announcing a large
//! body and sending nothing. Part of the budget is set aside for the first bytes of each body,
//! which lets short bodies through while long ones wait. When the budget is exhausted, one body is
//! exempted and may finish. Otherwise two half-received long bodies could block each other forever.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use super::read_body::GatherError;

/// Granularity of a reservation, in bytes.
const UNIT: usize = 1024;
/// Length of the body prefix that is charged to the separate prefix pool, in bytes.
const BEGINNING_LEN: usize = 64 * UNIT;

/// The budget shared by all bodies.
#[derive(Debug)]
pub(crate) struct Shares {
    /// Pool for body prefixes.
    beginnings: Semaphore,
    /// Pool for the bytes after the prefix.
    rest: Semaphore,
    /// A single permit that lets one body exceed the budget.
    exemption: Semaphore,
}

/// The units that one body holds from one pool.
#[derive(Debug)]
struct Part<'s> {
    of: &'s Semaphore,
    taken: usize,
}

/// The memory reserved by one body.
#[derive(Debug)]
pub(crate) struct Share<'s> {
    beginning: Part<'s>,
    rest: Part<'s>,
    exemptions: &'s Semaphore,
    exemption: Option<SemaphorePermit<'s>>,
}

/// The result of waiting for more memory.
enum Given<'s> {
    Units(SemaphorePermit<'s>),
    Exemption(SemaphorePermit<'s>),
}

impl Shares {
    /// Creates a budget of `len` bytes, a quarter of it for body prefixes.
    pub(crate) fn new(len: usize) -> Self {
        let units = len / UNIT;
        Self {
            beginnings: Semaphore::new(units / 4),
            rest: Semaphore::new(units - units / 4),
            exemption: Semaphore::new(1),
        }
    }

    /// Returns an empty reservation for a new body.
    pub(crate) fn share(&self) -> Share<'_> {
        Share {
            beginning: Part { of: &self.beginnings, taken: 0 },
            rest: Part { of: &self.rest, taken: 0 },
            exemptions: &self.exemption,
            exemption: None,
        }
    }
}

impl Share<'_> {
    /// Grows the reservation to cover `len` received bytes, waiting for memory if necessary.
    ///
    /// # Errors
    ///
    /// [`GatherError::Crowded`] if no memory became available within `patience`.
    pub(crate) async fn grow(&mut self, len: usize, patience: Duration) -> Result<(), GatherError> {
        let beginning = len.min(BEGINNING_LEN);
        for (part, len) in [(&mut self.beginning, beginning), (&mut self.rest, len - beginning)] {
            let missing = len.div_ceil(UNIT).saturating_sub(part.taken);
            if missing == 0 || self.exemption.is_some() {
                continue;
            }
            let count = u32::try_from(missing).unwrap_or(u32::MAX);
            let given = tokio::time::timeout(patience, more(part.of, count, self.exemptions));
            match given.await.map_err(|_| GatherError::Crowded)? {
                Ok(Given::Units(units)) => {
                    units.forget();
                    part.taken += missing;
                }
                Ok(Given::Exemption(exemption)) => self.exemption = Some(exemption),
                Err(_) => return Err(GatherError::Stopping),
            }
        }
        Ok(())
    }
}

/// Waits for `count` units or for the exemption, whichever is available first.
async fn more<'s>(
    units: &'s Semaphore,
    count: u32,
    exemptions: &'s Semaphore,
) -> Result<Given<'s>, AcquireError> {
    let (mut units, mut exemption) = (pin!(units.acquire_many(count)), pin!(exemptions.acquire()));
    poll_fn(|context| match units.as_mut().poll(context) {
        Poll::Ready(units) => Poll::Ready(units.map(Given::Units)),
        Poll::Pending => exemption.as_mut().poll(context).map(|given| given.map(Given::Exemption)),
    })
    .await
}

impl Drop for Part<'_> {
    fn drop(&mut self) {
        self.of.add_permits(self.taken);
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
    fn is_whole(shares: &Shares) -> bool {
        let free = [&shares.beginnings, &shares.rest, &shares.exemption];
        free.map(Semaphore::available_permits) == [256, 768, 1]
    }

    #[test]
    fn one_long_body_goes_on_and_short_ones_pass() {
        run(async {
            let shares = Shares::new(1 << 20);
            let (mut one, mut other, mut third) = (shares.share(), shares.share(), shares.share());
            assert_eq!(one.grow(512 * UNIT, SOON).await, Ok(()));
            assert_eq!(other.grow(300 * UNIT, SOON).await, Ok(()));
            // The budget is exhausted, but one body gets the exemption.
            assert_eq!(one.grow(1024 * UNIT, SOON).await, Ok(()));
            assert_eq!(other.grow(600 * UNIT, SOON).await, Err(GatherError::Crowded));
            assert_eq!(
                third.grow(BEGINNING_LEN, SOON).await,
                Ok(()),
                "a short body fits the prefix pool"
            );
            drop(one);
            assert_eq!(other.grow(600 * UNIT, SOON).await, Ok(()));
            drop((other, third));
            assert!(is_whole(&shares));
        });
    }

    #[test]
    fn who_waits_goes_on_when_any_other_has_ended() {
        run(async {
            let shares = Shares::new(1 << 20);
            let (mut one, mut slow, mut third) = (shares.share(), shares.share(), shares.share());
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
            assert!(is_whole(&shares));
        });
    }
}
