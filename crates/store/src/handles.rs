//! Handles, through which an item in the log refers to a key and value stored outside the log.
//!
//! Invariant: an allocated handle records the location of its item. A dead item can therefore check
//! whether it still owns the handle, and freeing a handle twice has no effect.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::slot::Slot;

use crate::collection::Collection;
use crate::entry::Role;
use crate::large::Large;
use crate::table::Location;

/// Number of handles per allocated block.
const BLOCK_LEN: usize = 64;

/// A value that is stored outside the log.
#[derive(Debug)]
pub(crate) enum LargeValue {
    Pages(Arc<Large>),
    Collection(Box<Collection>),
}

impl LargeValue {
    /// Returns the bytes charged for the value.
    pub(crate) fn charge(&self) -> u64 {
        match self {
            Self::Pages(large) => large.charge(),
            Self::Collection(collection) => collection.charge(),
        }
    }

    /// Returns whether this is a collection or a patched string. Only those are ever spared.
    pub(crate) fn is_edited_in_place(&self) -> bool {
        !matches!(self, Self::Pages(large) if !large.is_patched)
    }
}

/// The key and value of a large item, and the item's location in the log.
#[derive(Debug)]
pub(crate) struct LargeEntry {
    pub(crate) key: Box<[u8]>,
    pub(crate) value: LargeValue,
    pub(crate) location: Location,
    pub(crate) slot: Slot,
    /// The role under which the entry's memory is counted.
    pub(crate) role: Role,
}

const _: () = assert!(
    size_of::<Option<LargeEntry>>() == 48,
    "a handle takes 48 bytes, whether free or allocated"
);

impl LargeEntry {
    /// Returns the bytes charged for the key and the value.
    pub(crate) fn charge(&self) -> u64 {
        Self::key_charge(self.key.len()) + self.value.charge()
    }

    /// Returns the bytes charged for a key of `len` bytes.
    pub(crate) fn key_charge(len: usize) -> u64 {
        u64::try_from(len).unwrap_or(u64::MAX).saturating_add(16)
    }
}

/// The handle table of one namespace in one shard.
#[derive(Debug, Default)]
pub(crate) struct Handles {
    blocks: Vec<Box<[Option<LargeEntry>]>>,
    free: Vec<u32>,
}

impl Handles {
    /// Bytes charged per block, including its share of the free list.
    pub(crate) const BLOCK_CHARGE: u64 =
        (BLOCK_LEN * (size_of::<Option<LargeEntry>>() + 8) + 32) as u64;

    /// Returns whether a handle is free for [`Handles::add`].
    pub(crate) fn has_free(&self) -> bool {
        !self.free.is_empty()
    }

    /// Returns the number of allocated blocks, for memory accounting.
    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Adds a block of free handles.
    pub(crate) fn grow(&mut self) {
        let first = self.blocks.len() * BLOCK_LEN;
        self.blocks.push((0..BLOCK_LEN).map(|_| None).collect());
        let ids = first..first + BLOCK_LEN;
        self.free.extend(ids.rev().map(|id| u32::try_from(id).expect("handles fit in 32 bits")));
    }

    /// Stores a large entry and returns its handle. A free handle must be available.
    pub(crate) fn add(&mut self, large_entry: LargeEntry) -> u32 {
        let handle = self.free.pop().expect("the caller ensured a free handle");
        *self.cell(handle).expect("a free handle is within the allocated blocks") =
            Some(large_entry);
        handle
    }

    pub(crate) fn get(&self, handle: u32) -> Option<&LargeEntry> {
        let at = handle as usize;
        self.blocks.get(at / BLOCK_LEN)?.get(at % BLOCK_LEN)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, handle: u32) -> Option<&mut LargeEntry> {
        self.cell(handle)?.as_mut()
    }

    /// Records the new location of the item that owns `handle`.
    pub(crate) fn relocate(&mut self, handle: u32, location: Location) {
        if let Some(Some(large_entry)) = self.cell(handle) {
            large_entry.location = location;
        }
    }

    /// Frees `handle` and returns its contents, if the item at `location` still owns it.
    pub(crate) fn take(&mut self, handle: u32, location: Location) -> Option<LargeEntry> {
        let cell = self.cell(handle)?;
        let large_entry = cell.take_if(|large_entry| large_entry.location == location)?;
        self.free.push(handle);
        Some(large_entry)
    }

    /// Iterates over all stored large entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &LargeEntry> {
        self.blocks.iter().flat_map(|block| block.iter().flatten())
    }

    /// Iterates over the entries among at most `count` evenly spaced handles.
    pub(crate) fn sample(&self, count: usize) -> impl Iterator<Item = &LargeEntry> {
        let len = self.blocks.len() * BLOCK_LEN;
        (0..len).step_by(len / count + 1).filter_map(|it| self.get(u32::try_from(it).ok()?))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut LargeEntry> {
        self.blocks.iter_mut().flat_map(|block| block.iter_mut().flatten())
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = LargeValue> {
        self.blocks.into_iter().flatten().flatten().map(|large_entry| large_entry.value)
    }

    fn cell(&mut self, handle: u32) -> Option<&mut Option<LargeEntry>> {
        let at = handle as usize;
        self.blocks.get_mut(at / BLOCK_LEN)?.get_mut(at % BLOCK_LEN)
    }
}
