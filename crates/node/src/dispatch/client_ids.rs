//! Executes a write at most once per [id of its client](ringhold_request::client_request).
//!
//! The id travels in the request's own bytes. The primary looks it up in place of the execution, so
//! a repeated reply is ordered, recorded and gated like a new one.

use std::borrow::Cow;

use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::args::{Args, blocking};
use ringhold_request::client_request::{FULL, KnownMap, REUSED, RequestTag, UNSUPPORTED};
use ringhold_request::error::Failure;
use ringhold_request::error::class::classify;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_request::output::{OutputPosition, copy_inserts};
use ringhold_shard::access::Access;
use ringhold_shard::client_records::Finding;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::{Decoder, Request};
use ringhold_wire::resp::table::{CommandId, Flags};

use super::route::{RouteContext, RouteOutcome};
use super::{RequestBatch, RequestKind};
use crate::authorize::http::{UNKNOWN_NAMESPACE, namespace_of};
use crate::commands::BatchContext;
use crate::commands::http::idempotency;
use crate::connection::locator::Locator;
use crate::connection::{ConnectionState, ReplyMode};
use crate::cross_slot::{Role, program};
use crate::encoding::encode_command;
use crate::forward::local_commands::is_local;
use crate::forward::scripts;
use crate::input::footprint::Scope;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;

const MALFORMED: &str = "IDINVALID a request id is NAME.NUMBER, both in hexadecimal";
const NOT_ENABLED: &str = "IDREFUSED request ids need feature version 3: finish the upgrade with \
    `ringhold cluster set feature_version=3`";
const TOO_LONG: &str = "INDOUBT the write was executed, but its reply was too long to keep";
const LOST: &str = "INDOUBT the slot has lost its request ids in a restart: read the key to check \
    whether the write took effect";

impl RequestBatch {
    /// Returns the tag of request `idx`, which is being routed, if it has one.
    pub(super) fn tag_of(&self, idx: usize) -> Option<RequestTag> {
        self.requests[idx].has_tag.then_some(self.tag)?
    }

    /// Parses the tag of request `idx`. Only the client's node knows the user, and adds the tenant.
    fn read_tag(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RequestTag> {
        let (text, user, namespace) = match (&self.requests[idx].kind, &session.protocol) {
            (RequestKind::Resp { args, .. }, ProtocolState::Resp(resp)) => {
                let user = resp.login.user().map(|it| Cow::from(it.name().as_bytes()));
                (&self.input[self.ranges[args.start - 1].clone()], user, resp.namespace)
            }
            (kind, ProtocolState::Http(http)) => {
                let request = http_request(kind, &self.input)?;
                let namespace = namespace_of(&request, node).unwrap_or(UNKNOWN_NAMESPACE);
                (request.tag?, http.access.user_name(&request, node).map(Cow::from), namespace)
            }
            _ => return None,
        };
        if session.forwarded.is_some() {
            return RequestTag::parse_forwarded(text);
        }
        let (mut tag, user) =
            (RequestTag::parse(text)?, user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()));
        let has_tenants = ctx.is_none_or(|it| it.view.map.feature_version() >= 4);
        tag.id.tenant = has_tenants.then(|| idempotency::tenant_of(user, namespace, node));
        Some(tag)
    }

    /// Returns the `bytes` of request `idx` with the tenant in its tag, if it has one.
    pub(super) fn with_tenant(&self, idx: usize, bytes: &[u8]) -> Option<Vec<u8>> {
        let tag = self.tag_of(idx)?;
        if let Some((_, args)) = self.command_of(idx) {
            let mut command = encode_command(args);
            tag.wrap_command(&mut command, 0);
            return Some(command);
        }
        let old = Decoder::new().decode(bytes).ok()??.tag?;
        let start = old.as_ptr().addr() - bytes.as_ptr().addr();
        Some([&bytes[..start], tag.to_string().as_bytes(), &bytes[start + old.len()..]].concat())
    }

