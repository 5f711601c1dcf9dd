//! Closes a worker's connections: lingering close, timeouts, kills and handover to the control
//! plane.

use std::sync::atomic::Ordering;

use ringhold_node::session::Abort;
use ringhold_request::output::Output;
use ringhold_types::time::Now;

use super::connection::{Connection, Flushed, is_transient};
use super::event_loop::Worker;
use super::linger::{LINGER_TIME, Linger};
use crate::shared::{Admission, Shared};
use crate::worker::handover::HandedOver;

/// Number of connections checked for timeouts per tick. This adds no noticeable latency and covers
/// 10,000 connections in four seconds.
const IDLE_CHECKS: usize = 256;
/// Read size in bytes while lingering.
const DROPPED_LEN: usize = 16 * 1024;

impl Worker {
    /// Hands a connection over to the control plane. All earlier replies must have been sent.
    pub(super) fn hand_over(&mut self, idx: usize) {
        let Some(mut connection) = self.connections.remove(idx) else { return };
        let is_authenticated = connection.session.state().has_logged_in(&self.shared.node);
        let bytes = connection.session.take_leftover();
        let rdb_request = connection.session.take_rdb_request();
        release_resources(&mut connection, &self.shared);
        if connection.stream.deregister(self.poll.registry()).is_err() {
            self.shared.connection_closed();
            return;
        }
        let (stream, admission) = (connection.stream, Admission::Client);
        self.control.hand_over(
            HandedOver { stream, bytes, admission, is_authenticated, rdb_request },
            &self.shared,
        );
    }

    /// Starts a [lingering close](super::linger) after the last reply has been sent.
    pub(super) fn linger(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        if connection.linger.is_some() {
            return self.drop_input(idx, now);
        }
        if connection.is_read_closed || connection.stream.end_writing().is_err() {
            return self.close(idx);
        }
        let session = &connection.session;
        let may_upload =
            session.record().is_none() && session.state().has_logged_in(&self.shared.node);
        let start = if may_upload { Linger::for_upload } else { Linger::brief };
        connection.linger = Some(start(now.instant));
        release_resources(connection, &self.shared);
        self.lingering.push_back((now.instant.after(LINGER_TIME), idx, connection.client_id));
        if connection.is_readable {
            self.enqueue(idx);
        }
    }

    /// Discards the input of a lingering connection, and closes it at EOF or at the limit.
    fn drop_input(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        let Some(linger) = &mut connection.linger else { return };
        let mut dropped = [0; DROPPED_LEN];
        match connection.stream.read(&mut dropped) {
            Ok(len) if linger.discard(len, now.instant) => {
                connection.is_readable = len == dropped.len() || connection.is_eof_pending;
            }
            Err(error) if is_transient(&error) => {
                connection.is_readable = error.kind() == std::io::ErrorKind::Interrupted;
            }
            Ok(_) | Err(_) => return self.close(idx),
        }
        if connection.is_readable {
            self.enqueue(idx);
        }
    }

    /// Continues a command that must not be left half done although its client is blocked or gone.
    pub(super) fn continue_command(&mut self, idx: usize, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        if connection.session.must_complete() {
            self.batch.continue_command(
                idx,
                &mut connection.session,
                &self.shared.shards,
                &self.shared.node,
                now,
            );
        }
        if connection.session.must_complete() {
            self.keep_waiting(idx);
        } else if connection.is_abandoned() {
            self.close(idx);
        }
    }

    /// Closes a connection. If its command must not be left half done, the session stays until the
    /// command finishes, because its tickets contain the connection's index.
    pub(super) fn close(&mut self, idx: usize) {
        if let Some(connection) = self.connections.get(idx).filter(|it| it.session.must_complete())
        {
            connection.abandon();
            connection.charge(&self.shared.node.buffer_budget, &self.shared.node.clients);
            return self.enqueue(idx);
        }
        if let Some(mut connection) = self.connections.remove(idx) {
            if let Some(deadline) = connection.sleep_deadline {
                self.sleep_deadlines.remove(&(deadline, idx));
            }
            if connection.linger.is_none() {
                release_resources(&mut connection, &self.shared);
            }
            connection.stream.close_tls();
            // An error means that the descriptor is already deregistered.
            drop(connection.stream.deregister(self.poll.registry()));
            self.shared.connection_closed();
        }
    }

