//! Holds a request while a [transaction across slots](crate::cross_slot) has locked its
//! keys.

use ringhold_cluster::replication::Admission;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::access::Access;
use ringhold_shard::intents::{AttemptId, Contention, Locks, Mode};
use ringhold_shard::messaging::caller::PriorityLock;
use ringhold_wire::resp::table::{Command, CommandId};

use super::RequestBatch;
use super::route::{Footprint, RouteContext};
use crate::commands::collections::blocking::locks::locks_for_pop;
use crate::cross_slot::message::Header;
use crate::cross_slot::program::add_locks;
use crate::cross_slot::survey::Step;
use crate::input::footprint::addressed_slot;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::Counter;

/// The locks that a request needs in each of its slots.
struct LockRequest {
    locks: Locks,
    /// The age and the id of its attempt. A plain request has none.
    rank: Option<(u64, AttemptId)>,
    /// Whether it holds no lock, so that it may wait for an older attempt.
    may_wait: bool,
}

impl LockRequest {
    fn plain(locks: Locks) -> Self {
        Self { locks, rank: None, may_wait: true }
    }
}

/// Returns the locks for the watched keys of an open transaction, and for some of its commands.
pub(super) fn queue_locks(
    session: &Session,
    node: &NodeState,
    is_locking: impl Fn(&Command) -> bool,
) -> Locks {
    let mut locks = Locks::default();
    if let ProtocolState::Resp(resp) = &session.protocol
        && let Some(queue) = &resp.queue
    {
        for (id, args) in queue.iter().filter(|(id, args)| is_locking(id.resolve(args.get(1)))) {
            add_locks(id, args, node.hash_seed, &mut locks);
        }
        resp.watched.values().for_each(|it| locks.add(Some(it.at.hash), Mode::Read));
    }
    locks
}

impl RequestBatch {
    /// Returns whether request `idx` belongs to the commit protocol.
    #[inline]
    pub(super) fn is_transaction_message(&self, idx: usize) -> bool {
        self.command_of(idx).is_some_and(|(id, args)| {
            addressed_slot(id, args).is_some() || Step::of(id, args).is_some()
        })
    }

    /// Returns the header of request `idx` if it is a step of the commit protocol in one slot.
    pub(super) fn header_of(&self, idx: usize) -> Option<Header> {
        let (id, args) = self.command_of(idx)?;
        addressed_slot(id, args).and_then(|_| Header::of(args))
    }

    pub(super) fn is_prepare(&self, idx: usize) -> bool {
        matches!(self.header_of(idx), Some(Header::Prepare { .. }))
    }

    /// Raises the fence that request `idx` asks for, if any, and checks that it need not wait.
    pub(super) fn admit_to_all_keys(
        &self,
        idx: usize,
        ctx: RouteContext<'_>,
    ) -> Result<(), Admission> {
        let step = self.command_of(idx).and_then(|(id, args)| Step::of(id, args));
        if let Some(Step::Await { id, since_us, is_alone }) = step {
            let rank = is_alone.then_some((since_us, id));
            let is_early = |idx| ctx.shards.read(idx).is_fence_early(rank, ctx.now.instant);
            return if (0..ctx.shards.count()).any(is_early) {
                Err(Admission::Held)
            } else {
                Ok(())
            };
        }
        let Some(Step::Read { id, since_us, is_alone }) = step else { return Ok(()) };
        let mut access = Access::holding(ctx.shards, 0..ctx.shards.count());
        match access.raise_fence((since_us, id), ctx.view.map.idx, ctx.now.instant) {
            Contention::Free => Ok(()),
            Contention::Yield if !is_alone => Ok(()),
            Contention::Yield | Contention::Wait => Err(Admission::Held),
        }
    }

