//! `INFO`: the sections and fields that exporters, health checks and frameworks read, in the format
//! of Redis 7.2.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::backups::JobKind;
use ringhold_cluster::map::health::{NodeCounts, SlotCounts};
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::write_logs::LogStatus;
use ringhold_request::args::Args;
use ringhold_request::limits::REDIS_VERSION;
use ringhold_shard::Removed;
use ringhold_shard::client_registry::ServerRole;
use ringhold_shard::write_log::Scope;
use ringhold_store::ttl_stats::TtlStats;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use crate::auth::{Permission, Target};
use crate::call_id::CallId;
use crate::commands::{Call, CommandResult};
use crate::connection::ConnectionState;
use crate::connection::key_counts::KeyCounts;
use crate::encoding::head;
use crate::state::NodeState;
use crate::stats::{CallStats, Counter};
use crate::telemetry::micros;

/// A function that writes one section.
type Section = fn(&Call<'_, '_>, &mut Lines);

/// A field that covers the whole cluster, with the function that counts this node's part.
type Total = (&'static str, fn(&Call<'_, '_>) -> u64);

const EXPIRED_FIELDS: Total =
    ("expired_fields", |call| call.node.stats.removed_since_reset(removed(call)).expired_fields);
const UNSAVED: Total = ("rdb_changes_since_last_save", |call| {
    let mut count = 0;
    call.access.read_each(|shard| count += shard.unsaved_count());
    count
});

/// The `field:value` lines of a section.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, field: &str, value: impl std::fmt::Display) {
        let written = write!(self.0, "{field}:{value}\r\n");
        assert!(written.is_ok(), "writing to a String cannot fail");
    }
}

/// `INFO [section …]`
pub(crate) fn info(call: &mut Call<'_, '_>) -> CommandResult {
    // Name, heading, whether the section is included by default, and its writer.
    let sections: [(&str, &str, bool, Section); 13] = [
        ("server", "Server", true, server),
        ("clients", "Clients", true, clients),
        ("memory", "Memory", true, memory),
        ("persistence", "Persistence", true, persistence),
        ("stats", "Stats", true, stats),
        ("replication", "Replication", true, replication),
        ("cpu", "CPU", true, cpu),
        ("modules", "Modules", true, |_, _| {}),
        ("commandstats", "Commandstats", false, commandstats),
        ("errorstats", "Errorstats", true, errorstats),
        ("latencystats", "Latencystats", false, latencystats),
        ("cluster", "Cluster", true, cluster),
        ("keyspace", "Keyspace", true, keyspace),
    ];
    let mut text = String::new();
    let of_sentinel = [sections[0], ("sentinel", "Sentinel", true, sentinel)];
    let mut sections = &sections[..];
    if call.state.is_sentinel {
        sections = &of_sentinel;
    } else if call.args.is(2, "own-totals") {
        let mut lines = Lines::default();
        [EXPIRED_FIELDS, UNSAVED].iter().for_each(|(name, count)| lines.add(name, count(call)));
        text = lines.0;
    } else if call.args.is(1, "reset-totals") && call.state.is_peer() {
        call.node.stats.reset_expired_fields(removed(call));
    } else if call.args.len() == 2 && call.args.is(1, "evictions") {
        text = evictions(call);
    } else if call.args.len() == 2 && (call.args.is(1, "writers") || call.args.is(1, "own-writers"))
    {
        text = writers(call);
    } else if call.args.len() == 2 && call.args.is(1, "imports") {
        let mut lines = Lines("# Imports\r\n".to_owned());
        super::import::describe(call).iter().for_each(|(name, value)| lines.add(name, value));
        text = lines.0;
    }
    for &(name, heading, is_default, section) in sections {
        if is_requested(call.args, name, is_default) {
            let mut lines = Lines::default();
            section(call, &mut lines);
            text.extend([
                if text.is_empty() { "" } else { "\r\n" },
                "# ",
                heading,
                "\r\n",
                &lines.0,
            ]);
        }
    }
    call.reply().verbatim(text.as_bytes());
    Ok(())
}

