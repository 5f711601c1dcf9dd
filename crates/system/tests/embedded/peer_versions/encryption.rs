//! Tests of peer traffic that is protected by the cluster secret.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_membership::handshake::{Handshake, Protection, Secret, Step, Terms};
use ringhold_membership::peers::map_request;
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Folder, any_port, eventually};

use super::Peer;
use crate::cluster::{await_all, replicated};

const OLD: &str = "the secret before the rotation";
const NEW: &str = "the secret after the rotation";

/// Returns the configuration of a node that has [`OLD`] in a file with its name.
pub(super) fn with_secret(folder: &Folder, name: &str, join: &[&Node]) -> Settings {
    let mut config = named(name, join);
    config.secret_file = Some(folder.write(name, OLD));
    config
}

pub(super) fn start(config: &Settings) -> Node {
    Node::start(config).expect("the node starts")
}

fn secret(text: &str) -> Secret {
    Secret::parse(text).expect("the secret is long enough")
}

/// Dials `node`, and returns the connection if the handshake before TLS succeeds.
fn dial(node: &Node, text: &str, offered: Protection) -> Option<Peer> {
    let mut handshake = Handshake::dialer(Terms { offered, ..secret(text).into() }, [7; 32]);
    let mut peer = Peer { stream: Client::connect(&node.peer()).stream, input: Vec::new() };
    loop {
        match handshake.step(&mut peer.input).ok()? {
            Step::Wait => peer.read(),
            Step::Send(bytes) => peer.stream.write_all(&bytes).expect("the write succeeds"),
            Step::Done(_) => return Some(peer),
        }
    }
}

/// Sets 16 keys, retrying each until it is acknowledged.
pub(super) fn write_keys(node: &Node, value: &str) {
    let (mut client, len) = (Client::connect(&node.resp()[0]), value.len());
    for key in 10..26 {
        eventually("the write is acknowledged", || {
            client
                .send(format!("*3\r\n$3\r\nSET\r\n$10\r\nprivate-{key}\r\n${len}\r\n{value}\r\n"));
            client.line() == "+OK"
        });
    }
}

pub(super) fn check_keys(node: &Node, value: &str) {
    let mut client = Client::connect(&node.resp()[0]);
    for key in 10..26 {
        eventually("the key is readable", || {
            client.send(format!("GET private-{key}\r\n"));
            let head = client.line();
            assert_ne!(head, "$-1", "key {key} is lost");
            head.starts_with('$')
        });
        client.expect(format!("{value}\r\n"));
    }
}

/// A TCP relay in front of a node's peer port.
#[derive(Default)]
struct Relay {
    recorded: Mutex<Vec<u8>>,
    /// Whether to flip a bit in the next large read.
    is_tampering: AtomicBool,
}

impl Relay {
    /// Starts a node that announces the relay's address.
    fn start_node(self: &Arc<Self>, mut config: Settings) -> Node {
        let listener = TcpListener::bind(any_port()).expect("a loopback port is free");
        config.announce_peer = Some(listener.local_addr().expect("an address").to_string());
        let node = start(&config);
        let (relay, target) = (Arc::clone(self), node.peer());
        spawn(move || {
            while let (Ok((near, _)), Ok(far)) = (listener.accept(), TcpStream::connect(target)) {
                let ends = Arc::new([near, far]);
                for side in 0..2 {
                    let (relay, ends) = (Arc::clone(&relay), Arc::clone(&ends));
                    spawn(move || relay.copy(&ends[side], &ends[1 - side]));
                }
            }
        });
        node
    }

