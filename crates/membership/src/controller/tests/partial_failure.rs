//! Simulates the controllers of a few nodes in virtual time. One node fails partially and then
//! dies. No slot may lose its last replica, and every slot must soon be served again.
//!
//! A partial failure cuts some of a node's links in one or both directions, or pauses its process.
//! If the fault heals before the node dies, the delayed messages are delivered, as on connections
//! that survive a fault. There is no data, so replicas are simply declared synced.

mod idle;
mod shards;

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::neighbors;
use ringhold_cluster::map::node::Registration;
use ringhold_cluster::map::{BootstrapParams, ClusterId, Map, Settings, SlotConfig};
use ringhold_cluster::meta::Durability;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::replication::message::{Body, Message};
use ringhold_cluster::replication::{MigrationStep, Proposal, Proposals};
use ringhold_types::id::{Generation, Member};
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::super::takeover::PAIR_SLACK;
use super::super::{Controller, Destination, Identity, Input, Output, ProbeOutcome, Sender};
use super::name;

const SLOTS: u16 = 16;
const MS: u64 = 1_000_000;

struct Host {
    controller: Controller,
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
    paused: Option<usize>,
    /// Events delayed by a cut link or a pause.
    waiting: Vec<(usize, Event)>,
    /// A sync completes on average once in this many ticks.
    sync_ticks_mean: u64,
    /// The time that every message takes in addition.
    delay_ms: u64,
    /// Number of processes that learned that they were declared dead.
    superseded: usize,
    /// Views and migration orders for each host's shards. `None` unless [`shards`] simulates them.
    for_shards: Option<Vec<(usize, Output)>>,
    /// Latest delivery time on each link, used to keep messages in order.
    last_delivery: BTreeMap<(usize, usize), Instant>,
}

impl World {
    /// Creates a cluster of `nodes` nodes and runs it until every slot has two replicas.
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self::start(seed, nodes, None);
        for _ in 0..200 {
            world.run(50);
            if world.is_fully_replicated() {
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
            paused: None,
            waiting: Vec::new(),
            sync_ticks_mean: 4,
            delay_ms: 0,
            superseded: 0,
            last_delivery: BTreeMap::new(),
        };
        for host in 0..nodes {
            let (nonce, raft_id) = (host as u128 + 1, host as u64 + 1);
            let identity = identity(host, nonce, raft_id, seed);
            let mut out = Vec::new();
            let controller = if host == 0 {
                let settings = Settings { replicas: 2, ..Settings::DEFAULT };
                let bootstrap =
                    BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
                Controller::bootstrap(world.now, identity, bootstrap, &mut out)
            } else {
                Controller::join(world.now, identity)
            };
            let raft_id = RaftId(raft_id);
            world.hosts.push(Host { controller, nonce, raft_id, is_alive: true });
            out.into_iter().for_each(|output| world.handle_output(host, output));
            world.schedule(0, host, Event::Tick);
        }
        world
    }

    /// Returns the newest map on any live node.
    fn map(&self) -> &Map {
        let alive = self.hosts.iter().filter(|host| host.is_alive);
        alive
            .map(|host| &**host.controller.map())
            .max_by_key(|map| map.idx)
            .expect("at least one host is alive")
    }

    fn is_fully_replicated(&self) -> bool {
        let has_leader = self.hosts.iter().any(|host| {
            let log = host.controller.log().filter(|log| log.is_established());
            let voters = if self.hosts.len() < 3 { 1 } else { 3 };
            log.is_some_and(|log| log.membership().voters.len() == voters)
        });
        let is_fully_replicated =
            |config: &SlotConfig| config.isr.len() == 2 && config.transfer_targets.is_empty();
        let map = self.map();
        has_leader
            && map.members().count() == self.hosts.len()
            && map.slots().all(|slot| is_fully_replicated(map.slot(slot)))
            && self.hosts.iter().all(|host| host.controller.map().idx == map.idx)
    }

    fn schedule(&mut self, nanos: u64, host: usize, event: Event) {
        self.number += 1;
        let at = self.now.after(Duration::from_nanos(nanos));
        self.events.insert((at, self.number), (host, event));
    }

