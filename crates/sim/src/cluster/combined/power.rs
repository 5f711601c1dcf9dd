//! The system `cluster-power`: the plans of `cluster-combined` with a write log, under power cuts.
//!
//! Any set of nodes is killed or loses power, also during a repair, a move, a compaction or a
//! recovery, and beside a full or slow disk. In the end the [promises] must hold.

mod promises;
mod workload;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use promises::Promises;
use ringhold_cluster::map::write_logs::{LogRecord, LogStatus};
use ringhold_shard::write_log::Scope;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::applications::Hosts;
use super::ledger::{Ledger, Stage};
use super::plan::{Plan, one_of};
use crate::check::Anomaly;
use crate::cluster::faults::random_index;
use crate::cluster::log_disk::LogDisk;
use crate::cluster::{Cluster, KEYS_MAX, Variant, newest_map};
use crate::coverage::{Minimum, minimum};
use crate::disk::DiskFaults;
use crate::faults::KindSet;
use crate::history::Key;
use crate::host::HostKind;
use crate::machine::HostId;
use crate::swarm::{Mix, Mode, Profile, Values};
use crate::system::{System, SystemEntry};
use crate::time::{MILLISECOND, Moment};
use crate::world::World;

pub(in crate::cluster) const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-power",
    description: "nodes lose power, also with full and slow disks, and return from their write logs",
    is_correct: true,
    make: || {
        let cluster = Cluster { variant: Variant::Combined, ..Cluster::default() };
        Box::new(Power { cluster, ..Power::default() })
    },
};

const MINIMUMS: &[Minimum] = &[
    minimum("log.chunked", 30),
    minimum("log.command-held", 80),
    minimum("log.compaction", 50),
    minimum("log.cut", 20),
    minimum("log.joined", 10),
    minimum("log.replayed", 80),
    minimum("log.rewritten", 80),
    minimum("log.several-files", 5),
    minimum("log.source", 10),
    minimum("power.all-disks", 5),
    minimum("power.bad-disk", 20),
];

/// The time that each sync takes on a disk that hangs.
const HANG_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Action {
    Kill(HostId),
    CutPower(HostId),
    Start(HostId),
    FillDisk(HostId),
    SlowDisk(HostId),
    /// The metadata log is on that disk too.
    HangDisk(HostId),
    RepairDisk(HostId),
}

/// The actions of a scenario, each with its delay in ms.
type Script = Vec<(u64, Action)>;

#[derive(Debug, Default)]
struct Power {
    cluster: Cluster,
    ledger: Rc<RefCell<Ledger>>,
    promises: Rc<RefCell<Promises>>,
    prng: Option<Prng>,
    actions: VecDeque<(Moment, Action)>,
    /// No scenario begins later.
    until: Moment,
}

impl Power {
    fn plan(&self) -> &Plan {
        self.cluster.conditions.plan.get().expect("the mix has been adapted")
    }

    fn perform(&self, action: Action, world: &mut World, prng: &mut Prng) {
        let mut disks = self.cluster.conditions.log_disks.borrow_mut();
        let promises = &mut *self.promises.borrow_mut();
        match action {
            Action::Kill(host) => {
                world.kill(host);
                promises.note_crash(world.now());
            }
            Action::CutPower(host) => {
                world.vanish(host);
                disks.entry(host).or_default().lose_power(prng);
                promises.note_crash(world.now());
            }
            Action::Start(host) => {
                drop(disks);
                world.start(host);
            }
            Action::FillDisk(host) => disks.entry(host).or_default().is_full = true,
            Action::SlowDisk(host) => {
                disks.entry(host).or_default().delay =
                    Duration::from_millis(one_of(prng, &[700, 1200, 5000]));
            }
            Action::HangDisk(host) => {
                disks.entry(host).or_default().delay = HANG_TIME;
                world.set_disk_faults(host, DiskFaults { delay: HANG_TIME, ..Default::default() });
            }
            Action::RepairDisk(host) => {
                world.set_disk_faults(host, DiskFaults::default());
                let disk = disks.entry(host).or_default();
                disk.is_full = false;
                disk.delay = Duration::ZERO;
            }
        }
    }

