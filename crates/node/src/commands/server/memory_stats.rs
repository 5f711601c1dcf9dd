//! `MEMORY STATS`: this node's memory under the names of Redis. Replicas count like primaries.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::libraries::stored_len;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;

use crate::commands::Call;
use crate::connection::ConnectionState;

pub(crate) fn reply(call: &mut Call<'_, '_>) {
    let (node, mut item_bytes, mut key_count, mut client_bytes) = (call.node, 0, 0, 0);
    call.access.read_each(|shard| {
        let store = shard.store();
        item_bytes += store.stats().item_bytes;
        key_count += (0..DATABASES).map(|id| store.entry_count(NamespaceId(id))).sum::<u64>();
    });
    node.clients
        .each(|record| client_bytes += record.memory_len(size_of::<ConnectionState>()) as u64);
    let (used, resident) = (node.budget.used(), node.process.rss_bytes.load(Relaxed));
    let peak = node.process.rss_peak_bytes.load(Relaxed).max(used);
    let counts = [
        ("peak.allocated", peak),
        ("total.allocated", used),
        ("startup.allocated", 0),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", client_bytes),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("lua.caches", node.scripts.cache.usage().1 as u64),
        ("functions.caches", stored_len(&node.functions.table().libraries) as u64),
        ("overhead.total", used.saturating_sub(item_bytes)),
        ("keys.count", key_count),
        ("keys.bytes-per-key", used.checked_div(key_count).unwrap_or(0)),
        ("dataset.bytes", item_bytes),
        ("fragmentation.bytes", resident.saturating_sub(used)),
    ];
    let ratios = [
        ("dataset.percentage", 100 * item_bytes, used),
        ("peak.percentage", 100 * used, peak),
        ("fragmentation", resident, used),
    ];
    let mut reply = call.reply();
    reply.map(counts.len() + ratios.len());
    for (name, count) in counts {
        reply.bulk(name.as_bytes());
        reply.unsigned(count);
    }
    for (name, part, whole) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(part as f64 / whole.max(1) as f64);
    }
}