/// Lists the evicted keys of each node by its run id. `ringhold import` compares two such lists.
fn evictions(call: &Call<'_, '_>) -> String {
    let (mut own, mut lines) = (Lines::default(), Lines("# Evictions\r\n".to_owned()));
    server(call, &mut own);
    stats(call, &mut own);
    for text in texts_of_others(call).chain([own.0.as_str()]) {
        let field = |name| text.lines().find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        lines.add(&format!("evicted_keys_{}", field("run_id:")), field("evicted_keys:"));
    }
    lines.0
}

/// Lists the write requests that each node has received from clients other than imports. Counting
/// has a cost, so it lasts only for ten minutes after each call.
fn writers(call: &Call<'_, '_>) -> String {
    let (mut own, mut lines) = (Lines::default(), Lines("# Writers\r\n".to_owned()));
    let process = &call.node.process;
    process.counts_writes_until.store(call.now.unix_micros / 1_000_000 + 600, Relaxed);
    server(call, &mut own);
    let id = own.0.lines().find_map(|it| it.strip_prefix("run_id:")).unwrap_or_default();
    lines.add(&format!("client_writes_{id}"), process.client_writes.load(Relaxed));
    for text in texts_of_others(call) {
        lines.0.push_str(text.strip_prefix("# Writers\r\n").unwrap_or_default());
    }
    lines.0
}

/// Returns the replies of the other nodes to a broadcast `INFO`.
fn texts_of_others<'a>(call: &'a Call<'_, '_>) -> impl Iterator<Item = &'a str> {
    call.state.broadcast.iter().flat_map(|it| it.replies()).filter_map(|reply| {
        let Item::Bulk(text) = head(reply)? else { return None };
        str::from_utf8(text).ok()
    })
}

/// Returns whether the arguments of `INFO` select the section `name`.
fn is_requested(args: Args<'_>, name: &str, is_default: bool) -> bool {
    args.len() == 1 && is_default
        || (1..args.len()).any(|idx| {
            [name, "all", "everything"].iter().any(|known| args.is(idx, known))
                || is_default && args.is(idx, "default")
        })
}

/// Returns whether the arguments of `INFO` select figures of the whole cluster.
pub(crate) fn needs_totals(args: Args<'_>, node: &NodeState) -> bool {
    // A client that waits for a load must not wait for the slots.
    is_requested(args, "keyspace", true)
        || !node.loading.is_active()
            && ["stats", "persistence"].iter().any(|it| is_requested(args, it, true))
}

/// Returns the sum over the nodes that have replied, or this node's part if none was asked.
fn total(call: &Call<'_, '_>, (name, own): Total) -> u64 {
    let part = |text: &str| {
        text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok())
    };
    texts_of_others(call).filter_map(part).reduce(u64::saturating_add).unwrap_or_else(|| own(call))
}

fn sentinel(call: &Call<'_, '_>, lines: &mut Lines) {
    let services = super::sentinel::summaries(call.node);
    lines.add("sentinel_masters", services.len());
    lines.add("sentinel_tilt", 0);
    services.iter().enumerate().for_each(|(idx, it)| lines.add(&format!("master{idx}"), it));
}

fn server(call: &Call<'_, '_>, lines: &mut Lines) {
    let node = call.node;
    let uptime = node.uptime(call.now).as_secs();
    lines.add("redis_version", REDIS_VERSION);
    lines.add("redis_mode", call.state.mode());
    lines.add("ringhold_version", env!("CARGO_PKG_VERSION"));
    lines.add("ringhold_node", &node.name);
    lines.add("os", std::env::consts::OS);
    lines.add("arch_bits", usize::BITS);
    lines.add("process_id", node.process.id.load(Relaxed));
    lines.add("run_id", &node.run_id);
    lines.add("tcp_port", node.resp_port);
    if let Some(zone) = super::cluster::availability_zone(node) {
        lines.add("availability_zone", zone);
    }
    // Clients that are given a RESP address find the HTTP API through this field.
    if let Some(view) = node.latest_view.get()
        && let Some(record) = view.map.node(view.me.node)
        && let Some(address) = record.announced.http.0.first()
    {
        lines.add("ringhold_http_address", address);
        lines.add("ringhold_http_port", address.rsplit_once(':').map_or("", |(_, port)| port));
    }
    lines.add("server_time_usec", call.node.clock.wall(call.now).unix_micros);
    lines.add("uptime_in_seconds", uptime);
    lines.add("uptime_in_days", uptime / 86_400);
    lines.add("hz", 10);
    lines.add("configured_hz", 10);
    lines.add("ringhold_io_uring_threads", node.process.io_uring_threads.load(Relaxed));
    lines.add("io_threads_active", u8::from(node.workers > 1));
}

