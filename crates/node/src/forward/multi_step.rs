//! Executes commands whose keys are on several members and whose parts depend on each other.
//!
//! The member with the client's connection coordinates. It sends the requests of one round, waits
//! for all replies, and then decides on the next round. No locks are held between rounds. Instead,
//! a write that depends on an earlier reply carries a condition that its primary checks atomically
//! (the `CLUSTER KEY-…` commands in [`crate::commands`]). There is no rollback either: a command
//! that stops after a write replies `INDOUBT`. See docs/design/forwarding.md.
//!
//! A multi-step command sees only RESP replies. A request that got no reply appears as the error
//! that a client would receive.

mod conditional;
mod copy;
mod exec;
mod gather;
mod streams;
mod watch;

use ringhold_request::args::Args;
use ringhold_request::error::{Failure, Fault};
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::{CommandId, Routing, Steps};

use super::merge::WriteProgress;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::encoding::{encode_args, encode_command, error};
use crate::input::footprint;

/// Maps keys to slots and slots to primaries.
#[derive(Clone, Copy)]
pub(crate) struct Placement<'a> {
    pub(crate) locator: Locator<'a>,
    pub(crate) primary_of: &'a dyn Fn(Slot) -> Option<Member>,
}

impl Placement<'_> {
    /// Returns the first of `slots` if they all have the same primary.
    fn common_slot(&self, slots: &[Slot]) -> Option<Slot> {
        let (&first, rest) = slots.split_first()?;
        let primary = (self.primary_of)(first);
        rest.iter().all(|&slot| (self.primary_of)(slot) == primary).then_some(first)
    }
}

/// A command or transaction for the primary of a slot.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) slot: Slot,
    pub(crate) namespace: NamespaceId,
    pub(crate) bytes: Vec<u8>,
    /// Whether the request may change an entry.
    pub(crate) is_write: bool,
}

impl Request {
    fn read(slot: Slot, namespace: NamespaceId, args: &[&[u8]]) -> Self {
        Self { slot, namespace, bytes: encode_args(args), is_write: false }
    }

    fn write(slot: Slot, namespace: NamespaceId, args: &[&[u8]]) -> Self {
        Self { is_write: true, ..Self::read(slot, namespace, args) }
    }
}

/// The next action of a multi-step command.
#[derive(Debug)]
pub(crate) enum Next {
    /// Execute these requests in any order. There is at least one.
    Round(Vec<Request>),
    /// The command is finished. Send this reply to the client.
    Reply(Vec<u8>),
    /// The command has written nothing, and fails.
    Refusal(Failure),
}

impl Next {
    /// Returns the `INDOUBT` reply for a command that stops after partial progress.
    fn in_doubt(progress: WriteProgress, cause: &str) -> Self {
        Self::Reply(error(&progress.error_text(cause)))
    }
}

/// The state of a multi-step command between rounds.
#[derive(Debug)]
pub(crate) enum MultiStepCommand {
    /// One member has all the keys and executes the command unchanged.
    SingleNode,
    /// `COPY`, `MOVE`, `RENAME` or `RENAMENX`.
    Copy(copy::Copying),
    /// `MSETNX`, `MSETEX`, or `EXEC` with watched keys.
    Conditional(conditional::Conditional),
    /// A command that combines collections.
    Gather(Box<gather::Gathering>),
    /// `XREAD` or `XREADGROUP`.
    Streams(Box<streams::Reading>),
    /// `WATCH`.
    Watch(watch::Watching),
}

impl MultiStepCommand {
    /// Returns whether a command on `slots` that this member cannot execute itself must run as a
    /// multi-step command.
    pub(crate) fn is_needed(id: CommandId, slots: &[Slot], state: &ConnectionState) -> bool {
        match id.command().routing {
            Routing::MultiStep(Steps::Watch) => true,
            Routing::MultiStep(
                Steps::Transfer | Steps::ConditionalSet | Steps::Gather | Steps::ReadStreams,
            ) => slots.len() > 1,
            // A key has different slots in databases of different layouts.
            Routing::Single if id == CommandId::Move => slots.len() > 1,
            Routing::Single
            | Routing::SameSlot
            | Routing::AnyNode
            | Routing::PerSlot(_)
            | Routing::Gather
            | Routing::AllSlots { .. }
            | Routing::AllNodes => id == CommandId::Exec && !state.watched.is_empty(),
        }
    }

