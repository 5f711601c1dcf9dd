//! `GET /v1/node`: this node's identity, configuration and health.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_shard::access::Access;
use ringhold_types::id::{Member, NodeId};
use serde_json::{Value, json};

use super::cluster::node_json;
use crate::cluster::{VoterStatus, state_name};
use crate::http::routes::State;

impl State {
    pub(crate) fn node(&self) -> Value {
        let node = &self.shared.node;
        let view = self.shared.status.view();
        let mut entries = 0;
        Access::each(&self.shared.shards)
            .read_each(|shard| entries += shard.store().stats().entries);
        json!({
            "node": node.name,
            "version": env!("CARGO_PKG_VERSION"),
            "run_id": node.run_id,
            "role": view.as_ref().map(|view| role(view, &self.shared.status.voter_status())),
            "state": self.state(view.as_deref()),
            "uptime_s": node.uptime(self.now()).as_secs(),
            "workers": node.workers,
            "connections": node.connections(),
            "entries": entries,
            "memory": {
                "limit_bytes": node.budget.limit(),
                "used_bytes": node.budget.used(),
                "resident_bytes": node.process.rss_bytes.load(Relaxed),
            },
            "engine": { "shards": self.shared.shards.count(), "segment_bytes": node.geometry.seg_len },
            "value_len_max": node.geometry.value_len_max,
            "listeners": view.as_deref().map(|view| self.listeners(view)),
            "health": view.as_deref().map(|view| self.health(view)),
        })
    }

    /// Returns the node's state, using the same names as the cluster's node list.
    fn state(&self, view: Option<&View>) -> &'static str {
        let record = view.and_then(|view| view.map.node(view.me.node));
        match record {
            _ if self.shared.node.process.is_draining.load(Relaxed) => "draining",
            Some(record) => state_name(record),
            None => "joining",
        }
    }

    /// Returns the node's addresses by protocol.
    fn listeners(&self, view: &View) -> Value {
        let Some(record) = view.map.node(view.me.node) else { return Value::Null };
        let mut node = node_json(&view.map, view.me.node, record);
        let names = ["http", "resp", "resp_cluster", "peer"];
        for (name, more) in names.into_iter().zip(&self.shared.unix_listeners) {
            if let Value::Array(addresses) = &mut node[name] {
                addresses.extend(more.iter().cloned().map(Value::String));
            }
        }
        names.into_iter().map(|name| (name.to_owned(), node[name].take())).collect()
    }

    /// Returns the indicators that may need an operator's attention. All are zero, false, empty
    /// or null in a healthy cluster.
    fn health(&self, view: &View) -> Value {
        let status = &self.shared.status;
        let name = |member: &Member| Some(view.map.node(member.node)?.name.to_string());
        let suspects = status.voter_status().suspects;
        json!({
            "quorum_lost": !view.has_quorum(self.now().instant),
            "unresponsive_nodes": suspects.iter().filter_map(name).collect::<Vec<_>>(),
            "degraded_slots": SlotCounts::of(&view.map).degraded,
            "missing_voters": status.voter_status().missing_voters(&view.map),
            "cut_links": status.cut_links(),
            "invalidated_replicas": status.invalidated_replicas(),
            "voided_copies": status.invalidated_replicas(),
        })
    }
}

/// Returns the node's role in the metadata group.
fn role(view: &View, voter_status: &VoterStatus) -> &'static str {
    let votes = |voters: Vec<NodeId>| voters.contains(&view.me.node);
    match voter_status.leader {
        Some(leader) if leader == view.me => "leader",
        _ if voter_status.live_voters(&view.map).is_some_and(votes) => "voter",
        _ => "observer",
    }
}
