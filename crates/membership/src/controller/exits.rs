//! Records which members exited while this one was in full contact with its cluster.
//!
//! After a quorum loss, a survivor's replicas are current only if the lost members never removed
//! them unseen. A removal after a failure report needs half a second without round trips, and a
//! planned removal waits until the victim knows of it ([`super::removals`]). So if the survivor had
//! prompt replies from the leader and all its peers until just before the others exited, it still
//! has every acknowledged write.
//!
//! A refused connection does not prove an exit. A firewall refuses too, and the members behind it
//! then remove this one's replicas at once. The proof also takes a *hang-up*: the orderly end of
//! the member's control connection. The kernel sends that for a process that ends, after everything
//! that the process has written, whereas a firewall resets the connection.

use std::collections::BTreeMap;

use ringhold_cluster::map::Map;
use ringhold_cluster::timing::META_LEASE;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// Maximum age of a peer's last answered heartbeat, and maximum time from the leader's last reply
/// to an exit. The two together do not exceed the failure detector's timeout.
pub(super) const CONTACT_GAP_MAX: Duration = Duration::from_millis(250);
/// Time after a gap in contact by which any resulting failure report is committed or withdrawn.
const SETTLING: Duration = Duration::from_secs(1);

/// The exits that this member has observed.
#[derive(Debug, Default)]
pub(super) struct Exits {
    exits: BTreeMap<Member, Exit>,
    hung_up_at: BTreeMap<Member, Instant>,
    /// When the leader's last reply arrived.
    replied_at: Instant,
    /// When a peer that had not exited was last overdue.
    gap_at: Option<Instant>,
    /// The send time of the last heartbeat that the leader answered, unless it followed a gap.
    in_contact_at: Option<Instant>,
}

/// The first and the latest sign that a member has exited.
#[derive(Clone, Copy, Debug)]
struct Exit {
    first: Instant,
    latest: Instant,
}

impl Exits {
    /// Records that the address of `member` refused or rejected a connection.
    pub(super) fn note_exit(&mut self, now: Instant, member: Member) {
        let exit = self.exits.entry(member).or_insert(Exit { first: now, latest: now });
        // While the address was out of sight, a successor may have run the cluster for long enough
        // to declare this member dead.
        if now.since(exit.latest) > META_LEASE {
            exit.first = now;
        }
        exit.latest = now;
    }

    /// Records the orderly end of a control connection. A connection that is younger than the
    /// leader's last reply does not count, because it may follow one that lost messages.
    pub(super) fn note_hang_up(&mut self, now: Instant, member: Member, opened_at: Instant) {
        let is_unbroken = opened_at <= self.replied_at;
        self.hung_up_at.extend(is_unbroken.then_some((member, now)));
    }

    /// Returns whether `member` has hung up and no longer accepts connections.
    pub(super) fn is_proven(&self, member: Member) -> bool {
        self.hung_up_at.contains_key(&member) && self.exits.contains_key(&member)
    }

    /// Returns the members whose exit [is proven](Self::is_proven).
    pub(super) fn proven(&self) -> impl Iterator<Item = Member> {
        self.exits.keys().copied().filter(|member| self.is_proven(*member))
    }

    /// Records that a process without a log has the name of `member`. While one does, no other
    /// successor can run the cluster, even if the old address has gone silent.
    pub(super) fn note_successor(&mut self, now: Instant, member: Member) {
        if self.exits.contains_key(&member) {
            self.note_exit(now, member);
        }
    }

    /// Records that `member` is still running.
    pub(super) fn note_heard(&mut self, member: Member) {
        self.exits.remove(&member);
        self.hung_up_at.remove(&member);
    }

    /// Records the peers whose last answered heartbeat is older than [`CONTACT_GAP_MAX`].
    pub(super) fn tick(
        &mut self,
        now: Instant,
        map: &Map,
        mut overdue: impl Iterator<Item = Member>,
    ) {
        self.exits.retain(|member, _| map.is_alive(*member));
        self.hung_up_at.retain(|member, _| map.is_alive(*member));
        if overdue.any(|member| !self.is_proven(member)) {
            self.gap_at = Some(now);
        }
    }

    /// Records the send time of the latest heartbeat that the leader has answered.
    pub(super) fn note_leader_reply(&mut self, now: Instant, sent_at: Instant) {
        self.replied_at = now;
        let is_settled = self.gap_at.is_none_or(|at| sent_at.since(at) >= SETTLING);
        self.in_contact_at = is_settled.then_some(sent_at);
    }

    /// Forgets the last contact, because the clock that timed it is unreliable.
    pub(super) fn distrust_clock(&mut self) {
        self.in_contact_at = None;
    }

    /// Returns the members that exited before this one could have missed the removal of a replica.
    pub(super) fn witnessed(&self, now: Instant) -> Vec<Member> {
        let Some(in_contact_at) = self.in_contact_at else { return Vec::new() };
        let witnessed = self.exits.iter().filter(|(member, exit)| {
            let proven_at = self.hung_up_at.get(member).map(|at| exit.first.max(*at));
            proven_at.is_some_and(|at| at.since(in_contact_at) <= CONTACT_GAP_MAX)
                && now.since(exit.latest) <= META_LEASE
        });
        witnessed.map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::FIRST_MEMBER as PEER;

    use super::*;
    use crate::recovery::tests::map_of;

    fn at(millis: u64) -> Instant {
        Instant(0).after(Duration::from_millis(millis))
    }

    /// Returns the record of a member whose last contact was at 5 s.
    fn exit_at(millis: u64) -> Exits {
        let mut exits = Exits::default();
        exits.note_leader_reply(at(5000), at(5000));
        exits.note_hang_up(at(millis), PEER, at(0));
        exits.note_exit(at(millis), PEER);
        exits
    }

    #[test]
    fn refusal_proves_an_exit_only_with_the_end_of_an_unbroken_connection() {
        for (opened_ms, is_proven) in [(None, false), (Some(5005), false), (Some(10), true)] {
            let mut exits = Exits::default();
            exits.note_leader_reply(at(5000), at(5000));
            exits.note_exit(at(5010), PEER);
            if let Some(millis) = opened_ms {
                exits.note_hang_up(at(5020), PEER, at(millis));
            }
            assert_eq!(exits.is_proven(PEER), is_proven);
            assert_eq!(exits.witnessed(at(6000)).contains(&PEER), is_proven);
        }
    }

    #[test]
    fn exit_is_witnessed_only_right_after_undisturbed_contact() {
        assert_eq!(exit_at(5250).witnessed(at(6000)), [PEER]);
        assert_eq!(exit_at(5251).witnessed(at(6000)), []);
        let mut exits = Exits::default();
        exits.tick(at(4500), &map_of(1), [PEER].into_iter());
        exits.note_leader_reply(at(5000), at(5000));
        exits.note_hang_up(at(5010), PEER, at(0));
        exits.note_exit(at(5010), PEER);
        assert_eq!(exits.witnessed(at(6000)), []);
    }

    #[test]
    fn proof_outlives_a_silent_address_only_while_a_successor_is_in_sight() {
        let mut exits = exit_at(5010);
        assert_eq!(exits.witnessed(at(21_000)), []);
        [12_000, 20_000].into_iter().for_each(|millis| exits.note_successor(at(millis), PEER));
        assert_eq!(exits.witnessed(at(21_000)), [PEER]);
        exits.note_successor(at(31_000), PEER);
        assert_eq!(exits.witnessed(at(31_000)), []);
    }
}
