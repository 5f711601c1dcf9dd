//! Tests of the survey frames.

use ringhold_types::prng::Prng;

use super::*;
use crate::peers::InboundPurpose;
use crate::recovery::tests::{map_of, member_status};

#[test]
fn request_and_reply_round_trip() {
    let map = Arc::new(map_of(3));
    let status = member_status(&map, 1);
    let request = status.request();
    assert_eq!(request.len(), 1, "a member needs no map from older nodes");
    assert_eq!(
        InboundPurpose::of_frame(&request[0]),
        InboundPurpose::Survey(Box::new(status.clone()))
    );
    let reply = Reply::from_frame(&status.reply(Some(&map))).expect("the reply is valid");
    assert_eq!((reply.status(), reply.map()), (Some(&status), Some(&map)));
}

#[test]
fn starting_process_sends_a_request_that_older_nodes_understand() {
    let stage = Stage::Starting { rank: 7, is_candidate: false };
    let request = NodeStatus { stage, ..member_status(&map_of(1), 1) }.request();
    let [hello, plain] = map_request();
    assert!(request[0].starts_with(&hello));
    assert_eq!(request[1], plain);
    let starting = Control::Starting { rank: 3, is_candidate: true }.to_bytes();
    let reply = Reply::from_frame(&starting);
    assert!(matches!(reply, Ok(Reply::Outdated)));
    let snapshot = Control::MapSnapshot { map: Arc::new(map_of(2)) }.to_bytes();
    assert!(matches!(Reply::from_frame(&snapshot), Ok(Reply::Outdated)));
}

#[test]
fn damaged_replies_are_rejected_or_decoded_without_a_panic() {
    // A later version appends optional fields, so some prefixes of its map would be valid.
    let map = Arc::new(ringhold_shard::testing::map_of_release("a", 1));
    let frame = member_status(&map, 2).reply(Some(&map));
    assert!((0..frame.len()).all(|len| Reply::from_frame(&frame[..len]).is_err()));
    let mut prng = Prng::new(1);
    let rejected = (0..2000).filter(|_| {
        let mut damaged = frame.clone();
        let at = usize::try_from(prng.below(frame.len() as u64)).expect("the frame is short");
        damaged[at] ^= 1 << prng.below(8);
        Reply::from_frame(&damaged).is_err()
    });
    assert!(rejected.count() > 0);
}
