//! Messages from other threads to a worker.

use std::io;

use mio::{Poll, Waker};
use parking_lot::Mutex;
use ringhold_cluster::replication::{Release, Ticket};
use ringhold_request::forward_frame::SizeClass;
use ringhold_types::id::Member;
use tokio::sync::Notify;

use super::event_loop::MAILBOX;
use crate::peer::reader::PeerReader;
use crate::peer::request_queue::Packet;

/// A message to a worker.
#[derive(Debug)]
pub(crate) enum Mail {
    /// The node is leaving its cluster: stop accepting connections, but keep serving existing ones.
    CloseListeners,
    /// The node is shutting down: stop accepting, close idle connections, and exit when none are
    /// left.
    Drain,
    /// The outcomes of replies that were waiting for a commit.
    Released(Vec<(Ticket, Release)>),
    /// Connections that the broker has pushes or a wake-up for.
    Woken(Vec<Ticket>),
    /// The state of some slot has changed, so held requests can be retried.
    Retry,
    /// A peer connection for this worker to read.
    Reader(PeerReader),
    /// Frames of the request lane from a member.
    Frames { from: Member, packet: Packet },
    /// A request to another member was not sent and never will be.
    Unsent { ticket: Ticket },
    /// Unanswered requests to a member may or may not have been executed.
    Lost { to: Member },
    /// Blocks the worker until the sender is dropped.
    #[cfg(test)]
    Hang(std::sync::mpsc::Receiver<()>),
}

/// The message queue of one worker, and its waker.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// `None` once the mailbox is closed.
    messages: Mutex<Option<Vec<Mail>>>,
    waker: MailboxWaker,
}

/// The mechanism that wakes the reader of a mailbox.
#[derive(Debug)]
enum MailboxWaker {
    /// Wakes a worker's event loop.
    Worker(Waker),
    /// Wakes the control plane's async task.
    Control(Notify),
}

impl MailboxWaker {
    fn wake(&self) -> io::Result<()> {
        match self {
            Self::Worker(waker) => waker.wake(),
            Self::Control(notify) => {
                notify.notify_one();
                Ok(())
            }
        }
    }
}

impl Mailbox {
    pub(crate) fn new(poll: &Poll) -> io::Result<Self> {
        let waker = MailboxWaker::Worker(Waker::new(poll.registry(), MAILBOX)?);
        Ok(Self { messages: Mutex::new(Some(Vec::new())), waker })
    }

    /// Creates the control plane's mailbox.
    pub(crate) fn of_control() -> Self {
        Self { messages: Mutex::new(Some(Vec::new())), waker: MailboxWaker::Control(Notify::new()) }
    }

    /// Waits until the control plane's mailbox may have messages.
    pub(crate) async fn notified(&self) {
        match &self.waker {
            MailboxWaker::Control(notify) => notify.notified().await,
            MailboxWaker::Worker(_) => std::future::pending().await,
        }
    }

    /// Queues a message and wakes the reader. The queue needs no limit, because the client requests
    /// in flight bound the number of messages.
    pub(crate) fn put(&self, mail: Mail) {
        let mut messages = self.messages.lock();
        // The reader has exited, and its clients are gone.
        let Some(waiting) = &mut *messages else { return };
        let is_first = waiting.is_empty();
        waiting.push(mail);
        drop(messages);
        if is_first {
            // If the wake fails, the worker reads its mailbox on the next tick.
            drop(self.waker.wake());
        }
    }

    /// Queues a message from the reader itself without waking it. The caller must then call
    /// [`Mailbox::take`].
    pub(crate) fn put_own(&self, mail: Mail) {
        if let Some(waiting) = &mut *self.messages.lock() {
            waiting.push(mail);
        }
    }

    /// Returns the queued bytes of replies from `member` in the size class `length`.
    pub(crate) fn replies_len(&self, member: Member, length: SizeClass) -> usize {
        let len_of = |mail: &Mail| {
            let Mail::Frames { from, packet } = mail else { return 0 };
            if *from == member { packet.long_reply_len() } else { 0 }
        };
        length.sum(self.messages.lock().iter().flatten().map(len_of))
    }

    pub(crate) fn take(&self) -> Vec<Mail> {
        self.messages.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Closes the mailbox. Queued and future messages are dropped.
    pub(crate) fn close(&self) {
        drop(self.messages.lock().take());
    }
}
