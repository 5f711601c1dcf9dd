//! Enforces a minimum rate at which a request must arrive.
//!
//! With only an idle timeout, a client that sends an occasional byte could hold a connection and
//! its request buffer indefinitely ("slowloris"). Each request therefore has a deadline counted
//! from its first byte: the stall timeout, plus one second for every [`RATE_MIN`] bytes received.

use ringhold_types::time::{Duration, Instant};

/// Minimum average rate of a request after the initial timeout, in bytes per second.
const RATE_MIN: u64 = 1024;

/// Returns the time allowed for a request of which `len` bytes have arrived.
pub fn time_max(len: usize, timeout: Duration) -> Duration {
    let len = u64::try_from(len).unwrap_or(u64::MAX);
    timeout.saturating_add(Duration::from_millis(len.saturating_mul(1000) / RATE_MIN))
}

/// A partially received request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartialRequest {
    /// Number of batches that had a complete request from this connection. A change means that this
    /// is a new request.
    pub(crate) batches_served: u32,
    /// Bytes of the request received so far.
    pub(crate) len: usize,
}

/// Tracks how fast a connection's current request is arriving.
#[derive(Debug)]
pub(crate) struct RequestRate {
    /// When the request was first observed, or when the bytes seen at that check arrived.
    began: Instant,
    is_mid_request: bool,
    batches_served: u32,
}

impl RequestRate {
    /// Creates the tracker for a newly accepted connection.
    pub(crate) const fn new(now: Instant) -> Self {
        Self { began: now, is_mid_request: false, batches_served: 0 }
    }

    /// Returns whether the current request is arriving too slowly. `partial` is `None` if there is
    /// no partial request or the client is waiting for the server. `active` is when bytes last
    /// arrived.
    pub(crate) fn is_too_slow(
        &mut self,
        now: Instant,
        partial: Option<PartialRequest>,
        active: Instant,
        timeout: Duration,
    ) -> bool {
        match partial {
            Some(partial) if partial.batches_served == self.batches_served => {
                if !std::mem::replace(&mut self.is_mid_request, true) {
                    // The request began after the previous check, which may be long ago, so count
                    // from its latest bytes.
                    self.began = self.began.max(active);
                }
                now.since(self.began) > time_max(partial.len, timeout)
            }
            Some(PartialRequest { batches_served, .. }) => {
                *self = Self { began: now.max(active), is_mid_request: true, batches_served };
                false
            }
            None => {
                (self.began, self.is_mid_request) = (now, false);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_request_below_the_minimum_rate_is_too_slow() {
        let timeout = Duration::from_secs(60);
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut rate = RequestRate::new(at(0));
        let partial = |batches_served, len| Some(PartialRequest { batches_served, len });
        assert!(!rate.is_too_slow(at(100), None, at(0), timeout), "no request has started");
        assert!(!rate.is_too_slow(at(150), partial(0, 2), at(0), timeout));
        assert!(
            rate.is_too_slow(at(161), partial(0, 3), at(0), timeout),
            "occasional bytes are too slow"
        );
        assert!(
            !rate.is_too_slow(at(161), partial(0, 1024 * 2), at(0), timeout),
            "the minimum rate is enough"
        );
        assert!(
            !rate.is_too_slow(at(500), partial(1, 10), at(0), timeout),
            "a new request restarts the deadline"
        );
        assert!(!rate.is_too_slow(at(560), partial(1, 10), at(0), timeout));
        assert!(rate.is_too_slow(at(561), partial(1, 10), at(0), timeout));
        assert!(
            !rate.is_too_slow(at(562), None, at(0), timeout),
            "the client is waiting for the server"
        );
        assert!(!rate.is_too_slow(at(600), partial(1, 10), at(0), timeout));
    }

    #[test]
    fn deadline_starts_at_the_bytes_not_at_the_previous_check() {
        let timeout = Duration::from_secs(60);
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut rate = RequestRate::new(at(0));
        let partial = Some(PartialRequest { batches_served: 0, len: 10 });
        assert!(!rate.is_too_slow(at(100), None, at(0), timeout));
        assert!(
            !rate.is_too_slow(at(165), partial, at(139), timeout),
            "only 26 seconds have passed"
        );
        assert!(!rate.is_too_slow(at(199), partial, at(198), timeout));
        assert!(
            rate.is_too_slow(at(200), partial, at(198), timeout),
            "recent bytes do not restart the deadline"
        );
    }
}
