//! A shard's contribution to near-cache invalidations. See [`crate::shard::invalidation`].

use ringhold_types::time::Now;

use super::{Order, ShardState};
use crate::shard::invalidation::{Invalidations, Marks};

impl ShardState {
    /// Records poll `number` and adds to `news` the changes since poll `since` and the slots that
    /// are readable here.
    pub(crate) fn tell_changes(
        &mut self,
        (since, number): (u64, u64),
        now: Now,
        news: &mut Invalidations,
    ) {
        let (slots, shards_log2) = (self.log.versions.len(), self.log.shards_log2);
        let begin = || Box::new(Marks::new(slots, shards_log2, number));
        let marks = self.log.marks.get_or_insert_with(begin);
        marks.ask(number, now.instant);
        if marks.is_gap(since) {
            news.is_gap = true;
            // Only local slots are needed: any other slot is marked as changed when this member
            // starts to serve it.
            let ours = self.slots().filter(|&slot| self.is_ours(slot));
            news.changed.extend(ours.map(|slot| (slot, u8::MAX)));
        } else if let Some(marks) = &self.log.marks {
            let changed = self.slots().map(|slot| (slot, marks.changed(slot, since)));
            news.changed.extend(changed.filter(|(_, parts)| *parts != 0));
        }
        match &self.log.order {
            Order::Alone => self.slots().for_each(|slot| news.served.insert(slot)),
            // Report only the slots that no other member can be serving.
            Order::Copied(copied) => {
                copied.readable(now.instant).for_each(|slot| news.served.insert(slot));
            }
            Order::Applied(_) => {}
        }
    }
}
