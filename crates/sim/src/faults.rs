//! Fault injection: chooses random faults, applies them and repairs them.
//!
//! In *one-at-a-time* mode, the next fault starts only after the previous one is repaired and the
//! system reports that it has healed. In *chaos* mode, faults start at random times and overlap.
//! All faults are repaired at the end of a run.

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::clock::RATE_MAX_PPM;
use crate::disk::DiskFaults;
use crate::host::{HostKind, PauseKind};
use crate::machine::HostId;
use crate::swarm::{CALM_START, Mix, Mode};
use crate::system::System;
use crate::time::{MILLISECOND, Moment, nanos};
use crate::world::World;

/// Maximum number of concurrent faults in chaos mode. Further faults are skipped.
const ACTIVE_MAX: usize = 4;
/// Interval between checks of whether the system has healed.
const HEAL_POLL: Duration = Duration::from_millis(20);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A process is killed and later restarted.
    Kill,
    /// A host loses power and later comes back.
    Vanish,
    /// A process is paused between two steps and later resumed.
    Pause,
    /// A process is paused within a step, after it has read the clock.
    PauseWithinStep,
    /// A link is cut in one direction.
    CutOneWay,
    /// A link is cut in both directions.
    CutBothWays,
    /// A node is partitioned from all other hosts, including clients.
    Isolate,
    /// A node receives nothing from other nodes, but its own messages arrive.
    Deaf,
    /// A node's messages reach no other node, but it still receives theirs.
    Mute,
    /// The connections between two nodes, or between one node and all clients, are reset.
    Reset,
    /// A link's latency increases.
    Slow,
    /// Datagrams are lost, duplicated and reordered.
    Datagrams,
    /// A clock changes its rate, within the drift that the protocols assume.
    ClockRate,
    /// A wall clock jumps.
    WallJump,
    /// Ticks are delayed.
    LateTicks,
    /// A disk is full.
    DiskFull,
    /// A disk is slow.
    DiskSlow,
    /// A disk becomes unreadable, and the host's process restarts.
    DiskUnreadable,
    /// Faults defined by the system under test. A system may also tie other optional features to
    /// this kind, so that they can be turned off.
    Own,
}

impl FaultKind {
    /// All fault kinds.
    pub const ALL: [Self; 19] = [
        Self::Kill,
        Self::Vanish,
        Self::Pause,
        Self::PauseWithinStep,
        Self::CutOneWay,
        Self::CutBothWays,
        Self::Isolate,
        Self::Deaf,
        Self::Mute,
        Self::Reset,
        Self::Slow,
        Self::Datagrams,
        Self::ClockRate,
        Self::WallJump,
        Self::LateTicks,
        Self::DiskFull,
        Self::DiskSlow,
        Self::DiskUnreadable,
        Self::Own,
    ];

    /// Returns the name of the coverage event. Without the `fault.` prefix, this is the
    /// command-line name.
    #[must_use]
    pub fn event(self) -> &'static str {
        match self {
            Self::Kill => "fault.kill",
            Self::Vanish => "fault.vanish",
            Self::Pause => "fault.pause",
            Self::PauseWithinStep => "fault.pause-within-step",
            Self::CutOneWay => "fault.cut-one-way",
            Self::CutBothWays => "fault.cut-both-ways",
            Self::Isolate => "fault.isolate",
            Self::Deaf => "fault.deaf",
            Self::Mute => "fault.mute",
            Self::Reset => "fault.reset",
            Self::Slow => "fault.slow",
            Self::Datagrams => "fault.datagrams",
            Self::ClockRate => "fault.clock-rate",
            Self::WallJump => "fault.wall-jump",
            Self::LateTicks => "fault.late-ticks",
            Self::DiskFull => "fault.disk-full",
            Self::DiskSlow => "fault.disk-slow",
            Self::DiskUnreadable => "fault.disk-unreadable",
            Self::Own => "fault.own",
        }
    }

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.event().strip_prefix("fault.").unwrap_or_default()
    }

    /// Looks up a kind by its command-line name.
    #[must_use]
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A set of fault kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KindSet(u32);

impl KindSet {
    /// Every kind except [`FaultKind::Own`].
    pub(crate) const COMMON: Self = Self((1 << (FaultKind::ALL.len() - 1)) - 1);

    /// Creates a set of the given kinds.
    #[must_use]
    pub fn of(kinds: &[FaultKind]) -> Self {
        Self(kinds.iter().fold(0, |set, &kind| set | 1 << kind as u32))
    }

    /// Returns whether the set contains `kind`.
    #[must_use]
    pub(crate) fn has(self, kind: FaultKind) -> bool {
        self.0 & 1 << kind as u32 != 0
    }

