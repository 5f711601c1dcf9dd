//! `/metrics`, in the `OpenMetrics` 1.0 or the Prometheus 0.0.4 text format.

mod families;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use families::Families;
use hyper::HeaderMap;
use hyper::header::ACCEPT;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::{NodeCounts, SlotCounts};
use ringhold_node::compression::saved_bytes;
use ringhold_node::state::NodeState;
use ringhold_node::stats::Counter;
use ringhold_node::telemetry::Series;
use ringhold_shard::access::Access;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Now;

use super::monitoring::{cluster_facts, own_facts};
use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, text_reply};
use crate::monitoring::diagnosis::Facts;
use crate::monitoring::usage;
use ringhold_client::bodies::NamespaceUsage;
use ringhold_server::settings::Safeguard;
use ringhold_server::shared::Shared;
use ringhold_server::status::DiskProblem;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The counters that have no labels: source, name and help text.
#[rustfmt::skip]
const COUNTERS: [(Counter, &str, &str); 17] = [
    (Counter::Errors, "request_errors", "RESP commands that returned an error."),
    (Counter::Hits, "hits", "Key lookups that found the key."),
    (Counter::Misses, "misses", "Key lookups that did not find the key."),
    (Counter::Forwarded, "forwarded_requests",
        "Requests and parts of requests sent to other nodes, including retries."),
    (Counter::LeasedReads, "hot_key_lease_reads",
        "Reads of other nodes' hot keys served locally under a lease."),
    (Counter::ReplicaReads, "replica_reads", "Reads that this node served as a backup."),
    (Counter::EarlyRefreshes, "early_refreshes",
        "Reads that missed so that their client would refresh an entry before it expires."),
    (Counter::CrossSlotTransactions, "cross_slot_transactions",
        "Transactions in a cluster whose keys were in several slots."),
    (Counter::AtomicTransactions, "atomic_transactions",
        "Transactions, scripts and commands that this node committed across slots."),
    (Counter::TransactionRounds, "transaction_rounds",
        "Rounds of calls to other slots. A group of transactions shares its rounds."),
    (Counter::TransactionConflicts, "transaction_conflicts",
        "Attempts that gave way to an older transaction and started again."),
    (Counter::TransactionWritesLost, "transaction_writes_lost",
        "Committed writes across slots that this node could not apply."),
    (Counter::LockWaits, "lock_waits",
        "Requests that waited for a key that a transaction had locked."),
    (Counter::BytesIn, "received_bytes", "Bytes received from clients."),
    (Counter::BytesOut, "sent_bytes", "Bytes sent to clients."),
    (Counter::Connections, "accepted_connections", "Connections accepted."),
    (Counter::ConnectionsRejected, "rejected_connections",
        "Connections rejected because of the connection limit."),
];

/// Responds with the metrics that the sender may see, in the format that it prefers.
pub(crate) async fn metrics(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let shows = |name: &str| state.shows_namespace(name, parts);
    // An import may be connected to any node. All other alerts need no peer traffic.
    let has_import =
        state.shared.status.view().is_some_and(|it| !it.map.imports().by_id.is_empty());
    let facts = if has_import { cluster_facts(state, parts).await } else { own_facts(state) };
    Ok(reply(&state.shared, &facts, state.now(), &parts.headers, &shows))
}

fn reply(
    shared: &Shared,
    facts: &Facts,
    now: Now,
    headers: &HeaderMap,
    shows: &dyn Fn(&str) -> bool,
) -> Reply {
    let mut out = Families::default();
    health(&shared.node, facts, &mut out);
    requests(&shared.node, &mut out);
    messaging(&shared.node, &mut out);
    storage(shared, &mut out);
    namespaces(shared, shows, &mut out);
    process(shared, now, &mut out);
    certificates(shared, &mut out);
    replication(shared, &mut out);
    membership(shared, now, &mut out);
    conditions(shared, &mut out);
    if let Some(view) = shared.status.view() {
        cluster(shared, &view.map, &mut out);
        backups(&view.map, &mut out);
    }
    let (mut registry, mut body) = (Registry::with_prefix("ringhold"), String::new());
    registry.register_collector(Box::new(out));
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (content_type, written) =
        if quality(accept, "text/plain") > quality(accept, "application/openmetrics-text") {
            (PROMETHEUS, prometheus_text::encode(&mut body, &registry))
        } else {
            (OPEN_METRICS, text::encode(&mut body, &registry))
        };
    debug_assert!(written.is_ok(), "writing to a String cannot fail");
    text_reply(content_type, body)
}

