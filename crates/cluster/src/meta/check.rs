//! Validates peer messages before they reach the `raft` crate.
//!
//! That crate trusts its peers. Each rule here blocks messages that would make it panic, accept a
//! corrupt log, or depose a healthy leader (docs/design/replication.md, section 15). A message that
//! breaks a rule is a [`Violation`]: the sender is faulty or is a different program, and its
//! connection is closed. A message that is only stale, or irrelevant to the node's role, is dropped
//! silently.

use std::sync::Arc;

use ringhold_types::id::MapIdx;

use super::MetaLog;
use super::entry::{Entries, LogEntry, Payload, SavedMap};
use super::membership::RaftId;
use super::message::{Body, MetaMessage, Vote};
use super::observers::commands;
use crate::codec::{Decode, Malformed};
use crate::map::Map;

/// Maximum amount by which a message's term may exceed the local term. Terms grow by one per
/// election, so a correct peer never comes close.
pub(crate) const TERM_JUMP_MAX: u64 = 1 << 32;
/// Maximum map index and maximum term on disk. No real log comes close, and the limit leaves `raft`
/// headroom to keep counting.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;
/// Maximum number of reads waiting for the leader's confirmation. Further reads are dropped, and
/// their senders retry.
pub(crate) const READS_MAX: usize = 4096;

/// A protocol rule that a message breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The sender field does not match the peer that owns the connection.
    #[error("wrong sender id {from}")]
    WrongSender {
        /// The claimed sender.
        from: RaftId,
    },
    /// The message is addressed to another node.
    #[error("addressed to another node ({to})")]
    WrongTarget {
        /// The addressee.
        to: RaftId,
    },
    /// The sender is not a voter, a learner, a live node or an admitted id. A removed voter that
    /// has not learned of its removal also gets this error, so it does not prove that the sender is
    /// faulty.
    #[error("sender {from} is not a member")]
    NotMember { from: RaftId },
    /// The term is more than [`TERM_JUMP_MAX`] ahead, is nonzero in a read request, or is 0 in any
    /// other message.
    #[error("invalid term {term} (local term is {own})")]
    Term {
        /// The message's term.
        term: u64,
        /// The local term.
        own: u64,
    },
    /// An append has a previous index or term of 0, although every log starts with a map.
    #[error("invalid previous index or term in append after index {idx}")]
    Start {
        /// The previous index.
        idx: u64,
    },
    /// The entries do not follow the previous index contiguously.
    #[error("expected entry {expected}, found entry {found}")]
    Gap { expected: u64, found: u64 },
    /// An entry's term is lower than that of the previous entry or higher than that of the message.
    #[error("entry {idx} has invalid term {term}")]
    EntryTerm {
        /// The entry's index.
        idx: u64,
        /// The entry's term.
        term: u64,
    },
    /// An entry is too large, or does not decode as commands or a membership change.
    #[error("entry {idx}: {cause}")]
    Entry {
        /// The entry's index.
        idx: u64,
        cause: Malformed,
    },
    /// The commit index is beyond the end of the local log.
    #[error("commit index {commit} is beyond the last log index {last}")]
    CommitBeyondLog {
        commit: u64,
        /// The last local index.
        last: u64,
    },
    /// A follower's reply refers to entries that this leader does not have.
    #[error("reply refers to index {idx}, beyond the last log index {last}")]
    IndexBeyondLog {
        idx: u64,
        /// The last local index.
        last: u64,
    },
    /// The message contradicts a committed entry.
    #[error("contradicts committed entry {idx}")]
    Committed { idx: u64 },
    /// A snapshot has an invalid membership.
    #[error("invalid membership in snapshot")]
    Membership,
    /// A snapshot's map is malformed, has the wrong index or one above [`NUMBER_MAX`], or belongs
    /// to another cluster.
    #[error("snapshot at index {idx} is not a valid map of this cluster")]
    Map {
        /// The snapshot's index.
        idx: u64,
    },
    /// A read request or reply names the wrong reader.
    #[error("wrong reader id {reader}")]
    Reader {
        /// The reader named in the message.
        reader: RaftId,
    },
}

