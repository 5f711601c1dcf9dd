//! `SCRIPT KILL`: a request from one thread that stops the long scripts of the others.
//!
//! In a cluster, the command is sent to every member, where it may have to wait for the script. So
//! the cluster threads stop the scripts first, and the command only collects the outcome.
//! Each command has one such *notice*, on another connection. A notice that arrives after its
//! command must stop nothing, because the client has already been told `NOTBUSY`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ringhold_types::time::{Duration, Instant};

/// Time after which the other half of a command and its notice counts as lost.
const PAIRING_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects the long-running scripts of a node with the clients that want to stop them.
#[derive(Debug, Default)]
pub struct KillSwitch(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each busy script that has not been killed holds a weak reference.
    alive: Arc<()>,
    /// Whether a script was stopped, and no `SCRIPT KILL` has reported that.
    is_unreported: bool,
    /// The number of notices that the cluster thread has yet to send.
    unsent_count: usize,
    /// The commands from other members less their notices, and when the last of either arrived.
    unpaired: (i64, Instant),
}

impl State {
    fn stop_scripts(&mut self) {
        self.is_unreported |= Arc::weak_count(&std::mem::take(&mut self.alive)) > 0;
    }

    fn add_unpaired(&mut self, count: i64, now: Instant) {
        let (earlier, at) = self.unpaired;
        self.unpaired = (count + if now.since(at) < PAIRING_TIMEOUT { earlier } else { 0 }, now);
    }
}

/// Marks a script as one that can be killed, until it is dropped.
#[derive(Debug)]
pub(super) struct Busy(Weak<()>);

impl KillSwitch {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops all busy scripts, and returns whether any have been stopped since the last call.
    pub fn kill(&self, is_forwarded: bool, now: Instant) -> bool {
        let mut state = self.lock();
        if is_forwarded {
            state.add_unpaired(1, now);
        }
        state.stop_scripts();
        std::mem::take(&mut state.is_unreported)
    }

    /// Stops all busy scripts for another member, unless its command has already run.
    pub fn on_notice(&self, now: Instant) {
        let mut state = self.lock();
        state.add_unpaired(-1, now);
        if state.unpaired.0 < 0 {
            state.stop_scripts();
        }
    }

    /// Stops all busy scripts, and asks the cluster thread to stop those of the other members.
    pub fn kill_everywhere(&self) {
        let mut state = self.lock();
        state.stop_scripts();
        state.unsent_count += 1;
    }

    /// Returns the number of notices to send to the other members, and resets it.
    pub fn take_unsent_count(&self) -> usize {
        std::mem::take(&mut self.lock().unsent_count)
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

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant(0);

    #[test]
    fn notice_stops_a_script_only_if_its_command_can_still_report_that() {
        let switch = KillSwitch::default();
        assert!(!switch.kill(true, START));
        let script = Busy::new(&switch);
        switch.on_notice(START);
        assert!(!script.is_killed());

        switch.on_notice(START);
        assert!(script.is_killed());
        assert_eq!([switch.kill(true, START), switch.kill(true, START)], [true, false]);
    }

    #[test]
    fn lost_notice_does_not_disable_a_later_one() {
        let switch = KillSwitch::default();
        assert!(!switch.kill(true, START));
        let script = Busy::new(&switch);
        switch.on_notice(START.after(PAIRING_TIMEOUT));
        assert!(script.is_killed());
    }
}
