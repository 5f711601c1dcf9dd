//! Outputs of the metadata log.

use ringhold_types::id::MapIdx;

use super::disk::Saved;
use super::membership::{Membership, RaftId};
use super::message::MetaMessage;
use super::observers::Committed;
use crate::map::command::Command;

/// Actions for the caller to perform. Calls on the log only append to it, and the caller carries
/// out the actions and clears it.
#[derive(Debug, Default)]
pub struct MetaOut {
    /// Messages to send now, in order.
    pub send: Vec<(RaftId, MetaMessage)>,
    /// Data to write to disk before calling [`super::MetaLog::persisted`]. `None` if nothing has to
    /// be written.
    pub persist: Option<Persist>,
    /// Entries that were committed and applied, in log order.
    pub applied: Vec<Applied>,
    /// Whether a snapshot from the leader replaced the map. This happened before the entries in
    /// `applied`.
    pub is_map_replaced: bool,
    /// Confirmed reads.
    pub reads: Vec<ReadIndex>,
    /// The new voters and learners, if they changed.
    pub membership: Option<Membership>,
}

/// A disk write. The caller writes it as one unit, calls fsync, and then calls
/// [`super::MetaLog::persisted`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Persist {
    /// Append the record to the file.
    Append(Saved),
    /// Replace the file by writing a new one and renaming it. See [`super::disk`].
    Replace(Saved),
}

/// An applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The entry in the form sent to observers.
    pub committed: Committed,
    /// The decoded commands.
    pub commands: Vec<Command>,
}

/// A confirmed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The context passed to [`super::MetaLog::read_index`].
    pub context: u64,
    /// An index that covers everything committed before that call. The caller waits until the map
    /// reaches it.
    pub idx: MapIdx,
}

/// The log position of a proposal. The proposal succeeded if the entry at this index commits with
/// this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    pub idx: MapIdx,
    pub term: u64,
}
