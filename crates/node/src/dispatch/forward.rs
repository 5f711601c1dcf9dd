//! The stage that sends a request to other members. It leaves a pending reply.

use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_request::error::{Failure, Fault};
use ringhold_request::forward_frame::RequestMode;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_store::hash::KeyHash;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::env::Env;
use super::fast;
use super::nearest;
use super::route::Way;
use super::stop::{Flow, Stop};
use crate::call_id::CallId;
use crate::commands::Limits;
use crate::commands::detach_watched;
use crate::commands::server::cluster;
use crate::connection::broadcast::BroadcastResult;
use crate::connection::locator::Locator;
use crate::connection::transaction::LocalCommands;
use crate::connection::{ConnectionState, ReplyMode};
use crate::cross_slot;
use crate::forward::client_context::{ClientContext, prefix_of};
use crate::forward::hot_key_cache::HotKeyCache;
use crate::forward::local_commands::is_local;
use crate::forward::merge::Merge;
use crate::forward::multi_step::MultiStepCommand;
use crate::forward::replies::Replies;
use crate::forward::scatter::{Part, RunningCommand, Scatter};
use crate::forward::split::keys::Readers;
use crate::forward::split::{self, Route, SplitRequest};
use crate::forward::{broadcast, scripts};
use crate::input::footprint::{Kind, Scope};
use crate::input::request::Request;
use crate::session::continuation::{Continuation, Work};
use crate::session::wait::Wait;
use crate::timeouts::MEMORY_TIMEOUT;
use ringhold_types::memory::UNRESERVED_LEN_MAX;

pub(super) struct Forwarder<'a, 'r> {
    pub(super) request: &'a Request<'a>,
    pub(super) state: &'a mut ConnectionState,
    pub(super) replies: &'a mut Replies<'r>,
    pub(super) continuation: &'a mut Continuation,
    pub(super) hot_keys: &'a mut HotKeyCache,
    pub(super) env: &'a Env<'a>,
}

