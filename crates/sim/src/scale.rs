//! Measures the size of a run and decides whether it is large enough for its seed to count toward a
//! test campaign.
//!
//! Sizes are measured instead of taken from the settings, because clients that wait for replies
//! issue fewer operations than configured.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ringhold_types::time::Duration;

use crate::history::Key;
use crate::host::HostKind;
use crate::swarm::Mix;
use crate::time::SECOND;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Range of node counts for a seed to count.
const NODES: RangeInclusive<usize> = 3..=7;
/// Minimum number of client operations per simulated second.
const RATE_MIN: u64 = 500;
/// Minimum number of keys accessed.
const KEYS_MIN: usize = 200;
/// Minimum number of slots that hold keys.
const SLOTS_MIN: usize = 16;
/// Minimum length of the fault injection period.
const DURATION_MIN: Duration = Duration::from_secs(36);

/// The measured size of one run.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Number of node hosts.
    pub nodes: usize,
    /// Operations invoked per simulated second, averaged over the run.
    pub rate: u64,
    /// Number of distinct keys accessed.
    pub keys: usize,
    /// Number of slots that contain those keys.
    pub slots: usize,
    /// Simulated length of the fault injection period.
    pub duration: Duration,
}

impl Scale {
    /// Measures a finished run.
    #[must_use]
    pub fn of(world: &World, mix: &Mix) -> Self {
        let records = world.history().records();
        let mut keys = BTreeSet::<Key>::new();
        keys.extend(records.iter().flat_map(|it| it.operation.keys()));
        let groups: BTreeSet<u32> = keys.iter().map(|key| key.0 / GROUP_LEN).collect();
        Self {
            nodes: world.of_kind(HostKind::Node).count(),
            rate: records.len() as u64 * SECOND / world.now().0.max(1),
            keys: keys.len(),
            slots: groups.len(),
            duration: mix.duration.min(Duration::from_nanos(world.now().0)),
        }
    }

    /// Returns the first size requirement that is not met, or `None` if the seed counts.
    #[must_use]
    pub fn shortfall(&self) -> Option<&'static str> {
        let requirements = [
            (NODES.contains(&self.nodes), "nodes"),
            (self.duration >= DURATION_MIN, "duration"),
            (self.rate >= RATE_MIN, "operations"),
            (self.keys >= KEYS_MIN, "keys"),
            (self.slots >= SLOTS_MIN, "slots"),
        ];
        requirements.into_iter().find_map(|(is_met, name)| (!is_met).then_some(name))
    }
}
