//! A few members with copies of one slot, whose every message and every news of the map goes when a test says so.
//!
//! At no time may two of them serve the slot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::super::{
    Additions, Event, Executed, Outbox, Proposal, Proposals, Release, Replicas, SlotStore, Ticket,
    Want,
};
use super::counters::{Counters, effect};
use super::world::announced;
use crate::failover::detector::{Beat, Heartbeats, Reaction};
use crate::map::command::{Batch, Command};
use crate::map::node::NodeName;
use crate::map::slot_set::SlotSet;
use crate::map::view::{Leases, View};
use crate::map::{ClusterId, FOUNDER, Founding, Map, Settings};
use crate::replication::message::{Body, Message, Stamp};
use crate::timing::META_LEASE;

/// The Raft term of every entry.
pub(super) const TERM: u64 = 2;
const TICK: Duration = Duration::from_millis(10);
const SHARDS: usize = 4096;

struct Node {
    replicas: Replicas,
    store: Counters,
    heartbeats: Heartbeats,
}

/// The members, the map, and what is on its way.
pub(super) struct Stage {
    pub(super) now: Instant,
    /// Every version of the map.
    maps: Vec<Arc<Map>>,
    nodes: BTreeMap<Member, Node>,
    mail: VecDeque<(Member, Member, Message)>,
    /// Whom nothing reaches of whom.
    pub(super) cut: BTreeSet<(Member, Member)>,
    /// Whom the metadata leader does not answer.
    pub(super) unled: BTreeSet<Member>,
    /// Whose copy is to fail a check.
    spoilt: BTreeSet<Member>,
    released: BTreeMap<Ticket, Release>,
    tickets: u64,
}

fn slot() -> Slot {
    Slot::new(0).expect("the first")
}

/// Does and records what a primary executes.
fn append(node: &mut Node, (key, value): (u64, u64), out: &mut Outbox) -> Seq {
    let effect = effect(key, value);
    node.store.apply(slot(), &effect).expect("there is room");
    let executed = Executed { effect, touched: key + 1, stamp: Stamp::default() };
    node.replicas.append(slot(), executed, out)
}

