//! Tests of the history checker.

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::check::per_key::{KeyOp, TimedOp, generations, split};
use crate::check::relaxed::Serving;
use crate::check::search::{Verdict, linearizable};
use crate::check::{Anomaly, brute_force, check};
use crate::history::{CacheHit, CallId, History, Key, Layout, Operation, Outcome, Reply, Value};
use crate::machine::HostId;
use crate::time::{MILLISECOND, Moment};

const NEVER: u64 = u64::MAX;

fn timed(invoked: u64, returned: u64, op: KeyOp) -> TimedOp {
    let [invoked, returned] = [Moment(invoked), Moment(returned)];
    TimedOp { op, invoked, returned, vanishes_from: Moment::NEVER }
}

fn vanishing(invoked: u64, returned: u64, value: u64, from: u64) -> TimedOp {
    TimedOp { vanishes_from: Moment(from), ..timed(invoked, returned, KeyOp::Write(Value(value))) }
}

fn assert_verdict(ops: &[TimedOp], expected: bool) {
    let found = linearizable(ops, 1_000_000);
    assert_eq!(found, if expected { Verdict::Yes } else { Verdict::No }, "{ops:?}");
    assert_eq!(brute_force::linearizable(ops), expected, "{ops:?}");
}

fn read(value: u64) -> KeyOp {
    KeyOp::Read(Value(value))
}

fn write(value: u64) -> KeyOp {
    KeyOp::Write(Value(value))
}

#[test]
fn read_returns_the_latest_completed_write() {
    assert_verdict(&[timed(0, 1, write(1)), timed(2, 3, read(1))], true);
    assert_verdict(&[timed(0, 1, write(1)), timed(2, 3, read(0))], false);
    assert_verdict(&[timed(0, 1, write(1)), timed(2, 3, write(2)), timed(4, 5, read(1))], false);
}

#[test]
fn concurrent_write_may_or_may_not_be_seen() {
    assert_verdict(&[timed(0, 5, write(1)), timed(2, 3, read(0))], true);
    assert_verdict(&[timed(0, 5, write(1)), timed(2, 3, read(1))], true);
    assert_verdict(&[timed(0, 5, write(1)), timed(1, 2, read(1)), timed(3, 4, read(0))], false);
}

#[test]
fn in_doubt_write_applies_late_or_never() {
    assert_verdict(&[timed(0, NEVER, write(1)), timed(2, 3, read(0)), timed(4, 5, read(1))], true);
    assert_verdict(&[timed(0, NEVER, write(1)), timed(2, 3, read(1)), timed(4, 5, read(0))], false);
    assert_verdict(&[timed(0, NEVER, write(1)), timed(2, 3, read(0))], true);
}

#[test]
fn delete_can_reveal_an_in_doubt_write() {
    let deleted = |found| KeyOp::Delete(Some(found));
    assert_verdict(&[timed(0, NEVER, write(1)), timed(2, 3, deleted(true))], true);
    assert_verdict(
        &[timed(0, NEVER, write(1)), timed(2, 3, deleted(true)), timed(4, 5, deleted(true))],
        false,
    );
    let twice = [timed(0, NEVER, write(1)), timed(0, NEVER, write(2))];
    assert_verdict(
        &[twice[0], twice[1], timed(2, 3, deleted(true)), timed(4, 5, deleted(true))],
        true,
    );
}

#[test]
fn key_may_expire_after_its_deadline_and_stays_absent() {
    assert_verdict(&[vanishing(0, 1, 1, 10), timed(11, 12, read(0))], true);
    assert_verdict(&[vanishing(0, 1, 1, 10), timed(8, 9, read(0))], false);
    assert_verdict(&[vanishing(0, 1, 1, 10), timed(8, 10, read(0))], true);
    assert_verdict(
        &[vanishing(0, 1, 1, 10), timed(11, 12, read(0)), timed(13, 14, read(1))],
        false,
    );
    // A read that finds the key gone (at 10 or later) cannot precede a read that returned earlier.
    let overlapping = [timed(8, 20, read(0)), timed(8, 9, read(1)), timed(11, 12, read(1))];
    assert_verdict(&[vanishing(0, 1, 1, 10), overlapping[0], overlapping[1], overlapping[2]], true);
}