impl<'a> Forwarder<'a, '_> {
    #[inline(never)]
    pub(super) fn forward(mut self, way: Way) -> Flow {
        match way {
            Way::Broadcast => self.broadcast(),
            Way::Transaction => self.keep_local_commands(),
            Way::Buffered => self.buffer_values(),
            Way::CrossSlot => {
                let Self { request, env, .. } = self;
                let parts = cross_slot::submit(
                    request,
                    self.command().1,
                    cross_slot::likely_scope(request, self.state)
                        .as_ref()
                        .unwrap_or_else(|| self.scope()),
                    self.state,
                    env.cluster(),
                );
                self.send(parts);
                self.end_transaction();
                Ok(())
            }
            Way::MultiStep => self.begin_rounds().map_err(Stop::Fail),
            Way::HotKey => {
                let now = self.env.now.instant;
                match self.hot_keys.serve(
                    **self.request,
                    self.state,
                    self.replies,
                    self.env.cluster(),
                    now,
                ) {
                    None => Ok(()),
                    Some(RequestMode::WantsLease) => self.send_parts(RequestMode::WantsLease),
                    Some(_) => Err(Stop::PassOn),
                }
            }
            Way::Redirect => Err(Stop::Fail(match *self.scope().slots() {
                [slot] => cluster::redirect(self.request, slot, &self.env.cluster().map),
                _ => cluster::CROSS_SLOT,
            })),
            Way::Primaries => self.send_parts(RequestMode::Plain),
        }
    }

    fn command(&self) -> (CommandId, Args<'a>) {
        self.request.command.expect("the request is a command")
    }

    fn scope(&self) -> &'a Scope {
        &self.request.footprint(self.state).scope
    }

    /// Prepares a request whose slot has moved while its values were being streamed.
    #[cold]
    fn buffer_values(&mut self) -> Flow {
        let node = self.env.node;
        let incoming = self.state.incoming.as_ref().filter(|incoming| incoming.is_kept());
        // A value that this node had no memory for is gone. The request has had no effect.
        let len = incoming.ok_or(Stop::Fault(Fault::NotServed))?.received_len();
        if len > UNRESERVED_LEN_MAX
            && let Err(failure) = Limits::of(node).admit_command(len)
        {
            Wait::SpareMemory.when(!self.request.has_waited(MEMORY_TIMEOUT))?;
            return Err(Stop::Fail(failure));
        }
        Wait::BufferBudget.when(!self.state.priority.may_buffer(&node.buffer_budget))?;
        Err(Stop::Wait(Wait::Buffering))
    }

    /// Asks the other nodes, or passes the request on with their replies.
    fn broadcast(&mut self) -> Flow {
        let (id, args) = self.command();
        let node = self.env.node;
        if let Some((_, reply)) = self.continuation.take() {
            if !matches!(id, CommandId::Cluster | CommandId::SlowLog | CommandId::CommandLog) {
                scripts::add_fetched(&reply, node);
            }
            self.state.broadcast = Some(Box::new(BroadcastResult::of(reply)));
            // The admission of a script depends on its source, which has only now arrived.
            Wait::NextBatch.when(id.with_source().is_some())?;
            return Err(Stop::PassOn);
        }
        let requests = broadcast::requests(id, args, self.state, node, self.env.cluster());
        let parts = requests
            .ok_or(Stop::PassOn)?
            .into_iter()
            .map(|(to, bytes)| Part::new(ClientContext::RESP.frame(&bytes, false), to, Kind::Read));
        if scripts::is_kill(id, args) {
            node.scripts.kill_switch.kill_everywhere();
        }
        let mut parts = Scatter::new(parts.collect(), Merge::Each);
        parts.broadcast_at = Some(self.env.now.instant);
        self.replies.release();
        self.replies.await_parts(parts);
        self.continuation.begin(Work::Broadcast, None);
        Err(Stop::Wait(Wait::PeerReplies))
    }

    /// Moves the local commands of a transaction, if it has any, to the continuation.
    fn keep_local_commands(&mut self) -> Flow {
        let scope = self.scope();
        let locator = Locator::of(self.env.node, self.state);
        let queue = self.state.transaction.as_deref_mut().ok_or(Stop::PassOn)?;
        scripts::add_sources(queue, locator);
        if locator.through(queue).any(|(id, args, locator)| is_local(id, args, locator, scope)) {
            Wait::EarlierReplies.when(self.replies.pending().is_any)?;
            let local = LocalCommands::take_from(queue, locator, scope);
            // The reply shows whether the transaction was executed, so it is needed in every mode.
            let mode = std::mem::replace(&mut self.state.reply_mode, ReplyMode::On);
            self.continuation.begin(Work::Transaction(local, mode), None);
        }
        Err(Stop::PassOn)
    }

    /// Sends the first round of a multi-step command.
    fn begin_rounds(&mut self) -> Result<(), Failure> {
        let (id, args) = self.command();
        let map = &self.env.cluster().map;
        let locator = Locator::of(self.env.node, self.state);
        if id == CommandId::Watch
            && self.state.watched_len > FREE_LEN_MAX
            && self.env.node.buffer_budget.is_full()
        {
            self.env.node.buffer_budget.shortage.note();
            return Err(Failure::TRY_AGAIN);
        }
        let (command, next) =
            MultiStepCommand::begin(id, args, self.state, locator, |slot| map.slot(slot).primary)?;
        // The primaries get only an internal command.
        self.replies.counts.call(CallId::plain(id), (id == CommandId::Watch).into());
        self.end_transaction();
        let running = Box::new(RunningCommand { command, is_suppressed: self.state.skips_reply() });
        self.replies.continue_command(running, next, self.state);
        Ok(())
    }

    /// Leaves the watches of a forwarded transaction to its primaries.
    fn end_transaction(&mut self) {
        if self.state.transaction.take().is_some() {
            detach_watched(self.state, &mut Access::each(self.env.shards), self.env.now);
        }
    }

    fn send(&mut self, mut parts: Scatter) {
        parts.script =
            self.request.command.and_then(|(id, args)| scripts::Code::of(id, args, self.env.node));
        parts.permit = parts.is_split_write().then(|| self.env.node.split_writes.permit());
        self.replies.await_parts(parts).is_suppressed = self.state.skips_reply();
        self.state.disposition = self.request.disposition();
    }

    fn send_parts(&mut self, mode: RequestMode) -> Flow {
        let scope = self.scope();
        let client = ClientContext::of(self.state);
        let locator = Locator::of(self.env.node, self.state);
        let view = self.env.cluster();
        let readers = match *scope {
            // This member's own backup has had its turn.
            Scope::Slot(slot) if view.map.slot(slot).isr.contains(&view.me) => Readers::Primaries,
            Scope::Session | Scope::Slot(_) | Scope::Slots(_) | Scope::AllSlots => {
                nearest::readers(**self.request, self.state, self.env.node)
            }
        };
        if let (Some((id, args)), Scope::Slots(_)) = (self.request.command, scope)
            && self.state.is_plain()
            && (fast::is_batch_read(id) || prefix_of(self.state).is_empty())
            && let Some(mut parts) = Scatter::of_batch(id, args, client, locator, readers, view)
        {
            self.read_in_place(&mut parts);
            self.send(parts);
            return Ok(());
        }
        let kind = self.request.ordering(self.state);
        let SplitRequest { parts, merge, kinds, contexts } =
            self.split(client, locator).map_err(Stop::Fail)?;
        let mut contexts = contexts.into_iter();
        // A transaction on the slots of one member is not split.
        let other_slots =
            scope.slots().get(1..).filter(|_| matches!(merge, Merge::Last)).unwrap_or_default();
        let parts = parts.into_iter().map(|(to, bytes)| {
            let client = contexts.next().unwrap_or(client);
            let frame = client.frame_for(self.state, &bytes, mode == RequestMode::WantsLease);
            let mut part = Part::new(frame, to, kind).with_other_slots(other_slots.to_vec());
            part.readers = readers;
            part
        });
        let mut parts = Scatter::new(parts.collect(), merge);
        parts.set_kinds(&kinds);
        parts.is_spanning = !other_slots.is_empty();
        self.send(parts);
        Ok(())
    }

    /// Answers for the keys of a batch that this member has, if that needs no wait.
    fn read_in_place(&mut self, parts: &mut Scatter) {
        let ((id, args), env, namespace) = (self.command(), self.env, self.state.namespace);
        parts.read_in_place(env.cluster(), |own| {
            if !fast::is_enabled(env)
                || env.node.buffer_budget.is_full()
                || self.replies.pending().has_forwarded()
            {
                return None;
            }
            let mut keys = Vec::with_capacity(args.len());
            keys.extend(own.map(|(idx, slot)| {
                let bytes = args.get(idx);
                Key { namespace, bytes, at: KeyHash { slot, hash: env.node.hash_seed.hash(bytes) } }
            }));
            let from = self.replies.output.position();
            fast::read_batch(id, &keys, FREE_LEN_MAX, self.state, self.replies, env)?;
            Some(self.replies.take_output(from))
        });
    }

    /// Splits the request into the parts that other members execute.
    fn split(
        &mut self,
        client: ClientContext,
        locator: Locator<'_>,
    ) -> Result<SplitRequest, Failure> {
        let whole = |slot, bytes, merge| SplitRequest::new(vec![(Route::Slot(slot), bytes)], merge);
        let slots = self.scope().slots();
        if let (&[slot], None) = (slots, &self.state.transaction) {
            let (own, bytes) = client.with_request(self.request);
            let contexts = Vec::from_iter(Some(own).filter(|it| *it != client));
            return Ok(SplitRequest { contexts, ..whole(slot, bytes, Merge::One) });
        }
        let map = &self.env.cluster().map;
        let members = split::data_members(map);
        let Some(queue) = self.state.transaction.take() else {
            let (id, args) = self.command();
            let (mut parts, mut merge) = split::split(id, args, locator, &members)?;
            if self.state.is_cluster_view && matches!(id, CommandId::Scan | CommandId::Keys) {
                let me = self.env.cluster().me;
                let holders = [Some(me), map.slot(Slot::home_of(locator.namespace)).primary];
                // Without a live primary, the home's keys may turn up on any member.
                if holders.iter().all(|it| it.is_some_and(|it| members.contains(&it))) {
                    parts.retain(
                        |it| matches!(it.0, Route::Member(to, _) if holders.contains(&Some(to))),
                    );
                }
                merge = Merge::HashedTo(me, Arc::clone(map), merge.into());
            }
            return Ok(SplitRequest::new(parts, merge));
        };
        match *slots {
            [first, ..]
                if slots.iter().all(|&it| map.slot(it).primary == map.slot(first).primary) =>
            {
                Ok(whole(first, split::encode_transaction(&queue, self.request.id), Merge::Last))
            }
            _ => split::split_queue(&queue, client, locator, &members),
        }
    }
}
