//! The cluster's health, current figures, history and slow log.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use hyper::http::request::Parts;
use ringhold_types::id::NamespaceId;

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply, no_content};
use crate::monitoring::condition::Condition;
use crate::monitoring::diagnosis::Facts;
use crate::monitoring::history::{SPAN_MS, STEP_MS, Step, totals};
use crate::monitoring::interval::Interval;
use crate::monitoring::{NodeFigures, drift};
use ringhold_client::bodies::{
    Current, Figures, History, NodeOverview, Overview, Series, SlowLog, SlowLogEntry, Verbatim,
};

/// The default and the largest `limit` of a slow log request.
const SLOW_LOG_LIMIT: u16 = 128;
const SLOW_LOG_LIMIT_MAX: u16 = 500;
/// A step is served this long after its end, by when every node has recorded it.
const STEP_DELAY_MS: u64 = 500;

pub(crate) async fn report_health(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    Ok(json_reply(&cluster_facts(state, parts).await.diagnose()))
}

/// Returns the facts that this node knows without asking another.
pub(super) fn own_facts(state: &State) -> Facts {
    let (status, node) = (&state.shared.status, &state.shared.node);
    let own = Condition::own(node).map(|it| (node.name.to_string(), it));
    Facts::gather(status, node, Vec::new(), own.into_iter().collect(), state.now())
}

/// Returns the facts of all nodes, with the namespaces that the sender of `parts` may see.
pub(super) async fn cluster_facts(state: &State, parts: &Parts) -> Facts {
    let (status, node) = (&state.shared.status, &state.shared.node);
    // A report of a failure must not wait for the node that has failed.
    let voters = status.voter_status();
    let (settings, mut conditions) = match voters.has_quorum && voters.suspects.is_empty() {
        true => (state.collect("settings", 0).await.0, state.collect("condition", 0).await.0),
        false => (BTreeMap::new(), BTreeMap::new()),
    };
    conditions.extend(Condition::own(node).map(|own| (node.name.to_string(), own)));
    for Condition { storage, .. } in conditions.values_mut() {
        storage.protected.retain(|it| state.shows_namespace(it, parts));
        storage.at_quota.retain(|it| state.shows_namespace(it, parts));
    }
    Facts::gather(status, node, drift::differences(&settings), conditions, state.now())
}

fn wall_ms(state: &State) -> u64 {
    state.shared.node.clock.wall(state.now()).unix_micros / 1000
}

pub(crate) async fn overview(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let (mut nodes, unreported) = state.collect::<NodeFigures>("figures", 0).await;
    for figures in nodes.values_mut() {
        figures.namespaces.retain(|it| state.shows_namespace(&it.name, parts));
    }
    let total = nodes.values().fold(NodeFigures::default(), sum);
    let facts = cluster_facts(state, parts).await;
    let round_trips = BTreeMap::from_iter(facts.round_trips(&state.shared.node.name));
    let nodes = Vec::from_iter(nodes.into_iter().map(|(name, it)| NodeOverview {
        round_trip_us: round_trips.get(&name).map(|it| it.as_micros() as f64),
        current: current(Some(name), &it),
        version: it.version,
    }));
    Ok(json_reply(&Overview {
        node: state.shared.node.name.to_string(),
        time_ms: wall_ms(state),
        health: facts.diagnose(),
        total: current(None, &total),
        nodes,
        namespaces: total.namespaces,
        unreported,
    }))
}

pub(crate) async fn history(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let Ok(since_ms) = query.parsed::<u64>("since") else {
        return Err(Problem::bad_parameter("since must be a Unix time in milliseconds"));
    };
    let end_ms = wall_ms(state).saturating_sub(STEP_DELAY_MS);
    let start_ms = since_ms.unwrap_or(0).clamp(end_ms.saturating_sub(SPAN_MS), end_ms + 1);
    let (nodes, unreported) = state.collect::<Vec<Step>>("history", start_ms).await;
    let total = totals(nodes.values().flatten());
    let known = nodes.values().flatten().map(|(time_ms, _)| *time_ms);
    let first_ms = known.filter(|it| *it >= start_ms).min().unwrap_or(u64::MAX);
    let times: Vec<_> = (first_ms / STEP_MS..=end_ms / STEP_MS).map(|it| it * STEP_MS).collect();
    let of_node = |(name, steps)| series(Some(name), &times, &BTreeMap::from_iter(steps));
    Ok(json_reply(&History {
        step_ms: STEP_MS,
        total: series(None, &times, &total),
        nodes: nodes.into_iter().map(of_node).collect(),
        time_ms: times,
        unreported,
    }))
}

