//! Process and host lifecycle (start, kill, power loss, pause) and clock faults.

use ringhold_types::time::Duration;

use crate::digest::mixed;
use crate::disk::Disk;
use crate::host::{Delivery, Pause, PauseKind};
use crate::machine::{Birth, Factory, HostId};
use crate::network::{Item, Phase, Side};
use crate::time::{MILLISECOND, Moment};
use crate::world::{Event, World};

/// Maximum time until the supervisor restarts a process that exited, in nanoseconds.
const SUPERVISOR_NANOS_MAX: u64 = 500 * MILLISECOND;

impl World {
    /// Starts a host's process with empty memory and the current disk contents. Does nothing if the
    /// host has a process.
    pub fn start(&mut self, host: HostId) {
        let one = &mut self.hosts[host.idx()];
        if one.machine.is_some() {
            return;
        }
        let was_down = !one.is_up;
        let seed = one.prng.next_u64();
        let birth = Birth { host, incarnation: one.started, disk: &one.disk, seed };
        let machine = (one.factory)(&birth);
        one.machine = Some(machine);
        one.started += 1;
        one.life += 1;
        one.is_up = true;
        one.disk_free = self.now;
        one.clock.process_started();
        // A random phase keeps the ticks of different hosts from coinciding.
        let phase = Duration::from_nanos(one.prng.below(crate::time::nanos(self.profile.tick)));
        one.tick_next = one.clock.local(self.now).after(phase);
        self.note(|| format!("{host} starts"));
        if was_down {
            for line in self.network.of(host) {
                self.send_again(line);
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
        let one = &mut self.hosts[host.idx()];
        one.disk.process_died(&mut one.prng);
        let conns = core::mem::take(&mut one.conns);
        self.process_ended(host);
        for (_, (line, side)) in conns {
            if self.network.prng.chance(1, 2) {
                self.enqueue(line, side, Item::End);
            } else {
                self.reset_end(line, side.other());
            }
            self.close_unanswered(line, side);
        }
    }

    /// Takes a host down as in a power failure, without notifying any peer. [`World::start`] brings
    /// it back.
    pub fn vanish(&mut self, host: HostId) {
        self.note(|| format!("{host} loses power"));
        let one = &mut self.hosts[host.idx()];
        one.is_up = false;
        one.disk.host_died(&mut one.prng);
        let conns = core::mem::take(&mut one.conns);
        self.process_ended(host);
        for (_, (line, side)) in conns {
            self.close_unanswered(line, side);
        }
    }

    /// Replaces a host with one that has an empty disk and a new process factory, and starts its
    /// process.
    pub fn replace_host(&mut self, host: HostId, factory: Factory) {
        self.vanish(host);
        let one = &mut self.hosts[host.idx()];
        (one.disk, one.factory) = (Disk::default(), factory);
        self.start(host);
    }

    /// Closes one end without notifying the peer. Removes the connection entirely if it was never
    /// accepted.
    fn close_unanswered(&mut self, line: crate::network::Line, side: Side) {
        let Some(connection) = self.network.get(line) else { return };
        let other = side.other();
        let is_unanswered =
            other == Side::Acceptor && connection.end(other).phase == Phase::Dialling;
        if is_unanswered {
            self.network.close(line, other);
        }
        self.network.close(line, side);
    }

    fn process_ended(&mut self, host: HostId) {
        self.history.tenures.end(host, self.now);
        let one = &mut self.hosts[host.idx()];
        one.machine = None;
        one.life += 1;
        one.pause = None;
        one.backlog.clear();
        one.wake_at = None;
        one.ports.clear();
    }

    /// Handles a process exit: kills the process and schedules its restart.
    pub(super) fn exit(&mut self, host: HostId) {
        self.kill(host);
        let one = &mut self.hosts[host.idx()];
        let life = one.life;
        let wait = one.prng.below(SUPERVISOR_NANOS_MAX);
        self.queue.push(Moment(self.now.0 + wait), Event::Start { host, life });
    }

    /// Pauses a process, as `SIGSTOP` does. Its kernel keeps accepting connections and receiving
    /// data. Does nothing if no process is running.
    pub fn pause(&mut self, host: HostId, kind: PauseKind) {
        let one = &mut self.hosts[host.idx()];
        if one.machine.is_none() || one.pause.is_some() {
            return;
        }
        one.pause = Some(Pause {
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
    pub fn resume(&mut self, host: HostId) {
        let one = &mut self.hosts[host.idx()];
        let Some(pause) = one.pause.take() else { return };
        // Sockets become readable in any order. Order is preserved only within a connection.
        let rank = one.prng.next_u64();
        let ranked = |delivery: &Delivery| {
            mixed(rank ^ delivery.conn().map_or(0, |conn| u64::from(conn.0) + 1))
        };
        one.backlog.make_contiguous().sort_by_key(ranked);
        if pause.has_missed_tick {
            if one.prng.chance(1, 2) {
                one.backlog.push_front(Delivery::Tick);
            } else {
                one.backlog.push_back(Delivery::Tick);
            }
        }
        let life = one.life;
        self.note(|| format!("{host} is resumed"));
        for output in pause.held {
            if self.host(host).life == life {
                self.carry_out(host, output);
            }
        }
        while let Some(delivery) = self.hosts[host.idx()].backlog.pop_front() {
            self.deliver(host, delivery);
        }
    }

    /// Sets the rate of a host's clock from now on. A rate of 1,000,000 means no drift.
    pub fn set_clock_rate(&mut self, host: HostId, rate_ppm: u32) {
        self.note(|| format!("{host} clock rate set to {rate_ppm} ppm"));
        self.hosts[host.idx()].clock.set_rate(self.now, rate_ppm);
    }

    /// Steps a host's wall clock by `micros`.
    pub fn jump_wall(&mut self, host: HostId, micros: i64) {
        self.note(|| format!("{host} wall clock jumps by {micros} us"));
        self.hosts[host.idx()].clock.jump_wall(micros);
    }

    /// Sets the maximum delay of a host's ticks. `None` restores the profile's value.
    pub fn set_tick_lateness(&mut self, host: HostId, late_max: Option<Duration>) {
        self.note(|| format!("{host} maximum tick delay set to {late_max:?}"));
        let normal = self.profile.tick_late_max;
        self.hosts[host.idx()].tick_late_max = late_max.unwrap_or(normal);
    }
}
