//! States the health of the cluster in one sentence, with a remedy for each problem.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringhold_cluster::map::health::{NodeCounts, SlotCounts};
use ringhold_cluster::map::view::View;
use ringhold_node::state::NodeState;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Now;

use super::condition::{Condition, LOSS_REPORT_TIME};
use crate::bodies::{Health, HealthProblem, HealthStatus as Status};
use crate::cluster::MemberStatus;
use crate::cluster::log_writer::DiskProblem;

/// From this many nodes on, a survivor cannot prove that its replicas are current.
const UNPROVABLE_NODES_MIN: usize = 17;
/// A backup is overdue after two intervals and this time.
const BACKUP_GRACE: Duration = Duration::from_secs(600);
/// A sentence names at most this many nodes.
const NAMES_MAX: usize = 3;

/// The observations that a diagnosis is based on. The default is a node that is not a member.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
struct Facts {
    alive_count: usize,
    has_quorum: bool,
    slots: SlotCounts,
    /// The smallest number of replicas of any slot.
    replicas: usize,
    dead: Vec<String>,
    unresponsive: Vec<String>,
    slow: Vec<String>,
    /// The number of slots whose in-sync replicas are all suspected.
    silent_slots: usize,
    missing_voters: usize,
    cut_links: usize,
    has_recent_reset: bool,
    is_loading: bool,
    stopped: Vec<String>,
    differences: Vec<&'static str>,
    has_restore_failed: bool,
    has_backup_failed: bool,
    is_backup_overdue: bool,
    /// The reports of the nodes, by name.
    conditions: BTreeMap<String, Condition>,
}

/// One kind of problem.
struct Rule {
    code: &'static str,
    status: Status,
    detect: fn(&Facts) -> Option<Finding>,
    /// `NAME` stands for the node of the finding.
    remedy: &'static str,
}

/// A problem that the cluster has.
struct Finding {
    summary: String,
    /// The affected node, if there is exactly one.
    node: Option<String>,
}

impl<T: Into<String>> From<T> for Finding {
    fn from(summary: T) -> Self {
        Self { summary: summary.into(), node: None }
    }
}

