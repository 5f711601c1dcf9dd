//! Decides how a starting process enters a cluster: it joins one, continues from its own metadata
//! log, or bootstraps a new one (docs/design/membership.md).
//!
//! [`Discovery`] surveys its seeds in rounds and answers the surveys of others. It never gives up;
//! a timeout is the caller's business.
//!
//! | The process has | It ends with [`Outcome::Alone`] when |
//! |---|---|
//! | no seeds and an unused directory | it starts |
//! | seeds and an unused directory | all expected nodes are unused, and it wins the [`election`] |
//! | a used directory without a log | never |
//! | a log | one round found no other holder of its map; a sole voter also needs its peers gone |

mod election;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use election::{ElectionStep, Presence};
use ringhold_cluster::map::node::{NodeName, NodeRecord};
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::disk::Recovered;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::limits::NODES_MAX;
use ringhold_types::time::{Duration, Instant};

use crate::entry::hash_seeds;
use crate::peers::{InboundPurpose, RECALL_ACCEPTED};
use crate::survey::{ClusterState, Finding, NodeStatus, Reply, Stage, Survey};

/// How long a node without seeds listens for a recall, if an earlier process had peers on its port.
pub const RECALL_WAIT: Duration = Duration::from_secs(1);
/// Delay between two rounds.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Number of processes that a round may reach without a longer delay, and the delay for each
/// further one. Nodes that start together all survey each other, at one handshake per pair.
const PROMPT_PROCESSES_MAX: usize = 8;
const RETRY_DELAY_PER_PROCESS: Duration = Duration::from_millis(50);
/// How long an address that gives no clear answer delays a bootstrap, although all expected nodes
/// answer. It may be a stale record of a name.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a process that surveyed this one counts as present. Its rounds take up to two timeouts.
const CALLER_TTL: Duration = Duration::from_secs(3);
/// Maximum number of peers from the node's own log that are surveyed.
const LOGGED_PEERS_MAX: usize = 16;
/// The election rank of a used node. It wins every election, so no other node bootstraps.
const RANK_USED: u128 = 0;
/// The election rank of a node that will not bootstrap.
const RANK_NEVER: u128 = u128::MAX;

/// What a process may do if it finds no cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Keep looking.
    Join,
    /// Bootstrap once `expected` unused nodes are up, including this one.
    Bootstrap { expected: usize },
    /// Like `Bootstrap`, for a process that knows that a cluster existed. Every seed must refuse
    /// connections or be starting, because one that is merely unreachable may still be serving.
    BootstrapIfGone { expected: usize },
    /// Keep looking, except that a sole voter continues from its log although its peers are silent.
    ForceStart,
}

/// The cluster that a process's own metadata log describes.
#[derive(Clone, Debug)]
pub struct LoggedCluster {
    map: Arc<Map>,
    raft_id: RaftId,
    is_sole_voter: bool,
}

impl LoggedCluster {
    /// Replays a recovered log. Returns `None` if it never received a map.
    #[must_use]
    pub fn of(recovered: &Recovered) -> Option<Self> {
        recovered.map.as_ref()?;
        let log = MetaLog::dry_run(recovered);
        let map = Arc::clone(log.map());
        Some(Self { map, raft_id: log.raft_id(), is_sole_voter: log.is_leader() })
    }

    /// Returns the map as of the end of the log.
    #[must_use]
    pub fn map(&self) -> &Arc<Map> {
        &self.map
    }

    /// Returns whether the log lists no other node, not even a dead one.
    #[must_use]
    pub fn is_single_node(&self) -> bool {
        self.map.nodes().count() == 1
    }
}

/// The inputs of [`Discovery`].
#[derive(Clone, Debug)]
pub struct DiscoveryParams {
    pub name: NodeName,
    /// The random number that identifies the process. It is also its election rank.
    pub nonce: u128,
    /// Addresses or names of nodes to join.
    pub seeds: Vec<Arc<str>>,
    /// The seeds that must answer before a bootstrap.
    pub expected_seeds: Vec<Arc<str>>,
    pub policy: Policy,
    pub log: Option<LoggedCluster>,
    /// The evidence of an earlier membership, for a process without a log.
    pub joined: Option<Joined>,
    /// How long to listen for a recall if there are no seeds and no log.
    pub recall_wait: Duration,
}

/// A directory's record that its node has been a member. Only voters and learners have a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The only cluster that the node may enter, or `None` if the record does not name it.
    pub cluster: Option<ClusterId>,
}

