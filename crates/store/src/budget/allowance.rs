//! Lets entries that have fitted the memory limit before fit it again.
//!
//! The same entries take more or less memory depending on the order in which they were written. A
//! full cache may therefore not fit after a restart. During such a *refill*, the limit grows by an
//! *allowance* instead of evicting. Afterward the allowance only shrinks with the usage, and the
//! first eviction revokes it: a cache that evicts has no complete set of entries to keep.

use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use super::{Budget, BudgetClass};

/// The allowance is at most the limit divided by this.
const ALLOWANCE_DIVISOR: u64 = 4;
/// The same on a node that only sends entries, and needs memory for its logs.
const SENDER_DIVISOR: u64 = 32;
/// The limit divided by this stays free within the allowance, so that no shard evicts ahead.
const SLACK_DIVISOR: u64 = 128;
/// A revocation is forgotten once the limit divided by this is free.
const AMPLE_DIVISOR: u64 = 8;

/// A node's part in a refill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refill {
    /// There is none.
    #[default]
    Off,
    /// Another node has stopped or is returning.
    Peer,
    /// Keys are moving to or from their home.
    Move,
    /// This node is getting its own slots back.
    Own,
    /// A backup of a cluster of the same size is being restored.
    Restore,
}

#[derive(Debug, Default)]
pub(super) struct Allowance {
    bytes: AtomicU64,
    refill: AtomicU8,
    /// Whether nothing has been evicted since a refill began.
    is_intact: AtomicBool,
    is_receiving: AtomicBool,
    is_recovering: AtomicBool,
    quota_growth_permille: AtomicU64,
    displaced_count: AtomicU64,
}

impl Budget {
    /// Returns the bytes by which the usage may currently exceed the limit.
    #[must_use]
    pub fn allowance(&self) -> u64 {
        self.allowance.bytes.load(Relaxed)
    }

    /// Begins, continues or ends a refill. Call this periodically.
    pub fn set_refill(&self, refill: Refill) {
        let (Allowance { bytes, is_intact, .. }, limit) = (&self.allowance, self.limit());
        let is_new = self.allowance.refill.swap(refill as u8, Relaxed) < refill as u8;
        if is_new || refill != Refill::Off && self.used() < limit - limit / AMPLE_DIVISOR {
            is_intact.store(true, Relaxed);
        }
        match refill {
            Refill::Off | Refill::Peer => {
                bytes.fetch_min(self.excess(0).max(self.committed_excess()), Relaxed);
            }
            // A restore consists of ordinary writes, which do not ask for an allowance.
            Refill::Restore if self.is_intact() => bytes.store(self.allowance_max(), Relaxed),
            Refill::Move | Refill::Own | Refill::Restore => {}
        }
    }

    /// During a refill, raises the allowance so that `need` more bytes fit, as far as it may.
    pub fn stretch(&self, need: u64) {
        if self.is_refilling(Refill::Peer) && self.is_intact() {
            let is_sender = !self.is_refilling(Refill::Move);
            let max = if is_sender { self.limit() / SENDER_DIVISOR } else { self.allowance_max() };
            let wanted = self.excess(need).max(self.committed_excess());
            self.allowance.bytes.fetch_max(wanted.min(max), Relaxed);
        }
    }

    /// Like [`Self::stretch`], for the primary to which keys move. Returns whether they fit. It
    /// stops at half of the allowance, so that its backups can follow.
    #[must_use]
    pub fn stretch_for_move(&self, need: u64) -> bool {
        if self.excess(need) <= self.allowance_max() / 2 {
            self.stretch(need);
        }
        self.has_capacity(need)
    }

    /// Returns the allowance that is only for moving keys, and not for the writes of clients.
    pub(crate) fn move_allowance(&self) -> u64 {
        if self.allowance.refill.load(Relaxed) == Refill::Move as u8 { self.allowance() } else { 0 }
    }

    /// Like [`Self::can_commit`], for a client's write. Only a restore may use the allowance for
    /// that, or each restart would let a full node accept more.
    pub(crate) fn can_admit(&self, bytes: u64, headroom: u64) -> bool {
        let withheld = if self.is_refilling(Refill::Restore) { 0 } else { self.allowance() };
        self.can_commit(bytes, headroom.saturating_add(withheld))
    }

    /// Ends the allowance, except for entries that may not be evicted.
    pub fn revoke_allowance(&self) {
        self.allowance.is_intact.store(false, Relaxed);
        self.allowance.bytes.fetch_min(self.committed_excess(), Relaxed);
    }

    /// Sets whether the cluster is restoring a backup by itself, while no client is served.
    pub fn set_recovering(&self, is_recovering: bool) {
        self.allowance.is_recovering.store(is_recovering, Relaxed);
    }

