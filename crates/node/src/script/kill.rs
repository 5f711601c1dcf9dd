//! `SCRIPT KILL`: a request from one thread that stops the long scripts of the others.
//!
//! In a cluster, the command is sent to every member, where it may have to wait for the script. So
//! the cluster threads stop the scripts first, and the command only collects the outcome.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Connects the long-running scripts of a node with the clients that want to stop them.
#[derive(Debug, Default)]
pub struct KillSwitch(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each busy script that has not been killed holds a weak reference.
    alive: Arc<()>,
    /// Whether a script was stopped, and no `SCRIPT KILL` has reported that.
    is_unreported: bool,
    is_requested_for_peers: bool,
}

/// Marks a script as one that can be killed, until it is dropped.
#[derive(Debug)]
pub(super) struct Busy(Weak<()>);

impl KillSwitch {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops all busy scripts, and returns whether any have been stopped since the last call.
    pub(crate) fn kill(&self) -> bool {
        self.kill_early();
        std::mem::take(&mut self.lock().is_unreported)
    }

    /// Stops all busy scripts, ahead of the `SCRIPT KILL` that reports it.
    pub fn kill_early(&self) {
        let mut state = self.lock();
        state.is_unreported |= Arc::weak_count(&std::mem::take(&mut state.alive)) > 0;
    }

    /// Stops all busy scripts, and asks the cluster thread to stop those of the other members.
    pub(crate) fn kill_everywhere(&self) {
        self.kill_early();
        self.lock().is_requested_for_peers = true;
    }

    /// Returns whether the scripts of the other members are to be stopped, once per request.
    pub fn take_request_for_peers(&self) -> bool {
        std::mem::take(&mut self.lock().is_requested_for_peers)
    }
}

impl Busy {
    pub(super) fn new(switch: &KillSwitch) -> Self {
        Self(Arc::downgrade(&switch.lock().alive))
    }

    pub(super) fn is_killed(&self) -> bool {
        self.0.strong_count() == 0
    }
}
