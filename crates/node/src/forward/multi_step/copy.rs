//! `COPY`, `MOVE`, `RENAME` and `RENAMENX` with source and target on different members.
//!
//! ```text
//!            entry read           write committed
//!   Reading ───────────▶ Writing ─────────────────▶ Deleting (not for COPY)
//!      ▲                    │
//!      └────────────────────┘ target differs from what was expected and may be replaced
//! ```
//!
//! The first attempt expects the target not to exist. An existing target is replaced only if it was
//! observed *before* the source was read and has not changed since. Otherwise, an old value of the
//! source could overwrite a newer one that another client has moved to the target. The source is
//! deleted only if it has not changed since it was read.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::{MultiStepCommand, Next, Request, StepError};
use crate::commands::header_for_import;
use crate::connection::locator::Locator;
use crate::databases::{copy_options, parse_database};
use crate::encoding::{elements, error, head};
use crate::forward::merge::WriteProgress;

/// Maximum number of attempts to write the target. If the target changes every time, the client
/// gets `TRYAGAIN`.
pub(super) const ATTEMPTS_MAX: u32 = 8;
pub(super) const KEEPS_CHANGING: &str =
    "TRYAGAIN the destination key keeps changing and nothing was written";

/// The state of a copy or rename in progress.
#[derive(Debug)]
pub(crate) struct Copying {
    id: CommandId,
    source: Endpoint,
    target: Endpoint,
    may_replace: bool,
    attempts: u32,
    state: State,
}

#[derive(Debug)]
struct Endpoint {
    slot: Slot,
    namespace: NamespaceId,
    key: Vec<u8>,
    /// Header of the entry last observed at this key, or empty if there was none.
    header: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    Writing,
    Deleting,
}

pub(super) fn begin(
    id: CommandId,
    args: Args<'_>,
    namespace: NamespaceId,
    locator: Locator<'_>,
) -> Result<(MultiStepCommand, Next), Failure> {
    let (database, may_replace) = if id == CommandId::Copy {
        copy_options(args, namespace)?
    } else if id == CommandId::Move {
        (parse_database(args.get(2))?, false)
    } else {
        (namespace, id == CommandId::Rename)
    };
    let endpoint = |key: &[u8], namespace| Endpoint {
        slot: locator.node.layouts().slot_of(namespace, key),
        namespace,
        key: key.to_vec(),
        header: Vec::new(),
    };
    let target = args.get(if id == CommandId::Move { 1 } else { 2 });
    let source = endpoint(args.get(1), namespace);
    let target = endpoint(target, database);
    let mut copying =
        Copying { id, source, target, may_replace, attempts: 0, state: State::Reading };
    let next = copying.read();
    Ok((MultiStepCommand::Copy(copying), next))
}

impl Copying {
    pub(super) fn is_reading(&self) -> bool {
        self.state == State::Reading
    }

    pub(super) fn buffered_len(&self) -> usize {
        self.source.key.len() + self.target.key.len()
    }

    pub(super) fn advance(&mut self, step_reply: &[u8]) -> Next {
        let reply = |bytes: &[u8]| Next::Reply(bytes.to_vec());
        let is_copy = self.id == CommandId::Copy;
        match (self.state, head(step_reply)) {
            (State::Reading, Some(Item::Null)) if is_copy || self.id == CommandId::Move => {
                reply(b":0\r\n")
            }
            (State::Reading, Some(Item::Null)) => Next::Reply(error("ERR no such key")),
            (State::Reading, _) => {
                self.write(step_reply).unwrap_or_else(|| StepError::of(step_reply).reply())
            }
            (State::Writing, Some(Item::Integer(1))) if is_copy => reply(step_reply),
            (State::Writing, Some(Item::Integer(1))) => self.delete(),
            (State::Writing, Some(Item::Bulk(_))) if !self.may_replace => reply(b":0\r\n"),
            (State::Writing, Some(Item::Bulk(header))) => {
                self.target.header = header.to_vec();
                self.read()
            }
            (State::Deleting, Some(Item::Integer(1))) if self.may_replace => reply(b"+OK\r\n"),
            (State::Deleting, Some(Item::Integer(1))) => reply(step_reply),
            (State::Deleting, Some(Item::Integer(0))) => Next::in_doubt(
                WriteProgress { done: 1, in_doubt: 0, total: 2 },
                "the destination key was written, but the source key was modified concurrently \
                 and was not deleted",
            ),
            (State::Writing | State::Deleting, _) => self.fail(&StepError::of(step_reply)),
        }
    }

    fn read(&mut self) -> Next {
        if self.attempts == ATTEMPTS_MAX {
            return Next::Reply(error(KEEPS_CHANGING));
        }
        self.attempts += 1;
        self.state = State::Reading;
        let Endpoint { slot, namespace, key, .. } = &self.source;
        Next::Round(vec![Request::read(*slot, *namespace, &[b"CLUSTER", b"KEY-EXPORT", key])])
    }

    /// Starts the write to the target. Returns `None` if `step_reply` is not an exported entry.
    fn write(&mut self, step_reply: &[u8]) -> Option<Next> {
        let [header, value] = elements(step_reply)[..] else { return None };
        let (Item::Bulk(header), Item::Bulk(value)) = (head(header)?, head(value)?) else {
            return None;
        };
        self.source.header = header.to_vec();
        let header = header_for_import(header, self.id)?;
        self.state = State::Writing;
        let Endpoint { slot, namespace, key, header: expected } = &self.target;
        let args: [&[u8]; 6] = [b"CLUSTER", b"KEY-IMPORT", key, expected, &header, value];
        Some(Next::Round(vec![Request::write(*slot, *namespace, &args)]))
    }

    fn delete(&mut self) -> Next {
        self.state = State::Deleting;
        let Endpoint { slot, namespace, key, header } = &self.source;
        let mut args: Vec<&[u8]> = vec![b"CLUSTER", b"KEY-DELETE", key, header];
        args.extend((self.id == CommandId::Move).then_some(&b"MOVE"[..]));
        Next::Round(vec![Request::write(*slot, *namespace, &args)])
    }

    fn fail(&self, failed: &StepError) -> Next {
        let done = usize::from(self.state == State::Deleting);
        let in_doubt = usize::from(failed.is_in_doubt);
        if done + in_doubt == 0 {
            return failed.reply();
        }
        let all = if self.id == CommandId::Copy { 1 } else { 2 };
        Next::in_doubt(WriteProgress { done, in_doubt, total: all }, &failed.cause())
    }
}
