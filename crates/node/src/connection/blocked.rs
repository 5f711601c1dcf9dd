//! A blocking command on its client's node.
//!
//! The command runs as *rounds* of short attempts, as its [`Plan`] says. No request ever waits on a
//! primary.
//!
//! ```text
//!            ┌─ empty, more keys ─┐   ┌─ no reply: the same attempt again ─┐
//!            ▼                    │   ▼                                    │
//!   start ─▶ attempt ─────────────┴───┴────────────────────────────────────┴─▶ reply
//!            ▲        │ all keys empty                                          ▲
//!      woken └─ asleep ◀┘ ──────────────────── timeout ─────────────────────────┘
//! ```

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use ringhold_cluster::testing::coverage::mark;
use ringhold_request::args::blocking::Request;
use ringhold_request::error::Fault;
use ringhold_shard::messaging::caller::{Attempt, BLOCKED, RECEIPT_LOST};
use ringhold_shard::receipts::RECEIPT_TTL;
use ringhold_types::time::Instant;
use ringhold_wire::resp::table::CommandId;

use crate::encoding::elements_in;

/// Maximum number of streams in one dry attempt.
const DRY_KEYS_MAX: usize = 256;
/// A round reads no further stream once it has this many bytes.
const RESULTS_LEN_MAX: usize = 8 << 20;
/// How long attempts may keep failing before the client gets the error.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
const _: () =
    assert!(2 * RETRY_TIME_MAX.as_secs() <= RECEIPT_TTL.as_secs(), "receipts outlive retries");

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Blocked {
    /// The current attempt.
    pub(crate) attempt: Attempt,
    pub(crate) deadline: Option<Instant>,
    /// The position, among the keys, of the only key of the current attempt. `None` for all keys.
    pub(crate) key: Option<usize>,
    /// The keys that the round has yet to try alone.
    pending: VecDeque<usize>,
    /// The keys of the current attempt if that is dry, and otherwise empty.
    pub(crate) dry_keys: Range<usize>,
    key_count: usize,
    plan: Plan,
    /// Whether the command is between two rounds.
    pub(crate) is_asleep: bool,
    /// Whether a primary may have the command among its waiters.
    pub(crate) may_be_registered: bool,
    /// When the current attempt first failed.
    pub(crate) failing_since: Option<Instant>,
    /// The IDs that `$` stands for, by the position of their key.
    pub(crate) last_ids: BTreeMap<usize, Vec<u8>>,
    /// Whether a round reads all keys, as for streams, instead of ending at the first result.
    pub(crate) reads_all: bool,
    /// The replies that such a round has got so far.
    results: Vec<Vec<u8>>,
}

/// The attempts of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// One for all keys, which share a slot.
    Together,
    EachKey,
    /// A dry one on all streams at once, and then one for each that has not registered.
    DryThenEach,
    /// One for the first key, which needs no locks, and then a transaction on all keys. A woken
    /// command starts with that, because a later key may have got the first push.
    FirstThenAll,
}

/// What follows an attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Attempt,
    Sleep,
    Reply(Vec<u8>),
    Fail(Fault),
    /// Closes the connection without a reply.
    Close,
}

impl Blocked {
    pub(crate) fn new(attempt: Attempt, deadline: Option<Instant>, key_count: usize) -> Self {
        let (key, is_asleep, may_be_registered, failing_since) = Default::default();
        let (last_ids, reads_all, results) = Default::default();
        Self {
            attempt,
            deadline,
            key,
            pending: VecDeque::new(),
            dry_keys: 0..0,
            key_count,
            plan: Plan::Together,
            is_asleep,
            may_be_registered,
            failing_since,
            last_ids,
            reads_all,
            results,
        }
    }

