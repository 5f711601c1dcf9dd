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
use hyper::http::request::Parts;
use ringhold_cluster::codec::Extension;
use ringhold_cluster::codec::{Decode, Encode, Malformed, encoded_struct};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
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
use crate::http::query::Query;
use crate::http::routes::{Reply, State, json_reply, text_reply};
use crate::http::server::upload::Upload;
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

impl State {
    /// Reads or writes pages.
    pub(crate) async fn backup(
        &self,
        name: &str,
        parts: &Parts,
        query: &Query,
        body: Upload,
    ) -> Reply {
        let Some((namespace, _)) = self.resolve_namespace(Some(name)) else {
            return self.no_such_namespace();
        };
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        if let Some(node) = view.map.outdated_nodes().next() {
            let detail = format!(
                "node {} runs an older release, which has no backups: upgrade or remove it",
                node.name
            );
            return self.problem(409, "upgrade-needed", &detail);
        }
        let result = if self.shared.node.loading.is_blocking() {
            Err(self.not_served())
        } else if parts.method.is_safe() {
            self.read_pages(namespace, view.map.cluster.0, query.text("cursor")).await
        } else if view.map.is_upgraded() || self.propose(&Command::Upgrade, Map::is_upgraded).await
        {
            self.receive_pages(namespace, query, body).await
        } else {
            Err(self.not_served())
        };
        result.unwrap_or_else(|refusal| refusal)
    }

    pub(crate) async fn read_pages(
        &self,
        namespace: NamespaceId,
        cluster: u128,
        cursor: Option<&str>,
    ) -> Result<Reply, Reply> {
        let current_home = || self.shared.node.layouts().home(namespace);
        let home = current_home();
        let switch_count = || {
            Some(self.shared.node.layouts().finder(namespace).switch_count()).filter(|it| *it > 0)
        };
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
            return Err(self.problem(400, "bad-parameter", INVALID_CURSOR));
        };
        let is_current =
            (cursor.cluster, cursor.namespace, cursor.home) == (cluster, namespace, home);
        let (mut pages, deadline) = (Vec::new(), self.now().instant.after(RESPONSE_TIME));
        // Every write to a `single` namespace is copied until it is read.
        let pace = if home.is_some() { Pace::Full } else { self.backup_pace() };
        while is_current
            && !cursor.is_done()
            && pages.len() < pace.response_len()
            && self.now().instant < deadline
        {
            match self.read_round(&mut cursor, pace, &mut pages).await {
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
            return Err(self.problem(409, "namespace-changed", detail));
        }
        Ok(pages_reply(
            pages,
            (!cursor.is_done()).then(|| URL_SAFE_NO_PAD.encode(cursor.to_bytes())),
        ))
    }

    pub(super) fn backup_pace(&self) -> Pace {
        let stats = &self.shared.node.stats;
        let read_count = stats.total(Counter::Hits) + stats.total(Counter::Misses);
        self.backup_pacer.lock().pace(self.now().instant, read_count)
    }

    /// Appends the next page of some slots, and advances `cursor` for those that did not fail.
    async fn read_round(
        &self,
        cursor: &mut Cursor,
        pace: Pace,
        pages: &mut Vec<u8>,
    ) -> Result<(), Reply> {
        let (round, start, mut result) = (cursor.take_round(), pages.len(), Ok(()));
        let commands = Vec::from_iter(
            round.iter().map(|it| step(b"KEY-BACKUP", &KEYS[it.slot.index()], &it.within)),
        );
        let (replies, count) = (self.commands(cursor.namespace, &commands).await, round.len());
        let mut rest = &replies[..];
        for open in round {
            let (reply, items) = take_reply(&mut rest);
            if let [Item::Array(2), Item::Bulk(within), Item::Bulk(read)] = items[..] {
                pages.extend_from_slice(read);
                cursor.open.extend(
                    (!within.is_empty()).then(|| OpenSlot { within: within.to_vec(), ..open }),
                );
            } else {
                cursor.open.push(open);
                result = Err(reply);
            }
        }
        result.map_err(|reply| self.step_failed(reply))?;
        let len = pages.len() - start;
        cursor.window = (count * pace.round_len() / len.max(pace.round_len() / 2))
            .try_into()
            .unwrap_or(u8::MAX);
        if let Some(slot) = cursor.next.filter(|_| len == 0) {
            // The namespace is sparse, so ask all nodes for the next slot with entries.
            let finder = self.shared.node.layouts().finder(cursor.namespace);
            let from = ScanCursor::at(ScanPosition { slot, fragment: 0 }, &finder);
            let found = self.local.scan(cursor.namespace, from, b"", 1).await;
            let (keys, rest) = found.ok_or_else(|| self.not_served())?;
            cursor.next = keys
                .iter()
                .map(|key| finder.slot_of(key))
                .chain(rest.map(|it| it.position.slot))
                .min();
        }
        Ok(())
    }

