//! Summaries of a node's view of its cluster, for operators and tests.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::node::{Addresses, NodeRecord, NodeState};
use ringhold_types::id::{Member, NodeId};

use ringhold_client::bodies::Ack;
use ringhold_client::bodies::{ClusterNode, ClusterSettings, Listeners, variant_name};

/// A node's view of its cluster at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// The index of the map that the node has applied. It grows with every change.
    pub idx: u64,
    /// The nodes, in the order in which they first joined. A node that has left cleanly is dropped
    /// after ten seconds.
    pub nodes: Vec<NodeSnapshot>,
    /// The number of slots in each state.
    pub slots: SlotCounts,
}

/// One node in a [`ClusterSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSnapshot {
    /// The node's name.
    pub name: String,
    /// Whether this is the node that took the snapshot.
    pub is_self: bool,
    /// False if the node has been declared dead.
    pub is_alive: bool,
    /// The node's state: `active`, `standby`, `draining`, `witness`, or `removed` after a permanent
    /// removal.
    pub state: &'static str,
    /// The node's addresses for peer connections.
    pub peer: Vec<String>,
    /// The node's addresses for HTTP clients.
    pub http: Vec<String>,
    /// The node's addresses for RESP clients.
    pub resp: Vec<String>,
    /// Number of slots of which the node is the primary.
    pub primaries: usize,
    /// Number of slots for which the node has an in-sync replica, including its primaries.
    pub copies: usize,
}

impl ClusterSnapshot {
    #[doc(hidden)]
    pub fn of(map: &Map, me: Member, unlisted: &[NodeId]) -> Self {
        let slots = SlotCounts::of(map);
        let nodes = map.nodes().filter(|(id, _)| !unlisted.contains(id)).map(|(id, record)| {
            let ClusterNode { name, listeners, primaries, copies, .. } =
                cluster_node(map, id, record);
            let Listeners { peer, http, resp, .. } = listeners;
            NodeSnapshot {
                name,
                is_self: record.member(id) == me,
                is_alive: record.is_alive,
                state: state_name(record),
                peer,
                http,
                resp,
                primaries,
                copies,
            }
        });
        Self { idx: map.idx.0, nodes: nodes.collect(), slots }
    }
}

/// Describes a node, and counts its primaries and in-sync replicas.
pub fn cluster_node(map: &Map, id: NodeId, record: &NodeRecord) -> ClusterNode {
    let announced = &record.announced;
    let texts = |addresses: &Addresses| addresses.0.iter().map(ToString::to_string).collect();
    let (member, mut primaries, mut copies) = (record.member(id), 0, 0);
    for (config, count) in map.configs() {
        primaries += if config.primary == Some(member) { usize::from(count) } else { 0 };
        copies += if config.isr.contains(&member) { usize::from(count) } else { 0 };
    }
    ClusterNode {
        id: id.0,
        name: record.name.to_string(),
        incarnation: record.incarnation.0,
        alive: record.is_alive,
        state: state_name(record).to_owned(),
        weight: f64::from(announced.weight.hundredths()) / 100.0,
        zone: announced.zone.to_string(),
        memory_bytes: announced.memory,
        primaries,
        copies,
        listeners: Listeners {
            http: texts(&announced.http),
            resp: texts(&announced.resp),
            resp_cluster: texts(&announced.resp_cluster),
            peer: texts(&announced.peer),
        },
    }
}

/// Returns the cluster settings under their public API names.
pub fn settings_body(map: &Map) -> ClusterSettings {
    let settings = &map.settings;
    ClusterSettings {
        replicas: settings.replicas,
        min_insync: settings.insync_min,
        auto_reset: settings.is_auto_reset,
        voters: settings.voters,
        transfer_rate: settings.transfer_rate,
        memory: map.memory,
        ack: variant_name(Ack::from(map.ack)),
        config: map.config().values.iter().map(|it| (it.0.to_string(), it.1.to_string())).collect(),
    }
}

/// Returns the public API name of a node's state.
pub fn state_name(record: &NodeRecord) -> &'static str {
    match record.state {
        NodeState::Active if record.announced.is_witness => "witness",
        NodeState::Standby => "standby",
        NodeState::Active => "active",
        NodeState::Leaving if !record.is_alive => "removed",
        NodeState::Draining | NodeState::Leaving => "draining",
    }
}
