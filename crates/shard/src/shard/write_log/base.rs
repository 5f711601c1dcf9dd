//! Writes the logged entries of a shard to its log again, so that the earlier files can go.
//!
//! The scan runs in short steps between the changes, like that of a transfer, and needs no copies.
//! A replay ignores the edit of an entry that the scan has yet to reach. A large collection is
//! written empty, and its elements follow in chunks.

use ringhold_cluster::testing::coverage::mark;
use ringhold_store::collection::{Chunk, DeltaWriter};
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Target;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{RecordKind, Scope};
use crate::shard::ShardState;
use crate::shard::effect::{Base, CollectionEffect};

/// Bytes of entries that one step goes through while it holds the shard's lock.
pub const SCAN_STEP_LEN: usize = 32 * 1024;
/// The bytes that a visit to a slot counts as, even if it is empty.
const VISIT_LEN: usize = 64;
/// Number of entries between two hints about the size of a table.
const HINT_INTERVAL: usize = 32;
/// The id of the scan in a collection. Those of transfers are lower.
const CURSOR_ID: u32 = u32::MAX;

/// The rest of a scan.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The tables that are left. The last is the current one.
    tables: Vec<(NamespaceId, Slot)>,
    /// Where that one continues, or `None` once only its large collections are left.
    fragment: Option<u32>,
    chunked: Vec<Chunked>,
}

/// A large collection of the current table that has yet to be written whole.
#[derive(Debug)]
struct Chunked {
    key: Box<[u8]>,
    has_begun: bool,
}

impl Cursor {
    /// Notes that the entry of `key` has been written whole, so that no chunk may follow.
    pub(super) fn forget(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        if self.tables.last() == Some(&(namespace, slot)) {
            self.chunked.retain(|it| *it.key != *key);
        }
    }
}

impl ShardState {
    /// Starts a scan, and abandons any earlier one. All later records must go to the new file.
    pub fn begin_base(&mut self) {
        let is_logged = |namespace: &NamespaceId| {
            self.log.write_log.scope == Scope::All
                || self.store.has_protected_entries_in(*namespace)
        };
        let mut tables = Vec::new();
        for namespace in self.store.namespaces().filter(is_logged) {
            tables
                .extend(self.store.used_slots(namespace, Slot::MIN).map(|slot| (namespace, slot)));
        }
        self.log.write_log.base = Some(Cursor { tables, fragment: Some(0), chunked: Vec::new() });
        let has_attempts = self.open_attempts().next().is_some();
        self.log.intents.has_changed |= has_attempts;
    }

    /// Continues the scan, and returns the bytes that it has written. Returns `None` at its end.
    pub fn continue_base(&mut self) -> Option<usize> {
        let mut cursor = self.log.write_log.base.take().filter(|it| !it.tables.is_empty())?;
        let start = self.log.write_log.open.len();
        let mut len = 0;
        while len < SCAN_STEP_LEN
            && let Some(&(namespace, slot)) = cursor.tables.last()
        {
            len += VISIT_LEN;
            if let Some(collection) = cursor.chunked.last_mut() {
                match self.write_chunk(namespace, slot, collection) {
                    Some(chunk_len) => len += chunk_len,
                    None => drop(cursor.chunked.pop()),
                }
            } else if cursor.fragment.is_some() {
                len += self.write_entries(namespace, slot, &mut cursor);
            } else {
                cursor.tables.pop();
                cursor.fragment = Some(0);
            }
        }
        self.log.write_log.base = Some(cursor);
        Some(self.log.write_log.open.len() - start)
    }

    /// Writes the next entries of a table, and returns the bytes that it has gone through.
    fn write_entries(&mut self, namespace: NamespaceId, slot: Slot, cursor: &mut Cursor) -> usize {
        let buffer = &mut self.log.write_log;
        let entries = self.store.slot_stats(namespace, slot).entries;
        let fragments = cursor.fragment.unwrap_or(u32::MAX)..u32::MAX;
        let mut len = 0;
        let mut count = 0;
        cursor.fragment =
            self.store.scan_range(namespace, slot, fragments, SCAN_STEP_LEN, |entry| {
                len += entry.key().len() + entry.stored_len().min(SCAN_STEP_LEN);
                if !buffer.covers(namespace, entry.deadlines().lifetime()) {
                    return;
                }
                if entry.trees().is_some() && entry.stored_len() >= SCAN_STEP_LEN {
                    return cursor
                        .chunked
                        .push(Chunked { key: entry.key().into(), has_begun: false });
                }
                buffer
                    .write(RecordKind::Base, slot, |it, types| it.entry(namespace, &entry, types));
                if count % HINT_INTERVAL == 0 && entries > HINT_INTERVAL as u64 {
                    buffer.write(RecordKind::Base, slot, |it, _| it.reserve(namespace, entries));
                }
                count += 1;
            });
        len
    }

    /// Writes the next part of a collection and returns its length, or `None` if there is no more.
    fn write_chunk(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        Chunked { key, has_begun }: &mut Chunked,
    ) -> Option<usize> {
        let key_hash = KeyHash { slot, hash: self.log.seed.hash(key) };
        let target = Target { ns: namespace, key, key_hash, now: UnixTime(0) };
        let Lookup::Hit(entry) = self.store.peek(namespace, key, key_hash, target.now) else {
            return None;
        };
        let (version, deadlines) = (entry.version(), entry.deadlines());
        let buffer = &mut self.log.write_log;
        if !buffer.covers(namespace, deadlines.lifetime()) {
            return None;
        }
        // An entry of another form has been logged whole by the write that made it.
        let kind = entry.trees()?.kind();
        let chunk = match std::mem::replace(has_begun, true) {
            true => self.store.next_collection_chunk(target, CURSOR_ID, SCAN_STEP_LEN),
            false => Chunk::Lost,
        };
        let (base, elements) = match chunk {
            Chunk::Done => return None,
            Chunk::Lost => {
                mark("log.chunked");
                self.store.begin_collection_transfer(target, CURSOR_ID);
                (Base::Empty(deadlines), DeltaWriter::new(kind))
            }
            Chunk::Elements(elements) => (Base::Version(version), elements),
        };
        let effect = CollectionEffect { namespace, key, version, base, delta: elements.delta() };
        buffer.write(RecordKind::Base, slot, |it, _| it.collection(&effect));
        Some(effect.delta.bytes().len())
    }
}
