//! Timing constants that several parts of the protocol depend on.

use ringhold_types::time::Duration;

/// Between two heartbeats to a peer.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_millis(50);
/// Two clocks run at most this much apart, in thousandths.
pub const DRIFT_THOUSANDTHS: u128 = 40;
/// A metadata lease, as its holder counts it.
pub const META_LEASE: Duration = Duration::from_secs(10);
/// A member that was not heard for so long is declared dead.
pub const META_DEAD: Duration = Duration::from_secs(15);
/// The longest loan, for who has it: from when it asked.
pub const HOT_KEY_LEASE_MAX: Duration = Duration::from_millis(50);
