//! Executes a request on the member that is the primary of all its slots.
//!
//! Their shards stay locked from the admission check to the completion record, so the check cannot
//! become stale. The reply then waits until the state that it reveals is committed.

use std::sync::Arc;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::{Failure, Fault};
use ringhold_request::forward_frame::Sequence;
use ringhold_request::output::OutputPosition;
use ringhold_shard::access::Access;
use ringhold_shard::effect::Record;
use ringhold_shard::messaging::{Awaited, Message};
use ringhold_shard::observer::HeldMessages;
use ringhold_shard::records::{Origin, RequestId, UNRECORDED, Verdict};
use ringhold_shard::write_log::Brake;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::Lookup;
use ringhold_types::entry::Deadlines;
use ringhold_types::id::{NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::table::{CommandId, Traits};
use smallvec::SmallVec;

use super::Executor;
use crate::connection::source::HotKeyLease;
use crate::cross_slot::{self, CommitMessage, key_locks};
use crate::dispatch::completion::Completion;
use crate::dispatch::env::Env;
use crate::dispatch::stop::{Flow, Stop};
use crate::forward::client_context::ClientContext;
use crate::forward::hot_key_cache::LEASED_REPLY_LEN_MAX;
use crate::forward::replies::Resend;
use crate::forward::reply_queue::Dependency;
use crate::forward::reply_queue::direct::Target;
use crate::forward::slot_order::RECORDED_READ_LEN_MAX;
use crate::input::decoded::Decoded;
use crate::input::footprint;
use crate::input::request::Footprint;
use crate::session::wait::Wait;
use crate::stats::Counter;

/// Minimum remaining time to live of an entry for a hot-key lease to be granted.
const LEASED_TTL_MIN: Duration = Duration::from_secs(1);
/// Number of requests that are searched for a write behind a local read.
const LOOKAHEAD: usize = 32;

type WriteCheck = fn(&ShardState, Slot, Now) -> Result<(), Admission>;

/// A request whose shards are locked.
struct Locked<'a> {
    access: Access<'a>,
    slots: &'a [Slot],
    is_write: bool,
    /// The namespace whose acknowledgment mode applies, or `None` for the strict one.
    namespace: Option<NamespaceId>,
    /// The start of the reply.
    from: OutputPosition,
    now: Now,
}

