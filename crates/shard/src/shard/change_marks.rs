//! A shard's contribution to near-cache invalidations. See [`crate::shard::invalidation`].

use ringhold_request::invalidation::Invalidations;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::{OrderingMode, ShardState};
use crate::shard::invalidation::{ChangeMarks, HomeChanges, HomePoll};

impl ShardState {
    /// Returns the marks, and starts to track changes if necessary.
    fn change_marks(&mut self) -> &mut ChangeMarks {
        let (slots, shards_log2) = (self.log.versions.len(), self.log.shards_log2);
        self.log.marks.get_or_insert_with(|| Box::new(ChangeMarks::new(slots, shards_log2)))
    }

    /// Returns the latest changes of `home`, which must be readable here.
    pub fn poll_home(&mut self, home: Slot, poll: HomePoll, now: Now) -> HomeChanges {
        self.change_marks().poll_home(home, poll, now.instant)
    }

    /// Marks the changes of a home in this shard's slots, for which `is_own` holds.
    pub(crate) fn mark_home(&mut self, changes: &HomeChanges, is_own: impl Fn(Slot) -> bool) {
        let Some(marks) = &mut self.log.marks else { return };
        let Some(changed) = &changes.changed else { return marks.mark_all_for_clients() };
        for change in changed.iter().filter(|it| is_own(it.slot)) {
            marks.mark_part(change.slot, change.part.into());
        }
    }

    /// Records poll `number` and adds to `invalidations` the changes since poll `since` and the
    /// slots that are readable here.
    pub(crate) fn collect_invalidations(
        &mut self,
        number: u64,
        now: Now,
        since: u64,
        invalidations: &mut Invalidations,
    ) {
        let marks = self.change_marks();
        marks.record_poll(number, now.instant);
        if marks.is_gap(since) {
            invalidations.is_gap = true;
            // Only local slots are needed: any other slot is marked as changed when this member
            // starts to serve it.
            let ours = self.slots().filter(|&slot| self.is_primary(slot));
            invalidations.changed.extend(ours.map(|slot| (slot, u8::MAX)));
        } else if let Some(marks) = &self.log.marks {
            let changed = self.slots().map(|slot| (slot, marks.changed(slot, since)));
            invalidations.changed.extend(changed.filter(|(_, parts)| *parts != 0));
        }
        match &self.log.mode {
            OrderingMode::Standalone => {
                self.slots().for_each(|slot| invalidations.served.insert(slot));
            }
            // Report only the slots that no other member can be serving.
            OrderingMode::Replicated(replication) => {
                replication
                    .readable(now.instant)
                    .for_each(|slot| invalidations.served.insert(slot));
            }
            OrderingMode::Applying(_) => {}
        }
    }
}
