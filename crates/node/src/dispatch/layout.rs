//! Applies the [layouts](crate::layout) of namespaces to a batch.
//!
//! Layouts may change between decoding and execution, so the decoder ignores them. That also keeps
//! their cost off nodes whose namespaces are all sharded.

use ringhold_request::args::Args;
use ringhold_request::error::{Failure, Fault};
use ringhold_shard::access::Access;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::http::decode::Decoder;
use ringhold_wire::resp::table::{CommandId, Routing};

use super::route::{RouteContext, RouteOutcome};
use super::{ConnectionInput, Request, RequestBatch, RequestKind};
use crate::authorize::http::namespace_of;
use crate::commands::BatchContext;
use crate::commands::layout::cross_slot;
use crate::connection::locator::Locator;
use crate::input::footprint::{self, Scope};
use crate::layout::{Gate, is_gated};
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::Counter;
use crate::timeouts::{HOLD_TIMEOUT, LEADERLESS_TIMEOUT};

impl RequestBatch {
    /// Moves the keys of `single` namespaces to their home slots, and takes the requests to frozen
    /// namespaces off the fast paths.
    #[inline(never)]
    pub(super) fn apply_layouts(&mut self, reads: &[ConnectionInput], node: &NodeState) {
        let layouts = node.layouts();
        for read in reads {
            for idx in read.requests.clone() {
                let Some(namespace) = self.decoded_namespace(idx, node) else { continue };
                let request = &mut self.requests[idx];
                if !layouts.is_plain(namespace) {
                    request.relocate(
                        layouts.home(namespace).filter(|_| !layouts.is_frozen(namespace)),
                    );
                } else if matches!(request.kind, RequestKind::Resp { .. }) {
                    // All commands of a read are decoded for the same database.
                    break;
                }
            }
        }
    }

    /// Executes request `idx` on a standalone node, or puts it on hold.
    #[inline]
    pub(super) fn execute_standalone(
        &mut self,
        idx: usize,
        session: &mut Session,
        BatchContext { shards, node, now }: BatchContext<'_>,
    ) -> RouteOutcome {
        if self.is_frozen(idx, session, node)
            && let Some(view) = &node.latest_view.get()
        {
            return self.hold_for_map(idx, session, RouteContext { shards, node, now, view });
        }
        if self.defers_to_waiter(idx, session, node, now) {
            return RouteOutcome::Held;
        }
        if node.budget.has_capture_backlog(now.instant) && self.scope_of(idx, session, node).1 {
            session.held_since = Some(now.instant);
            return RouteOutcome::Held;
        }
        session.end_hold();
        if self.requests[idx].has_tag {
            self.execute_tagged_standalone(idx, session, BatchContext { shards, node, now });
        } else {
            self.execute_one(idx, session, &mut Access::each(shards), node, now);
        }
        RouteOutcome::Done
    }

    /// Returns whether request `idx` may use the entries of a frozen namespace.
    #[inline]
    pub(super) fn is_frozen(&self, idx: usize, session: &Session, node: &NodeState) -> bool {
        let layouts = node.layouts();
        // A vote waits for the intents, so they must be able to end. `Prepare` checks its calls.
        if !layouts.is_any_frozen() || self.is_transaction_message(idx) {
            return false;
        }
        if let ProtocolState::Http(_) = session.protocol {
            return self.decoded_namespace(idx, node).is_some_and(|id| layouts.is_frozen(id));
        }
        if let (&RequestKind::Memcache { number, .. }, ProtocolState::Resp(resp)) =
            (&self.requests[idx].kind, &session.protocol)
        {
            return layouts.is_frozen(resp.namespace)
                && self.memcache_scope(number, resp, node).0 != Scope::Session;
        }
        self.runs_any(idx, session, node, |id, args, locator| {
            let uses_entries = id.command().routing == Routing::SameSlot
                || id.resolve(args.get(1)).routing != Routing::AllNodes
                    && footprint::scope(id, args, locator) != Scope::Session;
            uses_entries && layouts.is_frozen(locator.namespace)
                || locator.foreign_key(id, args).is_some_and(|(id, _)| layouts.is_frozen(id))
                || matches!(id, CommandId::FlushAll | CommandId::SwapDb)
                    && layouts.is_any_database_frozen()
        })
    }

    /// Returns whether request `idx` must wait for the [`Gate`] to open, and if so asks for that.
    #[inline]
    pub(super) fn awaits_gate(&self, idx: usize, session: &Session, node: &NodeState) -> bool {
        let must_wait = node.layouts().is_gate(Gate::Ready)
            && self.runs_any(idx, session, node, |id, _, _| is_gated(id.command()));
        if must_wait {
            node.layouts().want_gate();
        }
        must_wait
    }

