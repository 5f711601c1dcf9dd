//! Checks that transactions across slots are strictly serializable, and run exactly once.
//!
//! The [clients](client) mix `MULTI`, `WATCH`, scripts with computed keys and plain commands on a
//! few counters. A counter only grows, so its values give the order of its accesses, and the
//! [graph] of all orders must have no cycle. Every transaction adds one to an even and to an odd
//! counter, so equal sums also cover those whose reply was lost. At the end no lock may be left.

mod client;
mod graph;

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
use crate::machine::{Machine, StartContext};
use crate::swarm::Mix;
use crate::time::Moment;
use crate::world::World;

/// The database of the clients.
const DATABASE: NamespaceId = NamespaceId(7);
const CLIENTS: u32 = 8;

/// What the runs with these clients must cover.
pub const MINIMUMS: &[Minimum] = &[
    minimum("transaction.decided", 100),
    minimum("transaction.grouped", 50),
    minimum("transaction.lock-wait", 50),
    minimum("transaction.yielded", 50),
    minimum("transaction.surveyed", 50),
    minimum("transaction.validated", 50),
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
    /// Whether some node has the feature version of transactions.
    pub(super) is_enabled: bool,
    /// A namespace that the first node sets to refuse them.
    pub(super) refusing: Option<NamespaceId>,
    /// The answered requests, in the order of their replies.
    operations: Vec<(Moment, Operation)>,
    /// The fences, intents and decisions that the healed cluster has not finished.
    leftovers: Vec<String>,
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
}

/// Describes each fence, intent and decision that a node holds.
fn leftovers(world: &World) -> Vec<String> {
    let mut all = Vec::new();
    for node in nodes(world) {
        let me = node.controller().me();
        let fences = node.shards().read_each().filter_map(|it| it.fenced_by());
        all.extend(fences.map(|id| format!("{me:?} is fenced by {id:?}")));
        let mut attempts = Vec::new();
        for shard in node.shards().read_each() {
            attempts.extend(shard.open_attempts().map(|(id, slot, _)| (id, slot)));
        }
        for (id, slot) in attempts {
            all.push(format!("{me:?}, as {:?} of {slot:?}, holds {id:?}", node.role(slot)));
        }
    }
    all
}

impl Cluster {
    /// Stops the clients of a healed cluster, and returns whether a transaction is unfinished.
    pub(super) fn drain_transactions(&self, world: &World) -> bool {
        let seen = &mut *self.conditions.cross_slot.borrow_mut();
        let earlier = std::mem::replace(&mut seen.leftovers, leftovers(world));
        // The messaging clients go on, and their pops on several slots begin new transactions.
        if self.has_messaging() && !earlier.is_empty() {
            seen.leftovers.retain(|it| earlier.contains(it));
        }
        std::mem::take(&mut seen.is_running) || !seen.leftovers.is_empty()
    }

    pub(super) fn check_cross_slot(&self, world: &World) -> Result<(), Anomaly> {
        if let Some(text) = self.conditions.cross_slot.borrow_mut().leftovers.pop() {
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
