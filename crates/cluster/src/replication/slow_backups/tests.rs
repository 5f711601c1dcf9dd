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
fn slow_since(latencies: &mut AckLatencies, from_ms: u64, took: [u64; 2]) -> Option<u64> {
    let mut found = None;
    for ms in (from_ms..from_ms + 5000).step_by(10) {
        for (node, took) in (1..).zip(took) {
            latencies.record(at(ms), member(node), Duration::from_millis(took));
        }
        latencies.classify(at(ms));
        assert!(
            !latencies.is_slow(at(ms), member(2)),
            "the second backup is never classified as slow"
        );
        if latencies.is_slow(at(ms), member(1)) {
            found = found.or(Some(ms - from_ms));
        }
    }
    found
}

#[test]
fn only_late_backup_is_slow_after_a_second_at_most_once_a_minute() {
    let latencies = &mut AckLatencies::default();
    assert_eq!(slow_since(latencies, 0, [200, 1]), None, "200 ms is not late");
    assert_eq!(
        slow_since(latencies, 10_000, [300, 300]),
        None,
        "if all backups are late, this node may be at fault"
    );
    assert_eq!(slow_since(latencies, 20_000, [1, 1]), None);
    assert_eq!(slow_since(latencies, 30_000, [201, 1]), Some(1000));
    assert_eq!(slow_since(latencies, 60_000, [300, 1]), None, "it was already removed 30 s ago");
    assert_eq!(
        slow_since(latencies, 95_000, [300, 1]),
        Some(0),
        "it is still late after the removal interval"
    );
    for ms in (200_000..203_000).step_by(10) {
        // One timely acknowledgment every 500 ms keeps a backup from being slow.
        let took = if ms % 500 == 0 { 10 } else { 300 };
        latencies.record(at(ms), member(1), Duration::from_millis(took));
        latencies.record(at(ms), member(2), Duration::from_millis(1));
        latencies.classify(at(ms));
        assert!(!latencies.is_slow(at(ms), member(1)));
    }
}