#[test]
fn counter_applies_each_increment_once() {
    let incr = |sum| KeyOp::Incr(Some(Value(sum)));
    assert_verdict(&[timed(0, 1, incr(1)), timed(2, 3, incr(2)), timed(4, 5, read(2))], true);
    assert_verdict(&[timed(0, 1, incr(1)), timed(2, 3, incr(3))], false);
    assert_verdict(
        &[timed(0, 1, incr(1)), timed(0, NEVER, KeyOp::Incr(None)), timed(2, 3, incr(3))],
        true,
    );
}

/// Generates a random single-key history from a correct register, then sometimes corrupts one
/// operation.
fn random_ops(prng: &mut Prng) -> Vec<TimedOp> {
    let count = 2 + prng.below(6);
    let has_counters = prng.chance(1, 4);
    let has_ttl = prng.chance(1, 3);
    let mut points: Vec<(u64, u64)> = (0..count).map(|idx| (prng.below(20), idx)).collect();
    points.sort_unstable();
    let (mut ops, mut value, mut gone_at) = (Vec::new(), 0, NEVER);
    for (at, idx) in points {
        if at >= gone_at && prng.chance(1, 2) {
            (value, gone_at) = (0, NEVER);
        }
        let own = idx + 1;
        let mut from = NEVER;
        let is_done = !prng.chance(1, 5);
        let happens = is_done || prng.chance(1, 2);
        let guess = if prng.chance(1, 2) { value } else { prng.below(count + 1) };
        let (op, after) = match prng.below(if has_counters { 5 } else { 4 }) {
            0 | 4 if has_counters => (KeyOp::Incr(is_done.then_some(Value(value + 1))), value + 1),
            0 => (read(value), value),
            1 if has_counters => (read(value), value),
            1 => (write(own), own),
            2 => (KeyOp::Delete(is_done.then_some(value != 0)), 0),
            _ if is_done && guess != value => (KeyOp::CasFailed(Value(guess)), value),
            _ if has_counters => (read(value), value),
            _ => (KeyOp::Cas(Value(value), Value(own)), own),
        };
        if has_ttl && matches!(op, KeyOp::Write(_) | KeyOp::Cas(..)) {
            from = at + prng.below(8);
        }
        let is_read = matches!(op, KeyOp::Read(_) | KeyOp::CasFailed(_));
        let returned = if is_done || is_read { at + prng.below(6) } else { NEVER };
        let invoked = at.saturating_sub(prng.below(6));
        ops.push(TimedOp { vanishes_from: Moment(from), ..timed(invoked, returned, op) });
        if happens || is_read {
            if after != value {
                gone_at = from;
            }
            value = after;
        }
    }
    if prng.chance(1, 2) {
        let count = ops.len() as u64;
        let op = &mut ops[usize::try_from(prng.below(count)).unwrap()];
        if let KeyOp::Read(_) = op.op {
            op.op = read(prng.below(count + 1));
        } else if op.returned != Moment::NEVER {
            op.returned = Moment(op.invoked.0);
        }
    }
    ops.sort_by_key(|op| op.invoked);
    ops
}

#[test]
fn search_agrees_with_brute_force() {
    let (mut yes, mut no) = (0, 0);
    for seed in 0..20_000 {
        let ops = random_ops(&mut Prng::new(seed));
        let expected = brute_force::linearizable(&ops);
        let found = linearizable(&ops, 10_000_000);
        let expected_verdict = if expected { Verdict::Yes } else { Verdict::No };
        assert_eq!(found, expected_verdict, "seed {seed}: {ops:#?}");
        *(if expected { &mut yes } else { &mut no }) += 1;
    }
    assert!(yes > 1500, "only {yes} linearizable histories");
    assert!(no > 1500, "only {no} non-linearizable histories");
}

fn done(value: u64, generation: u64, version: u64) -> Outcome {
    Outcome::Done(Reply { value: Value(value), is_applied: true, version, generation })
}