/// The result of discovery.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// A cluster exists. If the process has a log, it may be another cluster than the log's.
    Found(FoundCluster),
    /// Continue from the process's own log, or bootstrap a cluster if there is none.
    Alone,
}

/// An existing cluster that discovery found.
#[derive(Clone, Debug)]
pub struct FoundCluster {
    pub map: Arc<Map>,
    /// The addresses of the processes that belong to it, the one that sent `map` first.
    pub addresses: Vec<Arc<str>>,
    /// Whether the cluster recalled the process, which had no seeds.
    pub is_recalled: bool,
}

impl FoundCluster {
    /// Returns whether the process must discard its log `own`: a takeover has replaced it, or it is
    /// an outdated copy by which the process would lead alone and reuse committed indices.
    #[must_use]
    pub fn supersedes(&self, own: &Recovered) -> bool {
        LoggedCluster::of(own).is_some_and(|log| {
            self.map.cluster_incarnation > log.map.cluster_incarnation
                || log.is_sole_voter && self.map.idx.0 > own.last_idx()
        })
    }
}

/// What the caller must do next.
#[derive(Debug)]
pub enum Step {
    Wait,
    /// Run the survey, then call [`Discovery::on_findings`].
    Survey(Survey),
    Done(Outcome),
}

/// The reason why discovery has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No seed has a cluster, and this process may not bootstrap one now.
    NoCluster,
    /// Fewer nodes are up than a bootstrap requires.
    TooFewNodes { present: usize, expected: usize },
    /// Enough nodes are up for a bootstrap, but none answers at this seed.
    SilentSeed { seed: Arc<str> },
    /// This node has been in a cluster, which prevents a bootstrap.
    UsedNode { name: NodeName },
    /// The process has been in a cluster, and has no address at which to look for it.
    NoSeeds,
    /// The seeds lead only to another cluster than the one that the process has joined.
    OtherCluster,
    /// The process is the sole voter, and the peers at these addresses may have continued alone.
    SilentPeers { addresses: Vec<Arc<str>> },
    /// The running member with this name or address is too old for this release.
    Outdated { node: Arc<str> },
}

/// The action to take on an inbound connection that sent a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum FrameAction {
    Wait,
    Reply(Vec<u8>),
    Close,
}

/// The state machine of a process that is looking for its cluster.
#[derive(Debug)]
pub struct Discovery {
    params: DiscoveryParams,
    started_at: Instant,
    /// The addresses of a cluster that has contacted this process.
    leads: Vec<Arc<str>>,
    /// The addresses of the members that the cluster lists as too old. They may have stopped.
    outdated: BTreeSet<Arc<str>>,
    /// When the next round is due, or `None` while one is running.
    next_round: Option<Instant>,
    /// Whether the process takes part in the election. Otherwise the others must not wait for it.
    is_eligible: bool,
    is_candidate: bool,
    /// The processes that surveyed this one, and when they last did.
    callers: BTreeMap<NodeName, (Instant, NodeStatus)>,
    /// Since when each address has given no clear answer.
    unclear_since: BTreeMap<Arc<str>, Instant>,
    obstacle: Obstacle,
    outcome: Option<Outcome>,
}

impl Discovery {
    /// Starts discovery at `now`.
    #[must_use]
    pub fn new(now: Instant, params: DiscoveryParams) -> Self {
        Self {
            is_eligible: params.policy == Policy::Bootstrap { expected: 1 },
            params,
            started_at: now,
            leads: Vec::new(),
            outdated: BTreeSet::new(),
            next_round: Some(now),
            is_candidate: false,
            callers: BTreeMap::new(),
            unclear_since: BTreeMap::new(),
            obstacle: Obstacle::NoCluster,
            outcome: None,
        }
    }

    /// Returns the reason why the last round did not end discovery.
    #[must_use]
    pub fn obstacle(&self) -> &Obstacle {
        &self.obstacle
    }

    /// Returns the next step. Call it after every other method, and at least every 10 ms.
    pub fn poll(&mut self, now: Instant) -> Step {
        if let Some(outcome) = self.outcome.take() {
            return Step::Done(outcome);
        }
        let targets = self.targets();
        if targets.is_empty() && self.params.joined.is_some() {
            self.obstacle = Obstacle::NoSeeds;
            return Step::Wait;
        }
        if targets.is_empty() {
            let is_waiting = now.since(self.started_at) < self.params.recall_wait;
            return if is_waiting && self.params.log.is_none() {
                Step::Wait
            } else {
                Step::Done(Outcome::Alone)
            };
        }
        if self.next_round.take_if(|due| *due <= now).is_none() {
            return Step::Wait;
        }
        // These cases must compare the clusters of all replies.
        let may_end_early = self.params.log.is_none()
            && self.obstacle != Obstacle::OtherCluster
            && self.outdated.is_empty()
            && (self.params.seeds.is_empty() || self.leads.is_empty());
        let request = self.status().request();
        Step::Survey(Survey { targets, skipped: Vec::new(), request, may_end_early })
    }

