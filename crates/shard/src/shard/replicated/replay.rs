//! Applies the records of a [write log](crate::write_log) to a slot that is being loaded, as a
//! replica applies those of a transfer.

use std::slice;

use ringhold_cluster::replication::ApplyError;
use ringhold_cluster::replication::message::ScanRange;
use ringhold_store::shard::Probe;
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::slot_store::Holding;
use super::{Clocks, ReplicaStore};
use crate::shard::ShardState;
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{Base, Effect};

/// No change needs more free memory than the limit divided by this.
const NEED_DIVISOR: u64 = 16;

/// A change from the log, and how it is applied.
#[derive(Clone, Copy, Debug)]
pub struct Replayed<'a> {
    pub slot: Slot,
    pub change: Effect<'a>,
    /// The length of its record, in bytes.
    pub len: usize,
    /// Milliseconds by which this node's clock is ahead of the one that the deadlines refer to.
    pub shift_ms: i64,
}

impl ShardState {
    /// Applies one change.
    ///
    /// # Errors
    ///
    /// [`ApplyError::OutOfMemory`] if it does not fit, and [`ApplyError::Malformed`] if it edits
    /// another version of its entry. Nothing has changed.
    #[inline]
    pub fn replay(
        &mut self,
        Replayed { slot, mut change, len, shift_ms }: Replayed<'_>,
        content_types: &ContentTypes,
        now: Now,
    ) -> Result<(), ApplyError> {
        let fields;
        if shift_ms != 0 {
            let shift = |time: UnixTime| UnixTime(time.0.saturating_add_signed(shift_ms).max(1));
            if let Some(Deadlines { hard, soft, .. }) = deadlines_of(&mut change) {
                *hard = hard.map(shift);
                *soft = soft.map(shift);
            }
            if let Effect::Collection(effect) = &mut change
                && effect.delta.has_deadline()
            {
                fields = effect.delta.with_deadlines(shift);
                effect.delta = fields.delta();
            }
        }
        self.log.now = now;
        self.with_version(Version::default(), |Self { store: shard, log, .. }| {
            let clocks = &mut Clocks::new(0, 0);
            let (needed_len, probe) = (&mut 0, &Probe::NONE);
            let mut store = ReplicaStore { shard, log, clocks, content_types, needed_len, probe };
            // The estimate for a large value is generous, and this node has held that value before.
            let need = store.memory_needed(slot, slice::from_ref(&change), len);
            let need = need.min(store.shard.budget().limit() / NEED_DIVISOR);
            if need > 0 && !store.shard.can_fit_replicated(slot, need) {
                store.shard.budget().stretch(need);
                if !store.shard.can_fit_replicated(slot, need) {
                    return Err(ApplyError::OutOfMemory);
                }
            }
            store.shard.set_overdraft(true);
            let holding = Holding::Part { compared: ScanRange::ALL.end };
            let applied = store.change(slot, now.unix(), &change, holding);
            store.shard.set_overdraft(false);
            applied
        })
    }
}

impl Effect<'_> {
    /// Returns the deadlines that the change gives its entry, unless it keeps them.
    #[must_use]
    pub fn deadlines(mut self) -> Option<Deadlines> {
        deadlines_of(&mut self).copied()
    }
}

fn deadlines_of<'c>(change: &'c mut Effect<'_>) -> Option<&'c mut Deadlines> {
    if let Effect::Put { deadlines, .. } | Effect::Touch { deadlines, .. } = change {
        return Some(deadlines);
    }
    let Effect::Collection(effect) = change else { return None };
    let Base::Empty(deadlines) = &mut effect.base else { return None };
    Some(deadlines)
}
