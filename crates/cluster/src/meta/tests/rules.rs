//! Tests each message validation rule: how `raft` behaves without the rule, and that a node keeps
//! working with it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};

use super::world::{World, announcement, command};
use crate::codec::{Decode, Encode, Malformed};
use crate::map::{ClusterId, Map};
use crate::meta::check::{TERM_JUMP_MAX, Violation};
use crate::meta::entry::{ENTRIES_MAX, Entries, LogEntry, Payload, SavedMap};
use crate::meta::membership::{Change, MEMBERS_MAX, Membership, RaftId};
use crate::meta::message::{Body, MetaMessage, ReadContext, Vote};
use crate::meta::output::MetaOut;
use crate::meta::{Durability, ENTRY_LEN_MAX, MetaLog};

const FAR: u64 = 1 << 40;

/// Creates three voters with some entries. Returns the world, the leader and one follower.
fn cluster() -> (World, RaftId, RaftId) {
    let mut world = World::new(4);
    world.bootstrap(1, Durability::Memory);
    world.add_voters(&[2, 3], Durability::Memory);
    let leader = world.established().expect("a leader exists");
    (0..10).for_each(|number| assert!(world.propose(leader, number)));
    world.run(200_000);
    let follower = RaftId(if leader.0 == 2 { 3 } else { 2 });
    (world, leader, follower)
}

fn snapshot(log: &MetaLog, change: impl FnOnce(&mut SavedMap)) -> Body {
    let mut map = (**log.map()).clone();
    map.idx.0 += 5;
    let mut snapshot = SavedMap {
        idx: map.idx.0,
        term: log.term(),
        membership: log.membership().clone(),
        map: map.to_bytes().into(),
    };
    change(&mut snapshot);
    Body::Snapshot { snapshot }
}

fn append(log: &MetaLog, entries: Vec<LogEntry>) -> Body {
    let idx = log.last_idx();
    let log_term = log.term_at(idx).expect("the last entry is in the log");
    Body::Append { idx, log_term, commit: idx + 1, entries: Entries(entries) }
}

fn entry(idx: u64, term: u64) -> LogEntry {
    LogEntry { idx, term, payload: Payload::NoOp }
}

/// Steps a message without validation and returns whether that causes a panic.
fn panics_without_validation(log: &mut MetaLog, message: Message) -> bool {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut out = MetaOut::default();
        let snapshot = SavedMap::from_raft(message.get_snapshot().clone());
        log.received = Map::from_bytes(&snapshot.map).ok().map(Arc::new);
        drop(log.raw.step(message));
        log.ready(&mut out);
        let _outcome = log.propose(&[command(1)], &mut out);
        for _ in 0..200 {
            log.tick(&mut out);
        }
        log.check_invariants();
    }));
    outcome.is_err()
}

/// An invalid message between the leader and a follower. Its term is the receiver's plus
/// `term_ahead`.
struct Case {
    description: &'static str,
    to_leader: bool,
    term_ahead: u64,
    body: fn(&MetaLog) -> Body,
    rejection: fn(&MetaLog) -> Violation,
    /// Whether `raft`, or the code that applies entries, panics without the rule.
    panics: bool,
}

