//! The system `cluster-combined`, in which all mechanisms meet.
//!
//! A seed draws a [`Plan`]: the settings, the node sizes, the links, the clocks and the workloads.
//! The run has the clients, faults and checks of `cluster`. It adds [applications] in a database of
//! their own, and checks the [expectations] of their user. No scenario is scripted.

mod applications;
mod connection;
mod expectations;
mod ledger;
mod plan;
pub(super) mod power;

use std::cell::RefCell;
use std::rc::Rc;

use expectations::Expectations;
use ledger::{Ledger, Stage};
pub(super) use plan::{DATABASE, Plan};
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::{Cluster, Variant, newest_map};
use crate::check::Anomaly;
use crate::coverage::{Minimum, minimum};
use crate::machine::HostId;
use crate::swarm::{Mix, Profile};
use crate::system::{System, SystemEntry};
use crate::world::World;

pub(super) const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-combined",
    description: "settings, workloads and faults all come from the seed; checks what users expect",
    is_correct: true,
    make: || {
        let cluster = Cluster { variant: Variant::Combined, ..Cluster::default() };
        Box::new(Combined { cluster, ledger: Rc::default(), expectations: Expectations::default() })
    },
};

const MINIMUMS: &[Minimum] = &[
    minimum("application.backed-up", 15),
    minimum("application.expired", 50),
    minimum("application.renamed", 40),
    minimum("application.repeated", 50),
    minimum("application.scanned", 25),
    minimum("application.wait-checked", 50),
    minimum("collection.exchanged", 30),
    minimum("move.learned", 15),
    minimum("move.left", 15),
    minimum("own.frozen", 15),
    minimum("snapshot.loaded", 5),
    minimum("transaction.copy-installed", 30),
    minimum("transfer.no-room", 2),
];

#[derive(Debug)]
struct Combined {
    cluster: Cluster,
    ledger: Rc<RefCell<Ledger>>,
    expectations: Expectations,
}

impl Combined {
    /// Lets the applications finish their work, and then stops them.
    fn wind_down(&self, world: &World) {
        let is_unfinished = self.unfinished_work(world).is_some();
        let stage = &mut self.ledger.borrow_mut().stage;
        *stage = if is_unfinished { Stage::Finishing.max(*stage) } else { Stage::Stopped };
    }

    fn plan(&self) -> &Plan {
        self.cluster.conditions.plan.get().expect("the mix has been adapted")
    }

    /// Describes what has to end before the load does.
    fn unfinished_work(&self, world: &World) -> Option<String> {
        let record = newest_map(world)?.colocation(DATABASE);
        match record.filter(|it| it.next_step().is_some()) {
            Some(record) => Some(format!("a move: {record:?}")),
            None => self.ledger.borrow().open_walks.first().map(|it| format!("a {it}")),
        }
    }
}

impl System for Combined {
    fn profile(&self) -> Profile {
        Profile {
            nodes: [3, 5],
            clients: [4, 8],
            operations_per_second: 200,
            ..self.cluster.profile()
        }
    }

    fn adapt(&mut self, mix: &mut Mix) {
        self.cluster.conditions.plan.get_or_init(|| Plan::draw(mix));
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        let plan = self.plan().clone();
        world.note(|| format!("{plan:?}"));
        self.cluster.build(world, mix);
        plan.prepare(&mut self.cluster, world);
        self.ledger.replace(Ledger::new(&plan));
        applications::add_all(world, &plan, &self.ledger);
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        self.ledger.borrow_mut().now = world.now();
        self.cluster.after_step(world, host)?;
        if self.cluster.conditions.has_snapshots.get() {
            self.cluster.invariants.forget_lost_logs(world.history().layout);
        }
        Ok(())
    }

    fn sample(&mut self, world: &mut World, is_calm: bool) -> Result<(), Anomaly> {
        let ledger = &mut *self.ledger.borrow_mut();
        let plan = self.cluster.conditions.plan.get().expect("the mix has been adapted");
        ledger.map = newest_map(world).cloned();
        if ledger.stage == Stage::Waiting && plan.is_in_force(world) {
            ledger.stage = Stage::Running;
        }
        self.expectations.sample(world, is_calm, plan, ledger)?;
        self.cluster.sample(world, is_calm)
    }

    fn is_healed(&self, world: &World) -> bool {
        self.cluster.is_healed(world) && self.ledger.borrow().stage > Stage::Waiting
    }

    fn awaits_calm(&self, world: &World) -> bool {
        self.wind_down(world);
        self.cluster.awaits_calm(world)
    }

    fn needs_more_time(&self, world: &World) -> bool {
        self.wind_down(world);
        self.cluster.needs_more_time(world) || self.ledger.borrow().stage < Stage::Stopped
    }

    fn preferred_victim(&self, world: &World) -> Option<HostId> {
        self.cluster.preferred_victim(world)
    }

    fn start_specific_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        self.cluster.start_specific_fault(world, prng)
    }

    fn planned_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        self.cluster.planned_fault(world, prng)
    }

    fn specific_fault_length(&self, fault: u32) -> Option<Duration> {
        self.cluster.specific_fault_length(fault)
    }

    fn advance_specific_fault(&mut self, world: &mut World, fault: u32) -> Option<Duration> {
        self.cluster.advance_specific_fault(world, fault)
    }

    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        if self.ledger.borrow().stage < Stage::Stopped
            && let Some(work) = self.unfinished_work(world)
        {
            return Err(Anomaly {
                kind: "endless",
                text: format!("the load has outlasted {work}"),
            });
        }
        self.cluster.at_end(world)?;
        expectations::check_entries(world, &self.ledger.borrow())
    }

    fn minimums(&self) -> &'static [Minimum] {
        MINIMUMS
    }
}
