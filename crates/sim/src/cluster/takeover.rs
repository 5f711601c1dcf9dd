//! The forced-takeover scenario: a majority of the voters is permanently lost, an operator makes a
//! survivor take over, and new hosts replace the lost ones.
//!
//! A slot with an in-sync replica on a survivor loses nothing. Any other slot is reset.
//!
//! In most seeds the majority is partitioned first and keeps committing map changes for a short
//! time. No survivor learns of those changes. The operator accepts this risk when confirming the
//! takeover, so the keys of the affected slots are not checked. Those slots must still be served
//! again.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::replication::Role;
use ringhold_types::id::Member;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::cluster::faults::{Action, FaultContext, Phases, random_index};
use crate::cluster::node::{Node, NodeConfig};
use crate::cluster::{KEYS_MAX, groups, newest_map, nodes, slot_of};
use crate::history::Key;
use crate::machine::HostId;
use crate::world::World;

/// Maximum time from the partition, or from the restart of one voter, until the majority fails, in
/// ms.
const PRELUDE_MS_MAX: u64 = 3000;
/// Delay that a [`TimedCut`] adds to the leader's messages to the survivors.
const MAP_DELAY: Duration = Duration::from_millis(40);
/// Range of time until the operator acts, in ms. The takeover may come before or after the metadata
/// leases expire.
const OPERATOR_DELAY_MS: [u64; 2] = [1500, 12_000];
/// Time allowed after the takeover to remove the lost members, which must wait for their leases to
/// expire.
const REMOVAL: Duration = Duration::from_secs(12);
/// Offset added to a lost host's number to name its replacement.
const NAME_OFFSET: u32 = 100;

/// The state of the takeover scenario, including the slots that may be lost.
#[derive(Debug, Default)]
pub(crate) struct Takeover {
    /// The newest map committed before the majority was lost.
    last: Option<Arc<Map>>,
    timed_cut: Option<TimedCut>,
    cuts: Vec<(HostId, HostId)>,
    /// Slots that are allowed to be reset.
    pub resettable: SlotSet,
}

/// A partition timed for the worst case: a survivor has handed a slot over and follows the next
/// epoch, which its map does not show yet.
#[derive(Clone, Debug)]
pub(super) struct TimedCut {
    leader: HostId,
    survivors: Vec<HostId>,
    cuts: Vec<(HostId, HostId)>,
}

impl TimedCut {
    fn delay_maps(&self, world: &mut World, by: Duration) {
        self.survivors.iter().for_each(|&host| world.slow(self.leader, host, by));
    }

    fn is_due(&self, world: &World) -> bool {
        self.survivors.iter().filter_map(|&host| world.host(host).machine::<Node>()).any(|node| {
            let is_named =
                |slot| node.controller().map().slot(slot).primary == node.controller().me();
            groups().any(|(_, slot)| is_named(slot) && node.role(slot) == Role::Backup)
        })
    }
}