fn clients(call: &Call<'_, '_>, lines: &mut Lines) {
    let mut watched = 0;
    call.access.read_each(|shard| watched += shard.watched());
    lines.add("connected_clients", call.node.clients.count());
    lines.add("ringhold_connections", call.node.connections());
    lines.add("cluster_connections", 0);
    lines.add("maxclients", call.node.tunables.connections_max.load(Relaxed));
    let (mut blocked, mut timed, mut subscribed, mut watching) = (0, 0, 0, 0);
    call.publish_record();
    call.node.clients.each(|record| {
        blocked += u32::from(record.is_waiting());
        timed += u32::from(record.is_wait_timed());
        subscribed += u32::from(record.is_subscribed());
        watching += u32::from(record.is_watching());
    });
    let (input_max, output_max) = call.node.clients.buffers_max();
    lines.add("client_recent_max_input_buffer", input_max);
    lines.add("client_recent_max_output_buffer", output_max);
    lines.add("blocked_clients", blocked);
    lines.add("tracking_clients", call.node.broker.census().tracking_clients);
    lines.add("pubsub_clients", subscribed);
    lines.add("watching_clients", watching);
    lines.add("clients_in_timeout_table", timed);
    lines.add("total_watched_keys", watched);
}

/// Formats a byte count for the `_human` fields, such as `1.50M`.
#[expect(clippy::cast_precision_loss, reason = "only two decimal places are shown")]
fn human(bytes: u64) -> String {
    let units = ["B", "K", "M", "G", "T"];
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{size:.2}{}", units[unit]) }
}

/// Formats a byte count as KiB with two decimal places.
fn kibibytes(bytes: u64) -> String {
    format!("{}.{:02}", bytes / 1024, bytes % 1024 * 100 / 1024)
}

fn memory(call: &Call<'_, '_>, lines: &mut Lines) {
    let (node, process) = (call.node, &call.node.process);
    let (used, limit) = (node.budget.used(), node.budget.limit());
    for (field, bytes) in [
        ("used_memory", used),
        ("used_memory_rss", process.rss_bytes.load(Relaxed)),
        ("used_memory_peak", process.rss_peak_bytes.load(Relaxed)),
        ("total_system_memory", process.machine_bytes.load(Relaxed)),
        ("maxmemory", limit),
    ] {
        lines.add(field, bytes);
        lines.add(&format!("{field}_human"), human(bytes));
    }
    let mut item_bytes = 0;
    call.access.read_each(|shard| item_bytes += shard.store().item_bytes());
    lines.add("used_memory_dataset", item_bytes);
    lines.add("used_memory_overhead", used.saturating_sub(item_bytes));
    lines.add("maxmemory_policy", super::config::selected_policy(call));
    let rss = process.rss_bytes.load(Relaxed);
    #[expect(clippy::cast_precision_loss, reason = "only two decimal places are shown")]
    let ratio = rss as f64 / used.max(1) as f64;
    lines.add("mem_fragmentation_ratio", format!("{ratio:.2}"));
    lines.add("mem_fragmentation_bytes", i128::from(rss) - i128::from(used));
    lines.add("mem_allocator", "ringhold");
    let mut client_bytes = 0;
    node.clients.each(|record| client_bytes += record.memory_len(size_of::<ConnectionState>()));
    lines.add("mem_clients_normal", client_bytes);
    let (script_count, scripts_len) = node.scripts.cache.usage();
    lines.add("used_memory_scripts", scripts_len);
    lines.add("number_of_cached_scripts", script_count);
    let libraries = &node.functions.table().libraries;
    lines
        .add("number_of_functions", libraries.values().map(|it| it.functions.len()).sum::<usize>());
    lines.add("number_of_libraries", libraries.len());
    lines.add("used_memory_functions", ringhold_cluster::map::libraries::stored_len(libraries));
    // These fields describe Redis features that Ringhold does not have.
    for field in [
        "used_memory_startup",
        "used_memory_lua",
        "mem_not_counted_for_evict",
        "mem_clients_slaves",
        "mem_replication_backlog",
        "mem_total_replication_buffers",
        "mem_cluster_links",
        "mem_aof_buffer",
        "active_defrag_running",
        "lazyfree_pending_objects",
        "lazyfreed_objects",
    ] {
        lines.add(field, 0);
    }
}

