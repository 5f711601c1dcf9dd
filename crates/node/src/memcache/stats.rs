//! `stats`: this node's counters under memcached's names. Reads, stores and traffic cover all
//! protocols, and the outcomes of the other requests only memcached's.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_shard::Removed;
use ringhold_wire::memcache::encode::{Exchange, Status};
use ringhold_wire::memcache::{Arithmetic, Get, Invalid, Operation, SLAB_CLASS, Store};

use crate::commands::Call;
use crate::commands::keys::keyspace::entries as entry_count;
use crate::input::memcache::value_len_max;
use crate::stats::{Counter, Counts};

type Stats = Vec<(&'static str, String)>;

/// Figures of features that Ringhold lacks. Exporters expect them.
const ZEROS: [&str; 14] = [
    "listen_disabled_num",
    "time_in_listen_disabled_us",
    "conn_yields",
    "reserved_fds",
    "get_flushed",
    "get_expired",
    "hash_is_expanding",
    "slabs_moved",
    "malloc_fails",
    "expired_unfetched",
    "evicted_unfetched",
    "evicted_active",
    "crawler_reclaimed",
    "direct_reclaims",
];

/// Counts the outcome of a request that has replied with `status`, or else with a value.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other requests have no outcome")]
pub(super) fn count_outcome(operation: &Operation, status: Option<Status>, counts: &mut Counts) {
    use Counter as C;
    let is_done = matches!(status, None | Some(Status::Done(_)));
    counts.add(C::StoresRefused, (!is_done && matches!(operation, Operation::Store(_))).into());
    let [hit, miss] = match operation {
        Operation::Store(Store { cas: Some(_), .. }) if status == Some(Status::Changed) => {
            [C::CasConflicts; 2]
        }
        Operation::Store(Store { cas: Some(_), .. }) => [C::CasHits, C::CasMisses],
        Operation::Delete(_) => [C::DeleteHits, C::DeleteMisses],
        Operation::Arithmetic(Arithmetic { is_decrement: true, .. }) => {
            [C::DecrementHits, C::DecrementMisses]
        }
        Operation::Arithmetic(_) => [C::IncrementHits, C::IncrementMisses],
        Operation::Touch(_) | Operation::Get(Get { touch: Some(_), .. }) => {
            [C::TouchHits, C::TouchMisses]
        }
        _ => return,
    };
    counts.add(if is_done { hit } else { miss }, 1);
}

/// `stats [group]`
pub(super) fn report(exchange: Exchange<'_>, call: &mut Call<'_, '_>) {
    // Include the earlier requests of this batch.
    call.node.stats.take(0, call.counts);
    let stats = match exchange.key() {
        b"" => {
            let zeros = ZEROS.map(|name| (name, "0".to_owned())).into();
            [process(call), traffic(call), entries(call), zeros].concat()
        }
        b"settings" => settings(call),
        b"slabs" => return slabs(exchange, call),
        b"sizes" => Stats::new(),
        _ => {
            exchange.request.envelope().refuse(Invalid::Unknown, &mut call.out.bytes);
            return;
        }
    };
    exchange.stats(&stats, &mut call.out.bytes);
}

/// `stats items`, for a cluster with `count` keys. Scripts pass that number to `stats cachedump`.
pub(crate) fn items(exchange: Exchange<'_>, count: u64, out: &mut Vec<u8>) {
    let stats =
        [("number", count), ("age", 0), ("evicted", 0), ("evicted_time", 0), ("outofmemory", 0)];
    let stats = stats.map(|(name, it)| (format!("items:{SLAB_CLASS}:{name}"), it.to_string()));
    write(exchange, &stats, out);
}

/// `stats slabs`: this node as one slab class, with a chunk of the mean size for each entry.
fn slabs(exchange: Exchange<'_>, call: &mut Call<'_, '_>) {
    let (count, used) = (entry_count(call.access, call.state.namespace), call.node.budget.used());
    let mut stats = traffic(call);
    stats.retain(|(name, _)| name.ends_with("_hits") || ["cmd_set", "cas_badval"].contains(name));
    let chunks = [
        ("chunk_size", used.checked_div(count).unwrap_or(0)),
        ("chunks_per_page", count),
        ("total_pages", 1),
        ("total_chunks", count),
        ("used_chunks", count),
        ("free_chunks", 0),
        ("free_chunks_end", 0),
    ];
    stats.extend(chunks.map(|(name, it)| (name, it.to_string())));
    let mut stats =
        Vec::from_iter(stats.into_iter().map(|(name, it)| (format!("{SLAB_CLASS}:{name}"), it)));
    stats.push(("active_slabs".to_owned(), "1".to_owned()));
    stats.push(("total_malloced".to_owned(), used.to_string()));
    write(exchange, &stats, &mut call.out.bytes);
}

fn write(exchange: Exchange<'_>, stats: &[(String, String)], out: &mut Vec<u8>) {
    exchange.stats(&Vec::from_iter(stats.iter().map(|(name, value)| (name.as_str(), value))), out);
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
        ("connection_structures", node.connections().to_string()),
        ("accepting_conns", "1".to_owned()),
    ]
}

fn traffic(&Call { node, .. }: &Call<'_, '_>) -> Stats {
    let total = |counter| node.stats.total(counter);
    let commands: Vec<_> = node.stats.calls().collect();
    let calls = |names: [&str; 2]| -> u64 {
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
        ("total_items", calls(["set", "append"]).saturating_sub(total(Counter::StoresRefused))),
        ("delete_hits", total(Counter::DeleteHits)),
        ("delete_misses", total(Counter::DeleteMisses)),
        ("incr_hits", total(Counter::IncrementHits)),
        ("incr_misses", total(Counter::IncrementMisses)),
        ("decr_hits", total(Counter::DecrementHits)),
        ("decr_misses", total(Counter::DecrementMisses)),
        ("cas_hits", total(Counter::CasHits)),
        ("cas_misses", total(Counter::CasMisses)),
        ("cas_badval", total(Counter::CasConflicts)),
        ("touch_hits", total(Counter::TouchHits)),
        ("touch_misses", total(Counter::TouchMisses)),
        ("bytes_read", total(Counter::BytesIn)),
        ("bytes_written", total(Counter::BytesOut)),
    ];
    counts.map(|(name, count)| (name, count.to_string())).into()
}

fn entries(call: &Call<'_, '_>) -> Stats {
    let (mut count, mut removed) = (0, Removed::default());
    call.access.read_each(|shard| {
        count += shard.entries(call.state.namespace);
        removed.add(shard.removed());
    });
    let Removed { expired, evicted, .. } = call.node.stats.removed_since_reset(removed);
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
    let value_len_max = value_len_max(call.state, node.geometry.value_len_max);
    vec![
        ("maxbytes", node.budget.limit().to_string()),
        ("maxconns", node.tunables.connections_max.load(Relaxed).to_string()),
        ("num_threads", node.workers.to_string()),
        ("item_size_max", value_len_max.to_string()),
        ("idle_timeout", (node.tunables.idle_timeout_ms.load(Relaxed) / 1000).to_string()),
    ]
}
