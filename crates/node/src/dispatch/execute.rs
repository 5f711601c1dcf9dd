//! The second phase of a batch: executes the requests of all connections in order, block by block.

use std::ops::Range;

use ringhold_store::shard::Probe;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::{Decoder as HttpDecoder, Method};
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, Traits};

use super::backpressure::charge;
use super::route::{RouteContext, Step, is_admitted};
use super::{
    ANSWER_LEN_MAX, Answer, ConnectionInput, EFFORT_MAX, RequestBatch, RequestKind,
    SHARED_LEFTOVER_MAX, Sessions,
};
use crate::args::Args;
use crate::buffer_budget::FREE_LEN_MAX;
use crate::client_registry::Pause;
use crate::commands;
use crate::commands::{Deferred, http};
use crate::dispatch::prefetch::Block;
use crate::limits::COMMAND_LEN_MAX;
use crate::routing::split;
use crate::session::large_value::{
    Incoming, STREAMED_LEN_MIN, has_many_values, is_received_here, may_be_gathered, value_awaited,
};
use crate::session::partial::missing_len;
use crate::session::reply_queue::ReplyQueue;
use crate::session::resp::RespSession;
use crate::session::{Disposition, Loan, ProtocolState, Session};
use crate::shard::Key;
use crate::shard::access::{Access, ShardLocks};
use crate::state::NodeState;
use crate::stats::{CallId, Counter};

impl RequestBatch {
    /// Executes the decoded requests in order.
    pub fn execute<C: ShardLocks>(
        &mut self,
        sessions: &mut impl Sessions,
        cells: &C,
        node: &NodeState,
        now: Now,
    ) {
        self.output.set_time(now);
        let reads = std::mem::take(&mut self.reads);
        let routes = cells.routes();
        let with = routes.as_deref().map(|view| RouteContext { cells, node, now, view });
        if with.is_some() {
            self.undelivered.begin_turn(sessions);
        }
        let mut block = Block::empty();
        for read in &reads {
            let Some(session) = sessions.session(read.connection) else { continue };
            let from = (self.output.bytes.len(), self.output.inserts.len());
            self.handed_out = from;
            if let Some(with) = with.filter(|_| session.backlog.is_some()) {
                // First process the peer replies and commits that have arrived since the last
                // batch.
                self.keep_back(session, with);
            }
            if session.record().is_some_and(|record| record.is_killed()) {
                session.fate = Disposition::Close;
            }
            if !read.requests.is_empty() {
                self.sampler.hear();
            }
            let consumed = self.execute_read((read, session), &mut block, (cells, node, now), with);
            if !session.is_paused {
                session.awaits_room = None;
            }
            session.is_served |= consumed > read.bytes.start && !read.requests.is_empty();
            // Allocating pages for a large value takes a write lock, so release the block's read
            // locks first.
            if session.fate == Disposition::Open && consumed < read.bytes.end {
                block.release();
            }
            self.keep_rest(session, read, consumed, (cells, node, now));
            if let Some(with) = with {
                if session.guest.is_some() {
                    self.weigh_answer(read.connection, session, with);
                }
                self.keep_back(session, with);
                if !session.is_paused {
                    session.held_since = None;
                }
                session.plan_care(now);
            }
            charge(session, node);
            if !read.requests.is_empty() {
                session.note_turn(now);
            }
            self.answers.push(Answer {
                connection: read.connection,
                bytes: from.0..self.output.bytes.len(),
                inserts: from.1..self.output.inserts.len(),
            });
        }
        block.release();
        if with.is_some() {
            self.settle(cells, now);
        }
        self.reads = reads;
        self.count(node);
    }

