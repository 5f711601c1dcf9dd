//! How large a run was, and whether that is enough for its seed to count in a campaign.
//!
//! Everything is measured, not taken from the settings: clients that wait for answers ask for less than they were set to.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ringhold_types::time::Duration;

use crate::history::Key;
use crate::host::Kind;
use crate::swarm::Mix;
use crate::time::SECOND;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Nodes of a counted seed.
const NODES: RangeInclusive<usize> = 3..=7;
/// Its least client operations a simulated second.
const RATE_MIN: u64 = 500;
/// Its fewest keys.
const KEYS_MIN: usize = 200;
/// Its fewest slots with keys.
const SLOTS_MIN: usize = 16;
/// Its shortest time with faults.
const DURATION_MIN: Duration = Duration::from_secs(36);

/// The size of one run.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Hosts of nodes.
    pub nodes: usize,
    /// Operations that clients invoked per simulated second, over the whole run.
    pub rate: u64,
    /// Keys that these were about.
    pub keys: usize,
    /// Slots that the keys are in.
    pub slots: usize,
    /// Simulated time with faults.
    pub duration: Duration,
}

impl Scale {
    /// Measures a run that has ended.
    #[must_use]
    pub fn of(world: &World, mix: &Mix) -> Self {
        let records = world.history().records();
        let mut keys = BTreeSet::<Key>::new();
        keys.extend(records.iter().flat_map(|it| it.operation.keys()));
        let groups: BTreeSet<u32> = keys.iter().map(|key| key.0 / GROUP_LEN).collect();
        Self {
            nodes: world.of_kind(Kind::Node).count(),
            rate: records.len() as u64 * SECOND / world.now().0.max(1),
            keys: keys.len(),
            slots: groups.len(),
            duration: mix.duration.min(Duration::from_nanos(world.now().0)),
        }
    }

    /// The first requirement of a counted seed that is not met; `None`: the seed counts.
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
