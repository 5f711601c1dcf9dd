//! Waits for a condition, and leaves the CPU to the nodes meanwhile.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Timeout of every wait. It is just below the minute after which a node gives up on a stalled
/// connection, so that this last resort cannot make a test pass.
pub const DEADLINE: Duration = Duration::from_secs(55);
/// Timeout of a wait for an idle connection to close. After 30 s, the control plane would close it
/// for lack of a request.
pub const IDLE_DEADLINE: Duration = Duration::from_secs(25);
/// The longest stall of the host that a test cluster does not take for a failure.
pub const STALL_ALLOWANCE: Duration = Duration::from_secs(30);
/// The pause after the first poll. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The result of one poll: a `bool`, an `Option`, or a `Result` whose error is what the poll saw.
pub trait Outcome {
    /// The result of the wait.
    type Value;

    /// Returns the value that ends the wait.
    ///
    /// # Errors
    ///
    /// The observation to report if the wait times out.
    fn into_result(self) -> Result<Self::Value, impl Debug>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), impl Debug> {
        self.then_some(()).ok_or(false)
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self.ok_or(None::<()>)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self
    }
}

/// Calls `poll`, with pauses, until it succeeds.
///
/// # Panics
///
/// Panics with `what` and the last observation after [`DEADLINE`].
#[track_caller]
pub fn eventually<O: Outcome>(what: &str, mut poll: impl FnMut() -> O) -> O::Value {
    let (deadline, mut pause) = (now() + DEADLINE, PAUSE_MIN);
    loop {
        match poll().into_result() {
            Ok(value) => return value,
            Err(seen) => assert!(now() < deadline, "timed out: {what}; last poll: {seen:?}"),
        }
        std::thread::park_timeout(pause);
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Calls `attempt` until it succeeds, for a request that the node holds before it refuses.
///
/// # Panics
///
/// Panics with `what` and the last observation after `attempts_max` failures.
#[track_caller]
pub fn retry<O: Outcome>(
    attempts_max: u32,
    what: &str,
    mut attempt: impl FnMut() -> O,
) -> O::Value {
    for _ in 1..attempts_max {
        if let Ok(value) = attempt().into_result() {
            return value;
        }
        std::thread::park_timeout(PAUSE_MAX);
    }
    attempt().into_result().expect(what)
}

/// Pauses between two rounds of a loop that has its own deadline.
pub fn pause() {
    std::thread::park_timeout(PAUSE_MIN);
}

/// Reads the monotonic clock.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "real nodes run in real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the whole seconds that can be left of a TTL that was set after `since`.
#[must_use]
pub fn secs_left(ttl_secs: u64, since: Instant) -> RangeInclusive<u64> {
    // A node's clock has a coarser resolution, and it may round the TTL down.
    let elapsed = now() - since + Duration::from_millis(100);
    ttl_secs.saturating_sub(elapsed.as_secs() + 1)..=ttl_secs
}

/// Sets a stop flag on drop, so that a test that panics does not wait forever for its threads.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