    /// Draws a scenario for a healthy cluster.
    fn scenario(&self, world: &mut World, prng: &mut Prng) -> Script {
        let hosts = Vec::from_iter(world.of_kind(HostKind::Node));
        let victim = hosts[random_index(prng, hosts.len())];
        let promises = &mut *self.promises.borrow_mut();
        let mut script = Script::new();
        promises.second_disk_fault_at = None;
        let (event, is_clean) = match prng.below(10) {
            0..=2 => {
                crash(&hosts, 0, 0, prng, &mut script);
                ("power.all", true)
            }
            3 => {
                let end_ms = crash(&hosts, 0, 300, prng, &mut script);
                crash(&hosts, end_ms + prng.below(1500), 0, prng, &mut script);
                ("power.twice", false)
            }
            4 => {
                let end_ms = crash(&[victim], 0, 0, prng, &mut script);
                crash(&hosts, end_ms + prng.below(1000), 0, prng, &mut script);
                ("power.during-repair", false)
            }
            5 => {
                let some = Vec::from_iter(hosts.iter().copied().filter(|_| prng.chance(1, 2)));
                crash(&some, 0, 300, prng, &mut script);
                // The other nodes keep their share of the transactions in the last second.
                promises.may_split_transactions |= some.len() > 1;
                ("power.some", false)
            }
            8 => {
                let mut end_ms = crash(&hosts, 0, 0, prng, &mut script) + prng.below(5000);
                if prng.chance(2, 3) {
                    end_ms = crash(&hosts, end_ms, 0, prng, &mut script) + prng.below(3000);
                }
                for &host in &hosts {
                    script.push((0, Action::FillDisk(host)));
                    script.push((end_ms + prng.below(1000), Action::RepairDisk(host)));
                }
                ("power.no-space", false)
            }
            9 => {
                let hang_ms = 1500 + prng.below(1500);
                let crash_ms = hang_ms + prng.below(4000);
                promises.second_disk_fault_at = Some(world.now());
                script.push((0, Action::SlowDisk(victim)));
                for &host in &hosts {
                    script.push((hang_ms, Action::HangDisk(host)));
                    script.push((crash_ms, Action::RepairDisk(host)));
                }
                crash(&hosts, crash_ms, 0, prng, &mut script);
                ("power.all-disks", false)
            }
            _ => {
                let fault = one_of(prng, &[Action::FillDisk(victim), Action::SlowDisk(victim)]);
                let fault_ms = one_of(prng, &[700, 2500, 6000]);
                let crash_ms = prng.below(fault_ms + 1500);
                promises.second_disk_fault_at = has_bad_log(world).then(|| world.now());
                script.extend([(0, fault), (fault_ms, Action::RepairDisk(victim))]);
                crash(&hosts, crash_ms, 0, prng, &mut script);
                ("power.bad-disk", false)
            }
        };
        promises.is_clean = is_clean;
        world.cover(event);
        world.note(|| format!("{event}: {script:?}"));
        script
    }
}

fn has_bad_log(world: &World) -> bool {
    let is_bad = |record: LogRecord| record.status != LogStatus::Current;
    newest_map(world)
        .is_some_and(|map| map.members().filter_map(|it| map.write_log(it)).any(is_bad))
}

/// Ends `hosts` within `spread_ms` from `at_ms` on. Returns the time by which all have started.
fn crash(
    hosts: &[HostId],
    at_ms: u64,
    spread_ms: u64,
    prng: &mut Prng,
    script: &mut Script,
) -> u64 {
    let down_ms = at_ms + spread_ms + 1;
    let start_spread_ms = one_of(prng, &[1, 200, 1500]);
    for &host in hosts {
        let end = if prng.chance(1, 4) { Action::Kill(host) } else { Action::CutPower(host) };
        script.push((at_ms + prng.below(spread_ms + 1), end));
        script.push((down_ms + prng.below(start_spread_ms), Action::Start(host)));
    }
    down_ms + start_spread_ms
}