    fn run(&mut self, ms: u64) {
        let end = self.now.after(Duration::from_millis(ms));
        while let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= end) {
            let ((at, _), (host, event)) = first.remove_entry();
            self.now = at;
            if self.paused == Some(host) {
                self.waiting.push((host, event));
            } else if self.hosts[host].is_alive {
                self.handle_event(host, event);
            }
        }
        self.now = end;
    }

    fn handle_event(&mut self, host: usize, event: Event) {
        match event {
            Event::Tick => {
                self.schedule(10 * MS, host, Event::Tick);
                if self.hosts[host].controller.is_tick_due(self.now) {
                    self.step(host, Input::Tick { is_low_on_memory: false });
                }
                if self.for_shards.is_none() {
                    self.sync_replicas(host);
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
        self.hosts[host].controller.step(self.now, input, &mut out);
        out.into_iter().for_each(|output| self.handle_output(host, output));
    }

    fn host_of(&self, member: Member) -> Option<usize> {
        self.hosts.iter().position(|host| host.controller.me() == Some(member))
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        let is_cut = |pair| self.cut.contains(&pair);
        let is_up = self.hosts[other].is_alive && self.paused != Some(other);
        is_up && !is_cut((one, other)) && !is_cut((other, one))
    }

    /// Simulates replica sync: after a random delay, a primary proposes adding its reachable
    /// transfer targets.
    fn sync_replicas(&mut self, host: usize) {
        let view = self.hosts[host].controller.view();
        let mut proposals = Proposals::new();
        for slot in view.map.slots().filter(|&slot| view.map.slot(slot).primary == Some(view.me)) {
            for target in &view.map.slot(slot).transfer_targets {
                let (member, transfer_id) = (target.member, target.transfer_id);
                if self.host_of(member).is_some_and(|other| self.are_connected(host, other)) {
                    proposals
                        .entry(Proposal::Add { target: member, transfer_id })
                        .or_default()
                        .insert(slot);
                }
            }
        }
        let as_of = view.map.idx;
        if !proposals.is_empty() && self.prng.chance(1, self.sync_ticks_mean) {
            self.step(host, Input::Propose { proposals, as_of });
        }
    }

    fn handle_output(&mut self, host: usize, output: Output) {
        if let (Some(kept), Output::Publish { .. } | Output::Migrate { .. }) =
            (&mut self.for_shards, &output)
        {
            return kept.push((host, output));
        }
        match output {
            Output::Send { to, control } => self.send(host, to, control),
            Output::Publish { view } => {
                let delay = self.prng.below(2 * MS);
                self.schedule(delay, host, Event::Input(Input::Applied { idx: view.map.idx }));
            }
            Output::Migrate { order } => {
                let proposal = match order.action {
                    MigrationStep::HandOver { to } => Proposal::HandOver { to },
                    MigrationStep::Remove { victim } => Proposal::Remove { victim },
                };
                let as_of = order.batch.as_of;
                let proposals = Proposals::from([(proposal, order.batch.slots)]);
                self.schedule(MS, host, Event::Input(Input::Propose { proposals, as_of }));
            }
            Output::Probe { member } => {
                // Look the host up by name, since a new process may have replaced the member.
                let record = self.map().node(member.node).expect("the node is in the map");
                let is_there = |host: &usize| record.name == name(&format!("n{host}"));
                let probed = (0..self.hosts.len()).find(is_there).expect("every node has a host");
                let (delay, outcome) = if self.are_connected(host, probed) {
                    (MS, ProbeOutcome::Replied { nonce: self.hosts[probed].nonce })
                } else if self.hosts[probed].is_alive {
                    (1000 * MS, ProbeOutcome::Unresponsive)
                } else {
                    (MS, ProbeOutcome::Refused)
                };
                self.schedule(delay, host, Event::Input(Input::Probed { member, outcome }));
            }
            Output::SendData { to, message: Message { body: Body::Probe { sent_at, .. }, .. } } => {
                if self.host_of(to).is_some_and(|other| self.are_connected(host, other)) {
                    self.hosts[host].controller.view().leases.note_probe(to, Instant(sent_at));
                }
            }
            Output::Recall { .. } | Output::Survey { .. } => {}
            // A reply sent to a joining process can arrive after it has become a member.
            Output::ProtocolViolation { from: Sender::Unregistered(_) } => {}
            Output::Superseded => {
                self.hosts[host].is_alive = false;
                self.superseded += 1;
            }
            Output::Persist { .. }
            | Output::NameTaken
            | Output::Outdated { .. }
            | Output::KillScripts
            | Output::SendData { .. }
            | Output::ProtocolViolation { .. }
            | Output::LogViolation { .. }
            | Output::VoterMoved { .. }
            | Output::OtherCluster { .. }
            | Output::Displaced { .. }
            | Output::RestartedEmpty
            | Output::QuorumGone
            | Output::Rejoin { .. } => {
                panic!("host {host}: {output:?}")
            }
        }
    }

    fn send(&mut self, host: usize, to: Destination, control: Control) {
        let Host { controller, raft_id, .. } = &self.hosts[host];
        let stranger = Sender::Unregistered(host as u64);
        let (from, to) = match to {
            Destination::Member(member) => {
                (controller.me().map_or(stranger, Sender::Member), self.host_of(member))
            }
            Destination::Voter(id) => {
                let to = self.hosts.iter().position(|other| other.raft_id == id);
                (Sender::Voter(*raft_id), to)
            }
            Destination::Seeds => (stranger, (0..self.hosts.len()).find(|&seed| seed != host)),
            Destination::Unregistered(to) => (stranger, usize::try_from(to).ok()),
        };
        let Some(to) = to else { return };
        let soonest = self
            .now
            .after(Duration::from_nanos(self.delay_ms * MS + MS / 10 + self.prng.below(MS)));
        let at = self.last_delivery.entry((host, to)).or_default();
        *at = soonest.max(*at);
        let delay = u64::try_from(at.since(self.now).as_nanos()).expect("the delay fits in a u64");
        self.schedule(delay, to, Event::Control(host, from, control));
    }

    /// Heals all faults and delivers the delayed events first.
    fn heal(&mut self) {
        self.cut.clear();
        self.paused = None;
        for (host, event) in std::mem::take(&mut self.waiting) {
            self.schedule(0, host, event);
        }
    }

    /// Kills a host. If `is_process_only`, only its process ends, so peers see their connections
    /// refused.
    fn kill(&mut self, victim: usize, is_process_only: bool) {
        self.hosts[victim].is_alive = false;
        self.waiting.clear();
        self.events
            .retain(|_, (host, event)| *host != victim || matches!(event, Event::Control(..)));
        let member = self.hosts[victim].controller.me().expect("the host is registered");
        for host in (0..self.hosts.len()).filter(|_| is_process_only) {
            if !self.cut.contains(&(victim, host)) {
                // A peer dials again only after it has read the connection to its end.
                let last = self.last_delivery.get(&(victim, host)).copied().unwrap_or_default();
                let delay = u64::try_from(last.since(self.now).as_nanos()).expect("it is short");
                self.schedule(delay + MS, host, Event::Input(Input::Refused { member }));
            }
        }
    }

    /// Restarts a host's process. The `late` messages of its predecessor are still delivered.
    fn restart(&mut self, host: usize, late: Vec<(usize, Event)>) {
        let raft_id = 100 + host as u64;
        let (now, nonce, nonce_seed) = (self.now, u128::from(raft_id), self.prng.next_u64());
        let controller = Controller::join(now, identity(host, nonce, raft_id, nonce_seed));
        self.hosts[host] = Host { controller, nonce, raft_id: RaftId(raft_id), is_alive: true };
        self.schedule(0, host, Event::Tick);
        for (to, event) in late {
            let delay = self.prng.below(1000 * MS);
            self.schedule(delay, to, event);
        }
    }

    /// Kills a host or just its process, and asserts that the cluster recovers.
    fn kill_and_check(&mut self, victim: usize) {
        let dead = self.hosts[victim].controller.me().expect("the host is registered");
        let is_process_only = self.prng.chance(1, 2);
        self.kill(victim, is_process_only);
        self.assert_recovers_without(dead);
    }

    /// Asserts that every slot survives the death of `dead` and fails over to another member.
    fn assert_recovers_without(&mut self, dead: Member) {
        self.run(5000);
        for slot in self.map().slots() {
            let config = self.map().slot(slot);
            let is_lost = config.isr.iter().all(|&member| member == dead);
            assert!(!is_lost && config.generation == Generation(1), "{slot:?} is lost");
            assert_ne!(config.primary, Some(dead), "{slot:?} is not served");
        }
        assert_eq!(self.superseded, 0, "no live node may be declared dead");
    }

    /// Partitions `host`, in both directions, from all hosts except those in `reachable`.
    fn restrict_links(&mut self, host: usize, reachable: &[usize]) {
        self.cut.retain(|&(one, other)| one != host && other != host);
        for other in (0..self.hosts.len()).filter(|other| !reachable.contains(other)) {
            self.cut.extend([(host, other), (other, host)]);
        }
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().for_each(|(to, event)| self.schedule(0, to, event));
    }

    fn leader(&self) -> Option<usize> {
        let leads = |host: &Host| host.controller.log().is_some_and(|log| log.is_established());
        self.hosts.iter().position(leads)
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.prng.below(bound as u64)).expect("the value is below a usize bound")
    }

    /// Pauses a node, or cuts its links to two or more of its heartbeat peers in one or both
    /// directions.
    fn inject_partial_failure(&mut self, faulty: usize) {
        let kind = self.prng.below(4);
        if kind == 3 {
            self.paused = Some(faulty);
            return;
        }
        let me = self.hosts[faulty].controller.me().expect("the host is registered");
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
                self.cut.insert((other, faulty));
            }
            if kind != 1 {
                self.cut.insert((faulty, other));
            }
        }
    }
}

