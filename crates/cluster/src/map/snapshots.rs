//! Tracks which snapshots are valid to load (docs/design/snapshots.md).
//!
//! A snapshot is the final state of a member. While a slot's in-sync set lists that member, the
//! snapshot therefore has every acknowledged write of the slot. Restoring or resetting the slot
//! removes the member from the set, so no snapshot is used after a newer write. The same holds for
//! the [write log](super::write_logs) of a member that has crashed, apart from its last second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_types::id::{Member, NodeId};

use super::command::Batch;
use super::node::NodeState;
use super::slot_set::SlotSet;
use super::write_logs::{Finding, LogStatus};
use super::{Map, SlotConfig};
use crate::codec::encoded_enum;

/// A member's request about the snapshots of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotChange {
    /// Sets whether the node saves a snapshot when it stops, so that its lost slots wait for it.
    Set { is_saving: bool },
    /// Makes the member the only replica of lost slots, which it has loaded from the snapshot of
    /// its predecessor `saved`. The slots keep their generation.
    Restore { batch: Batch, saved: Member },
    /// Removes the predecessor `saved` from lost slots, because it left no usable snapshot of them.
    Forfeit { batch: Batch, saved: Member },
}

encoded_enum!(SnapshotChange, "snapshot change" {
    1 => Set { is_saving },
    2 => Restore { batch, saved },
    3 => Forfeit { batch, saved },
});

impl Map {
    /// Returns whether `node` saves a snapshot when it stops.
    #[must_use]
    pub fn saves_snapshots(&self, node: NodeId) -> bool {
        self.saving_nodes.contains(&node)
    }

    /// Returns whether `node` is absent and may come back with a snapshot.
    #[must_use]
    pub fn may_return(&self, node: NodeId) -> bool {
        let record = self.node(node).filter(|_| self.saves_snapshots(node));
        record.is_some_and(|it| !it.is_alive && it.state != NodeState::Leaving)
    }

    /// Returns whether the lost slots of `member` wait for its node without a time limit.
    #[must_use]
    pub fn is_awaited_for_good(&self, member: Member) -> bool {
        self.has_protected_entries(member) && self.may_return(member.node)
    }

    /// Returns the names of the nodes for which slots are waiting without a time limit.
    #[must_use]
    pub fn awaited_nodes(&self) -> BTreeSet<&str> {
        let lost = self.configs().map(|(config, _)| config).filter(|config| self.is_lost(config));
        let awaited = lost.flat_map(|it| &it.isr).filter(|it| self.is_awaited_for_good(**it));
        awaited.filter_map(|it| Some(self.node(it.node)?.name.as_str())).collect()
    }

    /// Returns whether no in-sync member of a slot is alive.
    #[must_use]
    pub fn is_lost(&self, config: &SlotConfig) -> bool {
        !config.isr.iter().any(|member| self.is_alive(*member))
    }

    /// Returns whether the node of `member` saves snapshots, and is alive.
    #[must_use]
    pub fn has_returned(&self, member: Member) -> bool {
        self.saves_snapshots(member.node)
            && self.node(member.node).is_some_and(|record| record.is_alive)
    }

    /// Returns the member whose files of a lost slot are tried next, among those whose node has
    /// restarted. Snapshots go before write logs, and damaged files go last. Among equals the
    /// primary goes first, which keeps the slots balanced. All but a snapshot wait for an absent
    /// node whose files may be better.
    #[must_use]
    pub fn next_snapshot_of(&self, config: &SlotConfig) -> Option<Member> {
        if !self.is_lost(config) || self.awaits_reserve(config) {
            return None;
        }
        let rank_of = |member: &Member| {
            let record = self.write_log(*member).filter(|it| it.finding != Finding::Unknown)?;
            Some((record.finding, record.rank()))
        };
        let returned = config.isr.iter().copied().filter(|member| self.has_returned(*member));
        let order = |member: &Member| {
            let finding = self.finding(*member);
            let is_outdated = finding == Finding::OnlyLog && self.has_later_log(config, *member);
            // The slot would take no writes on a node whose new log takes none.
            let is_stalled = self.successor_status(*member) != LogStatus::Current;
            (finding, is_outdated, rank_of(member), is_stalled, config.primary != Some(*member))
        };
        let next = returned.min_by_key(order)?;
        let Some((finding, rank)) = rank_of(&next) else { return Some(next) };
        let is_better = |member: &Member| {
            self.may_return(member.node)
                && self.finding(*member) != Finding::Damaged
                && (finding == Finding::Damaged
                    || self.is_stopped(member.node)
                    || self.write_log(*member).is_some_and(|record| record.rank() < rank))
        };
        (!config.isr.iter().any(is_better)).then_some(next)
    }

