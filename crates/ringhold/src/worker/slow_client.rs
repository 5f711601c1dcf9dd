//! Enforces a minimum rate at which a request must arrive.
//!
//! With only an idle timeout, a client that sends an occasional byte could hold a connection and
//! its request buffer indefinitely ("slowloris"). Each request therefore has a deadline counted
//! from its first byte: the stall timeout, plus one second for every [`RATE_MIN`] bytes received.

use ringhold_types::time::{Duration, Instant};

/// Minimum average rate of a request after the initial timeout, in bytes per second.
const RATE_MIN: u64 = 1024;

/// Returns the time allowed for a request of which `len` bytes have arrived.
pub(crate) fn time_max(len: usize, patience: Duration) -> Duration {
    let len = u64::try_from(len).unwrap_or(u64::MAX);
    patience.saturating_add(Duration::from_millis(len.saturating_mul(1000) / RATE_MIN))
}

/// A partially received request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Coming {
    /// Number of batches that had a complete request from this connection. A change means that this
    /// is a new request.
    pub(crate) turns_served: u32,
    /// Bytes of the request received so far.
    pub(crate) len: usize,
}

/// Tracks how fast a connection's current request is arriving.
#[derive(Debug)]
pub(crate) struct Pace {
    /// When the request was first observed, or when the bytes seen at that check arrived.
    began: Instant,
    is_coming: bool,
    turns_served: u32,
}

impl Pace {
    /// Creates the tracker for a newly accepted connection.
    pub(crate) const fn new(now: Instant) -> Self {
        Self { began: now, is_coming: false, turns_served: 0 }
    }

    /// Returns whether the current request is arriving too slowly. `coming` is `None` if there is
    /// no partial request or the client is waiting for the server. `active` is when bytes last
    /// arrived.
    pub(crate) fn is_too_slow(
        &mut self,
        (now, active): (Instant, Instant),
        coming: Option<Coming>,
        patience: Duration,
    ) -> bool {
        match coming {
            Some(coming) if coming.turns_served == self.turns_served => {
                if !std::mem::replace(&mut self.is_coming, true) {
                    // The request began after the previous check, which may be long ago, so count
                    // from its latest bytes.
                    self.began = self.began.max(active);
                }
                now.since(self.began) > time_max(coming.len, patience)
            }
            Some(Coming { turns_served, .. }) => {
                *self = Self { began: now, is_coming: true, turns_served };
                false
            }
            None => {
                (self.began, self.is_coming) = (now, false);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_comes_too_slowly_is_noticed_however_steadily_it_comes() {
        let patience = Duration::from_secs(60);
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut pace = Pace::new(at(0));
        let coming = |turns_served, len| Some(Coming { turns_served, len });
        assert!(!pace.is_too_slow((at(100), at(0)), None, patience), "no request has started");
        assert!(!pace.is_too_slow((at(150), at(0)), coming(0, 2), patience));
        assert!(
            pace.is_too_slow((at(161), at(0)), coming(0, 3), patience),
            "occasional bytes are too slow"
        );
        assert!(
            !pace.is_too_slow((at(161), at(0)), coming(0, 1024 * 2), patience),
            "the minimum rate is enough"
        );
        assert!(
            !pace.is_too_slow((at(500), at(0)), coming(1, 10), patience),
            "a new request restarts the deadline"
        );
        assert!(!pace.is_too_slow((at(560), at(0)), coming(1, 10), patience));
        assert!(pace.is_too_slow((at(561), at(0)), coming(1, 10), patience));
        assert!(
            !pace.is_too_slow((at(562), at(0)), None, patience),
            "the client is waiting for the server"
        );
        assert!(!pace.is_too_slow((at(600), at(0)), coming(1, 10), patience));
    }

    #[test]
    fn the_time_of_a_request_begins_with_its_bytes_not_with_the_look_before() {
        let patience = Duration::from_secs(60);
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut pace = Pace::new(at(0));
        let coming = Some(Coming { turns_served: 0, len: 10 });
        assert!(!pace.is_too_slow((at(100), at(0)), None, patience));
        assert!(
            !pace.is_too_slow((at(165), at(139)), coming, patience),
            "only 26 seconds have passed"
        );
        assert!(!pace.is_too_slow((at(199), at(198)), coming, patience));
        assert!(
            pace.is_too_slow((at(200), at(198)), coming, patience),
            "recent bytes do not restart the deadline"
        );
    }
}