/// Chooses the hosts to lose and the survivor that takes over. Returns `None` if the cluster is not
/// ready for this fault.
pub(super) fn plan(world: &World, context: &FaultContext, prng: &mut Prng) -> Option<Phases> {
    let (mut lost, mut survivors) = context.voters_and_others(world)?;
    let majority = lost.len() / 2 + 1;
    if lost.len() < 3 {
        return None;
    }
    while lost.len() > majority && (survivors.is_empty() || prng.chance(2, 3)) {
        survivors.push(lost.swap_remove(random_index(prng, lost.len())));
    }
    let pairs = lost.iter().flat_map(|&one| survivors.iter().map(move |&other| (one, other)));
    let cuts: Vec<_> = pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
    let prelude = match prng.below(3) {
        0 => Vec::new(),
        1 => cuts.iter().map(|&(from, to)| Action::Cut(from, to)).collect(),
        _ => {
            let restarted = *lost.iter().find(|&&host| Some(host) != context.leader)?;
            let timed_cut =
                TimedCut { leader: context.leader?, survivors: survivors.clone(), cuts };
            vec![Action::Kill(restarted), Action::Start(restarted), Action::ArmCut(timed_cut)]
        }
    };
    let mut deaths = vec![Action::RecordMap];
    deaths.extend(
        lost.iter().map(
            |&host| {
                if prng.chance(1, 2) { Action::Kill(host) } else { Action::Vanish(host) }
            },
        ),
    );
    let operator_delay = Duration::from_millis(
        OPERATOR_DELAY_MS[0] + prng.below(OPERATOR_DELAY_MS[1] - OPERATOR_DELAY_MS[0]),
    );
    let replace = |host: HostId| {
        Action::Replace(
            host,
            NodeConfig { name_of: Some(host.0 + NAME_OFFSET), ..context.design.clone() },
        )
    };
    Some(Phases::from([
        (prelude, Duration::from_millis(prng.below(PRELUDE_MS_MAX))),
        (deaths, operator_delay),
        (vec![Action::ForceTakeover(survivors[random_index(prng, survivors.len())])], REMOVAL),
        (
            std::iter::once(Action::Reconnect).chain(lost.into_iter().map(replace)).collect(),
            Duration::ZERO,
        ),
    ]))
}

impl Takeover {
    /// Cuts a link until [`Takeover::heal`] is called.
    pub(super) fn cut(&mut self, world: &mut World, from: HostId, to: HostId) {
        world.cut(from, to);
        self.cuts.push((from, to));
    }

    pub(super) fn heal(&mut self, world: &mut World) {
        self.cuts.drain(..).for_each(|(from, to)| world.heal(from, to));
    }

    /// Delays new maps on their way to the survivors and arms the timed partition.
    pub(super) fn arm(&mut self, world: &mut World, timed_cut: TimedCut) {
        timed_cut.delay_maps(world, MAP_DELAY);
        self.timed_cut = Some(timed_cut);
    }

    /// Partitions the survivors if the condition of the timed partition is met.
    pub(super) fn sample(&mut self, world: &mut World) {
        let Some(timed_cut) = self.timed_cut.take_if(|timed_cut| timed_cut.is_due(world)) else {
            return;
        };
        world.cover("takeover.epoch-ahead");
        timed_cut.delay_maps(world, Duration::ZERO);
        timed_cut.cuts.into_iter().for_each(|(from, to)| self.cut(world, from, to));
    }

    /// Records the newest map while the hosts that will be lost are still running.
    pub(super) fn record_map(&mut self, world: &mut World) {
        self.timed_cut.take().inspect(|timed_cut| timed_cut.delay_maps(world, Duration::ZERO));
        self.last = newest_map(world).cloned();
    }

    /// Makes `successor` take over, and records the slots and keys that may be lost as a result.
    pub(super) fn force(&mut self, world: &mut World, successor: HostId) {
        let last = self.last.take().expect("the map was recorded before the hosts were lost");
        let known = Arc::clone(newest_map(world).expect("at least one node survived"));
        let unknown: SlotSet = last.changed_since(&known).collect();
        if !unknown.is_empty() {
            world.cover("takeover.map-behind");
        }
        let unchecked = (0..KEYS_MAX).filter(|&key| unknown.contains(slot_of(key)));
        world.history_mut().unchecked_keys.extend(unchecked.map(Key));
        let survivors: Vec<Member> =
            nodes(world).filter_map(|node| node.controller().me()).collect();
        let lost = known.slots_where(|config| config.isr.iter().all(|it| !survivors.contains(it)));
        self.resettable = lost.iter().chain(unknown.iter()).collect();
        let successor =
            world.machine_mut::<Node>(successor).expect("no other fault stops the survivor");
        let event = if successor.controller().is_voter() {
            "takeover.by-voter"
        } else {
            "takeover.by-observer"
        };
        successor.force_takeover(known.members().filter(|it| !survivors.contains(it)).collect());
        world.cover(event);
    }
}