    /// Starts a command for which [`Self::is_needed`] is true.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the arguments are invalid or the command cannot span several members.
    pub(crate) fn begin(
        id: CommandId,
        args: Args<'_>,
        state: &ConnectionState,
        placement: Placement<'_>,
    ) -> Result<(Self, Next), Failure> {
        let namespace = state.namespace;
        let locator = placement.locator;
        if let Some(queue) = &state.transaction {
            return exec::begin(queue, state, placement);
        }
        let routing = id.command().routing;
        if routing == Routing::MultiStep(Steps::Watch) {
            return watch::begin(args, state, locator);
        }
        if let Some(slot) = placement.common_slot(footprint::scope(id, args, locator).slots()) {
            let request = Request {
                slot,
                namespace,
                bytes: encode_command(args),
                is_write: id.command().is_write(),
            };
            return Ok((Self::SingleNode, Next::Round(vec![request])));
        }
        if routing == Routing::MultiStep(Steps::ConditionalSet) {
            return conditional::begin_pairs(id, args, state, locator);
        }
        Self::begin_batches(id, args, state, placement)
    }

    /// Starts a command of a [program](crate::cross_slot), whose every request has one
    /// slot.
    pub(crate) fn begin_locked(
        id: CommandId,
        args: Args<'_>,
        state: &ConnectionState,
        locator: Locator<'_>,
    ) -> Result<(Self, Next), Failure> {
        Self::begin_batches(id, args, state, Placement { locator, primary_of: &|_| None })
    }

    fn begin_batches(
        id: CommandId,
        args: Args<'_>,
        state: &ConnectionState,
        placement: Placement<'_>,
    ) -> Result<(Self, Next), Failure> {
        let routing = id.command().routing;
        if routing == Routing::MultiStep(Steps::Gather) || id == CommandId::SortRo {
            return Ok(gather::begin(id, args, state, placement));
        }
        if routing == Routing::MultiStep(Steps::ReadStreams) {
            return streams::begin(id, args, state, placement.locator);
        }
        copy::begin(id, args, state.namespace, placement.locator)
    }

    /// Consumes the replies of a round, one per request and in request order, and returns the next
    /// action.
    pub(crate) fn advance(
        &mut self,
        mut replies: Vec<Vec<u8>>,
        state: &mut ConnectionState,
    ) -> Next {
        match self {
            Self::SingleNode => Next::Reply(replies.pop().unwrap_or_default()),
            Self::Copy(copying) => copying.advance(&replies.pop().unwrap_or_default()),
            Self::Gather(gathering) => gathering.advance(&replies),
            Self::Conditional(conditional) => conditional.advance(&replies),
            Self::Streams(reading) => reading.advance(&replies),
            Self::Watch(watching) => watching.advance(&replies, state),
        }
    }

    /// Returns whether the current round reads a value that the coordinator has to buffer. Nothing
    /// has been written at that point.
    pub(crate) fn awaits_value(&self) -> bool {
        matches!(self, Self::Copy(copying) if copying.is_reading())
            || matches!(self, Self::Gather(gathering) if gathering.is_reading())
    }

    /// Returns whether a request of the command may need several slots on one member.
    pub(crate) fn may_span_slots(&self) -> bool {
        matches!(self, Self::SingleNode | Self::Conditional(_))
    }

    /// Returns the number of bytes retained for later rounds.
    pub(crate) fn buffered_len(&self) -> usize {
        match self {
            Self::SingleNode => 0,
            Self::Gather(gathering) => gathering.buffered_len(),
            Self::Copy(copying) => copying.buffered_len(),
            Self::Conditional(conditional) => conditional.buffered_len(),
            Self::Streams(reading) => reading.buffered_len(),
            Self::Watch(watching) => watching.buffered_len(),
        }
    }
}

/// A failed request, derived from an error or an otherwise unexpected reply.
#[derive(Debug)]
struct StepError {
    /// The error text, starting with its code.
    text: String,
    /// Whether the request may have been executed.
    is_in_doubt: bool,
}

impl StepError {
    fn of(reply: &[u8]) -> Self {
        let Some(text) = reply.strip_prefix(b"-") else {
            return Self {
                text: "ERR unexpected reply from another node".into(),
                is_in_doubt: true,
            };
        };
        let text = String::from_utf8_lossy(text.trim_ascii_end()).into_owned();
        Self { is_in_doubt: Fault::from_reply(reply) == Some(Fault::InDoubt), text }
    }

    /// Returns the reply for a command that has not written anything.
    fn reply(&self) -> Next {
        Next::Reply(error(&self.text))
    }

    /// Returns the cause to report for a partially applied command. Keeps only the error code,
    /// because the message may claim that nothing was executed.
    fn cause(&self) -> String {
        if self.is_in_doubt {
            return "a write was not acknowledged".into();
        }
        format!("a write was refused ({})", self.text.split(' ').next().unwrap_or_default())
    }
}