/// Builds one client's history from operations with their invocation and return times.
fn history(calls: &[(Operation, u64, u64, Outcome)]) -> History {
    let mut history = History::default();
    for (idx, (operation, invoked, returned, outcome)) in (0..).zip(calls) {
        history.invoked(HostId(0), CallId(idx), operation.clone(), Moment(*invoked));
        history.returned(HostId(0), CallId(idx), *outcome, Moment(*returned));
    }
    history
}

fn kind(calls: &[(Operation, u64, u64, Outcome)]) -> Option<&'static str> {
    check(&history(calls)).err().map(|Anomaly { kind, .. }| kind)
}

#[test]
fn reset_slot_starts_empty_and_generation_never_decreases() {
    let set = Operation::Set(Key(1), Value(7));
    let get = Operation::Get(Key(1));
    let call = |operation: &Operation, at: u64, outcome| (operation.clone(), at, at + 1, outcome);
    let first = call(&set, 0, done(0, 1, 0));
    assert_eq!(kind(&[first.clone(), call(&get, 2, done(0, 2, 0))]), None);
    assert_eq!(kind(&[first.clone(), call(&get, 2, done(0, 1, 0))]), Some("not-linearizable"));
    let old = [first.clone(), call(&get, 2, done(0, 2, 0)), call(&get, 4, done(7, 1, 0))];
    assert_eq!(kind(&old), Some("generation-back"));
    let carried = [first, call(&get, 2, done(7, 2, 0))];
    assert_eq!(kind(&carried), Some("value-in-two-generations"));
}

#[test]
fn version_never_decreases_and_identifies_one_value() {
    let set = |value| Operation::Set(Key(1), Value(value));
    let call = |operation: Operation, at: u64, outcome| (operation, at, at + 1, outcome);
    let first = call(set(7), 0, done(0, 1, 50));
    assert_eq!(kind(&[first.clone(), call(set(8), 2, done(0, 1, 51))]), None);
    assert_eq!(kind(&[first.clone(), call(set(8), 2, done(0, 1, 50))]), Some("version-back"));
    assert_eq!(kind(&[first, call(set(8), 2, done(0, 1, 49))]), Some("version-back"));
    let both = [(set(7), 0, 3, done(0, 1, 50)), (set(8), 1, 2, done(0, 1, 50))];
    assert_eq!(kind(&both), Some("version-of-two-values"));
}

#[test]
fn rejected_write_is_ignored_and_evictable_key_may_vanish() {
    let set = Operation::Set(Key(1), Value(7));
    let get = Operation::Get(Key(1));
    let refused = [(set.clone(), 0, 1, Outcome::NotApplied), (get.clone(), 2, 3, done(0, 1, 0))];
    assert_eq!(kind(&refused), None);
    let seen = [(set.clone(), 0, 1, Outcome::NotApplied), (get.clone(), 2, 3, done(7, 1, 0))];
    assert_eq!(kind(&seen), Some("not-linearizable"));
    let mut evicted = history(&[(set, 0, 1, done(0, 1, 0)), (get, 2, 3, done(0, 1, 0))]);
    assert!(check(&evicted).is_err());
    evicted.may_evict(Key(1), Moment::ZERO);
    assert_eq!(check(&evicted), Ok(()));
}

#[test]
fn key_may_expire_early_by_the_clock_skew() {
    const MS: u64 = MILLISECOND;
    let ttl = Duration::from_millis(1051);
    let set = (Operation::SetFor(Key(1), Value(7), ttl), 100 * MS, 101 * MS, done(0, 1, 0));
    let get = |at: u64| (Operation::Get(Key(1)), at, at + 1, done(0, 1, 0));
    let kind_with = |ahead: u64, at: u64| {
        let mut history = history(&[set.clone(), get(at)]);
        for (node, ahead) in [(0, 0), (1, ahead)] {
            let now = Now { instant: Instant(0), unix_micros: 1_000_000 + ahead };
            history.clocks.record(HostId(node), Moment::ZERO, now);
        }
        check(&history).err().map(|anomaly| anomaly.kind)
    };
    assert_eq!(kind_with(0, 1101 * MS), None);
    assert_eq!(kind_with(0, 1099 * MS), Some("not-linearizable"));
    assert_eq!(kind_with(210_000, 901 * MS), None);
    assert_eq!(kind_with(210_000, 899 * MS), Some("not-linearizable"));
}