fn persistence(call: &Call<'_, '_>, lines: &mut Lines) {
    let view = call.node.latest_view.get().unwrap_or_else(View::of_non_member);
    let backups = view.map.backups();
    let is_saving =
        backups.is_requested || view.map.running_job().is_some_and(|it| it.kind == JobKind::Backup);
    lines.add("loading", u8::from(call.node.loading.is_active()));
    lines.add("rdb_bgsave_in_progress", u8::from(is_saving));
    lines.add("rdb_last_save_time", super::save::last_save_time(call.node));
    lines.add("rdb_last_bgsave_status", if backups.has_failed() { "err" } else { "ok" });
    lines.add(UNSAVED.0, total(call, UNSAVED));
    lines.add("rdb_saves", backups.saved_count);
    let log = call.node.write_log.summary();
    lines.add("aof_enabled", u8::from(log.scope == Scope::All));
    lines.add("aof_rewrite_in_progress", u8::from(log.is_compacting));
    lines.add("aof_last_write_status", if log.error.is_some() { "err" } else { "ok" });
    lines.add("write_log", log.scope.name());
    lines.add("write_log_bytes", log.files_len);
    let status = match view.map.write_log(view.me).map(|record| record.status) {
        None => "none",
        Some(LogStatus::Starting) => "starting",
        // A lone node does not report a stall to the map.
        Some(LogStatus::Current) if !log.is_stalled => "current",
        Some(LogStatus::Current | LogStatus::Busy | LogStatus::Stalled) => "stalled",
        Some(LogStatus::Behind) => "behind",
    };
    lines.add("write_log_status", status);
    for (field, value) in [
        ("async_loading", "0"),
        ("rdb_last_bgsave_time_sec", "-1"),
        ("rdb_current_bgsave_time_sec", "-1"),
        ("rdb_last_cow_size", "0"),
        ("aof_rewrite_scheduled", "0"),
        ("aof_last_rewrite_time_sec", "-1"),
        ("aof_current_rewrite_time_sec", "-1"),
        ("aof_last_cow_size", "0"),
        ("module_fork_in_progress", "0"),
        ("module_fork_last_cow_size", "0"),
        ("aof_last_bgrewrite_status", "ok"),
    ] {
        lines.add(field, value);
    }
}

