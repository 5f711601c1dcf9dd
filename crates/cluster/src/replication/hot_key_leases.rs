//! What a primary has read may be lent: for a moment another member answers the same read by itself, and the primary changes
//! nothing in the slot (docs/design/hot-keys.md).
//!
//! A loan is part of the primary's own read leases, and ends before they do. So who takes the slot over from it, and waits until these have run out
//! ([`super::Replicas`], the fence), waits for its loans, too.

use std::collections::BTreeMap;

use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::Replicas;
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::{DRIFT_THOUSANDTHS, HOT_KEY_LEASE_MAX};

/// How long that is for the primary, and for who takes over from it.
pub(super) const LENT_MAX: Duration = lent(HOT_KEY_LEASE_MAX);
/// Who waits for the end of a loan has so long to come again before there are new ones.
const RECALLED: Duration = Duration::from_millis(50);
/// While a command goes through all slots nothing is lent: for so long, since nobody says when it has ended.
const TOUR: Duration = Duration::from_secs(1);

/// How long a loan is for who gives it, whose clock may be the faster one.
const fn lent(loan: Duration) -> Duration {
    loan.saturating_add(loan.saturating_mul(2).checked_div(25).expect("it is not 0"))
}

const _: () = assert!(
    LENT_MAX.as_micros() * 1000 >= HOT_KEY_LEASE_MAX.as_micros() * (1000 + 2 * DRIFT_THOUSANDTHS)
);

/// What a shard has lent.
#[derive(Debug, Default)]
pub(super) struct HotKeyLeases {
    /// The slots of which something is; few at a time.
    of: BTreeMap<Slot, Loan>,
    /// Nothing is lent before.
    suspended_until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Loan {
    until: Instant,
    /// So many writes wait for its end.
    waiting: u32,
    /// While any does, nothing is lent before.
    recalled_until: Instant,
}

impl HotKeyLeases {
    /// Whether something of `slot` is lent.
    #[inline]
    pub(super) fn has(&self, slot: Slot, now: Instant) -> bool {
        !self.of.is_empty()
            && self.of.get(&slot).is_some_and(|loan| now <= loan.until)
            && !without(Rule::Loans)
    }

    /// Notes that `slot` was written to: one less waits for that.
    #[inline]
    pub(super) fn written(&mut self, slot: Slot) {
        if !self.of.is_empty()
            && let Some(loan) = self.of.get_mut(&slot)
        {
            loan.waiting = loan.waiting.saturating_sub(1);
        }
    }

    /// Forgets those that are over.
    pub(super) fn tick(&mut self, now: Instant) {
        self.of.retain(|_, loan| now <= loan.until.max(loan.recalled_until));
    }
}

impl Replicas {
    /// Lends what was read of `slot` at `now`: for how long, by the clock of who asked and from when it did. `None`: it cannot be lent now.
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

    /// Lends nothing more of `slot` until all who wait for the end of its loans have written; `is_new`: the caller did not wait before.
    pub fn recall(&mut self, slot: Slot, now: Instant, is_new: bool) {
        let Some(loan) = self.loans.of.get_mut(&slot) else { return };
        // Who was not counted, or whose place another write took, is counted again.
        loan.waiting += u32::from(is_new || loan.waiting == 0);
        loan.recalled_until = loan.until.max(now).after(RECALLED);
        mark("loan.recalled");
    }

    /// Lends nothing while a command goes through all slots.
    pub fn suspend_loans(&mut self, now: Instant) {
        self.loans.suspended_until = now.after(TOUR);
    }
}