    /// Executes the requests of one connection. Returns the offset of its first unconsumed byte.
    fn execute_read<'c, C: ShardLocks>(
        &mut self,
        (read, session): (&ConnectionInput, &mut Session),
        block: &mut Block<'c, C>,
        (cells, node, now): (&'c C, &NodeState, Now),
        with: Option<RouteContext<'_, C>>,
    ) -> usize {
        let (out_len_max, effort_max) = self.limits(session, node);
        let mut consumed = read.decoded;
        if session.has_wait() && !self.end_wait(session, node, now) {
            session.is_paused = true;
            return read.bytes.start;
        }
        let (mut next, end) = (read.requests.start, read.requests.end);
        while next < end && !session.is_paused {
            let idx = next;
            if idx >= block.end() {
                block.open(cells, idx, self.requests[idx..].iter().map(|request| request.place));
            }
            if session.fate != Disposition::Open {
                consumed = read.bytes.end;
                break;
            }
            if matches!(self.requests[idx].what, RequestKind::HandOver) {
                session.fate = Disposition::HandOver;
                let rest = self.requests[idx].start..read.bytes.end;
                session.leftover = self.input[rest].to_vec();
                break;
            }
            if self.output.bytes.len() > out_len_max || self.effort > effort_max {
                consumed = self.requests[idx].start;
                session.has_work = true;
                break;
            }
            // Check on every iteration, because the previous request may have started or ended a
            // pause.
            let pause = node.clients.pause_at(now);
            if pause != Pause::Off && self.must_wait(idx, session, pause) {
                consumed = self.requests[idx].start;
                session.is_paused = true;
                break;
            }
            // A sampled request runs on its own, so that its cost can be measured.
            let run_end = self.run_end(idx..end, session, node);
            next = self.read_plainly(idx..run_end, session, block, (node, now, out_len_max));
            if next == idx {
                block.release();
                // Only a standalone node executes writes in runs. In a cluster many slots belong to
                // other members, and retrying a write that ended a run would take its lock twice.
                let rest = idx..if with.is_some() { idx + 1 } else { run_end };
                let to = (read.connection, &mut *session);
                next = self.write_plainly(rest, to, block, (cells, node, now, out_len_max));
            }
            if next > idx {
                self.executed(idx..next, read, (node, now), with);
                continue;
            }
            next = idx + 1;
            let step = match with {
                None => {
                    self.execute_one(idx, session, &mut Access::each(cells), (node, now));
                    Step::Done
                }
                Some(with) => self.execute_routed(idx, (read, session), with),
            };
            if step == Step::Held {
                (consumed, session.is_paused) = (self.requests[idx].start, true);
                break;
            }
            if session.is_put_off {
                self.put_off(session, node, now);
                consumed = self.requests[idx].start;
                break;
            }
            self.executed(idx..next, read, (node, now), with);
            if session.has_wait() {
                (consumed, session.is_paused) = (self.start_after(idx, read), true);
            }
        }
        consumed
    }

    /// Returns the output length and the amount of work above which the session executes no more
    /// requests in this batch.
    fn limits(&self, session: &Session, node: &NodeState) -> (usize, u64) {
        if session.guest.is_some() {
            // The commands of a peer session form one request with one reply, and a transaction
            // must reach its `EXEC`.
            return (usize::MAX, u64::MAX);
        }
        let answer_len_max = if node.held.is_full() { FREE_LEN_MAX } else { ANSWER_LEN_MAX };
        (self.output.bytes.len() + answer_len_max, self.effort.max(EFFORT_MAX))
    }

    /// Adds the batch's counters to the node's statistics.
    fn count(&mut self, node: &NodeState) {
        let inserted: usize = self.output.inserts.iter().map(|insert| insert.len).sum();
        self.counts.add(Counter::BytesOut, (self.output.bytes.len() + inserted) as u64);
        node.stats.take(self.worker, &mut self.counts);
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
        let ProtocolState::Resp(resp) = &mut session.speaks else { return true };
        let ended = resp.record.end_wait();
        if let Some(wait) = resp.wait.take() {
            let ended = (ended, node.newest.backups());
            commands::waited(ended, wait.is_answered, &mut self.counts, &mut self.output);
        }
        true
    }

