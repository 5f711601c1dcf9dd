//! States the health of the cluster in one sentence, with a remedy for each problem.

mod findings;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringhold_cluster::map::health::{NodeCounts, SlotCounts};
use ringhold_cluster::map::imports::Phase;
use ringhold_cluster::map::view::View;
use ringhold_node::state::NodeState;
use ringhold_types::time::Now;

use self::findings::Finding;
use self::rules::{RULES, Rule};
use super::condition::Condition;
use ringhold_client::bodies::{Health, HealthProblem, HealthStatus as Status};
use ringhold_server::status::DiskProblem;
use ringhold_server::status::MemberStatus;

/// A backup is overdue after two intervals and this time.
const BACKUP_GRACE: Duration = Duration::from_secs(600);
/// The most subjects of one problem in the metrics, which every node of a large cluster exports.
const SUBJECTS_MAX: usize = 32;

/// The observations that a diagnosis is based on. The default is a node that is not a member.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(crate) struct Facts {
    alive_count: usize,
    witness_count: usize,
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
    imports: Vec<(u64, Phase)>,
    is_loading: bool,
    stopped: Vec<String>,
    differences: Vec<&'static str>,
    has_restore_failed: bool,
    has_backup_failed: bool,
    is_backup_overdue: bool,
    /// The reports of the nodes, by name.
    conditions: BTreeMap<String, Condition>,
}

impl Facts {
    /// Gathers what this node knows, the settings in which the nodes differ, and their reports.
    pub(crate) fn gather(
        status: &MemberStatus,
        node: &NodeState,
        differences: Vec<&'static str>,
        conditions: BTreeMap<String, Condition>,
        now: Now,
    ) -> Self {
        let view = status.view().filter(|view| view.map.is_alive(view.me));
        let facts = view.map(|view| Self::of(&view, status, node, now)).unwrap_or_default();
        Self { differences, conditions, ..facts }
    }

    /// Returns the code of every kind of problem, and whether the cluster has it.
    pub(crate) fn codes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        RULES.iter().map(|it| (it.code, (it.detect)(self).is_some()))
    }

    /// Returns the code of each problem that the cluster has, once with each of its subjects.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = (&'static str, String)> {
        RULES.iter().flat_map(|rule| {
            let subjects = (rule.detect)(self).into_iter().flat_map(|finding| finding.subjects);
            subjects.take(SUBJECTS_MAX).map(|subject| (rule.code, subject))
        })
    }

    /// Returns the round trips from `node` to its peers.
    pub(crate) fn round_trips(&self, node: &str) -> impl Iterator<Item = (&String, &Duration)> {
        self.conditions.get(node).into_iter().flat_map(|it| &it.round_trips)
    }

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
        let witnesses = map.nodes().filter(|(_, it)| it.is_alive && it.announced.is_witness);
        Self {
            alive_count: NodeCounts::of(map).alive,
            witness_count: witnesses.count(),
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
            imports: map.imports().by_id.iter().map(|(id, it)| (*id, it.phase)).collect(),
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

    /// Completes `state` with the entries that fill the memory.
    fn full_of(&self, state: &str) -> String {
        let names = self.all(|it| &it.storage.protected).join(", ");
        let place = if names.is_empty() { String::new() } else { format!(" (in {names})") };
        format!("{state} of entries that may not be evicted{place}")
    }

    /// Returns whether an import has failed, or all nodes report that it has no connection.
    fn has_stopped_import(&self) -> bool {
        let attached = self.conditions.values().map(|it| it.attached_imports.as_ref());
        let attached = attached.collect::<Option<Vec<_>>>();
        let attached = attached.filter(|it| it.len() + self.witness_count >= self.alive_count);
        self.imports.iter().any(|(id, phase)| {
            *phase == Phase::Stopped
                || attached.as_ref().is_some_and(|all| all.iter().all(|it| !it.contains(id)))
        })
    }

    pub(crate) fn diagnose(self) -> Health {
        let problem = |&Rule { code, status, detect, remedy: general, .. }| {
            let Finding { summary, subjects, remedy } =
                detect(&self).filter(|_| status != Status::Ok)?;
            let remedy = remedy.unwrap_or_else(|| general.to_owned());
            let remedy =
                if let [only] = &subjects[..] { remedy.replace("NAME", only) } else { remedy };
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
        let import = if self.imports.is_empty() { "" } else { "; an import is running" };
        match self.replicas {
            0 | 1 => format!("{nodes}, without replication{moving}{import}."),
            count => format!("{nodes} and every key has {count} replicas{moving}{import}."),
        }
    }
}
