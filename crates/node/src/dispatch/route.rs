//! Routes requests on a cluster member: each one is executed locally, put on hold, or forwarded.
//!
//! A request's arguments determine the slots that it touches ([`crate::routing::split`]). If this
//! member is the primary of all of them, their shards stay locked from the admission check to the
//! end of execution, so the check cannot become stale. The reply then waits until the state that it
//! reveals is committed. Pending replies are kept in the connection's [reply
//! queue](crate::session::reply_queue) while its later requests proceed.

use std::ops::Range;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_store::entry::Lookup;
use ringhold_types::entry::Deadlines;
use ringhold_types::id::{MapIdx, NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};
use ringhold_wire::http::decode::{Decoder, Method};
use ringhold_wire::resp::table::{CommandId, Traits};

use super::forward::Spoken;
use super::hot_key_cache::ANSWER_LEN_MAX;
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::args::Args;
use crate::commands::{forget_watched, http};
use crate::error::Fault;
use crate::forward_frame::ticket;
use crate::routing::split::{self, Scope};
use crate::session::reply_queue::{self, HOLD, ReplyQueue, Resume, Scatter, Waits, Words as _};
use crate::session::resp::Replies;
use crate::session::waiting::SessionWords;
use crate::session::{ForwardedOrigin, Loan, ProtocolState, Session};
use crate::shard::access::{Access, ShardLocks};
use crate::shard::{Key, ShardState};
use crate::state::NodeState;

/// Minimum remaining time to live of an entry for a hot-key lease to be granted.
const LENT_LIFE_MIN: Duration = Duration::from_secs(1);

/// The result of routing a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The reply has been written or queued.
    Done,
    /// The request is on hold, together with all later requests of its connection.
    Held,
}

/// A reply of the current connection that cannot be sent with this batch.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The ranges of the reply's bytes and large values in the output.
    pub(super) bytes: Range<usize>,
    pub(super) inserts: Range<usize>,
    pub(super) reply: reply_queue::Waiting,
}

/// The shards, node state, time and cluster view used to route a request.
pub(super) struct RouteContext<'a, C: ShardLocks> {
    pub(super) cells: &'a C,
    pub(super) node: &'a NodeState,
    pub(super) now: Now,
    pub(super) view: &'a View,
}

impl<C: ShardLocks> Clone for RouteContext<'_, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C: ShardLocks> Copy for RouteContext<'_, C> {}

/// The slots that a request touches, and whether it may write to them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Touched<'a> {
    pub(super) scope: &'a Scope,
    pub(super) is_write: bool,
}

/// The operations, as slot and sequence number, that must commit before a reply is sent.
pub(super) type Gates = Vec<(Slot, Seq)>;

/// The commits that a reply waits for, and how to handle their failure.
pub(super) struct Gated {
    pub(super) gates: Gates,
    pub(super) is_write: bool,
    /// For a read, the frame and slot with which it can be retried on another member.
    pub(super) again: Option<(Vec<u8>, Slot)>,
}

