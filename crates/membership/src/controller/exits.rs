//! Tells a member's exit from a firewall, before the leader gives up that member's last replicas.
//!
//! A refused connection does not prove an exit, because a firewall refuses too. The proof also
//! takes a *hang-up*: the orderly end of the member's control connection. The kernel sends that
//! for a process that ends, whereas a firewall resets the connection.

use std::collections::BTreeSet;

use ringhold_cluster::map::Map;
use ringhold_types::id::Member;
use ringhold_types::time::Instant;

/// The signs of an exit that this member has observed.
#[derive(Debug, Default)]
pub(super) struct Exits {
    refused: BTreeSet<Member>,
    hung_up: BTreeSet<Member>,
    /// When the leader's last reply arrived.
    replied_at: Instant,
}

impl Exits {
    /// Records that the address of `member` refused or rejected a connection.
    pub(super) fn note_refusal(&mut self, member: Member) {
        self.refused.insert(member);
    }

    /// Records the orderly end of a control connection. A connection that is younger than the
    /// leader's last reply does not count, because it may follow one that lost messages.
    pub(super) fn note_hang_up(&mut self, member: Member, opened_at: Instant) {
        if opened_at <= self.replied_at {
            self.hung_up.insert(member);
        }
    }

    /// Records that `member` is still running.
    pub(super) fn note_heard(&mut self, member: Member) {
        self.refused.remove(&member);
        self.hung_up.remove(&member);
    }

    pub(super) fn note_leader_reply(&mut self, now: Instant) {
        self.replied_at = now;
    }

    pub(super) fn forget_dead(&mut self, map: &Map) {
        self.refused.retain(|member| map.is_alive(*member));
        self.hung_up.retain(|member| map.is_alive(*member));
    }

    /// Returns whether `member` has hung up and no longer accepts connections.
    pub(super) fn is_proven(&self, member: Member) -> bool {
        self.hung_up.contains(&member) && self.refused.contains(&member)
    }

    /// Returns the members whose exit [is proven](Self::is_proven).
    pub(super) fn proven(&self) -> BTreeSet<Member> {
        &self.refused & &self.hung_up
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::FIRST_MEMBER as PEER;

    use super::*;

    #[test]
    fn refusal_proves_an_exit_only_with_the_end_of_an_unbroken_connection() {
        for (opened_at, is_proven) in [(None, false), (Some(5005), false), (Some(10), true)] {
            let mut exits = Exits::default();
            exits.note_leader_reply(Instant(5000));
            exits.note_refusal(PEER);
            if let Some(opened_at) = opened_at {
                exits.note_hang_up(PEER, Instant(opened_at));
            }
            assert_eq!(exits.is_proven(PEER), is_proven);
        }
    }
}
