//! Writes an entry whole that no change describes, as after `PERSIST` or `RENAME`.
//!
//! Such entries can fill the memory, so they are not copied at once. They are written in steps
//! between the changes, and a large collection in chunks. A section that ends before the last step
//! is [partial](super::Section::whole_from).

use std::collections::BTreeSet;
use std::mem;

use ringhold_cluster::testing::coverage::mark;
use ringhold_store::collection::{Chunk, DeltaWriter};
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Target;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{RecordKind, SCAN_STEP_LEN};
use crate::shard::ShardState;
use crate::shard::effect::{Base, CollectionEffect};

/// The bytes that a visit to a slot or an entry counts as, even if it writes nothing.
pub(super) const VISIT_LEN: usize = 64;
/// The id of the log's cursor in a collection. Those of transfers are lower.
const CURSOR_ID: u32 = u32::MAX;

/// An entry that has yet to be written whole.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DueEntry {
    namespace: NamespaceId,
    slot: Slot,
    key: Box<[u8]>,
    /// Whether the log has its first chunks.
    has_begun: bool,
}

impl DueEntry {
    pub(super) fn new(namespace: NamespaceId, slot: Slot, key: &[u8]) -> Self {
        Self { namespace, slot, key: key.into(), has_begun: false }
    }

    pub(super) fn is(&self, namespace: NamespaceId, slot: Slot, key: &[u8]) -> bool {
        self.namespace == namespace && self.slot == slot && *self.key == *key
    }
}

/// The entries that are due. A base leaves out the current one, or their chunks would mix.
#[derive(Debug, Default)]
pub(super) struct Rewrites {
    pub(super) current: Option<DueEntry>,
    waiting: BTreeSet<DueEntry>,
}

impl Rewrites {
    pub(super) fn insert(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        self.current.take_if(|entry| entry.is(namespace, slot, key));
        self.waiting.insert(DueEntry::new(namespace, slot, key));
    }

    /// Starts the current entry again, because a new file lacks its first chunks.
    pub(super) fn restart(&mut self) {
        if let Some(entry) = self.current.take() {
            self.waiting.insert(DueEntry { has_begun: false, ..entry });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current.is_none() && self.waiting.is_empty()
    }
}

impl ShardState {
    /// Writes about [`SCAN_STEP_LEN`] bytes of the entries that are due, and returns their
    /// number. Returns `None` once none is left.
    pub fn continue_rewrites(&mut self) -> Option<usize> {
        let mut len = 0;
        while len < SCAN_STEP_LEN
            && let Some(mut entry) = self.take_rewrite()
        {
            let (part_len, has_more) = self.write_part(RecordKind::Change, &mut entry);
            len += VISIT_LEN + part_len;
            if has_more {
                self.log.write_log.rewrites.current = Some(entry);
            }
        }
        if self.log.write_log.rewrites.is_empty() { None } else { Some(len) }
    }

    fn take_rewrite(&mut self) -> Option<DueEntry> {
        let buffer = &mut self.log.write_log;
        if buffer.rewrites.current.is_some() {
            return buffer.rewrites.current.take();
        }
        let entry = buffer.rewrites.waiting.pop_first()?;
        mark("log.rewritten");
        if let Some(cursor) = &mut buffer.base {
            cursor.forget(entry.namespace, entry.slot, &entry.key);
        }
        Some(entry)
    }

    /// Writes the next part of `due`. Returns its length, and whether another may follow.
    pub(super) fn write_part(&mut self, record: RecordKind, due: &mut DueEntry) -> (usize, bool) {
        let DueEntry { namespace, slot, ref key, ref mut has_begun } = *due;
        let key_hash = KeyHash { slot, hash: self.log.seed.hash(key) };
        let target = Target { ns: namespace, key, key_hash, now: UnixTime(0) };
        let Lookup::Hit(entry) = self.store.peek(namespace, key, key_hash, target.now) else {
            return (0, false);
        };
        let version = entry.version();
        let deadlines = entry.deadlines();
        let buffer = &mut self.log.write_log;
        if !buffer.covers(namespace, deadlines.lifetime()) {
            return (0, false);
        }
        let Some(trees) = entry.trees().filter(|_| entry.stored_len() >= SCAN_STEP_LEN) else {
            buffer.write(record, slot, |writer, types| writer.entry(namespace, &entry, types));
            return (entry.stored_len(), false);
        };
        let kind = trees.kind();
        let chunk = if mem::replace(has_begun, true) {
            self.store.next_collection_chunk(target, CURSOR_ID, SCAN_STEP_LEN)
        } else {
            Chunk::Lost
        };
        let (base, elements) = match chunk {
            Chunk::Done => return (0, false),
            Chunk::Lost => {
                mark("log.chunked");
                self.store.begin_collection_transfer(target, CURSOR_ID);
                (Base::Empty(deadlines), DeltaWriter::new(kind))
            }
            Chunk::Elements(elements) => (Base::Version(version), elements),
        };
        let effect = CollectionEffect { namespace, key, version, base, delta: elements.delta() };
        buffer.write(record, slot, |writer, _| writer.collection(&effect));
        (effect.delta.bytes().len(), true)
    }
}
