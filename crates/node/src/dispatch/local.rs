//! Executes a request on the member that is the primary of all its slots.
//!
//! Their shards stay locked from the admission check to the end of execution, so the check cannot
//! become stale. The reply then waits until the state that it reveals is committed.

use ringhold_cluster::replication::Admission;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::args::Args;
use ringhold_request::output::OutputPosition;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_shard::effect::Record;
use ringhold_shard::locks::Shards;
use ringhold_shard::records::RequestId;
use ringhold_store::entry::Lookup;
use ringhold_types::entry::Deadlines;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::Decoder;
use ringhold_wire::resp::table::{CommandId, Traits};

use super::messaging::Outgoing;
use super::pending::{Gated, Gates};
use super::recording::{Recorded, Resend};
use super::route::{Footprint, RouteContext};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::authorize::http::namespace_of;
use crate::connection::ConnectionState;
use crate::cross_slot::message::{RECORDED_DRAFT_LEN_MAX, YIELD};
use crate::forward::client_context::ClientContext;
use crate::forward::hot_key_cache::LEASED_REPLY_LEN_MAX;
use crate::forward::reply_queue::direct::Target;
use crate::forward::slot_order::RECORDED_READ_LEN_MAX;
use crate::session::{HotKeyLease, ProtocolState, Session};
use crate::state::NodeState;

/// Minimum remaining time to live of an entry for a hot-key lease to be granted.
const LEASED_TTL_MIN: Duration = Duration::from_secs(1);

/// Locks the shards that the session's request on `slots` needs.
#[inline]
fn lock<'c>(session: &Session, slots: &[Slot], shards: &'c Shards) -> Access<'c> {
    match (&session.protocol, slots) {
        (ProtocolState::Resp(ConnectionState { queue: Some(queue), .. }), _)
            if queue.locks_all_shards() =>
        {
            Access::holding(shards, 0..shards.count())
        }
        (_, &[slot]) => Access::holding_slot(shards, slot),
        _ => Access::holding(shards, slots.iter().map(|&slot| shards.shard_of(slot))),
    }
}

/// A request that has been executed, and whose shards are still locked.
#[derive(Clone, Copy)]
struct Executed<'a> {
    idx: usize,
    read: &'a ConnectionInput,
    footprint: Footprint<'a>,
    namespace: Option<NamespaceId>,
    /// The start of its reply.
    from: OutputPosition,
    /// The options with which it can be sent to the next primary, if it is a client's request for
    /// one slot and all of it is in the input buffer.
    client: Option<ClientContext>,
    /// For a transaction, the frame that repeats it there.
    transaction: Option<&'a [u8]>,
}