/// The kinds of problems, worst first.
const RULES: &[Rule] = &[
    Rule {
        code: "joining",
        status: Status::Critical,
        detect: |it| (it.alive_count == 0).then(|| "This node is not in a cluster yet.".into()),
        remedy: "Its log says why. Check --join, the cluster secret and the peer port.",
    },
    Rule {
        code: "no-quorum",
        status: Status::Critical,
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
        detect: |it| it.is_loading.then(|| "The cluster is loading its entries from disk.".into()),
        remedy: "Wait. The logs of the nodes show the progress.",
    },
    Rule {
        code: "unavailable",
        status: Status::Critical,
        detect: |it| {
            let count = if it.alive_count > 0 { usize::from(SLOTS) - it.slots.served } else { 0 };
            some(count, "slot has", "slots have", "no primary, so some keys are unavailable")
        },
        remedy: "Restart the failed nodes, or start a new one.",
    },
    Rule {
        code: "last-replica-silent",
        status: Status::Critical,
        detect: |it| some(it.silent_slots, "slot has", "slots have", "no responsive replica"),
        remedy: "Restore the unresponsive nodes. Entries that may not be evicted wait for them \
                 until you run `ringhold node remove NAME --dead --force`.",
    },
    Rule {
        code: "writes-lost",
        status: Status::Critical,
        detect: |it| nodes_are(&it.nodes_with(|it| it.has_lost_writes), "missing committed writes"),
        remedy: "A transaction of the last ten minutes was applied only in part. Check or delete \
                 the data that it wrote, and please report a bug.",
    },
    Rule {
        code: "disk-failing",
        status: Status::Critical,
        detect: |it| nodes_are(&it.disks(DiskProblem::Failing), "unable to write to disk"),
        remedy: "Free space in --data-dir or repair the disk, and do not restart: entries are \
                 kept. Failovers and changes wait while most voters cannot write.",
    },
    Rule {
        code: "requests-failing",
        status: Status::Critical,
        detect: |it| {
            nodes_are(&it.nodes_with(|it| it.is_failing_requests), "failing over 1% of requests")
        },
        remedy: "Solve the other problems first. Then check the network between the nodes and \
                 their CPU use. ringhold_errors_total has the causes.",
    },
    Rule {
        code: "unresponsive",
        status: Status::Warning,
        detect: |it| nodes_are(&it.unresponsive, "not responding"),
        remedy: "Check the process and the network. Other replicas take over if there is a quorum.",
    },
    Rule {
        code: "data-lost",
        status: Status::Warning,
        detect: |it| {
            let summary = "Some slots lost every replica in the last ten minutes and were emptied.";
            it.has_recent_reset.then(|| summary.into())
        },
        remedy: "Expect misses until the cache refills. More replicas or zones prevent this.",
    },
    Rule {
        code: "no-room",
        status: Status::Warning,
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
        detect: |it| nodes_are(&it.dead, "down"),
        remedy: "Restart each failed node, or run `ringhold node remove NAME --dead`.",
    },
    Rule {
        code: "stopped-nodes",
        status: Status::Warning,
        detect: |it| nodes_are(&it.stopped, "stopped, and the cluster lacks those replicas"),
        remedy: "Start each one again, or run `ringhold node remove NAME --dead`.",
    },
    Rule {
        code: "slow-nodes",
        status: Status::Warning,
        detect: |it| nodes_are(&it.slow, "too slow to hold slots"),
        remedy: "Check the network for delay, packet loss and a wrong MTU. Slots move back once \
                 the links have recovered.",
    },
    Rule {
        code: "degraded",
        status: Status::Warning,
        detect: |it| some(it.slots.degraded, "slot has", "slots have", "too few replicas"),
        remedy: "Stop no node until they have been copied. If that stalls, add a node or memory.",
    },
    Rule {
        code: "missing-voters",
        status: Status::Warning,
        detect: |it| some(it.missing_voters, "voter is", "voters are", "missing"),
        remedy: "Start another node, or a witness, to keep a quorum through the next failure.",
    },
    Rule {
        code: "stuck-voters",
        status: Status::Warning,
        detect: |it| nodes_are(&it.all(|it| &it.stuck_voters), "not storing the metadata log"),
        remedy: "Check the disk of --data-dir. If it works, stop the node, delete the file `meta` \
                 there, and start it.",
    },
    Rule {
        code: "disk-full",
        status: Status::Warning,
        detect: |it| nodes_are(&it.disks(DiskProblem::Full), "out of disk space"),
        remedy: "Free space in --data-dir. The metadata log has only its reserve left.",
    },
    Rule {
        code: "disk-slow",
        status: Status::Warning,
        detect: |it| nodes_are(&it.disks(DiskProblem::Slow), "slow to write to disk"),
        remedy: "Put --data-dir on a disk that is less busy, because failovers wait for it.",
    },
    Rule {
        code: "slow-links",
        status: Status::Warning,
        detect: |it| nodes_are(&it.all(|it| &it.lagging_peers), "at the end of a slow link"),
        remedy: "Check the network for delay, packet loss and a wrong MTU.",
    },
    Rule {
        code: "failover-backoff",
        status: Status::Warning,
        detect: |it| {
            let summary = "Nodes keep stalling, so failovers wait longer.";
            it.conditions.values().any(|it| it.is_backing_off).then(|| summary.into())
        },
        remedy: "Check the machines for CPU limits, overload and swapping.",
    },
    Rule {
        code: "cut-links",
        status: Status::Warning,
        detect: |it| some(it.cut_links, "node is", "nodes are", "reachable only through a relay"),
        remedy: "Check the network and firewall between the nodes.",
    },
    Rule {
        code: "protection-optional",
        status: Status::Warning,
        detect: |it| {
            let state = format!("open to anyone without: {}", it.all(|it| &it.optional).join(", "));
            nodes_are(&it.nodes_with(|it| !it.optional.is_empty()), &state)
        },
        remedy: "Remove --allow-without once all nodes and clients use the protection.",
    },
    Rule {
        code: "settings-differ",
        status: Status::Warning,
        detect: |it| {
            let names = it.differences.join(", ");
            (!names.is_empty()).then(|| format!("The nodes differ in {names}.").into())
        },
        remedy: "Compare them with `ringhold cluster get`, and give all nodes the same values.",
    },
    Rule {
        code: "restore-failed",
        status: Status::Warning,
        detect: |it| it.has_restore_failed.then(|| "A backup was not restored in full.".into()),
        remedy: "The log of the node that tried says why. Use `ringhold restore` if you need \
                 the entries, and then send BGSAVE.",
    },
    Rule {
        code: "backup-failed",
        status: Status::Warning,
        detect: |it| it.has_backup_failed.then(|| "The last scheduled backup failed.".into()),
        remedy: "The log of the node that tried says why. Check the free space in --backup-dir.",
    },
    Rule {
        code: "backup-overdue",
        status: Status::Warning,
        detect: |it| it.is_backup_overdue.then(|| "The last good backup is too old.".into()),
        remedy: "Check that a node with --backup-dir is running, or raise --backup-interval.",
    },
    Rule {
        code: "no-data-dir",
        status: Status::Warning,
        detect: |it| {
            let is_pair = it.alive_count == 2 && it.dead.is_empty() && it.stopped.is_empty();
            let state = "running without --data-dir, so a restart of voters can empty the cache";
            nodes_are(&it.nodes_with(|it| it.lacks_data_dir), state)
                .filter(|_| is_pair || it.alive_count >= UNPROVABLE_NODES_MIN)
        },
        remedy: "Restart one node at a time with --data-dir. Two nodes can add a witness instead.",
    },
];

