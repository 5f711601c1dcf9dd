//! The reader of a *cut*: one state of all primaries (docs/design/snapshots.md).
//!
//! `CLUSTER CUT` runs as a transaction on all keys, in which each primary starts to capture its
//! slots. Rounds of `CLUSTER CUT-READ` then fetch pages from these [sources](super::source). The
//! reader's whole state is a [`Cursor`], so any node can send the next round, or repeat the last.

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::encoded_struct;
use ringhold_cluster::map::Map;
use ringhold_request::args::Args;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use ringhold_wire::resp::table::CommandId;

use crate::cuts::OpenKey;

/// The round of a cursor whose reader has given up.
pub(super) const CANCELED: u64 = u64::MAX;
const LIMITS: Limits = Limits { bulk_len_max: usize::MAX, elements_max: usize::MAX };

/// The argument of `CLUSTER CUT`.
#[derive(Debug)]
pub(crate) struct CutRequest {
    pub(crate) id: u128,
    /// See [`Cursor::reserved`].
    pub(crate) reserved: u16,
    pub(crate) namespaces: Vec<NamespaceId>,
}
encoded_struct!(CutRequest { id, reserved, namespaces });

/// A primary that has captured its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) member: Member,
    /// A delayed `CLUSTER CUT` can capture them again, and then this number changes.
    pub(crate) number: u64,
    pub(crate) has_field_ttls: bool,
}
encoded_struct!(Source { member, number, has_field_ttls });

/// What a source says about the pages of one round.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) source: Source,
    pub(crate) has_more: bool,
    pub(crate) has_backlog: bool,
    pub(crate) open: Vec<OpenKey>,
}
encoded_struct!(Status { source, has_more, has_backlog, open });

/// The position in a cut, and the argument of `CLUSTER CUT-READ`.
#[derive(Clone, Debug, Default)]
pub struct Cursor {
    /// A random number. Whoever knows it can read the cut.
    pub(crate) id: u128,
    /// Always 0. A source of release 0.4.0 would hold its writes for this many milliseconds.
    pub(crate) reserved: u16,
    /// The number of the next round, or 0 before the moment is fixed.
    pub(crate) round: u64,
    /// Those that have more pages.
    pub(crate) sources: Vec<Source>,
    /// The bytes that a round aims for.
    pub round_len: u64,
    /// Whether a source had only copies to send, so that the reader should not pause.
    pub has_backlog: bool,
}
encoded_struct!(Cursor { id, reserved, round, sources, round_len, has_backlog });

/// The pages of one round.
#[derive(Debug, Default)]
pub struct Round {
    /// A [list](super::page::Page::list).
    pub pages: Vec<u8>,
    pub(crate) open: Vec<OpenKey>,
}

/// The reason why a step has not advanced its cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The same step may succeed later.
    Unavailable,
    /// A source has failed or dropped its copies. The pages so far are of no use.
    Spoiled,
    /// A node has refused the step with this text.
    Refused(String),
}

impl Cursor {
    /// Returns the start of a cut. `id` must be random, and the same for each attempt of a reader.
    #[must_use]
    pub fn new(id: u128) -> Self {
        Self { id, ..Self::default() }
    }

    /// Returns the start of another attempt.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self::new(self.id)
    }

    /// Makes the next step free the sources' copies, and end the cut. Returns false if there are
    /// none.
    pub fn cancel(&mut self) -> bool {
        self.round = CANCELED;
        !self.sources.is_empty()
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.round > 0 && self.sources.is_empty()
    }

    /// Returns whether a hash field may have a TTL. It is known from the first step on.
    #[must_use]
    pub fn has_field_ttls(&self) -> bool {
        self.sources.iter().any(|it| it.has_field_ttls)
    }

    /// Returns whether a source has lost all its slots. If it is also silent, it has failed.
    #[must_use]
    pub fn has_deposed_source(&self, map: &Map) -> bool {
        self.sources
            .iter()
            .any(|it| map.configs().all(|(config, _)| config.primary != Some(it.member)))
    }

    /// Returns the command for the next step. The first fixes the moment for `namespaces`.
    #[must_use]
    pub fn command(&self, namespaces: &[NamespaceId]) -> Vec<u8> {
        let (id, mut bytes) = (self.id, Vec::new());
        let (name, argument) = match self.round {
            0 => ("CUT", CutRequest { id, reserved: 0, namespaces: namespaces.into() }.to_bytes()),
            _ => ("CUT-READ", self.to_bytes()),
        };
        command(&mut bytes, &[b"CLUSTER", name.as_bytes(), &argument]);
        bytes
    }

    /// Takes the reply to [`Self::command`].
    ///
    /// # Errors
    ///
    /// [`StepError`]. The cursor is unchanged.
    pub fn advance(&mut self, reply: &[u8]) -> Result<Round, StepError> {
        let (strings, mut round) = (strings_of(reply)?, Round::default());
        if self.round == 0 {
            let sources: Option<Vec<_>> =
                strings.iter().map(|it| Source::from_bytes(it).ok()).collect();
            self.sources = sources.filter(|it| !it.is_empty()).ok_or(StepError::Unavailable)?;
        } else {
            let mut statuses = Vec::new();
            for [status, page] in strings.as_chunks().0 {
                statuses.push(Status::from_bytes(status).map_err(|_| StepError::Spoiled)?);
                round.pages.extend_from_slice(page);
            }
            if !self.sources.iter().all(|source| statuses.iter().any(|it| it.source == *source)) {
                return Err(StepError::Spoiled);
            }
            self.has_backlog = statuses.iter().any(|it| it.has_backlog);
            self.sources = statuses.iter().filter(|it| it.has_more).map(|it| it.source).collect();
            round.open = statuses.into_iter().flat_map(|it| it.open).collect();
        }
        self.round = self.round.saturating_add(1);
        Ok(round)
    }

    /// Returns the argument of a command if it is `CLUSTER CUT-READ`.
    pub(crate) fn of(id: CommandId, args: Args<'_>) -> Option<Self> {
        (id == CommandId::Cluster && args.is(1, "cut-read"))
            .then(|| Self::from_bytes(args.get(2)).ok())?
    }
}

/// Returns whether a command is `CLUSTER CUT`.
#[inline]
pub(crate) fn is_cut(id: CommandId, args: Args<'_>) -> bool {
    id == CommandId::Cluster && args.is(1, "cut")
}

/// Returns the strings in an array.
fn strings_of(reply: &[u8]) -> Result<Vec<&[u8]>, StepError> {
    let reply = Decoder::new(LIMITS).decode(reply).ok().flatten().ok_or(StepError::Unavailable)?;
    if let Item::Error(text) = reply.head {
        let refusal = text.strip_prefix(b"ERR ").map(|it| String::from_utf8_lossy(it).into());
        return Err(refusal.map_or(StepError::Unavailable, StepError::Refused));
    }
    Ok(reply
        .items()
        .filter_map(|it| if let Item::Bulk(bytes) = it { Some(bytes) } else { None })
        .collect())
}
