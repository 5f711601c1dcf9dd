//! The Ringhold cluster as a system under test.
//!
//! Simulated hosts run the production state machines for membership, metadata, replication and peer
//! connections. Clients send HTTP and RESP requests to any node, which serves them as a real node
//! does.

pub mod balance;
mod ballast;
mod caching;
pub mod client;
mod combined;
pub mod conditions;
pub mod coverage;
pub mod cross_slot;
pub mod deployment;
pub(crate) mod faults;
pub(crate) mod invariants;
pub mod journal;
mod layouts;
mod limits;
mod log_disk;
pub(crate) mod map_changes;
pub mod memory;
mod messaging;
mod moves;
mod names;
pub mod node;
pub(crate) mod operator;
mod partial;
mod pipelines;
mod replica_reads;
pub(crate) mod replicas;
pub mod restarts;
pub(crate) mod rolling;
pub mod shards;
pub(crate) mod takeover;
pub mod trace;
mod transactions;
pub(crate) mod worker;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::map::{AckMode, Map, Settings};
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::replication::{Phase, Role};
use ringhold_request::client_request::KnownMap;
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Duration;

use self::names::{groups, tag_of};
pub(crate) use self::names::{name_of, slot_of};
use crate::check::Anomaly;
use crate::cluster::client::Client;
use crate::cluster::conditions::{Conditions, RATE};
use crate::cluster::coverage::{
    MINIMUMS, MINIMUMS_LIBRARY, MINIMUMS_RELAXED, MINIMUMS_SINGLE, MINIMUMS_TAKEOVER,
    MINIMUMS_TIGHT,
};
use crate::cluster::faults::{Fault, FaultContext, Faults};
use crate::cluster::invariants::Invariants;
use crate::cluster::node::{Node, NodeConfig, Successor};
use crate::cluster::operator::Operator;
use crate::coverage::Minimum;
use crate::faults::{FaultKind, KindSet};
use crate::history::Layout;
use crate::host::HostKind;
use crate::machine::{HostId, Machine, StartContext};
use crate::swarm::{Mix, Mode, Profile, Values};
use crate::system::{System, SystemEntry};
use crate::time::{MILLISECOND, Moment, SECOND, nanos};
use crate::workload::{Weights, Workload};
use crate::world::World;

/// Number of slots that hold keys in a run. All other slots stay empty.
pub const GROUPS: u32 = 32;
/// Maximum number of keys in a run.
pub(crate) const KEYS_MAX: u32 = 256;

/// Number of slots in most runs, starting at slot 0. The cost of simulating a fault grows with the
/// number of slots, and all slots behave alike.
pub(crate) const SLOTS_FEW: u16 = 256;
const SLOTS_PER_NODE_MIN: u32 = 16;
/// One seed in this many uses the full number of slots.
const SEEDS_PER_FULL: u64 = 64;
/// With one fault at a time, one seed in this many replaces each dead process with a new node.
const SEEDS_PER_REPLACEMENT: u64 = 4;
/// Number of voters required before a fault in runs that replace nodes. Replacing a sole voter
/// would lose the metadata log.
const REPLACEMENT_VOTERS_MIN: usize = 3;

/// The variant of the cluster simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Variant {
    #[default]
    Common,
    /// Nodes have less memory than the clients write.
    Tight,
    /// Two nodes.
    Pair,
    /// Three nodes, with link cuts as the only fault.
    OneLink,
    /// Clients use the routing and retry policy of the client library.
    Library,
    /// The keys are in a relaxed namespace.
    Relaxed,
    /// A majority of the voters is lost.
    Takeover,
    /// Three nodes, one of which evicts entries during its own failover.
    Evicting,
    /// The keys are in a namespace with the `single` layout.
    Single,
    /// Busy workers are the only fault.
    Busy,
    /// Busy workers, stuck workers and full memory come on top of the other faults.
    Limits,
    /// One fault at a time, which pipelining clients must not notice.
    Once,
    /// Three nodes with slow links, and no faults.
    Far,
    /// A [plan](combined::Plan) chooses the settings and the planned faults.
    Combined,
}

impl Variant {
    /// Returns whether the variant also has the planned faults and replaces nodes.
    fn has_all_faults(self) -> bool {
        matches!(self, Self::Common | Self::Single)
    }
}

