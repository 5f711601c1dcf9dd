//! A shard's contribution to near-cache invalidations. See [`crate::shard::invalidation`].

use ringhold_request::invalidation::Invalidations;
use ringhold_types::time::Now;

use super::{OrderingMode, ShardState};
use crate::shard::invalidation::ChangeMarks;

impl ShardState {
    /// Records poll `number` and adds to `invalidations` the changes since poll `since` and the
    /// slots that are readable here.
    pub(crate) fn collect_invalidations(
        &mut self,
        number: u64,
        now: Now,
        since: u64,
        invalidations: &mut Invalidations,
    ) {
        let (slots, shards_log2) = (self.log.versions.len(), self.log.shards_log2);
        let begin = || Box::new(ChangeMarks::new(slots, shards_log2, number));
        let marks = self.log.marks.get_or_insert_with(begin);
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