    pub(crate) fn is_expired(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    pub(crate) fn begin_round(&mut self, plan: Plan) {
        self.is_asleep = false;
        self.plan = plan;
        self.pending.clear();
        self.key = match plan {
            Plan::Together => None,
            Plan::FirstThenAll => (!self.attempt.has_slept).then_some(0),
            Plan::EachKey => {
                self.pending.extend(1..self.key_count);
                Some(0)
            }
            Plan::DryThenEach => {
                self.dry_keys = 0..self.key_count.min(DRY_KEYS_MAX);
                None
            }
        };
    }

    /// Goes on to the next key of the round, or ends the round.
    fn try_next_key(&mut self) -> Next {
        self.key = self.pending.pop_front();
        if self.key.is_some() {
            return Next::Attempt;
        }
        (self.is_asleep, self.attempt.has_slept) = (true, true);
        Next::Sleep
    }

    /// Returns the step that takes the place of `next` once the client has closed its side. A later
    /// attempt could take an element that was pushed after the client had gone.
    pub(crate) fn without_client(&self, next: Next) -> Next {
        let is_due = self.attempt.id.number == 0
            || self.reads_all && (!self.attempt.has_slept || !self.results.is_empty());
        match next {
            Next::Attempt if self.attempt.is_repeated => Next::Fail(Fault::InDoubt),
            Next::Attempt if is_due && self.failing_since.is_none() => next,
            Next::Attempt | Next::Sleep => Next::Close,
            Next::Reply(_) | Next::Fail(_) | Next::Close => next,
        }
    }

    pub(crate) fn on_reply(&mut self, reply: Vec<u8>, now: Instant) -> Next {
        if !self.dry_keys.is_empty() {
            return self.after_dry_attempt(&reply);
        }
        let next = match (self.after_attempt(reply, now), self.key) {
            (Next::Reply(reply), Some(_)) if self.reads_all && !reply.starts_with(b"-") => {
                self.results.push(reply);
                let has_space = self.results.iter().map(Vec::len).sum::<usize>() < RESULTS_LEN_MAX;
                if has_space { self.try_next_key() } else { Next::Sleep }
            }
            (next, _) => next,
        };
        // An error must not hide the entries that other streams have delivered.
        if next == Next::Attempt || self.results.is_empty() {
            next
        } else {
            Next::Reply(self.merged())
        }
    }

    /// Joins the results, each of which is an array or a map of one stream.
    fn merged(&self) -> Vec<u8> {
        let mut reply =
            format!("{}{}\r\n", char::from(self.results[0][0]), self.results.len()).into_bytes();
        self.results.iter().for_each(|it| reply.extend(it.iter().skip("*1\r\n".len())));
        reply
    }

    /// Takes an array with one reply for each stream. Faults are left to the stream's own attempt.
    fn after_dry_attempt(&mut self, replies: &[u8]) -> Next {
        self.attempt.id.number += 1;
        self.may_be_registered = true;
        let has_fault = elements_in(replies).any(|it| Fault::from_reply(it).is_some());
        let mut replies = elements_in(replies);
        for key in self.dry_keys.clone() {
            match replies.next().filter(|it| it.starts_with(BLOCKED.as_bytes())) {
                Some(reply) => self.note_last_ids(key, reply),
                None => self.pending.push_back(key),
            }
        }
        // After a fault, each further dry attempt could wait for its own timeout.
        let start = if has_fault { self.key_count } else { self.dry_keys.end };
        self.pending.extend(self.dry_keys.end..start);
        self.dry_keys = start..self.key_count.min(start + DRY_KEYS_MAX);
        if self.dry_keys.is_empty() { self.try_next_key() } else { Next::Attempt }
    }

    /// Keeps the IDs in a [`BLOCKED`] reply for the keys from position `first` on.
    fn note_last_ids(&mut self, first: usize, reply: &[u8]) {
        let ids = reply.trim_ascii_end().split(|byte| *byte == b' ').skip(1);
        for (at, id) in (first..).zip(ids) {
            self.last_ids.entry(at).or_insert_with(|| id.to_vec());
        }
    }

    fn after_attempt(&mut self, reply: Vec<u8>, now: Instant) -> Next {
        if let Some(fault) = Fault::from_reply(&reply).filter(|_| reply != RECEIPT_LOST) {
            return self.on_fault(fault, reply, now);
        }
        self.failing_since = None;
        self.attempt.id.number += 1;
        let was_repeated = std::mem::take(&mut self.attempt.is_repeated);
        if self.plan == Plan::FirstThenAll
            && self.attempt.has_slept
            && reply.starts_with(b"-WRONGTYPE")
        {
            // A key that gets another type must not end the wait.
            self.begin_round(Plan::EachKey);
            return Next::Attempt;
        }
        if !reply.starts_with(BLOCKED.as_bytes()) {
            // The primary that has served all keys has removed the waiter itself.
            self.may_be_registered &= self.plan != Plan::Together || was_repeated;
            return Next::Reply(reply);
        }
        self.may_be_registered = true;
        self.note_last_ids(self.key.unwrap_or(0), &reply);
        match self.key {
            // The reply may have come from a receipt, which registers nothing.
            _ if was_repeated => Next::Attempt,
            Some(_) if self.plan == Plan::FirstThenAll => {
                self.key = None;
                Next::Attempt
            }
            Some(_) | None => self.try_next_key(),
        }
    }

    /// An attempt in doubt may have popped, so it is repeated even after the client's timeout.
    fn on_fault(&mut self, fault: Fault, reply: Vec<u8>, now: Instant) -> Next {
        let has_given_up = now.since(*self.failing_since.get_or_insert(now)) >= RETRY_TIME_MAX;
        if fault == Fault::InDoubt {
            mark("blocking.in-doubt");
            (self.attempt.is_repeated, self.may_be_registered) = (true, true);
        }
        match self.attempt.is_repeated {
            true if has_given_up => Next::Fail(Fault::InDoubt),
            false if has_given_up || self.is_expired(now) => Next::Reply(reply),
            true | false => Next::Attempt,
        }
    }

    /// Returns the arguments of an attempt on the key at position `key`, or on all keys.
    pub(crate) fn argv<'b>(&'b self, request: &Request<'b>, key: Option<usize>) -> Vec<&'b [u8]> {
        if request.is_stream_read() {
            let positions = key.map_or_else(|| 0..request.keys.len(), |key| key..key + 1);
            let id_at = |at| match (request.args.get(request.keys.end + at), self.last_ids.get(&at))
            {
                (b"$" | b"+", Some(last)) => last,
                (given, _) => given,
            };
            let idxs =
                (0..request.keys.start).chain(positions.clone().map(|at| request.keys.start + at));
            return idxs.map(|idx| request.args.get(idx)).chain(positions.map(id_at)).collect();
        }
        key.map_or_else(|| request.args.values().collect(), |key| argv_for_key(request, key))
    }
}

/// Returns the arguments of a pop with only its key at position `key`.
pub(crate) fn argv_for_key<'b>(request: &Request<'b>, key: usize) -> Vec<&'b [u8]> {
    let idxs = (0..request.keys.start)
        .chain([request.keys.start + key])
        .chain(request.keys.end..request.args.len());
    let mut argv = Vec::from_iter(idxs.map(|idx| request.args.get(idx)));
    if matches!(request.id, CommandId::BLMPop | CommandId::BZMPop) {
        argv[2] = b"1";
    }
    argv
}
