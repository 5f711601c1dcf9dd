//! Schedules the surveys of a running process and acts on their verdicts
//! ([`crate::recovery`]).
//!
//! A healthy member runs none. There are three reasons for one: the process has no leader, another
//! cluster recalls it, or it is the leader and a second cluster may appear at its seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::{ClusterId, FIRST_MEMBER};
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::timing::{META_DEAD, META_LEASE};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::limits::NODES_MAX;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Output};
use crate::entry::hash_seeds;
use crate::peers::Recall;
use crate::recovery::{Census, Verdict};
use crate::survey::{ClusterState, Finding, LogState, NodeStatus, Stage, Survey};
use crate::{Rejoin, Seeds};

/// Time that a new process has to register before it starts to survey.
const REGISTRATION_WAIT: Duration = Duration::from_millis(250);
/// Pause after a survey, and its increase per address. The increase keeps the connection rate of a
/// large leaderless cluster linear in its size.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_PER_ADDRESS: Duration = Duration::from_millis(50);
/// The same increase for the members without a log, above [`PROMPT_NODES_MAX`] nodes.
const PAUSE_PER_ADDRESS_OBSERVER: Duration = Duration::from_millis(200);
/// The pause of a joining process in such a cluster. The map does not show how many are joining.
const PAUSE_JOINING: Duration = Duration::from_secs(8);
/// In a cluster with more nodes, the first survey waits for one pause per additional node. A survey
/// costs a handshake per node, so it must not be the reaction to a leader that is merely slow.
const PROMPT_NODES_MAX: usize = 7;
/// Additional pause while the cluster has a leader.
const PAUSE_WITH_LEADER: Duration = Duration::from_secs(1);
/// How long a contact from another process or cluster is remembered.
const CONTACT_TTL: Duration = Duration::from_secs(10);
/// Maximum number of other clusters that are remembered.
const CLUSTERS_MAX: usize = 16;
/// How long a joining process must find no trace of its cluster before it looks for another.
const REDISCOVER_WAIT: Duration = Duration::from_secs(2);

/// The survey state of one process.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    pub(super) seeds: Seeds,
    /// When the next survey may start, or `None` while one is running.
    next_at: Option<Instant>,
    /// Since when this process has had neither a leader nor a map newer than this one.
    stalled_since: Option<(Instant, MapIdx)>,
    /// The addresses of processes that the map does not account for, and when they made contact.
    contacts: BTreeMap<Arc<str>, Instant>,
    /// See [`ClusterState::callers`]. Addresses learned from others are not passed on, so a stale
    /// one does not circulate.
    callers: BTreeMap<Arc<str>, Instant>,
    /// The other clusters that have recalled this node.
    recalled_by: BTreeMap<ClusterId, Instant>,
    /// See [`ClusterState::other_clusters`].
    other_clusters: BTreeMap<ClusterId, Instant>,
    /// An address in a cluster that this one has found, or that has found this one, and when.
    other_address: Option<(Arc<str>, Instant)>,
    /// Since when each member has not replied, while there is no leader.
    silent_since: BTreeMap<Member, Instant>,
    /// The verdict of the last survey, and since when all surveys have agreed on it.
    verdict: Option<(Verdict, Instant)>,
}

impl Surveys {
    pub(super) fn new(now: Instant) -> Self {
        Self { next_at: Some(now.after(REGISTRATION_WAIT)), ..Self::default() }
    }

    fn add_contact(&mut self, now: Instant, address: &Arc<str>) {
        remember(&mut self.contacts, Arc::clone(address), now, NODES_MAX);
    }

    fn add_caller(&mut self, now: Instant, address: &Arc<str>) {
        self.add_contact(now, address);
        self.callers.retain(|_, at| now.since(*at) < CONTACT_TTL);
        remember(&mut self.callers, Arc::clone(address), now, NODES_MAX);
    }
}

