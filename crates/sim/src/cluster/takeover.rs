//! A majority of the voters is gone for good, an operator has a survivor take over, and new hosts replace the lost ones.
//!
//! A slot that has an in-sync copy on a survivor loses nothing; any other is reset. In most seeds the majority is cut off first, and goes
//! on deciding for a moment. What it changed then no survivor knows: that is the risk which the operator confirms, so the keys of those slots are
//! not checked. The slots must be served again all the same.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::replication::Role;
use ringhold_types::id::Member;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::cluster::faults::{Deed, Rest, Scene, below};
use crate::cluster::node::{Design, Node};
use crate::cluster::{KEYS_MAX, groups, newest_map, nodes, slot_of};
use crate::history::Key;
use crate::machine::HostId;
use crate::world::World;

/// The majority dies at most so long after it was cut off, or one of it was restarted.
const PRELUDE_MS_MAX: u64 = 3000;
/// How late an [`Ambush`] makes what the leader says.
const MAP_DELAY: Duration = Duration::from_millis(40);
/// The operator acts after so long, at least and at most: before or after the metadata leases have run out.
const NOTICED_MS: [u64; 2] = [1500, 12_000];
/// From then until the lost members are removed: that waits for their leases.
const REMOVAL: Duration = Duration::from_secs(12);
/// A new host is named like the one it replaces, plus this.
const RENAMED_BY: u32 = 100;

/// What a forced takeover may cost.
#[derive(Debug, Default)]
pub struct Takeover {
    /// The newest map of the old log.
    last: Option<Arc<Map>>,
    ambush: Option<Ambush>,
    cuts: Vec<(HostId, HostId)>,
    /// The slots that may be reset.
    pub doomed: SlotSet,
}

/// A cut at the worst moment: a survivor has handed a slot over and follows the next epoch, which its map does not show yet.
#[derive(Clone, Debug)]
pub(super) struct Ambush {
    leader: HostId,
    left: Vec<HostId>,
    cuts: Vec<(HostId, HostId)>,
}

impl Ambush {
    fn delay_maps(&self, world: &mut World, by: Duration) {
        self.left.iter().for_each(|&host| world.slow(self.leader, host, by));
    }

    fn is_due(&self, world: &World) -> bool {
        self.left.iter().filter_map(|&host| world.host(host).machine::<Node>()).any(|node| {
            let is_named = |slot| node.core().map().slot(slot).primary == node.core().me();
            groups().any(|(_, slot)| is_named(slot) && node.role(slot) == Role::Backup)
        })
    }
}

/// Chooses who is lost and who takes over; `None`: not all nodes are there yet.
pub(super) fn strike(world: &World, scene: &Scene, prng: &mut Prng) -> Option<Rest> {
    let (mut lost, mut left) = scene.voters_and_others(world)?;
    let majority = lost.len() / 2 + 1;
    if lost.len() < 3 {
        return None;
    }
    while lost.len() > majority && (left.is_empty() || prng.chance(2, 3)) {
        left.push(lost.swap_remove(below(prng, lost.len())));
    }
    let pairs = lost.iter().flat_map(|&one| left.iter().map(move |&other| (one, other)));
    let cuts: Vec<_> = pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
    let prelude = match prng.below(3) {
        0 => Vec::new(),
        1 => cuts.iter().map(|&(from, to)| Deed::Cut(from, to)).collect(),
        _ => {
            let restarted = *lost.iter().find(|&&host| Some(host) != scene.leader)?;
            let ambush = Ambush { leader: scene.leader?, left: left.clone(), cuts };
            vec![Deed::Kill(restarted), Deed::Start(restarted), Deed::Ambush(ambush)]
        }
    };
    let mut deaths = vec![Deed::Doom];
    deaths.extend(
        lost.iter()
            .map(|&host| if prng.chance(1, 2) { Deed::Kill(host) } else { Deed::Vanish(host) }),
    );
    let noticed = Duration::from_millis(NOTICED_MS[0] + prng.below(NOTICED_MS[1] - NOTICED_MS[0]));
    let replace = |host: HostId| {
        Deed::Replace(host, Design { name_of: Some(host.0 + RENAMED_BY), ..scene.design.clone() })
    };
    Some(Rest::from([
        (prelude, Duration::from_millis(prng.below(PRELUDE_MS_MAX))),
        (deaths, noticed),
        (vec![Deed::Force(left[below(prng, left.len())])], REMOVAL),
        (
            std::iter::once(Deed::Reconnect).chain(lost.into_iter().map(replace)).collect(),
            Duration::ZERO,
        ),
    ]))
}

impl Takeover {
    /// Cuts a link until [`Takeover::mend`].
    pub(super) fn cut(&mut self, world: &mut World, (from, to): (HostId, HostId)) {
        world.cut(from, to);
        self.cuts.push((from, to));
    }

    pub(super) fn mend(&mut self, world: &mut World) {
        self.cuts.drain(..).for_each(|(from, to)| world.mend(from, to));
    }

    /// Has new maps reach the survivors late, and waits for the moment of the cut.
    pub(super) fn lay(&mut self, world: &mut World, ambush: Ambush) {
        ambush.delay_maps(world, MAP_DELAY);
        self.ambush = Some(ambush);
    }

    /// Cuts the survivors off if that moment has come.
    pub(super) fn sample(&mut self, world: &mut World) {
        let Some(ambush) = self.ambush.take_if(|ambush| ambush.is_due(world)) else { return };
        world.cover("takeover.epoch-ahead");
        ambush.delay_maps(world, Duration::ZERO);
        ambush.cuts.into_iter().for_each(|link| self.cut(world, link));
    }

    /// Notes what is known while the hosts that are about to be lost still run.
    pub(super) fn doom(&mut self, world: &mut World) {
        self.ambush.take().inspect(|ambush| ambush.delay_maps(world, Duration::ZERO));
        self.last = newest_map(world).cloned();
    }

    /// Has `heir` take over, and notes what that may lose.
    pub(super) fn force(&mut self, world: &mut World, heir: HostId) {
        let last = self.last.take().expect("hosts were lost before");
        let known = Arc::clone(newest_map(world).expect("somebody has survived"));
        let unknown: SlotSet = last.changed_since(&known).collect();
        if !unknown.is_empty() {
            world.cover("takeover.map-behind");
        }
        let forfeited = (0..KEYS_MAX).filter(|&key| unknown.contains(slot_of(key)));
        world.history_mut().forfeited.extend(forfeited.map(Key));
        let left: Vec<Member> = nodes(world).filter_map(|node| node.core().me()).collect();
        let lost = known.slots_where(|config| config.isr.iter().all(|it| !left.contains(it)));
        self.doomed = lost.iter().chain(unknown.iter()).collect();
        let heir = world.machine_mut::<Node>(heir).expect("there is one fault at a time");
        let event =
            if heir.core().is_voter() { "takeover.by-voter" } else { "takeover.by-observer" };
        heir.force_takeover(known.members().filter(|it| !left.contains(it)).collect());
        world.cover(event);
    }
}