#[test]
fn reset_discards_earlier_writes_and_versions() {
    let set = |value, at: u64, version| {
        (Operation::Set(Key(1), Value(value)), at, at + 1, done(0, 1, version))
    };
    let get = |value, at: u64| (Operation::Get(Key(1)), at, at + 1, done(value, 1, 0));
    let kind_with = |calls: &[_], reset: Option<u64>| {
        let mut history = history(calls);
        reset.into_iter().for_each(|at| history.reset(Key(1), 2, Moment(at)));
        check(&history).err().map(|anomaly| anomaly.kind)
    };
    let lost = [set(7, 0, 9), get(0, 20)];
    assert_eq!(kind_with(&lost, None), Some("not-linearizable"));
    assert_eq!(kind_with(&lost, Some(10)), None);
    assert_eq!(kind_with(&[set(7, 0, 9), get(0, 5)], Some(10)), Some("not-linearizable"));
    assert_eq!(kind_with(&[set(7, 12, 9), get(0, 20)], Some(10)), Some("not-linearizable"));
    let back = [set(7, 0, 9), set(8, 20, 5)];
    assert_eq!(kind_with(&back, None), Some("version-back"));
    assert_eq!(kind_with(&back, Some(10)), None);
    assert_eq!(kind_with(&[set(7, 12, 9), set(8, 20, 5)], Some(10)), Some("version-back"));
}

#[test]
fn in_doubt_write_belongs_to_the_generation_that_read_it() {
    let set = (Operation::Set(Key(1), Value(7)), 0, 0, Outcome::Unknown);
    let get = |at: u64, value, generation| {
        (Operation::Get(Key(1)), at, at + 1, done(value, generation, 0))
    };
    let calls = [set, get(1, 0, 1), get(3, 7, 2), get(5, 7, 2)];
    assert_eq!(kind(&calls), None);
    let keys = split(&history(&calls));
    let split = generations(&keys[0]).unwrap();
    assert_eq!(
        split.iter().map(|(generation, ops)| (*generation, ops.len())).collect::<Vec<_>>(),
        [(1, 1), (2, 3)]
    );
}

#[test]
fn in_doubt_write_seen_only_by_a_delete_fits_any_generation() {
    let set = (Operation::Set(Key(1), Value(7)), 0, 0, Outcome::Unknown);
    let delete = |at: u64| (Operation::Delete(Key(1)), at, at + 1, done(0, 1, 0));
    let get = |at: u64| (Operation::Get(Key(1)), at, at + 1, done(0, 2, 0));
    assert_eq!(kind(&[set.clone(), delete(1), get(3)]), None);
    let twice = [set, delete(1), delete(3), get(5)];
    assert_eq!(
        kind(&twice),
        Some("not-linearizable"),
        "one write cannot explain two successful deletes"
    );
}

#[test]
fn explanation_ends_at_the_offending_operation() {
    let set = |value, at: u64| (Operation::Set(Key(1), Value(value)), at, at + 1, done(0, 1, 0));
    let get = |value, at: u64| (Operation::Get(Key(1)), at, at + 1, done(value, 1, 0));
    let calls = [set(1, 0), get(1, 2), set(2, 4), get(1, 6), get(2, 8)];
    let anomaly = check(&history(&calls)).unwrap_err();
    assert!(anomaly.text.trim_end().ends_with("read 1"), "{}", anomaly.text);
}

