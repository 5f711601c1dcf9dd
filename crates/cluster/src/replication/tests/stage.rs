//! A harness for directed tests: a few members replicate one slot, and the test decides when each
//! message and each new map is delivered.
//!
//! Every tick asserts that at most one member serves the slot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::super::{
    Additions, Event, Executed, MigrationStep, Outbox, Proposal, Proposals, Release, Replicas,
    SlotStore, Ticket,
};
use super::counters::{Counters, effect};
use super::world::announced;
use crate::failover::detector::{HeartbeatMessage, Heartbeats, LocalStatus, Reaction};
use crate::map::command::{Batch, Command};
use crate::map::node::NodeName;
use crate::map::slot_set::SlotSet;
use crate::map::view::{Leases, View};
use crate::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use crate::replication::WaitingReply;
use crate::replication::message::{Body, Message, Stamp};
use crate::timing::META_LEASE;
use crate::transfer_queues::TransferQueues;

/// The Raft term of every log entry.
pub(super) const TERM: u64 = 2;
const TICK: Duration = Duration::from_millis(10);
const SHARDS: usize = 4096;

struct Node {
    replicas: Replicas,
    store: Counters,
    heartbeats: Heartbeats,
}

/// The members, the history of the map and the messages in flight.
pub(super) struct Stage {
    pub(super) now: Instant,
    /// Every version of the map.
    maps: Vec<Arc<Map>>,
    nodes: BTreeMap<Member, Node>,
    in_flight: VecDeque<(Member, Member, Message)>,
    /// Directed links (from, to) on which nothing is delivered.
    pub(super) cut: BTreeSet<(Member, Member)>,
    /// Members that cannot reach the metadata leader and so get no metadata lease.
    pub(super) without_leader: BTreeSet<Member>,
    /// Members whose replica is expected to fail an invariant check.
    corrupted: BTreeSet<Member>,
    released: BTreeMap<Ticket, Release>,
    tickets: u64,
    /// The budget of each tick for transfers, in bytes.
    pub(super) transfer_len: isize,
}

fn slot() -> Slot {
    Slot::new(0).expect("slot 0 exists")
}

/// Applies a write to the node's store and appends it to the log, as a primary does.
fn append(node: &mut Node, key: u64, value: u64, out: &mut Outbox) -> Seq {
    let effect = effect(key, value);
    node.store.apply(slot(), &effect).expect("the test store accepts every effect");
    let executed = Executed { effect, touched: key + 1, stamp: Stamp::default() };
    node.replicas.append(slot(), executed, out)
}

