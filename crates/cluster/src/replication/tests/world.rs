//! A discrete-event simulation of the nodes, their network, the map service and the clients.
//!
//! Clients operate on counters: an increment returns the new value, and a read returns the current
//! one. It is an anomaly if two increments return the same value, if a reply is lower than one that
//! completed before its request began, or if an acknowledged value is missing at the end. Each
//! generation of a slot is checked separately.

mod faults;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use ringhold_types::id::{Generation, Incarnation, MapIdx, Member, NodeId};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Instant;

use super::super::{
    Additions, Event, Executed, MigrationStep, Outbox, Phase, Proposal, Proposals, Release,
    Replicas, Role, Ticket,
};
use super::counters::{Counters, KEYS, effect};
use super::fault_profiles::{FaultRates, Profile, RareDelay};
use super::replies::{Replies, Reply, check_generations, check_order};
use crate::failover::detector::{HeartbeatMessage, Heartbeats, LocalStatus, Reaction};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::view::{Leases, View};
use crate::map::{BootstrapParams, ClusterId, Map, Settings};
use crate::replication::WaitingReply;
use crate::replication::message::{Message, Stamp};

/// Each node runs a single shard, which holds four slots.
const SHARDS: usize = 4096;
const MS: u64 = 1_000_000;
/// One tenth of the real durations, because runs are short.
const META_LEASE: u64 = 1_000 * MS;
const META_DEAD: u64 = 1_500 * MS;
/// A key that no client uses, so evicting it does not affect the checks.
const EVICTED: u64 = KEYS;

struct Node {
    view: Arc<View>,
    replicas: Replicas,
    store: Counters,
    heartbeats: Heartbeats,
    proposed_at: BTreeMap<Proposal, u64>,
    reported_at: BTreeMap<Member, u64>,
    tickets: BTreeMap<Ticket, Request>,
    is_paused: bool,
}

/// A client request in flight.
#[derive(Clone, Copy, Debug)]
struct Request {
    client: usize,
    slot: Slot,
    key: u64,
    is_read: bool,
    began: u64,
    value: u64,
    generation: Generation,
}

enum SimEvent {
    Data(Member, Member, u64, Message),
    Heartbeat(Member, Member, u64, HeartbeatMessage),
    Tick(Member),
    Map(Member, Arc<Map>),
    Propose(Command),
    Reconnected(Member, Member),
    Meta,
    Client(usize),
    Fault,
}

pub(super) struct World {
    now: u64,
    number: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, SimEvent>,
    prng: Prng,
    profile: Profile,
    rates: FaultRates,
    map: Arc<Map>,
    /// The Raft term of the metadata leader.
    term: u64,
    nodes: BTreeMap<Member, Node>,
    /// Directed links (from, to) that are down.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The current connection number of each link. Messages sent on an older connection are lost.
    connection: BTreeMap<(NodeId, NodeId), u64>,
    /// The latest arrival time on each link, which keeps its messages in order.
    arrives: BTreeMap<(NodeId, NodeId), u64>,
    dead: BTreeSet<NodeId>,
    replies: Replies,
    /// Number of increments that may have taken effect, which excludes those reported as not
    /// executed.
    executed: BTreeMap<(Slot, u64, Generation), u64>,
    clients: Vec<Option<Slot>>,
    tickets: u64,
    /// When the metadata leader last heard from each node.
    heard_at: BTreeMap<NodeId, u64>,
    /// Nodes that cannot reach the metadata leader.
    without_leader: BTreeSet<NodeId>,
    healed_at: u64,
    is_healing: bool,
    digest: u64,
}

pub(super) fn announced(nonce: u128) -> Box<Registration> {
    Box::new(Registration::of(nonce, 1, "peer"))
}

fn slots() -> impl Iterator<Item = Slot> {
    (0..4).filter_map(|nth| Slot::new(nth * 4096))
}

