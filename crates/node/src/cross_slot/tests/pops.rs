//! Tests how a primary treats key locks, and its answers to probes.

use ringhold_cluster::codec::Extension;
use ringhold_shard::intents::{AttemptId, Locks, Mode};
use ringhold_shard::records::Origin;

use crate::cross_slot::tests::*;

fn encode(command: &str) -> Vec<u8> {
    encode_args(&Vec::from_iter(command.split(' ').map(str::as_bytes)))
}

impl Fixture {
    /// Returns a primary with an element in `low`, and an attempt with its anchor there.
    fn for_pop() -> (Self, AttemptId) {
        let mut fixture = Self::new();
        let view = view_of(&fixture.map, FIRST_MEMBER);
        fixture.world.node.broker.follow(&view, now().instant);
        fixture.shards.write(0).set_broker(&fixture.world.node.broker);
        assert_eq!(fixture.reply_to(1, &encode("RPUSH low x")).unwrap(), ":1\r\n");
        let (anchor, member) = (Slot::of_key(b"low"), fixture.backup.1);
        let coordinator = Origin { member, worker: 0 };
        (fixture, AttemptId { anchor, coordinator, number: 2, pop_epoch: None })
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

#[test]
fn script_in_one_slot_waits_only_for_the_keys_that_it_uses() {
    let (mut fixture, id) = Fixture::for_pop();
    let mut locks = Locks::default();
    locks.add(Some(fixture.world.node.hash_seed.hash(b"low")), Mode::Write);
    fixture.shards.write(0).begin_attempt(id);
    let prepare = Header::Prepare {
        id,
        since_us: 1,
        locks,
        is_alone: false,
        time_us: Extension(None),
        run_len_max: Extension(None),
    };
    fixture.reply_to(3, &prepare.request(id.anchor, &[0])).unwrap();
    let script = |key| {
        let header =
            Header::Begin { is_multi: false, is_confined: true, is_portable: Extension(None) };
        header.request(
            id.anchor,
            &encode(&format!("EVAL return(redis.call('rpush',ARGV[1],1)) 0 {key}")),
        )
    };
    assert_eq!(fixture.reply_to(4, &script("{low}other")).unwrap(), ":1\r\n");
    assert_eq!(fixture.reply_to(5, &script("low")), None);
    fixture.request(6, &Header::Resolve { id, count: 0 }.request(id.anchor, &[]));
    assert_eq!(fixture.reply(5).unwrap(), ":2\r\n");
}

#[test]
fn probe_is_answered_only_if_no_reply_will_follow() {
    let mut fixture = Fixture::with_request(&encode("INCR n"));
    fixture.transaction(2, "INCR a; INCR b");
    assert_eq!([1, 2, 3].map(|it| fixture.probe(it)), [false, false, true]);
    assert!(fixture.reply(2).is_some());
    assert_eq!([1, 2, 3].map(|it| fixture.probe(it)), [true; 3]);
}
