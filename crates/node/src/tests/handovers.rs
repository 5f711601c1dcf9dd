//! Requests whose slot moves to another member while their values are being streamed.

use ringhold_request::forward_frame::Frame;
use ringhold_shard::testing::view_of;

use super::{SHARE_LEN, SingleSession, World};
use crate::cross_slot::tests::{Fixture, now};
use crate::encoding::encode_args;
use crate::session::wait::Wait;
use crate::session::{NextAction, Session};

/// Runs batches until the session has taken `bytes` and has nothing to execute. Returns the output.
fn send(fixture: &mut Fixture, mut bytes: &[u8]) -> String {
    let Fixture { world: World { node, batch, one, .. }, shards, .. } = fixture;
    let mut output = String::new();
    loop {
        let buffer = batch.read_buffer(&mut one.0);
        let (piece, rest) = bytes.split_at(bytes.len().min(buffer.len()));
        buffer[..piece.len()].copy_from_slice(piece);
        batch.received(node, 0, &mut one.0, piece.len());
        batch.execute(one, shards, node, now());
        one.0.check_invariants();
        output += &String::from_utf8_lossy(&batch.output().bytes);
        batch.begin();
        bytes = rest;
        if bytes.is_empty() && one.0.next_action() != NextAction::Execute {
            return output;
        }
    }
}

fn value() -> Vec<u8> {
    (0..=250).cycle().take(200_000).collect()
}

/// Sends half of `request` while this member is the primary, and then makes it a backup.
fn send_half<'r>(fixture: &mut Fixture, request: &'r [u8]) -> &'r [u8] {
    let (first, rest) = request.split_at(request.len() / 2);
    assert_eq!(send(fixture, first), "");
    assert!(fixture.world.one.0.state.awaits_value());
    fixture.shards.pause().route_by(view_of(&fixture.map, fixture.backup.1));
    rest
}

/// Returns the client's bytes in each request that has been forwarded.
fn forwarded(fixture: &Fixture) -> Vec<Vec<u8>> {
    let bytes_of = |frame: &Vec<u8>| match Frame::from_bytes(frame) {
        Ok(Frame::ForwardedRequest(request)) => Some(request.bytes.to_vec()),
        _ => None,
    };
    fixture.take_forwarded().iter().filter_map(bytes_of).collect()
}

#[test]
fn command_is_forwarded_with_its_value_and_before_the_next() {
    let value = value();
    let commands: [&[&[u8]]; _] = [
        &[b"SET", b"k", &value, b"EX", b"9"],
        &[b"SETEX", b"k", b"9", &value],
        &[b"APPEND", b"k", &value],
        &[b"SETRANGE", b"k", b"5", &value],
    ];
    for args in commands {
        let mut fixture = Fixture::new();
        let requests = [encode_args(args), encode_args(&[b"DEL", b"k"])];
        let pipeline = requests.concat();
        let rest = send_half(&mut fixture, &pipeline);
        assert_eq!(send(&mut fixture, rest), "");
        assert!(forwarded(&fixture) == requests, "{}", args[0].escape_ascii());
    }
}

#[test]
fn http_request_is_forwarded_with_its_body() {
    let mut fixture = Fixture::new();
    fixture.world.one = SingleSession(Session::http());
    let head = b"PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 200000\r\n\r\n";
    let request = [head, &value()[..]].concat();
    let rest = send_half(&mut fixture, &request);
    assert_eq!(send(&mut fixture, rest), "");
    assert!(forwarded(&fixture) == [request]);
}

#[test]
fn value_stays_in_its_pages_until_the_buffer_budget_has_capacity() {
    let mut fixture = Fixture::new();
    let request = encode_args(&[b"SET", b"k", &value()]);
    let rest = send_half(&mut fixture, &request);
    fixture.world.change_other_buffers(0, SHARE_LEN);
    assert!(fixture.world.node.buffer_budget.try_take_priority(), "another client takes it");
    assert_eq!(send(&mut fixture, rest), "");
    assert_eq!(fixture.world.wait(), Some(Wait::BufferBudget));
    fixture.world.change_other_buffers(SHARE_LEN, 0);
    assert_eq!(send(&mut fixture, b""), "");
    assert!(forwarded(&fixture) == [request]);
}

/// A standalone node streams all values of an `MSET`, and may get a peer before the last.
#[test]
fn several_values_return_to_their_places() {
    let mut world = World::resp();
    let request = encode_args(&[b"MSET", b"a", &value(), b"b", b"short", b"c", &value()[1..]]);
    let sent = &request[..request.len() - "\r\n".len()];
    assert_eq!(super::send_all(&mut world, sent), "");
    let Session { unread, state, .. } = &mut world.one.0;
    assert!(unread.bytes.len() < 100);
    unread.buffer_values(state);
    assert!(unread.bytes == sent);
}
