//! Tests which peers count as erratic.

use ringhold_types::time::Instant;

use super::*;

/// Each peer has a function from the second to the number of its delayed replies in that second.
#[track_caller]
fn check(peers: &[fn(u32) -> u32], expected: &[&str]) {
    let mut round_trips = RoundTrips::default();
    for second in 0..30 {
        let echo = |delays: &fn(u32) -> u32| Echo {
            arrived_at: Instant(0),
            round_trip: Duration::from_micros(300),
            delayed_count: (0..=second).map(delays).sum(),
        };
        let names = ["a", "b", "c"].map(str::to_owned);
        round_trips.record(names.into_iter().zip(peers.iter().map(echo)).collect());
    }
    assert_eq!(round_trips.erratic(), expected);
}

#[test]
fn throttled_or_lossy_peer_is_named_despite_its_short_round_trip() {
    check(&[|_| 0, |_| 9], &["b"]);
    check(&[|second| second % 2, |second| u32::from(second == 20)], &["a"]);
    check(&[|_| 2], &["a"]);
}

#[test]
fn stall_past_trouble_and_own_trouble_name_no_peer() {
    check(&[|_| 0, |second| if (20..24).contains(&second) { 20 } else { 0 }], &[]);
    check(&[|_| 0, |second| if second < 15 { 9 } else { 0 }], &[]);
    check(&[|_| 2, |_| 3, |_| 2], &[]);
}
