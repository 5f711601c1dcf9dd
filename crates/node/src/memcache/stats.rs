//! `stats`: this node's counters under memcached's names. They cover all protocols.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::error::Failure;
use ringhold_shard::Removed;
use ringhold_wire::memcache::encode::Exchange;

use crate::commands::{Call, CommandResult};
use crate::stats::Counter;

type Stats = Vec<(&'static str, String)>;

/// `stats [group]`
pub(super) fn report(exchange: Exchange<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    // Include the earlier requests of this batch.
    call.node.stats.take(0, call.counts);
    let stats = match exchange.key() {
        b"" => [process(call), traffic(call), entries(call)].concat(),
        b"settings" => settings(call),
        // Exporters ask for these lists of slab classes, of which there are none.
        b"items" | b"slabs" | b"sizes" => Stats::new(),
        _ => {
            return Err(Failure::text(
                "ERR unsupported group of statistics: use `stats`, `stats settings` or /metrics",
            ));
        }
    };
    exchange.stats(&stats, &mut call.out.bytes);
    Ok(())
}

fn process(&Call { node, now, .. }: &Call<'_, '_>) -> Stats {
    let seconds = |micros: &AtomicU64| {
        let micros = micros.load(Relaxed);
        format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    };
    vec![
        ("pid", node.process.id.load(Relaxed).to_string()),
        ("uptime", node.uptime(now).as_secs().to_string()),
        ("time", (node.clock.wall(now).unix_micros / 1_000_000).to_string()),
        ("version", super::VERSION.to_owned()),
        ("pointer_size", usize::BITS.to_string()),
        ("rusage_user", seconds(&node.process.cpu_user_us)),
        ("rusage_system", seconds(&node.process.cpu_system_us)),
        ("threads", node.workers.to_string()),
        ("max_connections", node.tunables.connections_max.load(Relaxed).to_string()),
        ("curr_connections", node.connections().to_string()),
    ]
}

fn traffic(&Call { node, .. }: &Call<'_, '_>) -> Stats {
    let total = |counter| node.stats.total(counter);
    let commands: Vec<_> = node.stats.calls().collect();
    let calls = |names: [&str; 2]| {
        commands.iter().filter(|it| names.contains(&it.name)).map(|it| it.calls).sum()
    };
    let counts = [
        ("total_connections", total(Counter::Connections)),
        ("rejected_connections", total(Counter::ConnectionsRejected)),
        ("cmd_get", total(Counter::Hits) + total(Counter::Misses)),
        ("cmd_set", calls(["set", "append"])),
        ("cmd_flush", calls(["flushdb", "flushall"])),
        ("cmd_touch", calls(["expire", "getex"])),
        ("get_hits", total(Counter::Hits)),
        ("get_misses", total(Counter::Misses)),
        ("bytes_read", total(Counter::BytesIn)),
        ("bytes_written", total(Counter::BytesOut)),
    ];
    counts.map(|(name, count)| (name, count.to_string())).into()
}

fn entries(call: &Call<'_, '_>) -> Stats {
    let (mut count, mut removed) = (0, Removed::default());
    call.access.read_each(|shard| {
        count += shard.entries(call.session.namespace);
        removed.expired += shard.removed().expired;
        removed.evicted += shard.removed().evicted;
    });
    let Removed { expired, evicted } = call.node.stats.removed_since_reset(removed);
    vec![
        ("limit_maxbytes", call.node.budget.limit().to_string()),
        ("bytes", call.node.budget.used().to_string()),
        ("curr_items", count.to_string()),
        ("evictions", evicted.to_string()),
        ("reclaimed", expired.to_string()),
    ]
}

fn settings(call: &Call<'_, '_>) -> Stats {
    let node = call.node;
    let value_len_max = super::value_len_max(call.session, node.geometry.value_len_max);
    vec![
        ("maxbytes", node.budget.limit().to_string()),
        ("maxconns", node.tunables.connections_max.load(Relaxed).to_string()),
        ("num_threads", node.workers.to_string()),
        ("item_size_max", value_len_max.to_string()),
        ("idle_timeout", (node.tunables.idle_timeout_ms.load(Relaxed) / 1000).to_string()),
    ]
}
