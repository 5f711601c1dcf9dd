//! `/v1/ns/{ns}/backup`: reads and writes the entries of a namespace in pages.
//!
//! The client holds the cursor, and can repeat any request on any node. A slot that was read in
//! part then starts over. Many slots are read in one round, so that the nodes work in parallel.
//! Each slot has its own moment, so only older releases read this way instead of a
//! [cut](super::cut).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::{CACHE_CONTROL, HeaderValue};
use ringhold_cluster::codec::{Decode, Encode, Extension, Malformed, encoded_struct};
use ringhold_node::commands::keys::keyspace::{ScanCursor, ScanPosition};
use ringhold_node::snapshot::import::Tally;
use ringhold_node::snapshot::page::{self, Page};
use ringhold_node::stats::Counter;
use ringhold_shard::staging::PartId;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Decoder, Item};

use super::cluster_keys::LIMITS;
use crate::bodies::Restored;
use crate::http::backup_pace::Pace;
use crate::http::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply, text_reply};
use crate::persistence::backup::Existing;

pub(super) const INVALID_CURSOR: &str = "invalid cursor: send the last Ringhold-Cursor";
/// A response ends once it has taken this long.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// The bytes by which a request may exceed two values: the name and value of a hash field.
const BODY_MARGIN_LEN: usize = 4 << 20;

/// The number of slots in a round.
const WINDOW: RangeInclusive<usize> = 4..=128;
/// Interval at which all nodes are reminded that a restore is in progress.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// A key of each slot, to route commands by.
static KEYS: LazyLock<Vec<[u8; 2]>> = LazyLock::new(|| {
    let mut keys = vec![[0; 2]; SLOTS.into()];
    // A 16-bit CRC takes every value on two bytes, and those cannot hold a hash tag.
    (0..=u16::MAX).map(u16::to_le_bytes).for_each(|key| keys[Slot::of_key(&key).index()] = key);
    keys
});

/// A position in a backup.
struct Cursor {
    /// Positions have no meaning in another cluster, namespace or layout.
    cluster: u128,
    namespace: NamespaceId,
    home: Option<Slot>,
    /// The slots that have been begun, and the first that has not.
    open: Vec<OpenSlot>,
    next: Option<Slot>,
    /// The number of slots in the next round.
    window: u8,
    /// Present if rules have moved keys.
    switch_count: Extension<u32>,
}
encoded_struct!(Cursor { cluster, namespace, home, open, next, window, switch_count });

struct OpenSlot {
    slot: Slot,
    /// The position within the slot, or empty at its start.
    within: Vec<u8>,
}
encoded_struct!(OpenSlot { slot, within });

/// A page whose keys have one slot.
struct SlotPage<'a> {
    first_key: &'a [u8],
    bytes: Vec<u8>,
}

impl Cursor {
    fn is_done(&self) -> bool {
        self.open.is_empty() && self.next.is_none()
    }

    fn take_round(&mut self) -> Vec<OpenSlot> {
        let window = usize::from(self.window).clamp(*WINDOW.start(), *WINDOW.end());
        while let Some(slot) = self.next.filter(|_| self.open.len() < window) {
            self.open.push(OpenSlot { slot, within: Vec::new() });
            self.next = Slot::new(slot.number() + 1).filter(|_| self.home.is_none());
        }
        self.open.drain(..window.min(self.open.len())).collect()
    }
}

/// Returns the namespace called `name`, if its pages can be read and written now.
fn available_namespace(state: &State, name: &str) -> Result<NamespaceId, Problem> {
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    state.view()?;
    if state.shared.node.loading.is_blocking() { Err(Problem::not_served()) } else { Ok(namespace) }
}

pub(crate) async fn send_pages(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, query, .. } = call;
    let namespace = available_namespace(state, name)?;
    read_pages(state, namespace, state.view()?.map.cluster.0, query.text("cursor")).await
}

