//! Exchanges heartbeats with peers, and derives the node's overload from their delays.

use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::busy;
use ringhold_cluster::failover::detector::{Echo, HeartbeatMessage, LEASE, LocalStatus, Reaction};
use ringhold_cluster::failover::monitoring::Reason;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, send};

/// Extra time for a connection attempt to a node that may have a queue of handshakes.
const HANDSHAKE_QUEUE_TIME: Duration = Duration::from_secs(3);

impl Controller {
    /// Returns the time to add to the timeout of a connection attempt. If attempts time out in a
    /// busy node's queue, their retries keep the queue full.
    #[must_use]
    pub fn dial_slack(&self) -> Duration {
        let is_joining = self.me.is_none() && self.log.is_none();
        if is_joining || self.map.is_large() { HANDSHAKE_QUEUE_TIME } else { self.overload.slack() }
    }

    /// Returns the time that this node adds to its timeouts. A small cluster adds none.
    pub(super) fn slack(&self) -> Duration {
        let slack = self.overload.slack();
        if !slack.is_zero() && self.map.is_large() { slack } else { Duration::ZERO }
    }

    /// Returns whether a lack of traffic from `member` is a sign of a cut link.
    pub(crate) fn expects_traffic_from(&self, member: Member) -> bool {
        self.heartbeats.has_peer(member) && self.slack() < LEASE
    }

    /// Returns the last heartbeat that each peer has answered.
    pub fn echoes(&self) -> impl Iterator<Item = (Member, Echo)> {
        self.heartbeats.peers().filter_map(|it| Some((it, self.echo(it)?)))
    }

    pub(crate) fn echo(&self, member: Member) -> Option<Echo> {
        self.heartbeats.echo(member)
    }

    /// Starts or prolongs the heartbeats to `member`, if it gets them on demand.
    pub(crate) fn watch(&mut self, now: Instant, member: Member, reason: Reason) {
        self.pace.busy_at = now;
        self.monitoring.watch(now, member, reason, &mut self.heartbeats);
    }

    pub(super) fn send_heartbeats(
        &mut self,
        now: Instant,
        status: LocalStatus,
        out: &mut Vec<Output>,
    ) {
        self.tick_progress(now, out);
        self.heartbeats.set_slack(self.detection_slack(now).max(self.pair.slack(now)));
        for (peer, beat) in
            self.monitoring.tick(now, status, &self.view.leases, &mut self.heartbeats)
        {
            send(Destination::Member(peer), Control::Beat { beat }, out);
        }
    }

    pub(super) fn on_beat(
        &mut self,
        now: Instant,
        from: Member,
        beat: HeartbeatMessage,
        out: &mut Vec<Output>,
    ) {
        if beat == busy::KILL_SCRIPTS {
            return out.push(Output::KillScripts);
        }
        if beat == HeartbeatMessage::Doubt {
            return self.probe_links(now);
        }
        if let Some(elapsed) = busy::parse_notice(beat) {
            if self.map.is_alive(from) {
                self.view.busy().record(from, elapsed, now);
            }
            return;
        }
        let is_request = matches!(beat, HeartbeatMessage::Request { .. });
        if is_request && self.workers.is_stuck() {
            return;
        }
        if is_request && self.is_applying() && !without(Rule::FenceOrder) {
            // The shards are computing their fences. Defer the reply so as not to grant a lease
            // that they would miss.
            self.deferred_beats.insert(from, beat);
            return;
        }
        if let HeartbeatMessage::Request { idx, .. } = beat
            && !self.map.is_alive(from)
        {
            // The sender still follows a log that the cluster has abandoned. Send the map so that
            // it finds out.
            self.send_map(Destination::Member(from), idx, out);
        }
        if let HeartbeatMessage::Reply { id, .. } | HeartbeatMessage::ExtendedReply { id, .. } =
            beat
            && let Some(sent_at) = self.heartbeats.sent_at(id)
        {
            self.overload.note_reply(now, from, self.monitoring.watched_since(from).max(sent_at));
            let silent_since = self.heartbeats.last_reply_at(from).unwrap_or(now);
            self.progress.backoff.note_silence(now, now.since(silent_since));
        }
        // Some shards may have computed their fences for a postponed view, so its index must limit
        // the leases that this node grants.
        let is_ahead = is_request && self.workers.is_view_postponed;
        let applied = if is_ahead { self.view.map.idx } else { self.applied };
        let leases = Arc::clone(&self.view.leases);
        match self.heartbeats.receive(now, from, beat, &leases, || applied) {
            Reaction::None => {}
            Reaction::Reply(beat) => send(Destination::Member(from), Control::Beat { beat }, out),
            Reaction::RequestMap => self.request_map(now, Destination::Member(from), out),
        }
    }
}