impl Stage {
    /// So many members in sync; the first is the primary.
    pub(super) fn of(members: u32) -> Self {
        let name = NodeName::new("n1").expect("a name");
        let settings = Settings { replicas: 3, ..Settings::STANDARD };
        let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: 1 };
        let map = Map::founded(founding, name, *announced(1));
        let mut stage = Self {
            now: Instant(0).after(Duration::from_secs(100)),
            maps: vec![Arc::new(map)],
            nodes: BTreeMap::new(),
            mail: VecDeque::new(),
            cut: BTreeSet::new(),
            unled: BTreeSet::new(),
            spoilt: BTreeSet::new(),
            released: BTreeMap::new(),
            tickets: 0,
        };
        stage.begin(FOUNDER);
        stage.run(10);
        for node in 2..=members {
            let member = stage.start(node, 0);
            stage.fill(member);
            stage.run(500);
            assert!(stage.map().slot(slot()).isr.contains(&member), "it was filled");
        }
        stage
    }

    pub(super) fn map(&self) -> &Arc<Map> {
        self.maps.last().expect("the first")
    }

    /// What concerns the slot as it is now.
    pub(super) fn batch(&self) -> Batch {
        Batch { slots: SlotSet::from_iter([slot()]), as_of: self.map().idx }
    }

    /// Commits a command; nobody is told.
    pub(super) fn commit(&mut self, command: Command) {
        let mut map = (**self.map()).clone();
        map.apply(MapIdx(map.idx.0 + 1), TERM, &[command]);
        self.maps.push(Arc::new(map));
    }

    /// The command that registers a process of a node after this incarnation.
    pub(super) fn registration(&self, node: u32, after: u32) -> Command {
        let name = NodeName::new(&format!("n{node}")).expect("a name");
        let announced = announced(100 + self.maps.len() as u128);
        Command::Register { name, after: Incarnation(after), announced }
    }

    /// Starts a process of a node, which registers after this incarnation; everybody is told.
    pub(super) fn start(&mut self, node: u32, after: u32) -> Member {
        self.commit(self.registration(node, after));
        let node = NodeId(node);
        let member = self.map().node(node).expect("it is registered").member(node);
        self.begin(member);
        self.tell_all();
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
        self.tell(me);
    }

    /// Ends a process, and all that it sent and that did not arrive is lost.
    pub(super) fn kill(&mut self, member: Member) {
        self.nodes.remove(&member);
        self.mail.retain(|(from, ..)| *from != member);
    }

    /// Has the slot given to one more member; everybody is told.
    pub(super) fn fill(&mut self, member: Member) {
        self.commit_filling(&[member]);
        self.tell_all();
    }

    pub(super) fn commit_filling(&mut self, members: &[Member]) {
        let (batch, members) = (self.batch(), members.to_vec());
        self.commit(Command::SetFilling { batch, members, term: TERM });
    }

    /// Makes a backup the primary, as one that suspects the old one asks for; only it is told.
    pub(super) fn take_over(&mut self, by: Member) {
        self.commit(Command::TakeOver { batch: self.batch(), by });
        self.tell(by);
    }

    pub(super) fn tell_all(&mut self) {
        self.nodes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|it| self.tell(it));
    }

    pub(super) fn tell(&mut self, member: Member) {
        self.tell_of(member, 0);
    }

    /// Has a member act on the map of so many versions ago.
    pub(super) fn tell_of(&mut self, member: Member, versions_ago: usize) {
        let map = Arc::clone(&self.maps[self.maps.len() - 1 - versions_ago]);
        let now = self.now;
        self.with(member, |node, out| {
            let leases: Arc<Leases> = Arc::new(node.replicas.view().leases.among(&map));
            let peers = map.members().filter(|other| *other != member).collect();
            node.heartbeats.set_peers(now, &peers);
            let view = Arc::new(View { map, me: member, leases });
            node.replicas.set_view(now, Arc::clone(&view), &mut node.store, out);
            node.heartbeats.applied(view.map.idx, &view.leases);
        });
    }

    fn with<R>(&mut self, who: Member, step: impl FnOnce(&mut Node, &mut Outbox) -> R) -> R {
        let node = self.nodes.get_mut(&who).expect("it is alive");
        let mut out = Outbox::default();
        let result = step(node, &mut out);
        node.replicas.flush(self.now, &mut out);
        for event in out.events {
            match event {
                Event::Release { ticket, release } => drop(self.released.insert(ticket, release)),
                Event::Void { check, .. } => {
                    assert!(self.spoilt.remove(&who), "the copy of {who} failed {check}");
                }
                Event::Ready { .. } | Event::Deposed { .. } => {}
            }
        }
        self.mail.extend(out.messages.into_iter().map(|(to, message)| (who, to, message)));
        result
    }

    /// Lets 10 ms pass: heartbeats go to and fro, and nothing else arrives.
    pub(super) fn tick(&mut self) {
        self.now = self.now.after(TICK);
        let now = self.now;
        let members: Vec<Member> = self.nodes.keys().copied().collect();
        for &member in &members {
            if !self.unled.contains(&member) {
                self.nodes[&member].replicas.view().leases.hold_meta(now.after(META_LEASE));
            }
            self.with(member, |node, out| {
                node.replicas.tick(now, &mut node.store, out);
                node.replicas.transfer(now, &mut (1 << 20), &mut node.store, out);
            });
            let node = self.nodes.get_mut(&member).expect("it is alive");
            if let Some(beat) = node.heartbeats.tick(now, (node.replicas.view().map.idx, false)) {
                members.iter().for_each(|&other| self.beat(member, other, beat));
            }
        }
        let serves = |node: &&Node| node.replicas.may_read(slot(), now).is_ok();
        assert!(self.nodes.values().filter(serves).count() <= 1, "two members serve one slot");
    }

    /// Brings a heartbeat there, and its answer back.
    fn beat(&mut self, from: Member, to: Member, beat: Beat) {
        let Some(node) = self.nodes.get_mut(&to) else { return };
        if from == to || self.cut.contains(&(from, to)) {
            return;
        }
        let view = Arc::clone(node.replicas.view());
        let reaction =
            node.heartbeats.receive(self.now, (from, beat), &view.leases, || view.map.idx);
        if let Reaction::Answer(answer) = reaction {
            self.beat(to, from, answer);
        }
    }

    /// Delivers what is on its way and goes, and what comes of that.
    pub(super) fn deliver(&mut self, goes: impl Fn(Member, Member, &Body) -> bool) {
        loop {
            let is_next = |(from, to, message): &(Member, Member, Message)| {
                !self.cut.contains(&(*from, *to)) && goes(*from, *to, &message.body)
            };
            let Some(at) = self.mail.iter().position(is_next) else { return };
            let (from, to, message) = self.mail.remove(at).expect("it is there");
            let now = self.now;
            if self.nodes.contains_key(&to) {
                self.with(to, |node, out| {
                    node.replicas.receive(now, (from, &message), &mut node.store, out);
                });
            }
        }
    }

    /// Loses some of what is on its way.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&Body) -> bool) {
        self.mail.retain(|(.., message)| !is_lost(&message.body));
    }

    /// Has the operations that are on their way to a member come twice, and say something else the second time.
    pub(super) fn spoil(&mut self, member: Member) {
        let mut again: Vec<(Member, Member, Message)> =
            self.mail.iter().filter(|(_, to, _)| *to == member).cloned().collect();
        for (.., message) in &mut again {
            if let Body::Replicate { operations, .. } = &mut message.body {
                operations.iter_mut().for_each(|operation| operation.effect = effect(0, 99));
            }
        }
        self.mail.extend(again);
        self.spoilt.insert(member);
        self.deliver(|_, to, _| to == member);
        assert!(self.spoilt.is_empty(), "the copy has failed a check");
    }

    /// Has one member know that its connection to another was lost, and that there is a new one.
    pub(super) fn reconnect(&mut self, of: Member, to: Member) {
        let now = self.now;
        self.with(of, |node, out| node.replicas.reconnected(now, to, out));
    }

    /// Has the acknowledgements that are under way say instead that there is no room.
    pub(super) fn give_up(&mut self) {
        for (.., message) in &mut self.mail {
            if let Body::Ack { sid, .. } = message.body {
                message.body = Body::GaveUp { sid };
            }
        }
    }

    /// What a primary proposes while additions are gathered.
    pub(super) fn gather(&mut self, by: Member) -> Vec<Proposal> {
        let (now, mut proposals) = (self.now, Proposals::new());
        self.with(by, |node, _| node.replicas.propose(now, Additions::Gathered, &mut proposals));
        proposals.into_keys().collect()
    }

    /// What a primary asks of the metadata now.
    pub(super) fn wanted(&mut self, by: Member) -> Vec<Command> {
        let (now, batch) = (self.now, self.batch());
        let mut proposals = Proposals::new();
        self.with(by, |node, _| node.replicas.propose(now, Additions::Proposed, &mut proposals));
        let as_command = |proposal| match proposal {
            Proposal::Add { who, transfer_id: stint } => {
                Command::AddReplica { batch: batch.clone(), by, who, transfer_id: stint }
            }
            Proposal::Resign => Command::Resign { batch: batch.clone(), by },
            Proposal::HandOver { to } => Command::HandOver { batch: batch.clone(), by, to },
            Proposal::Remove { .. } => panic!("nobody wants this: {proposal:?}"),
        };
        proposals.into_keys().map(as_command).collect()
    }

    /// Lets everything go its way for so many milliseconds.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.tick();
            self.deliver(|_, _, _| true);
            for member in self.nodes.keys().copied().collect::<Vec<_>>() {
                for command in self.wanted(member) {
                    self.commit(command);
                    self.tell_all();
                }
            }
        }
    }

    /// Has the primary write; the answer may have to wait.
    pub(super) fn write(&mut self, to: Member, key: u64, value: u64) -> Ticket {
        self.tickets += 1;
        let (now, ticket) = (self.now, Ticket(self.tickets));
        self.with(to, |node, out| {
            assert_eq!(node.replicas.may_write(slot(), now), Ok(()));
            let seq = append(node, (key, value), out);
            node.replicas.wait(slot(), seq, (ticket, true), out);
        });
        ticket
    }

    /// Has a primary hand over.
    pub(super) fn want_hand_over(&mut self, of: Member, to: Member) {
        let ver = self.map().slot(slot()).ver;
        self.with(of, |node, _| node.replicas.want(slot(), ver, Want::HandOver { to }));
    }

    /// Has a member lend what it read, if it may.
    pub(super) fn lend(&mut self, by: Member) -> Option<Duration> {
        let now = self.now;
        self.with(by, |node, _| node.replicas.lend(slot(), now))
    }

    /// Has a write wait for what a member lent.
    pub(super) fn recall(&mut self, of: Member) {
        let now = self.now;
        self.with(of, |node, _| node.replicas.recall(slot(), now, true));
    }

    pub(super) fn may_write(&self, to: Member) -> bool {
        self.nodes[&to].replicas.may_write(slot(), self.now).is_ok()
    }

    /// Has writes to a member wait while so many bytes of them are not committed.
    pub(super) fn bound_tails(&mut self, of: Member, len_max: usize) {
        self.with(of, |node, _| node.replicas.bound_tails(len_max));
    }

    /// Has a member evict a key, if it may.
    pub(super) fn evict(&mut self, by: Member, key: u64) {
        let now = self.now;
        self.with(by, |node, out| {
            if node.replicas.may_remove(slot(), now) {
                append(node, (key, 0), out);
            }
        });
    }

    /// How a write was answered; `None`: it waits.
    pub(super) fn answer(&self, ticket: Ticket) -> Option<Release> {
        self.released.get(&ticket).copied()
    }

    /// What a member answers within five seconds; `None`: it does not serve.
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
