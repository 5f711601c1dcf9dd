//! Tests of client routing and retries.

use ringhold_ring::owners::Owners;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Instant;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a table of three nodes. Nodes 0 and 1 own every slot, and node 1 is the primary of the
/// odd slots.
fn table() -> RoutingTable {
    let owners = |nodes: [u16; 2]| {
        let mut owners = Owners::NONE;
        assert!(nodes.into_iter().all(|node| owners.push(NodeIdx(node))));
        owners
    };
    let groups = vec![owners([0, 1]), owners([1, 0])];
    RoutingTable::new(3, groups, (0..SLOTS).map(|slot| slot % 2).collect())
        .expect("the table is consistent")
}

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("the slot number is valid")
}

#[test]
fn tries_primary_then_backup_then_other_nodes() {
    let (table, budget) = (table(), RetryBudget::new());
    let mut call = Call::new(Effect::Write, TIMEOUT);
    for expected in [1, 0, 2, 1] {
        let node = call.target(&table, slot(7), |_| true).expect("the table has nodes");
        assert_eq!(node, NodeIdx(expected));
        let next =
            call.decide(AttemptOutcome::NotSent, node, &table, || (Duration::ZERO, 1), &budget);
        assert!(matches!(next, RetryDecision::Retry { .. }), "{next:?}");
    }
    let mut call = Call::new(Effect::Read, TIMEOUT);
    assert_eq!(call.target(&table, slot(7), |node| node != NodeIdx(1)), Some(NodeIdx(0)));
    assert_eq!(call.target(&table, slot(7), |node| node == NodeIdx(2)), Some(NodeIdx(2)));
    assert_eq!(
        call.target(&table, slot(7), |_| false),
        Some(NodeIdx(1)),
        "the primary may have recovered"
    );
    assert_eq!(call.target(&RoutingTable::unknown(0), slot(7), |_| true), None);
}

#[test]
fn hot_key_reads_go_to_any_node_until_the_hint_expires() {
    let at = |secs| Instant(0).after(Duration::from_secs(secs));
    let (table, budget, hot_keys) = (table(), RetryBudget::new(), HotKeySet::new(5));
    assert!(!hot_keys.contains(b"k", || at(0)));
    hot_keys.insert(b"k", at(100));
    assert!(hot_keys.contains(b"k", || at(109)) && !hot_keys.contains(b"k", || at(110)));
    assert!(!hot_keys.contains(b"another", || at(100)));
    for (number, expected) in [(3, 0), (4, 1), (5, 2)] {
        let mut call = Call::new(Effect::Read, TIMEOUT).via_any_node(number);
        let node = call.target(&table, slot(7), |_| true).expect("the table has nodes");
        assert_eq!(node, NodeIdx(expected));
        let next =
            call.decide(AttemptOutcome::NotSent, node, &table, || (Duration::ZERO, 1), &budget);
        assert!(matches!(next, RetryDecision::Retry { .. }), "{next:?}");
        let second = if expected == 1 { 0 } else { 1 };
        assert_eq!(
            call.target(&table, slot(7), |_| true),
            Some(NodeIdx(second)),
            "retries use the normal order"
        );
    }
}

#[test]
fn write_is_retried_only_if_not_executed() {
    let (table, budget) = (table(), RetryBudget::new());
    for (outcome, read, write) in [
        (AttemptOutcome::Status(204), RetryDecision::Accept, RetryDecision::Accept),
        (AttemptOutcome::Status(404), RetryDecision::Accept, RetryDecision::Accept),
        (AttemptOutcome::Status(412), RetryDecision::Accept, RetryDecision::Accept),
        (AttemptOutcome::Status(507), RetryDecision::Accept, RetryDecision::Accept),
        (AttemptOutcome::Status(504), RetryDecision::NotExecuted, RetryDecision::Unknown),
        (AttemptOutcome::Status(502), RetryDecision::NotExecuted, RetryDecision::Unknown),
        (AttemptOutcome::NoResponse, RetryDecision::NotExecuted, RetryDecision::Unknown),
        (AttemptOutcome::Status(503), RetryDecision::NotExecuted, RetryDecision::NotExecuted),
        (AttemptOutcome::Status(429), RetryDecision::NotExecuted, RetryDecision::NotExecuted),
        (AttemptOutcome::NotSent, RetryDecision::NotExecuted, RetryDecision::NotExecuted),
    ] {
        for (effect, last) in [(Effect::Read, read), (Effect::Write, write)] {
            let decide_after = |elapsed| {
                let mut call = Call::new(effect, TIMEOUT);
                call.decide(outcome, NodeIdx(0), &table, || (elapsed, 3), &budget)
            };
            let (first, late) = (decide_after(Duration::ZERO), decide_after(TIMEOUT));
            assert_eq!(late, last, "{outcome:?} {effect:?}");
            let is_retry = matches!(first, RetryDecision::Retry { .. });
            assert_eq!(
                is_retry,
                last == RetryDecision::NotExecuted,
                "{outcome:?} {effect:?}: {first:?}"
            );
        }
    }
}

