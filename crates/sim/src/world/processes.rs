//! Process and host lifecycle (start, kill, power loss, pause) and clock faults.

use ringhold_types::time::Duration;

use crate::digest::mix_bits;
use crate::disk::Disk;
use crate::host::{Delivery, Pause, PauseKind};
use crate::machine::{Factory, HostId, StartContext};
use crate::network::{Item, Phase, Side};
use crate::time::{MILLISECOND, Moment};
use crate::world::{Event, World};

/// Maximum time until the supervisor restarts a process that exited, in nanoseconds.
const SUPERVISOR_NANOS_MAX: u64 = 500 * MILLISECOND;

impl World {
    /// Starts a host's process with empty memory and the current disk contents. Does nothing if the
    /// host has a process.
    pub fn start(&mut self, host: HostId) {
        let state = &mut self.hosts[host.idx()];
        if state.machine.is_some() {
            return;
        }
        let was_down = !state.is_up;
        let seed = state.prng.next_u64();
        let birth = StartContext { host, incarnation: state.started, disk: &state.disk, seed };
        let machine = (state.factory)(&birth);
        state.machine = Some(machine);
        state.started += 1;
        state.process_epoch += 1;
        state.is_up = true;
        state.disk_free = self.now;
        // A random phase keeps the ticks of different hosts from coinciding.
        let phase = Duration::from_nanos(state.prng.below(crate::time::nanos(self.profile.tick)));
        state.tick_next = state.clock.local(self.now).after(phase);
        self.note(|| format!("{host} starts"));
        if was_down {
            for handle in self.network.of(host) {
                self.schedule_retransmit(handle);
            }
        }
        self.schedule_tick(host);
        self.deliver(host, Delivery::Start);
    }

    /// Kills a host's process, as `kill -9` does. Each connection is closed or reset, and the disk
    /// keeps what reached the page cache.
    pub fn kill(&mut self, host: HostId) {
        if self.host(host).machine.is_none() {
            return;
        }
        self.note(|| format!("{host} is killed"));
        let state = &mut self.hosts[host.idx()];
        state.disk.process_died(&mut state.prng);
        let conns = core::mem::take(&mut state.conns);
        self.process_ended(host);
        for (_, (handle, side)) in conns {
            // The kernel resets only a socket with unread data, and a peer's dialer only writes.
            if self.network.prng.chance(1, 2) || self.reports_hang_up(handle, side) {
                self.enqueue(handle, side, Item::End);
            } else {
                self.reset_end(handle, side.other());
            }
            self.close_silently(handle, side);
        }
    }

    /// Takes a host down as in a power failure, without notifying any peer. [`World::start`] brings
    /// it back.
    pub(crate) fn vanish(&mut self, host: HostId) {
        self.note(|| format!("{host} loses power"));
        let state = &mut self.hosts[host.idx()];
        state.is_up = false;
        state.disk.host_died(&mut state.prng);
        let conns = core::mem::take(&mut state.conns);
        self.process_ended(host);
        for (_, (handle, side)) in conns {
            self.close_silently(handle, side);
        }
    }

    /// Replaces a host with one that has an empty disk and a new process factory, and starts its
    /// process.
    pub(crate) fn replace_host(&mut self, host: HostId, factory: Factory) {
        self.vanish(host);
        let state = &mut self.hosts[host.idx()];
        (state.disk, state.factory) = (Disk::default(), factory);
        self.start(host);
    }

    /// Closes one end without notifying the peer. Removes the connection entirely if it was never
    /// accepted.
    fn close_silently(&mut self, handle: crate::network::ConnHandle, side: Side) {
        let Some(connection) = self.network.get(handle) else { return };
        let other = side.other();
        let is_unaccepted =
            other == Side::Acceptor && connection.end(other).phase == Phase::Dialing;
        if is_unaccepted {
            self.network.close(handle, other);
        }
        self.network.close(handle, side);
    }

