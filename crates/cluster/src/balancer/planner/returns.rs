//! Predicts whether the nodes could take slots back when their overrides end.
//!
//! Both checks keep a margin below the level that starts the balancer, so that a return does not
//! cause the next decision.

use std::collections::BTreeMap;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::{LoadModel, MEMORY_TARGET, ModelSlot, mul_div};
use crate::map::Map;

impl LoadModel {
    /// Returns whether each node that `returns` give new replicas stays below [`MEMORY_TARGET`].
    /// Replicas that it gives up still count, because they may leave last.
    pub(crate) fn has_memory_for(&self, map: &Map, returns: &[(Slot, Vec<Member>)]) -> bool {
        let lens = BTreeMap::from_iter(self.items.iter().map(|item| (item.slot, item.len)));
        let mut incoming = BTreeMap::<Member, (u64, u64)>::new();
        for (slot, owners) in returns {
            for owner in owners.iter().filter(|owner| !map.slot(*slot).isr.contains(owner)) {
                let (count, len) = incoming.entry(*owner).or_default();
                *count += 1;
                *len = len.saturating_add(lens.get(slot).copied().unwrap_or_default());
            }
        }
        let used = self.nodes.iter().map(|node| node.used).fold(0, u64::saturating_add);
        let replicas = map.configs().map(|(config, count)| config.isr.len() * usize::from(count));
        let replica_count = replicas.sum::<usize>() as u64;
        self.nodes.iter().all(|node| {
            let Some(&(count, len)) = incoming.get(&node.member) else { return true };
            // The reported lengths show skew, and the mean includes the engine's overhead.
            let added = len.max(mul_div(used, count, replica_count));
            node.used.saturating_add(added) < mul_div(node.limit, MEMORY_TARGET.into(), 1000)
        })
    }

    /// Returns whether each node that `returns` give more load stays within the target level, or
    /// below half of the CPU use that makes it busy.
    pub(crate) fn has_cpu_for(&self, returns: &[(Slot, Vec<Member>)]) -> bool {
        let idxs = BTreeMap::from_iter(self.nodes.iter().map(|node| node.member).zip(0..));
        let new_primaries: BTreeMap<Slot, usize> = returns
            .iter()
            .filter_map(|(slot, owners)| Some((*slot, *idxs.get(owners.first()?)?)))
            .collect();
        let mut after = self.clone();
        for (item, ModelSlot { slot, .. }) in self.items.iter().enumerate() {
            if let Some(&to) = new_primaries.get(slot) {
                after.set_primary(item, to);
            }
        }
        let cpu_total = self.nodes.iter().map(|node| node.cpu).fold(0, u64::saturating_add);
        self.nodes.iter().enumerate().all(|(idx, node)| {
            let gained = after.nodes[idx].load.saturating_sub(node.load);
            let cpu = node.cpu.saturating_add(mul_div(cpu_total, gained, self.loads));
            gained == 0 || after.level(idx) <= self.tuning.goal || cpu < node.busy_cpu / 2
        })
    }
}
