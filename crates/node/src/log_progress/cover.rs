//! What the logs of other members mean for this member's writes.
//!
//! While its own log is not current, a member may rely on those of its backups. The map shows only
//! later that one of them has stalled too, and much later if the metadata log is on the same
//! disks. The member therefore holds a [`Lease`], which only stable sync points extend.

use std::collections::VecDeque;

use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_shard::write_log::{Brake, LogState};
use ringhold_types::time::{Duration, Instant};

use super::is_overdue;

/// The interval at which a lease asks for a stable point. The rest of the promised second is for
/// the sync and for two commits of the metadata log.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// The other logs of this member's slots.
#[derive(Clone, Copy, Default)]
pub(super) struct Cover {
    /// Whether one takes writes that this log lacks.
    pub(super) has_any: bool,
    /// Whether there is one for each slot that this member serves, or may yet restore.
    pub(super) has_all: bool,
}

impl Cover {
    pub(super) fn of(View { map, me, .. }: &View) -> Self {
        let is_covered = |config: &SlotConfig| map.has_current_log(config, *me);
        let is_own =
            |config: &SlotConfig| config.isr.contains(me) || config.transfer_id_of(*me).is_some();
        let is_served = |config: &SlotConfig| {
            config.primary == Some(*me)
                || map.is_lost(config) && config.isr.iter().any(|saved| saved.node == me.node)
        };
        let configs = || map.configs().map(|(config, _)| config);
        Self {
            has_any: configs().any(|config| is_own(config) && is_covered(config)),
            has_all: configs().all(|config| !is_served(config) || is_covered(config)),
        }
    }
}

/// Returns whether a crash, however late, would return a slot that this member serves to the files
/// of a [reserve](ringhold_cluster::map::reserves). Those may have entries that are not logged, so
/// the old value of any key could return.
pub(super) fn has_reserve(View { map, me, .. }: &View) -> bool {
    let mut slots = map.reserves().iter().flat_map(|reserve| reserve.slots.iter());
    slots.any(|slot| map.slot(slot).primary == Some(*me))
}

/// The changes of this member that the other logs are not known to have.
#[derive(Debug)]
pub(super) struct Lease {
    /// The points that are not stable yet, each with the time at which its changes began.
    asked: VecDeque<(u64, Instant)>,
    /// The time from which changes may follow the last of them.
    renewed_at: Instant,
    /// Whether writes have waited since that point ended.
    is_paused: bool,
}

impl Lease {
    /// Starts a lease for a member whose own log lacks the changes from `unsynced_since` on.
    pub(super) fn new(unsynced_since: Instant, state: &LogState, now: Instant) -> Self {
        let mut asked = VecDeque::new();
        if state.point() > 0 {
            asked.push_back((state.end_point(), unsynced_since));
        }
        Self { asked, renewed_at: now, is_paused: state.brake() != Brake::Off }
    }

    /// Follows the stable point of `map`, and asks for the next one if that is due.
    pub(super) fn renew(&mut self, map: &Map, state: &LogState, now: Instant) {
        self.asked.retain(|(point, _)| !map.is_stable(*point));
        let is_paused = state.brake() != Brake::Off;
        // A pause must not count against the lease, or a slow confirmation would never end it.
        if is_paused && self.is_paused {
            self.renewed_at = now;
            return;
        }
        self.is_paused = is_paused;
        if is_paused || now.since(self.renewed_at) >= RENEW_INTERVAL && !self.has_expired(now) {
            if state.take_has_grown() {
                self.asked.push_back((state.end_point(), self.renewed_at));
            }
            self.renewed_at = now;
        }
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        is_overdue(self.asked.front().map(|(_, since)| *since), now)
    }

    /// Returns the point that must become stable, or 0.
    pub(super) fn wanted(&self) -> u64 {
        self.asked.back().map_or(0, |(point, _)| *point)
    }
}
