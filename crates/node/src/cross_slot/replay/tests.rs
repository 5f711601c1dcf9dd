//! Compares the replay of random groups with their direct execution on counters.

use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;

use super::*;
use crate::encoding::encode_args;

type Counters = BTreeMap<(Slot, Arc<[u8]>), u64>;

fn slot_call(args: &[&[u8]]) -> SlotCall {
    let (namespace, command) = (NamespaceId::DEFAULT, encode_args(args).into());
    SlotCall { namespace, is_resp3: false, may_use_headroom: false, listener: None, command }
}

fn increment(counters: &mut Counters, slot: Slot, call: &SlotCall) -> Arc<[u8]> {
    let counter = counters.entry((slot, Arc::clone(&call.command))).or_default();
    *counter += 1;
    format!(":{counter}\r\n").into_bytes().into()
}

/// A program whose every key depends on all earlier replies.
fn run(
    mut state: u64,
    mut call: impl FnMut(Slot, SlotCall) -> Result<Arc<[u8]>, Failure>,
) -> Result<u64, Failure> {
    while !Prng::new(state).chance(1, 6) {
        let slot = Slot::new((state % 3) as u16).unwrap();
        let made = slot_call(&[b"INCR", &[(state % 2) as u8]]);
        state = Prng::new(state + u64::from(call(slot, made)?[1])).below(1 << 40);
    }
    Ok(state)
}

#[test]
fn exact_programs_of_any_round_match_their_direct_execution() {
    for first in (0..400).step_by(4) {
        let mut replay = Replay::default();
        let has_converged = (0..200).any(|_| {
            let (mut direct, mut exact_count) = (Counters::new(), 0);
            replay.begin_run();
            for (idx, seed) in (first..first + 4).enumerate() {
                replay.begin_program(idx, 5);
                let result = run(seed, |slot, call| replay.call(slot, call));
                if !replay.has_guessed() {
                    assert_eq!(
                        result,
                        run(seed, |slot, call| Ok(increment(&mut direct, slot, &call)))
                    );
                    exact_count += 1;
                }
            }
            let mut committed = Counters::new();
            for (slot, count) in replay.decision(exact_count) {
                for call in &replay.sent(slot)[..usize::try_from(count).unwrap()] {
                    increment(&mut committed, slot, call);
                }
            }
            assert_eq!(committed, direct);
            for slot in replay.take_diverged() {
                let counters = &mut Counters::new();
                let replies =
                    replay.sent(slot).iter().map(|it| increment(counters, slot, it)).collect();
                replay.set_draft(slot, Draft { replies, ..Draft::default() });
            }
            exact_count == 4
        });
        assert!(has_converged, "{first}");
    }
}

/// Returns the rounds that `program` takes if `reply` answers the commands of each round in turn.
fn round_count(
    program: impl Fn(&mut dyn FnMut(&str) -> Result<Arc<[u8]>, Failure>) -> Result<(), Failure>,
    reply: impl Fn(usize, &[u8]) -> &'static str,
) -> usize {
    let mut replay = Replay::default();
    let is_exact = |_: &usize| {
        replay.begin_run();
        replay.begin_program(0, 1000);
        drop(program(&mut |text| {
            let args = Vec::from_iter(text.split(' ').map(str::as_bytes));
            replay.call(Slot::MIN, slot_call(&args))
        }));
        for slot in replay.take_diverged() {
            let sent = replay.sent(slot).iter().enumerate();
            let replies = sent.map(|(idx, it)| reply(idx, &it.command).as_bytes().into()).collect();
            replay.set_draft(slot, Draft { replies, ..Draft::default() });
        }
        !replay.has_guessed()
    };
    (0..).find(is_exact).unwrap()
}

#[test]
fn rounds_do_not_grow_with_the_repetitions_of_a_dependent_call() {
    let rounds = round_count(
        |call| {
            (0..100).try_for_each(|_| match &*call("HGET meta max")? {
                b"$-1\r\n" => call("HSET meta max 1").map(drop),
                _ => Ok(()),
            })
        },
        |_, command| if command.starts_with(b"*3") { "$1\r\n1\r\n" } else { ":0\r\n" },
    );
    assert_eq!(rounds, 2, "a default for an existing field");
    let rounds = round_count(
        |call| loop {
            if &*call("RPOP queue")? == b"$-1\r\n" {
                return Ok(());
            }
        },
        |idx, _| if idx < 100 { "$1\r\nx\r\n" } else { "$-1\r\n" },
    );
    assert_eq!(rounds, 2, "a loop that empties a list");
}
