//! What may be done with a slot now, and told of it.

use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::replica::{Needs, Phase, Role};
use super::{Admission, LAG_LEN_MAX, LAG_MAX, Replicas};
use crate::testing::mutants::{Rule, without};

impl Replicas {
    /// Whether a request that may write to `slot` may be executed at `now`, a time read after it was received.
    ///
    /// # Errors
    ///
    /// [`Admission`]: why not, and what to do.
    #[inline]
    pub fn may_write(&self, slot: Slot, now: Instant) -> Result<(), Admission> {
        let replica = self.replica(slot);
        let Role::Primary(phase) = replica.role else {
            let primary = self.view.map.slot(slot).primary;
            return Err(Admission::Elsewhere(primary.filter(|member| *member != self.view.me)));
        };
        let is_full = replica.is_tail_full() || self.tails.own >= self.tails_len_max;
        let is_ready = phase == Phase::Serving && self.has_meta_lease(now);
        if !is_ready || is_full || self.loans.has(slot, now) {
            return Err(Admission::Held);
        }
        let insync_min = usize::from(self.view.map.settings.insync_min);
        if insync_min > 1 && self.view.map.slot(slot).isr.len() < insync_min {
            return Err(Admission::TooFewCopies);
        }
        Ok(())
    }

    /// Whether this member serves `slot` at `now`, as far as it knows: another may have taken over.
    ///
    /// # Errors
    ///
    /// [`Admission`]: why not, and what to do.
    #[inline]
    pub fn may_serve(&self, slot: Slot, now: Instant) -> Result<(), Admission> {
        let Role::Primary(phase) = self.replica(slot).role else {
            let primary = self.view.map.slot(slot).primary;
            return Err(Admission::Elsewhere(primary.filter(|member| *member != self.view.me)));
        };
        if phase != Phase::Serving || !self.has_meta_lease(now) {
            return Err(Admission::Held);
        }
        Ok(())
    }

    /// Whether a request that writes nothing may be evaluated for `slot` at `now`, a time read after it was received.
    /// What it saw may be told once [`Replicas::gate`] has passed.
    ///
    /// # Errors
    ///
    /// [`Admission`]: why not, and what to do.
    #[inline]
    pub fn may_read(&self, slot: Slot, now: Instant) -> Result<(), Admission> {
        self.may_serve(slot, now)?;
        let holds = |member| now < self.view.leases.held_until(member);
        if self.requires(slot).all(holds) || without(Rule::ReadLease) {
            Ok(())
        } else {
            Err(Admission::Held)
        }
    }

    /// Whether a read of a key (its hash as in [`Replicas::append`]) may be answered at once: [`Replicas::may_read`] lets it, and there is nothing that it has to wait for
    /// ([`Replicas::gate`]).
    #[inline]
    #[must_use]
    pub fn may_tell(&self, slot: Slot, now: Instant, key: u64) -> bool {
        let replica = self.replica(slot);
        // What nearly all slots are.
        if let (Role::Primary(Phase::Serving), Needs::One(member)) = (replica.role, replica.needs)
            && replica.commit == replica.tail.last().seq
            && now < self.view.leases.held_until(member)
            && self.has_meta_lease(now)
        {
            return true;
        }
        self.may_read(slot, now).is_ok() && self.gate(slot, &[key]).is_none()
    }

    /// Whether so much of `slot` is not committed, or for so long, that replies have to wait for it even where they need not
    /// in general.
    #[must_use]
    pub fn is_lagging(&self, slot: Slot, now: Instant) -> bool {
        let replica = self.replica(slot);
        let required = self.required(slot);
        let followers = replica.primary.iter().flat_map(|primary| &primary.followers);
        let mut timed = followers
            .filter(|follower| required.contains(&follower.member))
            .filter_map(|follower| follower.timed.map(|_| follower.owes_since));
        replica.tail.len() > LAG_LEN_MAX || timed.any(|at| now.since(at) > LAG_MAX)
    }

    /// Whether a member that has to acknowledge what is written to `slot` has hardly any room left.
    #[must_use]
    pub fn is_short_of_room(&self, slot: Slot) -> bool {
        self.requires(slot).any(|member| self.view.leases.is_short(member))
    }
}
