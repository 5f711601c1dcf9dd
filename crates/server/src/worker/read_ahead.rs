//! Keeps reading from a RESP or memcached client that is not reading its replies.
//!
//! Most clients write a whole pipeline before they read. If the server stopped reading while its
//! replies wait, both sides would block once the socket buffers are full. A stalled connection is
//! therefore read into a [`Backlog`], which is executed as the client takes its replies. Requests
//! are buffered instead of replies, because their size is under the client's control.
//!
//! If the backlog cannot grow, every command that has not been executed gets an error and the
//! connection is closed. Closing it at once would make clients resend the whole pipeline, including
//! the commands that were executed. Keeping it open would execute later commands without the
//! earlier ones, such as a `SELECT` or `MULTI`.

use std::io;

use ringhold_request::output::Output;
use ringhold_request::shortage;
use ringhold_types::size::ByteSize;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::count::CommandCounter;

use super::connection::{Connection, Flushed, is_transient};
use super::event_loop::Worker;
use crate::backlog::Backlog;

/// How long a client must accept no reply before it is read ahead. A client that reads while it
/// writes gets ordinary backpressure instead.
const STALL_TIME: Duration = Duration::from_millis(10);
/// How long a stalled connection waits for the budget if it holds most of it.
const WAIT_OF_LARGEST: Duration = Duration::from_secs(1);
/// How long any other connection waits, so that it outlasts the one that causes the shortage. That
/// one may have been abandoned, which takes a while to show.
const WAIT_OF_OTHERS: Duration = shortage::STALL_TIME.saturating_mul(2);
/// Interval between checks of the budget during that wait.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes read at once from a connection whose commands are rejected.
const DISCARDED_LEN: usize = 32 * 1024;
/// Maximum number of errors sent at once.
const ERRORS_MAX: u64 = 1024;
/// The reply to each rejected command.
const ERROR: &[u8] =
    b"-ERR not executed: the pipeline exceeds --max-pipeline, send fewer commands at once\r\n";

/// The reply to a rejected transaction that was already forwarded.
const IN_DOUBT: &[u8] =
    b"-INDOUBT the transaction may have been executed, but the pipeline exceeds --max-pipeline\r\n";

/// The state of a connection whose remaining commands are rejected.
#[derive(Debug)]
pub(crate) struct Rejection {
    counter: CommandCounter,
    /// Number of commands whose error has not been sent.
    unanswered: u64,
    /// Number of the first of them that may have been executed.
    in_doubt_count: usize,
}

impl Worker {
    /// Reads once from a connection whose replies are blocked, or schedules that for later.
    #[cold]
    pub(super) fn read_ahead(&mut self, idx: usize, now: Now) {
        let budget = &self.shared.backlog_budget;
        let Some(connection) = self.connections.get(idx).filter(|it| it.is_readable) else {
            return;
        };
        if connection.rejection.is_some() {
            discard_input(connection, now);
            return self.enqueue_if_readable(idx);
        }
        if !connection.session.state().may_read_ahead() || connection.is_abandoned() {
            return;
        }
        let due = connection.stalled_since.get_or_insert(now.instant).after(STALL_TIME);
        if now.instant < due {
            return self.wake_at(idx, due);
        }
        if budget.is_exceeded() {
            return self.await_backlog_budget(idx, now);
        }
        connection.over_budget_since = None;
        let backlog = connection.backlog.get_or_insert_with(|| Box::new(Backlog::new(budget)));
        let (stream, mut capacity) = (&mut connection.stream, 0);
        let read = backlog.fill(|buffer| {
            capacity = buffer.len();
            stream.read(buffer)
        });
        connection.backlog.take_if(|backlog| backlog.len() == 0);
        // Only a full buffer counts as activity, so that a trickle cannot hold the memory forever.
        if note_read(connection, read) == capacity {
            connection.active_at = now.instant;
        }
        self.enqueue_if_readable(idx);
    }

    fn enqueue_if_readable(&mut self, idx: usize) {
        if self.connections.get(idx).is_some_and(|connection| connection.is_readable) {
            self.enqueue(idx);
        }
    }

