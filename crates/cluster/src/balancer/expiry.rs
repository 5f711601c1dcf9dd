//! Decides when the balancer's overrides have lost their reason.
//!
//! A move that works removes its own symptom, so the current figures cannot show whether it is
//! still needed. The leader therefore runs placement without the overrides, and checks the load
//! and the memory that the nodes would have then. The overrides end once that has been harmless
//! for a whole [`wait`].
//!
//! The timers are not in the map, so a new leader starts them again.

use std::collections::BTreeMap;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::planner::LoadModel;
use crate::map::Map;
use crate::map::balancing::Balancing;
use crate::map::overrides::OverrideKind;
use crate::map::slot_set::SlotSet;

/// The shortest wait, in cooldown periods.
const WAIT_COOLDOWNS_MIN: u64 = 10;
/// The longest period at which a load counts as recurring: a week and a day.
const PERIOD_MS_MAX: u64 = 8 * 86_400_000;

/// Runs placement for a map without some overrides. Returns the slots that would move in the
/// second map, with their new owners.
pub(crate) type FindMoves = fn(&Map, &Map) -> Vec<(Slot, Vec<Member>)>;

/// One metadata leader's checks of the overrides.
#[derive(Debug)]
pub(super) struct Expiry {
    find_moves: FindMoves,
    /// The settled map at the last poll.
    map: Option<Map>,
    /// For each kind, the slots that would move in `map` if it ended, with their new owners.
    returns: BTreeMap<OverrideKind, Vec<(Slot, Vec<Member>)>>,
    /// For each kind, the slots that have not needed their overrides, and since when.
    unneeded: BTreeMap<OverrideKind, (SlotSet, Instant)>,
    /// The shares for which the copies were last checked.
    shares: Option<Vec<(NodeId, Weight)>>,
}

impl Expiry {
    pub(super) fn new(find_moves: FindMoves) -> Self {
        let (returns, unneeded) = (BTreeMap::new(), BTreeMap::new());
        Self { find_moves, map: None, returns, unneeded, shares: None }
    }

    /// Returns a kind of overrides that should end now. `map` must be settled.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        model: &LoadModel,
    ) -> Option<OverrideKind> {
        if !map.has_version_6() || !map.balancing.tuning.is_enabled {
            self.unneeded.clear();
            return None;
        }
        if self.map.replace(map.clone()).is_none_or(|older| !is_placed_alike(map, &older)) {
            self.returns.clear();
        }
        if self.are_copies_outdated(map, model) {
            return Some(OverrideKind::Copies);
        }
        OverrideKind::ALL.into_iter().find(|kind| self.has_expired(now, map, model, *kind))
    }

    /// Returns whether the copies were made for other nodes, and can return.
    fn are_copies_outdated(&mut self, map: &Map, model: &LoadModel) -> bool {
        let shares = Vec::from_iter(map.shares());
        // The memory of a node that restarts is unknown, and it would return to its whole share.
        let is_outdated = self.shares.as_ref().is_some_and(|checked| *checked != shares)
            && shares.len() == map.data_node_count()
            && !map.overridden_slots(OverrideKind::Copies).is_empty()
            && model.has_memory_for(map, self.returns(map, OverrideKind::Copies));
        if !is_outdated {
            self.shares = Some(shares);
        }
        is_outdated
    }

    fn has_expired(
        &mut self,
        now: Instant,
        map: &Map,
        model: &LoadModel,
        kind: OverrideKind,
    ) -> bool {
        let slots = map.overridden_slots(kind);
        // An uneven cluster is spared a run of placement after each of its decisions.
        let is_needed = slots.is_empty() || model.is_uneven() || {
            let returns = self.returns(map, kind);
            !model.has_memory_for(map, returns) || !model.has_cpu_for(returns)
        };
        if is_needed {
            self.unneeded.remove(&kind);
            return false;
        }
        let (known, since) = self.unneeded.entry(kind).or_insert_with(|| (slots.clone(), now));
        if *known != slots {
            (*known, *since) = (slots, now);
        }
        now.since(*since) >= wait(&map.balancing)
    }

    fn returns(&mut self, map: &Map, kind: OverrideKind) -> &[(Slot, Vec<Member>)] {
        self.returns.entry(kind).or_insert_with(|| {
            let mut ended = map.clone();
            ended.end_overrides(kind);
            (self.find_moves)(&ended, map)
        })
    }
}

/// Returns whether placement has the same input in both maps.
fn is_placed_alike(map: &Map, older: &Map) -> bool {
    map.changed_since(older).next().is_none()
        && map.nodes == older.nodes
        && map.settings == older.settings
        && map.balancing.overrides == older.balancing.overrides
}

/// Returns the time for which overrides must be unneeded before they end.
///
/// A load that returns after they have ended causes another decision. The wait is twice the longest
/// gap between recent decisions, so that the overrides then outlast the pauses of that load.
fn wait(balancing: &Balancing) -> Duration {
    let moving = balancing.decisions.iter().filter(|decision| !decision.moves.is_empty());
    let mut times_ms = Vec::from_iter(moving.map(|decision| decision.at_ms));
    let last_ms = times_ms.last().copied().unwrap_or_default();
    times_ms.retain(|at_ms| at_ms.abs_diff(last_ms) <= PERIOD_MS_MAX);
    let gaps_ms = times_ms.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
    let least_ms = WAIT_COOLDOWNS_MIN * u64::from(balancing.tuning.cooldown_s) * 1000;
    Duration::from_millis(least_ms.max(2 * gaps_ms.max().unwrap_or_default()))
}
