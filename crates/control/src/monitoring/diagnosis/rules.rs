//! The one list of problems. The health report, the dashboard and the metric
//! `ringhold_health_problem` show it, and the alert rules and the manual's table are generated from
//! it (see the tests).

use ringhold_types::slot::SLOTS;

use super::Facts;
use super::findings::{
    Finding, data_lost, erratic_nodes, nodes_are, out_of_memory, slow_links, some, subjects_are,
};
use ringhold_client::bodies::HealthStatus as Status;
use ringhold_server::status::DiskProblem;

/// One kind of problem.
pub(super) struct Rule {
    pub(super) code: &'static str,
    /// With `Ok`, it is over or often harmless. It raises an alert, but is left out of the report.
    pub(super) status: Status,
    /// The name of its alert, and the minutes for which the problem must last. `None` if no node
    /// can detect it alone.
    #[cfg_attr(not(test), expect(dead_code, reason = "only the generated files have it"))]
    pub(super) alert: Option<(&'static str, u8)>,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the generated files have it"))]
    pub(super) meaning: &'static str,
    pub(super) detect: fn(&Facts) -> Option<Finding>,
    /// `NAME` stands for the subject of the finding.
    pub(super) remedy: &'static str,
}

/// The kinds of problems, worst first.
pub(super) const RULES: &[Rule] = &[
    Rule {
        code: "joining",
        status: Status::Critical,
        alert: Some(("NotJoined", 5)),
        meaning: "The node is not a member of a cluster.",
        detect: |it| (it.alive_count == 0).then(|| "This node is not in a cluster yet.".into()),
        remedy: "Its log says why. Check --join, the cluster secret and the peer port.",
    },
    Rule {
        code: "two-clusters",
        status: Status::Critical,
        alert: Some(("TwoClusters", 1)),
        meaning: "Two running clusters have found each other, and may serve the same clients.",
        detect: |it| {
            let addresses = it.all(|it| &it.other_clusters).join(", ");
            (!addresses.is_empty()).then(|| format!("Another cluster runs at {addresses}.").into())
        },
        remedy: "Restart the nodes of the unwanted cluster with --fresh and --join. If both are \
                 wanted, correct --join, and run `ringhold node remove NAME --dead` for a node \
                 that has moved.",
    },
    Rule {
        code: "no-quorum",
        status: Status::Critical,
        alert: Some(("QuorumLost", 1)),
        meaning: "The node cannot reach a quorum, so no slot can fail over.",
        detect: |it| {
            let summary =
                "This node cannot reach a quorum, so the keys of failed nodes are unavailable.";
            (it.alive_count > 0 && !it.has_quorum).then(|| summary.into())
        },
        remedy: "Restart the missing nodes or repair the network. If they are gone for good, run \
                 `ringhold cluster force-takeover`.",
    },
    Rule {
        code: "undeclared",
        status: Status::Critical,
        alert: Some(("OperatorNeeded", 1)),
        meaning: "Unresponsive nodes will not be declared dead automatically.",
        detect: |it| {
            nodes_are(
                &it.all(|it| &it.undeclared),
                "unresponsive and will not be replaced automatically",
            )
        },
        remedy: "Restore them: slots that only they hold wait with their entries. To give those \
                 up, run `ringhold node remove NAME --dead --force`.",
    },
    Rule {
        code: "loading",
        status: Status::Critical,
        alert: Some(("Loading", 15)),
        meaning: "A snapshot, a write log or a backup is being loaded.",
        detect: |it| it.is_loading.then(|| "The cluster is loading its entries from disk.".into()),
        remedy: "Read the logs of the nodes. They show the progress, or what the load waits for.",
    },
    Rule {
        code: "unavailable",
        status: Status::Critical,
        alert: Some(("SlotsUnavailable", 1)),
        meaning: "Slots have no primary, or wait for the snapshot of a node.",
        detect: |it| {
            let count = if it.alive_count > 0 { usize::from(SLOTS) - it.slots.served } else { 0 };
            some(count, "slot has", "slots have", "no primary, so some keys are unavailable")
        },
        remedy: "Start the missing nodes: entries that may not be evicted wait for their \
                 snapshots. To give those up, run `ringhold node remove NAME --dead --force`.",
    },
    Rule {
        code: "last-replica-silent",
        status: Status::Critical,
        alert: Some(("LastReplicaSilent", 1)),
        meaning: "Every replica of some slots is on an unresponsive node.",
        detect: |it| some(it.silent_slots, "slot has", "slots have", "no responsive replica"),
        remedy: "Restore the unresponsive nodes. Entries that may not be evicted wait for them \
                 until you run `ringhold node remove NAME --dead --force`.",
    },
    Rule {
        code: "write-log-failed",
        status: Status::Critical,
        alert: Some(("WriteLogFailed", 1)),
        meaning: "Writes are refused, because no disk takes their log.",
        detect: |it| {
            let state = "refusing writes, because no disk takes their log";
            nodes_are(&it.nodes_with(|it| it.storage.is_log_failing), state)
        },
        remedy: "Free some space in --snapshot-dir on NAME, or repair its disk.",
    },
    Rule {
        code: "writes-lost",
        status: Status::Critical,
        alert: Some(("WritesLost", 0)),
        meaning: "A node could not apply a committed write in the last ten minutes.",
        detect: |it| nodes_are(&it.nodes_with(|it| it.has_lost_writes), "missing committed writes"),
        remedy: "A transaction of the last ten minutes was applied only in part. Check or delete \
                 the data that it wrote, and please report a bug.",
    },
    Rule {
        code: "disk-failing",
        status: Status::Critical,
        alert: Some(("DiskFailing", 1)),
        meaning: "A node cannot write its metadata log, so it does not vote.",
        detect: |it| nodes_are(&it.disks(DiskProblem::Failing), "unable to write to disk"),
        remedy: "Free space in --data-dir or repair the disk, and do not restart: entries are \
                 kept. Failovers and changes wait while most voters cannot write.",
    },
    Rule {
        code: "out-of-memory",
        status: Status::Critical,
        alert: Some(("OutOfMemory", 5)),
        meaning: "Requests keep being refused for lack of memory or quota.",
        detect: out_of_memory,
        remedy: "Raise the limit of all nodes with `ringhold cluster set maxmemory=SIZE`, add a \
                 node, or delete entries. `ringhold memory` shows the largest. For a cache \
                 without TTLs, set maxmemory-policy=allkeys-lfu instead.",
    },
    Rule {
        code: "import-stopped",
        status: Status::Critical,
        alert: Some(("ImportStopped", 1)),
        meaning: "An import has failed or lost its process, and its databases are read-only.",
        detect: |it| {
            let summary = "An import has stopped, and its databases stay read-only.";
            it.has_stopped_import().then(|| summary.into())
        },
        remedy: "Run `ringhold import --follow` again, or accept the databases as they are with \
                 `ringhold cutover --force`.",
    },
    Rule {
        code: "import-refusing",
        status: Status::Critical,
        alert: Some(("ImportRefusing", 5)),
        meaning: "Clients keep writing to databases that are still being imported.",
        detect: |it| {
            let nodes = it.nodes_with(|it| it.is_refusing_imported);
            nodes_are(&nodes, "refusing writes to databases that are being imported")
                .filter(|_| !it.imports.is_empty())
        },
        remedy: "Stop the writers of the source and run `ringhold cutover`, or send these \
                 clients to the source until then.",
    },
    Rule {
        code: "connections-refused",
        status: Status::Critical,
        alert: Some(("ConnectionsRefused", 5)),
        meaning: "New connections keep being refused.",
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.is_refusing_connections), "refusing connections")
        },
        remedy: "Look for a leak with `ringhold clients`, or raise the limit with `ringhold \
                 cluster set maxclients=COUNT`.",
    },
    Rule {
        code: "requests-failing",
        status: Status::Critical,
        alert: Some(("RequestsFailing", 5)),
        meaning: "Requests keep failing because of the state of the cluster.",
        detect: |it| {
            let state =
                format!("failing requests with {}", it.all(|it| &it.failure_codes).join(", "));
            let state = state.strip_suffix(" with ").unwrap_or(&state);
            nodes_are(&it.nodes_with(|it| it.is_failing_requests), state)
        },
        remedy: "Solve the other problems first. Then check the network between the nodes and \
                 their CPU use.",
    },
    Rule {
        code: "unresponsive",
        status: Status::Warning,
        alert: Some(("NodeUnresponsive", 5)),
        meaning: "A node does not respond, and has not been declared dead yet.",
        detect: |it| nodes_are(&it.unresponsive, "not responding"),
        remedy: "Check the process and the network. Other replicas take over if there is a quorum.",
    },
    Rule {
        code: "data-lost",
        status: Status::Warning,
        alert: Some(("DataLost", 0)),
        meaning: "Slots lost every replica in the last ten minutes, and came back empty.",
        detect: data_lost,
        remedy: "Expect misses until the cache refills, or load a backup with `ringhold restore \
                 --lost-slots FILE`. More replicas or zones prevent this.",
    },
    Rule {
        code: "no-room",
        status: Status::Warning,
        alert: Some(("NoRoom", 15)),
        meaning: "New replicas wait, because a node is too full of entries that may not be \
                  evicted.",
        detect: |it| {
            let state = "too full of entries that may not be evicted, so new replicas wait";
            nodes_are(&it.all(|it| &it.full_nodes), state)
        },
        remedy: "Start the missing nodes, add a node or memory, or delete entries. A drain ends \
                 only after that.",
    },
    Rule {
        code: "dead-nodes",
        status: Status::Warning,
        alert: Some(("NodeDead", 5)),
        meaning: "A node has failed and not returned.",
        detect: |it| nodes_are(&it.dead, "down"),
        remedy: "Restart each failed node, or run `ringhold node remove NAME --dead`.",
    },
    Rule {
        code: "stopped-nodes",
        status: Status::Warning,
        alert: Some(("NodeStopped", 30)),
        meaning: "A node has stopped as planned, and the cluster lacks its replicas.",
        detect: |it| nodes_are(&it.stopped, "stopped, and the cluster lacks those replicas"),
        remedy: "Start each one again, or run `ringhold node remove NAME --dead`.",
    },
    Rule {
        code: "slow-nodes",
        status: Status::Warning,
        alert: Some(("NodeSlow", 1)),
        meaning: "A node gets no slots because its links are slow.",
        detect: |it| nodes_are(&it.slow, "too slow to hold slots"),
        remedy: "Check the network for delay, packet loss and a wrong MTU. Slots move back once \
                 the links have recovered.",
    },
    Rule {
        code: "degraded",
        status: Status::Warning,
        alert: Some(("SlotsDegraded", 15)),
        meaning: "Slots have too few replicas, so another failure may lose entries.",
        detect: |it| some(it.slots.degraded, "slot has", "slots have", "too few replicas"),
        remedy: "Stop no node until they have been copied. If that stalls, add a node or memory.",
    },
    Rule {
        code: "missing-voters",
        status: Status::Warning,
        alert: Some(("VotersMissing", 10)),
        meaning: "A voter is dead and has not been replaced, or has yet to be added.",
        detect: |it| {
            some(it.missing_voters, "voter is", "voters are", "missing").or_else(|| {
                let finding = Finding::from("The cluster is still adding its voters.");
                let remedy = Some("Stop no node until it has finished.".to_owned());
                let is_adding = it.conditions.values().any(|it| it.awaits_voters);
                is_adding.then_some(Finding { remedy, ..finding })
            })
        },
        remedy: "Start another node, or a witness, to keep a quorum through the next failure.",
    },
    Rule {
        code: "stuck-voters",
        status: Status::Warning,
        alert: Some(("VoterStuck", 1)),
        meaning: "A running voter has made no progress on the metadata log for 8 s.",
        detect: |it| nodes_are(&it.all(|it| &it.stuck_voters), "not storing the metadata log"),
        remedy: "Check the disk of --data-dir. If it works, stop the node, delete the file `meta` \
                 there, and start it.",
    },
    Rule {
        code: "memory-low",
        status: Status::Warning,
        alert: Some(("MemoryLow", 15)),
        meaning: "Entries that may not be evicted take 85% of the memory of a node.",
        detect: |it| nodes_are(&it.nodes_with(|it| it.storage.is_full), &it.full_of("nearly full")),
        remedy: "Raise the limit of all nodes with `ringhold cluster set maxmemory=SIZE`, add a \
                 node, or delete entries, before writes are refused.",
    },
    Rule {
        code: "quota-low",
        status: Status::Warning,
        alert: Some(("QuotaLow", 15)),
        meaning: "Entries that may not be evicted take 85% of the quota of a namespace.",
        detect: |it| {
            let names = it.all(|it| &it.storage.at_quota);
            subjects_are("Namespace", &names, "close to the quota and may not evict")
        },
        remedy: "Raise it with `ringhold ns update NAME --quota SIZE`, or delete entries.",
    },
    Rule {
        code: "disk-full",
        status: Status::Warning,
        alert: Some(("DiskFull", 1)),
        meaning: "Less than 2 MiB is free in the data directory.",
        detect: |it| nodes_are(&it.disks(DiskProblem::Full), "out of disk space"),
        remedy: "Free space in --data-dir. The metadata log has only its reserve left.",
    },
    Rule {
        code: "disk-slow",
        status: Status::Warning,
        alert: Some(("DiskSlow", 1)),
        meaning: "The last write to the metadata log took over a second.",
        detect: |it| nodes_are(&it.disks(DiskProblem::Slow), "slow to write to disk"),
        remedy: "Put --data-dir on a disk that is less busy, because failovers wait for it.",
    },
    Rule {
        code: "slow-links",
        status: Status::Warning,
        alert: Some(("LinkSlow", 2)),
        meaning: "A link loses data, takes 200 ms, or is far slower than others in its zone.",
        detect: slow_links,
        remedy: "Check the network for delay, packet loss and a wrong MTU. Until then, `ringhold \
                 node drain NAME` keeps writes from waiting for the node.",
    },
    Rule {
        code: "erratic-nodes",
        status: Status::Warning,
        alert: Some(("NodeErratic", 2)),
        meaning: "Requests are slow, and a node keeps replying over 25 ms later than it can.",
        detect: erratic_nodes,
        remedy: "Check NAME for a CPU limit, a busy neighbor, swapping and packet loss. Until \
                 then, `ringhold node drain NAME` keeps writes from waiting for it.",
    },
    Rule {
        code: "failover-backoff",
        status: Status::Warning,
        alert: Some(("NodesStalling", 2)),
        meaning: "Nodes keep stalling, so failovers wait longer.",
        detect: |it| {
            let summary = "Nodes keep stalling, so failovers wait longer.";
            it.conditions.values().any(|it| it.is_backing_off).then(|| summary.into())
        },
        remedy: "Check the machines for CPU limits, overload and swapping.",
    },
    Rule {
        code: "cut-links",
        status: Status::Warning,
        alert: Some(("LinkCut", 5)),
        meaning: "A node reaches a peer only through a relay.",
        detect: |it| some(it.cut_links, "node is", "nodes are", "reachable only through a relay"),
        remedy: "Check the network and firewall between the nodes.",
    },
    Rule {
        code: "connections-low",
        status: Status::Warning,
        alert: Some(("ConnectionsNearLimit", 5)),
        meaning: "More than 90% of the allowed connections are open.",
        detect: |it| {
            nodes_are(
                &it.nodes_with(|it| it.has_few_connections_left),
                "close to the limit on connections",
            )
        },
        remedy: "Look for a leak with `ringhold clients`, or raise the limit with `ringhold \
                 cluster set maxclients=COUNT`.",
    },
    Rule {
        code: "certificate-expiring",
        status: Status::Warning,
        alert: Some(("CertificateExpiring", 15)),
        meaning: "A certificate expires within a week.",
        detect: |it| {
            nodes_are(
                &it.nodes_with(|it| it.has_expiring_certificate),
                "using a certificate that expires within a week",
            )
        },
        remedy: "Replace its files, which the node reloads. If they are new, its log says why \
                 they were refused.",
    },
    Rule {
        code: "protection-optional",
        status: Status::Warning,
        alert: Some(("ProtectionOptional", 15)),
        meaning: "A node does not require its secret, TLS or passwords.",
        detect: |it| {
            let state = format!("open to anyone without: {}", it.all(|it| &it.optional).join(", "));
            nodes_are(&it.nodes_with(|it| !it.optional.is_empty()), &state)
        },
        remedy: "Remove --allow-without once all nodes and clients use the protection.",
    },
    Rule {
        code: "settings-differ",
        status: Status::Warning,
        alert: None,
        meaning: "The nodes disagree on a setting that they should share.",
        detect: |it| {
            let names = it.differences.join(", ");
            (!names.is_empty()).then(|| format!("The nodes differ in {names}.").into())
        },
        remedy: "Compare them with `ringhold cluster get`, and give all nodes the same values.",
    },
    Rule {
        code: "restore-failed",
        status: Status::Warning,
        alert: Some(("RestoreFailed", 1)),
        meaning: "The cluster lost its entries, and did not restore its backup in full.",
        detect: |it| it.has_restore_failed.then(|| "A backup was not restored in full.".into()),
        remedy: "The log of the node that tried says why. Use `ringhold restore` if you need \
                 the entries, and then send BGSAVE.",
    },
    Rule {
        code: "backup-failed",
        status: Status::Warning,
        alert: Some(("BackupFailed", 120)),
        meaning: "The last scheduled backup failed.",
        detect: |it| it.has_backup_failed.then(|| "The last scheduled backup failed.".into()),
        remedy: "The log of the node that tried says why. Check the free space in --backup-dir.",
    },
    Rule {
        code: "backup-overdue",
        status: Status::Warning,
        alert: Some(("BackupOverdue", 5)),
        meaning: "The last good scheduled backup is more than two intervals old.",
        detect: |it| it.is_backup_overdue.then(|| "The last good backup is too old.".into()),
        remedy: "Check that a node with --backup-dir is running, or raise --backup-interval.",
    },
    Rule {
        code: "write-log-stalled",
        status: Status::Warning,
        alert: Some(("WriteLogStalled", 5)),
        meaning: "The disk of a write log is full or slow, so its slots have one log fewer, and a drain may wait for it.",
        detect: |it| {
            let nodes = it.nodes_with(|it| it.storage.is_log_stalled && !it.storage.is_log_failing);
            nodes_are(&nodes, "behind with the write log")
        },
        remedy: "Check the free space and the speed of the disk with --snapshot-dir on NAME.",
    },
    Rule {
        code: "write-log-space",
        status: Status::Warning,
        alert: Some(("WriteLogSpace", 5)),
        meaning: "A node has too little disk space to rewrite its write log, as it must after a crash.",
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.storage.lacks_log_space), "short of disk space")
        },
        remedy: "Free as much space in --snapshot-dir on NAME as `write_log_bytes` in INFO shows.",
    },
    Rule {
        code: "no-snapshots",
        status: Status::Warning,
        alert: Some(("NoSnapshots", 15)),
        meaning: "A stop of all nodes would lose entries that may not be evicted.",
        detect: |it| {
            let state = "holding entries that may not be evicted, but saving no snapshot at a stop";
            nodes_are(&it.nodes_with(|it| it.storage.is_unsaved), state)
        },
        remedy: "Restart one node at a time with a directory for --snapshot-dir.",
    },
    Rule {
        code: "no-data-dir",
        status: Status::Warning,
        alert: Some(("NoDataDir", 15)),
        meaning: "A cluster of two nodes runs without a data directory.",
        detect: |it| {
            let is_pair = it.alive_count == 2 && it.dead.is_empty() && it.stopped.is_empty();
            let state = "running without a data directory, so one crash can stop or empty the pair";
            nodes_are(&it.nodes_with(|it| it.lacks_data_dir), state).filter(|_| is_pair)
        },
        remedy: "Restart one node at a time with --data-dir, or add a witness.",
    },
    Rule {
        code: "protocol-fault",
        status: Status::Ok,
        alert: Some(("ProtocolFault", 0)),
        meaning: "A replica failed a consistency check, or a peer violated the protocol.",
        detect: |it| {
            nodes_are(
                &it.nodes_with(|it| it.has_protocol_faults),
                "recovering from a protocol fault",
            )
        },
        remedy: "The node recovers by itself. Please report a bug with its log.",
    },
    Rule {
        code: "rejoined",
        status: Status::Ok,
        alert: Some(("NodeRejoined", 0)),
        meaning: "A node dropped its entries and joined again in the last ten minutes.",
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.has_rejoined), "back after dropping all entries")
        },
        remedy: "Its log says whether it was declared dead, or was unused and recalled.",
    },
    Rule {
        code: "frequent-elections",
        status: Status::Ok,
        alert: Some(("FrequentElections", 0)),
        meaning: "The metadata leader keeps changing.",
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.has_frequent_elections), "seeing frequent elections")
        },
        remedy: "Check the voters for a lack of CPU time, packet loss and a slow --data-dir.",
    },
    Rule {
        code: "high-latency",
        status: Status::Ok,
        alert: Some(("HighLatency", 10)),
        meaning: "More than 1% of requests take over 25 ms.",
        detect: |it| nodes_are(&it.nodes_with(|it| it.has_slow_requests), "slow to reply"),
        remedy: "Check `ringhold slowlog`, `ringhold hotkeys` and the CPU use.",
    },
    Rule {
        code: "slow-replication",
        status: Status::Ok,
        alert: Some(("ReplicationSlow", 10)),
        meaning: "More than 1% of writes wait over 25 ms for their replicas.",
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.has_slow_replication), "waiting long for replicas")
        },
        remedy: "Check the round trips in `ringhold node list`, and the CPU use of the other \
                 nodes.",
    },
];