fn stats(call: &Call<'_, '_>, lines: &mut Lines) {
    let stats = &call.node.stats;
    let removed = stats.removed_since_reset(removed(call));
    lines.add("total_connections_received", stats.total(Counter::Connections));
    lines.add("total_commands_processed", stats.total(Counter::Commands));
    lines.add("ringhold_http_requests", stats.total(Counter::Requests));
    lines.add("instantaneous_ops_per_sec", stats.commands_per_second());
    lines.add("total_net_input_bytes", stats.total(Counter::BytesIn));
    lines.add("total_net_output_bytes", stats.total(Counter::BytesOut));
    lines.add("instantaneous_input_kbps", kibibytes(stats.bytes_in_per_second()));
    lines.add("instantaneous_output_kbps", kibibytes(stats.bytes_out_per_second()));
    lines.add("rejected_connections", stats.total(Counter::ConnectionsRejected));
    lines.add("expired_keys", removed.expired);
    // The names of Redis and of Valkey.
    let expired_fields = total(call, EXPIRED_FIELDS);
    lines.add("expired_subkeys", expired_fields);
    lines.add(EXPIRED_FIELDS.0, expired_fields);
    lines.add("expired_stale_perc", "0.00");
    lines.add("evicted_keys", removed.evicted);
    lines.add("keyspace_hits", stats.total(Counter::Hits));
    lines.add("keyspace_misses", stats.total(Counter::Misses));
    lines.add("total_error_replies", stats.total(Counter::Errors));
    let census = call.node.broker.census();
    for (field, count) in ["pubsub_channels", "pubsub_patterns", "pubsubshard_channels"]
        .into_iter()
        .zip(census.topics)
    {
        lines.add(field, count);
    }
    lines.add("tracking_total_keys", census.tracked_keys);
    lines.add("tracking_total_prefixes", census.tracked_prefixes);
    lines.add("client_output_buffer_limit_disconnections", census.slow_disconnects);
    for field in [
        "sync_full",
        "sync_partial_ok",
        "sync_partial_err",
        "current_eviction_exceeded_time",
        "latest_fork_usec",
        "migrate_cached_sockets",
        "slave_expires_tracked_keys",
        "active_defrag_hits",
        "active_defrag_misses",
        "active_defrag_key_hits",
        "active_defrag_key_misses",
        "unexpected_error_replies",
    ] {
        lines.add(field, 0);
    }
}

fn replication(call: &Call<'_, '_>, lines: &mut Lines) {
    let role = super::sentinel::requested_role(call);
    lines.add("role", role.name());
    if role == ServerRole::Replica {
        let (host, port) = super::sentinel::first_target(call.node);
        lines.add("master_host", host);
        lines.add("master_port", port);
        lines.add(
            "master_link_status",
            if call.node.process.is_cut_off.load(Relaxed) { "down" } else { "up" },
        );
    }
    lines.add("connected_slaves", 0);
    lines.add("master_failover_state", "no-failover");
    lines.add("master_replid", &call.node.run_id);
    lines.add("master_repl_offset", 0);
    lines.add("second_repl_offset", -1);
    for field in [
        "repl_backlog_active",
        "repl_backlog_size",
        "repl_backlog_first_byte_offset",
        "repl_backlog_histlen",
    ] {
        lines.add(field, 0);
    }
}

fn cpu(call: &Call<'_, '_>, lines: &mut Lines) {
    let seconds = |micros: u64| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    lines.add("used_cpu_sys", seconds(call.node.process.cpu_system_us.load(Relaxed)));
    lines.add("used_cpu_user", seconds(call.node.process.cpu_user_us.load(Relaxed)));
    lines.add("used_cpu_sys_children", "0.000000");
    lines.add("used_cpu_user_children", "0.000000");
}