    fn targets(&self) -> Vec<Arc<str>> {
        let logged = self.logged_peers().filter_map(|record| record.announced.peer.0.first());
        let all = self.params.seeds.iter().chain(&self.leads).chain(&self.outdated).chain(logged);
        all.cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn logged_peers(&self) -> impl Iterator<Item = &NodeRecord> {
        let records = self.params.log.iter().flat_map(|log| log.map.nodes()).map(|(_, it)| it);
        records.filter(|it| it.is_alive && it.name != self.params.name).take(LOGGED_PEERS_MAX)
    }

    /// Returns this process's election rank and whether it is a candidate.
    fn ballot(&self) -> (u128, bool) {
        match &self.params.log {
            Some(_) => (RANK_USED, true),
            None if self.params.joined.is_some() => (RANK_USED, true),
            // A node without seeds is about to bootstrap without an election.
            None if self.params.seeds.is_empty() && self.leads.is_empty() => (1, true),
            None if self.is_eligible => (self.params.nonce, self.is_candidate),
            None => (RANK_NEVER, false),
        }
    }

    fn status(&self) -> NodeStatus {
        let (rank, is_candidate) = self.ballot();
        NodeStatus {
            name: self.params.name.clone(),
            nonce: self.params.nonce,
            raft_id: self.params.log.as_ref().map_or(RaftId(0), |log| log.raft_id),
            stage: Stage::Starting { rank, is_candidate },
        }
    }

    /// Handles a frame from an inbound connection.
    pub fn on_frame(&mut self, now: Instant, frame: &[u8]) -> FrameAction {
        let has_nothing = self.params.seeds.is_empty() && self.params.log.is_none();
        match InboundPurpose::of_frame(frame) {
            InboundPurpose::Survey(caller) => {
                // A node with the same seeds has a cluster, though the seeds lead only here.
                let is_sibling = |state: &&ClusterState| {
                    state.is_rooted() && state.seeds_hash == hash_seeds(&self.params.seeds)
                };
                if let Some(state) = caller.state().filter(is_sibling)
                    && self.expected_count().is_some()
                {
                    self.leads = vec![Arc::clone(&state.address)];
                }
                self.callers.retain(|_, (at, _)| now.since(*at) < CALLER_TTL);
                if self.callers.len() < NODES_MAX {
                    self.callers.insert(caller.name.clone(), (now, *caller));
                }
                FrameAction::Reply(self.status().reply(None))
            }
            InboundPurpose::Recall(recall) if recall.name == self.params.name => {
                if has_nothing {
                    self.params.policy = Policy::BootstrapIfGone { expected: 1 };
                    self.leads = recall.peers;
                    return FrameAction::Reply(RECALL_ACCEPTED.to_vec());
                }
                // Joining the recalling cluster is better than bootstrapping one next to it.
                if self.expected_count().is_some() && self.params.log.is_none() {
                    self.leads = recall.peers;
                }
                FrameAction::Close
            }
            InboundPurpose::Recall(_) | InboundPurpose::ForPredecessor => FrameAction::Close,
            InboundPurpose::Other => FrameAction::Wait,
        }
    }

    /// Handles the findings of the last [`Step::Survey`].
    pub fn on_findings(&mut self, now: Instant, findings: &[Finding]) {
        let reached = findings.iter().filter(|it| !matches!(it.reply, Reply::Refused));
        let delay = reached.skip(PROMPT_PROCESSES_MAX).map(|_| RETRY_DELAY_PER_PROCESS).sum();
        self.next_round = Some(now.after(RETRY_DELAY).after(delay));
        self.callers.retain(|_, (at, _)| now.since(*at) < CALLER_TTL);
        self.outcome = if let Some(found) = self.best_cluster(findings) {
            self.are_outdated_gone(&found.map, findings).then_some(Outcome::Found(found))
        } else if let Some(it) = findings.iter().find(|it| matches!(it.reply, Reply::Outdated)) {
            self.obstacle = Obstacle::Outdated { node: Arc::clone(&it.address) };
            None
        } else if self.params.log.is_some() {
            self.may_continue_from_log(findings).then_some(Outcome::Alone)
        } else if findings.iter().any(|it| it.reply.map().is_some()) {
            self.obstacle = Obstacle::OtherCluster;
            None
        } else {
            self.wins_election(now, findings).then_some(Outcome::Alone)
        };
    }

    /// Returns whether every member that is too old has been surveyed and has not answered. The map
    /// alone does not tell, because a stopped cluster still lists its members as alive.
    fn are_outdated_gone(&mut self, map: &Map, findings: &[Finding]) -> bool {
        let surveyed_count = self.outdated.len();
        for (_, record) in map.nodes().filter(|(_, it)| it.is_alive && it.announced.is_outdated()) {
            let mut statuses = findings.iter().filter_map(|finding| finding.reply.status());
            if statuses.any(|status| status.nonce == record.announced.nonce) {
                self.obstacle = Obstacle::Outdated { node: record.name.as_str().into() };
                return false;
            }
            self.outdated.extend(record.announced.peer.0.first().cloned());
        }
        self.outdated.len() == surveyed_count
    }

    /// Returns the cluster to join, if a reply offers one.
    fn best_cluster(&self, findings: &[Finding]) -> Option<FoundCluster> {
        let own = self.params.log.as_ref().map(|log| log.map.cluster);
        let offers = findings.iter().filter_map(|finding| Some((finding, finding.reply.map()?)));
        let (best, map) = offers.filter(|(it, map)| self.is_acceptable(it, map)).max_by_key(
            |(finding, map)| {
                (
                    Some(map.cluster) == own,
                    self.params.seeds.contains(&finding.target),
                    finding.reply.is_conclusive(),
                    map.idx,
                )
            },
        )?;
        let others = findings.iter().filter(|finding| {
            let is_same = finding.reply.map().is_some_and(|it| it.cluster == map.cluster);
            is_same && finding.address != best.address
        });
        Some(FoundCluster {
            map: Arc::clone(map),
            addresses: std::iter::once(best)
                .chain(others)
                .map(|it| Arc::clone(&it.address))
                .collect(),
            is_recalled: self.params.seeds.is_empty() && self.params.log.is_none(),
        })
    }

    fn is_acceptable(&self, finding: &Finding, map: &Map) -> bool {
        if let Some(own) = self.params.joined.and_then(|joined| joined.cluster) {
            return map.cluster == own;
        }
        let Some(log) = self.params.log.as_ref().filter(|log| log.map.cluster != map.cluster)
        else {
            return true;
        };
        // Another cluster at a seed is a configuration error for the caller to report. But a stale
        // record of a name must not keep a whole cluster from restarting, and neither must a
        // former peer that has lost its directory.
        let is_former_peer = |status: &NodeStatus| log.map.node_by_name(&status.name).is_some();
        self.params.seeds.contains(&finding.target)
            && (self.expected_count().is_none() || log.is_single_node())
            && !finding.reply.status().is_some_and(is_former_peer)
    }

    /// Returns whether a node whose log found no other holder may start from it. The whole cluster
    /// may be restarting, so it usually may. A sole voter would serve at once, so it must know that
    /// no peer has taken over.
    fn may_continue_from_log(&mut self, findings: &[Finding]) -> bool {
        let is_sole_voter = self.params.log.as_ref().is_some_and(|log| log.is_sole_voter);
        if !is_sole_voter || self.params.policy == Policy::ForceStart {
            return true;
        }
        let replies = findings.iter().filter_map(|finding| finding.reply.status());
        let statuses: Vec<_> = replies.chain(self.callers.values().map(|(_, it)| it)).collect();
        let is_gone = |record: &NodeRecord| {
            let is_restarted = |status: &&NodeStatus| {
                status.name == record.name && status.state().is_none_or(|it| !it.is_rooted())
            };
            let address = record.announced.peer.0.first();
            let mut at_address = findings.iter().filter(|it| Some(&it.target) == address);
            // A member of this cluster would have sent its map.
            statuses.iter().any(is_restarted)
                || at_address
                    .all(|finding| matches!(finding.reply, Reply::Refused | Reply::Status { .. }))
        };
        let silent = self.logged_peers().filter(|record| !is_gone(record));
        let addresses: Vec<_> =
            silent.filter_map(|it| it.announced.peer.0.first().cloned()).collect();
        let are_all_gone = addresses.is_empty();
        self.obstacle = Obstacle::SilentPeers { addresses };
        are_all_gone
    }

    /// Returns the number of nodes that a bootstrap requires, or `None` if there must be none.
    fn expected_count(&self) -> Option<usize> {
        match self.params.policy {
            _ if self.params.joined.is_some() => None,
            Policy::Bootstrap { expected } | Policy::BootstrapIfGone { expected } => Some(expected),
            Policy::Join | Policy::ForceStart => None,
        }
    }

    /// Takes one step in the election. Returns whether this process must bootstrap.
    fn wins_election(&mut self, now: Instant, findings: &[Finding]) -> bool {
        self.obstacle = Obstacle::NoCluster;
        let Some(expected) = self.expected_count() else { return false };
        let obstacle = self.bootstrap_obstacle(expected, findings);
        let is_complete = obstacle.is_none();
        self.obstacle = obstacle.unwrap_or(Obstacle::NoCluster);
        let is_clear = |finding: &Finding| {
            matches!(finding.reply, Reply::Refused)
                || finding.reply.status().is_some_and(|status| status.state().is_none())
        };
        let before = std::mem::take(&mut self.unclear_since);
        let unclear = findings.iter().filter(|finding| !is_clear(finding)).map(|finding| {
            (Arc::clone(&finding.address), before.get(&finding.address).copied().unwrap_or(now))
        });
        self.unclear_since = unclear.collect();
        let is_cautious = matches!(self.params.policy, Policy::BootstrapIfGone { .. });
        self.is_eligible = is_complete && (!is_cautious || self.unclear_since.is_empty());
        let step = match self.is_eligible {
            true => {
                election::next(self.params.nonce, self.is_candidate, &self.rivals(now, findings))
            }
            false => ElectionStep::Wait,
        };
        if step == ElectionStep::Campaign && !self.is_candidate {
            self.next_round = Some(now);
        }
        self.is_candidate = step != ElectionStep::Wait;
        step == ElectionStep::Bootstrap
    }

    /// Returns why the nodes that are up may not create a cluster, if they may not. A node counts
    /// once, even if it has several addresses.
    fn bootstrap_obstacle(&self, expected: usize, findings: &[Finding]) -> Option<Obstacle> {
        let replies = findings.iter().filter_map(|finding| finding.reply.status());
        let statuses = replies.chain(self.callers.values().map(|(_, status)| status));
        let mut names = BTreeSet::from([&self.params.name]);
        for status in statuses {
            match status.stage {
                Stage::Starting { rank: RANK_USED, .. } => {
                    return Some(Obstacle::UsedNode { name: status.name.clone() });
                }
                Stage::Starting { .. } => _ = names.insert(&status.name),
                Stage::Running { .. } => {}
            }
        }
        if names.len() < expected {
            return Some(Obstacle::TooFewNodes { present: names.len(), expected });
        }
        let has_answered = |seed: &Arc<str>| {
            findings.iter().any(|it| it.target == *seed && it.reply.status().is_some())
        };
        let seed = self.params.expected_seeds.iter().find(|seed| !has_answered(seed))?;
        Some(Obstacle::SilentSeed { seed: Arc::clone(seed) })
    }

    /// Returns the other processes as the election sees them.
    fn rivals(&self, now: Instant, findings: &[Finding]) -> Vec<Presence> {
        let starting = |status: &NodeStatus| match status.stage {
            _ if status.nonce == self.params.nonce => Some(Presence::Absent),
            Stage::Starting { rank, is_candidate } => {
                Some(Presence::Starting { rank, is_candidate })
            }
            Stage::Running { .. } => None,
        };
        let of_finding = |finding: &Finding| {
            let since = self.unclear_since.get(&finding.address);
            let is_ignored = since.is_none_or(|since| now.since(*since) >= PATIENCE);
            match &finding.reply {
                Reply::Refused | Reply::Unreachable => Presence::Absent,
                Reply::Status { status, .. } => starting(status).unwrap_or(Presence::Unresponsive),
                Reply::Outdated => Presence::Unresponsive,
                Reply::Unresolved | Reply::Unresponsive | Reply::OtherVersion { .. } => {
                    if is_ignored {
                        Presence::Absent
                    } else {
                        Presence::Unresponsive
                    }
                }
            }
        };
        // A caller that this process cannot query counts only as a candidate. Its rank alone must
        // not block the election, because it may never become eligible.
        let has_replied = |caller: &&NodeStatus| {
            findings.iter().filter_map(|it| it.reply.status()).any(|it| it.name == caller.name)
        };
        let callers = self.callers.values().map(|(_, status)| status).filter(|it| !has_replied(it));
        let candidates = callers
            .filter_map(starting)
            .filter(|caller| matches!(caller, Presence::Starting { is_candidate: true, .. }));
        findings.iter().map(of_finding).chain(candidates).collect()
    }
}
