//! `GET /v1/cluster/load`: request rates and cost per node and slot, and hot keys. Each node
//! measures its own load and reports it on request.

use std::collections::BTreeMap;

use hyper::http::request::Parts;
use ringhold_node::commands::load_text;
use ringhold_node::load::{Amounts, HotKey, MEASURES, Measure, WINDOWS};
use ringhold_shard::access::Access;
use ringhold_types::slot::{SLOTS, Slot};
use serde_json::{Value, json};

use crate::http::query::Query;
use crate::http::routes::{Reply, State, json_reply};
use crate::json::bytes_json;

/// Default number of slots reported per node.
const SLOTS_DEFAULT: usize = 20;
/// Default and maximum number of hot keys reported.
const KEYS_DEFAULT: usize = 20;
const KEYS_MAX: usize = 256;

/// One line of a node's load report.
struct LoadLine<'a> {
    /// The slot number, or `-` for the node's totals.
    slot: &'a str,
    entries: u64,
    bytes: u64,
    rates: [Amounts; WINDOWS.len()],
}

impl<'a> LoadLine<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut args = line.split(' ');
        let (slot, entries, bytes) =
            (args.next()?, args.next()?.parse().ok()?, args.next()?.parse().ok()?);
        let mut rates = [[0.0; MEASURES]; WINDOWS.len()];
        for rate in rates.iter_mut().flatten() {
            *rate = args.next()?.parse().ok()?;
        }
        Some(Self { slot, entries, bytes, rates })
    }

    fn json(&self) -> Value {
        let mut json = rates_json(&self.rates[0]);
        json["entries"] = self.entries.into();
        json["bytes"] = self.bytes.into();
        json["long"] = rates_json(&self.rates[1]);
        json
    }

    fn cpu(&self) -> f64 {
        cores(&self.rates[0])
    }
}

/// Returns the CPU usage in cores (CPU seconds per second).
fn cores(rates: &Amounts) -> f64 {
    rates[Measure::CpuNanos as usize] / 1e9
}

fn rates_json(rates: &Amounts) -> Value {
    let rate = |measure: Measure| (rates[measure as usize] * 10.0).round() / 10.0;
    json!({
        "reads_per_s": rate(Measure::Reads),
        "writes_per_s": rate(Measure::Writes),
        "misses_per_s": rate(Measure::Misses),
        "forwarded_per_s": rate(Measure::Elsewhere),
        "elsewhere_per_s": rate(Measure::Elsewhere),
        "bytes_in_per_s": rate(Measure::BytesIn),
        "bytes_out_per_s": rate(Measure::BytesOut),
        "cpu": (cores(rates) * 1e5).round() / 1e5,
    })
}

impl State {
    /// Returns the load of all nodes, by slot or by key.
    pub(crate) async fn load(&self, is_by_key: bool, parts: &Parts, query: &Query) -> Reply {
        if is_by_key {
            return self.hot_keys(parts, query).await;
        }
        let param = CountParam { name: "slots", default: SLOTS_DEFAULT, max: usize::from(SLOTS) };
        let Some(count) = parse_count(query, param) else {
            return self.problem(
                400,
                "bad-parameter",
                "the only supported parameter is slots, from 0 to 16384",
            );
        };
        let args: [&[u8]; 3] = [b"CLUSTER", b"SLOT-LOAD", &count.to_string().into_bytes()];
        let report = self.query_all_nodes(&args).await.unwrap_or_default();
        let mut texts: Vec<String> =
            report.into_iter().filter_map(|text| String::from_utf8(text).ok()).collect();
        if texts.is_empty() {
            // Some node did not reply: fall back to this node's own load.
            let access = Access::each(&self.shared.shards);
            texts.push(load_text(&access, &self.shared.node, self.now(), count));
        }
        json_reply(&self.load_json(&texts))
    }