/// Writes per-command call counts and execution times. The total time is the measured mean times
/// the number of calls, because not every call is timed.
fn commandstats(call: &Call<'_, '_>, lines: &mut Lines) {
    let times = call.node.telemetry.execution_times();
    for CallStats { name, calls, rejected, failed } in call.node.stats.calls() {
        let sum_us = |count| times.get(name).map_or(0, |times| micros(times.sum_of(count)));
        let (usec, hundred) = (sum_us(calls), sum_us(100));
        let mean = format!("{}.{:02}", hundred / 100, hundred % 100);
        lines.add(
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={calls},usec={usec},usec_per_call={mean},rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

fn latencystats(call: &Call<'_, '_>, lines: &mut Lines) {
    for (name, times) in call.node.telemetry.execution_times() {
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|it| times.quantile(it).as_secs_f64() * 1e6);
        lines.add(
            &format!("latency_percentiles_usec_{name}"),
            format_args!("p50={p50:.3},p99={p99:.3},p99.9={p999:.3}"),
        );
    }
}

/// Writes error counts by error code.
fn errorstats(call: &Call<'_, '_>, lines: &mut Lines) {
    for (code, count) in call.node.stats.error_codes() {
        lines.add(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn cluster(call: &Call<'_, '_>, lines: &mut Lines) {
    lines.add("cluster_enabled", u8::from(call.state.is_cluster_view));
    if let Some(view) = call.node.latest_view.get() {
        let (nodes, slots) = (NodeCounts::of(&view.map), SlotCounts::of(&view.map));
        lines.add("ringhold_cluster_quorum_lost", u8::from(!view.has_quorum(call.now.instant)));
        lines.add("ringhold_cluster_nodes_alive", nodes.alive);
        lines.add("ringhold_cluster_nodes_dead", nodes.dead);
        lines.add("ringhold_cluster_degraded_slots", slots.degraded);
        lines.add("ringhold_cluster_slot_resets", slots.resets);
        lines.add("ringhold_cluster_id", format_args!("{:x}", view.map.cluster.0));
    }
    let named = call.node.namespaces.all().into_iter().filter(|it| it.id.0 >= DATABASES);
    lines.add("ringhold_named_namespaces", named.count());
}

/// Writes the counts of each database: those of the whole cluster if the nodes were asked for them,
/// and otherwise those of the slots that this node serves.
fn keyspace(call: &Call<'_, '_>, lines: &mut Lines) {
    let totals = call.state.broadcast.as_deref();
    let is_visible = |&database: &u16| {
        let (info, target) =
            (Permission::of(CommandId::Info, b""), Target::Namespace(NamespaceId(database)));
        call.state.login.user().is_none_or(|user| user.check(info, target).is_ok())
    };
    let local = totals.map_or_else(|| local_counts(call), |_| Default::default());
    for database in (0..DATABASES).filter(is_visible) {
        let counts = match totals {
            Some(totals) => totals.databases.get(&database).copied().unwrap_or_default(),
            None => local[usize::from(database)],
        };
        if counts.keys > 0 {
            lines.add(&format!("db{database}"), counts);
        }
    }
    let is_one_server = !call.state.is_cluster_view && !call.state.record.is_internal();
    let has_peers = || call.node.latest_view.get().is_some_and(|view| !view.is_standalone());
    if totals.map_or_else(|| is_one_server && has_peers(), |totals| totals.missing_count > 0) {
        lines.add("ringhold_keyspace_partial", 1);
    }
}

fn local_counts(call: &Call<'_, '_>) -> [KeyCounts; DATABASES as usize] {
    let mut all = [(KeyCounts::default(), TtlStats::default()); DATABASES as usize];
    call.access.read_each(|shard| {
        for id in shard.store().namespaces() {
            let Some((counts, expiring)) = all.get_mut(usize::from(id.0)) else { continue };
            counts.keys += shard.entries(id);
            counts.expiring_hashes += shard.expiring_hashes(id);
            *expiring = expiring.merge(shard.expiring(id));
        }
    });
    all.map(|(counts, expiring)| {
        let ttl_mean_ms =
            expiring.ttl_mean(call.now.unix()).as_millis().try_into().unwrap_or(u64::MAX);
        KeyCounts { expires: expiring.count, ttl_mean_ms, ..counts }
    })
}

/// Returns the entries that this node has expired and evicted since it started.
fn removed(call: &Call<'_, '_>) -> Removed {
    let mut removed = Removed::default();
    call.access.read_each(|shard| removed.add(shard.removed()));
    removed
}

/// `CONFIG RESETSTAT`: zeroes the counters, including those of earlier commands in this batch. As
/// in Redis, the command itself is the first to be counted again.
pub(crate) fn reset_stats(call: &mut Call<'_, '_>) {
    call.node.stats.take(0, call.counts);
    call.node.stats.reset(removed(call));
    call.node.telemetry.take(0, &mut call.counts.timings);
    call.node.telemetry.reset_execution_times();
    call.counts.add(Counter::Commands, 1);
    call.counts.call(CallId::of(CommandId::Config, b"resetstat"), 1);
}
