//! The list of nodes that `status`, `node list` and a takeover print.

use ringhold_client::bodies::{Cluster, ClusterNode, Node, Overview, Verbatim};
use serde_json::{Value, json};

use crate::format::{MISSING, escaped, extended, micros, table, text_or};

/// The cluster map, and the responses with further facts about its nodes.
pub(crate) struct NodeTable<'a> {
    pub(crate) cluster: &'a Verbatim<Cluster>,
    pub(crate) overview: Option<&'a Overview>,
    /// The node that responded. Without a quorum, the map cannot record the failures that it sees.
    pub(crate) local: Option<&'a Node>,
}

impl NodeTable<'_> {
    /// Formats the nodes as an aligned table, omitting those that have left.
    pub(crate) fn text(&self) -> String {
        let head =
            ["NODE", "STATE", "PRIMARIES", "REPLICAS", "HTTP", "PEER", "ZONE", "VERSION", "RTT"];
        table(head, self.cluster.nodes.iter().filter(|it| !has_left(it)).map(|it| self.row(it)))
    }

    /// Returns the map as it was received, with the further facts in each node.
    pub(crate) fn json(&self) -> Value {
        let nodes = self.cluster.nodes.iter().map(|node| {
            let facts = json!({
                "slow": self.is_slow(node),
                "unresponsive": self.is_unresponsive(node),
                "version": self.version(node),
            });
            extended(&node.json, &facts)
        });
        extended(&self.cluster.json, &json!({ "nodes": Value::from_iter(nodes) }))
    }

    fn row(&self, node: &ClusterNode) -> [String; 9] {
        let state = match node.alive {
            false => "dead",
            true if self.is_unresponsive(node) => "unresponsive",
            true if self.is_slow(node) => "slow",
            true => &node.state,
        };
        let first = |addresses: &[String]| escaped(addresses.first().map_or("", String::as_str));
        [
            escaped(&node.name),
            escaped(state),
            node.primaries.to_string(),
            node.copies.to_string(),
            first(&node.listeners.http),
            first(&node.listeners.peer),
            text_or(&node.zone, MISSING),
            text_or(self.version(node).unwrap_or_default(), MISSING),
            micros(self.overview.and_then(|it| it.node(&node.name)?.round_trip_us)),
        ]
    }

    fn is_slow(&self, node: &ClusterNode) -> bool {
        self.overview.is_some_and(|it| it.health.slow.contains(&node.name))
    }

    fn is_unresponsive(&self, node: &ClusterNode) -> bool {
        let health = self.local.and_then(|it| it.health.as_ref());
        health.is_some_and(|it| it.unresponsive_nodes.contains(&node.name))
    }

    fn version(&self, node: &ClusterNode) -> Option<&str> {
        self.overview?.node(&node.name)?.version.as_deref()
    }
}

/// Returns whether a node was removed, or has stopped after handing over its slots.
pub(crate) fn has_left(node: &ClusterNode) -> bool {
    node.state == "removed" || node.state == "draining" && !node.alive && node.copies == 0
}
