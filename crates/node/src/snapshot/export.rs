//! Reads a slot into [pages](super::page).
//!
//! The cursor holds all state, and every replica has the same order and versions. An export can
//! therefore continue on another primary. The slot may change between two pages. A hash or set that
//! spans them is then read as by `HSCAN`, and any other value starts over.

use ringhold_cluster::codec::{Encode, encoded_struct};
use ringhold_shard::{Key, ShardState};
use ringhold_store::collection::{DeltaWriter, Element, Kind, View};
use ringhold_store::entry::{EntryRef, Lookup, ValueRef};
use ringhold_store::hash::{FRAGMENT_BITS, KeyHash};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};

use super::page::{Contents, PageHeader, Part, Record};
use crate::state::NodeState;

/// The bytes of entries after which a page ends, and the size of a part of a large value.
pub(crate) const PAGE_LEN: usize = 128 * 1024;
/// Number of times that a changing value starts over before it is left out.
const RESTARTS_MAX: u8 = 5;

/// A position in a slot. The default is its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor {
    fragment: u32,
    /// Set at a fragment with a large value. Its entries are then read one by one, in key order.
    value: Option<ValueCursor>,
}

encoded_struct!(Cursor { fragment, value });

#[derive(Clone, Debug, Default)]
struct ValueCursor {
    key: Vec<u8>,
    /// The kind and version of the entry when the last part was read.
    kind: u8,
    version: Version,
    /// The next byte, rank or hash.
    next: u64,
    /// See [`Part::After`]. `None` until a part has been written.
    offset: Option<u64>,
    restart_count: u8,
    /// The deadline in the first part. All parts repeat it, so that they expire together.
    hard_ms: Option<u64>,
}

encoded_struct!(ValueCursor { key, kind, version, next, offset, restart_count, hard_ms });

impl Cursor {
    /// Returns whether a value has been read in part.
    pub(crate) fn is_within_value(&self) -> bool {
        self.value.as_ref().is_some_and(|value| value.next > 0)
    }

    /// Returns whether a cursor from a client is in range.
    pub(crate) fn is_valid(&self) -> bool {
        self.fragment < 1 << FRAGMENT_BITS
    }
}

/// One slot of one namespace, at one time.
#[derive(Clone, Copy)]
pub(crate) struct Export<'a> {
    pub(crate) shard: &'a ShardState,
    pub(crate) node: &'a NodeState,
    pub(crate) namespace: NamespaceId,
    pub(crate) slot: Slot,
    pub(crate) now: Now,
}

