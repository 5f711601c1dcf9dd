//! Defers the evictions of a transaction until it commits, so that a refused one evicts nothing.
//!
//! A write that would evict *borrows* the memory or the quota instead, as far as later evictions
//! could free it. The loan raises the limit, so other threads do not evict for it either.

use alloc::collections::BTreeMap;
use core::mem;

use ringhold_types::id::NamespaceId;

use super::{QuotaShortage, Shard};
use crate::budget::BudgetClass;
use crate::namespace::NamespaceStore;
use crate::spare::spared_max;

/// A transaction is refused once it has borrowed the limit divided by this, which is also the most
/// for the heap of a script. While others have borrowed half of that, it evicts at once.
const MEMORY_DIVISOR: u64 = 2;
/// A quota limits a transaction's growth once that has borrowed the quota divided by this. Until
/// then, the growth may be that of other namespaces.
const QUOTA_DIVISOR: u64 = 32;

/// What a transaction has borrowed in all its shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debt {
    memory_bytes: u64,
    quota_bytes: u64,
    /// The bytes that it may add and keep. `None` if it has borrowed nothing.
    pub growth_max: Option<u64>,
}

/// One shard's part of a [`Debt`].
#[derive(Debug, Default)]
pub(crate) struct Loan {
    /// The whole debt, while the transaction is writing to this shard.
    debt: Option<Debt>,
    memory_bytes: u64,
    pub(super) quota_bytes: BTreeMap<NamespaceId, u64>,
}

/// An eviction that a commit needs.
#[derive(Clone, Copy, Debug)]
pub struct Repayment {
    /// The shard that should evict, unless it is this one.
    pub shard: Option<usize>,
    pub quota: Option<QuotaShortage>,
}

impl Shard {
    /// Returns the shard's memory without its empty buffers.
    #[inline]
    #[must_use]
    pub fn occupied_bytes(&self) -> u64 {
        let context = &self.normal;
        context
            .budget
            .shard_bytes(context.idx)
            .saturating_sub(context.pool.len() as u64 * context.seg_bytes())
    }

    /// Lets writes add to `debt`, or makes them evict again. Returns the debt until now.
    #[inline]
    pub fn swap_debt(&mut self, debt: Option<Debt>) -> Option<Debt> {
        mem::replace(&mut self.normal.loan.debt, debt)
    }

    #[inline]
    pub(super) fn may_borrow(&self) -> bool {
        self.normal.loan.debt.is_some()
    }

    /// Borrows quota of the namespace at index `only`, or else memory. Returns whether it could.
    pub(super) fn borrow(&mut self, only: Option<usize>) -> bool {
        let context = &mut self.normal;
        let bytes = context.seg_bytes() + context.incoming_charge;
        let Some(debt) = &mut context.loan.debt else { return false };
        let budget = &context.budget;
        let store = only.map(|idx| &self.stores[idx]);
        let capacity =
            if let Some((store, quota)) = store.and_then(|it| Some((it, it.quota.as_ref()?))) {
                if !store.can_evict() || debt.quota_bytes + bytes > quota.evictable() {
                    return false;
                }
                debt.quota_bytes += bytes;
                *context.loan.quota_bytes.entry(store.ns).or_default() += bytes;
                if debt.quota_bytes > quota.limit / QUOTA_DIVISOR {
                    quota.limit
                } else {
                    budget.limit()
                }
            } else {
                let loans_max = budget.limit() / MEMORY_DIVISOR;
                let ceiling = budget.ceiling(BudgetClass::Normal);
                let freeable: u64 =
                    (0..context.geometry.shards).map(|it| budget.shard_bytes_freeable(it)).sum();
                if !self.stores.iter().any(NamespaceStore::can_evict)
                || debt.memory_bytes + bytes > freeable + budget.skew.total()
                || budget.loans() - debt.memory_bytes > loans_max / 2
// Loans must not add to an excess that commits have failed to evict.
                || budget.used() > ceiling + budget.headroom()
                {
                    return false;
                }
                debt.memory_bytes += bytes;
                context.loan.memory_bytes += bytes;
                budget.change_loans(0, bytes);
                if debt.memory_bytes > loans_max {
                    0
                } else {
                    budget.limit().saturating_sub(budget.backup_bytes.total())
                }
            };
        debt.growth_max = Some(debt.growth_max.unwrap_or(u64::MAX).min(spared_max(capacity)));
        true
    }

    /// Restores the limits. Returns whether this shard may have exceeded them.
    #[inline]
    pub fn end_loan(&mut self) -> bool {
        let Loan { memory_bytes, quota_bytes, .. } = &mut self.normal.loan;
        if *memory_bytes == 0 && quota_bytes.is_empty() {
            return self.normal.may_overdraw;
        }
        quota_bytes.clear();
        self.normal.budget.change_loans(mem::take(memory_bytes), 0);
        self.report_protected_if_needed();
        true
    }

    /// Returns the next eviction toward the limit and the quotas, or `None` if they hold.
    pub fn next_repayment(&mut self) -> Option<Repayment> {
        let context = &self.normal;
        let is_over = |it: &NamespaceStore| {
            it.quota.as_ref().is_some_and(|quota| {
                it.can_evict() && quota.used_elsewhere() + it.quota_bytes(context) > quota.ceiling()
            })
        };
        if let Some(store) = self.stores.iter().find(|it| is_over(it)) {
            let shard =
                store.fullest_in_quota(context).filter(|_| !store.has_quota_share(context, 0));
            return Some(Repayment {
                shard,
                quota: Some(QuotaShortage { ns: store.ns, bytes: 0 }),
            });
        }
        while self.is_over_limit() && self.normal.trim_pool() {}
        self.is_over_limit().then(|| Repayment { shard: self.fuller_shard(), quota: None })
    }
}
