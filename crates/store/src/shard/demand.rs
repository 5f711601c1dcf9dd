//! Estimates how many of a namespace's entries are in use, so that those outlast the unread
//! entries of another namespace.
//!
//! The estimate comes from the access frequencies in a sample of segments. An evacuation resets
//! frequencies, and can pass through a whole namespace before its entries are read again. The
//! estimate therefore rises at once, but takes a whole [turnover](super::victim) to fall to zero.

use ringhold_types::prng::Prng;

use super::Shard;
use crate::entry::Role;
use crate::namespace::{NamespaceStore, ShardContext};
use crate::segment::SegmentState;

/// The share that stands for all entries.
const WHOLE: u64 = 1 << 16;
/// An entry in use weighs an unread one divided by this. With no weight at all, another namespace's
/// new entries would be evicted before they could be read.
const USED_DIVISOR: u64 = 8;
/// The namespaces are sampled again after this many segments were opened or evacuated.
const PERIOD: u64 = 64;
/// A sample has this many segments, and this many entries from the start of each.
const SAMPLED_SEGMENT_COUNT: usize = 16;
const SAMPLED_ENTRY_COUNT: usize = 4;

/// The use of one namespace's entries in a shard.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// The share of the entries that are in use, up to [`WHOLE`].
    used_share: u64,
    /// The shard's work from which a new sample is due.
    due_work: u64,
    /// The shard's turnover at the last sample, in bytes.
    turnover_bytes: u64,
}

impl Demand {
    /// Discounts the part of `bytes` that is in use.
    pub(super) fn weigh(&self, bytes: u64) -> u64 {
        let used = bytes.saturating_mul(self.used_share) / WHOLE;
        bytes - used + used / USED_DIVISOR
    }
}

impl Shard {
    /// Samples the namespaces whose estimate is outdated, if there is a choice among them.
    pub(super) fn measure_demand(&mut self) {
        if self.stores.len() == 1 {
            return;
        }
        let context = &self.normal;
        let work = context.creation_seq + context.work.evacuations;
        for store in self.stores.iter_mut().filter(|store| store.demand.due_work <= work) {
            let evicted = context.turnover_bytes - store.demand.turnover_bytes;
            let decay = evicted.saturating_mul(WHOLE) / context.turnover_len().max(1);
            let sampled = store.sample_used_share(context, &mut self.prng);
            store.demand = Demand {
                used_share: sampled.max(store.demand.used_share.saturating_sub(decay)),
                due_work: work + PERIOD,
                turnover_bytes: context.turnover_bytes,
            };
        }
    }
}

impl NamespaceStore {
    /// Returns the share of the evictable entries of primary slots that have been used since they
    /// were written or copied.
    fn sample_used_share(&self, context: &ShardContext, prng: &mut Prng) -> u64 {
        let seg_count = self.segs.len();
        let mut entry_count = 0;
        let mut used_count = 0;
        for _ in 0..SAMPLED_SEGMENT_COUNT {
            let start = usize::try_from(prng.below(seg_count as u64)).unwrap_or(0);
            let mut following = (start..seg_count).chain(0..start);
            let Some(idx) = following.find(|&idx| {
                let seg = &self.segs[idx];
                seg.state != SegmentState::Free
                    && self.eviction.applies_to(seg.lifetime())
                    && self.may_have_primaries(idx)
            }) else {
                return 0;
            };
            let live = self.items(idx).filter_map(|(at, _)| self.live_entry(context, at));
            for (at, table_entry) in live.take(SAMPLED_ENTRY_COUNT) {
                if context.role(at.slot) == Role::Primary {
                    entry_count += 1;
                    used_count += u64::from(table_entry.freq() > 0);
                }
            }
        }
        used_count * WHOLE / u64::max(entry_count, 1)
    }
}
