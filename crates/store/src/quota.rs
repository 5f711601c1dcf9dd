//! The accounts through which a node's shards share each namespace's quota.
//!
//! A shard reports its part after every call that changes it, and checks a write against its own
//! current bytes plus the reports of the others. Concurrent writes can therefore exceed a quota by
//! one write per thread. See "Namespace quotas" in docs/design/engine.md.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::mem;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64};

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::NAMESPACES_MAX;

/// Number of accounts. A deleted namespace keeps its account until the last shard has dropped it.
const ACCOUNTS: usize = 2 * NAMESPACES_MAX;
/// Writes that find another shard busy may exceed the quota by the quota divided by this.
const BORROWED_DIVISOR: u64 = 32;

/// One number for each shard, and their sum. Only a shard itself changes its number.
#[derive(Debug)]
pub(crate) struct PerShard {
    shards: Box<[AtomicU64]>,
    total: AtomicU64,
}

impl PerShard {
    pub(crate) fn new(shards: usize, each: u64) -> Self {
        let total = AtomicU64::new(shards as u64 * each);
        Self { shards: (0..shards).map(|_| AtomicU64::new(each)).collect(), total }
    }

    #[inline]
    pub(crate) fn of(&self, shard: usize) -> u64 {
        self.shards.get(shard).map_or(0, |number| number.load(Relaxed))
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, shard: usize, now: u64) {
        let before = self.of(shard);
        if now != before {
            self.shards[shard].store(now, Relaxed);
            self.total.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }
}

/// The accounts of a node.
#[derive(Debug)]
pub(crate) struct Accounts {
    all: Box<[Arc<Account>]>,
    /// Whether a shard is choosing an account. Two at once could choose different ones for the same
    /// namespace.
    is_choosing: AtomicBool,
}

/// The usage of one namespace in all shards, in bytes. It is free while no [`Quota`] refers to it.
#[derive(Debug)]
struct Account {
    ns: AtomicU16,
    used: AtomicU64,
    spared: AtomicU64,
    evictable: AtomicU64,
    /// The sum of the [`Reservation`]s.
    reserved: Arc<AtomicU64>,
    /// See [`Quota::ceiling`].
    inherited: AtomicU64,
    /// The [`Excess`] of `inherited`.
    excess: AtomicU8,
    freeable: PerShard,
}

impl Accounts {
    pub(crate) fn new(shards: usize) -> Self {
        let account = |_| {
            let (ns, used, spared, reserved, inherited, excess) = Default::default();
            Arc::new(Account {
                ns,
                used,
                spared,
                reserved,
                inherited,
                excess,
                evictable: AtomicU64::new(0),
                freeable: PerShard::new(shards, 0),
            })
        };
        Self { all: (0..ACCOUNTS).map(account).collect(), is_choosing: AtomicBool::new(false) }
    }

    /// Returns the bytes that count toward the quota of `ns`.
    pub(crate) fn used(&self, ns: NamespaceId) -> u64 {
        self.all.iter().find(|it| it.ns.load(Relaxed) == ns.0).map_or(0, |it| it.used.load(Relaxed))
    }

    /// Adds `shard` to the account of `ns`. Returns `None` if other namespaces have all accounts.
    pub(crate) fn join(&self, ns: NamespaceId, shard: usize, limit: u64) -> Option<Quota> {
        while self.is_choosing.swap(true, Acquire) {
            core::hint::spin_loop();
        }
        let known = self.all.iter().find(|it| it.ns.load(Relaxed) == ns.0);
        let free = || self.all.iter().find(|it| Arc::strong_count(it) == 1);
        let account = known.or_else(free).inspect(|it| it.ns.store(ns.0, Relaxed)).cloned();
        self.is_choosing.store(false, Release);
        Some(Quota {
            configured: limit,
            limit,
            account: account?,
            shard,
            reported: Report::default(),
        })
    }
}

/// One shard's part of an account, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Memory that counts toward the quota.
    pub(crate) used: u64,
    /// The part of it that eviction [spares](crate::spare).
    pub(crate) spared: u64,
    /// The part of it that eviction or compaction may be able to free.
    pub(crate) evictable: u64,
    /// The same with its large slots spread over all shards.
    pub(crate) freeable: u64,
}

/// The cause of a usage above the quota.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Excess {
    /// The quota has been set or lowered. Ticks evict the excess.
    Configured,
    /// Writes have borrowed or overdrawn it. Ticks evict the excess.
    Written,
    /// The node has become the primary of more slots, or there has been a
    /// [refill](crate::budget::Refill). The entries have fitted a quota before, so only writes
    /// evict.
    Tolerated,
}

