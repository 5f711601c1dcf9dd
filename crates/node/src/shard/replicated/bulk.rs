//! The memory that a backup frees before it applies a long operation with many elements.
//!
//! An upper bound on the needs of such an operation is several times too high, and ignores what the
//! operation removes. Freeing that much would empty the cache, or make the backup give up the slot
//! although a queue has only moved from one key to another. The backup instead overdraws its
//! budget, and afterwards evicts for the actual growth, which has fitted on the primary.

use ringhold_store::shard::Shard;

use crate::shard::effect::{self, Effect};

/// An operation is long from the memory limit divided by this on. The upper bound of a shorter one
/// is about as much as the reserve for backups holds.
const LONG_DIVISOR: u64 = 1024;

/// Returns the bytes to free for a long operation, which are those of the strings that it writes.
/// Returns `None` if it is short or only writes one string, so that an upper bound applies.
#[inline]
pub(super) fn bulk_bytes_needed(shard: &Shard, effect: &[u8]) -> Option<u64> {
    let long_len = shard.limit() / LONG_DIVISOR;
    if effect.len() as u64 <= long_len { None } else { Some(strings_len(effect)?.max(long_len)) }
}

#[cold]
fn strings_len(effect: &[u8]) -> Option<u64> {
    let (mut len, mut is_one_string) = (0, false);
    for (number, change) in effect::changes(effect).enumerate() {
        if let Effect::Put { value, .. } = change {
            len += value.len() as u64;
        } else if let Effect::Patch(patch) = change {
            len += patch.growth as u64;
        }
        is_one_string = number == 0 && len > 0;
    }
    (!is_one_string).then_some(len)
}
