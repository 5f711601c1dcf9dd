//! Writes pages of a backup into a namespace.
//!
//! The client can repeat any request on any node. Many slots are written in one round, so that the
//! nodes work in parallel.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::codec::{Decode, Encode, Malformed};
use ringhold_node::snapshot::import::Tally;
use ringhold_node::snapshot::page::{self, Page};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Decoder, Item};

use super::Admin;
use super::problem::Problem;
use crate::local_dispatch::LIMITS;
use crate::persistence::backup::Existing;
use ringhold_client::bodies::Restored;

/// The number of slots in a round.
const ROUND_SLOT_COUNT: usize = 128;
/// Interval at which all nodes are reminded that a restore is in progress.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// A page whose keys have one slot.
struct SlotPage<'a> {
    first_key: &'a [u8],
    bytes: Vec<u8>,
}

/// Lets all nodes exceed their memory limit for a restore.
pub(crate) async fn announce_refill(admin: &Admin) {
    let now = admin.now().instant;
    if admin.refilled_at.lock().is_none_or(|at| now.since(at) >= REFILL_INTERVAL) {
        admin.query_each_node(&[b"CLUSTER", b"REFILL"]).await;
        *admin.refilled_at.lock() = Some(now);
    }
}

pub(crate) async fn write_pages(
    admin: &Admin,
    namespace: NamespaceId,
    list: &[u8],
    parts: Option<page::Parts>,
    existing: Existing,
) -> Result<Restored, Problem> {
    let name: &[u8] = match existing {
        Existing::Replace => b"KEY-RESTORE",
        Existing::Keep => b"KEY-RESTORENX",
    };
    let pages = split_by_slot(admin, namespace, list).map_err(|why| {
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
            Some(parts) => admin.command(namespace, &[&commands[0][..], &[&parts]].concat()).await,
            None => admin.commands(namespace, &commands).await,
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
    Ok(Restored { written, expired, orphaned })
}

/// Validates a list of pages, and splits those whose namespace had another layout.
fn split_by_slot<'a>(
    admin: &Admin,
    namespace: NamespaceId,
    list: &'a [u8],
) -> Result<Vec<(Slot, SlotPage<'a>)>, Malformed> {
    let mut pages = Vec::new();
    for page in Page::list(list) {
        let (page, mut by_slot) = (page?, BTreeMap::new());
        for record in page.records() {
            let record = record?;
            let slot = admin.shared.node.layouts().slot_of(namespace, record.key);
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
