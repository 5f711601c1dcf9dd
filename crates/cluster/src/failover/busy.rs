//! Tells a busy member from a failed one (docs/design/replication.md, section 8.5).
//!
//! A member whose worker runs a long request still answers heartbeats, but no other message. It
//! sends *busy notices* for that time. Every member records them in its `BusyPeriods`, and leaves
//! these periods out of its timeouts. No lease is extended, so a lost or wrong notice costs only
//! time or an error reply.

use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

use super::detector::HeartbeatMessage;

/// A member is busy once it has left its peers' messages unhandled for this long.
pub const BUSY_AFTER: Duration = Duration::from_millis(200);
/// A notice is a reply to a heartbeat that was never sent. Its id is this number plus the
/// milliseconds for which the sender has been busy.
const NOTICE_ID_FIRST: u64 = 1 << 63;
/// Asks a member to stop its long scripts. A forwarded `SCRIPT KILL` would wait behind them.
pub const KILL_SCRIPTS: HeartbeatMessage =
    HeartbeatMessage::Reply { id: NOTICE_ID_FIRST + (1 << 32), idx: MapIdx(0) };

/// The state of a member's workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// All workers handle messages promptly.
    #[default]
    Responsive,
    /// The member has been working on one thing for at least [`BUSY_AFTER`].
    Busy { since: Instant },
    /// A worker makes no progress, so other members must take over the slots that they can.
    Stuck,
}

/// Returns the notice of a member that has been busy for `elapsed`.
#[must_use]
pub fn notice(elapsed: Duration) -> HeartbeatMessage {
    let elapsed_ms = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
    HeartbeatMessage::Reply { id: NOTICE_ID_FIRST + u64::from(elapsed_ms), idx: MapIdx(0) }
}

/// Returns for how long the sender of `beat` has been busy, or `None` if it is no [`notice`].
#[must_use]
pub fn parse_notice(beat: HeartbeatMessage) -> Option<Duration> {
    let HeartbeatMessage::Reply { id, .. } = beat else { return None };
    let elapsed_ms = u32::try_from(id.checked_sub(NOTICE_ID_FIRST)?).ok()?;
    Some(Duration::from_millis(elapsed_ms.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_differs_from_replies_and_from_the_clock_offer() {
        assert_eq!(parse_notice(notice(BUSY_AFTER)), Some(BUSY_AFTER));
        for id in [0, 1 << 40, u64::MAX] {
            assert_eq!(parse_notice(HeartbeatMessage::Reply { id, idx: MapIdx(0) }), None);
        }
    }
}
