//! Reports the changes that need an [early backup](crate::snapshot::schedule), because an automatic
//! restore would undo them. So would a merge of two clusters, which repeats the flushes.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::find;

use super::NodeState;

/// The changes that the backup thread has not taken yet.
#[derive(Debug, Default)]
pub struct Unsaved {
    is_due: AtomicBool,
    /// Whether a start after a crash may load any entry.
    has_saved_entries: AtomicBool,
    /// The last flush of each namespace, with the name that it had.
    flushes: Mutex<BTreeMap<NamespaceId, (String, Version)>>,
}

impl Unsaved {
    fn flushes(&self) -> MutexGuard<'_, BTreeMap<NamespaceId, (String, Version)>> {
        self.flushes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the node has loaded entries that no backup has.
    pub fn note_load(&self) {
        self.set_saved_entries(true);
        self.is_due.store(true, SeqCst);
    }

    /// Returns whether a backup has become due since the last call.
    pub fn take(&self) -> bool {
        self.is_due.swap(false, SeqCst)
    }

    /// Sets whether a start after a crash may load any entry. It must be true before a backup
    /// reads its first one.
    pub fn set_saved_entries(&self, has_saved_entries: bool) {
        self.has_saved_entries.store(has_saved_entries, SeqCst);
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

    /// Records that a namespace has been cleared or deleted.
    pub fn note_flush(&self, id: NamespaceId, name: String, now: Now) {
        // An automatic restore clears the namespaces too.
        if !self.loading.is_blocking() {
            self.process.unsaved.flushes().insert(id, (name, Version(now.unix_micros)));
        }
        self.save_soon();
    }

    /// Returns the version that a write would have had at the last flush of namespace `name`.
    #[must_use]
    pub fn last_flush(&self, name: &str) -> Option<Version> {
        self.process.unsaved.flushes().values().filter(|it| it.0 == name).map(|it| it.1).max()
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