#[test]
fn backoff_grows_and_is_maximal_when_the_budget_is_empty() {
    let (table, budget) = (table(), RetryBudget::new());
    let mut call = Call::new(Effect::Write, Duration::MAX);
    let mut wait = |random| {
        let outcome = AttemptOutcome::Status(503);
        match call.decide(outcome, NodeIdx(0), &table, || (Duration::ZERO, random), &budget) {
            RetryDecision::Retry { after } => after,
            next
            @ (RetryDecision::Accept | RetryDecision::NotExecuted | RetryDecision::Unknown) => {
                panic!("{next:?}")
            }
        }
    };
    let waits: Vec<Duration> = (0..BUDGET_MAX).map(|number| wait(u64::from(number))).collect();
    assert!(waits[0] <= 2 * BACKOFF_MIN && waits[0] >= BACKOFF_MIN, "{:?}", waits[0]);
    assert!(waits[10..].iter().all(|wait| (BACKOFF_MAX / 2..=BACKOFF_MAX).contains(wait)));
    assert!(waits[10..].iter().any(|wait| *wait != waits[10]), "backoff has jitter");
    assert_eq!(wait(0), BACKOFF_MAX);
    let mut other = Call::new(Effect::Read, TIMEOUT);
    let taken = |budget| {
        let mut call = Call::new(Effect::Read, TIMEOUT);
        call.decide(AttemptOutcome::Status(200), NodeIdx(0), &table, || (Duration::ZERO, 0), budget)
    };
    assert_eq!(taken(&budget), RetryDecision::Accept);
    let next =
        other.decide(AttemptOutcome::NotSent, NodeIdx(0), &table, || (Duration::ZERO, 0), &budget);
    assert_eq!(next, RetryDecision::Retry { after: Duration::ZERO }, "a response earns one retry");
}

#[test]
fn inconsistent_table_is_rejected() {
    let mut owners = Owners::NONE;
    assert!(owners.push(NodeIdx(3)));
    let all = |group| vec![group; usize::from(SLOTS)];
    for (count, group_of, expected) in [
        (4, vec![0; 7], Some(TableError::SlotCount(7))),
        (4, all(1), Some(TableError::NoGroup(1))),
        (3, all(0), Some(TableError::NoNode(3))),
        (4, all(0), None),
    ] {
        assert_eq!(RoutingTable::new(count, vec![owners], group_of).err(), expected);
    }
}

#[test]
fn write_with_an_id_is_repeated_and_never_reported_as_not_executed_after_that() {
    use AttemptOutcome::{IdRefused, NoResponse, Status};
    let (lanes, table, budget) = (Lanes::default(), RoutingTable::unknown(3), RetryBudget::new());
    let since = KnownMap { cluster: 1, idx: Default::default() };
    let begin = |name| {
        let id = lanes.take(Slot::MIN, || Some(name)).unwrap();
        Call::new(Effect::Write, RETENTION).with_id(id, Slot::MIN, since)
    };
    let decide = |call: &mut Call, outcome, secs| {
        call.decide(outcome, NodeIdx(0), &table, || (Duration::from_secs(secs), 0), &budget)
    };
    for (outcome, secs, decision) in [
        (Status(200), 1, RetryDecision::Accept),
        (Status(401), 1, RetryDecision::Unknown),
        (Status(503), 20, RetryDecision::Unknown),
        (IdRefused, 20, RetryDecision::Unknown),
    ] {
        let mut call = begin(1);
        assert!(matches!(decide(&mut call, NoResponse, 0), RetryDecision::Retry { .. }));
        assert_eq!(call.tag().unwrap().to_string(), "1.1.1.0");
        assert_eq!(decide(&mut call, outcome, secs), decision);
        call.release(&lanes);
    }
    begin(2).release(&lanes);
    let mut call = begin(3);
    assert_eq!(call.tag(), SentId::parse(b"2.2"));
    assert!(matches!(decide(&mut call, IdRefused, 0), RetryDecision::Retry { .. }));
    assert_eq!(decide(&mut call, NoResponse, 0), RetryDecision::Unknown);
}