impl Health {
    /// Diagnoses the cluster from what this node knows, the settings in which the nodes differ, and
    /// their reports.
    pub(crate) fn of(
        status: &MemberStatus,
        node: &NodeState,
        differences: Vec<&'static str>,
        conditions: BTreeMap<String, Condition>,
        now: Now,
    ) -> Self {
        let view = status.view().filter(|view| view.map.is_alive(view.me));
        let facts = view.map(|view| Facts::of(&view, status, node, now)).unwrap_or_default();
        Facts { differences, conditions, ..facts }.diagnose()
    }
}

impl Facts {
    fn of(view: &View, status: &MemberStatus, node: &NodeState, now: Now) -> Self {
        let (map, voters) = (&view.map, status.voter_status());
        let backup_age = node.clock.wall(now).unix().0.saturating_sub(map.backups().saved_ms);
        let (backup_age, now) =
            (Duration::from_millis(backup_age).min(node.uptime(now)), now.instant);
        let stopped = map.nodes().filter(|(id, it)| !it.is_alive && map.is_stopped(*id));
        let dead = map.nodes().filter(|(_, it)| !it.is_alive && !it.state.is_draining());
        let suspects =
            map.nodes().filter(|(id, it)| it.is_alive && voters.suspects.contains(&it.member(*id)));
        let slow = map.nodes().filter(|(id, it)| it.is_alive && map.is_slow(it.member(*id)));
        let reset_at = status.change_counts().reset_at;
        Self {
            alive_count: NodeCounts::of(map).alive,
            has_quorum: view.has_quorum(now),
            slots: SlotCounts::of(map),
            replicas: map.configs().map(|(config, _)| config.isr.len()).min().unwrap_or(0),
            dead: dead.map(|(_, it)| it.name.to_string()).collect(),
            unresponsive: suspects.map(|(_, it)| it.name.to_string()).collect(),
            missing_voters: voters.missing_voters(map).unwrap_or(0),
            slow: slow.map(|(_, it)| it.name.to_string()).collect(),
            silent_slots: voters.silent_slot_count(map),
            cut_links: status.cut_links(),
            is_loading: node.loading.is_active(),
            stopped: stopped.map(|(_, it)| it.name.to_string()).collect(),
            differences: Vec::new(),
            conditions: BTreeMap::new(),
            has_restore_failed: map.backups().has_restore_failed,
            has_backup_failed: map.backups().has_failed(),
            is_backup_overdue: map
                .backup_interval()
                .is_some_and(|it| backup_age > 2 * it + BACKUP_GRACE),
            has_recent_reset: reset_at.is_some_and(|at| now.since(at) < LOSS_REPORT_TIME),
        }
    }

    fn nodes_with(&self, has_problem: impl Fn(&Condition) -> bool) -> Vec<String> {
        self.conditions.iter().filter(|(_, it)| has_problem(it)).map(|it| it.0.clone()).collect()
    }

    fn disks(&self, problem: DiskProblem) -> Vec<String> {
        self.nodes_with(|it| it.disk == Some(problem))
    }

    /// Returns the union of a list that each node reports.
    fn all(&self, list: fn(&Condition) -> &Vec<String>) -> Vec<String> {
        let union: BTreeSet<_> = self.conditions.values().flat_map(list).collect();
        union.into_iter().cloned().collect()
    }

    fn diagnose(self) -> Health {
        let problem = |&Rule { code, status, detect, remedy }| {
            let Finding { summary, node } = detect(&self)?;
            let remedy = remedy.replace("NAME", node.as_deref().unwrap_or("NAME"));
            Some(HealthProblem { code: code.into(), status, summary, remedy })
        };
        let problems: Vec<_> = RULES.iter().filter_map(problem).collect();
        let worst = problems.first();
        Health {
            status: worst.map_or(Status::Ok, |it| it.status),
            summary: worst.map_or_else(|| self.healthy_summary(), |it| it.summary.clone()),
            remedy: worst.map(|it| it.remedy.clone()),
            problems,
            unresponsive: self.unresponsive,
            slow: self.slow,
        }
    }

