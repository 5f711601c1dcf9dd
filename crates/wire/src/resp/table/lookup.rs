//! Finds a command by name in a hash table that is built at compile time.

use super::{COMMANDS, CommandId};

/// Maximum length of a name in the hash table, in bytes. The few longer ones are searched.
const NAME_LEN_MAX: usize = 16;

/// Number of buckets: a power of two that keeps the table at most half full.
const BUCKETS: usize = (2 * COMMANDS.len()).next_power_of_two();

/// Right shift that reduces a 64-bit hash to a bucket index.
const HASH_SHIFT: u32 = u64::BITS - BUCKETS.ilog2();

/// The hash table, with open addressing and linear probing.
#[expect(clippy::indexing_slicing, reason = "evaluated at compile time")]
static NAMES: [(u128, Option<CommandId>); BUCKETS] = {
    let mut buckets = [(0, None); BUCKETS];
    let mut idx = 0;
    while idx < COMMANDS.len() {
        if COMMANDS[idx].name.len() > NAME_LEN_MAX {
            idx += 1;
            continue;
        }
        let packed = pack(COMMANDS[idx].name.as_bytes());
        let mut bucket = bucket_of(packed);
        while buckets[bucket].0 != 0 {
            bucket = (bucket + 1) % BUCKETS;
        }
        buckets[bucket] = (packed, Some(COMMANDS[idx].id));
        idx += 1;
    }
    buckets
};

/// Packs a lowercased name into the integer that [`find`] compares. Command names consist of
/// letters, and setting bit 0x20 never turns a non-letter into a letter. The underscore of
/// `eval_ro` also matches the byte 0x7f, and a hyphen matches 0x0d, which is harmless.
#[expect(
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "idx is less than the name's length"
)]
const fn pack(name: &[u8]) -> u128 {
    assert!(name.len() <= NAME_LEN_MAX);
    let mut packed = 0;
    let mut idx = 0;
    while idx < name.len() {
        packed = packed << 8 | (name[idx] | 0x20) as u128;
        idx += 1;
    }
    packed
}

#[expect(clippy::cast_possible_truncation, reason = "the hash combines the two 64-bit halves")]
const fn bucket_of(packed: u128) -> usize {
    let folded = (packed as u64) ^ ((packed >> 64) as u64).rotate_left(32);
    (folded.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> HASH_SHIFT) as usize
}

/// Looks up a command by name, ignoring case.
#[inline]
#[must_use]
#[expect(
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "the index is less than the table size"
)]
pub fn find(name: &[u8]) -> Option<CommandId> {
    if name.is_empty() || name.len() > NAME_LEN_MAX {
        return find_long(name);
    }
    let packed = pack(name);
    let mut bucket = bucket_of(packed);
    loop {
        let (found, id) = NAMES[bucket];
        if found == packed {
            return id;
        }
        if found == 0 {
            return None;
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

#[cold]
fn find_long(name: &[u8]) -> Option<CommandId> {
    COMMANDS.iter().find(|it| it.name.as_bytes().eq_ignore_ascii_case(name)).map(|it| it.id)
}
