//! `/v1/cluster/stop`: stops all nodes with one entry of the metadata log, so that no slot moves.

use hyper::StatusCode;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::stops::StopScope;

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies::Stopping;

pub(crate) async fn stop_cluster(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let view = state.view()?;
    let obstacles = stop_obstacles(state, &view.map).await;
    if !obstacles.is_empty() && query.flag("force") != Some(true) {
        let detail = format!(
            "the stop could lose entries ({}): correct that, or take a backup and force it",
            obstacles.join("; ")
        );
        return Err(Problem::new(409, "unsafe-to-stop", &detail));
    }
    let command = Command::Stop { by: view.me, scope: StopScope::Cluster };
    state.propose(&command, |map| map.is_told_to_stop(view.me)).await?;
    let nodes = view.map.nodes().filter(|(_, it)| it.is_alive).map(|(_, it)| it.name.to_string());
    let mut reply = json_reply(&Stopping { nodes: nodes.collect(), warnings: obstacles });
    *reply.status_mut() = StatusCode::ACCEPTED;
    Ok(reply)
}

/// Returns the reasons why nodes with slots could not save them.
async fn stop_obstacles(state: &State, map: &Map) -> Vec<String> {
    let (reports, _) = state.collect::<Option<String>>("stop-obstacle", 0).await;
    let holders = map.nodes().filter(|(id, it)| it.is_alive && !map.holds_no_slots(it.member(*id)));
    let obstacles = holders.filter_map(|(_, it)| {
        let why =
            reports.get(it.name.as_str()).map_or(Some("it does not respond"), Option::as_deref);
        Some(format!("node {}: {}", it.name, why?))
    });
    obstacles.collect()
}
