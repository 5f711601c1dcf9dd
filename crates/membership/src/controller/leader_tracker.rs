//! Tracks the metadata leader and sends it heartbeats.

use std::collections::BTreeSet;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::monitoring::Reason;
use ringhold_cluster::failover::proposer::REPORT_WINDOW;
use ringhold_cluster::failover::{Suspicions, neighbors};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::timing::{HEARTBEAT_PERIOD, META_LEASE};
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, RETRY_INTERVAL, send};

/// Number of recent metadata heartbeats whose send times are kept.
const META_SENT_MAX: usize = 64;
/// Time without an acknowledgment from the leader after which a node asks its peers for the current
/// leader. An idle node's heartbeat waits for its own tick and then for the leader's, up to two
/// periods each.
pub(super) const LEADER_TIMEOUT: Duration = HEARTBEAT_PERIOD.saturating_mul(5);
/// Time without a leader after which a small cluster, too, asks less often. An election takes less.
const URGENT_TIME: Duration = Duration::from_secs(2);

/// The metadata leader's reply to a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetaAck {
    /// The ID of the heartbeat.
    pub(super) id: u64,
    pub(super) term: u64,
    pub(super) is_voter: bool,
}

impl Controller {
    /// Sends a heartbeat to the metadata leader when one is due, and looks for the leader if it is
    /// unknown or unresponsive.
    pub(super) fn send_meta_heartbeat(&mut self, now: Instant, me: Member, out: &mut Vec<Output>) {
        let is_lost = now.since(self.meta_acked_at) > LEADER_TIMEOUT || self.leader.is_none();
        if is_lost {
            self.query_leader(now, me, out);
        }
        let suspects: BTreeSet<Member> = self.heartbeats.suspects(now).collect();
        let is_new = !suspects.is_subset(&self.reported_suspects);
        if now.since(self.meta_sent_at) < HEARTBEAT_PERIOD && !is_new {
            return;
        }
        let Some(leader) = self.leader() else { return };
        self.meta_sent_at = now;
        self.meta_id += 1;
        self.meta_sent.push_back((self.meta_id, now));
        if self.meta_sent.len() > META_SENT_MAX {
            self.meta_sent.pop_front();
        }
        self.reported_suspects.clone_from(&suspects);
        let (id, have) = (self.meta_id, self.map.idx);
        let suspects = suspects.into_iter().collect();
        let suspicions = Suspicions { suspects, relayed: self.relayed.clone() };
        let beat = Control::MetaBeat { id, suspicions, map_idx: have };
        self.send_or_handle(now, leader, beat, out);
        if self.map.settings.is_auto_reset && !self.map.is_leased(me) {
            self.propose_to_leader(now, Command::Leased { by: me, as_of: self.applied }, None, out);
        }
    }

    /// Asks for the leader. If all members of a large cluster asked each other, a slow leader would
    /// cause enough traffic to stay slow.
    fn query_leader(&mut self, now: Instant, me: Member, out: &mut Vec<Output>) {
        let is_large = self.map.is_large();
        let interval = if is_large {
            LEADER_TIMEOUT + self.slack()
        } else {
            let lost_for = now.since(self.meta_acked_at.max(self.started_at));
            if lost_for < URGENT_TIME { RETRY_INTERVAL } else { HEARTBEAT_PERIOD * 2 }
        };
        if now.since(self.leader_queried_at) < interval {
            return;
        }
        self.leader_queried_at = now;
        let members = if is_large {
            // The leader cannot send an alert about itself.
            self.leader().into_iter().for_each(|it| self.watch(now, it, Reason::PeerInDoubt));
            let mut members = neighbors::permanent_peers(&self.map, me);
            self.query_count += 1;
            members.extend(
                self.member_in_turn(self.query_count.into()).filter(|_| !self.has_leader(now)),
            );
            members
        } else {
            self.map.members().collect()
        };
        for member in members.into_iter().filter(|member| *member != me) {
            send(Destination::Member(member), Control::LeaderQuery, out);
        }
    }

    /// Returns the members in rotation. Different processes start at different members.
    pub(super) fn member_in_turn(&self, turn: u128) -> Option<Member> {
        let count = self.map.members().count() as u128;
        let at = (u128::from(self.identity.seed) + turn).checked_rem(count)?;
        self.map.members().nth(usize::try_from(at).ok()?)
    }

    pub(super) fn on_meta_ack(
        &mut self,
        now: Instant,
        from: Member,
        MetaAck { id, term, is_voter }: MetaAck,
    ) {
        let Some(&(_, sent_at)) = self.meta_sent.iter().find(|(known, _)| *known == id) else {
            return;
        };
        self.overload.note_reply(now, from, sent_at);
        self.learn_leader(term, from);
        self.is_voter = is_voter;
        self.meta_acked_at = self.meta_acked_at.max(sent_at);
        // It grows slowly, so that the late replies after a stall do not count as a long link.
        let delay = now.since(sent_at).saturating_sub(HEARTBEAT_PERIOD);
        self.meta_delay = delay.min(self.meta_delay + HEARTBEAT_PERIOD / 4);
        // A slow member loses its replicas although it is in contact.
        if !self.map.is_slow(self.view.me) {
            self.exits.note_leader_reply(now);
            self.pair.note_leader_reply(now, &self.map);
        }
        self.view.leases.hold_meta(sent_at.after(META_LEASE));
    }

    /// Returns how long after an acknowledged heartbeat this node may report a failure. An
    /// acknowledgment takes two round trips, so a fixed time would never be met between regions.
    pub(super) fn report_window(&self) -> Duration {
        REPORT_WINDOW + self.slack().max(self.meta_delay)
    }

    /// Records `leader` as the leader of `term`, unless a newer leader is known or the map lists it
    /// as dead.
    pub(super) fn learn_leader(&mut self, term: u64, leader: Member) {
        if self.is_gone(leader) {
            return;
        }
        let is_newer = self.leader.is_none_or(|(known, member)| {
            // Each term has one Raft leader, but that node may since have registered a new
            // incarnation.
            term > known || term == known && member.node == leader.node && leader >= member
        });
        if is_newer {
            if self.leader.map(|(_, member)| member) != Some(leader) {
                // Send the new leader a heartbeat immediately.
                self.meta_sent_at = Instant(0);
            }
            self.leader = Some((term, leader));
        }
    }

    /// Returns whether the map lists this incarnation as dead or replaced. An incarnation that is
    /// not in the map yet counts as alive.
    pub(super) fn is_gone(&self, member: Member) -> bool {
        let record = self.map.node(member.node);
        record.is_some_and(|record| {
            member.incarnation < record.incarnation
                || member.incarnation == record.incarnation && !record.is_alive
        })
    }
}
