//! `GET /v1/ns/{ns}/memory`: the memory of a namespace by prefix and by key, one page at a time.
//!
//! A page is a range of scan positions, so its cursor is valid on every node and after a failover.
//! Each node measures its own primaries until its budget is used, and sends only sums. Sums cannot
//! be cut at a position afterward, so if the nodes stop at different positions, all measure again
//! up to the earliest one.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_node::auth::{Permission, Target};
use ringhold_node::commands::keys::keyspace::{FRAGMENT_BITS, ScanPosition};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::SLOTS;
use ringhold_wire::resp::table::CommandId;
use serde_json::json;

use crate::admin::problem::Problem;
use crate::http::query::Query;
use crate::http::routes::{Call, Reply, State, json_reply};
use crate::monitoring::key_memory::{Measurement, Request};
use ringhold_client::bodies::{ByteString, MemoryPage, MemoryReport};

/// The keys and slots that a node visits in each round of a page. Later rounds allow for keys that
/// were written since the first.
const ROUND_STEPS: [usize; 3] = [4096, 6144, 8192];
/// Maximum lengths of the parameters, in bytes. Each group of a page repeats them.
const PREFIX_LEN_MAX: usize = 1024;
const DELIMITER_LEN_MAX: usize = 16;

pub(crate) async fn memory(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, parts, query, .. } = call;
    let (id, _) = state.resolve_namespace(Some(name))?;
    let scan = Permission::of(CommandId::Scan, b"");
    state.require(scan, Target::Namespace(id), parts)?;
    let all = positions_of(state, id);
    let mut request = request_of(id, &all, query).map_err(|why| Problem::bad_parameter(&why))?;
    if state.shared.node.loading.is_blocking() {
        return Err(Problem::not_served());
    }
    let report = measure(state, &mut request).await;
    let report = report.map_err(|why| Problem::new(503, "not-served", &why))?;
    let end = request.range.end;
    let next = (end < all.end).then(|| end.to_string());
    let progress = (end - all.start) as f64 / (all.end - all.start) as f64;
    Ok(json_reply(&MemoryPage { report, next, progress }))
}

/// Returns the scan positions that the keys of a namespace can have.
fn positions_of(state: &State, namespace: NamespaceId) -> Range<u64> {
    let home = state.shared.node.layouts().home(namespace).map(|slot| slot.number());
    let slots = home.map_or(0..SLOTS, |home| home..home + 1);
    u64::from(slots.start) << FRAGMENT_BITS..u64::from(slots.end) << FRAGMENT_BITS
}

/// Measures the start of the request's range on all nodes, and shortens the range to that part.
async fn measure(state: &State, request: &mut Request) -> Result<MemoryReport, String> {
    for steps_max in ROUND_STEPS {
        request.steps_max = steps_max;
        let kind = format!("key-memory {}", json!(request));
        let (nodes, unreported) = state.collect::<Measurement>(&kind, 0).await;
        let ends = || nodes.values().map(|it| it.end);
        let range = &mut request.range;
        range.end = ends().fold(range.end, u64::min).max(range.start + 1);
        if ends().all(|end| end == range.end) {
            return sum(nodes, range).ok_or_else(|| incomplete(&unreported));
        }
    }
    Err("the keys changed too quickly to be measured: retry".to_owned())
}

/// Reads the parameters of a request for a namespace with the positions `all`.
fn request_of(namespace: NamespaceId, all: &Range<u64>, query: &Query) -> Result<Request, String> {
    let prefix = query.bytes("prefix").unwrap_or_default();
    if prefix.len() > PREFIX_LEN_MAX {
        return Err(format!("prefix may have at most {PREFIX_LEN_MAX} bytes"));
    }
    let delimiter = query.bytes("delimiter").unwrap_or(b":");
    if !(1..=DELIMITER_LEN_MAX).contains(&delimiter.len()) {
        return Err(format!("delimiter must have 1 to {DELIMITER_LEN_MAX} bytes"));
    }
    let cursor =
        query.parsed("cursor").ok().and_then(|it| ScanPosition::of_cursor(it.unwrap_or(0)));
    let cursor = cursor.map(ScanPosition::cursor).filter(|cursor| *cursor < all.end);
    let cursor = cursor.ok_or("invalid cursor: pass the next field of the previous page")?;
    Ok(Request {
        namespace: namespace.0,
        prefix: ByteString(prefix.to_vec()),
        delimiter: ByteString(delimiter.to_vec()),
        range: cursor.max(all.start)..all.end,
        steps_max: 0,
    })
}

/// Adds up the measurements of a range. Returns `None` unless they have a primary for each slot.
fn sum(nodes: BTreeMap<String, Measurement>, range: &Range<u64>) -> Option<MemoryReport> {
    let slot_count = ((range.end - 1) >> FRAGMENT_BITS) - (range.start >> FRAGMENT_BITS) + 1;
    let (mut total, mut measured_count) = (MemoryReport::default(), 0_u64);
    for node in nodes.into_values() {
        total.add(node.report);
        measured_count = measured_count.saturating_add(node.slot_count);
    }
    (measured_count == slot_count).then_some(total)
}

fn incomplete(unreported: &[String]) -> String {
    match unreported {
        [] => "some slots have no primary, or are changing theirs: retry".to_owned(),
        names => format!("no report from {}: retry", names.join(", ")),
    }
}
