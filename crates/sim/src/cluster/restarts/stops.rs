//! The system `cluster-stops`: planned stops and starts of a full cache, which must lose no entry.
//!
//! The stops come in any order and may be further apart than the rebuild delay. The starts come in
//! any order within it.

use std::rc::Rc;
use std::time::Duration;

use ringhold_cluster::map::Settings;
use ringhold_types::prng::Prng;

use super::{
    Action, Anomaly, HostId, Minimum, Mix, Moment, Restarts, Script, SystemEntry, WEIGHTS, World,
    minimum, random_index, snapshots,
};
use crate::cluster::ballast::Ballast;
use crate::cluster::conditions::Conditions;
use crate::cluster::memory;
use crate::swarm::Values;
use crate::workload::Weights;

/// The entry for `--system`.
pub const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-stops",
    description: "the nodes of a full cache stop and start with random gaps; no key may be lost",
    is_correct: true,
    make: || Box::new(Restarts { full: Some(FullCache::default()), ..snapshots::system() }),
};

pub(super) const MINIMUMS: &[Minimum] = &[
    minimum("snapshot.loaded", 50),
    minimum("rebuild.deferred", 20),
    minimum("cluster.left-unreplaced", 5),
    minimum("cluster.told-to-stop", 5),
];

/// Percentages of the cluster's memory that are written. The engine's overhead comes on top.
const FILL_PERCENTS: [u64; 4] = [76, 82, 88, 110];
/// Upper bounds on the time between two stop signals, and from the first start to the last.
const STOP_GAPS_MS: [u64; 5] = [1, 250, 1000, 5000, 14_000];
const START_SPREADS_MS: [u64; 4] = [1, 300, 2000, 8000];
const DRAIN_TIMEOUTS: [Duration; 2] = [snapshots::DRAIN_TIMEOUT, Duration::from_secs(5)];
/// Time from the end of the drain to the exit: the departure, and clock drift.
const EXIT_MS: u64 = 1500;
/// Time after the last write for which a full cache may still evict.
const FILL_SETTLING: Duration = Duration::from_secs(1);
/// Time for which the run goes on once the cluster is healthy. It outlasts the memory allowance.
const AFTERMATH: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(super) struct FullCache {
    pub(super) drain_timeout: Duration,
    ballast: Rc<Ballast>,
    written_at: Option<Moment>,
    /// The keys that were in the cache before the first stop.
    kept: Vec<u32>,
    healthy_since: Option<Moment>,
}

impl FullCache {
    /// Adds the writer, and returns the workload of the other clients.
    pub(super) fn build(
        &mut self,
        world: &mut World,
        mix: &Mix,
        conditions: &Conditions,
        prng: &mut Prng,
    ) -> Weights {
        let replicas = pick(prng, &[1, 2, 2, 2, 2, if mix.nodes > 3 { 3 } else { 2 }]);
        let insync_min = pick(prng, &[1, 1, replicas.min(2)]);
        conditions.settings.set(Some(Settings { replicas, insync_min, ..Settings::DEFAULT }));

        let capacity = memory::LIMIT * u64::from(mix.nodes) / u64::from(replicas);
        let percent = match mix.values {
            Values::Strings | Values::Collections => pick(prng, &FILL_PERCENTS),
            // These clients cannot work without writes.
            Values::Caching | Values::Messaging | Values::ReplicaReads | Values::Transactions => 65,
        };
        self.ballast = Ballast::add_writer(world, capacity * percent / 100);
        self.drain_timeout = pick(prng, &DRAIN_TIMEOUTS);
        // In a full cache, any write would evict an entry, with or without a restart.
        WEIGHTS.reads_only()
    }

    /// Fills the healthy cluster. Returns whether that is done.
    pub(super) fn fill(&mut self, world: &World) -> bool {
        let is_past =
            |since: Option<Moment>| since.is_some_and(|at| world.now().since(at) >= FILL_SETTLING);
        if is_past(self.healthy_since) {
            self.ballast.start();
        }
        if self.ballast.is_written() {
            self.written_at.get_or_insert_with(|| world.now());
        }
        if self.kept.is_empty() && is_past(self.written_at) {
            self.kept = self.ballast.present(world);
        }
        !self.kept.is_empty()
    }

    pub(super) fn note_health(&mut self, is_healthy: bool, now: Moment) {
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(now));
    }

    pub(super) fn is_settled(&self, now: Moment) -> bool {
        self.healthy_since.is_some_and(|at| now.since(at) >= AFTERMATH)
    }

    /// Stops all nodes or some, and starts them again. A second round may interrupt the loads.
    pub(super) fn scenario(&self, hosts: &[HostId], prng: &mut Prng) -> Script {
        let (mut script, mut at_ms, mut hosts) = (Script::new(), 0, hosts.to_vec());
        let exit_ms = self.drain_timeout.as_secs() * 1000 + EXIT_MS;
        for round in 0..=prng.below(4) / 3 {
            (1..hosts.len()).for_each(|idx| hosts.swap(idx, random_index(prng, idx + 1)));
            let is_ordered = round == 0 && prng.chance(1, 6);
            let count = if !is_ordered && prng.chance(1, 5) {
                1 + random_index(prng, hosts.len())
            } else {
                hosts.len()
            };
            let (gap_ms, spread_ms) = (pick(prng, &STOP_GAPS_MS), pick(prng, &START_SPREADS_MS));
            if is_ordered {
                script.push((at_ms, Action::StopCluster(hosts[0])));
            }
            for &host in hosts[..count].iter().filter(|_| !is_ordered) {
                // A process that exits before it has joined does not count as started.
                at_ms += prng.below(if round == 0 { gap_ms } else { gap_ms.min(250) });
                script.push((at_ms, Action::Stop(host)));
            }
            at_ms += exit_ms;
            script.extend(
                hosts[..count].iter().map(|it| (at_ms + prng.below(spread_ms), Action::Start(*it))),
            );
            at_ms += spread_ms + 1 + prng.below(2000);
        }
        script
    }

    pub(super) fn check(&self, world: &World) -> Result<(), Anomaly> {
        self.ballast.check_kept(&self.kept, world)
    }
}

fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[random_index(prng, choices.len())]
}
