//! Fill leases of one shard. When several callers miss the same key, one fills it while the others
//! wait or use the stale value.
//!
//! See Nishtala et al., "Scaling Memcache at Facebook", NSDI 2013, section 3.2.1. A lease ends when
//! anyone writes or deletes the key, or when it expires. A fill under an ended lease is rejected,
//! so an old read cannot resurrect a deleted value. Keys are identified by namespace and hash, so
//! two keys with the same 64-bit hash would share a lease.
//!
//! Leases are replicated with their slot: granting and ending one are both operations. Lease
//! deadlines use the slot's clock.
//!
//! Invariant: the memory of every lease is charged to the budget.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use ringhold_cluster::map::colocation::SlotRange;
use ringhold_store::budget::Budget;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now, UnixTime};

use super::{Key, ShardState};

/// Bytes charged per lease, including the tree's overhead.
const LEASE_OVERHEAD: u64 = 160;

/// Maximum number of waiters to wake, across all leases of a shard. Additional callers poll.
const WAITING_MAX: usize = 1024;
/// Polling interval for callers that will not be woken.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of leases per shard.
const LEASES_MAX: usize = 4096;

/// The result of requesting a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The caller holds the lease and should fill the key.
    Granted(Grant),
    /// Another caller holds the lease, at most until this time.
    Held(UnixTime),
    /// The lease limit or the memory budget is exhausted.
    NoCapacity,
}

/// The replicated state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Token that identifies the holder.
    pub number: u64,
    /// Deadline of the lease.
    pub end: UnixTime,
    /// Time to live for the fill, if the write does not specify one.
    pub ttl: Option<Duration>,
}

/// The error for a lease that has expired or whose key was written or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseLost;

#[derive(Debug)]
struct Lease {
    grant: Grant,
    slot: Slot,
    waiting: Vec<Waker>,
}

/// The fill leases of a shard.
#[derive(Debug)]
pub(crate) struct Leases {
    rows: BTreeMap<(NamespaceId, u64), Lease>,
    /// The last token issued. Tokens follow the wall clock, so they are not reused after a restart.
    last: u64,
    /// Lower bound on the deadlines of all leases.
    earliest_deadline: UnixTime,
    /// Total number of wakers across all leases.
    waiting: usize,
    budget: Arc<Budget>,
}