    /// Returns this set minus `other`.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns this set with `kind` added.
    #[must_use]
    pub(crate) fn with(self, kind: FaultKind) -> Self {
        Self(self.0 | 1 << kind as u32)
    }

    /// Returns the kinds in declaration order.
    pub fn iter(self) -> impl Iterator<Item = FaultKind> {
        FaultKind::ALL.into_iter().filter(move |&kind| self.has(kind))
    }
}

/// The action that ends a fault.
#[derive(Clone, Debug)]
enum Repair {
    Start(HostId),
    Resume(HostId),
    Heal(Vec<(HostId, HostId)>),
    RestoreLatency(HostId, HostId),
    Datagrams,
    Ticks(HostId),
    Disk(HostId),
    DiskAndStart(HostId),
    Own(u32),
    Nothing,
}

#[derive(Clone, Debug)]
struct Active {
    until: Moment,
    kind: FaultKind,
    repair: Repair,
}

/// Chooses, injects and repairs the faults of one run.
#[derive(Debug)]
pub(crate) struct Injector {
    prng: Prng,
    mode: Mode,
    kinds: Vec<FaultKind>,
    gap: Duration,
    length_max: Duration,
    heal_max: Duration,
    active: Vec<Active>,
    next: Moment,
    is_calm: bool,
    /// Time at which all faults were repaired, while the system has not yet reported that it has
    /// healed.
    healing_since: Option<Moment>,
}

/// The system did not heal in time after all faults were repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotHealed;

impl Injector {
    /// Creates an injector for the faults in `mix`.
    #[must_use]
    pub(crate) fn new(mix: &Mix, seed: u64) -> Self {
        Self {
            prng: Prng::new(seed),
            mode: mix.mode,
            kinds: mix.kinds.iter().collect(),
            gap: mix.fault_gap,
            length_max: mix.fault_length_max,
            heal_max: mix.heal_max,
            active: Vec::new(),
            next: CALM_START,
            is_calm: true,
            healing_since: Some(Moment::ZERO),
        }
    }

    /// Returns the time at which [`Self::act`] next has work to do.
    #[must_use]
    pub(crate) fn due(&self) -> Moment {
        let repair = self.active.iter().map(|one| one.until).min().unwrap_or(Moment::NEVER);
        repair.min(self.next)
    }

    /// Repairs the faults that are due, checks for healing and injects the next fault.
    ///
    /// # Errors
    ///
    /// Returns [`NotHealed`] if, in one-at-a-time mode, the system does not heal in time.
    pub(crate) fn act(
        &mut self,
        world: &mut World,
        system: &mut dyn System,
    ) -> Result<(), NotHealed> {
        let now = world.now();
        self.repair(world, system, now);
        if self.next > now {
            return Ok(());
        }
        match self.mode {
            Mode::OneAtATime => self.act_one_at_a_time(world, system, now)?,
            Mode::Chaos => {
                if self.active.len() < ACTIVE_MAX {
                    self.inject(world, system);
                }
                self.next = now.after(self.random_gap());
            }
        }
        Ok(())
    }

    fn act_one_at_a_time(
        &mut self,
        world: &mut World,
        system: &mut dyn System,
        now: Moment,
    ) -> Result<(), NotHealed> {
        if !self.active.is_empty() {
            self.next = self.due_repair();
        } else if let Some(since) = self.healing_since {
            if system.is_healed(world) {
                self.healing_since = None;
                self.next = now.after(self.random_gap());
            } else if now.since(since) > self.heal_max {
                return Err(NotHealed);
            } else {
                self.next = now.after(HEAL_POLL);
            }
        } else if !system.is_healed(world) {
            // A delayed effect of the last fault has made the system unhealthy again.
            self.healing_since = Some(now);
            self.next = now.after(HEAL_POLL);
        } else {
            self.inject(world, system);
            let is_injected = !self.active.is_empty();
            self.next = if is_injected { self.due_repair() } else { now.after(self.random_gap()) };
        }
        Ok(())
    }

    /// Returns whether no fault has been active since the previous call.
    pub(crate) fn take_calm(&mut self) -> bool {
        core::mem::replace(&mut self.is_calm, self.active.is_empty())
    }

    /// Repairs all active faults and stops injecting new ones.
    pub(crate) fn repair_all(&mut self, world: &mut World, system: &mut dyn System) {
        self.repair(world, system, Moment::NEVER);
        self.next = Moment::NEVER;
    }

    fn due_repair(&self) -> Moment {
        let due = self.active.iter().map(|one| one.until).min();
        due.unwrap_or(self.next)
    }

