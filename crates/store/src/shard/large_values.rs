//! Reserves the pages of a large value before it is written.

use alloc::sync::Arc;

use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;

use super::ops::ITEM_EVACUATIONS;
use super::{EVACUATIONS_MAX, EvictionLimits, Shard, Shortage};
use crate::budget::BudgetClass;
use crate::entry::{Log, UpdateError};
use crate::large::{self, Arrival, IncomingValue, LargeWriter};
use crate::namespace::NamespaceStore;

impl Shard {
    /// Reserves memory for a large value and returns its writer. May evict segments in proportion
    /// to the value's length.
    ///
    /// # Errors
    ///
    /// - `TooLarge` if the value can never fit.
    /// - `Full` if memory is exhausted. A retry may succeed while other values are being received.
    /// - `NeedRoom` if another shard must evict first.
    pub fn begin_large(
        &mut self,
        ns: NamespaceId,
        value: IncomingValue,
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<LargeWriter, UpdateError> {
        self.normal.begin_call();
        self.normal.incoming_charge = large::charge_of(value.len);
        self.writer(ns, value, now, log)
    }

    /// Extends `writer`, which must belong to this shard, to at least `value.len` bytes.
    ///
    /// The length is rounded up to a page, so a value of unknown length grows once per page.
    /// [`LargeWriter::truncate`] releases the excess. For a value that has arrived
    /// [whole](Arrival::Whole), this also frees quota for the entire value, because other writes
    /// may have used the quota that was freed when it was announced.
    ///
    /// # Errors
    ///
    /// The same as [`Shard::begin_large`]. The writer is unchanged.
    pub fn grow_large(
        &mut self,
        ns: NamespaceId,
        writer: &mut LargeWriter,
        value: IncomingValue,
        now: UnixTime,
        log: &mut impl Log,
    ) -> Result<(), UpdateError> {
        let IncomingValue { len, arrival } = value;
        if len <= writer.len() && arrival == Arrival::Streamed {
            return Ok(());
        }
        self.normal.begin_call();
        let store_idx = self.stores.iter().position(|store| store.ns == ns);
        let rounded_len = len.next_multiple_of(large::PAGE_LEN).min(self.value_len_max(store_idx));
        let len = len.max(rounded_len);
        let charge = large::charge_of(len) - writer.charge();
        self.normal.incoming_charge = arrival.quota_needed(len, charge);
        self.reserve_pages(ns, IncomingValue { len, arrival }, charge, now, log)?;
        writer.grow(len);
        Ok(())
    }

    /// Returns the maximum value length for the namespace at `store_idx`.
    ///
    /// A value must fit in the quota that remains after the directory and a few segments, and
    /// within the limit on incoming values. An overdraft lifts both limits.
    pub(super) fn value_len_max(&self, store_idx: Option<usize>) -> usize {
        let context = &self.normal;
        if context.may_overdraw {
            return ringhold_types::limits::VALUE_LEN_CEILING;
        }
        let own =
            NamespaceStore::fixed_charge(&context.geometry) + EVACUATIONS_MAX * context.seg_bytes();
        let quota = store_idx.and_then(|idx| self.stores[idx].quota.as_ref());
        let quota_bytes =
            quota.map_or(u64::MAX, |it| it.limit.saturating_sub(own * it.shard_count()));
        let len = large::len_max_for_charge(quota_bytes.min(context.budget.writing_max()));
        len.min(context.geometry.value_len_max)
    }

    pub(super) fn writer(
        &mut self,
        ns: NamespaceId,
        value: IncomingValue,
        now: UnixTime,
        log: &mut dyn Log,
    ) -> Result<LargeWriter, UpdateError> {
        self.reserve_pages(ns, value, large::charge_of(value.len), now, log)?;
        Ok(LargeWriter::new(Arc::clone(&self.normal.budget), self.normal.idx, value.len))
    }

    /// Creates a writer for a replicated value. The primary has already accepted the value, so this
    /// node's own length and in-flight limits do not apply. The caller has freed memory in advance.
    pub(super) fn replicated_writer(&mut self, len: usize) -> Result<LargeWriter, UpdateError> {
        let charge = large::charge_of(len);
        if !self.normal.charge_pages(charge, BudgetClass::Backup) {
            return Err(UpdateError::Full { retry: true });
        }
        self.normal.budget.begin_writing_unchecked(charge);
        Ok(LargeWriter::new(Arc::clone(&self.normal.budget), self.normal.idx, len))
    }

    /// Charges `charge` bytes of pages for `value` and registers them as being written.
    fn reserve_pages(
        &mut self,
        ns: NamespaceId,
        value: IncomingValue,
        charge: u64,
        now: UnixTime,
        log: &mut dyn Log,
    ) -> Result<(), UpdateError> {
        let IncomingValue { len, arrival } = value;
        let store_idx = self.stores.iter().position(|store| store.ns == ns);
        let max = self.value_len_max(store_idx);
        if len > max {
            return Err(UpdateError::TooLarge { len, max });
        }
        let writing_max = match arrival {
            Arrival::Streamed => self.normal.budget.writing_max(),
            Arrival::Whole => u64::MAX,
        };
        if !self.normal.budget.begin_writing(charge, writing_max) {
            return Err(UpdateError::Full { retry: true });
        }
        // The last `forced` evacuations drop everything, which frees enough for the value. Earlier
        // ones apply the normal policy.
        let quota_bytes = arrival.quota_needed(len, charge);
        let forced = quota_bytes.div_ceil(self.normal.seg_bytes());
        let limits = EvictionLimits { kept: ITEM_EVACUATIONS, forced };
        let taken = self.with_eviction(now, log, limits, |shard| {
            let store = store_idx.map(|idx| &shard.stores[idx]);
            if store.is_some_and(|store| !store.is_within_quota(&shard.normal, quota_bytes)) {
                return Err((store_idx, Shortage::Quota));
            }
            let taken = shard.normal.charge_pages(charge, BudgetClass::Normal);
            if taken { Ok(()) } else { Err((None, Shortage::Engine)) }
        });
        if taken.is_err() {
            self.normal.budget.end_writing(charge);
        }
        taken
    }
}