impl RequestBatch {
    /// Executes request `idx` locally, forwards it, or puts it on hold.
    pub(super) fn execute_routed<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        with: RouteContext<'_, C>,
    ) -> Step {
        if session.backlog.as_ref().is_some_and(|it| it.is_spread() || it.is_crowded()) {
            return Step::Held;
        }
        let before = self.waiting.len();
        let step = self.execute_in_order(idx, (read, session), with);
        let is_head = self.is_head(idx);
        let mut has_asked = false;
        for waiting in &mut self.waiting[before..] {
            waiting.reply.is_head = is_head;
            has_asked |= matches!(waiting.reply.waits, Waits::Others(_));
        }
        if has_asked {
            // Update the reply queue now, so that later requests see the forwarded one and do not
            // overtake it.
            self.keep(session, with.now.instant);
        }
        step
    }

    /// Routes a request. A forwarded request is put on hold if an earlier one is on hold for any of
    /// its slots.
    fn execute_in_order<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        with: RouteContext<'_, C>,
    ) -> Step {
        let (scope, is_write) = self.scope_of(idx, session, with.node);
        let touched = Touched { scope: &scope, is_write };
        if session.guest.is_none() {
            return self.execute_touching(idx, (read, session), touched, with);
        }
        // Forwarded requests for a slot execute in arrival order, so none may overtake one that is
        // on hold.
        let mut waiting = self.held.iter().filter(|(slot, _)| scope.slots().contains(slot));
        let step = if waiting.next().is_none_or(|(_, first)| *first == read.connection) {
            self.execute_touching(idx, (read, session), touched, with)
        } else {
            self.hold(idx, session, Fault::NotServed, with)
        };
        if step != Step::Held {
            self.held.retain(|held| held.1 != read.connection);
            return step;
        }
        for &slot in scope.slots() {
            if !self.held.contains(&(slot, read.connection)) {
                self.held.push((slot, read.connection));
            }
        }
        step
    }

    fn execute_touching<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        touched: Touched<'_>,
        with: RouteContext<'_, C>,
    ) -> Step {
        let slots = touched.scope.slots();
        let is_behind = session.backlog.as_ref().is_some_and(|it| it.is_ahead(slots));
        let asked_by = session.guest.map_or(MapIdx(0), |guest| guest.map);
        let is_elsewhere = is_behind || asked_by != MapIdx(0) && asked_by != with.view.map.idx;
        let admission = match touched.scope {
            Scope::Session => {
                let access = &mut Access::each(with.cells);
                self.execute_one(idx, session, access, (with.node, with.now));
                return Step::Done;
            }
            _ if is_elsewhere => Err(Admission::Elsewhere(None)),
            _ if session.guest.is_some() && !self.may_begin(idx, session, touched, with) => Ok(()),
            Scope::Everywhere if session.guest.is_some() || session.is_cluster_view() => {
                self.walk(idx, (read, session), touched.is_write, with)
            }
            Scope::Everywhere => Err(Admission::Elsewhere(None)),
            Scope::Slot(_) | Scope::Slots(_) => {
                self.execute_here(idx, (read, session), (slots, touched.is_write), with)
            }
        };
        match admission {
            Err(Admission::Elsewhere(_)) if session.incoming.is_some() => {
                // The slot moved while the value was being received. The request has had no effect.
                self.refuse(idx, session, Fault::NotServed, with)
            }
            Ok(()) => {
                session.held_since = None;
                Step::Done
            }
            // Without a current map, the member that is listed as primary may be gone too.
            Err(Admission::Elsewhere(_) | Admission::Held) if is_down(session, &with) => {
                self.hold(idx, session, Fault::Down, with)
            }
            Err(Admission::Elsewhere(_)) => {
                self.send_elsewhere(idx, (read, session), (touched, is_behind), with)
            }
            Err(Admission::Held) => self.hold(idx, session, Fault::NotServed, with),
            Err(Admission::TooFewCopies) => self.hold(idx, session, Fault::TooFewCopies, with),
        }
    }

    /// Returns the slots that request `idx` touches, and whether it may write.
    pub(super) fn scope_of(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
    ) -> (Scope, bool) {
        if session.incoming.as_ref().is_some_and(|incoming| incoming.is_too_long()) {
            return (Scope::Session, false);
        }
        match (&self.requests[idx].what, &session.speaks) {
            (
                RequestKind::Resp { args, command: Some(id), is_inline, .. },
                ProtocolState::Resp(resp),
            ) => {
                let input = if *is_inline { &self.inline } else { &self.input };
                let args = Args { input, ranges: &self.ranges[args.clone()] };
                if !resp.is_authenticated || !id.command().takes(args.len()) {
                    return (Scope::Session, false);
                }
                match (&resp.queue, id) {
                    (Some(queue), CommandId::Exec) if !queue.is_broken => {
                        let watched = resp.watched.values().map(|watched| watched.at.slot);
                        let is_write = queue.iter().any(|(id, _)| id.command().is_write());
                        (split::scope_of_queue(queue, watched, node.hash_seed), is_write)
                    }
                    (Some(_), _) => (Scope::Session, false),
                    // Reject an internal command locally. If it were forwarded, the peer would
                    // trust it as coming from this member.
                    (None, id)
                        if id.resolve(args.get(1)).traits.has(Traits::INTERNAL)
                            && !resp.record.is_of_node() =>
                    {
                        (Scope::Session, false)
                    }
                    (None, id) => {
                        (split::scope(*id, args, node.hash_seed), split::is_write(*id, args))
                    }
                }
            }
            // Reject an unauthorized request locally, because the primary treats forwarded requests
            // as authorized.
            (RequestKind::Http { is_let_in: false, .. }, _) => (Scope::Session, false),
            (RequestKind::Http { key, plain, head, .. }, ProtocolState::Http(_)) => {
                let head = &self.input[head.clone()];
                let is_read = match plain {
                    Some(plain) => matches!(plain.method, Method::Get | Method::Head),
                    None => head.starts_with(b"GET ") || head.starts_with(b"HEAD "),
                };
                (Scope::Slot(key.slot), !is_read)
            }
            _ => (Scope::Session, false),
        }
    }

    /// Executes a request if this member is the serving primary of all its `slots`.
    fn execute_here<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        (slots, is_write): (&[Slot], bool),
        with: RouteContext<'_, C>,
    ) -> Result<(), Admission> {
        let RouteContext { cells, node, now, .. } = with;
        let shards = slots.iter().map(|&slot| cells.shard_of(slot)).collect();
        let namespace = self.namespace_of((idx, is_write), session, with);
        let mut access = Access::holding(cells, shards);
        for &slot in slots {
            let admitted = access.read(slot, |cell| {
                if is_write {
                    cell.may_write(slot, now)?;
                }
                // A write needs read admission too. Deleting a missing key or failing a condition
                // only reads, so no backup acknowledgment would reveal that another member has
                // become the primary.
                cell.may_read(slot, namespace, now)
            });
            if is_write && admitted == Err(Admission::Held) {
                let is_new = session.held_since.is_none();
                for &slot in slots {
                    access.write(slot, |cell, _| cell.recall(slot, now, is_new));
                }
            }
            admitted?;
        }
        let from = (self.output.bytes.len(), self.output.inserts.len());
        // Capture this first, because the command may change the namespace or protocol.
        let spoken = Spoken::of(session);
        let step = if let [slot] = slots { Some(*slot) } else { None };
        if let Some(slot) = step {
            access.write(slot, |cell, _| cell.begin_step(slot));
        }
        self.execute_one(idx, session, &mut access, (node, now));
        if let Some(slot) = step {
            access.write(slot, |cell, _| cell.end_step());
            let is_short = self.output.inserts.len() == from.1
                && self.output.bytes.len() - from.0 <= ANSWER_LEN_MAX;
            if !is_write && namespace.is_none() && is_short {
                self.lend(idx, session, &mut access, (slot, now));
            }
        }
        let key = self.only_key(idx, session, node);
        let gate = |&slot: &Slot| {
            let gate = match namespace {
                None => access.read(slot, |cell| cell.gate(slot, None, key.as_slice())),
                Some(_) => access.write(slot, |cell, _| {
                    let confirmed = cell.confirm(slot, namespace, now);
                    confirmed.or_else(|| cell.gate(slot, namespace, key.as_slice()))
                }),
            };
            gate.map(|gate| (slot, gate))
        };
        let gates: Gates = slots.iter().filter_map(gate).collect();
        // A read can also append to the log, when it finds an expired entry.
        if is_write || !gates.is_empty() {
            slots.iter().for_each(|&slot| self.dirty.insert(cells.shard_of(slot)));
        }
        // A pending read reply may be invalidated, and the read must then be retried on another
        // member.
        let is_repeated = !is_write && !gates.is_empty();
        let frame = if is_repeated { self.frame_of(idx, read, spoken) } else { None };
        let gated = Gated { gates, is_write, again: frame.zip(step) };
        self.await_commits(read.connection, from, gated, &mut access);
        Ok(())
    }

    /// Grants a hot-key lease on the reply just written, if the peer requested one and the entry
    /// does not expire soon.
    fn lend<C: ShardLocks>(
        &self,
        idx: usize,
        session: &mut Session,
        access: &mut Access<'_, C>,
        (slot, now): (Slot, Now),
    ) {
        let wants = |guest: &&mut ForwardedOrigin| guest.loan == Loan::Wanted;
        let Some(guest) = session.guest.as_mut().filter(wants) else { return };
        let what = &self.requests[idx].what;
        let key = if let RequestKind::Resp { args, key: Some(at), namespace, .. } = what {
            let bytes = &self.input[self.ranges[args.start + 1].clone()];
            Key { namespace: *namespace, bytes, at: *at }
        } else if let RequestKind::Http { head, key, plain: Some(plain), .. } = what {
            let bytes = &self.input[head.clone()][plain.key.clone()];
            Key { namespace: plain.namespace, bytes, at: *key }
        } else {
            return;
        };
        let stays = access.read(slot, |cell| {
            let Lookup::Hit(entry) = cell.peek(key, now) else { return false };
            let (Deadlines { hard, soft }, clock) = (entry.deadlines(), cell.clock(slot, now));
            [hard, soft].into_iter().flatten().all(|end| end.remaining(clock) >= LENT_LIFE_MIN)
        });
        if stays && let Some(length) = access.write(slot, |cell, _| cell.lend(slot, now)) {
            guest.loan = Loan::Given(u32::try_from(length.as_micros()).unwrap_or(0));
        }
    }

    /// Returns the namespace of all keys of a request. Returns `None` if strict acknowledgment
    /// applies regardless of the namespace, as when all namespaces are strict.
    fn namespace_of<C: ShardLocks>(
        &self,
        (idx, is_write): (usize, bool),
        session: &Session,
        with: RouteContext<'_, C>,
    ) -> Option<NamespaceId> {
        if with.view.map.is_strict() {
            return None;
        }
        match (&self.requests[idx].what, &session.speaks) {
            // These commands may touch several databases.
            (RequestKind::Resp { command: Some(id), .. }, _)
                if id.command().traits.has(Traits::CROSS_DATABASE) =>
            {
                None
            }
            // The next step of a multi-step command relies on this write, so it must be committed
            // even in a relaxed namespace.
            (RequestKind::Resp { command: Some(CommandId::Cluster), .. }, _) if is_write => None,
            (RequestKind::Resp { .. }, ProtocolState::Resp(resp)) => Some(resp.namespace),
            (RequestKind::Http { plain: Some(plain), .. }, _) => Some(plain.namespace),
            (RequestKind::Http { head, .. }, _) => {
                let request = Decoder::new().decode(&self.input[head.clone()]).ok()??;
                http::namespace_of(&request, with.node)
            }
            _ => None,
        }
    }

    /// Returns the key of a request that has exactly one.
    fn only_key<'a>(&'a self, idx: usize, session: &Session, node: &NodeState) -> Option<Key<'a>> {
        match (&self.requests[idx].what, &session.speaks) {
            (
                RequestKind::Resp { args, command: Some(id), is_inline: false, .. },
                ProtocolState::Resp(resp),
            ) if Args { input: &self.input, ranges: &self.ranges[args.clone()] }
                .key_idxs(id.command())
                .eq([1]) =>
            {
                let bytes = self.input.get(self.ranges.get(args.start + 1)?.clone())?;
                Some(Key { namespace: resp.namespace, bytes, at: node.hash_seed.key(bytes) })
            }
            (RequestKind::Http { key, .. }, ProtocolState::Http(_)) => {
                Some(Key { namespace: NamespaceId::DEFAULT, bytes: &[], at: *key })
            }
            _ => None,
        }
    }

    /// Holds back the reply that starts at output position `from` until all `gates` are committed.
    pub(super) fn await_commits<C: ShardLocks>(
        &mut self,
        connection: usize,
        from: (usize, usize),
        Gated { gates, is_write, again }: Gated,
        access: &mut Access<'_, C>,
    ) {
        let left = u32::try_from(gates.len()).unwrap_or(u32::MAX);
        if left == 0 {
            return;
        }
        let first = self.take_tickets(left);
        for (number, (slot, gate)) in (0u32..).zip(gates) {
            let ticket = ticket(self.worker, connection, first.wrapping_add(number));
            access.write(slot, |cell, _| cell.wait(slot, gate, ticket, is_write));
        }
        let first_ticket = ticket(self.worker, connection, first);
        let again =
            again.map(|(frame, slot)| Box::new(Scatter::of_read(frame, first_ticket, slot)));
        self.wait(from, first, Waits::Commits { left, is_write, again });
    }

    /// Marks the reply that starts at output position `from` as pending.
    pub(super) fn wait(&mut self, from: (usize, usize), first: u32, waits: Waits) {
        // An executed request without output means that replies are turned off, so errors are
        // suppressed too.
        let is_silent = matches!(waits, Waits::Commits { .. })
            && from == (self.output.bytes.len(), self.output.inserts.len());
        self.waiting.push(Waiting {
            bytes: from.0..self.output.bytes.len(),
            inserts: from.1..self.output.inserts.len(),
            reply: reply_queue::Waiting { first, waits, is_silent, is_head: false },
        });
    }

    /// Marks the reply to a plain write, which starts at `from`, as pending. Merges it with the
    /// preceding write replies if possible.
    fn wait_for_write(&mut self, from: (usize, usize), first: u32) {
        let (end, inserts) = (self.output.bytes.len(), self.output.inserts.len());
        if end == from.0 {
            // The client has turned replies off.
            return self.wait(from, first, Waits::Commits { left: 1, is_write: true, again: None });
        }
        if let Some(Waiting { bytes, inserts: own, reply }) = self.waiting.last_mut()
            && bytes.end == from.0
            && own.end == from.1
            && reply.first.wrapping_add(reply.waits.tickets()) == first
            && reply.join(bytes.len(), end - from.0)
        {
            bytes.end = end;
            return;
        }
        let reply = reply_queue::Waiting::of_write(first);
        self.waiting.push(Waiting { bytes: from.0..end, inserts: from.1..inserts, reply });
    }

    /// Reserves `count` consecutive ticket numbers and returns the first.
    pub(super) fn take_tickets(&mut self, count: u32) -> u32 {
        let first = self.ticket_next;
        self.ticket_next = first.wrapping_add(count);
        first
    }

    /// Marks the shard as dirty after a plain write, and holds back the reply that starts at `from`
    /// until the write commits.
    pub(super) fn written(
        &mut self,
        connection: usize,
        (from, slot, gate): ((usize, usize), Slot, Option<Seq>),
        cell: &mut ShardState,
        shard: usize,
    ) {
        self.dirty.insert(shard);
        if let Some(gate) = gate {
            let first = self.take_tickets(1);
            cell.wait(slot, gate, ticket(self.worker, connection, first), true);
            self.wait_for_write(from, first);
        }
    }

    /// Puts a request on hold until it can be executed. After [`HOLD`], rejects it with `why`.
    fn hold<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        why: Fault,
        with: RouteContext<'_, C>,
    ) -> Step {
        let since = *session.held_since.get_or_insert(with.now.instant);
        if with.now.instant.since(since) < HOLD {
            return Step::Held;
        }
        self.refuse(idx, session, why, with)
    }

    /// Replies to request `idx` with the error for `why`.
    pub(super) fn refuse<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        why: Fault,
        with: RouteContext<'_, C>,
    ) -> Step {
        session.held_since = None;
        // Drop the request's large value, so that the next request does not pick it up.
        session.incoming = None;
        let from = (self.output.bytes.len(), self.output.inserts.len());
        let is_led = with.view.is_led(with.now.instant);
        let words = SessionWords::of(session, with.node, is_led);
        words.fault(why, self.is_head(idx), &mut self.output);
        self.end_refused(idx, session, from, with);
        session.fate = self.fate_after(idx);
        Step::Done
    }

    /// Updates the session after a rejected request as execution would have: ends the transaction
    /// and applies `CLIENT REPLY` to the error that starts at `from`.
    pub(super) fn end_refused<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        from: (usize, usize),
        with: RouteContext<'_, C>,
    ) {
        let ProtocolState::Resp(resp) = &mut session.speaks else { return };
        resp.queue = None;
        if matches!(
            self.requests[idx].what,
            RequestKind::Resp { command: Some(CommandId::Exec), .. }
        ) {
            forget_watched(resp, &mut Access::each(with.cells));
        }
        if resp.replies != Replies::On {
            self.output.truncate(from.0, from.1);
        }
        if resp.replies == Replies::SkipNext {
            resp.replies = Replies::On;
        }
    }

    /// Returns whether request `idx` is an HTTP `HEAD` request.
    fn is_head(&self, idx: usize) -> bool {
        match &self.requests[idx].what {
            RequestKind::Http { plain: Some(plain), .. } => plain.method == Method::Head,
            RequestKind::Http { head, .. } => self.input[head.clone()].starts_with(b"HEAD "),
            RequestKind::Resp { .. }
            | RequestKind::RespBroken(_)
            | RequestKind::HttpRefused(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => false,
        }
    }

    /// Moves the connection's unreleased output from the batch into its reply queue.
    fn keep(&mut self, session: &mut Session, now: Instant) {
        let backlog = session.backlog.get_or_insert_default();
        let from = self.handed_out;
        let (bytes, inserts, mut at) = (&self.output.bytes, &self.output.inserts, from);
        backlog.reserve(self.waiting.len(), bytes.len() - from.0);
        for Waiting { bytes: own, inserts: large, reply } in self.waiting.drain(..) {
            backlog.push_ready(&bytes[at.0..own.start], &inserts[at.1..large.start], at.0, now);
            at = (own.end, large.end);
            backlog.push(reply, &bytes[own.clone()], &inserts[large], own.start, now);
        }
        backlog.push_ready(&bytes[at.0..], &inserts[at.1..], at.0, now);
        self.output.truncate(from.0, from.1);
    }

    /// Queues the connection's replies that must wait, and releases those that are ready into the
    /// output.
    pub(super) fn keep_back<C: ShardLocks>(
        &mut self,
        session: &mut Session,
        with: RouteContext<'_, C>,
    ) {
        if !self.waiting.is_empty() || session.backlog.is_some() {
            self.keep(session, with.now.instant);
        }
        self.advance(session, Resume::Next, with);
        if let Some(mut backlog) = session.backlog.take() {
            let is_led = with.view.is_led(with.now.instant);
            let before = backlog.answers_len();
            backlog.leave(&SessionWords::of(session, with.node, is_led), &mut self.output);
            // If the session took priority for a peer's reply, that reply may now have been
            // released.
            session.is_served |= backlog.answers_len() < before || backlog.is_empty();
            session.backlog = Some(backlog).filter(|backlog| !backlog.is_empty());
        }
        self.handed_out = (self.output.bytes.len(), self.output.inserts.len());
    }

    /// Sends the session's pending requests to other members, and advances a multi-step command
    /// whose step has completed.
    pub(super) fn advance<C: ShardLocks>(
        &mut self,
        session: &mut Session,
        whose: Resume,
        with: RouteContext<'_, C>,
    ) {
        while let Some(mut backlog) = session.backlog.take() {
            backlog.resume(whose, with.now.instant, || session.has_room_for_next(&with.node.held));
            let backlog = session.backlog.insert(backlog);
            backlog.look(with.now.instant, with.view, |to, frame| {
                if to == with.view.me {
                    with.cells.request_here(to, frame);
                } else {
                    with.cells.send_request(to, frame);
                }
            });
            let Some(round) = backlog.take_round() else { return };
            self.end_round(*round, session, with);
            self.keep(session, with.now.instant);
        }
    }

    /// Flushes the pending replication messages and notifications of the batch's dirty shards.
    pub(super) fn settle<C: ShardLocks>(&mut self, cells: &C, now: Now) {
        for shard in std::mem::take(&mut self.dirty).iter() {
            cells.settle(&mut cells.write(shard), now);
        }
    }
}

/// Returns whether a Redis Cluster client must get `CLUSTERDOWN`, because this node has no valid
/// metadata lease.
fn is_down<C: ShardLocks>(session: &Session, with: &RouteContext<'_, C>) -> bool {
    session.is_cluster_view() && !with.view.has_meta_lease(with.now.instant)
}

/// Returns whether a plain write to `slot` can be executed immediately on a replicated shard.
pub(super) fn is_admitted(
    cell: &ShardState,
    slot: Slot,
    now: Now,
    backlog: Option<&ReplyQueue>,
) -> bool {
    let may_pass = !backlog.is_some_and(ReplyQueue::is_behind);
    may_pass && cell.may_write(slot, now).is_ok()
}