fn identity(host: usize, nonce: u128, raft_id: u64, seed: u64) -> Identity {
    Identity {
        name: name(&format!("n{host}")),
        announced: Registration::of(nonce, raft_id, "peer"),
        seed,
        durability: Durability::Memory,
        rebuild_delay: Duration::ZERO,
        stall_allowance: Duration::ZERO,
    }
}

/// Scenario: a node fails partially several times, each about as long as detection takes, and then
/// dies. Syncs may be slow, and the process may restart immediately.
fn repeated_partial_failure_then_death(seed: u64) {
    let nodes = 3 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    world.sync_ticks_mean = [4, 40, 400][world.below(3)];
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| world.prng.chance(2, 3));
    let faulty = leader.unwrap_or(any);
    for _ in 0..=world.below(3) {
        world.heal();
        let healthy_ms = world.prng.below(300);
        world.run(healthy_ms);
        world.inject_partial_failure(faulty);
        let faulty_ms = 200 + world.prng.below(600);
        world.run(faulty_ms);
    }
    if world.prng.chance(1, 2) {
        world.heal();
        let healthy_ms = world.prng.below(400);
        world.run(healthy_ms);
    }
    let dead = world.hosts[faulty].controller.me().expect("the host is registered");
    let late = std::mem::take(&mut world.waiting);
    let is_process_only = world.prng.chance(1, 2);
    world.kill(faulty, is_process_only);
    if world.prng.chance(1, 2) {
        world.heal();
        let late = late.into_iter().filter(|(to, _)| *to != faulty).collect();
        world.restart(faulty, late);
    }
    world.assert_recovers_without(dead);
}