impl World {
    pub(super) fn new(seed: u64, profile: Profile) -> Self {
        let mut prng = Prng::new(seed);
        let nodes = 3 + u32::try_from(prng.below(3)).expect("few");
        let replicas = if prng.chance(1, 3) { 3 } else { 2 };
        let rates = FaultRates::of(profile, &mut prng);
        let is_auto_reset = profile == Profile::Outage;
        let settings = Settings { replicas, is_auto_reset, ..Settings::DEFAULT };
        let bootstrap =
            BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
        let name = |node: u32| NodeName::new(&format!("n{node}")).expect("the name is valid");
        let map = Arc::new(Map::bootstrap(bootstrap, name(1), *announced(1)));
        let mut world = Self {
            now: 1_000 * MS,
            number: 0,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            prng,
            profile,
            rates,
            map,
            term: 1,
            nodes: BTreeMap::new(),
            cut: BTreeSet::new(),
            connection: BTreeMap::new(),
            arrives: BTreeMap::new(),
            dead: BTreeSet::new(),
            replies: BTreeMap::new(),
            executed: BTreeMap::new(),
            clients: vec![None; rates.clients],
            tickets: 0,
            heard_at: BTreeMap::new(),
            without_leader: BTreeSet::new(),
            healed_at: 0,
            is_healing: false,
            digest: 0,
        };
        world.start(Member { node: NodeId(1), incarnation: Incarnation(1) });
        for node in 2..=nodes {
            let announced = announced(u128::from(node));
            let after = Incarnation(0);
            world.commit(&Command::Register { name: name(node), after, announced });
            world.start(Member { node: NodeId(node), incarnation: Incarnation(1) });
        }
        world.schedule(0, SimEvent::Meta);
        world.schedule(3_000 * MS, SimEvent::Fault);
        for client in 0..world.clients.len() {
            world.schedule(0, SimEvent::Client(client));
        }
        world
    }

    fn schedule(&mut self, delay: u64, event: SimEvent) {
        self.number += 1;
        self.queue.push(Reverse((self.now + delay, self.number)));
        self.events.insert(self.number, event);
    }

    /// Draws a delay of up to `short_ms`, or occasionally the `long` delay.
    fn delay(&mut self, short_ms: u64, long: RareDelay) -> u64 {
        let RareDelay { once_in, max_ms: long_ms } = long;
        let bound = if self.prng.chance(1, once_in) { long_ms } else { short_ms };
        self.prng.below(bound * MS)
    }

    fn start(&mut self, me: Member) {
        let map = Arc::new(Map::unknown());
        let view = Arc::new(View { map, me, leases: Arc::default() });
        let node = Node {
            replicas: Replicas::new(Arc::clone(&view), 0, SHARDS),
            view,
            store: Counters::default(),
            heartbeats: Heartbeats::new(Instant(self.now)),
            proposed_at: BTreeMap::new(),
            reported_at: BTreeMap::new(),
            tickets: BTreeMap::new(),
            is_paused: false,
        };
        self.nodes.insert(me, node);
        self.heard_at.insert(me.node, self.now);
        self.schedule(0, SimEvent::Tick(me));
        self.schedule(MS, SimEvent::Map(me, Arc::clone(&self.map)));
    }

    /// Runs for `ms` milliseconds of virtual time.
    pub(super) fn run(&mut self, ms: u64) {
        let end = self.now + ms * MS;
        while let Some(&Reverse((at, number))) = self.queue.peek() {
            if at > end {
                break;
            }
            self.queue.pop();
            self.now = at;
            self.digest = (self.digest ^ at ^ number).wrapping_mul(0x0100_0000_01B3);
            let event = self.events.remove(&number).expect("every queued event is stored");
            self.step(event);
        }
        self.now = end;
    }

