//! Voter selection: the metadata leader maintains 1, 3 or 5 voters (docs/design/replication.md,
//! section 14).
//!
//! A lost voter is replaced by a caught-up learner in one joint change, so there are never two or
//! four voters. A lost voter stays until a replacement is available, except that five voters shrink
//! to three when two are lost. Voters are also spread across zones: if one zone has two more voters
//! than another, one of them is replaced in the same way.

use ringhold_cluster::map::Settings;
use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::{Change, Membership, RaftId};
use ringhold_cluster::readiness::Vote;
use ringhold_types::id::NodeId;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output, member_of};

/// Interval between checks of the voter set.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which an unresponsive voter is replaced. A voter that refuses connections is replaced
/// immediately.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of entries by which a learner may lag when it is promoted to voter.
const LAG_MAX: u64 = 64;
/// Minimum number of nodes for five voters.
const FIVE_VOTERS_NODES_MIN: usize = 7;
/// With at most this many nodes present, five voters are reduced to three.
const THREE_VOTERS_NODES_MAX: usize = 3;

impl Controller {
    pub(super) fn maintain_voters(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        if now.since(leading.voters_checked_at) < CHECK_INTERVAL {
            return;
        }
        leading.voters_checked_at = now;
        if let Some(log) = self.log.as_ref().filter(|log| !log.is_persisting()) {
            let is_responsive =
                |id| member_of(&self.map, id).is_some_and(|it| leading.lead.is_responsive(now, it));
            leading.progress.observe(now, log, is_responsive);
        }
        let Some(changes) = self.voter_changes(now).filter(|changes| !changes.is_empty()) else {
            return;
        };
        self.with_log(now, out, |log, meta| {
            if !log.is_persisting() {
                // This fails while another membership change is in progress, and is retried at the
                // next check.
                let _refused = log.propose_members(&changes, meta).is_err();
            }
        });
    }

    /// Returns whether this leader has fewer responsive voters than it wants and has the nodes for.
    pub(super) fn is_short_of_voters(&self, now: Instant) -> bool {
        self.log.as_ref().is_some_and(|log| {
            is_short(
                log.membership(),
                &self.candidates(now, log),
                configured_count(self.map.settings),
            )
        })
    }

    /// Returns whether the cluster needs this node's vote, and whether it has it.
    #[must_use]
    pub fn vote(&self) -> Vote {
        // The log of a removed voter stays as it was, and may still list this node.
        let log = self.log.as_ref().filter(|log| log.map().idx >= self.map.idx);
        let is_seated = log.is_some_and(|log| {
            !log.membership().is_joint() && log.membership().is_voter(log.raft_id())
        });
        match (self.is_voter, is_seated) {
            (false, _) => Vote::NotNeeded,
            (true, false) => Vote::Pending,
            (true, true) => Vote::Held,
        }
    }

    /// Returns the nodes eligible to vote: the leader first, then the others in map order.
    fn candidates<'a>(&'a self, now: Instant, log: &MetaLog) -> Vec<Candidate<'a>> {
        let Some(leading) = &self.leading else { return Vec::new() };
        let candidate = |(node, record): (NodeId, &'a NodeRecord)| {
            let member = record.member(node);
            let heard_at = leading.lead.heard_at(member);
            let is_mine = Some(member) == self.me;
            // Time before the election does not count, since no heartbeats were sent to this leader
            // then.
            let unresponsive_since = heard_at.unwrap_or_else(|| leading.lead.elected_at());
            let id = RaftId(record.announced.raft_id);
            let is_refused = leading.lead.has_refused_connection(member);
            let is_recent = record.is_alive
                && !is_refused
                && !leading.progress.is_stuck(id)
                && now.since(unresponsive_since) < UNRESPONSIVE_TIMEOUT;
            let liveness = if is_mine || is_recent && leading.lead.is_responsive(now, member) {
                Liveness::Responsive
            } else if is_recent {
                Liveness::Unresponsive
            } else {
                Liveness::Gone
            };
            Candidate {
                id,
                zone: &record.announced.zone,
                liveness,
                is_caught_up: is_caught_up(log, id),
            }
        };
        let mut candidates: Vec<Candidate<'_>> = self
            .map
            .nodes()
            .filter(|(_, record)| record.announced.raft_id != 0)
            .filter(|(node, _)| self.map.may_vote(*node))
            .map(candidate)
            .collect();
        let mine = RaftId(self.identity.announced.raft_id);
        candidates.sort_by_key(|candidate| candidate.id != mine);
        candidates
    }

    fn voter_changes(&self, now: Instant) -> Option<Vec<Change>> {
        let log = self.log.as_ref()?;
        let candidates = self.candidates(now, log);
        let mine = RaftId(self.identity.announced.raft_id);
        let mut changes =
            changes(log.membership(), &candidates, configured_count(self.map.settings));
        if !candidates.iter().any(|candidate| candidate.id == mine) {
            // This node may not vote, and a leader cannot remove itself. Another voter must take
            // over the leadership and finish the change. If there is no such voter, add one.
            let is_successor = |it: &Candidate<'_>| {
                it.liveness == Liveness::Responsive && log.membership().voters.contains(&it.id)
            };
            if candidates.iter().any(is_successor) {
                return None;
            }
            let is_vote_lost = |change: &Change| matches!(change, Change::Remove { id } if log.membership().is_voter(*id));
            changes.retain(|change| !is_vote_lost(change));
        }
        Some(changes)
    }
}

