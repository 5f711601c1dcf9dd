//! Which member the reports of faulty links point to.

use ringhold_types::id::{Incarnation, MapIdx, NodeId};

use super::*;
use crate::map::node::{NodeName, Registration};
use crate::map::{BootstrapParams, ClusterId, Settings};

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

/// Returns a map with the nodes 1 to `count`.
fn map_of(count: u32) -> Map {
    let params = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::DEFAULT,
        slots: 4,
    };
    let name = |node: u32| NodeName::new(&format!("n{node}")).unwrap();
    let mut map = Map::bootstrap(params, name(1), Registration::of(1, 1, "a:1"));
    let register = |node: u32| {
        let announced = Box::new(Registration::of(node.into(), node.into(), "a:1"));
        Command::Register { name: name(node), after: Incarnation(0), announced }
    };
    let commands = Vec::from_iter((2..=count).map(register).chain([Command::EnableVersion4]));
    map.apply(MapIdx(map.idx.0 + 1), 1, &commands);
    map
}

/// Runs node 1 as the leader for five seconds, and returns the slow nodes. Each link is a reporter
/// and its peer.
fn run(map: &mut Map, late: &[(u32, u32)], stalled: &[(u32, u32)]) -> Vec<u32> {
    let mut slow = SlowMembers::new(member(1));
    for now in (0..100).map(|tick| Instant(0).after(Duration::from_millis(50 * tick))) {
        for by in map.members() {
            let peers = |links: &[(u32, u32)]| {
                links.iter().filter(|it| member(it.0) == by).map(|it| member(it.1)).collect()
            };
            slow.record(now, by, LinkReport { late: peers(late), stalled: peers(stalled) });
        }
        let mut commands = Vec::new();
        slow.poll(now, map, |_| true, &mut commands);
        map.apply(MapIdx(map.idx.0 + 1), 1, &commands);
    }
    map.slow_members().iter().map(|it| it.node.0).collect()
}

#[test]
fn member_with_the_most_late_links_is_slow_until_all_recover() {
    let map = &mut map_of(3);
    assert_eq!(run(map, &[(1, 2), (3, 2)], &[]), [2]);
    assert_eq!(run(map, &[(3, 2)], &[]), [2]);
    assert_eq!(run(map, &[], &[]), [0; 0]);
    assert_eq!(run(map, &[(1, 2), (1, 3)], &[]), [1]);
}

#[test]
fn late_links_that_point_to_no_member_mark_none() {
    assert_eq!(run(&mut map_of(3), &[(1, 2), (2, 1)], &[]), [0; 0]);
    assert_eq!(run(&mut map_of(3), &[(1, 2), (2, 3), (3, 1)], &[]), [0; 0]);
}

#[test]
fn stall_counts_only_if_both_ends_report_it_and_a_tie_spares_the_leader() {
    assert_eq!(run(&mut map_of(3), &[], &[(1, 2), (3, 2)]), [0; 0]);
    assert_eq!(run(&mut map_of(2), &[], &[(1, 2), (2, 1)]), [2]);
}

#[test]
fn late_member_keeps_its_slots_if_writes_need_it() {
    let map = &mut map_of(3);
    (map.settings.replicas, map.settings.insync_min) = (3, 3);
    assert_eq!(run(map, &[(1, 2), (3, 2)], &[]), [0; 0]);
}

#[test]
fn at_most_a_third_of_the_members_are_slow() {
    assert_eq!(run(&mut map_of(5), &[(1, 4), (2, 4), (3, 4), (1, 5), (2, 5), (3, 5)], &[]), [5]);
}
