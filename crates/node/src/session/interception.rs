//! The state of a request that [`crate::dispatch`] finishes once other members have replied.

use crate::connection::ReplyMode;
use crate::connection::transaction::LocalCommands;

/// The state of a request whose forwarded part is in flight or has just been answered.
#[derive(Debug)]
pub(crate) struct Interception {
    /// For a transaction, its local commands and the client's reply mode. `None` for a broadcast.
    pub(crate) transaction: Option<(LocalCommands, ReplyMode)>,
    pub(crate) reply: Option<Vec<u8>>,
}

impl Interception {
    pub(crate) fn into_reply(self) -> Option<Vec<u8>> {
        self.reply
    }

    /// Returns whether the reply is an error, which no invalidation has to wait for.
    pub(crate) fn has_failed(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.starts_with(b"-"))
    }

    /// Returns whether the request may have changed data.
    pub(crate) fn is_transaction(&self) -> bool {
        self.transaction.is_some()
    }
}
