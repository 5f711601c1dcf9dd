//! Decides which writes get a [request id](ringhold_request::client_request).

use ringhold_request::client_policy::command::CommandRules;
use ringhold_request::client_policy::{AttemptOutcome, Call};
use ringhold_request::error::class::ID_REFUSED;
use ringhold_types::slot::Slot;

use super::request::{Op, Put, Request};
use super::response::Response;
use super::{Inner, Routes};
use ringhold_host::random::random_u64;

/// A longer write goes without an id. It may be late only for its size, and a hedge doubles it.
const PAYLOAD_LEN_MAX: usize = 16 << 20;

impl Inner {
    /// Gives the call of a write an id, if the cluster can record it.
    pub(super) fn identify(&self, call: Call, request: &Request<'_>) -> Call {
        let routes = self.routes.read();
        let Some(since) = routes
            .for_ids
            .filter(|_| self.settings.has_request_ids && is_recordable(request, &routes))
        else {
            return call;
        };
        let random = || Some(u128::from(random_u64().ok()?) << 64 | u128::from(random_u64().ok()?));
        let slot = routes.slot_of(request);
        match self.lanes.take(slot, random) {
            Some(id) => call.with_id(id, slot, since),
            None => call,
        }
    }
}

fn is_recordable(request: &Request<'_>, routes: &Routes) -> bool {
    match request.op {
        Op::Put(Put { value, .. }) | Op::Append(value) => value.len() <= PAYLOAD_LEN_MAX,
        Op::Delete | Op::DeleteVersion(_) | Op::Add { .. } | Op::Touch(_) => true,
        Op::Command { args: args @ [name, first, ..], .. } if let Some(slot) = request.slot() => {
            let rules = CommandRules::of(name, first);
            args.iter().map(|it| it.len()).sum::<usize>() <= PAYLOAD_LEN_MAX
                && (!rules.is_batch()
                    || routes.home(request.path).is_some()
                    || rules.keys(args).all(|it| Slot::of_key(it) == slot))
        }
        Op::Transaction(commands) => {
            request.key.is_some()
                && commands.iter().flatten().map(|it| it.len()).sum::<usize>() <= PAYLOAD_LEN_MAX
        }
        Op::Command { .. } | Op::Value | Op::ValueAndHotFlag | Op::Entry | Op::Other(_) => false,
    }
}

/// Returns what a response means for the retry policy.
pub(super) fn outcome_of(response: &Response) -> AttemptOutcome {
    match response.status {
        503 if response.problem().code == ID_REFUSED => AttemptOutcome::IdRefused,
        // Like a bad request, a missing namespace or script says nothing about other attempts.
        404 if response.problem().code != "no-such-key" => AttemptOutcome::Status(400),
        status => AttemptOutcome::Status(status),
    }
}