    /// Raises the quotas of sharded namespaces by this many thousandths. A node that the balancer
    /// has made the primary of more slots must also count more entries.
    pub fn set_quota_growth(&self, permille: u64) {
        self.allowance.quota_growth_permille.store(permille, Relaxed);
    }

    /// Returns a sharded namespace's `quota` with that growth, in bytes.
    #[must_use]
    pub fn grown_quota(&self, quota: u64) -> u64 {
        let permille = self.allowance.quota_growth_permille.load(Relaxed);
        quota.saturating_add((quota / 1000).saturating_mul(permille))
    }

    /// Returns the bytes by which a restore may exceed a quota of `limit` bytes, if one is running.
    /// Protected entries may have exceeded it before, and a refusal would end their recovery.
    pub(crate) fn quota_allowance(&self, limit: u64, is_protected: bool) -> Option<u64> {
        if is_protected && self.allowance.is_recovering.load(Relaxed) {
            return Some(self.limit() + self.allowance_max());
        }
        self.is_refilling(Refill::Restore).then_some(limit / ALLOWANCE_DIVISOR)
    }

    /// Sets whether the node is receiving slots, so that its evictions count as displaced entries.
    pub fn set_receiving(&self, is_receiving: bool) {
        self.allowance.is_receiving.store(is_receiving, Relaxed);
    }

    /// Returns whether the node is getting entries that have fitted on another node, or on this
    /// one.
    #[must_use]
    pub fn is_being_filled(&self) -> bool {
        self.is_refilling(Refill::Own) || self.allowance.is_receiving.load(Relaxed)
    }

    /// Returns the number of entries that were evicted or left out because slots moved or were
    /// loaded.
    #[must_use]
    pub fn displaced_count(&self) -> u64 {
        self.allowance.displaced_count.load(Relaxed)
    }

    /// Counts entries that a load has left out.
    pub fn count_left_out(&self, count: u64) {
        self.allowance.displaced_count.fetch_add(count, Relaxed);
    }

    /// Counts evictions as displaced entries, unless all evictions currently are.
    pub fn count_displaced(&self, count: u64) {
        if !self.allowance.is_receiving.load(Relaxed) {
            self.count_left_out(count);
        }
    }

    /// Returns whether any entry has been evicted.
    #[must_use]
    pub fn has_evicted(&self) -> bool {
        self.has_evicted.load(Relaxed)
    }

    /// Returns the bytes that count toward the quota of `ns`, if it has one.
    #[must_use]
    pub fn quota_used(&self, ns: ringhold_types::id::NamespaceId) -> u64 {
        self.quotas.used(ns)
    }

    /// Records the eviction of an entry.
    pub(crate) fn note_eviction(&self) {
        if !self.has_evicted() {
            self.has_evicted.store(true, Relaxed);
        }
        // With memory to spare, the cause is a quota, which says nothing about other namespaces.
        if self.is_intact() && !self.has_capacity(self.limit() / SLACK_DIVISOR / 2) {
            self.revoke_allowance();
        }
        if self.allowance.is_receiving.load(Relaxed) {
            self.count_left_out(1);
        }
    }

    /// Returns whether the node's part in a refill is at least `refill`.
    pub(crate) fn is_refilling(&self, refill: Refill) -> bool {
        self.allowance.refill.load(Relaxed) >= refill as u8
    }

    /// Returns how much the charge for fragmentation may grow. It must not cause the first
    /// eviction.
    pub(super) fn fragmentation_growth_max(&self) -> u64 {
        let taken = self.used() + self.limit() / SLACK_DIVISOR + self.allowance();
        if self.is_intact() {
            self.ceiling(BudgetClass::Normal).saturating_sub(taken)
        } else {
            u64::MAX
        }
    }

    /// The allowance takes at most two thirds of the process's spare memory.
    fn allowance_max(&self) -> u64 {
        let limit = self.limit();
        (self.process.spare() / 3 * 2).clamp(limit / SENDER_DIVISOR, limit / ALLOWANCE_DIVISOR)
    }

    fn is_intact(&self) -> bool {
        self.allowance.is_intact.load(Relaxed)
    }

    /// Returns the allowance that the usage and `need` more bytes take.
    fn excess(&self, need: u64) -> u64 {
        let taken = (self.used() + self.limit() / SLACK_DIVISOR).saturating_add(need);
        taken.saturating_sub(self.base_ceiling(BudgetClass::Normal))
    }

    /// Returns the allowance that leaves the headroom free of entries that may not be evicted.
    fn committed_excess(&self) -> u64 {
        let taken = self.committed.load(Relaxed) + self.headroom();
        taken.saturating_sub(self.base_ceiling(BudgetClass::Normal))
    }
}
