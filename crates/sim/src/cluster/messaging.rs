//! The workload of `--values messaging`: queues, pub/sub and tracking, beside the usual clients.
//!
//! Its clients write what they see to one [`Ledger`]. [`queues`] and [`messages`] check safety at
//! the end of the run. This module checks liveness whenever the cluster has been calm for a while:
//!
//! - No consumer stays blocked while its queue has an element.
//! - No tracking client keeps a value that has changed.
//!
//! `cluster-stragglers` and `cluster-far` delay frames even in a calm cluster, and extend the
//! deadline for that (docs/design/messaging.md). Every run ends with a period without extensions.

mod client;
mod messages;
mod queues;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::{Client, Role};
use ringhold_shard::intents::{Contention, Locks, Mode};
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Instant, UnixTime};

use super::conditions::Conditions;
use super::node::{HASH_SEED, Node};
use super::{Cluster, Variant, newest_map, nodes, tag_of};
use crate::check::Anomaly;
use crate::history;
use crate::host::HostKind;
use crate::machine::{Machine, StartContext};
use crate::swarm::Mix;
use crate::time::Moment;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Number of queues and of counters. Each number has its own slot, unless the layout is `single`.
const KEYS: u32 = 4;
const CONSUMERS: u32 = 2 * KEYS;
/// Time without a fault after which every link must work.
const SETTLE_TIME: Duration = Duration::from_millis(2500);
/// Time within which a calm cluster must deliver a wake-up or an invalidation.
const DELIVERY_TIME: Duration = Duration::from_millis(500);
/// Round trips of a pop across slots: its first key, and a transaction that replicates each phase.
const POP_ROUND_TRIPS: u32 = 8;
/// Time for which liveness is checked at the end of a run.
const FINAL_CHECK_TIME: Duration = DELIVERY_TIME.saturating_mul(6);

/// A position in the order of all observations.
type Tick = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Queue(u32),
    /// The list from which elements are moved to the queue of the same number.
    Staging(u32),
    Counter(u32),
}

impl Object {
    fn group_key(self) -> u32 {
        let (Self::Queue(number) | Self::Staging(number) | Self::Counter(number)) = self;
        number * GROUP_LEN
    }

    fn name(self) -> String {
        format!("{{{}}}{self:?}", tag_of(self.group_key()).0)
    }

    fn locate(self, world: &World) -> KeyHash {
        let slot = world.history().layout.slot_of(self.group_key());
        KeyHash { slot, hash: HashSeed::new(HASH_SEED).hash(self.name().as_bytes()) }
    }

    /// Returns whether a transaction holds the object's lock on some replica.
    fn is_locked(self, world: &World) -> bool {
        let (KeyHash { slot, hash }, mut locks) = (self.locate(world), Locks::default());
        locks.add(Some(hash), Mode::Write);
        nodes(world).any(|node| {
            let shard = node.shards().read(node.shards().shard_of(slot));
            shard.contention(slot, &locks, None, Instant(0)) != Contention::Free
        })
    }

    /// Returns the elements or the value on the object's primary.
    fn contents(self, world: &World) -> Vec<String> {
        let (name, at @ KeyHash { slot, .. }) = (self.name(), self.locate(world));
        let primary = newest_map(world).and_then(|map| map.slot(slot).primary);
        let Some(node) = nodes(world).find(|it| it.controller().me() == primary) else {
            return Vec::new();
        };
        let shard = node.shards().read(node.shards().shard_of(slot));
        let Lookup::Hit(entry) =
            shard.store().peek(NamespaceId::DEFAULT, name.as_bytes(), at, UnixTime(0))
        else {
            return Vec::new();
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (entry.collection(UnixTime(0)), entry.value()) {
            (Some(list), _) => list.iter().map(|element| text(&element.name)).collect(),
            (None, ValueRef::Bytes(bytes)) => vec![text(bytes)],
            (None, ValueRef::Large(_)) => unreachable!("a counter is short"),
        }
    }
}

/// What a client takes an object to be until it is notified: a cached value, or an empty queue.
#[derive(Debug)]
struct Belief {
    contents: Vec<String>,
    /// Since when it has been wrong, and the extension of its deadline.
    wrong_since: Option<(Moment, Duration)>,
}

/// The observations of all messaging clients.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    tick: Tick,
    queues: queues::Log,
    messages: messages::Log,
    /// By the name of the client's connection.
    beliefs: BTreeMap<String, BTreeMap<Object, Belief>>,
    healthy_since: Option<Moment>,
    /// The periods in which the cluster had settled.
    calm: Vec<[Tick; 2]>,
    is_calm: bool,
    /// The last tick at which no key could have been evicted.
    intact_until: Tick,
    sampled_at: Moment,
    /// Since when the cluster has been calm and no deadline extended. `None` until one is.
    strict_since: Option<Moment>,
    /// Whether consumers have stopped popping from several slots, so that all locks must go.
    is_draining: bool,
}

