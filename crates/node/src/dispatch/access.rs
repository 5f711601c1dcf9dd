//! Authorizes RESP commands before they are routed. See [`crate::auth`].

use std::ops::Range;

use ringhold_cluster::map::view::View;
use ringhold_request::client_policy::command::CommandRules;
use ringhold_shard::access::Access;
use ringhold_shard::prefetch::{KeyLocation, prefetch_keys};
use ringhold_wire::resp::table::{CommandId, Flags, Routing, Traits};

use super::route::{RouteContext, RouteOutcome};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::auth::{KeyAccess, Permission, Target};
use crate::authorize::audit;
use crate::commands::BatchContext;
use crate::commands::server::proposal;
use crate::connection::Disposition;
use crate::connection::login::record_command;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

impl RequestBatch {
    /// Returns whether a request of the session must be looked at before it takes a fast path.
    #[inline]
    pub(super) fn is_inspected(&self, session: &Session) -> bool {
        self.counts.timings.is_tracing
            || matches!(&session.protocol, ProtocolState::Resp(resp) if resp.login.needs_checks(self.users_generation))
    }

    /// Returns the end of the leading `requests` of an inspected session that may take a fast path.
    #[inline(never)]
    pub(super) fn permitted_end(
        &self,
        requests: Range<usize>,
        session: &mut Session,
        node: &NodeState,
    ) -> usize {
        let start = requests.start;
        let (Some((id @ (CommandId::Get | CommandId::Set), _)), ProtocolState::Resp(resp)) =
            (self.command_of(start), &mut session.protocol)
        else {
            return start;
        };
        if self.counts.timings.is_tracing || !resp.refresh_user(node) {
            return start;
        }
        let Some(user) = resp.login.user() else { return start };
        if id == CommandId::Set && !node.users.imports.admits(resp.login.import, resp.namespace) {
            return start;
        }
        let (arg_count, access) =
            if id == CommandId::Get { (2, KeyAccess::Read) } else { (3, KeyAccess::Write) };
        let permission = Permission::of(id, b"");
        let is_permitted = |&idx: &usize| {
            self.command_of(idx).is_some_and(|(next, args)| {
                let key = Target::Key(resp.namespace, args.get(1), access);
                next == id && args.len() == arg_count && user.check(permission, key).is_ok()
            })
        };
        let count = requests.take_while(is_permitted).count();
        node.users.count_requests(user, count);
        start + count
    }

