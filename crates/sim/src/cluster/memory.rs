//! The memory configuration of one simulated node.

use std::sync::Arc;

use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;

use crate::cluster::conditions::Conditions;

/// Memory state shared by all shards of a node.
#[derive(Clone, Debug)]
pub struct Memory {
    /// Layout of the memory.
    pub geometry: Geometry,
    /// Memory limit and current usage.
    pub budget: Arc<Budget>,
    /// Seed of the key hash.
    pub seed: HashSeed,
}

/// Memory limit of a node in bytes. It is the smallest that the engine supports, so runs start
/// quickly.
pub(super) const LIMIT: u64 = 8 << 20;
/// Memory limit under memory pressure, in bytes.
const LIMIT_TIGHT: u64 = 1400 << 10;

impl Memory {
    /// Creates empty memory that hashes keys with the cluster's `seed`.
    ///
    /// # Panics
    ///
    /// Never, because the engine accepts the fixed limit.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let config = EngineConfig { limit: LIMIT, cores: 1, value_len_max: None };
        let geometry = Geometry::new(&config).expect("the engine accepts the limit");
        let budget = Budget::new(&geometry);
        Self { geometry, budget, seed: HashSeed::new(seed) }
    }

    /// Sets the memory limit according to `conditions`. The tight limit cannot hold everything that
    /// clients write.
    pub(super) fn update_limit(&self, conditions: &Conditions) {
        let limit = if conditions.is_tight.get() { LIMIT_TIGHT } else { LIMIT };
        self.budget.set_limit(limit).expect("the limit is large enough for the shards");
    }
}
