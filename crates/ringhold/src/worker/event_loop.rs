//! A worker: one thread with its own listeners and its own event loop, without async.
//!
//! Each batch makes three passes over the ready connections:
//!
//! 1. Read and decode every complete command.
//! 2. Execute all commands (`ringhold_node::dispatch`).
//! 3. Send each connection's replies in one write.
//!
//! Where possible, the reads or writes of many connections share one system call (`super::uring`).
//! All connections share the same buffers. A connection owns memory only while a command is
//! incomplete or a reply cannot be sent, plus up to 512 B of the previous request head on HTTP, for
//! comparison with the next.
//!
//! Readiness is edge-triggered (`mio`). A connection that may have more data goes to the back of
//! `ready` and is read again in the next batch.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use ringhold_node::client_registry::Pause;
use ringhold_node::dispatch::RequestBatch;
use ringhold_node::dispatch::forwarded::PeerSessions;
use ringhold_node::forward_frame::GUEST_FIRST;
use ringhold_node::session::{Disposition, Session};
use ringhold_node::shard::access::ShardLocks;
use ringhold_types::time::{Instant, Now};

use super::accept::AnyListener;
use super::connection::{Flushed, Queueing, is_later};
use super::connections::Connections;
use super::forwarded::Everybody;
use super::listen::Listener;
use super::mailbox::{Mail, Mailbox};
use super::peer_readers::{INLET_FIRST, Inlets};
use super::uring::UringBatch;
use crate::clock::Clock;
use crate::http::Control;
use crate::settings::IoUring;
use crate::shared::Shared;
use crate::{memory, process};

/// The mailbox's token. Those of the listeners and connections follow.
pub(crate) const MAILBOX: Token = Token(0);
/// Maximum number of events taken per poll.
const EVENTS_PER_TURN: usize = 1024;
/// Interval between shard ticks and between checks for idle connections.
const TICK: Duration = Duration::from_millis(100);
/// Maximum time for which output to other members is coalesced, because a message costs as much as
/// several writes. The output is sent when the worker goes idle, or after the first batch that ends
/// past this time.
const KEPT_MAX: Duration = Duration::from_micros(100);
/// Maximum number of entries that shard ticks handle before clients are served again, about 0.25 ms
/// of work.
const TICK_ITEMS: u64 = 512;
/// The same limit while no shard has urgent work, about one segment of compaction.
const TICK_ITEMS_UNHURRIED: u64 = 128;
/// Pause per entry after a non-urgent step, which spreads compaction evenly over 5% of the worker's
/// time.
const REST_PER_ITEM: Duration = Duration::from_micros(12);
/// Pause per cleared entry, which is cheaper because only its header is read.
const REST_PER_CLEARED: Duration = Duration::from_micros(1);
/// Maximum number of shards ticked before clients are served again.
const SHARDS_PER_TURN: usize = 8;
/// Interval in ticks between measurements of the process's memory and CPU time.
const TICKS_PER_MEASURE: u64 = 10;
/// Length in ticks of the period for peak client buffer sizes. A peak is remembered for five to ten
/// seconds.
const TICKS_PER_PERIOD: u64 = 50;

/// The protocol that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerProtocol {
    Http,
    /// RESP that presents the cluster as a single server.
    Resp,
    /// RESP with the Redis Cluster protocol.
    RespCluster,
}

/// The most urgent maintenance work that shard ticks have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Upkeep {
    Done,
    /// There may be segments to compact.
    Unhurried,
    /// There are cleared entries, such as those of migrated slots, whose memory is not needed yet.
    Cleared,
    /// There are entries that may have expired or whose memory is needed.
    Urgent,
}

