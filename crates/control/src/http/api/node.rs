//! `GET /v1/node`: this node's identity, configuration and health.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_shard::access::Access;
use ringhold_types::id::{Member, NodeId};

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies::{Engine, Listeners, Node, NodeHealth, NodeMemory};
use ringhold_server::status::{VoterStatus, cluster_node, state_name};

pub(crate) async fn node(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let node = &state.shared.node;
    let view = state.shared.status.view();
    let mut entries = 0;
    Access::each(&state.shared.shards).read_each(|shard| entries += shard.store().stats().entries);
    Ok(json_reply(&Node {
        node: node.name.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        run_id: node.run_id.clone(),
        role: view.as_ref().map(|view| role(view, &state.shared.status.voter_status()).into()),
        state: own_state(state, view.as_deref()).to_owned(),
        uptime_s: node.uptime(state.now()).as_secs(),
        workers: node.workers,
        connections: node.connections(),
        entries,
        memory: NodeMemory {
            limit_bytes: node.budget.limit(),
            used_bytes: node.budget.used(),
            resident_bytes: node.process.rss_bytes.load(Relaxed),
        },
        engine: Engine {
            shards: state.shared.shards.count(),
            segment_bytes: node.geometry.seg_len,
        },
        value_len_max: node.geometry.value_len_max,
        listeners: view.as_deref().and_then(|view| listeners(state, view)),
        health: view.as_deref().map(|view| health(state, view)),
    }))
}

/// Returns the node's state, using the same names as the cluster's node list.
fn own_state(state: &State, view: Option<&View>) -> &'static str {
    let record = view.and_then(|view| view.map.node(view.me.node));
    match record {
        _ if state.shared.node.process.is_draining.load(Relaxed) => "draining",
        Some(record) => state_name(record),
        None => "joining",
    }
}

/// Returns the node's addresses by protocol.
fn listeners(state: &State, view: &View) -> Option<Listeners> {
    let record = view.map.node(view.me.node)?;
    let mut listeners = cluster_node(&view.map, view.me.node, record).listeners;
    let [http, resp, resp_cluster] = state.shared.unix_listeners.clone();
    listeners.http.extend(http);
    listeners.resp.extend(resp);
    listeners.resp_cluster.extend(resp_cluster);
    Some(listeners)
}

fn health(state: &State, view: &View) -> NodeHealth {
    let status = &state.shared.status;
    let name = |member: &Member| Some(view.map.node(member.node)?.name.to_string());
    let suspects = status.voter_status().suspects;
    NodeHealth {
        quorum_lost: Some(!view.has_quorum(state.now().instant)),
        unresponsive_nodes: suspects.iter().filter_map(name).collect(),
        degraded_slots: SlotCounts::of(&view.map).degraded,
        missing_voters: status.voter_status().missing_voters(&view.map),
        cut_links: status.cut_links(),
        invalidated_replicas: status.invalidated_replicas(),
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