/// Scenario: more nodes become unresponsive at once than may be declared dead without an operator.
/// They then return one at a time.
fn many_nodes_are_unresponsive(seed: u64) {
    let nodes = 5;
    let mut world = World::new(seed, nodes);
    // Partition all non-voters and, for half of the seeds, one voter.
    let voters = world.hosts[0]
        .controller
        .log()
        .expect("the first node has a log")
        .membership()
        .voters
        .clone();
    let votes = |host: &usize| voters.contains(&world.hosts[*host].raft_id);
    let mut unresponsive: Vec<usize> = (0..nodes).filter(|host| !votes(host)).collect();
    unresponsive.extend((0..nodes).find(votes).filter(|_| seed.is_multiple_of(2)));
    let mut rest: Vec<usize> = (0..nodes).filter(|host| !unresponsive.contains(host)).collect();
    assert!(
        unresponsive.len() > (nodes / 3).max(1),
        "the partition exceeds the limit for automatic removal"
    );
    for &host in &unresponsive {
        world.restrict_links(host, &unresponsive);
    }
    let unresponsive_ms = 16_000 + world.prng.below(4000);
    world.run(unresponsive_ms);
    while let Some(host) = unresponsive.pop() {
        rest.push(host);
        world.restrict_links(host, &rest);
        let pause = world.prng.below(4000);
        world.run(pause);
    }
    world.run(5000);
    assert_eq!(world.superseded, 0, "only an operator may declare many nodes dead at once");
}

