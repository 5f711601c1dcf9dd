//! `/metrics`: the node's counters and gauges in the `OpenMetrics` 1.0 text format.

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::health::{NodeCounts, SlotCounts};
use ringhold_node::shard::Removed;
use ringhold_node::shard::access::{Access, ShardLocks as _};
use ringhold_node::state::NodeState;
use ringhold_node::stats::Counter;
use ringhold_types::time::Now;

use crate::cluster::RejoinCounts;
use crate::shared::Shared;

/// Content type of the metrics response.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A snapshot of the values from which the metrics are computed.
struct Snapshot<'s> {
    node: &'s NodeState,
    now: Now,
    entries: u64,
    item_bytes: u64,
    removed: Removed,
    shards: usize,
    /// `None` until the node has joined a cluster.
    cluster: Option<(NodeCounts, SlotCounts)>,
    /// `None` if the node does not know the set of voters.
    missing_voters: Option<usize>,
    has_quorum: bool,
    undeclared: usize,
    cut_links: usize,
    invalidated_replicas: u64,
    violations: u64,
    rejoins: RejoinCounts,
}

/// A metric family: its name without the `ringhold_` prefix, type, help text and labeled samples.
struct Family {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    samples: fn(&Snapshot<'_>) -> Vec<(&'static str, u64)>,
}

macro_rules! families {
    ($($kind:ident $name:literal $help:literal $samples:expr;)*) => {
        const FAMILIES: &[Family] = &[
            $(Family { name: $name, kind: stringify!($kind), help: $help, samples: $samples },)*
        ];
    };
}

families! {
    counter "requests" "RESP commands and HTTP requests from clients." |f| vec![
        ("{protocol=\"resp\"}", f.total(Counter::Commands)), ("{protocol=\"http\"}", f.total(Counter::Requests))];
    counter "request_errors" "RESP commands that returned an error." |f| vec![("", f.total(Counter::Errors))];
    counter "hits" "Key lookups that found the key." |f| vec![("", f.total(Counter::Hits))];
    counter "misses" "Key lookups that did not find the key." |f| vec![("", f.total(Counter::Misses))];
    counter "hot_key_lease_reads" "Reads of other nodes' hot keys served locally under a lease." |f| vec![("", f.total(Counter::LeasedReads))];
    counter "borrowed_reads" "Deprecated alias of ringhold_hot_key_lease_reads." |f| vec![("", f.total(Counter::LeasedReads))];
    counter "cross_slot_transactions" "Transactions in a cluster whose keys were in several slots." |f| vec![("", f.total(Counter::CrossSlotTransactions))];
    counter "removed_entries" "Entries removed by expiry or eviction." |f| vec![
        ("{cause=\"expired\"}", f.removed.expired), ("{cause=\"evicted\"}", f.removed.evicted)];
    counter "received_bytes" "Bytes received from clients." |f| vec![("", f.total(Counter::BytesIn))];
    counter "sent_bytes" "Bytes sent to clients." |f| vec![("", f.total(Counter::BytesOut))];
    counter "accepted_connections" "Connections accepted." |f| vec![("", f.total(Counter::Connections))];
    counter "rejected_connections" "Connections rejected because of the connection limit." |f| vec![("", f.total(Counter::ConnectionsRejected))];
    gauge "connections" "Open connections." |f| vec![("", f.node.connections() as u64)];
    gauge "entries" "Stored entries, including expired ones not yet reclaimed." |f| vec![("", f.entries)];
    gauge "item_bytes" "Size of keys, values and their headers." |f| vec![("", f.item_bytes)];
    gauge "memory_used_bytes" "Memory used by entries." |f| vec![("", f.node.budget.used())];
    gauge "memory_limit_bytes" "Memory limit for entries." |f| vec![("", f.node.budget.limit())];
    gauge "resident_bytes" "Resident memory of the process." |f| vec![("", f.node.process.rss_bytes.load(Relaxed))];
    counter "cpu_seconds" "CPU time of the process." |f| vec![
        ("{mode=\"user\"}", f.node.process.cpu_user_us.load(Relaxed)),
        ("{mode=\"system\"}", f.node.process.cpu_system_us.load(Relaxed))];
    gauge "uptime_seconds" "Time since the node started." |f| vec![("", f.node.uptime(f.now).as_secs())];
    gauge "shards" "Shards of the storage engine." |f| vec![("", f.shards as u64)];
    gauge "cluster_nodes" "Cluster nodes by state. Dead nodes are those that did not leave gracefully." |f| f.node_samples();
    gauge "cluster_quorum_lost" "1 if this node is not a member or cannot reach a quorum of voters." |f| vec![("", u64::from(!f.has_quorum))];
    gauge "cluster_degraded_slots" "Slots with fewer replicas than configured." |f| f.slot_samples(|slots| slots.degraded as u64);
    counter "cluster_slot_resets" "Slots that lost all replicas and were reset to empty." |f| f.slot_samples(|slots| slots.resets);
    gauge "cluster_missing_voters" "Voters that are dead. Reported only by voters." |f|
        f.missing_voters.iter().map(|count| ("", *count as u64)).collect();
    gauge "cluster_undeclared_nodes" "Unresponsive nodes that an operator must declare dead. Counted only by the metadata \
         leader." |f|
        vec![("", f.undeclared as u64)];
    gauge "cluster_cut_links" "Nodes that this node reaches only through a relay." |f| vec![("", f.cut_links as u64)];
    counter "rejoins" "Times that this node dropped its entries and joined a cluster again." |f| vec![("", f.rejoins.rejoins)];
    counter "merge_lost_entries" "Entries that this node dropped when its cluster merged into another." |f| vec![("", f.rejoins.lost_entries)];
    counter "invalidated_replicas" "Slot replicas discarded after failing a consistency check." |f| vec![("", f.invalidated_replicas)];
    counter "voided_copies" "Deprecated alias of ringhold_invalidated_replicas." |f| vec![("", f.invalidated_replicas)];
    counter "peer_violations" "Peer messages that violated the protocol." |f| vec![("", f.violations)];
}

