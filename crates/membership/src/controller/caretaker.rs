//! Renews the metadata leases while the last leader's write fails or takes long.
//!
//! The map cannot change then, but the cluster may go on serving by it for as long as a quorum
//! confirms that there is no newer leader. The rounds are further apart than an election timeout,
//! so voters whose disks work still elect one.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::message::{Body, MetaMessage};
use ringhold_cluster::testing::coverage::mark;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::log_driver::send_raft;
use super::{Controller, Output};

/// Interval between rounds. It is below the second after which members report a lost quorum.
const ROUND_INTERVAL: Duration = Duration::from_millis(700);
/// The longest election timeout of a large cluster, in intervals between its log entries.
const ELECTION_ENTRY_INTERVALS: u32 = 25;

/// The state of the renewals.
#[derive(Debug, Default)]
pub(super) struct Caretaker {
    /// The last term in which this node was the established leader.
    pub(super) led_term: Option<u64>,
    /// Each node's latest heartbeat since the last round began.
    pub(super) waiting: BTreeMap<NodeId, (Member, u64)>,
    began_at: Instant,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    context: u64,
    term: u64,
    beats: Vec<(Member, u64)>,
    confirmed: BTreeSet<RaftId>,
}

impl Controller {
    /// Starts a round if one is due.
    pub(super) fn tick_caretaker(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(log) = self.log.as_ref().filter(|_| self.log_timers.is_stalled(now)) else {
            return;
        };
        let (term, last) = (log.durable_term(), self.caretaker.began_at.max(self.meta_acked_at));
        let interval = ROUND_INTERVAL + self.entry_interval() * ELECTION_ENTRY_INTERVALS;
        let is_last_leader = self.caretaker.led_term == Some(term) && self.leader() == self.me;
        if !is_last_leader || now.since(last) < interval {
            return;
        }
        // A failure report must not outlive its cause. The senders repeat what still applies.
        self.commands.clear();
        self.round += 1;
        log.term_queries(self.round).into_iter().for_each(|message| send_raft(message, out));
        let beats = std::mem::take(&mut self.caretaker.waiting).into_values().collect();
        self.caretaker.began_at = now;
        self.caretaker.round =
            Some(Round { context: self.round, term, beats, confirmed: BTreeSet::new() });
        self.finish_round(now, out);
    }

    /// Counts `message` if it confirms the current round.
    pub(super) fn count_confirmation(
        &mut self,
        now: Instant,
        from: RaftId,
        message: &MetaMessage,
        out: &mut Vec<Output>,
    ) {
        if let Some(round) = &mut self.caretaker.round
            && let Body::HeartbeatReply { read: Some(read), .. } = message.body
            && (message.term, read.context) == (round.term, round.context)
        {
            round.confirmed.insert(from);
            self.finish_round(now, out);
        }
    }

    /// Acknowledges the round's heartbeats if it has a quorum.
    fn finish_round(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(log) = &self.log else { return };
        let has_quorum = |round: &mut Round| log.is_quorum(|id| round.confirmed.contains(&id));
        let Some(Round { term, mut beats, .. }) = self.caretaker.round.take_if(has_quorum) else {
            return;
        };
        mark("log.lease-without-disk");
        let membership = log.membership().clone();
        beats.retain(|(member, _)| self.map.is_alive(*member));
        for (member, id) in self.without_doomed(beats) {
            let is_voter = self.raft_id_of(member).is_some_and(|id| membership.is_voter(id));
            self.send_or_handle(now, member, Control::MetaBeatReply { id, term, is_voter }, out);
        }
    }

    /// Drops the heartbeats of members whose end is in the log already. That entry may commit at
    /// any time, and relies on their leases having expired.
    pub(super) fn without_doomed(&self, mut beats: Vec<(Member, u64)>) -> Vec<(Member, u64)> {
        for command in self.log.iter().flat_map(MetaLog::unapplied_commands) {
            if let Command::DeclareDead { member, .. } = command {
                beats.retain(|(sender, _)| *sender != member);
            }
        }
        beats
    }
}
