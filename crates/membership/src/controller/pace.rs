//! Lets a node skip ticks: any member of a small cluster while it is idle, and the observers of a
//! large cluster also while they are overloaded (docs/design/scaling.md).
//!
//! Ticks drive heartbeats, retries and polls, so skipping them slows all of these down together.
//! Requests whose replication is prompt need no tick, so they leave a small cluster idle. Its
//! members then tick once per heartbeat period, and half as often without requests. A node stops
//! being idle at the first late reply, which is long before any timeout.

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::detector::HeartbeatMessage;
use ringhold_cluster::timing::{HEARTBEAT_PERIOD, TICK_MS};
use ringhold_types::time::{Duration, Instant};

use super::leader_tracker::LEADER_TIMEOUT;
use super::{Controller, Input};

const TICK: Duration = Duration::from_millis(TICK_MS);
/// Time without work for ticks after which a node is idle. It outlasts a fence.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// An overloaded node ticks once per its slack divided by this.
const SLACK_DIVISOR: u32 = 20;
/// Maximum interval between ticks, at which leases are still renewed in time.
const PERIOD_MAX: Duration = HEARTBEAT_PERIOD.saturating_mul(2);

/// The schedule of the next tick.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When this node last had work that a tick continues.
    pub(super) busy_at: Instant,
    /// When a request last depended on a peer.
    used_at: Instant,
    ticked_at: Instant,
    /// The interval between ticks while requests depend on peers, while the node is otherwise busy,
    /// and while it is idle.
    period_min: Duration,
    period_busy: Duration,
    period_idle: Duration,
    /// The time between the last two ticks, within the bounds of an idle period.
    period_last: Duration,
    /// Whether this member of a small cluster was idle before the last tick, and after it.
    was_idle: bool,
    is_idle: bool,
}

impl Pace {
    /// Returns the longest time that may pass after the last tick.
    fn period(&self) -> Duration {
        if self.ticked_at.since(self.busy_at) < IDLE_AFTER {
            self.period_busy
        } else {
            self.period_idle
        }
    }
}

/// Returns whether `input` also occurs in a healthy cluster whose map does not change.
fn is_routine(input: &Input) -> bool {
    let Input::Received { control, .. } = input else {
        return matches!(
            input,
            Input::Tick { .. } | Input::Activity { .. } | Input::Load { .. } | Input::Heard { .. }
        );
    };
    if let Control::MetaBeat { suspicions, .. } = control {
        return suspicions.suspects.is_empty() && suspicions.relayed.is_empty();
    }
    matches!(
        control,
        Control::Beat { .. }
            | Control::MetaBeatReply { .. }
            | Control::Raft { .. }
            | Control::Load { .. }
            | Control::ProtectedLoad { .. }
    )
}

impl Controller {
    /// Returns until when an idle member of a small cluster needs no tick, unless it gets an input.
    /// Its leases do not depend on demand, so it need not look for requests meanwhile.
    #[must_use]
    pub fn idle_until(&self) -> Option<Instant> {
        let period = Some(self.pace.period()).filter(|it| self.pace.is_idle && !it.is_zero())?;
        Some(self.pace.ticked_at.after(period))
    }

    /// Ends the idle state if `input` starts work that ticks continue.
    pub(super) fn note_input(&mut self, now: Instant, input: &Input) {
        let is_work = if self.map.is_large() {
            matches!(
                input,
                Input::Heard { .. }
                    | Input::Propose { .. }
                    | Input::Operate { .. }
                    | Input::Applied { .. }
            )
        } else {
            !is_routine(input)
        };
        if is_work {
            self.pace.busy_at = now;
        }
        if let Input::Heard { .. } = input {
            self.pace.used_at = now;
        }
        // The members then tick together, and share the wake-ups for requests and replies.
        if let Input::Received { control: Control::Beat { beat }, .. } = input
            && matches!(beat, HeartbeatMessage::Request { .. })
            && self.pace.is_idle
            && now.since(self.pace.ticked_at) >= HEARTBEAT_PERIOD
        {
            self.pace.period_idle = HEARTBEAT_PERIOD;
        }
    }

    /// Ends the idle state, because a shard has work that ticks continue.
    pub(crate) fn note_shard_work(&mut self, now: Instant) {
        if !self.map.is_large() {
            self.pace.busy_at = now;
        }
    }

    /// Returns the number of ticks that the log is owed, whose timeouts count ticks. A stall of
    /// this process is not made up for.
    pub(super) fn log_tick_count(&self, now: Instant) -> u128 {
        let elapsed = now.since(self.log_ticked_at).min(self.pace.period_last).max(TICK);
        if self.pace.was_idle { elapsed.as_nanos() / TICK.as_nanos() } else { 1 }
    }

    /// Returns whether the leader and all peers reply on time, and nothing awaits a commit.
    fn is_calm(&self, now: Instant) -> bool {
        self.leader.is_some()
            && now.since(self.meta_acked_at) <= LEADER_TIMEOUT
            && self
                .heartbeats
                .overdue(now, self.pace.period_last + HEARTBEAT_PERIOD)
                .next()
                .is_none()
            && self.echoes().all(|(_, echo)| echo.round_trip <= HEARTBEAT_PERIOD)
            && self.relayed.is_empty()
            && self.is_quiescent()
    }

    /// Returns whether this node needs the tick at `now`. The caller may skip it otherwise.
    #[must_use]
    pub fn is_tick_due(&self, now: Instant) -> bool {
        let elapsed = now.since(self.pace.ticked_at);
        let period_used = if self.pace.is_idle { HEARTBEAT_PERIOD } else { self.pace.period_min };
        elapsed >= self.pace.period() || elapsed >= period_used && self.view.leases.is_any_wanted()
    }

    /// Returns the time after a tick before which no other one is due.
    #[must_use]
    pub fn tick_period_min(&self) -> Duration {
        self.pace.period_min
    }

    /// Measures the delay of this tick and schedules the next one.
    pub(super) fn update_pace(&mut self, now: Instant) {
        self.overload.tick(now, self.pace.period_idle.max(TICK));
        let is_small = !self.map.is_large();
        self.pace.period_last = now.since(self.pace.ticked_at).clamp(HEARTBEAT_PERIOD, PERIOD_MAX);
        let is_used = self.view.leases.is_any_wanted();
        if is_used {
            self.pace.used_at = now;
        }
        let has_work = if is_small { !self.is_calm(now) } else { is_used };
        if has_work || !self.reported_suspects.is_empty() {
            self.pace.busy_at = now;
        }
        let slowed = (self.slack() / SLACK_DIVISOR).min(PERIOD_MAX);
        let is_unused = now.since(self.pace.used_at) >= IDLE_AFTER;
        let [period_min, period_busy, period_idle] = if is_small {
            [Duration::ZERO, Duration::ZERO, if is_unused { PERIOD_MAX } else { HEARTBEAT_PERIOD }]
        } else if self.log.is_some() {
            [Duration::ZERO; 3]
        } else if self.monitoring.on_demand().next().is_none() {
            [slowed, slowed, slowed.max(HEARTBEAT_PERIOD)]
        } else {
            [slowed, slowed.max(HEARTBEAT_PERIOD), PERIOD_MAX]
        };
        self.pace = Pace {
            ticked_at: now,
            period_min,
            period_busy,
            period_idle,
            was_idle: self.pace.is_idle,
            is_idle: is_small && now.since(self.pace.busy_at) >= IDLE_AFTER,
            ..self.pace
        };
    }
}
