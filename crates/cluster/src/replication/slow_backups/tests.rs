//! Tests of slow backup detection.

use ringhold_types::id::{Incarnation, NodeId};

use super::*;

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

fn at(ms: u64) -> Instant {
    Instant(0).after(Duration::from_millis(ms))
}

/// Reports the latencies `took` of two members, in milliseconds, every 10 ms for 5 s. Returns how
/// many milliseconds passed before the first was classified as slow.
fn slow_since(paces: &mut Paces, from_ms: u64, took: [u64; 2]) -> Option<u64> {
    let mut found = None;
    for ms in (from_ms..from_ms + 5000).step_by(10) {
        for (node, took) in (1..).zip(took) {
            paces.note(at(ms), member(node), Duration::from_millis(took));
        }
        paces.judge(at(ms));
        assert!(!paces.is_slow(at(ms), member(2)), "the second backup is never classified as slow");
        if paces.is_slow(at(ms), member(1)) {
            found = found.or(Some(ms - from_ms));
        }
    }
    found
}

#[test]
fn who_alone_is_late_with_everything_for_a_second_is_slow_once_a_minute() {
    let paces = &mut Paces::default();
    assert_eq!(slow_since(paces, 0, [200, 1]), None, "200 ms is not late");
    assert_eq!(
        slow_since(paces, 10_000, [300, 300]),
        None,
        "if all backups are late, this node may be at fault"
    );
    assert_eq!(slow_since(paces, 20_000, [1, 1]), None);
    assert_eq!(slow_since(paces, 30_000, [201, 1]), Some(1000));
    assert_eq!(slow_since(paces, 60_000, [300, 1]), None, "it was already removed 30 s ago");
    assert_eq!(
        slow_since(paces, 95_000, [300, 1]),
        Some(0),
        "it is still late after the removal interval"
    );
    for ms in (200_000..203_000).step_by(10) {
        // One timely acknowledgment every 500 ms keeps a backup from being slow.
        let took = if ms % 500 == 0 { 10 } else { 300 };
        paces.note(at(ms), member(1), Duration::from_millis(took));
        paces.note(at(ms), member(2), Duration::from_millis(1));
        paces.judge(at(ms));
        assert!(!paces.is_slow(at(ms), member(1)));
    }
}
