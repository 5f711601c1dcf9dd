//! Executes commands whose requests to several members depend on each other.
//!
//! The member with the client's connection coordinates. It sends the requests of one round, waits
//! for all replies, and then decides on the next round. It holds no locks, so it never writes to
//! more than one slot. A command that does is a [program](crate::cross_slot), which runs the same
//! rounds as calls under its locks. See docs/design/forwarding.md.
//!
//! A multi-step command sees only RESP replies. A request that got no reply appears as the error
//! that a client would receive.

mod gather;
mod streams;
mod watch;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::{CommandId, Routing, Steps};

use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::encoding::{encode_args, encode_command, error};
use crate::input::footprint;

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

/// The state of a multi-step command between rounds.
#[derive(Debug)]
pub(crate) enum MultiStepCommand {
    /// One member has all the keys and executes the command unchanged.
    SingleNode,
    /// `EXEC` with watched keys, of this many commands.
    Exec(usize),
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
            Routing::MultiStep(Steps::Gather | Steps::ReadStreams) => slots.len() > 1,
            Routing::MultiStep(Steps::Transfer | Steps::ConditionalSet)
            | Routing::Single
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
        locator: Locator<'_>,
        primary_of: impl Fn(Slot) -> Option<Member>,
    ) -> Result<(Self, Next), Failure> {
        if let Some(queue) = &state.transaction {
            return watch::begin_exec(queue, state);
        }
        if id == CommandId::Watch {
            return watch::begin(args, state, locator);
        }
        assert!(!footprint::is_write(id, args), "a write across slots is a program");
        if let [slot, ref rest @ ..] = *footprint::scope(id, args, locator).slots()
            && rest.iter().all(|&other| primary_of(other) == primary_of(slot))
        {
            let bytes = encode_command(args);
            let request = Request { slot, namespace: state.namespace, bytes, is_write: false };
            return Ok((Self::SingleNode, Next::Round(vec![request])));
        }
        Self::begin_by_slot(id, args, state, locator)
    }

    /// Starts a command on collections or streams whose every request has one slot. The caller must
    /// lock the keys if it is a write.
    pub(crate) fn begin_by_slot(
        id: CommandId,
        args: Args<'_>,
        state: &ConnectionState,
        locator: Locator<'_>,
    ) -> Result<(Self, Next), Failure> {
        if id.command().routing == Routing::MultiStep(Steps::ReadStreams) {
            return streams::begin(id, args, state, locator);
        }
        Ok(gather::begin(id, args, state, locator))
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
            Self::Exec(count) => Next::Reply(watch::exec_reply(&replies, *count)),
            Self::Gather(gathering) => gathering.advance(&replies),
            Self::Streams(reading) => reading.advance(&replies),
            Self::Watch(watching) => watching.advance(&replies, state),
        }
    }

    /// Returns whether the current round reads a value that the coordinator has to buffer.
    pub(crate) fn awaits_value(&self) -> bool {
        matches!(self, Self::Gather(_))
    }

    /// Returns whether a request of the command may need several slots on one member.
    pub(crate) fn may_span_slots(&self) -> bool {
        matches!(self, Self::SingleNode)
    }

    /// Returns the number of bytes retained for later rounds.
    pub(crate) fn buffered_len(&self) -> usize {
        match self {
            Self::SingleNode | Self::Exec(_) => 0,
            Self::Gather(gathering) => gathering.buffered_len(),
            Self::Streams(reading) => reading.buffered_len(),
            Self::Watch(watching) => watching.buffered_len(),
        }
    }
}

/// Ends a command after an error or an otherwise unexpected reply.
fn failure(reply: &[u8]) -> Next {
    Next::Reply(match reply {
        [b'-', ..] => reply.to_vec(),
        _ => error("ERR unexpected reply from another node"),
    })
}
