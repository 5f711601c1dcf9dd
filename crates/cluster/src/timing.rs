//! Timing constants that several parts of the protocol depend on.

use ringhold_types::time::Duration;

/// The shortest interval between two ticks, in milliseconds.
pub const TICK_MS: u64 = 10;
/// Interval between heartbeats to a peer.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_millis(50);
/// Maximum difference between the rates of two clocks, in thousandths.
pub const DRIFT_THOUSANDTHS: u128 = 40;
/// Duration of a metadata lease, as measured by its holder.
pub const META_LEASE: Duration = Duration::from_secs(10);
/// Time without a heartbeat after which a member is declared dead.
pub const META_DEAD: Duration = Duration::from_secs(15);
/// Maximum duration of a hot-key lease, measured by its holder from the time of the request.
pub const HOT_KEY_LEASE_MAX: Duration = Duration::from_millis(50);
/// Maximum time that a stamp is assumed to spend in transit, in microseconds. Connections and
/// members time out sooner.
pub const STAMP_DELAY_MAX_US: u64 = 5_000_000;