    /// Waits for the client to read or for other backlogs to shrink, and then gives up.
    fn await_backlog_budget(&mut self, idx: usize, now: Now) {
        let len_max = self.shared.backlog_budget.len_max();
        self.shared.backlog_budget.shortage.note();
        let Some(connection) = self.connections.get(idx) else { return };
        let len = connection.backlog.as_ref().map_or(0, |backlog| backlog.len());
        let wait = if len > len_max / 2 { WAIT_OF_LARGEST } else { WAIT_OF_OTHERS };
        if now.instant.since(*connection.over_budget_since.get_or_insert(now.instant)) < wait {
            return self.wake_at(idx, now.instant.after(RETRY_INTERVAL));
        }
        self.reject_pipeline(idx);
    }

    /// Frees a connection's backlog. Each command that has not been executed will get an error.
    pub(super) fn reject_pipeline(&mut self, idx: usize) {
        let Some(connection) = self.connections.get(idx) else { return };
        tracing::warn!(
            node = %self.shared.node.name,
            client = %connection.stream.addresses().0,
            "rejected the rest of a pipeline: the commands of clients that are not reading their \
             replies exceed --max-pipeline ({})",
            ByteSize::from(self.shared.backlog_budget.len_max())
        );
        let in_doubt_count = connection.session.begun_command_count();
        let mut counter = CommandCounter::default();
        let mut unanswered = connection.session.abandon_commands(&mut counter);
        if let Some(mut backlog) = connection.backlog.take() {
            while backlog.len() > 0 {
                unanswered += counter.count(backlog.front());
                backlog.consume(backlog.front().len());
            }
        }
        if connection.session.state().is_memcache() {
            // Not every memcached command has a reply, so one error stands for all of them.
            unanswered = 1;
        }
        connection.rejection = Some(Box::new(Rejection { counter, unanswered, in_doubt_count }));
        self.enqueue(idx);
    }

    /// Sends errors for rejected commands, once all earlier replies have been sent. Closes the
    /// connection when every command that has arrived is answered.
    pub(super) fn reject_commands(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        discard_input(connection, now);
        let Some(rejection) = &mut connection.rejection else { return };
        let count = rejection.unanswered.min(ERRORS_MAX);
        rejection.unanswered -= count;
        if count == 0 && !connection.is_readable {
            connection.rejection = None;
            return self.linger(idx, now);
        }
        let mut out = Output::default();
        for _ in 0..count {
            let is_in_doubt = rejection.in_doubt_count > 0;
            rejection.in_doubt_count -= usize::from(is_in_doubt);
            out.bytes.extend_from_slice(if is_in_doubt { IN_DOUBT } else { ERROR });
        }
        connection.session.translate_last_error(0, &mut out);
        if connection.send(&out, 0..out.bytes.len(), &[], now.instant) == Flushed::Broken {
            return self.close(idx);
        }
        self.enqueue(idx);
    }
}

/// Reads once from a connection whose commands are rejected, and counts them.
fn discard_input(connection: &mut Connection, now: Now) {
    let mut buffer = [0; DISCARDED_LEN];
    let read = connection.stream.read(&mut buffer);
    let len = note_read(connection, read);
    if let Some(rejection) = &mut connection.rejection
        && !connection.session.state().is_memcache()
    {
        rejection.unanswered += rejection.counter.count(&buffer[..len]);
    }
    if len == DISCARDED_LEN {
        connection.active_at = now.instant;
    }
}

/// Updates the connection's flags after a read, and returns the number of bytes read. An error
/// counts as EOF, because the next write reports it.
fn note_read(connection: &mut Connection, read: io::Result<usize>) -> usize {
    match read {
        Ok(len @ 1..) => {
            connection.is_readable = true;
            return len;
        }
        Err(error) if is_transient(&error) => {
            connection.is_readable = error.kind() == io::ErrorKind::Interrupted;
        }
        Ok(0) | Err(_) => (connection.is_readable, connection.is_read_closed) = (false, true),
    }
    0
}