impl RequestBatch {
    /// Executes a request if this member is the serving primary of all its slots.
    pub(super) fn execute_locally(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        footprint: Footprint<'_>,
        ctx: RouteContext<'_>,
    ) -> Result<(), Admission> {
        let (slots, is_write) = (footprint.scope.slots(), footprint.is_write);
        let namespace = self.namespace_of(idx, is_write, session, ctx);
        let mut access = lock(session, slots, ctx.shards);
        let ctx = RouteContext { now: ctx.node.clock.catch_up(ctx.now), ..ctx };
        // A write needs read admission too. Deleting a missing key or failing a condition only
        // reads, so no backup acknowledgment would reveal that another member has become the
        // primary.
        slots
            .iter()
            .try_for_each(|&slot| access.read(slot, |it| it.may_read(slot, namespace, ctx.now)))?;
        let id = match self.look_up((idx, read.connection), session, slots, &mut access, ctx)? {
            Recorded::Answered => return Ok(()),
            Recorded::Execute(id) => id,
        };
        if is_write {
            admit_write(slots, session, &mut access, ctx.now)?;
            if let (&[slot], None) = (slots, &session.forwarded)
                && !access.write(slot, |it, _| it.may_record(self.next_id(ctx.view.me).origin))
            {
                return Err(Admission::Throttled);
            }
        }
        if slots.iter().any(|&slot| access.read(slot, |shard| shard.has_locks(slot))) {
            self.admit_to_keys((idx, footprint), session, &mut access, ctx)?;
        }
        if session.uses_messaging() && self.awaits_older_waiter(idx, session, &access, ctx) {
            return Err(Admission::Held);
        }
        // Capture this first, because the command may change the namespace or protocol.
        let is_resendable = session.forwarded.is_none() && session.incoming.is_none();
        let client = (is_resendable && slots.len() == 1).then(|| ClientContext::of(session));
        let frame = client
            .filter(|_| is_write)
            .and_then(|_| self.transaction_frame(idx, session, slots[0]));
        let (from, transaction) = (self.output.position(), frame.as_deref());
        let executed = Executed { idx, read, footprint, namespace, from, client, transaction };
        access.begin_steps(slots.iter().copied());
        if let (&[slot], true) = (slots, is_write && self.requests[idx].has_tag) {
            self.execute_tagged((idx, slot), session, &mut access, ctx.node, ctx.now);
        } else {
            self.execute_one(idx, session, &mut access, ctx.node, ctx.now);
        }
        let is_unanswered = session.is_deferred || session.has_program();
        let is_recorded = !is_unanswered && self.record(executed, id, session, &mut access, ctx);
        let outgoing = (!is_unanswered && session.uses_messaging())
            .then(|| Outgoing::take_from(session, slots, &mut access, ctx));
        access.end_steps();
        if session.is_deferred || is_write || is_recorded || namespace.is_some() {
            // Even a read may have found an expired entry. In a relaxed namespace no gate shows it.
            slots.iter().for_each(|&slot| self.dirty.insert(ctx.shards.shard_of(slot)));
        }
        if let Some(outgoing) = outgoing.flatten() {
            self.await_delivery(read.connection, from, (outgoing, slots), &mut access, ctx);
            return Ok(());
        } else if is_unanswered {
            return Ok(());
        }
        if without(Rule::VoteGate) && self.is_prepare(idx) {
            session.forwarded.iter_mut().for_each(|it| it.delegated_at = None);
            return Ok(());
        }
        self.offer_hot_key_lease(executed, session, &mut access, ctx);
        self.await_gates(executed, is_recorded, session, &mut access, ctx);
        Ok(())
    }

    /// Records the reply in the open step, under `id` if the request was forwarded with one.
    /// Returns whether it did.
    fn record(
        &self,
        Executed { idx, read, footprint, namespace, from, client, transaction }: Executed<'_>,
        id: Option<RequestId>,
        session: &mut Session,
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) -> bool {
        let &[slot] = footprint.scope.slots() else { return false };
        if !footprint.is_write && self.output.len_since(from) > RECORDED_READ_LEN_MAX {
            // The requests behind this read are refused until its sender has the reply.
            return false;
        }
        let may_be_resent = || {
            let key = self.only_key(idx, session, ctx.node);
            client.is_some()
                && ctx.view.map.has_records()
                && (transaction.is_some()
                    || !matches!(self.command_of(idx), Some((CommandId::Exec, _))))
                && access.read(slot, |shard| shard.will_wait(slot, namespace, key.as_slice()))
                && (footprint.is_write || self.is_followed_by_write(idx, read, slot))
        };
        let Some(id) = id.or_else(|| may_be_resent().then(|| self.next_id(ctx.view.me))) else {
            return false;
        };
        if self.output.len_since(from) > RECORDED_DRAFT_LEN_MAX && self.is_prepare(idx) {
            let record = Record { id, reply: YIELD, connection: None };
            access.write(slot, |shard, _| shard.record_reply(slot, record, ctx.now));
            session.mark_conclusive();
            return true;
        }
        access.write(slot, |shard, _| {
            self.record_reply((slot, id), from, session, shard, (ctx.node, ctx.now))
        })
    }

