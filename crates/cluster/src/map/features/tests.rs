//! The commands of feature versions 3 and 4.

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::node::Weight;

use super::*;
use crate::codec::{Decode, Encode};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, NodeState, Registration};
use crate::map::snapshots::SnapshotChange;
use crate::map::stops::StopScope;
use crate::map::{BootstrapParams, ClusterId, Settings};

fn apply(map: &mut Map, command: Command) {
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
    assert_eq!(Map::from_bytes(&map.to_bytes()).as_ref(), Ok(&*map));
}

fn start_with(map: &mut Map, name: &str, change: impl FnOnce(&mut Registration)) -> Member {
    let name = NodeName::new(name).unwrap();
    let after = map.node_by_name(&name).map(|it| it.1.incarnation).unwrap_or_default();
    let mut announced = Box::new(Registration::of((map.idx.0 + 1).into(), 0, "a:1"));
    change(&mut announced);
    apply(map, Command::Register { name: name.clone(), after, announced });
    map.node_by_name(&name).map(|(id, it)| it.member(id)).unwrap()
}

impl Map {
    /// Returns to feature version 1, at which earlier releases have started their logs.
    pub(in crate::map) fn reset_version(&mut self) {
        (self.layouts, self.version_3, self.version_4) = (None, None, None);
    }
}

fn all(map: &Map) -> Batch {
    Batch { slots: map.slots().collect(), as_of: map.idx }
}

fn sync(map: &mut Map, by: Member, target: Member) {
    apply(map, Command::SetTransferTargets { batch: all(map), members: vec![target], term: 1 });
    apply(map, Command::AddReplica { batch: all(map), by, target, transfer_id: map.idx });
}

/// Returns a map with a primary and a backup of all slots.
fn pair() -> (Map, Member, Member) {
    let params = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::DEFAULT,
        slots: 4,
    };
    let mut map =
        Map::bootstrap(params, NodeName::new("a").unwrap(), Registration::of(1, 1, "a:1"));
    let (a, b) = (FIRST_MEMBER, start_with(&mut map, "b", |_| {}));
    sync(&mut map, a, b);
    (map, a, b)
}

fn configure(as_of: u64, value: Option<&str>) -> Command {
    Command::Configure { as_of, values: [("timeout".into(), value.map(Arc::from))].into() }
}

#[test]
fn version_needs_every_member_and_then_excludes_older_ones() {
    let (mut map, by, _) = pair();
    map.reset_version();
    start_with(&mut map, "b", |it| it.versions.max = 2);
    for command in [
        Command::EnableVersion3,
        configure(0, Some("1")),
        Command::Stop { by, scope: StopScope::Cluster },
        Command::SetOwnMemory { by, memory: 1 },
    ] {
        assert!(command.feature_version() == 3 && !map.is_changed_by(1, &command), "{command:?}");
    }
    let upgraded = start_with(&mut map, "b", |_| {});
    apply(&mut map, Command::EnableVersion3);
    assert_eq!(start_with(&mut map, "b", |it| it.versions.max = 2), upgraded);
}

#[test]
fn version_4_needs_every_member_and_includes_version_3() {
    let (mut map, ..) = pair();
    map.reset_version();
    start_with(&mut map, "b", |it| it.versions.max = 3);
    assert!(!map.is_changed_by(1, &Command::EnableVersion4));
    let upgraded = start_with(&mut map, "b", |_| {});
    apply(&mut map, Command::EnableVersion4);
    assert!(map.feature_version() == 4 && map.version_3.is_some());
    assert_eq!(start_with(&mut map, "b", |it| it.versions.max = 3), upgraded);
}

#[test]
fn version_5_needs_every_member_and_includes_version_4() {
    let (mut map, by, _) = pair();
    let ports = SentinelPorts { sentinel: 1, replica: 2 };
    start_with(&mut map, "b", |it| it.versions.max = 4);
    assert!(!map.is_changed_by(1, &Command::EnableVersion5));
    let upgraded = start_with(&mut map, "b", |_| {});
    assert!(!map.is_changed_by(1, &Command::SetSentinelPorts { by, ports }));
    apply(&mut map, Command::EnableVersion5);
    apply(&mut map, Command::SetSentinelPorts { by, ports });
    assert_eq!((map.feature_version(), map.sentinel_ports(by.node)), (5, ports));
    assert_eq!(start_with(&mut map, "b", |it| it.versions.max = 4), upgraded);
}

