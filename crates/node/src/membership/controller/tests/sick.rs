//! Simulates the controllers of a few nodes in virtual time. One node fails partially and then
//! dies. No slot may lose its last replica, and every slot must soon be served again.
//!
//! A partial failure cuts some of a node's links in one or both directions, or pauses its process.
//! If the fault heals before the node dies, the delayed messages are delivered, as on connections
//! that survive a fault. There is no data, so replicas are simply declared synced.

mod shards;

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::node::Announcement;
use ringhold_cluster::map::{ClusterId, Founding, Map, Settings, SlotConfig};
use ringhold_cluster::meta::Durability;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::replication::{Proposal, Proposals, Want};
use ringhold_types::id::{Generation, Member};
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::super::{Controller, Dialled, Identity, Input, Output, Sender, To};
use super::name;

const SLOTS: u16 = 16;
const MS: u64 = 1_000_000;

struct Host {
    core: Controller,
    nonce: u128,
    raft_id: RaftId,
    is_alive: bool,
}

/// An event delivered to a host.
enum Event {
    Tick,
    Input(Input),
    /// A message from the host with this index. It is delayed while the link is cut.
    Control(usize, Sender, Control),
}

struct World {
    now: Instant,
    number: u64,
    events: BTreeMap<(Instant, u64), (usize, Event)>,
    prng: Prng,
    hosts: Vec<Host>,
    /// Cut links, as (sender, receiver) pairs.
    cut: BTreeSet<(usize, usize)>,
    /// The host whose process is paused.
    stopped: Option<usize>,
    /// Events delayed by a cut link or a pause.
    waiting: Vec<(usize, Event)>,
    /// A sync completes on average once in this many ticks.
    copied_in: u64,
    /// Number of processes that learned that they were declared dead.
    superseded: usize,
    /// Views and migration orders for each host's shards. `None` unless [`shards`] simulates them.
    for_shards: Option<Vec<(usize, Output)>>,
    /// Latest delivery time on each link, used to keep messages in order.
    arrives: BTreeMap<(usize, usize), Instant>,
}

