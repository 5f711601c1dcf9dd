//! Turns the strings that a merge has dropped into misses in the cluster that remains.
//!
//! That cluster may have an older value under the same key. Only entries that it may evict are
//! deleted. Collections stay, because one push to the wrong cluster must not cost a whole queue.
//! So do strings that are written after the merge.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Encode;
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

/// Deletes the strings of the stopped instance `old` through the instance that has replaced it.
///
/// # Errors
///
/// Fails if the cluster does not serve the keys, or once `is_canceled`.
pub(super) fn invalidate(
    old: &Shared,
    new: &Arc<LocalDispatcher>,
    is_canceled: &dyn Fn() -> bool,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    // A version is the time of its write, in microseconds.
    let merged_at = Version(new.shared.node.clock.at(boot_time()).unix_micros);
    for source in old.node.namespaces.all() {
        let target = new.shared.node.namespaces.get(&source.name);
        let Some(target) = target.filter(|it| it.eviction() == Eviction::All) else { continue };
        for idx in 0..old.shards.count() {
            for keys in string_keys(old, idx, source.id).chunks(BATCH_KEYS) {
                let mut attempts = (0..ATTEMPTS_MAX).take_while(|_| !is_canceled());
                if !attempts.any(|_| runtime.block_on(delete(new, target.id, keys, merged_at))) {
                    return Err(io::Error::other("the cluster did not confirm their deletion"));
                }
            }
        }
    }
    Ok(())
}

/// Returns the keys of the strings in one shard, including expired ones that are still stored.
fn string_keys(old: &Shared, idx: usize, namespace: NamespaceId) -> Vec<Vec<u8>> {
    let (shard, mut keys) = (old.shards.read(idx), Vec::new());
    for slot in shard.slots() {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = shard.store().scan(namespace, slot, from, usize::MAX, UnixTime(0), |entry| {
                keys.extend(entry.collection(UnixTime(0)).is_none().then(|| entry.key().to_vec()));
            });
        }
    }
    keys
}

/// Deletes those of `keys` that are strings from `before`, and returns whether that succeeded. A
/// failure takes [`ATTEMPT_TIME`].
async fn delete(
    node: &Arc<LocalDispatcher>,
    namespace: NamespaceId,
    keys: &[Vec<u8>],
    before: Version,
) -> bool {
    let expected = [b"<", &before.to_bytes()[..]].concat();
    let requests = Vec::from_iter(keys.iter().map(|key| {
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
