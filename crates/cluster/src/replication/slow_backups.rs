//! Detects slow backups. A backup that is alive but slow delays every write (a gray failure;
//! docs/design/replication.md, section 8.2).
//!
//! The primary samples the latency of one operation at a time for each backup of a slot. If all of
//! a backup's samples are late for a while and another backup's are not, it is removed from the
//! slots whose writes wait for it, provided that two replicas remain.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::map::view::{Ack, Leases, View};

/// An acknowledgment that takes longer than this is late.
pub(crate) const LATE: Duration = Duration::from_millis(200);
/// A backup is removed once all of its acknowledgments have been late for this long.
pub(crate) const LATE_MAX: Duration = Duration::from_secs(1);
/// Minimum interval between two removals of the same backup for being slow.
pub(crate) const REMOVAL_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The acknowledgment latency state of each backup of a shard's slots.
#[derive(Debug, Default)]
pub(super) struct AckLatencies {
    members: BTreeMap<Member, AckLatency>,
}

#[derive(Clone, Copy, Debug, Default)]
struct AckLatency {
    /// The time since which every acknowledgment has been late.
    late_since: Option<Instant>,
    /// When an acknowledgment last arrived on time.
    on_time_at: Option<Instant>,
    /// The last acknowledgment, unless it has been reported.
    ack: Option<Ack>,
    /// When the backup was last classified as slow. Slots propose its removal for [`LATE_MAX`]
    /// after that.
    slow_at: Option<Instant>,
}

impl AckLatency {
    fn record(&mut self, now: Instant, took: Duration) {
        if took > LATE {
            self.late_since.get_or_insert(now);
        } else {
            (self.late_since, self.on_time_at) = (None, Some(now));
        }
    }
}

impl AckLatencies {
    /// Records that `member` took `took` to acknowledge an operation, or that an acknowledgment has
    /// been outstanding for that long.
    pub(super) fn record(&mut self, now: Instant, member: Member, took: Duration) {
        self.members.entry(member).or_default().record(now, took);
    }

    /// Like [`Self::record`], for an acknowledgment that has arrived.
    pub(super) fn record_ack(&mut self, ack: Ack, member: Member, took: Duration) {
        let latency = self.members.entry(member).or_default();
        latency.record(ack.received_at, took);
        latency.ack = Some(ack);
    }

    /// Tells the failure detector which members have acknowledged operations since the last call.
    pub(super) fn report_progress(&mut self, leases: &Leases) {
        for (member, latency) in &mut self.members {
            latency.ack.take().into_iter().for_each(|ack| leases.note_ack(*member, ack));
        }
    }

    /// Drops the members for which `is_alive` returns false.
    pub(super) fn retain(&mut self, is_alive: impl Fn(Member) -> bool) {
        self.members.retain(|member, _| is_alive(*member));
    }

    /// Forgets the late acknowledgments that a long request on either side explains.
    pub(super) fn excuse_busy(&mut self, now: Instant, view: &View) {
        for (&member, latency) in &mut self.members {
            latency.late_since.take_if(|_| {
                let until = view.busy().until(member).max(view.busy().until(view.me));
                until > Instant(0) && now.since(until) < LATE_MAX
            });
        }
    }

    /// Classifies backups as slow. Call this on every tick.
    pub(super) fn classify(&mut self, now: Instant) {
        let is_within = |at: Option<Instant>, span| at.is_some_and(|at| now.since(at) < span);
        let is_on_time = |latency: &AckLatency| {
            latency.late_since.is_none() && is_within(latency.on_time_at, LATE_MAX)
        };
        if self.members.values().all(|latency| latency.late_since.is_none())
            || !self.members.values().any(is_on_time)
        {
            return;
        }
        for latency in self.members.values_mut() {
            let is_slow = latency.late_since.is_some_and(|since| now.since(since) >= LATE_MAX);
            if is_slow && !is_within(latency.slow_at, REMOVAL_INTERVAL_MIN) {
                latency.slow_at = Some(now);
            }
        }
    }

    /// Returns whether slots should remove `member` for being slow.
    pub(super) fn is_slow(&self, now: Instant, member: Member) -> bool {
        let latency = self.members.get(&member);
        latency.and_then(|latency| latency.slow_at).is_some_and(|at| now.since(at) < LATE_MAX)
    }

    /// Returns whether any backup may currently be slow.
    pub(super) fn has_slow(&self) -> bool {
        self.members
            .values()
            .any(|latency| latency.slow_at.is_some() && latency.late_since.is_some())
    }
}
