//! Enforces a namespace's [quota](crate::quota) in one shard.

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::NAMESPACES_MAX;
use ringhold_types::time::UnixTime;

use super::{FORCED_EVACUATIONS, Shard};
use crate::budget::Refill;
use crate::entry::{Log, UpdateError};
use crate::evict::EvacuationMode;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::quota::{Excess, Report, Reservation};
use crate::spare::spared_max;

/// Another shard frees at least the bytes of a write divided by this in one call, so that the
/// number of calls does not depend on the length of the value.
const RELIEF_DIVISOR: u64 = 64;

/// The quota that a write lacks, and that another shard should free.
#[derive(Clone, Copy, Debug)]
pub struct QuotaShortage {
    pub(super) ns: NamespaceId,
    pub(super) bytes: u64,
}

impl NamespaceStore {
    /// Returns the quota of the whole node, in bytes.
    pub(crate) fn quota_limit(&self) -> Option<u64> {
        self.quota.as_ref().map(|quota| quota.limit)
    }

    /// Returns the bytes by which a running restore may exceed the quota.
    pub(crate) fn quota_allowance(&self, context: &ShardContext) -> Option<u64> {
        context.budget.quota_allowance(self.quota_limit()?, self.is_protecting())
    }

    /// Returns this shard's bytes that count toward the quota.
    pub(crate) fn quota_bytes(&self, context: &ShardContext) -> u64 {
        let cleared = context.journal.cleared_bytes.get(&self.ns).copied().unwrap_or(0);
        let borrowed = context.loan.quota_bytes.get(&self.ns).copied().unwrap_or(0);
        self.charged_bytes.saturating_sub(self.backup_bytes() + cleared + borrowed)
    }

    /// Returns whether the namespace exceeds its quota and can evict in this shard.
    pub(super) fn is_over_quota(&self, context: &ShardContext) -> bool {
        self.quota.as_ref().is_some_and(|quota| {
            self.can_evict()
                && !quota.is_tolerant()
                && quota.used_elsewhere() + self.quota_bytes(context) > quota.limit
        })
    }

    /// Returns whether this shard holds its share of what the namespace can free, less `slack`
    /// bytes.
    pub(super) fn has_quota_share(&self, context: &ShardContext, slack: u64) -> bool {
        self.quota.as_ref().is_none_or(|quota| {
            let (own, all) = (quota.freeable().of(context.idx), quota.freeable().total());
            own + slack.min(own) >= context.budget.share_of(context.idx, all)
        })
    }

    /// Returns the other shard that can free the most of the quota.
    pub(super) fn fullest_in_quota(&self, context: &ShardContext) -> Option<usize> {
        let freeable = self.quota.as_ref()?.freeable();
        let others =
            (0..context.geometry.shards).filter(|&it| it != context.idx && freeable.of(it) > 0);
        others.max_by_key(|&it| context.budget.weighted(it, freeable.of(it)))
    }

    /// Reports this shard's usage to the other shards.
    pub(super) fn report_quota(&mut self, context: &ShardContext) {
        let Some(quota) = &self.quota else { return };
        let freeable = match self.is_protecting() {
            true => self.charged_bytes - self.protected_bytes(context),
            false => self.usage.total().bytes(),
        };
        // Collections that no longer fit a lowered quota must not push out everything else first.
        let spared = self.spared_bytes();
        let is_kept = spared + quota.spared_elsewhere() <= spared_max(quota.limit);
        let kept = self.unprotected_backup_bytes() + if is_kept { spared } else { 0 };
        let used = self.quota_bytes(context);
        let evictable = freeable.saturating_sub(kept);
        let freeable = evictable
            .saturating_sub(self.skew.primary_bytes)
            .max(evictable / context.geometry.shards as u64);
        self.quota
            .iter_mut()
            .for_each(|quota| quota.report(Report { used, spared, evictable, freeable }));
    }

    /// Like [`Self::report_quota`], after work that may have moved or removed misplaced items, or
    /// after a change of roles.
    pub(super) fn recount_quota(&mut self, context: &ShardContext) {
        self.count_misplaced(context);
        self.report_quota(context);
        self.quota
            .iter_mut()
            .for_each(|it| it.follow_growth(context.budget.grown_quota(it.configured)));
    }
}

impl Shard {
    /// Reserves `bytes` of the quota of `ns`, if it has one, for a write that will
    /// [overdraw](Shard::set_overdraft).
    #[must_use]
    pub fn reserve_quota(&self, ns: NamespaceId, bytes: u64) -> Option<Reservation> {
        Some(self.store(ns)?.quota.as_ref()?.reserve(bytes))
    }

    /// Returns about the bytes of the quota of `ns` that eviction cannot free in this shard.
    #[must_use]
    pub fn protected_quota_bytes(&self, ns: NamespaceId) -> u64 {
        let Some(store) = self.store(ns) else { return 0 };
        let percent = 100 * store.protected_bytes(&self.normal) / store.charged_bytes.max(1);
        store.quota_bytes(&self.normal) / 100 * percent
    }

