//! Checks that pipelined requests run exactly once, in order, and in few round trips.
//!
//! Each [client] has keys of its own, so it knows every reply in advance. After an error or a lost
//! connection it continues with new keys. A wrong reply is an anomaly in every system that keeps
//! acknowledged writes. In addition:
//!
//! - `cluster-once` has one fault at a time, and no client of a healthy node may get an error.
//! - `cluster-stragglers` adds late requests and lost replies to that.
//! - `cluster-far` has slow links between its nodes, and counts the round trips of each pipeline.

mod client;
mod script;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::Client;
use ringhold_types::time::Duration;
use script::Shape;

use super::conditions::Conditions;
use super::node::Node;
use super::{Cluster, Variant, newest_map, nodes};
use crate::check::Anomaly;
use crate::coverage::{Minimum, minimum};
use crate::faults::{FaultKind, KindSet};
use crate::history;
use crate::host::HostKind;
use crate::machine::{HostId, Machine, StartContext};
use crate::swarm::Mix;
use crate::system::SystemEntry;
use crate::time::Moment;
use crate::world::World;

pub(super) const ONCE: SystemEntry = SystemEntry {
    name: "cluster-once",
    description: "one fault at a time; pipelines run exactly once, and without an error",
    is_correct: true,
    make: || Box::new(Cluster { variant: Variant::Once, ..Cluster::default() }),
};

pub(super) const STRAGGLERS: SystemEntry = SystemEntry {
    name: "cluster-stragglers",
    description: "as cluster-once, and some forwarded requests arrive late or lose their replies",
    is_correct: true,
    make: || {
        let cluster = Cluster { variant: Variant::Once, ..Cluster::default() };
        cluster.conditions.has_stragglers.set(true);
        Box::new(cluster)
    },
};

pub(super) const FAR: SystemEntry = SystemEntry {
    name: "cluster-far",
    description: "slow links and no faults; a pipeline takes a constant number of round trips",
    is_correct: true,
    make: || Box::new(Cluster { variant: Variant::Far, ..Cluster::default() }),
};

pub(super) const MINIMUMS: &[Minimum] = &[
    minimum("pipeline.completed", 100),
    minimum("forward.resent", 50),
    minimum("forward.read-repeated", 25),
    minimum("record.delegated", 25),
    minimum("record.found", 25),
    minimum("record.transferred", 25),
    minimum("replication.shared-lane", 50),
];

/// Number of clients in a run.
const CLIENTS: u32 = 6;
/// The delay that `cluster-far` adds to each link between two nodes.
const LINK_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of round trips between nodes for a pipeline of any shape.
const ROUND_TRIPS_MAX: u32 = 6;
/// The same with full isolation. A read that fails both validations then runs with locks.
const ORDERED_ROUND_TRIPS_MAX: u32 = 10;
/// The pipelines that `cluster-far` times alone. The cluster forms during the first of each shape.
const UNDISTURBED_COUNT: usize = 2 * CLIENTS as usize * Shape::ALL.len();
/// A run creates many times as many completion records as a node may have left at its end.
const RECORDS_MAX: usize = 1000;

/// Returns the faults of `cluster-once`. None of them cuts a running node off from the quorum.
pub(super) fn fault_kinds() -> KindSet {
    use FaultKind::{CutBothWays, CutOneWay, Kill, LateTicks, Pause, PauseWithinStep, Reset, Slow};
    let kinds = [Kill, Pause, PauseWithinStep, CutOneWay, CutBothWays, Reset, Slow, LateTicks];
    KindSet::of(&kinds).with(FaultKind::Vanish)
}

/// What the clients have seen.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The time of the last sample, for the clients.
    pub(super) now: Moment,
    /// The first reply that was neither expected nor an error.
    wrong_reply: Option<String>,
    /// The time of its step. `now` lags, and may precede the eviction that explains the reply.
    wrong_at: Option<Moment>,
    /// The errors since the last sample, each with its node and the start of its pipeline.
    pub(super) errors: Vec<(HostId, Moment, String)>,
    /// When each node was last paused, or was no live member.
    unhealthy_at: BTreeMap<HostId, Moment>,
    /// The shortest time that each shape has taken on each node.
    durations: BTreeMap<(Shape, HostId), Duration>,
    round_trip: Duration,
    /// How many more are timed before the scripts on collections begin. Those lock whole slots, and
    /// a pipeline that yields to them starts again.
    undisturbed_count: usize,
    /// Time that the clients add to their pauses, to make a run cheaper.
    pub(super) extra_pause: Duration,
    /// The longest time that a pipeline has taken on each node, and its start.
    pub(super) slowest: BTreeMap<HostId, (Duration, Moment)>,
}

