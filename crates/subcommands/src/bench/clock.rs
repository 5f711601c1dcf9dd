//! The load generator's only source of time.

use std::time::Instant;

/// Returns the current time.
#[expect(clippy::disallowed_methods, reason = "the only place that reads the real clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
