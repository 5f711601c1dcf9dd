//! Failure detection and failover.

pub mod arbiter;
pub(crate) mod dead_nodes;
pub mod detector;
pub mod neighbors;
pub mod proposer;
use ringhold_types::id::Member;

use crate::codec::encoded_struct;

/// With whom a member is out of contact, of those it exchanges heartbeats with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspicions {
    /// Whom it suspects: it does not hear them at all.
    pub suspects: Vec<Member>,
    /// Whom it talks to through a third member, around a cut link.
    pub around: Vec<Member>,
}

encoded_struct!(Suspicions { suspects, around });

impl Suspicions {
    /// Whether the link to `member` is lost, with a way around it or without.
    #[must_use]
    pub fn contains(&self, member: Member) -> bool {
        self.suspects.contains(&member) || self.around.contains(&member)
    }
}