#[test]
fn many_unresponsive_nodes_are_not_declared_dead() {
    (0..30).for_each(many_nodes_are_unresponsive);
}

/// Scenario: the leader of two nodes is paused, possibly for longer than it takes to declare a node
/// dead.
fn leader_is_paused(seed: u64) {
    let mut world = World::new(seed, 2);
    world.paused = world.leader();
    let paused_ms = world.prng.below(30_000);
    world.run(paused_ms);
    world.heal();
    world.run(5000);
    assert_eq!(world.superseded, 0, "the follower must not be declared dead");
}

/// Scenario: a node, usually the leader, has a permanent partial failure. Soon, all replicas of
/// each slot must be able to reach each other.
fn permanent_partial_failure(seed: u64) {
    let nodes = 4 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| world.prng.chance(3, 4));
    world.inject_partial_failure(leader.unwrap_or(any));
    world.run(5000);
    let map = world.map();
    for slot in map.slots() {
        let hosts: Vec<Option<usize>> =
            map.slot(slot).isr.iter().map(|&member| world.host_of(member)).collect();
        let are_connected = hosts.iter().all(|&one| {
            hosts.iter().all(|&other| {
                one.zip(other).is_some_and(|(one, other)| world.are_connected(one, other))
            })
        });
        let config = map.slot(slot);
        let is_there = config.primary.is_some() && config.generation == Generation(1);
        assert!(is_there && are_connected, "{slot:?}: {config:?}");
    }
}

/// Scenario: a node dies after a while and restarts as a new incarnation.
fn node_restarts(seed: u64) {
    let nodes = 2 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let pause = world.prng.below(20_000);
    world.run(pause);
    let leader = world.leader().expect("a healthy cluster has a leader");
    let others: Vec<usize> = (0..nodes).filter(|&host| host != leader).collect();
    let member = others[world.below(others.len())];
    let is_process_only = world.prng.chance(1, 2);
    world.kill(member, is_process_only);
    let gone_for = world.prng.below(1000);
    world.run(gone_for);
    world.restart(member, Vec::new());
    world.run(5000);
    assert_eq!(world.superseded, 0, "a newly registered node must not be declared dead");
    assert_eq!(world.map().members().count(), nodes);
}

/// Scenario: the leader fails partially and dies just as that is detected. Syncs are slow.
fn leader_dies_during_detection(seed: u64) {
    let mut world = World::new(seed, 5);
    world.sync_ticks_mean = 400;
    let leader = world.leader().expect("a healthy cluster has a leader");
    world.inject_partial_failure(leader);
    let noticed = 450 + world.prng.below(250);
    world.run(noticed);
    let dead = world.hosts[leader].controller.me().expect("the host is registered");
    let is_process_only = world.prng.chance(1, 2);
    world.kill(leader, is_process_only);
    world.assert_recovers_without(dead);
}

/// Scenario: the non-voter of two nodes stops receiving messages and then dies.
fn follower_stops_receiving_then_dies(seed: u64) {
    let mut world = World::new(seed, 2);
    let healthy_ms = 500 + world.prng.below(500);
    world.run(healthy_ms);
    world.cut.insert((0, 1));
    // Two nodes take longer than others to suspect each other.
    let slack_ms = u64::try_from(PAIR_SLACK.as_millis()).expect("the slack is short");
    let deaf_for = world.prng.below(slack_ms + 2500);
    world.run(deaf_for);
    world.kill_and_check(1);
}