impl Ledger {
    fn tick(&mut self) -> Tick {
        self.tick += 1;
        self.tick
    }

    fn believe(&mut self, connection: &str, object: Object, contents: Vec<String>) {
        let belief = Belief { contents, wrong_since: None };
        self.beliefs.entry(connection.to_owned()).or_default().insert(object, belief);
    }

    /// Takes the `round_trip` between the nodes if their links are slowed.
    fn check_beliefs(
        &mut self,
        world: &World,
        round_trip: Option<Duration>,
    ) -> Result<(), Anomaly> {
        let elapsed = world.now().since(std::mem::replace(&mut self.sampled_at, world.now()));
        let stalled = Vec::from_iter(nodes(world).filter(|it| it.has_stalled_transaction()));
        let is_queue_stalled = stalled.iter().any(|it| has_intent_at_queue(world, it));
        // Each consumer goes first at most once, because the older transaction wins a conflict.
        let delay_max = round_trip.map_or(Duration::MAX, |it| it * POP_ROUND_TRIPS * CONSUMERS);
        for (connection, beliefs) in &mut self.beliefs {
            // Pops wait for each other, both at the locks and on their coordinator.
            let is_pop_stalled =
                is_queue_stalled || stalled.iter().any(|it| it.has_client(connection));
            let is_held_up = |it: &Object| {
                matches!(it, Object::Queue(_) | Object::Staging(_))
                    && (is_pop_stalled || round_trip.is_some() && it.is_locked(world))
            };
            let is_delayed = nodes(world).any(|it| it.has_stalled_client(connection))
                || beliefs.keys().any(is_held_up);
            if is_delayed {
                self.strict_since = Some(world.now());
            }
            for (object, belief) in beliefs {
                if !self.is_calm || object.contents(world) == belief.contents {
                    belief.wrong_since = None;
                    continue;
                }
                if let Some((_, delay)) = belief.wrong_since.as_mut().filter(|_| is_delayed) {
                    *delay = delay_max.min(*delay + elapsed);
                }
                let (since, delay) =
                    *belief.wrong_since.get_or_insert_with(|| (world.now(), Duration::ZERO));
                // A client may not have noticed that its connection is gone.
                if world.now().since(since) > DELIVERY_TIME + delay
                    && nodes(world).any(|it| it.has_client(connection))
                {
                    let kind = if let Object::Counter(_) = object {
                        "stale-cache"
                    } else {
                        "missed-wake-up"
                    };
                    let text =
                        format!("{connection} has missed a change to {object:?} since {since}");
                    return Err(Anomaly { kind, text });
                }
            }
        }
        Ok(())
    }
}

/// Returns whether a transaction that `node` coordinates has state in the slot of a queue.
fn has_intent_at_queue(world: &World, node: &Node) -> bool {
    let me = node.controller().me();
    let slots = Vec::from_iter((0..KEYS).map(|it| Object::Queue(it).locate(world).slot));
    nodes(world).flat_map(|it| it.shards().read_each()).any(|shard| {
        let mut open = shard.open_attempts();
        open.any(|(id, slot, _)| Some(id.coordinator.member) == me && slots.contains(&slot))
    })
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    let of_queue =
        |it| [Role::Producer(it), Role::Mover(it), Role::Consumer(it), Role::Consumer(it)];
    let others = [Role::Publisher, Role::Subscriber, Role::Tracker].repeat(3);
    for role in (0..KEYS).flat_map(of_queue).chain(others) {
        let (conditions, nodes) = (Rc::clone(conditions), mix.nodes);
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client::new(role, birth.seed, nodes, Rc::clone(&conditions)))
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
}