pub(crate) async fn read_pages(
    state: &State,
    namespace: NamespaceId,
    cluster: u128,
    cursor: Option<&str>,
) -> Result<Reply, Problem> {
    let current_home = || state.shared.node.layouts().home(namespace);
    let home = current_home();
    let switch_count =
        || Some(state.shared.node.layouts().finder(namespace).switch_count()).filter(|it| *it > 0);
    let start = Cursor {
        cluster,
        namespace,
        home,
        open: Vec::new(),
        next: Some(Slot::MIN),
        window: 0,
        switch_count: Extension(switch_count()),
    };
    let parse = |text| Cursor::from_bytes(&URL_SAFE_NO_PAD.decode(text).ok()?).ok();
    let Some(mut cursor) = cursor.map_or(Some(start), parse) else {
        return Err(Problem::bad_parameter(INVALID_CURSOR));
    };
    let is_current = (cursor.cluster, cursor.namespace, cursor.home) == (cluster, namespace, home);
    let (mut pages, deadline) = (Vec::new(), state.now().instant.after(RESPONSE_TIME));
    // Every write to a `single` namespace is copied until it is read.
    let pace = if home.is_some() { Pace::Full } else { backup_pace(state) };
    while is_current
        && !cursor.is_done()
        && pages.len() < pace.response_len()
        && state.now().instant < deadline
    {
        match read_round(state, &mut cursor, pace, &mut pages).await {
            // The timer rounds up to its next millisecond.
            Ok(()) if pace == Pace::Yielding => tokio::time::sleep(Duration::ZERO).await,
            Ok(()) => {}
            Err(refusal) if pages.is_empty() => return Err(refusal),
            // A page cannot be read again, so the client gets those that there are.
            Err(_) => break,
        }
    }
    if !is_current || current_home() != home || cursor.switch_count.0 != switch_count() {
        let detail = "the namespace was replaced or changed its layout: start the backup again";
        return Err(Problem::new(409, "namespace-changed", detail));
    }
    Ok(pages_reply(pages, (!cursor.is_done()).then(|| URL_SAFE_NO_PAD.encode(cursor.to_bytes()))))
}

pub(super) fn backup_pace(state: &State) -> Pace {
    let stats = &state.shared.node.stats;
    let read_count = stats.total(Counter::Hits) + stats.total(Counter::Misses);
    state.backup_pacer.lock().pace(state.now().instant, read_count)
}

/// Appends the next page of some slots, and advances `cursor` for those that did not fail.
async fn read_round(
    state: &State,
    cursor: &mut Cursor,
    pace: Pace,
    pages: &mut Vec<u8>,
) -> Result<(), Problem> {
    let (round, start, mut result) = (cursor.take_round(), pages.len(), Ok(()));
    let commands = Vec::from_iter(
        round.iter().map(|it| step(b"KEY-BACKUP", &KEYS[it.slot.index()], &it.within)),
    );
    let (replies, count) = (state.commands(cursor.namespace, &commands).await, round.len());
    let mut rest = &replies[..];
    for open in round {
        let (reply, items) = take_reply(&mut rest);
        if let [Item::Array(2), Item::Bulk(within), Item::Bulk(read)] = items[..] {
            pages.extend_from_slice(read);
            cursor
                .open
                .extend((!within.is_empty()).then(|| OpenSlot { within: within.to_vec(), ..open }));
        } else {
            cursor.open.push(open);
            result = Err(reply);
        }
    }
    result.map_err(step_failed)?;
    let len = pages.len() - start;
    cursor.window =
        (count * pace.round_len() / len.max(pace.round_len() / 2)).try_into().unwrap_or(u8::MAX);
    if let Some(slot) = cursor.next.filter(|_| len == 0) {
        // The namespace is sparse, so ask all nodes for the next slot with entries.
        let finder = state.shared.node.layouts().finder(cursor.namespace);
        let from = ScanCursor::at(ScanPosition { slot, fragment: 0 }, &finder);
        let found = state.local.scan(cursor.namespace, from, b"", 1).await;
        let (keys, rest) = found.ok_or_else(Problem::not_served)?;
        cursor.next =
            keys.iter().map(|key| finder.slot_of(key)).chain(rest.map(|it| it.position.slot)).min();
    }
    Ok(())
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
        let round = unsent.iter().take(*WINDOW.end()).take_while(|(slot, _)| slots.insert(*slot));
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

pub(super) fn pages_reply(pages: Vec<u8>, cursor: Option<String>) -> Reply {
    let mut reply = text_reply("application/octet-stream", String::new());
    reply.body_mut().push(pages);
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(cursor) = cursor {
        let value = HeaderValue::try_from(cursor).expect("base64 is a valid header value");
        reply.headers_mut().insert("ringhold-cursor", value);
    }
    reply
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
