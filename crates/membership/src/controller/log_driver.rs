//! Drives this node's replica of the metadata log: its ticks, messages and writes.
//!
//! The log stands still during a write. A failed write is repeated until it succeeds. Meanwhile the
//! node casts no vote and acknowledges no entry, but follows the map like an observer and confirms
//! its term, so that metadata leases continue ([`super::caretaker`]).

use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::check::Violation;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::message::{Body, MetaMessage};
use ringhold_cluster::meta::observers::Committed;
use ringhold_cluster::meta::output::MetaOut;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, Sender, send};

/// A write that takes longer is a stall. The shortest election timeout is over twice as long.
const STALL_AFTER: Duration = Duration::from_millis(100);
/// Interval between attempts at a write. The first repetition does not wait, because it compacts
/// the log and may well succeed.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Extra wait of a candidate for each failed election after the first.
const ELECTION_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum extra wait for the disks of other voters.
const PATIENCE_MAX: Duration = Duration::from_secs(4);

/// The times that depend on the log's writes.
#[derive(Debug, Default)]
pub(super) struct LogTimers {
    /// When the pending write was first attempted.
    writing_since: Option<Instant>,
    attempted_at: Instant,
    retry_at: Option<Instant>,
    /// Until when this node starts no election, because the others may still be writing.
    patient_until: Instant,
    /// Number of elections that this node has started since it last knew a leader.
    campaign_count: u32,
}

impl LogTimers {
    /// Schedules the repetition of the write that has failed.
    pub(super) fn note_failure(&mut self, now: Instant) {
        let is_first = self.writing_since == Some(self.attempted_at);
        self.retry_at = Some(if is_first { now } else { now.after(WRITE_RETRY_INTERVAL) });
    }

    /// Returns whether a write has been pending for [`STALL_AFTER`].
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.writing_since.is_some_and(|since| now.since(since) >= STALL_AFTER)
    }
}

impl Controller {
    /// Processes the log's initial outputs and starts an election.
    pub(super) fn start_log(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.with_log(now, out, |log, meta| log.ready(meta));
        if self.log.as_ref().is_some_and(|log| !log.is_persisting()) {
            self.with_log(now, out, MetaLog::campaign);
        }
    }

    /// Ticks the log. While a large cluster has a leader, ticks are skipped to extend Raft's
    /// timeouts, because replacing a busy leader only repeats its work.
    pub(super) fn tick_log(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.log_timers.retry_at.take_if(|at| now >= *at).is_some() {
            self.with_log(now, out, MetaLog::persist_again);
        }
        let Some(log) = self.log.as_ref().filter(|log| !log.is_persisting()) else { return };
        if !log.is_leader() && now < self.log_timers.patient_until {
            return;
        }
        let has_leader = log.leader().is_some() && self.leader.is_some();
        if !has_leader || now.since(self.log_ticked_at) >= self.entry_interval() / 2 {
            for _ in 0..self.log_tick_count(now) {
                if self.log.as_ref().is_some_and(|log| !log.is_persisting()) {
                    self.with_log(now, out, MetaLog::tick);
                }
            }
            self.log_ticked_at = now;
        }
    }

    /// Continues after a durable write.
    ///
    /// A vote takes a write, so no election would end in time if writes outlast its timeout. A node
    /// therefore allows the others twice the time of its own slow write, and a candidate waits
    /// longer after each failure.
    pub(super) fn on_persisted(&mut self, now: Instant, out: &mut Vec<Output>) {
        let timers = &mut self.log_timers;
        let took = now.since(timers.attempted_at);
        let mut patience = if took >= STALL_AFTER { took * 2 } else { Duration::ZERO };
        if self.log.as_ref().is_some_and(MetaLog::is_candidate) {
            patience += ELECTION_BACKOFF * timers.campaign_count.saturating_sub(1);
            timers.campaign_count = timers.campaign_count.saturating_add(1);
        }
        (timers.writing_since, timers.patient_until) =
            (None, now.after(patience.min(PATIENCE_MAX)));
        self.with_log(now, out, MetaLog::persisted);
    }

    /// Steps the metadata log and handles its outputs.
    pub(super) fn with_log(
        &mut self,
        now: Instant,
        out: &mut Vec<Output>,
        step: impl FnOnce(&mut MetaLog, &mut MetaOut),
    ) {
        let Some(log) = &mut self.log else { return };
        let mut meta = MetaOut::default();
        step(log, &mut meta);
        if log.leader().is_some() {
            self.log_timers.campaign_count = 0;
        }
        for (_, message) in meta.send {
            // A candidate votes for itself, which it must not if its log lacks committed entries.
            if !(matches!(message.body, Body::VoteRequest { .. })
                && message.is_outdated(self.map.idx))
            {
                send_raft(message, out);
            }
        }
        if let Some(persist) = meta.persist {
            self.log_timers.writing_since.get_or_insert(now);
            self.log_timers.attempted_at = now;
            out.push(Output::Persist { persist });
        }
        if let Some(log) = self.log.as_ref().filter(|log| log.map().idx > self.map.idx) {
            self.map = Arc::clone(log.map());
            self.history.clear();
            let entries: Vec<Committed> =
                meta.applied.into_iter().map(|applied| applied.committed).collect();
            self.notify_observers(&entries, out);
            self.publish(now, out);
        }
        self.follow_leadership(now, out);
        for read in meta.reads {
            self.acknowledge_round(now, read.context, out);
        }
    }

    pub(super) fn on_raft(
        &mut self,
        now: Instant,
        id: RaftId,
        message: MetaMessage,
        out: &mut Vec<Output>,
    ) {
        if message.is_outdated(self.map.idx) {
            return;
        }
        if self.log.is_none() {
            self.begin_log();
        }
        self.count_confirmation(now, id, &message, out);
        let Some(log) = &self.log else { return };
        if log.is_persisting() {
            if let Some(reply) =
                log.confirm_term(&message).filter(|_| self.log_timers.is_stalled(now))
            {
                send_raft(reply, out);
            }
            // Dropping the message is safe because Raft retransmits.
            return;
        }
        let (report, mut outcome) = (message.report_of_lost_entries(), Ok(()));
        self.with_log(now, out, |log, meta| outcome = log.step(id, message, meta));
        match outcome {
            // A removed or newly added voter may send messages before both sides have learned of
            // the change.
            Ok(()) | Err(Violation::NotMember { .. }) => {}
            Err(violation @ Violation::CommitBeyondLog { .. }) => {
                out.push(Output::LogViolation { violation });
                send_raft(report, out);
            }
            Err(violation) => {
                out.push(Output::LogViolation { violation });
                out.push(Output::ProtocolViolation { from: Sender::Voter(id) });
            }
        }
    }

    /// Creates an empty log, because the leader has added this node as a learner.
    fn begin_log(&mut self) {
        let mine = RaftId(self.identity.announced.raft_id);
        if mine.0 == 0 || self.me.is_none() {
            return;
        }
        self.log = Some(MetaLog::join(mine, self.identity.seed, self.identity.durability));
        self.admit_known_voters();
    }
}

pub(super) fn send_raft(message: MetaMessage, out: &mut Vec<Output>) {
    send(Destination::Voter(message.to), Control::Raft { message: Box::new(message) }, out);
}
