//! The memory configuration of one simulated node.

use std::cell::Cell;

use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_types::time::Duration;

use crate::cluster::conditions::Conditions;
use crate::time::Moment;

/// Memory limit of a node in bytes. It is the smallest that the engine supports, so runs start
/// quickly.
pub(super) const LIMIT: u64 = 8 << 20;
/// Memory limit under memory pressure, in bytes.
const LIMIT_TIGHT: u64 = 1400 << 10;
/// Bytes added for a second namespace, so that both directories fit in half of the limit.
const NAMESPACE_LEN: u64 = 900 << 10;

/// Returns the memory limit that the run's plan gives the node of `host`, if it has a plan.
pub(super) fn planned_limit(host: u32, conditions: &Conditions) -> Option<u64> {
    conditions.plan.get()?.memory.get(host as usize).copied()
}

/// Returns the layout of a node's memory.
pub(super) fn geometry(limit: u64) -> Geometry {
    let config = EngineConfig { limit, cores: 1, value_len_max: None };
    Geometry::new(&config).expect("the engine accepts the limit")
}

/// Sets the memory limit according to `conditions`. The tight limit cannot hold everything that
/// clients write.
pub(super) fn update_limit(budget: &Budget, conditions: &Conditions) {
    if conditions.plan.get().is_some() {
        return;
    }
    let has_second_namespace =
        conditions.cross_slot.borrow().has_clients || conditions.documents.borrow().has_clients;
    let extra_len = if has_second_namespace { NAMESPACE_LEN } else { 0 };
    let limit = if conditions.is_tight.get() { LIMIT_TIGHT + extra_len } else { LIMIT };
    budget.set_limit(limit).expect("the limit is large enough for the shards");
}

/// Adds memory to a cluster that stays degraded. Under the default policy, clients can fill it so
/// far that the missing replicas have no room.
#[derive(Debug, Default)]
pub(super) struct Operator {
    acts_at: Cell<Option<Moment>>,
}

impl Operator {
    const DELAY: Duration = Duration::from_secs(15);

    pub(super) fn observe(&self, is_healed: bool, now: Moment, conditions: &Conditions) {
        let is_needed = !is_healed && conditions.has_default_policy.get();
        let acts_at = self.acts_at.get().unwrap_or_else(|| now.after(Self::DELAY));
        self.acts_at.set(is_needed.then_some(acts_at));
        if is_needed && now >= acts_at {
            conditions.is_tight.set(false);
        }
    }
}