/// Records `key` at `now`, unless that would exceed `len_max` keys.
fn remember<K: Ord>(times: &mut BTreeMap<K, Instant>, key: K, now: Instant, len_max: usize) {
    if times.len() < len_max || times.contains_key(&key) {
        times.insert(key, now);
    }
}

impl Controller {
    /// Sets where this process looks for other nodes.
    pub(crate) fn set_seeds(&mut self, seeds: Seeds) {
        self.surveys.seeds = seeds;
    }

    fn status(&self, now: Instant) -> NodeStatus {
        let log = self.log.as_ref().filter(|log| !log.membership().voters.is_empty());
        let has_lease = self.me.is_some() && now.since(self.meta_acked_at) <= META_LEASE;
        let state = ClusterState {
            address: self.identity.announced.peer.0.first().cloned().unwrap_or_default(),
            cluster: self.map.cluster,
            map_idx: self.map.idx,
            node_next: self.map.node_next(),
            member: self.me,
            has_leader: self.me.is_some() && self.has_leader(now),
            forbids_reset: has_lease || !self.is_disposable(),
            log: log
                .map(|log| LogState { idx: log.map().idx, membership: log.membership().clone() }),
            reserved_members: Vec::new(),
            seeds_hash: hash_seeds(&self.surveys.seeds.configured),
            other_clusters: self.surveys.other_clusters.keys().copied().collect(),
            reserved_clusters: Vec::new(),
            reserved_cluster: None,
            callers: (self.surveys.callers.iter())
                .filter(|(_, at)| now.since(**at) < CONTACT_TTL)
                .map(|(address, _)| Arc::clone(address))
                .collect(),
        };
        NodeStatus {
            name: self.identity.name.clone(),
            nonce: self.identity.announced.nonce,
            raft_id: RaftId(self.identity.announced.raft_id),
            stage: Stage::Running { state: Box::new(state) },
        }
    }

    /// Returns the reply to a survey by `caller`.
    pub(crate) fn answer_survey(&mut self, now: Instant, caller: &NodeStatus) -> Vec<u8> {
        let own = self.status(now);
        let needs_map = match caller.state() {
            None => own.state().is_some_and(ClusterState::is_rooted),
            Some(state) => {
                let is_foreign = state.cluster != self.map.cluster;
                if state.other_clusters.contains(&self.map.cluster) && is_foreign {
                    self.surveys.other_address = Some((Arc::clone(&state.address), now));
                }
                if !is_foreign && state.member.is_none() && !self.has_leader(now) {
                    self.surveys.add_caller(now, &state.address);
                }
                is_foreign || state.map_idx < self.map.idx
            }
        };
        own.reply(needs_map.then_some(&self.map))
    }

    /// Records a recall that this process has not accepted.
    pub(crate) fn note_recall(&mut self, now: Instant, recall: &Recall) {
        if recall.name == self.identity.name && recall.cluster != self.map.cluster {
            remember(&mut self.surveys.recalled_by, recall.cluster, now, CLUSTERS_MAX);
            recall.peers.iter().for_each(|address| self.surveys.add_contact(now, address));
        }
    }

    /// Returns the address of a node in another running cluster, if the two have recently found
    /// each other by a seed or a recall. Only an operator can tell which one is wanted.
    #[must_use]
    pub fn other_cluster(&self, now: Instant) -> Option<&Arc<str>> {
        let (address, at) = self.surveys.other_address.as_ref()?;
        (now.since(*at) < CONTACT_TTL).then_some(address)
    }

    /// Returns whether the node that bootstrapped the cluster is missing and has not been removed.
    /// It may have no seeds, and so bootstrap again.
    fn is_first_node_missing(&self, now: Instant) -> bool {
        self.map.node(FIRST_MEMBER.node).is_some_and(|record| {
            let is_suspect = self.heartbeats.is_suspect(now, record.member(FIRST_MEMBER.node));
            record.state != NodeState::Leaving && (!record.is_alive || is_suspect)
        })
    }

