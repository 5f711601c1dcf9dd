//! Reads the value of an entry, in whichever form it is stored.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::{EntryRef, KIND_BYTES, ValueRef};
use crate::compression::{self, Damaged, KIND_COMPRESSED, RAW_LENS};
use crate::handles::LargeValue;
use crate::large::PAGE_LEN;

/// A value as it was written.
#[derive(Clone, Debug)]
pub enum RawValue<'a> {
    /// The store has these bytes.
    Stored(ValueRef<'a>),
    /// The store has them compressed.
    Decompressed(Vec<u8>),
}

impl<'a> RawValue<'a> {
    /// Borrows the bytes.
    #[inline]
    #[must_use]
    pub fn get(&self) -> ValueRef<'_> {
        match self {
            Self::Stored(value) => *value,
            Self::Decompressed(bytes) => ValueRef::Bytes(bytes),
        }
    }

    /// Returns the bytes in one piece, which copies a value of several pages.
    #[must_use]
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Stored(ValueRef::Bytes(bytes)) => bytes.into(),
            Self::Stored(ValueRef::Large(large)) if (1..=PAGE_LEN).contains(&large.len()) => {
                large.chunk_at(0).into()
            }
            Self::Stored(ValueRef::Large(large)) => Vec::from_iter(large.chunks()).concat().into(),
            Self::Decompressed(bytes) => bytes.into(),
        }
    }
}

impl<'a> EntryRef<'a> {
    /// Returns the entry's value. It is empty for a collection that has [trees](Self::trees).
    ///
    /// # Errors
    ///
    /// [`Damaged`] if the value is compressed, and its memory has been corrupted.
    #[inline]
    pub fn value(&self) -> Result<RawValue<'a>, Damaged> {
        let stored = RawValue::Stored(self.stored());
        if self.item.kind() != KIND_COMPRESSED {
            return Ok(stored);
        }
        self.compression
            .and_then(|it| it.decompress(&stored.into_bytes()))
            .map(RawValue::Decompressed)
            .ok_or(Damaged)
    }

    /// Returns the length of [`Self::value`], in bytes.
    #[inline]
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.compressed().map_or_else(|| self.stored().len(), compression::raw_len)
    }

    /// Returns the value unless it is compressed.
    #[inline]
    #[must_use]
    pub fn uncompressed(&self) -> Option<ValueRef<'a>> {
        (self.item.kind() != KIND_COMPRESSED).then(|| self.stored())
    }

    /// Returns the bytes that compression saves.
    #[must_use]
    pub fn saved_len(&self) -> usize {
        self.compressed()
            .map_or(0, |it| compression::raw_len(it).saturating_sub(self.stored().len()))
    }

    /// Returns the value if it is a string that is worth compressing.
    #[must_use]
    pub fn candidate(&self) -> Option<Cow<'a, [u8]>> {
        let is_short = self.kind() == KIND_BYTES && RAW_LENS.contains(&self.value_len());
        is_short
            .then(|| self.value().ok())?
            .map(RawValue::into_bytes)
            .filter(|it| compression::is_candidate(it))
    }

    /// Returns the start of the stored value if that is compressed.
    #[inline]
    pub(crate) fn compressed(&self) -> Option<&'a [u8]> {
        (self.item.kind() == KIND_COMPRESSED).then(|| match self.stored() {
            ValueRef::Bytes(bytes) => bytes,
            ValueRef::Large(large) => large.chunk_at(0),
        })
    }

    #[inline]
    pub(crate) fn stored(&self) -> ValueRef<'a> {
        match self.large_entry.map(|large_entry| &large_entry.value) {
            None => ValueRef::Bytes(self.item.value()),
            Some(LargeValue::Pages(large)) => ValueRef::Large(large),
            Some(LargeValue::Collection(_)) => ValueRef::Bytes(&[]),
        }
    }
}
