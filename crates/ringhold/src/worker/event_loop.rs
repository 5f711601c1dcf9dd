//! A worker: one thread, its own listeners, its own event loop, no async.
//!
//! A turn of the loop is three passes over everything that is ready: *read all* (every complete command of every
//! ready connection is decoded), *look all up* (`ringhold_node::dispatch`), *answer all* (what one connection gets is sent at
//! once). What many connections sent, and what many get, is one call of the system where it can be (`super::uring`).
//! The same buffers serve all connections; a connection has memory of its own only while a command is incomplete or an
//! answer cannot be sent, and one of HTTP up to 512 B of the last request's head, to compare with.
//!
//! Readiness is edge-triggered (`mio`): a connection that may still have bytes for us stays in `ready` and is
//! looked at again in the next turn, after everybody else.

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

/// The token of the mailbox; connections and listeners follow.
pub(crate) const MAILBOX: Token = Token(0);
/// The most events taken from the kernel at once.
const EVENTS_PER_TURN: usize = 1024;
/// How often shards are ticked and idle connections looked for.
const TICK: Duration = Duration::from_millis(100);
/// What other members wait for leaves once there is nothing more to do, or with the first turn that ends after this time: each message costs as
/// much as several writes.
const KEPT_MAX: Duration = Duration::from_micros(100);
/// The most entries that ticks handle before clients are served again: a quarter of a millisecond.
const TICK_ITEMS: u64 = 512;
/// The same while no shard has said that its work cannot wait: about one segment, of those that are compacted.
const TICK_ITEMS_UNHURRIED: u64 = 128;
/// After such a step the worker rests so long for each entry, so that compacting takes a twentieth of its time, evenly.
const REST_PER_ITEM: Duration = Duration::from_micros(12);
/// The same for an entry that was cleared, of which only the header is read.
const REST_PER_CLEARED: Duration = Duration::from_micros(1);
/// The most shards that are ticked before clients are served again.
const SHARDS_PER_TURN: usize = 8;
/// How often the process's memory and processor time are measured, in ticks.
const TICKS_PER_MEASURE: u64 = 10;
/// How long a client counts that had long buffers, in ticks: five seconds, and at most as many more.
const TICKS_PER_PERIOD: u64 = 50;

/// What a listener's clients speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerProtocol {
    /// HTTP.
    Http,
    /// RESP, the standalone view.
    Resp,
    /// RESP, the cluster view.
    RespCluster,
}

/// What the ticks of shards have left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Upkeep {
    Done,
    /// Perhaps segments to be compacted.
    Unhurried,
    /// Entries that were cleared, as those of slots that have moved away, and whose memory nobody needs yet.
    Cleared,
    /// Entries that may have expired, or whose memory is needed.
    Urgent,
}

/// One worker with all that it owns.
pub(crate) struct Worker {
    pub(super) idx: usize,
    pub(super) poll: Poll,
    pub(super) shared: Arc<Shared>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) control: Control,
    /// None any more once the node stops.
    pub(super) listeners: Vec<(AnyListener, ListenerProtocol)>,
    /// The token of connection 0; those of the listeners are before it.
    token_first: usize,
    pub(super) connections: Connections,
    /// The requests of other members.
    pub(super) guests: PeerSessions,
    /// Where other members speak.
    pub(super) inlets: Inlets,
    pub(super) ready: VecDeque<usize>,
    pub(super) turn: RequestBatch,
    together: UringBatch,
    clock: Clock,
    next_tick: Instant,
    /// Since when there may be something for other members, and for other threads, that leaves with what comes next.
    kept_since: Option<Instant>,
    /// Connections that get some of the replies that they wait for with it, if they do not get all before.
    pub(super) partly: Vec<usize>,
    /// When clients are looked after again.
    next_care: Instant,
    /// The shard whose tick is next; those before it had theirs.
    tick_shard: usize,
    /// What those have left to do.
    upkeep: Upkeep,
    /// What was left after the pass before.
    upkeep_before: Upkeep,
    pub(super) idle_cursor: usize,
    pub(super) is_draining: bool,
    /// Listeners that may have more connections waiting than were accepted at once.
    pub(super) accepts_left: Vec<usize>,
    /// Listeners that could not accept, to be looked at with the next tick.
    pub(super) accepts_due: Vec<usize>,
    /// Connections whose requests wait for the end of a `CLIENT PAUSE`, or of a command that waits, or which are not read
    /// until all connections hold less.
    paused: BTreeSet<usize>,
    /// When the first of those commands is to be ended; `None`: none has a time.
    wait_end: Option<Instant>,
    /// Connections that linger and until when, the first to end first; some may be gone.
    pub(super) lingering: VecDeque<(Instant, usize)>,
    /// The last number of kills that this worker has looked for.
    pub(super) kills_seen: u64,
    ticks: u64,
}

impl Worker {
    /// A worker with its listeners registered.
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