    fn healthy_summary(&self) -> String {
        let nodes = match self.alive_count {
            1 => "One node serves all keys".to_owned(),
            count => format!("All {count} nodes are up"),
        };
        let moving = if self.slots.moving > 0 { "; slots are moving" } else { "" };
        match self.replicas {
            0 | 1 => format!("{nodes}, without replication{moving}."),
            count => format!("{nodes} and every key has {count} replicas{moving}."),
        }
    }
}

fn some(count: usize, singular: &str, plural: &str, rest: &str) -> Option<Finding> {
    (count > 0)
        .then(|| format!("{count} {} {rest}.", if count == 1 { singular } else { plural }).into())
}

fn nodes_are(names: &[String], state: &str) -> Option<Finding> {
    let summary = match names.split_last()? {
        (only, []) => format!("Node {only} is {state}."),
        _ if names.len() > NAMES_MAX => format!("{} nodes are {state}.", names.len()),
        (last, others) => format!("Nodes {} and {last} are {state}.", others.join(", ")),
    };
    Some(Finding { summary, node: names.first().filter(|_| names.len() == 1).cloned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> Facts {
        let slots = SlotCounts { served: SLOTS.into(), ..SlotCounts::default() };
        Facts { alive_count: 3, has_quorum: true, replicas: 2, slots, ..Facts::default() }
    }

    #[test]
    fn remedy_names_the_only_affected_node() {
        let remedy = Facts { dead: vec!["n3".into()], ..healthy() }.diagnose().remedy.unwrap();
        assert!(remedy.contains("`ringhold node remove n3 --dead`"), "{remedy}");
    }

    #[test]
    fn problem_of_any_node_is_a_problem_of_the_cluster() {
        let (fine, warning, critical) = (Condition::default, Status::Warning, Status::Critical);
        let disk = |problem| Condition { disk: Some(problem), ..fine() };
        let volatile = || Condition { lacks_data_dir: true, ..fine() };
        for (alive_count, condition, expected) in [
            (3, disk(DiskProblem::Failing), Some(("disk-failing", critical))),
            (3, disk(DiskProblem::Full), Some(("disk-full", warning))),
            (3, disk(DiskProblem::Slow), Some(("disk-slow", warning))),
            (3, Condition { has_lost_writes: true, ..fine() }, Some(("writes-lost", critical))),
            (
                3,
                Condition { is_failing_requests: true, ..fine() },
                Some(("requests-failing", critical)),
            ),
            (
                3,
                Condition { stuck_voters: vec!["b".into()], ..fine() },
                Some(("stuck-voters", warning)),
            ),
            (
                3,
                Condition { optional: vec!["tls".into()], ..fine() },
                Some(("protection-optional", warning)),
            ),
            (
                3,
                Condition { lagging_peers: vec!["b".into()], ..fine() },
                Some(("slow-links", warning)),
            ),
            (
                3,
                Condition { undeclared: vec!["b".into()], ..fine() },
                Some(("undeclared", critical)),
            ),
            (1, volatile(), None),
            (2, volatile(), Some(("no-data-dir", warning))),
            (16, volatile(), None),
            (17, volatile(), Some(("no-data-dir", warning))),
        ] {
            let conditions = [("a".into(), fine()), ("b".into(), condition)].into();
            let health = Facts { alive_count, conditions, ..healthy() }.diagnose();
            assert_eq!(health.problems.first().map(|it| (&*it.code, it.status)), expected);
            assert_eq!(health.summary.starts_with("Node b is "), expected.is_some());
        }
    }

    #[test]
    fn the_worst_problem_is_the_summary() {
        let dead = || vec!["b".to_owned(), "c".to_owned()];
        let degraded = SlotCounts { degraded: 1, ..healthy().slots };
        for (facts, status, start, count) in [
            (healthy(), Status::Ok, "All 3 nodes are up and every key has 2 replicas.", 0),
            (Facts { slow: dead(), ..healthy() }, Status::Warning, "Nodes b and c are too slow", 1),
            (Facts { silent_slots: 2, ..healthy() }, Status::Critical, "2 slots have no resp", 1),
            (Facts::default(), Status::Critical, "This node is not in a cluster", 1),
            (Facts { slots: degraded, ..healthy() }, Status::Warning, "1 slot has too few", 1),
            (
                Facts { dead: dead(), slots: degraded, ..healthy() },
                Status::Warning,
                "Nodes b and c",
                2,
            ),
            (
                Facts { dead: dead(), has_quorum: false, ..healthy() },
                Status::Critical,
                "This node cannot",
                2,
            ),
        ] {
            let health = facts.diagnose();
            assert!(health.summary.starts_with(start), "{health:?}");
            assert_eq!((health.status, health.problems.len()), (status, count));
            assert_eq!(health.remedy.is_some(), count > 0);
        }
    }
}
