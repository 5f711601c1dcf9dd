//! The rate limits of a transfer, and waits that a signal can end.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::{register, register_conditional_default};

use super::flags::CopyArgs;

/// How far the import may be ahead of its limits or catch up with them. Also the period at which a
/// wait checks for signals.
const SLACK: Duration = Duration::from_millis(20);
/// Transient errors are retried for a minute, which outlasts a failover.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

#[expect(clippy::disallowed_methods, reason = "the transfer's only clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

pub(super) struct Pacer {
    /// Keys and bytes per second.
    limits: [Option<NonZeroU64>; 2],
    /// The time from which the work so far is within each limit.
    due: [Instant; 2],
    is_interrupted: Arc<AtomicBool>,
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second one ends the process.
pub(super) fn catch_signals() -> anyhow::Result<Arc<AtomicBool>> {
    let is_signaled = Arc::default();
    for signal in [SIGINT, SIGTERM] {
        register_conditional_default(signal, Arc::clone(&is_signaled))?;
        register(signal, Arc::clone(&is_signaled))?;
    }
    Ok(is_signaled)
}

impl Pacer {
    /// Returns a pacer whose waits and checks fail once `is_interrupted` is set.
    pub(super) fn new(args: &CopyArgs, is_interrupted: Arc<AtomicBool>) -> Self {
        Self { limits: [args.rate, args.bandwidth], due: [now(); 2], is_interrupted }
    }

    /// Returns a pacer without limits that the same signals interrupt.
    pub(super) fn unlimited(&self) -> Self {
        Self::new(&CopyArgs::default(), Arc::clone(&self.is_interrupted))
    }

    /// Counts work. Returns the time to wait for, if the import is ahead of a limit.
    pub(super) fn charge(&mut self, key_count: usize, len: usize, now: Instant) -> Option<Instant> {
        for ((due, limit), amount) in self.due.iter_mut().zip(self.limits).zip([key_count, len]) {
            let Some(limit) = limit else { continue };
            let cost = Duration::from_nanos((amount as u64).saturating_mul(1_000_000_000) / limit);
            *due = now.checked_sub(SLACK).unwrap_or(now).max(*due) + cost;
        }
        self.due.into_iter().max().filter(|due| *due > now + SLACK)
    }

    pub(super) fn check_interrupt(&self) -> anyhow::Result<()> {
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }

    pub(super) fn wait_until(&self, time: Instant) -> anyhow::Result<()> {
        while let Some(left) = time.checked_duration_since(now()) {
            self.check_interrupt()?;
            std::thread::park_timeout(left.min(SLACK));
        }
        Ok(())
    }

    /// Waits before the retry of a request that was first sent at `start`, or gives up with
    /// `error`.
    pub(super) fn back_off(&self, start: Instant, error: &str) -> anyhow::Result<()> {
        ensure!(
            now() < start + RETRY_TIMEOUT,
            "a server has been unavailable for a minute: {error}"
        );
        self.wait_until(now() + RETRY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stricter_limit_applies_and_idle_time_earns_no_burst() {
        let (start, limits) = (now(), [100, 1000].map(NonZeroU64::new));
        let at = |ms| start + Duration::from_millis(ms);
        let mut pacer = Pacer { limits, due: [start; 2], is_interrupted: Arc::default() };
        assert_eq!(pacer.charge(1, 0, start), None);
        assert_eq!(pacer.charge(9, 0, start), Some(at(100)));
        assert_eq!(pacer.charge(1, 500, start), Some(at(500)));
        assert_eq!(pacer.charge(100, 0, at(9000)), Some(at(10_000) - SLACK));
    }
}
