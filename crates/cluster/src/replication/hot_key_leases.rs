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
pub(super) const GRANTED_MAX: Duration = with_drift_margin(HOT_KEY_LEASE_MAX);
/// How long a slot gets no lease after a write. Only a write that follows such a pause can wait.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// How long a slot walk suspends new leases. The duration is fixed because the end of a walk is not
/// reported.
const SLOT_WALK_SUSPENSION: Duration = Duration::from_secs(1);

/// Returns the duration of a lease on the grantor's clock, which may run faster than the holder's.
const fn with_drift_margin(lease: Duration) -> Duration {
    lease.saturating_add(lease.saturating_mul(2).checked_div(25).expect("the divisor is not zero"))
}

const _: () = assert!(
    GRANTED_MAX.as_micros() * 1000
        >= HOT_KEY_LEASE_MAX.as_micros() * (1000 + 2 * DRIFT_THOUSANDTHS)
);

/// The hot-key leases that a shard has granted.
#[derive(Debug, Default)]
pub(super) struct HotKeyLeases {
    /// The slots for which a lease has lately been requested. There are few at any time.
    by_slot: BTreeMap<Slot, Lease>,
    /// No lease is granted before this time.
    suspended_until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    until: Instant,
    requested_at: Instant,
    /// Whether the slot has been written since the last tick.
    is_written: bool,
    /// The lease is not renewed before this time.
    withheld_until: Instant,
}

impl HotKeyLeases {
    /// Returns whether `slot` has an active lease.
    #[inline]
    pub(super) fn is_leased(&self, slot: Slot, now: Instant) -> bool {
        !self.by_slot.is_empty()
            && self.by_slot.get(&slot).is_some_and(|lease| now <= lease.until)
            && !without(Rule::HotKeyLeases)
    }

    /// Records a write to `slot`.
    #[inline]
    pub(super) fn note_write(&mut self, slot: Slot) {
        if !self.by_slot.is_empty()
            && let Some(lease) = self.by_slot.get_mut(&slot)
        {
            lease.is_written = true;
        }
    }

    /// Starts the quiet time of written slots, and drops the slots without a recent lease request.
    pub(super) fn tick(&mut self, now: Instant) {
        self.by_slot.retain(|_, lease| {
            if std::mem::take(&mut lease.is_written) {
                lease.withheld_until = now.after(QUIET_TIME);
            }
            now.since(lease.requested_at) <= 2 * QUIET_TIME
        });
    }
}

impl Replicas {
    /// Grants a lease on the result of a read of `slot` at `now`. Returns its duration, which the
    /// requester counts on its own clock from when it sent the request, or `None` if no lease can
    /// be granted now.
    pub fn grant_hot_key_lease(&mut self, slot: Slot, now: Instant) -> Option<Duration> {
        let lease_ms = self.view.map.balancing.tuning.hot_key_lease_ms;
        let length = Duration::from_millis(lease_ms.into()).min(HOT_KEY_LEASE_MAX);
        let until = now.after(with_drift_margin(length));
        self.may_read(slot, until).ok()?;
        if now < self.hot_key_leases.suspended_until {
            return None;
        }
        let lease = self.hot_key_leases.by_slot.entry(slot).or_default();
        lease.requested_at = now;
        if lease.is_written || now < lease.withheld_until {
            return None;
        }
        lease.until = lease.until.max(until);
        mark("hot-key-lease.granted");
        Some(length)
    }

    /// Stops granting leases on `slot`, because a write or a change of its replicas waits.
    pub fn recall_hot_key_leases(&mut self, slot: Slot, now: Instant) {
        let Some(lease) = self.hot_key_leases.by_slot.get_mut(&slot) else { return };
        lease.withheld_until = now.after(QUIET_TIME);
        mark("hot-key-lease.recalled");
    }

    /// Suspends new leases while a command walks all slots.
    pub fn suspend_hot_key_leases(&mut self, now: Instant) {
        self.hot_key_leases.suspended_until = now.after(SLOT_WALK_SUSPENSION);
    }
}