    /// Returns the hottest keys of the whole cluster.
    async fn hot_keys(&self, parts: &Parts, query: &Query) -> Reply {
        let param = CountParam { name: "limit", default: KEYS_DEFAULT, max: KEYS_MAX };
        let Some(count) = parse_count(query, param) else {
            return self.problem(
                400,
                "bad-parameter",
                "the only supported parameter is limit, from 0 to 256",
            );
        };
        // Reads of a hot key may be spread over several nodes, so it may rank high only in the sum.
        // Fetch the full list from every node.
        let max = KEYS_MAX.to_string().into_bytes();
        let report = self.query_all_nodes(&[b"CLUSTER", b"HOT-KEYS", &max]).await;
        let keys = report.map_or_else(|| self.own_hot_keys(), |report| merge_hot_keys(&report));
        let [by_requests, by_bytes] = keys.map(|keys| {
            let mut keys: Vec<(QualifiedKey, [f64; 2])> = keys.into_iter().collect();
            keys.retain(|(name, _)| self.shows_namespace(&name.namespace, parts));
            keys.sort_by(|(_, [one, _]), (_, [other, _])| other.total_cmp(one));
            let first = keys.iter().take(count);
            first.map(|(name, rates)| self.key_json(name, *rates)).collect::<Vec<_>>()
        });
        json_reply(&json!({ "requests": by_requests, "bytes": by_bytes }))
    }

    /// Returns this node's hot keys. Used as a fallback when another node does not reply.
    fn own_hot_keys(&self) -> [KeyRates; 2] {
        let node = &self.shared.node;
        let namespaces = node.namespaces.all();
        let named = |row: HotKey| {
            let name = namespaces.iter().find(|namespace| namespace.id == row.namespace);
            let name = name.map_or_else(String::new, |namespace| namespace.name.to_string());
            (QualifiedKey { namespace: name, key: row.key.into_vec() }, [row.rate, row.error])
        };
        let rows = node.load.hot_keys(self.now().instant, KEYS_MAX);
        rows.map(|rows| rows.into_iter().map(named).collect())
    }

    /// Returns the slot of `key` in the namespace called `name`.
    pub(super) fn slot_of(&self, name: &str, key: &[u8]) -> Slot {
        let node = &self.shared.node;
        let home = node.namespaces.id_of(name).and_then(|id| node.layouts().home(id));
        home.unwrap_or_else(|| Slot::of_key(key))
    }

    fn key_json(
        &self,
        QualifiedKey { namespace, key }: &QualifiedKey,
        [rate, error]: [f64; 2],
    ) -> Value {
        let view = self.shared.status.view();
        let slot = self.slot_of(namespace, key);
        let primary = view.as_ref().and_then(|view| view.map.slot(slot).primary);
        let record = view.as_ref().and_then(|view| view.map.node(primary?.node));
        let mut json = bytes_json("key", key);
        json["namespace"] = namespace.as_str().into();
        json["node"] = record.map_or(&*self.shared.node.name, |it| it.name.as_str()).into();
        json["per_s"] = ((rate * 10.0).round() / 10.0).into();
        json["error_per_s"] = ((error * 10.0).round() / 10.0).into();
        json
    }

