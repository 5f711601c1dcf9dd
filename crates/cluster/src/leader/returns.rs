//! Keeps the slots of a node that [retains](crate::map::retention) them free for its return.
//!
//! A rebuild elsewhere copies every byte, and a resync only the changes. The leader therefore waits
//! a moment for a node that may only have stalled, and the rebuild delay for one that restarts.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::migration::MigrationPlan;
use crate::map::Map;
use crate::map::command::Command;
use crate::map::slot_set::SlotSet;

/// How long the rebuild waits for a member that placement has given up, but that may still run.
const STALL_WAIT: Duration = Duration::from_secs(2);

/// The leader's wait for nodes with retained replicas.
#[derive(Debug)]
pub(super) struct Returns {
    rebuild_delay: Duration,
    /// Since when each holder of retained replicas, or its successor, has been awaited.
    since: BTreeMap<Member, Instant>,
}

impl Returns {
    pub(super) fn new(rebuild_delay: Duration) -> Self {
        Self { rebuild_delay, since: BTreeMap::new() }
    }

    /// Returns the slots that get no new replica for now, unless they need one to accept writes.
    /// The members in `exited` have provably ended.
    pub(super) fn awaited_slots(
        &mut self,
        now: Instant,
        map: &Map,
        eligible: &[Member],
        exited: &BTreeSet<Member>,
    ) -> SlotSet {
        let (before, mut slots) = (std::mem::take(&mut self.since), SlotSet::default());
        for record in map.retentions().values().filter(|it| !eligible.contains(&it.holder)) {
            let holder = record.holder;
            // A successor gets a wait of its own to load the snapshot, which may hang on a bad
            // disk.
            let successor = eligible.iter().copied().find(|it| it.node == holder.node);
            let awaited = successor.unwrap_or(holder);
            let since = before.get(&awaited).copied().unwrap_or(now);
            self.since.insert(awaited, since);
            let wait = if successor.is_some() || record.is_restarting {
                self.rebuild_delay
            } else if map.is_alive(holder) && !exited.contains(&holder) {
                STALL_WAIT.min(self.rebuild_delay)
            } else {
                Duration::ZERO
            };
            if now.since(since) < wait {
                slots.extend(&record.slots);
            }
        }
        slots
    }
}

/// Returns the commands that release the retained replicas for which `plan` has no use.
pub(super) fn releases(map: &Map, plan: &MigrationPlan) -> impl Iterator<Item = Command> {
    plan.eligible().iter().filter_map(|member| {
        let is_unused =
            |slot: &_| !plan.owners(*slot).contains(member) || map.slot(*slot).isr.contains(member);
        let slots: SlotSet =
            map.retentions().get(&member.node)?.slots.iter().filter(is_unused).collect();
        (!slots.is_empty()).then_some(Command::ReleaseRetained { node: member.node, slots })
    })
}