    /// Authorizes request `idx`, and then executes it, forwards it or puts it on hold.
    #[inline]
    pub(super) fn execute_general(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> RouteOutcome {
        if session.has_flushed() {
            return self.save_flush(session, batch);
        }
        let may_flush = ctx.is_some()
            && batch.node.must_save_flush()
            && session.is_client()
            && self.runs_any(idx, session, batch.node, super::flush::may_flush);
        if may_flush && self.has_pending_replies(session) {
            return RouteOutcome::Held;
        } else if may_flush {
            self.released_end = self.output.position();
        }
        let (kind, from) = (&self.requests[idx].kind, self.output.position());
        let is_messaging = session.uses_messaging()
            || matches!(kind, RequestKind::Resp { command: Some(id), .. } if id.command().traits.has(Traits::MESSAGING));
        let is_audited = matches!(kind, RequestKind::Resp { command: Some(id), .. } if audit::may_be_audited(*id));
        let is_inspected = is_audited || self.is_inspected(session);
        let mut outcome = is_inspected.then(|| self.inspect(idx, session, batch, ctx)).flatten();
        if self.requests[idx].has_tag && outcome.is_none() {
            outcome = self.check_tag(idx, session, batch, ctx);
        }
        if is_messaging && outcome.is_none() {
            outcome = self.before_messaging(idx, read, session, batch, ctx);
        }
        if let RequestKind::Resp { command: Some(id), args, .. } = &self.requests[idx].kind
            && args.len() > 3
            && matches!(id.command().routing, Routing::PerSlot(_))
            && outcome.is_none()
        {
            self.prefetch_batch(idx, batch, ctx);
        }
        let outcome = match (outcome, ctx) {
            (Some(outcome), _) => outcome,
            (None, None) => self.execute_standalone(idx, session, batch),
            (None, Some(ctx)) => self.execute_routed(idx, read, session, ctx),
        };
        if outcome == RouteOutcome::Done && !session.is_deferred {
            session.is_request_shown = false;
            if self.output.bytes.get(from.bytes) == Some(&b'-') {
                self.finish_error(idx, from.bytes, read, session);
            }
            if is_audited {
                self.audit(idx, from.bytes, session, batch.node);
            }
            if session.uses_messaging() {
                self.after_messaging(idx, read.connection, from, session, batch);
            }
            if may_flush || session.has_flushed() {
                return self.withhold_reply(from, session, batch);
            }
        }
        outcome
    }

    /// Prefetches the entries of multi-key command `idx`, up to the first on another member.
    #[inline(never)]
    fn prefetch_batch(&self, idx: usize, batch: BatchContext<'_>, ctx: Option<RouteContext<'_>>) {
        let (Some((id, args)), Some(namespace)) =
            (self.command_of(idx), self.decoded_namespace(idx, batch.node))
        else {
            return;
        };
        let (step, is_write) = (id.command().keys[0].step, id.command().is_write());
        let keys =
            (1..args.len()).step_by(step).map(|at| batch.node.locate(namespace, args.get(at)));
        let is_local =
            |slot| ctx.is_none_or(|it| it.view.map.slot(slot).primary == Some(it.view.me));
        let local = keys.take_while(|at| is_local(at.slot));
        prefetch_keys(batch.shards, local.map(|at| KeyLocation::new(namespace, at, is_write)));
    }

    /// Refuses or holds request `idx`. Returns `None` if it is to be routed as usual.
    #[inline(never)]
    fn inspect(
        &mut self,
        idx: usize,
        session: &mut Session,
        BatchContext { shards, node, now }: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        // An earlier command may still need the state that its check has left.
        if session.reply_queue.as_ref().is_some_and(|it| it.has_barrier() || it.is_full()) {
            return Some(RouteOutcome::Held);
        }
        let must_wait = self.is_awaiting_users && self.depends_on_users(idx)
            || self.is_restoring && self.uses_entries(idx, session, node);
        if must_wait && session.is_client() {
            let (routes, latest) = (ctx.map(|it| it.view), node.latest_view.get());
            let latest = latest.unwrap_or_else(View::of_non_member);
            let view = routes.unwrap_or(&latest);
            let outcome = self.hold_for_map(idx, session, RouteContext { shards, node, now, view });
            // The rest of a pipeline would run outside its transaction, or in another database.
            if outcome == RouteOutcome::Done
                && self.is_awaiting_users
                && self.sets_connection_state(idx)
            {
                session.disposition = Disposition::Close;
            }
            return Some(outcome);
        }
        let (has_tag, has_pending) =
            (self.requests[idx].has_tag, self.has_pending_replies(session));
        if let (Some((id, args)), ProtocolState::Resp(resp), None) =
            (self.command_of(idx), &mut session.protocol, &session.forwarded)
        {
            // A request that other nodes have begun is completed, even if its user is gone.
            let is_new = resp.interception.is_none() && resp.login.change.is_none();
            if is_new && !resp.refresh_user(node) {
                (session.disposition, resp.is_authenticated) = (Disposition::Close, false);
                return Some(RouteOutcome::Done);
            }
            let mut verdict = if is_new { resp.authorize(id, args, node) } else { Ok(()) };
            // The map keeps no request ids, so a request with one is refused later.
            let may_run =
                verdict.is_ok() && resp.is_authenticated && resp.queue.is_none() && !has_tag;
            if may_run
                && (resp.login.change.is_some() || is_new && proposal::is_needed(id, args, node))
            {
                // The change must not overtake the earlier requests of a pipeline.
                if has_pending && resp.login.change.is_none() {
                    return Some(RouteOutcome::Held);
                }
                let progress =
                    proposal::advance(resp, id, args, BatchContext { shards, node, now });
                if progress == Ok(None) {
                    session.held_since.get_or_insert(now.instant);
                    return Some(RouteOutcome::Held);
                }
                verdict = progress.map(|count| resp.login.changed_count = count);
                (resp.login.change, session.held_since) = (None, None);
            }
            if let Err(failure) = verdict {
                (resp.login.refusal, resp.broadcast) = (Some(Box::new(failure)), None);
                session.end_hold();
                self.execute_one(idx, session, &mut Access::each(shards), node, now);
                return Some(RouteOutcome::Done);
            }
        }
        self.show_request(idx, session, node, now);
        None
    }

    /// Returns whether request `idx` is more than a health check or an error.
    fn depends_on_users(&self, idx: usize) -> bool {
        match self.command_of(idx) {
            Some((id, _)) => !matches!(id, CommandId::Ping | CommandId::Info | CommandId::Quit),
            None => matches!(
                self.requests[idx].kind,
                RequestKind::Http { .. } | RequestKind::Memcache { .. }
            ),
        }
    }

    /// Returns whether request `idx` must wait for a restore.
    fn uses_entries(&self, idx: usize, session: &Session, node: &NodeState) -> bool {
        if self.command_of(idx).is_none() {
            return self.depends_on_users(idx);
        }
        self.runs_any(idx, session, node, |id, args, _| {
            let command = id.resolve(args.get(1));
            command.is_write() || command.flags.has(Flags::READONLY) || id.runs_script()
        })
    }

    fn sets_connection_state(&self, idx: usize) -> bool {
        self.command_of(idx)
            .is_some_and(|(_, args)| CommandRules::of(args.get(0), args.get(1)).needs_connection)
    }

    fn audit(&self, idx: usize, reply_start: usize, session: &Session, node: &NodeState) {
        if let (Some((id, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
            && session.is_client()
            && resp.is_authenticated
        {
            let reply = self.output.bytes.get(reply_start..).unwrap_or_default();
            record_command(id, args, reply, resp, node);
        }
    }
}
