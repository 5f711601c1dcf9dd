//! The second phase of a batch: executes the requests of all connections in order, block by block.

use std::ops::Range;
use std::sync::atomic::Ordering;

use ringhold_request::args::Args;
use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_request::limits::COMMAND_LEN_MAX;
use ringhold_request::output::OutputPosition;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::Pause;
use ringhold_shard::locks::Shards;
use ringhold_shard::prefetch::Block;
use ringhold_store::entry::Lookup;
use ringhold_store::shard::Probe;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::{Decoder as HttpDecoder, Method};
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, Traits};

use super::backpressure::charge;
use super::recording::PlainWrite;
use super::route::{RouteContext, RouteOutcome, catch_up, is_admitted};
use super::{
    CONNECTION_OUTPUT_LEN_MAX, ConnectionInput, ORDINARY_WORK, OutputRange, RequestBatch,
    RequestKind, SHARED_LEFTOVER_MAX, Sessions, WORK_MAX,
};
use crate::authorize::http::namespace_of;
use crate::call_id::CallId;
use crate::commands::{self, BatchContext, Deferred, PlainSet, http};
use crate::connection::large_value::{
    STREAMED_LEN_MIN, StreamedValue, has_many_values, is_streamed_locally, value_awaited,
};
use crate::connection::{ConnectionState, Disposition};
use crate::forward::reply_queue::ReplyQueue;
use crate::input::footprint;
use crate::session::partial::missing_len;
use crate::session::{HotKeyLease, ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::Counter;
use crate::telemetry::UNMEASURED_LEN_MAX;

/// Consecutive requests of one connection that may take the fast path.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) requests: Range<usize>,
    /// The output length in bytes above which the run stops.
    pub(super) out_len_max: usize,
    /// Whether the node is part of a cluster.
    is_routed: bool,
}

/// How far the requests of one connection have been executed.
#[derive(Clone, Copy)]
pub(super) struct Executed {
    /// The offset of the first unconsumed input byte.
    pub(super) consumed: usize,
    /// The start of the connection's output.
    pub(super) from: OutputPosition,
}

impl RequestBatch {
    /// Executes the decoded requests in order.
    pub fn execute(
        &mut self,
        sessions: &mut impl Sessions,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) {
        self.read_node_state(node, now);
        let reads = std::mem::take(&mut self.reads);
        let routes = shards.routes();
        let ctx = routes.as_deref().map(|view| RouteContext { shards, node, now, view });
        if let Some(view) = &*routes {
            node.broker.follow(view, now.instant);
            self.undelivered.begin_batch(sessions);
        }
        if !node.layouts().is_all_plain() {
            self.apply_layouts(&reads, node);
        }
        if let Some(ctx) = ctx {
            self.mark_remote(ctx.view);
        }
        let batch = BatchContext { shards, node, now };
        let mut block = Block::empty();
        for read in &reads {
            let Some(session) = sessions.session(read.connection) else { continue };
            let from = self.output.position();
            self.released_end = from;
            if let Some(ctx) = ctx.filter(|_| session.reply_queue.is_some()) {
                // First process the peer replies and commits that have arrived since the last
                // batch.
                self.release_ready_replies(session, ctx);
            }
            if session.record().is_some_and(|record| record.is_killed()) {
                session.disposition = Disposition::Close;
            }
            if !read.requests.is_empty() {
                self.sampler.record_batch();
            }
            let consumed = self.execute_read(read, session, &mut block, batch, ctx);
            self.finish_read(read, Executed { consumed, from }, session, &mut block, (batch, ctx));
            self.output_ranges.push(OutputRange {
                connection: read.connection,
                bytes: from.bytes..self.output.bytes.len(),
                inserts: from.inserts..self.output.inserts.len(),
            });
        }
        block.release();
        if let Some(ctx) = ctx {
            self.flush_dirty_shards(shards, node.clock.catch_up(now));
            self.settle(sessions, shards, (node, ctx.view), now.instant);
        }
        self.reads = reads;
        self.flush_counts(node);
    }

