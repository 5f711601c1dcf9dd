//! Tests of client routing and retries.

use ringhold_ring::owners::Owners;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Instant;

use super::*;

const WITHIN: Duration = Duration::from_secs(5);

/// Returns a table of three nodes. Nodes 0 and 1 own every slot, and node 1 is the primary of the
/// odd slots.
fn table() -> Table {
    let owners = |nodes: [u16; 2]| {
        let mut owners = Owners::NONE;
        assert!(nodes.into_iter().all(|node| owners.push(NodeIdx(node))));
        owners
    };
    let groups = vec![owners([0, 1]), owners([1, 0])];
    Table::new(3, groups, (0..SLOTS).map(|slot| slot % 2).collect())
        .expect("the table is consistent")
}

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("the slot number is valid")
}

#[test]
fn the_primary_is_asked_first_then_its_backup_then_anybody() {
    let (table, budget) = (table(), Budget::new());
    let mut call = Call::new(Effect::Write, WITHIN);
    for expected in [1, 0, 2, 1] {
        let node = call.target(&table, slot(7), |_| true).expect("the table has nodes");
        assert_eq!(node, NodeIdx(expected));
        let next = call.judge(Heard::NotAsked, (node, &table), || (Duration::ZERO, 1), &budget);
        assert!(matches!(next, Next::Again { .. }), "{next:?}");
    }
    let mut call = Call::new(Effect::Read, WITHIN);
    assert_eq!(call.target(&table, slot(7), |node| node != NodeIdx(1)), Some(NodeIdx(0)));
    assert_eq!(call.target(&table, slot(7), |node| node == NodeIdx(2)), Some(NodeIdx(2)));
    assert_eq!(
        call.target(&table, slot(7), |_| false),
        Some(NodeIdx(1)),
        "the primary may have recovered"
    );
    assert_eq!(call.target(&Table::unknown(0), slot(7), |_| true), None);
}

#[test]
fn a_key_that_is_spread_is_asked_for_anywhere_for_a_while() {
    let at = |secs| Instant(0).after(Duration::from_secs(secs));
    let (table, budget, spread) = (table(), Budget::new(), Spread::new(5));
    assert!(!spread.has(b"k", || at(0)));
    spread.note(b"k", at(100));
    assert!(spread.has(b"k", || at(109)) && !spread.has(b"k", || at(110)));
    assert!(!spread.has(b"another", || at(100)));
    for (number, expected) in [(3, 0), (4, 1), (5, 2)] {
        let mut call = Call::new(Effect::Read, WITHIN).anywhere(number);
        let node = call.target(&table, slot(7), |_| true).expect("the table has nodes");
        assert_eq!(node, NodeIdx(expected));
        let next = call.judge(Heard::NotAsked, (node, &table), || (Duration::ZERO, 1), &budget);
        assert!(matches!(next, Next::Again { .. }), "{next:?}");
        let second = if expected == 1 { 0 } else { 1 };
        assert_eq!(
            call.target(&table, slot(7), |_| true),
            Some(NodeIdx(second)),
            "retries use the normal order"
        );
    }
}

#[test]
fn a_write_is_sent_again_only_when_nothing_was_done() {
    let (table, budget) = (table(), Budget::new());
    for (heard, read, write) in [
        (Heard::Status(204), Next::Take, Next::Take),
        (Heard::Status(404), Next::Take, Next::Take),
        (Heard::Status(412), Next::Take, Next::Take),
        (Heard::Status(507), Next::Take, Next::Take),
        (Heard::Status(504), Next::NotDone, Next::Unknown),
        (Heard::Status(502), Next::NotDone, Next::Unknown),
        (Heard::Silence, Next::NotDone, Next::Unknown),
        (Heard::Status(503), Next::NotDone, Next::NotDone),
        (Heard::Status(429), Next::NotDone, Next::NotDone),
        (Heard::NotAsked, Next::NotDone, Next::NotDone),
    ] {
        for (effect, last) in [(Effect::Read, read), (Effect::Write, write)] {
            let ask = |past| {
                let mut call = Call::new(effect, WITHIN);
                call.judge(heard, (NodeIdx(0), &table), || (past, 3), &budget)
            };
            let (first, late) = (ask(Duration::ZERO), ask(WITHIN));
            assert_eq!(late, last, "{heard:?} {effect:?}");
            let is_again = matches!(first, Next::Again { .. });
            assert_eq!(is_again, last == Next::NotDone, "{heard:?} {effect:?}: {first:?}");
        }
    }
}

#[test]
fn waits_grow_up_to_a_limit_and_a_spent_budget_makes_them_long() {
    let (table, budget) = (table(), Budget::new());
    let mut call = Call::new(Effect::Write, Duration::MAX);
    let mut wait = |random| {
        let heard = Heard::Status(503);
        match call.judge(heard, (NodeIdx(0), &table), || (Duration::ZERO, random), &budget) {
            Next::Again { after } => after,
            next @ (Next::Take | Next::NotDone | Next::Unknown) => panic!("{next:?}"),
        }
    };
    let waits: Vec<Duration> = (0..BUDGET_MAX).map(|number| wait(u64::from(number))).collect();
    assert!(waits[0] <= 2 * BACKOFF_MIN && waits[0] >= BACKOFF_MIN, "{:?}", waits[0]);
    assert!(waits[10..].iter().all(|wait| (BACKOFF_MAX / 2..=BACKOFF_MAX).contains(wait)));
    assert!(waits[10..].iter().any(|wait| *wait != waits[10]), "backoff has jitter");
    assert_eq!(wait(0), BACKOFF_MAX);
    let mut other = Call::new(Effect::Read, WITHIN);
    let taken = |budget| {
        let mut call = Call::new(Effect::Read, WITHIN);
        call.judge(Heard::Status(200), (NodeIdx(0), &table), || (Duration::ZERO, 0), budget)
    };
    assert_eq!(taken(&budget), Next::Take);
    let next = other.judge(Heard::NotAsked, (NodeIdx(0), &table), || (Duration::ZERO, 0), &budget);
    assert_eq!(next, Next::Again { after: Duration::ZERO }, "a response earns one retry");
}

#[test]
fn a_table_that_does_not_fit_is_refused() {
    let mut owners = Owners::NONE;
    assert!(owners.push(NodeIdx(3)));
    let all = |group| vec![group; usize::from(SLOTS)];
    for (count, group_of, expected) in [
        (4, vec![0; 7], Some(TableError::SlotCount(7))),
        (4, all(1), Some(TableError::NoGroup(1))),
        (3, all(0), Some(TableError::NoNode(3))),
        (4, all(0), None),
    ] {
        assert_eq!(Table::new(count, vec![owners], group_of).err(), expected);
    }
}