impl<'a> Executor<'a, '_> {
    #[inline]
    pub(super) fn on_slots(&mut self) -> Flow {
        let locked = &mut self.lock();
        let Locked { slots, is_write, namespace, now, .. } = *locked;
        // A write needs read admission too. Deleting a missing key or failing a condition only
        // reads, so no backup acknowledgment would reveal that another member has become the
        // primary.
        slots.iter().try_for_each(|&slot| {
            locked.access.read(slot, |it| it.may_read(slot, namespace, now))
        })?;
        let sent_as = self.state.recorded_request();
        if let Some((origin, sequence)) = sent_as
            && self.repeat_reply(origin, sequence, locked)?
        {
            return Ok(());
        }
        self.check_shards(locked)?;
        // These come first, because the command may change the namespace or end the transaction.
        let may_resend = !self.state.is_peer() && self.state.incoming.is_none() && slots.len() == 1;
        let frame = (may_resend && is_write)
            .then(|| cross_slot::resubmit(self.request, self.state, slots[0]))
            .flatten();
        let may_resend = frame.is_some() || may_resend && !self.request.is(CommandId::Exec);
        let client = may_resend.then(|| ClientContext::of(self.state));

        locked.access.begin_batches(slots.iter().copied());
        let result = match (slots, &self.request.id) {
            (&[slot], &Some(id)) if is_write => self.run_once(id, slot, &mut locked.access, now),
            _ => self.run(&mut locked.access, now),
        };
        let is_answered =
            !matches!(result, Err(Stop::Wait(_))) && self.continuation.work().is_none();
        let id = sent_as.map(|(origin, sequence)| RequestId { origin, number: sequence.number });
        let is_recorded = is_answered && (id.is_some() || may_resend) && self.record(id, locked);
        let messages =
            (is_answered && self.state.messaging.is_some()).then(|| self.take_messages(locked));
        locked.access.end_batches();

        if result.is_err() || is_write || is_recorded || namespace.is_some() {
            // Even a read may have removed an expired entry, and a relaxed one awaits no commit.
            self.mark_dirty(slots);
        }
        if let Some(Some((messages, awaited))) = messages {
            self.await_delivery(messages, awaited, locked);
        } else if without(Rule::VoteGate) && self.is_message(CommitMessage::is_prepare) {
            self.state.peer_mut().into_iter().for_each(|it| it.delegated_at = None);
        } else if is_answered {
            if self.state.peer().is_some_and(|it| it.lease == HotKeyLease::Requested) {
                self.grant_hot_key_lease(locked);
            }
            self.await_commits(client, frame, is_recorded, locked);
        }
        result
    }

    #[inline(always)]
    fn lock(&self) -> Locked<'a> {
        let Env { shards, node, now, .. } = *self.env;
        let Footprint { ref scope, is_write, .. } = *self.footprint();
        let is_strict = self.env.cluster().map.is_strict()
            || self.request.command.is_some_and(|it| it.0.command().traits.has(Traits::CROSS_DATABASE))
            // The next round of a multi-step command or a transaction relies on this one.
            || self.request.is(CommandId::Cluster) && (is_write || self.is_message(|_| true));
        let namespace = if is_strict { None } else { self.request.namespace(self.state) };
        let slots = scope.slots();
        let access = match (&self.state.transaction, slots) {
            (Some(queue), _) if queue.locks_all_shards() => {
                Access::holding(shards, 0..shards.count())
            }
            (_, &[slot]) => Access::holding_slot(shards, slot),
            _ => Access::holding(shards, slots.iter().map(|&slot| shards.shard_of(slot))),
        };
        let from = self.replies.output.position();
        Locked { access, slots, is_write, namespace, from, now: node.clock.catch_up(now) }
    }

    #[inline]
    fn is_message(&self, test: impl FnOnce(CommitMessage<'a>) -> bool) -> bool {
        CommitMessage::of(self.request).is_some_and(test)
    }

    fn mark_dirty(&mut self, slots: &[Slot]) {
        slots.iter().for_each(|&slot| self.effects.dirty.insert(self.env.shards.shard_of(slot)));
    }

    /// Returns the request's key if it has only one. Commit points go by its hash alone.
    fn hashed_key(&self) -> Option<Key<'static>> {
        self.footprint().key.map(|at| Key { namespace: NamespaceId::DEFAULT, bytes: &[], at })
    }

    /// Answers a forwarded request from its completion record. Returns false if it is to execute.
    #[inline]
    fn repeat_reply(
        &mut self,
        origin: Origin,
        sequence: Sequence,
        locked: &mut Locked<'_>,
    ) -> Flow<bool> {
        let Self { request, env, .. } = *self;
        let slot = match *locked.slots {
            [slot] => slot,
            _ if !sequence.may_be_applied => return Ok(false),
            _ => {
                // Each slot replicates on its own, so a failover may have kept only some changes.
                self.state.mark_conclusive();
                return Err(Stop::Fault(Fault::InDoubt));
            }
        };
        let shard = locked.access.held(slot).expect("the shard is locked");
        let reply = match shard.check_request(slot, origin, &sequence) {
            Verdict::Refused => return Err(Stop::PassOn),
            Verdict::Executed(reply) => reply,
            Verdict::New => {
                // The records that fill the memory may be the replies of decided transactions,
                // which are settled only after their resolution.
                let may_record = locked.access.write(slot, |shard, _| shard.may_record(origin))
                    || self.is_message(CommitMessage::is_resolution);
                return Wait::ReplicationLog.when(!may_record).map(|()| false);
            }
        };
        // A transaction's messages leave when it is resolved, and later ones must follow.
        let since = request.waiting_since.unwrap_or(locked.now.instant);
        Wait::KeyLock.when(
            self.is_message(CommitMessage::is_submission) && shard.is_resolving(slot, since),
        )?;
        match reply {
            UNRECORDED => {
                env.write_fault(Fault::InDoubt, request, self.state, &mut self.replies.output);
            }
            reply => self.replies.output.bytes.extend_from_slice(reply),
        }
        self.state.mark_conclusive();
        // The messages of the first execution may still be on their way.
        if request.runs_any(self.state, |id, _, _| id.publishes() || id.runs_script())
            || self.is_message(|_| shard.has_publications(slot))
        {
            self.await_delivery(Vec::new(), None, locked);
        } else if let Some(seq) =
            shard.commit_point(slot, None, &[]).filter(|_| !without(Rule::RecordGate))
        {
            self.replies.await_commits(locked.from, &[(slot, seq)], true, &mut locked.access);
        }
        Ok(true)
    }

    /// Checks that the slots take a write, and that nobody else has a claim on the keys.
    #[inline]
    fn check_shards(&mut self, locked: &mut Locked<'_>) -> Flow {
        let Locked { ref mut access, slots, is_write, now, .. } = *locked;
        let is_new = self.request.waiting_since.is_none();
        if is_write {
            let admitted = self.admit_write(slots, access, now)?;
            if admitted == Err(Admission::Wait) {
                slots.iter().for_each(|&slot| access.write(slot, |it, _| it.recall(slot, now)));
            }
            admitted?;
            if let (&[slot], false) = (slots, self.state.is_peer()) {
                let origin = self.replies.tickets.next_id(self.env.cluster().me).origin;
                Wait::ReplicationLog.when(!access.write(slot, |it, _| it.may_record(origin)))?;
            }
        }
        if slots.iter().any(|&slot| access.read(slot, |shard| shard.has_locks(slot)))
            && let Some(must_wait) = key_locks::must_wait(self.request, self.state, access, now)
        {
            self.mark_dirty(slots);
            if must_wait && is_new {
                mark("transaction.lock-wait");
                self.replies.counts.add(Counter::LockWaits, 1);
            }
            Wait::KeyLock.when(must_wait)?;
        }
        Ok(())
    }

    /// Returns whether the slots take a write. Every step of a transaction counts as one, but only
    /// a step that brings new writes is held back like them. It does not wait for a failed write
    /// log, because the transaction's other keys would stay locked.
    #[inline]
    fn admit_write(
        &self,
        slots: &[Slot],
        access: &Access<'_>,
        now: Now,
    ) -> Flow<Result<(), Admission>> {
        let check_all = |check: WriteCheck| {
            slots.iter().try_for_each(|&slot| access.read(slot, |shard| check(shard, slot, now)))
        };
        let admitted = check_all(ShardState::may_write);
        if admitted.is_ok() {
            return Ok(admitted);
        }
        let would_log = |key: Key<'_>, lifetime| {
            !slots.contains(&key.at.slot)
                || access.read(key.at.slot, |shard| shard.would_log(key, lifetime, now))
        };
        let is_refused = self.env.brake == Brake::Refuse;
        match CommitMessage::of(self.request) {
            None => match self.request.would_log(self.state, would_log) {
                Some(false) => Ok(check_all(ShardState::may_write_unlogged)),
                Some(true) if is_refused => Err(Stop::Fail(Failure::LOG_FAILS)),
                Some(true) | None => Ok(admitted),
            },
            Some(message) if !message.proposes_writes() => Ok(check_all(ShardState::may_append)),
            Some(message) if is_refused && message.is_prepare() => {
                Err(Stop::Fail(Failure::LOG_FAILS))
            }
            Some(_) => Ok(admitted),
        }
    }

    /// Adds a completion record, under `id` if the request was forwarded with one, or else if it
    /// may have to go to the next primary. Returns whether it did.
    fn record(&mut self, id: Option<RequestId>, locked: &mut Locked<'_>) -> bool {
        let Locked { ref mut access, slots: &[slot], is_write, namespace, from, now } = *locked
        else {
            return false;
        };
        let len = self.replies.output.len_since(from);
        let view = self.env.cluster();
        let is_later_write = |later: Decoded<'_>| {
            later.key_hash().is_some_and(|at| at.slot == slot)
                && later.command().is_some_and(|(id, args)| footprint::is_write(id, args))
        };
        let is_needed = id.is_some()
            || access.read(slot, |it| it.will_wait(slot, namespace, self.hashed_key().as_slice()))
                && (is_write || self.request.later().take(LOOKAHEAD).any(is_later_write));
        // The requests behind a long read are refused until its sender has the reply.
        if !is_needed || !is_write && len > RECORDED_READ_LEN_MAX {
            return false;
        }
        let id = id.unwrap_or_else(|| self.replies.tickets.next_id(view.me));
        let substitute = CommitMessage::of(self.request).and_then(|it| it.recorded_instead(len));
        access.write(slot, |shard, _| {
            let Some(reply) = substitute else {
                return Completion { slot, id, from, now }.record(
                    self.state,
                    self.replies,
                    shard,
                    self.env.node,
                );
            };
            self.state.mark_conclusive();
            shard.record_reply(slot, Record { id, reply, connection: None }, now);
            true
        })
    }

    /// Holds back the reply until the state that it reveals, and its record, are committed. With
    /// `client`, the request can go to the next primary, as `frame` if it is a transaction.
    fn await_commits(
        &mut self,
        client: Option<ClientContext>,
        frame: Option<Vec<u8>>,
        is_recorded: bool,
        locked: &mut Locked<'_>,
    ) {
        let Locked { ref mut access, slots, is_write, namespace, from, now } = *locked;
        let is_final =
            is_recorded || self.state.recorded_request().is_some() || self.request.id.is_some();
        let key = self.hashed_key().filter(|_| !is_final);
        let mut points = SmallVec::<(Slot, Seq), 1>::new();
        for &slot in slots {
            let confirmed = namespace
                .and_then(|_| access.write(slot, |it, _| it.confirm(slot, namespace, now)));
            if let Some(seq) = confirmed.or_else(|| {
                access.read(slot, |it| it.commit_point(slot, namespace, key.as_slice()))
            }) {
                self.mark_dirty(&[slot]);
                points.push((slot, seq));
            }
        }
        let (&[(slot, seq)], Some(client), true) = (&points[..], client, is_recorded || !is_write)
        else {
            return self.replies.await_commits(from, &points, is_write, access);
        };
        let resend =
            frame.map_or_else(|| Resend::of(self.request, self.state, client), Resend::Frame);
        let View { me, map, .. } = self.env.cluster();
        let target = Target {
            primary: *me,
            slot,
            kind: self.request.ordering(self.state),
            is_recorded,
            map: map.idx,
        };
        access.write(slot, |shard, _| {
            _ = self.replies.await_commit_or_resend(from, seq, target, shard, resend);
        });
    }

    /// Takes the messages of the request, and makes them part of its operation if it has only one.
    /// Returns `None` if the reply waits for none.
    #[inline(never)]
    fn take_messages(
        &mut self,
        locked: &mut Locked<'_>,
    ) -> Option<(Vec<Message>, Option<Awaited>)> {
        let messages = std::mem::take(&mut self.state.messaging().unpublished);
        if messages.is_empty() {
            return std::mem::take(&mut self.state.messaging().awaits_earlier)
                .then_some((messages, None));
        }
        let &[slot] = locked.slots else {
            return Some((messages, Some(Awaited::new())));
        };
        let broker = &self.env.node.broker;
        let awaited = locked
            .access
            .write(slot, |it, _| it.add_publication(slot, messages, broker, locked.now));
        Some((Vec::new(), Some(awaited)))
    }

    /// Publishes `messages` after the commit in all slots, and holds the reply until they arrive.
    fn await_delivery(
        &mut self,
        messages: Vec<Message>,
        awaited: Option<Awaited>,
        locked: &mut Locked<'_>,
    ) {
        let remaining = u32::try_from(locked.slots.len() + 1).expect("there are 16384 slots");
        let first = self.replies.tickets.take(remaining);
        let held = HeldMessages::new(messages, awaited, Some(self.replies.ticket(first)));
        self.mark_dirty(locked.slots);
        for (number, &slot) in (1..).zip(locked.slots) {
            locked.access.write(slot, |shard, _| {
                shard.hold_messages(slot, Arc::clone(&held));
                let last = shard.replicas().expect("the shard is replicated").last(slot);
                shard.wait(slot, last, self.replies.ticket(first.wrapping_add(number)), true);
            });
        }
        held.release(&self.env.node.broker, locked.now);
        self.replies.hold(locked.from, first, Dependency::Commits { remaining, is_write: true });
    }

    /// Grants a hot-key lease on a short reply, unless the entry expires soon.
    #[inline(never)]
    fn grant_hot_key_lease(&mut self, locked: &mut Locked<'_>) -> Option<()> {
        let Locked { ref mut access, slots: &[slot], is_write: false, namespace: None, from, now } =
            *locked
        else {
            return None;
        };
        let key = match self.request.http() {
            Some(http) => http.plain_key()?,
            None => self.request.plain(2, self.state.namespace)?.0,
        };
        let output = &self.replies.output;
        let is_short =
            output.inserts.len() == from.inserts && output.len_since(from) <= LEASED_REPLY_LEN_MAX;
        // A lease blocks the writes to its slot. A home slot holds a whole namespace, and each
        // waiting write would wait again for the lease of the read before it.
        let delays_others = self.env.node.layouts().is_home(slot)
            || self.order.queue(slot).any(|(_, it)| it != self.replies.connection);
        let is_long_lived = |shard: &ShardState| {
            let Lookup::Hit(entry) = shard.peek(key, now) else { return false };
            let Deadlines { hard, soft, .. } = entry.deadlines();
            [hard, soft]
                .into_iter()
                .flatten()
                .all(|end| end.remaining(shard.clock(slot, now)) >= LEASED_TTL_MIN)
        };
        if is_short && !delays_others && access.read(slot, is_long_lived) {
            let length = access.write(slot, |shard, _| shard.grant_hot_key_lease(slot, now))?;
            self.state.peer_mut()?.lease =
                HotKeyLease::Granted(u32::try_from(length.as_micros()).unwrap_or(0));
        }
        Some(())
    }
}
