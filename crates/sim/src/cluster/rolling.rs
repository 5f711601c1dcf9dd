//! `cluster-rolling`: restarts every node in turn, as an orchestrator does.
//!
//! A step stops or kills one process, starts the next one after a pause, and waits only until the
//! production [`Readiness`] reports that process as ready. No slot may be reset, no entry evicted
//! and no acknowledged key lost. The clients' history is checked without allowing for eviction.

use std::collections::VecDeque;
use std::rc::Rc;

use ringhold_cluster::map::{AckMode, Settings};
use ringhold_cluster::readiness::{Observation, Readiness};
use ringhold_membership::leave::HandOver;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::ballast::Ballast;
use super::conditions::RATE;
use super::node::{Node, NodeConfig, Successor};
use super::{Cluster, KEYS_MAX, SLOTS_FEW, WEIGHTS, memory};
use crate::check::Anomaly;
use crate::coverage::{Minimum, minimum};
use crate::faults::{FaultKind, KindSet};
use crate::host::HostKind;
use crate::machine::HostId;
use crate::swarm::{Mix, Mode, Profile, Values};
use crate::system::{System, SystemEntry};
use crate::time::{Moment, nanos};
use crate::world::World;

pub(super) const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-rolling",
    description: "rolling restarts that wait only for readiness; no key may be lost or evicted",
    is_correct: true,
    make: || Box::new(Rolling::default()),
};

/// Percentages of the cluster's memory that the ballast may fill. At the first, the survivors have
/// memory for a rebuild. At the last, the cache evicts before the restarts begin.
const FILL_PERCENTS: [u64; 4] = [5, 45, 78, 110];
/// The same for collections. At 78%, the clients' own data can fill the cache without any restart.
const FILL_PERCENTS_COLLECTIONS: [u64; 4] = [5, 45, 65, 110];
/// Transfer rates in bytes per second. At the lower one, a full node needs seconds to sync.
const TRANSFER_RATES: [u64; 2] = [1 << 20, Settings::DEFAULT.transfer_rate];
/// Drain timeouts, from one that ends during the handover of the primaries to the default.
const DRAIN_TIMEOUTS_MS: [u64; 4] = [30, 300, 1000, 30_000];
/// Maximum times between the end of a process and the start of the next one.
const DOWNTIMES_MAX_MS: [u64; 3] = [1, 500, 4000];
/// The default `--rebuild-delay`.
const REBUILD_DELAY: Duration = Duration::from_secs(60);
/// Time after the last write of the ballast for which a full cache may still evict.
const FILL_SETTLING: Duration = Duration::from_millis(500);
/// Maximum time for one step. No step has to wait for the rebuild delay.
const STEP_MAX: Duration = Duration::from_secs(40);

const MINIMUMS: &[Minimum] = &[
    minimum("rolling.killed", 50),
    minimum("rolling.disk-lost", 20),
    minimum("rolling.full", 10),
    minimum("cluster.left", 10),
    minimum("cluster.left-late", 20),
    minimum("cluster.left-unreplaced", 5),
    minimum("rebuild.fits", 20),
    minimum("rebuild.deferred", 20),
    minimum("rebuild.restored", 5),
];

/// The progress of the rolling restart.
#[derive(Debug, Default)]
enum Stage {
    /// The cluster is forming.
    #[default]
    Forming,
    /// The ballast is being written.
    Filling,
    /// The ballast is written, and the first restart is due at this time.
    Filled(Moment),
    /// The host's process with this number has been told to stop.
    Stopping(HostId, u32),
    /// The host has no process until this time.
    Down(HostId, Moment),
    /// The host's new process is not ready yet.
    Starting(HostId),
    Done,
}

#[derive(Debug, Default)]
struct Rolling {
    cluster: Cluster,
    /// `None` only before the system is built.
    prng: Option<Prng>,
    ballast: Rc<Ballast>,
    stage: Stage,
    /// The readiness of each host's process.
    readiness: Vec<Readiness>,
    /// The hosts that have yet to restart.
    pending: VecDeque<HostId>,
    step_began: Moment,
    /// Whether a new process starts with an empty disk, as one without a data directory does.
    is_diskless: bool,
    /// The ballast keys that were in the cache before the first restart.
    kept: Vec<u32>,
    /// For each host, the number of entries that its process had evicted by then.
    evicted: Vec<u64>,
}

pub(super) fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[usize::try_from(prng.below(choices.len() as u64)).expect("an index fits")]
}

fn evicted_count(world: &World, host: HostId) -> u64 {
    let shards = world.host(host).machine::<Node>().map(Node::shards);
    shards.map_or(0, |it| (0..it.count()).map(|idx| it.read(idx).removed().evicted).sum())
}