/// Generates the history of a correct store: `count` operations by 12 clients on `keys` keys, some
/// of them in doubt.
fn large_history(count: u64, keys: u64, seed: u64) -> History {
    let mut prng = Prng::new(seed);
    let mut history = History::default();
    let mut values = vec![0; usize::try_from(keys).unwrap()];
    let mut free_at = [0; 12];
    for idx in 0..count {
        let client = usize::try_from(prng.below(12)).unwrap();
        let invoked = free_at[client] + 1 + prng.below(50);
        let point = free_at.iter().copied().max().unwrap().max(invoked) + 1;
        let returned = point + 1 + prng.below(50);
        free_at[client] = returned;
        let key = usize::try_from(prng.below(keys)).unwrap();
        let call = CallId(u32::try_from(idx).unwrap());
        let key_of = Key(u32::try_from(key).unwrap());
        let host = HostId(u32::try_from(client).unwrap());
        let is_read = prng.chance(1, 2);
        let (operation, reply) = if is_read {
            (Operation::Get(key_of), values[key])
        } else {
            (Operation::Set(key_of, Value(idx + 1)), 0)
        };
        let is_known = !prng.chance(1, 100);
        if !is_read && (is_known || prng.chance(1, 2)) {
            values[key] = idx + 1;
        }
        history.invoked(host, call, operation, Moment(invoked));
        let outcome = if is_known { done(reply, 1, 0) } else { Outcome::Unknown };
        history.returned(host, call, outcome, Moment(returned));
    }
    history
}

#[test]
fn large_history_needs_few_search_steps() {
    let history = large_history(100_000, 200, 1);
    assert_eq!(check(&history), Ok(()));
    for key in split(&history) {
        for (_, ops) in generations(&key).unwrap() {
            let steps_max = ops.len() as u64 * 100;
            assert_eq!(linearizable(&ops, steps_max), Verdict::Yes, "key {:?}", key.key);
        }
    }
}

#[test]
fn search_stops_at_its_step_limit() {
    let ops = [timed(0, 1, write(1)), timed(2, 3, read(1)), timed(4, 5, read(2))];
    assert_eq!(linearizable(&ops, 1), Verdict::Undecided);
}

#[test]
fn near_cache_hit_must_be_within_its_staleness_bound() {
    const BOUND: Duration = Duration::from_millis(96);
    let at = |ms: u64| Moment(ms * MILLISECOND);
    let (client, key) = (HostId(0), Key(1));
    let history = |used_at: Moment| {
        let mut history = History::default();
        let ops = [
            (Operation::Set(key, Value(5)), 0, 10),
            (Operation::Get(key), 20, 30),
            (Operation::Set(key, Value(6)), 100, 200),
        ];
        for (call, (operation, begun, ended)) in (0..).map(CallId).zip(ops) {
            history.invoked(client, call, operation, at(begun));
            let reply = Reply { value: Value(5), is_applied: true, version: 0, generation: 1 };
            history.returned(client, call, Outcome::Done(reply), at(ended));
        }
        let hit = CacheHit { key, value: Value(5), at: used_at, within: BOUND };
        history.record_cache_hit(client, CallId(1), hit);
        history
    };
    // The write took effect by 200 ms. In true time the bound may be 4% longer than on the client's
    // clock.
    assert_eq!(check(&history(at(300))), Ok(()));
    let Err(Anomaly { kind, text }) = check(&history(at(301))) else {
        panic!("the stale value must be detected")
    };
    assert_eq!(kind, "stale", "{text}");
    let mut unread = history(at(300));
    let hit = CacheHit { key, value: Value(7), at: at(300), within: BOUND };
    unread.record_cache_hit(client, CallId(1), hit);
    assert!(check(&unread).is_err(), "this value was never written");
}

/// Returns the anomaly kind found if, after `calls`, a client reads keys 1 and 2 together from time
/// 20 to 21 and gets `seen`.
fn anomaly_of_read(
    calls: &[(Operation, u64, u64, Outcome)],
    seen: [u64; 2],
) -> Option<&'static str> {
    let (mut history, client, call) = (history(calls), HostId(1), CallId(0));
    history.invoked(client, call, Operation::GetMany(vec![Key(1), Key(2)]), Moment(20));
    history.record_values(client, call, seen.map(Value).to_vec());
    history.returned(client, call, done(0, 1, 0), Moment(21));
    check(&history).err().map(|anomaly| anomaly.kind)
}

