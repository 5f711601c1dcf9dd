//! Errors that clients see: command failures and cluster faults.

use std::borrow::Cow;

use ringhold_store::entry::UpdateError;
use ringhold_wire::resp::table::Command;

use crate::glob::PatternTooLong;

/// Why a command failed: the text of the RESP error, its code first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub Cow<'static, str>);

impl Failure {
    /// A combination of words that the command does not know.
    pub const SYNTAX: Self = Self::text("ERR syntax error");
    /// An argument, or a stored value, that is no signed 64-bit integer.
    pub const NOT_INTEGER: Self = Self::text("ERR value is not an integer or out of range");
    /// The key holds a value of a type that the command does not work on.
    pub const WRONG_TYPE: Self =
        Self::text("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// A counter would leave 64 bits.
    pub const OVERFLOW: Self = Self::text("ERR increment or decrement would overflow");
    /// A time to wait that is no integer, or too long.
    pub const BAD_TIMEOUT: Self = Self::text("ERR timeout is not an integer or out of range");
    /// A time to wait below zero.
    pub const NEGATIVE_TIMEOUT: Self = Self::text("ERR timeout is negative");
    /// No room, and nothing may be evicted.
    pub const OUT_OF_MEMORY: Self =
        Self::text("OOM command not allowed when used memory > 'maxmemory'.");
    /// No room now, but soon.
    pub const TRY_AGAIN: Self = Self::text("TRYAGAIN there is no room at the moment, try again");

    /// A connection would watch more keys than it may.
    pub(crate) const TOO_MANY_WATCHED: Self = Self::text("ERR too many watched keys (16384)");
    /// A client sent what only another member may.
    pub(crate) const INTERNAL: Self =
        Self::text("ERR only the nodes of a cluster send this command");

    /// The client would hold more than there is room for; not seen by it, since its command is put off.
    pub(crate) const NO_ROOM: Self = Self::text("TRYAGAIN no room for the answer");

    /// The command is done in part, and goes on with the next turn; not seen by the client either.
    pub(crate) const UNFINISHED: Self = Self::text("TRYAGAIN the command goes on");

    /// Whether the command is to be executed again instead of being answered.
    pub(crate) fn is_put_off(&self) -> bool {
        *self == Self::NO_ROOM || *self == Self::UNFINISHED
    }

    /// A failure with a fixed text.
    #[must_use]
    pub const fn text(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// A failure whose text was made for this case.
    #[must_use]
    pub const fn owned(text: String) -> Self {
        Self(Cow::Owned(text))
    }

    /// A number of words that the command does not take, in the words of Redis.
    #[must_use]
    pub fn arity(command: &Command) -> Self {
        Self::owned(format!("ERR wrong number of arguments for '{}' command", command.name))
    }

    /// A time to live that is not positive or too far away, in the words of Redis.
    #[must_use]
    pub fn invalid_expire(command: &str) -> Self {
        Self::owned(format!("ERR invalid expire time in '{command}' command"))
    }
}

impl From<PatternTooLong> for Failure {
    fn from(PatternTooLong { len, max }: PatternTooLong) -> Self {
        Self::owned(format!("ERR pattern of {len} bytes exceeds the limit of {max} bytes"))
    }
}

impl From<UpdateError> for Failure {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::Full { retry: true } | UpdateError::NeedRoom { .. } => Self::TRY_AGAIN,
            UpdateError::Full { retry: false } => Self::OUT_OF_MEMORY,
            UpdateError::TooManySpaces { max } => {
                Self::owned(format!("ERR there are {max} namespaces with entries already"))
            }
            UpdateError::TooLarge { len, max } => Self::owned(format!(
                "ERR value of {len} bytes exceeds the limit of {max} bytes (--max-value)"
            )),
            UpdateError::KeyTooLong { len, max } => {
                Self::owned(format!("ERR key of {len} bytes exceeds the limit of {max} bytes"))
            }
        }
    }
}

/// Why a request has no answer although nothing is wrong with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It was executed, in part at least, and whether that lasts is not known.
    InDoubt,
    /// It was not executed: nobody could, within [`crate::session::reply_queue::HOLD`].
    NotServed,
    /// It was not executed: a majority of those that decide who could is out of reach.
    Down,
    /// It was not executed: its slot had fewer copies than a write needs, for as long.
    TooFewCopies,
}

impl Fault {
    /// What an answer over RESP says, if it has the code of one of [`crate::commands::fault`].
    pub(crate) fn told_by(answer: &[u8]) -> Option<Self> {
        match answer.strip_prefix(b"-")?.split(u8::is_ascii_whitespace).next()? {
            b"TRYAGAIN" | b"NOREPLICAS" => Some(Self::NotServed),
            b"CLUSTERDOWN" => Some(Self::Down),
            b"INDOUBT" => Some(Self::InDoubt),
            _ => None,
        }
    }
}
