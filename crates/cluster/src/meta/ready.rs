//! Turns each `Ready` of the `raft` crate into actions for the caller.
//!
//! Safety requires this order: send the leader's messages; persist the snapshot, entries and vote;
//! send the messages that depend on them; apply; advance.

use std::sync::Arc;

use raft::eraftpb::{Entry, EntryType, Message};
use raft::{Ready, StateRole};
use ringhold_types::id::MapIdx;

use super::disk::{PersistentState, Saved};
use super::entry::{LogEntry, Payload, SavedMap, change_to_raft};
use super::membership::{Change, Membership, RaftId};
use super::message::{MetaMessage, ReadContext};
use super::observers::{Committed, commands};
use super::output::{Applied, MetaOut, Persist, ReadIndex};
use super::{Durability, MetaLog};
use crate::testing::mutants::{Rule, without};

/// Number of appended bytes after which the log file is rewritten.
const FILE_APPENDED_LEN_MAX: usize = 8 << 20;

/// A `Ready` that is waiting for its disk write.
#[derive(Debug)]
pub(super) struct Pending {
    ready: Ready,
    /// Messages to send once the write is durable.
    held: Vec<Message>,
    hard: (u64, u64, u64),
}

impl MetaLog {
    /// Appends all pending actions to `out`. Every method that takes an input calls this itself.
    /// Call it directly once after [`MetaLog::bootstrap`], [`MetaLog::join`] or
    /// [`MetaLog::recover`].
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn ready(&mut self, out: &mut MetaOut) {
        self.assert_idle();
        if without(Rule::CommitQuorum) || without(Rule::CommitOfTerm) {
            self.commit_too_early();
        }
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let mut immediate = ready.take_messages();
            let mut held = ready.take_persisted_messages();
            let hard = self.hard();
            if self.durability == Durability::Disk && self.must_persist(&ready) {
                // A sole voter becomes leader in the same step that starts its term. Hold its
                // messages too, so that none carries a term that a crash could lose.
                if (hard.0, hard.1) != (self.persisted_hard.0, self.persisted_hard.1) {
                    held.append(&mut immediate);
                }
                send(immediate, out);
                out.persist = Some(self.persist(&ready));
                self.pending = Some(Pending { ready, held, hard });
                break;
            }
            send(immediate, out);
            send(held, out);
            self.finish(ready, out);
        }
        self.set_election_timeout();
    }

    /// Reports that the write in [`MetaOut::persist`] is durable. Appends the actions that depended
    /// on it, which may include another write.
    ///
    /// # Panics
    ///
    /// If no write was pending.
    pub fn persisted(&mut self, out: &mut MetaOut) {
        let Pending { ready, held, hard } = self.pending.take().expect("a write is pending");
        self.persisted_hard = hard;
        send(held, out);
        self.finish(ready, out);
        self.ready(out);
    }

    /// Repeats a write that failed. The file is replaced, because its contents are unknown after a
    /// failed write or sync.
    ///
    /// # Panics
    ///
    /// If no write was pending.
    pub fn persist_again(&mut self, out: &mut MetaOut) {
        let pending = self.pending.take().expect("a write is pending");
        self.is_rewrite_due = true;
        out.persist = Some(self.persist(&pending.ready));
        self.pending = Some(pending);
    }

    /// Deliberate bug for mutation testing: commits entries that only the leader has, or commits an
    /// earlier term's entries by counting replicas.
    #[cold]
    fn commit_too_early(&mut self) {
        if self.is_leader() {
            let raft = &mut self.raw.raft;
            let quorum_idx = raft.mut_prs().maximal_committed_index().0;
            let last = raft.raft_log.last_index();
            raft.raft_log.commit_to(if without(Rule::CommitQuorum) { last } else { quorum_idx });
        }
    }

    /// Raft needs no commit index on the disk. But a voter that restarts without the commit of a
    /// change of members would wait for a quorum of the old voters, which may be gone.
    fn must_persist(&self, ready: &Ready) -> bool {
        let is_new_change = |entry: &Entry| {
            entry.get_entry_type() != EntryType::EntryNormal && entry.index > self.persisted_hard.2
        };
        ready.must_sync() || ready.committed_entries().iter().any(is_new_change)
    }

    fn hard(&self) -> (u64, u64, u64) {
        let hard = self.raw.raft.hard_state();
        (hard.term, hard.vote, hard.commit)
    }

    /// Builds the disk write for `ready`. Its record also has the commit index.
    fn persist(&mut self, ready: &Ready) -> Persist {
        let entries: Vec<LogEntry> = ready.entries().iter().map(LogEntry::from_raft).collect();
        let mut hard = PersistentState::from_raft(&self.raw.raft.hard_state());
        if without(Rule::VoteOnDisk) {
            hard.vote = RaftId(0);
        }
        let received =
            (!ready.snapshot().is_empty()).then(|| SavedMap::from_raft(ready.snapshot().clone()));
        let len: usize = entries.iter().map(|entry| entry.payload.len() + 32).sum();
        self.appended_len += len;
        let is_due = self.is_rewrite_due || self.appended_len > FILE_APPENDED_LEN_MAX;
        if received.is_none() && !is_due {
            return Persist::Append(Saved { map: None, entries, hard });
        }
        self.is_rewrite_due = false;
        self.appended_len = 0;
        if received.is_some() {
            return Persist::Replace(Saved { map: received, entries, hard });
        }
        let first = entries.first().map_or(u64::MAX, |entry| entry.idx);
        let kept = self.store().unapplied().take_while(|entry| entry.idx < first);
        let entries = kept.collect::<Vec<_>>().into_iter().chain(entries).collect();
        Persist::Replace(Saved { map: self.store().saved(), entries, hard })
    }

    /// Completes a durable `Ready`: stores its entries, applies the committed ones, and advances
    /// `raft`.
    fn finish(&mut self, mut ready: Ready, out: &mut MetaOut) {
        if !ready.snapshot().is_empty() {
            let saved = SavedMap::from_raft(ready.snapshot().clone());
            let map =
                self.received.take().expect("the snapshot came from the message just stepped");
            self.raw.mut_store().install(&saved, map);
            self.history.clear();
            out.is_map_replaced = true;
            out.membership = Some(saved.membership);
        }
        self.raw.mut_store().append(ready.take_entries());
        if let Some(hard) = ready.hs() {
            self.raw.mut_store().hard = hard.clone();
        }
        for read in ready.take_read_states() {
            let context = ReadContext::from_raft(&read.request_ctx).map(|read| read.context);
            out.reads.extend(context.map(|context| ReadIndex { context, idx: MapIdx(read.index) }));
        }
        self.apply(ready.take_committed_entries(), out);
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().hard.commit = commit;
        }
        send(light.take_messages(), out);
        self.apply(light.take_committed_entries(), out);
        self.raw.advance_apply();
        self.raw.mut_store().compact();
    }

    fn apply(&mut self, entries: Vec<Entry>, out: &mut MetaOut) {
        for entry in entries {
            let LogEntry { idx, term, payload } = LogEntry::from_raft(&entry);
            let bytes = payload.commands();
            let commands =
                commands(&bytes).expect("entries are validated before they are appended");
            let committed = Committed { idx: MapIdx(idx), term, bytes };
            let map = &mut self.raw.mut_store().map;
            Arc::make_mut(map).apply(committed.idx, term, &commands);
            if let Payload::Membership { changes } = payload {
                self.change_members(&changes, out);
            }
            self.history.push(committed.clone());
            out.applied.push(Applied { committed, commands });
        }
    }

    fn change_members(&mut self, changes: &[Change], out: &mut MetaOut) {
        // Every node skips an invalid change in the same way.
        if !self.membership().has_capacity_for(changes) {
            return;
        }
        let outcome = self.raw.apply_conf_change(&change_to_raft(changes));
        let Ok(state) = outcome else { return };
        let membership = Membership::from_raft(&state);
        self.raw.mut_store().membership.clone_from(&membership);
        if !membership.is_voter(self.raft_id) && self.raw.raft.state == StateRole::Leader {
            // An earlier leader's change removed this node's vote, so step down. `raft` would
            // otherwise keep leading alongside the newly elected leader, and it assumes that its
            // own progress record still exists.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
            self.raw.raft.msgs.clear();
        }
        out.membership = Some(membership);
    }
}

/// Appends messages to `out`, dropping the types that are never sent to peers.
fn send(messages: Vec<Message>, out: &mut MetaOut) {
    let messages = messages.into_iter().filter_map(MetaMessage::from_raft);
    out.send.extend(messages.map(|message| (message.to, message)));
}

const _: () = assert!(RaftId(raft::INVALID_ID).0 == 0, "0 must be the invalid Raft id");
