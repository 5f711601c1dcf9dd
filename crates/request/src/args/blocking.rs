//! The keys and the timeout of a command that may wait for data.

use std::ops::Range;
use std::time::Duration;

use ringhold_store::collection::Kind;
use ringhold_wire::resp::table::{CommandId, Group};

use super::Args;
use super::stream_read::ReadRequest;
use crate::error::Failure;
use crate::score;

/// Maximum number of keys that one command can wait for.
const KEYS_MAX: usize = 4096;
/// A longer timeout, in seconds, never ends.
const TIMEOUT_MAX_S: f64 = 1e9;

/// The parts of a blocking command that its node needs.
#[derive(Debug)]
pub struct Request<'a> {
    pub id: CommandId,
    pub args: Args<'a>,
    /// The indices of the keys that it waits for.
    pub keys: Range<usize>,
    /// `None` is no limit.
    pub timeout: Option<Duration>,
}

impl<'a> Request<'a> {
    /// Returns `None` if the command cannot block. Its first attempt reports any other mistake.
    pub fn parse(id: CommandId, args: Args<'a>) -> Option<Self> {
        if id.command().group == Group::Stream {
            let read = ReadRequest::parse(args).ok()?;
            let timeout =
                Some(read.block?).filter(|it| !it.is_zero() && it.as_secs_f64() < TIMEOUT_MAX_S);
            return Some(Self { id, args, keys: read.key_idxs, timeout });
        }
        let last = args.len() - 1;
        let (keys, timeout_idx) =
            if id == CommandId::Wait || !id.command().accepts_arity(args.len()) {
                return None;
            } else if matches!(id, CommandId::BLMPop | CommandId::BZMPop) {
                (3..args.count(2, 1)?.checked_add(3).filter(|end| *end <= last)?, 1)
            } else if is_move(id) {
                (1..2, last)
            } else {
                (1..last, last)
            };
        Some(Self { id, args, keys, timeout: timeout(args.get(timeout_idx)).ok().flatten() })
    }

    pub fn is_move(&self) -> bool {
        is_move(self.id)
    }

    /// Fails if the command waits for too many keys.
    pub fn check_key_count(&self) -> Result<(), Failure> {
        if self.keys.len() > KEYS_MAX {
            return Err(Failure::owned(format!(
                "ERR a command can wait for at most {KEYS_MAX} keys"
            )));
        }
        Ok(())
    }

    pub fn is_stream_read(&self) -> bool {
        self.id.command().group == Group::Stream
    }

    pub fn kind(&self) -> Kind {
        if self.is_stream_read() {
            Kind::Stream
        } else if self.id.command().group == Group::List {
            Kind::List
        } else {
            Kind::SortedSet
        }
    }
}

pub fn is_move(id: CommandId) -> bool {
    matches!(id, CommandId::BLMove | CommandId::BRPopLPush)
}

/// Parses a timeout in seconds.
pub fn timeout(arg: &[u8]) -> Result<Option<Duration>, Failure> {
    let seconds =
        score::parse(arg).ok_or(Failure::text("ERR timeout is not a float or out of range"))?;
    let millis = (seconds * 1000.0).ceil();
    if millis < 0.0 {
        return Err(Failure::NEGATIVE_TIMEOUT);
    } else if millis >= i64::MAX as f64 {
        return Err(Failure::text("ERR timeout is out of range"));
    }
    Ok((millis > 0.0 && seconds < TIMEOUT_MAX_S).then(|| Duration::from_secs_f64(millis / 1000.0)))
}
