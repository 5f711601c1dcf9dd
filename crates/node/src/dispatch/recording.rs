//! The primary's part in exactly-once requests: it looks a request up before it executes it, and
//! records the reply with the changes (docs/design/exactly-once.md).

use std::ops::Range;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, RequestMode, SHORT_LEN_MAX, Sequence, set_ticket,
    ticket,
};
use ringhold_request::output::{OutputPosition, copy_inserts};
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_shard::effect::Record;
use ringhold_shard::records::{Origin, RequestId, UNRECORDED, Verdict};
use ringhold_types::id::{MapIdx, Member, NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::Routing;

use super::pending::Gated;
use super::route::{Footprint, RouteContext};
use super::{ConnectionInput, RequestBatch, settlement};
use crate::commands::BatchContext;
use crate::cross_slot::message::Header;
use crate::cross_slot::program;
use crate::forward::client_context::ClientContext;
use crate::forward::reply_queue::Dependency;
use crate::forward::reply_queue::direct::Target;
use crate::forward::scripts;
use crate::input::footprint::{self, Kind, Scope};
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

/// Number of requests that are searched for a write behind a local read.
const LOOKAHEAD: usize = 32;

/// How a forwarded request that is to be recorded continues.
#[derive(Clone, Copy, Debug)]
pub(super) enum Recorded {
    /// It executes, and its reply is recorded under this id, if there is one.
    Execute(Option<RequestId>),
    /// Its reply has been written.
    Answered,
}

/// A write that has been executed on a fast path.
#[derive(Debug)]
pub(super) struct PlainWrite {
    /// The start of its reply in the output.
    pub(super) from: OutputPosition,
    pub(super) slot: Slot,
    pub(super) namespace: NamespaceId,
    /// Set if the write is to be recorded, in which case its step is open.
    pub(super) id: Option<RequestId>,
    /// The request in the input buffer.
    pub(super) bytes: Range<usize>,
}

/// A client's request as it would be sent to the next primary.
#[derive(Debug)]
pub(super) enum Resend {
    /// Unchanged, as this range of the input buffer.
    Input(NamespaceId, ClientProtocol, Range<usize>),
    /// As this frame, which lacks its ticket.
    Frame(Vec<u8>),
}

impl Session {
    /// Returns the origin and sequence of a forwarded request that is to be recorded.
    #[inline]
    pub(crate) fn recorded_request(&self) -> Option<(Origin, Sequence)> {
        let forwarded = self.forwarded.as_ref()?;
        let sequence = forwarded.sequence.filter(|it| it.number != 0)?;
        Some((settlement::origin(forwarded.from, forwarded.worker), sequence))
    }

    /// Leaves the reply to the requester if that is the only backup of `slot`, and if the reply
    /// waits for the commit and nothing else. Returns the index of the client's connection if so.
    #[inline]
    fn delegate_reply(&mut self, slot: Slot, shard: &ShardState, node: &NodeState) -> Option<u32> {
        // Messages and invalidations leave the primary at the commit, ahead of the reply.
        let has_messages = self.uses_messaging() || node.broker.is_observing();
        let origin = self.forwarded.as_mut().filter(|_| !has_messages)?;
        let connection = origin.connection.filter(|_| shard.may_delegate(slot, origin.from))?;
        origin.delegated_at = Some(node.settlements.view_count());
        Some(connection)
    }

    /// Notes that the reply to a forwarded request holds for all its sends.
    #[inline]
    pub(super) fn mark_conclusive(&mut self) {
        self.forwarded.iter_mut().for_each(|origin| origin.is_conclusive = true);
    }
}

impl RequestBatch {
    /// Answers request `idx` from its record if it has been executed. The caller holds the shards
    /// of `slots`, which this member serves.
    ///
    /// # Errors
    ///
    /// [`Admission`] if the request must not execute now.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        (idx, connection): (usize, usize),
        session: &mut Session,
        slots: &[Slot],
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) -> Result<Recorded, Admission> {
        let Some((origin, sequence)) = session.recorded_request() else {
            return Ok(Recorded::Execute(None));
        };
        let &[slot] = slots else {
            // Each slot replicates on its own, so a failover may have kept only some of the
            // changes.
            if sequence.may_be_applied {
                session.mark_conclusive();
                self.reject(idx, session, Fault::InDoubt, ctx);
                return Ok(Recorded::Answered);
            }
            return Ok(Recorded::Execute(None));
        };
        let (from, shard) = (self.output.position(), access.held(slot).expect("the shard is held"));
        match shard.check_request(slot, origin, &sequence) {
            Verdict::Refused => return Err(Admission::Elsewhere(None)),
            // A program's messages leave when it is resolved, and later ones must follow.
            Verdict::Executed(_)
                if matches!(self.header_of(idx), Some(Header::Begin { .. }))
                    && shard.is_resolving(slot, session.held_since.unwrap_or(ctx.now.instant)) =>
            {
                return Err(Admission::Held);
            }
            Verdict::Executed(UNRECORDED) => drop(self.reject(idx, session, Fault::InDoubt, ctx)),
            Verdict::Executed(reply) => self.output.bytes.extend_from_slice(reply),
            Verdict::New => {
                let id = RequestId { origin, number: sequence.number };
                // The records that fill the memory may be the replies of decided transactions,
                // which are settled only after these steps.
                let may_record = access.write(slot, |shard, _| shard.may_record(origin))
                    || matches!(
                        self.header_of(idx),
                        Some(Header::Query { .. } | Header::Resolve { .. })
                    );
                return may_record
                    .then_some(Recorded::Execute(Some(id)))
                    .ok_or(Admission::Throttled);
            }
        }
        session.mark_conclusive();
        if self.hold_recorded_reply((idx, connection, session), from, slot, access, ctx) {
            return Ok(Recorded::Answered);
        }
        let gate = access.read(slot, |shard| shard.gate(slot, None, &[]));
        let gates = gate.filter(|_| !without(Rule::RecordGate)).map(|gate| (slot, gate));
        let gated = Gated { gates: gates.into_iter().collect(), is_write: true };
        self.await_commits(connection, from, gated, access);
        Ok(Recorded::Answered)
    }

    /// Returns the id under which a plain write is recorded, if any. Returns `Err` if the write
    /// needs the general path.
    #[inline]
    pub(super) fn admit_plain_write(
        &self,
        slot: Slot,
        session: &Session,
        shard: &mut ShardState,
        namespace: NamespaceId,
    ) -> Result<Option<RequestId>, Admission> {
        if let Some((origin, sequence)) = session.recorded_request() {
            let is_new = shard.check_request(slot, origin, &sequence) == Verdict::New;
            let id = RequestId { origin, number: sequence.number };
            return (is_new && shard.may_record(origin)).then_some(Some(id)).ok_or(Admission::Held);
        }
        let view = shard.replicas().map(|replicas| replicas.view());
        let view = view.filter(|it| it.map.has_records() && session.forwarded.is_none());
        let is_resendable = |_: &_| shard.are_writes_gated(slot, Some(namespace));
        let id = view.filter(is_resendable).map(|view| self.next_id(view.me));
        id.is_none_or(|id| shard.may_record(id.origin)).then_some(id).ok_or(Admission::Throttled)
    }

    /// Records the reply to a plain write if it has an id, and holds it back until it commits.
    #[inline]
    pub(super) fn finish_plain_write(
        &mut self,
        (connection, session): (usize, &mut Session),
        PlainWrite { from, slot, namespace, id, bytes }: PlainWrite,
        shard: &mut ShardState,
        BatchContext { shards, node, now }: BatchContext<'_>,
    ) {
        self.dirty.insert(shards.shard_of(slot));
        if let Some(id) = id {
            self.record_reply((slot, id), from, session, shard, (node, now));
            shard.end_steps();
        }
        let Some(gate) = shard.gate(slot, Some(namespace), &[]) else { return };
        let Some(id) = id.filter(|_| session.forwarded.is_none()) else {
            let first = self.take_tickets(1);
            shard.wait(slot, gate, ticket(self.worker, connection, first), true);
            let commit = Dependency::Commits { remaining: 1, is_write: true };
            return match self.envelope {
                Some(_) => self.wait(from, first, commit),
                None => self.wait_for_write(from, first),
            };
        };
        let map = shard.replicas().map_or(MapIdx(0), |replicas| replicas.view().map.idx);
        let (primary, kind) = (id.origin.member, Kind::Write);
        let target = Target { primary, slot, kind, is_recorded: true, map };
        let protocol = match session.is_memcache() {
            true => ClientProtocol::Memcache,
            false => ClientContext::of(session).protocol,
        };
        let resend = Resend::Input(namespace, protocol, bytes);
        self.await_commit_or_resend((connection, session), (from, gate), target, shard, resend);
        self.queue_output(session, now.instant);
    }

    /// Records the reply that starts at `from` in the open step of `slot`. Returns false if it
    /// shows that nothing has run, and that the request will come again with its script.
    #[inline]
    pub(super) fn record_reply(
        &self,
        (slot, id): (Slot, RequestId),
        from: OutputPosition,
        session: &mut Session,
        shard: &mut ShardState,
        (node, now): (&NodeState, Now),
    ) -> bool {
        session.mark_conclusive();
        let (reply, inserts) =
            (&self.output.bytes[from.bytes..], &self.output.inserts[from.inserts..]);
        let record = Record { id, reply, connection: None };
        if self.output.len_since(from) > shard.record_len_max() {
            shard.record_reply(slot, Record { reply: UNRECORDED, ..record }, now);
        } else if !inserts.is_empty() {
            let mut whole = Vec::new();
            copy_inserts(&self.output.bytes, from.bytes, inserts, &mut whole);
            shard.record_reply(slot, Record { reply: &whole, ..record }, now);
        } else if scripts::is_missing(reply) {
            return false;
        } else {
            let is_short = reply.len() <= SHORT_LEN_MAX;
            let connection =
                if is_short { session.delegate_reply(slot, shard, node) } else { None };
            shard.record_reply(slot, Record { connection, ..record }, now);
        }
        true
    }

    /// Returns the id of a client's request that takes the next ticket.
    #[inline]
    pub(super) fn next_id(&self, me: Member) -> RequestId {
        RequestId { origin: settlement::origin(me, self.worker), number: self.number_next }
    }

    /// Returns whether request `idx` is a client's batch of writes to several slots. Only as parts
    /// does it get the records with which a deposed member can send it again.
    #[inline]
    pub(super) fn needs_records(
        &self,
        idx: usize,
        session: &Session,
        Footprint { scope, is_write }: Footprint<'_>,
        View { map, .. }: &View,
    ) -> bool {
        is_write
            && scope.slots().len() > 1
            && session.forwarded.is_none()
            && session.incoming.is_none()
            && !session.is_cluster_view()
            && map.has_records()
            && self
                .command_of(idx)
                .is_some_and(|(id, _)| matches!(id.command().routing, Routing::PerSlot(_)))
            && scope.slots().iter().any(|&slot| map.slot(slot).isr.len() > 1)
    }

    /// Returns the frame that runs the transaction which request `idx` ends on the next primary of
    /// `slot`. Returns `None` if it needs anything else of this node.
    pub(super) fn transaction_frame(
        &self,
        idx: usize,
        session: &Session,
        slot: Slot,
    ) -> Option<Vec<u8>> {
        let ProtocolState::Resp(resp) = &session.protocol else { return None };
        let is_portable =
            resp.queue.as_ref()?.iter().all(|(id, _)| id.is_keyed() && !id.runs_script())
                && resp.watched.is_empty()
                && !self.requests[idx].has_tag;
        let (_, args) = self.command_of(idx).filter(|_| is_portable)?;
        let request = program::request(slot, &Scope::Slot(slot), args, resp);
        Some(ClientContext::of(session).frame_for(session, &request, false))
    }

    /// Returns whether a write to `slot` follows soon after request `idx`.
    pub(super) fn is_followed_by_write(
        &self,
        idx: usize,
        read: &ConnectionInput,
        slot: Slot,
    ) -> bool {
        (idx + 1..read.requests.end).take(LOOKAHEAD).any(|next| {
            self.requests[next].key().is_some_and(|at| at.slot == slot)
                && self.command_of(next).is_some_and(|(id, args)| footprint::is_write(id, args))
        })
    }

    /// Holds back the reply of a client's request, which starts at `from`, until `gate` commits.
    /// Keeps the frame of `resend`, to send it to the next primary if need be. The caller
    /// must queue the output before the next request.
    #[inline]
    pub(super) fn await_commit_or_resend(
        &mut self,
        (connection, session): (usize, &mut Session),
        (from, gate): (OutputPosition, Seq),
        target: Target,
        shard: &mut ShardState,
        resend: Resend,
    ) {
        let number = self.take_tickets(1);
        let ticket = ticket(self.worker, connection, number);
        shard.wait(target.slot, gate, ticket, target.kind != Kind::Read);
        let queue = session.reply_queue.get_or_insert_with(|| self.queue_pool.take());
        let dependency = queue.keep_local(target, |out| match resend {
            Resend::Input(namespace, protocol, bytes) => {
                let (map, mode, bytes) = (MapIdx(0), RequestMode::Plain, &self.input[bytes]);
                let request = ForwardedRequest { ticket, map, namespace, protocol, mode, bytes };
                Frame::ForwardedRequest(request).encode(out);
            }
            Resend::Frame(mut frame) => {
                set_ticket(&mut frame, ticket);
                out.append(&mut frame);
            }
        });
        self.wait(from, number, dependency);
    }
}
