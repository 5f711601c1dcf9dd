//! Raft messages between voters and learners, with their own wire encoding.
//!
//! The `raft` crate uses protobuf, but peer input never reaches that decoder. This encoding can
//! express only the messages that the protocol needs: proposals, local events and transfer requests
//! have no encoding, a read carries exactly one context, and a membership change is a short list.
//! Checks that depend on the node's state (`super::check`) run before a message is stepped.

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use ringhold_types::id::MapIdx;

use super::SNAPSHOT_LEN_MAX;
use super::entry::{Entries, LogEntry, SavedMap};
use super::membership::RaftId;
use crate::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};
use crate::map::takeover::is_of_earlier_log;

/// Maximum size of a message, in bytes, which is enough for a snapshot. Longer input is rejected
/// before decoding.
pub(crate) const MESSAGE_LEN_MAX: usize = SNAPSHOT_LEN_MAX + 4096;
/// The context that `raft` puts in a vote request caused by a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// A Raft message between two voters or learners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaMessage {
    pub to: RaftId,
    pub from: RaftId,
    /// The sender's term, or the term for which it requests votes. 0 only in a
    /// [`Body::ReadRequest`].
    pub term: u64,
    pub body: Body,
}

/// The contents of a Raft message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Entries from the leader that follow the entry at `idx`.
    Append {
        /// Index of the entry that precedes `entries`.
        idx: u64,
        /// Term of the entry at `idx`.
        log_term: u64,
        /// The leader's commit index.
        commit: u64,
        entries: Entries,
    },
    /// A follower acknowledges all entries up to `idx`.
    Appended {
        idx: u64,
        /// The follower's commit index.
        commit: u64,
    },
    /// A follower rejects an append because it lacks the preceding entry.
    AppendRejected {
        /// Index of that preceding entry.
        idx: u64,
        /// An index at which the two logs may match.
        hint: u64,
        /// The follower's term at `hint`.
        hint_term: u64,
        /// The follower's commit index.
        commit: u64,
    },
    /// A candidate requests a vote.
    VoteRequest {
        /// The candidate's last index.
        idx: u64,
        /// Term of the entry at `idx`.
        log_term: u64,
        /// The candidate's commit index.
        commit: u64,
        /// Term of the entry at `commit`.
        commit_term: u64,
        kind: Vote,
    },
    /// A voter's reply to a vote request.
    VoteReply {
        /// Whether this replies to a pre-vote.
        is_pre: bool,
        is_granted: bool,
        /// The voter's commit index, set if the vote is rejected.
        commit: u64,
        /// Term of the entry at `commit`.
        commit_term: u64,
    },
    /// The leader's snapshot, for a follower that is too far behind.
    Snapshot { snapshot: SavedMap },
    /// A heartbeat from the leader.
    Heartbeat {
        /// The commit index, limited to the entries that the follower has.
        commit: u64,
        /// The read that a reply will confirm.
        read: Option<ReadContext>,
    },
    /// A follower's reply to a heartbeat.
    HeartbeatReply {
        /// The follower's commit index.
        commit: u64,
        /// The read that this reply confirms.
        read: Option<ReadContext>,
    },
    /// The leader asks the recipient to start an election and take over.
    TimeoutNow,
    /// A follower requests a read index.
    ReadRequest { read: ReadContext },
    /// The leader's reply to a read request.
    ReadReply {
        /// The commit index at the time of the request.
        idx: u64,
        read: ReadContext,
    },
}

encoded_enum!(Body, "Raft message" {
    1 => Append { idx, log_term, commit, entries },
    2 => Appended { idx, commit },
    3 => AppendRejected { idx, hint, hint_term, commit },
    4 => VoteRequest { idx, log_term, commit, commit_term, kind },
    5 => VoteReply { is_pre, is_granted, commit, commit_term },
    6 => Snapshot { snapshot },
    7 => Heartbeat { commit, read },
    8 => HeartbeatReply { commit, read },
    9 => TimeoutNow,
    10 => ReadRequest { read },
    11 => ReadReply { idx, read },
});

