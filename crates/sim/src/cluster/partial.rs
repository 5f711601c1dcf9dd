//! `cluster-partial`: one [fault] in which no process crashes (docs/design/partial-failures.md).
//!
//! Clients of the other nodes may see a bounded pause, but no error. Afterward all replicas must be
//! equal, although some have been changed, deleted from and given deadlines during the absence.

mod editor;
mod fault;

use std::cell::Cell;
use std::rc::Rc;

use editor::Editor;
use fault::{Fault, Kind};
use ringhold_cluster::map::{AckMode, Settings};
use ringhold_types::id::Epoch;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::ballast::Ballast;
use super::conditions::RATE;
use super::node::{NodeConfig, Successor};
use super::rolling::pick;
use super::{Cluster, KEYS_MAX, SLOTS_FEW, WEIGHTS, newest_map, nodes, pipelines};
use crate::check::Anomaly;
use crate::coverage::{Minimum, minimum};
use crate::faults::KindSet;
use crate::host::HostKind;
use crate::machine::HostId;
use crate::swarm::{Mix, Mode, Profile, Values};
use crate::system::{System, SystemEntry};
use crate::world::World;

pub(super) const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-partial",
    description: "delay, loss of large packets, stalls; clients of healthy nodes get no error",
    is_correct: true,
    make: || Box::new(Partial::default()),
};

/// Maximum time for a pipeline on a healthy node.
const PAUSE_MAX: Duration = Duration::from_secs(6);
const BALLAST_LEN: u64 = 1 << 20;

const MINIMUMS: &[Minimum] = &[
    minimum("slow.marked", 25),
    minimum("slow.recovered", 25),
    minimum("resync.unchanged", 50),
    minimum("resync.range-kept", 50),
    minimum("resync.range-replaced", 50),
    minimum("resync.write-skipped", 25),
    minimum("snapshot.loaded", 5),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Forming,
    Filling,
    Faulty,
    Repaired,
}

#[derive(Debug, Default)]
struct Partial {
    cluster: Cluster,
    seed: u64,
    stage: Stage,
    ballast: Rc<Ballast>,
    editor_target: Rc<Cell<Option<HostId>>>,
    fault: Option<Fault>,
    /// The epoch of each slot when it was last sampled.
    epochs: Vec<Epoch>,
    /// The number of slot failovers since the fault began.
    failover_count: usize,
}

impl Partial {
    fn begin_fault(&mut self, world: &mut World) {
        let (mut prng, hosts) =
            (Prng::new(self.seed), Vec::from_iter(world.of_kind(HostKind::Node)));
        let leader = self.cluster.preferred_victim(world).filter(|_| prng.chance(1, 4));
        let victim = leader.unwrap_or_else(|| pick(&mut prng, &hosts));
        self.editor_target.set(hosts.into_iter().find(|it| *it != victim));
        let seen = &mut *self.cluster.conditions.pipelines.borrow_mut();
        seen.errors.clear();
        seen.slowest.clear();
        self.fault = Some(Fault::begin(Kind::of_seed(self.seed), victim, world, prng));
    }

    fn check_clients(&self, fault: &Fault) -> Result<(), Anomaly> {
        let seen = self.cluster.conditions.pipelines.borrow();
        let is_healthy = |host: HostId| host != fault.victim || fault.kind == Kind::Starvation;
        if let Some((host, since, error)) = seen.errors.iter().find(|it| is_healthy(it.0)) {
            let text = format!("{:?}: {host}, from {since}: {error}", fault.kind);
            return Err(Anomaly { kind: "visible-failover", text });
        }
        // Starved nodes can keep a pipeline waiting in turns.
        let is_bounded = |host: HostId| is_healthy(host) && fault.kind != Kind::Starvation;
        match seen.slowest.iter().find(|(host, it)| is_bounded(**host) && it.0 > PAUSE_MAX) {
            Some((host, (took, since))) => {
                let text =
                    format!("{:?}: a client of {host} waited {took:?} from {since}", fault.kind);
                Err(Anomaly { kind: "wait", text })
            }
            None => Ok(()),
        }
    }

    /// Checks that starved nodes back off. Only their first stalls may cause failovers.
    fn check_failovers(&mut self, world: &World) -> Result<(), Anomaly> {
        let Some(map) = newest_map(world) else { return Ok(()) };
        let configs = || map.slots().map(|slot| map.slot(slot));
        self.failover_count += configs()
            .zip(&self.epochs)
            .filter(|(it, epoch)| it.epoch > **epoch && !it.is_clean)
            .count();
        self.epochs = configs().map(|it| it.epoch).collect();
        if self.failover_count > usize::from(SLOTS_FEW) * 3 / 4 {
            let text = format!("{} of {SLOTS_FEW} slots have failed over", self.failover_count);
            return Err(Anomaly { kind: "failover-storm", text });
        }
        Ok(())
    }

