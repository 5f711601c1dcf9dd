//! How well a cluster is, by its map: what people and their monitors are told.

#[cfg(test)]
mod tests;

use ringhold_types::id::Generation;

use crate::map::{Map, SlotConfig};

/// Nodes, by whether they are there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// Nodes that are not declared dead.
    pub alive: usize,
    /// Nodes that died without having left in order, and are not back.
    pub dead: usize,
}

impl NodeCounts {
    /// Those of `map`.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let mut nodes = Self::default();
        for (_, record) in map.nodes() {
            nodes.alive += usize::from(record.is_alive);
            nodes.dead += usize::from(!record.is_alive && !record.state.gives_up());
        }
        nodes
    }
}

/// Slots, by how well they are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCounts {
    /// Slots with a live primary.
    pub served: usize,
    /// Slots with as many complete copies on live nodes as the cluster is to keep.
    pub replicated: usize,
    /// Slots with fewer copies than that and than there would be nodes for, if those that died were back.
    pub degraded: usize,
    /// Slots of which a copy is on its way to another node.
    pub moving: usize,
    /// How often a slot was lost with all its copies and began anew, empty, since the cluster was founded.
    pub resets: u64,
}

impl SlotCounts {
    /// Those of `map`.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let wanted = usize::from(map.settings.replicas);
        let data_nodes = map.nodes().filter(|(_, record)| record.is_for_data()).count();
        let mut slots = Self::default();
        for (config, count) in map.configs() {
            slots.resets += config.generation.0.saturating_sub(1) * u64::from(count);
            let count = usize::from(count);
            let copies = config.isr.iter().filter(|member| map.is_alive(**member)).count();
            let is_served = config.primary.is_some_and(|primary| map.is_alive(primary));
            slots.served += if is_served { count } else { 0 };
            slots.replicated += if copies >= wanted { count } else { 0 };
            slots.degraded += if copies < wanted.min(data_nodes) { count } else { 0 };
            slots.moving += if config.filling.is_empty() { 0 } else { count };
        }
        slots
    }
}

/// Whether every slot has its copies, none is on its way, and who takes no data has none.
pub(crate) fn is_complete(map: &Map) -> bool {
    let wanted = usize::from(map.settings.replicas).min(map.takers());
    let is_there = |config: &SlotConfig| config.generation > Generation(0);
    let has_copies = |config: &SlotConfig| {
        !is_there(config) || config.filling.is_empty() && config.isr.len() == wanted
    };
    let mut givers = map.nodes().filter(|(_, record)| record.is_alive && !record.takes_data());
    map.configs().all(|(config, _)| has_copies(config))
        && givers.all(|(id, record)| map.is_empty_handed(record.member(id)))
}
