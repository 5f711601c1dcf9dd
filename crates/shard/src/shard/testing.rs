//! Small shards for the tests of this crate and of those that use it.

use std::mem;
use std::sync::Arc;

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::map::{
    AckMode, BootstrapParams, ClusterId, FIRST_MEMBER, Map, NamespaceRecord, Settings,
};
use ringhold_cluster::replication::Replicas;
use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::{Probe, QuotaShortage};
use ringhold_types::id::{Incarnation, MapIdx, Member};
use ringhold_types::slot::SLOTS;
use ringhold_types::time::{Duration, Instant, Now};

use super::ShardState;
use super::access::OtherShards;
use super::content_types::ContentTypes;
use super::locks::{NoPeers, Shards};

/// The seed of the key hash in the shards of [`pair`].
pub const SEED: u64 = 5;
pub(crate) const START: Now = Now { instant: Instant(0), unix_micros: 1_800_000_000_000_000 };

/// Returns the seed for key hashes in tests.
pub fn hash_seed() -> HashSeed {
    HashSeed::new(7)
}

/// Creates the shards of a small standalone node.
pub fn test_shards() -> Shards<NoPeers> {
    let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
    let geometry = Geometry::new(&config).expect("the config is valid");
    let budget = Budget::new(&geometry);
    let shard = |idx| ShardState::new(idx, &geometry, hash_seed(), &budget);
    Shards::new((0..geometry.shards).map(shard), NoPeers).single_threaded()
}

/// Returns the time `by` after the creation of the shards of [`pair`].
pub fn later(by: Duration) -> Now {
    let micros = u64::try_from(by.as_micros()).expect("the duration fits in a u64");
    Now { instant: START.instant.after(by), unix_micros: START.unix_micros + micros }
}

/// Returns a primary and a backup of every slot. Namespace 16 is relaxed, 17 is in confirm mode,
/// and 18 has eviction disabled.
pub fn pair() -> (ShardState, ShardState, Member) {
    let (single_node_map, mut map, newcomer) = with_newcomer();
    let (mut first, mut second) = (bare_shard(), shard().0);
    first.enable_replication(
        Replicas::standalone(view_of(&single_node_map, FIRST_MEMBER), 0, 1),
        Arc::default(),
        Arc::default(),
    );
    first.set_view(START, view_of(&map, FIRST_MEMBER));
    second.set_view(START, view_of(&map, newcomer));
    for tick in 1..200 {
        let now = later(Duration::from_millis(10) * tick);
        first.tick_replication(now);
        first.transfer(now, &mut (1 << 20));
        exchange(now, &mut first, &mut second, newcomer);
    }
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(3) };
    let add =
        Command::AddReplica { batch, by: FIRST_MEMBER, target: newcomer, transfer_id: MapIdx(3) };
    let modes = [("r", AckMode::Relaxed), ("c", AckMode::Confirm), ("n", AckMode::Strict)];
    let put = modes.map(|(name, ack)| {
        let record = NamespaceRecord {
            name: name.into(),
            ack,
            default_ttl_ms: None,
            quota: None,
            is_evictable: name != "n",
        };
        Command::PutNamespace { record }
    });
    map.apply(MapIdx(4), 1, &[vec![add], put.to_vec()].concat());
    let now = later(Duration::from_secs(2));
    first.set_view(now, view_of(&map, FIRST_MEMBER));
    second.set_view(now, view_of(&map, newcomer));
    (first, second, newcomer)
}

/// Delivers the pending messages of the first node to the second, and then those of the second to
/// the first.
pub fn exchange(now: Now, first: &mut ShardState, second: &mut ShardState, other: Member) {
    for (to, message) in mem::take(first.outbox().expect("replication is enabled")).messages {
        assert_eq!(to, other);
        second.receive(now, FIRST_MEMBER, [(&message, &Probe::NONE)].into_iter(), &NoOthers);
    }
    for (to, message) in mem::take(second.outbox().expect("replication is enabled")).messages {
        assert_eq!(to, FIRST_MEMBER);
        first.receive(now, other, [(&message, &Probe::NONE)].into_iter(), &NoOthers);
    }
}

/// Returns the only shard of a standalone node with 8 MiB of memory.
pub(crate) fn bare_shard() -> ShardState {
    let config = EngineConfig { limit: 8 << 20, cores: 1, value_len_max: Some(1 << 20) };
    let mut geometry = Geometry::new(&config).expect("the memory limit is valid");
    geometry.shards = 1;
    let budget = Budget::new(&geometry);
    ShardState::new(0, &geometry, HashSeed::new(SEED), &budget)
}

/// Like [`bare_shard`], but with replication enabled.
pub(crate) fn shard() -> (ShardState, Arc<ContentTypes>) {
    let mut shard = bare_shard();
    let leases = Arc::new(Leases::default());
    let view = View { map: Arc::new(Map::unknown()), me: Member::default(), leases };
    let types = Arc::new(ContentTypes::default());
    shard.enable_replication(
        Replicas::new(Arc::new(view), 0, 1),
        Arc::clone(&types),
        Arc::default(),
    );
    (shard, types)
}

/// Returns a single-node map, the same map with a second member as the transfer target of every
/// slot, and that member.
pub fn with_newcomer() -> (Map, Map, Member) {
    let name = |text| NodeName::new(text).expect("the name is valid");
    let settings = Settings::DEFAULT;
    let bootstrap =
        BootstrapParams { cluster: ClusterId(1), hash_seed: SEED, settings, slots: SLOTS };
    let single_node_map = Map::bootstrap(bootstrap, name("a"), Registration::of(1, 1, "a"));
    let mut both = single_node_map.clone();
    let register = Command::Register {
        name: name("b"),
        after: Incarnation(0),
        announced: Box::new(Registration::of(2, 2, "b")),
    };
    both.apply(MapIdx(2), 1, &[register]);
    let newcomer = both.members().last().expect("the node is registered");
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(2) };
    both.apply(
        MapIdx(3),
        1,
        &[Command::SetTransferTargets { batch, members: vec![newcomer], term: 1 }],
    );
    (single_node_map, both, newcomer)
}

/// Returns the view of `me`, with a metadata lease for the first minute.
pub fn view_of(map: &Map, me: Member) -> Arc<View> {
    let leases = Leases::default().for_map(map);
    leases.hold_meta(later(Duration::from_secs(60)).instant);
    Arc::new(View { map: Arc::new(map.clone()), me, leases: Arc::new(leases) })
}

pub(crate) struct NoOthers;

impl OtherShards for NoOthers {
    fn evict_from(&self, _: usize, _: Option<QuotaShortage>, _: Now) -> Option<bool> {
        unreachable!("the node has one shard")
    }
}

/// Returns the map of a lone node whose release has feature `version`.
#[must_use]
pub fn map_of_release(name: &str, version: u16) -> Map {
    let (cluster, settings) = (ClusterId(1), Settings::DEFAULT);
    let params = BootstrapParams { cluster, hash_seed: SEED, settings, slots: SLOTS };
    let mut announced = Registration::of(1, 1, name);
    announced.versions.max = version;
    Map::bootstrap(params, NodeName::new(name).expect("the name is valid"), announced)
}