const CASES: &[Case] = &[
    Case {
        description: "heartbeat with a commit beyond the log",
        to_leader: false,
        term_ahead: 0,
        body: |_| Body::Heartbeat { commit: FAR, read: None },
        rejection: |log| Violation::CommitBeyondLog { commit: FAR, last: log.last_idx() },
        panics: true,
    },
    Case {
        description: "append with a gap",
        to_leader: false,
        term_ahead: 0,
        body: |log| append(log, vec![entry(log.last_idx() + 5, log.term())]),
        rejection: |log| Violation::Gap { expected: log.last_idx() + 1, found: log.last_idx() + 5 },
        panics: true,
    },
    Case {
        description: "append with old indices",
        to_leader: false,
        term_ahead: 100,
        body: |log| append(log, vec![entry(3, log.term() + 100)]),
        rejection: |log| Violation::Gap { expected: log.last_idx() + 1, found: 3 },
        panics: true,
    },
    Case {
        description: "append after an entry of term 0 beyond the log",
        to_leader: false,
        term_ahead: 0,
        body: |log| Body::Append {
            idx: FAR,
            log_term: 0,
            commit: FAR + 1,
            entries: Entries(vec![entry(FAR + 1, log.term())]),
        },
        rejection: |_| Violation::Start { idx: FAR },
        panics: true,
    },
    Case {
        description: "append at the maximum index",
        to_leader: false,
        term_ahead: 0,
        body: |log| Body::Append {
            idx: u64::MAX,
            log_term: 1,
            commit: 1,
            entries: Entries(vec![entry(0, log.term())]),
        },
        rejection: |_| Violation::Gap { expected: u64::MAX, found: 0 },
        panics: false,
    },
    Case {
        description: "entry of term 0",
        to_leader: false,
        term_ahead: 0,
        body: |log| append(log, vec![entry(log.last_idx() + 1, 0)]),
        rejection: |log| Violation::EntryTerm { idx: log.last_idx() + 1, term: 0 },
        panics: true,
    },
    Case {
        description: "entry of a later term than its leader's",
        to_leader: false,
        term_ahead: 0,
        body: |log| append(log, vec![entry(log.last_idx() + 1, log.term() + 1)]),
        rejection: |log| Violation::EntryTerm { idx: log.last_idx() + 1, term: log.term() + 1 },
        panics: false,
    },
    Case {
        description: "entry with malformed commands",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            let payload = Payload::Commands { bytes: vec![1, 255, 255].into() };
            append(log, vec![LogEntry { payload, ..entry(log.last_idx() + 1, log.term()) }])
        },
        rejection: |log| Violation::Entry {
            idx: log.last_idx() + 1,
            cause: Malformed::Unknown { field: "command", tag: 255 },
        },
        panics: true,
    },
    Case {
        description: "entry that is too long",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            let payload = Payload::Commands { bytes: vec![0; ENTRY_LEN_MAX + 1].into() };
            append(log, vec![LogEntry { payload, ..entry(log.last_idx() + 1, log.term()) }])
        },
        rejection: |log| Violation::Entry {
            idx: log.last_idx() + 1,
            cause: Malformed::OutOfRange { field: "entry length" },
        },
        panics: true,
    },
    Case {
        description: "entry with too many members",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            let ids = 1..=(MEMBERS_MAX as u64 + 1);
            let changes = ids.map(|id| Change::AddLearner { id: RaftId(id) }).collect();
            let payload = Payload::Membership { changes };
            append(log, vec![LogEntry { payload, ..entry(log.last_idx() + 1, log.term()) }])
        },
        rejection: |log| Violation::Entry {
            idx: log.last_idx() + 1,
            cause: Malformed::OutOfRange { field: "entry length" },
        },
        panics: false,
    },
    Case {
        description: "append that contradicts a committed entry",
        to_leader: false,
        term_ahead: 5,
        body: |log| Body::Append {
            idx: log.commit_idx(),
            log_term: log.term() + 1,
            commit: 1,
            entries: Entries::default(),
        },
        rejection: |log| Violation::Committed { idx: log.commit_idx() },
        panics: false,
    },
    Case {
        description: "snapshot that contradicts a committed entry",
        to_leader: false,
        term_ahead: 5,
        body: |log| {
            snapshot(log, |snapshot| {
                snapshot.idx -= 5;
                snapshot.term += 1;
                snapshot.map = log.map().to_bytes().into();
            })
        },
        rejection: |log| Violation::Committed { idx: log.commit_idx() },
        panics: false,
    },
    Case {
        description: "snapshot from a future term",
        to_leader: false,
        term_ahead: 0,
        body: |log| snapshot(log, |snapshot| snapshot.term += 1),
        rejection: |log| Violation::EntryTerm { idx: log.map().idx.0 + 5, term: log.term() + 1 },
        panics: false,
    },
    Case {
        description: "snapshot with an invalid membership",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            snapshot(log, |snapshot| {
                snapshot.membership.learners_next = vec![RaftId(9)];
                snapshot.membership.learners = snapshot.membership.voters.clone();
            })
        },
        rejection: |_| Violation::Membership,
        panics: true,
    },
    Case {
        description: "snapshot without a map",
        to_leader: false,
        term_ahead: 0,
        body: |log| snapshot(log, |snapshot| snapshot.map = vec![1, 2, 3].into()),
        rejection: |log| Violation::Map { idx: log.map().idx.0 + 5 },
        panics: true,
    },
    Case {
        description: "snapshot with the map of another index",
        to_leader: false,
        term_ahead: 0,
        body: |log| snapshot(log, |snapshot| snapshot.idx += 1),
        rejection: |log| Violation::Map { idx: log.map().idx.0 + 6 },
        panics: true,
    },
    Case {
        description: "snapshot at the maximum index",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            snapshot(log, |snapshot| {
                let mut map = (**log.map()).clone();
                map.idx.0 = u64::MAX;
                (snapshot.idx, snapshot.map) = (u64::MAX, map.to_bytes().into());
            })
        },
        rejection: |_| Violation::Map { idx: u64::MAX },
        panics: true,
    },
    Case {
        description: "snapshot of another cluster",
        to_leader: false,
        term_ahead: 0,
        body: |log| {
            snapshot(log, |snapshot| {
                let mut map = (**log.map()).clone();
                map.idx.0 += 5;
                map.cluster = ClusterId(99);
                snapshot.map = map.to_bytes().into();
            })
        },
        rejection: |log| Violation::Map { idx: log.map().idx.0 + 5 },
        panics: false,
    },
    Case {
        description: "acknowledgment beyond the log",
        to_leader: true,
        term_ahead: 0,
        body: |_| Body::Appended { idx: FAR, commit: 1 },
        rejection: |log| Violation::IndexBeyondLog { idx: FAR, last: log.last_idx() },
        panics: false,
    },
    Case {
        description: "rejection with a hint beyond the log",
        to_leader: true,
        term_ahead: 0,
        body: |log| Body::AppendRejected {
            idx: log.last_idx(),
            hint: FAR,
            hint_term: 1,
            commit: 1,
        },
        rejection: |log| Violation::IndexBeyondLog { idx: FAR, last: log.last_idx() },
        panics: false,
    },
    Case {
        description: "rejection beyond the log",
        to_leader: true,
        term_ahead: 0,
        body: |_| Body::AppendRejected { idx: FAR, hint: 1, hint_term: 1, commit: 1 },
        rejection: |log| Violation::IndexBeyondLog { idx: FAR, last: log.last_idx() },
        panics: false,
    },
    Case {
        description: "heartbeat reply with a commit beyond the log",
        to_leader: true,
        term_ahead: 0,
        body: |_| Body::HeartbeatReply { commit: FAR, read: None },
        rejection: |log| Violation::IndexBeyondLog { idx: FAR, last: log.last_idx() },
        panics: false,
    },
    Case {
        description: "maximum term",
        to_leader: false,
        term_ahead: u64::MAX,
        body: |log| Body::VoteRequest {
            idx: log.last_idx(),
            log_term: log.term(),
            commit: 0,
            commit_term: 0,
            kind: Vote::Transfer,
        },
        rejection: |log| Violation::Term { term: u64::MAX, own: log.term() },
        panics: true,
    },
    Case {
        description: "term that is too far ahead",
        to_leader: false,
        term_ahead: TERM_JUMP_MAX + 1,
        body: |_| Body::Heartbeat { commit: 0, read: None },
        rejection: |log| Violation::Term { term: log.term() + TERM_JUMP_MAX + 1, own: log.term() },
        panics: false,
    },
    Case {
        description: "read request with a term",
        to_leader: true,
        term_ahead: 0,
        body: |_| Body::ReadRequest { read: ReadContext { reader: RaftId(2), context: 1 } },
        rejection: |log| Violation::Term { term: log.term(), own: log.term() },
        panics: false,
    },
    Case {
        description: "reply to another node's read",
        to_leader: false,
        term_ahead: 0,
        body: |_| Body::ReadReply { idx: 1, read: ReadContext { reader: RaftId(77), context: 1 } },
        rejection: |_| Violation::Reader { reader: RaftId(77) },
        panics: false,
    },
];

