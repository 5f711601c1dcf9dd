//! Layout changes, with the driver's commands applied directly to a map.

use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::layout::LayoutChange;
use ringhold_cluster::map::node::{NodeName, Registration, Versions};
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_types::id::{Incarnation, MapIdx};
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Duration;

use super::DB1;
use crate::commands::keys::keyspace::entries;
use crate::lifecycle::layout_driver::{LayoutDriver, Preset, Report};
use crate::namespaces::configure;
use crate::tests::World;

struct Member {
    world: World,
    map: Map,
    driver: LayoutDriver,
    reports: Vec<Report>,
}

impl Member {
    /// Creates a standalone node whose connection has selected database 1.
    fn new() -> Self {
        let (cluster, settings) = (ClusterId(1), Settings::DEFAULT);
        let params = BootstrapParams { cluster, hash_seed: 7, settings, slots: SLOTS };
        let name = NodeName::new("a").expect("the name is valid");
        let map = Map::bootstrap(params, name, Registration::of(1, 1, "127.0.0.1:1"));
        let mut world = World::resp();
        world.check_pipeline("SELECT 1", "+OK");
        Self { world, map, driver: LayoutDriver::default(), reports: Vec::new() }
    }

    fn commit(&mut self, commands: &[Command]) -> Arc<View> {
        let World { node, shards, now, .. } = &self.world;
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, commands);
        node.namespaces.apply_map(&self.map);
        self.driver.apply(&self.map, node, shards, *now);
        let map = Arc::new(self.map.clone());
        let view = Arc::new(View { map, me: FIRST_MEMBER, leases: Arc::default() });
        view.leases.hold_meta(now.instant.after(Duration::from_secs(60)));
        node.latest_view.set(Arc::clone(&view));
        view
    }

    /// Runs the driver until it has nothing new to do.
    fn settle(&mut self) {
        let mut commands = Vec::new();
        loop {
            let (view, was_moving) = (self.commit(&commands), self.driver.is_moving());
            let out = self.driver.step(&view, &self.world.node, &self.world.shards, self.world.now);
            self.reports.extend(out.reports.into_iter().map(|(_, report)| report));
            commands = out.commands;
            if commands.is_empty() && !was_moving {
                return Access::each(&self.world.shards).read_each(ShardState::check_invariants);
            }
        }
    }

    fn begin_change(&mut self) {
        let change = LayoutChange::Begin { as_of: self.map.idx };
        self.commit(&[Command::Layout { namespace: DB1, change }]);
    }

    /// Registers a second node with this feature version, or restarts it.
    fn join(&mut self, version: u16) {
        let name = NodeName::new("b").expect("the name is valid");
        let after = self.map.node_by_name(&name).map_or(Incarnation(0), |(_, it)| it.incarnation);
        let mut announced = Box::new(Registration::of(version.into(), 2, "127.0.0.1:2"));
        announced.versions = Versions { min: 1, max: version };
        self.driver.start_in_cluster(&self.map, &self.world.node);
        self.commit(&[Command::Register { name, after, announced }]);
    }

    fn wait(&mut self, secs: u64) {
        self.world.now.instant = self.world.now.instant.after(Duration::from_secs(secs));
    }

    /// Writes a value of `len` bytes and returns whether that succeeded.
    fn write(&mut self, key: usize, len: usize) -> bool {
        self.world.run_batch(format!("SETRANGE {key} {} v\r\n", len - 1).as_bytes());
        self.world.batch.output().bytes.starts_with(b":")
    }
}

#[test]
fn member_of_a_new_cluster_splits_no_transaction_before_version_3_is_enabled() {
    for (versions, is_atomic) in [(&[4][..], true), (&[2], false), (&[2, 4], false)] {
        let mut member = Member::new();
        versions.iter().for_each(|&version| member.join(version));
        assert!(!member.map.has_records());
        assert_eq!(member.world.node.layouts().is_atomic(DB1), is_atomic, "{versions:?}");
    }
}

#[test]
fn write_during_a_vote_waits_and_uses_the_new_layout() {
    let mut member = Member::new();
    member.begin_change();
    member.world.check_pipeline("PING; SET a 1", "+PONG");
    member.settle();
    member.world.check("", "+OK\r\n");
    assert_eq!(member.world.entries_at_home(), 1);
    assert_eq!(member.world.one.0.next_poll_at(), None);
}

#[test]
fn entry_aborts_the_vote() {
    let mut member = Member::new();
    member.world.check_pipeline("SET a 1", "+OK");
    member.begin_change();
    member.world.check_pipeline("GET a", "");
    member.settle();
    member.world.check("", "$1\r\n1\r\n");
    assert_eq!(member.map.home(DB1), None);
}

