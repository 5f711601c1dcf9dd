//! Decides when a starting node is ready, and whether a node can stop without harm.
//!
//! An orchestrator restarts the next node as soon as the previous one is ready. So a starting node
//! is ready only when the cluster can lose a node again: every slot has its replicas, this node
//! holds its share, and the voters are complete. After that, replicas that are missing elsewhere no
//! longer affect the node's readiness. Otherwise one degraded slot would take every node out of
//! service.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::leader::target::Progress;
use crate::map::{Map, SlotConfig};

/// Time without a transfer after which a member that holds slots has all that the leader gives it.
const SYNC_IDLE_MIN: Duration = Duration::from_secs(2);
/// Interval at which a member of a large cluster runs placement while it is plainly still syncing.
const RECOUNT_INTERVAL_LARGE: Duration = Duration::from_secs(10);

/// A member's part in the quorum, according to the leader's last reply and the member's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vote {
    /// The member is no voter, and no voter is missing.
    NotNeeded,
    /// A voter is being added or replaced, which may or may not be this member.
    #[default]
    Pending,
    /// The member is a voter, and its log is up to date.
    Held,
}

/// The facts about its cluster that a member can observe.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub map: &'a Map,
    pub me: Member,
    /// Whether a leader backed by a quorum replied recently.
    pub has_quorum: bool,
    /// The Raft ids of the voters. Empty if this member does not hold the metadata log.
    pub voters: &'a [u64],
    pub vote: Vote,
    /// Members that the map shows alive but the failure detector suspects.
    pub suspects: &'a [Member],
}

impl Observation<'_> {
    fn is_up(&self, member: Member) -> bool {
        self.map.is_alive(member) && !self.suspects.contains(&member)
    }

    /// Returns the number of in-sync replicas of a slot that are up.
    fn replica_count(&self, config: &SlotConfig) -> usize {
        config.isr.iter().filter(|member| self.is_up(**member)).count()
    }

    /// Returns the number of slots whose configuration satisfies `predicate`.
    fn slot_count(&self, predicate: impl Fn(&SlotConfig) -> bool) -> usize {
        let configs = self.map.configs().filter(|(config, _)| predicate(config));
        configs.map(|(_, count)| usize::from(count)).sum()
    }

    /// Returns the voters that are up.
    fn responsive_voters(&self) -> Vec<Member> {
        let nodes = self.map.nodes();
        let voters = nodes.filter(|(_, record)| self.voters.contains(&record.announced.raft_id));
        voters.map(|(id, record)| record.member(id)).filter(|member| self.is_up(*member)).collect()
    }

    /// Returns whether the leader still has to add or replace a voter, and has a node for it.
    fn is_voter_change_due(&self) -> bool {
        let candidates = self.map.nodes().filter(|(id, record)| {
            let may_vote = record.announced.raft_id != 0 && self.map.may_vote(*id);
            may_vote && self.is_up(record.member(*id))
        });
        let candidates: Vec<Member> = candidates.map(|(id, record)| record.member(id)).collect();
        let voters = self.responsive_voters();
        // Of three nodes all must vote. The leader may not have said so yet.
        let must_vote =
            candidates.len() == 3 && candidates.contains(&self.me) && self.map.settings.voters != 1;
        let is_replaceable =
            voters.len() < self.voters.len() && candidates.len() >= self.voters.len();
        let is_growing =
            self.voters.len() == 1 && candidates.len() >= 3 && self.map.settings.voters != 1;
        match self.vote {
            Vote::NotNeeded => must_vote,
            Vote::Pending => true,
            Vote::Held => is_replaceable || is_growing,
        }
    }

    /// Returns the reasons why this member must not stop now. Empty if it can be killed without
    /// losing an acknowledged write, blocking writes or losing the quorum.
    #[must_use]
    pub fn stop_risks(&self) -> Vec<StopRisk> {
        let holds = |config: &SlotConfig| config.isr.contains(&self.me);
        let others = |config: &SlotConfig| self.replica_count(config).saturating_sub(1);
        let insync_min = usize::from(self.map.settings.insync_min);
        let sole = self.slot_count(|config| holds(config) && others(config) == 0);
        let blocked =
            self.slot_count(|config| holds(config) && (1..insync_min).contains(&others(config)));
        let voters = self.responsive_voters();
        let (left, total) = (voters.len().saturating_sub(1), self.voters.len());
        let is_quorum_lost = voters.contains(&self.me) && 2 * left <= total;
        [
            (!self.has_quorum).then_some(StopRisk::NoQuorum),
            (sole > 0).then_some(StopRisk::SoleReplica { slots: sole }),
            (blocked > 0).then_some(StopRisk::WritesBlocked { slots: blocked }),
            is_quorum_lost.then_some(StopRisk::QuorumLost { left, total }),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

/// A reason why a member must not stop now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopRisk {
    /// The member reaches no quorum, so its map may be outdated and no slot can fail over.
    NoQuorum,
    /// The member holds the only in-sync replica of this many slots.
    SoleReplica { slots: usize },
    /// This many slots would have fewer in-sync replicas than a write needs.
    WritesBlocked { slots: usize },
    /// Only `left` of `total` voters would remain, which is no majority.
    QuorumLost { left: usize, total: usize },
}

impl fmt::Display for StopRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorum => f.write_str("the cluster has no quorum, so no slot can fail over"),
            Self::SoleReplica { slots } => {
                write!(f, "it holds the only in-sync replica of {slots} slots")
            }
            Self::WritesBlocked { slots } => {
                write!(f, "{slots} slots would fall below min_insync and refuse writes")
            }
            Self::QuorumLost { left, total } => {
                write!(f, "the quorum would be lost, with {left} of {total} voters left")
            }
        }
    }
}

