//! The simulated world: hosts on a network in virtual time, and the event loop that drives them.
//!
//! The loop takes one event at a time from the queue. An event may step a machine, whose outputs
//! are executed immediately. Every fault operation (kill, cut, pause and so on) is a method of the
//! world, and [`crate::faults`] decides when to call it.
//!
//! Ticks arrive every [`WorldProfile::tick`] of local time, slightly late as on a busy machine. A
//! requested wake-up is delivered as a tick.

mod processes;
mod storage;
mod traffic;

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::clock::HostClock;
use crate::coverage::Coverage;
use crate::digest::Digest;
use crate::disk::{Disk, SyncMark};
use crate::history::{History, Recalled};
use crate::host::{Delivery, Host, Kind};
use crate::machine::{DiskId, Factory, HostId, Input, Machine, Output, Outputs};
use crate::network::{Item, Line, Network, NetworkProfile, Side};
use crate::queue::Queue;
use crate::time::{Moment, nanos};

/// Behavior of the world in the absence of faults.
#[derive(Clone, Copy, Debug)]
pub struct WorldProfile {
    /// Network latency and timeouts.
    pub network: NetworkProfile,
    /// Interval between ticks, in local time.
    pub tick: Duration,
    /// Maximum delay of ticks and wake-ups.
    pub tick_late_max: Duration,
    /// Minimum duration of a sync.
    pub sync_min: Duration,
    /// Maximum duration of a sync on a healthy disk.
    pub sync_max: Duration,
}

impl WorldProfile {
    /// Returns a profile with a healthy network, 10 ms ticks and syncs of 0.1 to 2 ms.
    #[must_use]
    pub fn calm() -> Self {
        Self {
            network: NetworkProfile::calm(),
            tick: Duration::from_millis(10),
            tick_late_max: Duration::from_micros(200),
            sync_min: Duration::from_micros(100),
            sync_max: Duration::from_millis(2),
        }
    }
}

/// A scheduled event.
#[derive(Debug)]
enum Event {
    Start {
        host: HostId,
        life: u32,
    },
    Tick {
        host: HostId,
        life: u32,
    },
    Wake {
        host: HostId,
        life: u32,
    },
    /// A connection attempt reaches the target host.
    Dialled {
        line: Line,
        port: u16,
    },
    DialTimeout {
        line: Line,
    },
    /// An item reaches the end of its lane.
    Arrives {
        line: Line,
        to: Side,
        item: Item,
    },
    /// A datagram arrives out of lane order.
    Datagram {
        line: Line,
        to: Side,
        bytes: Vec<u8>,
    },
    /// A reset arrives at one end.
    Reset {
        line: Line,
        to: Side,
    },
    /// The items waiting in a lane are retransmitted.
    SentAgain {
        line: Line,
        from: Side,
    },
    /// Checks whether a sender has gone too long without an acknowledgment.
    SilenceCheck {
        line: Line,
        from: Side,
    },
    Disk {
        host: HostId,
        life: u32,
        work: DiskWork,
    },
}

/// A disk request that is due to complete.
#[derive(Debug)]
enum DiskWork {
    Sync { mark: SyncMark, id: DiskId },
    Replace { file: &'static str, id: DiskId },
    Read { file: &'static str, id: DiskId },
}

/// Activity counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of events processed.
    pub events: u64,
    /// Number of machine steps.
    pub steps: u64,
    /// Number of frames sent.
    pub frames: u64,
}

/// The state of a simulation: hosts, network and virtual time.
#[derive(Debug)]
pub struct World {
    profile: WorldProfile,
    now: Moment,
    queue: Queue<Event>,
    hosts: Vec<Host>,
    network: Network,
    outputs: Outputs,
    stepped: Vec<HostId>,
    prng: Prng,
    history: History,
    coverage: Coverage,
    digest: Digest,
    counts: Counts,
    trace: Option<Vec<String>>,
}

impl World {
    /// Creates an empty world. Its behavior depends only on `seed` and on the calls made to it.
    #[must_use]
    pub fn new(profile: WorldProfile, seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let network = Network::new(profile.network, Prng::new(prng.next_u64()));
        Self {
            profile,
            now: Moment::ZERO,
            queue: Queue::new(),
            hosts: Vec::new(),
            network,
            outputs: Outputs::default(),
            stepped: Vec::new(),
            prng,
            history: History::default(),
            coverage: Coverage::default(),
            digest: Digest::new(),
            counts: Counts::default(),
            trace: None,
        }
    }

    /// Enables tracing, which records a line of text for every event.
    pub fn keep_trace(&mut self) {
        self.trace = Some(Vec::new());
        self.outputs.is_traced = true;
    }

