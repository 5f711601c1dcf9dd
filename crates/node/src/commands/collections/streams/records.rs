//! The layout of a stream in the store's ordered map. It is part of the peer protocol.
//!
//! ```text
//! name                                  value
//! 0:8                                   last ID, greatest deleted ID, length, entries added,
//!                                       groups added
//! 1:8 group name                        scope, last delivered ID, entries read
//! scope:8 0 consumer name               time seen, time active
//! scope:8 1 ID                          delivery time, delivery count, consumer name
//! scope:8 2 length:2 consumer name ID   nothing
//! 255 ID                                a block of entries
//! ```
//!
//! Numbers are big-endian and have 8 bytes. Each group has its own *scope*, so that one range holds
//! all of its records. Blocks come last, because a tree fills its leaves when it grows at the end.
//!
//! The store does not validate these values, so the decoders accept any bytes.

use std::ops::Range;

use ringhold_store::collection::{Element, Splice, View};

use crate::commands::CommandResult;
use crate::commands::collections::Task;

pub(super) const HEADER: [u8; 8] = 0_u64.to_be_bytes();
pub(super) const GROUPS: [u8; 8] = 1_u64.to_be_bytes();
pub(super) const SCOPE_MIN: u64 = 2;
pub(super) const CONSUMERS: u8 = 0;
pub(super) const PENDING: u8 = 1;
pub(super) const OWNED: u8 = 2;
pub(super) const BLOCKS: u8 = u8::MAX;

/// Returns the value of a record.
pub(super) fn get<'a>(view: View<'a>, name: &[u8]) -> Option<&'a [u8]> {
    view.record(view.rank_of(name)).filter(|it| it.name == name).map(|it| it.value)
}

/// Returns the ranks of the records whose names are in `names`.
pub(super) fn ranks(view: View<'_>, names: Range<&[u8]>) -> Range<usize> {
    view.rank_of(names.start)..view.rank_of(names.end)
}

/// Decodes the numbers at the start of a value.
pub(super) fn numbers<const N: usize>(value: &[u8]) -> [u64; N] {
    std::array::from_fn(|idx| value.as_chunks().0.get(idx).map_or(0, |it| u64::from_be_bytes(*it)))
}

/// Writes a record whose value was `old`. If the length stays, only the difference is replicated,
/// and the write needs no memory.
pub(super) fn write(
    name: &[u8],
    old: Option<&[u8]>,
    value: &[u8],
    task: &mut Task<'_>,
) -> CommandResult {
    let Some(old) = old.filter(|old| old.len() == value.len()) else {
        return task.put(Element { value, ..Element::named(name) });
    };
    let mut changed = (0..value.len()).filter(|&idx| old[idx] != value[idx]);
    let Some(offset) = changed.next() else { return Ok(()) };
    let bytes = &value[offset..=changed.next_back().unwrap_or(offset)];
    task.splice(Splice { name, offset, removed_len: bytes.len(), bytes })
}