/// A part of a quota that no write gets for as long as this exists.
#[derive(Debug)]
pub struct Reservation {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// A namespace's quota as one shard holds it.
#[derive(Debug)]
pub(crate) struct Quota {
    /// The quota of the whole node, in bytes.
    pub(crate) configured: u64,
    /// The same with its [growth](crate::budget::Budget::set_quota_growth).
    pub(crate) limit: u64,
    account: Arc<Account>,
    shard: usize,
    reported: Report,
}

impl Quota {
    pub(crate) fn report(&mut self, now: Report) {
        let (before, account) = (mem::replace(&mut self.reported, now), &self.account);
        if now != before {
            account.used.fetch_add(now.used.wrapping_sub(before.used), Relaxed);
            account.spared.fetch_add(now.spared.wrapping_sub(before.spared), Relaxed);
            account.evictable.fetch_add(now.evictable.wrapping_sub(before.evictable), Relaxed);
            account.freeable.set(self.shard, now.freeable);
        }
    }

    /// Sets the limit to `grown`, except in a `single` namespace, which has one shard.
    pub(crate) fn follow_growth(&mut self, grown: u64) {
        let limit = if self.shard_count() > 1 { grown } else { self.configured };
        if limit < self.limit {
            self.tolerate_usage();
        }
        self.limit = limit;
    }

    pub(crate) fn used_elsewhere(&self) -> u64 {
        self.account.used.load(Relaxed) - self.reported.used
    }

    pub(crate) fn reserve(&self, bytes: u64) -> Reservation {
        self.account.reserved.fetch_add(bytes, Relaxed);
        Reservation { total: Arc::clone(&self.account.reserved), bytes }
    }

    pub(crate) fn reserved(&self) -> u64 {
        self.account.reserved.load(Relaxed)
    }

    pub(crate) fn spared_elsewhere(&self) -> u64 {
        self.account.spared.load(Relaxed) - self.reported.spared
    }

    pub(crate) fn evictable(&self) -> u64 {
        self.account.evictable.load(Relaxed)
    }

    pub(crate) fn freeable(&self) -> &PerShard {
        &self.account.freeable
    }

    /// Returns the number of shards that share the quota.
    pub(crate) fn shard_count(&self) -> u64 {
        Arc::strong_count(&self.account) as u64 - 1
    }

    /// Returns the limit, or the usage that remains from a promotion or a higher quota if that is
    /// more. No write caused that excess, so none has to wait until all of it is gone.
    pub(crate) fn ceiling(&self) -> u64 {
        self.limit.max(self.account.inherited.load(Relaxed))
    }

    /// Sets the ceiling to the reported usage.
    pub(crate) fn reset_ceiling(&self, cause: Excess) {
        self.account.excess.store(cause as u8, Relaxed);
        self.account.inherited.store(self.account.used.load(Relaxed), Relaxed);
    }

    /// Tolerates the usage after a change of roles, unless a lowered quota is still being enforced.
    pub(crate) fn tolerate_usage(&self) {
        let is_lowered = self.has_excess(Excess::Configured);
        self.reset_ceiling(if is_lowered { Excess::Configured } else { Excess::Tolerated });
    }

    /// Returns whether the ceiling is above the limit because of `cause`.
    pub(crate) fn has_excess(&self, cause: Excess) -> bool {
        self.ceiling() > self.limit && self.account.excess.load(Relaxed) == cause as u8
    }

    /// Returns whether only writes evict a usage above the limit.
    pub(crate) fn is_tolerant(&self) -> bool {
        self.account.excess.load(Relaxed) == Excess::Tolerated as u8
    }

    /// Tolerates an excess from the start of a refill until the usage is within the limit after it.
    pub(crate) fn follow_refill(&self, is_refilling: bool) {
        let Account { excess, used, .. } = &*self.account;
        if is_refilling && !self.has_excess(Excess::Configured) {
            excess.store(Excess::Tolerated as u8, Relaxed);
        } else if used.load(Relaxed) <= self.limit {
            excess.store(Excess::Written as u8, Relaxed);
        }
    }

    /// Sets the ceiling to `bytes` above the limit for a restore, unless more is already in use.
    pub(crate) fn stretch(&self, bytes: u64) {
        self.account.excess.store(Excess::Tolerated as u8, Relaxed);
        let kept = self.ceiling().min(self.account.used.load(Relaxed));
        self.account.inherited.store(kept.max(self.limit.saturating_add(bytes)), Relaxed);
    }

    /// Raises the ceiling by `bytes`, unless that takes it too far above the limit.
    pub(crate) fn raise_ceiling(&self, bytes: u64) -> bool {
        let raised = self.ceiling().saturating_add(bytes);
        let is_allowed = raised - self.limit <= self.limit / BORROWED_DIVISOR;
        if is_allowed {
            self.account.inherited.fetch_max(raised, Relaxed);
        }
        is_allowed
    }

    /// Lowers the ceiling to the reported usage.
    pub(crate) fn lower_ceiling(&self) {
        self.account.inherited.fetch_min(self.account.used.load(Relaxed), Relaxed);
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        self.report(Report::default());
    }
}
