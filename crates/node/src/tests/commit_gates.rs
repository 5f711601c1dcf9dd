//! Runs a primary whose backup acknowledges only when the test lets it, to check what waits for a
//! commit. The faults of the simulator rarely fall into these intervals.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::{FIRST_MEMBER, Map};
use ringhold_cluster::replication::Event;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, RequestMode, Sequence, SizeClass, ticket,
};
use ringhold_shard::ShardState;
use ringhold_shard::locks::{Delivery, Shards};
use ringhold_shard::testing::{exchange, later, pair, view_of, with_newcomer};
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};

use super::World;
use crate::dispatch::events::{AllSessions, Events};
use crate::dispatch::forwarded::PeerSessions;
use crate::routing::cross_slot::message::Header;
use crate::routing::split::encode_args;

#[derive(Debug, Default)]
struct Frames {
    to_self: Vec<Vec<u8>>,
    to_backup: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Recorder(Rc<RefCell<Frames>>);

impl Delivery for Recorder {
    fn flush(&self, shard: &mut ShardState, now: Now) {
        shard.flush(now);
    }

    fn send_request(&self, _: Member, frame: Vec<u8>) {
        self.0.borrow_mut().to_backup.push(frame);
    }

    fn send_to_self(&self, _: Member, frame: Vec<u8>) {
        self.0.borrow_mut().to_self.push(frame);
    }

    fn undelivered_len(&self, _: Member, _: Member, _: SizeClass) -> usize {
        0
    }
}

struct Fixture {
    world: World,
    shards: Shards<Recorder>,
    peers: PeerSessions,
    frames: Rc<RefCell<Frames>>,
    map: Map,
    backup: (ShardState, Member),
}

fn now() -> Now {
    later(Duration::from_secs(2))
}

impl Fixture {
    /// Executes a request that the backup has forwarded, as far as it gets without a commit.
    fn with_request(bytes: &[u8]) -> Self {
        let ((primary, backup, target), mut map, frames) =
            (pair(), with_newcomer().1, Rc::default());
        let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(3) };
        let add = Command::AddReplica { batch, by: FIRST_MEMBER, target, transfer_id: MapIdx(3) };
        map.apply(MapIdx(4), 1, &[add, Command::EnableVersion3]);
        let sequence = Sequence {
            number: 1,
            predecessor: 0,
            epoch: map.slot(Slot::MIN).epoch,
            may_be_applied: false,
        };
        let shards = Shards::new([primary], Recorder(Rc::clone(&frames))).single_threaded();
        let mut fixture = Self {
            world: World::resp(),
            shards,
            peers: PeerSessions::default(),
            frames,
            map,
            backup: (backup, target),
        };
        fixture.shards.write(0).follow_settlements(Arc::clone(&fixture.world.node.settlements));
        fixture.publish();
        fixture.acknowledge();
        let request = ForwardedRequest {
            ticket: ticket(0, 0, 1),
            map: MapIdx(0),
            namespace: NamespaceId::DEFAULT,
            protocol: ClientProtocol::Resp2,
            mode: RequestMode::Sequenced(sequence),
            bytes,
        };
        fixture.world.batch.add_forwarded(target, &request, &fixture.world.node);
        fixture.run();
        fixture
    }

    fn publish(&mut self) {
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, &[]);
        let view = view_of(&self.map, FIRST_MEMBER);
        view.leases.hold(self.backup.1, now().instant.after(Duration::from_secs(1)));
        self.shards.write(0).set_view(now(), Arc::clone(&view));
        self.shards.pause().route_by(view);
    }

    fn run(&mut self) {
        let (World { node, batch, .. }, shards) = (&mut self.world, &self.shards);
        let sessions =
            AllSessions { clients: &mut PeerSessions::default(), peers: &mut self.peers };
        let mut events = Events { batch, sessions, shards, node };
        for event in std::mem::take(&mut shards.write(0).outbox().unwrap().events) {
            if let Event::Release { ticket, release } = event {
                events.on_release(ticket, release);
            }
        }
        loop {
            drop(events.batch.execute_forwarded(events.sessions.peers, shards, node, now()));
            events.coordinate(now());
            let Some(frame) = self.frames.borrow_mut().to_self.pop() else { return };
            events.on_frame(FIRST_MEMBER, &frame, now()).unwrap();
        }
    }

    fn acknowledge(&mut self) {
        exchange(now(), &mut self.shards.write(0), &mut self.backup.0, self.backup.1);
        self.run();
    }

    /// Returns the numbers of entries and of replies.
    fn progress(&self) -> (u64, usize) {
        (self.shards.read(0).entries(NamespaceId::DEFAULT), self.frames.borrow().to_backup.len())
    }
}

fn commit_across_slots(seed: u64) {
    let count = 2 + seed;
    let body = Vec::from_iter(
        (0..count).flat_map(|it| encode_args(&[b"INCR", it.to_string().as_bytes()])),
    );
    let mut fixture = Fixture::with_request(
        &Header::Begin { is_multi: true, is_confined: false }.request(Slot::MIN, &body),
    );
    for (committed, expected) in
        [("intents", (0, 0)), ("decision", (count, 0)), ("writes", (count, 1))]
    {
        fixture.acknowledge();
        assert_eq!(fixture.progress(), expected, "after the {committed}");
    }
}

fn delegate_reply(seed: u64) {
    let (mut fixture, has_new_view) =
        (Fixture::with_request(&encode_args(&[b"INCR", b"n"])), seed.is_multiple_of(2));
    if has_new_view {
        fixture.publish();
    }
    fixture.acknowledge();
    assert_eq!(fixture.progress(), (1, usize::from(has_new_view)));
}

#[test]
fn each_phase_of_a_transaction_waits_for_the_commit_of_the_last() {
    commit_across_slots(1);
}

#[test]
fn primary_sends_a_delegated_reply_only_after_a_new_view() {
    (0..2).for_each(delegate_reply);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_commit_gates_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    fails_within(10, Rule::VoteGate, commit_across_slots);
    fails_within(10, Rule::DecisionGate, commit_across_slots);
    fails_within(10, Rule::DelegatedView, delegate_reply);
}
