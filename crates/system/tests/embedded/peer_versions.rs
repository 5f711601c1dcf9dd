//! Tests that nodes with different peer protocol versions reject each other, and that both sides
//! report the mismatch.

mod encryption;
mod mutual_tls;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use ringhold::{Node, Notice};
use ringhold_membership::handshake::{Handshake, Secret, Step};
use ringhold_membership::peers::{PEER_VERSION, parse_version_mismatch};
use ringhold_testkit::DEADLINE;
use ringhold_testkit::embedded::named;
use ringhold_types::slot::SLOTS;

use crate::cluster::{await_all, start};
use crate::start as start_alone;

const OTHER_VERSION: u8 = PEER_VERSION + 1;

/// The test's end of a peer connection.
struct Peer {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Peer {
    /// Performs this side of the secret handshake.
    fn authenticate(stream: TcpStream, mut handshake: Handshake) -> Self {
        stream.set_read_timeout(Some(DEADLINE)).expect("the timeout is set");
        let mut peer = Self { stream, input: Vec::new() };
        loop {
            match handshake.step(&mut peer.input).expect("neither side has a secret") {
                Step::Wait => peer.read(),
                Step::Send(bytes) => peer.stream.write_all(&bytes).expect("the write succeeds"),
                Step::Done(bytes) => {
                    break peer.stream.write_all(&bytes).expect("the write succeeds");
                }
            }
        }
        peer
    }

    fn read(&mut self) {
        let mut scratch = [0; 1000];
        let len = self.stream.read(&mut scratch).expect("the peer replies");
        assert!(len > 0, "the peer closed the connection");
        self.input.extend_from_slice(&scratch[..len]);
    }

    fn send(&mut self, frame: &[u8]) {
        let len = u32::try_from(frame.len()).expect("the frame length fits in u32").to_le_bytes();
        self.stream.write_all(&[&len, frame].concat()).expect("the write succeeds");
    }

    fn frame(&mut self) -> Vec<u8> {
        loop {
            if let Some((len, rest)) = self.input.split_first_chunk() {
                let len = usize::try_from(u32::from_le_bytes(*len))
                    .expect("the frame length fits in usize");
                if let Some(frame) = rest.get(..len) {
                    return frame.to_vec();
                }
            }
            self.read();
        }
    }
}

/// Starts a mock node on `address` that rejects every peer with a version mismatch. Returns the
/// bound address.
fn listen_with_other_version(address: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind(address).expect("the port is free");
    let address = listener.local_addr().expect("the listener has an address");
    let thread = std::thread::Builder::new().spawn(move || {
        for stream in listener.incoming() {
            let (handshake, greeting) = Handshake::listener(Secret::default(), [7; 32]);
            let mut stream = stream.expect("a connection is accepted");
            if stream.write_all(&greeting).is_ok() {
                // A dial that the node gives up must not end the listener.
                let reject = move || {
                    let mut peer = Peer::authenticate(stream, handshake);
                    assert_eq!(peer.frame()[0], PEER_VERSION);
                    peer.send(&[b"version", &[OTHER_VERSION][..]].concat());
                };
                std::thread::Builder::new().spawn(reject).expect("the thread starts");
            }
        }
    });
    drop(thread.expect("the thread starts"));
    address
}

#[track_caller]
fn assert_mismatch_notice(node: &Node) {
    let notice = node.membership().next();
    let Some(Notice::OtherVersion { versions, .. }) = notice else { panic!("{notice:?}") };
    assert_eq!(versions.theirs, OTHER_VERSION);
}

#[test]
fn inbound_version_mismatch_is_reported_to_peer_and_operator() {
    let node = start_alone();
    let stream = TcpStream::connect(node.peer()).expect("the node is listening");
    let mut peer = Peer::authenticate(stream, Handshake::dialer(Secret::default(), [7; 32]));
    peer.send(&[OTHER_VERSION, 1, 2, 3]);
    assert_eq!(parse_version_mismatch(&peer.frame()), Some(PEER_VERSION));
    assert_mismatch_notice(&node);
    node.stop();
}

#[test]
fn join_fails_on_a_version_mismatch() {
    let other = listen_with_other_version("127.0.0.1:0".parse().expect("an address"));
    let mut settings = named("a", &[]);
    settings.join = vec![other.to_string()];
    let error = Node::start(&settings).expect_err("the versions differ").to_string();
    let (theirs, ours) =
        (format!("protocol version {OTHER_VERSION},"), format!("version {PEER_VERSION}:"));
    assert!(error.contains(&theirs) && error.contains(&ours), "{error}");
}

#[test]
fn peer_restarting_with_another_version_raises_a_notice() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == usize::from(SLOTS)
    });
    let address = second.peer();
    second.abandon();
    listen_with_other_version(address);
    assert_mismatch_notice(&first);
    first.stop();
}
