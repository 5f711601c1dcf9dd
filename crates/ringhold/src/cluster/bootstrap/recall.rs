//! Waits briefly for a recall before this node bootstraps a cluster. The previous process at this
//! address may have had peers that still hold its data.
//!
//! Those peers keep dialing the address of a lost node
//! ([`ringhold_node::membership::peers::Recall`]), so a recall arrives almost immediately. The node
//! serves no clients until the wait is over.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use ringhold_node::membership::handshake::Secret;
use ringhold_node::membership::peers::{InboundPurpose, RECALL_ACCEPTED, Recall};

use super::listener::{BootstrapListener, FrameAction};
use crate::clock::Clock;

/// How long a node listens before it bootstraps. This is twice what a recalling peer needs, and
/// still lets a node be ready within 50 ms.
const RECALL_TIMEOUT: Duration = Duration::from_millis(25);
/// The extended wait once a peer has connected, which gives it time to identify itself and send the
/// recall.
const GREETING_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits on `listener` for a recall from a cluster that has a node called `name`. Returns `None` if
/// none arrives.
///
/// # Errors
///
/// Fails if the event queue cannot be created or polled.
pub(crate) fn await_recall(
    listener: &TcpListener,
    name: &str,
    secret: &Secret,
) -> io::Result<Option<Recall>> {
    let mut bootstrap_listener = BootstrapListener::open(listener, secret)?;
    let mut clock = Clock::start();
    let start = clock.now().instant;
    let (mut recall, mut is_expected) = (None, false);
    while recall.is_none() {
        let is_quiet = bootstrap_listener.is_empty() && !is_expected;
        let within = if is_quiet { RECALL_TIMEOUT } else { GREETING_TIMEOUT };
        let left = start.after(within).since(clock.now().instant);
        if left.is_zero() {
            break;
        }
        bootstrap_listener.poll_once(left, |frame| {
            match InboundPurpose::of_frame(frame) {
                InboundPurpose::Recall(call) if call.name.as_str() == name => {
                    recall = Some(call);
                    return FrameAction::Reply(RECALL_ACCEPTED.to_vec());
                }
                // A peer that has lost a node at this address sends its recall next.
                InboundPurpose::ForPredecessor => is_expected = true,
                InboundPurpose::Recall(_) | InboundPurpose::Other => {}
            }
            // Any other peer will reconnect.
            FrameAction::Close
        })?;
    }
    Ok(recall)
}
