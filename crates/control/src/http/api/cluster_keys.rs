//! Cluster-wide key listing and deletion, built on internal `SCAN` and `UNLINK` commands.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_node::commands::keys::keyspace::{ScanCursor, ScanPosition};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::SLOTS;
use ringhold_wire::resp::reply::{Decoder, Item};

use super::keys::KeysQuery;
use super::operations::Operation;
use crate::http::routes::State;
use crate::local_dispatch::{LIMITS, LocalDispatcher};

/// Number of keys scanned per deletion step.
const STEP_KEYS: u64 = 1000;
/// A page counts as unavailable once keys have moved during this many attempts to read it.
const PAGE_ATTEMPTS_MAX: u32 = 16;

/// Returns one page of keys and the start of the next page, or `None` if some slots are
/// unavailable.
pub(crate) async fn cluster_key_page(
    state: &State,
    namespace: NamespaceId,
    params: &KeysQuery,
) -> Option<(Vec<Vec<u8>>, Option<ScanCursor>)> {
    let from = ScanCursor::of_number(params.cursor)?;
    let current = || state.shared.node.layouts().finder(namespace);
    let mut attempts = 0..PAGE_ATTEMPTS_MAX;
    let (finder, (mut keys, mut next)) = loop {
        attempts.next()?;
        let finder = current();
        let found = state.local.scan(namespace, from, &params.prefix, params.limit).await?;
        // Only the rules of the scan give the positions of its keys.
        if current().switch_count() == finder.switch_count() {
            break (finder, found);
        }
    };
    let position_of = |key: &[u8]| ScanPosition::of_key(key, &finder, state.shared.node.hash_seed);
    keys.sort_by_cached_key(|key| position_of(key));
    let limit = usize::try_from(params.limit).unwrap_or(usize::MAX);
    if let Some(key) = keys.get(limit) {
        // Keys at the same position must be on the same page, or the cursor would skip one of
        // them.
        let place = position_of(key);
        let end = keys.partition_point(|key| position_of(key) < place);
        if end > 0 {
            keys.truncate(end);
            next = from.resume(&finder).advance(Some(place), &finder);
        }
    }
    Some((keys, next))
}

/// Deletes matching keys across the cluster until none remain or the operation is canceled.
/// Returns whether none remain.
pub(crate) async fn clear_cluster_keys(
    state: &State,
    operation: &Operation,
    namespace: NamespaceId,
    prefix: &[u8],
) -> bool {
    let mut place = Some(ScanCursor::START);
    while let Some(from) = place.filter(|_| !operation.is_cancelled()) {
        let page = state.local.scan(namespace, from, prefix, STEP_KEYS).await;
        let Some((keys, next)) = page else {
            // Some slots are temporarily unavailable: retry.
            tokio::task::yield_now().await;
            continue;
        };
        if !keys.is_empty() {
            let mut args = vec![&b"UNLINK"[..]];
            args.extend(keys.iter().map(Vec::as_slice));
            let reply = state.command(namespace, &args).await;
            let Ok(Some(reply)) = Decoder::new(LIMITS).decode(&reply) else { continue };
            let Item::Integer(deleted) = reply.head else { continue };
            operation.deleted.fetch_add(u64::try_from(deleted).unwrap_or(0), Relaxed);
        }
        operation.slots_done.store(next.map_or(SLOTS, |next| next.position.slot.number()), Relaxed);
        place = next;
    }
    place.is_none()
}

impl LocalDispatcher {
    /// Scans for keys with `prefix`, starting at `from`. Returns them with the position to resume
    /// at.
    pub async fn scan(
        self: &Arc<Self>,
        namespace: NamespaceId,
        from: ScanCursor,
        prefix: &[u8],
        count: u64,
    ) -> Option<(Vec<Vec<u8>>, Option<ScanCursor>)> {
        let (cursor, count) = (from.number().to_string(), count.to_string());
        let pattern = prefix_pattern(prefix);
        let args =
            [&b"SCAN"[..], cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", count.as_bytes()];
        let reply = self.command(namespace, &args).await;
        let reply = Decoder::new(LIMITS).decode(&reply).ok().flatten()?;
        let mut items = reply.items();
        let (Some(Item::Array(2)), Some(Item::Bulk(cursor))) = (items.next(), items.next()) else {
            return None;
        };
        let cursor: u64 = std::str::from_utf8(cursor).ok()?.parse().ok()?;
        let keys = items
            .filter_map(|item| if let Item::Bulk(key) = item { Some(key.to_vec()) } else { None });
        Some((keys.collect(), ScanCursor::of_number(cursor).filter(|it| *it != ScanCursor::START)))
    }
}

/// Returns a glob pattern that matches the keys starting with `prefix`.
fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for &byte in prefix {
        if b"*?[]\\^".contains(&byte) {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern.push(b'*');
    pattern
}
