//! Finds a command by name in a hash table that is built at compile time.

use super::{COMMANDS, CommandId};

/// The longest name of a command, in bytes.
const NAME_LEN_MAX: usize = 16;

/// The size of the hash table: a power of two, at most half full.
const ROWS: usize = (2 * COMMANDS.len()).next_power_of_two();

/// A name's row is the first free one from its hash on.
#[expect(clippy::indexing_slicing, reason = "evaluated when compiled")]
static NAMES: [(u128, Option<CommandId>); ROWS] = {
    let mut rows = [(0, None); ROWS];
    let mut idx = 0;
    while idx < COMMANDS.len() {
        let packed = pack(COMMANDS[idx].name.as_bytes());
        let mut row = row_of(packed);
        while rows[row].0 != 0 {
            row = (row + 1) % ROWS;
        }
        rows[row] = (packed, Some(COMMANDS[idx].id));
        idx += 1;
    }
    rows
};

/// A name in lower case as a number: what [`find`] compares. Names are letters; a byte that is none stays none.
#[expect(
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "idx is within the name"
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

#[expect(clippy::cast_possible_truncation, reason = "the hash folds the halves")]
const fn row_of(packed: u128) -> usize {
    let folded = (packed as u64) ^ ((packed >> 64) as u64).rotate_left(32);
    (folded.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (u64::BITS - ROWS.ilog2())) as usize
}

/// The command of this name, in any case.
#[inline]
#[must_use]
#[expect(clippy::indexing_slicing, clippy::arithmetic_side_effects, reason = "rows are masked")]
pub fn find(name: &[u8]) -> Option<CommandId> {
    if name.is_empty() || name.len() > NAME_LEN_MAX {
        return None;
    }
    let packed = pack(name);
    let mut row = row_of(packed);
    loop {
        let (found, id) = NAMES[row];
        if found == packed {
            return id;
        }
        if found == 0 {
            return None;
        }
        row = (row + 1) % ROWS;
    }
}
