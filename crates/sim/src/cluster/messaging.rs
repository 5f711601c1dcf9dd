//! The workload of `--values messaging`: queues, pub/sub and tracking, beside the usual clients.
//!
//! Its clients write what they see to one [`Ledger`]. [`queues`] and [`messages`] check safety at
//! the end of the run. This module checks liveness whenever the cluster has been calm for a while:
//!
//! - No consumer stays blocked while its queue has an element.
//! - No tracking client keeps a value that has changed.
//! - No removal takes the element of a blocked reader ([`handoff`]).

mod client;
mod handoff;
mod messages;
mod queues;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::{Client, Role};
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, UnixTime};

use super::conditions::Conditions;
use super::node::HASH_SEED;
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
/// Time without a fault after which every link must work.
const SETTLE_TIME: Duration = Duration::from_millis(2500);
/// Time within which a calm cluster must deliver a wake-up or an invalidation.
const DELIVERY_TIME: Duration = Duration::from_millis(500);

/// Time within which a calm cluster must serve a pop from two slots. Each of its attempts is a
/// transaction, and other consumers may take the element meanwhile.
const CONTENDED_TIME: Duration = Duration::from_millis(1500);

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

    /// Returns the elements or the value on the object's primary.
    fn contents(self, world: &World) -> Vec<String> {
        let name = self.name();
        let slot = super::moves::current_slot(world, self.group_key());
        let primary = newest_map(world).and_then(|map| map.slot(slot).primary);
        let Some(node) = nodes(world).find(|it| it.controller().me() == primary) else {
            return Vec::new();
        };
        let at = KeyHash { slot, hash: HashSeed::new(HASH_SEED).hash(name.as_bytes()) };

        let shard = node.shards().read(node.shards().shard_of(slot));
        let Lookup::Hit(entry) =
            shard.store().peek(NamespaceId::DEFAULT, name.as_bytes(), at, UnixTime(0))
        else {
            return Vec::new();
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (entry.collection(UnixTime(0)), entry.value().expect("no value is damaged").get()) {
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
    wrong_since: Option<Moment>,
    /// The first element since then, and when it became the first.
    head: Option<(String, Moment)>,
}

/// The observations of all messaging clients.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    tick: Tick,
    queues: queues::Log,
    messages: messages::Log,
    handoff: handoff::Trial,
    /// By the name of the client's connection.
    beliefs: BTreeMap<String, BTreeMap<Object, Belief>>,
    healthy_since: Option<Moment>,
    /// The periods in which the cluster had settled.
    calm: Vec<[Tick; 2]>,
    is_calm: bool,
    /// The last tick at which no key could have been evicted.
    intact_until: Tick,
    /// Whether consumers have stopped popping from several slots, so that all locks must go.
    is_draining: bool,
}

impl Ledger {
    fn tick(&mut self) -> Tick {
        self.tick += 1;
        self.tick
    }

    /// Drops the expectations of a connection that has ended.
    fn forget(&mut self, connection: &str) {
        self.beliefs.remove(connection);
        self.handoff.end(connection);
    }

    fn believe(&mut self, connection: &str, object: Object, contents: Vec<String>) {
        let belief = Belief { contents, wrong_since: None, head: None };
        self.beliefs.entry(connection.to_owned()).or_default().insert(object, belief);
    }

    fn check_beliefs(&mut self, world: &World) -> Result<(), Anomaly> {
        for (connection, beliefs) in &mut self.beliefs {
            let is_transaction =
                beliefs.keys().filter(|it| matches!(it, Object::Queue(_))).count() > 1;
            for (object, belief) in beliefs {
                let contents = self.is_calm.then(|| object.contents(world));
                let Some(contents) = contents.filter(|it| *it != belief.contents) else {
                    (belief.wrong_since, belief.head) = (None, None);
                    continue;
                };
                let (now, first) = (world.now(), contents.into_iter().next().unwrap_or_default());
                let since = *belief.wrong_since.get_or_insert(now);
                belief.head.take_if(|(head, _)| is_transaction && *head != first);
                let (_, unchanged_since) = *belief.head.get_or_insert((first, now));
                // A client may not have noticed that its connection is gone.
                if (now.since(unchanged_since) > DELIVERY_TIME || now.since(since) > CONTENDED_TIME)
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

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    let of_queue =
        |it| [Role::Producer(it), Role::Mover(it), Role::Consumer(it), Role::Consumer(it)];
    let others = [Role::Publisher, Role::Subscriber, Role::Tracker].repeat(3);
    for role in (0..KEYS).flat_map(of_queue).chain(others).chain([Role::Reader, Role::Remover]) {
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
        let map = newest_map(world).filter(|_| is_calm);
        ledger.handoff.check(map.map(|it| it.idx), world)?;
        ledger.check_beliefs(world)
    }

    /// Returns whether the run must go on until liveness has been checked.
    pub(super) fn awaits_messaging_checks(&self, world: &World) -> bool {
        let ledger = self.conditions.ledger.borrow();
        ledger.tick > 0
            && ledger
                .healthy_since
                .is_none_or(|it| world.now().since(it) < SETTLE_TIME + 6 * DELIVERY_TIME)
    }

    pub(super) fn stop_pops_across_slots(&self) {
        self.conditions.ledger.borrow_mut().is_draining = true;
    }

    pub(super) fn check_message_order(&self) -> Result<(), Anomaly> {
        let ledger = self.conditions.ledger.borrow();
        ledger.messages.check_order(&ledger.calm)?;
        ledger.messages.check_agreement(&ledger.calm)
    }

    pub(super) fn check_messaging(&self, world: &World) -> Result<(), Anomaly> {
        self.check_message_order()?;
        let ledger = self.conditions.ledger.borrow();
        // These may undo acknowledged writes, pops included.
        if matches!(self.variant, Variant::Relaxed | Variant::Takeover) {
            return Ok(());
        }
        if self.variant == Variant::Once && !self.may_lose_writes(world) {
            ledger.messages.check_complete(&ledger.calm)?;
        }
        if let (Variant::Busy, Some(since)) = (self.variant, ledger.messages.disconnected) {
            return Err(Anomaly {
                kind: "subscriber-dropped",
                text: format!("subscription {since}"),
            });
        }
        ledger.queues.check_delivered_once()?;
        ledger.queues.check_priority()?;
        let slot_of = |number| world.history().layout.slot_of(number * GROUP_LEN);
        let was_never_reset =
            |it: &u32| newest_map(world).is_some_and(|map| !self.may_have_lost(slot_of(*it), map));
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
