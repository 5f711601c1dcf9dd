//! The problems that only the affected node can see. Health collects them from all nodes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::map::backups::{Backups, JobKind, Recovery};
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{FIRST_MEMBER, Map};
use ringhold_node::state::NodeState;
use ringhold_shard::access::Access;
use ringhold_shard::write_log::Brake;
use ringhold_store::entry::Eviction;
use ringhold_types::time::Now;
use serde::{Deserialize, Serialize};

use super::incidents::{Cause, Event, Incidents, Totals};
use super::round_trips::RoundTrips;
use crate::persistence::BackupDir;
use ringhold_server::shared::Shared;
use ringhold_server::status::DiskProblem;

/// Memory or a quota is nearly full from this percentage of entries that may not be evicted on.
const FULL_PERCENT: u64 = 85;
/// The percentage of `--max-connections` from which few connections are left.
const CONNECTIONS_PERCENT: usize = 90;
/// A certificate is reported this long before it expires.
const EXPIRY_NOTICE: Duration = Duration::from_hours(7 * 24);
/// From this many elections in ten minutes on, they are frequent.
const ELECTIONS_MIN: usize = 6;

/// The report of one node. One of the previous release may lack new fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(crate) struct Condition {
    pub(super) disk: Option<DiskProblem>,
    pub(super) lacks_data_dir: bool,
    /// The peer address of a node in another cluster, if the two have found each other.
    pub(super) other_clusters: Vec<String>,
    pub(super) awaits_voters: bool,
    /// Only the leader knows these, the full nodes and the stuck voters.
    pub(super) undeclared: Vec<String>,
    pub(super) full_nodes: Vec<String>,
    pub(super) stuck_voters: Vec<String>,
    pub(super) lagging_peers: Vec<String>,
    /// The peers that keep replying late, although their shortest round trip is normal.
    pub(super) erratic_peers: Vec<String>,
    pub(crate) round_trips: BTreeMap<String, Duration>,
    pub(super) is_backing_off: bool,
    /// The values of `--allow-without`.
    pub(super) optional: Vec<String>,
    pub(super) is_failing_requests: bool,
    /// The error codes of those requests.
    pub(super) failure_codes: Vec<String>,
    pub(super) is_out_of_memory: bool,
    pub(super) is_refusing_imported: bool,
    pub(super) is_refusing_connections: bool,
    pub(super) has_few_connections_left: bool,
    pub(super) has_slow_requests: bool,
    pub(super) has_slow_replication: bool,
    pub(super) has_lost_writes: bool,
    pub(super) has_protocol_faults: bool,
    pub(super) has_rejoined: bool,
    pub(super) has_frequent_elections: bool,
    pub(super) has_expiring_certificate: bool,
    /// The Unix time in milliseconds of the first recent reset, and the slots reset since.
    pub(super) loss: Option<(u64, u64)>,
    /// Whether a restore has made up for all resets, or is doing so.
    pub(super) is_restored: bool,
    /// The time and the path of each backup on this node, if the cluster has ever lost slots.
    pub(super) backups: Vec<(u64, String)>,
    /// The imports that have a connection to this node.
    pub(super) attached_imports: Option<Vec<u64>>,
    pub(crate) storage: Storage,
}

/// The state of the entries that may not be evicted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Storage {
    pub(super) is_full: bool,
    /// Whether the node has such entries and `--data-dir`, but saves no snapshot.
    pub(super) is_unsaved: bool,
    /// Whether the disk of the write log is slow or fails, and whether writes fail for that reason.
    pub(super) is_log_stalled: bool,
    pub(super) is_log_failing: bool,
    /// Whether that disk has no room for the second log that a recovery writes.
    pub(super) lacks_log_space: bool,
    /// The namespaces that may have such entries.
    pub(crate) protected: Vec<String>,
    /// Those of them whose quota is nearly used up.
    pub(crate) at_quota: Vec<String>,
}

/// The readings from which a node makes its report, so that a report waits for no shard.
#[derive(Debug, Default)]
pub(super) struct Observations {
    incidents: Incidents,
    round_trips: RoundTrips,
    storage: Storage,
}

impl Observations {
    pub(super) fn record(&mut self, shared: &Shared, storage: Storage, now: Now) {
        self.incidents.record(now.instant, Totals::of(shared));
        if let Some(view) = shared.status.view() {
            let named =
                shared.status.voter_status().echoes.into_iter().filter_map(|(peer, echo)| {
                    Some((view.map.node(peer.node)?.name.to_string(), echo))
                });
            self.round_trips.record(named.collect());
        }
        self.storage = storage;
    }
}