/// How to handle a valid message.
#[derive(Debug)]
pub(super) enum Verdict {
    /// Ignore it, because it is stale or irrelevant to this node's role.
    Drop,
    /// Pass it to `raft`.
    Step,
    /// Pass it to `raft`. It is a snapshot that contains this map.
    StepMap(Arc<Map>),
}

/// Decodes the map in `saved` and validates its index.
pub(super) fn decode_map(saved: &SavedMap) -> Option<Map> {
    let map = Map::from_bytes(&saved.map).ok()?;
    (map.idx == MapIdx(saved.idx) && (1..=NUMBER_MAX).contains(&saved.idx)).then_some(map)
}

/// Validates a single entry, without regard to the log.
pub(super) fn check_entry(entry: &LogEntry) -> Result<(), Malformed> {
    entry.payload.check_len()?;
    match &entry.payload {
        Payload::NoOp | Payload::Membership { .. } => Ok(()),
        Payload::Commands { bytes } => commands(bytes).map(drop),
    }
}

/// The index and term that identify a log entry.
#[derive(Clone, Copy)]
struct EntryId {
    idx: u64,
    term: u64,
}

impl MetaLog {
    /// Validates a message from `peer` and decides how to handle it.
    pub(super) fn check(&self, peer: RaftId, message: &MetaMessage) -> Result<Verdict, Violation> {
        let (from, to, own) = (message.from, message.to, self.term());
        if from != peer || from == self.raft_id {
            return Err(Violation::WrongSender { from });
        }
        if to != self.raft_id {
            return Err(Violation::WrongTarget { to });
        }
        if !self.is_known(from) {
            return Err(Violation::NotMember { from });
        }
        let is_request = matches!(message.body, Body::ReadRequest { .. });
        let is_near = message.term <= own.saturating_add(TERM_JUMP_MAX);
        if (message.term == 0) != is_request || !is_near {
            return Err(Violation::Term { term: message.term, own });
        }
        if let Body::Snapshot { snapshot } = &message.body {
            return self.check_snapshot(message.term, snapshot).map(Verdict::StepMap);
        }
        let is_wanted = self.check_body(message)?;
        Ok(if is_wanted { Verdict::Step } else { Verdict::Drop })
    }

    /// Returns whether messages from `id` are accepted: it is a known voter or learner, a live node
    /// announced it, or it was passed to [`MetaLog::admit`].
    fn is_known(&self, id: RaftId) -> bool {
        self.membership().contains(id)
            || self.admitted.contains(&id)
            || id.0 != 0
                && self
                    .map()
                    .nodes()
                    .any(|(_, node)| node.is_alive && node.announced.raft_id == id.0)
    }

