//! What an operator has set for one node, which outlives the node's process.
//!
//! A weight, zone or memory limit holds until the node starts with another value of that flag. A
//! removed node returns as a standby, and an added one as active, whatever their flags.

use std::sync::Arc;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::node::Weight;

use super::Map;
use super::node::{NodeRecord, NodeState};
use crate::codec::encoded_struct;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    /// The weight and zone that the process registered. The node's entry has those in effect.
    flag_weight: Weight,
    flag_zone: Arc<str>,
    /// The state in which the next process starts, if not the one that it asks for.
    start_state: Option<NodeState>,
    /// Memory limit for entries, in bytes.
    memory: Option<u64>,
}
encoded_struct!(Assignment { flag_weight, flag_zone, start_state, memory });

impl Map {
    /// Returns the memory limit in bytes that was set on `node` at run time.
    #[must_use]
    pub fn assigned_memory(&self, node: NodeId) -> Option<u64> {
        self.version_3().assignments.get(&node)?.memory
    }

    /// Returns whether an operator has removed `node` and not added it again.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        let assignment = self.version_3().assignments.get(&node);
        assignment.is_some_and(|it| it.start_state == Some(NodeState::Standby))
    }

    /// Returns whether `node` runs and has replicas, which no other node would take.
    #[must_use]
    pub fn is_last_holder(&self, node: NodeId) -> bool {
        let record = self.node(node).filter(|record| record.is_alive);
        record.is_some_and(|record| !self.holds_no_slots(record.member(node)))
            && !self.nodes().any(|(other, record)| other != node && record.is_live_data_node())
    }

    pub(super) fn set_node(&mut self, node: NodeId, state: NodeState, weight: Weight) {
        let Some(record) = self.node(node) else { return };
        // Each of two concurrent removals has been checked against a map without the other.
        let is_removal = matches!(state, NodeState::Leaving | NodeState::Standby);
        if is_removal && self.has_version_6() && self.is_last_holder(node) {
            return;
        }
        let is_new_state = record.state != state;
        if (is_new_state || record.announced.weight != weight)
            && let Some(it) = self.assignment(node)
        {
            it.start_state = match state {
                NodeState::Leaving => Some(NodeState::Standby),
                NodeState::Active if is_new_state => Some(state),
                NodeState::Standby => it.start_state.filter(|start| *start == state),
                NodeState::Active | NodeState::Draining => it.start_state,
            };
        }
        self.change_node(node, |record| (record.state, record.announced.weight) = (state, weight));
    }

    pub(super) fn set_zone(&mut self, node: NodeId, zone: &Arc<str>) {
        if self.node(node).is_some_and(|record| record.announced.zone != *zone) {
            self.assignment(node);
            self.change_node(node, |record| record.announced.zone = Arc::clone(zone));
        }
    }

    /// Sets the cluster's memory limit, which replaces those that were set on single nodes.
    pub(super) fn set_memory(&mut self, memory: u64) {
        if std::mem::replace(&mut self.memory, memory) != memory
            && let Some(state) = self.version_3_mut()
        {
            state.assignments.values_mut().for_each(|it| it.memory = None);
        }
    }

    pub(super) fn set_own_memory(&mut self, by: Member, memory: u64) {
        if self.is_alive(by) && self.enable_version_3().is_some() {
            self.assignment(by.node).into_iter().for_each(|it| it.memory = Some(memory));
        }
    }

    /// Gives the `record` of a new process what has been assigned to its node.
    pub(super) fn apply_assignment(&mut self, node: NodeId, record: &mut NodeRecord) {
        let Some(before) = self.node(node).map(|it| it.announced.clone()) else { return };
        let Some(it) = self.version_3_mut().and_then(|it| it.assignments.get_mut(&node)) else {
            return;
        };
        let announced = &mut record.announced;
        if std::mem::replace(&mut it.flag_weight, announced.weight) == announced.weight {
            announced.weight = before.weight;
        }
        if std::mem::replace(&mut it.flag_zone, Arc::clone(&announced.zone)) == announced.zone {
            announced.zone = before.zone;
        }
        it.memory = it.memory.filter(|_| before.memory == announced.memory);
        // A witness cannot be added, and takes no slots anyway.
        it.start_state = it.start_state.filter(|_| !announced.is_witness);
        record.state = it.start_state.unwrap_or(record.state);
    }

    /// Returns the assignment of `node`. The first call must precede any change of its record.
    fn assignment(&mut self, node: NodeId) -> Option<&mut Assignment> {
        let announced = &self.node(node)?.announced;
        let (flag_weight, flag_zone) = (announced.weight, Arc::clone(&announced.zone));
        let unchanged = Assignment { flag_weight, flag_zone, start_state: None, memory: None };
        Some(self.version_3_mut()?.assignments.entry(node).or_insert(unchanged))
    }
}
