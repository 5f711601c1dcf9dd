//! Turns the keys that a dropped cluster has written into misses in the cluster that remains,
//! which may have older values for them.
//!
//! | In the dropped cluster, the key is | The remaining one deletes |
//! |---|---|
//! | A string | A string |
//! | A hash | A hash, if it may be evicted |
//! | Deleted | Any entry |
//! | Expired or evicted | As for a string and a hash |
//!
//! Other collections stay, because one push to the wrong cluster must not cost a whole queue. So
//! does an entry that is newer than the merge or, if it may not be evicted, than the dropped write.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Encode;
use ringhold_node::commands::keys::internal::{ENTRY_BEFORE, HASH_BEFORE, STRING_BEFORE};
use ringhold_shard::deletions::Reason;
use ringhold_store::collection::Kind;
use ringhold_store::entry::Eviction;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::command::command;

use crate::clock::boot_time;
use crate::http::LocalDispatcher;
use crate::shared::Shared;

/// Number of keys that are deleted together.
const BATCH_KEYS: usize = 256;
/// Time after which a command is repeated, and how often. Together they cover any failover.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 30;

/// A write in the dropped cluster.
struct Dropped {
    key: Box<[u8]>,
    /// The entries that it supersedes, such as [`STRING_BEFORE`].
    class: u8,
    version: Version,
}

/// Deletes the keys of the stopped instance `old` through the instance that has replaced it.
///
/// # Errors
///
/// Fails if the cluster does not serve the keys, if some are unknown, or once `is_canceled`.
pub(super) fn invalidate(
    old: &Shared,
    new: &Arc<LocalDispatcher>,
    is_canceled: &dyn Fn() -> bool,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    // A version is the time of its write, in microseconds.
    let merged_at = Version(new.shared.node.clock.at(boot_time()).unix_micros);
    for source in old.node.namespaces.all() {
        let Some(target) = new.shared.node.namespaces.get(&source.name) else { continue };
        for idx in 0..old.shards.count() {
            let mut writes = dropped_writes(old, idx, source.id);
            match target.eviction() == Eviction::All {
                true => writes.iter_mut().for_each(|it| it.version = merged_at),
                false => writes.retain(|it| it.class != HASH_BEFORE),
            }
            for batch in writes.chunks(BATCH_KEYS) {
                let mut attempts = (0..ATTEMPTS_MAX).take_while(|_| !is_canceled());
                if !attempts.any(|_| runtime.block_on(delete(new, target.id, batch))) {
                    return Err(io::Error::other("the cluster did not confirm their deletion"));
                }
            }
        }
    }
    if old.shards.read_each().any(|it| it.deletions().has_overflowed()) {
        return Err(io::Error::other("more keys were deleted here than the node has recorded"));
    }
    Ok(())
}

/// Returns the writes to one shard, including those of expired entries that are still stored.
fn dropped_writes(old: &Shared, idx: usize, namespace: NamespaceId) -> Vec<Dropped> {
    let shard = old.shards.read(idx);
    let mut writes = Vec::new();
    for ((_, key, reason), &version) in
        shard.deletions().keys.iter().filter(|it| it.0.0 == namespace)
    {
        let classes: &[u8] = match reason {
            Reason::Requested => &[ENTRY_BEFORE],
            Reason::Reclaimed => &[STRING_BEFORE, HASH_BEFORE],
        };
        writes.extend(classes.iter().map(|&class| Dropped { key: key.clone(), class, version }));
    }
    for slot in shard.slots() {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = shard.store().scan(namespace, slot, from, usize::MAX, UnixTime(0), |entry| {
                let class = match Kind::of(entry.kind()) {
                    None => STRING_BEFORE,
                    Some(Kind::Hash) => HASH_BEFORE,
                    Some(_) => return,
                };
                writes.push(Dropped { key: entry.key().into(), class, version: entry.version() });
            });
        }
    }
    writes
}

/// Deletes what `writes` supersede, and returns whether that succeeded. A failure takes
/// [`ATTEMPT_TIME`].
async fn delete(node: &Arc<LocalDispatcher>, namespace: NamespaceId, writes: &[Dropped]) -> bool {
    let requests = Vec::from_iter(writes.iter().map(|Dropped { key, class, version }| {
        let expected = [&[*class], &version.to_bytes()[..]].concat();
        let mut bytes = Vec::new();
        command(&mut bytes, &[&b"CLUSTER"[..], b"KEY-DELETE", key, &expected]);
        node.serve(node.own_session(namespace), [&bytes, &[]])
    }));
    let success = async {
        for request in requests {
            if !request.response().await.bytes.starts_with(b":") {
                std::future::pending::<()>().await;
            }
        }
    };
    tokio::time::timeout(ATTEMPT_TIME, success).await.is_ok()
}
