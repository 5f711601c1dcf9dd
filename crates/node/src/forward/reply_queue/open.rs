//! The requests of a connection that may yet be sent, or sent again.

use std::ops::Range;

use super::direct::Stage;
use super::{Dependency, Reply, ReplyQueue};
use crate::forward::scatter::{Scatter, number_of};

#[derive(Clone, Copy)]
pub(crate) struct OpenRequests<'a>(&'a ReplyQueue);

impl ReplyQueue {
    pub(crate) fn open(&self) -> OpenRequests<'_> {
        OpenRequests(self)
    }
}

impl<'a> OpenRequests<'a> {
    /// Returns whether a request below `number` may yet be sent to a slot that its keys have left.
    pub(crate) fn needs_drain(
        self,
        number: u64,
        next: u64,
        is_unrelated: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let mut earlier =
            self.iter().filter(|it| number_of(it.pending_reply.first_ticket, next) < number);
        earlier.any(|reply| match reply.direct() {
            Some(direct) => !is_unrelated(&self.0.directs.buffer[direct.frame.clone()]),
            None => reply.scatter().is_some_and(|it| it.needs_drain(&is_unrelated)),
        })
    }

    pub(crate) fn has_round(self) -> bool {
        self.0.scatter().any(Scatter::is_round)
    }

    fn iter(self) -> impl Iterator<Item = &'a Reply> {
        self.0.replies.iter().filter(|reply| match &reply.pending_reply.dependency {
            _ if reply.fault.is_some() => false,
            Dependency::Direct(direct) => {
                direct.is_provisional || matches!(direct.stage, Stage::Sent | Stage::Committing)
            }
            Dependency::Peers(parts) => !parts.is_finished() || parts.has_repeatable(),
            Dependency::EarlierReplies | Dependency::Commits { .. } | Dependency::Writes { .. } => {
                false
            }
        })
    }

    pub(crate) fn numbers(self, next: u64) -> impl Iterator<Item = Range<u64>> {
        self.iter().map(move |reply| {
            let first = number_of(reply.pending_reply.first_ticket, next);
            first..first + u64::from(reply.tickets)
        })
    }
}
