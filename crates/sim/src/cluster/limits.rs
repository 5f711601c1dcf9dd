//! The systems that take nodes to their limits of time and memory.
//!
//! In `cluster-busy`, no member may suspect another, no slot may lose a replica, no subscriber may
//! be disconnected, and no client of [`transactions`] may get an error, however long it waits.

use ringhold_cluster::map::Settings;
use ringhold_types::prng::Prng;

use super::faults::Fault;
use super::node::Node;
use super::{Cluster, Variant, nodes, transactions};
use crate::check::Anomaly;
use crate::host::HostKind;
use crate::swarm::Mix;
use crate::system::SystemEntry;
use crate::time::{Moment, SECOND, nanos};
use crate::world::World;

pub(super) const BUSY: SystemEntry = SystemEntry {
    name: "cluster-busy",
    description: "long requests as the only fault; nothing may fail over or time out",
    is_correct: true,
    make: || Box::new(Cluster { variant: Variant::Busy, ..Cluster::default() }),
};

pub(super) const LIMITS: SystemEntry = SystemEntry {
    name: "cluster-limits",
    description: "all faults, and long requests, stuck workers and transactions in full memory",
    is_correct: true,
    make: || Box::new(Cluster { variant: Variant::Limits, ..Cluster::default() }),
};

/// Time of the first planned fault, by which the database of the transactions exists.
const FIRST_FAULT: u64 = 3 * SECOND;
/// Maximum time between two planned faults.
const GAP_MAX: u64 = 8 * SECOND;

impl Cluster {
    /// Plans the faults of these systems.
    pub(super) fn configure_limits(&mut self, mix: &Mix) {
        let faults: &[Fault] = if self.variant == Variant::Busy {
            &[Fault::Busy]
        } else if self.variant == Variant::Limits {
            &[Fault::Squeeze, Fault::Busy, Fault::Stuck, Fault::Busy]
        } else {
            return;
        };
        self.conditions.has_transactions.set(true);
        if mix.seed.is_multiple_of(3) {
            // Only a slot with two backups removes one for being slow.
            self.conditions.settings.set(Some(Settings { replicas: 3, ..Settings::DEFAULT }));
        }
        let mut prng = Prng::new(!mix.seed);
        let times = std::iter::successors(Some(FIRST_FAULT), |at| Some(at + prng.below(GAP_MAX)));
        let times = times.take_while(|at| *at < nanos(mix.duration)).map(Moment);
        self.planned.extend(times.zip(faults.iter().copied().cycle()));
    }

    pub(super) fn sample_limits(&self, world: &World) -> Result<(), Anomaly> {
        if !self.conditions.has_transactions.get() {
            return Ok(());
        }
        let seen = &mut *self.conditions.transactions.borrow_mut();
        let mut started = nodes(world).filter(|node| !node.is_start_delayed());
        let has_database = |node: &Node| transactions::has_database(&node.controller().view().map);
        seen.may_start |= started.next().is_some_and(has_database) && started.all(has_database);
        if let Some(text) = seen.partial_effect.take() {
            return Err(Anomaly { kind: "partial-effect", text });
        }
        if self.variant != Variant::Busy || !seen.may_start {
            return Ok(());
        }
        let failure = seen.error.take().or_else(|| suspicion(world)).or_else(|| {
            let map = super::newest_map(world)?;
            let replicas = map.slots().map(|slot| map.slot(slot).isr.len()).min()?;
            let replicas = replicas.min(map.settings.replicas.into());
            let has_fewer = replicas < std::mem::replace(&mut seen.replicas_min, replicas);
            has_fewer.then(|| "a slot has lost a replica".to_owned())
        });
        let text = failure.map(|text| format!("{}: {text}", world.now()));
        text.map_or(Ok(()), |text| Err(Anomaly { kind: "busy-as-dead", text }))
    }
}

fn suspicion(world: &World) -> Option<String> {
    world.of_kind(HostKind::Node).find_map(|id| {
        let host = world.host(id);
        let suspects = host.machine::<Node>()?.controller().suspects(host.local(world.now()));
        (!suspects.is_empty()).then(|| format!("{id} suspects {suspects:?}"))
    })
}
