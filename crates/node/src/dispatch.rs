//! Processes the requests of many connections as one batch, in three phases.
//!
//! 1. The worker reads each ready connection into the batch's input buffer
//!    ([`RequestBatch::read_buffer`], [`RequestBatch::received`]), and every complete request is
//!    decoded.
//! 2. [`RequestBatch::execute`] runs the requests in order, in blocks. It prefetches the memory for
//!    all keys of a block together, so that the cache misses overlap. Each request passes the
//!    [`stages`], unless it is a plain read or write, for which there are [`fast`] loops.
//! 3. The worker sends the replies, which are stored consecutively in one output buffer
//!    ([`RequestBatch::output_of`]).
//!
//! Limits: a batch reads at most [`READ_LEN`] bytes from a connection. It produces at most
//! `CONNECTION_OUTPUT_LEN_MAX` bytes plus one more reply for that connection, whose remaining
//! requests wait until that output has been sent. Expensive requests also make the remaining ones
//! wait for a later batch.

mod admit;
mod blocking;
mod completion;
mod env;
pub mod events;
mod execute;
mod fast;
mod finish;
mod forward;
pub mod forwarded;
mod key_list;
mod key_samples;
mod meters;
mod monitor;
mod nearest;
mod order;
mod pass;
mod peer_backpressure;
mod peer_batch;
mod pipeline;
mod propose;
mod route;
mod settlement;
mod stages;
mod stop;
pub mod waiters;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ringhold_request::output::{Insert, Output, OutputPosition};
use ringhold_shard::locks::Shards;
use ringhold_types::time::{Instant, Now};

use self::env::Env;
use self::meters::Meters;
use self::pass::Pass;
use self::peer_batch::PeerBatch;
use self::settlement::Settlement;
use self::stages::Parts;
use crate::connection::Disposition;
use crate::forward::replies::{ReplyBuffer, Tickets};
use crate::forward::reply_queue::reservation::Resume;
use crate::input::{ConnectionInput, Input};
use crate::session::Session;
use crate::session::wait::{Wait, Waiting};
use crate::state::{BatchContext, NodeState};
use crate::stats::Counter;
use crate::timeouts::{DEFERRAL_TIMEOUT, WAIT_TIMEOUT};

pub use crate::input::READ_LEN;

/// Access to the sessions of a worker's connections.
pub trait Sessions {
    /// Returns the session of connection `idx`, or `None` if it no longer exists.
    fn session(&mut self, idx: usize) -> Option<&mut Session>;
}

/// The requests and replies of one event loop iteration.
#[derive(Debug)]
pub struct RequestBatch {
    input: Input,
    buffer: ReplyBuffer,
    /// Each connection's part of the output.
    outputs: Vec<(usize, Range<OutputPosition>)>,
    parts: Parts,
    meters: Meters,
    settlement: Settlement,
    peers: PeerBatch,
}

/// The part of a batch's output that goes to one connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionOutput<'a> {
    /// Index of the connection.
    pub connection: usize,
    /// Start offset in the output buffer.
    pub from: usize,
    /// End offset in the output buffer, exclusive.
    pub to: usize,
    /// Large values to insert within that range.
    pub inserts: &'a [Insert],
}

impl RequestBatch {
    /// Creates an empty batch for worker `worker`. Allocates a 1 MiB input buffer.
    #[must_use]
    pub fn new(node: &NodeState, worker: usize) -> Self {
        // A replaced metadata log can give out an incarnation twice. The later process then still
        // starts beyond the numbers of the earlier one.
        let number_next = (1 << 32) + (node.started.unix_micros << 8);
        let mut buffer = ReplyBuffer::default();
        buffer.tickets = Tickets { worker, number_next };
        Self {
            input: Input::new(node.geometry.value_len_max),
            buffer,
            outputs: Vec::new(),
            parts: Parts::default(),
            meters: Meters::new(node, worker),
            settlement: Settlement::new(number_next, node.drains.register()),
            peers: PeerBatch::default(),
        }
    }

    /// Makes every long request increment `progress` when it ends, so that another thread can tell
    /// a batch of many such requests from one that hangs.
    #[must_use]
    pub fn with_progress(mut self, progress: Arc<AtomicU64>) -> Self {
        self.parts.effects.progress = progress;
        self
    }

    /// Resets the buffers for a new batch.
    pub fn begin(&mut self) {
        self.input.clear();
        self.buffer.output.clear();
        self.outputs.clear();
        self.parts.effects.work = 0;
    }