/// Returns whether the process of `host` would answer `/readyz` with 200.
fn is_ready(world: &World, host: HostId, readiness: &mut Readiness) -> bool {
    let Some(controller) = world.host(host).machine::<Node>().map(Node::controller) else {
        return false;
    };
    let (now, view) = (world.host(host).local(world.now()), controller.view());
    let voters = controller.log().into_iter().flat_map(|log| &log.membership().voters);
    let seen = Observation {
        map: &view.map,
        me: view.me,
        has_quorum: view.has_quorum(now),
        voters: &voters.map(|id| id.0).collect::<Vec<_>>(),
        vote: controller.vote(),
        suspects: &controller.suspects(now),
    };
    view.map.is_alive(view.me) && readiness.check(now, &seen).is_ok()
}

impl Rolling {
    fn prng(&mut self) -> &mut Prng {
        self.prng.as_mut().expect("the system has been built")
    }

    /// Returns the next stage, if the current one is over.
    fn advance(&mut self, world: &mut World) -> Option<Stage> {
        match self.stage {
            Stage::Forming => self.is_settled(world).then(|| {
                self.ballast.start();
                Stage::Filling
            }),
            Stage::Filling if self.ballast.is_written() => {
                Some(Stage::Filled(world.now().after(FILL_SETTLING)))
            }
            Stage::Filled(due) if world.now() >= due && self.cluster.is_healthy(world) => {
                self.kept = self.ballast.present(world);
                let hosts = world.of_kind(HostKind::Node);
                self.evicted = hosts.map(|host| evicted_count(world, host)).collect();
                if self.evicted.iter().any(|count| *count > 0) {
                    world.cover("rolling.full");
                }
                Some(self.stop_next(world))
            }
            // The supervisor has been faster than the next sample.
            Stage::Stopping(host, process) if world.host(host).incarnation() != process => {
                Some(self.await_ready(host))
            }
            Stage::Stopping(host, _) => {
                (!world.host(host).has_process()).then(|| self.stay_down(world, host))
            }
            Stage::Down(host, until) => (world.now() >= until).then(|| {
                self.start(world, host);
                self.await_ready(host)
            }),
            Stage::Starting(host) => is_ready(world, host, &mut self.readiness[host.idx()])
                .then(|| self.stop_next(world)),
            Stage::Filling | Stage::Filled(_) | Stage::Done => None,
        }
    }

    /// Returns whether the cluster is healthy and every node is ready.
    fn is_settled(&mut self, world: &World) -> bool {
        let mut hosts = world.of_kind(HostKind::Node).zip(&mut self.readiness);
        self.cluster.is_healthy(world)
            && hosts.all(|(host, readiness)| is_ready(world, host, readiness))
    }

    fn stop_next(&mut self, world: &mut World) -> Stage {
        let Some(host) = self.pending.pop_front() else { return Stage::Done };
        self.step_began = world.now();
        if self.prng().chance(1, 2) {
            world.cover("rolling.killed");
            world.kill(host);
            return self.stay_down(world, host);
        }
        let timeout = Duration::from_millis(pick(self.prng(), &DRAIN_TIMEOUTS_MS));
        let is_fast = self.prng().chance(1, 5);
        let hand_over = if is_fast { HandOver::Primaries } else { HandOver::Replicas };
        let deadline = world.host(host).local(world.now()).after(timeout);
        world.note(|| format!("{host} is told to stop within {timeout:?}: {hand_over:?}"));
        let node = world.machine_mut::<Node>(host).expect("the node is running");
        node.stop(hand_over, Some(deadline));
        Stage::Stopping(host, world.host(host).incarnation())
    }

    fn stay_down(&mut self, world: &mut World, host: HostId) -> Stage {
        world.cancel_restart(host);
        let downtime_max = Duration::from_millis(pick(self.prng(), &DOWNTIMES_MAX_MS));
        let downtime = Duration::from_nanos(self.prng().below(nanos(downtime_max)));
        Stage::Down(host, world.now().after(downtime))
    }

    fn await_ready(&mut self, host: HostId) -> Stage {
        (self.readiness[host.idx()], self.evicted[host.idx()]) = (Readiness::default(), 0);
        Stage::Starting(host)
    }

    fn start(&self, world: &mut World, host: HostId) {
        match self.cluster.design.clone().filter(|_| self.is_diskless) {
            Some(design) => {
                world.cover("rolling.disk-lost");
                world.replace_host(host, design.into_factory());
            }
            None => world.start(host),
        }
    }

