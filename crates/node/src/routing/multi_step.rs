//! Commands on keys of several members whose parts depend on one another, executed in rounds.
//!
//! The member that has the client's connection sends the requests of one round, waits for all their answers, and decides what
//! the next round is. Nothing is locked in between: a write that depends on an earlier answer carries a condition, which its
//! primary checks atomically with it ([`crate::commands`], `CLUSTER KEY-…`). Nothing is undone either: a command that stops after
//! it has written something answers `INDOUBT`. See docs/decisions/0067-commands-in-rounds.md.
//!
//! A procedure sees RESP replies only. A request without an answer appears as the error that a client would be told.

mod conditional;
mod copy;
mod exec;
mod watch;

use ringhold_store::hash::HashSeed;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, Routing, Steps};

use crate::args::Args;
use crate::error::{Failure, Fault};
use crate::routing::merge::Tally;
use crate::routing::split::{self, words_of};
use crate::session::resp::RespSession;

/// Where keys are.
#[derive(Clone, Copy)]
pub(crate) struct Placement<'a> {
    pub(crate) seed: HashSeed,
    pub(crate) primary_of: &'a dyn Fn(Slot) -> Option<Member>,
}

impl Placement<'_> {
    /// The first of `slots`, if all have the same primary.
    fn together(&self, slots: &[Slot]) -> Option<Slot> {
        let (&first, rest) = slots.split_first()?;
        let primary = (self.primary_of)(first);
        rest.iter().all(|&slot| (self.primary_of)(slot) == primary).then_some(first)
    }
}

/// What the primary of a slot is to execute: a command, or a transaction.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) slot: Slot,
    pub(crate) namespace: NamespaceId,
    pub(crate) bytes: Vec<u8>,
    /// Whether it may change an entry, and so must not be sent twice.
    pub(crate) is_write: bool,
}

impl Request {
    fn read(slot: Slot, namespace: NamespaceId, words: &[&[u8]]) -> Self {
        Self { slot, namespace, bytes: words_of(words), is_write: false }
    }

    fn write(slot: Slot, namespace: NamespaceId, words: &[&[u8]]) -> Self {
        Self { is_write: true, ..Self::read(slot, namespace, words) }
    }
}

/// What a procedure wants done.
#[derive(Debug)]
pub(crate) enum Next {
    /// These requests are executed, in any order; there is at least one.
    Round(Vec<Request>),
    /// It is over, and this is the client's reply.
    Reply(Vec<u8>),
}

impl Next {
    /// The reply of a command that stops after it has come so far.
    fn in_doubt(tally: Tally, cause: &str) -> Self {
        Self::Reply(error(&tally.text(cause)))
    }
}

/// A command between two rounds.
#[derive(Debug)]
pub(crate) enum MultiStepCommand {
    /// One member has all its keys and executes it as it is.
    Whole,
    /// `COPY`, `RENAME` or `RENAMENX`.
    Copy(copy::Copying),
    /// `MSETNX`, or `EXEC` with watched keys.
    Conditional(conditional::Conditional),
    /// `WATCH`.
    Watch(watch::Watching),
}

impl MultiStepCommand {
    /// Whether a command on `slots`, which this member cannot execute, is a procedure.
    pub(crate) fn is_needed(id: CommandId, slots: &[Slot], session: &RespSession) -> bool {
        match id.command().routing {
            Routing::MultiStep(Steps::Watch) => true,
            Routing::MultiStep(Steps::Transfer | Steps::ConditionalSet) => slots.len() > 1,
            Routing::Single
            | Routing::AnyNode
            | Routing::PerSlot(_)
            | Routing::AllSlots { .. }
            | Routing::AllNodes => id == CommandId::Exec && !session.watched.is_empty(),
        }
    }

    /// Begins a command for which one [is needed](Self::is_needed).
    ///
    /// # Errors
    ///
    /// [`Failure`]: its arguments are wrong, or it cannot be executed on several members.
    pub(crate) fn begin(
        (id, args): (CommandId, Args<'_>),
        session: &RespSession,
        placement: Placement<'_>,
    ) -> Result<(Self, Next), Failure> {
        let (namespace, seed) = (session.namespace, placement.seed);
        if let Some(queue) = &session.queue {
            return exec::begin(queue, session, placement);
        }
        let routing = id.command().routing;
        if routing == Routing::MultiStep(Steps::Watch) {
            return watch::begin(args, session, seed);
        }
        if let Some(slot) = placement.together(split::scope(id, args, seed).slots()) {
            let request = Request { slot, namespace, bytes: split::whole(args), is_write: true };
            return Ok((Self::Whole, Next::Round(vec![request])));
        }
        if routing == Routing::MultiStep(Steps::ConditionalSet) {
            return conditional::begin_msetnx(args, session, seed);
        }
        copy::begin((id, args), namespace, seed)
    }

    /// Takes the answers of a round, one for each request and in their order.
    pub(crate) fn advance(&mut self, mut answers: Vec<Vec<u8>>, session: &mut RespSession) -> Next {
        match self {
            Self::Whole => Next::Reply(answers.pop().unwrap_or_default()),
            Self::Copy(copying) => copying.advance(&answers.pop().unwrap_or_default()),
            Self::Conditional(conditional) => conditional.advance(&answers),
            Self::Watch(watching) => watching.advance(&answers, session),
        }
    }

    /// Whether the answer of its present round is a value that it would have to hold. Nothing was written then.
    pub(crate) fn awaits_value(&self) -> bool {
        matches!(self, Self::Copy(copying) if copying.is_reading())
    }

    /// The bytes that it keeps for later rounds.
    pub(crate) fn held_len(&self) -> usize {
        match self {
            Self::Whole => 0,
            Self::Copy(copying) => copying.held_len(),
            Self::Conditional(conditional) => conditional.held_len(),
            Self::Watch(watching) => watching.held_len(),
        }
    }
}

/// An error as a reply.
pub(crate) fn error(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Encoder::new(&mut bytes, Protocol::Two).error(text);
    bytes
}

/// Why a request failed, given an answer that is none of those it was sent for.
#[derive(Debug)]
struct Failed {
    /// The text of the error, its code first.
    text: String,
    /// Whether it may have been executed.
    is_in_doubt: bool,
}

impl Failed {
    fn of(answer: &[u8]) -> Self {
        let Some(text) = answer.strip_prefix(b"-") else {
            return Self {
                text: "ERR unexpected answer of another node".into(),
                is_in_doubt: true,
            };
        };
        let text = String::from_utf8_lossy(text.trim_ascii_end()).into_owned();
        Self { is_in_doubt: Fault::told_by(answer) == Some(Fault::InDoubt), text }
    }

    /// The reply of a command that has written nothing.
    fn reply(&self) -> Next {
        Next::Reply(error(&self.text))
    }

    /// The cause, for a command that is done in part. Only the code is kept: the rest may say that nothing was done.
    fn cause(&self) -> String {
        if self.is_in_doubt {
            return "a write was not acknowledged".into();
        }
        format!("a write was refused ({})", self.text.split(' ').next().unwrap_or_default())
    }
}
