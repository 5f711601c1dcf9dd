//! Reads a slot in steps as it was at one moment, while commands keep changing it.
//!
//! A [`Capture`] scans the slot in fragment order. Between two steps the shard keeps it, and copies
//! each unread entry before its first change. A large string is shared until then, and a collection
//! is [frozen](crate::collection::frozen). The copies are read first, so they stay few.
//!
//! The copies are outside the budget, so that they evict nothing. A capture is dropped if they
//! exceed their own limit, if its slot is cleared or demoted, or if its reader is gone.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::Ordering::Relaxed;

use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::ops::Found;
use super::{Shard, Target};
use crate::budget::Budget;
use crate::collection::Delta;
pub use crate::collection::frozen::PART_LEN;
use crate::collection::frozen::{Frozen, NAME_OVERHEAD};
use crate::entry::{EntryRef, ValueRef};
use crate::hash::KeyHash;
use crate::item::Item;
use crate::large::Large;

/// The copies of a node may take its limit divided by this, and one value of any size per capture.
const COPIES_DIVISOR: u64 = 8;
/// Time without a step after which a capture is dropped, in milliseconds.
const IDLE_MAX_MS: u64 = 60_000;
/// Maximum number of captures that a shard keeps. A further one replaces the least recently read.
const CAPTURES_MAX: usize = 1024;

/// An entry, or a part of one.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    /// The key of the entry.
    pub key: &'a [u8],
    /// The bytes, or the elements without a deadline, in the earlier parts. `None` in the first.
    pub offset: Option<u64>,
    /// This part of the value.
    pub contents: Contents<'a>,
    item: Item<'a>,
}

/// A value, or a part of one.
#[derive(Clone, Copy, Debug)]
pub enum Contents<'a> {
    /// A string or a packed collection, with the kind of its entry.
    Bytes(u8, &'a [u8]),
    /// Elements of a collection.
    Elements(Delta<'a>),
}

impl Piece<'_> {
    /// Returns the version, the deadlines, the client flags and the content type of the entry.
    #[must_use]
    pub fn metadata(&self) -> (Version, Deadlines, u32, ContentType<'_>) {
        (
            self.item.version(),
            self.item.deadlines(),
            self.item.client_flags(),
            self.item.content_type(),
        )
    }
}

/// The progress of reading one slot of one namespace.
#[derive(Debug)]
pub struct Capture {
    ns: NamespaceId,
    slot: Slot,
    clock: UnixTime,
    /// The fragment at which the scan continues. `None` at its end.
    next: Option<u32>,
    /// The keys ahead of the scan that have changed, with their fragments.
    changed: BTreeSet<(u32, Box<[u8]>)>,
    copies: BTreeMap<Box<[u8]>, Copied>,
    /// The key of a copy that has been read in part.
    current: Option<Box<[u8]>>,
    /// Bytes of `changed` and `copies`, and the most that one copy has had.
    len: usize,
    value_len_max: usize,
}

#[derive(Debug)]
struct Copied {
    item: Box<[u8]>,
    value: CopiedValue,
    offset: Option<u64>,
}

#[derive(Debug)]
enum CopiedValue {
    InItem,
    Bytes(Box<[u8]>),
    Shared(Arc<Large>),
    Collection(Box<Frozen>),
}

/// What is about to happen to an entry.
#[derive(Clone, Copy)]
pub(crate) enum Intent<'a> {
    /// Its value may be replaced or removed.
    Replace,
    /// Its deadlines may change.
    Touch,
    /// This delta will be applied.
    Edit(Delta<'a>),
}

/// The captures that a shard keeps between their steps.
#[derive(Debug, Default)]
pub(crate) struct Captures(Vec<Kept>);

#[derive(Debug)]
struct Kept {
    id: u128,
    kept_at: UnixTime,
    capture: Capture,
    charge: Charge,
}

/// The bytes that a capture has added to [`Budget::captured`].
#[derive(Debug)]
struct Charge(Arc<Budget>, u64);

