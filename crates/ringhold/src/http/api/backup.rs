//! `/v1/ns/{ns}/backup`: reads and writes the entries of a namespace in pages.
//!
//! No node keeps state between requests, so a client can repeat any of them after a failover.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::{CACHE_CONTROL, HeaderValue};
use hyper::http::request::Parts;
use ringhold_cluster::codec::{Decode, Encode, Malformed, encoded_struct};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_node::commands::keys::keyspace::ScanPosition;
use ringhold_node::snapshot::import::Tally;
use ringhold_node::snapshot::page::Page;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Decoder, Item};
use serde_json::json;

use super::cluster_keys::LIMITS;
use crate::http::query::Query;
use crate::http::routes::{Reply, State, json_reply, text_reply};
use crate::http::server::upload::Upload;

/// A response ends once it has this many bytes, or has taken this long.
const RESPONSE_LEN: usize = 1 << 20;
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// The bytes by which a request may exceed two values: the name and value of a hash field.
const BODY_MARGIN_LEN: usize = 4 << 20;

/// Number of empty slots after which all nodes are asked for the next one with entries.
const EMPTY_COUNT_MAX: u8 = 8;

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
    slot: Slot,
    /// The position within the slot, or empty at its start.
    within: Vec<u8>,
    /// The number of reads in a row that found nothing.
    empty_count: u8,
}

encoded_struct!(Cursor { cluster, namespace, home, slot, within, empty_count });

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
        let result = if parts.method.is_safe() {
            self.read_pages(namespace, view.map.cluster.0, query.text("cursor")).await
        } else if view.map.is_upgraded() || self.propose(&Command::Upgrade, Map::is_upgraded).await
        {
            self.write_pages(namespace, body).await
        } else {
            Err(self.not_served())
        };
        result.unwrap_or_else(|refusal| refusal)
    }

    async fn read_pages(
        &self,
        namespace: NamespaceId,
        cluster: u128,
        cursor: Option<&str>,
    ) -> Result<Reply, Reply> {
        let current_home = || self.shared.node.layouts().home(namespace);
        let home = current_home();
        let start = Cursor {
            cluster,
            namespace,
            home,
            slot: Slot::MIN,
            within: Vec::new(),
            empty_count: 0,
        };
        let parse = |text| Cursor::from_bytes(&URL_SAFE_NO_PAD.decode(text).ok()?).ok();
        let Some(cursor) = cursor.map_or(Some(start), parse) else {
            return Err(self.problem(
                400,
                "bad-parameter",
                "invalid cursor: send the last Ringhold-Cursor",
            ));
        };
        let is_current =
            (cursor.cluster, cursor.namespace, cursor.home) == (cluster, namespace, home);
        let (mut next, mut pages) = (Some(cursor), Vec::new());
        let deadline = self.now().instant.after(RESPONSE_TIME);
        while let Some(cursor) = next
            .take_if(|_| is_current && pages.len() < RESPONSE_LEN && self.now().instant < deadline)
        {
            next = self.read_slot(cursor, &mut pages).await?;
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
        if !is_current || current_home() != home {
            let detail = "the namespace was replaced or changed its layout: start the backup again";
            return Err(self.problem(409, "namespace-changed", detail));
        }
        let mut reply = text_reply("application/octet-stream", String::new());
        reply.body_mut().push(pages);
        reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(next) = next {
            let value = HeaderValue::try_from(URL_SAFE_NO_PAD.encode(next.to_bytes()));
            reply
                .headers_mut()
                .insert("ringhold-cursor", value.expect("base64 is a valid header value"));
        }
        Ok(reply)
    }

    /// Appends the pages at `cursor`, and returns the next cursor.
    async fn read_slot(
        &self,
        cursor: Cursor,
        pages: &mut Vec<u8>,
    ) -> Result<Option<Cursor>, Reply> {
        let args = [&b"CLUSTER"[..], b"KEY-BACKUP", &KEYS[cursor.slot.index()], &cursor.within];
        let reply = self.command(cursor.namespace, &args).await;
        let [Item::Array(2), Item::Bulk(within), Item::Bulk(read)] = items(&reply)[..] else {
            return Err(self.step_failed(&reply));
        };
        pages.extend_from_slice(read);
        let empty_count = if read.is_empty() { cursor.empty_count.saturating_add(1) } else { 0 };
        let slot = match Slot::new(cursor.slot.number() + 1).filter(|_| cursor.home.is_none()) {
            _ if !within.is_empty() => Some(cursor.slot),
            Some(slot) if empty_count >= EMPTY_COUNT_MAX => {
                let found =
                    self.scan(cursor.namespace, ScanPosition { slot, fragment: 0 }, b"", 1).await;
                let (keys, rest) = found.ok_or_else(|| self.not_served())?;
                keys.iter().map(|key| Slot::of_key(key)).chain(rest.map(|it| it.slot)).min()
            }
            next => next,
        };
        Ok(slot.map(|slot| Cursor { slot, within: within.to_vec(), empty_count, ..cursor }))
    }

    async fn write_pages(&self, namespace: NamespaceId, body: Upload) -> Result<Reply, Reply> {
        let len_max = BODY_MARGIN_LEN + 2 * self.shared.node.geometry.value_len_max;
        let body = self.read_buffered(body, len_max).await.map_err(|error| {
            self.body_error(error, "body-too-large", "the pages are too long: raise --max-value")
        })?;
        let pages = self.split_by_slot(namespace, &body.bytes).map_err(|why| {
            self.problem(400, "bad-body", &format!("invalid page ({why}): send pages of a backup"))
        })?;
        let mut tally = Tally::default();
        for (slot, page) in pages {
            let args = [&b"CLUSTER"[..], b"KEY-RESTORE", &KEYS[slot.index()], &page];
            let reply = self.command(namespace, &args).await;
            let [Item::Bulk(counts)] = items(&reply)[..] else {
                return Err(self.step_failed(&reply));
            };
            tally += Tally::from_bytes(counts).map_err(|_| self.not_served())?;
            tokio::task::yield_now().await;
        }
        let Tally { written, expired, orphaned } = tally;
        Ok(json_reply(&json!({ "written": written, "expired": expired, "orphaned": orphaned })))
    }

    /// Validates a list of pages, and splits those whose namespace had another layout.
    fn split_by_slot(
        &self,
        namespace: NamespaceId,
        list: &[u8],
    ) -> Result<Vec<(Slot, Vec<u8>)>, Malformed> {
        let mut pages = Vec::new();
        for page in Page::list(list) {
            let (page, mut by_slot) = (page?, BTreeMap::new());
            for record in page.records() {
                let record = record?;
                let slot = self.shared.node.layouts().slot_of(namespace, record.key);
                record.encode(by_slot.entry(slot).or_insert_with(|| page.header.to_bytes()));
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

fn items(reply: &[u8]) -> Vec<Item<'_>> {
    Decoder::new(LIMITS)
        .decode(reply)
        .ok()
        .flatten()
        .map(|it| it.items().collect())
        .unwrap_or_default()
}