    /// Puts a request on hold for a change of the map. Rejects it before a member of an older
    /// release that forwarded it would report it as in doubt.
    #[cold]
    pub(super) fn hold_for_map(
        &mut self,
        idx: usize,
        session: &mut Session,
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        let since = *session.held_since.get_or_insert(ctx.now.instant);
        let timeout = if ctx.node.loading.is_active() { HOLD_TIMEOUT } else { LEADERLESS_TIMEOUT };
        if !ctx.view.busy().has_passed(timeout, since, ctx.now.instant) {
            return RouteOutcome::Held;
        }
        self.reject(idx, session, Fault::NotServed, ctx)
    }

    /// Counts a client's transaction if its `scope` spans slots.
    ///
    /// # Errors
    ///
    /// `CROSSSLOT` if one of its databases refuses such transactions.
    #[inline]
    pub(super) fn check_transaction_scope(
        &mut self,
        session: &mut Session,
        scope: &Scope,
        node: &NodeState,
    ) -> Result<(), Failure> {
        let (Scope::Slots(_) | Scope::AllSlots, ProtocolState::Resp(resp)) =
            (scope, &mut session.protocol)
        else {
            return Ok(());
        };
        let locator = Locator::of(node, resp);
        let Some(queue) = resp.queue.as_mut().filter(|it| !it.is_counted) else { return Ok(()) };
        queue.is_counted = true;
        self.counts.add(Counter::CrossSlotTransactions, 1);
        let mut used = locator.through(queue).map(|(.., locator)| locator.namespace);
        let refusing = used.find(|&id| node.layouts().refuses_cross_slot(id));
        refusing.map_or(Ok(()), |id| Err(cross_slot(node, id)))
    }

    /// Returns the slot that a Redis Cluster client computes for request `idx`, if it has a key.
    pub(super) fn slot_for_client(&self, idx: usize) -> Option<Slot> {
        let (id, args) = self.command_of(idx)?;
        args.keys(id.resolve(args.get(1))).next().map(Slot::of_key)
    }

    /// Returns whether request `idx` would now run a command that satisfies `predicate`.
    pub(super) fn runs_any(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
        predicate: impl Fn(CommandId, Args<'_>, Locator<'_>) -> bool,
    ) -> bool {
        let (Some((id, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
        else {
            return false;
        };
        let locator = Locator::of(node, resp);
        match &resp.queue {
            _ if !resp.is_authenticated || !id.command().accepts_arity(args.len()) => false,
            Some(queue) if id == CommandId::Exec => {
                locator.through(queue).any(|(id, args, locator)| predicate(id, args, locator))
            }
            Some(_) => false,
            None => predicate(id, args, locator),
        }
    }

    pub(super) fn command_of(&self, idx: usize) -> Option<(CommandId, Args<'_>)> {
        let RequestKind::Resp { args, command, is_inline, .. } = &self.requests[idx].kind else {
            return None;
        };
        let input = if *is_inline { &self.inline } else { &self.input };
        Some(((*command)?, Args { input, ranges: &self.ranges[args.clone()] }))
    }

    /// Returns the namespace for which the key of request `idx` was decoded.
    #[inline]
    pub(super) fn decoded_namespace(&self, idx: usize, node: &NodeState) -> Option<NamespaceId> {
        match &self.requests[idx].kind {
            RequestKind::Resp { namespace, .. } | RequestKind::Memcache { namespace, .. } => {
                Some(*namespace)
            }
            RequestKind::Http { plain: Some(plain), .. } => Some(plain.namespace),
            RequestKind::Http { head, .. } => {
                namespace_of(&Decoder::new().decode(&self.input[head.clone()]).ok()??, node)
            }
            RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => None,
        }
    }
}

impl Request {
    /// Moves the request's key to `slot`. Without a slot, no fast path accepts the request.
    #[inline]
    fn relocate(&mut self, slot: Option<Slot>) {
        self.location = self.location.zip(slot).map(|(location, slot)| location.in_slot(slot));
        match (&mut self.kind, slot) {
            (
                RequestKind::Resp { key: Some(at), .. }
                | RequestKind::Memcache { key: Some(at), .. }
                | RequestKind::Http { key: at, .. },
                Some(slot),
            ) => {
                at.slot = slot;
            }
            (RequestKind::Resp { key, .. } | RequestKind::Memcache { key, .. }, None) => {
                *key = None;
            }
            _ => {}
        }
    }
}
