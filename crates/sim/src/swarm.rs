//! Derives each seed's *mix*: which fault kinds occur, how often and for how long, and the size of
//! the cluster and workload.
//!
//! This is swarm testing (Groce, Zhang, Eide, Chen and Regehr, ISSTA 2012). Runs that omit most
//! features find more bugs than runs with a little of everything, because features mask each
//! other's bugs.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::faults::{FaultKind, KindSet};
use crate::time::{MILLISECOND, Moment, nanos};
use crate::world::WorldProfile;

/// Whether faults may overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A fault starts only after the system has healed from the previous one.
    OneAtATime,
    /// Faults start at random times and overlap.
    Chaos,
}

/// The type of value that clients store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Values {
    /// Strings, over HTTP and RESP.
    #[default]
    Strings,
    /// Hashes, sets, sorted sets and lists, through commands and scripts.
    Collections,
    /// Strings, and in addition blocking queues, pub/sub and client tracking.
    Messaging,
    /// Strings, and in addition counters that `READONLY` clients read from backups.
    ReplicaReads,
    /// Strings, and in addition compressed documents that are read from the nearest replica.
    Caching,
    /// Strings, and in addition counters that transactions change across slots.
    Transactions,
}

/// The colocation rules of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Rules {
    /// Every key stays in its hashed slot.
    #[default]
    None,
    /// The rules keep changing.
    Random,
}

/// The ranges from which the mixes of a system are drawn.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// Minimum and maximum number of nodes.
    pub nodes: [u32; 2],
    /// Minimum and maximum number of clients.
    pub clients: [u32; 2],
    /// Minimum and maximum number of keys.
    pub keys: [u32; 2],
    /// Total operations per simulated second across all clients, assuming fast replies.
    pub operations_per_second: u32,
    /// A fixed fault mode, or `None` to choose one at random.
    pub mode: Option<Mode>,
    /// Fault kinds that the system must tolerate.
    pub kinds: KindSet,
    /// Simulated length of the fault injection period.
    pub duration: Duration,
    /// Maximum time for the system to heal after all faults are repaired.
    pub heal_max: Duration,
    /// Maximum duration of a fault.
    pub fault_length_max: Duration,
}

/// Manual changes to a seed's mix, used to reproduce and minimize failures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// Fault kinds to disable.
    pub without: KindSet,
    /// Length of the fault injection period, in simulated milliseconds.
    pub duration_ms: Option<u64>,
    /// Number of nodes.
    pub nodes: Option<u32>,
    /// Number of clients.
    pub clients: Option<u32>,
    /// What the clients of a cluster store.
    pub values: Values,
    pub rules: Rules,
    /// Fault mode.
    pub mode: Option<Mode>,
}

/// The parameters drawn for one seed.
#[derive(Clone, Debug)]
pub struct Mix {
    /// The seed, from which a system derives its own random choices.
    pub seed: u64,
    /// Fault mode.
    pub mode: Mode,
    /// Enabled fault kinds.
    pub kinds: KindSet,
    /// Mean time between two faults.
    pub fault_gap: Duration,
    /// Maximum duration of a fault.
    pub fault_length_max: Duration,
    /// See [`Profile::heal_max`].
    pub heal_max: Duration,
    /// Simulated length of the fault injection period.
    pub duration: Duration,
    /// Number of nodes.
    pub nodes: u32,
    /// Number of clients.
    pub clients: u32,
    /// Number of keys.
    pub keys: u32,
    /// What the clients of a cluster store.
    pub values: Values,
    pub rules: Rules,
    /// Mean time between two operations of one client.
    pub think: Duration,
    /// Whether host clocks start with a random drift of up to ±4% instead of none.
    pub has_clock_drift: bool,
    /// Behavior of the network, ticks and disks in the absence of faults.
    pub world: WorldProfile,
}

/// Earliest time at which a fault is injected.
pub(crate) const CALM_START: Moment = Moment(300 * MILLISECOND);

impl Mix {
    /// Draws the mix of a seed. An override does not affect any other random choice.
    #[must_use]
    pub fn draw(seed: u64, profile: &Profile, overrides: &Overrides) -> Self {
        let mut prng = Prng::new(seed ^ 0x5377_6172_6D00_0000);
        let mode = if prng.chance(1, 2) { Mode::OneAtATime } else { Mode::Chaos };
        // Each seed enables every kind with the same probability, between 10% and 80%.
        let share = 1 + prng.below(8);
        let mut kinds = KindSet::default();
        let own = KindSet::of(&[FaultKind::Own]);
        for kind in profile.kinds.without(own).iter() {
            if prng.chance(share, 10) {
                kinds = kinds.with(kind);
            }
        }
        // Use a separate generator, so that supporting `Own` does not change the rest of a seed's
        // mix.
        if profile.kinds.has(FaultKind::Own) && Prng::new(seed ^ 0x4F77_6E00).chance(1, 2) {
            kinds = kinds.with(FaultKind::Own);
        }
        let nodes = in_range(&mut prng, profile.nodes);
        let clients = in_range(&mut prng, profile.clients);
        let keys = in_range(&mut prng, profile.keys);
        let gap = 50 + prng.below(950);
        let length_max = nanos(profile.fault_length_max);
        let length_max = length_max / 10 + prng.below(length_max);
        let has_clock_drift = prng.chance(1, 2);
        let world = random_world_profile(&mut prng);
        let clients = overrides.clients.unwrap_or(clients);
        let think = Duration::from_secs(1) * clients / profile.operations_per_second.max(1);
        Self {
            seed,
            mode: profile.mode.or(overrides.mode).unwrap_or(mode),
            kinds: kinds.without(overrides.without),
            fault_gap: Duration::from_millis(gap),
            fault_length_max: Duration::from_nanos(length_max.min(nanos(profile.fault_length_max))),
            heal_max: profile.heal_max,
            duration: overrides.duration_ms.map_or(profile.duration, Duration::from_millis),
            nodes: overrides.nodes.unwrap_or(nodes),
            clients,
            keys,
            values: overrides.values,
            rules: overrides.rules,
            think,
            has_clock_drift,
            world,
        }
    }
}

fn random_world_profile(prng: &mut Prng) -> WorldProfile {
    let mut world = WorldProfile::calm();
    world.network.delay_max = Duration::from_micros(100 + prng.below(3000));
    world.network.spike_per_mille = if prng.chance(1, 2) { prng.below(20) } else { 0 };
    world.network.spike_max = Duration::from_millis(1 + prng.below(50));
    world.network.stall_max = Duration::from_millis(500 + prng.below(5000));
    world.network.dial_timeout = Duration::from_millis(200 + prng.below(1000));
    world.sync_max = Duration::from_micros(200 + prng.below(5000));
    world
}

fn in_range(prng: &mut Prng, [min, max]: [u32; 2]) -> u32 {
    min + u32::try_from(prng.below(u64::from(max - min) + 1)).unwrap_or(0)
}
