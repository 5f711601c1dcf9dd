//! The interface between replication and the storage of a shard.

use ringhold_types::id::{Epoch, Generation};
use ringhold_types::slot::Slot;

use super::effect_buffer::EffectBytes;
use super::message::{ScanRange, Stamp};

/// The storage that holds the slots' data.
pub trait SlotStore {
    /// Applies an operation's effect atomically.
    ///
    /// # Errors
    ///
    /// [`ApplyError`] if memory is insufficient or the effect is malformed. Nothing was applied.
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), ApplyError>;

    /// Like [`SlotStore::apply`], during a transfer. The effect may edit an entry that the scan has
    /// not sent yet. Entries from the cursor `compared` on must stay as they are.
    ///
    /// # Errors
    ///
    /// The same as [`SlotStore::apply`].
    fn apply_part(&mut self, slot: Slot, effect: &[u8], _compared: u64) -> Result<(), ApplyError> {
        self.apply(slot, effect)
    }

    /// Returns whether the store has loaded all of this generation of `slot` from a snapshot.
    fn is_loaded(&self, _slot: Slot, _generation: Generation) -> bool {
        false
    }

    /// Removes all data of a slot.
    fn clear(&mut self, slot: Slot);

    /// Removes all data of a slot that [`SlotStore::scan_records`] emits, and keeps its entries.
    fn clear_records(&mut self, _slot: Slot) {}

    /// Removes the entries in `range`, which [`SlotStore::digest`] has covered.
    fn remove_range(&mut self, slot: Slot, range: ScanRange);

    /// Hashes the entries in `range`, but stops once they total `len_max` bytes.
    fn digest(&self, slot: Slot, range: ScanRange, len_max: usize) -> Digest;

    /// Keeps the primary of `epoch` from repeating the versions of writes that have been lost.
    fn skip_versions(&mut self, _slot: Slot, _epoch: Epoch) {}

    /// Sets the role in which the store holds a slot's data.
    fn set_role(&mut self, slot: Slot, role: StoreRole);

    /// Emits a bounded number of the first entries in `range`, as effects that recreate them.
    /// Returns the start of the next step, or `None` at the end. Every entry that exists for the
    /// whole scan is emitted.
    fn scan(
        &mut self,
        slot: Slot,
        range: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64>;

    /// Emits all of a slot's data other than its entries, such as completion records.
    fn scan_records(&self, _slot: Slot, _emit: &mut dyn FnMut(EffectBytes)) {}

    /// Returns the slot's clock and highest version.
    fn stamp(&self, slot: Slot) -> Stamp;

    /// Advances the slot's clock and highest version to at least `stamp`.
    fn observe(&mut self, slot: Slot, stamp: Stamp);
}

/// The role in which a store holds a slot's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreRole {
    /// This node serves the slot, and expires and evicts its entries.
    Primary,
    /// Only the primary's operations change the slot.
    Backup,
    /// This node holds no replica of the slot.
    Nothing,
}

/// The reason why a store did not apply an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// There is not enough memory.
    OutOfMemory,
    /// The bytes are not a valid effect.
    Malformed,
}

/// The result of [`SlotStore::digest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The cursor before which the entries were hashed.
    pub end: u64,
    /// A hash of those entries.
    pub hash: u64,
    /// The bytes of those entries.
    pub len: usize,
}
