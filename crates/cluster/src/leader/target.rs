//! What placement wants of a map: for people who wait until slots are where they belong.
//!
//! The leader plans for itself and may have begun a moment earlier, from another state; both plans come to rest with the
//! same number of copies on the same nodes. So who waits asks anew now and then what is wanted.

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::migration::{Wanted, step, wanted};
use crate::map::Map;
use crate::map::health::is_complete;
use crate::map::slot_set::SlotSet;

/// After so long the goal of a map that has changed is computed anew: the leader may have planned from another state.
const GOAL_AGE_MAX: Duration = Duration::from_secs(1);
/// When every slot has its copies, a leader is there, and the map has not changed for so long, the leader wants no more: it may not
/// reach a node that this one reaches.
const QUIET_MIN: Duration = Duration::from_secs(10);

/// The owners that each slot should have.
#[derive(Clone, Debug)]
pub struct Goal(Vec<Wanted>);

impl Goal {
    /// What is wanted of `map`, if every node that takes data is there. It costs a placement of all slots.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let takers = map.nodes().filter(|(_, record)| record.takes_data());
        let eligible: Vec<Member> = takers.map(|(id, record)| record.member(id)).collect();
        Self(wanted(map, &eligible))
    }

    /// The owners that `slot` should have, the primary first.
    #[must_use]
    pub fn owners(&self, slot: Slot) -> &[Member] {
        self.0.get(slot.index()).map_or(&[], |wanted| wanted)
    }

    /// The slots that are not where they should be in `map`.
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

/// Slots on their way to where they should be, for who waits for the last one.
#[derive(Clone, Debug)]
pub struct Progress {
    goal: Goal,
    /// The map that the goal is of.
    goal_idx: MapIdx,
    /// When the goal was computed.
    goal_at: Instant,
    /// The newest map that was seen.
    map: Map,
    /// The slots that are not at their goal in it.
    moving: SlotSet,
    /// Since when a leader is there and has not changed it.
    quiet_since: Instant,
}

impl Progress {
    /// Of a map that is known since `now`.
    #[must_use]
    pub fn of(now: Instant, map: &Map) -> Self {
        let goal = Goal::of(map);
        let moving = goal.moving(map);
        Self { goal, goal_idx: map.idx, goal_at: now, map: map.clone(), moving, quiet_since: now }
    }

    /// The copies that are still to be made, by the newest map that was seen: for each slot that lacks some, how many.
    pub fn missing(&self) -> impl Iterator<Item = (Slot, usize)> {
        let lacking = |slot: Slot| {
            let isr = &self.map.slot(slot).isr;
            (slot, self.goal.owners(slot).iter().filter(|member| !isr.contains(member)).count())
        };
        self.moving.iter().map(lacking).filter(|(_, count)| *count > 0)
    }

    /// How many slots are still to move; 0: it is over. `is_led`: whether a majority of the nodes that decide answers.
    pub fn left(&mut self, now: Instant, map: &Map, is_led: bool) -> usize {
        if map.idx != self.map.idx || !is_led {
            self.quiet_since = now;
        }
        // Half way to its goal a slot might be wanted elsewhere. It is on its way until the copy that it leaves is removed.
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

    /// Looks at the slots that have changed: a look at all of them keeps a processor from clients for half a millisecond.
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