    async fn receive_pages(
        &self,
        namespace: NamespaceId,
        query: &Query,
        body: Upload,
    ) -> Result<Reply, Reply> {
        let len_max = BODY_MARGIN_LEN + 2 * self.shared.node.geometry.value_len_max;
        let body = self.read_buffered(body, len_max).await.map_err(|error| {
            self.body_error(error, "body-too-large", "the pages are too long: raise --max-value")
        })?;
        if query.flag("refill") == Some(true) {
            self.announce_refill().await;
        }
        let existing = if query.flag("keep_existing") == Some(true) {
            Existing::Keep
        } else {
            Existing::Replace
        };
        let parse = |text: &str| {
            let (value, number) = text.split_once('.')?;
            let first = PartId { value: value.parse().ok()?, number: number.parse().ok()? };
            Some(page::Parts { first, is_last: query.flag("last") == Some(true) })
        };
        match query.text("part").map(parse) {
            Some(None) => Err(self.problem(400, "bad-parameter", "part must be ID.NUMBER")),
            parts => self.write_pages(namespace, &body.bytes, parts.flatten(), existing).await,
        }
    }

    /// Lets all nodes exceed their memory limit for a restore.
    pub(crate) async fn announce_refill(&self) {
        let now = self.now().instant;
        if self.refilled_at.lock().is_none_or(|at| now.since(at) >= REFILL_INTERVAL) {
            self.query_each_node(&[b"CLUSTER", b"REFILL"]).await;
            *self.refilled_at.lock() = Some(now);
        }
    }

    pub(crate) async fn write_pages(
        &self,
        namespace: NamespaceId,
        list: &[u8],
        parts: Option<page::Parts>,
        existing: Existing,
    ) -> Result<Reply, Reply> {
        let name: &[u8] = match existing {
            Existing::Replace => b"KEY-RESTORE",
            Existing::Keep => self.require_version_4().map(|()| b"KEY-RESTORENX")?,
        };
        let pages = self.split_by_slot(namespace, list).map_err(|why| {
            self.problem(400, "bad-body", &format!("invalid page ({why}): send pages of a backup"))
        })?;
        let mut tally = Tally::default();
        if parts.is_some() {
            self.require_version_4()?;
            if pages.len() != 1 {
                return Err(self.problem(400, "bad-body", "send the parts of a value in one page"));
            }
        }
        let mut unsent = &pages[..];
        while !unsent.is_empty() {
            // A page must not follow one of its slot that may yet fail.
            let mut slots = BTreeSet::new();
            let round =
                unsent.iter().take(*WINDOW.end()).take_while(|(slot, _)| slots.insert(*slot));
            let commands = Vec::from_iter(round.map(|(_, it)| step(name, it.first_key, &it.bytes)));
            let replies = match parts.map(|it| it.to_bytes()) {
                Some(parts) => {
                    self.command(namespace, &[&commands[0][..], &[&parts]].concat()).await
                }
                None => self.commands(namespace, &commands).await,
            };
            let mut rest = &replies[..];
            for _ in &commands {
                let (reply, items) = take_reply(&mut rest);
                let [Item::Bulk(counts)] = items[..] else { return Err(self.step_failed(reply)) };
                tally += Tally::from_bytes(counts).map_err(|_| self.not_served())?;
            }
            unsent = &unsent[commands.len()..];
        }
        let Tally { written, expired, orphaned } = tally;
        Ok(json_reply(&Restored { written, expired, orphaned }))
    }

    /// Validates a list of pages, and splits those whose namespace had another layout.
    fn split_by_slot<'a>(
        &self,
        namespace: NamespaceId,
        list: &'a [u8],
    ) -> Result<Vec<(Slot, SlotPage<'a>)>, Malformed> {
        let mut pages = Vec::new();
        for page in Page::list(list) {
            let (page, mut by_slot) = (page?, BTreeMap::new());
            for record in page.records() {
                let record = record?;
                let slot = self.shared.node.layouts().slot_of(namespace, record.key);
                let new = || SlotPage { first_key: record.key, bytes: page.header.to_bytes() };
                record.encode(&mut by_slot.entry(slot).or_insert_with(new).bytes);
            }
            pages.extend(by_slot);
        }
        Ok(pages)
    }

    /// Converts the error reply to an internal command. One that is in doubt can be repeated too.
    fn step_failed(&self, reply: &[u8]) -> Reply {
        match String::from_utf8_lossy(reply).trim_end().split_once(' ') {
            Some(("-OOM", _)) => self.problem(
                507,
                "out-of-memory",
                "the entries do not fit and may not be evicted: add memory or raise the quota",
            ),
            Some(("-ERR", detail)) => self.problem(400, "command-failed", detail),
            _ => self.not_served(),
        }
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
