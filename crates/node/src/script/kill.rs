//! `SCRIPT KILL`: a request from one thread that stops the long scripts of the others.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// Connects the long-running scripts of a node with the clients that want to stop them.
#[derive(Debug, Default)]
pub(crate) struct KillSwitch {
    busy_count: AtomicU64,
    kill_count: AtomicU64,
}

/// Marks a script as one that can be killed, until it is dropped.
#[derive(Debug)]
pub(super) struct Busy {
    switch: Arc<KillSwitch>,
    /// The number of kills before the script became busy.
    kill_count: u64,
}

impl KillSwitch {
    /// Stops all busy scripts, and returns whether there are any.
    pub(crate) fn kill(&self) -> bool {
        let is_busy = self.busy_count.load(SeqCst) > 0;
        self.kill_count.fetch_add(is_busy.into(), SeqCst);
        is_busy
    }
}

impl Busy {
    pub(super) fn new(switch: &Arc<KillSwitch>) -> Self {
        let kill_count = switch.kill_count.load(SeqCst);
        switch.busy_count.fetch_add(1, SeqCst);
        Self { switch: Arc::clone(switch), kill_count }
    }

    pub(super) fn is_killed(&self) -> bool {
        self.switch.kill_count.load(SeqCst) != self.kill_count
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.switch.busy_count.fetch_sub(1, SeqCst);
    }
}
