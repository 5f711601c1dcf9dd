//! Handles peers that are slow or stall without failing (docs/design/partial-failures.md).

use std::collections::BTreeMap;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::backoff::Backoff;
use ringhold_cluster::failover::detector::{DETECT, HeartbeatMessage};
use ringhold_cluster::failover::links::{LinkReport, Links, Probe};
use ringhold_cluster::map::Map;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, member_of, send};

/// How long a node without a working link delays its failure reports. If it took its peers'
/// slots, their entries could not leave it again.
const ISOLATION_WAIT: Duration = Duration::from_secs(5);
/// The time that the healthy voters get to elect a leader among themselves.
const SHUNNING_PERIOD: Duration = Duration::from_secs(5);

/// What a node knows about the progress of its peers.
#[derive(Debug, Default)]
pub(super) struct Progress {
    links: Links,
    pub(super) backoff: Backoff,
    ticked_at: Option<Instant>,
    reported_at: Instant,
    isolated_since: Option<Instant>,
    /// When this node first saw each slow member marked.
    marked_at: BTreeMap<Member, Instant>,
}

/// Returns false between a node that holds all slots alone and a standby or drained one. The former
/// may be standalone, and then drops probes and their replies.
fn can_probe(map: &Map, ends: [Member; 2]) -> bool {
    let mut nodes = ends.into_iter().filter_map(|it| map.node(it.node));
    !nodes.any(|it| it.is_alive && !it.announced.is_witness && !it.is_live_data_node())
        || map.nodes().filter(|(_, it)| it.is_live_data_node()).count() > 1
        || map.configs().any(|(it, _)| it.isr.len() > 1 || !it.transfer_targets.is_empty())
}

impl Controller {
    /// Returns the peers that send heartbeats, but to which this node's link is late or stalled.
    #[must_use]
    pub fn lagging_peers(&self) -> Vec<Member> {
        let LinkReport { late, mut stalled } = self.progress.links.report();
        stalled.retain(|member| !late.contains(member));
        [late, stalled].concat()
    }

    /// Returns the number of recent stalls of this node and its peers.
    #[must_use]
    pub fn recent_stall_count(&self, now: Instant) -> usize {
        self.progress.backoff.stall_count(now)
    }

    /// Returns the time that failure detection currently adds because of stalls or overload.
    #[must_use]
    pub fn failover_backoff(&self, now: Instant) -> Duration {
        if self.map.is_large() || without(Rule::FailoverBackoff) {
            self.slack()
        } else {
            self.progress.backoff.extension(now)
        }
    }

    /// Returns the time that is added to the detection of a silent peer.
    pub(super) fn detection_slack(&self, now: Instant) -> Duration {
        self.failover_backoff(now) + self.identity.stall_allowance
    }

    /// Makes the next ticks probe the links to all peers, because data may have been lost.
    pub(crate) fn probe_links(&mut self, now: Instant) {
        self.progress.links.note_doubt(now);
    }

    /// Sends probes, and reports faulty links to the leader. Call this before the heartbeats are
    /// sent, which consumes the signs of requests.
    pub(super) fn tick_progress(&mut self, now: Instant, out: &mut Vec<Output>) {
        if let Some(ticked_at) = self.progress.ticked_at.replace(now) {
            self.progress.backoff.note_silence(now, now.since(ticked_at));
        }
        if self.view.leases.is_any_wanted() {
            self.progress.links.note_use(now);
        }
        let (view, slack) = (&self.view, self.slack() + self.identity.stall_allowance);
        let contacts =
            self.heartbeats.contacts().filter(|it| can_probe(&view.map, [view.me, it.member]));
        for Probe { to, message, is_in_doubt } in
            self.progress.links.tick(now, &self.view, contacts, slack)
        {
            out.push(Output::SendData { to, message });
            if is_in_doubt {
                send(Destination::Member(to), Control::Beat { beat: HeartbeatMessage::Doubt }, out);
            }
        }
        let report = self.progress.links.report();
        if report != LinkReport::default()
            && now.since(self.progress.reported_at) >= HEARTBEAT_PERIOD
            && let Some(leader) = self.leader()
        {
            self.progress.reported_at = now;
            self.send_or_handle(now, leader, Control::Links { report }, out);
        }
    }

    pub(super) fn on_link_report(&mut self, now: Instant, from: Member, report: LinkReport) {
        if let Some(leading) = &mut self.leading {
            leading.lead.on_link_report(now, from, report);
        }
    }

    /// Returns whether this follower ignores the Raft messages of voter `id`, because its link to
    /// that member is faulty and the other voters can form a quorum.
    ///
    /// Raft's heartbeats are small, so they would keep a leader in office that gets no report
    /// through. The others may still fail to elect one, as when a disk is full, so the voter is
    /// heard again in every second [`SHUNNING_PERIOD`] without a leader.
    pub(super) fn shuns_voter(&self, now: Instant, id: RaftId) -> bool {
        let Some(log) = self.log.as_ref().filter(|log| !log.is_leader()) else { return false };
        let is_faulty =
            |it: Member| self.heartbeats.is_suspect(now, it) || self.progress.links.is_stalled(it);
        let is_healthy = |it| member_of(&self.map, it).is_some_and(|it| !is_faulty(it));
        let period_count = now.since(self.meta_acked_at).as_secs() / SHUNNING_PERIOD.as_secs();
        member_of(&self.map, id).is_some_and(is_faulty)
            && log.membership().is_quorum(is_healthy)
            && period_count.is_multiple_of(2)
    }

    /// Returns the peers whose slots this node should take: the suspects, and the slow members.
    ///
    /// A member of 0.4.0 in contact with the leader relies on its replicas being current. A slow
    /// member therefore gets as long as a silent one to find out.
    pub(super) fn failed_peers(&mut self, now: Instant) -> Vec<Member> {
        let since = self.progress.isolated_since.unwrap_or(now);
        self.progress.isolated_since = self.progress.links.is_isolated().then_some(since);
        let is_held_back =
            self.progress.isolated_since.is_some() && now.since(since) < ISOLATION_WAIT;
        let (map, marked_at) = (&self.view.map, &mut self.progress.marked_at);
        marked_at.retain(|member, _| map.is_slow(*member));
        let notice = DETECT + self.pair.slack(now);
        let slow = map.slow_members().iter().copied().filter(|member| {
            now.since(*marked_at.entry(*member).or_insert(now)) > notice
                && !map.is_slow(self.view.me)
        });
        self.heartbeats.suspects(now).filter(|_| !is_held_back).chain(slow).collect()
    }
}