    /// Checks that no node has evicted an entry since the first restart, and that the step ends.
    fn check_step(&self, world: &World) -> Result<(), Anomaly> {
        for (host, before) in world.of_kind(HostKind::Node).zip(&self.evicted) {
            let count = evicted_count(world, host).saturating_sub(*before);
            if count > 0 {
                let text =
                    format!("{} {host} evicted {count} entries: {:?}", world.now(), self.stage);
                return Err(Anomaly { kind: "evicted", text });
            }
        }
        if !matches!(self.stage, Stage::Done) && world.now().since(self.step_began) > STEP_MAX {
            let text = format!("a step has not ended since {}: {:?}", self.step_began, self.stage);
            return Err(Anomaly { kind: "stuck", text });
        }
        Ok(())
    }
}

impl System for Rolling {
    fn profile(&self) -> Profile {
        Profile {
            nodes: [3, 6],
            mode: Some(Mode::OneAtATime),
            clients: [2, 6],
            keys: [200, KEYS_MAX],
            operations_per_second: RATE / 4,
            // The restarts take place while the runner waits for the system to heal.
            kinds: KindSet::of(&[FaultKind::Own]),
            duration: Duration::from_secs(1),
            heal_max: STEP_MAX.saturating_mul(8),
            fault_length_max: Duration::from_secs(1),
        }
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        let mut prng = Prng::new(mix.seed);
        let replicas = if mix.nodes > 3 && prng.chance(1, 4) { 3 } else { 2 };
        let transfer_rate = pick(&mut prng, &TRANSFER_RATES);
        let settings = Settings { replicas, transfer_rate, ..Settings::DEFAULT };
        self.cluster.conditions.settings.set(Some(settings));
        self.cluster.conditions.rebuild_delay.set(Some(REBUILD_DELAY));
        let design = NodeConfig {
            hosts: mix.nodes,
            slots: SLOTS_FEW,
            conditions: Rc::clone(&self.cluster.conditions),
            successor: Successor::SameNode,
            start_delay: Duration::ZERO,
            name_of: None,
            ack: AckMode::Strict,
            is_staggered: mix.kinds.has(FaultKind::Own),
            witness: None,
            deployment: None,
        };
        for _ in 0..mix.nodes {
            let host = world.add_host(HostKind::Node, design.clone().into_factory());
            let at = usize::try_from(prng.below(self.pending.len() as u64 + 1)).unwrap_or(0);
            self.pending.insert(at, host);
            self.readiness.push(Readiness::default());
        }
        (self.cluster.design, self.cluster.mode) = (Some(design), Some(mix.mode));
        let fill_percent = match mix.values {
            Values::Strings => pick(&mut prng, &FILL_PERCENTS),
            // Queues cannot be used without writes, so their cache is never full.
            Values::Caching | Values::Messaging | Values::ReplicaReads | Values::Transactions => {
                pick(&mut prng, &FILL_PERCENTS_COLLECTIONS[..3])
            }
            Values::Collections => pick(&mut prng, &FILL_PERCENTS_COLLECTIONS),
        };
        let capacity = memory::LIMIT * u64::from(mix.nodes) / u64::from(replicas);
        self.ballast = Ballast::add_writer(world, capacity * fill_percent / 100);
        // In a full cache, any write would evict an entry, with or without a restart.
        let weights = if fill_percent > 100 { WEIGHTS.reads_only() } else { WEIGHTS };
        self.cluster.add_clients(world, mix, weights);
        self.is_diskless = prng.chance(1, 2);
        self.prng = Some(prng);
    }

    fn is_healed(&self, world: &World) -> bool {
        matches!(self.stage, Stage::Done) && self.cluster.is_healed(world)
    }

    fn preferred_victim(&self, _world: &World) -> Option<HostId> {
        None
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        self.cluster.after_step(world, host)
    }

    fn needs_more_time(&self, world: &World) -> bool {
        self.cluster.drain_transactions(world)
    }

    fn sample(&mut self, world: &mut World, _is_calm: bool) -> Result<(), Anomaly> {
        self.cluster.conditions.pipelines.borrow_mut().now = world.now();
        self.check_step(world)?;
        if let Some(stage) = self.advance(world) {
            self.stage = stage;
        }
        // Moves that are planned before the ballast is written could fill a node without a restart.
        let is_filling = matches!(self.stage, Stage::Forming | Stage::Filling);
        self.cluster.conditions.holds_load_reports.set(is_filling);
        self.cluster.check_invalid_replicas(world)?;
        self.cluster.invariants.sample(world, matches!(self.stage, Stage::Done))
    }

    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        self.cluster.at_end(world)?;
        self.ballast.check_kept(&self.kept, world)
    }

    fn minimums(&self) -> &'static [Minimum] {
        MINIMUMS
    }
}
