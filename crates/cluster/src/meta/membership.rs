//! The voters and learners of the metadata log.

use std::collections::BTreeSet;
use std::fmt;

use raft::eraftpb::ConfState;

use super::error::MembershipError;
use crate::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};

/// Maximum number of voters and learners, counting both halves of a joint configuration.
pub(crate) const MEMBERS_MAX: usize = 16;

/// The identity of a voter or learner. It is never 0 and never reused: a node that restarts without
/// its log gets a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(pub u64);

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Encode for RaftId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl Decode for RaftId {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        u64::decode(reader).map(Self)
    }
}

/// One step of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Promotes a learner to voter.
    AddVoter { id: RaftId },
    /// Adds a learner, or demotes a voter to learner.
    AddLearner { id: RaftId },
    /// Permanently removes a voter or learner.
    Remove { id: RaftId },
}

encoded_enum!(Change, "membership change" {
    0 => AddVoter { id },
    1 => AddLearner { id },
    2 => Remove { id },
});

impl Change {
    /// Returns the member that the change applies to.
    #[must_use]
    pub fn id(&self) -> RaftId {
        match self {
            Self::AddVoter { id } | Self::AddLearner { id } | Self::Remove { id } => *id,
        }
    }

    /// Returns whether `changes` has at most `MEMBERS_MAX` items, with distinct nonzero ids.
    pub(super) fn are_valid(changes: &[Self]) -> bool {
        let ids: BTreeSet<RaftId> = changes.iter().map(Self::id).collect();
        changes.len() <= MEMBERS_MAX && ids.len() == changes.len() && !ids.contains(&RaftId(0))
    }
}

/// The voters and learners at one log index. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters, or the new voters in a joint configuration.
    pub voters: Vec<RaftId>,
    /// Members that receive the log but do not vote.
    pub learners: Vec<RaftId>,
    /// The old voters of a joint configuration. Empty otherwise.
    pub outgoing: Vec<RaftId>,
    /// Old voters that become learners when the joint configuration ends.
    pub learners_next: Vec<RaftId>,
}

encoded_struct!(Membership { voters, learners, outgoing, learners_next });

impl Membership {
    /// Returns whether the selected voters can elect a leader. A change needs both majorities.
    #[must_use]
    pub fn is_quorum(&self, is_selected: impl Fn(RaftId) -> bool) -> bool {
        let is_majority =
            |ids: &[RaftId]| ids.iter().filter(|it| is_selected(**it)).count() > ids.len() / 2;
        is_majority(&self.voters) && (self.outgoing.is_empty() || is_majority(&self.outgoing))
    }
    #[must_use]
    pub(crate) fn single_voter(id: RaftId) -> Self {
        Self { voters: vec![id], ..Self::default() }
    }

    /// Returns whether this is the empty membership of a node that has not received the log yet.
    #[must_use]
    pub(crate) fn is_unknown(&self) -> bool {
        self.voters.is_empty()
    }

    /// Returns whether this is a joint configuration, which needs a quorum of both voter sets.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `id` is in either voter set.
    #[must_use]
    pub fn is_voter(&self, id: RaftId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns whether `id` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: RaftId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Returns whether the membership is valid: it has a voter, the lists are sorted without
    /// duplicates, no voter is also a learner, `learners_next` has only outgoing voters, and there
    /// are at most [`MEMBERS_MAX`] members.
    #[must_use]
    pub(crate) fn is_valid(&self) -> bool {
        let lists = [&self.voters, &self.learners, &self.outgoing, &self.learners_next];
        let is_ascending = |list: &[RaftId]| list.windows(2).all(|pair| pair[0] < pair[1]);
        let all: BTreeSet<RaftId> = lists.into_iter().flatten().copied().collect();
        !self.voters.is_empty()
            && lists.into_iter().all(|list| is_ascending(list))
            && !all.contains(&RaftId(0))
            && all.len() <= MEMBERS_MAX
            && !self.learners.iter().any(|&id| self.is_voter(id))
            && self.learners_next.iter().all(|id| {
                self.outgoing.contains(id)
                    && !self.voters.contains(id)
                    && !self.learners.contains(id)
            })
    }

    pub(super) fn from_raft(state: &ConfState) -> Self {
        let sorted = |ids: &[u64]| {
            let ids: BTreeSet<RaftId> = ids.iter().copied().map(RaftId).collect();
            ids.into_iter().collect()
        };
        Self {
            voters: sorted(state.get_voters()),
            learners: sorted(state.get_learners()),
            outgoing: sorted(state.get_voters_outgoing()),
            learners_next: sorted(state.get_learners_next()),
        }
    }

    pub(super) fn to_raft(&self) -> ConfState {
        let ids = |list: &[RaftId]| list.iter().map(|id| id.0).collect::<Vec<u64>>();
        let mut state = ConfState::from((ids(&self.voters), ids(&self.learners)));
        state.set_voters_outgoing(ids(&self.outgoing));
        state.set_learners_next(ids(&self.learners_next));
        // Joint configurations are always left automatically.
        state.auto_leave = self.is_joint();
        state
    }

    /// Returns the reason that `leader` may not propose `changes`, or `None` if they are allowed.
    pub(super) fn rejection(&self, leader: RaftId, changes: &[Change]) -> Option<MembershipError> {
        if changes.is_empty() || !Change::are_valid(changes) {
            return Some(MembershipError::InvalidChanges);
        }
        for change in changes {
            let id = change.id();
            let rejection = match change {
                Change::AddVoter { .. } if !self.learners.contains(&id) => {
                    Some(MembershipError::NotLearner { id })
                }
                Change::AddLearner { .. } if self.learners.contains(&id) => {
                    Some(MembershipError::AlreadyMember { id })
                }
                Change::Remove { .. } if !self.contains(id) => {
                    Some(MembershipError::NotMember { id })
                }
                Change::AddLearner { .. } | Change::Remove { .. } if id == leader => {
                    Some(MembershipError::Leader)
                }
                Change::AddVoter { .. } | Change::AddLearner { .. } | Change::Remove { .. } => None,
            };
            if rejection.is_some() {
                return rejection;
            }
        }
        let is_too_many = !self.has_capacity_for(changes);
        is_too_many.then_some(MembershipError::TooMany { max: MEMBERS_MAX })
    }

    /// Returns whether the current members plus those in `changes` stay within the limit. Departing
    /// members count, because they remain during the joint phase.
    pub(super) fn has_capacity_for(&self, changes: &[Change]) -> bool {
        let lists = [&self.voters, &self.learners, &self.outgoing, &self.learners_next];
        let present = lists.into_iter().flatten().copied();
        let together: BTreeSet<RaftId> = present.chain(changes.iter().map(Change::id)).collect();
        together.len() <= MEMBERS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_of_a_change_includes_the_outgoing_voters() {
        let settled = Membership {
            voters: [1, 2, 3].map(RaftId).into(),
            ..Membership::single_voter(RaftId(1))
        };
        assert!(settled.is_quorum(|it| it.0 != 1) && !settled.is_quorum(|it| it.0 == 1));
        let changing = Membership { outgoing: vec![RaftId(1)], ..settled };
        assert!(!changing.is_quorum(|it| it.0 != 1) && changing.is_quorum(|it| it.0 != 2));
    }
}