/// The simulated cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    mode: Option<Mode>,
    variant: Variant,
    /// Time at which the cluster first became healthy.
    healthy_at: Cell<Option<Moment>>,
    operator: memory::Operator,
    /// Time from which no layout changes, in a run that changes them.
    layout_changes_until: Option<Moment>,
    /// Configuration shared by the nodes.
    design: Option<NodeConfig>,
    faults: Faults,
    invariants: Invariants,
    /// Faults that this seed always injects, each with its earliest start time.
    planned: Vec<(Moment, Fault)>,
    conditions: Rc<Conditions>,
}

/// The cluster systems that `--system` can select.
pub const ENTRIES: [SystemEntry; 18] = [
    SystemEntry {
        name: "cluster",
        description: "the Ringhold cluster under all faults that it must tolerate",
        is_correct: true,
        make: || Box::new(Cluster::default()),
    },
    SystemEntry {
        name: "cluster-tight",
        description: "the cluster with less memory than the clients write",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Tight, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-pair",
        description: "two nodes, one of which is the sole voter",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Pair, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-one-link",
        description: "three nodes with a cut link; no client may stall for long",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::OneLink, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-library",
        description: "the cluster with clients that route and retry like the client library",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Library, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-relaxed",
        description: "the cluster with its keys in a relaxed namespace",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Relaxed, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-takeover",
        description: "a majority of the voters is lost and an operator forces a takeover",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Takeover, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-evicting",
        description: "three nodes, one of which evicts while its messages are blocked",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Evicting, ..Cluster::default() }),
    },
    SystemEntry {
        name: "cluster-single",
        description: "the cluster with its keys in a namespace with the single layout",
        is_correct: true,
        make: || Box::new(Cluster { variant: Variant::Single, ..Cluster::default() }),
    },
    combined::ENTRY,
    combined::power::ENTRY,
    limits::BUSY,
    limits::LIMITS,
    pipelines::ONCE,
    pipelines::STRAGGLERS,
    pipelines::FAR,
    rolling::ENTRY,
    partial::ENTRY,
];

const WEIGHTS: Weights = Weights {
    get: 39,
    get_many: 6,
    set: 22,
    set_for: 8,
    delete: 7,
    cas: 10,
    set_many: 8,
    cross_group_percent: 30,
    has_watches: true,
    has_leases: false,
    hot_percent: 0,
};
/// Percentage of operations that read a single hot key, in half of the runs. Every node then serves
/// that key.
const HOT_PERCENT: u64 = 40;
/// Number of read-only clients that run only while the other clients are stalled. Together they can
/// sustain the full target rate.
const PROBES: u32 = 18;
/// Faults injected regardless of a seed's mix: the fault, the percentage of seeds, and the range of
/// start times in ms.
const PLANNED_FAULTS: [(Fault, u64, Range<u64>); 4] = [
    // Injected late, because afterwards the checker must accept that any key was evicted.
    (Fault::Squeeze, 50, 27_000..29_000),
    (Fault::Garble, 25, 0..28_000),
    (Fault::Distant, 25, 0..28_000),
    (Fault::MassFailure, 10, 0..10_000),
];
/// Hosts from this index on may join late, by up to [`LATE_MAX`].
const LATE_FROM: u32 = 3;
const LATE_MAX: Duration = Duration::from_secs(10);
/// Bytes per second at which a collection takes several ticks to move, and is edited meanwhile.
const SLOW_TRANSFER_RATE: u64 = 1 << 20;
/// Minimum number of replicas for a single fault to lose no data.
const REPLICAS_MIN: usize = 2;

/// Maximum time that a client may be stalled while one link at a time is cut.
const WAIT_MAX: Duration = Duration::from_millis(1200);
/// The nodes take this long to notice a cut and relay around it. A series of shorter cuts may
/// therefore stall a client for this time each.
const WAIT_PER_CUT: Duration = Duration::from_millis(400);

/// Returns the fault kinds that the cluster must tolerate.
fn kinds() -> KindSet {
    let without = KindSet::default()
        .with(FaultKind::DiskFull)
        .with(FaultKind::DiskUnreadable)
        .with(FaultKind::Datagrams);
    KindSet::COMMON.without(without).with(FaultKind::Own)
}

