//! A reference model of the engine, whose state is built only from logged changes.
//!
//! The model also implements the caller's side of the [`Log`]: it assigns versions, tracks slot
//! roles and decides which entries may be removed. A removal that it did not allow fails the test.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines, Lifetime, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::entry::{Change, ChangeValue, EntryRef, Log, Role, ValueRef};

/// An entry's value and metadata, as a reader sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) value: Vec<u8>,
    pub(super) kind: u8,
    pub(super) deadlines: Deadlines,
    pub(super) client_flags: u32,
    pub(super) content_type: ContentTypeId,
    pub(super) version: Version,
}

impl Content {
    pub(super) fn of(entry: &EntryRef<'_>) -> Self {
        let value = match entry.value().unwrap().get() {
            ValueRef::Bytes(bytes) => bytes.to_vec(),
            ValueRef::Large(large) => large.chunks().flatten().copied().collect(),
        };
        Self {
            value,
            kind: entry.kind(),
            deadlines: entry.deadlines(),
            client_flags: entry.client_flags(),
            content_type: content_type_id(entry.content_type()),
            version: entry.version(),
        }
    }
}

/// A scan in progress, with the keys that it must still return and those that it has returned.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) ns: NamespaceId,
    pub(super) slot: Slot,
    pub(super) from: u32,
    /// Keys that have existed since the scan began and have not been returned yet.
    pub(super) pending: BTreeSet<Vec<u8>>,
    pub(super) seen: BTreeSet<Vec<u8>>,
}

/// Number of logged removals of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RemovalCounts {
    pub(super) evicted: u64,
    pub(super) expired: u64,
    pub(super) deleted: u64,
    pub(super) cleared: u64,
}

/// The entries of one namespace and slot, indexed by key.
type Table = BTreeMap<Vec<u8>, Content>;

/// The reference model of an engine with any number of shards.
#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) tables: BTreeMap<(NamespaceId, Slot), Table>,
    pub(super) now: UnixTime,
    pub(super) scan: Option<Scan>,
    pub(super) removals: RemovalCounts,
    /// The namespace and lifetime of each entry that the current call has evicted.
    pub(super) evicted: Vec<(NamespaceId, Lifetime)>,
    /// Slots that have the backup role.
    pub(super) backups: BTreeSet<Slot>,
    /// Slots whose entries may not be removed at the moment.
    pub(super) blocked_slots: BTreeSet<Slot>,
    /// The version that accompanies the next change applied to a backup slot.
    pub(super) replicated_version: Option<Version>,
    version: u64,
}

impl Model {
    pub(super) fn entry(&self, ns: NamespaceId, slot: Slot, key: &[u8]) -> Option<&Content> {
        self.tables.get(&(ns, slot))?.get(key)
    }

    /// Returns the entry if it exists and has not expired.
    pub(super) fn visible(&self, ns: NamespaceId, slot: Slot, key: &[u8]) -> Option<&Content> {
        self.entry(ns, slot, key).filter(|content| !content.deadlines.is_expired(self.now))
    }

    pub(super) fn entries(&self) -> usize {
        self.tables.values().map(BTreeMap::len).sum()
    }

    pub(super) fn role(&self, slot: Slot) -> Role {
        if self.backups.contains(&slot) { Role::Backup } else { Role::Primary }
    }

    /// Returns a version that a remote primary could assign next, skipping `step` versions.
    pub(super) fn version_after(&self, step: u64) -> Version {
        Version(self.version + 1 + step)
    }

    /// Exempts a missing or expired key from the current scan, because it has not existed
    /// continuously.
    fn exempt_from_scan(&mut self, ns: NamespaceId, slot: Slot, key: &[u8]) {
        if self.visible(ns, slot, key).is_none()
            && let Some(scan) = self.scan.as_mut().filter(|scan| (scan.ns, scan.slot) == (ns, slot))
        {
            scan.pending.remove(key);
        }
    }

    fn remove(&mut self, ns: NamespaceId, slot: Slot, key: &[u8]) -> Content {
        if let Some(scan) = self.scan.as_mut().filter(|scan| (scan.ns, scan.slot) == (ns, slot)) {
            scan.pending.remove(key);
        }
        let table = self.tables.get_mut(&(ns, slot)).expect("a removed entry existed");
        table.remove(key).expect("a removed entry existed")
    }

    fn put(&mut self, ns: NamespaceId, slot: Slot, key: &[u8], content: Content) {
        self.tables.entry((ns, slot)).or_default().insert(key.to_vec(), content);
    }
}

impl Log for Model {
    fn append(&mut self, ns: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        let replicated_version = self.replicated_version.filter(|_| self.backups.contains(&slot));
        self.version =
            replicated_version.map_or(self.version + 1, |version| self.version.max(version.0));
        let version = replicated_version.unwrap_or(Version(self.version));
        let is_allowed = self.may_remove(slot);
        match change {
            Change::Put { key, value, kind, deadlines, client_flags, content_type } => {
                let value = match value {
                    ChangeValue::Bytes(bytes) => bytes.to_vec(),
                    ChangeValue::Collection(_) => unreachable!("only strings are stored"),
                    ChangeValue::Large(large) => large.chunks().flatten().copied().collect(),
                };
                let content = Content {
                    value,
                    kind,
                    deadlines,
                    client_flags,
                    content_type: content_type_id(content_type),
                    version,
                };
                self.exempt_from_scan(ns, slot, key);
                self.put(ns, slot, key, content);
            }
            Change::Touch { key, deadlines } => {
                self.exempt_from_scan(ns, slot, key);
                let table = self.tables.get_mut(&(ns, slot)).expect("a touched entry exists");
                table.get_mut(key).expect("a touched entry exists").deadlines = deadlines;
            }
            Change::Delete { key } => {
                self.remove(ns, slot, key);
                self.removals.deleted += 1;
            }
            Change::Expire { key } => {
                assert!(is_allowed, "an unremovable entry is not expired");
                let content = self.remove(ns, slot, key);
                assert!(content.deadlines.is_expired(self.now), "the entry is past its deadline");
                self.removals.expired += 1;
            }
            Change::Evict { key } => {
                assert!(is_allowed, "an unremovable entry is not evicted");
                let content = self.remove(ns, slot, key);
                self.evicted.push((ns, content.deadlines.lifetime()));
                self.removals.evicted += 1;
            }
            Change::Edit { .. } => unreachable!("only strings are stored"),
            Change::Clear => {
                let cleared = self.tables.remove(&(ns, slot)).unwrap_or_default();
                self.removals.cleared += u64::try_from(cleared.len()).expect("count is in range");
                if let Some(scan) = self.scan.as_mut()
                    && (scan.ns, scan.slot) == (ns, slot)
                {
                    scan.pending.clear();
                }
            }
        }
        version
    }

    fn may_remove(&self, slot: Slot) -> bool {
        !self.backups.contains(&slot) && !self.blocked_slots.contains(&slot)
    }
}

/// Returns the id of a content type. The model never stores inline text.
fn content_type_id(content_type: ContentType<'_>) -> ContentTypeId {
    match content_type {
        ContentType::Interned(id) => id,
        ContentType::Text(text) => panic!("unexpected inline content type {text:?}"),
    }
}