    /// Returns the nodes whose turn it is to load a snapshot. A node may be listed more than once.
    pub fn loading_nodes(&self) -> impl Iterator<Item = NodeId> {
        let configs = self.configs().take_while(|_| !self.saving_nodes.is_empty());
        configs.filter_map(|(config, _)| Some(self.next_snapshot_of(config)?.node))
    }

    pub(super) fn change_snapshots(&mut self, by: Member, change: &SnapshotChange) {
        // An outdated node could not decode the command.
        if !self.is_alive(by) || self.node_below(2).is_some() {
            return;
        }
        match *change {
            SnapshotChange::Set { is_saving } => {
                self.upgrade();
                let nodes = Arc::make_mut(&mut self.saving_nodes);
                nodes.retain(|node| *node != by.node && self.nodes.contains_key(node));
                nodes.extend(is_saving.then_some(by.node));
            }
            SnapshotChange::Restore { ref batch, saved } if saved.node == by.node => {
                self.restore_slots(by, batch, saved);
            }
            SnapshotChange::Forfeit { ref batch, saved } if saved.node == by.node => {
                self.change_lost_slots(batch, saved, |config| config.isr.retain(|it| *it != saved));
            }
            SnapshotChange::Restore { .. } | SnapshotChange::Forfeit { .. } => {}
        }
    }

    fn restore_slots(&mut self, by: Member, batch: &Batch, saved: Member) {
        self.claim_lost_slots(batch);
        let lost: SlotSet =
            batch.slots.iter().filter(|slot| self.is_lost(self.slot(*slot))).collect();
        if !lost.is_empty() {
            self.note_lost_records();
        }
        let before = self.clone();
        self.change_lost_slots(batch, saved, |config| {
            config.isr = [by].into_iter().collect();
            config.transfer_targets.clear();
            (config.primary, config.is_clean) = (Some(by), false);
            config.epoch = config.epoch.next();
        });
        if self.lacks_current_log(by) {
            let restored = lost.iter().filter(|slot| self.slot(*slot).primary == Some(by));
            self.keep_sources(&before, &restored.collect(), saved);
        }
    }

    /// Lets the other holders of restored slots claim them, in case their stop was not recorded.
    fn claim_lost_slots(&mut self, batch: &Batch) {
        let mut claims = BTreeMap::<NodeId, SlotSet>::new();
        for slot in batch.slots.iter().filter(|slot| self.is_lost(self.slot(*slot))) {
            self.slot(slot)
                .isr
                .iter()
                .for_each(|it| claims.entry(it.node).or_default().insert(slot));
        }
        claims.iter().for_each(|(node, slots)| self.claim(*node, slots));
    }

    /// Applies `change` to the lost slots of `batch` for which `saved` was in sync.
    fn change_lost_slots(
        &mut self,
        batch: &Batch,
        saved: Member,
        change: impl Fn(&mut SlotConfig),
    ) {
        let before = self.clone();
        self.change_slots(&batch.slots, batch.as_of, |config, _| {
            let is_applicable = before.is_lost(config) && config.isr.contains(&saved);
            if is_applicable {
                change(config);
            }
            is_applicable
        });
    }
}
