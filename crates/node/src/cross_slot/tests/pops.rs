//! Tests a primary's part in pops from two slots, and its answers to probes.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::codec::Extension;
use ringhold_request::settled::Settled;
use ringhold_shard::intents::{AttemptId, Locks, Mode, Status};
use ringhold_shard::messaging::caller::{self, Attempt, Caller, PriorityLock};
use ringhold_shard::records::Origin;
use ringhold_types::id::Epoch;

use crate::cross_slot::tests::*;

const POPPED: &str = "*2\r\n$3\r\nlow\r\n$1\r\nx\r\n";

fn encode(command: &str) -> Vec<u8> {
    encode_args(&Vec::from_iter(command.split(' ').map(str::as_bytes)))
}

impl Fixture {
    /// Returns a primary with an element in `low`, and a priority lock for a pop from it.
    fn for_pop() -> (Self, AttemptId) {
        let mut fixture = Self::new();
        let view = view_of(&fixture.map, FIRST_MEMBER);
        fixture.world.node.broker.follow(&view, now().instant);
        fixture.shards.write(0).set_broker(&fixture.world.node.broker);
        assert_eq!(fixture.reply_to(1, &encode("RPUSH low x")).unwrap(), ":1\r\n");
        let (anchor, member) = (Slot::of_key(b"low"), fixture.backup.1);
        let (coordinator, pop_epoch) =
            (Origin { member, worker: 0 }, Some(fixture.map.slot(anchor).epoch));
        (fixture, AttemptId { anchor, coordinator, number: 2, pop_epoch })
    }

    fn reply_to(&mut self, number: u32, bytes: &[u8]) -> Option<String> {
        self.request(number, bytes);
        self.reply(number)
    }

    /// Commits everything, and returns the reply to request `number` if there is one by then.
    fn reply(&mut self, number: u32) -> Option<String> {
        for _ in 0..3 {
            // A new view keeps the reply from being delegated.
            self.publish();
            self.acknowledge();
        }
        self.frames.borrow().to_backup.iter().find_map(|frame| match Frame::from_bytes(frame) {
            Ok(Frame::Reply { ticket: it, outcome: Outcome::Done(reply), .. })
                if it == ticket(0, 0, number) =>
            {
                Some(String::from_utf8_lossy(reply).into_owned())
            }
            _ => None,
        })
    }

    fn attempt(&mut self, number: u32, key: &str, lock: AttemptId) -> Option<String> {
        let id = caller::AttemptId { waiter: lock.number, number: number.into() };
        // The command is older than any transaction, and its round is younger.
        let lock = Some(PriorityLock { id: lock, since_us: u64::MAX });
        let attempt = Attempt { id, since_us: 0, lock, ..Attempt::default() };
        let caller = Caller { attempt: Some(attempt), ..Caller::default() }.to_bytes();
        let prefix = encode_args(&[b"CLUSTER", b"AS-CLIENT", &caller]);
        self.reply_to(number, &[prefix, encode(&format!("BLPOP {key} 0"))].concat())
    }

    /// Returns whether a probe for request `number` is answered.
    fn probe(&mut self, number: u32) -> bool {
        let (World { node, batch, one, .. }, shards) = (&mut self.world, &self.shards);
        let (ticket, map) = (ticket(0, 0, number), MapIdx(0));
        let sessions = AllSessions { clients: one, peers: &mut self.peers };
        let probe = Frame::Probe { ticket, map }.to_bytes();
        Events { batch, sessions, shards, node }.on_frame(self.backup.1, &probe, now()).unwrap();
        let answer = Frame::Reply { ticket, map, outcome: Outcome::Unknown }.to_bytes();
        self.frames.borrow_mut().to_backup.pop_if(|it| *it == answer).is_some()
    }
}

fn push_during_pop(_: u64) {
    let (mut fixture, lock) = Fixture::for_pop();
    assert_eq!(fixture.attempt(3, "high", lock).unwrap(), "+BLOCKED\r\n");
    assert_eq!(fixture.reply_to(4, &encode("RPUSH high y")), None);
    assert_eq!(fixture.attempt(5, "low", lock).unwrap(), POPPED);
    fixture.request(6, &Header::Resolve { id: lock, count: 0 }.request(Slot::of_key(b"high"), &[]));
    assert_eq!(fixture.reply(4).unwrap(), ":1\r\n");
}

#[test]
fn first_key_stays_absent_until_the_second_is_popped() {
    push_during_pop(0);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_pops_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    fails_within(1, Rule::PriorityLock, push_during_pop);
}

#[test]
fn second_key_is_not_popped_once_the_lock_may_have_been_released() {
    let (mut fixture, lock) = Fixture::for_pop();
    let earlier = AttemptId { pop_epoch: lock.pop_epoch.map(|it| Epoch(it.0 - 1)), ..lock };
    assert_eq!(fixture.attempt(3, "low", earlier).unwrap(), "+YIELD\r\n");
    assert_eq!(fixture.shards.read(0).status_of(lock), Status::Running);
    fixture.world.node.settlements.report(lock.coordinator, Settled::new(3, vec![]), &fixture.map);
    assert_eq!(fixture.shards.read(0).status_of(lock), Status::Over);
    assert_eq!(fixture.attempt(4, "low", lock).unwrap(), "+YIELD\r\n");
    assert_eq!(fixture.attempt(6, "low", AttemptId { number: 5, ..lock }).unwrap(), POPPED);
}

#[test]
fn pop_yields_to_an_older_transaction_and_shares_an_absent_key_with_other_pops() {
    let (mut fixture, lock) = Fixture::for_pop();
    for number in [3, 5] {
        let lock = AttemptId { number: number.into(), ..lock };
        assert_eq!(fixture.attempt(number + 1, "high", lock).unwrap(), "+BLOCKED\r\n");
    }
    let mut locks = Locks::default();
    locks.add(None, Mode::Write);
    let id = AttemptId { number: 7, pop_epoch: None, ..lock };
    fixture.shards.write(0).begin_attempt(id);
    let prepare =
        Header::Prepare { id, since_us: 1, locks, is_alone: false, time_us: Extension(None) };
    assert!(fixture.reply_to(8, &prepare.request(lock.anchor, &[0])).unwrap().starts_with('$'));
    assert_eq!(fixture.attempt(9, "low", lock).unwrap(), "+YIELD\r\n");
}

#[test]
fn waiting_transaction_goes_before_the_next_round_of_an_older_pop() {
    let (mut fixture, lock) = Fixture::for_pop();
    assert_eq!(fixture.attempt(3, "high", lock).unwrap(), "+BLOCKED\r\n");
    fixture.transaction(4, "SET job 1; RPUSH high y");
    assert_eq!(fixture.reply(4), None);
    assert_eq!(fixture.attempt(6, "high", AttemptId { number: 5, ..lock }), None);
}

#[test]
fn snapshot_has_no_priority_lock() {
    let (mut fixture, lock) = Fixture::for_pop();
    fixture.attempt(3, "high", lock);
    let (shard, slot) = (fixture.shards.read(0), Slot::of_key(b"high"));
    assert!(shard.intent(slot, lock).is_some());
    assert_eq!(shard.saved_transitions(slot).count(), 0);
}

#[test]
fn probe_is_answered_only_if_no_reply_will_follow() {
    let mut fixture = Fixture::with_request(&encode("INCR n"));
    fixture.transaction(2, "INCR a; INCR b");
    assert_eq!([1, 2, 3].map(|it| fixture.probe(it)), [false, false, true]);
    assert!(fixture.reply(2).is_some());
    assert_eq!([1, 2, 3].map(|it| fixture.probe(it)), [true; 3]);
}