impl System for Power {
    fn profile(&self) -> Profile {
        Profile {
            nodes: [3, 5],
            clients: [2, 3],
            operations_per_second: 20,
            kinds: KindSet::default(),
            duration: Duration::from_secs(14),
            ..self.cluster.profile()
        }
    }

    fn adapt(&mut self, mix: &mut Mix) {
        let plan = Plan::draw(mix);
        mix.mode = Mode::Chaos;
        mix.values = Values::Strings;
        self.cluster.conditions.plan.get_or_init(|| plan.for_power_cuts(mix));
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        let plan = self.plan().clone();
        world.note(|| format!("{plan:?}"));
        let scope = if plan.database.is_evictable { Scope::All } else { Scope::Protected };
        self.cluster.conditions.log_scope.set(scope);
        self.cluster.build(world, mix);
        plan.prepare(&mut self.cluster, world);
        // The other clients expect even their last write to survive.
        world.history_mut().unchecked_keys.extend((0..KEYS_MAX).map(Key));
        // An entry that may be evicted is not logged.
        (0..KEYS_MAX).for_each(|key| world.history_mut().may_evict(Key(key), Moment::ZERO));
        self.ledger.replace(Ledger::new(&plan));
        self.promises.borrow_mut().logs_expiring = !plan.follows_policy;
        workload::add_all(&mut Hosts::new(world, &plan, &self.ledger), &self.promises);
        self.prng = Some(Prng::new(!mix.seed));
        self.until = Moment::ZERO.after(mix.duration);
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        self.ledger.borrow_mut().now = world.now();
        self.cluster.after_step(world, host)
    }

    fn sample(&mut self, world: &mut World, _: bool) -> Result<(), Anomaly> {
        let mut prng = self.prng.take().expect("the system has been built");
        let now = world.now();
        while let Some((_, action)) = self.actions.pop_front_if(|(at, _)| *at <= now) {
            self.perform(action, world, &mut prng);
        }
        self.ledger.borrow_mut().errors.clear();
        let stage = self.ledger.borrow().stage;
        // Compactions are short, so few scenarios would meet one by chance.
        let is_compacting =
            self.cluster.conditions.log_disks.borrow().values().any(LogDisk::is_compacting);
        let odds = if is_compacting { 4 } else { 80 };
        if stage == Stage::Waiting && self.plan().is_in_force(world) {
            self.ledger.borrow_mut().stage = Stage::Running;
        } else if now < self.until && prng.chance(1, odds) && self.is_healed(world) {
            let mut script = self.scenario(world, &mut prng);
            script.sort_by_key(|(delay_ms, _)| *delay_ms);
            let at = |delay_ms: u64| Moment(now.0 + delay_ms * MILLISECOND);
            self.actions = script.into_iter().map(|(delay_ms, it)| (at(delay_ms), it)).collect();
        }
        self.prng = Some(prng);
        self.cluster.sample(world, false)
    }

    fn is_healed(&self, world: &World) -> bool {
        self.actions.is_empty()
            && self.cluster.is_healed(world)
            && self.ledger.borrow().stage > Stage::Waiting
    }

    fn needs_more_time(&self, world: &World) -> bool {
        self.ledger.borrow_mut().stage = Stage::Stopped;
        self.cluster.needs_more_time(world) || !promises::is_at_rest(world)
    }

    fn at_end(&mut self, world: &World) -> Result<(), Anomaly> {
        self.cluster.at_end(world)?;
        self.promises.borrow().check(world, &self.cluster.conditions.accepted_losses.borrow())
    }

    fn minimums(&self) -> &'static [Minimum] {
        MINIMUMS
    }
}
