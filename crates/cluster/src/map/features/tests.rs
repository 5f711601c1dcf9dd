//! The commands of feature versions 3 to 6.

mod write_logs;

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::node::Weight;

use super::*;
use crate::codec::{Decode, Encode};
use crate::map::backups::{BackupChange, Directory};
use crate::map::balancing::Tuning;
use crate::map::command::{Batch, Command};
use crate::map::imports::{Import, Step};
use crate::map::namespaces::Patch;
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
    pub(crate) fn reset_version(&mut self) {
        self.layouts = None;
        self.version_3 = None;
        self.version_4 = None;
        self.version_5 = None;
        self.version_6 = None;
        self.balancing = Arc::default();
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

fn set_flags(by: Member, timeout: &str) -> Command {
    Command::SetFlags { by, flags: [("timeout".into(), timeout.into())].into() }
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
    map.reset_version();
    let ports = SentinelPorts { sentinel: 1, replica: 2 };
    start_with(&mut map, "b", |it| it.versions.max = 4);
    let directory = Directory { is_restoring: true, newest_ms: 1, ..Directory::default() };
    apply(&mut map, Command::Backup { by, change: BackupChange::Announce { directory } });
    assert!(!map.is_changed_by(1, &Command::EnableVersion5));
    let upgraded = start_with(&mut map, "b", |_| {});
    assert!(!map.is_changed_by(1, &Command::SetSentinelPorts { by, ports }));
    apply(&mut map, Command::EnableVersion5);
    apply(&mut map, Command::SetSentinelPorts { by, ports });
    assert_eq!((map.feature_version(), map.sentinel_ports(by.node)), (5, ports));
    assert_eq!(start_with(&mut map, "b", |it| it.versions.max = 4), upgraded);
    assert!(
        map.flushes().linked != crate::map::flushes::Links::default(),
        "the old release has recorded no links"
    );
}

#[test]
fn version_6_needs_every_member_and_includes_version_5() {
    let (mut map, by, _) = pair();
    map.reset_version();
    start_with(&mut map, "b", |it| it.versions.max = 5);
    assert!(!map.is_changed_by(1, &Command::EnableVersion6));
    let upgraded = start_with(&mut map, "b", |_| {});
    assert!(!map.is_changed_by(1, &set_flags(by, "1")));
    apply(&mut map, Command::EnableVersion6);
    assert_eq!(map.feature_version(), 6);
    assert_eq!(start_with(&mut map, "b", |it| it.versions.max = 5), upgraded);
}

#[test]
fn version_6_replaces_only_the_former_default_of_busy_and_only_once() {
    let set_busy =
        |busy_min| Command::SetBalancer { tuning: Tuning { busy_min, ..Tuning::DEFAULT } };
    assert_eq!(pair().0.balancing.tuning, Tuning::DEFAULT);
    for (stored, upgraded) in [(50, 500), (200, 200)] {
        let (mut map, ..) = pair();
        map.reset_version();
        apply(&mut map, Command::EnableVersion5);
        assert_eq!(map.balancing.tuning.busy_min, 50);
        apply(&mut map, set_busy(stored));
        apply(&mut map, Command::EnableVersion6);
        assert_eq!(map.balancing.tuning.busy_min, upgraded);
        apply(&mut map, set_busy(50));
        assert!(!map.is_changed_by(1, &Command::EnableVersion6));
    }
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

#[test]
fn stored_setting_holds_until_a_node_starts_with_another_flag() {
    let (mut map, a, b) = pair();
    apply(&mut map, set_flags(a, "1"));
    apply(&mut map, configure(0, Some("2")));

    let b_again = start_with(&mut map, "b", |_| {});
    apply(&mut map, set_flags(b_again, "3"));
    apply(&mut map, set_flags(a, "1"));
    assert_eq!(&*map.config().values["timeout"], "2", "neither flag is known to have changed");
    assert!(!map.is_changed_by(1, &set_flags(b, "4")), "an earlier process has no say");

    apply(&mut map, set_flags(a, "5"));
    assert_eq!(&*map.config().values["timeout"], "5");
}

#[test]
fn second_of_two_removals_leaves_the_last_node_in_the_cluster() {
    let (mut map, a, b) = pair();
    for node in [a.node, b.node] {
        apply(&mut map, Command::SetNode { node, state: NodeState::Leaving, weight: Weight::ONE });
    }
    let states = [a, b].map(|member| map.node(member.node).unwrap().state);
    assert_eq!(states, [NodeState::Leaving, NodeState::Active]);
}

#[test]
fn end_of_an_import_is_remembered_until_the_next_one_begins() {
    let (mut map, ..) = pair();
    let import =
        Import { source: "s:1".into(), namespaces: vec![NamespaceId(3)], phase: Phase::Following };
    let mut ended_after = |id, step| {
        let imports = map.imports().after(id, step);
        apply(&mut map, Command::SetImports { imports });
        map.ended_imports().collect::<Vec<_>>()
    };
    assert_eq!(ended_after(1, Step::Begin(import.clone())), []);
    assert_eq!(ended_after(1, Step::Advance(Phase::Ending)), []);
    assert_eq!(ended_after(1, Step::End), [(NamespaceId(3), Phase::Ending)]);
    assert_eq!(ended_after(2, Step::Begin(import)), []);
}

#[test]
fn new_namespace_follows_the_policy_until_it_has_its_own_setting() {
    let (mut map, ..) = pair();
    let mut own_after = |patch: Patch| {
        let after = map.patch_stamp().unwrap();
        let patch = Box::new(Patch { name: "tenant".into(), ..patch });
        apply(&mut map, Command::PatchNamespace { after, stamp: after + 1, patch });
        map.own_eviction(map.namespace_id("tenant").unwrap())
    };
    let quota = Patch { quota: Some(Some(1 << 30)), ..Patch::default() };
    assert_eq!(own_after(quota.clone()), None);
    assert_eq!(own_after(Patch { eviction: Some(Some(false)), ..Patch::default() }), Some(false));
    assert_eq!(own_after(quota), Some(false));
    assert_eq!(own_after(Patch { eviction: Some(None), ..Patch::default() }), None);
}