/// Finds a gap between two operations of one client after `begin` that the cuts do not explain.
/// Returns its length, the client and its start.
fn long_wait(world: &World, begin: Moment) -> Option<(Duration, HostId, Moment)> {
    let mut next = BTreeMap::new();
    let records = world.history().records().iter().rev();
    let mut waits = records.take_while(|record| record.invoked > begin).map(|record| {
        let next = next.insert(record.client, record.invoked).unwrap_or_else(|| world.now());
        (next.since(record.invoked), record.client, record.invoked)
    });
    waits.find(|&(wait, _, since)| {
        // One more cut may have begun before the request.
        let cut_count = world.cut_count(since..since.after(wait)) + 1;
        wait > WAIT_MAX.max(WAIT_PER_CUT * u32::try_from(cut_count).expect("a run has few cuts"))
    })
}

fn nodes(world: &World) -> impl Iterator<Item = &Node> {
    world.of_kind(HostKind::Node).filter_map(|host| world.host(host).machine::<Node>())
}

/// Returns the newest map held by a running node.
fn newest_map(world: &World) -> Option<&Arc<Map>> {
    nodes(world).map(|node| node.controller().map()).max_by_key(|map| map.idx)
}

impl Cluster {
    /// Returns whether the nodes of a run keep the default eviction policy. Values other than
    /// strings all come from Redis clients, so nothing would be evicted.
    fn has_default_policy(mix: &Mix) -> bool {
        mix.values == Values::Strings && mix.seed % 3 == 1
    }

    /// Sets the conditions that nodes read when they start.
    fn configure(&mut self, world: &mut World, mix: &Mix) {
        self.mode = Some(mix.mode);
        self.configure_limits(mix);
        self.conditions.has_default_policy.set(Self::has_default_policy(mix));
        self.conditions.moves.replace(moves::Moves::of(mix));
        // A pipeline uses the nearest replicas only if it needs no order across slots.
        let per_slot_thirds = if mix.values == Values::Caching { 2 } else { 1 };
        self.conditions.is_per_slot.set(mix.seed % 3 < per_slot_thirds);
        // A sole backup never has uncommitted operations.
        if matches!(mix.values, Values::ReplicaReads | Values::Caching) && mix.seed % 4 < 2 {
            self.conditions.settings.set(Some(Settings { replicas: 3, ..Settings::DEFAULT }));
        }
        if mix.values == Values::Collections && mix.seed % 4 < 2 {
            let settings = Settings { transfer_rate: SLOW_TRANSFER_RATE, ..Settings::DEFAULT };
            self.conditions.settings.set(Some(settings));
        }
        if self.variant == Variant::Single {
            self.conditions.layout.set(Layout::Single);
            world.history_mut().layout = Layout::Single;
            self.layout_changes_until = Some(Moment::ZERO.after(mix.duration));
        }
        self.conditions.plan.get().inspect(|it| it.configure(&self.conditions));
    }

    fn slot_count(&self, mix: &Mix) -> u16 {
        if let Some(plan) = self.conditions.plan.get() {
            return plan.slots;
        }
        let has_homes = self.variant == Variant::Single || self.conditions.moves.borrow().is_some();
        let slots_min = if has_homes { layouts::SLOTS_MIN } else { SLOTS_FEW };
        // Give each node enough slots to share some with nodes other than its neighbors.
        let for_nodes = u16::try_from(mix.nodes * SLOTS_PER_NODE_MIN).unwrap_or(SLOTS);
        if mix.seed.is_multiple_of(SEEDS_PER_FULL) { SLOTS } else { slots_min.max(for_nodes) }
    }

