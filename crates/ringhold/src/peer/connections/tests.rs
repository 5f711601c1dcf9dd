//! Tests of a request connection that has been detached for a worker to read.

use std::io::{Read as _, Write as _};

use mio::{Events, Poll};
use ringhold_types::id::{Incarnation, NodeId};

use super::*;
use crate::cluster::{Flow, Watched as _};

const FROM: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };
const PATIENCE: Duration = Duration::from_secs(60);

/// The cluster thread's side, the worker's side and the peer's end of one connection.
struct Parties {
    /// The cluster thread's event queue and waker.
    poll: (Poll, Arc<Waker>),
    connections: Connections,
    /// The worker's event queue.
    worker: Poll,
    inlet: RequestInlet,
    /// The peer's end of the connection.
    peer: std::net::TcpStream,
}

fn lent() -> Parties {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
    let peer =
        std::net::TcpStream::connect(listener.local_addr().expect("the listener has an address"));
    let peer = peer.expect("the listener accepts connections");
    peer.set_read_timeout(Some(PATIENCE)).expect("the timeout can be set");
    let (stream, _) = listener.accept().expect("a connection is pending");
    stream.set_nonblocking(true).expect("the socket can be made nonblocking");
    let [poll, worker] = [(); 2].map(|()| Poll::new().expect("an event queue can be created"));
    let bell = Arc::new(Waker::new(poll.registry(), BELL).expect("a waker can be created"));
    let registry = poll.registry().try_clone().expect("the registry can be cloned");
    let mut connections = Connections::new(listener, registry, Secret::default())
        .expect("the listener can be registered");
    connections.welcome(Instant(0), TcpStream::from_std(stream));
    connections.all.get_mut(&ACCEPTED_FROM).expect("the connection was accepted").stage =
        Stage::Open;
    let mut inlet = connections
        .lend_requests(ACCEPTED_FROM, FROM, Arc::clone(&bell))
        .expect("the connection is open");
    inlet.register(worker.registry(), Token(0)).expect("the connection is open");
    Parties { poll: (poll, bell), connections, worker, inlet, peer }
}

/// Waits for at least one readiness event.
fn told(poll: &mut Poll) -> Events {
    let mut events = Events::with_capacity(8);
    poll.poll(&mut events, Some(PATIENCE)).expect("polling succeeds");
    assert!(!events.is_empty(), "timed out waiting for an event");
    events
}

/// Reads once as the worker. Returns the concatenated frames and the read status.
fn read(inlet: &RequestInlet) -> (Vec<u8>, Flow) {
    let mut bytes = Vec::new();
    let flow = inlet.read(&mut [0; 64], |_, frame| bytes.extend_from_slice(frame));
    (bytes, flow)
}

/// Reads as the cluster thread until the connection ends. Returns the concatenated frames.
fn read_to_end(poll: &mut Poll, connections: &mut Connections) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !connections.is_empty() {
        if !connections.has_more() {
            told(poll).iter().for_each(|event| connections.on_event(event));
        }
        connections.resume_left();
        connections.read(|_, frame| bytes.extend_from_slice(frame));
    }
    assert_eq!(connections.changes(), [(ACCEPTED_FROM, Change::Closed)]);
    assert_eq!(connections.accepted, 0);
    bytes
}

#[test]
fn answers_that_have_arrived_are_read_once_also_when_their_worker_is_late() {
    let Parties { mut connections, mut worker, inlet, mut peer, .. } = lent();
    let rest_of = |connections: &mut Connections, from| {
        let mut bytes = Vec::new();
        connections.read_rest(from, |_, frame| bytes.extend_from_slice(frame));
        bytes
    };
    assert_eq!(rest_of(&mut connections, FROM), b"");
    assert_eq!(connections.heard_requests(), [], "an empty read does not count as contact");

    peer.write_all(b"\x01\0\0\0a\x01\0\0\0b\x02\0\0\0c").expect("the connection is open");
    told(&mut worker);
    assert_eq!(rest_of(&mut connections, Member::default()), b"");
    assert_eq!(rest_of(&mut connections, FROM), b"ab");
    assert_eq!([(); 2].map(|()| connections.heard_requests()), [vec![FROM], vec![]]);

    peer.write_all(b"d").expect("the connection is open");
    told(&mut worker);
    assert_eq!(read(&inlet), (b"cd".to_vec(), Flow::Dry));
}

#[test]
fn the_connection_goes_on_in_the_middle_of_a_frame_when_its_worker_has_ended() {
    let Parties { mut poll, mut connections, mut worker, inlet, mut peer } = lent();
    peer.write_all(b"\x01\0\0\0a\x02\0\0\0b").expect("the connection is open");
    told(&mut worker);
    assert_eq!(read(&inlet), (b"a".to_vec(), Flow::Dry));
    drop((inlet, worker));
    peer.write_all(b"c\x01\0\0\0d").expect("the connection is open");
    peer.shutdown(std::net::Shutdown::Write).expect("the connection is open");
    assert_eq!(read_to_end(&mut poll.0, &mut connections), b"bcd");
}

#[test]
fn an_end_or_a_frame_over_the_limit_that_the_worker_finds_is_told() {
    for is_garbage in [false, true] {
        let Parties { mut poll, mut connections, mut worker, inlet, mut peer } = lent();
        match is_garbage {
            true => peer.write_all(&[0xff; 4]).expect("the connection is open"),
            false => peer.shutdown(std::net::Shutdown::Write).expect("the connection is open"),
        }
        told(&mut worker);
        assert_eq!(read(&inlet), (vec![], Flow::End));
        drop(inlet);
        assert_eq!(read_to_end(&mut poll.0, &mut connections), b"");
    }
}

#[test]
fn the_worker_gets_nothing_once_the_connection_is_closed_or_the_membership_over() {
    for is_over in [false, true] {
        let Parties { mut connections, mut worker, inlet, mut peer, .. } = lent();
        peer.write_all(b"\x01\0\0\0a").expect("the connection is open");
        told(&mut worker);
        assert!(!inlet.is_gone());
        if is_over {
            drop(connections);
        } else {
            let mut rest = Vec::new();
            connections
                .read_rest_and_close(ACCEPTED_FROM, |from, it| rest.push((from, it.to_vec())));
            assert_eq!(rest, [(FROM, b"a".to_vec())], "frames that had arrived are delivered");
            assert!(connections.is_empty() && connections.accepted == 0);
        }
        assert!(inlet.is_gone());
        assert_eq!(read(&inlet), (vec![], Flow::End));
        let end = peer.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(matches!(end, Ok(_) | Err(io::ErrorKind::ConnectionReset)), "{end:?}");
    }
}