impl Charge {
    /// Returns the new total of the node.
    fn set(&mut self, len: u64) -> u64 {
        let growth = len.wrapping_sub(core::mem::replace(&mut self.1, len));
        self.0.captured.fetch_add(growth, Relaxed).wrapping_add(growth)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Captures {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Saves what the captures of a slot still need of `key`, which has `entry` or is missing.
    #[cold]
    pub(crate) fn preserve(
        &mut self,
        (ns, key_hash): (NamespaceId, KeyHash),
        key: &[u8],
        entry: Option<EntryRef<'_>>,
        intent: Intent<'_>,
    ) {
        self.0.retain_mut(|Kept { capture, charge, .. }| {
            (capture.ns, capture.slot) != (ns, key_hash.slot) || {
                capture.preserve(key_hash.fragment(), key, entry, intent);
                charge.set(capture.len.saturating_sub(capture.value_len_max) as u64)
                    <= charge.0.limit() / COPIES_DIVISOR
            }
        });
    }

    /// Drops the captures whose namespace and slot satisfy `is_gone`.
    pub(crate) fn cancel(&mut self, is_gone: impl Fn(NamespaceId, Slot) -> bool) {
        self.0.retain(|it| !is_gone(it.capture.ns, it.capture.slot));
    }

    pub(crate) fn drop_idle(&mut self, now: UnixTime) {
        self.0.retain(|it| now.0.abs_diff(it.kept_at.0) < IDLE_MAX_MS);
    }
}

impl Capture {
    /// Starts to read the entries that have not expired at `clock`.
    #[must_use]
    pub fn new(ns: NamespaceId, slot: Slot, clock: UnixTime) -> Self {
        let (changed, copies, current, len, value_len_max) = Default::default();
        Self { ns, slot, clock, next: Some(0), changed, copies, current, len, value_len_max }
    }

    /// Visits about [`PART_LEN`] bytes of entries, and returns whether more may follow. The parts
    /// of a value come in a row. Before the shard changes, it must [keep](Shard::keep_capture)
    /// this.
    pub fn read(&mut self, shard: &Shard, mut visit: impl FnMut(Piece<'_>)) -> bool {
        let mut left = PART_LEN;
        while left > 0 {
            let first = || self.copies.keys().next().cloned();
            let len = match (self.current.take().or_else(first), self.next) {
                (Some(key), _) => self.read_copy(key, shard, &mut visit),
                (None, Some(from)) => self.scan(from, left, shard, &mut visit),
                (None, None) => break,
            };
            left = left.saturating_sub(len);
        }
        self.next.is_some() || !self.copies.is_empty()
    }

    /// Scans up to `len` bytes. Returns how many of them count toward the step.
    fn scan(
        &mut self,
        from: u32,
        len: usize,
        shard: &Shard,
        visit: &mut impl FnMut(Piece<'_>),
    ) -> usize {
        let mut visited_len = 0;
        self.next = shard.scan(self.ns, self.slot, from, len, self.clock, |entry| {
            let (key, item) = (entry.key(), entry.item);
            if !self.changed.is_empty() && self.changed.contains(&(entry.fragment(), key.into())) {
                return;
            }
            if item.is_large() {
                return self.copy(entry);
            }
            visited_len += item.len();
            visit(Piece {
                key,
                offset: None,
                contents: Contents::Bytes(item.kind(), item.value()),
                item,
            });
        });
        while self.changed.first().is_some_and(|it| self.next.is_none_or(|next| it.0 < next)) {
            self.len -= self.changed.pop_first().map_or(0, |(_, key)| key.len() + NAME_OVERHEAD);
        }
        // Entries that are skipped take time too.
        if self.copies.is_empty() { len } else { visited_len }
    }

    /// Visits the next part of a copy, and returns its length.
    fn read_copy(
        &mut self,
        key: Box<[u8]>,
        shard: &Shard,
        visit: &mut impl FnMut(Piece<'_>),
    ) -> usize {
        let copy = self.copies.get_mut(&key).expect("the key has a copy");
        self.len -= copy.len(&key);
        let (item, offset, elements, mut bytes) =
            (Item::new(&copy.item), copy.offset, &mut None, Vec::new());
        let from = || usize::try_from(offset.unwrap_or(0)).expect("an offset is within a value");
        let (contents, has_more) = match &mut copy.value {
            CopiedValue::InItem => (Some(Contents::Bytes(item.kind(), item.value())), false),
            CopiedValue::Bytes(bytes) => {
                let (from, rest) = (from(), &bytes[from()..]);
                let len = rest.len().min(PART_LEN);
                (Some(Contents::Bytes(item.kind(), &rest[..len])), from + len < bytes.len())
            }
            CopiedValue::Shared(large) => {
                let from = from();
                while bytes.len() < PART_LEN && from + bytes.len() < large.len() {
                    bytes.extend_from_slice(large.chunk_at(from + bytes.len()));
                }
                (Some(Contents::Bytes(item.kind(), &bytes)), from + bytes.len() < large.len())
            }
            CopiedValue::Collection(frozen) => {
                let key_hash = KeyHash { slot: self.slot, hash: shard.normal.seed.hash(&key) };
                let found =
                    shard.find(Target { ns: self.ns, key: &key, key_hash, now: self.clock });
                let stored =
                    found.and_then(|it| shard.stores[it.store_idx].entry(it.table_entry).trees());
                *elements = frozen.next_part(|| stored.expect("a removed collection is detached"));
                (elements.as_ref().map(|it| Contents::Elements(it.delta())), elements.is_some())
            }
        };
        contents
            .into_iter()
            .for_each(|contents| visit(Piece { key: &key, offset, contents, item }));
        let (count, len) = match contents {
            None => (0, 0),
            Some(Contents::Bytes(_, bytes)) => (bytes.len(), bytes.len()),
            Some(Contents::Elements(it)) => {
                (it.elements().filter(|it| it.deadline.is_none()).count(), it.bytes().len())
            }
        };
        let len = len + key.len() + 1;
        if has_more {
            copy.offset = Some(offset.unwrap_or(0) + count as u64);
            self.len += copy.len(&key);
            self.current = Some(key);
        } else {
            self.copies.remove(&key);
        }
        len
    }

    fn preserve(
        &mut self,
        fragment: u32,
        key: &[u8],
        entry: Option<EntryRef<'_>>,
        intent: Intent<'_>,
    ) {
        if self.next.is_some_and(|next| fragment >= next)
            && self.changed.insert((fragment, key.into()))
        {
            self.len += key.len() + NAME_OVERHEAD;
            let clock = self.clock;
            entry.into_iter().filter(|it| !it.item.is_expired(clock)).for_each(|it| self.copy(it));
        }
        let mut copy = self.copies.get_mut(key).map(|copy| &mut copy.value);
        // The pages of a replaced value would stay in the budget, and evict other entries.
        if let (Some(value), Intent::Replace) = (&mut copy, intent)
            && let CopiedValue::Shared(large) = value
        {
            self.len += large.len();
            self.value_len_max = self.value_len_max.max(large.len());
            **value = CopiedValue::Bytes(Vec::from_iter(large.chunks()).concat().into());
        }
        if let (Some(CopiedValue::Collection(frozen)), Some(collection)) =
            (copy, entry.and_then(|it| it.trees()))
        {
            self.len -= frozen.len();
            match intent {
                Intent::Replace => frozen.detach(collection),
                Intent::Edit(delta) => frozen.before_edit(collection, delta),
                Intent::Touch => {}
            }
            self.len += frozen.len();
            // New names could otherwise grow the copy without bound.
            let size = entry.map_or(0, |it| it.stored_len());
            self.value_len_max = self.value_len_max.max(frozen.len().min(size));
        }
    }

    fn copy(&mut self, entry: EntryRef<'_>) {
        let value = match (entry.trees(), entry.value()) {
            (Some(collection), _) => {
                CopiedValue::Collection(Box::new(Frozen::of(collection, self.clock)))
            }
            (None, ValueRef::Bytes(_)) => CopiedValue::InItem,
            (None, ValueRef::Large(large)) if large.len() > PART_LEN => {
                CopiedValue::Shared(Arc::clone(large))
            }
            (None, ValueRef::Large(large)) => {
                CopiedValue::Bytes(Vec::from_iter(large.chunks()).concat().into())
            }
        };
        let copy = Copied { item: entry.item.bytes().into(), value, offset: None };
        self.len += copy.len(entry.key());
        self.copies.insert(entry.key().into(), copy);
    }
}

impl Copied {
    /// Returns the bytes outside the budget.
    fn len(&self, key: &[u8]) -> usize {
        let value_len = match &self.value {
            CopiedValue::InItem | CopiedValue::Shared(_) => 0,
            CopiedValue::Bytes(bytes) => bytes.len(),
            CopiedValue::Collection(frozen) => size_of::<Frozen>() + frozen.len(),
        };
        NAME_OVERHEAD + size_of::<Self>() + key.len() + self.item.len() + value_len
    }
}

impl Shard {
    /// Keeps `capture` current until it is taken by its `id`, or dropped.
    pub fn keep_capture(&mut self, id: u128, capture: Capture, now: UnixTime) {
        let (all, mut charge) =
            (&mut self.normal.captures.0, Charge(Arc::clone(&self.normal.budget), 0));
        if all.len() == CAPTURES_MAX {
            all.remove(0);
        }
        charge.set(capture.len.saturating_sub(capture.value_len_max) as u64);
        all.push(Kept { id, kept_at: now, capture, charge });
    }

    /// Takes a kept capture of a slot. Returns `None` if it has been dropped.
    pub fn take_capture(&mut self, id: u128, ns: NamespaceId, slot: Slot) -> Option<Capture> {
        let all = &mut self.normal.captures.0;
        let idx =
            all.iter().position(|it| (it.id, it.capture.ns, it.capture.slot) == (id, ns, slot))?;
        Some(all.remove(idx).capture)
    }

    /// Call this before any change of the entry at `target`.
    #[inline]
    pub(super) fn preserve(
        &mut self,
        target: Target<'_>,
        found: Option<Found>,
        intent: Intent<'_>,
    ) {
        if !self.normal.captures.is_empty() {
            let entry = found.map(|it| self.stores[it.store_idx].entry(it.table_entry));
            self.normal.captures.preserve((target.ns, target.key_hash), target.key, entry, intent);
        }
    }
}
