//! Tests of the layout with a large cluster. `.ci/top` tests the command in a real terminal.

use ringhold_client::bodies::{HealthStatus, HotKey, KeyField, Migration};
use serde_json::json;

use super::*;

/// Returns a cluster of 64 nodes, of which number 40 is dead.
fn large_cluster() -> Screen {
    let node = |number: u64| {
        json!({
            "name": format!("ringhold-production-{number}"), "requests_per_s": number * 1000,
            "hit_ratio": 1.0, "p50_us": 999, "p99_us": 12_300, "evictions_per_s": 45_600,
            "memory_used_bytes": 1023 << 20, "memory_limit_bytes": 1 << 30, "entries": 1,
        })
    };
    let nodes: Vec<_> = (1..=64).map(node).collect();
    let reports = serde_json::from_value(nodes.into()).unwrap();
    let mut overview = Overview { nodes: reports, ..Overview::default() };
    overview.health.status = HealthStatus::Warning;
    overview.health.summary = "One node is down.".into();
    let member = |number| ClusterNode {
        name: format!("ringhold-production-{number}"),
        state: "active".into(),
        alive: number != 40,
        primaries: 256,
        ..ClusterNode::default()
    };
    let key = |_| HotKey {
        key: KeyField::of(b"a\x1b[2J\n"),
        namespace: "web".into(),
        node: "n1".into(),
        per_s: 5.0,
        error_per_s: 0.0,
    };
    let drain = Operation {
        state: "running".into(),
        kind: "drain".into(),
        slots_done: 3,
        slots_total: 10,
        migration: Some(Migration { node: Some("n2".into()), ..Migration::default() }),
        ..Operation::default()
    };
    let nodes = (1..=64).map(member).map(Verbatim::from).collect();
    let requests = (0..20).map(key).map(Verbatim::from).collect();
    let data = Resources {
        cluster: Some(Cluster { nodes, moving: 7, ..Cluster::default() }.into()),
        hotkeys: Some(HotKeys { requests, bytes: Vec::new() }.into()),
        operations: Some(Operations { operations: vec![drain.into()] }.into()),
    };
    Screen::new(overview, data)
}

fn draw(screen: &mut Screen, width: u16, height: u16) -> Vec<String> {
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
    screen.draw(&mut buffer);
    (0..height).map(|y| (0..width).map(|x| buffer[(x, y)].symbol()).collect()).collect()
}

#[test]
fn every_section_of_64_nodes_fits_in_80_by_24() {
    let lines = draw(&mut large_cluster(), 80, 24);
    for (y, expected) in [
        (0, "WARNING One node is down."),
        (5, "ringhol…ion-40 dead"),
        (7, "ringhol…tion-2 active      256   2000 100.0%  999 µs 12.3 ms    1023 MiB   45.6k"),
        (16, "MOVES: 7 slots syncing"),
        (17, "drain n2       ███░░░░░░░ 30%"),
        (22, r"n1                  5  a\u{1b}[2J\n in web"),
        (23, "q quit   s sort: name   ↑↓ nodes 1-10 of 64"),
    ] {
        assert!(lines[y].starts_with(expected), "line {y} of {lines:#?}");
    }
}

#[test]
fn keys_scroll_and_sort_the_nodes() {
    let mut screen = large_cluster();
    for (key, y, expected) in [
        (KeyCode::End, 14, "ion-64"),
        (KeyCode::Down, 23, "55-64 of 64"),
        (KeyCode::PageUp, 23, "45-54 of 64"),
        (KeyCode::Char('s'), 6, "ion-64"),
    ] {
        screen.press(key);
        let lines = draw(&mut screen, 80, 24);
        assert!(lines[y].contains(expected), "{key}: {lines:#?}");
    }
}

#[test]
fn any_size_shows_how_to_quit() {
    for mut screen in [large_cluster(), Screen::new(Overview::default(), Resources::default())] {
        assert!(draw(&mut screen, 0, 0).is_empty());
        for (width, height) in [(1, 1), (1, 50), (20, 5), (300, 2), (300, 200)] {
            assert!(draw(&mut screen, width, height).pop().unwrap().starts_with('q'));
        }
    }
}

#[test]
fn snapshot_has_all_nodes_with_their_full_names() {
    assert_eq!(large_cluster().snapshot().matches("ringhold-production-").count(), 64);
}