    /// Returns whether the cluster is healthy, has all its voters, and awaits no member.
    fn is_settled(&self, world: &World) -> bool {
        let mut logs = nodes(world).filter_map(|node| node.controller().log());
        self.cluster.is_healthy(world)
            && logs.any(|log| log.is_leader() && log.membership().voters.len() >= 3)
            && newest_map(world)
                .is_some_and(|map| map.slow_members().is_empty() && map.retentions().is_empty())
    }
}

impl System for Partial {
    fn profile(&self) -> Profile {
        Profile {
            nodes: [3, 5],
            mode: Some(Mode::OneAtATime),
            clients: [3, 8],
            keys: [200, KEYS_MAX],
            operations_per_second: RATE / 4,
            // The fault takes place while the runner waits for the system to heal.
            kinds: KindSet::default(),
            duration: Duration::from_secs(1),
            heal_max: Duration::from_secs(40),
            fault_length_max: Duration::from_secs(1),
        }
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        let conditions = Rc::clone(&self.cluster.conditions);
        let replicas = if mix.seed % 5 == 4 { 3 } else { 2 };
        conditions.settings.set(Some(Settings { replicas, ..Settings::DEFAULT }));
        conditions.rebuild_delay.set(Some(Duration::from_secs(60)));
        conditions.has_snapshots.set(Kind::of_seed(mix.seed) == Kind::Restart);
        conditions.pipelines.borrow_mut().extra_pause = Duration::from_millis(200);
        let design = NodeConfig {
            hosts: mix.nodes,
            slots: SLOTS_FEW,
            conditions: Rc::clone(&conditions),
            successor: Successor::SameNode,
            start_delay: Duration::ZERO,
            name_of: None,
            ack: AckMode::Strict,
            is_staggered: mix.seed.is_multiple_of(3),
            witness: None,
            deployment: None,
        };
        for _ in 0..mix.nodes {
            world.add_host(HostKind::Node, design.clone().into_factory());
        }
        (self.cluster.design, self.cluster.mode, self.seed) =
            (Some(design), Some(mix.mode), mix.seed);
        self.ballast = Ballast::add_writer(world, BALLAST_LEN);
        let (target, key_count) = (Rc::clone(&self.editor_target), self.ballast.count);
        world.add_host(
            HostKind::Client,
            Box::new(move |it| Box::new(Editor::new(Rc::clone(&target), key_count, it.seed))),
        );
        self.cluster.add_clients(world, mix, WEIGHTS);
        if mix.values != Values::Messaging {
            pipelines::add_clients(world, mix, &conditions);
        }
    }

    fn is_healed(&self, world: &World) -> bool {
        self.stage == Stage::Repaired && self.is_settled(world)
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        self.cluster.after_step(world, host)
    }

    fn needs_more_time(&self, world: &World) -> bool {
        self.cluster.drain_transactions(world)
    }

    fn sample(&mut self, world: &mut World, _is_calm: bool) -> Result<(), Anomaly> {
        self.cluster.conditions.pipelines.borrow_mut().now = world.now();
        match self.stage {
            Stage::Forming if self.is_settled(world) => {
                self.ballast.start();
                self.stage = Stage::Filling;
            }
            Stage::Filling if self.ballast.is_written() && self.is_settled(world) => {
                self.begin_fault(world);
                self.stage = Stage::Faulty;
            }
            Stage::Faulty => {
                if self.fault.as_mut().is_some_and(|fault| fault.advance(world)) {
                    self.stage = Stage::Repaired;
                }
            }
            Stage::Forming | Stage::Filling | Stage::Repaired => {}
        }
        self.fault.as_ref().map_or(Ok(()), |fault| self.check_clients(fault))?;
        if self.fault.as_ref().is_some_and(|fault| fault.kind == Kind::Starvation) {
            self.check_failovers(world)?;
        }
        self.cluster.check_invalid_replicas(world)?;
        self.cluster.invariants.sample(world, self.stage == Stage::Repaired)
    }

    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        self.cluster.at_end(world)
    }

    fn minimums(&self) -> &'static [Minimum] {
        MINIMUMS
    }
}
