//! Postpones the reset of lost slots that a [snapshot](crate::map::snapshots) may bring back.
//!
//! A node that has restarted gets as long as it needs, because it ends the wait itself. A node that
//! is still away gets the rebuild delay, which does not run during a [planned
//! stop](crate::map::stops). If it had entries that may not be evicted, only its removal ends the
//! wait.

use std::collections::BTreeMap;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::map::command::Command;
use crate::map::{Map, SlotConfig};
use crate::testing::mutants::{Rule, without};

/// The leader's wait for nodes with snapshots.
#[derive(Debug)]
pub(super) struct SnapshotWait {
    delay: Duration,
    /// Since when a lost slot has waited for each absent node.
    since: BTreeMap<NodeId, Instant>,
}

impl SnapshotWait {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, since: BTreeMap::new() }
    }

    /// Removes the slots that must wait from the resets in `commands`.
    pub(super) fn postpone_resets(&mut self, now: Instant, map: &Map, commands: &mut Vec<Command>) {
        if map.saving_nodes.is_empty() || without(Rule::SnapshotWait) {
            return self.since.clear();
        }
        let lost = map.configs().map(|(config, _)| config).filter(|config| map.is_lost(config));
        let awaited =
            lost.flat_map(|it| &it.isr).map(|it| it.node).filter(|it| map.may_return(*it));
        let since = |node| self.since.get(&node).copied().filter(|_| !map.is_wait_suspended(node));
        self.since = awaited.map(|node| (node, since(node).unwrap_or(now))).collect();
        let has_time = |node| self.since.get(&node).is_some_and(|it| now.since(*it) < self.delay);
        let is_awaited = |it: &Member| has_time(it.node) || map.is_awaited_for_good(*it);
        let must_wait = |config: &SlotConfig| {
            map.is_lost(config) && config.isr.iter().any(|it| map.has_returned(*it))
                || config.isr.iter().any(is_awaited)
        };
        commands.retain_mut(|command| {
            let Command::Reset { batch, .. } = command else { return true };
            batch.slots = batch.slots.iter().filter(|slot| !must_wait(map.slot(*slot))).collect();
            !batch.slots.is_empty()
        });
    }
}
