//! The health checks: `/livez`, `/readyz` and `/v1/node/safe-to-stop`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_cluster::readiness::{NotReady, Observation};
use ringhold_types::slot::Slot;

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply, text_reply};
use crate::http::server::long_uri;
use ringhold_client::bodies::SafeToStop;

/// Interval between readiness checks while the node is starting.
const STARTUP_POLL_PERIOD: Duration = Duration::from_millis(100);
/// The most failed nodes that a response names, so that its head stays small.
const FAILED_NAMES_MAX: usize = 32;
const NAME_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// Returns the encoded values of a query parameter. A health check accepts any query, so the router
/// does not parse it.
fn values_of<'a>(parts: &'a Parts, name: &str) -> impl Iterator<Item = &'a str> {
    let pairs = long_uri::query(parts).split('&').map(|it| it.split_once('=').unwrap_or((it, "")));
    pairs.filter(move |it| it.0 == name).map(|it| it.1)
}

/// Returns whether a health check asks for details.
pub(crate) fn is_verbose(parts: &Parts) -> bool {
    values_of(parts, "verbose").any(|value| !matches!(value, "false" | "0"))
}

pub(crate) async fn live(_: Call<'_>) -> Result<Reply, Problem> {
    Ok(text_reply("text/plain", "ok\n".to_owned()))
}

/// Checks readiness until the node has been ready once. Without this, a node whose first probe
/// arrives during some later outage would still count as starting.
pub(crate) async fn follow_startup(state: Arc<State>) {
    while !state.readiness.lock().has_started() {
        tokio::time::sleep(STARTUP_POLL_PERIOD).await;
        if let Some(view) = state.shared.status.view() {
            let _is_ready = check_readiness(&state, &view).is_ok();
        }
    }
    state.shared.node.process.has_been_ready.store(true, Relaxed);
}

/// Calls `decide` with the facts that this node observes now.
fn observe<R>(state: &State, view: &View, decide: impl FnOnce(&Observation<'_>) -> R) -> R {
    let status = state.shared.status.voter_status();
    let voters: Vec<u64> = status.voters.iter().flatten().map(|id| id.0).collect();
    decide(&Observation {
        map: &view.map,
        me: view.me,
        has_quorum: view.has_quorum(state.now().instant),
        voters: &voters,
        vote: status.vote,
        suspects: &status.suspects,
    })
}

fn check_readiness(state: &State, view: &View) -> Result<(), NotReady> {
    if state.shared.node.loading.is_blocking() {
        return Err(NotReady::Loading);
    }
    let now = state.now().instant;
    observe(state, view, |seen| state.readiness.lock().check(now, seen))
}

pub(crate) async fn ready(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let node = &state.shared.node;
    let view = state.shared.status.view();
    let is_leaving = view.as_ref().is_some_and(|view| {
        let record = view.map.node(view.me.node);
        record.is_some_and(|record| record.state.is_draining())
    });
    if is_leaving || node.process.is_draining.load(Relaxed) {
        return Err(Problem::new(503, "draining", "the node is draining: use another node"));
    }
    let view = view.filter(|view| view.map.is_alive(view.me)).ok_or_else(Problem::not_joined)?;
    if let Err(reason) = check_readiness(state, &view) {
        let code = match reason {
            NotReady::NoQuorum => "no-quorum",
            NotReady::Slow => "slow",
            NotReady::Loading => "loading",
            NotReady::Syncing { .. } | NotReady::VotersChanging => "starting",
        };
        return Err(Problem::new(503, code, &reason.to_string()));
    }
    let name =
        values_of(parts, "primary").next().map(|it| percent_decode_str(it).decode_utf8_lossy());
    let is_for_primary = name.is_some();
    let namespace = name.and_then(|name| node.namespaces.id_of(&name));
    if namespace
        .and_then(|id| view.map.is_whole(id).then(|| Slot::home_of(id)))
        .is_some_and(|it| has_other_primary(state, &view, it))
    {
        let detail = "another node is the primary of this database: connect to that one";
        return Err(Problem::new(503, "not-primary", detail));
    }
    let mut text = "ready\n".to_owned();
    if is_verbose(parts) {
        let connections_max = node.tunables.connections_max.load(Relaxed);
        text = format!(
            "workers: {}\nconnections: {} of {connections_max}\nmemory: {} of {} bytes\n{}{text}",
            node.workers,
            node.connections(),
            node.budget.used(),
            node.budget.limit(),
            degradation_report(state, &view.map),
        );
    }
    let mut reply = text_reply("text/plain", text);
    if is_for_primary && let Ok(names) = HeaderValue::from_str(&failed_nodes(state, &view.map)) {
        reply.headers_mut().insert("ringhold-failed", names);
    }
    Ok(reply)
}

/// Lists the nodes that are dead or have been failed over, percent-encoded and with commas. They
/// cannot take themselves out of a load balancer.
fn failed_nodes(state: &State, map: &Map) -> String {
    let failed = map.nodes().filter(|(id, record)| {
        let member = record.member(*id);
        !record.is_alive
            || state.shared.node.process.is_suspect(member) && map.holds_no_slots(member)
    });
    let names = failed
        .take(FAILED_NAMES_MAX)
        .map(|(_, record)| utf8_percent_encode(record.name.as_str(), NAME_ESCAPES).to_string());
    Vec::from_iter(names).join(",")
}

/// Returns whether the clients of the namespace at `home` are better served by another node. Every
/// node forwards requests, so all take clients while the primary does not.
fn has_other_primary(state: &State, view: &View, home: Slot) -> bool {
    let now = state.now().instant;
    observe(state, view, |seen| state.peer_readiness.lock().has_ready_primary(now, seen, home))
}

/// Reports degraded slots and missing voters, one per line.
fn degradation_report(state: &State, map: &Map) -> String {
    let slots = format!("degraded slots: {}\n", SlotCounts::of(map).degraded);
    match state.shared.status.voter_status().missing_voters(map) {
        Some(voters) => format!("{slots}missing voters: {voters}\n"),
        None => slots,
    }
}

pub(crate) async fn safe_to_stop(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let view = state.view()?;
    let risks = observe(state, &view, |seen| seen.stop_risks());
    if risks.is_empty() {
        return Ok(json_reply(&SafeToStop {
            node: state.shared.node.name.to_string(),
            safe: true,
        }));
    }
    let risks: Vec<String> = risks.iter().map(ToString::to_string).collect();
    let detail = format!(
        "it is not safe to stop node {}: {}. Wait for the repair, restart missing nodes or add \
         one (`ringhold status`)",
        state.shared.node.name,
        risks.join("; ")
    );
    Err(Problem::new(409, "unsafe-to-stop", &detail))
}
