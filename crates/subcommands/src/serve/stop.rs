//! Stops a node gracefully.

use std::time::Duration;

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_control::backups::OnFailure;
use tracing::{error, info, warn};

use crate::bench::clock;

/// Waits up to `within` for all workers to exit and returns whether they did.
pub(super) fn await_stopped(node: &Node, within: Duration) -> bool {
    let start = clock::now();
    while !node.is_stopped() && clock::now().duration_since(start) < within {
        std::thread::park_timeout(Duration::from_millis(20));
    }
    node.is_stopped()
}

/// Hands over the node's slots and then drains its clients, allowing `drain_timeout` for each step.
/// Returns whether the clients were drained and no slot was lost.
pub(super) fn leave(node: Node, settings: &Settings, on_failure: OnFailure) -> bool {
    let (drain_timeout, is_saving) = (settings.drain_timeout, settings.snapshot_dir.is_some());
    let is_handed_over = node.hand_over(drain_timeout);
    node.drain();
    let is_stopped = await_stopped(&node, drain_timeout);
    let closed = node.resp_closed_count();
    if closed > 0 {
        let plural = if closed == 1 { "" } else { "s" };
        info!("closed {closed} RESP connection{plural}: requests sent at that moment got no reply");
    }
    // Transfers continue until the node stops, so count as late as possible.
    let stranded = node.stranded_slot_count();
    if stranded > 0 && is_saving {
        warn!(
            slots = stranded,
            "leaving with the only in-sync replica of {stranded} slots: they are unavailable until \
             this node returns with its snapshot"
        );
    } else if stranded > 0 {
        error!(
            slots = stranded,
            "leaving with the only in-sync replica of {stranded} slots, not counting nodes that are \
             down or draining, so their entries are lost: \
             raise --drain-timeout or transfer_rate, and check `ringhold node safe-to-stop` first"
        );
    } else if !is_handed_over {
        warn!(
            "the handover did not finish within --drain-timeout: no slot is lost, but the cluster \
             has less redundancy until it has recovered"
        );
    }
    if is_saving {
        let saved = match on_failure {
            OnFailure::GiveUp => node.stop_now(),
            OnFailure::Retry => node.stop_once_saved(),
        };
        return saved.inspect_err(|failure| error!("{failure}")).is_ok() && is_stopped;
    }
    if is_stopped {
        node.stop();
    }
    stranded == 0 && is_stopped
}
