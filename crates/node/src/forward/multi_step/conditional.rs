//! Conditional writes that span several members: `MSETNX`, `MSETEX`, and `EXEC` with watched keys.
//!
//! The parts run one [`Phase`] at a time. The command stops after the first phase in which a part
//! fails or its condition is false. One write runs before the others, and it is chosen by key
//! rather than by argument order. Clients that compete for the same keys therefore conflict on that
//! write, and the losers have written nothing.

use std::collections::BTreeMap;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::exec::ReplyPlan;
use super::{MultiStepCommand, Next, Request, StepError};
use crate::commands::{Pairs, SlotPairs};
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::encoding::head;
use crate::forward::merge::{WriteProgress, split_replies};

/// The phase in which a part runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Reads that check the condition.
    Check,
    /// The first write. Of several competing clients, only one can succeed in it.
    First,
    /// The remaining writes.
    Rest,
}

/// The command being executed.
#[derive(Debug)]
pub(super) enum Kind {
    /// `MSETNX` or `MSETEX`, with the reply by which each part shows that its condition holds.
    Pairs(Vec<usize>),
    Exec(ReplyPlan),
}

/// The parts of a conditional command and their results.
#[derive(Debug)]
pub(crate) struct Conditional {
    kind: Kind,
    protocol: Protocol,
    /// Parts that have not been sent, each with its index.
    unsent: BTreeMap<Phase, Vec<(usize, Request)>>,
    /// The phase in flight and the indexes of its parts.
    sent: (Phase, Vec<usize>),
    /// Replies to completed parts, by index.
    replies: Vec<Vec<u8>>,
    progress: WriteProgress,
}

pub(super) fn begin_pairs(
    id: CommandId,
    args: Args<'_>,
    state: &ConnectionState,
    locator: Locator<'_>,
) -> Result<(MultiStepCommand, Next), Failure> {
    let pairs = Pairs::parse(id, args)?;
    let namespace = state.namespace;
    let mut parts = Vec::new();
    let mut expected = Vec::new();
    for SlotPairs { slot, keys, command } in pairs.by_slot(args, locator) {
        let is_first = parts.is_empty() && pairs.must_exist.is_some();
        if let Some(must_exist) = pairs.must_exist {
            let check = [&[&b"EXISTS"[..]], &keys[..]].concat();
            parts.push((Phase::Check, Request::read(slot, namespace, &check)));
            expected.push(if must_exist { keys.len() } else { 0 });
        }
        let phase = if is_first { Phase::First } else { Phase::Rest };
        parts.push((phase, Request { slot, namespace, bytes: command, is_write: true }));
        expected.push(1);
    }
    Ok(Conditional::begin(Kind::Pairs(expected), parts, state.protocol))
}

impl Conditional {
    pub(super) fn begin(
        kind: Kind,
        parts: Vec<(Phase, Request)>,
        protocol: Protocol,
    ) -> (MultiStepCommand, Next) {
        let total = parts.iter().filter(|(_, request)| request.is_write).count();
        let replies = vec![Vec::new(); parts.len()];
        let mut unsent: BTreeMap<Phase, Vec<_>> = BTreeMap::new();
        for (number, (phase, request)) in parts.into_iter().enumerate() {
            unsent.entry(phase).or_default().push((number, request));
        }
        let sent = (Phase::Check, Vec::new());
        let progress = WriteProgress { done: 0, in_doubt: 0, total };
        let mut conditional = Self { kind, protocol, unsent, sent, replies, progress };
        let next = conditional.next_phase();
        (MultiStepCommand::Conditional(conditional), next)
    }

    pub(super) fn buffered_len(&self) -> usize {
        let unsent = self.unsent.values().flatten().map(|(_, request)| &request.bytes);
        unsent.chain(&self.replies).map(Vec::len).sum()
    }

    pub(super) fn advance(&mut self, step_replies: &[Vec<u8>]) -> Next {
        let is_write = self.sent.0 != Phase::Check;
        let mut is_aborted = false;
        let mut failure = None;
        for (&number, step_reply) in self.sent.1.iter().zip(step_replies) {
            // The reply to `EXEC` comes after the replies to `MULTI` and the queued commands.
            let reply = split_replies(step_reply).pop().unwrap_or_default();
            match self.is_condition_met(number, reply) {
                Ok(true) => {
                    self.progress.done += usize::from(is_write);
                    self.replies[number] = reply.to_vec();
                }
                Ok(false) => is_aborted = true,
                Err(failed) => {
                    self.progress.in_doubt += usize::from(is_write && failed.is_in_doubt);
                    failure.get_or_insert(failed);
                }
            }
        }
        let is_untouched = self.progress.done + self.progress.in_doubt == 0;
        match failure {
            _ if is_aborted && is_untouched => self.aborted_reply(),
            Some(failed) if is_untouched => failed.reply(),
            Some(failed) => Next::in_doubt(self.progress, &failed.cause()),
            None if is_aborted => Next::in_doubt(
                self.progress,
                "a key was modified concurrently and was not overwritten",
            ),
            None => self.next_phase(),
        }
    }

    /// Returns whether a part's reply shows that its condition was true.
    fn is_condition_met(&self, number: usize, reply: &[u8]) -> Result<bool, StepError> {
        match (&self.kind, head(reply)) {
            (Kind::Pairs(expected), Some(Item::Integer(count))) => {
                Ok(usize::try_from(count) == Ok(expected[number]))
            }
            (Kind::Exec(_), Some(Item::Array(_))) => Ok(true),
            (Kind::Exec(_), Some(Item::Null)) => Ok(false),
            _ => Err(StepError::of(reply)),
        }
    }

    fn next_phase(&mut self) -> Next {
        let Some((phase, parts)) = self.unsent.pop_first() else {
            return Next::Reply(match &self.kind {
                Kind::Pairs(_) => b":1\r\n".to_vec(),
                Kind::Exec(replies) => replies.merge(&self.replies, self.protocol),
            });
        };
        let (numbers, requests) = parts.into_iter().unzip();
        self.sent = (phase, numbers);
        Next::Round(requests)
    }

    fn aborted_reply(&self) -> Next {
        let mut bytes = Vec::new();
        let mut reply = Encoder::new(&mut bytes, self.protocol);
        match self.kind {
            Kind::Pairs(_) => reply.integer(0),
            Kind::Exec(_) => reply.null_array(),
        }
        Next::Reply(bytes)
    }
}