/// The kind of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// A pre-vote, which tests whether the candidate could win.
    Pre,
    /// A regular election.
    Real,
    /// An election requested by the leader. Voters do not wait for that leader to time out.
    Transfer,
}

encoded_enum!(Vote, "vote" { 0 => Pre, 1 => Real, 2 => Transfer });

/// Uniquely identifies a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadContext {
    /// The node that requested the read.
    pub reader: RaftId,
    /// A number that the reader never reuses, even after a restart.
    pub context: u64,
}

encoded_struct!(ReadContext { reader, context });

impl ReadContext {
    /// Encodes the context as the opaque bytes that `raft` carries.
    pub(super) fn to_raft(self) -> Vec<u8> {
        let mut bytes = self.reader.0.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.context.to_le_bytes());
        bytes
    }

    pub(super) fn from_raft(bytes: &[u8]) -> Option<Self> {
        let (reader, rest) = bytes.split_first_chunk()?;
        let (context, rest) = rest.split_first_chunk()?;
        rest.is_empty().then(|| Self {
            reader: RaftId(u64::from_le_bytes(*reader)),
            context: u64::from_le_bytes(*context),
        })
    }
}

impl Encode for MetaMessage {
    fn encode(&self, out: &mut Vec<u8>) {
        self.to.encode(out);
        self.from.encode(out);
        self.term.encode(out);
        self.body.encode(out);
    }
}

impl Decode for MetaMessage {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if reader.len() > MESSAGE_LEN_MAX {
            return Err(Malformed::OutOfRange { field: "message length" });
        }
        Ok(Self {
            to: Decode::decode(reader)?,
            from: Decode::decode(reader)?,
            term: Decode::decode(reader)?,
            body: Decode::decode(reader)?,
        })
    }
}

impl MetaMessage {
    /// Returns the reply to this heartbeat from a follower whose log ends before its commit index.
    #[must_use]
    pub fn report_of_lost_entries(&self) -> Self {
        let body = Body::AppendRejected { idx: 0, hint: 0, hint_term: 0, commit: 0 };
        Self { to: self.from, from: self.to, term: self.term, body }
    }

    /// Returns whether the message must be ignored by a node that knows `committed` to be
    /// committed, even if its own log has lost that entry: it is from a log that a takeover has
    /// replaced, or from a candidate that lacks the entry.
    #[must_use]
    pub fn is_outdated(&self, committed: MapIdx) -> bool {
        match &self.body {
            Body::VoteRequest { idx, .. } => *idx < committed.0,
            Body::Append { idx, .. }
            | Body::Heartbeat { commit: idx, .. }
            | Body::Snapshot { snapshot: SavedMap { idx, .. } } => {
                *idx > 0 && is_of_earlier_log(MapIdx(*idx), committed)
            }
            Body::Appended { .. }
            | Body::AppendRejected { .. }
            | Body::VoteReply { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow
            | Body::ReadRequest { .. }
            | Body::ReadReply { .. } => false,
        }
    }

    /// Converts an outgoing `raft` message. Returns `None` for message types that are never sent to
    /// peers.
    pub(super) fn from_raft(mut message: Message) -> Option<Self> {
        let (idx, commit, commit_term) = (message.index, message.commit, message.commit_term);
        let read = ReadContext::from_raft(&message.context);
        let requested_read =
            message.entries.first().and_then(|entry| ReadContext::from_raft(&entry.data));
        let kind = message.get_msg_type();
        let body = match kind {
            MessageType::MsgAppend => Body::Append {
                idx,
                log_term: message.log_term,
                commit,
                entries: Entries(message.entries.iter().map(LogEntry::from_raft).collect()),
            },
            MessageType::MsgAppendResponse if message.reject => Body::AppendRejected {
                idx,
                hint: message.reject_hint,
                hint_term: message.log_term,
                commit,
            },
            MessageType::MsgAppendResponse => Body::Appended { idx, commit },
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => Body::VoteRequest {
                idx,
                log_term: message.log_term,
                commit,
                commit_term,
                kind: if kind == MessageType::MsgRequestPreVote {
                    Vote::Pre
                } else if message.context == TRANSFER {
                    Vote::Transfer
                } else {
                    Vote::Real
                },
            },
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                let is_pre = kind == MessageType::MsgRequestPreVoteResponse;
                Body::VoteReply { is_pre, is_granted: !message.reject, commit, commit_term }
            }
            MessageType::MsgSnapshot => {
                Body::Snapshot { snapshot: SavedMap::from_raft(message.take_snapshot()) }
            }
            MessageType::MsgHeartbeat => Body::Heartbeat { commit, read },
            MessageType::MsgHeartbeatResponse => Body::HeartbeatReply { commit, read },
            MessageType::MsgTimeoutNow => Body::TimeoutNow,
            MessageType::MsgReadIndex => Body::ReadRequest { read: requested_read? },
            MessageType::MsgReadIndexResp => Body::ReadReply { idx, read: requested_read? },
            MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgPropose
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => return None,
        };
        let (to, from) = (RaftId(message.to), RaftId(message.from));
        Some(Self { to, from, term: message.term, body })
    }