    /// Validates a message other than a snapshot and returns whether to pass it to `raft`.
    fn check_body(&self, message: &MetaMessage) -> Result<bool, Violation> {
        let (from, own) = (message.from, self.term());
        let last = self.last_idx();
        // A message from an older term may be outdated, and `raft` ignores it.
        let is_current = message.term >= own;
        let is_from_leader = message.term == own && self.leader() == Some(from);
        let is_reply = message.term == own && self.is_leader();
        let is_member = self.membership().contains(from);
        match &message.body {
            Body::Append { idx, log_term, commit: _, entries } => {
                self.check_append(message.term, EntryId { idx: *idx, term: *log_term }, entries)?;
                Ok(true)
            }
            Body::Appended { idx, commit } => {
                check_reply(is_reply, last, [*idx, *commit])?;
                Ok(is_member)
            }
            Body::AppendRejected { idx, hint, hint_term: _, commit } => {
                check_reply(is_reply, last, [*idx, *hint, *commit])?;
                Ok(is_member)
            }
            // An unknown candidate may still be a voter, because the local log may lag behind the
            // change that added it. Only known members may request a transfer vote, which overrides
            // a live leader.
            Body::VoteRequest { kind, .. } => Ok(is_member || *kind != Vote::Transfer),
            Body::VoteReply { .. } => Ok(is_member),
            Body::Heartbeat { commit, read: _ } if is_current && *commit > last => {
                Err(Violation::CommitBeyondLog { commit: *commit, last })
            }
            Body::Heartbeat { .. } | Body::Snapshot { .. } => Ok(true),
            Body::HeartbeatReply { commit, read: _ } => {
                check_reply(is_reply, last, [*commit])?;
                Ok(is_member)
            }
            Body::TimeoutNow => Ok(is_from_leader),
            Body::ReadRequest { read } if read.reader != from => {
                Err(Violation::Reader { reader: read.reader })
            }
            Body::ReadRequest { .. } => Ok(self.is_leader() && self.can_queue_read()),
            Body::ReadReply { idx: _, read } if read.reader != self.raft_id => {
                Err(Violation::Reader { reader: read.reader })
            }
            Body::ReadReply { .. } => Ok(is_from_leader),
        }
    }

    pub(super) fn can_queue_read(&self) -> bool {
        self.raw.raft.pending_read_count() < READS_MAX
    }

    fn check_append(&self, term: u64, after: EntryId, entries: &Entries) -> Result<(), Violation> {
        let EntryId { idx, term: log_term } = after;
        if idx == 0 || log_term == 0 {
            return Err(Violation::Start { idx });
        }
        let (mut before, mut term_before) = (idx, log_term);
        if log_term > term {
            return Err(Violation::EntryTerm { idx, term: log_term });
        }
        let mut contradicted = self.contradicts(idx, log_term);
        for entry in &entries.0 {
            let gap = Violation::Gap { expected: before.saturating_add(1), found: entry.idx };
            if before.checked_add(1) != Some(entry.idx) {
                return Err(gap);
            }
            if entry.term < term_before || entry.term > term {
                return Err(Violation::EntryTerm { idx: entry.idx, term: entry.term });
            }
            check_entry(entry).map_err(|cause| Violation::Entry { idx: entry.idx, cause })?;
            contradicted |= self.contradicts(entry.idx, entry.term);
            (before, term_before) = (entry.idx, entry.term);
        }
        // A delayed message from an earlier leader may contain entries that a later leader
        // replaced.
        if contradicted && term >= self.term() {
            return Err(Violation::Committed { idx: self.commit_idx() });
        }
        Ok(())
    }

    /// Returns whether an entry with a different term is committed at `idx`. Compacted entries
    /// cannot be checked.
    fn contradicts(&self, idx: u64, term: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_known = idx <= log.committed && idx >= self.store().base();
        is_known && !log.match_term(idx, term)
    }

    fn check_snapshot(&self, term: u64, saved: &SavedMap) -> Result<Arc<Map>, Violation> {
        if saved.term == 0 || saved.term > term {
            return Err(Violation::EntryTerm { idx: saved.idx, term: saved.term });
        }
        if !saved.membership.is_valid() {
            return Err(Violation::Membership);
        }
        let known: &Arc<Map> = self.map();
        let is_ours = |map: &Map| known.idx.0 == 0 || map.cluster == known.cluster;
        let map = decode_map(saved).filter(is_ours).ok_or(Violation::Map { idx: saved.idx })?;
        if term >= self.term() && self.contradicts(saved.idx, saved.term) {
            return Err(Violation::Committed { idx: saved.idx });
        }
        Ok(Arc::new(map))
    }
}

fn check_reply(
    is_reply: bool,
    last: u64,
    idxs: impl IntoIterator<Item = u64>,
) -> Result<(), Violation> {
    let beyond = idxs.into_iter().find(|&idx| is_reply && idx > last);
    beyond.map_or(Ok(()), |idx| Err(Violation::IndexBeyondLog { idx, last }))
}
