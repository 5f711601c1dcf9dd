//! Local requests to the log: proposals, membership changes, leadership changes and reads.

use ringhold_types::id::MapIdx;

use super::entry::change_to_raft;
use super::error::{MembershipError, ProposeError, TransferError};
use super::membership::{Change, RaftId};
use super::message::ReadContext;
use super::output::{MetaOut, Proposed};
use super::{ENTRY_LEN_MAX, MetaLog};
use crate::map::command::Command;

impl MetaLog {
    /// Proposes `commands` as one log entry.
    ///
    /// # Errors
    ///
    /// [`ProposeError`] if the proposal is rejected. Nothing is appended.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn propose(
        &mut self,
        commands: &[Command],
        out: &mut MetaOut,
    ) -> Result<Proposed, ProposeError> {
        self.assert_idle();
        if !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        let mut bytes = Vec::new();
        crate::codec::encode_list(commands.iter(), &mut bytes);
        if bytes.len() > ENTRY_LEN_MAX {
            return Err(ProposeError::TooLong { len: bytes.len(), max: ENTRY_LEN_MAX });
        }
        self.raw.propose(Vec::new(), bytes).map_err(|_| ProposeError::Busy)?;
        let proposed = Proposed { idx: MapIdx(self.last_idx()), term: self.term() };
        self.ready(out);
        Ok(proposed)
    }

    /// Proposes a membership change. A change with several steps uses a joint configuration, which
    /// is left automatically. The result appears in [`MetaOut::membership`].
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected. Nothing is appended.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn propose_members(
        &mut self,
        changes: &[Change],
        out: &mut MetaOut,
    ) -> Result<Proposed, MembershipError> {
        self.assert_idle();
        if !self.is_leader() {
            return Err(MembershipError::NotLeader { leader: self.leader() });
        }
        if self.raw.raft.has_pending_conf() || self.membership().is_joint() {
            return Err(MembershipError::Busy);
        }
        if let Some(rejection) = self.membership().rejection(self.raft_id, changes) {
            return Err(rejection);
        }
        let change = change_to_raft(changes);
        let outcome = self.raw.propose_conf_change(Vec::new(), change);
        outcome.map_err(|_| MembershipError::Busy)?;
        let proposed = Proposed { idx: MapIdx(self.last_idx()), term: self.term() };
        self.ready(out);
        Ok(proposed)
    }

    /// Transfers leadership to another voter once that voter has the whole log. Proposals are
    /// rejected in the meantime. The transfer is abandoned after the minimum election timeout.
    ///
    /// # Errors
    ///
    /// [`TransferError`] if the transfer cannot start.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn transfer(&mut self, to: RaftId, out: &mut MetaOut) -> Result<(), TransferError> {
        self.assert_idle();
        if !self.is_leader() {
            return Err(TransferError::NotLeader { leader: self.leader() });
        }
        if to == self.raft_id || !self.membership().voters.contains(&to) {
            return Err(TransferError::NotVoter { id: to });
        }
        self.raw.transfer_leader(to.0);
        self.ready(out);
        Ok(())
    }

    /// Starts an election immediately if this node is a voter.
    ///
    /// A voter calls this rank × 20 ms after the leader refused its connection. Other voters grant
    /// their vote only if they have also lost the leader.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn campaign(&mut self, out: &mut MetaOut) {
        self.assert_idle();
        self.campaign_raw();
        self.ready(out);
    }

    pub(super) fn campaign_raw(&mut self) {
        // A non-voter would elect itself with an empty quorum.
        if self.raw.raft.promotable() {
            drop(self.raw.campaign());
        }
    }

    /// Requests from the leader an index that covers everything committed before this call. The
    /// result appears in [`MetaOut::reads`] of this or a later call.
    ///
    /// No result arrives if there is no established leader, a message is lost, or
    /// [`super::check::READS_MAX`] reads are already waiting. The caller then retries with a new
    /// context. A Raft id must never reuse a context, even after a restart, because a stale reply
    /// could be mistaken for the new one.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn read_index(&mut self, context: u64, out: &mut MetaOut) {
        self.assert_idle();
        if self.can_queue_read() {
            let read = ReadContext { reader: self.raft_id, context };
            self.raw.read_index(read.to_raft());
        }
        self.ready(out);
    }
}
