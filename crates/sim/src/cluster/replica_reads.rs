//! The workload of `--values replica-reads`: writers increment counters, and one `READONLY` client
//! per node reads them.
//!
//! A reply must not be older than a value that any client had received when the request was sent.
//! The only exception is a read on a node that was not in sync when that value was received, less
//! than [`STALENESS_MAX`] earlier (docs/design/replication.md, section 12.1).

mod client;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::{Client, Role};
use ringhold_types::time::Duration;

use super::conditions::Conditions;
use super::node::Node;
use super::{Cluster, Variant};
use crate::check::Anomaly;
use crate::history::Key;
use crate::host::HostKind;
use crate::machine::{HostId, Machine, StartContext};
use crate::swarm::Mix;
use crate::time::Moment;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Number of counters. Each has its own slot, unless the layout is `single`.
const COUNTERS: u32 = 6;
/// The bound that the guide promises.
pub(super) const STALENESS_MAX: Duration = Duration::from_millis(275);

/// A client's step, which the checker times with the global clock.
#[derive(Clone, Copy, Debug)]
enum Event {
    Sent,
    Received { role: Role, counter: u32, value: u64 },
}

/// The first reply that contained a counter value.
#[derive(Debug)]
struct Observation {
    at: Moment,
    value: u64,
    in_sync: Vec<HostId>,
}

/// The observations of all clients of this workload.
#[derive(Debug, Default)]
pub(super) struct ReadLog {
    unchecked: Option<Event>,
    sent_at: BTreeMap<HostId, Moment>,
    /// For each counter, in ascending order of time and value.
    observations: BTreeMap<u32, Vec<Observation>>,
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    let readers = (0..mix.nodes).map(|it| Role::Reader(HostId(it)));
    for role in readers.chain((0..COUNTERS).map(Role::Writer)) {
        let (conditions, nodes) = (Rc::clone(conditions), mix.nodes);
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client::new(role, birth.seed, nodes, Rc::clone(&conditions)))
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
}

impl Cluster {
    /// Checks the step that `client` has just taken.
    pub(super) fn check_replica_read(&self, world: &World, client: HostId) -> Result<(), Anomaly> {
        let log = &mut *self.conditions.read_log.borrow_mut();
        let Some(event) = log.unchecked.take() else { return Ok(()) };
        let Event::Received { role, counter, value } = event else {
            log.sent_at.insert(client, world.now());
            return Ok(());
        };
        let Some(map) = self.invariants.newest_map() else { return Ok(()) };
        let config = map.slot(super::moves::current_slot(world, counter * GROUP_LEN));
        // Each of these may undo acknowledged increments.
        if matches!(self.variant, Variant::Relaxed | Variant::Takeover)
            || self.may_have_lost(world.history().layout.slot_of(counter * GROUP_LEN), map)
            || world.history().unchecked_keys.contains(&Key(0))
            || world.history().evictable_from(Key(0)) <= world.now()
        {
            return Ok(());
        }
        let (sent_at, seen) = (log.sent_at[&client], log.observations.entry(counter).or_default());
        let found = value - u64::from(matches!(role, Role::Writer(_)));
        let is_required = |it: &&Observation| match role {
            Role::Reader(node) if !it.in_sync.contains(&node) => {
                it.at.after(STALENESS_MAX) < sent_at
            }
            Role::Reader(_) | Role::Writer(_) => it.at < sent_at,
        };
        if let Some(missed) = seen.iter().rev().take_while(|it| it.value > found).find(is_required)
        {
            let text =
                format!("{role:?} found {found} in counter {counter} at {sent_at}: {missed:?}");
            return Err(Anomaly { kind: "stale-replica", text });
        }
        if seen.last().is_none_or(|last| last.value < value) {
            let member = |host| world.host(host).machine::<Node>()?.controller().me();
            let is_in_sync = |it: &HostId| member(*it).is_some_and(|it| config.isr.contains(&it));
            let in_sync = world.of_kind(HostKind::Node).filter(is_in_sync).collect();
            seen.push(Observation { at: world.now(), value, in_sync });
        }
        Ok(())
    }
}
