//! Planned stops of nodes that save snapshots (docs/design/snapshots.md).
//!
//! No node can tell whether its stop is the first of many. So it *claims* its slots: no other node
//! evicts entries to replace those replicas, and it gets the same slots back, which are known to
//! fit. A claim ends once the cluster no longer lacks any of its replicas.

use std::collections::BTreeMap;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;

use super::Map;
use super::node::{NodeRecord, NodeState};
use super::slot_set::SlotSet;
use crate::codec::{encoded_enum, encoded_struct};
use crate::testing::mutants::{Rule, without};

/// The members that stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopScope {
    /// The member that makes the request.
    Member,
    /// All members.
    Cluster,
    /// Like `Member`, if the other nodes are not to rebuild its replicas. Needs feature version 4.
    Restart,
}
encoded_enum!(StopScope, "stop scope" { 0 => Member, 1 => Cluster, 2 => Restart });

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stops {
    claims: BTreeMap<NodeId, SlotSet>,
    /// Whether no data node has started or failed since the last planned stop.
    is_stopping: bool,
    /// The members at the last stop of the whole cluster.
    ordered: Vec<Member>,
}
encoded_struct!(Stops { claims, is_stopping, ordered });

impl Map {
    /// Returns the slots that each stopped or returning node gets back.
    #[must_use]
    pub fn claims(&self) -> &BTreeMap<NodeId, SlotSet> {
        &self.version_3().stops.claims
    }

    /// Returns the nodes that claim `slot`.
    pub(crate) fn claimants(&self, slot: Slot) -> impl Iterator<Item = NodeId> {
        self.claims().iter().filter(move |(_, slots)| slots.contains(slot)).map(|(node, _)| *node)
    }

    /// Returns whether `node` has begun a planned stop, and the cluster lacks its replicas.
    #[must_use]
    pub fn is_stopped(&self, node: NodeId) -> bool {
        self.claims().contains_key(&node)
            && self.node(node).is_some_and(|record| record.state == NodeState::Draining)
    }

    /// Returns whether the wait for `node` has no time limit yet, because the other nodes may be
    /// about to stop too.
    pub(crate) fn is_wait_suspended(&self, node: NodeId) -> bool {
        self.version_3().stops.is_stopping && self.is_stopped(node)
    }

    /// Returns whether `node` may be a voter.
    ///
    /// In a cluster with snapshots, the nodes that save them keep the majority. Another node may
    /// have no disk, and the snapshots are useless without the metadata log.
    #[must_use]
    pub fn may_vote(&self, node: NodeId) -> bool {
        let Some(record) = self.node(node).filter(|it| !it.state.is_draining()) else {
            return false;
        };
        let saving = || self.saving_nodes.iter().filter_map(|id| self.node(*id));
        let is_any_stopped = saving().any(|it| it.state == NodeState::Draining);
        // During a stop the data nodes alone count, so that a start waits for no other node.
        let keeps_log = |id: NodeId, it: &NodeRecord| {
            it.is_data_node() || !is_any_stopped && self.saves_snapshots(id)
        };
        if keeps_log(node, record) || !is_any_stopped && !saving().any(NodeRecord::is_data_node) {
            return true;
        }
        // A witness is placed to survive the loss of a zone, which a standby need not be.
        let rank = |id: NodeId, it: &NodeRecord| (!it.announced.is_witness, id);
        let preferred = self.nodes().filter(|(id, it)| {
            let is_candidate = it.is_alive && !it.state.is_draining() && !keeps_log(*id, it);
            is_candidate && rank(*id, it) < rank(node, record)
        });
        self.settings.voters != 1
            && preferred.count() + 1 < self.nodes().filter(|(id, it)| keeps_log(*id, it)).count()
    }

    /// Returns whether this `member` has started after a stop of the cluster, and some slot waits
    /// for a node that has not.
    #[must_use]
    pub fn awaits_start(&self, member: Member) -> bool {
        let is_unstarted = |it: &Member| self.is_told_to_stop(*it) && self.saves_snapshots(it.node);
        !self.is_told_to_stop(member)
            && self.configs().any(|(config, _)| config.primary.is_some_and(|it| is_unstarted(&it)))
    }

    /// Returns whether `member` must exit, because an operator has stopped the cluster.
    #[must_use]
    pub fn is_told_to_stop(&self, member: Member) -> bool {
        self.version_3().stops.ordered.contains(&member)
    }

    pub(super) fn stop(&mut self, by: Member, scope: StopScope) {
        let is_stopping = |member: &Member| scope == StopScope::Cluster || *member == by;
        let members: Vec<Member> = self.members().filter(is_stopping).collect();
        let Some(state) = self.is_alive(by).then(|| self.enable_version_3()).flatten() else {
            return;
        };
        state.stops.is_stopping = true;
        if scope == StopScope::Cluster {
            state.stops.ordered.clone_from(&members);
        }
        if scope == StopScope::Restart
            && let Some(record) = self.retain(by, &self.slots_where(|it| it.isr.contains(&by)))
        {
            record.is_restarting = true;
        }
        for Member { node, .. } in members {
            // This includes the slots that the node has yet to load.
            self.claim(node, &self.slots_where(|it| it.isr.iter().any(|it| it.node == node)));
            if self.node(node).is_some_and(|record| !record.state.is_draining()) {
                self.change_node(node, |record| record.state = NodeState::Draining);
            }
        }
    }

    /// Adds `slots` to the claim of `node`, if it saves snapshots.
    pub(super) fn claim(&mut self, node: NodeId, slots: &SlotSet) {
        if self.saves_snapshots(node)
            && !without(Rule::StopClaim)
            && let Some(state) = self.version_3_mut()
        {
            state.stops.claims.entry(node).or_default().extend(slots);
        }
    }

    /// Starts the wait for stopped nodes if `node`, which has started or failed, is a data node.
    pub(super) fn resume_waits(&mut self, node: NodeId) {
        if self.node(node).is_some_and(|it| it.is_data_node())
            && let Some(state) = self.version_3_mut()
        {
            state.stops.is_stopping = false;
        }
    }

    /// Ends the claims that no longer matter.
    pub(super) fn settle_claims(&mut self) {
        let settled =
            self.claims().iter().filter(|(node, slots)| !self.is_claim_open(**node, slots));
        for node in settled.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.version_3_mut().and_then(|state| state.stops.claims.remove(&node));
        }
    }

    fn is_claim_open(&self, node: NodeId, slots: &SlotSet) -> bool {
        let lacks_replica = |slot| {
            let mut staying = self.slot(slot).isr.iter().filter(|it| self.is_data_member(**it));
            staying.clone().count() < self.settings.replicas.into()
                && staying.all(|it| it.node != node)
        };
        let may_hold_slots = self.node(node).is_some_and(|record| {
            !record.announced.is_witness
                && matches!(record.state, NodeState::Active | NodeState::Draining)
        });
        may_hold_slots && slots.iter().any(lacks_replica)
    }
}
