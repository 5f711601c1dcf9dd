//! The members that a primary waits for.

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::replica::RequiredSet;
use super::{Replicas, Required};
use crate::testing::mutants::{Rule, without};

impl Replicas {
    /// Returns the members whose acknowledgments and read leases the primary of `slot` needs: the
    /// other in-sync members in the newest map, plus the transfer targets that are joining them.
    pub(crate) fn required_members(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let needs = self.replica(slot).required_set;
        let one = if let RequiredSet::One(member) = needs { Some(member) } else { None };
        let by_map = (needs == RequiredSet::ByMap).then(|| self.required_by_map(slot));
        one.into_iter().chain(by_map.into_iter().flatten())
    }

    /// Returns whether the primary of `slot` needs the acknowledgment of any member.
    #[inline]
    #[must_use]
    pub fn has_required(&self, slot: Slot) -> bool {
        self.replica(slot).required_set != RequiredSet::Empty
    }

    /// Returns whether the primary of `slot` requires only `member`, and will until the next view.
    #[inline]
    #[must_use]
    pub fn is_sole_backup(&self, slot: Slot, member: Member) -> bool {
        let replica = self.replica(slot);
        replica.required_set == RequiredSet::One(member)
            && replica.primary.as_ref().is_some_and(|primary| !primary.is_changing)
    }

    /// Collects [`Replicas::required_members`] into a list, for callers that modify the slot while
    /// they iterate.
    #[must_use]
    pub(crate) fn required(&self, slot: Slot) -> Required {
        let mut required = Required::new();
        match self.replica(slot).required_set {
            RequiredSet::Empty => {}
            RequiredSet::One(member) => required.push(member),
            RequiredSet::ByMap => required.extend(self.required_by_map(slot)),
        }
        required
    }

    pub(super) fn required_by_map(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let isr = &self.view.map.slot(slot).isr;
        let in_sync = isr.iter().copied().filter(|member| *member != self.view.me);
        let pending = self.replica(slot).primary.iter().flat_map(|primary| &primary.pending_add);
        let is_added = |member: &Member| !isr.contains(member) && !without(Rule::PendingAdditions);
        in_sync.chain(pending.copied().filter(is_added))
    }

    /// Stops waiting for the transfer targets that have stalled before they had every committed
    /// operation. No proposal names them yet, so no map would remove them.
    pub(super) fn release_stalled_targets(&mut self, now: Instant, slot: Slot) {
        let replica = self.replica_mut(slot);
        let Some(primary) = replica.primary.as_deref_mut() else { return };
        let count = primary.pending_add.len();
        for follower in primary.followers.iter().filter(|it| it.has_stalled(replica.commit, now)) {
            if primary.pending_add.contains(&follower.member) {
                primary.pending_add.retain(|it| *it != follower.member);
                primary.gave_up.retain(|it| *it != follower.member);
            }
        }
        if primary.pending_add.len() < count {
            self.cache_required(slot);
        }
    }

    /// Updates the cached required set of `slot` after a change to the map or to the proposed
    /// additions.
    pub(super) fn cache_required(&mut self, slot: Slot) {
        let mut required = self.required_by_map(slot);
        let needs = match (required.next(), required.next()) {
            (None, _) => RequiredSet::Empty,
            (Some(one), None) => RequiredSet::One(one),
            (Some(_), Some(_)) => RequiredSet::ByMap,
        };
        drop(required);
        let has_transfer_targets = !self.view.map.slot(slot).transfer_targets.is_empty();
        let replica = self.replica_mut(slot);
        if let Some(primary) = &mut replica.primary {
            replica.required_set = needs;
            primary.is_changing = has_transfer_targets || primary.has_change();
        }
    }
}
