//! A system under test: builds its hosts, says what it promises, checks what only it knows.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::coverage::Minimum;
use crate::machine::HostId;
use crate::swarm::{Mix, Profile};
use crate::world::World;

/// One run's system under test. Its clients record their operations through
/// [`Output::Invoked`](crate::machine::Output::Invoked), so their histories are checked without its doing.
pub trait System {
    /// What it may be exposed to.
    fn profile(&self) -> Profile;

    /// Adds nodes, then clients; a machine's seed comes from its host.
    fn build(&mut self, world: &mut World, mix: &Mix);

    /// Whether it has overcome all faults: every part serves, with full redundancy.
    fn is_healed(&self, world: &World) -> bool;

    /// The node whose failure matters most now: every second fault strikes it.
    fn favourite(&self, world: &World) -> Option<HostId> {
        let _: &World = world;
        None
    }

    /// Checks after each step of a machine; cheap.
    ///
    /// # Errors
    ///
    /// What must not happen.
    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        let _: (&World, HostId) = (world, host);
        Ok(())
    }

    /// Looks at all hosts at once, every 20 ms: checks that cost too much for each step, and what it steers. `is_calm`: no fault was under way since the last call.
    ///
    /// # Errors
    ///
    /// What must not be.
    fn sample(&mut self, world: &mut World, is_calm: bool) -> Result<(), Anomaly> {
        let _: (&mut World, bool) = (world, is_calm);
        Ok(())
    }

    /// Checks at the end, when it has healed and clients have gone on for a while.
    ///
    /// # Errors
    ///
    /// What must not be.
    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        let _: &World = world;
        Ok(())
    }

    /// Lets [`FaultKind::Own`](crate::faults::FaultKind::Own) happen: its number; `None` if it cannot now.
    fn own_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let _: (&mut World, &mut Prng) = (world, prng);
        None
    }

    /// Lets a fault of its own happen that this seed is to have for certain, in place of a drawn one: its number; `None` if none is due.
    fn planned_fault(&mut self, world: &mut World, prng: &mut Prng) -> Option<u32> {
        let _: (&mut World, &mut Prng) = (world, prng);
        None
    }

    /// How long the first part of the fault of this number takes; `None`: that is drawn.
    fn own_length(&self, fault: u32) -> Option<Duration> {
        let _: u32 = fault;
        None
    }

    /// Ends the fault of this number, or lets its next part begin: how long that takes.
    fn own_repair(&mut self, world: &mut World, fault: u32) -> Option<Duration> {
        let _: (&mut World, u32) = (world, fault);
        None
    }

    /// Events that must happen in a share of the seeds.
    fn minimums(&self) -> &'static [Minimum] {
        &[]
    }
}

/// A system that can be run by name.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it is, in one line.
    pub about: &'static str,
    /// Whether no seed may show an anomaly; a flawed one must show some.
    pub is_right: bool,
    /// Makes it, once per seed.
    pub make: fn() -> Box<dyn System>,
}