    fn pause_for(&self, address_count: usize) -> Duration {
        let pause = if self.log.is_some() || self.map.members().count() <= PROMPT_NODES_MAX {
            PAUSE_PER_ADDRESS
        } else if self.me.is_some() {
            PAUSE_PER_ADDRESS_OBSERVER
        } else {
            return PAUSE_JOINING;
        };
        pause.saturating_mul(u32::try_from(address_count).unwrap_or(u32::MAX))
    }

    /// Starts a survey if one is due and there is a reason for it.
    pub(super) fn survey_if_due(&mut self, now: Instant, out: &mut Vec<Output>) {
        let is_troubled = self.me.is_none() || !self.has_leader(now);
        let stalled = self.surveys.stalled_since.filter(|(_, idx)| *idx == self.map.idx);
        self.surveys.stalled_since = is_troubled.then(|| stalled.unwrap_or((now, self.map.idx)));
        if let Some((since, _)) = self.surveys.stalled_since
            && now.since(since) < self.pause_for(self.map.members().skip(PROMPT_NODES_MAX).count())
        {
            return;
        }
        let is_watching = self.leading.is_some()
            && (self.surveys.seeds.may_bootstrap || self.is_first_node_missing(now));
        let surveys = &mut self.surveys;
        if !is_troubled {
            surveys.silent_since.clear();
        }
        if surveys.next_at.is_none_or(|at| now < at) {
            return;
        }
        surveys.contacts.retain(|_, at| now.since(*at) < CONTACT_TTL);
        if !is_troubled && !is_watching && surveys.contacts.is_empty() {
            surveys.verdict = None;
            return;
        }
        let (mut targets, mut skipped) = (BTreeSet::new(), Vec::new());
        for (node, record) in self.map.nodes() {
            let address = record.announced.peer.0.first().cloned();
            let is_me = Some(record.member(node)) == self.me;
            if is_troubled && !is_me && (record.is_alive || !record.state.is_draining()) {
                targets.extend(address);
            } else if record.is_alive && !self.heartbeats.is_suspect(now, record.member(node)) {
                skipped.extend(address);
            }
        }
        targets.extend(surveys.seeds.configured.iter().chain(surveys.contacts.keys()).cloned());
        targets.retain(|target| !skipped.contains(target));
        if targets.is_empty() {
            surveys.next_at = Some(now.after(PAUSE_MIN));
            return;
        }
        surveys.next_at = None;
        let (targets, request) = (targets.into_iter().collect(), self.status(now).request());
        out.push(Output::Survey {
            survey: Survey { targets, skipped, request, may_end_early: false },
        });
    }

    pub(super) fn on_findings(
        &mut self,
        now: Instant,
        findings: &[Finding],
        out: &mut Vec<Output>,
    ) {
        let mut states = findings.iter().filter_map(|it| it.reply.status()?.state());
        let has_leader = self.has_leader(now)
            || self.me.is_none()
                && states.any(|it| it.has_leader && it.cluster == self.map.cluster);
        let idle = if has_leader { PAUSE_WITH_LEADER } else { Duration::ZERO };
        let pause = PAUSE_MIN + self.pause_for(findings.len()) + idle;
        self.surveys.next_at = Some(now.after(pause));
        for clusters in [&mut self.surveys.recalled_by, &mut self.surveys.other_clusters] {
            clusters.retain(|_, at| now.since(*at) < CONTACT_TTL);
        }
        findings.iter().for_each(|finding| self.learn_from(now, finding, out));
        if self.is_superseded {
            return;
        }
        let long_silent = self.long_silent_members(now, findings);
        let own = self.status(now);
        let state = own.state().expect("a controller's process is running");
        let census = Census {
            map: &self.map,
            own: &own,
            state,
            findings,
            long_silent: &long_silent,
            seeds: &self.surveys.seeds,
            is_disposable: self.is_disposable(),
        };
        // Two surveys in a row must agree. That gives an election or a recall time to succeed.
        let previous = self.surveys.verdict.take();
        let Some(verdict) = census.verdict() else { return };
        let since = previous.filter(|(it, _)| *it == verdict).map(|(_, since)| since);
        let wait = if verdict == Verdict::Rediscover { REDISCOVER_WAIT } else { Duration::ZERO };
        match since {
            Some(since) if now.since(since) >= wait => self.carry_out(now, verdict, out),
            since => self.surveys.verdict = Some((verdict, since.unwrap_or(now))),
        }
    }

