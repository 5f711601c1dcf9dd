//! Waiting for a call before this node founds a cluster: its predecessor may have had others, and they may have its data.
//!
//! They dial the address of a node that is gone all the time ([`ringhold_node::membership::peers::Call`]), so whoever is called is called
//! at once. Until then nothing of the node is there that a client could talk to.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use ringhold_node::membership::handshake::Secret;
use ringhold_node::membership::peers::{Call, Dialler, FOLLOWS};

use super::listener::{BootstrapListener, Heard};
use crate::clock::Clock;

/// How long a node that founds a cluster listens first: twice as long as a caller needs, and a node is still ready within
/// 50 ms.
const CALL_TIMEOUT: Duration = Duration::from_millis(25);
/// Who has dialled by then has so long to say what for, and to call.
const GREETING_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits at `listener` for a cluster that has a node called `name`; `None`: nobody has called.
///
/// # Errors
///
/// The system refused an event queue.
pub(crate) fn await_call(
    listener: &TcpListener,
    (name, secret): (&str, &Secret),
) -> io::Result<Option<Call>> {
    let mut foyer = BootstrapListener::open(listener, secret)?;
    let mut clock = Clock::start();
    let start = clock.now().instant;
    let (mut called, mut is_expected) = (None, false);
    while called.is_none() {
        let is_soon = foyer.is_empty() && !is_expected;
        let within = if is_soon { CALL_TIMEOUT } else { GREETING_TIMEOUT };
        let left = start.after(within).since(clock.now().instant);
        if left.is_zero() {
            break;
        }
        foyer.turn(left, |frame| {
            match Dialler::of_frame(frame) {
                Dialler::Caller(call) if call.name.as_str() == name => {
                    called = Some(call);
                    return Heard::Answer(FOLLOWS.to_vec());
                }
                // Who has lost a node here calls next.
                Dialler::Bereaved => is_expected = true,
                Dialler::Caller(_) | Dialler::Other => {}
            }
            // Whoever it is dials again.
            Heard::Closed
        })?;
    }
    Ok(called)
}