/// Scenario: the leader stops receiving from two peers, losing the second before it suspects the
/// first, and then dies. Syncs are slow.
fn leader_loses_links_one_by_one(seed: u64) {
    let nodes = 4 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    world.run(1000);
    world.sync_ticks_mean = 400;
    let leader = world.leader().expect("a healthy cluster has a leader");
    let me = world.hosts[leader].controller.me().expect("the host is registered");
    let mut peers: Vec<usize> =
        neighbors::peers(world.map(), me).into_iter().filter_map(|it| world.host_of(it)).collect();
    for ms_max in [400, 1500] {
        let lost = peers.swap_remove(world.below(peers.len()));
        world.cut.insert((lost, leader));
        let ms = world.prng.below(ms_max);
        world.run(ms);
    }
    world.kill_and_check(leader);
}

/// Scenario: a node fails partially and then dies. The seed selects the node, the fault, its
/// duration and the kind of death.
fn partial_failure_then_death(seed: u64) {
    let nodes = 3 + usize::try_from(seed % 3).expect("the value is small");
    let mut world = World::new(seed, nodes);
    let any = world.below(nodes);
    let leader = world.leader().filter(|_| seed.is_multiple_of(2));
    let faulty = leader.unwrap_or(any);
    world.inject_partial_failure(faulty);
    let faulty_ms = world.prng.below(2500);
    world.run(faulty_ms);
    if world.prng.chance(1, 2) {
        world.heal();
        let healthy_ms = world.prng.below(400);
        world.run(healthy_ms);
    }
    let is_process_only = world.prng.chance(1, 2);
    let dead = world.hosts[faulty].controller.me().expect("the host is registered");
    world.kill(faulty, is_process_only);
    world.assert_recovers_without(dead);
}

#[test]
fn partial_failure_then_death_loses_no_slot() {
    (0..30).for_each(partial_failure_then_death);
    (0..30).for_each(repeated_partial_failure_then_death);
    (0..30).for_each(follower_stops_receiving_then_dies);
    (0..30).for_each(leader_loses_links_one_by_one);
    (0..30).for_each(leader_dies_during_detection);
}

#[test]
fn silent_node_fails_over_when_all_links_are_long() {
    for (seed, delay_ms) in (0..).zip([30, 50, 70, 90].repeat(3)) {
        let mut world = World::new(seed, 3);
        world.delay_ms = delay_ms;
        world.run(3000);
        let victim = world.below(3);
        let dead = world.hosts[victim].controller.me().expect("the host is registered");
        world.kill(victim, false);
        world.assert_recovers_without(dead);
    }
}

#[test]
fn slots_stay_available_under_permanent_partial_failure() {
    (0..30).for_each(permanent_partial_failure);
}

#[test]
fn responsive_nodes_are_never_declared_dead() {
    (0..30).for_each(leader_is_paused);
    (0..30).for_each(node_restarts);
}

/// Disabling any one of these rules must fail at least one of many seeds.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_when_a_node_falls_sick_and_dies() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    for rule in [Rule::Arbitration, Rule::RoundTrip, Rule::ElectionHold] {
        fails_within(1000, rule, partial_failure_then_death);
    }
    fails_within(1000, Rule::ElectionHold, leader_dies_during_detection);
    fails_within(1000, Rule::ReportWithdrawal, repeated_partial_failure_then_death);
    fails_within(1000, Rule::ReportNeedsLeader, follower_stops_receiving_then_dies);
    fails_within(1000, Rule::LeaderHold, leader_loses_links_one_by_one);
    fails_within(1000, Rule::LeaderStepDown, permanent_partial_failure);
    fails_within(1000, Rule::StalledLeader, leader_is_paused);
    fails_within(1000, Rule::TimerAtRegistration, node_restarts);
    for rule in [Rule::MassFailure, Rule::MassFailureRestart] {
        fails_within(1000, rule, many_nodes_are_unresponsive);
    }
}