/// Returns the weight that an `Accept` header gives to a media type by name (RFC 9110, 12.5.1).
fn quality(accept: &str, media_type: &str) -> f32 {
    let weight_of = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    accept.split(',').filter_map(weight_of).fold(0.0, f32::max)
}

fn health(node: &NodeState, facts: &Facts, out: &mut Families) {
    let problems = out.gauge("health_problem", "1 if this node sees the problem with that code.");
    for (code, is_present) in facts.codes() {
        problems.with(&[("code", code)], is_present);
    }
    let subjects = out.gauge("health_subject", "1 for each node or namespace with that problem.");
    for (code, subject) in facts.subjects() {
        subjects.with(&[("code", code), ("subject", &subject)], true);
    }
    let round_trips = out.gauge("peer_round_trip_seconds", "Shortest recent round trip to a peer.");
    for (peer, round_trip) in facts.round_trips(&node.name) {
        round_trips.with(&[("peer", peer)], round_trip.as_secs_f64());
    }
}

fn messaging(node: &NodeState, out: &mut Families) {
    let census = node.broker.census();
    out.counter(
        "published_messages",
        "Messages and keyspace notifications published on this node.",
    )
    .set(census.published);
    out.counter("slow_subscribers", "Clients disconnected because they read pushes too slowly.")
        .set(census.slow_disconnects);
    for (name, help, value) in [
        (
            "push_backlog_bytes",
            "Memory of the pushes that clients have not read.",
            census.backlog_len,
        ),
        (
            "channels",
            "Channels and patterns with subscribers on this node.",
            census.topics.iter().sum(),
        ),
        (
            "blocked_clients",
            "Clients of this node that wait for an element.",
            census.blocked_clients,
        ),
        (
            "key_waiters",
            "Blocked commands, from any node, that wait for keys here.",
            census.waiters,
        ),
        (
            "tracking_clients",
            "Clients of this node that use CLIENT TRACKING.",
            census.tracking_clients,
        ),
        ("tracked_keys", "Keys of this node that tracking clients have read.", census.tracked_keys),
    ] {
        out.gauge(name, help).set(value as u64);
    }
}

fn requests(node: &NodeState, out: &mut Families) {
    out.counter(
        "requests",
        "RESP commands, and HTTP and memcached key requests, that this node executed.",
    )
    .with(&[("protocol", "resp")], node.stats.total(Counter::Commands))
    .with(&[("protocol", "http")], node.stats.total(Counter::Requests))
    .with(&[("protocol", "memcached")], node.stats.total(Counter::MemcacheRequests));
    for (counter, name, help) in COUNTERS {
        out.counter(name, help).set(node.stats.total(counter));
    }
    let errors = out.counter("errors", "Error replies by RESP error code or HTTP problem code.");
    for (code, count) in node.stats.errors() {
        errors.with(&[("protocol", "resp"), ("cause", code)], count);
    }
    for (code, count) in node.telemetry.http_errors() {
        errors.with(&[("protocol", "http"), ("cause", &code)], count);
    }
    let denials = out.counter("access_denied", "Failed logins, and requests without permission.");
    for (reason, count) in node.users.denial_counts() {
        denials.with(&[("reason", reason)], count);
    }
    out.counter("anonymous_requests", "Requests that --allow-without password admitted.")
        .set(node.users.anonymous_request_count());
    out.counter("slow_requests", "Requests that were added to the slow log.")
        .set(node.telemetry.slow_log.total());
    let latency = out.histogram(
        "request_duration_seconds",
        "Latency of this node's clients, including forwarding and replication. Sampled.",
    );
    let class_of = |series| if let Series::Latency(class) = series { Some(class) } else { None };
    for (class, times) in node.telemetry.histograms(class_of) {
        let access = ("access", if class.is_write { "write" } else { "read" });
        latency.with(&[("protocol", class.protocol), ("family", class.family), access], times);
    }
}