impl Storage {
    pub(super) fn of(shared: &Shared) -> Self {
        let (config, node, mut has_protected) = (&shared.config, &shared.node, false);
        let all = node.namespaces.all().into_iter().filter(|it| it.eviction() != Eviction::All);
        let mut usages = Vec::from_iter(all.map(|namespace| (namespace, 0, 0)));
        if !usages.is_empty() {
            Access::each(&shared.shards).read_each(|shard| {
                has_protected |= shard.store().has_protected_entries();
                for (namespace, entries, quota_len) in &mut usages {
                    *entries += shard.store().entry_count(namespace.id);
                    *quota_len += shard.store().protected_quota_bytes(namespace.id);
                }
            });
        }
        usages.retain(|(_, entries, _)| has_protected && *entries > 0);
        let is_full = |used: u64, limit: u64| has_protected && used >= limit / 100 * FULL_PERCENT;
        let at_quota = usages.iter().filter(|(it, _, len)| {
            let grown = |quota| if it.is_single { quota } else { node.budget.grown_quota(quota) };
            it.policy.quota.is_some_and(|quota| is_full(*len, grown(quota)))
        });
        Self {
            is_full: is_full(node.budget.committed(), node.budget.limit()),
            is_unsaved: has_protected && config.data_dir.is_some() && config.snapshot_dir.is_none(),
            is_log_stalled: node.write_log.summary().is_stalled,
            is_log_failing: node.write_log.state.brake() == Brake::Refuse,
            lacks_log_space: node.write_log.summary().lacks_space,
            at_quota: at_quota.map(|it| it.0.name.clone()).collect(),
            protected: usages.into_iter().map(|it| it.0.name).collect(),
        }
    }
}

impl Condition {
    /// `now` is a wall time.
    pub(super) fn of(shared: &Shared, observations: &Observations, now: Now) -> Self {
        let Observations { incidents, round_trips, storage } = observations;
        let (node, voters) = (&shared.node, shared.status.voter_status());
        let outliers = shared.status.view().map(|view| round_trips.outliers(&view));
        let has_happened = |event| incidents.times_of(event).next().is_some();
        let unix_ms = |at| now.unix().0.saturating_sub(millis(now.instant.since(at)));
        let resets = incidents.times_of(Event::ResetSlot).map(|(at, count)| (unix_ms(at), count));
        let connections_max = node.tunables.connections_max.load(Relaxed);
        Self {
            disk: voters.disk,
            other_clusters: voters.other_cluster.iter().map(ToString::to_string).collect(),
            awaits_voters: shared
                .status
                .view()
                .is_some_and(|view| voters.awaits_voters(&view) || awaits_founders(shared, &view)),
            lacks_data_dir: shared.config.data_dir.is_none(),
            full_nodes: voters.full,
            stuck_voters: voters.stuck,
            lagging_peers: [voters.lagging, outliers.unwrap_or_default()].concat(),
            erratic_peers: round_trips.erratic(),
            round_trips: round_trips.all(),
            is_backing_off: !voters.backoff.is_zero(),
            undeclared: voters.undeclared,
            optional: shared.config.allow_without.iter().map(ToString::to_string).collect(),
            is_failing_requests: incidents.is_refusing(Cause::Cluster),
            failure_codes: incidents.codes_of(Cause::Cluster),
            is_out_of_memory: incidents.is_refusing(Cause::Memory),
            is_refusing_imported: incidents.is_refusing(Cause::Import),
            is_refusing_connections: incidents.is_refusing(Cause::Connections),
            has_few_connections_left: node.connections().saturating_mul(100)
                > connections_max.saturating_mul(CONNECTIONS_PERCENT),
            has_slow_requests: incidents.is_slow(|it| it.requests),
            has_slow_replication: incidents.is_slow(|it| it.replications),
            has_lost_writes: has_happened(Event::LostWrite),
            has_protocol_faults: has_happened(Event::ProtocolFault),
            has_rejoined: has_happened(Event::Rejoin),
            has_frequent_elections: incidents.times_of(Event::Election).count() >= ELECTIONS_MIN,
            has_expiring_certificate: has_expiring_certificate(shared, now),
            loss: resets.reduce(|first, next| (first.0, first.1 + next.1)),
            is_restored: shared.status.view().is_some_and(|it| is_restored(&it.map)),
            backups: backups_after_loss(shared),
            attached_imports: Some(node.users.imports.attached()),
            storage: storage.clone(),
        }
    }

    /// Returns this node's report without a request, which a cluster in trouble may not serve.
    pub(crate) fn own(node: &NodeState) -> Option<Self> {
        serde_json::from_slice(&node.telemetry.reporter.get()?.report(b"condition", 0)?).ok()
    }
}

/// Returns whether this process has created a cluster that some expected nodes have not joined yet.
fn awaits_founders(shared: &Shared, view: &View) -> bool {
    let expected = shared.config.founder_count().unwrap_or(1);
    view.me == FIRST_MEMBER && view.map.nodes().count() < expected
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

fn has_expiring_certificate(shared: &Shared, now: Now) -> bool {
    let client = shared.tls.as_ref().and_then(|it| it.expiry());
    let limit = Duration::from_micros(now.unix_micros) + EXPIRY_NOTICE;
    client.into_iter().chain(shared.peer_security.expiry()).any(|it| it.as_secs() < limit.as_secs())
}

fn is_restored(map: &Map) -> bool {
    let Backups { recovery, resets_at_loss, .. } = *map.backups();
    let is_running = map.running_job().is_some_and(|it| it.kind == JobKind::Restore);
    (is_running || recovery == Recovery::Restored) && SlotCounts::of(map).resets == resets_at_loss
}

fn backups_after_loss(shared: &Shared) -> Vec<(u64, String)> {
    let has_lost = shared.status.view().is_some_and(|it| SlotCounts::of(&it.map).resets > 0);
    let files = BackupDir::of(&shared.config).filter(|_| has_lost).map(|it| it.backups());
    files.into_iter().flatten().map(|(time_ms, it)| (time_ms, it.display().to_string())).collect()
}
