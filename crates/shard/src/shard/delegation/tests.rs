//! Replicates records to a backup, and checks which replies it takes from them.

use ringhold_cluster::map::FIRST_MEMBER;
use ringhold_cluster::replication::message::Body;
use ringhold_store::shard::Probe;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::*;
use crate::records::Origin;
use crate::testing::{NoOthers, later, pair};

fn replicate_records(seed: u64) {
    let ((mut primary, mut backup, me), mut prng) = (pair(), Prng::new(seed));
    let (slot, now) = (Slot::MIN, later(Duration::from_secs(2)));
    assert!(primary.replicas().unwrap().is_sole_backup(slot, me));
    assert!(!primary.may_delegate(slot, me), "one namespace is relaxed");
    for number in 1..50 {
        let [is_own, is_delegated, is_committed] = [(); 3].map(|()| prng.chance(3, 4));
        let origin = Origin { member: if is_own { me } else { FIRST_MEMBER }, worker: 3 };
        let id = RequestId { origin, number: (1 << 40) + u64::from(number) };
        primary.begin_batch(slot);
        primary.record_reply(
            slot,
            Record { id, reply: b":1\r\n", connection: is_delegated.then_some(7) },
            now,
        );
        primary.end_batches();
        primary.flush(now);
        let (_, mut message) = primary.outbox().unwrap().messages.pop().unwrap();
        if let (Body::Replicate { commit, prev, .. }, false) = (&mut message.body, is_committed) {
            *commit = prev.seq;
        }
        backup.receive(now, FIRST_MEMBER, [(&message, &Probe::NONE); 2].into_iter(), &NoOthers);
        let mut frames = Vec::new();
        backup.take_delegated(|_, frame| frames.push(frame.to_vec()));
        let (ticket, outcome) = (ticket(3, 7, number), Outcome::Done(b":1\r\n"));
        let expected = Frame::Reply { ticket, map: MapIdx(0), outcome }.to_bytes();
        assert_eq!(
            frames,
            Vec::from_iter((is_own && is_delegated && is_committed).then_some(expected))
        );
    }
}

#[test]
fn backup_takes_only_its_own_committed_replies_and_each_once() {
    replicate_records(0);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_delegated_replies_is_needed() {
    ringhold_cluster::testing::mutants::fails_within(10, Rule::DelegatedCommit, replicate_records);
}