impl Cluster {
    pub(super) fn sample_messaging(
        &self,
        world: &mut World,
        has_no_fault: bool,
    ) -> Result<(), Anomaly> {
        let ledger = &mut *self.conditions.ledger.borrow_mut();
        if ledger.tick == 0 {
            return Ok(());
        }
        let (now, tick) = (world.now(), ledger.tick());
        let is_intact = world.history().evictable_from(history::Key(0)) > now;
        ledger.intact_until = if is_intact { tick } else { ledger.intact_until };
        let is_healthy = has_no_fault && self.is_healthy(world);
        ledger.healthy_since = ledger.healthy_since.or(Some(now)).filter(|_| is_healthy);
        let is_calm = ledger.healthy_since.is_some_and(|since| now.since(since) >= SETTLE_TIME);
        match (std::mem::replace(&mut ledger.is_calm, is_calm), is_calm, ledger.calm.last_mut()) {
            (true, true, Some([_, end])) => *end = tick,
            (_, true, _) => {
                world.cover("messaging.calm");
                ledger.calm.push([tick; 2]);
            }
            (_, false, _) => {}
        }
        ledger.strict_since = ledger.strict_since.map(|since| if is_calm { since } else { now });
        let round_trip = self.conditions.pipelines.borrow().round_trip;
        ledger.check_beliefs(world, self.conditions.is_far.get().then_some(round_trip))
    }

    /// Returns whether the run must go on until liveness has been checked with the whole workload.
    pub(super) fn awaits_messaging_checks(&self, world: &World) -> bool {
        let ledger = self.conditions.ledger.borrow();
        let is_early = |since| world.now().since(since) < SETTLE_TIME + FINAL_CHECK_TIME;
        ledger.tick > 0 && !ledger.is_draining && ledger.healthy_since.is_none_or(is_early)
    }

    /// Ends the stragglers, and returns whether liveness has yet to be checked without extensions.
    pub(super) fn awaits_strict_deadlines(&self, world: &World) -> bool {
        let ledger = self.conditions.ledger.borrow();
        if ledger.tick == 0 {
            return false;
        }
        self.conditions.has_stragglers.set(false);
        ledger.strict_since.is_some_and(|since| world.now().since(since) < FINAL_CHECK_TIME)
    }

    pub(super) fn stop_pops_across_slots(&self) {
        self.conditions.ledger.borrow_mut().is_draining = true;
    }

    pub(super) fn check_message_order(&self) -> Result<(), Anomaly> {
        let ledger = self.conditions.ledger.borrow();
        ledger.messages.check_order(&ledger.calm)
    }

    pub(super) fn check_messaging(&self, world: &World) -> Result<(), Anomaly> {
        self.check_message_order()?;
        let ledger = self.conditions.ledger.borrow();
        // These may undo acknowledged writes, pops included.
        if matches!(self.variant, Variant::Relaxed | Variant::Takeover) {
            return Ok(());
        }
        ledger.queues.check_delivered_once()?;
        let slot_of = |number| world.history().layout.slot_of(number * GROUP_LEN);
        let was_never_reset = |it: &u32| {
            newest_map(world).is_some_and(|map| map.slot(slot_of(*it)).generation.0 <= 1)
        };
        let is_intact = world.history().evictable_from(history::Key(0)) > world.now();
        let until = if is_intact { Tick::MAX } else { ledger.intact_until };
        for number in (0..KEYS).filter(was_never_reset) {
            let stored =
                [Object::Queue(number), Object::Staging(number)].map(|it| it.contents(world));
            ledger.queues.check_conserved(number, &stored.concat(), until)?;
            ledger.messages.check_committed(number, until)?;
        }
        Ok(())
    }
}
