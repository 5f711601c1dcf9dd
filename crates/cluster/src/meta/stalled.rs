//! The part of Raft that needs no disk, for a log whose write fails or takes long.
//!
//! A vote leaves a node only once its term is durable. So while the durable term of a quorum is
//! `t`, no later term has a leader, whatever those nodes are trying to write. That is all that a
//! read-index round proves, and the messages here are those of such a round.

use super::MetaLog;
use super::entry::LogEntry;
use super::membership::RaftId;
use super::message::{Body, MetaMessage, ReadContext};
use super::observers::commands;
use crate::map::command::Command;

impl MetaLog {
    /// Returns the newest term that this node's messages may have carried.
    #[must_use]
    pub fn durable_term(&self) -> u64 {
        if self.is_persisting() { self.persisted_hard.0 } else { self.term() }
    }

    /// Returns the reply to `message` if it is a heartbeat of the durable term.
    #[must_use]
    pub fn confirm_term(&self, message: &MetaMessage) -> Option<MetaMessage> {
        let Body::Heartbeat { read, .. } = message.body else { return None };
        let body = Body::HeartbeatReply { commit: 0, read };
        (message.term == self.durable_term() && message.to == self.raft_id).then_some(MetaMessage {
            to: message.from,
            from: self.raft_id,
            term: message.term,
            body,
        })
    }

    /// Returns heartbeats that ask the other voters to confirm the durable term, which this node
    /// must have led. `context` is as for [`MetaLog::read_index`].
    #[must_use]
    pub fn term_queries(&self, context: u64) -> Vec<MetaMessage> {
        let (from, term, membership) = (self.raft_id, self.durable_term(), self.membership());
        let read = Some(ReadContext { reader: from, context });
        let others = membership.voters.iter().chain(&membership.outgoing).filter(|id| **id != from);
        others
            .map(|&to| MetaMessage { to, from, term, body: Body::Heartbeat { commit: 0, read } })
            .collect()
    }

    /// Returns whether this node and the voters that `has_confirmed` are a quorum.
    pub fn is_quorum(&self, has_confirmed: impl Fn(RaftId) -> bool) -> bool {
        [&self.membership().voters, &self.membership().outgoing].iter().all(|ids| {
            let confirmed = ids.iter().filter(|id| **id == self.raft_id || has_confirmed(**id));
            ids.is_empty() || 2 * confirmed.count() > ids.len()
        })
    }

    /// Returns the commands that have not been applied, including those that are being written.
    #[must_use]
    pub fn unapplied_commands(&self) -> Vec<Command> {
        if self.last_idx() == self.map().idx.0 {
            return Vec::new();
        }
        let unstable = self.raw.raft.raft_log.unstable_entries().iter().map(LogEntry::from_raft);
        let entries = self.store().unapplied().chain(unstable);
        entries
            .flat_map(|it| {
                commands(&it.payload.commands())
                    .expect("entries are validated before they are appended")
            })
            .collect()
    }
}
