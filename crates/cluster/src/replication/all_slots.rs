//! Admits a read of all slots, such as a count of the keys, without visiting each of them.

use ringhold_types::id::Seq;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::{Replicas, Role};

impl Replicas {
    /// Returns the number of primary slots if this member serves them all, and appends their
    /// commit points. The caller checks the read leases.
    pub fn count_served(
        &self,
        now: Instant,
        commit_points: &mut Vec<(Slot, Seq)>,
    ) -> Option<usize> {
        // A primary without pending work is serving, and has committed its log.
        let mut idxs = Vec::new();
        self.scheduler.busy().list(&mut idxs);
        for slot in idxs.into_iter().map(|idx| self.slot_at(idx)) {
            if let Role::Primary(_) = self.role(slot) {
                self.may_serve(slot, now).ok()?;
                commit_points.extend(self.commit_point(slot, &[0]).map(|seq| (slot, seq)));
            }
        }
        self.has_meta_lease(now).then_some(self.primary_count)
    }

    /// Asserts what [`Self::count_served`] relies on.
    pub(super) fn check_idle_primaries(&self) {
        let mut idxs = Vec::new();
        self.scheduler.busy().list(&mut idxs);
        for (idx, replica) in self.slots.iter().enumerate().filter(|it| it.1.primary.is_some()) {
            let is_idle = replica.role == Role::Primary(super::Phase::Serving)
                && replica.commit == replica.log.last().seq;
            assert!(
                is_idle || idxs.binary_search(&idx).is_ok(),
                "a primary with work is scheduled"
            );
        }
        assert_eq!(self.role_counts().0, self.primary_count as u64, "the primaries are counted");
    }
}