    fn add_clients(&self, world: &mut World, mix: &Mix, weights: Weights) {
        let Mix { nodes, keys, think, clients, .. } = *mix;
        self.conditions.has_collections.set(mix.values == Values::Collections);
        // Only a string can be filled under a lease.
        let weights =
            Weights { has_leases: weights.has_leases && mix.values == Values::Strings, ..weights };
        let is_library = self.variant == Variant::Library
            || self.conditions.plan.get().is_some_and(|it| it.has_library_clients);
        let probes =
            if matches!(self.variant, Variant::OneLink | Variant::Combined) { 0 } else { PROBES };
        for number in 0..clients + probes {
            let conditions = Rc::clone(&self.conditions);
            let is_probe = number >= clients;
            let weights = if is_probe { weights.reads_only() } else { weights };
            let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
                let source = Workload::new(birth.seed, number, keys, weights);
                let client =
                    Client::new(number, birth.seed, source, nodes, think, Rc::clone(&conditions));
                Box::new(match (is_probe, is_library) {
                    (true, _) => client.into_probe(),
                    (false, true) => client.with_library_policy(keys),
                    (false, false) => client,
                })
            };
            world.add_host(HostKind::Client, Box::new(factory));
        }
        if mix.values == Values::ReplicaReads {
            replica_reads::add_clients(world, mix, &self.conditions);
        }
        // That variant uses the database for its changes of the layout.
        if mix.values == Values::Caching && self.variant != Variant::Single {
            caching::add_clients(world, mix, &self.conditions);
        }
        if mix.values == Values::Transactions {
            cross_slot::add_clients(world, mix, &self.conditions);
        }
        if self.conditions.has_transactions.get() {
            transactions::add_clients(world, mix, &self.conditions);
        }
        if mix.values == Values::Messaging {
            messaging::add_clients(world, mix, &self.conditions);
        }
        if mix.values == Values::Messaging || matches!(self.variant, Variant::Once | Variant::Far) {
            pipelines::add_clients(world, mix, &self.conditions);
        }
        if self.variant == Variant::Single {
            layouts::add_client(world, mix, clients + probes, Rc::clone(&self.conditions));
        }
    }

    /// Randomly selects the planned faults of this seed.
    fn plan(&mut self, mix: &Mix, prng: &mut Prng) {
        if self.variant == Variant::Takeover {
            self.planned.push((Moment(prng.below(nanos(LATE_MAX))), Fault::MajorityGone));
        }
        if self.variant == Variant::Evicting {
            self.conditions.is_heavy.set(true);
            self.planned
                .extend((3..36).step_by(6).map(|at| (Moment(at * SECOND), Fault::MuteSqueeze)));
        }
        for (fault, percent, due_ms) in PLANNED_FAULTS {
            if self.variant.has_all_faults() && prng.chance(percent, 100) {
                let due_ms = due_ms.start + prng.below(due_ms.end - due_ms.start);
                self.planned.push((Moment(due_ms * MILLISECOND), fault));
            }
        }
        // Completion records answer the retries of a shorter fault, which leaves receipts untested.
        if self.variant.has_all_faults() && mix.values == Values::Messaging && mix.seed % 4 < 2 {
            self.planned.push((Moment(prng.below(nanos(mix.duration) / 4)), Fault::Isolated));
        }
    }

    fn fault_context(&self, world: &World) -> Option<FaultContext> {
        let is_running = |host: &HostId| {
            let node = world.host(*host).machine::<Node>();
            node.is_some_and(|node| !node.is_start_delayed()) && !world.host(*host).is_paused()
        };
        let nodes: Vec<HostId> = world.of_kind(HostKind::Node).filter(is_running).collect();
        let leader = self.preferred_victim(world).filter(is_running);
        let is_sole = |host: &HostId| {
            let log = world.host(*host).machine::<Node>().and_then(|node| node.controller().log());
            log.is_some_and(|log| log.membership().voters.len() == 1)
        };
        let sole_voter = leader.filter(is_sole);
        let is_one_at_a_time = self.mode == Some(Mode::OneAtATime);
        Some(FaultContext {
            nodes,
            leader,
            sole_voter,
            design: self.design.clone()?,
            is_one_at_a_time,
        })
    }

    fn is_healthy(&self, world: &World) -> bool {
        let pending_count = nodes(world).filter(|node| node.is_start_delayed()).count();
        let hosts = world.of_kind(HostKind::Node).count() - pending_count;
        let live: Vec<&Node> = nodes(world).filter(|node| !node.is_start_delayed()).collect();
        let Some(newest) =
            live.iter().map(|node| node.controller().map()).max_by_key(|map| map.idx)
        else {
            return false;
        };
        let members = newest.members().count();
        let is_alive =
            |id: &RaftId| newest.nodes().any(|(_, it)| it.is_alive && it.announced.raft_id == id.0);
        let leads = |node: &&&Node| node.controller().log().is_some_and(MetaLog::is_established);
        let log = live.iter().find(leads).and_then(|node| node.controller().log());
        // When a new node replaces a voter, the cluster is one voter short until it promotes
        // another.
        let replaces_nodes =
            self.design.as_ref().is_some_and(|design| design.successor == Successor::NewNode);
        // A scenario that checks for lost replies must not kill the only voter.
        let needs_quorum = replaces_nodes
            || matches!(self.variant, Variant::Once | Variant::Combined)
                && hosts >= REPLACEMENT_VOTERS_MIN;
        let voters_min = if needs_quorum { REPLACEMENT_VOTERS_MIN } else { 1 };
        let are_voters_alive = log.is_some_and(|log| {
            let voters = &log.membership().voters;
            voters.len() >= voters_min && voters.iter().all(is_alive)
        });
        // With fewer data nodes, the operator has left each slot with one replica, which the next
        // fault would destroy.
        let can_lose_one =
            self.mode != Some(Mode::OneAtATime) || newest.data_node_count() >= REPLICAS_MIN;
        can_lose_one
            && are_voters_alive
            && live.len() == hosts
            && members == hosts
            && live.iter().all(|node| {
                node.controller().map().idx == newest.idx
                    && node.controller().is_quiescent()
                    && node.has_all_direct_links()
                    && node.controller().me().is_some_and(|me| newest.is_alive(me))
            })
            && newest.configs().filter(|(config, _)| config.generation.0 > 0).all(|(config, _)| {
                config.transfer_targets.is_empty()
                    && config.isr.len()
                        == usize::from(newest.settings.replicas).min(newest.data_node_count())
                    && config.isr.iter().all(|&member| newest.is_alive(member))
            })
            && self.conditions.layout.get().groups().all(|(_, slot)| {
                let primary = newest.slot(slot).primary;
                live.iter().any(|node| {
                    node.controller().me() == primary
                        && node.role(slot) == Role::Primary(Phase::Serving)
                })
            })
    }

    /// Returns whether the default namespace has its layout and, once no layout changes any more,
    /// the other database is served.
    fn are_layouts_ready(&self, world: &World) -> bool {
        self.layout_changes_until.is_none_or(|until| {
            self.conditions.has_become_single.get()
                && (world.now() < until || layouts::is_served(world, until))
        })
    }

    /// Checks that no replica was invalidated, unless it received a corrupted message or a forced
    /// takeover reverted to an older map.
    fn check_invalid_replicas(&self, world: &World) -> Result<(), Anomaly> {
        for node in nodes(world) {
            let me = node.controller().me();
            let is_expected = |slot| {
                self.conditions.was_corrupted(slot, me)
                    || self.faults.takeover.resettable.contains(slot)
            };
            let outbox = node.shards().pending();
            if let Some((slot, check)) = outbox.invalidated.iter().find(|it| !is_expected(it.0)) {
                return Err(Anomaly {
                    kind: "void",
                    text: format!("{me:?} {slot:?} failed check {check}"),
                });
            }
        }
        Ok(())
    }

    fn check_waits(&self, world: &World) -> Result<(), Anomaly> {
        let is_bounded = self.variant == Variant::OneLink && self.mode == Some(Mode::OneAtATime);
        let wait = self.healthy_at.get().and_then(|begin| long_wait(world, begin));
        match wait.filter(|_| is_bounded) {
            Some((wait, client, since)) => {
                let text = format!("{client} stalled for {wait:?} from {since}");
                Err(Anomaly { kind: "wait", text })
            }
            None => Ok(()),
        }
    }
}