    /// Saves the unexecuted input of a connection for a later batch.
    fn keep_rest<C: ShardLocks>(
        &self,
        session: &mut Session,
        read: &ConnectionInput,
        consumed: usize,
        (cells, node, now): (&C, &NodeState, Now),
    ) {
        let is_interrupted = consumed < read.decoded;
        if session.fate != Disposition::Open {
            return;
        }
        let rest = &self.input[consumed..read.bytes.end];
        if is_interrupted {
            // Requests that were decoded but not executed will be decoded again.
            session.forget_progress();
        } else if !session.awaits_value()
            && !session.is_paused
            && !rest.is_empty()
            && let Some((incoming, head)) =
                begin_incoming(session, rest, self.value_len_max, (cells, node, now))
        {
            // Keep the earlier large values of the same command in front of this one.
            let incoming = match session.incoming.take() {
                Some(before) => incoming.after(*before),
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
            session.missing = missing_len(session, rest, len_max);
        }
        session.leftover.extend_from_slice(rest);
    }

    /// Returns whether `pause` applies to request `idx`.
    fn must_wait(&self, idx: usize, session: &Session, pause: Pause) -> bool {
        let (
            RequestKind::Resp { command: Some(id), args, is_inline, .. },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].what, &session.speaks)
        else {
            return false;
        };
        let input = if *is_inline { &self.inline } else { &self.input };
        let args = Args { input, ranges: &self.ranges[args.clone()] };
        match (pause, id) {
            (Pause::Off, _) => false,
            _ if id.command().traits.has(Traits::IGNORES_PAUSE) => false,
            (Pause::All, _) => true,
            (Pause::Writes, CommandId::Exec) => resp
                .queue
                .as_ref()
                .is_some_and(|queue| queue.iter().any(|(id, _)| id.command().is_write())),
            (Pause::Writes, id) => resp.queue.is_none() && split::is_write(*id, args),
        }
    }

    /// Executes the plain reads at the start of `requests` under the block's read locks. Stops at
    /// the end of the block, or once the output exceeds `out_len_max` bytes. Returns the index of
    /// the first request that was not executed.
    #[inline]
    fn read_plainly<C: ShardLocks>(
        &mut self,
        requests: Range<usize>,
        session: &mut Session,
        block: &Block<'_, C>,
        (node, now, out_len_max): (&NodeState, Now, usize),
    ) -> usize {
        let start = requests.start;
        // An earlier request of this connection may have to complete on another node first.
        if session.incoming.is_some()
            || session.backlog.as_deref().is_some_and(ReplyQueue::is_behind)
            || session.guest.is_some_and(|it| !self.held.is_empty() || it.loan == Loan::Wanted)
        {
            return start;
        }
        match &mut session.speaks {
            ProtocolState::Resp(resp) if resp.is_plain() && self.requests[start].is_get() => {
                start + self.read_gets(requests, resp, block, (now, out_len_max))
            }
            ProtocolState::Resp(_) => start,
            ProtocolState::Http(_) => {
                let fate = self.read_http(start, block, (node, now));
                session.fate = fate.unwrap_or(session.fate);
                start + usize::from(fate.is_some())
            }
        }
    }

