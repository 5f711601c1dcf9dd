//! A toy store in which each slot holds a few counters.

use std::collections::BTreeMap;

use ringhold_types::slot::Slot;

use super::super::{ApplyError, Digest, SlotStore, StoreRole};
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{ScanRange, Stamp};

/// Number of counters per slot.
pub(super) const KEYS: u64 = 3;

/// Counters by slot and key.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) values: BTreeMap<(Slot, u64), u64>,
    role: BTreeMap<Slot, StoreRole>,
}

pub(super) fn effect(key: u64, value: u64) -> EffectBytes {
    [key.to_le_bytes(), value.to_le_bytes()].concat().into()
}

impl SlotStore for Counters {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), ApplyError> {
        let (key, value) = effect.split_first_chunk::<8>().ok_or(ApplyError::Malformed)?;
        let value = value.first_chunk().ok_or(ApplyError::Malformed)?;
        self.values.insert((slot, u64::from_le_bytes(*key)), u64::from_le_bytes(*value));
        Ok(())
    }

    fn clear(&mut self, slot: Slot) {
        self.values.retain(|(of, _), _| *of != slot);
    }

    fn set_role(&mut self, slot: Slot, role: StoreRole) {
        self.role.insert(slot, role);
    }

    fn remove_range(&mut self, slot: Slot, range: ScanRange) {
        self.values.retain(|(of, key), _| *of != slot || !(range.start..range.end).contains(key));
    }

    /// Covers one counter.
    fn digest(&self, slot: Slot, range: ScanRange, _len_max: usize) -> Digest {
        let end = if range.start + 1 < KEYS { range.start + 1 } else { range.end };
        let hash = self.values.get(&(slot, range.start)).map_or(0, |value| value + 1);
        Digest { end, hash, len: size_of::<u64>() }
    }

    fn scan(
        &mut self,
        slot: Slot,
        range: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        let key = range.start;
        if let Some(&value) = self.values.get(&(slot, key)) {
            emit(effect(key, value));
        }
        (key + 1 < KEYS.min(range.end)).then_some(key + 1)
    }

    fn stamp(&self, _slot: Slot) -> Stamp {
        Stamp::default()
    }

    fn observe(&mut self, _slot: Slot, _stamp: Stamp) {}
}