    /// Saves a connection's remaining input, releases its ready replies and schedules its next
    /// poll.
    #[inline(always)]
    pub(super) fn finish_read<'c>(
        &mut self,
        read: &ConnectionInput,
        Executed { consumed, from }: Executed,
        session: &mut Session,
        block: &mut Block<'c>,
        (batch, ctx): (BatchContext<'c>, Option<RouteContext<'_>>),
    ) {
        let BatchContext { node, now, .. } = batch;
        if !session.is_paused {
            session.budget_wait = None;
        }
        session.is_served |= consumed > read.bytes.start && !read.requests.is_empty();
        // Allocating pages for a large value takes a write lock, so release the block's read
        // locks first.
        if session.disposition == Disposition::Open && consumed < read.bytes.end {
            block.release();
        }
        self.save_leftover(session, read, consumed, batch);
        if session.is_signaled() {
            self.push_after_requests(from, session, node);
        }
        if let Some(ctx) = ctx {
            if session.forwarded.is_some() {
                self.limit_peer_reply(read.connection, session, ctx);
            }
            self.note_pipelined_writes(read, session);
            self.release_ready_replies(session, ctx);
            if session.reply_queue.is_some() {
                self.settlement.watch(read.connection);
            }
        }
        if ctx.is_some() || session.held_since.is_some() || session.poll_at.is_some() {
            if !session.is_paused {
                session.end_hold();
            }
            session.schedule_poll(now);
        }
        if self.counts.timings.is_tracing {
            self.feed_monitor(session, node, now);
        }
        charge(session, node);
        if !read.requests.is_empty() {
            session.record_batch(now);
        }
    }

    /// Reads the state that applies to the whole batch.
    #[inline]
    pub(super) fn read_node_state(&mut self, node: &NodeState, now: Now) {
        self.output.set_time(node.clock.wall(now));
        self.is_awaiting_users = node.users.is_awaiting_map();
        self.is_restoring = node.loading.is_blocking();
        // Tracing takes every request off the fast paths, so that it can be held.
        self.counts.timings.is_tracing = node.telemetry.is_tracing()
            || self.is_awaiting_users
            || self.is_restoring
            || node.budget.has_capture_backlog(now.instant)
            || node.broker.active_events().needs_general_path();
        self.users_generation = node.users.generation();
        let until = node.process.counts_writes_until.load(Ordering::Relaxed);
        self.counts_writes = now.unix_micros < until.saturating_mul(1_000_000);
    }

    /// Executes the requests of one connection. Returns the offset of its first unconsumed byte.
    pub(super) fn execute_read<'c>(
        &mut self,
        read: &ConnectionInput,
        session: &mut Session,
        block: &mut Block<'c>,
        mut batch: BatchContext<'c>,
        mut ctx: Option<RouteContext<'_>>,
    ) -> usize {
        let BatchContext { shards, node, now } = batch;
        let (out_len_max, work_max) = self.limits(session, node);
        let mut consumed = read.decoded;
        if session.is_signaled() && !self.push_before_requests(read, session, node) {
            return read.bytes.start;
        }
        if session.has_wait() && !self.end_wait(session, node, now) {
            session.is_paused = true;
            return read.bytes.start;
        }
        let (mut next, end) = (read.requests.start, read.requests.end);
        while next < end && !session.is_paused {
            let idx = next;
            if idx >= block.end() {
                let locations = self.requests[idx..].iter().map(|request| request.location);
                block.open(shards, idx, locations);
            }
            catch_up(&mut batch, &mut ctx);
            if session.disposition != Disposition::Open {
                consumed = read.bytes.end;
                break;
            }
            if matches!(self.requests[idx].kind, RequestKind::HandOver) {
                self.hand_over(idx, read, session);
                break;
            }
            if self.output.bytes.len() > out_len_max || self.work > work_max {
                (consumed, session.has_work) = (self.requests[idx].start, true);
                break;
            }
            // Check on every iteration, because the previous request may have started or ended a
            // pause.
            let pause = node.clients.pause_at(now);
            if pause != Pause::Off && self.is_paused_by(idx, session, pause) {
                (consumed, session.is_paused) = (self.requests[idx].start, true);
                break;
            }
            // A sampled request runs on its own, so that its cost can be measured.
            let requests = idx..self.run_end(idx..end, session, node);
            let run = Run { requests, out_len_max, is_routed: ctx.is_some() };
            next = match ctx {
                Some(ctx) if self.requests[idx].location.is_none() && !session.is_memcache() => {
                    idx + usize::from(self.forward_directly(idx, read, session, ctx))
                }
                Some(_) | None => self.execute_plain(run, read, session, block, batch),
            };
            if next > idx {
                session.end_hold();
                self.record_executed(idx..next, read, session, batch, ctx);
                continue;
            }
            block.release();
            next = idx + 1;
            let outcome = match session.is_memcache() && session.forwarded.is_none() {
                true => self.route_memcache(idx, read, session, batch, ctx),
                false => self.execute_general(idx, read, session, batch, ctx),
            };
            if outcome == RouteOutcome::Held {
                (consumed, session.is_paused) = (self.requests[idx].start, true);
                break;
            }
            if session.is_deferred {
                self.defer(session, node, now);
                consumed = self.requests[idx].start;
                break;
            }
            self.record_executed(idx..next, read, session, batch, ctx);
            if session.has_wait() {
                (consumed, session.is_paused) = (self.start_after(idx, read), true);
            }
        }
        consumed
    }

    /// Executes the leading requests of `run` on a fast path. Returns the index of the first
    /// request that was not executed, and holds no lock if that is the first.
    #[inline(always)]
    fn execute_plain(
        &mut self,
        mut run: Run,
        read: &ConnectionInput,
        session: &mut Session,
        block: &mut Block<'_>,
        batch: BatchContext<'_>,
    ) -> usize {
        if session.is_memcache() {
            return self.execute_plain_memcache(run, read, session, block, batch);
        }
        let idx = run.requests.start;
        if self.is_inspected(session) {
            // In a cluster runs are short, so later requests would be checked many times.
            let end = if run.is_routed { idx + 1 } else { run.requests.end.min(block.end()) };
            run.requests.end = self.permitted_end(idx..end, session, batch.node);
            if run.requests.is_empty() {
                block.release();
                return idx;
            }
        }
        let mut next = self.execute_plain_reads(run.clone(), session, block, batch.node, batch.now);
        if next == idx {
            block.release();
            // Only a standalone node executes writes in runs. In a cluster many slots belong to
            // other members, and retrying a write that ended a run would take its lock twice.
            if run.is_routed {
                run.requests.end = idx + 1;
            }
            next = self.execute_plain_writes(run, read, session, block, batch);
        }
        if next > idx && self.sampler.left() == 0 {
            self.time_fast_path(idx, batch.node);
        }
        next
    }

    /// Marks the session for handover, and saves its input from request `idx` on.
    fn hand_over(&self, idx: usize, read: &ConnectionInput, session: &mut Session) {
        session.disposition = Disposition::HandOver;
        session.leftover = self.input[self.requests[idx].start..read.bytes.end].to_vec();
    }

    /// Returns the output length and the amount of work above which the session executes no more
    /// requests in this batch.
    fn limits(&self, session: &Session, node: &NodeState) -> (usize, u64) {
        if session.forwarded.is_some() {
            // The commands of a peer session form one request with one reply, and a transaction
            // must reach its `EXEC`.
            return (usize::MAX, u64::MAX);
        }
        let reply_len_max =
            if node.buffer_budget.is_full() { FREE_LEN_MAX } else { CONNECTION_OUTPUT_LEN_MAX };
        (self.output.bytes.len() + reply_len_max, self.work.max(WORK_MAX))
    }

    /// Adds the batch's counters to the node's statistics.
    #[inline]
    pub(super) fn flush_counts(&mut self, node: &NodeState) {
        let inserted: usize = self.output.inserts.iter().map(|insert| insert.len).sum();
        self.counts.add(Counter::BytesOut, (self.output.bytes.len() + inserted) as u64);
        node.stats.take(self.worker, &mut self.counts);
        self.flush_timings(node);
    }

    /// Returns the input offset just past request `idx` of `read`.
    pub(super) fn start_after(&self, idx: usize, read: &ConnectionInput) -> usize {
        let next = self.requests[..read.requests.end].get(idx + 1);
        next.map_or(read.decoded, |next| next.start)
    }

    /// Replies to the session's blocked command if its wait is over. Returns whether the wait is
    /// over.
    fn end_wait(&mut self, session: &mut Session, node: &NodeState, now: Now) -> bool {
        if session.is_waiting(node, now) {
            return false;
        }
        let ProtocolState::Resp(resp) = &mut session.protocol else { return true };
        let ended = resp.record.end_wait();
        if let Some(wait) = resp.wait.take() {
            let backups = node.latest_view.backups();
            commands::write_wait_reply(ended, backups, wait, &mut self.counts, &mut self.output);
        }
        true
    }

    /// Saves the unexecuted input of a connection for a later batch.
    fn save_leftover(
        &self,
        session: &mut Session,
        read: &ConnectionInput,
        consumed: usize,
        batch: BatchContext<'_>,
    ) {
        let is_interrupted = consumed < read.decoded;
        if session.disposition != Disposition::Open {
            return;
        }
        let rest = &self.input[consumed..read.bytes.end];
        if is_interrupted {
            // Requests that were decoded but not executed will be decoded again.
            session.reset_decoder();
            self.rewind_memcache(session, consumed);
        } else if !session.awaits_value()
            && !session.is_paused
            && !rest.is_empty()
            && let Some((incoming, head)) =
                begin_streaming(session, rest, self.value_len_max, batch)
        {
            // Keep the earlier large values of the same command in front of this one.
            let incoming = match session.incoming.take() {
                Some(before) => incoming.with_earlier(*before),
                None => incoming,
            };
            session.incoming = Some(Box::new(incoming));
            session.leftover = head;
            return;
        } else if !session.awaits_value()
            && !rest.is_empty()
            && !session.is_paused
            && !session.has_work
        {
            let len_max = self.value_len_max.max(SHARED_LEFTOVER_MAX);
            session.missing_len = missing_len(session, rest, len_max);
        }
        session.leftover.extend_from_slice(rest);
    }

    /// Returns whether `pause` applies to request `idx`.
    fn is_paused_by(&self, idx: usize, session: &Session, pause: Pause) -> bool {
        if let RequestKind::Memcache { is_write, .. } = self.requests[idx].kind {
            return session.forwarded.is_none() && (is_write || pause == Pause::All);
        }
        let (
            RequestKind::Resp { command: Some(id), args, is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].kind, &session.protocol)
        else {
            return false;
        };
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        match (pause, id) {
            (Pause::Off, _) => false,
            // Its client's node does the pausing. Held here, a write would time out in doubt.
            _ if session.forwarded.is_some() => false,
            _ if id.command().traits.has(Traits::IGNORES_PAUSE) => false,
            (Pause::All, _) => true,
            (Pause::Writes, CommandId::Exec) => resp
                .queue
                .as_ref()
                .is_some_and(|queue| queue.iter().any(|(id, _)| id.command().is_write())),
            (Pause::Writes, id) => resp.queue.is_none() && footprint::is_write(*id, args),
        }
    }

    /// Executes the plain reads at the start of `requests` under the block's read locks. Stops at
    /// the end of the block, or once the output exceeds `out_len_max` bytes. Returns the index of
    /// the first request that was not executed.
    #[inline]
    fn execute_plain_reads(
        &mut self,
        Run { requests, out_len_max, .. }: Run,
        session: &mut Session,
        block: &Block<'_>,
        node: &NodeState,
        now: Now,
    ) -> usize {
        let start = requests.start;
        // An earlier request of this connection may have to complete on another node first.
        if session.incoming.is_some()
            || session.reply_queue.as_deref().is_some_and(ReplyQueue::may_block)
            || session.forwarded.is_some_and(|it| {
                !self.held_requests.is_empty()
                    || it.lease == HotKeyLease::Requested
                    || it.sequence.is_some_and(|it| it.number != 0)
            })
        {
            return start;
        }
        match &mut session.protocol {
            ProtocolState::Resp(resp) if resp.is_plain() && self.requests[start].is_get() => {
                start + self.execute_gets(requests, resp, block, now, out_len_max)
            }
            ProtocolState::Resp(_) => start,
            ProtocolState::Http(_) => {
                let disposition = self.execute_http_read(start, block, node, now);
                session.disposition = disposition.unwrap_or(session.disposition);
                start + usize::from(disposition.is_some())
            }
        }
    }

    /// Executes the `GET` commands at the start of `requests` and returns their number.
    ///
    /// The function is never inlined, so that its loop has all registers to itself. Its callees are
    /// `inline(always)` for the same reason.
    #[inline(never)]
    fn execute_gets(
        &mut self,
        requests: Range<usize>,
        resp: &mut ConnectionState,
        block: &Block<'_>,
        now: Now,
        out_len_max: usize,
    ) -> usize {
        let probes = block.probes(requests.start);
        let out = &mut self.output;
        let (mut hits, mut done) = (0, 0);
        for (request, probe) in self.requests[requests].iter().zip(probes) {
            let RequestKind::Resp {
                args,
                command: Some(CommandId::Get),
                key: Some(_),
                namespace,
                is_inline: false,
            } = &request.kind
            else {
                break;
            };
            if args.len() != 2 || *namespace != resp.namespace || out.bytes.len() > out_len_max {
                break;
            }
            let key = &self.input[self.ranges[args.start + 1].clone()];
            if let Some(value) = block.finish_plain(probe, key, now) {
                Encoder::new(&mut out.bytes, resp.protocol).bulk(value);
                hits += 1;
            } else {
                let is_short = |lookup: &Lookup<'_>| !matches!(lookup, Lookup::Hit(it) if it.value().len() > UNMEASURED_LEN_MAX);
                let Some(lookup) = block.finish(probe, key, now).filter(is_short) else { break };
                let Some(is_hit) = commands::reply_to_get(lookup, resp.protocol, out) else {
                    break;
                };
                hits += usize::from(is_hit);
            }
            done += 1;
        }
        if done > 0 {
            (resp.command, resp.subcommand) = (CommandId::Get as u16, u8::MAX);
            self.counts.add(Counter::Hits, hits as u64);
            self.counts.add(Counter::Misses, (done - hits) as u64);
            self.counts.add(Counter::Commands, done as u64);
            self.counts.call(CallId::plain(CommandId::Get), done as u64);
        }
        done
    }

    /// Executes request `idx` if it is a plain HTTP read, and returns the connection's disposition.
    #[inline]
    fn execute_http_read(
        &mut self,
        idx: usize,
        block: &Block<'_>,
        node: &NodeState,
        now: Now,
    ) -> Option<Disposition> {
        let RequestKind::Http { head, key: at, plain: Some(plain), .. } = &self.requests[idx].kind
        else {
            return None;
        };
        if !matches!(plain.method, Method::Get | Method::Head) {
            return None;
        }
        let key = &self.input[head.clone()][plain.key.clone()];
        let lookup = block.lookup(idx, key, now)?;
        let clock = block.clock(idx, at.slot, now);
        let (counts, out) = (&mut self.counts, &mut self.output);
        http::respond_to_read(plain, http::KeyLookup { lookup, at: *at, clock }, node, counts, out)
    }

    /// Executes the plain `SET` commands at the start of `requests`. Stops at the end of the block,
    /// or once the output exceeds `out_len_max` bytes. Returns the index of the first request that
    /// was not executed.
    #[inline]
    fn execute_plain_writes(
        &mut self,
        Run { requests, out_len_max, .. }: Run,
        read: &ConnectionInput,
        session: &mut Session,
        block: &Block<'_>,
        batch: BatchContext<'_>,
    ) -> usize {
        let (mut next, end) = (requests.start, requests.end.min(block.end()));
        while next < end
            && self.output.bytes.len() <= out_len_max
            && batch.node.clients.pause_at(batch.now) == Pause::Off
            && self.execute_set(next, block.probe(next), read, session, batch)
        {
            next += 1;
        }
        next
    }

    /// Executes request `idx` if it is a plain `SET` that can run here at once. Returns whether it
    /// did.
    #[inline]
    fn execute_set(
        &mut self,
        idx: usize,
        probe: Probe,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
    ) -> bool {
        let BatchContext { shards, now, .. } = batch;
        let (
            RequestKind::Resp {
                args,
                command: Some(command @ (CommandId::Set | CommandId::MSet)),
                key: Some(at),
                namespace,
                is_inline: false,
            },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].kind, &mut session.protocol)
        else {
            return false;
        };
        let is_plain = args.len() == 3 && resp.is_plain() && *namespace == resp.namespace;
        let is_behind = session.forwarded.is_some() && !self.held_requests.is_empty();
        if !is_plain || session.incoming.is_some() || is_behind {
            return false;
        }
        let bytes = &self.input[self.ranges[args.start + 1].clone()];
        let value = &self.input[self.ranges[args.start + 2].clone()];
        if value.len() > UNMEASURED_LEN_MAX {
            return false;
        }
        let key = Key { namespace: *namespace, bytes, at: *at };
        let mut shard = shards.write(shards.shard_of(at.slot));
        let (is_standalone, mut id) = (shard.is_standalone(), None);
        (resp.command, resp.subcommand) = (*command as u16, u8::MAX);
        if !is_standalone {
            let is_admitted = is_admitted(&shard, at.slot, now, session.reply_queue.as_deref());
            match is_admitted
                .then(|| self.admit_plain_write(at.slot, session, &mut shard, key.namespace))
            {
                Some(Ok(recorded)) => id = recorded,
                Some(Err(_)) | None => return false,
            }
            id.iter().for_each(|_| shard.begin_step(at.slot));
        }
        let (counts, out) = (&mut self.counts, &mut self.output);
        let from = out.position();
        let set = PlainSet { id: *command, key, value, probe };
        commands::set_plain(set, &mut shard, batch, counts, out);
        counts.add(Counter::Commands, 1);
        counts.call(CallId::plain(*command), 1);
        if !is_standalone {
            let (slot, bytes) = (at.slot, self.requests[idx].start..self.start_after(idx, read));
            let write = PlainWrite { from, slot, namespace: key.namespace, id, bytes };
            self.finish_plain_write((read.connection, session), write, &mut shard, batch);
        }
        true
    }

    pub(super) fn execute_one(
        &mut self,
        idx: usize,
        session: &mut Session,
        access: &mut Access<'_>,
        node: &NodeState,
        now: Now,
    ) {
        let input = &self.input;
        match (&self.requests[idx].kind, &mut session.protocol) {
            (RequestKind::Resp { args, command, is_inline, .. }, ProtocolState::Resp(resp)) => {
                let input = if *is_inline { &self.inline } else { input };
                let args = Args { input, ranges: &self.ranges[args.clone()] };
                let incoming = session.incoming.take();
                let mut large = incoming.map_or_else(Vec::new, |incoming| incoming.into_args());
                let may_exceed = session.has_priority || resp.record.is_internal();
                let call = commands::Call {
                    node,
                    session: resp,
                    access,
                    now,
                    args,
                    large: &mut large,
                    may_exceed_budget: may_exceed,
                    counts: &mut self.counts,
                    out: &mut self.output,
                };
                (session.disposition, session.is_deferred) = match commands::command(*command, call)
                {
                    Ok(disposition) => (disposition, false),
                    Err(Deferred) => (Disposition::Open, true),
                };
                if resp.record.is_killed() {
                    session.disposition = Disposition::Close;
                }
            }
            (&RequestKind::Memcache { number, .. }, ProtocolState::Resp(resp)) => {
                session.disposition = self.execute_memcache(number, resp, access, node, now);
            }
            (RequestKind::RespInvalid(error), ProtocolState::Resp(_)) => {
                commands::write_decode_error(*error, &mut self.counts, &mut self.output);
                session.disposition = Disposition::Close;
            }
            (
                RequestKind::Http { head, body, key, plain, access: verdict, .. },
                ProtocolState::Http(_),
            ) => {
                let parts = http::RawRequest {
                    head: &input[head.clone()],
                    body: &input[body.clone()],
                    at: *key,
                    large: session.incoming.take().and_then(|incoming| incoming.into_args().pop()),
                    access: *verdict,
                };
                let (counts, out) = (&mut self.counts, &mut self.output);
                let ctx = http::RequestContext { node, now, counts, out };
                session.disposition = http::execute(plain.as_ref(), parts, access, ctx);
            }
            (RequestKind::HttpRejected(refusal), ProtocolState::Http(_)) => {
                session.disposition = http::write_refusal(refusal, node, &mut self.output);
            }
            (RequestKind::HttpContinue, ProtocolState::Http(http)) => {
                http.is_continued = true;
                self.output.bytes.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            (RequestKind::Resp { .. } | RequestKind::RespInvalid(_), ProtocolState::Http(_))
            | (
                RequestKind::Http { .. }
                | RequestKind::HttpRejected(_)
                | RequestKind::HttpContinue
                | RequestKind::HandOver,
                ProtocolState::Resp(_),
            )
            | (RequestKind::HandOver | RequestKind::Memcache { .. }, ProtocolState::Http(_)) => {
                unreachable!("a session only has requests of its own protocol")
            }
        }
        self.count_work(access.take_work());
    }

    /// Adds the work of a finished request to that of the batch.
    #[inline]
    fn count_work(&mut self, work: u64) {
        if let Some(work) = work.checked_sub(ORDINARY_WORK) {
            self.work += work;
            self.progress.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Starts streaming the large value at the end of `rest`, the unexecuted input, into the store's
/// pages. Returns the value and the request bytes to retain, or `None` if there is no value to
/// stream.
fn begin_streaming(
    session: &mut Session,
    rest: &[u8],
    value_len_max: usize,
    BatchContext { shards, node, now }: BatchContext<'_>,
) -> Option<(StreamedValue, Vec<u8>)> {
    match &mut session.protocol {
        ProtocolState::Resp(resp) if resp.memcache.is_some() => None,
        ProtocolState::Resp(resp) if resp.is_authenticated && resp.queue.is_none() => {
            let awaited = resp.pending_arg(rest, VALUE_LEN_CEILING)?;
            let (id, key) = value_awaited(rest, &awaited)?;
            let (arg, len, bytes) = (awaited.args.len(), awaited.len, rest.get(key)?);
            let (start, line) = (awaited.start, awaited.line);
            let mut incoming = if len > value_len_max {
                StreamedValue::too_long(arg, len, value_len_max)
            } else if !resp.may_write(id, bytes, node) {
                // Allocating pages would evict the entries of others.
                StreamedValue::discarded(arg, len)
            } else {
                let at = node.locate(resp.namespace, bytes);
                if !is_streamed_locally(shards, at.slot, has_many_values(id)) {
                    return None;
                }
                StreamedValue::begin(
                    shards,
                    Key { namespace: resp.namespace, bytes, at },
                    arg,
                    len,
                    now,
                )
            };
            if incoming.is_temporarily_full() && start + len <= COMMAND_LEN_MAX {
                return None;
            }
            incoming.take(rest.get(start..).unwrap_or_default());
            // Substitute an empty value, so that the request can be decoded once the rest arrives.
            // The decoder's progress on the earlier arguments stays valid.
            Some((incoming, [&rest[..line], b"$0\r\n"].concat()))
        }
        ProtocolState::Resp(_) => None,
        // The body of the current request has already been received.
        ProtocolState::Http(_) if session.incoming.is_some() => None,
        ProtocolState::Http(http) => {
            let request = http.decoder.decode(rest).ok().flatten()?;
            if !(STREAMED_LEN_MIN..=value_len_max).contains(&request.body_len) {
                return None;
            }
            let is_authorized = http.access.authorize(&request, node).is_ok();
            let namespace = namespace_of(&request, node);
            let at = node.locate(namespace.unwrap_or_default(), &request.key);
            if is_authorized
                && !(request.method.has_value() && is_streamed_locally(shards, at.slot, false))
            {
                return None;
            }
            let mut incoming = match namespace.filter(|_| is_authorized) {
                Some(namespace) => {
                    let key = Key { namespace, bytes: &request.key, at };
                    StreamedValue::begin(shards, key, 0, request.body_len, now)
                }
                None => StreamedValue::discarded(0, request.body_len),
            };
            if incoming.is_temporarily_full()
                && (request.method != Method::Put || request.body_len <= COMMAND_LEN_MAX)
            {
                return None;
            }
            incoming.take(rest.get(request.head_len..).unwrap_or_default());
            let head = rest[..request.head_len].to_vec();
            http.decoder = HttpDecoder::new();
            Some((incoming, head))
        }
    }
}
