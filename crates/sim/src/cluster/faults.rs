//! What can befall this cluster beside the common faults: nodes that are sick before they die, a metadata leader that stands still,
//! two processes with one name, hosts that are gone for long.
//!
//! A fault happens in parts, one after the other. One that strikes a single node is one fault, however many parts it has: a node that
//! was out of contact with others when it died took nothing with it if it had lost two of them at least, and each of those fewer
//! (docs/design/replication.md, section 1). Where there are too few nodes for that, it does not happen.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::cluster::KEYS_MAX;
use crate::cluster::conditions::Conditions;
use crate::cluster::node::{Design, Node, Successor};
use crate::cluster::takeover::{self, Ambush, Takeover};
use crate::history::Key;
use crate::host::{Kind, PauseKind};
use crate::machine::HostId;
use crate::world::World;

/// The longest time that a node stays dead after it was sick.
const DEAD_MS_MAX: u64 = 1000;
/// How long a host stays gone after the first part of the fault, at least and at most: members are declared dead after 15 s.
const GONE_MS: [u64; 2] = [12_000, 20_000];
/// Two nodes are apart for so long beyond the first part of the fault: they suspect each other after 600 ms, and the leader judges a tie
/// after another 500 ms.
const APART_MS: u64 = 2500;
/// A node dies so long after it was cut off, at least and at most, that it has accused others and is not judged yet: it suspects
/// them after 600 ms, and the leader holds that for 250 ms.
const ACCUSING_MS: [u64; 2] = [650, 950];
/// So many thousandths of all segments are lost, at most, where some are.
const LOST_PER_MILLE_MAX: u64 = 50;
/// Each way of a slow link takes so long: a round trip is longer than the 600 ms that make a suspect.
const DISTANCE: Duration = Duration::from_millis(330);
/// How long many stand still beyond the first part of the fault.
const SILENCE: Duration = Duration::from_millis(16_000);
/// How long memory is tight where it is not always.
const SQUEEZE: Duration = Duration::from_millis(2500);
/// What a fault has set off has arrived after this.
const SETTLING: Duration = Duration::from_millis(500);

/// The faults that have a name here.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// A node gets nothing from other nodes, then dies.
    Deaf,
    /// A node reaches no other node but the metadata leader, then dies.
    CutOff,
    /// The metadata leader is out of contact with some, then dies.
    SickLeader,
    /// The metadata leader stands still.
    PausedLeader,
    /// A process is started with the name of one that runs.
    Namesake,
    /// Segments are lost and sent again: one connection overtakes another.
    Loss,
    /// A host is gone for so long that others have to do without it; or two are.
    LongGone,
    /// Two nodes die at once, and what only they had is lost.
    TwoAtOnce,
    /// Of two nodes neither gets an answer of the other, nor through any third, and the metadata leader hears both.
    Apart,
    /// The same, and one of them dies between its accusation of the other and the judgement on it.
    Accuser,
    /// All nodes have less memory than what is written: they evict, and backups are full.
    Squeeze,
    /// The same, at the moment from which one node is not heard: what it evicts then its successors still have.
    MuteSqueeze,
    /// Messages about slots are falsified: copies fail a check, and resign.
    Garble,
    /// The link between two nodes is so slow that each suspects the other: their accusations tie.
    Distant,
    /// As many nodes stand still as the voters can do without, for longer than the dead may be silent. They are too many to be declared dead.
    ManySilent,
    /// A majority of the voters is gone for good; see [`takeover`].
    MajorityGone,
}

impl Fault {
    /// Those that are drawn; the others are planned.
    const ALL: [Self; 10] = [
        Self::Deaf,
        Self::CutOff,
        Self::SickLeader,
        Self::PausedLeader,
        Self::Namesake,
        Self::Loss,
        Self::LongGone,
        Self::TwoAtOnce,
        Self::Apart,
        Self::Accuser,
    ];

