//! `GET /v1/cluster/load`: request rates and cost per node and slot, and hot keys. Each node
//! measures its own load and reports it on request.

use std::collections::BTreeMap;

use ringhold_node::commands::load_text;
use ringhold_node::load::{Amounts, HotKey, MEASURES, Measure, WINDOWS};
use ringhold_shard::access::Access;
use ringhold_types::slot::{SLOTS, Slot};

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies;
use ringhold_client::bodies::{HotKeys, KeyField, Load, LoadRates, Rates};

/// Default and maximum number of slots reported per node.
const SLOTS_DEFAULT: usize = 20;
const SLOTS_MAX: usize = SLOTS as usize;
/// Default and maximum number of hot keys reported.
const KEYS_DEFAULT: usize = 20;
const KEYS_MAX: usize = 256;

/// Parses one line of a node's load report, which starts with a slot number, or with `-` for the
/// node's totals. Also returns the CPU usage before rounding.
fn parse_line(line: &str) -> Option<(LoadRates, f64)> {
    let mut args = line.split(' ');
    let slot = args.next()?.parse().ok();
    let (entries, bytes) = (args.next()?.parse().ok()?, args.next()?.parse().ok()?);
    let mut rates = [[0.0; MEASURES]; WINDOWS.len()];
    for rate in rates.iter_mut().flatten() {
        *rate = args.next()?.parse().ok()?;
    }
    let [short, long] = rates.each_ref().map(rounded);
    let load = LoadRates { slot, entries, bytes, short, long, ..LoadRates::default() };
    Some((load, cores(&rates[0])))
}

/// Returns the CPU usage in cores (CPU seconds per second).
fn cores(rates: &Amounts) -> f64 {
    rates[Measure::CpuNanos as usize] / 1e9
}

fn rounded(rates: &Amounts) -> Rates {
    let rate = |measure: Measure| (rates[measure as usize] * 10.0).round() / 10.0;
    Rates {
        reads_per_s: rate(Measure::Reads),
        writes_per_s: rate(Measure::Writes),
        misses_per_s: rate(Measure::Misses),
        forwarded_per_s: rate(Measure::Elsewhere),
        bytes_in_per_s: rate(Measure::BytesIn),
        bytes_out_per_s: rate(Measure::BytesOut),
        cpu: (cores(rates) * 1e5).round() / 1e5,
    }
}

impl State {
    /// Returns the slot of `key` in the namespace called `name`.
    pub(super) fn slot_of(&self, name: &str, key: &[u8]) -> Slot {
        let node = &self.shared.node;
        node.namespaces
            .id_of(name)
            .map_or_else(|| Slot::of_key(key), |id| node.layouts().slot_of(id, key))
    }
}

/// Returns the load of all nodes, by slot.
pub(crate) async fn load(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let Ok(count @ ..=SLOTS_MAX) = query.parsed("slots").map(|it| it.unwrap_or(SLOTS_DEFAULT))
    else {
        let detail = "the only supported parameter is slots, from 0 to 16384";
        return Err(Problem::bad_parameter(detail));
    };
    let args: [&[u8]; 3] = [b"CLUSTER", b"SLOT-LOAD", &count.to_string().into_bytes()];
    let report = state.query_all_nodes(&args).await.unwrap_or_default();
    let mut texts: Vec<String> =
        report.into_iter().filter_map(|text| String::from_utf8(text).ok()).collect();
    if texts.is_empty() {
        // Some node did not reply: fall back to this node's own load.
        let access = Access::each(&state.shared.shards);
        texts.push(load_text(&access, &state.shared.node, state.now(), count));
    }
    Ok(json_reply(&merge_load(state, &texts)))
}