    /// Refuses request `idx` if its tag cannot protect it. Returns `None` if it is to be routed.
    #[inline(never)]
    pub(super) fn check_tag(
        &mut self,
        idx: usize,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) -> Option<RouteOutcome> {
        self.tag = self.read_tag(idx, session, batch.node, ctx);
        let error = match self.tag {
            None => MALFORMED,
            Some(_) if !self.is_recordable(idx, session, batch.node) => UNSUPPORTED,
            Some(_) if ctx.is_some_and(|it| !it.view.map.has_records()) => NOT_ENABLED,
            Some(_) => return None,
        };
        if session.reply_queue.as_ref().is_some_and(|it| it.has_barrier() || it.is_full()) {
            return Some(RouteOutcome::Held);
        }
        session.end_hold();
        match &mut session.protocol {
            // The refusal has to abort a transaction, and to follow the reply mode.
            ProtocolState::Resp(resp) if !is_simple(resp, self.command_of(idx).map(|it| it.0)) => {
                resp.login.refusal = Some(Box::new(Failure::text(error)));
                self.execute_one(
                    idx,
                    session,
                    &mut Access::each(batch.shards),
                    batch.node,
                    batch.now,
                );
            }
            ProtocolState::Resp(_) | ProtocolState::Http(_) => {
                self.answer(idx, session, Err(error), batch.node);
            }
        }
        Some(RouteOutcome::Done)
    }