    fn random_gap(&mut self) -> Duration {
        Duration::from_nanos(1 + self.prng.below(1 + 2 * nanos(self.gap)))
    }

    fn repair(&mut self, world: &mut World, system: &mut dyn System, now: Moment) {
        while let Some(idx) = self.active.iter().position(|one| one.until <= now) {
            let Active { kind, repair, .. } = self.active.remove(idx);
            world.note(|| format!("repaired: {}", kind.name()));
            match repair {
                Repair::Start(host) => world.start(host),
                Repair::Resume(host) => world.resume(host),
                Repair::Heal(links) => {
                    links.into_iter().for_each(|(from, to)| world.heal(from, to));
                }
                Repair::RestoreLatency(from, to) => world.slow(from, to, Duration::ZERO),
                Repair::Datagrams => world.set_datagram_faults([0; 3]),
                Repair::Ticks(host) => world.set_tick_lateness(host, None),
                Repair::Disk(host) => world.set_disk_faults(host, DiskFaults::default()),
                Repair::DiskAndStart(host) => {
                    world.set_disk_faults(host, DiskFaults::default());
                    world.start(host);
                }
                Repair::Own(fault) => {
                    if let Some(length) = system.advance_specific_fault(world, fault) {
                        let until = world.now().after(length);
                        self.active.push(Active { until, kind, repair: Repair::Own(fault) });
                    }
                }
                Repair::Nothing => {}
            }
            if self.active.is_empty() {
                self.healing_since = Some(world.now());
            }
        }
    }

    /// Injects a planned or random fault. Does nothing if the fault needs a running process and the
    /// victim is down or paused.
    fn inject(&mut self, world: &mut World, system: &mut dyn System) {
        if let Some(fault) = system.planned_fault(world, &mut self.prng) {
            return self.begin(world, system, FaultKind::Own, Repair::Own(fault));
        }
        if self.kinds.is_empty() {
            return;
        }
        let at = self.prng.below(self.kinds.len() as u64);
        let kind = self.kinds[usize::try_from(at).unwrap_or(0)];
        let nodes: Vec<HostId> = world.of_kind(HostKind::Node).collect();
        let mut victim = self.random_host(&nodes);
        if self.prng.chance(1, 2) {
            victim = system.preferred_victim(world).unwrap_or(victim);
        }
        let other = self.random_host(&nodes);
        world.note(|| format!("fault: {} ({victim}, {other})", kind.name()));
        let is_running = world.host(victim).has_process() && !world.host(victim).is_paused();
        if !is_running && kind.needs_running_process() {
            return;
        }
        let Some(repair) = self.apply(world, system, kind, [victim, other]) else { return };
        world.cover(kind.event());
        self.begin(world, system, kind, repair);
    }

    /// Schedules the repair of a fault that was just injected.
    fn begin(&mut self, world: &World, system: &dyn System, kind: FaultKind, repair: Repair) {
        self.is_calm = false;
        let drawn = 10 * MILLISECOND + self.prng.below(nanos(self.length_max));
        let fixed = if let Repair::Own(fault) = repair {
            system.specific_fault_length(fault)
        } else {
            None
        };
        let length = fixed.map_or(drawn, nanos);
        self.active.push(Active { until: Moment(world.now().0 + length), kind, repair });
        self.healing_since = Some(Moment(world.now().0 + length));
    }