impl World {
    /// Creates a cluster of `nodes` nodes and runs it until every slot has two replicas.
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self::start(seed, nodes, None);
        for _ in 0..200 {
            world.run(50);
            if world.is_whole() {
                return world;
            }
        }
        panic!("the cluster did not become fully replicated: {:?}", world.map());
    }

    /// Creates `nodes` nodes that have just started.
    fn start(seed: u64, nodes: usize, for_shards: Option<Vec<(usize, Output)>>) -> Self {
        let mut world = Self {
            for_shards,
            now: Instant(1000 * MS),
            number: 0,
            events: BTreeMap::new(),
            prng: Prng::new(seed),
            hosts: Vec::new(),
            cut: BTreeSet::new(),
            stopped: None,
            waiting: Vec::new(),
            copied_in: 4,
            superseded: 0,
            arrives: BTreeMap::new(),
        };
        for host in 0..nodes {
            let (nonce, raft_id) = (host as u128 + 1, host as u64 + 1);
            let identity = identity(host, (nonce, raft_id), seed);
            let mut out = Vec::new();
            let core = if host == 0 {
                let settings = Settings { replicas: 2, ..Settings::STANDARD };
                let founding =
                    Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
                Controller::found(world.now, identity, founding, &mut out)
            } else {
                Controller::join(world.now, identity)
            };
            let raft_id = RaftId(raft_id);
            world.hosts.push(Host { core, nonce, raft_id, is_alive: true });
            out.into_iter().for_each(|output| world.carry_out(host, output));
            world.after(0, host, Event::Tick);
        }
        world
    }

    /// Returns the newest map on any live node.
    fn map(&self) -> &Map {
        let alive = self.hosts.iter().filter(|host| host.is_alive);
        alive
            .map(|host| &**host.core.map())
            .max_by_key(|map| map.idx)
            .expect("at least one host is alive")
    }

    fn is_whole(&self) -> bool {
        let is_led = self.hosts.iter().any(|host| {
            let log = host.core.log().filter(|log| log.is_established());
            let voters = if self.hosts.len() < 3 { 1 } else { 3 };
            log.is_some_and(|log| log.membership().voters.len() == voters)
        });
        let is_whole = |config: &SlotConfig| config.isr.len() == 2 && config.filling.is_empty();
        let map = self.map();
        is_led
            && map.members().count() == self.hosts.len()
            && map.slots().all(|slot| is_whole(map.slot(slot)))
            && self.hosts.iter().all(|host| host.core.map().idx == map.idx)
    }

    fn after(&mut self, nanos: u64, host: usize, event: Event) {
        self.number += 1;
        let at = self.now.after(Duration::from_nanos(nanos));
        self.events.insert((at, self.number), (host, event));
    }

    fn run(&mut self, ms: u64) {
        let end = self.now.after(Duration::from_millis(ms));
        while let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= end) {
            let ((at, _), (host, event)) = first.remove_entry();
            self.now = at;
            if self.stopped == Some(host) {
                self.waiting.push((host, event));
            } else if self.hosts[host].is_alive {
                self.happen(host, event);
            }
        }
        self.now = end;
    }

    fn happen(&mut self, host: usize, event: Event) {
        match event {
            Event::Tick => {
                self.after(10 * MS, host, Event::Tick);
                self.step(host, Input::Tick { is_short: false });
                if self.for_shards.is_none() {
                    self.make_copies(host);
                }
            }
            Event::Input(input) => self.step(host, input),
            Event::Control(from, ..) if self.cut.contains(&(from, host)) => {
                self.waiting.push((host, event));
            }
            Event::Control(_, from, control) => self.step(host, Input::Received { from, control }),
        }
    }

    fn step(&mut self, host: usize, input: Input) {
        let mut out = Vec::new();
        self.hosts[host].core.step(self.now, input, &mut out);
        out.into_iter().for_each(|output| self.carry_out(host, output));
    }

    fn host_of(&self, member: Member) -> Option<usize> {
        self.hosts.iter().position(|host| host.core.me() == Some(member))
    }

    fn are_in_touch(&self, one: usize, other: usize) -> bool {
        let is_cut = |pair| self.cut.contains(&pair);
        let is_up = self.hosts[other].is_alive && self.stopped != Some(other);
        is_up && !is_cut((one, other)) && !is_cut((other, one))
    }

    /// Simulates replica sync: after a random delay, a primary proposes adding its reachable
    /// transfer targets.
    fn make_copies(&mut self, host: usize) {
        let view = self.hosts[host].core.view();
        let mut proposals = Proposals::new();
        for slot in view.map.slots().filter(|&slot| view.map.slot(slot).primary == Some(view.me)) {
            for filling in &view.map.slot(slot).filling {
                let (who, stint) = (filling.member, filling.transfer_id);
                if self.host_of(who).is_some_and(|other| self.are_in_touch(host, other)) {
                    proposals
                        .entry(Proposal::Add { who, transfer_id: stint })
                        .or_default()
                        .insert(slot);
                }
            }
        }
        let as_of = view.map.idx;
        if !proposals.is_empty() && self.prng.chance(1, self.copied_in) {
            self.step(host, Input::Propose { proposals, as_of });
        }
    }

    fn carry_out(&mut self, host: usize, output: Output) {
        if let (Some(kept), Output::Publish { .. } | Output::Wish { .. }) =
            (&mut self.for_shards, &output)
        {
            return kept.push((host, output));
        }
        match output {
            Output::Send { to, control } => self.send(host, to, control),
            Output::Publish { view } => {
                let takes = self.prng.below(2 * MS);
                self.after(takes, host, Event::Input(Input::Applied { idx: view.map.idx }));
            }
            Output::Wish { wish } => {
                let proposal = match wish.want {
                    Want::HandOver { to } => Proposal::HandOver { to },
                    Want::Remove { victim } => Proposal::Remove { victim },
                };
                let as_of = wish.batch.as_of;
                let proposals = Proposals::from([(proposal, wish.batch.slots)]);
                self.after(MS, host, Event::Input(Input::Propose { proposals, as_of }));
            }
            Output::Dial { member } => {
                // Look the host up by name, since a new process may have replaced the member.
                let record = self.map().node(member.node).expect("the node is in the map");
                let is_there = |host: &usize| record.name == name(&format!("n{host}"));
                let dialled = (0..self.hosts.len()).find(is_there).expect("every node has a host");
                let (takes, outcome) = if self.are_in_touch(host, dialled) {
                    (MS, Dialled::Answered { nonce: self.hosts[dialled].nonce })
                } else if self.hosts[dialled].is_alive {
                    (1000 * MS, Dialled::Silent)
                } else {
                    (MS, Dialled::Refused)
                };
                self.after(takes, host, Event::Input(Input::Dialled { member, outcome }));
            }
            Output::Call { .. } => {}
            // A reply sent to a joining process can arrive after it has become a member.
            Output::Misbehaved { from: Sender::Stranger(_) } => {}
            Output::Superseded => {
                self.hosts[host].is_alive = false;
                self.superseded += 1;
            }
            Output::Persist { .. } | Output::NameTaken | Output::Misbehaved { .. } => {
                panic!("host {host}: {output:?}")
            }
        }
    }

    fn send(&mut self, host: usize, to: To, control: Control) {
        let Host { core, raft_id, .. } = &self.hosts[host];
        let stranger = Sender::Stranger(host as u64);
        let (from, to) = match to {
            To::Member(member) => {
                (core.me().map_or(stranger, Sender::Member), self.host_of(member))
            }
            To::Voter(id) => {
                let to = self.hosts.iter().position(|other| other.raft_id == id);
                (Sender::Voter(*raft_id), to)
            }
            To::Seeds => (stranger, (0..self.hosts.len()).find(|&seed| seed != host)),
            To::Stranger(to) => (stranger, usize::try_from(to).ok()),
        };
        let Some(to) = to else { return };
        let soonest = self.now.after(Duration::from_nanos(MS / 10 + self.prng.below(MS)));
        let at = self.arrives.entry((host, to)).or_default();
        *at = soonest.max(*at);
        let takes = u64::try_from(at.since(self.now).as_nanos()).expect("the delay fits in a u64");
        self.after(takes, to, Event::Control(host, from, control));
    }

    /// Heals all faults and delivers the delayed events first.
    fn mend(&mut self) {
        self.cut.clear();
        self.stopped = None;
        for (host, event) in std::mem::take(&mut self.waiting) {
            self.after(0, host, event);
        }
    }

    /// Kills a host. If `is_seen`, only its process ends, so peers see their connections refused.
    fn kill(&mut self, victim: usize, is_seen: bool) {
        self.hosts[victim].is_alive = false;
        self.waiting.clear();
        self.events
            .retain(|_, (host, event)| *host != victim || matches!(event, Event::Control(..)));
        let member = self.hosts[victim].core.me().expect("the host is registered");
        for host in (0..self.hosts.len()).filter(|_| is_seen) {
            if !self.cut.contains(&(victim, host)) {
                self.after(MS, host, Event::Input(Input::Refused { member }));
            }
        }
    }

    /// Restarts a host's process. The `late` messages of its predecessor are still delivered.
    fn revive(&mut self, host: usize, late: Vec<(usize, Event)>) {
        let raft_id = 100 + host as u64;
        let (now, nonce, nonce_seed) = (self.now, u128::from(raft_id), self.prng.next_u64());
        let core = Controller::join(now, identity(host, (nonce, raft_id), nonce_seed));
        self.hosts[host] = Host { core, nonce, raft_id: RaftId(raft_id), is_alive: true };
        self.after(0, host, Event::Tick);
        for (to, event) in late {
            let takes = self.prng.below(1000 * MS);
            self.after(takes, to, event);
        }
    }

    /// Kills a host or just its process, and asserts that the cluster recovers.
    fn loses(&mut self, victim: usize) {
        let dead = self.hosts[victim].core.me().expect("the host is registered");
        let is_seen = self.prng.chance(1, 2);
        self.kill(victim, is_seen);
        self.goes_on_without(dead);
    }

    /// Asserts that every slot survives the death of `dead` and fails over to another member.
    fn goes_on_without(&mut self, dead: Member) {
        self.run(5000);
        for slot in self.map().slots() {
            let config = self.map().slot(slot);
            let is_lost = config.isr.iter().all(|&member| member == dead);
            assert!(!is_lost && config.generation == Generation(1), "{slot:?} is lost");
            assert_ne!(config.primary, Some(dead), "{slot:?} is not served");
        }
        assert_eq!(self.superseded, 0, "no live node may be declared dead");
    }

    /// Partitions `host`, in both directions, from all hosts except those in `company`.
    fn keep_with(&mut self, host: usize, company: &[usize]) {
        self.cut.retain(|&(one, other)| one != host && other != host);
        for other in (0..self.hosts.len()).filter(|other| !company.contains(other)) {
            self.cut.extend([(host, other), (other, host)]);
        }
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().for_each(|(to, event)| self.after(0, to, event));
    }

    fn leader(&self) -> Option<usize> {
        let leads = |host: &Host| host.core.log().is_some_and(|log| log.is_established());
        self.hosts.iter().position(leads)
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.prng.below(bound as u64)).expect("the value is below a usize bound")
    }

    /// Pauses a node, or cuts its links to two or more of its heartbeat peers in one or both
    /// directions.
    fn sicken(&mut self, sick: usize) {
        let kind = self.prng.below(4);
        if kind == 3 {
            self.stopped = Some(sick);
            return;
        }
        let me = self.hosts[sick].core.me().expect("the host is registered");
        let peers = neighbors::peers(self.map(), me);
        let mut others: Vec<usize> =
            peers.into_iter().filter_map(|member| self.host_of(member)).collect();
        let kept = self.below(others.len() - 1);
        for _ in 0..kept {
            let at = self.below(others.len());
            others.remove(at);
        }
        for other in others {
            if kind != 0 {
                self.cut.insert((other, sick));
            }
            if kind != 1 {
                self.cut.insert((sick, other));
            }
        }
    }
}

