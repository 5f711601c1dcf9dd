//! Tells whether a slot has changed since an earlier moment, without a clock.
//!
//! A node divides its time into *eras*, and each slot records the era of its last change. A thread
//! reads the era while it holds the shard's lock. So if that is below an era which has begun, every
//! later reader has found the slot as it is now. A timestamp could not prove this, because a thread
//! may be preempted between the clock and the lock.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use ringhold_types::slot::Slot;

use super::{ShardLog, ShardState};

/// The current era of a node. It is 0 until someone needs one.
#[derive(Debug, Default)]
pub struct Era(AtomicU64);

impl Era {
    /// Begins the next era, and returns its number.
    pub fn advance(&self) -> u64 {
        self.0.fetch_add(1, SeqCst) + 1
    }
}

/// The eras in which the slots of a shard last changed.
#[derive(Debug)]
pub(super) struct ChangeEras {
    current: Arc<Era>,
    of_slots: Box<[u64]>,
}

impl ChangeEras {
    pub(super) fn new(slot_count: usize) -> Self {
        Self { current: Arc::default(), of_slots: vec![0; slot_count].into() }
    }
}

impl ShardLog {
    #[inline]
    pub(super) fn note_era(&mut self, slot: Slot) {
        let era = self.eras.current.0.load(SeqCst);
        if era > 0 {
            self.eras.of_slots[slot.index() >> self.shards_log2] = era;
        }
    }
}

impl ShardState {
    /// Makes the shard follow the eras of its node.
    pub fn follow_era(&mut self, era: &Arc<Era>) {
        self.log.eras.current = Arc::clone(era);
    }

    /// Returns whether an entry or an intent of `slot` may have changed since `era` began.
    #[must_use]
    pub fn has_changed_since(&self, slot: Slot, era: u64) -> bool {
        self.log.eras.of_slots[slot.index() >> self.log.shards_log2] >= era
    }
}