    /// Holds back the reply until the state that it reveals, and its record, are committed.
    fn await_gates(
        &mut self,
        Executed { idx, read, footprint, namespace, from, client, transaction }: Executed<'_>,
        is_recorded: bool,
        session: &mut Session,
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) {
        let is_final =
            is_recorded || session.recorded_request().is_some() || self.requests[idx].has_tag;
        let key = if is_final { None } else { self.only_key(idx, session, ctx.node) };
        let gate = |&slot: &Slot| {
            let gate = match namespace {
                None => access.read(slot, |shard| shard.gate(slot, None, key.as_slice())),
                Some(_) => access.write(slot, |shard, _| {
                    let confirmed = shard.confirm(slot, namespace, ctx.now);
                    confirmed.or_else(|| shard.gate(slot, namespace, key.as_slice()))
                }),
            };
            gate.map(|gate| (slot, gate))
        };
        let gates: Gates = footprint.scope.slots().iter().filter_map(gate).collect();
        gates.iter().for_each(|&(slot, _)| self.dirty.insert(ctx.shards.shard_of(slot)));
        let is_write = footprint.is_write;
        if let (&[(slot, gate)], Some(client)) = (&gates[..], client)
            && (is_recorded || !is_write)
            && let Some(resend) = transaction
                .map(|it| Resend::Frame(it.to_vec()))
                .or_else(|| self.resend_of(idx, read, client, session))
        {
            let (primary, kind) = (ctx.view.me, self.ordering_kind(idx, session, is_write));
            let target = Target { primary, slot, kind, is_recorded, map: ctx.view.map.idx };
            let (caller, reply) = ((read.connection, session), (from, gate));
            return access.write(slot, |shard, _| {
                self.await_commit_or_resend(caller, reply, target, shard, resend);
            });
        }
        self.await_commits(read.connection, from, Gated { gates, is_write }, access);
    }

    fn offer_hot_key_lease(
        &self,
        Executed { idx, read, footprint, namespace, from, .. }: Executed<'_>,
        session: &mut Session,
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) {
        let &[slot] = footprint.scope.slots() else { return };
        let is_short = self.output.inserts.len() == from.inserts
            && self.output.bytes.len() - from.bytes <= LEASED_REPLY_LEN_MAX;
        let is_wanted = session.forwarded.is_some_and(|it| it.lease == HotKeyLease::Requested);
        let may_lease = is_wanted && !footprint.is_write && namespace.is_none() && is_short;
        if may_lease && !self.would_lease_delay_others(slot, read.connection, ctx.node) {
            self.grant_hot_key_lease(idx, session, access, slot, ctx.now);
        }
    }

    /// A lease blocks the writes to its slot. A home slot holds a whole namespace, and each write
    /// in a queue of held requests would wait for the lease of the read before it.
    fn would_lease_delay_others(&self, slot: Slot, connection: usize, node: &NodeState) -> bool {
        node.layouts().is_home(slot)
            || self.held_requests.iter().any(|it| it.0 == slot && it.1 != connection)
    }

    /// Grants a hot-key lease on the reply just written, unless the entry expires soon.
    fn grant_hot_key_lease(
        &self,
        idx: usize,
        session: &mut Session,
        access: &mut Access<'_>,
        slot: Slot,
        now: Now,
    ) {
        let Some(origin) = &mut session.forwarded else { return };
        let kind = &self.requests[idx].kind;
        let key = if let RequestKind::Resp { args, key: Some(at), namespace, .. } = kind {
            let bytes = &self.input[self.ranges[args.start + 1].clone()];
            Key { namespace: *namespace, bytes, at: *at }
        } else if let RequestKind::Http { head, key, plain: Some(plain), .. } = kind {
            let bytes = &self.input[head.clone()][plain.key.clone()];
            Key { namespace: plain.namespace, bytes, at: *key }
        } else {
            return;
        };
        let is_long_lived = access.read(slot, |shard| {
            let Lookup::Hit(entry) = shard.peek(key, now) else { return false };
            let (Deadlines { hard, soft }, clock) = (entry.deadlines(), shard.clock(slot, now));
            [hard, soft].into_iter().flatten().all(|end| end.remaining(clock) >= LEASED_TTL_MIN)
        });
        if is_long_lived
            && let Some(length) =
                access.write(slot, |shard, _| shard.grant_hot_key_lease(slot, now))
        {
            origin.lease = HotKeyLease::Granted(u32::try_from(length.as_micros()).unwrap_or(0));
        }
    }

