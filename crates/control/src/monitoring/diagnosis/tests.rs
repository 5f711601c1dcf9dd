//! Tests the diagnosis.

mod generated;

use ringhold_types::slot::SLOTS;

use super::*;
use crate::monitoring::condition::Storage;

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
        (3, Condition { lagging_peers: vec!["b".into()], ..fine() }, Some(("slow-links", warning))),
        (3, Condition { undeclared: vec!["b".into()], ..fine() }, Some(("undeclared", critical))),
        (
            3,
            Condition {
                storage: Storage { lacks_log_space: true, ..Storage::default() },
                ..fine()
            },
            Some(("write-log-space", warning)),
        ),
        (1, volatile(), None),
        (2, volatile(), Some(("no-data-dir", warning))),
        (3, volatile(), None),
    ] {
        let conditions = [("a".into(), fine()), ("b".into(), condition)].into();
        let health = Facts { alive_count, conditions, ..healthy() }.diagnose();
        assert_eq!(health.problems.first().map(|it| (&*it.code, it.status)), expected);
        assert_eq!(health.summary.starts_with("Node b is "), expected.is_some());
    }
}

#[test]
fn other_cluster_and_missing_votes_of_any_node_are_reported() {
    let split = Condition { other_clusters: vec!["x:7381".into()], ..Condition::default() };
    let forming = Condition { awaits_voters: true, ..Condition::default() };
    let health = with([Condition::default(), split, forming]).diagnose();
    let problems = Vec::from_iter(health.problems.iter().map(|it| (&*it.code, it.status)));
    assert_eq!(problems, [("two-clusters", Status::Critical), ("missing-voters", Status::Warning)]);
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
        (Facts { dead: dead(), slots: degraded, ..healthy() }, Status::Warning, "Nodes b and c", 2),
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

fn with(conditions: [Condition; 3]) -> Facts {
    let conditions = ["a", "b", "c"].map(str::to_owned).into_iter().zip(conditions).collect();
    Facts { conditions, ..healthy() }
}

#[test]
fn refused_write_is_traced_to_the_node_or_the_namespace_that_is_full() {
    let names = || vec!["jobs".to_owned()];
    for (storage, summary, remedy) in [
        (
            Storage { is_full: true, protected: names(), ..Storage::default() },
            "Node b is refusing writes, with the memory full of entries that may not be evicted \
             (in jobs).",
            "`ringhold cluster set maxmemory=SIZE`",
        ),
        (
            Storage { at_quota: names(), ..Storage::default() },
            "Namespace jobs is at the quota and refusing writes.",
            "`ringhold ns update jobs --quota SIZE`",
        ),
        (
            Storage::default(),
            "Node a is refusing requests for lack of memory, although it is not full now.",
            "split them",
        ),
    ] {
        let refusing = Condition { is_out_of_memory: true, ..Condition::default() };
        let full = Condition { storage, ..Condition::default() };
        let health = with([refusing, full, Condition::default()]).diagnose();
        assert_eq!((health.status, &*health.summary), (Status::Critical, summary));
        assert!(health.remedy.as_ref().unwrap().contains(remedy), "{health:?}");
    }
}

#[test]
fn loss_names_the_last_backup_from_before_it() {
    let backups = |times: &[u64]| Condition {
        backups: times.iter().map(|it| (*it, format!("/b/{it}"))).collect(),
        ..Condition::default()
    };
    let witness = Condition { loss: Some((50, 16_384)), ..backups(&[10]) };
    let health = with([witness, backups(&[40, 60]), backups(&[30])]).diagnose();
    assert!(health.summary.starts_with("16384 of 16384 slots lost"), "{health:?}");
    assert!(health.remedy.unwrap().contains("on node b: `ringhold restore --lost-slots /b/40`"));
}

#[test]
fn loss_advises_no_second_restore() {
    let backups = vec![(40, "/b/40".to_owned())];
    let restored =
        Condition { loss: Some((50, 16_384)), is_restored: true, backups, ..Condition::default() };
    let remedy = with([restored, Condition::default(), Condition::default()]).diagnose().remedy;
    assert!(remedy.is_some_and(|it| it.contains("by itself") && !it.contains("ringhold restore")));
}

#[test]
fn import_has_stopped_only_if_no_node_can_have_its_connection() {
    for (last, phase, is_stopped) in [
        (Some(vec![7]), Phase::Following, false),
        (None, Phase::Following, false),
        (Some(vec![8]), Phase::Ending, true),
        (Some(vec![7]), Phase::Stopped, true),
    ] {
        let conditions = [Some(vec![]), Some(vec![]), last]
            .map(|attached_imports| Condition { attached_imports, ..Condition::default() });
        let health = Facts { imports: vec![(7, phase)], ..with(conditions) }.diagnose();
        assert_eq!(health.status == Status::Critical, is_stopped, "{health:?}");
        assert!(health.summary.contains(" import "), "{health:?}");
    }
}

#[test]
fn erratic_node_is_named_only_while_requests_wait() {
    let witness = || Condition { erratic_peers: vec!["c".into()], ..Condition::default() };
    assert_eq!(with([witness(), witness(), Condition::default()]).diagnose().status, Status::Ok);
    let waiting = Condition { has_slow_replication: true, ..Condition::default() };
    let facts = with([witness(), waiting, Condition::default()]);
    assert!(facts.subjects().any(|subject| subject == ("erratic-nodes", "c".to_owned())));
    assert!(facts.diagnose().summary.starts_with("Node c is often slow"));
}
