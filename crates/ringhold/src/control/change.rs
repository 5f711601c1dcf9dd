//! A change of the map that an operator wants, and what takes it back.

use std::sync::Arc;

use ringhold_cluster::command::Command;
use ringhold_cluster::map::Map;
use ringhold_cluster::node::NodeState;
use ringhold_types::id::NodeId;

use super::moved::Phase;

/// A change of the map, and what comes of it.
pub(super) struct Change {
    pub(super) kind: &'static str,
    pub(super) node: Option<String>,
    /// What moves slots, in this order; empty: they move already, or are where they belong.
    pub(super) first: Vec<Command>,
    /// What is done once they have moved.
    pub(super) last: Option<Command>,
    /// Slots whose only copy is lost by it.
    pub(super) lost: usize,
}

impl Change {
    /// The commands that take it back, given the map before it.
    pub(super) fn way_back(&self, before: &Map) -> Vec<Command> {
        let changing = self.first.iter().filter(|command| before.is_changed_by(0, command));
        changing.rev().filter_map(|command| opposite(command, before)).collect()
    }

    /// Why it cannot be taken `back`, now that `map` shows its first commands; `None`: it can.
    pub(super) fn why_final(
        &self,
        back: &[Command],
        map: &Map,
        phase: Phase,
    ) -> Option<&'static str> {
        let takes_last_away = |command: &Command| matches!(command, Command::SetNode { node, state: NodeState::Standby, .. } if !has_others(map, *node));
        match (self.first.first(), &self.last) {
            (None, _) => {
                Some("the cluster moves these slots by itself: the operation only follows that")
            }
            (Some(Command::DeclareDead { .. }), _) => {
                Some("the node is declared dead: if it is started again, it joins as a new node")
            }
            // It ends its process as soon as it holds nothing, and does not ask.
            (_, Some(Command::DeclareDead { member, .. }))
                if phase != Phase::Copying || !map.is_alive(*member) =>
            {
                Some(
                    "others have taken the node's place and its process ends: start it again to have it back",
                )
            }
            _ if phase == Phase::Ending => {
                Some("all slots have moved: ask for the opposite change")
            }
            _ if back.iter().any(takes_last_away) => Some("no other node takes data any more"),
            _ => None,
        }
    }
}

/// Whether any other node takes data.
pub(super) fn has_others(map: &Map, node: NodeId) -> bool {
    map.nodes().any(|(other, record)| other != node && record.takes_data())
}

/// What restores that which `command` changes of `before`; `None`: nothing does.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are final, or no operator's")]
fn opposite(command: &Command, before: &Map) -> Option<Command> {
    Some(match *command {
        Command::SetNode { node, state: wanted, .. } => {
            let record = before.node(node)?;
            // The drain or removal that this change has replaced is over, and nobody would end another.
            let is_replaced = record.state.gives_up() && record.state != wanted;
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
