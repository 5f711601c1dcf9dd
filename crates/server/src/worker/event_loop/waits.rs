//! Requeues the sessions that [wait](ringhold_node::dispatch::waiters), when their time has come or
//! a slot has changed.

use ringhold_node::dispatch::Sessions as _;
use ringhold_node::dispatch::events::AllSessions;
use ringhold_node::dispatch::waiters::Visit;
use ringhold_node::session::{NextAction, Session};
use ringhold_node::state::NodeState;
use ringhold_request::forward_frame::PEER_SESSION_FIRST;
use ringhold_types::time::{Instant, Now};

use super::Worker;

/// The periodic sweep that also runs the sessions which have no timer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WaiterCheck {
    is_due: bool,
    is_running: bool,
}

impl Worker {
    /// Adds a session to the waiting ones, and records its deadline.
    pub(in crate::worker) fn keep_waiting(&mut self, idx: usize) {
        let mut sessions =
            AllSessions { clients: &mut self.connections, peers: &mut self.peer_sessions };
        let Some(session) = sessions.session(idx) else { return };
        if idx >= PEER_SESSION_FIRST && session.next_action() == NextAction::Execute {
            return self.enqueue(idx);
        }
        self.waiters.insert(idx, session);
        self.waiters.sweep_by(session.next_poll_at());
    }

    /// Makes a connection wait until `at`.
    pub(in crate::worker) fn wake_at(&mut self, idx: usize, at: Instant) {
        let Some(connection) = self.connections.get(idx) else { return };
        connection.wake_at = Some(at);
        self.waiters.insert(idx, &connection.session);
        self.waiters.sweep_by(Some(at));
    }

    /// Requeues the sessions that a change in the state of some slot may have released.
    pub(super) fn retry_waiting(&mut self) {
        let mut waiters = std::mem::take(&mut self.waiters);
        let idxs = self.events().on_retry(&mut waiters);
        self.waiters = waiters;
        idxs.into_iter().for_each(|idx| self.enqueue(idx));
    }

    /// Asks for a sweep that finds what no event reports, such as the end of a pause, or an unblock
    /// by another client.
    pub(super) fn check_waiters(&mut self, now: Now) {
        self.waiter_check.is_due = true;
        self.waiters.sweep_by(Some(now.instant));
    }

    /// Performs one step of the sweep.
    pub(super) fn sweep_waiters(&mut self, now: Now) {
        if !self.waiters.is_sweeping() {
            self.waiter_check.is_running = std::mem::take(&mut self.waiter_check.is_due);
        }
        let polls_untimed = self.waiter_check.is_running;
        let Self { waiters, connections, peer_sessions, shared, .. } = self;
        self.ready.extend(self.batch.take_due(peer_sessions, waiters, now));
        let sweep = Sweep { node: &shared.node, now, polls_untimed };
        let polled = waiters.sweep(now.instant, |idx| {
            let visit = if idx >= PEER_SESSION_FIRST {
                peer_sessions.session(idx).map(|it| sweep.visit(it, &mut None))
            } else {
                connections.get(idx).map(|it| sweep.visit(&it.session, &mut it.wake_at))
            };
            visit.unwrap_or(Visit::Forget)
        });
        polled.into_iter().for_each(|idx| self.enqueue(idx));
    }
}

struct Sweep<'a> {
    node: &'a NodeState,
    now: Now,
    /// Whether the sessions that have no timer run too.
    polls_untimed: bool,
}

impl Sweep<'_> {
    /// Decides on a session, and clears the timer of its connection if that is due.
    fn visit(&self, session: &Session, wake_at: &mut Option<Instant>) -> Visit {
        let Self { node, now, polls_untimed } = *self;
        let poll_at = session.next_poll_at();
        let is_waiting = wake_at.is_some()
            || session.next_action().is_waiting()
            || session.awaits_replies()
            || session.state().is_monitor();
        let is_due = wake_at.take_if(|at| *at <= now.instant).is_some()
            || poll_at.map_or(polls_untimed && is_waiting, |at| at <= now.instant)
            || session.state().is_wait_over(node, now) == Some(true);
        match (is_due, is_waiting) {
            (true, _) => Visit::Poll,
            (false, true) => Visit::Keep(poll_at.into_iter().chain(*wake_at).min()),
            (false, false) => Visit::Forget,
        }
    }
}