#[test]
fn invalid_messages_are_rejected_and_the_node_keeps_working() {
    for case in CASES {
        let build = || {
            let (world, leader, follower) = cluster();
            let (from, to) = if case.to_leader { (follower, leader) } else { (leader, follower) };
            let log = world.log(to);
            let term = log.term().saturating_add(case.term_ahead);
            let message = MetaMessage { to, from, term, body: (case.body)(log) };
            let rejection = (case.rejection)(log);
            (world, message, rejection)
        };
        let (mut world, message, _) = build();
        let log = world.hosts.get_mut(&message.to).and_then(|host| host.log.as_mut());
        let panicked = panics_without_validation(log.expect("the node is up"), message.into_raft());
        assert_eq!(panicked, case.panics, "{}", case.description);

        let (mut world, message, expected) = build();
        let (from, to) = (message.from, message.to);
        let rejection = world.with(to, |log, out| log.step(from, message, out));
        assert_eq!(rejection, Some(Err(expected)), "{}", case.description);
        assert!(!expected.to_string().is_empty());
        let leader = world.established().expect("the cluster still has a leader");
        assert!(world.propose(leader, 500));
        world.run(200_000);
        assert_eq!(world.log(to).map().settings.transfer_rate, 501, "{}", case.description);
        world.check();
    }
}

