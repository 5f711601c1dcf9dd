//! Errors returned by requests to the metadata log.

use std::fmt;

use super::membership::RaftId;

/// The reason that a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This node is not the leader. Send the request to the leader.
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// The commands do not fit in one entry and must be split.
    TooLong {
        /// Encoded size of the commands, in bytes.
        len: usize,
        /// Size limit, in bytes.
        max: usize,
    },
    /// Too many entries are uncommitted, or a leadership transfer is in progress. Retry later.
    Busy,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "not the metadata leader (the leader is {leader})")
            }
            Self::NotLeader { leader: None } => f.write_str("no metadata leader is known"),
            Self::TooLong { len, max } => {
                write!(f, "commands take {len} bytes, more than the entry limit of {max}")
            }
            Self::Busy => f.write_str(
                "too many uncommitted entries, or a leadership transfer is in progress; try again",
            ),
        }
    }
}

impl std::error::Error for ProposeError {}

/// The reason that a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This node is not the leader.
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// The target is this node or is not a voter.
    NotVoter { id: RaftId },
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "not the metadata leader (the leader is {leader})")
            }
            Self::NotLeader { leader: None } => f.write_str("no metadata leader is known"),
            Self::NotVoter { id } => {
                write!(f, "cannot transfer leadership to {id}: it is this node or is not a voter")
            }
        }
    }
}

impl std::error::Error for TransferError {}

/// The reason that a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipError {
    /// This node is not the leader. Send the request to the leader.
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftId>,
    },
    /// An earlier change or the leader's first entry has not been applied yet, or a leadership
    /// transfer is in progress. Retry later.
    Busy,
    /// The list of changes is empty, is too long, or names a member twice.
    InvalidChanges,
    /// The node to promote is not a learner. Only a learner, which already has the log, can become
    /// a voter.
    NotLearner { id: RaftId },
    /// The node is already a learner.
    AlreadyMember { id: RaftId },
    /// The node is neither a voter nor a learner.
    NotMember { id: RaftId },
    /// The leader must transfer leadership before it is removed or demoted.
    Leader,
    /// The change would exceed the member limit.
    TooMany { max: usize },
}

impl fmt::Display for MembershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "not the metadata leader (the leader is {leader})")
            }
            Self::NotLeader { leader: None } => f.write_str("no metadata leader is known"),
            Self::Busy => {
                f.write_str("an earlier membership or leadership change is in progress; try again")
            }
            Self::InvalidChanges => {
                f.write_str("the membership change is empty, too long, or names a member twice")
            }
            Self::NotLearner { id } => write!(f, "{id} is not a learner"),
            Self::AlreadyMember { id } => write!(f, "{id} is already a learner"),
            Self::NotMember { id } => write!(f, "{id} is not a voter or learner"),
            Self::Leader => f.write_str("the leader must transfer leadership before it leaves"),
            Self::TooMany { max } => write!(f, "too many voters and learners (the limit is {max})"),
        }
    }
}

impl std::error::Error for MembershipError {}
