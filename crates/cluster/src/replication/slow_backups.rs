//! How late backups acknowledge: one that is alive and slow holds up every write (gray failure, section 8.2).
//!
//! One operation at a time is timed for each backup of a slot. Who is late with all of them for a while, when another is not,
//! is removed from the slots whose writes wait for it, as far as two copies are left.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// An acknowledgement that takes longer is late.
pub const LATE: Duration = Duration::from_millis(200);
/// A backup that was late with everything for so long is removed.
pub const LATE_MAX: Duration = Duration::from_secs(1);
/// Between two times that a backup is removed for being late.
pub const REMOVED_EVERY: Duration = Duration::from_secs(60);

/// The backups of a shard's slots.
#[derive(Debug, Default)]
pub(super) struct Paces {
    members: BTreeMap<Member, Pace>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    /// Since when everything was late.
    late_since: Option<Instant>,
    /// When it was last in time.
    prompt_at: Option<Instant>,
    /// When it was last found to be slow: for [`LATE_MAX`] from then on slots let it go.
    slow_at: Option<Instant>,
}

impl Paces {
    /// Notes that `member` took so long for an operation, or has taken so long already.
    pub(super) fn note(&mut self, now: Instant, member: Member, took: Duration) {
        let pace = self.members.entry(member).or_default();
        if took > LATE {
            pace.late_since.get_or_insert(now);
        } else {
            (pace.late_since, pace.prompt_at) = (None, Some(now));
        }
    }

    /// Forgets those who are gone.
    pub(super) fn retain(&mut self, is_there: impl Fn(Member) -> bool) {
        self.members.retain(|member, _| is_there(*member));
    }

    /// Finds out who is slow; to be called with every tick.
    pub(super) fn judge(&mut self, now: Instant) {
        let is_within = |at: Option<Instant>, span| at.is_some_and(|at| now.since(at) < span);
        let is_prompt =
            |pace: &Pace| pace.late_since.is_none() && is_within(pace.prompt_at, LATE_MAX);
        if self.members.values().all(|pace| pace.late_since.is_none())
            || !self.members.values().any(is_prompt)
        {
            return;
        }
        for pace in self.members.values_mut() {
            let is_slow = pace.late_since.is_some_and(|since| now.since(since) >= LATE_MAX);
            if is_slow && !is_within(pace.slow_at, REMOVED_EVERY) {
                pace.slow_at = Some(now);
            }
        }
    }

    /// Whether slots are to go on without `member`.
    pub(super) fn is_slow(&self, now: Instant, member: Member) -> bool {
        let pace = self.members.get(&member);
        pace.and_then(|pace| pace.slow_at).is_some_and(|at| now.since(at) < LATE_MAX)
    }

    /// Whether there may be anybody slow.
    pub(super) fn has_slow(&self) -> bool {
        self.members.values().any(|pace| pace.slow_at.is_some() && pace.late_since.is_some())
    }
}
