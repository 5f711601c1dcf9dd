//! One page of a large value.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec;
use core::mem;
use core::ops::{Deref, DerefMut};

/// The last page of a value is never shared, so a value of one page needs no reference count.
#[derive(Debug)]
pub(super) enum Page {
    Own(Box<[u8]>),
    /// The counts are allocated separately, so that the bytes fill a block of the allocator.
    Shared(Arc<Box<[u8]>>),
}

impl Page {
    /// Allocates a page. The block allocator serves only zeroed requests from huge pages
    /// (docs/design/engine.md).
    pub(super) fn zeroed(len: usize) -> Self {
        Self::Own(vec![0; len].into_boxed_slice())
    }

    /// Returns a copy that is cut or padded to `len` bytes.
    pub(super) fn copy(&self, len: usize) -> Self {
        let (mut copy, common) = (Self::zeroed(len), len.min(self.len()));
        copy[..common].copy_from_slice(&self[..common]);
        copy
    }

    /// Cuts or pads the last page of a value.
    pub(super) fn resize(&mut self, len: usize) {
        *self = self.copy(len);
    }

    /// Makes the page shareable.
    pub(super) fn share(&mut self) {
        if let Self::Own(bytes) = self {
            *self = Self::Shared(Arc::new(mem::take(bytes)));
        }
    }

    /// Returns the page for another version of the value.
    pub(super) fn fork(&self) -> Self {
        match self {
            Self::Own(bytes) => self.copy(bytes.len()),
            Self::Shared(bytes) => Self::Shared(Arc::clone(bytes)),
        }
    }

    pub(super) fn has_other_owner(&self) -> bool {
        matches!(self, Self::Shared(bytes) if Arc::strong_count(bytes) > 1)
    }

    /// Drops the page, and returns the bytes that stay allocated for other owners. Exactly one
    /// owner gets 0.
    pub(super) fn release(self) -> u64 {
        let Self::Shared(bytes) = self else { return 0 };
        let len = bytes.len() as u64;
        Arc::into_inner(bytes).map_or(len, |_| 0)
    }
}

impl Deref for Page {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl DerefMut for Page {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => Arc::get_mut(bytes).expect("a written page has one owner"),
        }
    }
}
