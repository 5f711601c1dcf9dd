//! A change of the map that an operator wants, what it risks, and what takes it back.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_types::id::{MapIdx, NodeId};

use super::move_progress::Phase;

/// Without `auto_reset` no lease ends what a node serves alone ([`ringhold_cluster::map::view::View::has_meta_lease`]).
const MAY_BE_ALIVE: &str = "auto_reset is off: if the node is only cut off, it goes on serving the slots that only it has, \
    and what its clients write there is lost: make sure that its process has ended";

/// A change of the map, and what comes of it.
pub(crate) struct Change {
    pub(crate) kind: &'static str,
    pub(crate) node: Option<String>,
    /// What moves slots, in this order; empty: they move already, or are where they belong.
    pub(crate) first: Vec<Command>,
    /// What is done once they have moved.
    pub(crate) last: Option<Command>,
    /// Slots whose only copy is lost by it.
    pub(crate) lost: usize,
}

impl Change {
    /// What its operator is to know, given the map before it.
    pub(crate) fn warnings(&self, before: &Map) -> Vec<String> {
        let mut after = before.clone();
        after.apply(MapIdx(before.idx.0 + 1), 0, &self.first);
        let missing = |map: &Map| usize::from(map.settings.replicas).saturating_sub(map.takers());
        let mut warnings = Vec::new();
        // A node that is dead was missing before, but might have come back.
        if missing(&after) > if self.kind == "remove" { 0 } else { missing(before) } {
            let (copies, wanted) = (after.takers(), after.settings.replicas);
            warnings.push(format!(
                "slots will have {copies} of {wanted} copies, since no more nodes take data: add a node, or lower replicas"
            ));
        }
        let is_dead = matches!(self.first.first(), Some(Command::DeclareDead { .. }));
        if is_dead && !before.settings.is_auto_reset {
            warnings.push(MAY_BE_ALIVE.to_owned());
        }
        warnings
    }

    /// The commands that take it back, given the map before it.
    pub(crate) fn way_back(&self, before: &Map) -> Vec<Command> {
        let changing = self.first.iter().filter(|command| before.is_changed_by(0, command));
        changing.rev().filter_map(|command| opposite(command, before)).collect()
    }

    /// Why it cannot be taken `back`, now that `map` shows its first commands; `None`: it can.
    pub(crate) fn why_final(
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
            _ if back.is_empty() => {
                Some("an earlier request has made this change: ask for the opposite one")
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
pub(crate) fn has_others(map: &Map, node: NodeId) -> bool {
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
