//! Failure detection and failover.

pub(crate) mod arbiter;
pub mod backoff;
pub mod busy;
pub(crate) mod dead_nodes;
pub mod detector;
pub mod links;
pub mod monitoring;
pub mod neighbors;
pub mod overload;
pub mod proposer;
pub(crate) mod slow_members;

use ringhold_types::id::Member;

use crate::codec::encoded_struct;

/// The heartbeat peers with which a member has lost direct contact.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspicions {
    /// Peers that the member cannot reach at all and suspects to be dead.
    pub suspects: Vec<Member>,
    /// Peers that the member reaches only by relaying through a third member.
    pub relayed: Vec<Member>,
}

encoded_struct!(Suspicions { suspects, relayed });

impl Suspicions {
    /// Returns whether the direct link to `member` is down, with or without a relay.
    #[must_use]
    pub fn contains(&self, member: Member) -> bool {
        self.suspects.contains(&member) || self.relayed.contains(&member)
    }
}

/// Identifies a failure report by the two members involved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailureReport {
    /// The member that reports the failure.
    pub by: Member,
    /// The member that is suspected to have failed.
    pub suspect: Member,
}
