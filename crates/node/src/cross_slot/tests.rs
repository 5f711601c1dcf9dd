//! Runs a primary whose backup acknowledges only when the test lets it, to check what waits for a
//! commit. The faults of the simulator rarely fall into these intervals.

mod copies;
mod messages;
mod moves;
mod pops;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ringhold_cluster::codec::Extension;
use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::{FIRST_MEMBER, Map};
use ringhold_cluster::replication::Event;
use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, Outcome, RequestMode, Sequence, SizeClass, ticket,
};
use ringhold_shard::intents::AttemptId;
use ringhold_shard::locks::{Delivery, Shards};
use ringhold_shard::testing::{SEED, exchange, later, pair, view_of};
use ringhold_shard::write_log::Brake;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{Eviction, Lookup};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};

use super::message::Header;
use super::survey::{Query, Step};
use crate::dispatch::Sessions;
use crate::dispatch::events::{AllSessions, Events};
use crate::dispatch::forwarded::PeerSessions;
use crate::encoding::encode_args;
use crate::tests::{World, replicated_map};

#[derive(Debug, Default)]
struct Frames {
    to_self: Vec<Vec<u8>>,
    to_backup: Vec<Vec<u8>>,
    proposals: Vec<Command>,
}

#[derive(Debug)]
pub(crate) struct Recorder(Rc<RefCell<Frames>>);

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

    fn propose(&self, command: Command) {
        self.0.borrow_mut().proposals.push(command);
    }

    fn undelivered_len(&self, _: Member, _: Member, _: SizeClass) -> usize {
        0
    }
}

pub(crate) struct Fixture {
    pub(crate) world: World,
    pub(crate) shards: Shards<Recorder>,
    pub(crate) peers: PeerSessions,
    /// The peer sessions that have yet to reply.
    pub(crate) waiting: Vec<usize>,
    frames: Rc<RefCell<Frames>>,
    pub(crate) map: Map,
    pub(crate) backup: (ShardState, Member),
}

pub(crate) fn now() -> Now {
    later(Duration::from_secs(2))
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let ((primary, backup, target), map, frames) = (pair(), replicated_map().0, Rc::default());
        let shards = Shards::new([primary], Recorder(Rc::clone(&frames))).single_threaded();
        let mut fixture = Self {
            world: World::resp(),
            shards,
            peers: PeerSessions::default(),
            waiting: Vec::new(),
            frames,
            map,
            backup: (backup, target),
        };
        fixture.world.node.hash_seed = HashSeed::new(SEED);
        fixture.shards.write(0).follow_settlements(Arc::clone(&fixture.world.node.settlements));
        fixture.shards.write(0).follow_era(&fixture.world.node.eras.own);
        fixture.publish();
        fixture.acknowledge();
        fixture
    }

    /// Returns the frames that were sent to the other member since the last call.
    pub(crate) fn take_forwarded(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.frames.borrow_mut().to_backup)
    }

    fn with_request(bytes: &[u8]) -> Self {
        let mut fixture = Self::new();
        fixture.request(1, bytes);
        fixture
    }

    /// Executes a request that the backup has forwarded, as far as it gets without a commit.
    pub(crate) fn request(&mut self, number: u32, bytes: &[u8]) {
        let sequence = Sequence {
            number: number.into(),
            predecessor: 0,
            epoch: self.map.slot(Slot::MIN).epoch,
            may_be_applied: false,
        };
        let request = ForwardedRequest {
            ticket: ticket(0, 0, number),
            map: MapIdx(0),
            namespace: NamespaceId::DEFAULT,
            protocol: ClientProtocol::Resp2,
            mode: RequestMode::Sequenced(sequence),
            bytes,
        };
        self.world.batch.add_forwarded(self.backup.1, &request, &self.world.node);
        self.run();
    }

    pub(crate) fn transaction(&mut self, number: u32, commands: &str) {
        let encode = |it: &str| encode_args(&Vec::from_iter(it.split(' ').map(str::as_bytes)));
        let body = Vec::from_iter(commands.split("; ").flat_map(encode));
        let header =
            Header::Begin { is_multi: true, is_confined: false, is_portable: Extension(None) };
        self.request(number, &header.request(Slot::MIN, &body));
    }

    pub(crate) fn publish(&mut self) {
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
        let is_idle = !events.batch.has_forwarded();
        for idx in Vec::from_iter(self.waiting.extract_if(.., |_| is_idle)) {
            let Some(session) = events.sessions.session(idx) else { continue };
            events.batch.received(node, idx, session, 0);
            events.batch.execute(&mut events.sessions, shards, node, now());
            let output = events.batch.output_of(0);
            let is_waiting =
                events.sessions.peers.collect(events.batch.output(), output, shards, node);
            self.waiting.extend(is_waiting.then_some(idx));
            events.batch.begin();
        }
        loop {
            let peers = &mut *events.sessions.peers;
            self.waiting.extend(events.batch.execute_forwarded(peers, shards, node, now()));
            events.coordinate(now());
            let Some(frame) = self.frames.borrow_mut().to_self.pop() else { return };
            events.on_frame(FIRST_MEMBER, &frame, now()).unwrap();
        }
    }

    pub(crate) fn acknowledge(&mut self) {
        exchange(now(), &mut self.shards.write(0), &mut self.backup.0, self.backup.1);
        self.shards.write(0).flush(now());
        self.run();
    }

    fn reply_count(&self) -> usize {
        let is_reply = |it: &&Vec<u8>| matches!(Frame::from_bytes(it), Ok(Frame::Reply { .. }));
        self.frames.borrow().to_backup.iter().filter(is_reply).count()
    }

    /// Returns the number of replies that are those of a committed transaction.
    pub(crate) fn commit_count(&self) -> usize {
        let is_commit = |frame: &&Vec<u8>| {
            matches!(
                Frame::from_bytes(frame),
                Ok(Frame::Reply { outcome: Outcome::Done([b'*', ..]), .. })
            )
        };
        self.frames.borrow().to_backup.iter().filter(is_commit).count()
    }

    /// Returns the numbers of entries and of replies.
    fn progress(&self) -> (u64, usize) {
        (self.shards.read(0).entries(NamespaceId::DEFAULT), self.reply_count())
    }
}

