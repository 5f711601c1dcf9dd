//! Tests of the evidence for overload.

use ringhold_types::id::{Incarnation, NodeId};

use super::*;

const TICK: Duration = Duration::from_millis(10);

fn at(millis: u64) -> Instant {
    Instant(0).after(Duration::from_millis(millis))
}

#[test]
fn stall_adds_bounded_slack_that_punctual_ticks_remove() {
    let mut overload = Overload::default();
    overload.tick(at(0), TICK);
    overload.tick(at(50), TICK);
    assert_eq!(overload.slack(), Duration::ZERO);
    overload.tick(at(60_000), TICK);
    assert_eq!(overload.slack(), SLACK_MAX);
    (1..=800).for_each(|tick| overload.tick(at(60_000 + 10 * tick), TICK));
    assert_eq!(overload.slack(), Duration::ZERO);
}

#[test]
fn one_slow_peer_adds_no_slack_but_two_do() {
    let member = |node| Member { node: NodeId(node), incarnation: Incarnation(1) };
    let mut overload = Overload::default();
    overload.note_reply(at(900), member(1), at(0));
    overload.note_reply(at(950), member(1), at(50));
    assert_eq!(overload.slack(), Duration::ZERO);
    overload.note_reply(at(1000), member(2), at(950));
    assert_eq!(overload.slack(), TICK * SLACK_FACTOR);
}