#[test]
fn wrong_sender_or_recipient_is_rejected() {
    let (mut world, leader, follower) = cluster();
    let term = world.log(follower).term();
    let body = Body::Heartbeat { commit: 0, read: None };
    let outsider = RaftId(77);
    let cases = [
        (leader, outsider, follower, Violation::WrongSender { from: outsider }),
        (follower, follower, follower, Violation::WrongSender { from: follower }),
        (leader, leader, outsider, Violation::WrongTarget { to: outsider }),
        (outsider, outsider, follower, Violation::NotMember { from: outsider }),
        (RaftId(0), RaftId(0), follower, Violation::NotMember { from: RaftId(0) }),
    ];
    for (peer, from, to, expected) in cases {
        let message = MetaMessage { to, from, term, body: body.clone() };
        let rejection = world.with(follower, |log, out| log.step(peer, message, out));
        assert_eq!(rejection, Some(Err(expected)));
    }
    let message = MetaMessage { to: follower, from: leader, term: 0, body };
    let rejection = world.with(follower, |log, out| log.step(leader, message, out));
    assert_eq!(rejection, Some(Err(Violation::Term { term: 0, own: term })));
    let read = ReadContext { reader: outsider, context: 1 };
    let body = Body::ReadRequest { read };
    let message = MetaMessage { to: leader, from: follower, term: 0, body };
    let rejection = world.with(leader, |log, out| log.step(follower, message, out));
    assert_eq!(rejection, Some(Err(Violation::Reader { reader: outsider })));
}

fn transfer_vote(from: RaftId, to: RaftId, term: u64) -> MetaMessage {
    let kind = Vote::Transfer;
    let body = Body::VoteRequest { idx: FAR, log_term: FAR, commit: 0, commit_term: 0, kind };
    MetaMessage { to, from, term, body }
}