    /// Checks that request `idx`, whose shards are held, need not wait for a lock.
    #[inline(never)]
    pub(super) fn admit_to_keys(
        &mut self,
        (idx, footprint): (usize, Footprint<'_>),
        session: &Session,
        access: &mut Access<'_>,
        ctx: RouteContext<'_>,
    ) -> Result<(), Admission> {
        let Some(LockRequest { locks, rank, may_wait }) =
            self.lock_request((idx, footprint), session, access, ctx)
        else {
            return Ok(());
        };
        let (mut must_wait, now) = (false, ctx.now.instant);
        for &slot in footprint.scope.slots() {
            self.dirty.insert(ctx.shards.shard_of(slot));
            access.write(slot, |shard, _| {
                if !shard.has_locks(slot) {
                    return;
                }
                let contention = shard.contention(slot, &locks, rank, now);
                if contention == Contention::Wait || contention == Contention::Yield && may_wait {
                    must_wait = true;
                    shard.await_locks(slot, &locks, rank, now);
                } else {
                    shard.end_wait(slot, &locks, rank);
                }
            });
        }
        if must_wait && session.held_since.is_none() {
            mark("transaction.lock-wait");
            self.counts.add(Counter::LockWaits, 1);
        }
        if must_wait { Err(Admission::Held) } else { Ok(()) }
    }

    /// Returns `None` if request `idx` never waits.
    fn lock_request(
        &self,
        (idx, footprint): (usize, Footprint<'_>),
        session: &Session,
        access: &Access<'_>,
        ctx: RouteContext<'_>,
    ) -> Option<LockRequest> {
        if self.is_transaction_message(idx) {
            return match self.header_of(idx)? {
                Header::Prepare { id, since_us, locks, is_alone } => {
                    Some(LockRequest { locks, rank: Some((since_us, id)), may_wait: is_alone })
                }
                Header::Read { locks } if !without(Rule::ReadOnlyWaits) => {
                    Some(LockRequest::plain(locks))
                }
                // It probably needs no other slot, and must not get the limits of those that do.
                Header::Begin { is_confined: true, .. } => {
                    Some(LockRequest::plain(Locks::exclusive()))
                }
                Header::Begin { .. }
                | Header::Read { .. }
                | Header::Query { .. }
                | Header::Resolve { .. } => None,
            };
        }
        if without(if footprint.is_write { Rule::WritesWait } else { Rule::ReadsWait }) {
            return None;
        }
        self.lock_request_of_pop(idx, session, access, ctx)
            .or_else(|| Some(LockRequest::plain(self.locks_of(idx, footprint, session, ctx.node))))
    }

    /// Returns `None` unless request `idx` is a blocking pop that differs from a plain write.
    fn lock_request_of_pop(
        &self,
        idx: usize,
        session: &Session,
        access: &Access<'_>,
        ctx: RouteContext<'_>,
    ) -> Option<LockRequest> {
        let (attempt, request, keys) = self.attempt_of(idx, session, ctx.node)?;
        let slot = keys.first().filter(|_| !request.is_stream_read())?.at.slot;
        let is_second = attempt.lock.is_some_and(|lock| lock.id.anchor == slot);
        let (locks, mode) = access.read(slot, |shard| locks_for_pop(&keys, shard, ctx.now));
        let rank = attempt.lock.map(PriorityLock::rank);
        (mode == Mode::Read || is_second).then_some(LockRequest {
            locks,
            rank,
            may_wait: !is_second,
        })
    }

    fn locks_of(
        &self,
        idx: usize,
        footprint: Footprint<'_>,
        session: &Session,
        node: &NodeState,
    ) -> Locks {
        let (mut locks, seed) = (Locks::default(), node.hash_seed);
        match self.command_of(idx) {
            Some((CommandId::Exec, _)) => return queue_locks(session, node, |_| true),
            Some((id, args)) => add_locks(id, args, seed, &mut locks),
            None => {
                let mode = if footprint.is_write { Mode::Write } else { Mode::Read };
                locks.add(self.requests[idx].key().map(|at| at.hash), mode);
            }
        }
        locks
    }
}