fn identity(host: usize, (nonce, raft_id): (u128, u64), seed: u64) -> Identity {
    Identity {
        name: name(&format!("n{host}")),
        announced: Announcement::of(nonce, raft_id, "peer"),
        seed,
        durability: Durability::Memory,
    }
}

/// Scenario: a node fails partially several times, each about as long as detection takes, and then
/// dies. Syncs may be slow, and the process may restart immediately.
fn falls_sick_again_and_dies(seed: u64) {
    let nodes = 3 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    world.copied_in = [4, 40, 400][world.below(3)];
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| world.prng.chance(2, 3));
    let sick = leader.unwrap_or(any);
    for _ in 0..=world.below(3) {
        world.mend();
        let well_for = world.prng.below(300);
        world.run(well_for);
        world.sicken(sick);
        let sick_for = 200 + world.prng.below(600);
        world.run(sick_for);
    }
    if world.prng.chance(1, 2) {
        world.mend();
        let well_for = world.prng.below(400);
        world.run(well_for);
    }
    let dead = world.hosts[sick].core.me().expect("the host is registered");
    let late = std::mem::take(&mut world.waiting);
    let is_seen = world.prng.chance(1, 2);
    world.kill(sick, is_seen);
    if world.prng.chance(1, 2) {
        world.mend();
        let late = late.into_iter().filter(|(to, _)| *to != sick).collect();
        world.revive(sick, late);
    }
    world.goes_on_without(dead);
}

