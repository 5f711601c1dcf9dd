//! Voter selection: the metadata leader maintains 1, 3 or 5 voters (docs/design/replication.md,
//! section 14).
//!
//! A lost voter is replaced by a caught-up learner in one joint change, so there are never two or
//! four voters. A lost voter stays until a replacement is available, except that five voters shrink
//! to three when two are lost. Voters are also spread across zones: if one zone has two more voters
//! than another, one of them is replaced in the same way.

use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::{Change, Membership, RaftId};
use ringhold_types::id::NodeId;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output};

/// Interval between checks of the voter set.
const LOOK: Duration = Duration::from_millis(100);
/// Time after which an unresponsive voter is replaced. A voter that refuses connections is replaced
/// immediately.
const SILENT: Duration = Duration::from_secs(10);
/// Maximum number of entries by which a learner may lag when it is promoted to voter.
const BEHIND_MAX: u64 = 64;
/// Minimum number of nodes for five voters.
const FIVE_FROM: usize = 7;
/// With at most this many nodes present, five voters are reduced to three.
const THREE_UP_TO: usize = 3;

impl Controller {
    pub(super) fn look_after_voters(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        if now.since(leading.voters_looked_at) < LOOK {
            return;
        }
        leading.voters_looked_at = now;
        let Some(changes) = self.changes_of_voters(now).filter(|changes| !changes.is_empty())
        else {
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

    /// Returns the nodes eligible to vote: the leader first, then the others in map order.
    fn candidates<'a>(&'a self, now: Instant, log: &MetaLog) -> Vec<Candidate<'a>> {
        let Some(leading) = &self.leading else { return Vec::new() };
        let candidate = |(node, record): (NodeId, &'a NodeRecord)| {
            let member = record.member(node);
            let heard_at = leading.lead.heard_at(member);
            let is_mine = Some(member) == self.me;
            // Time before the election does not count, since no heartbeats were sent to this leader
            // then.
            let silent_since = heard_at.unwrap_or_else(|| leading.lead.elected_at());
            let id = RaftId(record.announced.raft_id);
            let is_refused = leading.lead.is_refused(member);
            let is_lately = record.is_alive && !is_refused && now.since(silent_since) < SILENT;
            let presence = if is_mine || is_lately && leading.lead.is_heard(now, member) {
                Presence::Heard
            } else if is_lately {
                Presence::Silent
            } else {
                Presence::Gone
            };
            Candidate {
                id,
                zone: &record.announced.zone,
                presence,
                is_caught_up: is_caught_up(log, id),
            }
        };
        let mut candidates: Vec<Candidate<'_>> = self
            .map
            .nodes()
            .filter(|(_, record)| record.announced.raft_id != 0)
            .filter(|(_, record)| !record.state.gives_up())
            .map(candidate)
            .collect();
        let mine = RaftId(self.identity.announced.raft_id);
        candidates.sort_by_key(|candidate| candidate.id != mine);
        candidates
    }

    fn changes_of_voters(&self, now: Instant) -> Option<Vec<Change>> {
        let log = self.log.as_ref()?;
        let candidates = self.candidates(now, log);
        let mine = RaftId(self.identity.announced.raft_id);
        let mut changes = changes(log.membership(), &candidates, self.map.settings.voters);
        if !candidates.iter().any(|candidate| candidate.id == mine) {
            // This node is leaving, and a leader cannot remove itself. Another voter must take over
            // the leadership and finish the change. If there is no such voter, add one.
            let is_heir = |it: &Candidate<'_>| {
                it.presence == Presence::Heard && log.membership().voters.contains(&it.id)
            };
            if candidates.iter().any(is_heir) {
                return None;
            }
            let is_vote_lost = |change: &Change| matches!(change, Change::Remove { id } if log.membership().is_voter(*id));
            changes.retain(|change| !is_vote_lost(change));
        }
        Some(changes)
    }
}

/// The leader's view of a node that is eligible to vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: RaftId,
    /// Empty if the node has no known failure domain.
    pub(super) zone: &'a str,
    pub(super) presence: Presence,
    pub(super) is_caught_up: bool,
}

/// A node's liveness, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// Declared dead, refusing connections, or unresponsive to this leader for [`SILENT`].
    Gone,
    /// Unresponsive, but not for long enough to lose its current role.
    Silent,
    /// Responsive, and therefore eligible to become a voter.
    Heard,
}