fn commit_across_slots(seed: u64) {
    let count = 2 + seed;
    let mut fixture = Fixture::new();
    fixture.transaction(1, &Vec::from_iter((0..count).map(|it| format!("INCR {it}"))).join("; "));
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
fn transaction_that_has_begun_ends_although_the_write_log_fails() {
    for brake in [Brake::Wait, Brake::Refuse] {
        let mut fixture = Fixture::new();
        let log = Arc::clone(&fixture.world.node.write_log.state);
        fixture.shards.write(0).share_log_state(&log);
        fixture.transaction(1, "INCR a; INCR b; INCR c");
        log.set_limits(0, brake);
        (0..3).for_each(|_| fixture.acknowledge());
        assert_eq!((fixture.progress().0, fixture.commit_count()), (3, 1), "{brake:?}");

        fixture.transaction(2, "INCR d; INCR e; INCR f");
        (0..3).for_each(|_| fixture.acknowledge());
        assert_eq!((fixture.progress().0, fixture.commit_count()), (3, 1), "{brake:?}");
    }
}

#[test]
fn primary_sends_a_delegated_reply_only_after_a_new_view() {
    (0..2).for_each(delegate_reply);
}

#[test]
fn fence_of_keys_holds_only_the_writes_that_may_match() {
    let encode = |it: &str| encode_args(&Vec::from_iter(it.split(' ').map(str::as_bytes)));
    for (query, write, is_held) in [
        ("KEYS page:*", "SET session:1 v", false),
        ("KEYS page:*", "SET page:1 v", true),
        ("KEYS page:*", "MSET {1}a v page:{1} v", true),
        ("KEYS p?ge:*", "SET pbge:1 v", true),
        ("KEYS [p]age:*", "SET page:1 v", true),
        ("KEYS \\page:*", "SET page:1 v", true),
        ("SCAN 0 MATCH page:*", "SET session:1 v", true),
    ] {
        let mut fixture = Fixture::new();
        let (namespace, command) = (NamespaceId::DEFAULT, encode(query).into());
        let query = Query { namespace, command, skipped: Vec::new(), nonce: 0 };
        let id = AttemptId {
            anchor: Slot::MIN,
            coordinator: Default::default(),
            number: 1,
            pop_epoch: None,
        };
        let step = Step::Read { id, since_us: 0, is_alone: true };
        fixture.request(1, &step.request(&[query]));
        fixture.acknowledge();
        assert!(fixture.shards.read(0).fenced_by().is_some());
        fixture.request(2, &encode(write));
        assert_eq!(fixture.progress().0 == 0, is_held, "{write}");
    }
}

#[test]
fn resent_script_gets_no_reply_before_its_messages_are_delivered() {
    let script = b"redis.call(ARGV[1], 'c', 'm') return redis.call('INCR', KEYS[1])";
    let (mut fixture, request) =
        (Fixture::new(), encode_args(&[b"EVAL", script, b"1", b"n", b"PUBLISH"]));
    let view = view_of(&fixture.map, FIRST_MEMBER);
    fixture.world.node.broker.follow(&view, now().instant);
    fixture.shards.write(0).set_broker(&fixture.world.node.broker);
    for _ in 0..2 {
        fixture.request(1, &request);
        fixture.acknowledge();
        assert_eq!(fixture.progress(), (1, 0));
    }
    // The other broker never answers, so its link times out.
    let broker = &fixture.world.node.broker;
    (1..30).for_each(|it| broker.tick(0, now().instant.after(Duration::from_millis(100) * it)));
    let released = broker.flush(|outputs| outputs.released);
    assert_eq!(released.len(), 2, "one for each send");
}

/// Returns a primary whose quota has space for two of the returned value.
fn with_quota() -> (Fixture, String) {
    let (fixture, quota) = (Fixture::new(), Some(1 << 20));
    fixture.shards.write(0).configure(NamespaceId::DEFAULT, quota, Eviction::Off, now()).unwrap();
    (fixture, "x".repeat(200_000))
}

#[test]
fn transactions_in_flight_share_a_quota() {
    let (mut fixture, value) = with_quota();
    (1..=3).for_each(|it| fixture.transaction(it, &format!("SET a{it} {value}; INCR b{it}")));
    (0..10).for_each(|_| fixture.acknowledge());
    assert_eq!((fixture.progress(), fixture.commit_count()), ((4, 3), 2), "the third is refused");
    for (number, commands) in [(4, "DEL a1 a2 b2"), (5, &format!("SET a4 {value}; INCR b4"))] {
        fixture.transaction(number, commands);
        (0..10).for_each(|_| fixture.acknowledge());
    }
    assert_eq!((fixture.progress(), fixture.commit_count()), ((3, 5), 4));
}

#[test]
fn committed_transaction_is_applied_although_the_limits_have_shrunk() {
    let set = format!("SET a {}", "x".repeat(900_000));
    for write in [&set, "SETRANGE a 900000 x", "SETBIT a 7200000 1"] {
        let mut fixture = Fixture::new();
        fixture.transaction(1, &format!("{write}; INCR b"));
        fixture.acknowledge();
        assert_eq!(fixture.progress(), (0, 0));
        fixture.world.node.geometry.value_len_max = 1000;
        fixture
            .shards
            .write(0)
            .configure(NamespaceId::DEFAULT, Some(1 << 20), Eviction::Off, now())
            .unwrap();
        (0..10).for_each(|_| fixture.acknowledge());
        assert_eq!((fixture.progress(), fixture.commit_count()), ((2, 1), 1), "{write:.20}");
    }
}

#[test]
fn transaction_is_not_refused_for_the_writes_of_its_group() {
    let (mut fixture, value) = with_quota();
    // The others queue behind the first, and the last ones get to the quota first.
    (1..=9).for_each(|it| fixture.transaction(it, &format!("INCR n; SET a{it} {value}")));
    (0..200).for_each(|_| fixture.acknowledge());
    assert_eq!((fixture.progress(), fixture.commit_count()), ((3, 9), 2));
    let key = Key {
        namespace: NamespaceId::DEFAULT,
        bytes: b"a2",
        at: fixture.world.node.locate(NamespaceId::DEFAULT, b"a2"),
    };
    assert!(matches!(fixture.shards.read(0).peek(key, now()), Lookup::Hit(_)));
}

#[test]
fn transactions_with_long_replies_take_turns_while_the_buffer_budget_is_full() {
    const LEN: usize = 100_000;
    let mut fixture = Fixture::new();
    for number in 1..=4 {
        fixture.transaction(number, &format!("SETRANGE a{number} {LEN} x; INCR b{number}"));
        (0..10).for_each(|_| fixture.acknowledge());
    }
    let full_len = fixture.world.node.buffer_budget.len_max();
    fixture.world.node.buffer_budget.change(0, FREE_LEN_MAX + full_len);
    (1..=4).for_each(|it| fixture.transaction(4 + it, &format!("GET a{it}; INCR b{it}")));
    let (mut held_len_max, mut done_count) = (0, 4);
    for _ in 0..40 {
        fixture.acknowledge();
        if fixture.waiting.is_empty() {
            held_len_max = held_len_max.max(fixture.world.node.buffer_budget.bytes() - full_len);
        }
        assert!(fixture.progress().1 <= done_count + 1, "one at a time");
        done_count = fixture.progress().1;
    }
    assert!((LEN..LEN + 1000).contains(&(FREE_LEN_MAX + held_len_max)), "{held_len_max}");
    assert_eq!((done_count, fixture.world.node.buffer_budget.bytes()), (8, full_len));
}

#[test]
fn transactions_finish_although_their_replies_fill_the_memory_for_records() {
    let mut fixture = Fixture::new();
    let len = fixture.shards.read(0).record_len_max() * 2 / 3;
    for command in [format!("SETRANGE a# {len} x"), "GET a#".to_owned()] {
        let first = 1 + u32::try_from(fixture.reply_count()).unwrap();
        for it in 0..2 {
            let commands = format!("{command}; INCR b#").replace('#', &it.to_string());
            fixture.transaction(first + it, &commands);
        }
        (0..20).for_each(|_| fixture.acknowledge());
    }
    assert_eq!(fixture.progress(), (4, 4));
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_commit_gates_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    fails_within(10, Rule::VoteGate, commit_across_slots);
    fails_within(10, Rule::DecisionGate, commit_across_slots);
    fails_within(10, Rule::DelegatedView, delegate_reply);
}