#[test]
fn unresponsive_member_blocks_the_namespace_only_for_a_limited_time() {
    let mut member = Member::new();
    member.join(2);
    member.begin_change();
    member.settle();
    member.world.check_pipeline("SET a 1", "");
    member.wait(10);
    member.world.run_batch(b"");
    assert!(member.world.batch.output().bytes.starts_with(b"-TRYAGAIN"));
    member.settle();
    member.world.check_pipeline("SETNX a 1", ":1");
    assert_eq!(member.map.home(DB1), None);
}

#[test]
fn conversion_keeps_entries_and_waits_for_an_outdated_member() {
    let mut member = Member::new();
    member.world.check_pipeline("SET a 1 EX 100; SET b 2", "+OK +OK");
    member.world.node.layouts().note_needs_single(DB1);
    member.settle();
    member.join(1);
    member.world.check_pipeline("TTL a; GET b", "");
    member.settle();
    member.world.check("", ":100\r\n$1\r\n2\r\n");
    assert_eq!(member.world.entries_at_home(), 2);
    assert!(member.driver.holds_back(&member.map));
    member.join(2);
    member.settle();
    assert!(member.map.home(DB1).is_some() && !member.driver.holds_back(&member.map));
    assert_eq!(member.reports, [Report::WillConvert, Report::Converted]);
}

#[test]
fn conversion_in_full_memory_loses_nothing() {
    const LIMIT: u64 = 12 << 20;
    for len in [1000, 1 << 20] {
        let mut member = Member::new();
        member.world.node.budget.set_limit(LIMIT).expect("the limit is valid");
        member.world.check_pipeline("CONFIG SET maxmemory-policy noeviction", "+OK");
        let count = (0..).take_while(|&key| member.write(key, len)).count() as u64;
        member.world.node.layouts().note_needs_single(DB1);
        member.join(2);
        member.settle();
        assert_eq!(member.world.entries_at_home(), count, "{:?}", member.reports);
        assert_eq!(entries(&Access::each(&member.world.shards), DB1), count);
        let budget = &member.world.node.budget;
        assert_eq!(budget.limit(), LIMIT);
        assert!(budget.used() <= LIMIT + LIMIT / 32, "{} bytes", budget.used());
    }
}

#[test]
fn conversion_evicts_nothing_that_fits() {
    let mut member = Member::new();
    member.world.node.budget.set_limit(16 << 20).expect("the limit is valid");
    assert!((0..13_000).all(|key| member.write(key, 1000)));
    member.world.node.layouts().note_needs_single(DB1);
    member.join(2);
    member.settle();
    assert_eq!(member.world.entries_at_home(), 13_000);
    assert!((13_000..18_000).all(|key| member.write(key, 1000)), "eviction is on again");
}

#[test]
fn preset_database_does_not_evict_and_gets_its_whole_quota() {
    let mut member = Member::new();
    member.driver.start_alone(&Preset { databases: vec![DB1], is_evicted: false });
    member.settle();
    let mut namespace = member.world.node.namespaces.get("db1").expect("a database");
    assert!(member.map.home(DB1).is_some() && !namespace.policy.is_evicted);
    (namespace.policy.quota, namespace.policy.is_evicted) = (Some(4 << 20), true);
    assert_eq!(configure(&member.world.shards, &namespace, member.world.now), Ok(true));
    assert!((0..6000).all(|key| member.write(key, 1000)));
    member.settle();
    assert!((3000..4200).contains(&member.world.entries_at_home()));
}

#[cfg(feature = "scripts")]
#[test]
fn scripts_are_refused_until_every_member_is_new() {
    let mut member = Member::new();
    member.join(1);
    for commands in ["EVAL return 0\r\n", "MULTI\r\nSET a 1\r\nEVAL return 0\r\nEXEC\r\n"] {
        member.world.run_batch(commands.as_bytes());
        let replies = String::from_utf8_lossy(&member.world.batch.output().bytes);
        assert!(replies.contains("older release"), "{replies}");
    }
    member.join(2);
    member.settle();
    assert!(!member.map.is_upgraded(), "nothing has needed the upgrade");
    member.world.check_pipeline("EXISTS a; EVAL return 0", ":0 $-1");
    member.settle();
    assert!(member.map.is_upgraded());
}

#[test]
fn dump_and_restore_are_refused_while_a_member_is_old() {
    let mut member = Member::new();
    member.join(1);
    for command in ["DUMP k", "RESTORE k 0 x", "RESTORE-ASKING k 0 x"] {
        assert!(member.world.lines(command)[0].contains("older release"), "{command}");
    }
}
