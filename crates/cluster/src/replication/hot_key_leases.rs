//! Hot-key leases on the primary (docs/design/hot-keys.md).
//!
//! A primary can lease the result of a read to another member for a short time. That member then
//! answers the same read locally, and the primary changes nothing in the slot until the lease ends.
//!
//! A hot-key lease always ends before the primary's own read leases. The fence of a new primary
//! (see [`super::Replicas`]) waits for those, so it also covers the hot-key leases.

use std::collections::BTreeMap;

use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::Replicas;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::{DRIFT_THOUSANDTHS, HOT_KEY_LEASE_MAX};

/// Maximum duration of a hot-key lease as measured by the primary or its successor.
pub(super) const LENT_MAX: Duration = lent(HOT_KEY_LEASE_MAX);
/// How long after a recalled lease ends the waiting writes have to retry before new leases are
/// granted.
const RECALLED: Duration = Duration::from_millis(50);
/// How long a slot walk suspends new leases. The duration is fixed because the end of a walk is not
/// reported.
const TOUR: Duration = Duration::from_secs(1);

/// Returns the duration of a lease on the grantor's clock, which may run faster than the holder's.
const fn lent(loan: Duration) -> Duration {
    loan.saturating_add(loan.saturating_mul(2).checked_div(25).expect("the divisor is not zero"))
}

const _: () = assert!(
    LENT_MAX.as_micros() * 1000 >= HOT_KEY_LEASE_MAX.as_micros() * (1000 + 2 * DRIFT_THOUSANDTHS)
);

/// The hot-key leases that a shard has granted.
#[derive(Debug, Default)]
pub(super) struct HotKeyLeases {
    /// The slots with a lease. There are few at any time.
    of: BTreeMap<Slot, Loan>,
    /// No lease is granted before this time.
    suspended_until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Loan {
    until: Instant,
    /// Number of writes that are waiting for the lease to end.
    waiting: u32,
    /// While writes are waiting, the lease is not renewed before this time.
    recalled_until: Instant,
}

impl HotKeyLeases {
    /// Returns whether `slot` has an active lease.
    #[inline]
    pub(super) fn has(&self, slot: Slot, now: Instant) -> bool {
        !self.of.is_empty()
            && self.of.get(&slot).is_some_and(|loan| now <= loan.until)
            && !without(Rule::Loans)
    }

    /// Records a write to `slot`, which reduces the number of waiting writes by one.
    #[inline]
    pub(super) fn written(&mut self, slot: Slot) {
        if !self.of.is_empty()
            && let Some(loan) = self.of.get_mut(&slot)
        {
            loan.waiting = loan.waiting.saturating_sub(1);
        }
    }

    /// Removes expired leases.
    pub(super) fn tick(&mut self, now: Instant) {
        self.of.retain(|_, loan| now <= loan.until.max(loan.recalled_until));
    }
}

impl Replicas {
    /// Grants a lease on the result of a read of `slot` at `now`. Returns its duration, which the
    /// requester counts on its own clock from when it sent the request, or `None` if no lease can
    /// be granted now.
    pub fn lend(&mut self, slot: Slot, now: Instant) -> Option<Duration> {
        let loan_ms = self.view.map.balancing.tuning.loan_ms;
        let length = Duration::from_millis(loan_ms.into()).min(HOT_KEY_LEASE_MAX);
        let until = now.after(lent(length));
        self.may_read(slot, until).ok()?;
        if now < self.loans.suspended_until {
            return None;
        }
        let loan = self.loans.of.entry(slot).or_default();
        if loan.waiting > 0 && now < loan.recalled_until {
            return None;
        }
        loan.until = loan.until.max(until);
        mark("loan.given");
        Some(length)
    }

    /// Stops granting leases on `slot` until all waiting writes have run. `is_new` is true if the
    /// caller's write was not already waiting.
    pub fn recall(&mut self, slot: Slot, now: Instant, is_new: bool) {
        let Some(loan) = self.loans.of.get_mut(&slot) else { return };
        // A retried write counts again if the count is zero: it was never counted, or another write
        // decremented the count in its place.
        loan.waiting += u32::from(is_new || loan.waiting == 0);
        loan.recalled_until = loan.until.max(now).after(RECALLED);
        mark("loan.recalled");
    }

    /// Suspends new leases while a command walks all slots.
    pub fn suspend_loans(&mut self, now: Instant) {
        self.loans.suspended_until = now.after(TOUR);
    }
}