    /// Returns the namespace of all keys of a request. Returns `None` if strict acknowledgment
    /// applies regardless of the namespace, as when all namespaces are strict.
    fn namespace_of(
        &self,
        idx: usize,
        is_write: bool,
        session: &Session,
        ctx: RouteContext<'_>,
    ) -> Option<NamespaceId> {
        if ctx.view.map.is_strict() {
            return None;
        }
        match (&self.requests[idx].kind, &session.protocol) {
            // These commands may touch several databases.
            (RequestKind::Resp { command: Some(id), .. }, _)
                if id.command().traits.has(Traits::CROSS_DATABASE) =>
            {
                None
            }
            // The next step of a multi-step command relies on this write, so it must be committed
            // even in a relaxed namespace.
            (RequestKind::Resp { command: Some(CommandId::Cluster), .. }, _)
                if is_write || self.is_transaction_message(idx) =>
            {
                None
            }
            (
                RequestKind::Resp { .. } | RequestKind::Memcache { .. },
                ProtocolState::Resp(resp),
            ) => Some(resp.namespace),
            (RequestKind::Http { plain: Some(plain), .. }, _) => Some(plain.namespace),
            (RequestKind::Http { head, .. }, _) => {
                let request = Decoder::new().decode(&self.input[head.clone()]).ok()??;
                namespace_of(&request, ctx.node)
            }
            _ => None,
        }
    }

    /// Returns the key of a request that has exactly one.
    fn only_key<'a>(&'a self, idx: usize, session: &Session, node: &NodeState) -> Option<Key<'a>> {
        if let Some((_, key)) = self.decoded_key(idx, session, node) {
            return Some(key);
        }
        match (&self.requests[idx].kind, &session.protocol) {
            (
                RequestKind::Resp { args, command: Some(id), is_inline: false, .. },
                ProtocolState::Resp(resp),
            ) if Args { input: &self.input, ranges: &self.ranges[args.clone()] }
                .key_idxs(id.command())
                .eq([1])
                && !id.command().traits.has(Traits::LOCKS_ALL_SHARDS) =>
            {
                let bytes = self.input.get(self.ranges.get(args.start + 1)?.clone())?;
                Some(Key {
                    namespace: resp.namespace,
                    bytes,
                    at: node.locate(resp.namespace, bytes),
                })
            }
            (RequestKind::Http { key, .. } | RequestKind::Memcache { key: Some(key), .. }, _) => {
                Some(Key { namespace: NamespaceId::DEFAULT, bytes: &[], at: *key })
            }
            _ => None,
        }
    }
}

/// Checks whether a write to `slots` can execute, and recalls the hot-key leases that it waits for.
fn admit_write(
    slots: &[Slot],
    session: &Session,
    access: &mut Access<'_>,
    now: Now,
) -> Result<(), Admission> {
    let admitted =
        slots.iter().try_for_each(|&slot| access.read(slot, |it| it.may_write(slot, now)));
    if admitted == Err(Admission::Held) {
        let is_new = session.held_since.is_none();
        slots.iter().for_each(|&slot| access.write(slot, |it, _| it.recall(slot, now, is_new)));
    }
    admitted
}
