//! Fits the memory for entries to a machine or container whose size has changed.

use ringhold_store::budget::ConfigError;

use super::Lifecycle;
use crate::commands::settings::MEMORY;
use crate::state::NodeState;

/// The limits on the memory for entries that follow from the new size, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Resize {
    /// The limit by the node's own settings.
    pub own: u64,
    /// The highest limit that is safe, whatever an operator has chosen.
    pub max: u64,
}

impl Lifecycle {
    /// Sets the memory limit to the chosen one, or as close to that as fits. Nothing is stored, so
    /// the limit returns when the machine grows again.
    pub fn resize(&mut self, Resize { own, max }: Resize, node: &NodeState) {
        self.memory = self.memory.map(|_| own);
        let stored = self.view.as_ref().and_then(|view| {
            let applies = |limit: &u64| self.memory.is_some() && (1..=2 * own).contains(limit);
            let of_cluster = Some(view.map.memory).filter(applies);
            view.map.assigned_memory(view.me.node).or(of_cluster)
        });
        let is_being_stored = node.tunables.unstored().contains_key(MEMORY);
        let chosen = if is_being_stored { node.budget.limit() } else { stored.unwrap_or(own) };
        if let Err(
            ConfigError::LimitTooLow { min: nearest, .. }
            | ConfigError::LimitTooHigh { max: nearest, .. },
        ) = node.budget.set_limit(chosen.min(max))
        {
            node.budget.set_limit(nearest).expect("the bounds of the range are valid limits");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringhold_cluster::map::FIRST_MEMBER;
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::view::View;
    use ringhold_shard::locks::{NoPeers, Shards};
    use ringhold_shard::testing::with_newcomer;
    use ringhold_types::id::MapIdx;
    use ringhold_types::time::{Instant, Now};

    use super::*;
    use crate::lifecycle::Start;
    use crate::lifecycle::layout_driver::Preset;
    use crate::tests::new_node;

    /// Returns the limit after each resize, on a node whose map has `commands`. All are in MiB.
    fn limits<const N: usize>(commands: &[Command], resizes: [[u64; 2]; N]) -> [u64; N] {
        let node = new_node(Now { instant: Instant(1), unix_micros: 0 });
        let shards = Shards::new(node.new_shards(), NoPeers);
        let own = Some(node.budget.limit());
        let mut lifecycle =
            Lifecycle::new(Start::Bootstrap, Preset::default(), own, &node, &shards);
        let mut map = with_newcomer().0;
        map.apply(MapIdx(map.idx.0 + 1), 1, commands);
        let view = View { map: Arc::new(map), me: FIRST_MEMBER, leases: Arc::default() };
        lifecycle.view = Some(Arc::new(view));
        resizes.map(|[own, max]| {
            lifecycle.resize(Resize { own: own << 20, max: max << 20 }, &node);
            node.budget.limit() >> 20
        })
    }

    #[test]
    fn limit_follows_the_machine_within_the_range_of_the_engine() {
        assert_eq!(limits(&[], [[512, 800], [32, 50], [64, 40], [0, 0]]), [512, 32, 40, 10]);
    }

    #[test]
    fn chosen_limit_yields_to_a_smaller_machine_and_returns() {
        let memory = 100 << 20;
        for command in
            [Command::SetMemory { memory }, Command::SetOwnMemory { by: FIRST_MEMBER, memory }]
        {
            assert_eq!(limits(&[command], [[512, 800], [50, 80], [512, 800]]), [100, 80, 100]);
        }
    }
}