    /// Returns whether all effects of request `idx`, if it has any, are decided by one operation.
    fn is_recordable(&self, idx: usize, session: &Session, node: &NodeState) -> bool {
        let (Some((id, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
        else {
            return true;
        };
        let is_invalid = !resp.is_authenticated
            || !id.command().accepts_arity(args.len())
            || session.incoming.as_ref().is_some_and(|it| it.is_too_long());
        let is_read =
            |(id, args): (CommandId, Args<'_>)| id.resolve(args.get(1)).flags.has(Flags::READONLY);
        let (scope, is_write) = self.scope_of(idx, session, node);
        let is_program = self.is_program(idx, session, &scope, node);
        let is_one_write = is_write && (matches!(scope, Scope::Slot(_)) || is_program);
        match &resp.queue {
            _ if is_invalid || is_read((id, args)) => true,
            _ if !is_simple(resp, Some(id)) => false,
            Some(queue) => {
                let mut queued = Locator::of(node, resp).through(queue);
                queue.has_error
                    || queue.iter().all(is_read)
                    || is_one_write
                        && !queued.any(|(id, args, locator)| is_local(id, args, locator, &scope))
            }
            None => {
                is_one_write
                    && !(id.command().flags.has(Flags::BLOCKING)
                        && blocking::Request::parse(id, args).is_some())
            }
        }
    }

    /// Like [`Self::execute_tagged`], with the locks that a standalone node has not yet taken.
    #[inline(never)]
    pub(super) fn execute_tagged_standalone(
        &mut self,
        idx: usize,
        session: &mut Session,
        BatchContext { shards, node, now }: BatchContext<'_>,
    ) {
        let (scope, is_write) = self.scope_of(idx, session, node);
        if !is_write
            || !matches!(scope, Scope::Slot(_)) && !self.is_program(idx, session, &scope, node)
        {
            return self.execute_one(idx, session, &mut Access::each(shards), node, now);
        }
        // A cluster that this node grows into looks for the record in the same slot.
        let slot = program::anchor_with_id(&scope);
        // Here a script or a pattern may reach any key.
        let locked = match self.command_of(idx).is_none() || self.is_self_contained(idx, node) {
            true => vec![shards.shard_of(slot)],
            false => (0..shards.count()).collect(),
        };
        self.execute_tagged((idx, slot), session, &mut Access::holding(shards, locked), node, now);
    }

    /// Executes and records the write `idx`, unless it has a record. `access` must hold `slot`.
    #[inline(never)]
    pub(super) fn execute_tagged(
        &mut self,
        (idx, slot): (usize, Slot),
        session: &mut Session,
        access: &mut Access<'_>,
        node: &NodeState,
        now: Now,
    ) {
        let RequestTag { id, since } = self.tag_of(idx).expect("the tag has been checked");
        let shard = access.held(slot).expect("the shard is held");
        let may_be_lost = |KnownMap { cluster, idx }| {
            let map = shard.replicas().map(|it| &it.view().map);
            map.is_none_or(|map| map.cluster.0 != cluster || map.may_lack_records(slot, idx))
        };
        let answer = match shard.find_client_record(slot, id) {
            _ if without(Rule::ClientRecords) => None,
            Finding::Executed([]) => Some(Err(TOO_LONG)),
            Finding::Executed(reply) => Some(Ok(reply)).inspect(|_| mark("record.client-found")),
            Finding::Reused => Some(Err(REUSED)),
            Finding::Missing if since.is_some_and(may_be_lost) => Some(Err(LOST)),
            Finding::Missing => (!shard.may_add_client_record(id)).then_some(Err(FULL)),
        };
        if let Some(answer) = answer {
            return self.answer(idx, session, answer, node);
        }
        let (from, len_max) = (self.output.position(), shard.record_len_max());
        self.execute_one(idx, session, access, node, now);
        if let ProtocolState::Resp(ConnectionState { role: Some(role), .. }) = &mut session.protocol
            && let Role::Submitted(program) = &mut **role
        {
            program.client_id = Some(id);
        } else if !session.is_deferred
            && let Some(reply) = self.reply_to_record(idx, from, len_max)
        {
            access.write(slot, |shard, _| shard.add_client_record(slot, id, &reply, now));
        }
    }

    /// Returns the reply at `from`, which is empty if it is too long. Returns `None` if the request
    /// had no effect and may succeed later.
    fn reply_to_record(&self, idx: usize, from: OutputPosition, len_max: usize) -> Option<Vec<u8>> {
        let (bytes, mut whole) = (&self.output.bytes[from.bytes..], Vec::new());
        let Some((id, _)) = self.command_of(idx) else { return idempotency::compact(bytes) };
        let is_refusal = match bytes {
            // A script can return any error after its writes.
            _ if id.runs_script() || self.is_transaction_message(idx) => scripts::is_missing(bytes),
            [b'-', error @ ..] => classify(error).status >= 500,
            _ => false,
        };
        if self.output.len_since(from) <= len_max {
            copy_inserts(
                &self.output.bytes,
                from.bytes,
                &self.output.inserts[from.inserts..],
                &mut whole,
            );
        }
        (!is_refusal).then_some(whole)
    }

    /// Completes request `idx` with a recorded reply or a RESP error, without executing it.
    fn answer(
        &mut self,
        idx: usize,
        session: &mut Session,
        answer: Result<&[u8], &'static str>,
        node: &NodeState,
    ) {
        (session.incoming, session.disposition) = (None, self.disposition_after(idx));
        let Self { requests, input, counts, output, .. } = self;
        let http = http_request(&requests[idx].kind, input).zip(requests[idx].key());
        let is_same_protocol = |it: &&[u8]| idempotency::is_response(it) == http.is_some();
        let answer = answer.and_then(|it| Some(it).filter(is_same_protocol).ok_or(REUSED));
        match (http, answer) {
            (Some((request, at)), _) => idempotency::respond(&request, at, answer, node, output),
            (None, Ok(reply)) => output.bytes.extend_from_slice(reply),
            (None, Err(error)) => crate::commands::write_error(error, counts, output),
        }
        if let ProtocolState::Resp(resp) = &mut session.protocol {
            (resp.queue, resp.broadcast) = (None, None);
        }
    }
}

/// Returns whether command `id` would run now, get a reply and end no watch.
fn is_simple(resp: &ConnectionState, id: Option<CommandId>) -> bool {
    resp.reply_mode == ReplyMode::On
        && (resp.queue.is_none() || id == Some(CommandId::Exec) && resp.watched.is_empty())
}

fn http_request<'a>(kind: &RequestKind, input: &'a [u8]) -> Option<Request<'a>> {
    let RequestKind::Http { head, .. } = kind else { return None };
    Decoder::new().decode(&input[head.clone()]).ok()?
}