    /// Takes note of another cluster, a newer map or a voter's new address.
    fn learn_from(&mut self, now: Instant, finding: &Finding, out: &mut Vec<Output>) {
        let Some(status) = finding.reply.status() else { return };
        let Some(state) = status.state() else { return };
        // A process without a map has no cluster yet.
        if state.cluster != self.map.cluster && self.map.idx > MapIdx(0) {
            if state.is_rooted() && (self.me.is_some() || self.log.is_some()) {
                self.on_other_cluster(now, finding, state.cluster, out);
            }
            return;
        }
        if let Some(map) = finding.reply.map() {
            self.on_map(now, Arc::clone(map), out);
            self.admit_known_voters();
        }
        if !self.has_leader(now) {
            let own = &self.identity.announced.peer.0;
            for address in state.callers.iter().filter(|address| !own.contains(address)) {
                self.surveys.add_contact(now, address);
            }
        }
        if state.member.is_none() && state.log.is_some() {
            out.push(Output::VoterMoved {
                id: status.raft_id,
                address: Arc::clone(&state.address),
            });
        }
    }

    /// Handles a reply from another cluster. The address alone proves nothing, because an unrelated
    /// deployment with the same secret may have taken it over.
    fn on_other_cluster(
        &mut self,
        now: Instant,
        finding: &Finding,
        cluster: ClusterId,
        out: &mut Vec<Output>,
    ) {
        // A node that an operator has removed is recalled too, but may have a new purpose.
        let record = finding.reply.map().and_then(|map| map.node_by_name(&self.identity.name));
        let is_missed = self.surveys.recalled_by.contains_key(&cluster)
            && record.is_some_and(|(_, record)| record.state != NodeState::Leaving);
        let address = Arc::clone(&finding.address);
        if is_missed && self.map.nodes().count() == 1 {
            self.is_superseded = true;
            out.push(Output::Displaced { address });
        } else if is_missed || self.surveys.seeds.configured.contains(&finding.target) {
            remember(&mut self.surveys.other_clusters, cluster, now, CLUSTERS_MAX);
            self.surveys.other_address = Some((Arc::clone(&address), now));
            out.push(Output::OtherCluster { address });
        }
    }

    /// Updates the silence of each member, and returns those silent for [`META_DEAD`].
    fn long_silent_members(&mut self, now: Instant, findings: &[Finding]) -> Vec<Member> {
        let statuses = findings.iter().filter_map(|finding| finding.reply.status());
        let nonces: BTreeSet<u128> = statuses.map(|status| status.nonce).collect();
        let silent = self.map.nodes().filter(|(_, it)| !nonces.contains(&it.announced.nonce));
        let before = std::mem::take(&mut self.surveys.silent_since);
        let since = |member: Member| (member, before.get(&member).copied().unwrap_or(now));
        self.surveys.silent_since = silent.map(|(node, it)| since(it.member(node))).collect();
        let long = self.surveys.silent_since.iter().filter(|(_, at)| now.since(**at) > META_DEAD);
        long.map(|(member, _)| *member).collect()
    }

    fn carry_out(&mut self, now: Instant, verdict: Verdict, out: &mut Vec<Output>) {
        match verdict {
            Verdict::RestartEmpty { gone } => self.restart_empty(now, &gone, out),
            Verdict::AwaitOperator => out.push(Output::QuorumGone),
            Verdict::Rediscover => {
                self.is_superseded = true;
                out.push(Output::Rejoin { rejoin: Rejoin::Rediscover });
            }
        }
    }
}