/// Returns the number of voters that the settings call for, or 0 if the cluster's size decides.
/// Three replicas are meant to survive two failures, which takes five voters.
pub(super) fn configured_count(settings: Settings) -> u8 {
    if settings.voters == 0 && settings.replicas >= 3 { 5 } else { settings.voters }
}

/// The leader's view of a node that is eligible to vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: RaftId,
    /// Empty if the node has no known failure domain.
    pub(super) zone: &'a str,
    pub(super) liveness: Liveness,
    pub(super) is_caught_up: bool,
}

/// A node's liveness, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    /// Declared dead, refusing connections, stuck, or unresponsive to this leader for
    /// [`UNRESPONSIVE_TIMEOUT`].
    Gone,
    /// Unresponsive, but not for long enough to lose its current role.
    Unresponsive,
    /// Responsive, and therefore eligible to become a voter.
    Responsive,
}

/// Returns the next changes toward the desired voter set. `configured_count` is the configured
/// number of voters, or 0 for automatic.
///
/// A lost voter stays until a replacement has caught up. It may return, and a leader that can reach
/// only a few nodes must not make itself the only voter. Only nodes that leave deliberately, and
/// are therefore not candidates, reduce the number of voters (docs/design/replication.md, section
/// 14).
pub(super) fn changes(
    membership: &Membership,
    candidates: &[Candidate<'_>],
    configured_count: u8,
) -> Vec<Change> {
    if membership.is_joint() {
        return Vec::new();
    }
    let of = |id: RaftId| candidates.iter().find(|candidate| candidate.id == id);
    let is_present = |candidate: &Candidate<'_>| candidate.liveness != Liveness::Gone;
    if let Some(&id) = membership.learners.iter().find(|id| !of(**id).is_some_and(is_present)) {
        return vec![Change::Remove { id }];
    }
    let is_kept = |it: &&Candidate<'_>| is_present(it) && membership.voters.contains(&it.id);
    let mut kept: Vec<RaftId> = candidates.iter().filter(is_kept).map(|it| it.id).collect();
    let wanted = wanted_count(configured_count, membership.voters.len(), candidates);
    if kept.len() == wanted && membership.voters.len() == wanted {
        let overrepresented_voter = overrepresented_voter(&kept, candidates);
        kept.retain(|id| Some(*id) != overrepresented_voter);
    }
    let gone = membership.voters.iter().copied().filter(|id| !kept.contains(id));
    let gone: Vec<RaftId> = gone.collect();
    let surplus = kept.split_off(kept.len().min(wanted));
    let missing = wanted - kept.len();
    let is_ready = |id: &RaftId| {
        of(*id).is_some_and(|it| it.is_caught_up && it.liveness == Liveness::Responsive)
    };
    let ready: Vec<RaftId> =
        membership.learners.iter().copied().filter(is_ready).take(missing).collect();
    let add = |id: &RaftId| Change::AddVoter { id: *id };
    let remove = |id: &RaftId| Change::Remove { id: *id };
    if ready.len() == missing {
        return ready.iter().map(add).chain(gone.iter().chain(&surplus).map(remove)).collect();
    }
    // Remove exactly as many voters as are added.
    let swapped = ready.len().min(gone.len());
    if swapped > 0 {
        let newcomers = ready[..swapped].iter().map(add);
        return newcomers.chain(gone[..swapped].iter().map(remove)).collect();
    }
    // Add learners one at a time, because each needs a snapshot.
    let is_spare =
        |it: &&Candidate<'_>| it.liveness == Liveness::Responsive && !membership.contains(it.id);
    let chosen = [&kept[..], &membership.learners].concat();
    let spare = candidates
        .iter()
        .filter(is_spare)
        .min_by_key(|it| same_zone_count(it, &chosen, candidates));
    let is_learning = membership.learners.len() >= missing;
    spare.filter(|_| !is_learning).map(|it| Change::AddLearner { id: it.id }).into_iter().collect()
}

/// Returns whether [`changes`] has yet to complete the set of responsive voters, and can.
pub(super) fn is_short(
    membership: &Membership,
    candidates: &[Candidate<'_>],
    configured_count: u8,
) -> bool {
    let wanted = wanted_count(configured_count, membership.voters.len(), candidates);
    let responsive = candidates.iter().filter(|it| it.liveness == Liveness::Responsive);
    let voting = responsive.clone().filter(|it| membership.voters.contains(&it.id));
    let (responsive, voting) = (responsive.count(), voting.count());
    let can_grow = responsive >= wanted;
    let can_replace = voting < membership.voters.len().min(responsive);
    membership.is_joint() || voting < wanted && (can_grow || can_replace)
}

/// Returns how many other nodes in `ids` share the zone of `candidate`.
fn same_zone_count(
    candidate: &Candidate<'_>,
    ids: &[RaftId],
    candidates: &[Candidate<'_>],
) -> usize {
    let others = candidates.iter().filter(|it| it.id != candidate.id && ids.contains(&it.id));
    others.filter(|it| !it.zone.is_empty() && it.zone == candidate.zone).count()
}

/// Returns a voter whose replacement would improve the spread across zones. Picks the last such
/// voter, so never the leader. Returns `None` while any voter is unresponsive.
fn overrepresented_voter(voters: &[RaftId], candidates: &[Candidate<'_>]) -> Option<RaftId> {
    let heard = candidates.iter().filter(|it| it.liveness == Liveness::Responsive);
    let voting: Vec<_> = heard.clone().filter(|it| voters.contains(&it.id)).collect();
    let others = heard.filter(|it| !voters.contains(&it.id));
    let zone_peers = |it: &&Candidate<'_>| same_zone_count(it, voters, candidates);
    let fewest = others.map(|it| zone_peers(&it)).min().filter(|_| voting.len() == voters.len())?;
    voting.into_iter().max_by_key(zone_peers).filter(|it| zone_peers(it) > fewest).map(|it| it.id)
}

/// Returns the desired number of voters, given that there are `voters` now. `configured_count` is
/// the configured number, or 0 for automatic.
///
/// Only responsive nodes count toward growing to five. The names of dead and replaced nodes are
/// candidates too, and would soon be the majority.
fn wanted_count(configured_count: u8, voters: usize, candidates: &[Candidate<'_>]) -> usize {
    let count = |is: fn(Liveness) -> bool| candidates.iter().filter(|it| is(it.liveness)).count();
    let heard = count(|liveness| liveness == Liveness::Responsive);
    let present = count(|liveness| liveness != Liveness::Gone);
    let five_voters_nodes_min = if configured_count == 0 { FIVE_VOTERS_NODES_MIN } else { 5 };
    let is_five = heard >= five_voters_nodes_min
        || voters >= 5
            && present > THREE_VOTERS_NODES_MAX
            && candidates.len() >= five_voters_nodes_min;
    match configured_count {
        0 | 5.. if is_five => 5,
        0 | 3.. if candidates.len() >= 3 => 3,
        _ => 1,
    }
}

/// Returns whether a learner is close enough to the end of the log to be promoted.
///
/// The learner must have acknowledged at least one entry. Otherwise its disk is empty, so after a
/// restart it would have a new Raft id and its vote would be lost. The lag check alone misses this
/// while the log is shorter than the allowed lag.
fn is_caught_up(log: &MetaLog, id: RaftId) -> bool {
    let matched = log.matched(id).filter(|&matched| matched > 0);
    matched.is_some_and(|matched| matched + LAG_MAX >= log.last_idx())
}
