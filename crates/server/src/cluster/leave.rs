//! Drives [`GracefulLeave`] from the thread that stops the node.

use std::time::Duration;

use ringhold_cluster::readiness::Vote;
use ringhold_membership::leave::{
    DEPARTURE_TIMEOUT, GracefulLeave, HandOver, LeaveStep, departure, remaining_work,
};

use crate::settings::Drain;
use crate::shared::Shared;
use ringhold_host::clock::Clock;

/// Interval between checks of the map.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Waits up to `timeout` for other nodes to take over this node's slots. Returns whether they did,
/// or `true` if no other node could. The wait may be configured to restart with any progress.
pub fn hand_over(shared: &Shared, timeout: Duration) -> bool {
    let mut leave = GracefulLeave::new(match shared.drain {
        Drain::Copies => HandOver::Replicas,
        Drain::Primaries => HandOver::Primaries,
    });
    let mut clock = Clock::start();
    let (mut start, mut work_min) = (clock.now().instant, usize::MAX);
    loop {
        let Some(view) = shared.status.view() else { return true };
        let now = clock.now().instant;
        let status = shared.status.voter_status();
        let is_voter = status.vote != Vote::NotNeeded;
        match leave.poll(now, &view.map, view.me, is_voter, &status.suspects) {
            LeaveStep::HandedOver | LeaveStep::NoSuccessor => return true,
            LeaveStep::RebuildPostponed => {
                tracing::info!(
                    node = %shared.node.name,
                    "leaving without replacing this node's replicas, which would evict entries: \
                     the other nodes wait for it to return (see --rebuild-delay)"
                );
                return true;
            }
            LeaveStep::Propose(command) => shared.shards.outbox.send_command(command),
            LeaveStep::Wait => {}
        }
        let work = remaining_work(&view.map, view.me);
        if shared.config.extends_hand_over && work < work_min {
            (start, work_min) = (now, work);
        }
        if now.since(start) >= timeout {
            return false;
        }
        std::thread::park_timeout(POLL_PERIOD);
    }
}

/// Tells the cluster that this node is gone. Call it after the node has stopped serving.
pub fn announce_departure(shared: &Shared) {
    let Some(view) = shared.status.view() else { return };
    let Some(command) = departure(&view.map, view.me) else { return };
    shared.shards.outbox.send_command(command);
    let _is_committed = shared.status.await_end(DEPARTURE_TIMEOUT);
}