#[test]
fn claim_lasts_until_the_node_has_its_slots_back_or_is_removed() {
    let (mut map, a, b) = pair();
    apply(&mut map, Command::Snapshot { by: b, change: SnapshotChange::Set { is_saving: true } });
    apply(&mut map, Command::Stop { by: b, scope: StopScope::Member });
    apply(&mut map, Command::DeclareDead { member: b, term: None });
    assert!(map.is_wait_suspended(b.node) && map.claims()[&b.node].len() == 4);

    let mut failed = map.clone();
    apply(&mut failed, Command::DeclareDead { member: a, term: Some(1) });
    assert!(failed.is_stopped(b.node) && !failed.is_wait_suspended(b.node));
    apply(
        &mut failed,
        Command::SetNode { node: b.node, state: NodeState::Leaving, weight: Weight::ONE },
    );
    assert!(failed.claims().is_empty());

    let b = start_with(&mut map, "b", |_| {});
    assert!(!map.is_stopped(b.node) && map.claims().len() == 1);
    sync(&mut map, a, b);
    assert!(map.claims().is_empty());
}

#[test]
fn cluster_stop_applies_only_to_the_processes_of_its_time() {
    let (mut map, a, b) = pair();
    let stop = Command::Stop { by: b, scope: StopScope::Cluster };
    apply(&mut map, stop.clone());
    assert!(map.is_told_to_stop(a) && map.is_told_to_stop(b) && map.data_node_count() == 0);
    let b = start_with(&mut map, "b", |_| {});
    assert!(!map.is_told_to_stop(b) && !map.is_changed_by(1, &stop));
}

#[test]
fn removed_node_stays_a_standby_until_it_is_added() {
    let (mut map, _, Member { node, .. }) = pair();
    apply(&mut map, Command::EnableVersion3);
    for (state, is_standby, expected) in [
        (NodeState::Standby, false, NodeState::Active),
        (NodeState::Leaving, false, NodeState::Standby),
        (NodeState::Draining, false, NodeState::Standby),
        (NodeState::Active, true, NodeState::Active),
        (NodeState::Standby, true, NodeState::Standby),
    ] {
        apply(&mut map, Command::SetNode { node, state, weight: Weight::ONE });
        start_with(&mut map, "b", |it| it.is_standby = is_standby);
        assert_eq!(map.node(node).unwrap().state, expected, "after {state:?}");
    }
}

#[test]
fn assigned_values_hold_until_their_flag_changes() {
    let (mut map, _, by @ Member { node, .. }) = pair();
    let weight = Weight::from_f64(2.0).unwrap();
    apply(&mut map, Command::SetOwnMemory { by, memory: 7 });
    apply(&mut map, Command::SetNode { node, state: NodeState::Active, weight });
    apply(&mut map, Command::SetZone { node, zone: "set".into() });
    for (flags, expected) in
        [(("", 0), ("set", Some(7))), (("", 0), ("set", Some(7))), (("flag", 1), ("flag", None))]
    {
        start_with(&mut map, "b", |it| (it.zone, it.memory) = (flags.0.into(), flags.1));
        let announced = &map.node(node).unwrap().announced;
        assert_eq!(
            ((&*announced.zone, map.assigned_memory(node)), announced.weight),
            (expected, weight)
        );
    }
}

#[test]
fn delayed_setting_does_not_undo_a_later_one() {
    let (mut map, ..) = pair();
    for command in [configure(0, Some("1")), configure(1, Some("2")), configure(0, Some("1"))] {
        apply(&mut map, command);
    }
    assert_eq!(&*map.config().values["timeout"], "2");
    apply(&mut map, configure(2, None));
    assert!(map.config().values.is_empty());
}
