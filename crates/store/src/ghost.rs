//! The ghost table: fingerprints of keys that were recently evicted from the Small queue.
//!
//! Each row holds eight 16-bit fingerprints, newest first. Rows are addressed by linear hashing
//! (Litwin, VLDB 1980), so the table grows and shrinks one row at a time and is never rebuilt.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// Number of fingerprints per row.
const ROW_LEN: usize = 8;
/// Number of cached entries per ghost. With one ghost per entry, scanned keys that return late
/// displace more valuable entries (docs/design/engine.md).
const ENTRIES_PER_GHOST: usize = 2;
/// Number of rows per block, the unit of allocation and accounting.
const BLOCK_ROWS: usize = 256;

type GhostRow = [u16; ROW_LEN];

const _: () = assert!(size_of::<GhostRow>() == 2 * ROW_LEN, "a ghost takes two bytes");

/// The ghost table of one namespace in one shard.
#[derive(Debug, Default)]
pub(crate) struct Ghosts {
    blocks: Vec<Box<[GhostRow]>>,
    rows: usize,
}

impl Ghosts {
    /// Bytes charged per block.
    pub(crate) const BLOCK_CHARGE: u64 = (BLOCK_ROWS * ROW_LEN * 2 + 32) as u64;

    /// Returns whether a namespace with `entries` entries should have another row.
    pub(crate) fn wants_row(&self, entries: u64) -> bool {
        entries > u64::try_from(self.rows * ROW_LEN * ENTRIES_PER_GHOST).unwrap_or(u64::MAX)
    }

    /// Returns whether adding a row requires a new block.
    pub(crate) fn needs_block(&self) -> bool {
        self.rows == self.blocks.len() * BLOCK_ROWS
    }

    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Adds a row by copying the row whose hash range it splits.
    pub(crate) fn add_row(&mut self) {
        if self.needs_block() {
            self.blocks.push(vec![[0; ROW_LEN]; BLOCK_ROWS].into_boxed_slice());
        }
        let new = self.rows;
        self.rows += 1;
        if new > 0 {
            let parent = new - (1 << new.ilog2());
            let row = *self.row(parent);
            *self.row(new) = row;
        }
    }

    /// Drops the last row if there are far more rows than `entries` entries need. Returns true if
    /// that freed a block.
    pub(crate) fn shrink(&mut self, entries: u64) -> bool {
        let rows_needed =
            usize::try_from(entries).unwrap_or(usize::MAX) / (ROW_LEN / 2 * ENTRIES_PER_GHOST);
        if self.rows == 0 || self.rows <= rows_needed + BLOCK_ROWS {
            return false;
        }
        self.rows -= 1;
        if self.rows <= (self.blocks.len() - 1) * BLOCK_ROWS {
            return self.blocks.pop().is_some();
        }
        false
    }

    /// Records the fingerprint of `hash`, displacing the oldest one in its row.
    pub(crate) fn insert(&mut self, hash: u64) {
        if let Some(at) = self.row_of(hash) {
            let row = self.row(at);
            row.copy_within(..ROW_LEN - 1, 1);
            row[0] = fingerprint(hash);
        }
    }

    /// Returns whether the fingerprint of `hash` is present.
    pub(crate) fn contains(&mut self, hash: u64) -> bool {
        let Some(at) = self.row_of(hash) else { return false };
        self.row(at).contains(&fingerprint(hash))
    }

    /// Removes the fingerprint of `hash` and returns whether it was present.
    pub(crate) fn take(&mut self, hash: u64) -> bool {
        let Some(at) = self.row_of(hash) else { return false };
        let row = self.row(at);
        let Some(found) = row.iter().position(|&seen| seen == fingerprint(hash)) else {
            return false;
        };
        row.copy_within(found + 1.., found);
        row[ROW_LEN - 1] = 0;
        true
    }

    fn row_of(&self, hash: u64) -> Option<usize> {
        let top = self.rows.checked_ilog2()?;
        let low = (hash & 0xFFFF_FFFF) as usize;
        let wide = low & ((2 << top) - 1);
        Some(if wide < self.rows { wide } else { low & ((1 << top) - 1) })
    }

    fn row(&mut self, at: usize) -> &mut GhostRow {
        &mut self.blocks[at / BLOCK_ROWS][at % BLOCK_ROWS]
    }
}

/// Returns bits 32 to 47 of the hash. Zero is mapped to 1, because it marks an empty position.
fn fingerprint(hash: u64) -> u16 {
    ((hash >> 32 & 0xFFFF) as u16).max(1)
}
