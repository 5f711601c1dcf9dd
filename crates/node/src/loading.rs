//! Whether the cluster is loading entries from a snapshot or a backup.
//!
//! During the load of a snapshot, the slots that are back are served. During an automatic restore
//! none is, because the restore would overwrite a client's newer value.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use ringhold_cluster::map::backups::JobKind;
use ringhold_cluster::map::view::View;
use ringhold_types::time::Instant;

/// The error for a request that has to wait for a load. Some clients compare the whole text.
pub const LOADING: &str = "LOADING Redis is loading the dataset in memory";
/// How long a restore keeps its memory allowance after its last sign of life.
const REFILL_TIME: Duration = Duration::from_secs(10);

/// The state of one node.
#[derive(Debug, Default)]
pub struct Loading {
    is_any_loading: AtomicBool,
    is_self_loading: AtomicBool,
    is_restoring: AtomicBool,
    may_restore: AtomicBool,
    is_held: AtomicBool,
    refill_until: AtomicU64,
}

impl Loading {
    /// Returns whether any node is loading entries.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.is_any_loading.load(Acquire) || self.is_blocking()
    }

    /// Returns whether this node is loading entries, or serves none because another is.
    pub(crate) fn is_local(&self) -> bool {
        self.is_self_loading.load(Acquire) || self.is_blocking()
    }

    /// Returns whether all requests of clients must wait.
    #[must_use]
    pub fn is_blocking(&self) -> bool {
        self.awaits_restore() || self.is_held()
    }

    /// Returns whether an automatic restore is running, or may yet turn out to be needed.
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.is_restoring.load(Acquire) || self.may_restore.load(Acquire)
    }

    /// Returns whether the program that has started the node does not admit clients yet.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.is_held.load(Acquire)
    }

    /// Sets the result of [`Self::is_held`].
    pub fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Release);
    }

    /// Reports a load until the first map, for a node that starts with a snapshot.
    pub fn expect_snapshot(&self) {
        self.is_any_loading.store(true, Release);
        self.is_self_loading.store(true, Release);
    }

    /// Sets whether the cluster may yet turn out to need a restore.
    pub fn set_may_restore(&self, may_restore: bool) {
        self.may_restore.store(may_restore, Release);
    }

    pub(crate) fn follow(&self, View { map, me, .. }: &View) {
        let is_any_loading = map.loading_nodes().next().is_some() || map.awaits_start(*me);
        self.is_any_loading.store(is_any_loading, Release);
        self.is_self_loading.store(map.loading_nodes().any(|node| node == me.node), Release);
        let is_restoring = map.backups().job.is_some_and(|job| job.kind == JobKind::Restore)
            && map.backup_directories().any(|(_, it)| it.is_restoring);
        self.is_restoring.store(is_restoring, Release);
    }

    /// Records that a backup of a cluster of this size is being restored.
    pub(crate) fn extend_refill(&self, now: Instant) {
        self.refill_until.store(now.after(REFILL_TIME).0, Release);
    }

    pub(crate) fn is_refilling(&self, now: Instant) -> bool {
        now.0 < self.refill_until.load(Acquire)
    }
}