    /// Adds a host with an empty disk and its own clock. Its process starts immediately.
    pub fn add_host(&mut self, kind: Kind, factory: Factory) -> HostId {
        let id = HostId(u32::try_from(self.hosts.len()).expect("the host count fits in a u32"));
        let mut prng = Prng::new(self.prng.next_u64());
        self.network.host_added();
        self.hosts.push(Host {
            id,
            kind,
            factory,
            machine: None,
            started: 0,
            life: 0,
            is_up: true,
            pause: None,
            backlog: std::collections::VecDeque::new(),
            clock: HostClock::drawn(&mut prng),
            disk: Disk::default(),
            disk_free: Moment::ZERO,
            tick_next: ringhold_types::time::Instant::default(),
            tick_late_max: self.profile.tick_late_max,
            wake_at: None,
            ports: Vec::new(),
            conns: std::collections::BTreeMap::new(),
            accepted_next: 0,
            prng,
        });
        self.queue.push(self.now, Event::Start { host: id, life: 0 });
        id
    }

    /// Returns the current true time.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.now
    }

    /// Returns all hosts, indexed by ID.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host with this ID.
    #[must_use]
    pub fn host(&self, host: HostId) -> &Host {
        &self.hosts[host.idx()]
    }

    /// Returns the IDs of all hosts of one kind, in order.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = HostId> {
        self.hosts.iter().filter(move |host| host.kind == kind).map(|host| host.id)
    }

    /// Returns the network state.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the history of client operations.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the history for modification, so that a system can mark keys as evictable or
    /// unchecked.
    pub fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// Returns the coverage events counted so far.
    #[must_use]
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Returns a host's machine, so that a fault can modify it. Returns `None` if there is no
    /// process or it has another type.
    pub fn machine_mut<M: Machine>(&mut self, host: HostId) -> Option<&mut M> {
        let machine: &mut dyn core::any::Any = self.hosts[host.idx()].machine.as_deref_mut()?;
        machine.downcast_mut()
    }

    /// Returns a host's disk, so that a test can prepare its contents.
    pub fn disk_mut(&mut self, host: HostId) -> &mut Disk {
        &mut self.hosts[host.idx()].disk
    }

    /// Counts a named coverage event.
    pub fn cover(&mut self, event: &'static str) {
        self.coverage.count(event);
    }

    /// Returns the digest of all events so far.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the activity counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the trace, which is empty unless tracing is enabled.
    #[must_use]
    pub fn trace(&self) -> &[String] {
        self.trace.as_deref().unwrap_or(&[])
    }

    /// Adds a line to the trace. `line` is called only if tracing is enabled.
    pub fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} {}", self.now, line()));
        }
    }

    /// Processes the next event that is due by `end` and returns the hosts it stepped. If there is
    /// none, advances time to `end` and returns `None`.
    pub fn turn(&mut self, end: Moment) -> Option<&[HostId]> {
        self.stepped.clear();
        let Some((at, event)) = self.queue.pop_until(end) else {
            self.now = end;
            return None;
        };
        assert!(at >= self.now, "time must not go backward");
        self.now = at;
        self.counts.events += 1;
        self.happen(event);
        Some(&self.stepped)
    }

    /// Returns the hosts stepped since the last call of [`World::turn`] began.
    #[must_use]
    pub fn stepped(&self) -> &[HostId] {
        &self.stepped
    }

    /// Processes all events up to `end`.
    pub fn run_until(&mut self, end: Moment) {
        while self.turn(end).is_some() {}
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Start { host, life } => {
                if self.host(host).life == life {
                    self.start(host);
                }
            }
            Event::Tick { host, life } => self.tick_due(host, life),
            Event::Wake { host, life } => self.wake_due(host, life),
            Event::Dialled { line, port } => self.dial_arrives(line, port),
            Event::DialTimeout { line } => self.dial_timed_out(line),
            Event::Arrives { line, to, item } => self.arrive(line, to, item),
            Event::Datagram { line, to, bytes } => self.datagram_arrives(line, to, bytes),
            Event::Reset { line, to } => self.reset_arrives(line, to),
            Event::SentAgain { line, from } => self.sent_again(line, from),
            Event::SilenceCheck { line, from } => self.silence_check(line, from),
            Event::Disk { host, life, work } => self.disk_done(host, life, &work),
        }
    }

    fn tick_due(&mut self, host: HostId, life: u32) {
        if self.host(host).life == life {
            self.schedule_tick(host);
            self.deliver(host, Delivery::Tick);
        }
    }

    /// Schedules the next tick, one period of local time after the previous one was due.
    fn schedule_tick(&mut self, host: HostId) {
        let stride = self.host(host).machine.as_ref().map_or(1, |machine| machine.tick_stride());
        let tick = self.profile.tick * stride;
        let now = self.now;
        let one = &mut self.hosts[host.idx()];
        let local = one.clock.local(now);
        one.tick_next = one.tick_next.after(tick);
        if one.tick_next <= local {
            one.tick_next = local.after(tick);
        }
        let late = one.prng.below(1 + nanos(one.tick_late_max));
        let at = Moment(one.clock.when(one.tick_next).0 + late);
        let life = one.life;
        self.queue.push(at, Event::Tick { host, life });
    }

    fn wake_due(&mut self, host: HostId, life: u32) {
        let now = self.now;
        let one = &mut self.hosts[host.idx()];
        if one.life != life {
            return;
        }
        let Some(wake_at) = one.wake_at else { return };
        if one.clock.local(now) >= wake_at {
            one.wake_at = None;
            self.deliver(host, Delivery::Tick);
        } else {
            self.schedule_wake(host); // the clock rate changed since this was scheduled
        }
    }

    fn schedule_wake(&mut self, host: HostId) {
        let one = &mut self.hosts[host.idx()];
        let Some(wake_at) = one.wake_at else { return };
        let late = one.prng.below(1 + nanos(one.tick_late_max));
        let at = Moment(one.clock.when(wake_at).0 + late).max(self.now);
        let life = one.life;
        self.queue.push(at, Event::Wake { host, life });
    }

    /// Delivers an input to a process, or queues it while the process is paused.
    fn deliver(&mut self, host: HostId, delivery: Delivery) {
        let one = &mut self.hosts[host.idx()];
        if one.machine.is_none() {
            return;
        }
        let Some(pause) = &mut one.pause else {
            self.step(host, delivery);
            return;
        };
        if pause.is_step_due {
            pause.is_step_due = false;
            self.step(host, delivery);
        } else if matches!(delivery, Delivery::Tick) {
            pause.has_missed_tick = true;
        } else {
            one.backlog.push_back(delivery);
        }
    }

    fn step(&mut self, host: HostId, delivery: Delivery) {
        let one = &mut self.hosts[host.idx()];
        let Some(mut machine) = one.machine.take() else { return };
        let now = one.clock.read(self.now);
        if one.kind() != Kind::Client {
            self.history.clocks.note(host, self.now, now);
        }
        let [kind, whom] = delivery.words();
        self.digest.add(self.now.0);
        self.digest.add(u64::from(host.0) << 40 | kind << 32 | whom);
        if !delivery.bytes().is_empty() {
            self.digest.add_bytes(delivery.bytes());
        }
        if self.trace.is_some() && !matches!(delivery, Delivery::Tick) {
            self.note(|| format!("{host} {}", shown(&delivery.input())));
        }
        machine.step(now, delivery.input(), &mut self.outputs);
        self.hosts[host.idx()].machine = Some(machine);
        self.counts.steps += 1;
        self.stepped.push(host);
        if let Delivery::Received { bytes, .. } = delivery {
            self.outputs.give_back(bytes);
        }
        let mut list = core::mem::take(&mut self.outputs.list);
        if let Some(pause) = &mut self.hosts[host.idx()].pause {
            pause.held.append(&mut list);
        } else {
            for output in list.drain(..) {
                self.carry_out(host, output);
            }
        }
        if self.outputs.list.is_empty() {
            self.outputs.list = list;
        }
    }

    fn carry_out(&mut self, host: HostId, output: Output) {
        match output {
            Output::Listen { port, framing } => self.hosts[host.idx()].ports.push((port, framing)),
            Output::Connect { conn, address } => self.dial(host, conn, address),
            Output::Send { conn, bytes } => self.send(host, conn, bytes),
            Output::Close(conn) => self.close(host, conn),
            Output::WakeAt(at) => {
                let one = &mut self.hosts[host.idx()];
                if one.wake_at.is_none_or(|before| at < before) {
                    one.wake_at = Some(at);
                    self.schedule_wake(host);
                }
            }
            Output::Append { file, bytes } => self.append(host, file, bytes),
            Output::Sync { file, id } => self.sync(host, file, id),
            Output::Replace { file, bytes, id } => self.replace(host, file, bytes, id),
            Output::Read { file, id } => self.read(host, file, id),
            Output::Exit => self.exit(host),
            Output::Invoked { call, operation } => {
                self.note(|| format!("{host} invokes {call:?} {operation:?}"));
                self.history.invoked(host, call, operation, self.now);
            }
            Output::Saw { call, values } => {
                self.note(|| format!("{host} read {values:?}"));
                self.history.saw(host, call, values);
            }
            Output::Returned { call, outcome } => {
                self.note(|| format!("{host} completes {call:?} {outcome:?}"));
                self.history.returned(host, call, outcome, self.now);
            }
            Output::Recalled { call, key, value, within } => {
                self.note(|| format!("{host} uses cached {value:?} of {key:?} from {call:?}"));
                let recalled = Recalled { key, value, at: self.now, within };
                self.history.recall(host, call, recalled);
            }
            Output::Reset { key, generation } => self.history.reset(key, generation, self.now),
            Output::Serves { group, serving } => {
                self.note(|| format!("{host} serves group {group}: {serving:?}"));
                self.history.tenures.note((host, group), serving, self.now);
            }
            Output::Cover(event) => self.coverage.count(event),
            Output::Note(line) => self.note(|| format!("{host} {line}")),
        }
    }
}

/// Formats an input for the trace, with the length of its payload instead of the contents.
fn shown(input: &Input<'_>) -> String {
    match input {
        Input::Received { conn, bytes } => format!("received {} bytes on {:?}", bytes.len(), conn),
        Input::Contents { id, bytes } => format!("read {} bytes for {id:?}", bytes.len()),
        Input::Start
        | Input::Tick
        | Input::Opened(_)
        | Input::Refused(_)
        | Input::Accepted { .. }
        | Input::Closed(_)
        | Input::Synced(_)
        | Input::DiskFailed(_) => format!("{input:?}"),
    }
}
