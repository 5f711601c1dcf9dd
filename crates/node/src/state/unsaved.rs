//! Reports the changes that need a [flush file](crate::snapshot::flushes) or an
//! [early backup](crate::snapshot::schedule), because an automatic restore would undo them. So
//! would a merge of two clusters, which repeats the flushes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::flushes::{FlushChange, Links};
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::find;

use super::NodeState;

/// The namespaces that one request flushes. Besides the databases, it can reach only the one in
/// which it starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlushedSet {
    /// One bit for each database.
    databases: u16,
    other: Option<NamespaceId>,
}

const _: () = assert!(DATABASES as u32 <= u16::BITS, "each database has a bit");

impl FlushedSet {
    pub(crate) fn insert(&mut self, id: NamespaceId) {
        if id.0 < DATABASES {
            self.databases |= 1 << id.0;
        } else {
            self.other = Some(id);
        }
    }

    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        self.databases == 0 && self.other.is_none()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = NamespaceId> {
        let databases = (0..DATABASES).filter(move |id| self.databases >> id & 1 == 1);
        databases.map(NamespaceId).chain(self.other)
    }
}

/// The changes that the backup threads have not taken yet.
#[derive(Debug, Default)]
pub struct Unsaved {
    is_due: AtomicBool,
    /// Whether a start after a crash may load any entry.
    has_saved_entries: AtomicBool,
    /// Whether that start would load a file of another program, which no flush file amends.
    is_preloaded: AtomicBool,
    /// The end of [`Flushes::linked`], so that requests need no lock while there is no link.
    linked_until: AtomicU64,
    flushes: Mutex<Flushes>,
}

#[derive(Debug, Default)]
struct Flushes {
    /// The namespaces that have exchanged keys through this node.
    linked: Links,
    /// The last flush of each namespace, with the name that it had.
    last: BTreeMap<NamespaceId, (String, Version)>,
    /// The namespaces that have been flushed here. The client's node may fail to report that.
    flushed: BTreeSet<Arc<str>>,
    /// The number of requests to record a flush in the map, and the last one for each namespace.
    request_count: u64,
    requests: BTreeMap<String, u64>,
    /// The namespaces of a lone node that a restore would leave empty.
    empty: BTreeSet<Arc<str>>,
    /// Those that join them if the flush file in progress has no entries.
    emptying: BTreeSet<Arc<str>>,
}

impl Unsaved {
    fn flushes(&self) -> MutexGuard<'_, Flushes> {
        self.flushes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the node has loaded entries that no backup has.
    pub fn note_load(&self) {
        self.set_saved_entries(true);
        self.is_due.store(true, SeqCst);
    }

    /// Sets whether the entries are from a file of another program, and no backup has them yet.
    pub fn set_preloaded(&self, is_preloaded: bool) {
        self.is_preloaded.store(is_preloaded, SeqCst);
    }

    pub(crate) fn is_preloaded(&self) -> bool {
        self.is_preloaded.load(SeqCst)
    }

    /// Returns whether a backup has become due since the last call.
    pub fn take(&self) -> bool {
        self.is_due.swap(false, SeqCst)
    }

    /// Sets whether a start after a crash may load any entry. It must be true before a backup
    /// reads its first one.
    pub fn set_saved_entries(&self, has_saved_entries: bool) {
        self.has_saved_entries.store(has_saved_entries, SeqCst);
        let mut flushes = self.flushes();
        flushes.empty.clear();
        flushes.emptying.clear();
    }

    /// Records that a flush file is about to read the namespaces `names`.
    pub fn begin_flush_file(&self, names: &BTreeSet<Arc<str>>) {
        let mut flushes = self.flushes();
        flushes.empty.retain(|name| !names.contains(name));
        flushes.emptying.clone_from(names);
    }

    /// Records that this file is durable and has no entries, and that no backup ran when it began.
    pub fn note_empty_flush_file(&self) {
        let Flushes { empty, emptying, .. } = &mut *self.flushes();
        empty.append(emptying);
    }

