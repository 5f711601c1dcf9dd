//! Reads slots in steps as they were at one moment, while commands keep changing them.
//!
//! A [`Capture`] scans the slots of one shard, and skips the entries whose version is later than
//! the moment. Between two steps the shard [keeps](kept) it, and [copies](copy) each unread entry
//! before its first change. The copies are read first, so they stay few.

mod account;
mod copy;
mod kept;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use core::ops::Bound::{Excluded, Unbounded};

pub use account::Account;
use copy::Copied;
pub(crate) use kept::Captures;
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{Shard, Target};
use crate::collection::Delta;
use crate::collection::frozen::NAME_OVERHEAD;
pub use crate::collection::frozen::PART_LEN;
use crate::compression::Damaged;
use crate::entry::EntryRef;
use crate::entry::RawValue;
use crate::hash::KeyHash;
use crate::item::Item;

/// An entry, or a part of one.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    /// The namespace of the entry.
    pub ns: NamespaceId,
    /// Its slot.
    pub slot: Slot,
    /// Its key.
    pub key: &'a [u8],
    /// The bytes, or the elements without a deadline, in the earlier parts. `None` in the first.
    pub offset: Option<u64>,
    /// This part of the value.
    pub contents: Contents<'a>,
    /// Whether further parts follow.
    pub has_more: bool,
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

/// The state of a slot that a capture reads.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Entries that have expired at this time are left out.
    pub clock: UnixTime,
    /// No entry has a higher version, and every later write does unless it is a move.
    pub version: Version,
}

/// How far a read goes. Each stage includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The copies that hold a whole value.
    Copies,
    /// Those that still share a large value with the store.
    Shared,
    /// The entries that have not changed.
    Scan,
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

/// A place in the order of the scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    ns: NamespaceId,
    slot: Slot,
    fragment: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    at: Position,
    key: Box<[u8]>,
}

impl Name {
    fn of(ns: NamespaceId, slot: Slot, entry: EntryRef<'_>) -> Self {
        Self { at: Position { ns, slot, fragment: entry.fragment() }, key: entry.key().into() }
    }

    fn len(&self) -> usize {
        NAME_OVERHEAD + self.key.len()
    }

    /// Returns the entry that has this name now, even if it has expired.
    fn find<'s>(&self, shard: &'s Shard) -> Option<EntryRef<'s>> {
        let key_hash = KeyHash { slot: self.at.slot, hash: shard.normal.seed.hash(&self.key) };
        let found =
            shard.find(Target { ns: self.at.ns, key: &self.key, key_hash, now: UnixTime(0) })?;
        Some(shard.stores[found.store_idx].entry(found.table_entry))
    }
}

/// The progress of reading some namespaces in some slots of one shard.
#[derive(Debug, Default)]
pub struct Capture {
    /// In ascending order.
    namespaces: Arc<[NamespaceId]>,
    slots: BTreeMap<Slot, Moment>,
    /// Where the scan continues. `None` at its end.
    next: Option<Position>,
    /// The entries ahead of the scan that were copied or moved in, and may have an old version.
    copied: BTreeSet<Name>,
    /// The slots that have been copied whole. Their later contents can have any version.
    detached: BTreeSet<(NamespaceId, Slot)>,
    owned: VecDeque<(Name, Copied)>,
    shared: BTreeMap<Name, Copied>,
    /// The last shared copy that has been read in part.
    current: Option<Name>,
    /// Bytes of the names and copies, and the most that one copy has had.
    len: usize,
    value_len_max: usize,
    has_damage: bool,
}

impl Capture {
    /// Starts to read `namespaces`, which must be in ascending order.
    #[must_use]
    pub fn new(namespaces: Arc<[NamespaceId]>, slots: BTreeMap<Slot, Moment>) -> Self {
        assert!(namespaces.is_sorted_by(|one, next| one < next), "the namespaces ascend");
        let first = namespaces.first().zip(slots.keys().next());
        let next = first.map(|(&ns, &slot)| Position { ns, slot, fragment: 0 });
        Self { namespaces, slots, next, ..Self::default() }
    }

    /// Returns whether the capture includes `slot` of `ns`.
    #[must_use]
    pub fn covers(&self, ns: NamespaceId, slot: Slot) -> bool {
        self.slots.contains_key(&slot) && self.namespaces.binary_search(&ns).is_ok()
    }