    /// Ends all faults, asserts that the cluster recovers within `ms` milliseconds, and checks the
    /// replies that clients received.
    pub(super) fn heal(&mut self, ms: u64) {
        self.is_healing = true;
        self.rates = FaultRates::BASELINE;
        self.end_faults();
        self.run(ms);
        for slot in slots() {
            let config = self.map.slot(slot).clone();
            let replicas = usize::from(self.map.settings.replicas).min(self.nodes.len());
            assert_eq!(
                config.isr.len(),
                replicas,
                "slot {slot:?} is not fully replicated: {config:?}"
            );
            let primary = &self.nodes[&config.primary.expect("the slot has a primary")];
            assert_eq!(primary.replicas.role(slot), Role::Primary(Phase::Serving));
            for member in &config.isr {
                let replica = &self.nodes[member];
                let same = |key| {
                    replica.store.values.get(&(slot, key)) == primary.store.values.get(&(slot, key))
                };
                let is_idle = replica.replicas.last(slot) == primary.replicas.last(slot);
                assert!(
                    !is_idle || (0..KEYS).all(same),
                    "replicas with equal logs have equal state"
                );
            }
        }
        self.nodes.values().for_each(|node| node.replicas.check_invariants());
        check_generations(&self.replies);
        for (of, replies) in &self.replies {
            check_order(of, replies);
            let highest = replies.iter().map(|reply| reply.value).max().unwrap_or(0);
            let executed = self.executed.get(of).copied().unwrap_or(0);
            assert!(highest <= executed, "{of:?}: {highest} after {executed} increments");
        }
    }

    pub(super) fn resets(&self) -> u64 {
        slots().map(|slot| self.map.slot(slot).generation.0 - 1).sum()
    }

