//! Delegated replies: an origin that is the only backup of a slot takes the reply to its request
//! from the replicated [record](super::records) (docs/design/exactly-once.md).
//!
//! Such a backup commits an operation on receipt, so it need not wait for its own acknowledgment to
//! reach the primary. The primary omits its reply if it has applied no view since the execution.
//! Every send of the operation then named it as committed, so the acknowledgment proves that the
//! origin has the reply.

#[cfg(test)]
mod tests;

use std::ops::Range;

use ringhold_cluster::replication::{Replicas, Role};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::forward_frame::{Frame, Outcome, SHORT_LEN_MAX, ticket};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;

use super::effect::Record;
use super::records::RequestId;
use super::{OrderingMode, ShardState};

/// Bytes of capacity that a shard keeps for replies.
const CAPACITY_KEPT: usize = 4000;

/// The reply frames that a backup has taken from records and not yet delivered.
#[derive(Debug, Default)]
pub(super) struct DelegatedReplies {
    bytes: Vec<u8>,
    /// The origin and the bytes of each frame.
    frames: Vec<(Member, Range<usize>)>,
    /// Number of leading frames whose operations are committed.
    committed_count: usize,
}

impl DelegatedReplies {
    /// Takes the reply from a record that is being applied, if it is delegated.
    #[inline]
    pub(super) fn offer(&mut self, Record { id, reply, connection }: Record<'_>) {
        let Some(connection) = connection.filter(|_| reply.len() <= SHORT_LEN_MAX) else { return };
        let RequestId { origin, number } = id;
        let number = u32::try_from(number & u64::from(u32::MAX)).expect("the mask has 32 bits");
        let ticket = ticket(origin.worker.into(), connection as usize, number);
        let start = self.bytes.len();
        Frame::Reply { ticket, map: MapIdx(0), outcome: Outcome::Done(reply) }
            .encode(&mut self.bytes);
        self.frames.push((origin.member, start..self.bytes.len()));
    }

    /// Drops the replies of the last message, which was for `slot`, unless it has committed them.
    #[inline]
    pub(super) fn end_message(&mut self, slot: Slot, replicas: &Replicas) {
        if self.frames.len() == self.committed_count {
            return;
        }
        let is_committed =
            replicas.role(slot) == Role::Backup && replicas.commit(slot) == replicas.last(slot);
        if is_committed || without(Rule::DelegatedCommit) {
            self.committed_count = self.frames.len();
        }
        self.frames.truncate(self.committed_count);
    }
}

impl ShardState {
    /// Returns whether the primary of `slot` can leave the reply to `origin`. A relaxed write
    /// must not wait for its backup, and a request may use several namespaces.
    #[inline]
    #[must_use]
    pub fn may_delegate(&self, slot: Slot, origin: Member) -> bool {
        matches!(&self.log.mode, OrderingMode::Replicated(it) if it.is_all_strict() && it.replicas.is_sole_backup(slot, origin))
    }

    /// Passes the reply frames for this member's own requests to `deliver`.
    #[inline]
    pub(super) fn take_delegated(&mut self, mut deliver: impl FnMut(Member, &[u8])) {
        if self.log.delegated.bytes.is_empty() {
            return;
        }
        let me = self.replicas().map(|it| it.view().me);
        let DelegatedReplies { bytes, frames, committed_count } = &mut self.log.delegated;
        for (origin, frame) in frames.drain(..).filter(|(origin, _)| Some(*origin) == me) {
            mark("record.delegated");
            deliver(origin, &bytes[frame]);
        }
        *committed_count = 0;
        bytes.clear();
        bytes.shrink_to(CAPACITY_KEPT);
        frames.shrink_to(CAPACITY_KEPT / size_of::<(Member, Range<usize>)>());
    }
}