/// The state of one worker thread.
pub(crate) struct Worker {
    pub(super) idx: usize,
    pub(super) poll: Poll,
    pub(super) shared: Arc<Shared>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) control: Control,
    /// Empty once the node is shutting down.
    pub(super) listeners: Vec<(AnyListener, ListenerProtocol)>,
    /// The token of connection 0. The listeners' tokens precede it.
    token_first: usize,
    pub(super) connections: Connections,
    /// The sessions that execute requests forwarded by other members.
    pub(super) guests: PeerSessions,
    /// The peer connections that this worker reads.
    pub(super) inlets: Inlets,
    pub(super) ready: VecDeque<usize>,
    pub(super) turn: RequestBatch,
    together: UringBatch,
    clock: Clock,
    next_tick: Instant,
    /// The time since which output for other members and threads has been held back for coalescing.
    kept_since: Option<Instant>,
    /// Connections for which only some awaited replies are ready. They are served when the
    /// coalesced output is sent, unless the rest arrive first.
    pub(super) partly: Vec<usize>,
    /// The time of the next periodic check of the clients.
    next_care: Instant,
    /// The next shard to tick in the current pass.
    tick_shard: usize,
    /// The work left by the shards ticked so far in this pass.
    upkeep: Upkeep,
    /// The work left by the previous pass.
    upkeep_before: Upkeep,
    pub(super) idle_cursor: usize,
    pub(super) is_draining: bool,
    /// Listeners that hit the accept limit and may have more pending connections.
    pub(super) accepts_left: Vec<usize>,
    /// Listeners whose accept failed, to be retried on the next tick.
    pub(super) accepts_due: Vec<usize>,
    /// Connections that are waiting for the end of a `CLIENT PAUSE`, for a blocked command, or for
    /// space in the buffer budget.
    paused: BTreeSet<usize>,
    /// The earliest deadline of those blocked commands, if any has one.
    wait_end: Option<Instant>,
    /// Lingering connections with their deadlines, earliest first. Some may already be closed.
    pub(super) lingering: VecDeque<(Instant, usize)>,
    /// The registry's kill count when this worker last checked for killed connections.
    pub(super) kills_seen: u64,
    ticks: u64,
}

impl Worker {
    /// Creates a worker and registers its listeners.
    pub(crate) fn new(
        idx: usize,
        poll: Poll,
        listeners: Vec<(Listener, ListenerProtocol)>,
        (mailbox, control): (Arc<Mailbox>, Control),
        shared: Arc<Shared>,
    ) -> io::Result<Self> {
        let mut clock = Clock::start();
        let now = clock.now();
        let mut registered = Vec::new();
        for (number, (listener, speaks)) in listeners.into_iter().enumerate() {
            let token = Token(number + 1);
            let listener = match listener {
                Listener::Tcp(socket) => {
                    let mut socket = mio::net::TcpListener::from_std(socket);
                    poll.registry().register(&mut socket, token, Interest::READABLE)?;
                    AnyListener::Tcp(socket)
                }
                Listener::Unix(socket) => {
                    let mut socket = mio::net::UnixListener::from_std(socket);
                    poll.registry().register(&mut socket, token, Interest::READABLE)?;
                    AnyListener::Unix(socket)
                }
            };
            registered.push((listener, speaks));
        }
        Ok(Self {
            idx,
            poll,
            turn: RequestBatch::new(&shared.node, idx),
            together: UringBatch::default(),
            accepts_left: Vec::new(),
            accepts_due: Vec::new(),
            paused: BTreeSet::new(),
            wait_end: None,
            lingering: VecDeque::new(),
            kills_seen: 0,
            ticks: 0,
            shared,
            mailbox,
            control,
            token_first: registered.len() + 1,
            listeners: registered,
            connections: Connections::default(),
            guests: PeerSessions::default(),
            inlets: Inlets::default(),
            ready: VecDeque::new(),
            clock,
            next_tick: now.instant.after(TICK),
            kept_since: None,
            partly: Vec::new(),
            next_care: now.instant.after(TICK),
            tick_shard: idx,
            upkeep: Upkeep::Done,
            upkeep_before: Upkeep::Done,
            idle_cursor: 0,
            is_draining: false,
        })
    }

