//! The system `cluster-snapshots`: all nodes stop under load and restart from their snapshots.
//!
//! The history must be linearizable across the restart, apart from reported resets. A run in which
//! every stop is planned must have no reset.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::{Action, Restarts, Script, random_index};
use crate::coverage::{Minimum, minimum};
use crate::machine::HostId;
use crate::system::SystemEntry;

/// The entry for `--system`.
pub const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-snapshots",
    description: "all nodes stop and restart from snapshots, of which some are missing, damaged or late",
    is_correct: true,
    make: || Box::new(system()),
};

pub(super) const MINIMUMS: &[Minimum] = &[
    minimum(PLANNED, 20),
    minimum("snapshot.loaded", 50),
    minimum("snapshot.missing", 10),
    minimum("snapshot.damaged", 3),
];

/// The event of a scenario that must lose nothing.
pub(super) const PLANNED: &str = "snapshot.planned";
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time within which a stopped node has exited: the drain timeout, its departure and clock drift.
const STOP_MS: u64 = 3400;
/// It is longer than any planned absence, and shorter than a late node's.
const REBUILD_DELAY: Duration = Duration::from_secs(10);
const LATE_MS: u64 = 30_000;

/// Returns a system whose nodes save snapshots.
pub(super) fn system() -> Restarts {
    let system = Restarts::default();
    system.cluster.conditions.has_snapshots.set(true);
    system.cluster.conditions.rebuild_delay.set(Some(REBUILD_DELAY));
    system
}

/// Stops and starts all nodes. A second round may follow while they are still loading.
pub(super) fn scenario(hosts: &[HostId], prng: &mut Prng) -> (&'static str, Script) {
    let (is_planned, mut script, mut round_ms) = (prng.chance(1, 2), Script::new(), 0);
    for _ in 0..=prng.below(2) {
        let [stop_spread_ms, start_spread_ms] =
            [(); 2].map(|()| [1, 100, 2000][random_index(prng, 3)]);
        let (stopped_ms, mut end_ms) = (round_ms + stop_spread_ms + STOP_MS, 0);
        for &host in hosts {
            let mut has_fault = |once_in| !is_planned && prng.chance(1, once_in);
            let stop = if has_fault(3) { Action::Kill(host) } else { Action::Stop(host) };
            script.extend(has_fault(6).then_some((stopped_ms, Action::TruncateSnapshot)));
            let start_ms =
                stopped_ms + if has_fault(12) { LATE_MS } else { prng.below(start_spread_ms) };
            script.extend([
                (round_ms + prng.below(stop_spread_ms), stop),
                (start_ms, Action::Start(host)),
            ]);
            end_ms = start_ms.max(end_ms);
        }
        round_ms = end_ms + 1 + prng.below(2000);
    }
    (if is_planned { PLANNED } else { "snapshot.faulty" }, script)
}