/// A reason why a member is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The member reaches no quorum of voters.
    NoQuorum,
    /// The leader has marked the member as slow, so its clients are better served elsewhere.
    Slow,
    /// The member is starting, and this many slots still lack a replica.
    Syncing { slots: usize },
    /// The member is starting, and a voter is still being added or replaced.
    VotersChanging,
    /// The member is starting, and a node is still loading entries from a file.
    Loading,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorum => f.write_str(
                "this node cannot reach a quorum of voters: restart the missing nodes, or see \
                 `ringhold cluster force-takeover --help`",
            ),
            Self::Syncing { slots } => write!(
                f,
                "the node is starting and {slots} slots are still syncing: wait, and watch \
                 `ringhold status`"
            ),
            Self::Slow => f.write_str(
                "this node's links to the others are slow or lose data: use another node, and \
                 check the network",
            ),
            Self::Loading => f.write_str("the cluster is loading its entries from disk: wait"),
            Self::VotersChanging => {
                f.write_str("the node is starting and a voter is still being added: wait")
            }
        }
    }
}

/// The readiness of other members, as far as the map shows it.
#[derive(Debug, Default)]
pub struct PeerReadiness(BTreeMap<Member, Readiness>);

impl PeerReadiness {
    /// Returns whether the primary of `slot` is another member that is ready and not draining.
    ///
    /// Each call also checks the backups. After a failover, one that had not been seen to be ready
    /// would count as starting until the rebuild has ended.
    pub fn has_ready_primary(&mut self, now: Instant, seen: &Observation<'_>, slot: Slot) -> bool {
        self.0.retain(|member, _| seen.map.is_alive(*member));
        let config = seen.map.slot(slot);
        let mut is_found = false;
        for &me in config.isr.iter().filter(|it| **it != seen.me && seen.map.is_alive(**it)) {
            let theirs = Observation { me, vote: Vote::Held, ..*seen };
            let is_ready = self.0.entry(me).or_default().check(now, &theirs).is_ok();
            let is_staying = seen.map.node(me.node).is_some_and(|it| !it.state.is_draining());
            is_found |= is_ready && is_staying && config.primary == Some(me);
        }
        is_found
    }
}

