//! Errors returned by requests to the metadata log.

use super::membership::RaftId;

/// The reason that a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. Send the request to the leader.
    #[error("not the metadata leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// The commands do not fit in one entry and must be split.
    #[error("commands take {len} bytes, more than the entry limit of {max}")]
    TooLong {
        /// Encoded size of the commands, in bytes.
        len: usize,
        /// Size limit, in bytes.
        max: usize,
    },
    /// Too many entries are uncommitted, or a leadership transfer is in progress. Retry later.
    #[error("too many uncommitted entries, or a leadership transfer is in progress; try again")]
    Busy,
}

/// The reason that a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("not the metadata leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// The target is this node or is not a voter.
    #[error("cannot transfer leadership to {id}: it is this node or is not a voter")]
    NotVoter { id: RaftId },
}

/// The reason that a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node is not the leader. Send the request to the leader.
    #[error("not the metadata leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// An earlier change or the leader's first entry has not been applied yet, or a leadership
    /// transfer is in progress. Retry later.
    #[error("an earlier membership or leadership change is in progress; try again")]
    Busy,
    /// The list of changes is empty, is too long, or names a member twice.
    #[error("the membership change is empty, too long, or names a member twice")]
    InvalidChanges,
    /// The node to promote is not a learner. Only a learner, which already has the log, can become
    /// a voter.
    #[error("{id} is not a learner")]
    NotLearner { id: RaftId },
    /// The node is already a learner.
    #[error("{id} is already a learner")]
    AlreadyMember { id: RaftId },
    /// The node is neither a voter nor a learner.
    #[error("{id} is not a voter or learner")]
    NotMember { id: RaftId },
    /// The leader must transfer leadership before it is removed or demoted.
    #[error("the leader must transfer leadership before it leaves")]
    Leader,
    /// The change would exceed the member limit.
    #[error("too many voters and learners (the limit is {max})")]
    TooMany { max: usize },
}
