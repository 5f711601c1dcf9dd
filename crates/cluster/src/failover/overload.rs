//! Estimates how much an overloaded node must extend its timeouts (docs/design/scaling.md).
//!
//! A node whose own ticks are late, or to which several peers reply late, cannot tell a dead peer
//! from a slow one, and a false failover would add to the load. One slow peer is no such evidence,
//! because it may be the faulty one. Leases are never extended.
//!
//! Source: local health awareness in Lifeguard (Dadgar, Phillips and Currey, 2018).

#[cfg(test)]
mod tests;

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// Delays up to this long are normal.
const DELAY_NORMAL_MAX: Duration = Duration::from_millis(40);
/// Slack per unit of further delay. The busiest node is much later than those that observe it.
const SLACK_FACTOR: u32 = 16;
/// Maximum slack, which bounds the time to detect a failure.
const SLACK_MAX: Duration = Duration::from_secs(4);
/// The slack shrinks by the elapsed time divided by this.
const DECAY_DIVISOR: u32 = 2;
/// Late replies from two peers count only if they arrive within this time.
const COINCIDENCE: Duration = Duration::from_secs(1);

/// The delays that one node has observed.
#[derive(Debug, Default)]
pub struct Overload {
    slack: Duration,
    ticked_at: Option<Instant>,
    /// The sender, arrival time and round-trip time of the last late reply.
    late_reply: Option<(Member, Instant, Duration)>,
}

impl Overload {
    /// Returns the time to add to timeouts, which is zero on a healthy node.
    #[must_use]
    pub fn slack(&self) -> Duration {
        self.slack
    }

    /// Records a tick that was due `period` after the previous one.
    pub fn tick(&mut self, now: Instant, period: Duration) {
        let gap = now.since(self.ticked_at.replace(now).unwrap_or(now));
        self.slack = self.slack.saturating_sub(gap / DECAY_DIVISOR);
        self.note_delay(gap.saturating_sub(period));
    }

    /// Records the reply of `from` to a message that was sent at `sent_at`.
    pub fn note_reply(&mut self, now: Instant, from: Member, sent_at: Instant) {
        let delay = now.since(sent_at);
        if delay > DELAY_NORMAL_MAX
            && let Some((other, at, other_delay)) = self.late_reply.replace((from, now, delay))
            && other != from
            && now.since(at) < COINCIDENCE
        {
            self.note_delay(delay.min(other_delay));
        }
    }

    fn note_delay(&mut self, delay: Duration) {
        let slack = delay.saturating_sub(DELAY_NORMAL_MAX).saturating_mul(SLACK_FACTOR);
        self.slack = self.slack.max(slack.min(SLACK_MAX));
    }
}