fn storage(shared: &Shared, out: &mut Families) {
    let (node, mut entries, mut item_bytes) = (&shared.node, 0, 0);
    Access::each(&shared.shards).read_each(|shard| {
        let stats = shard.store().stats();
        entries += stats.entries;
        item_bytes += stats.item_bytes;
    });
    let removed = node.stats.removed_since_reset(usage::removed(shared));
    out.counter("removed_entries", "Entries removed by expiry or eviction.")
        .with(&[("cause", "expired")], removed.expired)
        .with(&[("cause", "evicted")], removed.evicted);
    out.gauge("entries", "Stored entries, including expired ones not yet reclaimed.").set(entries);
    out.gauge("item_bytes", "Size of keys, values and their headers.").set(item_bytes);
    out.gauge("memory_used_bytes", "Memory used by entries.").set(node.budget.used());
    out.gauge("memory_limit_bytes", "Memory limit for entries.").set(node.budget.limit());
    out.gauge("memory_allowance_bytes", "Memory above the limit that loaded entries may use.")
        .set(node.budget.allowance());
    out.counter("displaced_entries", "Entries evicted or left out because slots moved or loaded.")
        .set(node.budget.displaced_count());
    let dictionaries = &node.trainers.counts;
    out.counter("compression_dictionaries", "Dictionaries that were trained and adopted.")
        .set(dictionaries.adopted.load(Relaxed));
    out.gauge("compression_dictionary_bytes", "Memory of the dictionaries in use.")
        .set(dictionaries.bytes.load(Relaxed));
    out.gauge("compression_saved_bytes", "Estimated memory that compression saves on this node.")
        .set(saved_bytes(&shared.shards, |_| true));
    out.counter("damaged_values", "Attempts to read a compressed value that was damaged.")
        .set(dictionaries.damaged.load(Relaxed));
    out.gauge("request_records_bytes", "Replies that are kept for the retries of other nodes.")
        .set(node.settlements.records_len());
    out.gauge(
        "client_records_bytes",
        "Replies that are kept for idempotency keys and request ids.",
    )
    .set(node.settlements.client_records_len());
    out.gauge("loading", "Whether the cluster is loading a snapshot or a backup.")
        .set(node.loading.is_active());
    out.gauge("shards", "Shards of the storage engine.").set(shared.shards.count());
}

fn namespaces(shared: &Shared, shows: &dyn Fn(&str) -> bool, out: &mut Families) {
    let mut namespaces = usage::namespaces(shared);
    namespaces.retain(|(_, it)| shows(&it.name));
    let mut add = |name, help, value_of: fn(&NamespaceUsage) -> Option<u64>| {
        let family = out.gauge(name, help);
        for (_, namespace) in &namespaces {
            if let Some(value) = value_of(namespace) {
                family.with(&[("ns", &namespace.name)], value);
            }
        }
    };
    add("namespace_entries", "Entries of a namespace, including all replicas.", |it| {
        Some(it.entries)
    });
    add("namespace_memory_used_bytes", "Memory used by a namespace.", |it| Some(it.used_bytes));
    add("namespace_quota_bytes", "Quota of a namespace on this node.", |it| it.quota_bytes);
}

fn backups(map: &Map, out: &mut Families) {
    let backups = map.backups();
    out.gauge(
        "backup_interval_seconds",
        "Time between scheduled backups, or 0 without a schedule.",
    )
    .set(map.backup_interval().unwrap_or_default().as_secs());
    out.gauge("backup_last_success_timestamp_seconds", "End of the last good scheduled backup.")
        .set(backups.saved_ms / 1000);
    out.gauge("backup_failed", "Whether the last scheduled backup failed.")
        .set(backups.has_failed());
    out.gauge("backup_restore_failed", "Whether the automatic restore failed.")
        .set(backups.has_restore_failed);
    out.gauge("backup_running", "Whether a node is writing or restoring a scheduled backup.")
        .set(map.running_job().is_some());
}