    /// Closes a connection between two requests during shutdown. Standalone RESP connections are
    /// counted, because RESP cannot announce a close and any request in flight is in doubt.
    pub(super) fn close_for_shutdown(&mut self, idx: usize) {
        let is_standalone = |it: &mut Connection| {
            it.session.record().is_some() && !it.session.state().is_cluster_view
        };
        if self.connections.get(idx).is_some_and(is_standalone) {
            self.shared.standalone_closed_count.fetch_add(1, Ordering::Relaxed);
        }
        self.close(idx);
    }

    /// Closes the connections that `CLIENT KILL` has marked.
    pub(super) fn close_killed(&mut self) {
        let kills = self.shared.node.clients.kills();
        if std::mem::replace(&mut self.kills_seen, kills) == kills {
            return;
        }
        let is_killed = |connection: &Connection| {
            connection.session.record().is_some_and(|record| record.is_killed())
        };
        for idx in 0..self.connections.end() {
            // A killed connection's unsent replies are discarded.
            if self.connections.get(idx).is_some_and(|connection| is_killed(connection)) {
                self.close(idx);
            }
        }
    }

    /// Closes the connections whose linger time is over, and checks some of the others for
    /// timeouts.
    pub(super) fn close_idle(&mut self, now: Now) {
        while let Some((_, idx, id)) = self.lingering.pop_front_if(|it| it.0 <= now.instant) {
            // The index may have been reused by another connection.
            match self.connections.get(idx).filter(|it| it.client_id == id).and_then(|it| it.linger)
            {
                Some(linger) if linger.until <= now.instant || self.is_draining => self.close(idx),
                Some(_) => self.lingering.push_back((now.instant.after(LINGER_TIME), idx, id)),
                None => {}
            }
        }
        let count = self.connections.end();
        let (idle_max, stall_max) = (self.shared.idle_timeout(), self.shared.stall_timeout);
        for _ in 0..IDLE_CHECKS.min(count) {
            self.idle_cursor = (self.idle_cursor + 1) % count;
            let idx = self.idle_cursor;
            let connection = self.connections.get(idx);
            if connection.is_some_and(|it| it.is_timed_out(now.instant, stall_max, idle_max)) {
                self.abort(idx, Abort::TooSlow, now);
            }
        }
    }

    /// Closes a connection that cannot go on. A client in the middle of a request is first sent an
    /// error.
    pub(super) fn abort(&mut self, idx: usize, cause: Abort, now: Now) {
        let Some(connection) = self.connections.get(idx) else { return };
        let closes_silently = connection.is_blocked()
            || connection.session.is_between_requests() && connection.read_stall.is_none();
        if closes_silently || connection.linger.is_some() || connection.session.must_complete() {
            return self.close(idx);
        }
        let mut out = Output::at(self.shared.node.clock.wall(now));
        connection.session.abort_request(cause, &self.shared.node, &mut out);
        match connection.send(&out, 0..out.bytes.len(), &[], now.instant) {
            Flushed::All => self.linger(idx, now),
            Flushed::Blocked | Flushed::Broken => self.close(idx),
        }
        if let (Abort::NoMemory, Some(connection)) = (cause, self.connections.get(idx)) {
            connection.linger = Some(Linger::for_upload(now.instant));
        }
    }
}

/// Releases everything that a connection holds except its socket.
fn release_resources(connection: &mut Connection, shared: &Shared) {
    connection.session.end(&shared.shards, &shared.node);
    drop(connection.session.take_leftover());
    connection.backlog = None;
    connection.discharge(&shared.node.buffer_budget);
    if let Some(record) = connection.session.record() {
        shared.node.clients.remove(record.id);
    }
}