#[test]
fn non_member_cannot_depose_a_leader() {
    let (mut world, leader, follower) = cluster();
    let outsider = RaftId(77);
    let message = transfer_vote(outsider, follower, world.log(follower).term() + 1);
    let rejection = world.with(follower, |log, out| log.step(outsider, message.clone(), out));
    assert_eq!(rejection, Some(Err(Violation::NotMember { from: outsider })));
    // An admitted non-voter cannot depose the leader either: its request is dropped.
    world.with(follower, |log, _| log.admit(&[outsider]));
    let term = world.log(follower).term();
    let dropped = world.with(follower, |log, out| log.step(outsider, message.clone(), out));
    assert_eq!(dropped, Some(Ok(())));
    assert_eq!(world.log(follower).term(), term);
    assert_eq!(world.log(leader).term(), term);
    // Without validation, the request does force a new term.
    let log = world.hosts.get_mut(&follower).and_then(|host| host.log.as_mut());
    assert!(!panics_without_validation(log.expect("the node is up"), message.into_raft()));
    assert!(world.log(follower).term() > term);
}

#[test]
fn vote_is_granted_to_a_candidate_not_yet_known_as_a_voter() {
    let (mut world, leader, follower) = cluster();
    let candidate = RaftId(44);
    // The candidate has registered. Its promotion to voter was committed elsewhere and has not
    // reached this follower.
    let register = crate::map::command::Command::Register {
        name: crate::map::node::NodeName::new("d").expect("valid name"),
        after: ringhold_types::id::Incarnation(0),
        announced: Box::new(announcement(44)),
    };
    let taken = world.with(leader, |log, out| log.propose(&[register], out));
    assert!(taken.is_some_and(|outcome| outcome.is_ok()));
    world.run(100_000);
    for id in [1, 2, 3].map(RaftId).into_iter().filter(|&id| id != follower) {
        world.crash(id);
    }
    world
        .until(2_000_000, |world| world.log(follower).leader().is_none())
        .expect("the follower loses its leader");
    let term = world.log(follower).term() + 1;
    let (idx, log_term) = (world.log(follower).last_idx() + 1, term - 1);
    let body = Body::VoteRequest { idx, log_term, commit: 0, commit_term: 0, kind: Vote::Real };
    let message = MetaMessage { to: follower, from: candidate, term, body };
    let granted = world.with(follower, |log, out| {
        let stepped = log.step(candidate, message, out);
        (stepped, out.send.clone())
    });
    let (stepped, sent) = granted.expect("the node is up");
    assert_eq!(stepped, Ok(()));
    let is_granted = |body: &Body| matches!(body, Body::VoteReply { is_granted: true, .. });
    assert!(sent.iter().any(|(to, message)| *to == candidate && is_granted(&message.body)));
}

#[test]
fn joining_node_accepts_messages_from_admitted_ids() {
    let mut log = MetaLog::join(RaftId(5), 1, Durability::Memory);
    let leader = RaftId(1);
    let body = Body::Heartbeat { commit: 0, read: None };
    let message = MetaMessage { to: RaftId(5), from: leader, term: 3, body };
    let mut out = MetaOut::default();
    let rejection = log.step(leader, message.clone(), &mut out);
    assert_eq!(rejection, Err(Violation::NotMember { from: leader }));
    // The admitted list may be long, because it also includes nodes that are gone.
    log.admit(&(10..100).map(RaftId).chain([leader]).collect::<Vec<_>>());
    assert_eq!(log.step(leader, message, &mut out), Ok(()));
    assert_eq!((log.leader(), log.term()), (Some(leader), 3));
    assert_eq!(out.send.len(), 1);
}

#[test]
fn joining_node_does_not_campaign() {
    let mut log = MetaLog::join(RaftId(5), 1, Durability::Memory);
    let mut out = MetaOut::default();
    log.campaign(&mut out);
    (0..200).for_each(|_| log.tick(&mut out));
    assert_eq!((log.term(), log.is_leader(), out.send.len()), (0, false, 0));
}

