//! Sends requests again, in any order, to a primary whose backup never acknowledges.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, Outcome, RequestMode, Sequence, SizeClass, ticket,
};
use ringhold_shard::ShardState;
use ringhold_shard::locks::{Delivery, Shards};
use ringhold_shard::testing::{later, pair};
use ringhold_types::id::{Epoch, MapIdx, Member, NamespaceId};
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};

use super::World;
use crate::dispatch::forwarded::PeerSessions;

#[derive(Debug)]
struct OnlyRefusals;

impl Delivery for OnlyRefusals {
    fn flush(&self, shard: &mut ShardState, now: Now) {
        shard.flush(now);
    }

    fn send_request(&self, _: Member, frame: Vec<u8>) {
        let frame = Frame::from_bytes(&frame);
        assert!(
            matches!(frame, Ok(Frame::Reply { outcome: Outcome::NotPrimary(_), .. })),
            "{frame:?}"
        );
    }

    fn send_to_self(&self, _: Member, _: Vec<u8>) {
        unreachable!("all requests come from another member")
    }

    fn undelivered_len(&self, _: Member, _: Member, _: SizeClass) -> usize {
        0
    }
}

fn resend_without_commits(seed: u64) {
    let (World { node, batch, .. }, (primary, _, sender)) = (&mut World::resp(), pair());
    let (view, now) =
        (Arc::clone(primary.replicas().unwrap().view()), later(Duration::from_secs(2)));
    view.leases.hold(sender, now.instant.after(Duration::from_secs(1)));
    let current = view.map.slot(Slot::of_key(b"n")).epoch;
    let shards = &Shards::new([primary], OnlyRefusals).single_threaded();
    shards.pause().route_by(view);
    let (mut prng, mut executed, mut peers) =
        (Prng::new(seed), BTreeSet::new(), PeerSessions::default());
    for send in 0..12 {
        let (number, epoch) =
            (1 + prng.below(4), if prng.chance(1, 3) { Epoch(current.0 - 1) } else { current });
        let sequence =
            Sequence { number, predecessor: 0, epoch, may_be_applied: prng.chance(1, 2) };
        let request = ForwardedRequest {
            ticket: ticket(0, 0, number.try_into().unwrap()),
            map: MapIdx(send),
            namespace: NamespaceId::DEFAULT,
            protocol: ClientProtocol::Resp2,
            mode: RequestMode::Sequenced(sequence),
            bytes: b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n",
        };
        batch.begin();
        batch.add_forwarded(sender, &request, node);
        drop(batch.execute_forwarded(&mut peers, shards, node, now));
        executed.extend((epoch == current).then_some(number));
        assert_eq!(shards.read(0).record_count(), executed.len());
    }
}

#[test]
fn request_runs_only_in_its_epoch_and_gets_no_reply_before_its_commit() {
    resend_without_commits(0);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_resends_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    fails_within(10, Rule::RecordGate, resend_without_commits);
    fails_within(10, Rule::RequestEpoch, resend_without_commits);
}
