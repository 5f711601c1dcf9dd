//! Runs one seed of a system: builds it, injects faults, waits for it to heal and checks the
//! results.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ringhold_cluster::testing::coverage;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::check::{self, Anomaly};
use crate::coverage::Coverage;
use crate::digest::Digest;
use crate::faults::Injector;
use crate::scale::Scale;
use crate::swarm::{Mix, Mode, Overrides};
use crate::system::{System, SystemEntry};
use crate::time::{MILLISECOND, Moment};
use crate::world::{Counts, World};

/// Time that clients keep running after the system has healed. At least one operation must complete
/// in it.
const PROGRESS: Duration = Duration::from_millis(1000);
/// Interval between checks of whether the system has healed at the end of a run.
const HEAL_POLL: Duration = Duration::from_millis(20);
/// Interval between calls of [`System::sample`], in nanoseconds.
const SAMPLE_NANOS: u64 = 20 * MILLISECOND;

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Report {
    /// The violation found, if any.
    pub anomaly: Option<Anomaly>,
    /// Digest of all events. Two runs of the same seed have the same digest.
    pub digest: Digest,
    /// Counts of the named coverage events.
    pub coverage: Coverage,
    /// Numbers of events, steps and frames.
    pub counts: Counts,
    /// Number of operations invoked, and number known to have been executed.
    pub operations: [usize; 2],
    /// Total simulated time.
    pub simulated: Duration,
    /// Measured size of the run.
    pub scale: Scale,
    /// Whether faults occurred one at a time or overlapped.
    pub mode: Mode,
    /// Trace lines, if tracing was enabled.
    pub trace: Vec<String>,
    /// Human-readable description of the seed's mix.
    pub mix: String,
}

/// Runs one seed.
///
/// A panic in a machine is reported as an anomaly of kind `panic` if the build unwinds. A release
/// build aborts instead.
#[must_use]
pub fn run(entry: &SystemEntry, seed: u64, overrides: &Overrides, is_traced: bool) -> Report {
    let mut system = (entry.make)();
    let mut mix = Mix::draw(seed, &system.profile(), overrides);
    system.adapt(&mut mix);
    let mut prng = Prng::new(seed);
    let mut world = World::new(mix.world, prng.next_u64());
    if is_traced {
        world.enable_trace();
    }
    let mut injector = Injector::new(&mix, prng.next_u64());
    // Discard coverage left over from an earlier run on this thread.
    drop(coverage::take());
    let result = catch_unwind(AssertUnwindSafe(|| {
        system.build(&mut world, &mix);
        if mix.has_clock_drift {
            randomize_clock_rates(&mut world, &mut prng);
        }
        drive(&mut world, system.as_mut(), &mut injector, &mix)?;
        check::check(world.history())
    }));
    let anomaly = match result {
        Ok(result) => result.err(),
        Err(panic) => Some(Anomaly { kind: "panic", text: panic_text(panic.as_ref()) }),
    };
    let mut coverage = world.coverage().clone();
    coverage::take().into_iter().for_each(|(arm, times)| coverage.add(arm, times));
    Report {
        anomaly,
        digest: world.digest(),
        coverage,
        counts: world.counts(),
        operations: [world.history().records().len(), world.history().done_count()],
        simulated: world.now().since(Moment::ZERO),
        scale: Scale::of(&world, &mix),
        mode: mix.mode,
        trace: world.trace().to_vec(),
        mix: describe_mix(&mix),
    }
}

fn randomize_clock_rates(world: &mut World, prng: &mut Prng) {
    let hosts: Vec<_> = world.hosts().iter().map(crate::host::Host::id).collect();
    for host in hosts {
        let rate = 960_000 + prng.below(80_001);
        world.set_clock_rate(host, u32::try_from(rate).unwrap_or(1_000_000));
    }
}

fn drive(
    world: &mut World,
    system: &mut dyn System,
    injector: &mut Injector,
    mix: &Mix,
) -> Result<(), Anomaly> {
    let end = Moment::ZERO.after(mix.duration);
    while world.now() < end {
        let until = injector.due().min(end);
        advance(world, system, injector, until)?;
        if world.now() < end && injector.act(world, system).is_err() {
            return Err(not_healed(mix));
        }
    }
    injector.repair_all(world, system);
    let deadline = world.now().after(mix.heal_max);
    while !system.is_healed(world) {
        if world.now() > deadline {
            return Err(not_healed(mix));
        }
        let until = world.now().after(HEAL_POLL);
        advance(world, system, injector, until)?;
    }
    // Each wait has its own deadline. An operator can delay the calm for all of the first.
    for is_waiting in [System::awaits_calm, System::needs_more_time] {
        let deadline = world.now().after(mix.heal_max);
        while is_waiting(system, world) && world.now() < deadline {
            advance(world, system, injector, world.now().after(HEAL_POLL))?;
        }
    }
    let before = world.history().done_count();
    let until = world.now().after(PROGRESS);
    advance(world, system, injector, until)?;
    if mix.clients > 0 && world.history().done_count() == before {
        let text = format!("no operation completed within {PROGRESS:?} after the system healed");
        return Err(Anomaly { kind: "no-progress", text });
    }
    system.at_end(world)
}

fn advance(
    world: &mut World,
    system: &mut dyn System,
    injector: &mut Injector,
    until: Moment,
) -> Result<(), Anomaly> {
    // First check the hosts that were stepped by a fault or its repair.
    let mut stepped = world.stepped().to_vec();
    stepped.iter().try_for_each(|&host| system.after_step(world, host))?;
    loop {
        let sample_at = Moment((world.now().0 + 1).next_multiple_of(SAMPLE_NANOS));
        while let Some(hosts) = world.process_next(until.min(sample_at)) {
            stepped.clear();
            stepped.extend_from_slice(hosts);
            for &host in &stepped {
                system.after_step(world, host)?;
            }
        }
        if until < sample_at {
            return Ok(());
        }
        system.sample(world, injector.take_calm())?;
    }
}

fn not_healed(mix: &Mix) -> Anomaly {
    let text =
        format!("the system did not heal within {:?} after all faults were repaired", mix.heal_max);
    Anomaly { kind: "not-healed", text }
}

fn panic_text(panic: &(dyn core::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

fn describe_mix(mix: &Mix) -> String {
    let kinds: Vec<&str> = mix.kinds.iter().map(crate::faults::FaultKind::name).collect();
    format!(
        "{:?}, {:?}, rules {:?}, {} nodes, {} clients, {} keys, {:?}; faults: {}",
        mix.mode,
        mix.values,
        mix.rules,
        mix.nodes,
        mix.clients,
        mix.keys,
        mix.duration,
        if kinds.is_empty() { "none".to_owned() } else { kinds.join(" ") }
    )
}
