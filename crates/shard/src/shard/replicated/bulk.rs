//! The memory that a backup frees before it applies a long operation with many elements.
//!
//! An upper bound on the needs of such an operation is several times too high, and ignores what the
//! operation removes. Freeing that much would empty the cache, or make the backup give up the slot
//! although a queue has only moved from one key to another. The backup instead overdraws its
//! budget, and afterwards evicts for the actual growth, which has fitted on the primary.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_store::shard::Shard;
use ringhold_types::slot::Slot;

use crate::shard::effect::{self, Effect};

/// An operation is long from the memory limit divided by this on. The upper bound of a shorter one
/// is about as much as the reserve for backups holds.
const LONG_DIVISOR: u64 = 1024;

/// Returns the bytes to free for a long operation on `slot`: those of the strings that it leaves,
/// less those that it replaces or removes. Returns `None` if it is short or only writes one string,
/// so that an upper bound applies.
#[inline]
pub(super) fn bulk_bytes_needed(shard: &Shard, slot: Slot, effect: &[u8]) -> Option<u64> {
    let long_len = shard.limit() / LONG_DIVISOR;
    if effect.len() as u64 <= long_len {
        return None;
    }
    Some(net_growth(shard, slot, effect)?.max(long_len))
}

#[cold]
fn net_growth(shard: &Shard, slot: Slot, effect: &[u8]) -> Option<u64> {
    let (mut new_lens, mut cleared) = (BTreeMap::new(), BTreeSet::new());
    let (mut added, mut is_one_string) = (0, false);
    let changes = effect::changes(effect)
        .filter(|it| !matches!(it, Effect::Record { .. } | Effect::ClientEntry { .. }));
    for (number, change) in changes.enumerate() {
        is_one_string = false;
        if let Effect::Put { namespace, key, value, .. } = change {
            new_lens.insert((namespace, key), value.len());
            is_one_string = number == 0;
        } else if let Effect::Delete { namespace, key } | Effect::Remove { namespace, key } = change
        {
            new_lens.insert((namespace, key), 0);
        } else if let Effect::Clear { namespace } = change {
            cleared.insert(namespace);
        } else if let Effect::Patch(patch) = change {
            added += patch.growth as u64;
            is_one_string = number == 0 && added > 0;
        }
    }
    let mut removed: u64 = cleared.iter().map(|&it| shard.slot_bytes(it, slot)).sum();
    for ((namespace, key), len) in new_lens {
        added += len as u64;
        if !cleared.contains(&namespace) {
            removed += shard.stored_len(namespace, slot, key) as u64;
        }
    }
    (!is_one_string).then_some(added.saturating_sub(removed))
}