impl Snapshot<'_> {
    fn total(&self, counter: Counter) -> u64 {
        self.node.stats.total(counter)
    }

    fn node_samples(&self) -> Vec<(&'static str, u64)> {
        let samples = |(nodes, _): &(NodeCounts, _)| {
            [("{state=\"alive\"}", nodes.alive as u64), ("{state=\"dead\"}", nodes.dead as u64)]
        };
        self.cluster.iter().flat_map(samples).collect()
    }

    fn slot_samples(&self, count: impl Fn(&SlotCounts) -> u64) -> Vec<(&'static str, u64)> {
        self.cluster.iter().map(|(_, slots)| ("", count(slots))).collect()
    }
}

/// Renders all metrics.
pub(crate) fn text(shared: &Shared, now: Now) -> String {
    let view = shared.status.view();
    let map = view.as_ref().map(|view| &*view.map);
    let voter_status = shared.status.voter_status();
    let mut snapshot = Snapshot {
        node: &shared.node,
        now,
        entries: 0,
        item_bytes: 0,
        removed: Removed::default(),
        shards: shared.shards.count(),
        cluster: map.map(|map| (NodeCounts::of(map), SlotCounts::of(map))),
        missing_voters: map.and_then(|map| voter_status.missing_voters(map)),
        undeclared: voter_status.undeclared.len(),
        has_quorum: view.as_ref().is_some_and(|view| view.has_quorum(now.instant)),
        cut_links: shared.status.cut_links(),
        invalidated_replicas: shared.status.invalidated_replicas(),
        violations: shared.status.violations(),
        rejoins: shared.status.rejoin_counts(),
    };
    Access::each(&shared.shards).read_each(|shard| {
        let stats = shard.store().stats();
        snapshot.entries += stats.entries;
        snapshot.item_bytes += stats.item_bytes;
        snapshot.removed.expired += shard.removed().expired;
        snapshot.removed.evicted += shard.removed().evicted;
    });
    snapshot.removed = shared.node.stats.removed_since_reset(snapshot.removed);
    let mut text = String::new();
    for Family { name, kind, help, samples } in FAMILIES {
        let suffix = if *kind == "counter" { "_total" } else { "" };
        let mut written =
            writeln!(text, "# TYPE ringhold_{name} {kind}\n# HELP ringhold_{name} {help}");
        for (labels, value) in samples(&snapshot) {
            written = written.and_then(|()| {
                write!(text, "ringhold_{name}{suffix}{labels} ")?;
                if *name == "cpu_seconds" {
                    // These samples are in microseconds.
                    return writeln!(text, "{}.{:06}", value / 1_000_000, value % 1_000_000);
                }
                writeln!(text, "{value}")
            });
        }
        debug_assert!(written.is_ok(), "writing to a String cannot fail");
    }
    text.push_str("# EOF\n");
    text
}