    pub(super) fn replies(&self) -> usize {
        self.replies.values().map(Vec::len).sum()
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    fn step(&mut self, event: SimEvent) {
        match event {
            SimEvent::Data(from, to, connection, message) => {
                if self.is_delivered(from, to, connection) {
                    self.step_node(to, |node, now, out| {
                        node.heartbeats.heard(now, from);
                        node.replicas.receive(now, from, &message, &mut node.store, out);
                    });
                }
            }
            SimEvent::Heartbeat(from, to, connection, heartbeat) => {
                if self.is_delivered(from, to, connection) {
                    self.on_heartbeat(from, to, heartbeat);
                }
            }
            SimEvent::Tick(me) => self.on_tick(me),
            SimEvent::Map(me, map) => self.on_map(me, map),
            SimEvent::Propose(command) if self.is_too_soon(&command) => {
                self.schedule(20 * MS, SimEvent::Propose(command));
            }
            SimEvent::Propose(command) => self.commit(&command),
            SimEvent::Reconnected(a, b) => {
                self.step_node(a, |node, now, out| node.replicas.reconnected(now, b, out));
            }
            SimEvent::Meta => self.on_meta(),
            SimEvent::Client(client) => self.on_client(client),
            SimEvent::Fault => self.on_fault(),
        }
    }

    /// Returns whether a command from a crashed member must wait until the map shows it as dead.
    /// Committing it earlier would be a second fault, and the `Lag` profile allows only one at a
    /// time.
    fn is_too_soon(&self, command: &Command) -> bool {
        let is_gone = |by: Member| !self.nodes.contains_key(&by) && self.map.is_alive(by);
        self.profile == Profile::Lag && command.by().is_some_and(is_gone)
    }

    /// Returns whether a message reaches `to`. Messages to a paused process are dropped, and
    /// retransmission delivers them after it resumes.
    fn is_delivered(&self, from: Member, to: Member, connection: u64) -> bool {
        let pair = (from.node, to.node);
        !self.cut.contains(&pair)
            && self.connection.get(&pair).copied().unwrap_or(0) == connection
            && self.nodes.get(&to).is_some_and(|node| !node.is_paused)
    }

    /// Runs `step` on a node and carries out its outputs.
    fn step_node(&mut self, me: Member, step: impl FnOnce(&mut Node, Instant, &mut Outbox)) {
        let now = Instant(self.now);
        let mut out = Outbox::default();
        let Some(node) = self.nodes.get_mut(&me) else { return };
        step(node, now, &mut out);
        node.replicas.flush(now, &mut out);
        let mut released = Vec::new();
        for event in out.events {
            match event {
                Event::Release { ticket, release } => {
                    released.push((
                        node.tickets.remove(&ticket).expect("each ticket is released once"),
                        release,
                    ));
                }
                Event::Invalidated { slot, check } => panic!("{me} {slot:?} failed check {check}"),
                Event::Ready { .. } | Event::Deposed { .. } => {}
            }
        }
        for (request, release) in released {
            if release == Release::Done {
                self.record_reply(request);
            } else if release == Release::NotExecuted && !request.is_read {
                *self
                    .executed
                    .entry((request.slot, request.key, request.generation))
                    .or_default() -= 1;
            }
            self.schedule(MS, SimEvent::Client(request.client));
        }
        for (to, message) in out.messages {
            let (mut delay, connection) = self.send(me, to);
            let RareDelay { once_in, max_ms: late_ms } = self.rates.overtaken;
            if once_in > 0 && self.prng.chance(1, once_in) {
                delay += self.prng.below(late_ms * MS);
            }
            self.schedule(delay, SimEvent::Data(me, to, connection, message));
        }
    }

    fn send(&mut self, from: Member, to: Member) -> (u64, u64) {
        let pair = (from.node, to.node);
        let jitter = self.delay(1, self.rates.late);
        let arrives = self.arrives.entry(pair).or_default();
        *arrives = (*arrives + 1).max(self.now + 50_000 + jitter);
        (*arrives - self.now, self.connection.get(&pair).copied().unwrap_or(0))
    }

    fn record_reply(&mut self, request: Request) {
        let Request { slot, key, generation, is_read, began, value, .. } = request;
        let reply = Reply { is_read, began, ended: self.now, value };
        self.replies.entry((slot, key, generation)).or_default().push(reply);
    }

    fn on_heartbeat(&mut self, from: Member, to: Member, heartbeat: HeartbeatMessage) {
        let now = Instant(self.now);
        let node = self.nodes.get_mut(&to).expect("the receiver is running");
        let applied = node.view.map.idx;
        let leases = Arc::clone(&node.view.leases);
        match node.heartbeats.receive(now, from, heartbeat, &leases, || applied) {
            Reaction::None => {}
            Reaction::Reply(heartbeat) => {
                let (delay, connection) = self.send(to, from);
                self.schedule(delay, SimEvent::Heartbeat(to, from, connection, heartbeat));
            }
            Reaction::RequestMap => {
                let delay = MS + self.prng.below(5 * MS);
                self.schedule(delay, SimEvent::Map(to, Arc::clone(&self.map)));
            }
        }
    }

    fn on_map(&mut self, me: Member, map: Arc<Map>) {
        let now = Instant(self.now);
        let Some(node) = self.nodes.get_mut(&me) else { return };
        if node.is_paused {
            return self.schedule(20 * MS, SimEvent::Map(me, map));
        }
        if map.idx <= node.view.map.idx {
            return;
        }
        if !map.is_alive(me) {
            self.end_process(me);
            // The process registers again as soon as it can.
            if self.without_leader.contains(&me.node) || self.profile != Profile::Outage {
                self.dead.insert(me.node);
            } else {
                self.restart(me.node);
            }
            return;
        }
        let leases: Arc<Leases> = Arc::new(node.view.leases.for_map(&map));
        let peers: BTreeSet<Member> = map.members().filter(|member| *member != me).collect();
        node.view = Arc::new(View { map, me, leases });
        node.heartbeats.set_peers(now, &peers);
        self.step_node(me, |node, now, out| {
            node.replicas.set_view(now, Arc::clone(&node.view), &mut node.store, out);
            node.heartbeats.applied(node.view.map.idx, &node.view.leases);
        });
    }

    #[expect(clippy::too_many_lines, reason = "models the controller's whole tick in one place")]
    fn on_tick(&mut self, me: Member) {
        let Some(is_paused) = self.nodes.get(&me).map(|node| node.is_paused) else { return };
        self.schedule(10 * MS, SimEvent::Tick(me));
        if is_paused {
            return;
        }
        // The leader ignores members that were declared dead.
        if !self.without_leader.contains(&me.node) && self.map.is_alive(me) {
            self.heard_at.insert(me.node, self.now);
            self.nodes[&me].view.leases.hold_meta(Instant(self.now + META_LEASE));
        }
        let mut len = self.rates.transfer_len;
        let rare = self.rates.evictions;
        let is_full = rare > 0 && self.prng.chance(1, rare);
        let full = if is_full { slots().nth(self.random_index(4)) } else { None };
        self.step_node(me, |node, now, out| {
            node.replicas.tick(now, &mut node.store, out);
            node.replicas.transfer(now, &mut len, &mut node.store, out);
            if let Some(slot) = full.filter(|&slot| node.replicas.may_remove(slot, now)) {
                let effect = effect(EVICTED, 0);
                let executed = Executed { effect, touched: EVICTED + 1, stamp: Stamp::default() };
                node.replicas.append(slot, executed, out);
            }
        });
        let (now, at) = (Instant(self.now), self.now);
        let node = self.nodes.get_mut(&me).expect("the node is running");
        let idx = node.view.map.idx;
        let mut commands = Vec::new();
        let mut proposals = Proposals::new();
        node.replicas.propose(now, Additions::Proposed, &mut proposals);
        for (proposal, slots) in proposals {
            let last = node.proposed_at.insert(proposal, at);
            if last.is_some_and(|last| at - last < 20 * MS) {
                node.proposed_at.insert(proposal, last.unwrap_or(at));
                continue;
            }
            let batch = Batch { slots, as_of: idx };
            commands.push(match proposal {
                Proposal::Add { target, transfer_id } => {
                    Command::AddReplica { batch, by: me, target, transfer_id }
                }
                Proposal::HandOver { to } => Command::HandOver { batch, by: me, to },
                Proposal::Remove { victim } => {
                    Command::RemoveReplica { batch, by: me, victim, is_planned: true }
                }
                Proposal::Resign => Command::Resign { batch, by: me },
            });
        }
        let map = Arc::clone(&node.view.map);
        let gone = map.nodes().flat_map(|(id, record)| {
            (1..=record.incarnation.0)
                .map(move |number| Member { node: id, incarnation: Incarnation(number) })
        });
        let dead: Vec<Member> = gone.filter(|member| !map.is_alive(*member)).collect();
        let suspects: Vec<Member> = node.heartbeats.suspects(now).chain(dead).collect();
        for suspect in suspects {
            let last = node.reported_at.insert(suspect, at).unwrap_or(0);
            if at - last < 20 * MS {
                node.reported_at.insert(suspect, last);
                continue;
            }
            let batch = |is_it: &dyn Fn(&crate::map::SlotConfig) -> bool| Batch {
                slots: slots().filter(|&slot| is_it(map.slot(slot))).collect(),
                as_of: idx,
            };
            let lost = batch(&|it| it.primary == Some(me) && it.isr.contains(&suspect));
            if !lost.slots.is_empty() {
                let victim = suspect;
                commands.push(Command::RemoveReplica {
                    batch: lost,
                    by: me,
                    victim,
                    is_planned: false,
                });
            }
            let led = batch(&|it| it.primary == Some(suspect) && it.isr.contains(&me));
            if !led.slots.is_empty() {
                commands.push(Command::TakeOver { batch: led, by: me });
            }
        }
        if let Some(heartbeat) =
            node.heartbeats.tick(now, LocalStatus { applied: idx, is_low_on_memory: false })
        {
            for peer in node.heartbeats.peers().collect::<Vec<_>>() {
                let (delay, connection) = self.send(me, peer);
                self.schedule(delay, SimEvent::Heartbeat(me, peer, connection, heartbeat));
            }
        }
        // An isolated node sends no new commands, but earlier ones may still arrive.
        if !self.without_leader.contains(&me.node) {
            commands.into_iter().for_each(|command| self.propose(command));
        }
    }

    /// Sends a command to the map service, which may receive it twice.
    fn propose(&mut self, command: Command) {
        if self.prng.chance(1, self.rates.command_twice) {
            let delay = MS + self.delay(5, self.rates.command_late);
            self.schedule(delay, SimEvent::Propose(command.clone()));
        }
        let delay = MS + self.delay(5, self.rates.command_late);
        self.schedule(delay, SimEvent::Propose(command));
    }

    fn commit(&mut self, command: &Command) {
        let mut map = (*self.map).clone();
        let idx = MapIdx(map.idx.0 + 1);
        map.apply(idx, self.term, std::slice::from_ref(command));
        map.idx = self.map.idx;
        if map == *self.map {
            return;
        }
        map.idx = idx;
        for member in self.nodes.keys().filter(|&&member| self.map.is_alive(member)) {
            let is_unresponsive = self.now - self.heard_at[&member.node] > META_DEAD;
            assert!(
                map.is_alive(*member) || is_unresponsive,
                "{command:?} declared {member} dead although it is responsive"
            );
        }
        self.map = Arc::new(map);
        self.send_map_to_all();
    }

    /// Sends the newest map to every node that can reach the leader. The others get it from their
    /// peers.
    fn send_map_to_all(&mut self) {
        let reachable =
            self.nodes.keys().filter(|member| !self.without_leader.contains(&member.node));
        for member in reachable.copied().collect::<Vec<_>>() {
            let delay = MS + self.delay(3, self.rates.map_late);
            self.schedule(delay, SimEvent::Map(member, Arc::clone(&self.map)));
        }
    }

    /// Declares a member dead after a long silence. Sometimes the leader changes first, and the
    /// command arrives late with the old term.
    fn declare_dead(&mut self, member: Member) {
        let command = Command::DeclareDead { member, term: Some(self.term) };
        if self.profile == Profile::Outage && self.prng.chance(1, 4) {
            self.term += 1;
            // A new leader restarts all timeouts.
            self.heard_at.values_mut().for_each(|at| *at = self.now);
            let delay = self.delay(5, self.rates.command_late);
            return self.schedule(delay, SimEvent::Propose(command));
        }
        self.commit(&command);
    }

    /// Acts as the metadata leader: restores redundancy, resets lost slots and migrates slots at
    /// random.
    fn on_meta(&mut self) {
        self.schedule(30 * MS, SimEvent::Meta);
        for member in self.map.members().collect::<Vec<_>>() {
            let is_unresponsive = self.now - self.heard_at[&member.node] > META_DEAD;
            if is_unresponsive
                && (self.profile == Profile::Outage || !self.nodes.contains_key(&member))
            {
                self.declare_dead(member);
            }
        }
        let term = self.term;
        let live: Vec<Member> = self.map.members().collect();
        if live.is_empty() {
            return;
        }
        for slot in slots() {
            let map = Arc::clone(&self.map);
            let config = map.slot(slot);
            let batch = Batch { slots: SlotSet::from_iter([slot]), as_of: map.idx };
            let pick = live[usize::try_from(self.prng.below(live.len() as u64)).expect("few")];
            if config.isr.iter().all(|member| !map.is_alive(*member)) {
                self.commit(&Command::Reset { batch, to: pick, term });
                continue;
            }
            let targets = config.transfer_targets.iter().map(|targets| targets.member);
            let mut members: Vec<Member> = targets.filter(|member| map.is_alive(*member)).collect();
            let wanted = usize::from(map.settings.replicas).min(live.len());
            let there =
                config.isr.iter().filter(|member| map.is_alive(**member)).count() + members.len();
            let is_moving =
                !self.is_healing && there == wanted && self.prng.chance(1, self.rates.moves);
            let is_new = !config.isr.contains(&pick) && !members.contains(&pick);
            if is_new && (there < wanted || is_moving) {
                members.push(pick);
            }
            if members.len() != config.transfer_targets.len() {
                self.commit(&Command::SetTransferTargets { batch, members, term });
                continue;
            }
            let Some(primary) = config.primary.filter(|it| self.nodes.contains_key(it)) else {
                continue;
            };
            let at = usize::try_from(self.prng.below(config.isr.len() as u64)).expect("few");
            let other = config.isr[at];
            let migration_step = if config.isr.len() > wanted
                && config.transfer_targets.is_empty()
                && other != primary
            {
                MigrationStep::Remove { victim: other }
            } else if !self.is_healing
                && other != primary
                && self.prng.chance(1, self.rates.hand_over)
            {
                MigrationStep::HandOver { to: other }
            } else {
                continue;
            };
            let ver = config.ver;
            self.step_node(primary, |node, _, _| {
                node.replicas.request_migration_step(slot, ver, migration_step);
            });
        }
    }

    fn on_client(&mut self, client: usize) {
        let members: Vec<Member> = self.nodes.keys().copied().collect();
        let slot = slots().nth(usize::try_from(self.prng.below(4)).expect("few")).expect("four");
        let guess =
            members.get(usize::try_from(self.prng.below(members.len() as u64 + 1)).expect("few"));
        let known = self.map.slot(slot).primary.filter(|_| self.prng.chance(3, 4));
        let Some(to) = known.or_else(|| guess.copied()) else {
            return self.schedule(10 * MS, SimEvent::Client(client));
        };
        let key = self.prng.below(KEYS);
        let is_read = self.prng.chance(self.rates.writes - 1, self.rates.writes);
        let retry = MS + self.prng.below(20 * MS);
        let is_up = self.nodes.get(&to).is_some_and(|node| !node.is_paused);
        if !is_up {
            return self.schedule(retry, SimEvent::Client(client));
        }
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let began = self.now;
        let mut is_waiting = false;
        let mut written = None;
        self.step_node(to, |node, now, out| {
            let generation = node.view.map.slot(slot).generation;
            let value = node.store.values.get(&(slot, key)).copied().unwrap_or(0);
            let request = Request { client, slot, key, is_read, began, value, generation };
            let replicas = &mut node.replicas;
            if is_read {
                if replicas.may_read(slot, now).is_ok() {
                    is_waiting = true;
                    node.tickets.insert(ticket, request);
                    let commit_point = replicas.commit_point(slot, &[key + 1]).unwrap_or_default();
                    replicas.wait(
                        slot,
                        WaitingReply { commit_point, ticket, is_write: false },
                        out,
                    );
                }
            } else if replicas.may_write(slot, now).is_ok() {
                is_waiting = true;
                let value = value + 1;
                written = Some((slot, key, generation));
                node.tickets.insert(ticket, Request { value, ..request });
                node.store.values.insert((slot, key), value);
                let effect = effect(key, value);
                let stamp = Stamp::default();
                let executed = Executed { effect, touched: key + 1, stamp };
                let commit_point = replicas.append(slot, executed, out);
                replicas.wait(slot, WaitingReply { commit_point, ticket, is_write: true }, out);
            }
        });
        if let Some(of) = written {
            *self.executed.entry(of).or_default() += 1;
        }
        if !is_waiting {
            self.schedule(retry, SimEvent::Client(client));
        }
    }
}