    /// Merges the nodes' text reports into one JSON object. A report has a line with the node's
    /// name, a line of totals and one line per slot.
    fn load_json(&self, texts: &[String]) -> Value {
        let view = self.shared.status.view();
        let holders = view.iter().flat_map(|view| {
            view.map
                .nodes()
                .filter(|(node, it)| it.is_alive && !view.map.holds_no_slots(it.member(*node)))
        });
        let has_reported = |name: &str| texts.iter().any(|text| text.lines().next() == Some(name));
        let names = holders.map(|(_, record)| record.name.as_str());
        let unreported: Vec<&str> = names.filter(|name| !has_reported(name)).collect();
        let weight_of = |name: &str| {
            let mut nodes = view.iter().flat_map(|view| view.map.nodes());
            let record = nodes.find(|(_, record)| record.name.as_str() == name);
            record.map_or(1.0, |(_, it)| f64::from(it.announced.weight.hundredths()) / 100.0)
        };
        let (mut nodes, mut slots, mut busy) = (Vec::new(), Vec::new(), Vec::new());
        for text in texts {
            let mut lines = text.lines();
            let name = lines.next().unwrap_or_default();
            let Some(sums) = lines.next().and_then(LoadLine::parse) else { continue };
            let weight = weight_of(name);
            let mut node = sums.json();
            node["name"] = name.into();
            node["weight"] = weight.into();
            nodes.push(node);
            busy.push((sums.cpu(), weight));
            for report in lines.filter_map(LoadLine::parse) {
                let mut slot = report.json();
                slot["slot"] = report.slot.parse::<u16>().unwrap_or(0).into();
                slot["node"] = name.into();
                slots.push((report.cpu(), slot));
            }
        }
        slots.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        json!({
            "windows_s": WINDOWS.map(|window| window.as_secs()),
            "imbalance": unreported.is_empty().then(|| imbalance(&busy)),
            "unreported": unreported,
            "untold": unreported,
            "nodes": nodes,
            "slots": slots.into_iter().map(|(_, slot)| slot).collect::<Vec<_>>(),
        })
    }
}

/// A query parameter that specifies a count.
#[derive(Clone, Copy)]
struct CountParam {
    name: &'static str,
    default: usize,
    max: usize,
}

/// Returns the parameter `name`, or `None` if it is negative or above `max`.
fn parse_count(query: &Query, CountParam { name, default, max }: CountParam) -> Option<usize> {
    let count = query.parsed(name).ok()?.unwrap_or(default);
    (count <= max).then_some(count)
}

/// A namespace name and a key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QualifiedKey {
    namespace: String,
    key: Vec<u8>,
}

/// For each key, its rate in requests or bytes per second, and the maximum amount by which that
/// rate is underestimated.
type KeyRates = BTreeMap<QualifiedKey, [f64; 2]>;

/// Sums the nodes' replies into two sets of hot keys: by requests and by bytes.
fn merge_hot_keys(report: &[Vec<u8>]) -> [KeyRates; 2] {
    let text = |word| std::str::from_utf8(word).unwrap_or_default();
    let mut keys = [KeyRates::new(), KeyRates::new()];
    for row in report.chunks_exact(6) {
        let [_, by, namespace, key, rates @ ..] = row else { continue };
        let name = QualifiedKey { namespace: text(namespace).to_owned(), key: key.clone() };
        let sums = keys[usize::from(by == b"bytes")].entry(name).or_default();
        sums.iter_mut()
            .zip(rates)
            .for_each(|(sum, rate)| *sum += text(rate).parse().unwrap_or(0.0));
    }
    keys
}

/// Returns the highest CPU usage per unit of weight, divided by the mean. 1 means balanced.
fn imbalance(busy: &[(f64, f64)]) -> f64 {
    let (cpu, weight) =
        busy.iter().fold((0.0, 0.0), |(cpu, weight), node| (cpu + node.0, weight + node.1));
    let max = busy.iter().map(|(cpu, weight)| cpu / weight).fold(0.0, f64::max);
    if cpu > 0.0 { (max * weight / cpu * 1000.0).round() / 1000.0 } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imbalance_is_highest_weighted_load_over_mean() {
        let is = |busy: &[(f64, f64)], expected: f64| (imbalance(busy) - expected).abs() < 0.001;
        assert!(is(&[], 1.0) && is(&[(0.0, 1.0), (0.0, 1.0)], 1.0));
        assert!(is(&[(0.3, 1.0), (0.6, 2.0)], 1.0));
        assert!(is(&[(0.6, 1.0), (0.2, 1.0), (0.1, 1.0)], 2.0));
    }
}
