//! The interface of a system under test, which builds its hosts, declares the faults it tolerates
//! and checks its own invariants.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::coverage::Minimum;
use crate::machine::HostId;
use crate::swarm::{Mix, Profile};
use crate::world::World;

/// The system under test in one run.
///
/// Its clients record their operations with [`Output::Invoked`](crate::machine::Output::Invoked),
/// and the runner checks the resulting history.
pub trait System {
    /// Returns the ranges of sizes and faults to test the system with.
    fn profile(&self) -> Profile;

    /// Lets the seed choose more of its mix than the profile can express.
    fn adapt(&mut self, mix: &mut Mix) {
        let _: &mut Mix = mix;
    }

    /// Adds the nodes and then the clients. Each machine gets its seed from its host.
    fn build(&mut self, world: &mut World, mix: &Mix);

    /// Returns whether the system has recovered from all faults and is serving with full
    /// redundancy.
    fn is_healed(&self, world: &World) -> bool;

    /// Returns whether a check of the healed system awaits a calm period under full load.
    fn awaits_calm(&self, world: &World) -> bool {
        let _: &World = world;
        false
    }

    /// Returns whether the system must keep running after that, for its work in flight to end.
    fn needs_more_time(&self, world: &World) -> bool {
        let _: &World = world;
        false
    }

    /// Returns the node whose failure would matter most now. Half of all faults target it.
    fn preferred_victim(&self, world: &World) -> Option<HostId> {
        let _: &World = world;
        None
    }

    /// Runs cheap checks after each step of a machine.
    ///
    /// # Errors
    ///
    /// Returns the violation found.
    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        let _: (&World, HostId) = (world, host);
        Ok(())
    }

    /// Inspects all hosts every 20 ms, to run checks that are too expensive for every step and to
    /// steer the run.
    ///
    /// `is_calm` means that no fault has been active since the previous call.
    ///
    /// # Errors
    ///
    /// Returns the violation found.
    fn sample(&mut self, world: &mut World, is_calm: bool) -> Result<(), Anomaly> {
        let _: (&mut World, bool) = (world, is_calm);
        Ok(())
    }

    /// Runs the final checks, after the system has healed and clients have run for a little longer.
    ///
    /// # Errors
    ///
    /// Returns the violation found.
    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        let _: &World = world;
        Ok(())
    }

    /// Starts a system-specific fault ([`FaultKind::Own`](crate::faults::FaultKind::Own)). Returns
    /// its number, or `None` if it is not possible now.
    fn start_specific_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let _: (&mut World, &mut Prng) = (world, prng);
        None
    }

    /// Starts a system-specific fault that is planned for this seed, instead of a random fault.
    /// Returns its number, or `None` if none is due.
    fn planned_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let _: (&mut World, &mut Prng) = (world, prng);
        None
    }

    /// Returns the duration of the first phase of a system-specific fault, or `None` for a random
    /// duration.
    fn specific_fault_length(&self, fault: u32) -> Option<Duration> {
        let _: u32 = fault;
        None
    }

    /// Ends the current phase of a system-specific fault. Returns the duration of the next phase,
    /// or `None` if the fault is over.
    fn advance_specific_fault(&mut self, world: &mut World, fault: u32) -> Option<Duration> {
        let _: (&mut World, u32) = (world, fault);
        None
    }

    /// Returns the events that must occur in a minimum share of the seeds.
    fn minimums(&self) -> &'static [Minimum] {
        &[]
    }
}

/// A system that can be selected by name.
#[derive(Clone, Copy, Debug)]
pub struct SystemEntry {
    /// Name on the command line.
    pub name: &'static str,
    /// One-line description.
    pub description: &'static str,
    /// Whether every seed must pass. A deliberately flawed system must fail some seeds.
    pub is_correct: bool,
    /// Creates the system, once per seed.
    pub make: fn() -> Box<dyn System>,
}