    /// Runs the event loop until the node is shutting down and all of this worker's clients are
    /// gone.
    pub(crate) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        if self.shared.io_uring == IoUring::Used {
            self.together = UringBatch::open();
        }
        loop {
            let is_idle =
                self.ready.is_empty() && self.accepts_left.is_empty() && !self.inlets.has_more();
            let may_wait = is_idle && self.kept_since.is_none();
            let wait = if may_wait { self.time_to_tick() } else { Duration::ZERO };
            if let Err(error) = self.poll.poll(&mut events, Some(wait)) {
                assert!(is_later(&error), "polling the event queue failed: {error}");
            }
            let now = self.clock.now();
            self.shared.pulses.begin(self.idx, now.instant);
            if self.kept_since.is_some_and(|since| {
                is_idle && events.is_empty() || now.instant.since(since) >= KEPT_MAX
            }) {
                self.kept_since = None;
                std::mem::take(&mut self.partly).into_iter().for_each(|idx| self.enqueue(idx));
                self.shared.shards.post.deliver();
            }
            self.take_events(&events, now);
            self.read_inlets(now);
            self.serve_ready(now);
            if self.wait_end.is_some_and(|end| end <= now.instant) {
                self.end_waits(now);
            }
            for listener in std::mem::take(&mut self.accepts_left) {
                self.accept(listener, now);
            }
            if now.instant >= self.next_tick {
                self.tick(now);
            }
            let shards = &self.shared.shards;
            if shards.is_routed() && (!self.partly.is_empty() || shards.post.is_due()) {
                self.kept_since.get_or_insert(now.instant);
            }
            self.shared.pulses.end(self.idx);
            if self.is_draining && self.connections.count() == 0 {
                return self.mailbox.close();
            }
        }
    }

    fn time_to_tick(&mut self) -> Duration {
        let next = self.wait_end.map_or(self.next_tick, |end| end.min(self.next_tick));
        next.since(self.clock.now().instant)
    }

    fn take_events(&mut self, events: &Events, now: Now) {
        for event in events {
            let Token(token) = event.token();
            if event.token() == MAILBOX {
                self.read_mail(now);
            } else if token >= INLET_FIRST {
                self.inlets.on_event(event);
            } else if token < self.token_first {
                self.accept(token - 1, now);
            } else {
                let idx = token - self.token_first;
                if let Some(connection) = self.connections.get(idx) {
                    connection.may_end |= event.is_read_closed();
                    connection.is_readable |= event.is_readable() || event.is_read_closed();
                    self.enqueue(idx);
                }
            }
        }
    }

    /// Queues a connection for the next batch. It is queued at most once, because its undecoded
    /// input is known only at the end of a batch.
    pub(super) fn enqueue(&mut self, idx: usize) {
        if idx >= GUEST_FIRST {
            // A peer session replies only once nothing is pending, so queueing it twice is
            // harmless.
            return self.ready.push_back(idx);
        }
        if let Some(connection) = self.connections.get(idx)
            && connection.queueing == Queueing::Out
        {
            connection.queueing = Queueing::Queued;
            self.ready.push_back(idx);
        }
    }

    pub(super) fn token_of(&self, idx: usize) -> Token {
        Token(idx + self.token_first)
    }

    pub(super) fn read_mail(&mut self, now: Now) {
        for mail in self.mailbox.take() {
            match mail {
                Mail::CloseListeners => self.close_listeners(now),
                Mail::Drain => self.drain(now),
                Mail::Released(released) => self.release(released),
                Mail::Retry => self.look_at_waiting(),
                Mail::Inlet(inlet) => self.take_inlet(*inlet),
                Mail::RequestInlet(inlet) => self.take_request_inlet(inlet),
                Mail::Request { from, frame } => self.take_request(from, &frame, now),
                Mail::Unsent { ticket } => self.was_not_sent(ticket),
                Mail::Lost { to } => self.lose(to),
                #[cfg(test)]
                Mail::Hang(held) => held.iter().for_each(drop),
            }
        }
    }

    /// Reads, executes and replies for all connections that are ready now, in batches that fit the
    /// read buffer.
    fn serve_ready(&mut self, mut now: Now) {
        let mut left = self.ready.len();
        while left > 0 {
            while left > 0 && self.turn.has_room() {
                self.together.turn_to_next(&self.ready, left, &mut self.connections);
                left -= 1;
                let Some(idx) = self.ready.pop_front() else { break };
                self.read(idx, now);
            }
            // Read the clock again: no command may see a time from before it was received.
            now = self.clock.now();
            // Check before any reply relies on leases that a clock jump has invalidated.
            self.shared.shards.check_clock(&mut self.clock);
            let mut everybody =
                Everybody { connections: &mut self.connections, guests: &mut self.guests };
            self.turn.execute(&mut everybody, &self.shared.shards, &self.shared.node, now);
            self.answer(now);
            // Reset now, so that an idle worker holds no references to values of the last batch.
            self.turn.begin();
            if left > 0 && self.shared.shards.is_routed() {
                // Other members and workers are waiting for this batch's output.
                self.shared.shards.post.deliver();
            }
        }
    }

    /// First pass for one connection: reads and decodes its input.
    fn read(&mut self, idx: usize, now: Now) {
        if idx >= GUEST_FIRST {
            return self.read_guest(idx);
        }
        let Some(connection) = self.connections.get(idx) else { return };
        // The queue may also hold this index for an earlier, closed connection. Reading a
        // connection twice in one batch would split its request.
        if !connection.leave_queue() {
            return;
        }
        if connection.is_abandoned() {
            return self.go_on(idx, now);
        }
        if connection.is_blocked() {
            let flushed = connection.flush(now.instant);
            connection.charge(&self.shared.node.held, &self.shared.node.clients);
            if flushed == Flushed::Broken {
                return self.close(idx);
            }
            if flushed == Flushed::Blocked {
                return self.go_on(idx, now);
            }
        }
        let awaits_replies = connection.session.awaits_replies();
        if connection.session.fate() != Disposition::Open && !awaits_replies {
            return self.settle(idx, now);
        }
        let is_paused = connection.session.is_paused();
        // Replies that have arrived are sent even while a later command is blocked.
        if is_paused && !awaits_replies && connection.session.is_waiting(&self.shared.node, now) {
            if connection.may_end {
                // The blocked client has disconnected.
                return self.close(idx);
            }
            return self.keep_waiting(idx);
        }
        if is_paused && !awaits_replies && !connection.session.has_wait() && self.is_pause(now) {
            self.paused.insert(idx);
            return;
        }
        let Some(connection) = self.connections.get(idx) else { return };
        // Do not read while requests are pending, or a client that sends faster than it is served
        // could make the worker buffer without limit.
        let may_read = connection.is_readable
            && !is_paused
            && !connection.session.has_work()
            && connection.session.fate() == Disposition::Open;
        let room = if may_read { connection.session.room(&self.shared.node) } else { 0 };
        if may_read && room == 0 {
            return self.await_room(idx, now);
        }
        let buffer = self.turn.space(&mut connection.session);
        let room = buffer.len().min(room);
        let buffer = &mut buffer[..room];
        let stream = &mut connection.stream;
        let len = match if may_read { self.together.read(stream, buffer) } else { Ok(0) } {
            Ok(0) => {
                connection.is_read_closed |= may_read;
                connection.is_readable &= !may_read;
                0
            }
            Ok(len) => {
                connection.is_readable = len == room || connection.may_end;
                connection.active = now.instant;
                len
            }
            Err(error) if is_later(&error) => {
                connection.is_readable = error.kind() == io::ErrorKind::Interrupted;
                0
            }
            Err(_) => return self.close(idx),
        };
        self.turn.received(&self.shared.node, idx, &mut connection.session, len);
    }

    /// Leaves a connection unread until the buffer budget has space, or times it out if waiting is
    /// futile.
    fn await_room(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        if connection.session.waits_in_vain(&self.shared.node, now) {
            return self.give_up(idx, now);
        }
        // The server is causing the delay, so the client is not idle.
        connection.active = now.instant;
        self.paused.insert(idx);
    }

    /// Third pass: sends each connection's replies and updates its state.
    fn answer(&mut self, now: Now) {
        for number in 0..self.turn.answers() {
            let sent = self.together.sent(&self.turn, number, &mut self.connections);
            let answer = self.turn.answer(number);
            let idx = answer.connection;
            if idx >= GUEST_FIRST {
                self.answer_guest(number);
                continue;
            }
            let Some(connection) = self.connections.get(idx) else { continue };
            if answer.from < answer.to || !answer.inserts.is_empty() {
                let (output, bytes) = (self.turn.output(), answer.from..answer.to);
                let flushed = match sent {
                    Some(sent) => connection.keep_rest(&output.bytes[bytes], sent),
                    None => connection.send(output, bytes, answer.inserts, now.instant),
                };
                if flushed == Flushed::Broken {
                    self.close(idx);
                    continue;
                }
            }
            connection.charge(&self.shared.node.held, &self.shared.node.clients);
            self.settle(idx, now);
        }
    }

    /// Decides whether to requeue, pause, hand over or close a connection after its replies have
    /// been written.
    fn settle(&mut self, idx: usize, now: Now) {
        let token = self.token_of(idx);
        let is_draining = self.is_draining;
        let Some(connection) = self.connections.get(idx) else { return };
        if connection.update_interest(self.poll.registry(), token).is_err() {
            return self.close(idx);
        }
        if connection.is_blocked() {
            return self.go_on(idx, now);
        }
        if connection.session.care_at().is_some() {
            self.keep_waiting(idx);
        }
        let Some(connection) = self.connections.get(idx) else { return };
        match connection.session.fate() {
            Disposition::Open if connection.session.is_paused() => self.keep_waiting(idx),
            Disposition::Close | Disposition::HandOver if connection.session.awaits_replies() => {}
            Disposition::Close => self.linger(idx, now),
            Disposition::HandOver => self.hand_over(idx),
            Disposition::Open if connection.session.has_work() || connection.is_readable => {
                self.enqueue(idx);
            }
            Disposition::Open if connection.session.awaits_replies() => {}
            Disposition::Open if connection.is_read_closed => self.close(idx),
            Disposition::Open if is_draining && connection.session.is_between_requests() => {
                self.close_at_end(idx);
            }
            Disposition::Open => {}
        }
    }

    /// Parks a connection whose requests are waiting, and records its deadline.
    pub(super) fn keep_waiting(&mut self, idx: usize) {
        let Some(session) = self.session(idx) else { return };
        let end = session.care_at();
        self.wait_end = [self.wait_end, end].into_iter().flatten().min();
        self.paused.insert(idx);
    }

    fn session(&mut self, idx: usize) -> Option<&mut Session> {
        if idx < GUEST_FIRST {
            return self.connections.get(idx).map(|connection| &mut connection.session);
        }
        self.guests.session(idx)
    }

    /// Requeues all parked connections after a change in the state of some slot.
    fn look_at_waiting(&mut self) {
        for idx in std::mem::take(&mut self.paused) {
            self.enqueue(idx);
        }
    }

    /// Requeues the connections whose blocked command has timed out or been unblocked.
    fn end_waits(&mut self, now: Now) {
        self.wait_end = None;
        if self.paused.is_empty() {
            return;
        }
        let shared = Arc::clone(&self.shared);
        for idx in std::mem::take(&mut self.paused) {
            let Some(session) = self.session(idx) else { continue };
            let is_over = session.has_wait() && !session.is_waiting(&shared.node, now);
            if is_over || session.care_at().is_some_and(|at| at <= now.instant) {
                self.enqueue(idx);
            } else if session.is_paused() || session.awaits_replies() || session.awaits_room() {
                self.keep_waiting(idx);
            }
        }
    }

    fn drain(&mut self, now: Now) {
        self.close_listeners(now);
        self.is_draining = true;
        self.inlets.end_slots();
        // Clients blocked by `CLIENT PAUSE` must get their replies before the node stops.
        self.shared.node.clients.unpause();
        // Serve each connection once more, so that requests already in the kernel's buffer are
        // answered before it is closed.
        for idx in 0..self.connections.end() {
            if let Some(connection) = self.connections.get(idx) {
                connection.is_readable = true;
            }
            self.enqueue(idx);
        }
    }

    /// Runs expiry and compaction on this worker's shards, every 100 ms or sooner while work
    /// remains. Also checks the clients every 100 ms, regardless of that work.
    fn tick(&mut self, now: Now) {
        if now.instant >= self.next_care {
            self.next_care = now.instant.after(TICK);
            self.look_after_clients(now);
            self.turn.tell_load(&self.shared.node, now);
            // Otherwise a clock jump would go unnoticed until the next request.
            self.shared.shards.check_clock(&mut self.clock);
        }
        let due = self.upkeep.max(self.upkeep_before);
        let items_max = if due > Upkeep::Unhurried { TICK_ITEMS } else { TICK_ITEMS_UNHURRIED };
        let (handled, unneeded) = self.tick_shards(now, items_max);
        let times = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let is_over = self.tick_shard >= self.shared.shards.count();
        // Clients are served between the steps of a pass, and between passes while work remains.
        let rest = match self.upkeep {
            Upkeep::Done if is_over => TICK,
            Upkeep::Unhurried | Upkeep::Cleared if due < Upkeep::Urgent => {
                REST_PER_ITEM * times(handled - unneeded) + REST_PER_CLEARED * times(unneeded)
            }
            Upkeep::Done | Upkeep::Unhurried | Upkeep::Cleared | Upkeep::Urgent => {
                REST_PER_CLEARED * times(unneeded)
            }
        };
        self.next_tick = now.instant.after(rest.min(TICK));
        if is_over {
            self.tick_shard = self.idx;
            self.upkeep_before = std::mem::replace(&mut self.upkeep, Upkeep::Done);
        }
    }

    /// Continues ticking this worker's shards for about `items_max` entries. Returns the number
    /// handled, and how many of those were cleared entries that could have waited.
    fn tick_shards(&mut self, now: Now, items_max: u64) -> (u64, u64) {
        let (mut handled, mut unneeded) = (0, 0);
        for _ in 0..SHARDS_PER_TURN {
            if self.tick_shard >= self.shared.shards.count() {
                break;
            }
            let mut cell = self.shared.shards.write(self.tick_shard);
            let done = cell.tick(now, items_max - handled);
            if !cell.is_alone() {
                self.shared.shards.settle(&mut cell, now);
            }
            let namespaces = &self.shared.node.namespaces;
            if namespaces.has_gone() {
                // A request that was in flight when its namespace was dropped may have written to
                // it since.
                cell.drop_unknown(|id| !namespaces.is_gone(id));
            }
            drop(cell);
            if done.more {
                let due = if done.is_urgent { Upkeep::Urgent } else { Upkeep::Cleared };
                self.upkeep = self.upkeep.max(due);
            }
            self.tick_shard += self.shared.workers;
            handled += done.handled;
            unneeded += done.unneeded;
            if handled >= items_max {
                self.upkeep = self.upkeep.max(Upkeep::Unhurried);
                break;
            }
        }
        (handled, unneeded)
    }

    fn is_pause(&self, now: Now) -> bool {
        self.shared.node.clients.pause_at(now) != Pause::Off
    }

    /// Resumes clients whose pause has ended, closes killed and stalled connections, and retries
    /// failed accepts. Worker 0 also samples the process statistics.
    fn look_after_clients(&mut self, now: Now) {
        // An unblock by another client is visible only in the client's record, so it must be
        // polled.
        self.end_waits(now);
        if !self.paused.is_empty() && !self.is_pause(now) {
            for idx in std::mem::take(&mut self.paused) {
                self.enqueue(idx);
            }
        }
        self.close_killed();
        self.close_idle(now);
        for listener in std::mem::take(&mut self.accepts_due) {
            self.accept(listener, now);
        }
        if self.idx == 0 {
            self.shared.node.stats.sample(now.instant);
            memory::expect(self.shared.node.budget.limit());
            if self.ticks.is_multiple_of(TICKS_PER_MEASURE) {
                process::measure(&self.shared.node.process);
                memory::cool();
            }
            if self.ticks.is_multiple_of(TICKS_PER_PERIOD) {
                self.shared.node.clients.begin_period();
            }
            self.ticks += 1;
        }
    }
}