    /// Records that keys may pass between the namespaces `ids`. It must precede the change.
    pub(crate) fn note_link(&self, ids: impl IntoIterator<Item = NamespaceId>, map: &Map) {
        let linked = &mut self.flushes().linked;
        *linked = linked.union(Links::new(ids, map), map);
        self.linked_until.store(linked.until, SeqCst);
    }

    /// Returns the namespaces that are saved together, as far as this node and `map` know.
    pub(crate) fn linked(&self, map: &Map) -> Links {
        let has_own = self.linked_until.load(SeqCst) > map.backups().saved_number;
        let own = if has_own { self.flushes().linked } else { Links::default() };
        own.union(map.flushes().linked, map)
    }

    /// Returns those namespaces if `map` lacks one of them.
    pub(crate) fn unreported_links(&self, map: &Map) -> Option<Links> {
        Some(self.linked(map)).filter(|it| *it != map.flushes().linked.in_effect(map))
    }

    pub(crate) fn take_flushed(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.flushes().flushed)
    }

    /// Adds a request to record a flush in the map, and returns its number.
    pub(crate) fn request(&self, names: Vec<String>) -> u64 {
        let Flushes { request_count, requests, .. } = &mut *self.flushes();
        *request_count += 1;
        requests.extend(names.into_iter().map(|name| (name, *request_count)));
        *request_count
    }

    /// Returns the change that records all requests after `recorded`.
    pub(crate) fn requests_after(&self, recorded: u64) -> FlushChange {
        let mut flushes = self.flushes();
        flushes.requests.retain(|_, number| *number > recorded);
        let names = flushes.requests.keys().map(|name| name.as_str().into()).collect();
        FlushChange::Record { number: flushes.request_count, names }
    }
}

impl NodeState {
    /// Returns whether a crash after a flush could bring its keys back.
    #[inline]
    #[must_use]
    pub fn must_save_flush(&self) -> bool {
        (self.process.unsaved.has_saved_entries.load(SeqCst) || self.loading.has_restoring_peer())
            && !self.loading.is_blocking()
    }

    /// Records that a namespace has been cleared or deleted. Returns whether a crash could bring
    /// its keys back.
    pub fn note_flush(&self, id: NamespaceId, name: &str, now: Now) -> bool {
        // An automatic restore clears the namespaces too.
        if self.loading.is_blocking() {
            return false;
        }
        let (unsaved, view) = (&self.process.unsaved, self.latest_view.get());
        let view = view.filter(|_| !unsaved.is_preloaded());
        let is_linked = view.as_ref().is_some_and(|it| unsaved.linked(&it.map).contains(id));
        let mut flushes = unsaved.flushes();
        flushes.last.insert(id, (name.to_owned(), Version(now.unix_micros)));
        match view {
            Some(view) if view.is_standalone() && flushes.empty.contains(name) && !is_linked => {
                return false;
            }
            Some(_) if unsaved.has_saved_entries.load(SeqCst) => {
                flushes.flushed.insert(name.into());
            }
            Some(_) => {}
            None => self.save_soon(),
        }
        self.must_save_flush()
    }

    /// Returns the version that a write would have had at the last flush of namespace `name`.
    #[must_use]
    pub fn last_flush(&self, name: &str) -> Option<Version> {
        self.process.unsaved.flushes().last.values().filter(|it| it.0 == name).map(|it| it.1).max()
    }

    /// Makes a backup due if a restore could bring deleted keys back.
    pub fn save_soon(&self) {
        self.process.unsaved.is_due.fetch_or(self.must_save_flush(), SeqCst);
    }

    /// Returns the number of calls of Redis commands that may write.
    #[must_use]
    pub fn write_count(&self) -> u64 {
        let may_write = |name: &str| {
            find(name.as_bytes()).is_some_and(|id| id.command().is_write() || id.runs_script())
        };
        self.stats.calls().filter(|it| may_write(it.name)).map(|it| it.calls).sum()
    }
}