impl Stage {
    /// Creates a stage with `members` in-sync members. The first is the primary.
    pub(super) fn of(members: u32) -> Self {
        let name = NodeName::new("n1").expect("the name is valid");
        let settings = Settings { replicas: 3, ..Settings::DEFAULT };
        let bootstrap = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: 1 };
        let map = Map::bootstrap(bootstrap, name, *announced(1));
        let mut stage = Self {
            now: Instant(0).after(Duration::from_secs(100)),
            maps: vec![Arc::new(map)],
            nodes: BTreeMap::new(),
            in_flight: VecDeque::new(),
            cut: BTreeSet::new(),
            without_leader: BTreeSet::new(),
            corrupted: BTreeSet::new(),
            released: BTreeMap::new(),
            tickets: 0,
            transfer_len: 1 << 20,
        };
        stage.begin(FIRST_MEMBER);
        stage.run(10);
        for node in 2..=members {
            let member = stage.start(node, 0);
            stage.add_transfer_target(member);
            stage.run(500);
            assert!(stage.map().slot(slot()).isr.contains(&member), "the new member is in sync");
        }
        stage
    }

    pub(super) fn map(&self) -> &Arc<Map> {
        self.maps.last().expect("there is at least one map")
    }

    /// Returns a command batch for the slot, based on the newest map.
    pub(super) fn batch(&self) -> Batch {
        Batch { slots: SlotSet::from_iter([slot()]), as_of: self.map().idx }
    }

    /// Commits a command without delivering the new map to any member.
    pub(super) fn commit(&mut self, command: Command) {
        let mut map = (**self.map()).clone();
        map.apply(MapIdx(map.idx.0 + 1), TERM, &[command]);
        self.maps.push(Arc::new(map));
    }

    /// Returns the command that registers a new process of `node` after incarnation `after`.
    pub(super) fn registration(&self, node: u32, after: u32) -> Command {
        let name = NodeName::new(&format!("n{node}")).expect("the name is valid");
        let announced = announced(100 + self.maps.len() as u128);
        Command::Register { name, after: Incarnation(after), announced }
    }

    /// Starts and registers a process of `node` after incarnation `after`, and delivers the new map
    /// to all members.
    pub(super) fn start(&mut self, node: u32, after: u32) -> Member {
        self.commit(self.registration(node, after));
        let node = NodeId(node);
        let member = self.map().node(node).expect("the node is registered").member(node);
        self.begin(member);
        self.deliver_map_to_all();
        member
    }

    fn begin(&mut self, me: Member) {
        let view = Arc::new(View { map: Arc::new(Map::unknown()), me, leases: Arc::default() });
        let node = Node {
            replicas: Replicas::new(view, 0, SHARDS),
            store: Counters::default(),
            heartbeats: Heartbeats::new(self.now),
        };
        self.nodes.insert(me, node);
        self.deliver_map(me);
    }

    /// Kills a process and drops its messages in flight.
    pub(super) fn kill(&mut self, member: Member) {
        self.nodes.remove(&member);
        self.in_flight.retain(|(from, ..)| *from != member);
    }

    /// Makes `member` a transfer target and delivers the new map to all members.
    pub(super) fn add_transfer_target(&mut self, member: Member) {
        self.commit_transfer_targets(&[member]);
        self.deliver_map_to_all();
    }

    pub(super) fn commit_transfer_targets(&mut self, members: &[Member]) {
        let (batch, members) = (self.batch(), members.to_vec());
        self.commit(Command::SetTransferTargets { batch, members, term: TERM });
    }

    /// Commits a takeover by the backup `by` and delivers the new map only to that member.
    pub(super) fn take_over(&mut self, by: Member) {
        self.commit(Command::TakeOver { batch: self.batch(), by });
        self.deliver_map(by);
    }

    pub(super) fn deliver_map_to_all(&mut self) {
        self.nodes
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|it| self.deliver_map(it));
    }

    pub(super) fn deliver_map(&mut self, member: Member) {
        self.deliver_old_map(member, 0);
    }

    /// Makes `member` apply the map that is `versions_ago` versions older than the newest.
    pub(super) fn deliver_old_map(&mut self, member: Member, versions_ago: usize) {
        let map = Arc::clone(&self.maps[self.maps.len() - 1 - versions_ago]);
        let now = self.now;
        self.step_node(member, |node, out| {
            let leases: Arc<Leases> = Arc::new(node.replicas.view().leases.for_map(&map));
            let peers = map.members().filter(|other| *other != member).collect();
            node.heartbeats.set_peers(now, &peers);
            let view = Arc::new(View { map, me: member, leases });
            node.replicas.set_view(now, Arc::clone(&view), &mut node.store, out);
            node.heartbeats.applied(view.map.idx, &view.leases);
        });
    }

    fn step_node<R>(
        &mut self,
        member: Member,
        step: impl FnOnce(&mut Node, &mut Outbox) -> R,
    ) -> R {
        let node = self.nodes.get_mut(&member).expect("the member is running");
        let mut out = Outbox::default();
        let result = step(node, &mut out);
        node.replicas.flush(self.now, &mut out);
        for event in out.events {
            match event {
                Event::Release { ticket, release } => drop(self.released.insert(ticket, release)),
                Event::Invalidated { check, .. } => {
                    assert!(
                        self.corrupted.remove(&member),
                        "the replica on {member} failed check {check}"
                    );
                }
                Event::Ready { .. } | Event::Deposed { .. } => {}
            }
        }
        self.in_flight.extend(out.messages.into_iter().map(|(to, message)| (member, to, message)));
        result
    }

    /// Advances time by 10 ms. Heartbeats are exchanged, but no other message is delivered.
    pub(super) fn tick(&mut self) {
        self.now = self.now.after(TICK);
        let now = self.now;
        let members: Vec<Member> = self.nodes.keys().copied().collect();
        for &member in &members {
            if !self.without_leader.contains(&member) {
                self.nodes[&member].replicas.view().leases.hold_meta(now.after(META_LEASE));
            }
            let mut transfer_len = self.transfer_len;
            self.step_node(member, |node, out| {
                node.replicas.tick(now, &mut node.store, out);
                node.replicas.transfer(now, &mut transfer_len, &mut node.store, out);
            });
            let node = self.nodes.get_mut(&member).expect("the member is running");
            if let Some(heartbeat) = node.heartbeats.tick(
                now,
                LocalStatus { applied: node.replicas.view().map.idx, is_low_on_memory: false },
            ) {
                members.iter().for_each(|&other| self.heartbeat(member, other, heartbeat));
            }
        }
        let serves = |node: &&Node| node.replicas.may_read(slot(), now).is_ok();
        assert!(self.nodes.values().filter(serves).count() <= 1, "two members serve the same slot");
    }

    /// Delivers a heartbeat and its reply.
    fn heartbeat(&mut self, from: Member, to: Member, heartbeat: HeartbeatMessage) {
        let Some(node) = self.nodes.get_mut(&to) else { return };
        if from == to || self.cut.contains(&(from, to)) {
            return;
        }
        let view = Arc::clone(node.replicas.view());
        let reaction =
            node.heartbeats.receive(self.now, from, heartbeat, &view.leases, || view.map.idx);
        if let Reaction::Reply(reply) = reaction {
            self.heartbeat(to, from, reply);
        }
    }

    /// Delivers the messages that `is_delivered` selects, including those sent in response, until
    /// none is left.
    pub(super) fn deliver(&mut self, is_delivered: impl Fn(Member, Member, &Body) -> bool) {
        loop {
            let is_next = |(from, to, message): &(Member, Member, Message)| {
                !self.cut.contains(&(*from, *to)) && is_delivered(*from, *to, &message.body)
            };
            let Some(at) = self.in_flight.iter().position(is_next) else { return };
            let (from, to, message) = self.in_flight.remove(at).expect("the position is in range");
            let now = self.now;
            if self.nodes.contains_key(&to) {
                self.step_node(to, |node, out| {
                    node.replicas.receive(now, from, &message, &mut node.store, out);
                });
            }
        }
    }

    /// Drops the messages in flight that `is_lost` selects.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&Body) -> bool) {
        self.in_flight.retain(|(.., message)| !is_lost(&message.body));
    }

    /// Delivers the operations in flight to `member` twice, with different contents the second
    /// time, which invalidates its replica.
    pub(super) fn corrupt(&mut self, member: Member) {
        let mut again: Vec<(Member, Member, Message)> =
            self.in_flight.iter().filter(|(_, to, _)| *to == member).cloned().collect();
        for (.., message) in &mut again {
            if let Body::Replicate { operations, .. } = &mut message.body {
                operations.iter_mut().for_each(|operation| operation.effect = effect(0, 99));
            }
        }
        self.in_flight.extend(again);
        self.corrupted.insert(member);
        self.deliver(|_, to, _| to == member);
        assert!(self.corrupted.is_empty(), "the replica failed an invariant check");
    }

    /// Notifies member `of` that its connection to `to` was lost and reestablished.
    pub(super) fn reconnect(&mut self, of: Member, to: Member) {
        let now = self.now;
        self.step_node(of, |node, out| node.replicas.reconnected(now, to, out));
    }

    /// Replaces every `Ack` in flight with `GaveUp`.
    pub(super) fn give_up(&mut self) {
        for (.., message) in &mut self.in_flight {
            if let Body::Ack { sid, .. } = message.body {
                message.body = Body::GaveUp { sid };
            }
        }
    }

    /// Returns the proposals of the primary `by` while additions are deferred.
    pub(super) fn propose_deferring_additions(&mut self, by: Member) -> Vec<Proposal> {
        let (now, mut proposals) = (self.now, Proposals::new());
        self.step_node(by, |node, _| {
            node.replicas.propose(now, Additions::Deferred, &mut proposals);
        });
        proposals.into_keys().collect()
    }

    /// Returns the commands that `by` proposes now.
    pub(super) fn proposed_commands(&mut self, by: Member) -> Vec<Command> {
        let (now, batch) = (self.now, self.batch());
        let mut proposals = Proposals::new();
        self.step_node(by, |node, _| {
            node.replicas.propose(now, Additions::Proposed, &mut proposals);
        });
        let as_command = |proposal| match proposal {
            Proposal::Add { target: member, transfer_id } => {
                Command::AddReplica { batch: batch.clone(), by, target: member, transfer_id }
            }
            Proposal::Resign => Command::Resign { batch: batch.clone(), by },
            Proposal::HandOver { to } => Command::HandOver { batch: batch.clone(), by, to },
            Proposal::Remove { .. } => panic!("unexpected proposal: {proposal:?}"),
        };
        proposals.into_keys().map(as_command).collect()
    }

    /// Runs for `ms` milliseconds, delivering all messages and committing all proposals.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.tick();
            self.deliver(|_, _, _| true);
            for member in self.nodes.keys().copied().collect::<Vec<_>>() {
                for command in self.proposed_commands(member) {
                    self.commit(command);
                    self.deliver_map_to_all();
                }
            }
        }
    }

    /// Executes a write on the primary `to`. The reply may have to wait for the commit.
    pub(super) fn write(&mut self, to: Member, key: u64, value: u64) -> Ticket {
        self.tickets += 1;
        let (now, ticket) = (self.now, Ticket(self.tickets));
        self.step_node(to, |node, out| {
            assert_eq!(node.replicas.may_write(slot(), now), Ok(()));
            let seq = append(node, key, value, out);
            node.replicas.wait(
                slot(),
                WaitingReply { commit_point: seq, ticket, is_write: true },
                out,
            );
        });
        ticket
    }

    /// Requests that the primary `of` hand the slot over to `to`.
    pub(super) fn request_hand_over(&mut self, of: Member, to: Member) {
        let ver = self.map().slot(slot()).ver;
        self.step_node(of, |node, _| {
            node.replicas.request_migration_step(slot(), ver, MigrationStep::HandOver { to });
        });
    }

    /// Requests a hot-key lease from `by`.
    pub(super) fn grant_lease(&mut self, by: Member) -> Option<Duration> {
        let now = self.now;
        self.step_node(by, |node, _| node.replicas.grant_hot_key_lease(slot(), now))
    }

    /// Registers a write that waits for the hot-key leases of member `of`.
    pub(super) fn recall(&mut self, of: Member) {
        let now = self.now;
        self.step_node(of, |node, _| node.replicas.recall_hot_key_leases(slot(), now));
    }

    pub(super) fn may_write(&self, to: Member) -> bool {
        self.nodes[&to].replicas.may_write(slot(), self.now).is_ok()
    }

    /// Limits the uncommitted writes of member `of` to `len_max` bytes.
    pub(super) fn has_replica(&self, member: Member) -> bool {
        self.nodes[&member].replicas.held_generation(slot()).is_some()
    }

    pub(super) fn set_send_delay(&self, from: Member, to: Member, delay: Duration) {
        self.nodes[&from].replicas.view().leases.set_send_delay(to, delay);
    }

    pub(super) fn transfer_queues(&self, of: Member) -> &TransferQueues {
        self.nodes[&of].replicas.view().transfer_queues()
    }

    pub(super) fn set_logs_len_max(&mut self, of: Member, len_max: usize) {
        self.step_node(of, |node, _| {
            node.replicas.limit_logs(len_max, Arc::default());
        });
    }

    /// Evicts a key on `by`, if that member may remove entries.
    pub(super) fn evict(&mut self, by: Member, key: u64) {
        let now = self.now;
        self.step_node(by, |node, out| {
            if node.replicas.may_remove(slot(), now) {
                append(node, key, 0, out);
            }
        });
    }

    /// Returns the outcome of a write, or `None` if its reply is still waiting.
    pub(super) fn reply(&self, ticket: Ticket) -> Option<Release> {
        self.released.get(&ticket).copied()
    }

    /// Reads a key from a member. Returns `None` if the member does not serve within five seconds.
    pub(super) fn read(&mut self, from: Member, key: u64) -> Option<u64> {
        for _ in 0..500 {
            let node = &self.nodes[&from];
            if node.replicas.may_read(slot(), self.now).is_ok() {
                return Some(node.store.values.get(&(slot(), key)).copied().unwrap_or(0));
            }
            self.run(10);
        }
        None
    }

    pub(super) fn is_suspect(&self, by: Member, member: Member) -> bool {
        self.nodes[&by].heartbeats.is_suspect(self.now, member)
    }
}