/// Returns the hottest keys of the whole cluster.
pub(crate) async fn hot_keys(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let Ok(count @ ..=KEYS_MAX) = query.parsed("limit").map(|it| it.unwrap_or(KEYS_DEFAULT)) else {
        let detail = "the only supported parameter is limit, from 0 to 256";
        return Err(Problem::bad_parameter(detail));
    };
    // Reads of a hot key may be spread over several nodes, so it may rank high only in the sum.
    // Fetch the full list from every node.
    let max = KEYS_MAX.to_string().into_bytes();
    let report = state.query_all_nodes(&[b"CLUSTER", b"HOT-KEYS", &max]).await;
    let keys = report.map_or_else(|| own_hot_keys(state), |report| merge_hot_keys(&report));
    let [by_requests, by_bytes] = keys.map(|keys| {
        let mut keys: Vec<(QualifiedKey, [f64; 2])> = keys.into_iter().collect();
        keys.retain(|(name, _)| state.shows_namespace(&name.namespace, parts));
        keys.sort_by(|(_, [one, _]), (_, [other, _])| other.total_cmp(one));
        let first = keys.iter().take(count);
        first.map(|(name, rates)| hot_key(state, name, *rates).into()).collect()
    });
    Ok(json_reply(&HotKeys { requests: by_requests, bytes: by_bytes }))
}

/// Returns this node's hot keys. Used as a fallback when another node does not reply.
fn own_hot_keys(state: &State) -> [KeyRates; 2] {
    let node = &state.shared.node;
    let namespaces = node.namespaces.all();
    let named = |row: HotKey| {
        let name = namespaces.iter().find(|namespace| namespace.id == row.namespace);
        let name = name.map_or_else(String::new, |namespace| namespace.name.to_string());
        (QualifiedKey { namespace: name, key: row.key.into_vec() }, [row.rate, row.error])
    };
    let rows = node.load.hot_keys(state.now().instant, KEYS_MAX);
    rows.map(|rows| rows.into_iter().map(named).collect())
}

fn hot_key(state: &State, name: &QualifiedKey, [rate, error]: [f64; 2]) -> bodies::HotKey {
    let view = state.shared.status.view();
    let slot = state.slot_of(&name.namespace, &name.key);
    let primary = view.as_ref().and_then(|view| view.map.slot(slot).primary);
    let record = view.as_ref().and_then(|view| view.map.node(primary?.node));
    bodies::HotKey {
        key: KeyField::of(&name.key),
        namespace: name.namespace.clone(),
        node: record.map_or(&*state.shared.node.name, |it| it.name.as_str()).to_owned(),
        per_s: (rate * 10.0).round() / 10.0,
        error_per_s: (error * 10.0).round() / 10.0,
    }
}

/// Merges the nodes' text reports into one JSON object. A report has a line with the node's
/// name, a line of totals and one line per slot.
fn merge_load(state: &State, texts: &[String]) -> Load {
    let view = state.shared.status.view();
    let holders = view.iter().flat_map(|view| {
        view.map
            .nodes()
            .filter(|(node, it)| it.is_alive && !view.map.holds_no_slots(it.member(*node)))
    });
    let has_reported = |name: &str| texts.iter().any(|text| text.lines().next() == Some(name));
    let names = holders.map(|(_, record)| record.name.to_string());
    let unreported: Vec<_> = names.filter(|name| !has_reported(name)).collect();
    let weight_of = |name: &str| {
        let mut nodes = view.iter().flat_map(|view| view.map.nodes());
        let record = nodes.find(|(_, record)| record.name.as_str() == name);
        record.map_or(1.0, |(_, it)| f64::from(it.announced.weight.hundredths()) / 100.0)
    };
    let (mut nodes, mut slots, mut busy) = (Vec::new(), Vec::new(), Vec::new());
    for text in texts {
        let mut lines = text.lines();
        let name = lines.next().unwrap_or_default();
        let Some((sums, cpu)) = lines.next().and_then(parse_line) else { continue };
        let weight = weight_of(name);
        nodes.push(LoadRates { name: Some(name.to_owned()), weight: Some(weight), ..sums });
        busy.push((cpu, weight));
        for (slot, cpu) in lines.filter_map(parse_line) {
            slots.push((cpu, LoadRates { node: Some(name.to_owned()), ..slot }));
        }
    }
    slots.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    Load {
        windows_s: WINDOWS.map(|window| window.as_secs()).into(),
        imbalance: unreported.is_empty().then(|| imbalance(&busy)),
        unreported,
        nodes,
        slots: slots.into_iter().map(|(_, slot)| slot).collect(),
    }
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
    for [_, by, namespace, key, rates @ ..] in report.as_chunks::<6>().0 {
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