    /// Its name in coverage.
    fn event(self) -> &'static str {
        match self {
            Self::Deaf => "own.deaf-then-dead",
            Self::CutOff => "own.cut-off-then-dead",
            Self::SickLeader => "own.sick-leader-then-dead",
            Self::PausedLeader => "own.paused-leader",
            Self::Namesake => "own.namesake",
            Self::Loss => "own.loss",
            Self::LongGone => "own.long-gone",
            Self::TwoAtOnce => "own.two-at-once",
            Self::Apart => "own.apart",
            Self::Accuser => "own.accuser-then-dead",
            Self::Squeeze => "own.squeeze",
            Self::MuteSqueeze => "own.mute-squeeze",
            Self::Garble => "own.garble",
            Self::Distant => "own.distant",
            Self::ManySilent => "own.many-silent",
            Self::MajorityGone => "own.majority-gone",
        }
    }
}

/// What is done when a part of a fault is over.
#[derive(Clone, Debug)]
pub(super) enum Deed {
    Kill(HostId),
    Vanish(HostId),
    Start(HostId),
    Mend(HostId, HostId),
    Resume(HostId),
    /// The process that should not have been started ends.
    End(HostId),
    /// Segments arrive again.
    Deliver,
    /// A link is as fast as before.
    Quicken(HostId, HostId),
    /// Messages are true again.
    Ungarble(Rc<Conditions>),
    /// A link is cut until [`Deed::Reconnect`].
    Cut(HostId, HostId),
    Reconnect,
    Ambush(Ambush),
    /// Hosts are about to be lost for good.
    Doom,
    /// An operator has this one take over.
    Force(HostId),
    /// A new host takes the place of a lost one.
    Replace(HostId, Design),
    /// There is memory enough again.
    Relieve(Rc<Conditions>),
}

/// What follows on the first part of a fault: what is done, and how long the part takes that begins with it. The last one is the end.
pub(super) type Rest = VecDeque<(Vec<Deed>, Duration)>;

/// The faults under way.
#[derive(Debug, Default)]
pub struct Faults {
    active: BTreeMap<u32, Rest>,
    /// Of the last fault, how long its first part takes, if that is not to be drawn.
    first_length: Option<Duration>,
    count: u32,
    /// What is known of a forced takeover.
    pub takeover: Takeover,
}

/// The nodes that a fault may be about.
#[derive(Clone, Debug)]
pub struct Scene {
    /// Those whose processes run.
    pub nodes: Vec<HostId>,
    /// The one that leads the metadata.
    pub leader: Option<HostId>,
    /// The one that decides alone, as of two nodes. Cut off from the other it goes on alone, and what it holds dies with it.
    pub decides_alone: Option<HostId>,
    /// What nodes are made of.
    pub design: Design,
    /// Whether the promises for one fault at a time are tried.
    pub is_one_at_a_time: bool,
}

impl Scene {
    /// The nodes that vote and those that do not; `None`: nobody leads, or not all are there.
    pub(super) fn voters_and_others(&self, world: &World) -> Option<(Vec<HostId>, Vec<HostId>)> {
        let log_of = |host: HostId| world.host(host).machine::<Node>()?.core().log();
        let voters = &log_of(self.leader?)?.membership().voters;
        let votes =
            |host: &HostId| log_of(*host).is_some_and(|log| voters.contains(&log.raft_id()));
        let are_all_there = self.nodes.len() == world.of_kind(Kind::Node).count();
        let mut others = self.nodes.clone();
        let voting = others.extract_if(.., |host| votes(host)).collect();
        are_all_there.then_some((voting, others))
    }
}

impl Faults {
    /// Lets one begin: its number; `None` if the one that was drawn cannot happen now.
    pub fn begin_any(&mut self, world: &mut World, scene: &Scene, prng: &mut Prng) -> Option<u32> {
        let fault = Fault::ALL[below(prng, Fault::ALL.len())];
        self.begin(world, scene, fault, prng)
    }