/// Returns the next changes toward the desired voter set. `set` is the configured number of voters,
/// or 0 for automatic.
///
/// A lost voter stays until a replacement has caught up. It may return, and a leader that can reach
/// only a few nodes must not make itself the only voter. Only nodes that leave deliberately, and
/// are therefore not candidates, reduce the number of voters (docs/design/replication.md, section
/// 14).
pub(super) fn changes(
    membership: &Membership,
    candidates: &[Candidate<'_>],
    set: u8,
) -> Vec<Change> {
    if membership.is_joint() {
        return Vec::new();
    }
    let of = |id: RaftId| candidates.iter().find(|candidate| candidate.id == id);
    let is_there = |candidate: &Candidate<'_>| candidate.presence != Presence::Gone;
    if let Some(&id) = membership.learners.iter().find(|id| !of(**id).is_some_and(is_there)) {
        return vec![Change::Remove { id }];
    }
    let is_kept = |it: &&Candidate<'_>| is_there(it) && membership.voters.contains(&it.id);
    let mut kept: Vec<RaftId> = candidates.iter().filter(is_kept).map(|it| it.id).collect();
    let wanted = wanted_count(set, membership.voters.len(), candidates);
    if kept.len() == wanted && membership.voters.len() == wanted {
        let crowded = crowded(&kept, candidates);
        kept.retain(|id| Some(*id) != crowded);
    }
    let gone = membership.voters.iter().copied().filter(|id| !kept.contains(id));
    let gone: Vec<RaftId> = gone.collect();
    let surplus = kept.split_off(kept.len().min(wanted));
    let missing = wanted - kept.len();
    let is_ready =
        |id: &RaftId| of(*id).is_some_and(|it| it.is_caught_up && it.presence == Presence::Heard);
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
        |it: &&Candidate<'_>| it.presence == Presence::Heard && !membership.contains(it.id);
    let chosen = [&kept[..], &membership.learners].concat();
    let spare =
        candidates.iter().filter(is_spare).min_by_key(|it| neighbours(it, &chosen, candidates));
    let is_learning = membership.learners.len() >= missing;
    spare.filter(|_| !is_learning).map(|it| Change::AddLearner { id: it.id }).into_iter().collect()
}

/// Returns how many other nodes in `ids` share the zone of `candidate`.
fn neighbours(candidate: &Candidate<'_>, ids: &[RaftId], candidates: &[Candidate<'_>]) -> usize {
    let others = candidates.iter().filter(|it| it.id != candidate.id && ids.contains(&it.id));
    others.filter(|it| !it.zone.is_empty() && it.zone == candidate.zone).count()
}

/// Returns a voter whose replacement would improve the spread across zones. Picks the last such
/// voter, so never the leader. Returns `None` while any voter is unresponsive.
fn crowded(voters: &[RaftId], candidates: &[Candidate<'_>]) -> Option<RaftId> {
    let heard = candidates.iter().filter(|it| it.presence == Presence::Heard);
    let voting: Vec<_> = heard.clone().filter(|it| voters.contains(&it.id)).collect();
    let others = heard.filter(|it| !voters.contains(&it.id));
    let beside = |it: &&Candidate<'_>| neighbours(it, voters, candidates);
    let fewest = others.map(|it| beside(&it)).min().filter(|_| voting.len() == voters.len())?;
    voting.into_iter().max_by_key(beside).filter(|it| beside(it) > fewest).map(|it| it.id)
}

/// Returns the desired number of voters, given that there are `voters` now. `set` is the configured
/// number, or 0 for automatic.
///
/// Only responsive nodes count toward growing to five. The names of dead and replaced nodes are
/// candidates too, and would soon be the majority.
fn wanted_count(set: u8, voters: usize, candidates: &[Candidate<'_>]) -> usize {
    let count = |is: fn(Presence) -> bool| candidates.iter().filter(|it| is(it.presence)).count();
    let heard = count(|presence| presence == Presence::Heard);
    let there = count(|presence| presence != Presence::Gone);
    let five_from = if set == 0 { FIVE_FROM } else { 5 };
    let is_five =
        heard >= five_from || voters >= 5 && there > THREE_UP_TO && candidates.len() >= five_from;
    match set {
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
    matched.is_some_and(|matched| matched + BEHIND_MAX >= log.last_idx())
}
