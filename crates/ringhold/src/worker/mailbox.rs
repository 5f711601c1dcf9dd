//! What other threads tell a worker.

use std::io;

use mio::{Poll, Waker};
use parking_lot::Mutex;
use ringhold_cluster::replication::{Release, Ticket};
use ringhold_node::forward_frame::{Length, long_answer_len};
use ringhold_types::id::Member;
use tokio::sync::Notify;

use super::event_loop::MAILBOX;
use crate::cluster::{ReplicationReader, RequestInlet};

/// A letter to a worker.
#[derive(Debug)]
pub(crate) enum Mail {
    /// The node leaves its cluster: accept nobody more, and go on with those who are here.
    CloseListeners,
    /// The node stops: accept nobody, close what is idle, end when all are gone.
    Drain,
    /// These replies may leave, or will not.
    Released(Vec<(Ticket, Release)>),
    /// Something about the slots has changed: requests that were held may be tried again.
    Retry,
    /// What another member tells of slots is to be read here.
    Inlet(Box<ReplicationReader>),
    /// So are its requests and answers.
    RequestInlet(RequestInlet),
    /// Another member sent a frame of `ringhold_node::forward_frame`.
    Request {
        /// Who.
        from: Member,
        /// The frame.
        frame: Vec<u8>,
    },
    /// A request that was to be sent to another member was not, and will not be.
    Unsent {
        /// The ticket of the request.
        ticket: Ticket,
    },
    /// What was sent to a member and is not answered by now may have been executed or not.
    Lost {
        /// The member.
        to: Member,
    },
    /// Stand still until the sender is dropped.
    #[cfg(test)]
    Hang(std::sync::mpsc::Receiver<()>),
}

/// The letters that wait for one worker, and the bell.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// `None`: nobody reads them any more.
    letters: Mutex<Option<Vec<Mail>>>,
    bell: Bell,
}

/// What wakes the reader of a mailbox.
#[derive(Debug)]
enum Bell {
    /// A worker.
    Worker(Waker),
    /// The control plane.
    Control(Notify),
}

impl Bell {
    fn ring(&self) -> io::Result<()> {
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
        let bell = Bell::Worker(Waker::new(poll.registry(), MAILBOX)?);
        Ok(Self { letters: Mutex::new(Some(Vec::new())), bell })
    }

    /// That of the control plane.
    pub(crate) fn of_control() -> Self {
        Self { letters: Mutex::new(Some(Vec::new())), bell: Bell::Control(Notify::new()) }
    }

    /// Waits until there may be letters; for the control plane.
    pub(crate) async fn rung(&self) {
        match &self.bell {
            Bell::Control(notify) => notify.notified().await,
            Bell::Worker(_) => std::future::pending().await,
        }
    }

    /// Leaves a letter and rings, however many wait: there are no more of its kind than clients' requests under way.
    pub(crate) fn put(&self, mail: Mail) {
        let mut letters = self.letters.lock();
        // The thread has ended, and its clients are gone.
        let Some(waiting) = &mut *letters else { return };
        let is_first = waiting.is_empty();
        waiting.push(mail);
        drop(letters);
        if is_first {
            // A worker whose bell cannot be rung reads its mail with its next tick.
            drop(self.bell.ring());
        }
    }

    /// Leaves a letter for oneself, behind those of others: [`Mailbox::take`] is to follow.
    pub(crate) fn put_own(&self, mail: Mail) {
        if let Some(waiting) = &mut *self.letters.lock() {
            waiting.push(mail);
        }
    }

    /// The bytes of answers of `member` and of this `length` that wait.
    pub(crate) fn answers_len(&self, member: Member, length: Length) -> usize {
        let len_of = |mail: &Mail| {
            let Mail::Request { from, frame } = mail else { return 0 };
            if *from == member { long_answer_len(frame) } else { 0 }
        };
        length.sum(self.letters.lock().iter().flatten().map(len_of))
    }

    pub(crate) fn take(&self) -> Vec<Mail> {
        self.letters.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Nobody reads letters any more: those that wait are dropped, and so are all that come.
    pub(crate) fn close(&self) {
        drop(self.letters.lock().take());
    }
}
