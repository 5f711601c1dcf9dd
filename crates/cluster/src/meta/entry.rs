//! Log entries and snapshots, in the form used in messages and on disk.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, Snapshot};

use super::ENTRY_LEN_MAX;
use super::membership::{Change, Membership, RaftId};
use crate::codec::{
    Decode, Encode, Malformed, Reader, encode_bytes, encode_list, encoded_enum, encoded_struct,
};

/// Maximum number of entries in one message. Further entries go in the next message.
pub(crate) const ENTRIES_MAX: usize = 8192;
/// Maximum size of the commands in one message, in bytes: the append limit
/// ([`super::APPEND_LEN_MAX`]) plus one entry.
pub(crate) const ENTRIES_LEN_MAX: usize = super::APPEND_LEN_MAX + ENTRY_LEN_MAX;

/// A snapshot of the map at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedMap {
    /// Index of the last entry that the snapshot includes.
    pub idx: u64,
    /// Term of that entry.
    pub term: u64,
    /// Voters and learners as of that entry.
    pub membership: Membership,
    /// The encoded map, at most [`super::SNAPSHOT_LEN_MAX`] bytes.
    pub map: Bytes,
}

encoded_struct!(SavedMap { idx, term, membership, map });

impl Encode for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self, out);
    }
}

impl Decode for Bytes {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.bytes().map(Self::copy_from_slice)
    }
}

/// An entry of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub idx: u64,
    /// Term of the leader that created the entry.
    pub term: u64,
    pub payload: Payload,
}

encoded_struct!(LogEntry { idx, term, payload });

/// The contents of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The no-op entry that a new leader appends first.
    NoOp,
    /// An encoded list of commands, at most [`ENTRY_LEN_MAX`] bytes.
    Commands { bytes: Bytes },
    /// A change of voters and learners. An empty change leaves a joint configuration.
    Membership {
        /// At most [`super::membership::MEMBERS_MAX`] changes.
        changes: Vec<Change>,
    },
}

encoded_enum!(Payload, "entry" { 0 => NoOp, 1 => Commands { bytes }, 2 => Membership { changes } });

/// The entries of one message, limited by [`ENTRIES_MAX`] and [`ENTRIES_LEN_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries(pub Vec<LogEntry>);

impl Encode for Entries {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_list(self.0.iter(), out);
    }
}

impl Decode for Entries {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = reader.count()?;
        if count > ENTRIES_MAX {
            return Err(Malformed::OutOfRange { field: "entry count" });
        }
        let (mut entries, mut len) = (Vec::with_capacity(count), 0usize);
        for _ in 0..count {
            let entry = LogEntry::decode(reader)?;
            entry.payload.check_len()?;
            len = len.saturating_add(entry.payload.len());
            if len > ENTRIES_LEN_MAX {
                return Err(Malformed::OutOfRange { field: "total entry length" });
            }
            entries.push(entry);
        }
        Ok(Self(entries))
    }
}

impl Payload {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::NoOp | Self::Membership { .. } => 0,
            Self::Commands { bytes } => bytes.len(),
        }
    }

    /// Checks that the payload is within its size limits.
    pub(super) fn check_len(&self) -> Result<(), Malformed> {
        let is_valid = match self {
            Self::NoOp => true,
            // An empty payload must be encoded as `NoOp`, so that the encoding is unique.
            Self::Commands { bytes } => (1..=ENTRY_LEN_MAX).contains(&bytes.len()),
            Self::Membership { changes } => Change::are_valid(changes),
        };
        if is_valid { Ok(()) } else { Err(Malformed::OutOfRange { field: "entry length" }) }
    }

    /// Returns the encoded commands, which are empty for other payloads.
    pub(super) fn commands(&self) -> Bytes {
        match self {
            Self::NoOp | Self::Membership { .. } => Bytes::new(),
            Self::Commands { bytes } => bytes.clone(),
        }
    }
}

/// Converts a membership change to the representation of the `raft` crate.
pub(super) fn change_to_raft(changes: &[Change]) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    for one in changes {
        let (kind, id) = match one {
            Change::AddVoter { id } => (ConfChangeType::AddNode, id),
            Change::AddLearner { id } => (ConfChangeType::AddLearnerNode, id),
            Change::Remove { id } => (ConfChangeType::RemoveNode, id),
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = id.0;
        change.mut_changes().push(single);
    }
    change
}

fn changes_from_raft(bytes: &[u8]) -> Vec<Change> {
    let mut change = ConfChangeV2::default();
    change
        .merge_from_bytes(bytes)
        .expect("membership changes in the log were encoded by this module");
    let changes = change.get_changes().iter().map(|single| {
        let id = RaftId(single.node_id);
        match single.get_change_type() {
            ConfChangeType::AddNode => Change::AddVoter { id },
            ConfChangeType::AddLearnerNode => Change::AddLearner { id },
            ConfChangeType::RemoveNode => Change::Remove { id },
        }
    });
    changes.collect()
}

impl LogEntry {
    pub(super) fn from_raft(entry: &Entry) -> Self {
        let payload = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Payload::NoOp,
            EntryType::EntryNormal => Payload::Commands { bytes: entry.data.clone() },
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                Payload::Membership { changes: changes_from_raft(&entry.data) }
            }
        };
        Self { idx: entry.index, term: entry.term, payload }
    }

    pub(super) fn into_raft(self) -> Entry {
        let mut entry = Entry::default();
        (entry.index, entry.term) = (self.idx, self.term);
        match self.payload {
            Payload::NoOp => {}
            Payload::Commands { bytes } => entry.data = bytes,
            Payload::Membership { changes } => {
                entry.set_entry_type(EntryType::EntryConfChangeV2);
                let bytes = change_to_raft(&changes).write_to_bytes();
                entry.data = bytes.expect("a membership change can be encoded").into();
            }
        }
        entry
    }
}

impl SavedMap {
    pub(super) fn from_raft(snapshot: Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self {
            idx: metadata.index,
            term: metadata.term,
            membership: Membership::from_raft(metadata.get_conf_state()),
            map: snapshot.data,
        }
    }

    pub(super) fn into_raft(self) -> Snapshot {
        let mut snapshot = Snapshot { data: self.map, ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.idx, self.term);
        metadata.set_conf_state(self.membership.to_raft());
        snapshot
    }
}
