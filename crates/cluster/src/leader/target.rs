//! Computes the target placement of a map, for callers that wait for migration to finish.
//!
//! The leader makes its own plan and may have started slightly earlier, from a different state.
//! Both plans end with the same number of replicas on the same nodes, so a waiter recomputes its
//! target periodically.

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::migration::{Wanted, step, wanted};
use crate::map::Map;
use crate::map::health::is_complete;
use crate::map::slot_set::SlotSet;

/// Age at which the target is recomputed if the map has changed. The leader may have planned from a
/// different state.
const GOAL_AGE_MAX: Duration = Duration::from_secs(1);
/// Migration counts as finished once every slot is fully replicated, a leader exists, and the map
/// has been unchanged for this long. The leader's target can differ because it may not reach a node
/// that this one reaches.
const QUIET_MIN: Duration = Duration::from_secs(10);

/// The target owners of every slot.
#[derive(Clone, Debug)]
pub struct Goal(Vec<Wanted>);

impl Goal {
    /// Computes the target for `map`, assuming that every data node is reachable. This runs
    /// placement for all slots.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let takers = map.nodes().filter(|(_, record)| record.takes_data());
        let eligible: Vec<Member> = takers.map(|(id, record)| record.member(id)).collect();
        Self(wanted(map, &eligible))
    }

    /// Returns the target owners of `slot`, primary first.
    #[must_use]
    pub fn owners(&self, slot: Slot) -> &[Member] {
        self.0.get(slot.index()).map_or(&[], |wanted| wanted)
    }

    /// Returns the slots that are not on their target owners in `map`.
    pub(super) fn moving(&self, map: &Map) -> SlotSet {
        Slot::all().filter(|&slot| self.is_moving(map, slot)).collect()
    }

    fn is_moving(&self, map: &Map, slot: Slot) -> bool {
        let config = map.slot(slot);
        let is_off =
            |wanted: &Wanted| !config.filling.is_empty() || step(map, config, wanted).is_some();
        self.0.get(slot.index()).is_some_and(is_off)
    }
}

/// Tracks the slots that are still migrating, for a caller that waits for completion.
#[derive(Clone, Debug)]
pub struct Progress {
    goal: Goal,
    /// Index of the map that the target was computed from.
    goal_idx: MapIdx,
    /// Time at which the target was computed.
    goal_at: Instant,
    /// The newest map seen.
    map: Map,
    /// Slots that have not reached their target in `map`.
    moving: SlotSet,
    /// Time since which a leader has existed and the map has not changed.
    quiet_since: Instant,
}

impl Progress {
    /// Starts tracking from `map` at time `now`.
    #[must_use]
    pub fn of(now: Instant, map: &Map) -> Self {
        let goal = Goal::of(map);
        let moving = goal.moving(map);
        Self { goal, goal_idx: map.idx, goal_at: now, map: map.clone(), moving, quiet_since: now }
    }

    /// Returns each slot that lacks target replicas in the newest map seen, with the number that it
    /// lacks.
    pub fn missing(&self) -> impl Iterator<Item = (Slot, usize)> {
        let lacking = |slot: Slot| {
            let isr = &self.map.slot(slot).isr;
            (slot, self.goal.owners(slot).iter().filter(|member| !isr.contains(member)).count())
        };
        self.moving.iter().map(lacking).filter(|(_, count)| *count > 0)
    }

    /// Returns the number of slots that still have to move, which is 0 when migration has finished.
    /// `is_led` is whether a quorum of voters is responding.
    pub fn left(&mut self, now: Instant, map: &Map, is_led: bool) -> usize {
        if map.idx != self.map.idx || !is_led {
            self.quiet_since = now;
        }
        // Recomputing the target in the middle of a move could redirect a slot. A move lasts until
        // the old replica has been removed.
        let replicas = usize::from(map.settings.replicas);
        let is_half_way = map
            .configs()
            .any(|(config, _)| !config.filling.is_empty() || config.isr.len() > replicas);
        if self.goal_idx != map.idx && !is_half_way && now.since(self.goal_at) >= GOAL_AGE_MAX {
            *self = Self { quiet_since: self.quiet_since, ..Self::of(now, map) };
        } else {
            self.follow(map);
        }
        let is_quiet = now.since(self.quiet_since) >= QUIET_MIN;
        if is_quiet && is_complete(map) { 0 } else { self.moving.len() }
    }

    /// Rechecks only the slots that changed. Checking all of them would take half a millisecond of
    /// CPU time from clients.
    fn follow(&mut self, map: &Map) {
        let older = std::mem::replace(&mut self.map, map.clone());
        if map.nodes != older.nodes {
            self.moving = self.goal.moving(map);
            return;
        }
        for slot in map.changed_since(&older) {
            if self.goal.is_moving(map, slot) {
                self.moving.insert(slot);
            } else {
                self.moving.remove(slot);
            }
        }
    }
}
