//! Computes the target placement of a map, for callers that wait for migration to finish.
//!
//! The leader makes its own plan and may have started slightly earlier, from a different state.
//! Both plans end with the same number of replicas on the same nodes, so a waiter recomputes its
//! target periodically.

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::migration::{TargetOwners, step, target_owners};
use crate::map::Map;
use crate::map::health::is_complete;
use crate::map::slot_set::SlotSet;

/// Age at which the target is recomputed if the map has changed. The leader may have planned from a
/// different state.
const TARGET_AGE_MAX: Duration = Duration::from_secs(1);
/// Migration counts as finished once every slot is fully replicated, a leader exists, and the map
/// has been unchanged for this long. The leader's target can differ because it may not reach a node
/// that this one reaches.
const QUIET_MIN: Duration = Duration::from_secs(10);

/// The target owners of every slot.
#[derive(Clone, Debug)]
pub struct TargetPlacement(Vec<TargetOwners>);

impl TargetPlacement {
    /// Computes the target for `map`, assuming that every data node is reachable unless it is
    /// marked as slow. This runs placement for all slots.
    #[must_use]
    pub fn of(map: &Map) -> Self {
        let data_nodes = map.nodes().filter(|(_, record)| record.is_live_data_node());
        let eligible: Vec<Member> = data_nodes
            .map(|(id, record)| record.member(id))
            .filter(|it| !map.is_slow(*it))
            .collect();
        Self(target_owners(map, &eligible))
    }

    /// Returns the target owners of `slot`, primary first.
    #[must_use]
    pub fn owners(&self, slot: Slot) -> &[Member] {
        self.0.get(slot.index()).map_or(&[], |target_owners| target_owners)
    }

    /// Returns the slots that are not on their target owners in `map`.
    pub(crate) fn moving(&self, map: &Map) -> SlotSet {
        Slot::all().filter(|&slot| self.is_moving(map, slot)).collect()
    }

    fn is_moving(&self, map: &Map, slot: Slot) -> bool {
        let config = map.slot(slot);
        let is_off = |target_owners: &TargetOwners| {
            !config.transfer_targets.is_empty()
                || step(map, config, target_owners, |_| true).is_some()
        };
        self.0.get(slot.index()).is_some_and(is_off)
    }
}

/// Returns the slots of `map` that would move to the target of `changed`, with their new owners.
pub(super) fn moves_toward(changed: &Map, map: &Map) -> Vec<(Slot, Vec<Member>)> {
    let target = TargetPlacement::of(changed);
    target.moving(map).iter().map(|slot| (slot, target.owners(slot).to_vec())).collect()
}

/// Tracks the slots that are still migrating, for a caller that waits for completion.
#[derive(Clone, Debug)]
pub struct Progress {
    target: TargetPlacement,
    /// Index of the map that the target was computed from.
    target_idx: MapIdx,
    /// Time at which the target was computed.
    target_at: Instant,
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
        let target = TargetPlacement::of(map);
        let moving = target.moving(map);
        Self {
            target,
            target_idx: map.idx,
            target_at: now,
            map: map.clone(),
            moving,
            quiet_since: now,
        }
    }

    /// Returns each slot that lacks target replicas in the newest map seen, with the number that it
    /// lacks.
    pub fn missing(&self) -> impl Iterator<Item = (Slot, usize)> {
        let lacking = |slot: Slot| {
            let isr = &self.map.slot(slot).isr;
            (slot, self.target.owners(slot).iter().filter(|member| !isr.contains(member)).count())
        };
        self.moving.iter().map(lacking).filter(|(_, count)| *count > 0)
    }

    /// Returns the number of slots that `member` should hold but does not in the newest map seen.
    pub(crate) fn missing_on(&self, member: Member) -> usize {
        let is_missing = |slot: &Slot| {
            self.target.owners(*slot).contains(&member)
                && !self.map.slot(*slot).isr.contains(&member)
        };
        self.moving.iter().filter(is_missing).count()
    }

    /// Returns the number of slots that still have to move, which is 0 when migration has finished.
    /// `has_leader` is whether a quorum of voters is responding.
    pub fn remaining(&mut self, now: Instant, map: &Map, has_leader: bool) -> usize {
        if map.idx != self.map.idx || !has_leader {
            self.quiet_since = now;
        }
        // Recomputing the target in the middle of a move could redirect a slot. A move lasts until
        // the old replica has been removed.
        let replicas = usize::from(map.settings.replicas);
        let is_mid_move = map
            .configs()
            .any(|(config, _)| !config.transfer_targets.is_empty() || config.isr.len() > replicas);
        if self.target_idx != map.idx && !is_mid_move && now.since(self.target_at) >= TARGET_AGE_MAX
        {
            *self = Self { quiet_since: self.quiet_since, ..Self::of(now, map) };
        } else {
            self.track_changes(map);
        }
        let is_quiet = now.since(self.quiet_since) >= QUIET_MIN;
        if is_quiet && is_complete(map) { 0 } else { self.moving.len() }
    }

    /// Rechecks only the slots that changed. Checking all of them would take half a millisecond of
    /// CPU time from clients.
    fn track_changes(&mut self, map: &Map) {
        let older = std::mem::replace(&mut self.map, map.clone());
        if map.nodes != older.nodes {
            self.moving = self.target.moving(map);
            return;
        }
        for slot in map.changed_since(&older) {
            if self.target.is_moving(map, slot) {
                self.moving.insert(slot);
            } else {
                self.moving.remove(slot);
            }
        }
    }
}