fn certificates(shared: &Shared, out: &mut Families) {
    let help = "When the certificate in use, or another of its chain, expires.";
    let family = out.gauge("certificate_expiry_timestamp_seconds", help);
    let client = shared.tls.as_ref().and_then(|it| it.expiry());
    for (purpose, expiry) in [("client", client), ("peer", shared.peer_security.expiry())] {
        if let Some(expiry) = expiry {
            family.with(&[("use", purpose)], expiry.as_secs());
        }
    }
    out.counter(
        "plain_text_received_bytes",
        "Input without TLS that --allow-without tls admitted.",
    )
    .set(shared.tls.as_ref().map_or(0, |it| it.plain_text_len()));
}

fn process(shared: &Shared, now: Now, out: &mut Families) {
    let node = &shared.node;
    let seconds = |micros: &AtomicU64| Duration::from_micros(micros.load(Relaxed)).as_secs_f64();
    out.gauge("build_info", "Always 1. The labels identify the node and its release.")
        .with(&[("node", &node.name), ("version", env!("CARGO_PKG_VERSION"))], true);
    out.gauge("active_workers", "Worker threads that the load needs, of at most --threads.")
        .set(shared.active_workers.count());
    out.counter("connection_moves", "Moves of client connections to another active worker.")
        .set(shared.active_workers.moved_count.load(Relaxed));
    out.gauge("io_uring_threads", "Threads that batch their socket calls with io_uring.")
        .set(node.process.io_uring_threads.load(Relaxed));
    out.gauge("connections", "Open connections.").set(node.connections());
    out.gauge("connections_limit", "Maximum number of connections.")
        .set(node.tunables.connections_max.load(Relaxed));
    out.gauge("resident_bytes", "Resident memory of the process.")
        .set(node.process.rss_bytes.load(Relaxed));
    out.counter("cpu_seconds", "CPU time of the process.")
        .with(&[("mode", "user")], seconds(&node.process.cpu_user_us))
        .with(&[("mode", "system")], seconds(&node.process.cpu_system_us));
    out.gauge("uptime_seconds", "Time since the node started.").set(node.uptime(now).as_secs());
}

fn replication(shared: &Shared, out: &mut Families) {
    let (mut uncommitted, mut logs_len) = (0, 0);
    Access::each(&shared.shards).read_each(|shard| {
        if let Some(replicas) = shard.replicas() {
            uncommitted += replicas.uncommitted_count();
            logs_len += replicas.logs_len();
        }
    });
    let waits = shared.node.telemetry.histograms(|it| (it == Series::Replication).then_some(()));
    out.histogram(
        "replication_lag_seconds",
        "Time until the other replicas confirm a write. Sampled.",
    )
    .set(waits.into_values().next().unwrap_or_default());
    out.gauge("replication_lag_operations", "Writes that a replica has not confirmed yet.")
        .set(uncommitted);
    out.gauge("replication_log_bytes", "Memory used by the replication logs.").set(logs_len);
    let sent = out.counter(
        "peer_sent_bytes",
        "Requests, replies and replication sent to the nodes of each zone.",
    );
    let view = shared.status.view();
    let own =
        view.as_ref().and_then(|it| it.map.node(it.me.node)).map_or("", |it| &it.announced.zone);
    for (zone, &len) in &*shared.shards.outbox.sent_lens.lock() {
        sent.with(&[("from_zone", own), ("to_zone", zone)], len);
    }
    let invalidated = shared.status.invalidated_replicas();
    out.counter(
        "invalidated_replicas",
        "Slot replicas discarded after a failed consistency check.",
    )
    .set(invalidated);
}