    /// Executes the `GET` commands at the start of `requests` and returns their number.
    ///
    /// The function is never inlined, so that its loop has all registers to itself. Its callees are
    /// `inline(always)` for the same reason.
    #[inline(never)]
    fn read_gets<C: ShardLocks>(
        &mut self,
        requests: Range<usize>,
        resp: &mut RespSession,
        block: &Block<'_, C>,
        (now, out_len_max): (Now, usize),
    ) -> usize {
        let rows = block.rows(requests.start);
        let out = &mut self.output;
        let (mut hits, mut done) = (0, 0);
        for (request, row) in self.requests[requests].iter().zip(rows) {
            let RequestKind::Resp {
                args,
                command: Some(CommandId::Get),
                key: Some(_),
                namespace,
                is_inline: false,
            } = &request.what
            else {
                break;
            };
            if args.len() != 2 || *namespace != resp.namespace || out.bytes.len() > out_len_max {
                break;
            }
            let key = &self.input[self.ranges[args.start + 1].clone()];
            if let Some(value) = block.finish_plain(row, key, now) {
                Encoder::new(&mut out.bytes, resp.protocol).bulk(value);
                hits += 1;
            } else {
                let Some(lookup) = block.finish(row, key, now) else { break };
                let Some(is_hit) = commands::answer_get(lookup, resp.protocol, out) else { break };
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
    fn read_http<C: ShardLocks>(
        &mut self,
        idx: usize,
        block: &Block<'_, C>,
        (node, now): (&NodeState, Now),
    ) -> Option<Disposition> {
        let RequestKind::Http { head, key: at, plain: Some(plain), .. } = &self.requests[idx].what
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
        http::answer_read(lookup, (plain, *at), (node, clock), counts, out)
    }

    /// Executes the plain `SET` commands at the start of `requests`. Stops at the end of the block,
    /// or once the output exceeds `out_len_max` bytes. Returns the index of the first request that
    /// was not executed.
    #[inline]
    fn write_plainly<C: ShardLocks>(
        &mut self,
        requests: Range<usize>,
        (connection, session): (usize, &mut Session),
        block: &Block<'_, C>,
        (cells, node, now, out_len_max): (&C, &NodeState, Now, usize),
    ) -> usize {
        let (mut next, end) = (requests.start, requests.end.min(block.end()));
        while next < end
            && self.output.bytes.len() <= out_len_max
            && node.clients.pause_at(now) == Pause::Off
            && self.set(next, (connection, session), block.probe(next), (cells, node, now))
        {
            next += 1;
        }
        next
    }

    /// Executes request `idx` if it is a plain `SET` that can run here at once. Returns whether it
    /// did.
    #[inline]
    fn set<C: ShardLocks>(
        &mut self,
        idx: usize,
        (connection, session): (usize, &mut Session),
        probe: Probe,
        (cells, node, now): (&C, &NodeState, Now),
    ) -> bool {
        let (
            RequestKind::Resp {
                args,
                command: Some(CommandId::Set),
                key: Some(at),
                namespace,
                is_inline: false,
            },
            ProtocolState::Resp(resp),
        ) = (&self.requests[idx].what, &mut session.speaks)
        else {
            return false;
        };
        let is_plain = args.len() == 3 && resp.is_plain() && *namespace == resp.namespace;
        let is_behind = session.guest.is_some() && !self.held.is_empty();
        if !is_plain || session.incoming.is_some() || is_behind {
            return false;
        }
        let bytes = &self.input[self.ranges[args.start + 1].clone()];
        let value = &self.input[self.ranges[args.start + 2].clone()];
        let key = Key { namespace: *namespace, bytes, at: *at };
        let mut cell = cells.write(cells.shard_of(at.slot));
        let is_alone = cell.is_alone();
        if !is_alone && !is_admitted(&cell, at.slot, now, session.backlog.as_deref()) {
            return false;
        }
        (resp.command, resp.subcommand) = (CommandId::Set as u16, u8::MAX);
        let (counts, out) = (&mut self.counts, &mut self.output);
        let from = (out.bytes.len(), out.inserts.len());
        commands::set_plain(key, value, probe, (&mut cell, cells, node, now), counts, out);
        counts.add(Counter::Commands, 1);
        counts.call(CallId::plain(CommandId::Set), 1);
        if !is_alone {
            let gate = cell.gate(at.slot, Some(key.namespace), &[key]);
            self.written(connection, (from, at.slot, gate), &mut cell, cells.shard_of(at.slot));
        }
        true
    }

    pub(super) fn execute_one<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        access: &mut Access<'_, C>,
        (node, now): (&NodeState, Now),
    ) {
        let input = &self.input;
        match (&self.requests[idx].what, &mut session.speaks) {
            (RequestKind::Resp { args, command, is_inline, .. }, ProtocolState::Resp(resp)) => {
                let input = if *is_inline { &self.inline } else { input };
                let args = Args { input, ranges: &self.ranges[args.clone()] };
                let incoming = session.incoming.take();
                let mut large = incoming.map_or_else(Vec::new, |incoming| incoming.into_args());
                let may_exceed = session.is_first || resp.record.is_of_node();
                let call = commands::Call {
                    node,
                    session: resp,
                    access,
                    now,
                    args,
                    large: &mut large,
                    may_exceed,
                    counts: &mut self.counts,
                    out: &mut self.output,
                };
                (session.fate, session.is_put_off) = match commands::command(*command, call) {
                    Ok(fate) => (fate, false),
                    Err(Deferred) => (Disposition::Open, true),
                };
                if resp.record.is_killed() {
                    session.fate = Disposition::Close;
                }
            }
            (RequestKind::RespBroken(error), ProtocolState::Resp(_)) => {
                commands::broken(*error, &mut self.counts, &mut self.output);
                session.fate = Disposition::Close;
            }
            (RequestKind::Http { head, body, key, plain, .. }, ProtocolState::Http(http)) => {
                let parts = http::Parts {
                    head: &input[head.clone()],
                    body: &input[body.clone()],
                    at: *key,
                    large: session.incoming.take().and_then(|incoming| incoming.into_args().pop()),
                    is_trusted: http.is_trusted,
                };
                let (counts, out) = (&mut self.counts, &mut self.output);
                session.fate = match plain {
                    Some(plain) => http::plain(plain, parts, access, (node, now), counts, out),
                    None => http::request(parts, access, (node, now), counts, out),
                };
            }
            (RequestKind::HttpRefused(refusal), ProtocolState::Http(_)) => {
                session.fate = http::refused(refusal, node, &mut self.output);
            }
            (RequestKind::HttpContinue, ProtocolState::Http(http)) => {
                http.is_continued = true;
                self.output.bytes.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            (RequestKind::Resp { .. } | RequestKind::RespBroken(_), ProtocolState::Http(_))
            | (
                RequestKind::Http { .. }
                | RequestKind::HttpRefused(_)
                | RequestKind::HttpContinue
                | RequestKind::HandOver,
                ProtocolState::Resp(_),
            )
            | (RequestKind::HandOver, ProtocolState::Http(_)) => {
                unreachable!("a session only has requests of its own protocol")
            }
        }
        self.effort += access.take_effort();
    }
}

/// Starts streaming the large value at the end of `rest`, the unexecuted input, into the store's
/// pages. Returns the value and the request bytes to retain, or `None` if there is no value to
/// stream.
fn begin_incoming<C: ShardLocks>(
    session: &mut Session,
    rest: &[u8],
    value_len_max: usize,
    (cells, node, now): (&C, &NodeState, Now),
) -> Option<(Incoming, Vec<u8>)> {
    match &mut session.speaks {
        ProtocolState::Resp(resp) if resp.is_authenticated && resp.queue.is_none() => {
            let awaited = resp.decoder.awaited(rest, resp.limits(VALUE_LEN_CEILING))?;
            let (id, key) = value_awaited(rest, &awaited)?;
            let (arg, len, bytes) = (awaited.args.len(), awaited.len, rest.get(key)?);
            let mut incoming = if len > value_len_max {
                Incoming::too_long(arg, len, value_len_max)
            } else {
                let at = node.hash_seed.key(bytes);
                if !is_received_here(cells, at.slot, has_many_values(id)) {
                    return None;
                }
                Incoming::begin(cells, Key { namespace: resp.namespace, bytes, at }, arg, len, now)
            };
            let fits = awaited.start + len <= COMMAND_LEN_MAX;
            if incoming.is_crowded_out() && may_be_gathered(id) && fits {
                return None;
            }
            incoming.take(rest.get(awaited.start..).unwrap_or_default());
            // Substitute an empty value, so that the request can be decoded once the rest arrives.
            // The decoder's progress on the earlier arguments stays valid.
            Some((incoming, [&rest[..awaited.line], b"$0\r\n"].concat()))
        }
        ProtocolState::Resp(_) => None,
        // The body of the current request has already been received.
        ProtocolState::Http(_) if session.incoming.is_some() => None,
        ProtocolState::Http(http) => {
            let request = http.decoder.decode(rest).ok().flatten()?;
            let is_large = request.body_len >= STREAMED_LEN_MIN
                && request.body_len <= value_len_max
                && request.method.brings_value();
            if !is_large {
                return None;
            }
            let at = node.hash_seed.key(&request.key);
            if !is_received_here(cells, at.slot, false) {
                return None;
            }
            let namespace = http::namespace_of(&request, node);
            let is_let_in = http.is_trusted || http::may_send(&request, node);
            let mut incoming = match namespace.filter(|_| is_let_in) {
                Some(namespace) => {
                    let key = Key { namespace, bytes: &request.key, at };
                    Incoming::begin(cells, key, 0, request.body_len, now)
                }
                None => Incoming::dropped(0, request.body_len),
            };
            if incoming.is_crowded_out() && request.method != Method::Put {
                return None;
            }
            incoming.take(rest.get(request.head_len..).unwrap_or_default());
            let head = rest[..request.head_len].to_vec();
            http.decoder = HttpDecoder::new();
            Some((incoming, head))
        }
    }
}
