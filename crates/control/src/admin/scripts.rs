//! Gives a node that has joined the scripts that clients have loaded into the others.
//!
//! A node also fetches a script when it is called. That alone would lose one that nobody calls
//! while every node restarts in turn.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringhold_script::Digest;
use ringhold_types::id::NamespaceId;

use super::Admin;

/// The peers are asked this often until one of them reports. Those of the last release never do.
const ATTEMPT_COUNT: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of scripts that one command asks for.
const BATCH_COUNT: usize = 256;

/// Waits until this node has a peer, and then copies the loaded scripts.
pub(crate) async fn fetch_loaded_scripts(admin: Arc<Admin>) {
    admin.shared.status.await_map(|map| map.members().nth(1).is_some()).await;
    for _ in 0..ATTEMPT_COUNT {
        let (mut reports, _) = admin.collect::<Vec<String>>("scripts", 0).await;
        reports.remove(&admin.shared.node.name);
        if !reports.is_empty() && fetch(&admin, reports.into_values().flatten().collect()).await {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether all scripts have arrived.
async fn fetch(admin: &Admin, digests: BTreeSet<String>) -> bool {
    let cache = &admin.shared.node.scripts.cache;
    let is_missing =
        |digest: &&[u8]| Digest::parse(digest).is_some_and(|digest| !cache.has(digest));
    let digests = Vec::from_iter(digests.iter().map(String::as_bytes));
    let mut is_complete = true;
    for batch in digests.chunks(BATCH_COUNT) {
        let mut missing = batch.to_vec();
        // A reply has a limited size, so a batch may take several.
        loop {
            let count = missing.len();
            let args = [&[&b"SCRIPT"[..], b"EXISTS"], &missing[..]].concat();
            admin.command(NamespaceId::DEFAULT, &args).await;
            missing.retain(is_missing);
            if missing.is_empty() || missing.len() == count {
                break;
            }
        }
        is_complete &= missing.is_empty();
    }
    is_complete
}