/// Scenario: more nodes become unresponsive at once than may be declared dead without an operator.
/// They then return one at a time.
fn many_are_silent_together(seed: u64) {
    let nodes = 5;
    let mut world = World::new(seed, nodes);
    // Partition all non-voters and, for half of the seeds, one voter.
    let voters =
        world.hosts[0].core.log().expect("the first node has a log").membership().voters.clone();
    let votes = |host: &usize| voters.contains(&world.hosts[*host].raft_id);
    let mut silent: Vec<usize> = (0..nodes).filter(|host| !votes(host)).collect();
    silent.extend((0..nodes).find(votes).filter(|_| seed.is_multiple_of(2)));
    let mut rest: Vec<usize> = (0..nodes).filter(|host| !silent.contains(host)).collect();
    assert!(
        silent.len() > (nodes / 3).max(1),
        "the partition exceeds the limit for automatic removal"
    );
    for &host in &silent {
        world.keep_with(host, &silent);
    }
    let silent_for = 16_000 + world.prng.below(4000);
    world.run(silent_for);
    while let Some(host) = silent.pop() {
        rest.push(host);
        world.keep_with(host, &rest);
        let pause = world.prng.below(4000);
        world.run(pause);
    }
    world.run(5000);
    assert_eq!(world.superseded, 0, "only an operator may declare many nodes dead at once");
}

