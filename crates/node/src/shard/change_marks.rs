//! What a shard tells clients that keep values: see [`crate::shard::invalidation`].

use ringhold_types::time::Now;

use super::{Order, ShardState};
use crate::shard::invalidation::{Invalidations, Marks};

impl ShardState {
    /// Tells what was changed since the question `since`, and which slots can be read here; notes the present question, `number`.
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
            // What others serve counts as changed when this member begins to.
            let ours = self.slots().filter(|&slot| self.is_ours(slot));
            news.changed.extend(ours.map(|slot| (slot, u8::MAX)));
        } else if let Some(marks) = &self.log.marks {
            let changed = self.slots().map(|slot| (slot, marks.changed(slot, since)));
            news.changed.extend(changed.filter(|(_, parts)| *parts != 0));
        }
        match &self.log.order {
            Order::Alone => self.slots().for_each(|slot| news.served.insert(slot)),
            // Those of which it is sure that nobody else serves them.
            Order::Copied(copied) => {
                copied.readable(now.instant).for_each(|slot| news.served.insert(slot));
            }
            Order::Applied(_) => {}
        }
    }
}
