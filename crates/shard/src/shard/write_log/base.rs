//! Writes the logged entries of a shard to its log again, so that the earlier files can go.
//!
//! The scan runs in short steps between the changes, like that of a transfer, and needs no copies.
//! A replay ignores the edit of an entry that the scan has yet to reach. A large collection is
//! written empty, and its elements follow in chunks.

use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::rewrite::{DueEntry, VISIT_LEN};
use super::{RecordKind, Scope};
use crate::shard::ShardState;

/// Bytes of entries that one step goes through while it holds the shard's lock.
pub const SCAN_STEP_LEN: usize = 32 * 1024;
/// Number of entries between two hints about the size of a table.
const HINT_INTERVAL: usize = 32;

/// The rest of a scan.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The tables that are left. The last is the current one.
    tables: Vec<(NamespaceId, Slot)>,
    /// Where that one continues, or `None` once only its large collections are left.
    fragment: Option<u32>,
    chunked: Vec<DueEntry>,
}

impl Cursor {
    /// Leaves the entry of `key` to its rewrite.
    pub(super) fn forget(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        self.chunked.retain(|entry| !entry.is(namespace, slot, key));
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
        self.log.write_log.rewrites.restart();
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
                let (part_len, has_more) = self.write_part(RecordKind::Base, collection);
                len += part_len;
                if !has_more {
                    cursor.chunked.pop();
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
                let rewritten = buffer.rewrites.current.as_ref();
                if !buffer.covers(namespace, entry.deadlines().lifetime())
                    || rewritten.is_some_and(|due| due.is(namespace, slot, entry.key()))
                {
                    return;
                }
                if entry.trees().is_some() && entry.stored_len() >= SCAN_STEP_LEN {
                    return cursor.chunked.push(DueEntry::new(namespace, slot, entry.key()));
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
}
