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

use std::collections::BTreeSet;

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::clock::HostClock;
use crate::coverage::Coverage;
use crate::digest::Digest;
use crate::disk::{Disk, SyncMark};
use crate::history::{CacheHit, History};
use crate::host::{Delivery, Host, HostKind};
use crate::machine::{DiskId, Factory, HostId, Input, Machine, Output, Outputs};
use crate::network::{ConnHandle, Item, Network, NetworkProfile, Side};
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
    pub(crate) fn calm() -> Self {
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
        process_epoch: u32,
    },
    Tick {
        host: HostId,
        process_epoch: u32,
    },
    Wake {
        host: HostId,
        process_epoch: u32,
    },
    /// A connection attempt reaches the target host.
    DialArrives {
        handle: ConnHandle,
        port: u16,
    },
    DialTimeout {
        handle: ConnHandle,
    },
    /// An item reaches the end of its lane.
    Arrives {
        handle: ConnHandle,
        to: Side,
        item: Item,
    },
    /// A datagram arrives out of lane order.
    Datagram {
        handle: ConnHandle,
        to: Side,
        bytes: Vec<u8>,
    },
    /// A reset arrives at one end.
    Reset {
        handle: ConnHandle,
        to: Side,
    },
    /// The items waiting in a lane are retransmitted.
    Retransmit {
        handle: ConnHandle,
        from: Side,
    },
    /// Checks whether a sender has gone too long without an acknowledgment.
    AckTimeout {
        handle: ConnHandle,
        from: Side,
    },
    Disk {
        host: HostId,
        process_epoch: u32,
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
    /// The moments at which links have been cut.
    cuts: BTreeSet<Moment>,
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
            cuts: BTreeSet::new(),
            trace: None,
        }
    }

    /// Enables tracing, which records a line of text for every event.
    pub(crate) fn enable_trace(&mut self) {
        self.trace = Some(Vec::new());
        self.outputs.is_traced = true;
    }

    /// Adds a host with an empty disk and its own clock. Its process starts immediately.
    pub(crate) fn add_host(&mut self, kind: HostKind, factory: Factory) -> HostId {
        let id = HostId(u32::try_from(self.hosts.len()).expect("the host count fits in a u32"));
        let mut prng = Prng::new(self.prng.next_u64());
        self.network.host_added();
        self.hosts.push(Host {
            id,
            kind,
            factory,
            machine: None,
            started: 0,
            process_epoch: 0,
            is_up: true,
            pause: None,
            queued_inputs: std::collections::VecDeque::new(),
            clock: HostClock::random(&mut prng),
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
        self.queue.push(self.now, Event::Start { host: id, process_epoch: 0 });
        id
    }

    /// Returns the current true time.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.now
    }

    /// Returns all hosts, indexed by ID.
    #[must_use]
    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host with this ID.
    #[must_use]
    pub(crate) fn host(&self, host: HostId) -> &Host {
        &self.hosts[host.idx()]
    }

    /// Returns the IDs of all hosts of one kind, in order.
    pub(crate) fn of_kind(&self, kind: HostKind) -> impl Iterator<Item = HostId> {
        self.hosts.iter().filter(move |host| host.kind == kind).map(|host| host.id)
    }

    /// Returns the network state.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the history of client operations.
    #[must_use]
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Returns the history for modification, so that a system can mark keys as evictable or
    /// unchecked.
    pub(crate) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// Returns the coverage events counted so far.
    #[must_use]
    pub(crate) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Returns a host's machine, so that a fault can modify it. Returns `None` if there is no
    /// process or it has another type.
    pub(crate) fn machine_mut<M: Machine>(&mut self, host: HostId) -> Option<&mut M> {
        let machine: &mut dyn core::any::Any = self.hosts[host.idx()].machine.as_deref_mut()?;
        machine.downcast_mut()
    }

    /// Returns a host's disk, so that a test can prepare its contents.
    pub fn disk_mut(&mut self, host: HostId) -> &mut Disk {
        &mut self.hosts[host.idx()].disk
    }

    /// Counts a named coverage event.
    pub(crate) fn cover(&mut self, event: &'static str) {
        self.coverage.count(event);
    }

    /// Returns the digest of all events so far.
    #[must_use]
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the activity counters.
    #[must_use]
    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the trace, which is empty unless tracing is enabled.
    #[must_use]
    pub(crate) fn trace(&self) -> &[String] {
        self.trace.as_deref().unwrap_or(&[])
    }

    /// Adds a line to the trace. `text` is called only if tracing is enabled.
    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} {}", self.now, text()));
        }
    }

    /// Processes the next event that is due by `end` and returns the hosts it stepped. If there is
    /// none, advances time to `end` and returns `None`.
    pub(crate) fn process_next(&mut self, end: Moment) -> Option<&[HostId]> {
        self.stepped.clear();
        let Some((at, event)) = self.queue.pop_until(end) else {
            self.now = end;
            return None;
        };
        assert!(at >= self.now, "time must not go backward");
        self.now = at;
        self.counts.events += 1;
        self.handle_event(event);
        Some(&self.stepped)
    }

    /// Returns the hosts stepped since the last call of [`World::process_next`] began.
    #[must_use]
    pub(crate) fn stepped(&self) -> &[HostId] {
        &self.stepped
    }

    /// Processes all events up to `end`.
    pub fn run_until(&mut self, end: Moment) {
        while self.process_next(end).is_some() {}
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Start { host, process_epoch } => {
                if self.host(host).process_epoch == process_epoch {
                    self.start(host);
                }
            }
            Event::Tick { host, process_epoch } => self.tick_due(host, process_epoch),
            Event::Wake { host, process_epoch } => self.wake_due(host, process_epoch),
            Event::DialArrives { handle, port } => self.dial_arrives(handle, port),
            Event::DialTimeout { handle } => self.dial_timed_out(handle),
            Event::Arrives { handle, to, item } => self.arrive(handle, to, item),
            Event::Datagram { handle, to, bytes } => self.datagram_arrives(handle, to, bytes),
            Event::Reset { handle, to } => self.reset_arrives(handle, to),
            Event::Retransmit { handle, from } => self.retransmit(handle, from),
            Event::AckTimeout { handle, from } => self.check_ack_timeout(handle, from),
            Event::Disk { host, process_epoch, work } => self.disk_done(host, process_epoch, &work),
        }
    }

    fn tick_due(&mut self, host: HostId, process_epoch: u32) {
        if self.host(host).process_epoch == process_epoch {
            self.schedule_tick(host);
            self.deliver(host, Delivery::Tick);
        }
    }

    /// Schedules the next tick, one period of local time after the previous one was due.
    fn schedule_tick(&mut self, host: HostId) {
        let stride = self.host(host).machine.as_ref().map_or(1, |machine| machine.tick_stride());
        let tick = self.profile.tick * stride;
        let now = self.now;
        let state = &mut self.hosts[host.idx()];
        let local = state.clock.local(now);
        state.tick_next = state.tick_next.after(tick);
        if state.tick_next <= local {
            state.tick_next = local.after(tick);
        }
        let late = state.prng.below(1 + nanos(state.tick_late_max));
        let at = Moment(state.clock.when(state.tick_next).0 + late);
        let process_epoch = state.process_epoch;
        self.queue.push(at, Event::Tick { host, process_epoch });
    }

    fn wake_due(&mut self, host: HostId, process_epoch: u32) {
        let now = self.now;
        let state = &mut self.hosts[host.idx()];
        if state.process_epoch != process_epoch {
            return;
        }
        let Some(wake_at) = state.wake_at else { return };
        if state.clock.local(now) >= wake_at {
            state.wake_at = None;
            self.deliver(host, Delivery::Tick);
        } else {
            self.schedule_wake(host); // the clock rate changed since this was scheduled
        }
    }

    fn schedule_wake(&mut self, host: HostId) {
        let state = &mut self.hosts[host.idx()];
        let Some(wake_at) = state.wake_at else { return };
        let late = state.prng.below(1 + nanos(state.tick_late_max));
        let at = Moment(state.clock.when(wake_at).0 + late).max(self.now);
        let process_epoch = state.process_epoch;
        self.queue.push(at, Event::Wake { host, process_epoch });
    }

    /// Delivers an input to a process, or queues it while the process is paused.
    fn deliver(&mut self, host: HostId, delivery: Delivery) {
        let state = &mut self.hosts[host.idx()];
        if state.machine.is_none() {
            return;
        }
        let Some(pause) = &mut state.pause else {
            self.step(host, delivery);
            return;
        };
        if pause.is_step_due {
            pause.is_step_due = false;
            self.step(host, delivery);
        } else if matches!(delivery, Delivery::Tick) {
            pause.has_missed_tick = true;
        } else {
            state.queued_inputs.push_back(delivery);
        }
    }

    fn step(&mut self, host: HostId, delivery: Delivery) {
        let state = &mut self.hosts[host.idx()];
        let Some(mut machine) = state.machine.take() else { return };
        let now = state.clock.read(self.now);
        let [kind, id] = delivery.digest_words();
        self.digest.add(self.now.0);
        self.digest.add(u64::from(host.0) << 40 | kind << 32 | id);
        if !delivery.bytes().is_empty() {
            self.digest.add_bytes(delivery.bytes());
        }
        if self.trace.is_some() && !matches!(delivery, Delivery::Tick) {
            self.note(|| format!("{host} {}", describe_input(&delivery.input())));
        }
        machine.step(now, delivery.input(), &mut self.outputs);
        if let Some(now) = machine.deadline_clock(now.instant) {
            self.history.clocks.record(host, self.now, now);
        }
        self.hosts[host.idx()].machine = Some(machine);
        self.counts.steps += 1;
        self.stepped.push(host);
        if let Delivery::Received { bytes, .. } = delivery {
            self.outputs.recycle(bytes);
        }
        let mut list = core::mem::take(&mut self.outputs.list);
        if let Some(pause) = &mut self.hosts[host.idx()].pause {
            pause.held.append(&mut list);
        } else {
            for output in list.drain(..) {
                self.execute(host, output);
            }
        }
        if self.outputs.list.is_empty() {
            self.outputs.list = list;
        }
    }

    fn execute(&mut self, host: HostId, output: Output) {
        match output {
            Output::Listen { port, framing } => self.hosts[host.idx()].ports.push((port, framing)),
            Output::Connect { conn, address } => self.dial(host, conn, address),
            Output::Send { conn, bytes } => self.send(host, conn, bytes),
            Output::Close(conn) => self.close(host, conn),
            Output::WakeAt(at) => {
                let state = &mut self.hosts[host.idx()];
                if state.wake_at.is_none_or(|before| at < before) {
                    state.wake_at = Some(at);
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
            Output::Protected { call } => self.history.protect(host, call),
            Output::ValuesRead { call, values } => {
                self.note(|| format!("{host} read {values:?}"));
                self.history.record_values(host, call, values);
            }
            Output::Returned { call, outcome } => {
                self.note(|| format!("{host} completes {call:?} {outcome:?}"));
                self.history.returned(host, call, outcome, self.now);
            }
            Output::CacheHit { call, key, value, within } => {
                self.note(|| format!("{host} uses cached {value:?} of {key:?} from {call:?}"));
                let hit = CacheHit { key, value, at: self.now, within };
                self.history.record_cache_hit(host, call, hit);
            }
            Output::Reset { key, generation } => self.history.reset(key, generation, self.now),
            Output::Serves { group, serving } => {
                self.note(|| format!("{host} serves group {group}: {serving:?}"));
                self.history.tenures.note(host, group, serving, self.now);
            }
            Output::Cover(event) => self.coverage.count(event),
            Output::Note(text) => self.note(|| format!("{host} {text}")),
        }
    }
}

/// Formats an input for the trace, with only the start of its payload.
fn describe_input(input: &Input<'_>) -> String {
    match input {
        Input::Received { conn, bytes } => {
            let shown = |it: &u8| if it.is_ascii_graphic() { char::from(*it) } else { '.' };
            let start = String::from_iter(bytes.iter().take(200).map(shown));
            format!("received {} bytes on {conn:?}: {start}", bytes.len())
        }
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