    /// Lets this one begin: its number; `None` if it cannot happen now.
    pub fn begin(
        &mut self,
        world: &mut World,
        scene: &Scene,
        fault: Fault,
        prng: &mut Prng,
    ) -> Option<u32> {
        if matches!(fault, Fault::Namesake) && scene.design.successor == Successor::NewNode {
            return None;
        }
        let rest = strike(world, scene, fault, prng)?;
        world.cover(fault.event());
        world.note(|| format!("{}, then {rest:?}", fault.event()));
        self.count += 1;
        self.active.insert(self.count, rest);
        let is_accuser = matches!(fault, Fault::Accuser);
        self.first_length = is_accuser.then(|| {
            Duration::from_millis(ACCUSING_MS[0] + prng.below(ACCUSING_MS[1] - ACCUSING_MS[0]))
        });
        if matches!(fault, Fault::Squeeze) {
            self.first_length = Some(SQUEEZE);
        }
        Some(self.count)
    }

    /// How long the first part of the fault that has just begun takes; `None`: that is drawn.
    pub fn first_length(&self, fault: u32) -> Option<Duration> {
        self.first_length.filter(|_| fault == self.count)
    }

    /// Ends the present part of a fault: how long the next one takes; `None`: that was the last.
    pub fn go_on(&mut self, world: &mut World, fault: u32) -> Option<Duration> {
        let rest = self.active.get_mut(&fault)?;
        let (deeds, length) = rest.pop_front()?;
        let is_over = rest.is_empty();
        if is_over {
            self.active.remove(&fault);
        }
        deeds.into_iter().for_each(|deed| act(world, deed, &mut self.takeover));
        (!is_over).then_some(length)
    }
}

fn strike(world: &mut World, scene: &Scene, fault: Fault, prng: &mut Prng) -> Option<Rest> {
    let Scene { nodes, leader, .. } = scene;
    let victim = *nodes.get(below(prng, nodes.len()))?;
    let is_promised = |victim| !scene.is_one_at_a_time || scene.decides_alone != Some(victim);
    let without = |one: HostId| nodes.iter().copied().filter(move |&other| other != one);
    let both = |one, other| [(one, other), (other, one)];
    let at_end = |deeds| Some(Rest::from([(deeds, Duration::ZERO)]));
    match fault {
        Fault::Deaf if !is_promised(victim) => None,
        Fault::Deaf => {
            let cuts: Vec<_> = without(victim).map(|other| (other, victim)).collect();
            sicken(world, victim, &cuts, prng)
        }
        Fault::CutOff => {
            let leader = leader.filter(|&leader| leader != victim)?;
            let lost = without(victim).filter(|&other| other != leader);
            let cuts: Vec<_> = lost.flat_map(|other| both(other, victim)).collect();
            sicken(world, victim, &cuts, prng)
        }
        Fault::SickLeader => {
            let leader = leader.filter(|&leader| is_promised(leader))?;
            let mut lost: Vec<HostId> = without(leader).collect();
            while lost.len() > 2 && prng.chance(1, 2) {
                lost.swap_remove(below(prng, lost.len()));
            }
            // It does not hear them, they do not hear it, or both.
            let ways = [0..1, 1..2, 0..2][below(prng, 3)].clone();
            let cuts =
                lost.into_iter().flat_map(|other| both(other, leader)[ways.clone()].to_vec());
            sicken(world, leader, &cuts.collect::<Vec<_>>(), prng)
        }
        Fault::PausedLeader => {
            let leader = (*leader)?;
            world.pause(leader, PauseKind::Between);
            at_end(vec![Deed::Resume(leader)])
        }
        Fault::Namesake => {
            let design = Design { name_of: Some(victim.0), ..scene.design.clone() };
            at_end(vec![Deed::End(world.add_host(Kind::Guest, design.into_factory()))])
        }
        Fault::Squeeze => Some(squeeze(world, &scene.design.conditions)),
        Fault::MajorityGone => takeover::strike(world, scene, prng),
        Fault::Garble => Some(garble(&scene.design.conditions)),
        Fault::Distant => distance(world, without((*leader)?).collect(), prng),
        Fault::ManySilent => silence(world, scene),
        Fault::MuteSqueeze => Some(mute_squeeze(world, scene, victim)),
        Fault::Loss => {
            world.lose_segments(1 + prng.below(LOST_PER_MILLE_MAX));
            at_end(vec![Deed::Deliver])
        }
        Fault::LongGone => {
            let is_another_gone = !scene.is_one_at_a_time && prng.chance(1, 2);
            let other = without(victim).next().filter(|_| is_another_gone);
            Some(vanish_for_long(world, std::iter::once(victim).chain(other).collect(), prng))
        }
        Fault::TwoAtOnce | Fault::Accuser if scene.is_one_at_a_time => None,
        Fault::TwoAtOnce => {
            let other = without(victim).next_back()?;
            [victim, other].into_iter().for_each(|host| world.kill(host));
            at_end(vec![Deed::Start(victim), Deed::Start(other)])
        }
        // Of the latter two nodes are struck: one is out of contact while another dies.
        Fault::Apart | Fault::Accuser => {
            let cuts = parting(victim, (*leader)?, without(victim).collect(), prng)?;
            if let Fault::Accuser = fault {
                return sicken(world, victim, &cuts, prng);
            }
            cuts.iter().for_each(|&(from, to)| world.cut(from, to));
            let mended = cuts.into_iter().map(|(from, to)| Deed::Mend(from, to)).collect();
            let length = Duration::from_millis(APART_MS);
            Some(Rest::from([(Vec::new(), length), (mended, Duration::ZERO)]))
        }
    }
}

