//! Sums the storage figures of a node's shards.

use ringhold_shard::Removed;
use ringhold_shard::access::Access;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use serde::{Deserialize, Serialize};

use ringhold_client::bodies::NamespaceUsage;
use ringhold_server::shared::Shared;

/// Returns the usage of each namespace, with all replicas. Leaves out unused numbered databases.
pub(crate) fn namespaces(shared: &Shared) -> Vec<(NamespaceId, NamespaceUsage)> {
    let all = shared.node.namespaces.all().into_iter().map(|namespace| {
        let (name, quota_bytes) = (namespace.name, namespace.policy.quota);
        (namespace.id, NamespaceUsage { name, quota_bytes, entries: 0, used_bytes: 0 })
    });
    let mut all: Vec<_> = all.collect();
    Access::each(&shared.shards).read_each(|shard| {
        for (id, usage) in &mut all {
            let (entries, bytes) = shard.store().namespace_usage(*id);
            usage.entries += entries;
            usage.used_bytes += bytes;
        }
    });
    all.retain(|(id, it)| {
        !(1..DATABASES).contains(&id.0) || it.entries > 0 || it.quota_bytes.is_some()
    });
    all
}

/// Returns the entries that the node has expired and evicted since it started.
pub(crate) fn removed(shared: &Shared) -> Removed {
    let mut removed = Removed::default();
    Access::each(&shared.shards).read_each(|shard| removed.add(shard.removed()));
    removed
}

/// The figures of one node that a backup and a restore need.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) run_id: String,
    pub(crate) evicted: u64,
    pub(crate) memory_limit_bytes: u64,
}

impl Summary {
    pub(super) fn of(shared: &Shared) -> Self {
        Self {
            run_id: shared.node.run_id.clone(),
            evicted: removed(shared).evicted,
            memory_limit_bytes: shared.node.budget.limit(),
        }
    }
}
