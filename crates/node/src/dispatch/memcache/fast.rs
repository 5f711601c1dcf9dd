//! The fast paths for memcached: plain reads under the locks of their block, and unconditional
//! writes to prefetched entries.

use ringhold_shard::Key;
use ringhold_shard::client_registry::Pause;
use ringhold_shard::prefetch::Block;
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::memcache::{Format, Get, Mode, Operation, Store};
use ringhold_wire::resp::table::CommandId;

use crate::commands::BatchContext;
use crate::connection::ConnectionState;
use crate::dispatch::execute::Run;
use crate::dispatch::recording::PlainWrite;
use crate::dispatch::route::is_admitted;
use crate::dispatch::{ConnectionInput, RequestBatch, RequestKind};
use crate::forward::reply_queue::ReplyQueue;
use crate::layout::Gate;
use crate::memcache::entry::{Editor, KeyRequest};
use crate::memcache::{self, access, errors, read};
use crate::session::{ProtocolState, Session};

impl RequestBatch {
    /// Executes the leading requests of `run` that have a fast path. Returns the index of the first
    /// request that was not executed, and holds no lock if that is the first.
    #[inline(never)]
    pub(in crate::dispatch) fn execute_plain_memcache(
        &mut self,
        mut run: Run,
        read: &ConnectionInput,
        session: &mut Session,
        block: &mut Block<'_>,
        batch: BatchContext<'_>,
    ) -> usize {
        let (start, node) = (run.requests.start, batch.node);
        let is_clear = session.forwarded.is_none()
            && !self.counts.timings.is_tracing
            && node.layouts().is_gate(Gate::Open)
            && !session.reply_queue.as_deref().is_some_and(ReplyQueue::may_block);
        let has_pending = self.has_pending_replies(session);
        run.requests.end = run.requests.end.min(block.end());
        let mut next = start;
        if let ProtocolState::Resp(resp) = &mut session.protocol
            && is_clear
            && resp.refresh_user(node)
            && resp.is_authenticated
            && resp.memcache.as_ref().is_some_and(|state| state.list_error.is_none())
        {
            if !node.disabled_commands.has(CommandId::Get) {
                next = self.execute_memcache_reads(&run, has_pending, resp, block, batch);
            }
            if next == start && !node.disabled_commands.has(CommandId::Set) {
                block.release();
                next = self.execute_memcache_sets(&run, read, session, block, batch);
            }
        }
        if next == start {
            block.release();
        }
        next
    }

    #[inline(never)] // Keeps the registers free for its loop.
    fn execute_memcache_reads(
        &mut self,
        Run { requests, out_len_max, .. }: &Run,
        has_pending_replies: bool,
        session: &mut ConnectionState,
        block: &Block<'_>,
        BatchContext { node, now, .. }: BatchContext<'_>,
    ) -> usize {
        let is_checked = session.login.needs_checks(self.users_generation);
        let (mut next, mut read_count, out) = (requests.start, 0, &mut self.output);
        for (request, probe) in self.requests[requests.clone()].iter().zip(block.probes(next)) {
            let RequestKind::Memcache { number, key, namespace, .. } = request.kind else { break };
            let exchange = Exchange { request: &self.memcache[number].request, input: &self.input };
            match (key, &exchange.request.operation, &exchange.request.format) {
                _ if namespace != session.namespace || out.bytes.len() > *out_len_max => break,
                (Some(at), operation, format) if read::is_plain(operation) => {
                    let key = Key { namespace, bytes: exchange.key(), at };
                    if is_checked && !may_skip_admission(operation, key.bytes, session) {
                        break;
                    }
                    let (request, counts) =
                        (KeyRequest { exchange, key, node, now }, &mut self.counts);
                    if let Format::Value { has_cas: false, .. } = format
                        && let Some(value) = block.finish_plain(probe, key.bytes, now)
                    {
                        read::reply_with_plain_value(exchange, value, counts, out);
                    } else if !block.finish_with_shard(probe, key.bytes, now).is_some_and(
                        |(shard, lookup)| {
                            read::reply_to_lookup(request, lookup, shard, counts, out)
                        },
                    ) {
                        break;
                    }
                    read_count += 1;
                }
                (_, Operation::Noop, Format::End) if has_pending_replies => break,
                (_, Operation::Noop, _) => exchange.acknowledge(&mut out.bytes),
                _ => break,
            }
            next += 1;
        }
        if read_count > 0 {
            memcache::count(&Operation::Get(Get::default()), read_count, session, &mut self.counts);
        }
        next
    }

    #[inline(never)]
    fn execute_memcache_sets(
        &mut self,
        Run { requests, out_len_max, .. }: &Run,
        read: &ConnectionInput,
        session: &mut Session,
        block: &Block<'_>,
        batch: BatchContext<'_>,
    ) -> usize {
        let BatchContext { shards, node, now } = batch;
        for idx in requests.clone() {
            let RequestKind::Memcache { number, key: Some(at), namespace, .. } =
                self.requests[idx].kind
            else {
                return idx;
            };
            let exchange = Exchange { request: &self.memcache[number].request, input: &self.input };
            let operation = &exchange.request.operation;
            let Operation::Store(store @ Store { mode: Mode::Set, cas: None, .. }) = operation
            else {
                return idx;
            };
            let (key, from) =
                (Key { namespace, bytes: exchange.key(), at }, self.output.position());
            let ProtocolState::Resp(resp) = &session.protocol else { return idx };
            if namespace != resp.namespace
                || from.bytes > *out_len_max
                || node.clients.pause_at(now) != Pause::Off
                || node.users.imports.protects(namespace)
                || resp.login.needs_checks(self.users_generation)
                    && !may_skip_admission(operation, key.bytes, resp)
            {
                return idx;
            }
            let (shard, mut id) = (&mut *shards.write(shards.shard_of(at.slot)), None);
            if !shard.is_standalone() {
                let is_admitted = is_admitted(shard, at.slot, now, session.reply_queue.as_deref());
                match is_admitted
                    .then(|| self.admit_plain_write(at.slot, session, shard, namespace))
                {
                    Some(Ok(recorded)) => id = recorded,
                    Some(Err(_)) | None => return idx,
                }
                id.iter().for_each(|_| shard.begin_step(at.slot));
            }
            if let ProtocolState::Resp(resp) = &mut session.protocol {
                memcache::count(operation, 1, resp, &mut self.counts);
            }
            let (request, out) = (KeyRequest { exchange, key, node, now }, &mut self.output);
            let mut editor =
                Editor { request, shard, others: &shards, out, copied_len: 0, status: None };
            let envelope = || exchange.request.format.envelope();
            if let Err(failure) = editor.set(store, &block.probe(idx)) {
                errors::write(&failure, &mut self.counts, out);
                errors::translate(envelope(), from.bytes, &mut out.bytes, &mut None);
            }
            if !shard.is_standalone() {
                self.envelope = Some(envelope());
                let bytes = self.requests[idx].start..self.start_after(idx, read);
                let write = PlainWrite { from, slot: at.slot, namespace, id, bytes };
                self.finish_plain_write((read.connection, session), write, shard, batch);
                self.envelope = None;
            }
        }
        requests.end
    }
}

/// Returns whether a checked session's request may take a fast path. That of an anonymous client
/// must be counted, and may be a login.
fn may_skip_admission(operation: &Operation, key: &[u8], session: &ConnectionState) -> bool {
    !access::is_anonymous(session) && access::check(operation, key, session).is_ok()
}
