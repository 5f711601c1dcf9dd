//! Who votes on the metadata: the leader chooses 1, 3 or 5 (section 14).
//!
//! A voter that is gone is swapped for a member that has caught up as a learner, in one joint change; there are never two
//! voters or four. While there is nobody to take its place it keeps it, but two of five that are gone leave three. Voters are
//! spread over zones: one of a zone that has two more than another is swapped in the same way.

use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::{Change, Membership, RaftId};
use ringhold_types::id::NodeId;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output};

/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// A voter that was not heard for so long is swapped; one whose process refuses a dial at once.
const SILENT: Duration = Duration::from_secs(10);
/// A learner may lack so many entries when it becomes a voter.
const BEHIND_MAX: u64 = 64;
/// From so many nodes on there are five voters.
const FIVE_FROM: usize = 7;
/// Of no more nodes that are there three vote better than five.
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
                // Refused while another change is under way; the next look tries again.
                let _refused = log.propose_members(&changes, meta).is_err();
            }
        });
    }

    /// The nodes that are meant to vote: the leader's first, then in their order.
    fn candidates<'a>(&'a self, now: Instant, log: &MetaLog) -> Vec<Candidate<'a>> {
        let Some(leading) = &self.leading else { return Vec::new() };
        let candidate = |(node, record): (NodeId, &'a NodeRecord)| {
            let member = record.member(node);
            let heard_at = leading.lead.heard_at(member);
            let is_mine = Some(member) == self.me;
            // Silence before the election is none: nobody told this leader anything then.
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
            // This leader's node leaves, and no leader removes itself: another voter is to lead, and to do the rest. If there
            // is none, one is made.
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

/// A node that is meant to vote, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: RaftId,
    /// Empty: it shares its fate with nobody, as far as is known.
    pub(super) zone: &'a str,
    pub(super) presence: Presence,
    pub(super) is_caught_up: bool,
}

/// What a leader knows of a node's being there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// Declared dead, its process ended, or silent for [`SILENT`] under this leader.
    Gone,
    /// Not heard just now, which says nothing yet: it may stay what it is.
    Silent,
    /// Heard just now: it may become a voter.
    Heard,
}

/// What brings the voters nearer to what they should be; `set`: the number that the cluster was told, 0 none.
///
/// A voter that is gone keeps its place until another one has caught up: it may be back, and a leader that hears few others
/// must not make itself the only one. Only nodes that leave on purpose, and are no candidates, make voters fewer
/// (docs/design/replication.md, section 14).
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
    // As many leave as come.
    let swapped = ready.len().min(gone.len());
    if swapped > 0 {
        let newcomers = ready[..swapped].iter().map(add);
        return newcomers.chain(gone[..swapped].iter().map(remove)).collect();
    }
    // One after another: each learns from a snapshot.
    let is_spare =
        |it: &&Candidate<'_>| it.presence == Presence::Heard && !membership.contains(it.id);
    let chosen = [&kept[..], &membership.learners].concat();
    let spare =
        candidates.iter().filter(is_spare).min_by_key(|it| neighbours(it, &chosen, candidates));
    let is_learning = membership.learners.len() >= missing;
    spare.filter(|_| !is_learning).map(|it| Change::AddLearner { id: it.id }).into_iter().collect()
}

/// How many others of `ids` are in the zone of `candidate`.
fn neighbours(candidate: &Candidate<'_>, ids: &[RaftId], candidates: &[Candidate<'_>]) -> usize {
    let others = candidates.iter().filter(|it| it.id != candidate.id && ids.contains(&it.id));
    others.filter(|it| !it.zone.is_empty() && it.zone == candidate.zone).count()
}

/// A voter in whose place another node would have fewer voters beside it in its zone. The last of such, so never the leader; none while
/// a voter is not heard.
fn crowded(voters: &[RaftId], candidates: &[Candidate<'_>]) -> Option<RaftId> {
    let heard = candidates.iter().filter(|it| it.presence == Presence::Heard);
    let voting: Vec<_> = heard.clone().filter(|it| voters.contains(&it.id)).collect();
    let others = heard.filter(|it| !voters.contains(&it.id));
    let beside = |it: &&Candidate<'_>| neighbours(it, voters, candidates);
    let fewest = others.map(|it| beside(&it)).min().filter(|_| voting.len() == voters.len())?;
    voting.into_iter().max_by_key(beside).filter(|it| beside(it) > fewest).map(|it| it.id)
}

/// How many are to vote where `voters` do now; `set`: what the cluster was told, 0 nothing.
///
/// Five become of nodes that are there: names of nodes that died and were replaced are candidates too, and would soon be a majority.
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

/// Who has acknowledged nothing has nothing on its disk: its next process would be another voter, and the vote lost. A young log
/// is shorter than what a learner may lack, so that is no sign.
fn is_caught_up(log: &MetaLog, id: RaftId) -> bool {
    let matched = log.matched(id).filter(|&matched| matched > 0);
    matched.is_some_and(|matched| matched + BEHIND_MAX >= log.last_idx())
}