    /// Converts the message for input to `raft`.
    pub(super) fn into_raft(self) -> Message {
        let mut message = Message::default();
        (message.to, message.from, message.term) = (self.to.0, self.from.0, self.term);
        let kind = match self.body {
            Body::Append { idx, log_term, commit, entries } => {
                (message.index, message.log_term, message.commit) = (idx, log_term, commit);
                let entries = entries.0.into_iter().map(LogEntry::into_raft);
                message.set_entries(entries.collect::<Vec<_>>().into());
                MessageType::MsgAppend
            }
            Body::Appended { idx, commit } => {
                (message.index, message.commit) = (idx, commit);
                MessageType::MsgAppendResponse
            }
            Body::AppendRejected { idx, hint, hint_term, commit } => {
                (message.index, message.commit) = (idx, commit);
                (message.reject, message.reject_hint) = (true, hint);
                message.log_term = hint_term;
                MessageType::MsgAppendResponse
            }
            Body::VoteRequest { idx, log_term, commit, commit_term, kind } => {
                (message.index, message.log_term) = (idx, log_term);
                (message.commit, message.commit_term) = (commit, commit_term);
                match kind {
                    Vote::Pre => MessageType::MsgRequestPreVote,
                    Vote::Real => MessageType::MsgRequestVote,
                    Vote::Transfer => {
                        message.context = Bytes::from_static(TRANSFER);
                        MessageType::MsgRequestVote
                    }
                }
            }
            Body::VoteReply { is_pre, is_granted, commit, commit_term } => {
                (message.commit, message.commit_term) = (commit, commit_term);
                message.reject = !is_granted;
                if is_pre {
                    MessageType::MsgRequestPreVoteResponse
                } else {
                    MessageType::MsgRequestVoteResponse
                }
            }
            Body::Snapshot { snapshot } => {
                message.set_snapshot(snapshot.into_raft());
                MessageType::MsgSnapshot
            }
            Body::Heartbeat { commit, read } => {
                message.commit = commit;
                message.context = read.map(ReadContext::to_raft).unwrap_or_default().into();
                MessageType::MsgHeartbeat
            }
            Body::HeartbeatReply { commit, read } => {
                message.commit = commit;
                message.context = read.map(ReadContext::to_raft).unwrap_or_default().into();
                MessageType::MsgHeartbeatResponse
            }
            Body::TimeoutNow => MessageType::MsgTimeoutNow,
            Body::ReadRequest { read } => {
                message.set_entries(vec![read_entry(read)].into());
                MessageType::MsgReadIndex
            }
            Body::ReadReply { idx, read } => {
                message.index = idx;
                message.set_entries(vec![read_entry(read)].into());
                MessageType::MsgReadIndexResp
            }
        };
        message.set_msg_type(kind);
        message
    }
}

fn read_entry(read: ReadContext) -> Entry {
    Entry { data: read.to_raft().into(), ..Entry::default() }
}
