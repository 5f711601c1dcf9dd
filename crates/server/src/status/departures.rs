//! Decides for how long a node that has left cleanly stays in the lists of nodes.
//!
//! The map keeps its record, because a restarted first node must be recalled. A program that waits
//! for a node to stop polls for `alive: false`, so the record is shown for a short time.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::node::NodeRecord;
use ringhold_types::id::NodeId;
use ringhold_types::time::Instant;

/// How long a node stays listed after this node has seen it leave.
const LISTED_FOR: Duration = Duration::from_secs(10);

/// The times at which nodes left.
#[derive(Debug, Default)]
pub(super) struct Departures(BTreeMap<NodeId, Instant>);

fn has_left(record: &NodeRecord) -> bool {
    !record.is_alive && record.state.is_draining()
}

impl Departures {
    /// Records the nodes that left between two maps.
    pub(super) fn record(&mut self, now: Instant, before: &Map, after: &Map) {
        self.0.retain(|_, at| now.since(*at) < LISTED_FOR);
        let is_new = |id: NodeId| !before.node(id).is_some_and(has_left);
        let left = after.nodes().filter(|(id, record)| has_left(record) && is_new(*id));
        self.0.extend(left.map(|(id, _)| (id, now)));
    }

    /// Returns the nodes of `map` that are no longer listed. One that holds or claims slots stays.
    pub(super) fn unlisted(&self, now: Instant, map: &Map) -> Vec<NodeId> {
        let is_recent = |id: NodeId| self.0.get(&id).is_some_and(|at| now.since(*at) < LISTED_FOR);
        let unlisted = map.nodes().filter(|(id, record)| {
            has_left(record)
                && !is_recent(*id)
                && map.holds_no_slots(record.member(*id))
                && !map.is_stopped(*id)
        });
        unlisted.map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::node::{NodeName, NodeState, Registration};
    use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings};
    use ringhold_types::id::{Incarnation, MapIdx, Member};
    use ringhold_types::node::Weight;

    use super::*;

    #[test]
    fn node_that_left_is_unlisted_after_a_while_but_one_that_crashed_is_not() {
        let name = |text| NodeName::new(text).expect("the name is valid");
        let settings = Settings::DEFAULT;
        let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: 4 };
        let mut before = Map::bootstrap(params, name("a"), Registration::of(1, 1, "a:1"));
        let register = |text, nonce| Command::Register {
            name: name(text),
            after: Incarnation(0),
            announced: Box::new(Registration::of(nonce, 0, text)),
        };
        before.apply(MapIdx(2), 1, &[register("left", 2), register("crashed", 3)]);
        let mut after = before.clone();
        let dead = |node| Command::DeclareDead {
            member: Member { node: NodeId(node), incarnation: Incarnation(1) },
            term: None,
        };
        let drain =
            Command::SetNode { node: NodeId(2), state: NodeState::Draining, weight: Weight::ONE };
        after.apply(MapIdx(3), 1, &[drain, dead(2), dead(3)]);

        let (mut departures, now) = (Departures::default(), Instant(0));
        departures.record(now, &before, &after);
        assert_eq!(departures.unlisted(now, &after), []);
        assert_eq!(departures.unlisted(now.after(LISTED_FOR), &after), [NodeId(2)]);
    }
}