    /// Returns whether the batch has capacity to read another connection.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.input.has_capacity()
    }

    /// Returns the buffer for the next read of `session`.
    pub fn read_buffer<'s>(&'s mut self, session: &'s mut Session) -> &'s mut [u8] {
        session.unread.read_buffer(&mut self.input, &mut session.state)
    }

    /// Records that `len` bytes were read into [`RequestBatch::read_buffer`], and decodes all
    /// complete requests.
    pub fn received(
        &mut self,
        node: &NodeState,
        connection: usize,
        session: &mut Session,
        len: usize,
    ) {
        let Session { state, unread, wait, .. } = session;
        self.buffer.counts.add(Counter::BytesIn, len as u64);
        state.totals[0] += len as u64;
        // After a handover, any remaining input belongs to the control plane.
        let is_open = state.disposition == Disposition::Open;
        let Some(len) = is_open.then(|| unread.prepend(&mut self.input, len, state)).flatten()
        else {
            return self.input.add_empty(connection);
        };
        if self.input.decode(connection, len, state, node).requests.is_empty() {
            *wait = None;
        }
    }

    /// Adds a session whose next write must still wait for replication, without decoding that write
    /// again, which would copy its value twice. Returns false, and does nothing, for any other
    /// session.
    #[inline]
    pub fn add_if_lagging(
        &mut self,
        connection: usize,
        session: &mut Session,
        shards: &Shards,
        now: Now,
    ) -> bool {
        let Some(Waiting {
            reason: Wait::ReplicationLog,
            lagging_since: Some(since),
            lagging_slot: Some(slot),
            ..
        }) = session.wait
        else {
            return false;
        };
        let timeout = if session.state.is_peer() { WAIT_TIMEOUT } else { DEFERRAL_TIMEOUT };
        let is_waiting =
            now.instant.since(since) < timeout && finish::is_lagging(slot, shards, now);
        if is_waiting {
            finish::suspend(&mut session.wait, Wait::ReplicationLog, now);
            self.input.add_empty(connection);
        }
        is_waiting
    }

    /// Executes the decoded requests in order.
    pub fn execute(
        &mut self,
        sessions: &mut impl Sessions,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) {
        let routes = shards.routes();
        let env = Env::new(shards, node, routes.as_deref(), now);
        routes.iter().for_each(|view| node.broker.follow(view, now.instant));
        self.input.apply_layouts(node);
        if let Some(view) = env.view {
            self.parts.effects.undelivered.begin_batch(sessions);
            self.input.mark_remote(view, node);
        }
        let mut pass =
            Pass::new(&self.input, &mut self.buffer, &mut self.parts, &mut self.meters, env);
        for read @ &ConnectionInput { connection, .. } in self.input.reads() {
            let Some(session) = sessions.session(connection) else { continue };
            let from = pass.buffer.release();
            if session.awaits_replies() && env.view.is_some() {
                // The peer replies and commits that have arrived since the last batch come first.
                pass.release_replies(connection, session);
            }
            if session.state.record.is_killed() {
                session.state.disposition = Disposition::Close;
            }
            let rest = pass.serve(read, connection, session);
            pass.leave(read, rest, from, connection, session);
            if session.awaits_replies() || env.view.is_some() && session.is_between_steps() {
                self.settlement.watch(connection);
            }
            self.outputs.push((connection, from..pass.buffer.output.position()));
        }
        pass.end();
        drop(pass);
        self.settle(sessions, &env);
        node.budget.process().release();
    }

    /// Advances a command that [must complete](Session::must_complete), outside a batch. Executes
    /// no other request of the session and releases no reply.
    pub fn continue_command(
        &mut self,
        connection: usize,
        session: &mut Session,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) {
        let routes = shards.routes();
        let Some(view) = routes.as_deref() else { return };
        let formatter = session.formatter(node, view, now.instant);
        let batch = BatchContext { shards, node, now };
        let mut replies = self.buffer.of(connection, &mut session.reply_queue);
        replies.release();
        replies.advance(&mut session.state, Resume::Required, &formatter, view, batch);
        session.schedule_poll(now.instant);
        session.charge(node);
    }

    /// Reports pending samples to the node's load statistics. A worker calls this about every 100
    /// ms, even when idle, so that idle time is not attributed to any request.
    pub fn report_load(&mut self, node: &NodeState, now: Now) {
        self.meters.report(&mut self.buffer, node, now.instant);
    }

    /// Returns when [`events::Events::coordinate`] must be called next, even if no event arrives.
    #[inline]
    #[must_use]
    pub fn coordinate_at(&self) -> Option<Instant> {
        self.parts.coordinator.poll_at().into_iter().chain(self.parts.mover.poll_at()).min()
    }

    /// Returns the number of connections that have output, which may be empty.
    #[must_use]
    pub fn output_count(&self) -> usize {
        self.outputs.len()
    }

    /// Returns the output of the connection that was read at position `number`.
    ///
    /// # Panics
    ///
    /// If `number` is not less than [`RequestBatch::output_count`].
    #[must_use]
    pub fn output_of(&self, number: usize) -> ConnectionOutput<'_> {
        let (connection, Range { start, end }) = self.outputs[number];
        let inserts = &self.buffer.output.inserts[start.inserts..end.inserts];
        ConnectionOutput { connection, from: start.bytes, to: end.bytes, inserts }
    }

    /// Returns the output of the whole batch.
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.buffer.output
    }
}
