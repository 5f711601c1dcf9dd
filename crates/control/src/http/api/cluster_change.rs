//! A map change requested by an operator, with its warnings and the commands that undo it.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_types::id::{MapIdx, NodeId};

use super::move_progress::Phase;

/// Warning for declaring a node dead while `auto_reset` is off. In that mode no lease stops a node
/// from serving the slots that only it holds
/// ([`ringhold_cluster::map::view::View::has_meta_lease`]).
const MAY_BE_ALIVE_WARNING: &str = "auto_reset is off: if the node is only partitioned, it keeps serving the slots that only it \
     holds, and writes to them will be lost: make sure that its process has stopped";

/// A change to the cluster map and its consequences.
pub(crate) struct Change {
    pub(crate) kind: &'static str,
    pub(crate) node: Option<String>,
    /// Commands that start the migration, in order. Empty if the slots are already moving or in
    /// place.
    pub(crate) first: Vec<Command>,
    /// Command to run once the slots have moved.
    pub(crate) last: Option<Command>,
    /// Number of slots that lose their only replica.
    pub(crate) lost: usize,
}

impl Change {
    /// Returns the map from which the change's migration would start.
    pub(crate) fn applied_to(&self, before: &Map) -> Map {
        let mut after = before.clone();
        after.apply(MapIdx(before.idx.0 + 1), 0, &self.first);
        after
    }

    /// Returns the node that gives up all its slots before the last command.
    pub(crate) fn drained_node(&self) -> Option<NodeId> {
        match self.last {
            Some(Command::SetNode { node, .. }) => Some(node),
            Some(Command::DeclareDead { member, .. }) => Some(member.node),
            Some(_) | None => None,
        }
    }

    /// Returns warnings for the operator, given the map before the change.
    pub(crate) fn warnings(&self, before: &Map) -> Vec<String> {
        let after = self.applied_to(before);
        let missing =
            |map: &Map| usize::from(map.settings.replicas).saturating_sub(map.data_node_count());
        let mut warnings = Vec::new();
        // A dead node was already missing before its removal, but until then it could have
        // returned.
        if missing(&after) > if self.kind == "remove" { 0 } else { missing(before) } {
            let (copies, wanted) = (after.data_node_count(), after.settings.replicas);
            warnings.push(format!(
                "slots will have only {copies} of {wanted} replicas because there are too few \
                 data nodes: add a node or lower replicas"
            ));
        }
        let is_dead = matches!(self.first.first(), Some(Command::DeclareDead { .. }));
        if is_dead && !before.settings.is_auto_reset {
            warnings.push(MAY_BE_ALIVE_WARNING.to_owned());
        }
        let awaited = Vec::from_iter(after.awaited_nodes()).join(", ");
        if !awaited.is_empty() {
            warnings.push(format!(
                "some slots stay unavailable until these nodes return or are removed: {awaited}"
            ));
        }
        warnings
    }

    /// Returns the commands that undo the change, given the map before it.
    pub(crate) fn undo_commands(&self, before: &Map) -> Vec<Command> {
        let changing = self.first.iter().filter(|command| before.is_changed_by(0, command));
        changing.rev().filter_map(|command| inverse(command, before)).collect()
    }

    /// Returns the reason why `undo` can no longer undo the change, or `None` if it can. `map`
    /// already reflects the change's first commands.
    pub(crate) fn irreversible_reason(
        &self,
        undo: &[Command],
        map: &Map,
        phase: Phase,
    ) -> Option<&'static str> {
        let removes_last_data_node = |command: &Command| matches!(command, Command::SetNode { node, state: NodeState::Standby, .. } if !has_other_data_nodes(map, *node));
        match (self.first.first(), &self.last) {
            (None, _) => Some(
                "the cluster moves these slots automatically: the operation only tracks \
                     progress",
            ),
            (Some(Command::DeclareDead { .. }), _) => {
                Some("the node has been declared dead: restart it and add it again")
            }
            _ if undo.is_empty() => {
                Some("an earlier request made this change: request the opposite change instead")
            }
            // A leaving node exits as soon as it holds no slots, without waiting for confirmation.
            (_, Some(Command::DeclareDead { member, .. }))
                if phase != Phase::Copying || !map.is_alive(*member) =>
            {
                Some(
                    "other nodes have taken over the node's slots and its process is exiting: \
                     restart it and add it again",
                )
            }
            _ if phase == Phase::Ending => {
                Some("all slots have moved: request the opposite change instead")
            }
            _ if undo.iter().any(removes_last_data_node) => Some("no other data node remains"),
            _ => None,
        }
    }
}

/// Returns whether any node other than `node` accepts data.
pub(crate) fn has_other_data_nodes(map: &Map, node: NodeId) -> bool {
    map.nodes().any(|(other, record)| other != node && record.is_live_data_node())
}

/// Returns the command that restores the state of `before` after `command`, or `None` if there is
/// none.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other commands are irreversible or not issued by operators"
)]
fn inverse(command: &Command, before: &Map) -> Option<Command> {
    Some(match *command {
        Command::SetNode { node, state: wanted, .. } => {
            let record = before.node(node)?;
            // This change superseded a drain or removal. That operation has ended, so nothing would
            // complete the drain or removal if its state were restored.
            let is_replaced = record.state.is_draining() && record.state != wanted;
            let state = if is_replaced { NodeState::Standby } else { record.state };
            Command::SetNode { node, state, weight: record.announced.weight }
        }
        Command::SetZone { node, .. } => {
            Command::SetZone { node, zone: Arc::clone(&before.node(node)?.announced.zone) }
        }
        Command::SetCluster { .. } => Command::SetCluster { settings: before.settings },
        Command::SetAck { .. } => Command::SetAck { ack: before.ack },
        Command::SetMemory { .. } => Command::SetMemory { memory: before.memory },
        _ => return None,
    })
}
