//! Trains the dictionaries of the namespaces that are compressed (docs/design/compression.md).
//!
//! Each node learns from its own entries, and no dictionary leaves its process.

mod dictionary;
mod estimate;
#[cfg(test)]
mod tests;
mod trainer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use estimate::Estimate;
use ringhold_shard::locks::Shards;
use ringhold_store::budget::Budget;
use ringhold_store::compression::Trainer;
use ringhold_types::id::NamespaceId;

use self::trainer::ZstdTrainer;

/// The trainers of a node.
#[derive(Debug, Default)]
pub struct Trainers {
    all: Mutex<BTreeMap<NamespaceId, Arc<ZstdTrainer>>>,
    pub counts: Arc<DictionaryCounts>,
}

/// Statistics of a node's dictionaries.
#[derive(Debug, Default)]
pub struct DictionaryCounts {
    /// The dictionaries that were trained and adopted.
    pub adopted: AtomicU64,
    /// The memory of those that are in use.
    pub bytes: AtomicU64,
    /// The namespaces that share the budget for them.
    namespace_count: AtomicU64,
    /// The attempts to read a damaged value.
    pub damaged: AtomicU64,
}

impl Trainers {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NamespaceId, Arc<ZstdTrainer>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Turns compression on for `namespaces`, and off for all others.
    pub(crate) fn set(
        &self,
        namespaces: &BTreeSet<NamespaceId>,
        budget: &Arc<Budget>,
        shards: &Shards,
    ) {
        let mut all = self.all();
        if all.keys().eq(namespaces) {
            return;
        }
        all.retain(|id, _| namespaces.contains(id));
        self.counts.namespace_count.store(namespaces.len() as u64, Relaxed);
        for &id in namespaces {
            if !all.contains_key(&id) {
                let trainer =
                    ZstdTrainer::new(budget, &self.counts, all.values().next().map(|it| &**it));
                all.insert(id, Arc::new(trainer));
            }
        }
        let list =
            Vec::from_iter(all.iter().map(|(id, it)| (*id, Arc::clone(it) as Arc<dyn Trainer>)));
        drop(all);
        shards.write_each().for_each(|mut it| it.store_mut().set_trainers(list.clone()));
    }

    /// Returns whether [`Self::train`] has work to do.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.all().values().any(|it| it.is_due())
    }

    /// Trains the dictionaries whose samples are complete. Each takes up to a second, so this needs
    /// a thread that serves no requests.
    pub fn train(&self) {
        let all = Vec::from_iter(self.all().values().cloned());
        all.iter().for_each(|it| it.train_if_due());
    }
}

/// Estimates the bytes that compression saves on this node in the namespaces that `is_counted`.
#[must_use]
pub fn saved_bytes(shards: &Shards, is_counted: impl Fn(NamespaceId) -> bool) -> u64 {
    let of_shard = |idx| {
        let shard = shards.read(idx);
        let namespaces = shard.store().namespaces().filter(|it| is_counted(*it));
        namespaces.map(|it| shard.store().estimate_saved_bytes(it)).sum::<u64>()
    };
    (0..shards.count()).map(of_shard).sum()
}
