//! Commands that would have their client hold more than there is room for ([`crate::buffer_budget`]): they are put off. So are those that take
//! long, again and again until they are done.

use super::{Call, Done};
use crate::buffer_budget::FREE_LEN_MAX;
use crate::error::Failure;
use crate::limits::REPLY_LEN_MAX;
use crate::shard::access::ShardLocks;

/// The command is to be executed again: it would have its client hold more than there is room for, or has done a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deferred;

impl<C: ShardLocks> Call<'_, '_, C> {
    /// Fails when the reply that began at `start` has become too long.
    ///
    /// # Errors
    ///
    /// [`Failure`] beyond `REPLY_LEN_MAX` bytes.
    pub(super) fn check_reply(&self, start: usize) -> Done {
        self.check_reply_with(start, 0)
    }

    /// The same for a reply with `copied_len` bytes of large values ([`Call::copied_len`]).
    pub(super) fn check_reply_with(&self, start: usize, copied_len: usize) -> Done {
        if self.out.bytes.len() - start + copied_len > REPLY_LEN_MAX {
            return Err(Failure::text("ERR the reply would exceed 64 MiB, ask for fewer keys"));
        }
        self.check_room(start)
    }

    /// How many bytes of the large values from insert `first` on will be copied: none for a client, all for another member.
    pub(super) fn copied_len(&self, first: usize) -> usize {
        let copied = self.out.inserts[first..].iter().filter(|_| self.session.record.is_of_node());
        copied.map(|insert| insert.len).sum()
    }

    /// Fails when there is no room for the reply that began at `start`, nothing having been changed.
    pub(super) fn check_room(&self, start: usize) -> Done {
        let len = self.out.bytes.len() - start;
        let has_room = self.may_exceed || self.node.held.has_room(len, start);
        if has_room { Ok(()) } else { Err(Failure::NO_ROOM) }
    }

    /// Fails when a connection that keeps `len` bytes for a transaction may keep no more.
    pub(super) fn check_kept(&self, len: usize) -> Done {
        let has_room = len <= FREE_LEN_MAX || self.may_exceed || !self.node.held.is_full();
        if has_room { Ok(()) } else { Err(Failure::NO_ROOM) }
    }
}