#[test]
fn multi_key_write_in_one_slot_is_read_atomically() {
    const FRACTURED: Option<&str> = Some("fractured-read");
    let both = |one, other| Operation::SetMany(vec![(Key(1), Value(one)), (Key(2), Value(other))]);
    let ok = done(0, 1, 0);
    for outcome in [ok, Outcome::Unknown] {
        let calls = [(both(1, 2), 0, 1, ok), (both(3, 4), 10, 30, outcome)];
        assert_eq!(anomaly_of_read(&calls, [1, 2]), None);
        assert_eq!(anomaly_of_read(&calls, [3, 4]), None);
        assert_eq!(anomaly_of_read(&calls, [3, 2]), FRACTURED);
        assert_eq!(anomaly_of_read(&calls[1..], [3, 0]), FRACTURED);
    }
    let with = |other, at| [(both(1, 2), 10, 30, ok), (other, at, at + 1, ok)];
    assert_eq!(anomaly_of_read(&with(both(3, 4), 12), [1, 4]), FRACTURED, "interleaved");
    assert_eq!(anomaly_of_read(&with(Operation::Set(Key(2), Value(4)), 5), [1, 4]), FRACTURED);
    assert_eq!(anomaly_of_read(&with(Operation::Set(Key(2), Value(4)), 12), [1, 4]), None);
    assert_eq!(anomaly_of_read(&with(Operation::Delete(Key(2)), 12), [1, 0]), None);
    assert_eq!(anomaly_of_read(&with(Operation::Delete(Key(2)), 25), [1, 0]), FRACTURED);
}

#[test]
fn write_across_groups_must_be_atomic_only_in_the_single_layout() {
    let write = Operation::SetMany(vec![(Key(1), Value(1)), (Key(9), Value(2))]);
    let mut history = history(&[(write, 10, 30, done(0, 1, 0))]);
    let (client, call) = (HostId(1), CallId(0));
    history.invoked(client, call, Operation::GetMany(vec![Key(1), Key(9)]), Moment(20));
    history.record_values(client, call, vec![Value(1), Value::ABSENT]);
    history.returned(client, call, done(0, 1, 0), Moment(21));
    assert_eq!(check(&history), Ok(()));
    history.layout = Layout::Single;
    assert_eq!(check(&history).map_err(|anomaly| anomaly.kind), Err("fractured-read"));
}

/// Returns whether `calls` (times in ms) are valid for a relaxed namespace.
///
/// The second primary starts with `next` at 500 ms and lacks everything appended from 100 ms on.
/// The first primary serves until `until`.
fn is_valid_when_relaxed(calls: &[(Operation, u64, u64)], next: Serving, until: u64) -> bool {
    let at = |ms| Moment(ms * MILLISECOND);
    let call = |(operation, ms, seen): &(Operation, u64, u64)| {
        (operation.clone(), at(*ms).0, at(ms + 1).0, done(*seen, 1, 0))
    };
    let mut history = history(&calls.iter().map(call).collect::<Vec<_>>());
    let (old, new) = (HostId(1), HostId(2));
    history.tenures.note(old, 0, Some(Serving { epoch: 1, ..next }), at(0));
    history.tenures.note(old, 0, Some(Serving { epoch: 1, seq: next.seq + 1, ..next }), at(100));
    history.tenures.note(new, 0, Some(next), at(500));
    history.tenures.note(old, 0, None, at(until));
    check(&history).is_ok()
}

#[test]
fn relaxed_failover_bounds_loss_and_staleness() {
    let failover = Serving { generation: 1, epoch: 2, is_clean: false, seq: 1 };
    let set = |value, ms| (Operation::Set(Key(1), Value(value)), ms, 0);
    let get = |value, ms| (Operation::Get(Key(1)), ms, value);
    let lost = |ms| [set(1, 10), set(2, ms), get(1, 600)];
    assert!(is_valid_when_relaxed(&lost(109), failover, 200));
    assert!(!is_valid_when_relaxed(&lost(111), failover, 200));
    assert!(!is_valid_when_relaxed(&lost(90), failover, 200));
    assert!(!is_valid_when_relaxed(&lost(109), Serving { is_clean: true, ..failover }, 200));
    let stale = |value, ms| [set(1, 10), set(2, 20), set(3, 600), get(value, ms)];
    assert!(is_valid_when_relaxed(&stale(2, 700), failover, 800));
    assert!(!is_valid_when_relaxed(&stale(1, 700), failover, 800));
    assert!(!is_valid_when_relaxed(&stale(2, 900), failover, 800));
    assert!(!is_valid_when_relaxed(&stale(2, 11_000), failover, 20_000));
}