    fn apply(
        &mut self,
        world: &mut World,
        system: &mut dyn System,
        kind: FaultKind,
        [victim, other]: [HostId; 2],
    ) -> Option<Repair> {
        let cut = |world: &mut World, links: Vec<(HostId, HostId)>| {
            links.iter().for_each(|&(from, to)| world.cut(from, to));
            (!links.is_empty()).then_some(Repair::Heal(links))
        };
        match kind {
            FaultKind::Kill => world.kill(victim),
            FaultKind::Vanish => world.vanish(victim),
            FaultKind::Pause => world.pause(victim, PauseKind::Between),
            FaultKind::PauseWithinStep => world.pause(victim, PauseKind::WithinStep),
            FaultKind::CutOneWay if victim == other => return None,
            FaultKind::CutOneWay => return cut(world, vec![(victim, other)]),
            FaultKind::CutBothWays if victim == other => return None,
            FaultKind::CutBothWays => return cut(world, vec![(victim, other), (other, victim)]),
            FaultKind::Isolate => {
                let mut links = links_to(world, victim, |_| true);
                links.extend(links_to(world, victim, |_| true).into_iter().map(|(a, b)| (b, a)));
                return cut(world, links);
            }
            FaultKind::Deaf => {
                return cut(world, links_to(world, victim, |kind| kind == HostKind::Node));
            }
            FaultKind::Mute => {
                let links = links_to(world, victim, |kind| kind == HostKind::Node);
                return cut(world, links.into_iter().map(|(a, b)| (b, a)).collect());
            }
            FaultKind::Reset => self.reset(world, victim, other),
            FaultKind::Slow => {
                let by = Duration::from_nanos(self.prng.below(300 * MILLISECOND));
                world.slow(victim, other, by);
            }
            FaultKind::Datagrams => {
                world.set_datagram_faults([200, 100, 100].map(|most| self.prng.below(most)));
            }
            FaultKind::ClockRate => {
                let rate = 1_000_000 - u64::from(RATE_MAX_PPM)
                    + self.prng.below(2 * u64::from(RATE_MAX_PPM) + 1);
                world.set_clock_rate(victim, u32::try_from(rate).unwrap_or(1_000_000));
            }
            FaultKind::WallJump => {
                let micros = self.prng.below(20_000_000);
                // Half of the steps are up to ten seconds, and the others up to an hour.
                let scale = if micros.is_multiple_of(2) { 1 } else { 360 };
                world.jump_wall(victim, scale * 10_000_000_i64.saturating_sub_unsigned(micros));
            }
            FaultKind::LateTicks => {
                let late = Duration::from_nanos(self.prng.below(150 * MILLISECOND));
                world.set_tick_lateness(victim, Some(late));
            }
            FaultKind::DiskFull => {
                world
                    .set_disk_faults(victim, DiskFaults { is_full: true, ..DiskFaults::default() });
            }
            FaultKind::DiskSlow => {
                world
                    .set_disk_faults(victim, DiskFaults { is_slow: true, ..DiskFaults::default() });
            }
            FaultKind::DiskUnreadable => {
                world.kill(victim);
                let faults = DiskFaults { is_unreadable: true, ..DiskFaults::default() };
                world.set_disk_faults(victim, faults);
                world.start(victim);
            }
            FaultKind::Own => {
                return system.start_specific_fault(world, &mut self.prng).map(Repair::Own);
            }
        }
        Some(repair_of(kind, victim, other))
    }

    fn reset(&mut self, world: &mut World, victim: HostId, other: HostId) {
        if self.prng.chance(1, 2) {
            world.reset_between(victim, other);
            return;
        }
        let clients: Vec<HostId> = world.of_kind(HostKind::Client).collect();
        for client in clients {
            world.reset_between(victim, client);
        }
    }

    fn random_host(&mut self, hosts: &[HostId]) -> HostId {
        let at = self.prng.below(hosts.len() as u64);
        hosts[usize::try_from(at).unwrap_or(0)]
    }
}

impl FaultKind {
    /// Returns whether this kind of fault needs a running process.
    fn needs_running_process(self) -> bool {
        match self {
            Self::Kill | Self::Vanish | Self::Pause | Self::PauseWithinStep => true,
            Self::DiskFull | Self::DiskSlow | Self::DiskUnreadable | Self::Own => true,
            Self::CutOneWay | Self::CutBothWays | Self::Isolate | Self::Deaf | Self::Mute => false,
            Self::Reset | Self::Slow | Self::Datagrams => false,
            Self::ClockRate | Self::WallJump | Self::LateTicks => false,
        }
    }
}

/// Returns the links to `victim` from all other hosts whose kind matches the filter.
fn links_to(
    world: &World,
    victim: HostId,
    is_selected: impl Fn(HostKind) -> bool,
) -> Vec<(HostId, HostId)> {
    let others =
        world.hosts().iter().filter(|host| host.id() != victim && is_selected(host.kind()));
    others.map(|host| (host.id(), victim)).collect()
}

/// Returns the repair for a fault that affects one host or link.
fn repair_of(kind: FaultKind, victim: HostId, other: HostId) -> Repair {
    match kind {
        FaultKind::Kill | FaultKind::Vanish => Repair::Start(victim),
        FaultKind::Pause | FaultKind::PauseWithinStep => Repair::Resume(victim),
        FaultKind::Slow => Repair::RestoreLatency(victim, other),
        FaultKind::Datagrams => Repair::Datagrams,
        FaultKind::LateTicks => Repair::Ticks(victim),
        FaultKind::DiskFull | FaultKind::DiskSlow => Repair::Disk(victim),
        FaultKind::DiskUnreadable => Repair::DiskAndStart(victim),
        FaultKind::Reset | FaultKind::ClockRate | FaultKind::WallJump => Repair::Nothing,
        FaultKind::CutOneWay | FaultKind::CutBothWays => Repair::Nothing,
        FaultKind::Isolate | FaultKind::Deaf | FaultKind::Mute | FaultKind::Own => Repair::Nothing,
    }
}