    fn copy(&self, mut source: &TcpStream, mut target: &TcpStream) {
        let mut bytes = vec![0; 60_000];
        drop(target.set_nodelay(true));
        while let Ok(len @ 1..) = source.read(&mut bytes) {
            self.recorded.lock().expect("no panic").extend_from_slice(&bytes[..len]);
            if len > 4000 && self.is_tampering.swap(false, Ordering::Relaxed) {
                bytes[len / 2] ^= 1;
            }
            if target.write_all(&bytes[..len]).is_err() {
                break;
            }
        }
        drop(target.shutdown(Shutdown::Both));
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) {
    thread::Builder::new().spawn(work).expect("the thread starts");
}

#[test]
fn relay_can_neither_read_nor_alter_entries() {
    let (folder, relay) = (Folder::default(), Arc::new(Relay::default()));
    let value = "confidential".repeat(1000);
    let first = relay.start_node(with_secret(&folder, "a", &[]));
    write_keys(&first, &value);
    let second = relay.start_node(with_secret(&folder, "b", &[&first]));
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    for node in [&first, &second] {
        relay.is_tampering.store(true, Ordering::Relaxed);
        eventually("a bit is flipped", || {
            write_keys(node, &value);
            !relay.is_tampering.load(Ordering::Relaxed)
        });
        check_keys(node, &value);
    }
    [second, first].into_iter().for_each(Node::abandon);
    let recorded = relay.recorded.lock().expect("no panic");
    assert!(recorded.len() > 3 * 16 * value.len(), "the entries have passed the relay");
    let text = String::from_utf8_lossy(&recorded);
    assert!(!text.contains("confidential") && !text.contains("private-"));
}

#[test]
fn large_acknowledged_writes_survive_a_kill() {
    let (folder, value) = (Folder::default(), "0123456789".repeat(100_000));
    let first = start(&with_secret(&folder, "a", &[]));
    let second = start(&with_secret(&folder, "b", &[&first]));
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    write_keys(&second, &value);
    check_keys(&first, &value);
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    second.abandon();
    check_keys(&first, &value);
    first.abandon();
}

#[test]
fn rotation_fails_no_request_and_retires_the_old_secret() {
    let folder = Folder::default();
    let mut config = with_secret(&folder, "a", &[]);
    config.allow_plain_peers = Some(true);
    let first = start(&config);
    let second = start(&with_secret(&folder, "b", &[&first]));
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    let mut outsider = dial(&first, OLD, Protection::Plain).expect("the secret is current");
    outsider.send(&map_request()[0]);
    let rotate = || {
        let nodes = [("b", &second), ("a", &first)];
        for (name, node) in nodes {
            folder.write(&format!("{name}.next"), NEW);
            eventually("the new secret is accepted", || {
                dial(node, NEW, Protection::Secret).is_some()
            });
        }
        for (name, node) in nodes {
            let path = folder.join(name);
            fs::rename(path.with_extension("next"), path).expect("the file is renamed");
            eventually("the old secret is refused", || {
                dial(node, OLD, Protection::Secret).is_none()
            });
        }
        outsider.stream.read_to_end(&mut Vec::new()).expect("the node closes the connection");
    };
    thread::scope(|scope| {
        let (rotation, mut client) = (scope.spawn(rotate), Client::connect(&first.resp()[0]));
        for count in (1..).take_while(|_| !rotation.is_finished()) {
            (0..8)
                .for_each(|key| client.check(&format!("INCR {key}\r\n"), &format!(":{count}\r\n")));
        }
    });
    [second, first].into_iter().for_each(Node::abandon);
}

#[test]
fn plain_text_follows_the_setting() {
    let folder = Folder::default();
    for allow_plain_peers in [None, Some(false), Some(true)] {
        let mut config = with_secret(&folder, "a", &[]);
        config.allow_plain_peers = allow_plain_peers;
        let node = start(&config);
        if allow_plain_peers == Some(true) {
            let mut old = dial(&node, OLD, Protection::Plain).expect("plain text is allowed");
            map_request().iter().for_each(|frame| old.send(frame));
            assert!(String::from_utf8_lossy(&old.frame()).contains(&node.peer().to_string()));
        } else {
            assert!(dial(&node, OLD, Protection::Plain).is_none());
        }
        node.abandon();
    }
}

#[test]
fn stalled_handshakes_time_out_and_do_not_block_a_join() {
    let folder = Folder::default();
    let first = start(&with_secret(&folder, "a", &[]));
    let mut stalled: Vec<_> = (0..70).map(|_| Client::connect(&first.peer()).stream).collect();
    stalled.push(dial(&first, OLD, Protection::Secret).expect("the secret matches").stream);
    start(&with_secret(&folder, "b", &[&first])).abandon();
    for mut stream in stalled {
        let len = stream.read_to_end(&mut Vec::new()).expect("the node closes the connection");
        assert!(len <= 36, "only the greeting is revealed");
    }
    first.abandon();
}