impl Export<'_> {
    /// Replaces `page` with the one at `cursor`, or empties it if that has no records. Returns the
    /// next cursor, or `None` at the end of the slot.
    pub(crate) fn read_page(&self, cursor: Cursor, page: &mut Vec<u8>) -> Option<Cursor> {
        let Self { shard, node, namespace, slot, now } = *self;
        let slot_entry_count = shard.store().slot_stats(namespace, slot).entries;
        let (clock_ms, wall_ms) = (self.clock().0, node.clock.wall(now).unix().0);
        page.clear();
        PageHeader { namespace, slot, slot_entry_count, clock_ms, wall_ms }.encode(page);
        let (header_len, Cursor { fragment, value }) = (page.len(), cursor);
        let next = match value {
            None => self.write_small_entries(fragment, page),
            Some(mut value) => match self.continue_value(&mut value, page) {
                true => Some(Cursor { fragment, value: Some(value) }),
                false => self.next_value(fragment, Some(&value.key)),
            },
        };
        if page.len() == header_len {
            page.clear();
        }
        next
    }

    fn clock(&self) -> UnixTime {
        self.shard.clock(self.slot, self.now)
    }

    fn scan(&self, from: u32, len: usize, visit: impl FnMut(EntryRef<'_>)) -> Option<u32> {
        self.shard.store().scan(self.namespace, self.slot, from, len, self.clock(), visit)
    }

    fn write_small_entries(&self, from: u32, page: &mut Vec<u8>) -> Option<Cursor> {
        let (mut fragment, mut fragment_start, mut has_large) = (from, page.len(), false);
        let next = self.scan(from, PAGE_LEN, |entry| {
            if entry.fragment() != fragment {
                (fragment, fragment_start) = (entry.fragment(), page.len());
            }
            // A large entry ends the scan with its fragment.
            has_large |= entry.stored_len() >= PAGE_LEN;
            let mut value = ValueCursor::default();
            while !has_large && self.write_part(&entry, &mut value, page) {}
        });
        if has_large {
            page.truncate(fragment_start);
            return self.next_value(fragment, None);
        }
        next.map(|fragment| Cursor { fragment, value: None })
    }

    /// Returns the cursor of the key that follows `after` at `fragment`, or of the next fragment.
    fn next_value(&self, fragment: u32, after: Option<&[u8]>) -> Option<Cursor> {
        let mut keys = Vec::new();
        self.scan(fragment, 0, |entry| {
            if entry.fragment() == fragment && Some(entry.key()) > after {
                keys.push(entry.key().to_vec());
            }
        });
        let value = keys.into_iter().min().map(|key| ValueCursor { key, ..ValueCursor::default() });
        Some(Cursor { fragment: fragment + u32::from(value.is_none()), value })
            .filter(Cursor::is_valid)
    }

    /// Writes the next part of a value that may have changed. Returns whether more follow.
    fn continue_value(&self, value: &mut ValueCursor, page: &mut Vec<u8>) -> bool {
        let at = KeyHash { slot: self.slot, hash: self.node.hash_seed.hash(&value.key) };
        let key = Key { namespace: self.namespace, bytes: &value.key, at };
        let Lookup::Hit(entry) = self.shard.peek(key, self.now) else {
            if value.offset.is_some() {
                Record::empty(&value.key, Part::Withdrawn).encode(page);
            }
            return false;
        };
        let may_continue = entry.kind() == value.kind
            && (entry.version() == value.version
                || Kind::of(value.kind).is_some_and(is_unordered) && entry.trees().is_some());
        if !may_continue {
            if value.restart_count >= RESTARTS_MAX {
                Record::empty(&value.key, Part::Unstable).encode(page);
                return false;
            }
            if value.offset.take().is_some() {
                Record::empty(&value.key, Part::Withdrawn).encode(page);
                value.restart_count += 1;
            }
            (value.kind, value.version, value.next) = (entry.kind(), entry.version(), 0);
        }
        self.write_part(&entry, value, page)
    }

    /// Writes the part of `entry` at `value`, and advances it. Returns whether more parts follow.
    #[inline]
    fn write_part(
        &self,
        entry: &EntryRef<'_>,
        value: &mut ValueCursor,
        page: &mut Vec<u8>,
    ) -> bool {
        let from = usize::try_from(value.next).unwrap_or(usize::MAX);
        let mut write = |contents: Contents<'_>, count: usize| {
            if value.offset.is_none() {
                value.hard_ms = entry.deadlines().hard.map(UnixTime::as_millis);
            }
            let record = Record {
                key: entry.key(),
                part: value.offset.map_or(Part::First, Part::After),
                version: entry.version(),
                deadlines: Deadlines { hard: value.hard_ms.map(UnixTime), ..entry.deadlines() },
                client_flags: entry.client_flags(),
                content_type: &self.node.content_types.text(entry.content_type()),
                contents,
            };
            record.encode(page);
            value.offset = Some(value.offset.unwrap_or(0).saturating_add(count as u64));
        };
        let next = if let Some(trees) = entry.trees() {
            let (elements, next) = elements_from(trees.view(self.clock()), from);
            let delta = elements.delta();
            if delta.adds() {
                write(
                    Contents::Elements(delta),
                    delta.elements().filter(|it| it.deadline.is_none()).count(),
                );
            }
            next
        } else {
            match entry.value() {
                ValueRef::Bytes(bytes) => {
                    write(Contents::Bytes(entry.kind(), bytes), bytes.len());
                    None
                }
                ValueRef::Large(large) => {
                    let mut bytes = Vec::new();
                    while bytes.len() < PAGE_LEN && from + bytes.len() < large.len() {
                        bytes.extend_from_slice(large.chunk_at(from + bytes.len()));
                    }
                    write(Contents::Bytes(entry.kind(), &bytes), bytes.len());
                    Some(from + bytes.len()).filter(|end| *end < large.len()).map(|end| end as u64)
                }
            }
        };
        next.inspect(|next| value.next = *next).is_some()
    }
}

/// Returns whether the elements of a collection can be added in any order, and more than once.
pub(super) fn is_unordered(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet)
}

/// Returns one part of a collection, and the position of the next.
fn elements_from(view: View<'_>, from: usize) -> (DeltaWriter, Option<u64>) {
    let mut part = DeltaWriter::new(view.kind());
    let mut add = |element: Element<'_>| {
        part.put(element);
        part.delta().bytes().len() < PAGE_LEN
    };
    let next = if is_unordered(view.kind()) {
        view.scan(from as u64, |element| element.is_none_or(&mut add))
    } else {
        let last = view.range(from.min(view.len())..view.len()).position(|element| !add(element));
        last.map(|last| from + last + 1).filter(|end| *end < view.len()).map(|end| end as u64)
    };
    (part, next)
}
