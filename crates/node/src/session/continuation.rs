//! The work that a request has begun and must continue after its [wait](super::wait).
//!
//! If that work is on other members, it begins when the connection has no pending replies. Their
//! reply is then the only one in the queue, and goes to the request instead of the client.

use super::run::Run;
use crate::commands::server::proposal::Proposal;
use crate::connection::ReplyMode;
use crate::connection::transaction::LocalCommands;
use crate::cross_slot::Submitted;
use crate::memcache::listing::Listing;

#[derive(Debug)]
pub(crate) enum Work {
    /// The other nodes are [asked](crate::forward::broadcast) before the handler runs.
    Broadcast,
    /// A blocking command makes an attempt on a primary.
    Attempt,
    /// A transaction runs without its [local commands](crate::forward::local_commands), and with
    /// replies turned on whatever the client's mode.
    Transaction(LocalCommands, ReplyMode),
    /// The metadata log carries out the command.
    Proposal(Option<Box<Proposal>>),
    /// A peer's request goes on in the coordinator.
    CrossSlot(Submitted),
    /// A memcached client gets a list of all keys, or with `None` their number.
    KeyList(Option<Listing>),
    /// The request and some later ones run as one program. This work outlasts the request.
    Run(Run),
}

/// The work of a connection's next request, if any, and the reply to that work.
#[derive(Debug, Default)]
pub(crate) struct Continuation(Option<Box<(Work, Option<Vec<u8>>)>>);

impl Continuation {
    /// Starts `work`. Without a `reply`, it waits for the connection's next reply.
    pub(crate) fn begin(&mut self, work: Work, reply: Option<Vec<u8>>) {
        self.0 = Some(Box::new((work, reply)));
    }

    #[inline]
    pub(crate) fn work(&self) -> Option<&Work> {
        self.0.as_ref().map(|it| &it.0)
    }

    #[inline]
    pub(crate) fn awaits_reply(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.1.is_none())
    }

    /// Calls `take` for the reply if the work waits for one.
    #[inline]
    pub(crate) fn receive(&mut self, take: impl FnOnce() -> Vec<u8>) {
        if let Some(begun) = &mut self.0 {
            begun.1.get_or_insert_with(take);
        }
    }

    /// Returns the run that has its reply, if that is the work.
    pub(crate) fn run(&mut self) -> Option<(&mut Run, &[u8])> {
        let (Work::Run(run), Some(reply)) = self.0.as_deref_mut()? else { return None };
        Some((run, reply))
    }

    /// Returns the bytes of the reply that a run holds.
    #[inline]
    pub(crate) fn buffered_len(&self) -> usize {
        if let Some((Work::Run(_), Some(reply))) = self.0.as_deref() { reply.len() } else { 0 }
    }

    pub(crate) fn take(&mut self) -> Option<(Work, Vec<u8>)> {
        self.0.take().map(|it| (it.0, it.1.unwrap_or_default()))
    }

    /// Returns whether a push could overtake the reply that it invalidates.
    pub(crate) fn delays_pushes(&self) -> bool {
        self.0.as_deref().is_some_and(|(work, reply)| {
            !matches!(work, Work::Proposal(_))
                && !reply.as_ref().is_some_and(|it| it.starts_with(b"-"))
        })
    }
}
