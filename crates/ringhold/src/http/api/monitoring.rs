//! The cluster's health, current figures, history and slow log.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::routes::Report;
use serde::de::DeserializeOwned;

use crate::bodies::{
    Current, Figures, Health, History, NodeOverview, Overview, Series, SlowLog, SlowLogEntry,
    Verbatim,
};
use crate::http::query::Query;
use crate::http::routes::{Reply, State, json_reply};
use crate::monitoring::condition::Condition;
use crate::monitoring::history::{SPAN_MS, STEP_MS, Step, totals};
use crate::monitoring::interval::Interval;
use crate::monitoring::{NodeFigures, drift};

/// The default and the largest `limit` of a slow log request.
const SLOW_LOG_LIMIT: u16 = 128;
const SLOW_LOG_LIMIT_MAX: u16 = 500;
/// A step is served this long after its end, by when every node has recorded it.
const STEP_DELAY_MS: u64 = 500;

impl State {
    pub(crate) async fn report(&self, report: Report, parts: &Parts, query: &Query) -> Reply {
        match report {
            Report::Health => json_reply(&self.cluster_health().await),
            Report::Overview => self.overview(parts).await,
            Report::Clients => self.clients(parts, query).await,
            Report::History => self.history(query).await,
            Report::SlowLog if parts.method == Method::DELETE => self.clear_slow_log().await,
            Report::SlowLog => self.slow_log(query).await,
        }
    }

    async fn cluster_health(&self) -> Health {
        let (status, node) = (&self.shared.status, &self.shared.node);
        // A report of a failure must not wait for the node that has failed.
        let voters = status.voter_status();
        let (settings, mut conditions) = match voters.has_quorum && voters.suspects.is_empty() {
            true => (self.collect("settings", 0).await.0, self.collect("condition", 0).await.0),
            false => (BTreeMap::new(), BTreeMap::new()),
        };
        conditions.extend(Condition::own(node).map(|own| (node.name.to_string(), own)));
        Health::of(status, node, drift::differences(&settings), conditions, self.now())
    }

    fn wall_ms(&self) -> u64 {
        self.shared.node.clock.wall(self.now()).unix_micros / 1000
    }

    /// Returns the report of each node by name, and the names of the live nodes that gave none.
    pub(super) async fn collect<R: DeserializeOwned>(
        &self,
        kind: &str,
        number: u64,
    ) -> (BTreeMap<String, R>, Vec<String>) {
        let number = number.to_string();
        let args = ["CLUSTER", "REPORT", kind, &number].map(str::as_bytes);
        let (mut replies, mut reports) = (self.query_each_node(&args).await, BTreeMap::new());
        for (name, texts) in replies.nodes {
            match texts.first().and_then(|text| serde_json::from_slice(text).ok()) {
                Some(report) => drop(reports.insert(name, report)),
                None => replies.unreported.push(name),
            }
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
        (reports, replies.unreported)
    }

    async fn overview(&self, parts: &Parts) -> Reply {
        let (mut nodes, unreported) = self.collect::<NodeFigures>("figures", 0).await;
        for figures in nodes.values_mut() {
            figures.namespaces.retain(|it| self.shows_namespace(&it.name, parts));
        }
        let total = nodes.values().fold(NodeFigures::default(), sum);
        let nodes = nodes.into_iter().map(|(name, it)| NodeOverview {
            current: current(Some(name), &it),
            version: it.version,
        });
        json_reply(&Overview {
            node: self.shared.node.name.to_string(),
            time_ms: self.wall_ms(),
            health: self.cluster_health().await,
            total: current(None, &total),
            nodes: nodes.collect(),
            namespaces: total.namespaces,
            unreported,
        })
    }

    async fn history(&self, query: &Query) -> Reply {
        let Ok(since_ms) = query.parsed::<u64>("since") else {
            return self.problem(400, "bad-parameter", "since must be a Unix time in milliseconds");
        };
        let end_ms = self.wall_ms().saturating_sub(STEP_DELAY_MS);
        let start_ms = since_ms.unwrap_or(0).clamp(end_ms.saturating_sub(SPAN_MS), end_ms + 1);
        let (nodes, unreported) = self.collect::<Vec<Step>>("history", start_ms).await;
        let total = totals(nodes.values().flatten());
        let known = nodes.values().flatten().map(|(time_ms, _)| *time_ms);
        let first_ms = known.filter(|it| *it >= start_ms).min().unwrap_or(u64::MAX);
        let times: Vec<_> =
            (first_ms / STEP_MS..=end_ms / STEP_MS).map(|it| it * STEP_MS).collect();
        let of_node = |(name, steps)| series(Some(name), &times, &BTreeMap::from_iter(steps));
        json_reply(&History {
            step_ms: STEP_MS,
            total: series(None, &times, &total),
            nodes: nodes.into_iter().map(of_node).collect(),
            time_ms: times,
            unreported,
        })
    }

    async fn slow_log(&self, query: &Query) -> Reply {
        let limit = query.parsed("limit").map(|limit| limit.unwrap_or(SLOW_LOG_LIMIT));
        let Ok(limit @ 1..=SLOW_LOG_LIMIT_MAX) = limit else {
            let detail = format!("limit must be from 1 to {SLOW_LOG_LIMIT_MAX}");
            return self.problem(400, "bad-parameter", &detail);
        };
        let (nodes, unreported) =
            self.collect::<Vec<Verbatim<SlowLogEntry>>>("slow-log", limit.into()).await;
        let mut entries: Vec<_> = nodes.into_values().flatten().collect();
        entries.sort_by_key(|entry| Reverse(entry.id));
        entries.truncate(limit.into());
        json_reply(&SlowLog {
            threshold_us: self.shared.node.telemetry.slow_log.threshold.load(Relaxed),
            entries,
            unreported,
        })
    }

    async fn clear_slow_log(&self) -> Reply {
        let outcome = self.command(NamespaceId::DEFAULT, &[b"SLOWLOG", b"RESET"]).await;
        if outcome.starts_with(b"-INDOUBT") {
            return self.problem(504, "in-doubt", "some nodes did not confirm the request: retry");
        } else if outcome.starts_with(b"-") {
            return self.problem(400, "unknown-command", "SLOWLOG is disabled on this node");
        }
        let mut reply = Reply::default();
        *reply.status_mut() = StatusCode::NO_CONTENT;
        reply
    }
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
        connections: whole(|it| it.connections),
        cpu: real(|it| it.cpu),
    }
}

fn current(name: Option<String>, node: &NodeFigures) -> Current {
    let recent = figures(name, |get| get(&node.recent), |get| get(&node.recent));
    Current {
        // The intervals of an older release have no connections.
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