#[test]
fn many_that_are_silent_together_are_members_still() {
    (0..30).for_each(many_are_silent_together);
}

/// Scenario: the leader of two nodes is paused, possibly for longer than it takes to declare a node
/// dead.
fn the_leader_stands_still(seed: u64) {
    let mut world = World::new(seed, 2);
    world.stopped = world.leader();
    let still_for = world.prng.below(30_000);
    world.run(still_for);
    world.mend();
    world.run(5000);
    assert_eq!(world.superseded, 0, "the follower must not be declared dead");
}

/// Scenario: a node, usually the leader, has a permanent partial failure. Soon, all replicas of
/// each slot must be able to reach each other.
fn stays_sick(seed: u64) {
    let nodes = 4 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| world.prng.chance(3, 4));
    world.sicken(leader.unwrap_or(any));
    world.run(5000);
    let map = world.map();
    for slot in map.slots() {
        let hosts: Vec<Option<usize>> =
            map.slot(slot).isr.iter().map(|&member| world.host_of(member)).collect();
        let are_in_touch = hosts.iter().all(|&one| {
            hosts.iter().all(|&other| {
                one.zip(other).is_some_and(|(one, other)| world.are_in_touch(one, other))
            })
        });
        let config = map.slot(slot);
        let is_there = config.primary.is_some() && config.generation == Generation(1);
        assert!(is_there && are_in_touch, "{slot:?}: {config:?}");
    }
}

/// Scenario: a node dies after a while and restarts as a new incarnation.
fn somebody_comes_back(seed: u64) {
    let nodes = 2 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let pause = world.prng.below(20_000);
    world.run(pause);
    let leader = world.leader().expect("a healthy cluster has a leader");
    let others: Vec<usize> = (0..nodes).filter(|&host| host != leader).collect();
    let who = others[world.below(others.len())];
    let is_seen = world.prng.chance(1, 2);
    world.kill(who, is_seen);
    let gone_for = world.prng.below(1000);
    world.run(gone_for);
    world.revive(who, Vec::new());
    world.run(5000);
    assert_eq!(world.superseded, 0, "a newly registered node must not be declared dead");
    assert_eq!(world.map().members().count(), nodes);
}

/// Scenario: the leader fails partially and dies just as that is detected. Syncs are slow.
fn the_leader_dies_when_it_is_noticed(seed: u64) {
    let mut world = World::new(seed, 5);
    world.copied_in = 400;
    let leader = world.leader().expect("a healthy cluster has a leader");
    world.sicken(leader);
    let noticed = 450 + world.prng.below(250);
    world.run(noticed);
    let dead = world.hosts[leader].core.me().expect("the host is registered");
    let is_seen = world.prng.chance(1, 2);
    world.kill(leader, is_seen);
    world.goes_on_without(dead);
}

