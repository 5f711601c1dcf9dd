//! Tests of one connection over a socket pair.

use std::io::Read as _;
use std::os::unix::net::UnixStream as Client;

use ringhold_shard::client_registry::Clients;

use super::*;
use crate::backlog::BacklogBudget;

const STALL: Duration = Duration::from_secs(60);

fn at(secs: u64) -> Instant {
    Instant(0).after(Duration::from_secs(secs))
}

/// Returns a connection and its client's end.
fn pair() -> (Connection, Client) {
    let (ours, client) = Client::pair().expect("a socket pair can be created");
    ours.set_nonblocking(true).expect("the socket can be made nonblocking");
    let stream = Stream::Unix(UnixStream::from_std(ours));
    (Connection::new(stream, Session::http(), at(0)), client)
}

/// Returns a reply that exceeds any socket's send buffer.
fn long_reply() -> Output {
    let mut output = Output::default();
    output.bytes.resize(4 << 20, b'v');
    output
}

#[test]
fn client_reading_a_long_reply_slowly_is_not_idle() {
    let (mut connection, mut client) = pair();
    let reply = long_reply();
    assert_eq!(connection.send(&reply, 0..reply.bytes.len(), &[], at(0)), Flushed::Blocked);
    let mut part = vec![0; 1 << 20];
    for minute in 1..4 {
        client.read_exact(&mut part[..100_000]).expect("enough data was sent");
        assert_eq!(connection.flush(at(59 * minute)), Flushed::Blocked);
        assert!(!connection.is_timed_out(at(59 * minute + 1), STALL, Some(STALL)));
    }
    assert!(
        connection.is_timed_out(at(59 * 3 + 61), STALL, None),
        "the connection has stalled for too long"
    );
}

#[test]
fn unsent_output_is_charged_until_it_is_sent() {
    let buffer_budget = BufferBudget::new(5 << 20);
    let (clients, (mut first, mut client)) = (Clients::default(), pair());
    let reply = long_reply();
    let all = 0..reply.bytes.len();
    assert_eq!(first.send(&reply, all.clone(), &[], at(0)), Flushed::Blocked);
    first.charge(&buffer_budget, &clients);
    assert!(buffer_budget.bytes() > 3 << 20);
    let mut taken = 0;
    let mut part = vec![0; 1 << 20];
    while taken < all.end {
        taken += client.read(&mut part).expect("the connection is open");
        assert_ne!(first.flush(at(1)), Flushed::Broken);
        first.charge(&buffer_budget, &clients);
    }
    assert_eq!(buffer_budget.bytes(), 0);
    assert_eq!(first.send(&reply, all, &[], at(2)), Flushed::Blocked);
    first.charge(&buffer_budget, &clients);
    assert!(buffer_budget.bytes() > 3 << 20);
    first.discharge(&buffer_budget);
    assert_eq!(buffer_budget.bytes(), 0);
}

#[test]
fn failed_send_leaves_no_gap_in_the_input_or_the_replies() {
    let (mut connection, mut client) = pair();
    let mut backlog = Backlog::new(&BacklogBudget::new(1 << 20));
    backlog.fill(|buffer| b"the middle".as_slice().read(buffer)).expect("a slice can be read");
    connection.backlog = Some(Box::new(backlog));
    connection.outlives_client();
    assert_eq!(connection.backlog.as_ref().map(|it| it.front()), Some(&b"the middle"[..]));
    assert_eq!(connection.send(&long_reply(), 0..1, &[], at(0)), Flushed::Broken);
    assert_eq!(client.read(&mut [0]).expect("the stream has ended"), 0);
}
