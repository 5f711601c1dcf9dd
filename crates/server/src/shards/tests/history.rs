//! A linearizability checker for the history of one key, which searches the possible orders (Wing
//! and Gong, JPDC 1993).

use std::collections::BTreeSet;

/// An operation and its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get(Option<u64>),
    Set(u64),
    /// A write that failed for lack of memory and had no effect.
    Refused,
    /// Holds whether the entry existed.
    Delete(bool),
    /// Holds the counter's new value.
    Increment(u64),
    /// An eviction or a tick, which may have removed the entry.
    Reclaim,
}

/// An operation on one key, with its call and return times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) key: usize,
    pub(super) done: Operation,
    pub(super) called: u64,
    pub(super) returned: u64,
}

/// Returns whether the events on `key` have a valid sequential order in which each takes effect
/// between its call and its return. An entry may disappear at a [`Operation::Reclaim`], or at any
/// time if `may_vanish` is set.
pub(super) fn is_linearizable(events: &[Event], key: usize, may_vanish: bool) -> bool {
    let events: Vec<Event> = events.iter().copied().filter(|event| event.key == key).collect();
    assert!(events.len() <= 64, "a set of events fits in a u64 bitmask");
    let mut tried = BTreeSet::new();
    let mut open = vec![(0u64, None)];
    while let Some((passed, state)) = open.pop() {
        if passed.count_ones() as usize == events.len() {
            return true;
        }
        if !tried.insert((passed, state)) {
            continue;
        }
        let left = || (0..events.len()).filter(|idx| passed >> idx & 1 == 0);
        let first_return = left().map(|idx| events[idx].returned).min().unwrap_or(u64::MAX);
        // An operation can be next if it was called before any remaining operation returned.
        for idx in left().filter(|&idx| events[idx].called < first_return) {
            let is_lost = may_vanish || events[idx].done == Operation::Reclaim;
            for before in [Some(state), is_lost.then_some(None)].into_iter().flatten() {
                if let Some(after) = apply(events[idx].done, before) {
                    open.push((passed | 1 << idx, after));
                }
            }
        }
    }
    false
}

/// Returns the state after an operation, or `None` if its result is impossible in `state`.
fn apply(done: Operation, state: Option<u64>) -> Option<Option<u64>> {
    match done {
        Operation::Get(seen) => (seen == state).then_some(state),
        Operation::Set(value) => Some(Some(value)),
        Operation::Delete(was_there) => (was_there == state.is_some()).then_some(None),
        Operation::Increment(after) => (state.unwrap_or(0) + 1 == after).then_some(Some(after)),
        Operation::Refused | Operation::Reclaim => Some(state),
    }
}

#[test]
fn checker_accepts_only_linearizable_histories() {
    let event = |done, called, returned| Event { key: 0, done, called, returned };
    let check = |events: &[Event], expected| {
        assert_eq!(is_linearizable(events, 0, false), expected, "{events:?}");
    };
    let set = event(Operation::Set(1), 0, 1);
    check(&[set, event(Operation::Get(Some(1)), 2, 3)], true);
    check(&[set, event(Operation::Get(None), 2, 3)], false);
    check(&[event(Operation::Set(1), 0, 3), event(Operation::Get(None), 1, 2)], true);
    check(&[set, event(Operation::Reclaim, 2, 3), event(Operation::Get(None), 4, 5)], true);
    check(&[set, event(Operation::Get(None), 2, 3), event(Operation::Reclaim, 4, 5)], false);
    check(&[set, event(Operation::Set(5), 2, 6), event(Operation::Get(Some(5)), 3, 4)], true);
    // Once a read has seen the new value, no later read may see the old one.
    let seen = [event(Operation::Get(Some(5)), 3, 4), event(Operation::Get(Some(1)), 5, 6)];
    check(&[set, event(Operation::Set(5), 2, 9), seen[0], seen[1]], false);
    // Two increments cannot both return 1.
    let twice = event(Operation::Increment(1), 0, 9);
    check(&[twice, twice], false);
    check(&[twice, event(Operation::Increment(2), 0, 9)], true);
    check(
        &[set, event(Operation::Delete(true), 2, 3), event(Operation::Delete(true), 4, 5)],
        false,
    );
}