    fn process_ended(&mut self, host: HostId) {
        self.history.tenures.end(host, self.now);
        let state = &mut self.hosts[host.idx()];
        state.machine = None;
        state.process_epoch += 1;
        state.pause = None;
        state.queued_inputs.clear();
        state.wake_at = None;
        state.ports.clear();
    }

    /// Handles a process exit: kills the process and schedules its restart.
    pub(super) fn exit(&mut self, host: HostId) {
        self.kill(host);
        let state = &mut self.hosts[host.idx()];
        let process_epoch = state.process_epoch;
        let wait = state.prng.below(SUPERVISOR_NANOS_MAX);
        self.queue.push(Moment(self.now.0 + wait), Event::Start { host, process_epoch });
    }

    /// Keeps the supervisor from restarting a process that has exited.
    pub(crate) fn cancel_restart(&mut self, host: HostId) {
        let state = &mut self.hosts[host.idx()];
        assert!(state.machine.is_none(), "the host has no process");
        state.process_epoch += 1;
    }

    /// Pauses a process, as `SIGSTOP` does. Its kernel keeps accepting connections and receiving
    /// data. Does nothing if no process is running.
    pub(crate) fn pause(&mut self, host: HostId, kind: PauseKind) {
        let state = &mut self.hosts[host.idx()];
        if state.machine.is_none() || state.pause.is_some() {
            return;
        }
        state.pause = Some(Pause {
            is_step_due: kind == PauseKind::WithinStep,
            held: Vec::new(),
            has_missed_tick: false,
        });
        self.note(|| format!("{host} is paused"));
    }

    /// Resumes a paused process.
    ///
    /// The process finishes its interrupted step and then receives the queued inputs, one
    /// connection at a time in random order. A missed tick comes before or after them.
    pub(crate) fn resume(&mut self, host: HostId) {
        let state = &mut self.hosts[host.idx()];
        let Some(pause) = state.pause.take() else { return };
        // Sockets become readable in any order. Order is preserved only within a connection.
        let rank = state.prng.next_u64();
        let ranked = |delivery: &Delivery| {
            mix_bits(rank ^ delivery.conn().map_or(0, |conn| u64::from(conn.0) + 1))
        };
        state.queued_inputs.make_contiguous().sort_by_key(ranked);
        if pause.has_missed_tick {
            if state.prng.chance(1, 2) {
                state.queued_inputs.push_front(Delivery::Tick);
            } else {
                state.queued_inputs.push_back(Delivery::Tick);
            }
        }
        let process_epoch = state.process_epoch;
        self.note(|| format!("{host} is resumed"));
        for output in pause.held {
            if self.host(host).process_epoch == process_epoch {
                self.execute(host, output);
            }
        }
        while let Some(delivery) = self.hosts[host.idx()].queued_inputs.pop_front() {
            self.deliver(host, delivery);
        }
    }

    /// Sets the rate of a host's clock from now on. A rate of 1,000,000 means no drift.
    pub(crate) fn set_clock_rate(&mut self, host: HostId, rate_ppm: u32) {
        self.note(|| format!("{host} clock rate set to {rate_ppm} ppm"));
        self.hosts[host.idx()].clock.set_rate(self.now, rate_ppm);
    }

    /// Steps a host's wall clock by `micros`.
    pub(crate) fn jump_wall(&mut self, host: HostId, micros: i64) {
        self.note(|| format!("{host} wall clock jumps by {micros} us"));
        self.hosts[host.idx()].clock.jump_wall(micros);
    }

    /// Steps all clocks of a host ahead.
    pub(crate) fn jump_clocks(&mut self, host: HostId, by: Duration) {
        self.note(|| format!("{host} clocks jump by {by:?}"));
        self.hosts[host.idx()].clock.jump(by);
    }

    /// Sets the maximum delay of a host's ticks. `None` restores the profile's value.
    pub(crate) fn set_tick_lateness(&mut self, host: HostId, late_max: Option<Duration>) {
        self.note(|| format!("{host} maximum tick delay set to {late_max:?}"));
        let normal = self.profile.tick_late_max;
        self.hosts[host.idx()].tick_late_max = late_max.unwrap_or(normal);
    }
}