    /// Returns the cause of the last [`UpdateError::NeedRoom`] if it was a quota. The caller then
    /// uses [`Shard::free_quota`] in place of [`Shard::evict_one`].
    pub fn take_quota_shortage(&mut self) -> Option<QuotaShortage> {
        self.quota_shortage.take()
    }

    /// Frees a part of the quota that a write needs. Returns false if nothing could be freed.
    pub fn free_quota(
        &mut self,
        shortage: QuotaShortage,
        now: UnixTime,
        log: &mut impl Log,
    ) -> bool {
        self.normal.begin_call();
        let Some(idx) = self.stores.iter().position(|it| it.ns == shortage.ns) else {
            return false;
        };
        let count_max = 1 + shortage.bytes / RELIEF_DIVISOR / self.normal.seg_bytes();
        self.normal.incoming_charge = shortage.bytes;
        let free = |_: &u64| {
            self.evict_from(Some(idx), now, log, self.evacuation_mode())
                || self.reclaim_any(Some(idx), now, log)
        };
        let is_freed = (0..count_max).take_while(free).count() > 0;
        while self.normal.trim_pool() {}
        self.stores[idx].count_misplaced(&self.normal);
        self.report_protected();
        is_freed
    }

    /// Provides quota for this shard's write while the shard that should free it is busy. Returns
    /// false if it could not.
    ///
    /// This shard may have nothing to evict, or only new entries. The namespace therefore exceeds
    /// its quota slightly until the other shard's next tick, and evicts here only beyond that.
    pub fn borrow_quota(
        &mut self,
        shortage: QuotaShortage,
        now: UnixTime,
        log: &mut impl Log,
    ) -> bool {
        let store = self.store(shortage.ns).filter(|it| !it.is_protecting());
        let bytes = shortage.bytes + self.normal.seg_bytes();
        store.and_then(|it| it.quota.as_ref()).is_some_and(|quota| quota.raise_ceiling(bytes))
            || self.free_quota(shortage, now, log)
    }

    /// Returns the error that makes the fullest other shard free quota of the namespace at `idx`,
    /// or `None` if no other shard can.
    pub(super) fn request_quota(&mut self, idx: usize) -> Option<UpdateError> {
        let (store, context) = (&self.stores[idx], &self.normal);
        let shard = store.fullest_in_quota(context)?;
        self.quota_shortage = Some(QuotaShortage { ns: store.ns, bytes: context.incoming_charge });
        Some(UpdateError::NeedRoom { shard })
    }

    /// Sets the quota of the namespace at `idx`, and returns whether that changed it.
    pub(super) fn set_quota(
        &mut self,
        idx: usize,
        limit: Option<u64>,
    ) -> Result<bool, UpdateError> {
        let (store, context) = (&mut self.stores[idx], &self.normal);
        if store.quota.as_ref().map(|it| it.configured) == limit {
            return Ok(false);
        }
        if let (Some(quota), Some(limit)) = (&mut store.quota, limit) {
            quota.configured = limit;
            quota.limit = limit;
        } else {
            let too_many = UpdateError::TooManySpaces { max: NAMESPACES_MAX };
            let join =
                |limit| context.budget.quotas.join(store.ns, context.idx, limit).ok_or(too_many);
            store.quota = limit.map(join).transpose()?;
        }
        store.recount_quota(context);
        store.quota.iter().for_each(|quota| quota.reset_ceiling(Excess::Configured));
        Ok(true)
    }

    /// Evicts this shard's part of what the namespace at `idx` has over its quota. Returns false if
    /// the shards should do that again.
    pub(super) fn evict_to_quota(&mut self, idx: usize, now: UnixTime, log: &mut dyn Log) -> bool {
        let mut has_evicted = false;
        loop {
            let mode = self.evacuation_mode();
            let (store, context) = (&mut self.stores[idx], &mut self.normal);
            store.recount_quota(context);
            store.quota.iter().for_each(|it| {
                if let Some(bytes) = store.quota_allowance(context) {
                    it.stretch(bytes);
                } else {
                    it.lower_ceiling();
                    it.follow_refill(context.budget.is_refilling(Refill::Peer));
                }
            });
            if !store.is_over_quota(context) {
                return true;
            } else if !store.has_quota_share(context, 0) {
                return !has_evicted;
            } else if context.evacuations_left() == 0 {
                return false;
            }
            let is_last =
                context.evacuations_left() <= FORCED_EVACUATIONS || !context.may_apply_policy();
            let mode = if is_last { EvacuationMode::Force } else { mode };
            if !store.evict_segment(context, log, now, mode) {
                return true;
            }
            has_evicted = true;
            while context.trim_pool() {}
        }
    }
}
