//! The loops for memcached's plain reads and unconditional writes.

use ringhold_shard::Key;
use ringhold_shard::prefetch::Block;
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::memcache::{Format, Get, Mode, Operation, Store};
use ringhold_wire::resp::table::CommandId;

use super::Run;
use crate::connection::ConnectionState;
use crate::dispatch::env::Env;
use crate::forward::replies::ReplyBuffer;
use crate::forward::reply_queue::ReplyQueue;
use crate::input::decoded::Decoded;
use crate::memcache::entry::{Editor, KeyRequest};
use crate::memcache::{self, access, errors, read};

impl Run<'_, '_> {
    #[inline(never)]
    pub(super) fn serve_memcache(&mut self, block: &mut Block<'_>) -> usize {
        let node = self.env.node;
        let is_clear = !self.state.is_peer()
            && !self.replies.queue.as_deref().is_some_and(ReplyQueue::may_block)
            && self.state.refresh_user(node)
            && self.state.is_authenticated
            && self.state.memcache_mut().is_some_and(|it| it.list_error.is_none());
        let is_enabled = |id| is_clear && !node.disabled_commands.has(id);
        let count = if is_enabled(CommandId::Get) { self.memcache_reads(block) } else { 0 };
        if count > 0 || !is_enabled(CommandId::Set) {
            return count;
        }
        block.release();
        self.first.run(self.count).map_while(|request| self.memcache_set(request, block)).count()
    }

    #[inline(never)] // Keeps the registers free for its loop.
    fn memcache_reads(&mut self, block: &Block<'_>) -> usize {
        let Env { node, now, users_generation, .. } = *self.env;
        let namespace = self.state.namespace;
        let is_checked = self.state.login.needs_checks(users_generation);
        let has_pending = self.replies.pending().is_any;
        let ReplyBuffer { output: out, counts, .. } = &mut *self.replies;
        let mut done = 0;
        let mut read_count = 0;
        for (request, probe) in self.first.run(self.count).zip(self.first.probes(block)) {
            let Some(exchange) = request.memcache() else { break };
            match (request.key_hash(), &exchange.request.operation, &exchange.request.format) {
                _ if request.selected() != Some(namespace)
                    || out.bytes.len() > self.out_len_max =>
                {
                    break;
                }
                (Some(at), operation, format) if read::is_plain(operation) => {
                    let key = Key { namespace, bytes: exchange.key(), at };
                    if is_checked && !is_permitted(exchange, self.state) {
                        break;
                    }
                    let request = KeyRequest { exchange, key, node, now };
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
                (_, Operation::Noop, Format::End) if has_pending => break,
                (_, Operation::Noop, _) => exchange.acknowledge(&mut out.bytes),
                _ => break,
            }
            done += 1;
        }
        if read_count > 0 {
            memcache::count(&Operation::Get(Get::default()), read_count, self.state, counts);
        }
        done
    }

    #[inline]
    fn memcache_set(&mut self, request: Decoded<'_>, block: &Block<'_>) -> Option<()> {
        let Env { shards, node, now, users_generation, .. } = *self.env;
        let exchange = request.memcache()?;
        let operation = &exchange.request.operation;
        let Operation::Store(store @ Store { mode: Mode::Set, cas: None, .. }) = operation else {
            return None;
        };
        let key =
            Key { namespace: request.selected()?, bytes: exchange.key(), at: request.key_hash()? };
        if key.namespace != self.state.namespace
            || node.users.imports.protects(key.namespace)
            || self.state.login.needs_checks(users_generation)
                && !is_permitted(exchange, self.state)
        {
            return None;
        }
        let envelope = exchange.request.format.envelope();
        let probe = request.probe(block);
        self.write(
            request,
            key,
            Some(envelope),
            |shard, ReplyBuffer { output: out, counts, .. }| {
                let start = out.bytes.len();
                let request = KeyRequest { exchange, key, node, now };
                let mut editor =
                    Editor { request, shard, others: &shards, out, copied_len: 0, status: None };
                if let Err(failure) = editor.set(store, &probe) {
                    errors::write(&failure, counts, out);
                    errors::translate(envelope, start, &mut out.bytes, &mut None);
                }
            },
        )?;
        memcache::count(operation, 1, self.state, &mut self.replies.counts);
        Some(())
    }
}

/// Returns whether a restricted user's request may skip the stages. That of an anonymous client
/// must be counted, and may be a login.
fn is_permitted(exchange: Exchange<'_>, state: &ConnectionState) -> bool {
    !access::is_anonymous(state)
        && access::check(&exchange.request.operation, exchange.key(), state).is_ok()
}