/// Any key may be evicted from now on.
pub fn allow_eviction(world: &mut World) {
    let now = world.now();
    (0..KEYS_MAX).for_each(|key| world.history_mut().may_evict(Key(key), now));
}

/// Makes memory tight.
pub fn tighten(world: &mut World, conditions: &Conditions) {
    allow_eviction(world);
    conditions.is_tight.set(true);
}

fn vanish_for_long(world: &mut World, gone: Vec<HostId>, prng: &mut Prng) -> Rest {
    gone.iter().for_each(|&host| world.vanish(host));
    let length = Duration::from_millis(GONE_MS[0] + prng.below(GONE_MS[1] - GONE_MS[0]));
    let returns = gone.into_iter().map(Deed::Start).collect();
    Rest::from([(Vec::new(), length), (returns, Duration::ZERO)])
}

fn distance(world: &mut World, mut among: Vec<HostId>, prng: &mut Prng) -> Option<Rest> {
    let one = among.pop()?;
    let other = *among.get(below(prng, among.len()))?;
    world.slow(one, other, DISTANCE);
    world.slow(other, one, DISTANCE);
    let end = vec![Deed::Quicken(one, other), Deed::Quicken(other, one)];
    Some(Rest::from([
        (Vec::new(), Duration::from_millis(APART_MS)),
        (end, SETTLING),
        (Vec::new(), Duration::ZERO),
    ]))
}

fn silence(world: &mut World, scene: &Scene) -> Option<Rest> {
    let (mut voters, mut silent) = scene.voters_and_others(world)?;
    let minority = voters.len().saturating_sub(1) / 2;
    voters.retain(|&host| Some(host) != scene.leader);
    silent.extend(voters.into_iter().take(minority));
    if silent.len() <= (scene.nodes.len() / 3).max(1) {
        return None;
    }
    silent.iter().for_each(|&host| world.pause(host, PauseKind::Between));
    Some(Rest::from([
        (Vec::new(), SILENCE),
        (silent.into_iter().map(Deed::Resume).collect(), Duration::ZERO),
    ]))
}

fn garble(conditions: &Rc<Conditions>) -> Rest {
    conditions.is_garbling.set(true);
    Rest::from([
        (vec![Deed::Ungarble(Rc::clone(conditions))], SETTLING),
        (Vec::new(), Duration::ZERO),
    ])
}

