//! The cluster's health, current figures, history and slow log.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::routes::Report;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::http::query::Query;
use crate::http::routes::{Reply, State, json_reply};
use crate::monitoring::diagnosis::Health;
use crate::monitoring::history::{SPAN_MS, STEP_MS, Step, totals};
use crate::monitoring::interval::Interval;
use crate::monitoring::{Figures, drift};

/// The default and the largest `limit` of a slow log request.
const SLOW_LOG_LIMIT: u16 = 128;
const SLOW_LOG_LIMIT_MAX: u16 = 500;
/// A step is served this long after its end, by when every node has recorded it.
const STEP_DELAY_MS: u64 = 500;

type Column = (&'static str, fn(&Interval) -> Value);

/// The figures that have a history.
const COLUMNS: [Column; 12] = [
    ("requests_per_s", |it| it.requests.into()),
    ("errors_per_s", |it| it.errors.into()),
    ("evictions_per_s", |it| it.evictions.into()),
    ("cross_slot_transactions_per_s", |it| it.transactions.into()),
    ("transaction_rounds_per_s", |it| it.rounds.into()),
    ("lock_waits_per_s", |it| it.lock_waits.into()),
    ("hit_ratio", |it| it.hit_ratio().into()),
    ("p50_us", |it| it.latency_us(0.5).into()),
    ("p99_us", |it| it.latency_us(0.99).into()),
    ("memory_used_bytes", |it| it.memory_used_bytes.into()),
    ("connections", |it| it.connections.into()),
    ("cpu", |it| it.cpu.into()),
];

impl State {
    pub(crate) async fn report(&self, report: Report, parts: &Parts, query: &Query) -> Reply {
        match report {
            Report::Health => json_reply(&json!(self.cluster_health().await)),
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
        let nodes = match voters.has_quorum && voters.suspects.is_empty() {
            true => self.collect("settings", 0).await.0,
            false => BTreeMap::new(),
        };
        Health::of(status, node, drift::differences(&nodes), self.now())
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
        let (mut nodes, unreported) = self.collect::<Figures>("figures", 0).await;
        for figures in nodes.values_mut() {
            figures.namespaces.retain(|it| self.shows_namespace(&it.name, parts));
        }
        let total = nodes.values().fold(Figures::default(), sum);
        let nodes: Vec<_> = nodes.iter().map(|(name, it)| named(name, node_json(it))).collect();
        json_reply(&json!({
            "node": self.shared.node.name,
            "time_ms": self.wall_ms(),
            "health": self.cluster_health().await,
            "total": figures_json(&total),
            "nodes": nodes,
            "namespaces": total.namespaces,
            "unreported": unreported,
        }))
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
        let series = |steps: BTreeMap<u64, Interval>| {
            let column = |(name, value_of): Column| {
                let values = times.iter().map(|time_ms| steps.get(time_ms).map(value_of));
                (name, values.collect::<Value>())
            };
            COLUMNS.into_iter().map(column).collect::<Value>()
        };
        let nodes =
            nodes.into_iter().map(|(name, it)| named(&name, series(it.into_iter().collect())));
        let mut body = json!({ "step_ms": STEP_MS, "time_ms": times, "unreported": unreported });
        (body["nodes"], body["total"]) = (nodes.collect(), series(total));
        json_reply(&body)
    }

    async fn slow_log(&self, query: &Query) -> Reply {
        let limit = query.parsed("limit").map(|limit| limit.unwrap_or(SLOW_LOG_LIMIT));
        let Ok(limit @ 1..=SLOW_LOG_LIMIT_MAX) = limit else {
            let detail = format!("limit must be from 1 to {SLOW_LOG_LIMIT_MAX}");
            return self.problem(400, "bad-parameter", &detail);
        };
        let (nodes, unreported) = self.collect::<Vec<Value>>("slow-log", limit.into()).await;
        let mut entries: Vec<_> = nodes.into_values().flatten().collect();
        entries.sort_by_cached_key(|entry| Reverse(entry["id"].as_u64()));
        entries.truncate(limit.into());
        json_reply(&json!({
            "threshold_us": self.shared.node.telemetry.slow_log.threshold.load(Relaxed),
            "entries": entries,
            "unreported": unreported,
        }))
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

fn sum(mut total: Figures, node: &Figures) -> Figures {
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

fn figures_json(figures: &Figures) -> Value {
    let entries = figures.namespaces.iter().map(|it| it.entries).fold(0, u64::saturating_add);
    let gauges = [
        ("memory_limit_bytes", figures.memory_limit_bytes.into()),
        ("entries", entries.into()),
        // Replaces the column, which an older release leaves empty.
        ("connections", figures.connections.into()),
    ];
    let rates = COLUMNS.map(|(name, value_of)| (name, value_of(&figures.recent)));
    rates.into_iter().chain(gauges).collect()
}

fn node_json(figures: &Figures) -> Value {
    let mut json = figures_json(figures);
    json["version"] = figures.version.as_deref().into();
    json
}

fn named(name: &str, mut object: Value) -> Value {
    object["name"] = name.into();
    object
}

/// Returns the `OpenAPI` schemas of the reports.
pub(super) fn schemas() -> [(String, Value); 4] {
    let object = |properties: Value| json!({ "type": "object", "properties": properties });
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let (text, count) = (json!({ "type": "string" }), json!({ "type": "integer" }));
    let (figure, names) = (json!({ "type": ["number", "null"] }), list(&text));
    let fields = |names: &[&str], schema: Value| {
        let names = COLUMNS.iter().map(|(name, _)| name).chain(names);
        object(names.map(|name| (*name, schema.clone())).chain([("name", text.clone())]).collect())
    };
    let figures = fields(&["memory_limit_bytes", "entries"], figure.clone());
    let mut node = figures.clone();
    node["properties"]["version"] = json!({ "type": ["string", "null"] });
    let series = fields(&[], list(&figure));
    let status = json!({ "enum": ["ok", "warning", "critical"] });
    let problem = json!({ "code": text, "status": status, "summary": text, "remedy": text });
    let health = json!({
        "status": status, "summary": text, "remedy": { "type": ["string", "null"] },
        "problems": list(&object(problem)), "unresponsive": names,
    });
    let usage =
        json!({ "name": text, "entries": count, "used_bytes": count, "quota_bytes": figure });
    let overview = json!({
        "node": text, "time_ms": count, "health": { "$ref": "#/components/schemas/Health" },
        "total": figures, "nodes": list(&node), "namespaces": list(&object(usage)),
        "unreported": names,
    });
    let history = json!({
        "step_ms": count, "time_ms": list(&count), "total": series, "nodes": list(&series),
        "unreported": names,
    });
    let entry = json!({
        "id": count, "node": text, "time_ms": count, "duration_us": count, "protocol": text,
        "args": names, "client": text, "client_name": text,
    });
    let slow_log =
        json!({ "threshold_us": count, "entries": list(&object(entry)), "unreported": names });
    [("Health", health), ("Overview", overview), ("History", history), ("SlowLog", slow_log)]
        .map(|(name, properties)| (name.to_owned(), object(properties)))
}
