//! What a node knows of its cluster, for people and tests.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::node::{Addresses, NodeRecord, NodeState};
use ringhold_types::id::Member;
use serde_json::{Value, json};

use crate::http::Ack;

/// A node's cluster at one moment, as that node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// The index of the map that the node acts on; it grows with every change.
    pub idx: u64,
    /// The nodes, in the order in which they first came.
    pub nodes: Vec<NodeSnapshot>,
    /// The slots of the cluster.
    pub slots: SlotCounts,
}

/// One node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSnapshot {
    /// Its name.
    pub name: String,
    /// Whether it is the one that tells this.
    pub is_self: bool,
    /// Whether it is not declared dead.
    pub is_alive: bool,
    /// What it is meant to do: `active`, `standby`, `draining` or `witness`; `removed`: it was let go for good.
    pub state: &'static str,
    /// Where other nodes reach it.
    pub peer: Vec<String>,
    /// Where clients reach it over HTTP.
    pub http: Vec<String>,
    /// Where clients reach it over RESP.
    pub resp: Vec<String>,
    /// The slots that it is the primary of.
    pub primaries: usize,
    /// The slots of which it has a complete copy, its primaries among them.
    pub copies: usize,
}

impl ClusterSnapshot {
    pub(crate) fn of(map: &Map, me: Member) -> Self {
        let slots = SlotCounts::of(map);
        let nodes = map.nodes().map(|(id, record)| {
            let member = record.member(id);
            let SlotsOf { primaries, copies } = SlotsOf::count(map, member);
            NodeSnapshot {
                name: record.name.to_string(),
                is_self: member == me,
                is_alive: record.is_alive,
                state: state_name(record),
                peer: texts(&record.announced.peer),
                http: texts(&record.announced.http),
                resp: texts(&record.announced.resp),
                primaries,
                copies,
            }
        });
        Self { idx: map.idx.0, nodes: nodes.collect(), slots }
    }
}

/// What a member has of the slots.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SlotsOf {
    /// Those that it is the primary of.
    pub(crate) primaries: usize,
    /// Those of which it has a complete copy.
    pub(crate) copies: usize,
}

impl SlotsOf {
    pub(crate) fn count(map: &Map, member: Member) -> Self {
        let mut slots = Self::default();
        for (config, count) in map.configs() {
            let count = usize::from(count);
            slots.primaries += if config.primary == Some(member) { count } else { 0 };
            slots.copies += if config.isr.contains(&member) { count } else { 0 };
        }
        slots
    }
}

/// The settings of a cluster as interfaces name them.
pub(crate) fn settings_json(map: &Map) -> Value {
    let settings = &map.settings;
    json!({
        "replicas": settings.replicas,
        "min_insync": settings.insync_min,
        "auto_reset": settings.is_auto_reset,
        "voters": settings.voters,
        "transfer_rate": settings.transfer_rate,
        "memory": map.memory,
        "ack": Ack::from(map.ack),
    })
}

/// The state of a node as interfaces name it.
pub(crate) fn state_name(record: &NodeRecord) -> &'static str {
    match record.state {
        NodeState::Active if record.announced.is_witness => "witness",
        NodeState::Standby => "standby",
        NodeState::Active => "active",
        NodeState::Leaving if !record.is_alive => "removed",
        NodeState::Draining | NodeState::Leaving => "draining",
    }
}

fn texts(addresses: &Addresses) -> Vec<String> {
    addresses.0.iter().map(ToString::to_string).collect()
}