impl Leases {
    /// Creates an empty table whose leases are charged to `budget`.
    #[must_use]
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            rows: BTreeMap::new(),
            last: 0,
            earliest_deadline: UnixTime(u64::MAX),
            waiting: 0,
            budget,
        }
    }

    /// Returns whether there are no leases.
    #[inline]
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Grants the caller the lease on a key for the duration `duration`, unless another caller
    /// holds it.
    pub(crate) fn claim(
        &mut self,
        namespace: NamespaceId,
        at: KeyHash,
        now: Now,
        duration: Duration,
        ttl: Option<Duration>,
    ) -> Claim {
        let held = self.get(namespace, at).map(|lease| lease.grant.end);
        if let Some(end) = held.filter(|&end| end > now.unix()) {
            return Claim::Held(end);
        }
        let number = (self.last + 1).max(now.unix_micros);
        let grant = Grant { number, end: now.unix().after(duration), ttl };
        if self.insert(namespace, at, grant) { Claim::Granted(grant) } else { Claim::NoCapacity }
    }

    /// Stores a granted lease, replacing any other lease on the key. Returns false if there is no
    /// capacity, which leaves the key without a lease.
    pub(crate) fn insert(&mut self, namespace: NamespaceId, at: KeyHash, grant: Grant) -> bool {
        self.remove(namespace, at.hash);
        if self.rows.len() >= LEASES_MAX || !self.budget.charge(LEASE_OVERHEAD) {
            return false;
        }
        self.last = self.last.max(grant.number);
        self.earliest_deadline = self.earliest_deadline.min(grant.end);
        let lease = Lease { grant, slot: at.slot, waiting: Vec::new() };
        self.rows.insert((namespace, at.hash), lease);
        true
    }

    /// A lease ends when its key moves to another slot.
    fn get(&self, namespace: NamespaceId, at: KeyHash) -> Option<&Lease> {
        self.rows.get(&(namespace, at.hash)).filter(|it| it.slot == at.slot)
    }

    /// Returns whether any key in `namespace` has a lease.
    #[must_use]
    pub(crate) fn has(&self, namespace: NamespaceId) -> bool {
        self.rows.keys().any(|&(of, _)| of == namespace)
    }

    pub(crate) fn has_key(&self, namespace: NamespaceId, hash: u64) -> bool {
        self.rows.contains_key(&(namespace, hash))
    }

    /// Returns the namespace, key hash and grant of every lease in `slot`.
    pub(crate) fn of_slot(
        &self,
        slot: Slot,
    ) -> impl Iterator<Item = (NamespaceId, u64, Grant)> + '_ {
        let rows = self.rows.iter().filter(move |(_, lease)| lease.slot == slot);
        rows.map(|(&(namespace, hash), lease)| (namespace, hash, lease.grant))
    }

    /// Validates lease `number` and returns the default time to live for its fill.
    ///
    /// # Errors
    ///
    /// [`LeaseLost`] if the lease has ended.
    pub(crate) fn fill_ttl(
        &self,
        namespace: NamespaceId,
        at: KeyHash,
        number: u64,
        now: Now,
    ) -> Result<Option<Duration>, LeaseLost> {
        let lease = self.get(namespace, at).ok_or(LeaseLost)?;
        let Grant { number: held, end, ttl } = lease.grant;
        if held == number && end > now.unix() { Ok(ttl) } else { Err(LeaseLost) }
    }

    /// Registers `waker` to be woken if the key's lease ends early, and returns when the caller
    /// should retry at the latest.
    ///
    /// That time is the lease's deadline, or sooner if there are too many waiters to register
    /// another. Returns `None` if the key has no lease.
    pub(crate) fn wait(
        &mut self,
        namespace: NamespaceId,
        at: KeyHash,
        now: Now,
        waker: &Waker,
    ) -> Option<UnixTime> {
        let lease = self.rows.get_mut(&(namespace, at.hash)).filter(|it| it.slot == at.slot)?;
        let end = Some(lease.grant.end).filter(|&end| end > now.unix())?;
        if !lease.waiting.iter().any(|waiting| waiting.will_wake(waker)) {
            if self.waiting >= WAITING_MAX {
                return Some(end.min(now.unix().after(POLL_INTERVAL)));
            }
            lease.waiting.push(waker.clone());
            self.waiting += 1;
        }
        Some(end)
    }

    /// Ends the lease on a key that was written or deleted. Returns whether there was one.
    pub(crate) fn end(&mut self, namespace: NamespaceId, hash: u64) -> bool {
        self.remove(namespace, hash)
    }

    /// Ends a namespace's leases in a slot that was cleared.
    pub(crate) fn end_slot(&mut self, namespace: NamespaceId, slot: Slot) {
        self.end_slots(namespace, SlotRange::of(slot));
    }

    pub(crate) fn end_slots(&mut self, namespace: NamespaceId, slots: SlotRange) {
        self.retain(|&(of, _), lease| of != namespace || !slots.contains(lease.slot));
    }

    /// Ends all leases of a slot whose local state is no longer valid.
    pub(crate) fn invalidate_slot(&mut self, slot: Slot) {
        self.retain(|_, lease| lease.slot != slot);
    }

    pub(crate) fn end_namespace(&mut self, namespace: NamespaceId) {
        self.retain(|&(of, _), _| of != namespace);
    }

    /// Removes expired leases.
    pub(crate) fn tick(&mut self, now: Now) {
        if self.earliest_deadline > now.unix() {
            return;
        }
        self.retain(|_, lease| lease.grant.end > now.unix());
        let ends = self.rows.values().map(|lease| lease.grant.end);
        self.earliest_deadline = ends.min().unwrap_or(UnixTime(u64::MAX));
    }

    fn remove(&mut self, namespace: NamespaceId, hash: u64) -> bool {
        let Some(lease) = self.rows.remove(&(namespace, hash)) else { return false };
        self.budget.release(LEASE_OVERHEAD);
        self.waiting -= lease.waiting.len();
        lease.waiting.into_iter().for_each(Waker::wake);
        true
    }

    fn retain(&mut self, is_kept: impl Fn(&(NamespaceId, u64), &Lease) -> bool) {
        let (budget, waiting) = (&self.budget, &mut self.waiting);
        self.rows.retain(|row, lease| {
            let stays = is_kept(row, lease);
            if !stays {
                budget.release(LEASE_OVERHEAD);
                *waiting -= lease.waiting.len();
                std::mem::take(&mut lease.waiting).into_iter().for_each(Waker::wake);
            }
            stays
        });
    }
}

impl ShardState {
    /// Evicts a segment if only memory is lacking for another fill lease.
    pub fn free_memory_for_lease(&mut self, now: Now) {
        let Leases { rows, budget, .. } = &self.log.leases;
        if rows.len() < LEASES_MAX && !budget.has_capacity(LEASE_OVERHEAD) {
            self.evict_one(now);
        }
    }

    /// Returns the fill lease on `key`, unless it has ended.
    #[inline]
    pub fn fill_lease(&self, key: Key<'_>, now: Now) -> Option<Grant> {
        let lease = self.log.leases.get(key.namespace, key.at)?;
        Some(lease.grant).filter(|grant| grant.end > self.clock(key.at.slot, now))
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.retain(|_, _| false);
    }
}
