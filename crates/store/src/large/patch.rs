//! Overwrites parts of a string. Readers of a large one keep their version, by copy-on-write per
//! page.
//!
//! The stored version is charged to its shard in full. The bytes that only older versions hold
//! count as pinned, and their last owner releases them.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringhold_types::limits::VALUE_LEN_CEILING;

use super::{Charge, Large, PAGE_LEN, Page, charge_of, page_len, to_u64};

/// Changes to parts of a string.
#[derive(Clone, Copy, Debug)]
pub struct Patch<'a> {
    /// The number of zeros to append first.
    pub growth: usize,
    /// Offsets, and the bytes to write there.
    pub spans: &'a [(usize, &'a [u8])],
}

impl Patch<'_> {
    /// Returns whether all spans lie within a string of `len` bytes once it has grown, and
    /// any node can hold the result.
    pub(crate) fn fits(&self, len: usize) -> bool {
        len + self.growth <= VALUE_LEN_CEILING
            && self
                .spans
                .iter()
                .all(|(at, bytes)| at.saturating_add(bytes.len()) <= len + self.growth)
    }

    /// Returns a patched copy of `old`.
    ///
    /// # Panics
    ///
    /// Panics if a span lies past the end of the result.
    #[must_use]
    pub fn applied_to(&self, old: &[u8]) -> Vec<u8> {
        let mut new = alloc::vec![0; old.len() + self.growth];
        new[..old.len()].copy_from_slice(old);
        self.overwrite(&mut new);
        new
    }

    pub(crate) fn overwrite(&self, value: &mut [u8]) {
        self.spans.iter().for_each(|&(at, it)| value[at..at + it.len()].copy_from_slice(it));
    }
}

impl Large {
    /// Returns an upper bound on the bytes that `patch` copies for the sake of readers.
    pub(crate) fn copy_charge(self: &Arc<Self>, patch: Patch<'_>) -> u64 {
        let has_reader = Arc::strong_count(self) > 1;
        let mut idxs: Vec<usize> = (patch.spans.iter())
            .flat_map(|(at, bytes)| at / PAGE_LEN..(at + bytes.len()).div_ceil(PAGE_LEN))
            .filter(|&idx| {
                idx + 1 < self.pages.len() && (has_reader || self.pages[idx].has_other_owner())
            })
            .collect();
        idxs.dedup();
        to_u64(idxs.len() * PAGE_LEN) + if has_reader { self.unshared_charge() } else { 0 }
    }

    /// Applies a patch that [fits](Patch::fits) to the stored version, and charges for it even past
    /// the limit.
    pub(crate) fn patch(self: &mut Arc<Self>, patch: Patch<'_>) {
        if Arc::get_mut(self).is_none() {
            *self = Arc::new(self.fork());
        }
        let value = Arc::get_mut(self).expect("a new version has no reader");
        value.is_patched = true;
        if patch.growth > 0 {
            value.extend(value.len + patch.growth);
        }
        for &(mut offset, mut bytes) in patch.spans {
            while !bytes.is_empty() {
                let at = offset % PAGE_LEN;
                let (now, later) = bytes.split_at(bytes.len().min(PAGE_LEN - at));
                value.page_mut(offset / PAGE_LEN)[at..at + now.len()].copy_from_slice(now);
                (offset, bytes) = (offset + now.len(), later);
            }
        }
    }

    /// Makes the pages from index `first` on shareable, except for the last.
    pub(super) fn share_pages(&mut self, first: usize) {
        self.pages[first..].iter_mut().rev().skip(1).for_each(Page::share);
    }

    /// Returns the charge for the metadata and the last page.
    fn unshared_charge(&self) -> u64 {
        self.charge.bytes - to_u64(self.pages.len().saturating_sub(1) * PAGE_LEN)
    }

    /// Leaves this version to its readers, and returns its successor in the store.
    fn fork(&self) -> Self {
        self.charge.add_pinned(self.unshared_charge());
        self.orphan.store(true, Relaxed);
        Self {
            pages: self.pages.iter().map(Page::fork).collect(),
            len: self.len,
            orphan: AtomicBool::new(false),
            is_patched: true,
            charge: Charge { budget: Arc::clone(&self.charge.budget), ..self.charge },
        }
    }

    /// Appends zeros up to `len` bytes.
    fn extend(&mut self, len: usize) {
        let count = self.pages.len();
        if let Some(last) = self.pages.last_mut() {
            // A writer may have left bytes past the end.
            let (start, capacity) = ((count - 1) * PAGE_LEN, last.len());
            last[self.len - start..capacity.min(len - start)].fill(0);
        }
        self.fit_last_page(len);
        let added = count..len.div_ceil(PAGE_LEN);
        self.pages.reserve_exact(added.len());
        self.pages.extend(added.map(|idx| Page::zeroed(page_len(len, idx))));
        self.share_pages(count.saturating_sub(1));
        self.charge.budget.correct_shard(self.charge.shard, self.charge.bytes, charge_of(len));
        (self.len, self.charge.bytes) = (len, charge_of(len));
    }

    fn page_mut(&mut self, idx: usize) -> &mut [u8] {
        let page = &mut self.pages[idx];
        if page.has_other_owner() {
            // Charge first: the other owner may release the old page at any moment after this one.
            self.charge.add_pinned(to_u64(PAGE_LEN));
            let copy = page.copy(PAGE_LEN);
            if mem::replace(page, copy).release() == 0 {
                self.charge.budget.unpin(to_u64(PAGE_LEN));
                self.charge.budget.release(to_u64(PAGE_LEN));
            }
            page.share();
        }
        page
    }
}

impl Charge {
    /// Charges for `bytes` that only readers hold.
    fn add_pinned(&self, bytes: u64) {
        self.budget.correct_shard(self.shard, 0, bytes);
        self.budget.pin(self.shard, bytes);
    }
}
