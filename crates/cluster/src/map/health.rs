//! Cluster health figures derived from the map, for operators and monitoring.

#[cfg(test)]
mod tests;

use ringhold_types::id::{Generation, Member};

use crate::map::{Map, SlotConfig};

/// Numbers of live and dead nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// Nodes that have not been declared dead.
    pub alive: usize,
    /// Nodes that died without a graceful leave and have not returned.
    pub dead: usize,
}

impl NodeCounts {
    /// Counts the nodes of `map`.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let mut nodes = Self::default();
        for (_, record) in map.nodes() {
            nodes.alive += usize::from(record.is_alive);
            nodes.dead += usize::from(!record.is_alive && !record.state.is_draining());
        }
        nodes
    }
}

/// Numbers of slots by replication state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCounts {
    /// Slots with a live primary.
    pub served: usize,
    /// Slots that have the configured number of in-sync replicas on live nodes.
    pub replicated: usize,
    /// Slots with fewer live replicas than both the configured number and the number of data nodes,
    /// including dead ones.
    pub degraded: usize,
    /// Slots that are being synced to another node.
    pub moving: usize,
    /// Number of times since bootstrap that a slot lost all its replicas and was reset to empty.
    pub resets: u64,
}

impl SlotCounts {
    /// Counts the slots of `map`.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let wanted = usize::from(map.settings.replicas);
        let data_nodes = map.nodes().filter(|(_, record)| record.is_data_node()).count();
        // Every node counts every map, so most lookups must avoid the tree of nodes.
        let (mut live, place) = ([None; 256], |member: &Member| member.node.0 as usize % 256);
        map.members().for_each(|member| live[place(&member)] = Some(member));
        let is_alive =
            |member: &Member| live[place(member)] == Some(*member) || map.is_alive(*member);
        let mut slots = Self::default();
        for (config, count) in map.configs() {
            slots.resets += config.generation.resets() * u64::from(count);
            let count = usize::from(count);
            let replicas = config.isr.iter().filter(|member| is_alive(member)).count();
            let is_served = config.primary.is_some_and(|primary| is_alive(&primary));
            slots.served += if is_served { count } else { 0 };
            slots.replicated += if replicas >= wanted { count } else { 0 };
            slots.degraded += if replicas < wanted.min(data_nodes) { count } else { 0 };
            slots.moving += if config.transfer_targets.is_empty() { 0 } else { count };
        }
        slots
    }
}

/// Returns whether every slot is fully replicated, no sync is in progress, and only data nodes hold
/// slots.
#[must_use]
pub fn is_complete(map: &Map) -> bool {
    let wanted = usize::from(map.settings.replicas).min(map.data_node_count());
    let is_in_use = |config: &SlotConfig| config.generation > Generation(0);
    let is_replicated = |config: &SlotConfig| {
        !is_in_use(config) || config.transfer_targets.is_empty() && config.isr.len() == wanted
    };
    let mut non_data_nodes =
        map.nodes().filter(|(_, record)| record.is_alive && !record.is_live_data_node());
    map.configs().all(|(config, _)| is_replicated(config))
        && non_data_nodes.all(|(id, record)| map.holds_no_slots(record.member(id)))
}
