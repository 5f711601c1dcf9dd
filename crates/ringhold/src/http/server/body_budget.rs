//! The memory that all bodies of requests have together while they are gathered.
//!
//! A body takes its share as its bytes come, so that nobody holds any by announcing much and sending nothing. A part of the
//! memory is for the beginnings of bodies alone: short ones pass while long ones wait. Of those who find no more one goes on
//! to its end, whatever others hold: half of two long bodies would stand in each other's way for good.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use super::read_body::GatherError;

/// The unit of a share, in bytes.
const UNIT: usize = 1024;
/// The beginning of a body, in bytes.
const BEGINNING_LEN: usize = 64 * UNIT;

/// What there is for all.
#[derive(Debug)]
pub(crate) struct Shares {
    /// For beginnings.
    beginnings: Semaphore,
    /// For what follows on them.
    rest: Semaphore,
    /// For the one that goes on without more.
    exemption: Semaphore,
}

/// Units of a body, of those that there are.
#[derive(Debug)]
struct Part<'s> {
    of: &'s Semaphore,
    taken: usize,
}

/// What one body has.
#[derive(Debug)]
pub(crate) struct Share<'s> {
    beginning: Part<'s>,
    rest: Part<'s>,
    exemptions: &'s Semaphore,
    exemption: Option<SemaphorePermit<'s>>,
}

/// What a body was given that had too little.
enum Given<'s> {
    Units(SemaphorePermit<'s>),
    Exemption(SemaphorePermit<'s>),
}

impl Shares {
    /// `len` bytes, a quarter of them for beginnings.
    pub(crate) fn new(len: usize) -> Self {
        let units = len / UNIT;
        Self {
            beginnings: Semaphore::new(units / 4),
            rest: Semaphore::new(units - units / 4),
            exemption: Semaphore::new(1),
        }
    }

    /// The share of a body of which nothing has come.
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
    /// Makes it the share of a body of which `len` bytes have come; waits for that if need be.
    ///
    /// # Errors
    ///
    /// [`GatherError::Crowded`]: others have held too much for as long as `patience`.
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

/// Waits for so many units, or for the exemption from having them.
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
        runtime.expect("it starts").block_on(test);
    }

    /// Whether everything was given back.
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
            // There is no more, and one of them needs none.
            assert_eq!(one.grow(1024 * UNIT, SOON).await, Ok(()));
            assert_eq!(other.grow(600 * UNIT, SOON).await, Err(GatherError::Crowded));
            assert_eq!(third.grow(BEGINNING_LEN, SOON).await, Ok(()), "it is short");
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
            assert_eq!(slow.grow(800 * UNIT, SOON).await, Ok(()), "it is exempt");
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