    /// Serves until the node stops and its clients are gone.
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
                assert!(is_later(&error), "the event queue works: {error}");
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

    /// Has a connection looked at in the next turn; once, however many reasons there are: what it left undecoded in
    /// a turn is known only at the end of that turn.
    pub(super) fn enqueue(&mut self, idx: usize) {
        if idx >= GUEST_FIRST {
            // What it answered is known only when nothing waits: to look at it twice does no harm.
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

    /// Reads, executes and answers for everybody who is ready now, as many at a time as the read buffer holds.
    fn serve_ready(&mut self, mut now: Now) {
        let mut left = self.ready.len();
        while left > 0 {
            while left > 0 && self.turn.has_room() {
                self.together.turn_to_next(&self.ready, left, &mut self.connections);
                left -= 1;
                let Some(idx) = self.ready.pop_front() else { break };
                self.read(idx, now);
            }
            // Read anew: no command may see a time before it was received.
            now = self.clock.now();
            // Before anybody is answered by leases that may be over.
            self.shared.shards.check_clock(&mut self.clock);
            let mut everybody =
                Everybody { connections: &mut self.connections, guests: &mut self.guests };
            self.turn.execute(&mut everybody, &self.shared.shards, &self.shared.node, now);
            self.answer(now);
            // At once, so that a worker with nothing to do holds no value of the last turn.
            self.turn.begin();
            if left > 0 && self.shared.shards.is_routed() {
                // Others wait for what was done.
                self.shared.shards.post.deliver();
            }
        }
    }

    /// Pass one for one connection: takes what the kernel has for it.
    fn read(&mut self, idx: usize, now: Now) {
        if idx >= GUEST_FIRST {
            return self.read_guest(idx);
        }
        let Some(connection) = self.connections.get(idx) else { return };
        // The number may stand in the queue a second time, from a connection before that is gone: two reads of one
        // connection in a turn would tear its request.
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
        // Replies that have come leave whatever else waits.
        if is_paused && !awaits_replies && connection.session.is_waiting(&self.shared.node, now) {
            if connection.may_end {
                // Nobody is left who waits.
                return self.close(idx);
            }
            return self.keep_waiting(idx);
        }
        if is_paused && !awaits_replies && !connection.session.has_wait() && self.is_pause(now) {
            self.paused.insert(idx);
            return;
        }
        let Some(connection) = self.connections.get(idx) else { return };
        // While requests wait nothing is read: who sends faster than it is served would have us hold it all.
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

    /// Leaves a connection unread until all together hold less, or until that is in vain.
    fn await_room(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        if connection.session.waits_in_vain(&self.shared.node, now) {
            return self.give_up(idx, now);
        }
        // It is not the client who is silent.
        connection.active = now.instant;
        self.paused.insert(idx);
    }

    /// Pass three: sends each connection what it gets, and does what follows from it.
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

    /// Decides what becomes of a connection after its answers were handed to the kernel.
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

    /// Keeps a connection whose requests wait.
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

    /// Something about the slots has changed: whoever waits is looked at.
    fn look_at_waiting(&mut self) {
        for idx in std::mem::take(&mut self.paused) {
            self.enqueue(idx);
        }
    }

    /// Goes on with those whose command has waited long enough, or was told to end.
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
        // Who waits for the end of a pause is answered before the end of the node.
        self.shared.node.clients.unpause();
        // Each is looked at once more: what the kernel holds for it is still answered, then it is closed.
        for idx in 0..self.connections.end() {
            if let Some(connection) = self.connections.get(idx) {
                connection.is_readable = true;
            }
            self.enqueue(idx);
        }
    }

    /// Every 100 ms, and at once again while there is work: expiry in this worker's shards. Every 100 ms, however much
    /// work there is: its clients.
    fn tick(&mut self, now: Now) {
        if now.instant >= self.next_care {
            self.next_care = now.instant.after(TICK);
            self.look_after_clients(now);
            self.turn.tell_load(&self.shared.node, now);
            // Else it would be found out at the next request, whenever that comes.
            self.shared.shards.check_clock(&mut self.clock);
        }
        let due = self.upkeep.max(self.upkeep_before);
        let items_max = if due > Upkeep::Unhurried { TICK_ITEMS } else { TICK_ITEMS_UNHURRIED };
        let (handled, unneeded) = self.tick_shards(now, items_max);
        let times = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let is_over = self.tick_shard >= self.shared.shards.count();
        // Between two parts of a pass, and between two passes while there is work, clients are served.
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

    /// Goes on with the ticks of this worker's shards, for about `items_max` entries; how many they were, and how many of
    /// them had been cleared and could have waited.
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
                // A request that was under way when its namespace went may have written to it since.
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

    /// Goes on with those whose pause is over, closes those that were killed or stand still, lets in who had to wait; the
    /// first worker measures.
    fn look_after_clients(&mut self, now: Now) {
        // Whether the wait of one was ended by another client is to be seen at its record only.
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
