//! Says where a namespace is, why, and what would move it.
//!
//! The map has the reason for a namespace that is together. For one that is spread, it has only
//! the settings, and this node's share of the entries stands in for the size.

use ringhold_client::bodies::Placement;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::{Colocation, Reason, Rule};
use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_shard::access::Access;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use crate::http::routes::State;

/// Why a namespace is in its place, and what would move it.
type Reasons = (&'static str, &'static str);

/// Returns whether an operator would look for the namespace in a list.
pub(super) fn is_in_use(state: &State, map: &Map, id: NamespaceId) -> bool {
    id == NamespaceId::DEFAULT || map.used_home(id).is_some() || local_usage(state, id).0 > 0
}

/// Returns `None` on a lone node, which has no choice.
pub(super) fn of(state: &State, id: NamespaceId) -> Option<Placement> {
    let view = state.view().ok().filter(|view| view.map.data_node_count() > 1)?;
    let map = &*view.map;
    let unused = Colocation::default();
    let record = map.colocation(id).unwrap_or(&unused);
    let is_wanted = map.is_single(id) || record.wanted().is_everything();
    let place = match is_wanted {
        true if map.is_whole(id) => "together",
        true => "gathering",
        false if record.in_force().any(Rule::is_everything) => "spreading",
        false => "spread",
    };
    let (reason, moves_when) =
        if is_wanted { why_together(map, id, record) } else { why_spread(state, map, id, record) };
    let primary = map.slot(Slot::home_of(id)).primary.filter(|_| place != "spread");
    Some(Placement {
        name: state.shared.node.namespaces.name_of(id),
        state: place.to_owned(),
        node: primary.and_then(|member| Some(map.node(member.node)?.name.to_string())),
        reason: reason.to_owned(),
        moves_when: moves_when.to_owned(),
    })
}

fn why_together(map: &Map, id: NamespaceId, record: &Colocation) -> Reasons {
    if map.is_single(id) {
        ("it has the single layout", "its layout becomes sharded")
    } else if record.preferences.pinned.is_everything() {
        ("all its keys are pinned", "that pin is released")
    } else {
        (
            "plain Redis clients use it, and it fits on one node",
            "it outgrows or saturates that node, or other clients send most requests",
        )
    }
}

fn why_spread(state: &State, map: &Map, id: NamespaceId, record: &Colocation) -> Reasons {
    let node_count = map.data_node_count() as u64;
    let replica_count = node_count.min(map.settings.replicas.into());
    let len = local_usage(state, id).1 * node_count / replica_count;
    if record.preferences.is_learning_off {
        ("learning is off", "learning is turned on")
    } else if !record.preferences.excluded.is_empty() {
        ("it has an excluded prefix", "its exclusions are released")
    } else if matches!(map.cross_slot_rule(id), CrossSlotRule::Refuse | CrossSlotRule::Split) {
        ("it splits or refuses transactions across slots", "it allows them")
    } else if !map.has_version_6() {
        ("the cluster's upgrade is not finished", "feature version 6 is enabled")
    } else if len > state.shared.node.memory_of(id) / 4 {
        ("it is too large for one node", "it fits in a quarter of a node")
    } else if record.learned.values().any(|reason| *reason == Reason::LargeKey) {
        (
            "it has a key or hash tag that is slow to move",
            "plain Redis clients send most requests, and its other keys can move quickly",
        )
    } else {
        (
            "the ring is the default",
            "plain Redis clients send most requests, and one node has the memory and CPU time",
        )
    }
}

/// Returns the entries and the bytes of this node's replicas.
fn local_usage(state: &State, id: NamespaceId) -> (u64, u64) {
    let mut entry_count = 0;
    let mut len = 0;
    Access::each(&state.shared.shards).read_each(|shard| {
        entry_count += shard.store().entry_count(id);
        len += shard.store().namespace_usage(id).1;
    });
    (entry_count, len)
}