/// The readiness of one member over its lifetime.
#[derive(Debug, Default)]
pub struct Readiness {
    has_started: bool,
    /// The migration toward the target placement, while the member is starting.
    progress: Option<Progress>,
    /// Since when the starting member has held slots and has not been a transfer target.
    sync_idle_since: Option<Instant>,
    /// The last number of missing slots other than zero, and when it was computed.
    missing: Option<(usize, Instant)>,
}

impl Readiness {
    /// Returns whether the member has been ready once.
    #[must_use]
    pub const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Checks whether the member is ready at `now`. While the member is starting, this computes the
    /// target placement at most once per second.
    ///
    /// # Errors
    ///
    /// [`NotReady`] with the first unmet condition.
    pub fn check(&mut self, now: Instant, seen: &Observation<'_>) -> Result<(), NotReady> {
        if !seen.has_quorum {
            return Err(NotReady::NoQuorum);
        }
        if seen.map.is_slow(seen.me) {
            return Err(NotReady::Slow);
        }
        if self.has_started {
            return Ok(());
        }
        if seen.map.loading_nodes().next().is_some() {
            return Err(NotReady::Loading);
        }
        let slots = under_replicated_slots(seen).max(self.own_missing_slots(now, seen));
        if slots > 0 {
            return Err(NotReady::Syncing { slots });
        }
        if seen.is_voter_change_due() {
            return Err(NotReady::VotersChanging);
        }
        *self = Self { has_started: true, ..Self::default() };
        Ok(())
    }

    /// Returns the number of slots of this member's share that it does not hold yet.
    fn own_missing_slots(&mut self, now: Instant, seen: &Observation<'_>) -> usize {
        if seen.map.members().all(|member| member == seen.me) {
            return 0;
        }
        // The leader's target may differ from the one computed here, above all after a balancer
        // decision, so also watch what the leader does.
        let is_idle = !seen.map.holds_no_slots(seen.me)
            && seen.slot_count(|config| config.transfer_id_of(seen.me).is_some()) == 0;
        self.sync_idle_since = is_idle.then(|| self.sync_idle_since.unwrap_or(now));
        if self.sync_idle_since.is_some_and(|since| now.since(since) >= SYNC_IDLE_MIN) {
            return 0;
        }
        if let Some((count, at)) = self.missing
            && !is_idle
            && seen.map.is_large()
            && now.since(at) < RECOUNT_INTERVAL_LARGE
        {
            return count;
        }
        let progress = self.progress.get_or_insert_with(|| Progress::of(now, seen.map));
        let count = match progress.remaining(now, seen.map, seen.has_quorum) {
            0 => 0,
            _ => progress.missing_on(seen.me),
        };
        self.missing = (count > 0).then_some((count, now));
        count
    }
}

/// Returns the number of slots with fewer replicas than the data nodes that are up could hold.
/// Slots without any replica do not count, because waiting does not bring them back.
fn under_replicated_slots(seen: &Observation<'_>) -> usize {
    let is_data_node_up = |member: &Member| {
        let record = seen.map.node(member.node);
        record.is_some_and(|record| record.is_live_data_node()) && seen.is_up(*member)
    };
    let data_nodes = seen.map.members().filter(is_data_node_up).count();
    let wanted = usize::from(seen.map.settings.replicas).min(data_nodes);
    let is_short = |config: &SlotConfig| (1..wanted).contains(&seen.replica_count(config));
    if seen.map.claims().is_empty() {
        return seen.slot_count(is_short);
    }
    // An orchestrator may start a stopped node only once this one is ready.
    let is_awaited = |slot: &_| seen.map.claimants(*slot).any(|node| seen.map.is_stopped(node));
    seen.map.slots_where(is_short).iter().filter(|slot| !is_awaited(slot)).count()
}