/// Adds the figures that also exist while the node is not a member.
fn membership(shared: &Shared, now: Now, out: &mut Families) {
    let status = &shared.status;
    let (view, voters, rejoins) = (status.view(), status.voter_status(), status.rejoin_count());
    out.gauge("cluster_quorum_lost", "1 if this node is not a member or cannot reach a quorum.")
        .set(!view.as_ref().is_some_and(|view| view.has_quorum(now.instant)));
    out.gauge("cluster_missing_voters", "Voters that are dead. Reported only by voters.")
        .set_known(view.as_ref().and_then(|view| voters.missing_voters(&view.map)));
    out.gauge(
        "cluster_undeclared_nodes",
        "Unresponsive nodes that an operator must declare dead. Counted only by the leader.",
    )
    .set(voters.undeclared.len());
    out.gauge("cluster_cut_links", "Nodes that this node reaches only through a relay.")
        .set(status.cut_links());
    out.gauge("raft_leader", "1 if this node is the metadata leader.")
        .set(view.is_some_and(|view| voters.leader == Some(view.me)));
    out.gauge("raft_term", "Election term. Reported only by voters.").set_known(voters.term);
    out.gauge("raft_voters", "Voters of the metadata log. Reported only by voters.")
        .set_known(voters.voters.as_ref().map(Vec::len));
    out.gauge("raft_applied_index", "Index of the cluster map that this node has applied.")
        .set(shared.node.latest_view.idx());
    out.counter("rejoins", "Times that this node dropped its entries and joined a cluster again.")
        .set(rejoins);
    out.counter("peer_violations", "Peer messages that violated the protocol.")
        .set(status.violations());
}

fn conditions(shared: &Shared, out: &mut Families) {
    let voters = shared.status.voter_status();
    out.gauge("disk_problem", "1 for the worst problem of the disk that holds --data-dir.")
        .with(&[("problem", "failing")], voters.disk == Some(DiskProblem::Failing))
        .with(&[("problem", "full")], voters.disk == Some(DiskProblem::Full))
        .with(&[("problem", "slow")], voters.disk == Some(DiskProblem::Slow));
    out.gauge(
        "cluster_stuck_voters",
        "Running voters that store no entries. Counted only by the leader.",
    )
    .set(voters.stuck.len());
    out.gauge("cluster_slow_nodes", "Nodes that get no slots because their links are slow.")
        .set_known(
            shared
                .status
                .view()
                .map(|view| view.map.members().filter(|it| view.map.is_slow(*it)).count()),
        );
    out.gauge("cluster_slow_links", "Peers to which this node's link is late or stalled.")
        .set(voters.lagging.len());
    out.gauge("failover_backoff_seconds", "Time added to failure detection after repeated stalls.")
        .set(voters.backoff.as_secs_f64());
    let optional = out.gauge("protection_optional", "1 if --allow-without names the protection.");
    for it in [Safeguard::Secret, Safeguard::Tls, Safeguard::Password] {
        optional
            .with(&[("protection", &it.to_string())], shared.config.allow_without.contains(&it));
    }
}

fn cluster(shared: &Shared, map: &Map, out: &mut Families) {
    let (nodes, slots) = (NodeCounts::of(map), SlotCounts::of(map));
    let (changes, balancing) = (shared.status.change_counts(), &map.balancing);
    out.gauge("cluster_nodes", "Cluster nodes by state. Dead nodes did not leave gracefully.")
        .with(&[("state", "alive")], nodes.alive)
        .with(&[("state", "dead")], nodes.dead);
    out.gauge("cluster_unavailable_slots", "Slots without a live primary.")
        .set(usize::from(SLOTS) - slots.served);
    out.gauge("cluster_degraded_slots", "Slots with fewer replicas than configured.")
        .set(slots.degraded);
    out.gauge("cluster_moving_slots", "Slots that are being copied to a node.").set(slots.moving);
    out.counter("cluster_slot_resets", "Slots that lost all replicas and were reset to empty.")
        .set(slots.resets);
    out.counter("cluster_slot_failovers", "Slots that a replica took over from a failed primary.")
        .set(changes.failovers);
    out.counter("cluster_slot_handovers", "Slots that changed their primary as planned.")
        .set(changes.handovers);
    out.counter("cluster_slot_transfers", "Transfers of a slot to a new replica.")
        .with(&[("state", "started")], changes.syncs_started)
        .with(&[("state", "completed")], changes.syncs_completed);
    out.gauge("balancer_enabled", "1 unless the balancer is paused.")
        .set(balancing.tuning.is_enabled);
    out.counter("balancer_decisions", "Decisions of the balancer since the cluster was created.")
        .set(balancing.decisions.last().map_or(0, |decision| decision.number));
    out.gauge("balancer_placed_slots", "Slots that the balancer has placed because of their load.")
        .set(balancing.overrides.iter().map(|it| it.slots.len()).sum::<usize>());
}
