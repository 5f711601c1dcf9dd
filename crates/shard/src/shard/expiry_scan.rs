//! Removes expired entries promptly while clients want to hear of them.
//!
//! The store reclaims a segment only once a third of it has expired, so a single entry can stay
//! indefinitely. That would delay its `expired` event and its invalidation just as long.

use ringhold_store::entry::Log as _;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::{Key, ShardState};

/// Entries that one tick examines, and the bytes of entries per call to the store.
const ENTRIES_MAX: usize = 256;
const STEP_LEN: usize = 4096;

/// The namespace, slot and hash fragment at which a scan continues.
pub(super) type Cursor = (NamespaceId, Slot, u32);

impl ShardState {
    pub(super) fn scan_for_expired(&mut self, now: Now) {
        if !self.log.observer.active_broker().is_some_and(|broker| broker.wants_expiry()) {
            return;
        }
        let mut from = self.log.observer.expiry_cursor.take();
        let (mut namespaces, mut left) = (Vec::from_iter(self.store.namespaces()), ENTRIES_MAX);
        namespaces.retain(|it| self.store.entry_count(*it) > 0);
        namespaces.sort_unstable();
        for namespace in namespaces {
            let used =
                self.slots().zip(self.store.slot_lens(namespace)).filter(|(_, len)| *len > 0);
            for (slot, _) in Vec::from_iter(used) {
                let place = (namespace, slot);
                if from.is_some_and(|it| place < (it.0, it.1)) || !self.log.may_remove(slot) {
                    continue;
                }
                let mut next =
                    Some(from.take().filter(|it| place == (it.0, it.1)).map_or(0, |it| it.2));
                while let Some(fragment) = next {
                    if left == 0 {
                        self.log.observer.expiry_cursor = Some((namespace, slot, fragment));
                        return;
                    }
                    next = self.scan_step((namespace, slot, fragment), &mut left, now);
                }
            }
        }
    }

    /// Returns the next fragment of the slot, and subtracts the examined entries from `left`.
    fn scan_step(
        &mut self,
        (namespace, slot, fragment): Cursor,
        left: &mut usize,
        now: Now,
    ) -> Option<u32> {
        let (clock, mut expired) = (self.clock(slot, now), Vec::new());
        // Nothing has expired at time 0, so the scan hides no entry.
        let next = self.store.scan(namespace, slot, fragment, STEP_LEN, UnixTime(0), |entry| {
            *left = left.saturating_sub(1);
            expired.extend(entry.deadlines().is_expired(clock).then(|| entry.key().to_vec()));
        });
        for bytes in &expired {
            if self.log.may_remove(slot) && !self.log.is_held(namespace, slot, bytes) {
                let at = KeyHash { slot, hash: self.log.seed.hash(bytes) };
                self.remove_if_expired(Key { namespace, bytes, at }, now);
            }
        }
        next
    }
}