fn mute_squeeze(world: &mut World, scene: &Scene, victim: HostId) -> Rest {
    let mut rest = squeeze(world, &scene.design.conditions);
    for &other in scene.nodes.iter().filter(|&&other| other != victim) {
        world.cut(victim, other);
        rest[1].0.push(Deed::Mend(victim, other));
    }
    rest
}

fn squeeze(world: &mut World, conditions: &Rc<Conditions>) -> Rest {
    tighten(world, conditions);
    Rest::from([
        (vec![Deed::Relieve(Rc::clone(conditions))], SETTLING),
        (Vec::new(), Duration::ZERO),
    ])
}

/// The cuts by which a node reaches the metadata leader alone, and the leader does not reach another node: those two have no way
/// around the link between them, and each accuses the other of what is as much its own fault. With three nodes the other would be
/// deaf.
fn parting(
    victim: HostId,
    leader: HostId,
    others: Vec<HostId>,
    prng: &mut Prng,
) -> Option<Vec<(HostId, HostId)>> {
    let others: Vec<HostId> = others.into_iter().filter(|&other| other != leader).collect();
    if victim == leader || others.len() < 2 {
        return None;
    }
    let unheard = others[below(prng, others.len())];
    let mut cuts: Vec<(HostId, HostId)> = others.iter().map(|&other| (victim, other)).collect();
    cuts.push((leader, unheard));
    Some(cuts)
}

/// Cuts a node off on these ways, if it loses two others at least. It dies after that.
fn sicken(
    world: &mut World,
    victim: HostId,
    cuts: &[(HostId, HostId)],
    prng: &mut Prng,
) -> Option<Rest> {
    let rest = death_after(victim, cuts, prng)?;
    cuts.iter().for_each(|&(from, to)| world.cut(from, to));
    Some(rest)
}

/// The death of a node that loses two others at least by these cuts, and what follows.
fn death_after(victim: HostId, cuts: &[(HostId, HostId)], prng: &mut Prng) -> Option<Rest> {
    let lost = |&(from, to): &(HostId, HostId)| if from == victim { to } else { from };
    let first = lost(cuts.first()?);
    if cuts.iter().all(|cut| lost(cut) == first) {
        return None;
    }
    let death = if prng.chance(1, 2) { Deed::Kill(victim) } else { Deed::Vanish(victim) };
    let length = Duration::from_millis(10 + prng.below(DEAD_MS_MAX));
    let mended = cuts.iter().map(|&(from, to)| Deed::Mend(from, to));
    let end = std::iter::once(Deed::Start(victim)).chain(mended).collect();
    Some(Rest::from([(vec![death], length), (end, Duration::ZERO)]))
}

fn act(world: &mut World, deed: Deed, takeover: &mut Takeover) {
    match deed {
        Deed::Kill(host) => world.kill(host),
        Deed::Vanish(host) => world.vanish(host),
        Deed::Start(host) => world.start(host),
        Deed::Mend(from, to) => world.mend(from, to),
        Deed::Resume(host) => world.resume(host),
        Deed::End(host) if world.host(host).has_process() => world.kill(host),
        // It is about to be started again, which only the end of its host prevents.
        Deed::End(host) => world.vanish(host),
        Deed::Cut(from, to) => takeover.cut(world, (from, to)),
        Deed::Reconnect => takeover.mend(world),
        Deed::Ambush(ambush) => takeover.lay(world, ambush),
        Deed::Doom => takeover.doom(world),
        Deed::Force(heir) => takeover.force(world, heir),
        Deed::Replace(host, design) => world.replace_host(host, design.into_factory()),
        Deed::Quicken(from, to) => world.slow(from, to, Duration::ZERO),
        Deed::Deliver => world.lose_segments(0),
        Deed::Relieve(conditions) => {
            conditions.is_tight.set(false);
        }
        Deed::Ungarble(conditions) => conditions.is_garbling.set(false),
    }
}

/// The place of one of so many; 0 of none.
pub(super) fn below(prng: &mut Prng, len: usize) -> usize {
    usize::try_from(prng.below(len.max(1) as u64)).unwrap_or(0)
}