impl System for Cluster {
    fn profile(&self) -> Profile {
        let links = KindSet::of(&[FaultKind::CutOneWay, FaultKind::CutBothWays]);
        Profile {
            nodes: match self.variant {
                Variant::Common
                | Variant::Tight
                | Variant::Relaxed
                | Variant::Takeover
                | Variant::Single
                | Variant::Busy
                | Variant::Limits
                | Variant::Once
                | Variant::Combined
                | Variant::Library => [3, 7],
                Variant::Pair => [2, 2],
                Variant::Evicting | Variant::OneLink | Variant::Far => [3, 3],
            },
            mode: matches!(self.variant, Variant::Takeover | Variant::Once)
                .then_some(Mode::OneAtATime),
            clients: [8, 24],
            // Use few keys, so that a slot gets several writes within the loss window.
            keys: if self.variant == Variant::Relaxed { [32, 46] } else { [200, KEYS_MAX] },
            operations_per_second: RATE,
            kinds: match self.variant {
                Variant::OneLink => links,
                Variant::Once => pipelines::fault_kinds(),
                Variant::Evicting | Variant::Busy | Variant::Far => KindSet::default(),
                Variant::Takeover => kinds().without(KindSet::of(&[FaultKind::Own])),
                Variant::Common
                | Variant::Tight
                | Variant::Pair
                | Variant::Library
                | Variant::Single
                | Variant::Limits
                | Variant::Combined
                | Variant::Relaxed => kinds(),
            },
            duration: Duration::from_secs(36),
            heal_max: Duration::from_secs(30),
            fault_length_max: Duration::from_secs(3),
        }
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        self.configure(world, mix);
        let (hosts, slots) = (mix.nodes, self.slot_count(mix));
        let has_specific_faults = mix.kinds.has(FaultKind::Own);
        // Only with one fault at a time: replacing a majority of the voters at once needs an
        // operator.
        let replaces_nodes = self.variant.has_all_faults()
            && mix.mode == Mode::OneAtATime
            && mix.seed % SEEDS_PER_REPLACEMENT == 1;
        if replaces_nodes {
            world.cover("own.replaced");
        }
        let design = NodeConfig {
            hosts,
            slots,
            conditions: Rc::clone(&self.conditions),
            successor: if replaces_nodes { Successor::NewNode } else { Successor::SameNode },
            start_delay: Duration::ZERO,
            name_of: None,
            ack: if self.variant == Variant::Relaxed { AckMode::Relaxed } else { AckMode::Strict },
            is_staggered: has_specific_faults,
            deployment: None,
            witness: self.conditions.plan.get().and_then(|it| it.witness),
        };
        self.design = Some(design.clone());
        let mut prng = Prng::new(mix.seed);
        for host in 0..hosts {
            let is_late = host >= LATE_FROM && prng.chance(1, 3);
            let late = if is_late { prng.below(nanos(LATE_MAX)) } else { 0 };
            let begins_after = Duration::from_nanos(late);
            world.add_host(
                HostKind::Node,
                NodeConfig { start_delay: begins_after, ..design.clone() }.into_factory(),
            );
        }
        if prng.chance(1, 2)
            && !matches!(
                self.variant,
                Variant::OneLink | Variant::Takeover | Variant::Busy | Variant::Far
            )
            && !replaces_nodes
        {
            let nodes = u8::try_from(hosts).unwrap_or(u8::MAX);
            let has_modes = has_specific_faults && self.variant != Variant::Relaxed;
            let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
                Box::new(Operator::new(birth.seed, nodes, has_modes))
            };
            world.add_host(HostKind::Client, Box::new(factory));
        }
        if self.variant == Variant::Evicting {
            faults::allow_eviction(world);
        }
        if self.variant == Variant::Far {
            pipelines::slow_links(world, mix, &self.conditions);
        }
        if self.variant == Variant::Tight {
            faults::limit_memory(world, &self.conditions);
        }
        let hot_percent = if prng.chance(1, 2) { HOT_PERCENT } else { 0 };
        self.add_clients(
            world,
            mix,
            Weights { has_leases: has_specific_faults, hot_percent, ..WEIGHTS },
        );
        self.plan(mix, &mut prng);
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        let Some(node) = world.host(host).machine::<Node>() else {
            self.conditions.pipelines.borrow_mut().after_step(world.now());
            self.check_documents(world, host)?;
            return self.check_replica_read(world, host);
        };
        let map = node.controller().map();
        self.invariants.observe_map(map);
        if node.controller().me().is_some() {
            self.conditions.known_map.set(Some(KnownMap { cluster: map.cluster.0, idx: map.idx }));
        }
        if map.home(NamespaceId::DEFAULT).is_some() {
            self.conditions.has_become_single.set(true);
        }
        Ok(())
    }

    fn sample(&mut self, world: &mut World, is_calm: bool) -> Result<(), Anomaly> {
        self.conditions.measure(world);
        self.conditions
            .is_changing_layouts
            .set(self.layout_changes_until.is_some_and(|until| world.now() < until));
        self.faults.takeover.sample(world);
        self.check_invalid_replicas(world)?;
        self.sample_limits(world)?;
        self.sample_pipelines(world)?;
        self.sample_messaging(world, is_calm)?;
        self.invariants.sample(world, is_calm)
    }

    /// Returns whether the cluster is healthy: every slot has a serving primary and all its
    /// replicas, all nodes have the same map and reach each other directly, and no node suspects
    /// another.
    ///
    /// Suspicions matter because a failure report that outlives its fault still removes a replica.
    fn is_healed(&self, world: &World) -> bool {
        let is_healed = self.is_healthy(world) && self.are_layouts_ready(world);
        if is_healed && self.healthy_at.get().is_none() {
            self.healthy_at.set(Some(world.now()));
        }
        if self.variant == Variant::Tight {
            self.operator.observe(is_healed, world.now(), &self.conditions);
        }
        is_healed
    }

    fn awaits_calm(&self, world: &World) -> bool {
        self.awaits_messaging_checks(world)
    }

    fn needs_more_time(&self, world: &World) -> bool {
        self.drain_transactions(world) || self.awaits_moves(world)
    }

    fn preferred_victim(&self, world: &World) -> Option<HostId> {
        let leads = |host: &HostId| {
            let node = world.host(*host).machine::<Node>();
            node.is_some_and(|node| node.controller().log().is_some_and(|log| log.is_established()))
        };
        world.of_kind(HostKind::Node).find(leads)
    }

    fn start_specific_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let fault_context = self.fault_context(world)?;
        self.faults.begin_any(world, &fault_context, prng)
    }

    fn planned_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let (fault_context, now) = (self.fault_context(world)?, world.now());
        let mut due = self.planned.iter().enumerate().filter(|(_, planned)| planned.0 <= now);
        let (idx, number) = due.find_map(|(idx, planned)| {
            Some((idx, self.faults.begin(world, &fault_context, planned.1, prng)?))
        })?;
        self.planned.remove(idx);
        Some(number)
    }

    fn specific_fault_length(&self, fault: u32) -> Option<Duration> {
        self.faults.first_length(fault)
    }

    fn advance_specific_fault(&mut self, world: &mut World, fault: u32) -> Option<Duration> {
        self.faults.advance(world, fault)
    }

    /// Runs the final checks. With one fault at a time no data may be lost, so no slot may be
    /// reset.
    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        nodes(world).for_each(Node::check_invariants);
        self.check_invalid_replicas(world)?;
        let Some(map) = newest_map(world) else {
            return Ok(());
        };
        replicas::compare(&nodes(world).collect::<Vec<_>>(), map)?;
        self.layout_changes_until.map_or(Ok(()), |until| layouts::check_progress(world, until))?;
        balance::check(&map.balancing)?;
        self.check_messaging(world)?;
        self.check_pipelines(world)?;
        self.check_cross_slot(world)?;
        self.check_moves(world, map)?;
        let doomed = &self.faults.takeover.resettable;
        let reset = Slot::all()
            .find(|&slot| map.slot(slot).generation.0 > 1 + u64::from(doomed.contains(slot)));
        match reset {
            Some(slot) if self.mode == Some(Mode::OneAtATime) => {
                let text = format!("{slot:?} lost all replicas: {:?}", map.slot(slot));
                Err(Anomaly { kind: "lost", text })
            }
            _ => self.check_waits(world),
        }
    }

    fn minimums(&self) -> &'static [Minimum] {
        match self.variant {
            Variant::Common => MINIMUMS,
            Variant::Library => &MINIMUMS_LIBRARY,
            Variant::Relaxed => MINIMUMS_RELAXED,
            Variant::Single => MINIMUMS_SINGLE,
            Variant::Takeover => MINIMUMS_TAKEOVER,
            Variant::Busy => coverage::MINIMUMS_BUSY,
            Variant::Limits => coverage::MINIMUMS_LIMITS,
            Variant::Tight => &MINIMUMS_TIGHT,
            Variant::Once => pipelines::MINIMUMS,
            Variant::Pair
            | Variant::Evicting
            | Variant::OneLink
            | Variant::Combined
            | Variant::Far => &[],
        }
    }
}
