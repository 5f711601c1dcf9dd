//! The faults of `cluster-partial`.

use ringhold_membership::leave::HandOver;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::cluster::node::Node;
use crate::cluster::rolling::pick;
use crate::host::{HostKind, PauseKind};
use crate::machine::HostId;
use crate::time::Moment;
use crate::world::World;

/// How long a fault lasts that the cluster must work around. It exceeds the pause that clients may
/// see, so that waiting for its end does not pass.
const LASTING: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The links of one node get 50 ms to 2 s of delay.
    Delay,
    /// The links of one node lose large packets.
    LargePackets,
    /// One node stops running for a few seconds.
    Stall,
    /// One node is cut off from the others for a few seconds.
    Isolation,
    /// One node saves a snapshot, and restarts.
    Restart,
    /// Every node stalls again and again, for 0.6 to 0.9 s.
    Starvation,
}

impl Kind {
    pub(super) fn of_seed(seed: u64) -> Self {
        match seed % 8 {
            0 | 1 => Self::Delay,
            2 | 3 => Self::LargePackets,
            4 => Self::Stall,
            5 => Self::Isolation,
            6 => Self::Restart,
            _ => Self::Starvation,
        }
    }
}

/// A fault that has begun.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) victim: HostId,
    links: Vec<(HostId, HostId)>,
    until: Moment,
    /// When each starved node next stalls or resumes.
    turns: Vec<(HostId, Moment)>,
    prng: Prng,
}

fn between(prng: &mut Prng, min_ms: u64, max_ms: u64) -> Duration {
    Duration::from_millis(min_ms + prng.below(max_ms - min_ms + 1))
}

impl Fault {
    pub(super) fn begin(kind: Kind, victim: HostId, world: &mut World, mut prng: Prng) -> Self {
        let others = Vec::from_iter(world.of_kind(HostKind::Node).filter(|it| *it != victim));
        let inbound = others.iter().map(|it| (*it, victim));
        let outbound = others.iter().map(|it| (victim, *it));
        let links: Vec<_> = match prng.below(3) {
            0 => inbound.collect(),
            1 => outbound.collect(),
            _ => inbound.chain(outbound).collect(),
        };
        let (now, mut turns) = (world.now(), Vec::new());
        match kind {
            Kind::Delay => {
                let max_ms = pick(&mut prng, &[350, 700, 2000]);
                let delay = between(&mut prng, 50, max_ms);
                links.iter().for_each(|&(from, to)| world.slow(from, to, delay));
            }
            Kind::LargePackets => {
                let len_max = pick(&mut prng, &[576, 1400, 4000]);
                links.iter().for_each(|&(from, to)| world.limit_frames(from, to, Some(len_max)));
            }
            Kind::Stall => world.pause(victim, PauseKind::Between),
            Kind::Isolation => links.iter().for_each(|&(from, to)| world.cut(from, to)),
            Kind::Restart => {
                let node = world.machine_mut::<Node>(victim).expect("the node is running");
                node.stop(HandOver::Primaries, None);
            }
            Kind::Starvation => {
                let hosts = world.of_kind(HostKind::Node);
                turns.extend(hosts.map(|it| (it, now.after(between(&mut prng, 0, 2000)))));
            }
        }
        let length = match kind {
            Kind::Delay | Kind::LargePackets | Kind::Starvation => LASTING,
            Kind::Stall | Kind::Isolation | Kind::Restart => between(&mut prng, 700, 5000),
        };
        Self { kind, victim, links, until: now.after(length), turns, prng }
    }

    /// Continues or repairs the fault. Returns whether it is over.
    pub(super) fn advance(&mut self, world: &mut World) -> bool {
        let now = world.now();
        for (host, due) in self.turns.iter_mut().filter(|it| it.1 <= now) {
            if world.host(*host).is_paused() {
                world.resume(*host);
                *due = now.after(between(&mut self.prng, 500, 2500));
            } else if now < self.until {
                world.pause(*host, PauseKind::Between);
                *due = now.after(between(&mut self.prng, 600, 900));
            }
        }
        if self.kind == Kind::Restart && !world.host(self.victim).has_process() {
            world.cancel_restart(self.victim);
        }
        if now < self.until || self.turns.iter().any(|it| world.host(it.0).is_paused()) {
            return false;
        }
        let links = self.links.iter().copied();
        match self.kind {
            Kind::Delay => links.for_each(|(from, to)| world.slow(from, to, Duration::ZERO)),
            Kind::LargePackets => links.for_each(|(from, to)| world.limit_frames(from, to, None)),
            Kind::Stall => world.resume(self.victim),
            Kind::Isolation => links.for_each(|(from, to)| world.heal(from, to)),
            Kind::Restart if !world.host(self.victim).has_process() => world.start(self.victim),
            Kind::Restart | Kind::Starvation => {}
        }
        true
    }
}