impl Observations {
    pub(super) fn is_timing(&self) -> bool {
        self.undisturbed_count > 0
    }

    /// Dates a wrong reply that a client has seen in the step that has just run.
    pub(super) fn after_step(&mut self, now: Moment) {
        if self.wrong_reply.is_some() {
            self.wrong_at.get_or_insert(now);
        }
    }
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    for number in 0..CLIENTS {
        let (conditions, nodes) = (Rc::clone(conditions), mix.nodes);
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client::new(number, birth.seed, nodes, Rc::clone(&conditions)))
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
}

pub(super) fn slow_links(world: &mut World, mix: &Mix, conditions: &Conditions) {
    for (from, to) in (0..mix.nodes).flat_map(|from| (0..mix.nodes).map(move |to| (from, to))) {
        if from != to {
            world.slow(HostId(from), HostId(to), LINK_DELAY);
        }
    }
    conditions.is_far.set(true);
    let seen = &mut *conditions.pipelines.borrow_mut();
    seen.round_trip = 2 * (LINK_DELAY + mix.world.network.delay_max);
    seen.undisturbed_count = UNDISTURBED_COUNT;
}

impl Cluster {
    pub(super) fn sample_pipelines(&self, world: &World) -> Result<(), Anomaly> {
        let seen = &mut *self.conditions.pipelines.borrow_mut();
        let errors = std::mem::take(&mut seen.errors);
        seen.now = world.now();
        if self.variant != Variant::Once {
            return Ok(());
        }
        for id in world.of_kind(HostKind::Node) {
            let me = world.host(id).machine::<Node>().and_then(|node| node.controller().me());
            let is_member = me.zip(newest_map(world)).is_some_and(|(me, map)| map.is_alive(me));
            if !is_member || world.host(id).is_paused() || self.healthy_at.get().is_none() {
                seen.unhealthy_at.insert(id, world.now());
            }
        }
        let is_healthy = |id, since| seen.unhealthy_at.get(id).is_some_and(|at| at < since);
        match errors.iter().find(|(id, since, _)| is_healthy(id, since)) {
            Some((id, since, text)) => {
                let text = format!("{id}, from {since} to {}: {text}", world.now());
                Err(Anomaly { kind: "visible-failover", text })
            }
            None => Ok(()),
        }
    }

    pub(super) fn may_lose_writes(&self, world: &World) -> bool {
        matches!(self.variant, Variant::Relaxed | Variant::Takeover)
            || newest_map(world).is_some_and(|map| map.configs().any(|it| it.0.generation.0 > 1))
    }

    pub(super) fn check_pipelines(&self, world: &World) -> Result<(), Anomaly> {
        let seen = self.conditions.pipelines.borrow();
        let evictable_from = world.history().evictable_from(history::Key(0));
        if let (Some(at), Some(text)) = (&seen.wrong_at, &seen.wrong_reply)
            && !self.may_lose_writes(world)
            && *at < evictable_from
        {
            return Err(Anomaly { kind: "pipeline-reply", text: format!("{at}: {text}") });
        }
        let count = |node: &Node| node.shards().read_each().map(|it| it.record_count()).sum();
        if let Some(count) = nodes(world).map(count).find(|count: &usize| *count > RECORDS_MAX) {
            return Err(Anomaly { kind: "record-leak", text: format!("{count} records") });
        }
        let is_ordered = !self.conditions.is_per_slot.get();
        let limit =
            seen.round_trip * if is_ordered { ORDERED_ROUND_TRIPS_MAX } else { ROUND_TRIPS_MAX };
        let is_bounded = |shape: Shape| !is_ordered || !shape.has_spread_transactions();
        match seen.durations.iter().find(|((shape, _), took)| **took > limit && is_bounded(*shape))
        {
            Some((case, took)) => {
                let text = format!("{case:?} took {took:?}, at {:?} each", seen.round_trip);
                Err(Anomaly { kind: "round-trips", text })
            }
            None => Ok(()),
        }
    }
}
