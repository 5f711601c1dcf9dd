//! A short-lived map for the slots of one request or pipeline.

use hashbrown::HashTable;
use ringhold_types::slot::Slot;

/// The capacity of the first allocation, which suffices for most requests.
const CAPACITY_MIN: usize = 28;
/// A larger table is freed when it is cleared.
const CAPACITY_KEPT: usize = 4 * CAPACITY_MIN;

#[derive(Debug, Default)]
pub(super) struct SlotMap<T>(HashTable<(Slot, T)>);

/// The table takes its tag from the highest bits, and its position from the lowest.
#[inline]
fn hash_of(slot: Slot) -> u64 {
    u64::from(slot.number()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<T> SlotMap<T> {
    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<&T> {
        self.0.find(hash_of(slot), |it| it.0 == slot).map(|it| &it.1)
    }

    #[inline]
    pub(super) fn get_or_insert_with(&mut self, slot: Slot, new: impl FnOnce() -> T) -> &mut T {
        if self.0.capacity() == 0 {
            self.0 = HashTable::with_capacity(CAPACITY_MIN);
        }
        let entry = self.0.entry(hash_of(slot), |it| it.0 == slot, |it| hash_of(it.0));
        &mut entry.or_insert_with(|| (slot, new())).into_mut().1
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&mut T) -> bool) {
        self.0.retain(|it| keeps(&mut it.1));
    }

    pub(super) fn clear(&mut self) {
        match self.0.capacity() {
            0..=CAPACITY_KEPT => self.0.clear(),
            _ => self.0 = HashTable::new(),
        }
    }
}