#[test]
fn timeout_now_is_accepted_only_from_the_leader() {
    let (mut world, leader, follower) = cluster();
    let third = [1, 2, 3].map(RaftId).into_iter().find(|&id| id != leader && id != follower);
    let (third, term) = (third.expect("a third voter"), world.log(follower).term());
    let message = MetaMessage { to: follower, from: third, term, body: Body::TimeoutNow };
    let dropped = world.with(follower, |log, out| log.step(third, message, out));
    assert_eq!((dropped, world.log(follower).term()), (Some(Ok(())), term));
    let message = MetaMessage { to: follower, from: leader, term, body: Body::TimeoutNow };
    let taken = world.with(follower, |log, out| log.step(leader, message, out));
    assert_eq!((taken, world.log(follower).term()), (Some(Ok(())), term + 1));
}

#[test]
fn local_message_types_have_no_encoding() {
    let kinds = [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgPropose,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgTransferLeader,
        // These are invalid without a read context.
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
    ];
    for kind in kinds {
        let mut message = Message::default();
        message.set_msg_type(kind);
        assert_eq!(MetaMessage::from_raft(message), None);
    }
    for tag in [0, 12, 255] {
        let bytes = [1, 2, 3, tag, 0, 0, 0, 0];
        let description = "Raft message";
        assert_eq!(
            MetaMessage::from_bytes(&bytes),
            Err(Malformed::Unknown { field: description, tag })
        );
    }
    // Two of these types make `raft` panic.
    for kind in [MessageType::MsgPropose, MessageType::MsgReadIndex] {
        let (mut world, leader, follower) = cluster();
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to) = (follower.0, leader.0);
        let log = world.hosts.get_mut(&leader).and_then(|host| host.log.as_mut());
        assert!(panics_without_validation(log.expect("the node is up"), message));
    }
}

#[test]
fn message_with_too_many_entries_fails_to_decode() {
    let entries = |count: u64| Entries((1..=count).map(|idx| entry(idx, 1)).collect());
    let body = |count| Body::Append { idx: 1, log_term: 1, commit: 1, entries: entries(count) };
    let read = |count| Body::from_bytes(&body(count).to_bytes()).map(drop);
    assert_eq!(read(ENTRIES_MAX as u64), Ok(()));
    let description = "entry count";
    assert_eq!(read(ENTRIES_MAX as u64 + 1), Err(Malformed::OutOfRange { field: description }));
    let long = |count| {
        let payload = Payload::Commands { bytes: vec![0; ENTRY_LEN_MAX].into() };
        let entries = (1..=count).map(|idx| LogEntry { payload: payload.clone(), ..entry(idx, 1) });
        Entries::from_bytes(&Entries(entries.collect()).to_bytes()).map(drop)
    };
    assert_eq!(long(2), Ok(()));
    let description = "total entry length";
    assert_eq!(long(3), Err(Malformed::OutOfRange { field: description }));
}

#[test]
fn raft_accepts_every_valid_membership() {
    // Enumerate all memberships over three ids: each id is in any subset of the four lists.
    let mut valid_count = 0;
    for places in 0..1u32 << 12 {
        let list = |which: u32| -> Vec<RaftId> {
            let is_in =
                |id: &u64| places >> (which * 3 + u32::try_from(*id).unwrap_or(0) - 1) & 1 == 1;
            (1..=3).filter(is_in).map(RaftId).collect()
        };
        let membership = Membership {
            voters: list(0),
            learners: list(1),
            outgoing: list(2),
            learners_next: list(3),
        };
        if membership.is_valid() {
            valid_count += 1;
            let map = super::world::initial_map();
            let saved = crate::meta::disk::Saved {
                map: Some(SavedMap {
                    idx: 1,
                    term: 1,
                    membership: membership.clone(),
                    map: map.to_bytes().into(),
                }),
                hard: crate::meta::disk::PersistentState { term: 1, vote: RaftId(0), commit: 1 },
                ..Default::default()
            };
            let expected = crate::meta::disk::Expected::default();
            let bytes = super::world::file_of(&saved);
            let recovered = crate::meta::disk::recover(&bytes, expected).expect("valid file");
            let log = MetaLog::recover(1, &recovered);
            assert_eq!(*log.membership(), membership);
        }
    }
    assert!(valid_count > 50, "{valid_count}");
}
