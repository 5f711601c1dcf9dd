//! `/v1/ns/{ns}/backup`: writes pages of a backup into a namespace.
//!
//! The client can repeat any request on any node. Many slots are written in one round, so that the
//! nodes work in parallel.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::codec::{Decode, Encode, Malformed};
use ringhold_node::snapshot::import::Tally;
use ringhold_node::snapshot::page::{self, Page};
use ringhold_shard::staging::PartId;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Decoder, Item};

use super::cluster_keys::LIMITS;
use crate::http::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use crate::persistence::backup::Existing;
use ringhold_client::bodies::Restored;

/// The bytes by which a request may exceed two values: the name and value of a hash field.
const BODY_MARGIN_LEN: usize = 4 << 20;

/// The number of slots in a round.
const ROUND_SLOT_COUNT: usize = 128;
/// Interval at which all nodes are reminded that a restore is in progress.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// A page whose keys have one slot.
struct SlotPage<'a> {
    first_key: &'a [u8],
    bytes: Vec<u8>,
}

/// Returns the namespace called `name`, if its pages can be written now.
fn available_namespace(state: &State, name: &str) -> Result<NamespaceId, Problem> {
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    state.view()?;
    if state.shared.node.loading.is_blocking() { Err(Problem::not_served()) } else { Ok(namespace) }
}

pub(crate) async fn receive_pages(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, query, body, .. } = call;
    let namespace = available_namespace(state, name)?;
    let len_max = BODY_MARGIN_LEN + 2 * state.shared.node.geometry.value_len_max;
    let body = state.read_buffered(body, len_max).await.map_err(|error| {
        error.problem("body-too-large", "the pages are too long: raise --max-value")
    })?;
    if query.flag("refill") == Some(true) {
        announce_refill(state).await;
    }
    let existing =
        if query.flag("keep_existing") == Some(true) { Existing::Keep } else { Existing::Replace };
    let parse = |text: &str| {
        let (value, number) = text.split_once('.')?;
        let first = PartId { value: value.parse().ok()?, number: number.parse().ok()? };
        Some(page::Parts { first, is_last: query.flag("last") == Some(true) })
    };
    match query.text("part").map(parse) {
        Some(None) => Err(Problem::bad_parameter("part must be ID.NUMBER")),
        parts => write_pages(state, namespace, &body.bytes, parts.flatten(), existing).await,
    }
}

/// Lets all nodes exceed their memory limit for a restore.
pub(crate) async fn announce_refill(state: &State) {
    let now = state.now().instant;
    if state.refilled_at.lock().is_none_or(|at| now.since(at) >= REFILL_INTERVAL) {
        state.query_each_node(&[b"CLUSTER", b"REFILL"]).await;
        *state.refilled_at.lock() = Some(now);
    }
}

pub(crate) async fn write_pages(
    state: &State,
    namespace: NamespaceId,
    list: &[u8],
    parts: Option<page::Parts>,
    existing: Existing,
) -> Result<Reply, Problem> {
    let name: &[u8] = match existing {
        Existing::Replace => b"KEY-RESTORE",
        Existing::Keep => b"KEY-RESTORENX",
    };
    let pages = split_by_slot(state, namespace, list).map_err(|why| {
        Problem::new(400, "bad-body", &format!("invalid page ({why}): send pages of a backup"))
    })?;
    let mut tally = Tally::default();
    if parts.is_some() && pages.len() != 1 {
        return Err(Problem::new(400, "bad-body", "send the parts of a value in one page"));
    }
    let mut unsent = &pages[..];
    while !unsent.is_empty() {
        // A page must not follow one of its slot that may yet fail.
        let mut slots = BTreeSet::new();
        let round =
            unsent.iter().take(ROUND_SLOT_COUNT).take_while(|(slot, _)| slots.insert(*slot));
        let commands = Vec::from_iter(round.map(|(_, it)| step(name, it.first_key, &it.bytes)));
        let replies = match parts.map(|it| it.to_bytes()) {
            Some(parts) => state.command(namespace, &[&commands[0][..], &[&parts]].concat()).await,
            None => state.commands(namespace, &commands).await,
        };
        let mut rest = &replies[..];
        for _ in &commands {
            let (reply, items) = take_reply(&mut rest);
            let [Item::Bulk(counts)] = items[..] else { return Err(step_failed(reply)) };
            tally += Tally::from_bytes(counts).map_err(|_| Problem::not_served())?;
        }
        unsent = &unsent[commands.len()..];
    }
    let Tally { written, expired, orphaned } = tally;
    Ok(json_reply(&Restored { written, expired, orphaned }))
}

/// Validates a list of pages, and splits those whose namespace had another layout.
fn split_by_slot<'a>(
    state: &State,
    namespace: NamespaceId,
    list: &'a [u8],
) -> Result<Vec<(Slot, SlotPage<'a>)>, Malformed> {
    let mut pages = Vec::new();
    for page in Page::list(list) {
        let (page, mut by_slot) = (page?, BTreeMap::new());
        for record in page.records() {
            let record = record?;
            let slot = state.shared.node.layouts().slot_of(namespace, record.key);
            let new = || SlotPage { first_key: record.key, bytes: page.header.to_bytes() };
            record.encode(&mut by_slot.entry(slot).or_insert_with(new).bytes);
        }
        pages.extend(by_slot);
    }
    Ok(pages)
}

/// Converts the error reply to an internal command. One that is in doubt can be repeated too.
fn step_failed(reply: &[u8]) -> Problem {
    match String::from_utf8_lossy(reply).trim_end().split_once(' ') {
        Some(("-OOM", _)) => Problem::new(
            507,
            "out-of-memory",
            "the entries do not fit and may not be evicted: add memory or raise the quota",
        ),
        Some(("-ERR", detail)) => Problem::new(400, "command-failed", detail),
        _ => Problem::not_served(),
    }
}

/// Returns the internal command `name` for the slot of `key`.
fn step<'a>(name: &'a [u8], key: &'a [u8], arg: &'a [u8]) -> [&'a [u8]; 4] {
    [b"CLUSTER", name, key, arg]
}

/// Removes the first reply from `rest`, and returns its bytes and items. Both are empty at the end.
fn take_reply<'a>(rest: &mut &'a [u8]) -> (&'a [u8], Vec<Item<'a>>) {
    let Ok(Some(reply)) = Decoder::new(LIMITS).decode(rest) else { return Default::default() };
    *rest = &rest[reply.bytes.len()..];
    (reply.bytes, reply.items().collect())
}
