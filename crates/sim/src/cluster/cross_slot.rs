//! Checks that transactions across slots are strictly serializable, and run exactly once.
//!
//! The [clients](client) mix `MULTI`, `WATCH`, scripts with computed keys and plain commands on a
//! few counters. A counter only grows, so its values give the order of its accesses, and the
//! [graph] of all orders must have no cycle. Every transaction adds one to an even and to an odd
//! counter, so equal sums also cover those whose reply was lost. At the end no lock may be left.
//! Each [backup] counts as one more transaction that reads all counters.

mod backup;
mod client;
mod graph;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::Client;
use graph::Operation;
use ringhold_types::id::NamespaceId;

use super::conditions::Conditions;
use super::{Cluster, nodes};
use crate::check::Anomaly;
use crate::coverage::{Minimum, minimum};
use crate::history;
use crate::host::HostKind;
use crate::machine::{HostId, Machine, StartContext};
use crate::swarm::Mix;
use crate::time::Moment;
use crate::world::World;

/// The database of the clients.
pub(super) const DATABASE: NamespaceId = NamespaceId(7);
const CLIENTS: u32 = 8;

/// What the runs with these clients must cover.
pub const MINIMUMS: &[Minimum] = &[
    minimum("transaction.decided", 100),
    minimum("cut.checked", 50),
    minimum("transaction.grouped", 50),
    minimum("transaction.lock-wait", 50),
    minimum("transaction.yielded", 50),
    minimum("transaction.surveyed", 50),
    minimum("transaction.validated", 50),
    minimum("transaction.second-round", 50),
    minimum("transaction.abandoned", 10),
    minimum("transaction.recovered", 10),
    minimum("transaction.transferred", 10),
];

/// What the clients have seen.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(super) struct Observations {
    pub(super) has_clients: bool,
    /// Whether the run has the clients, and has yet to heal.
    pub(super) is_running: bool,
    /// Whether a second node has joined.
    pub(super) is_enabled: bool,
    /// Whether each node knows that the database has full isolation.
    pub(super) is_isolated: BTreeMap<HostId, bool>,
    /// A namespace that the first node sets to refuse them.
    pub(super) refusing: Option<NamespaceId>,
    /// The answered requests, in the order of their replies.
    operations: Vec<(Moment, Operation)>,
    /// Set if the healed cluster has never been free of intents and decisions.
    leftover: Option<String>,
    wrong_reply: Option<(Moment, String)>,
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    conditions.cross_slot.borrow_mut().is_running = true;
    conditions.cross_slot.borrow_mut().has_clients = true;
    for number in 0..CLIENTS {
        let (conditions, nodes) = (Rc::clone(conditions), mix.nodes);
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client::new(number, birth.seed, nodes, Rc::clone(&conditions)))
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
    let (conditions, nodes) = (Rc::clone(conditions), mix.nodes);
    let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
        Box::new(backup::Reader::new(birth.seed, nodes, Rc::clone(&conditions)))
    };
    world.add_host(HostKind::Client, Box::new(factory));
}

/// Describes a fence, an intent or a decision that some node holds.
fn leftover(world: &World) -> Option<String> {
    nodes(world).find_map(|node| {
        if let Some(id) = node.shards().read_each().find_map(|it| it.fenced_by()) {
            return Some(format!("{:?} is fenced by {id:?}", node.controller().me()));
        }
        let (id, slot, _) = node.shards().read_each().find_map(|it| it.open_attempts().next())?;
        Some(format!(
            "{:?}, as {:?} of {slot:?}, holds {id:?}",
            node.controller().me(),
            node.role(slot)
        ))
    })
}

impl Cluster {
    /// Stops the clients of a healed cluster, and returns whether a transaction is unfinished.
    pub(super) fn drain_transactions(&self, world: &World) -> bool {
        let seen = &mut *self.conditions.cross_slot.borrow_mut();
        self.stop_pops_across_slots();
        seen.leftover = leftover(world);
        std::mem::take(&mut seen.is_running) || seen.leftover.is_some()
    }

    pub(super) fn check_cross_slot(&self, world: &World) -> Result<(), Anomaly> {
        if let Some(text) = self.conditions.cross_slot.borrow_mut().leftover.take() {
            return Err(Anomaly { kind: "lock-leak", text });
        } else if self.may_lose_writes(world) {
            return Ok(());
        }
        let (seen, end) =
            (self.conditions.cross_slot.borrow(), world.history().evictable_from(history::Key(0)));
        if let Some((at, text)) = seen.wrong_reply.as_ref().filter(|it| it.0 < end) {
            return Err(Anomaly { kind: "not-atomic", text: format!("{at}: {text}") });
        }
        let operations = seen.operations.iter().take_while(|it| it.0 < end).map(|it| it.1.clone());
        graph::check(&Vec::from_iter(operations)).map_err(|text| Anomaly { kind: "cycle", text })
    }
}