/// Scenario: the non-voter of two nodes stops receiving messages and then dies.
fn one_of_two_is_deaf_and_dies(seed: u64) {
    let mut world = World::new(seed, 2);
    let well_for = 500 + world.prng.below(500);
    world.run(well_for);
    world.cut.insert((0, 1));
    let deaf_for = world.prng.below(2500);
    world.run(deaf_for);
    world.loses(1);
}

/// Scenario: the leader stops receiving from two peers, losing the second before it suspects the
/// first, and then dies. Syncs are slow.
fn the_leader_falls_sick_link_by_link(seed: u64) {
    let nodes = 4 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    world.run(1000);
    world.copied_in = 400;
    let leader = world.leader().expect("a healthy cluster has a leader");
    let me = world.hosts[leader].core.me().expect("the host is registered");
    let mut peers: Vec<usize> =
        neighbors::peers(world.map(), me).into_iter().filter_map(|it| world.host_of(it)).collect();
    for ms_max in [400, 1500] {
        let lost = peers.swap_remove(world.below(peers.len()));
        world.cut.insert((lost, leader));
        let ms = world.prng.below(ms_max);
        world.run(ms);
    }
    world.loses(leader);
}

/// Scenario: a node fails partially and then dies. The seed selects the node, the fault, its
/// duration and the kind of death.
fn falls_sick_and_dies(seed: u64) {
    let nodes = 3 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| seed.is_multiple_of(2));
    let sick = leader.unwrap_or(any);
    world.sicken(sick);
    let sick_for = world.prng.below(2500);
    world.run(sick_for);
    if world.prng.chance(1, 2) {
        world.mend();
        let well_for = world.prng.below(400);
        world.run(well_for);
    }
    let is_seen = world.prng.chance(1, 2);
    let dead = world.hosts[sick].core.me().expect("the host is registered");
    world.kill(sick, is_seen);
    world.goes_on_without(dead);
}

#[test]
fn a_sick_node_that_dies_takes_no_slot_with_it() {
    (0..30).for_each(falls_sick_and_dies);
    (0..30).for_each(falls_sick_again_and_dies);
    (0..30).for_each(one_of_two_is_deaf_and_dies);
    (0..30).for_each(the_leader_falls_sick_link_by_link);
    (0..30).for_each(the_leader_dies_when_it_is_noticed);
}

#[test]
fn a_node_that_stays_sick_keeps_no_slot_from_being_served() {
    (0..30).for_each(stays_sick);
}

#[test]
fn nobody_is_dead_who_was_not_silent() {
    (0..30).for_each(the_leader_stands_still);
    (0..30).for_each(somebody_comes_back);
}

/// Disabling any one of these rules must fail at least one of many seeds.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_when_a_node_falls_sick_and_dies() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    for rule in [Rule::Arbitration, Rule::RoundTrip, Rule::ElectionHold] {
        fails_within(1000, rule, falls_sick_and_dies);
    }
    fails_within(1000, Rule::ElectionHold, the_leader_dies_when_it_is_noticed);
    fails_within(1000, Rule::AccusationLapse, falls_sick_again_and_dies);
    fails_within(1000, Rule::RightToAccuse, one_of_two_is_deaf_and_dies);
    fails_within(1000, Rule::LeaderHold, the_leader_falls_sick_link_by_link);
    fails_within(1000, Rule::Abdication, stays_sick);
    fails_within(1000, Rule::LateLeader, the_leader_stands_still);
    fails_within(1000, Rule::ClocksAfresh, somebody_comes_back);
    for rule in [Rule::ManySilent, Rule::SilenceAfresh] {
        fails_within(1000, rule, many_are_silent_together);
    }
}