    /// Returns whether it has left out a [damaged](crate::compression::Damaged) value.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        self.has_damage
    }

    /// Returns whether a read up to `stage` may find anything.
    #[must_use]
    pub fn has_more(&self, stage: Stage) -> bool {
        !self.owned.is_empty()
            || stage >= Stage::Shared && !self.shared.is_empty()
            || stage == Stage::Scan && self.next.is_some()
    }

    /// Goes through about [`PART_LEN`] bytes of entries, and returns that number. The parts of a
    /// value come in order. Before the shard changes, it must [keep](Shard::keep_capture) this.
    pub fn read(&mut self, shard: &Shard, stage: Stage, mut visit: impl FnMut(Piece<'_>)) -> usize {
        let mut len = 0;
        while len < PART_LEN && self.has_more(stage) {
            len += match self.take_copy() {
                Some((name, copy)) => self.read_copy(name, copy, shard, &mut visit),
                None => self.scan(PART_LEN - len, shard, &mut visit),
            };
        }
        len
    }

    fn take_copy(&mut self) -> Option<(Name, Copied)> {
        let current = || self.shared.remove_entry(&self.current.take()?);
        self.owned.pop_front().or_else(current).or_else(|| self.shared.pop_first())
    }

    /// Visits the next part of a copy, and returns its length.
    fn read_copy(
        &mut self,
        name: Name,
        mut copy: Copied,
        shard: &Shard,
        visit: &mut impl FnMut(Piece<'_>),
    ) -> usize {
        self.len -= name.len() + copy.len();
        let (len, has_more) = copy.read(&name, shard, visit);
        if has_more {
            self.len += name.len() + copy.len();
            if copy.is_shared() {
                self.current = Some(name.clone());
                self.shared.insert(name, copy);
            } else {
                self.owned.push_front((name, copy));
            }
        } else if name.find(shard).is_none_or(|it| it.version() > self.slots[&name.at.slot].version)
            && self.copied.remove(&name)
        {
            // No transaction is open, so no rollback can bring the old version back.
            self.len -= name.len();
        }
        len
    }

    /// Scans up to `len_max` bytes of one slot. Returns the bytes of the items that it passed.
    fn scan(&mut self, len_max: usize, shard: &Shard, visit: &mut impl FnMut(Piece<'_>)) -> usize {
        let from @ Position { ns, slot, fragment } = self.next.expect("the scan has not ended");
        let (moment, mut len) = (self.slots[&slot], 1);
        let end = if self.detached.contains(&(ns, slot)) { fragment } else { u32::MAX };
        let rest = shard.scan_range(ns, slot, fragment..end, len_max, |entry| {
            let (key, item) = (entry.key(), entry.item);
            len += item.len() + entry.saved_len();
            if !moment.includes(item)
                || self.copied.first().is_some_and(|it| (it.at.ns, it.at.slot) == (ns, slot))
                    && self.copied.contains(&Name::of(ns, slot, entry))
            {
                return;
            }
            if item.is_large() {
                return self.copy(Name::of(ns, slot, entry), entry, moment.clock);
            }
            let Ok(value) = entry.value().map(RawValue::into_bytes) else {
                return self.has_damage = true;
            };
            let contents = Contents::Bytes(entry.kind(), &value);
            visit(Piece { ns, slot, key, offset: None, contents, has_more: false, item });
        });
        self.next =
            rest.map(|fragment| Position { fragment, ..from }).or_else(|| self.after(from, shard));
        while self.copied.first().is_some_and(|it| !self.is_ahead(it.at)) {
            self.len -= self.copied.pop_first().map_or(0, |it| it.len());
        }
        len
    }

    /// Returns the start of the slot that follows that of a position.
    fn after(&self, Position { ns, slot, .. }: Position, shard: &Shard) -> Option<Position> {
        if let Some((&slot, _)) = self.slots.range((Excluded(slot), Unbounded)).next() {
            return Some(Position { ns, slot, fragment: 0 });
        }
        let &ns = self.namespaces.iter().find(|it| **it > ns && shard.store(**it).is_some())?;
        Some(Position { ns, slot: *self.slots.keys().next()?, fragment: 0 })
    }

    fn is_ahead(&self, at: Position) -> bool {
        self.next.is_some_and(|next| at >= next)
    }

    /// Returns whether the capture may still need what the store has at a position.
    fn needs(&self, at @ Position { ns, slot, .. }: Position) -> bool {
        (self.is_ahead(at) || !self.shared.is_empty())
            && self.covers(ns, slot)
            && !self.detached.contains(&(ns, slot))
    }

    /// Saves what the capture still needs of `entry`.
    fn preserve(&mut self, ns: NamespaceId, slot: Slot, entry: EntryRef<'_>, intent: Intent<'_>) {
        let at = Position { ns, slot, fragment: entry.fragment() };
        if !self.needs(at) {
            return;
        }
        let (moment, name) = (self.slots[&slot], || Name::of(ns, slot, entry));
        if self.is_ahead(at) && moment.includes(entry.item) && self.copied.insert(name()) {
            let name = name();
            self.len += name.len();
            self.copy(name, entry, moment.clock);
        }
        if entry.item.is_large()
            && let Some((name, mut copy)) = self.shared.remove_entry(&name())
        {
            self.len -= name.len() + copy.len();
            copy.prepare(entry, intent);
            // New elements could otherwise grow the copy without bound.
            self.value_len_max = self.value_len_max.max(copy.len().min(entry.stored_len()));
            self.add_copy(name, copy);
        }
    }

    /// Returns whether the removal of a large `entry` would copy its value.
    fn will_copy(&self, ns: NamespaceId, slot: Slot, entry: EntryRef<'_>) -> bool {
        let (at, name) =
            (Position { ns, slot, fragment: entry.fragment() }, || Name::of(ns, slot, entry));
        entry.item.is_large()
            && self.needs(at)
            && (self.shared.contains_key(&name())
                || self.is_ahead(at)
                    && self.slots[&slot].includes(entry.item)
                    && !self.copied.contains(&name()))
    }

    fn copy(&mut self, name: Name, entry: EntryRef<'_>, clock: UnixTime) {
        match Copied::of(entry, clock) {
            Ok(copy) => self.add_copy(name, copy),
            Err(Damaged) => self.has_damage = true,
        }
    }

    fn add_copy(&mut self, name: Name, copy: Copied) {
        self.len += name.len() + copy.len();
        if copy.is_shared() {
            self.shared.insert(name, copy);
        } else {
            self.owned.push_back((name, copy));
        }
    }
}

impl Moment {
    fn includes(self, item: Item<'_>) -> bool {
        item.version() <= self.version && !item.is_expired(self.clock)
    }
}