pub(crate) async fn slow_log(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let limit = query.parsed("limit").map(|limit| limit.unwrap_or(SLOW_LOG_LIMIT));
    let Ok(limit @ 1..=SLOW_LOG_LIMIT_MAX) = limit else {
        let detail = format!("limit must be from 1 to {SLOW_LOG_LIMIT_MAX}");
        return Err(Problem::bad_parameter(&detail));
    };
    let (nodes, unreported) =
        state.collect::<Vec<Verbatim<SlowLogEntry>>>("slow-log", limit.into()).await;
    let mut entries: Vec<_> = nodes.into_values().flatten().collect();
    entries.sort_by_key(|entry| Reverse(entry.id));
    entries.truncate(limit.into());
    Ok(json_reply(&SlowLog {
        threshold_us: state.shared.node.telemetry.slow_log.threshold.load(Relaxed),
        entries,
        unreported,
    }))
}

pub(crate) async fn clear_slow_log(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let outcome = state.command(NamespaceId::DEFAULT, &[b"SLOWLOG", b"RESET"]).await;
    if outcome.starts_with(b"-INDOUBT") {
        return Err(Problem::new(504, "in-doubt", "some nodes did not confirm the request: retry"));
    } else if outcome.starts_with(b"-") {
        return Err(Problem::new(400, "unknown-command", "SLOWLOG is disabled on this node"));
    }
    Ok(no_content())
}

fn sum(mut total: NodeFigures, node: &NodeFigures) -> NodeFigures {
    total.recent.add(&node.recent);
    total.memory_limit_bytes = total.memory_limit_bytes.saturating_add(node.memory_limit_bytes);
    total.connections = total.connections.saturating_add(node.connections);
    for usage in &node.namespaces {
        let Some(sum) = total.namespaces.iter_mut().find(|it| it.name == usage.name) else {
            total.namespaces.push(usage.clone());
            continue;
        };
        sum.entries = sum.entries.saturating_add(usage.entries);
        sum.used_bytes = sum.used_bytes.saturating_add(usage.used_bytes);
        sum.quota_bytes = sum.quota_bytes.zip(usage.quota_bytes).map(|(a, b)| a.saturating_add(b));
    }
    total
}

/// Builds the figures with functions that are told how to get each one from an interval.
fn figures<Real, Whole>(
    name: Option<String>,
    real: impl Fn(fn(&Interval) -> Option<f64>) -> Real,
    whole: impl Fn(fn(&Interval) -> Option<u64>) -> Whole,
) -> Figures<Real, Whole> {
    Figures {
        name,
        requests_per_s: real(|it| Some(it.requests)),
        errors_per_s: real(|it| Some(it.errors)),
        evictions_per_s: real(|it| Some(it.evictions)),
        cross_slot_transactions_per_s: real(|it| Some(it.transactions)),
        transaction_rounds_per_s: real(|it| Some(it.rounds)),
        lock_waits_per_s: real(|it| Some(it.lock_waits)),
        hit_ratio: real(Interval::hit_ratio),
        p50_us: real(|it| it.latency_us(0.5)),
        p99_us: real(|it| it.latency_us(0.99)),
        memory_used_bytes: whole(|it| Some(it.memory_used_bytes)),
        connections: whole(|it| Some(it.connections)),
        cpu: real(|it| Some(it.cpu)),
    }
}

fn current(name: Option<String>, node: &NodeFigures) -> Current {
    let recent = figures(name, |get| get(&node.recent), |get| get(&node.recent));
    Current {
        figures: Figures { connections: Some(node.connections), ..recent },
        memory_limit_bytes: node.memory_limit_bytes,
        entries: node.namespaces.iter().map(|it| it.entries).fold(0, u64::saturating_add),
    }
}

fn series(name: Option<String>, times_ms: &[u64], steps: &BTreeMap<u64, Interval>) -> Series {
    let steps = || times_ms.iter().map(|time_ms| steps.get(time_ms));
    figures(
        name,
        |get| steps().map(|it| it.and_then(get)).collect(),
        |get| steps().map(|it| it.and_then(get)).collect(),
    )
}
