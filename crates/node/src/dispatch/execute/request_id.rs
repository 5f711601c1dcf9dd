//! Executes a write at most once per [id of its client](ringhold_request::client_request).
//!
//! The id travels in the request's own bytes. The primary looks it up in place of the execution, so
//! a repeated reply is ordered, recorded and committed like a new one.

use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::client_request::{FULL, KnownMap, REUSED, SentId};
use ringhold_request::error::class::classify;
use ringhold_request::output::OutputPosition;
use ringhold_shard::access::Access;
use ringhold_shard::client_records::{ClientRecord, Finding, RecordKey};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::Executor;
use crate::commands::http::idempotency;
use crate::cross_slot::{self, CommitMessage};
use crate::dispatch::env::Env;
use crate::dispatch::stop::Flow;
use crate::forward::scripts;
use crate::input::footprint::Scope;
use crate::input::request::Footprint;

const TOO_LONG: &str = "INDOUBT the write was executed, but its reply was too long to keep";
const LOST: &str = "INDOUBT the slot has lost its request ids in a restart: read the key to check \
    whether the write took effect";

impl Executor<'_, '_> {
    /// Like [`Self::run_once`], with the locks that a standalone node has not yet taken.
    #[inline(never)]
    pub(super) fn run_once_standalone(&mut self) -> Flow {
        let Self { request, env: &Env { shards, now, .. }, .. } = *self;
        let Footprint { scope, is_write, .. } = self.footprint();
        let is_atomic =
            matches!(scope, Scope::Slot(_)) || cross_slot::is_needed(request, self.state);
        let Some(id) = request.id.filter(|_| *is_write && is_atomic) else {
            return self.run(&mut Access::each(shards), now);
        };
        // A cluster that this node grows into looks for the record in the same slot.
        let slot = cross_slot::anchor_with_id(request, self.state);
        // Here a script or a pattern may reach any key.
        let mut access = match request.command.is_none() || request.is_self_contained(self.state) {
            true => Access::holding_slot(shards, slot),
            false => Access::holding(shards, 0..shards.count()),
        };
        self.run_once(id, slot, &mut access, now)
    }

    /// Executes and records the write, unless it has a record. `access` must hold `slot`.
    #[inline(never)]
    pub(super) fn run_once(
        &mut self,
        SentId { id, since }: SentId,
        slot: Slot,
        access: &mut Access<'_>,
        now: Now,
    ) -> Flow {
        let shard = access.held(slot).expect("the shard is locked");
        let may_be_lost = |KnownMap { cluster, idx }| {
            let map = shard.replicas().map(|it| &it.view().map);
            map.is_none_or(|map| map.cluster.0 != cluster || map.may_lack_records(slot, idx))
        };
        let answer = match shard.find_client_record(slot, id) {
            _ if without(Rule::ClientRecords) => None,
            Finding::Executed([]) => Some(Err(TOO_LONG)),
            Finding::Executed(reply) if idempotency::is_response(reply) == self.state.is_http() => {
                mark("record.client-found");
                Some(Ok(reply))
            }
            Finding::Executed(_) | Finding::Reused => Some(Err(REUSED)),
            Finding::Missing if since.is_some_and(may_be_lost) => Some(Err(LOST)),
            Finding::Missing => (!shard.may_add_client_record(id)).then_some(Err(FULL)),
        };
        if let Some(answer) = answer {
            self.answer(answer);
            return Ok(());
        }
        let from = self.replies.output.position();
        let len_max = shard.record_len_max();
        let key = cross_slot::key_of_id(self.request, self.state);
        self.run(access, now)?;
        if self.continuation.work().is_none()
            && let Some(reply) = self.reply_to_record(from, len_max)
        {
            let key = key.as_ref().map(|(id, bytes)| RecordKey { namespace: *id, bytes });
            access.write(slot, |shard, _| {
                shard.add_client_record(slot, id, ClientRecord { reply: &reply, key }, now);
            });
        }
        Ok(())
    }

    /// Returns the reply at `from`, which is empty if it is too long. Returns `None` if the request
    /// had no effect and may succeed later.
    fn reply_to_record(&self, from: OutputPosition, len_max: usize) -> Option<Vec<u8>> {
        let bytes = &self.replies.output.bytes[from.bytes..];
        let Some((id, _)) = self.request.command else { return idempotency::compact(bytes) };
        let is_refusal = match bytes {
            // A script can return any error after its writes.
            _ if id.runs_script() || CommitMessage::of(self.request).is_some() => {
                scripts::is_missing(bytes)
            }
            [b'-', error @ ..] => classify(error).status >= 500,
            _ => false,
        };
        let is_short = self.replies.output.len_since(from) <= len_max;
        (!is_refusal).then(|| if is_short { self.replies.copy_output(from) } else { Vec::new() })
    }

    /// Completes the request with a recorded reply or a RESP error, without executing it.
    fn answer(&mut self, answer: Result<&[u8], &'static str>) {
        self.state.incoming = None;
        self.state.transaction = None;
        self.state.disposition = self.request.disposition();
        let out = &mut self.replies.output;
        match (self.request.http().and_then(|it| Some((it.parse()?, it.at))), answer) {
            (Some((http, at)), _) => idempotency::respond(&http, at, answer, self.env.node, out),
            (None, Ok(reply)) => out.bytes.extend_from_slice(reply),
            (None, Err(error)) => self.replies.error(error),
        }
    }
}
