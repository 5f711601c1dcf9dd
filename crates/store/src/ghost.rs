//! A ghost table: fingerprints of keys that were recently evicted.
//!
//! Each row holds eight 16-bit fingerprints, newest first. Rows are addressed by linear hashing
//! (Litwin, VLDB 1980), so the table grows and shrinks one row at a time and is never rebuilt.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::sync::atomic::{AtomicU16, Ordering::Relaxed};

use crate::budget::BudgetClass;
use crate::namespace::ShardContext;

/// Number of fingerprints per row.
const ROW_LEN: usize = 8;
/// Number of rows per block, the unit of allocation and accounting.
const BLOCK_ROWS: usize = 64;
/// Bytes charged per block.
const BLOCK_CHARGE: u64 = (BLOCK_ROWS * ROW_LEN * 2 + 32) as u64;

/// A row is atomic so that a lookup can remove a ghost under a shared lock.
type GhostRow = [AtomicU16; ROW_LEN];

const _: () = assert!(size_of::<GhostRow>() == 2 * ROW_LEN, "a ghost takes two bytes");

/// A table of ghosts.
#[derive(Debug, Default)]
pub(crate) struct Ghosts {
    blocks: Vec<Box<[GhostRow]>>,
    rows: usize,
}

impl Ghosts {
    /// Returns the bytes charged for the table.
    pub(crate) fn charge(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_CHARGE
    }

    /// Records the fingerprint of `hash`, displacing the oldest one if its row is full. Also grows
    /// or shrinks the table by a row toward `count` ghosts, and charges or releases the difference.
    pub(crate) fn insert(&mut self, context: &ShardContext, hash: u64, count: u64) {
        let rows_needed = usize::try_from(count).unwrap_or(usize::MAX).div_ceil(ROW_LEN);
        if self.rows < rows_needed {
            self.add_row(context);
        } else if self.rows > rows_needed + rows_needed / 4 + 1 {
            self.drop_row(context);
        }
        let Some(at) = self.row_of(hash) else { return };
        let mut carried = fingerprint(hash);
        for position in &mut self.blocks[at / BLOCK_ROWS][at % BLOCK_ROWS] {
            carried = mem::replace(position.get_mut(), carried);
            if carried == 0 {
                break;
            }
        }
    }

    /// Returns whether the fingerprint of `hash` is present.
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.find(hash).is_some()
    }

    /// Removes the fingerprint of `hash` and returns whether it was present.
    pub(crate) fn take(&self, hash: u64) -> bool {
        self.find(hash).inspect(|position| position.store(0, Relaxed)).is_some()
    }

    #[inline]
    fn find(&self, hash: u64) -> Option<&AtomicU16> {
        let row = self.row(self.row_of(hash)?);
        row.iter().find(|position| position.load(Relaxed) == fingerprint(hash))
    }

    /// Adds a row, if memory allows, by copying the row whose hash range it splits.
    fn add_row(&mut self, context: &ShardContext) {
        if self.rows == self.blocks.len() * BLOCK_ROWS {
            if !context.budget.charge_shard(context.idx, BLOCK_CHARGE, BudgetClass::Normal) {
                return;
            }
            self.blocks.push((0..BLOCK_ROWS).map(|_| GhostRow::default()).collect());
        }
        let new = self.rows;
        self.rows += 1;
        if new > 0 {
            let parent = self.row(new - (1 << new.ilog2()));
            for (to, from) in self.row(new).iter().zip(parent) {
                to.store(from.load(Relaxed), Relaxed);
            }
        }
    }

    fn drop_row(&mut self, context: &ShardContext) {
        self.rows -= 1;
        if self.rows.is_multiple_of(BLOCK_ROWS) {
            self.blocks.pop();
            context.release(BLOCK_CHARGE);
        }
    }

    fn row_of(&self, hash: u64) -> Option<usize> {
        let top = self.rows.checked_ilog2()?;
        let low = (hash & 0xFFFF_FFFF) as usize;
        let wide = low & ((2 << top) - 1);
        Some(if wide < self.rows { wide } else { low & ((1 << top) - 1) })
    }

    fn row(&self, at: usize) -> &GhostRow {
        &self.blocks[at / BLOCK_ROWS][at % BLOCK_ROWS]
    }
}

/// Returns bits 32 to 47 of the hash. Zero is mapped to 1, because it marks an empty position.
fn fingerprint(hash: u64) -> u16 {
    ((hash >> 32 & 0xFFFF) as u16).max(1)
}
