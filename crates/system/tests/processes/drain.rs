//! Tests of a graceful stop from the clients' point of view (docs/design/replication.md, section
//! 10).
//!
//! These clients retry a request only if the reply says that it was not applied. A connection that
//! closes before a reply fails the test.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use ringhold_blackbox::client::{Connection, ListenAddresses, Protocol, Reply, Request};
use ringhold_testkit::server::{Server, ringhold};
use ringhold_testkit::{Client, Cluster, SetOnDrop, eventually, is_error};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::SLOTS;

/// Number of keys per client, enough to cover every node.
const KEYS: usize = 40;

/// A client that increments its own set of keys.
trait Counter: Send {
    /// Increments each key to `number` and checks that it was `number - 1`.
    fn count(&mut self, number: u64);
}

/// Keeps the clients counting from before `leaver` gets SIGTERM until after it exits, and checks
/// that it exits cleanly.
fn count_during_graceful_stop(leaver: &mut Server, clients: &mut [impl Counter]) {
    clients.iter_mut().for_each(|client| client.count(1));
    let is_gone = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(is_gone);
        for client in clients {
            scope.spawn(move || {
                for number in 2.. {
                    let is_last = is_gone.load(Ordering::Relaxed);
                    client.count(number);
                    if is_last {
                        break;
                    }
                }
            });
        }
        leaver.signal(Signal::TERM);
        let (code, log) = leaver.await_exit();
        assert_eq!(code, Some(0), "{log}");
    });
}

/// A single-node client that switches to another node when the server closes the connection.
struct SingleNodeClient {
    name: &'static str,
    connection: Connection,
    protocol: Protocol,
    other: ListenAddresses,
    has_switched: bool,
}

impl SingleNodeClient {
    fn connect(name: &'static str, protocol: Protocol, nodes: [&Server; 2]) -> Self {
        let [first, other] = nodes.map(|node| ListenAddresses {
            http: node.http.parse().unwrap(),
            resp: node.resp.parse().unwrap(),
        });
        let connection = Connection::open(first, protocol).unwrap();
        Self { name, connection, protocol, other, has_switched: false }
    }

    fn request(&mut self, key: &str, request: Request) -> Reply {
        eventually("the request is applied", || {
            self.connection.send(key, request).unwrap();
            let reply = self.connection.receive(request).unwrap();
            if !self.connection.is_open() {
                self.connection = Connection::open(self.other, self.protocol).unwrap();
                self.has_switched = true;
            }
            (reply != Reply::NotDone).then_some(reply)
        })
    }
}

impl Counter for SingleNodeClient {
    fn count(&mut self, number: u64) {
        for idx in 0..KEYS {
            let key = format!("{}{idx}", self.name);
            assert_eq!(self.request(&key, Request::Get), Reply::Done(number - 1), "{key}");
            assert_eq!(self.request(&key, Request::Set(number)), Reply::Done(number), "{key}");
        }
    }
}

#[test]
fn sigterm_hands_over_sole_replicas_without_failed_requests() {
    // The first node is also the leader.
    let [mut a, b, c] = Cluster::of_three().joined(&["--replicas", "1"]);
    let mut clients = [
        SingleNodeClient::connect("there", Protocol::Http, [&a, &b]),
        SingleNodeClient::connect("http", Protocol::Http, [&b, &b]),
        SingleNodeClient::connect("resp", Protocol::Resp, [&c, &c]),
    ];
    count_during_graceful_stop(&mut a, &mut clients);
    assert_eq!(clients.map(|client| client.has_switched), [true, false, false]);
    let cluster = b.await_cluster(|cluster| cluster["nodes"][0]["alive"] == false);
    assert_eq!((&cluster["nodes"][0]["copies"], &cluster["served"]), (&0.into(), &SLOTS.into()));
    let (_, list) = ringhold(&b, &["node", "list"]);
    assert!(list.contains("\nb ") && !list.contains("\na "), "{list}");
    b.await_cluster(|cluster| cluster["nodes"].as_array().unwrap().len() == 2);
}

/// Frame types (RFC 9113, 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// Frame flags.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// An HTTP/2 client that requests all its keys concurrently and switches to another node after
/// `GOAWAY`.
struct Http2Client {
    name: &'static str,
    stream: TcpStream,
    id_next: u32,
    other: String,
    has_switched: bool,
}

impl Http2Client {
    fn connect(name: &'static str, [first, other]: [&str; 2]) -> Self {
        let mut stream = Client::connect(first).stream;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        let other = other.to_owned();
        let mut client = Self { name, stream, id_next: 1, other, has_switched: false };
        client.send(SETTINGS, 0, 0, &[]);
        client.send(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        client
    }

    fn send(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        self.stream.write_all(&[&head[..], &id.to_be_bytes(), payload].concat()).unwrap();
    }

    /// Reads the next frame and returns its type, flags, stream id and payload.
    fn receive(&mut self) -> ((u8, u8, u32), Vec<u8>) {
        let mut head = [0; 9];
        self.stream
            .read_exact(&mut head)
            .expect("the connection stays open until all responses arrive");
        let [_, high, low, kind, flags, id @ ..] = head;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        self.stream.read_exact(&mut payload).unwrap();
        ((kind, flags, u32::from_be_bytes(id)), payload)
    }

    /// Increments the given keys and returns the body of each response.
    fn increment(&mut self, keys: &[usize]) -> Vec<(usize, String)> {
        let mut open = BTreeMap::new();
        for key in keys {
            // HPACK for POST, http, localhost and the path (RFC 7541, 6.1 and 6.2.2).
            let path = format!("/v1/keys/{}{key}:incr", self.name);
            let len = [u8::try_from(path.len()).unwrap()];
            let fields = [b"\x83\x86\x01\x09localhost\x04", &len[..], path.as_bytes()].concat();
            self.send(HEADERS, END_STREAM | END_HEADERS, self.id_next, &fields);
            open.insert(self.id_next, (*key, String::new()));
            self.id_next += 2;
        }
        let (mut responses, mut is_last) = (Vec::new(), false);
        while !open.is_empty() {
            let ((kind, flags, id), payload) = self.receive();
            match (kind, flags) {
                (DATA, _) => open.get_mut(&id).unwrap().1 += str::from_utf8(&payload).unwrap(),
                (SETTINGS, 0) => self.send(SETTINGS, ACK, 0, &[]),
                (PING, 0) => self.send(PING, ACK, 0, &payload),
                (RST_STREAM, _) => panic!("stream {id} was reset: {payload:?}"),
                (GOAWAY, _) => {
                    let last = u32::from_be_bytes(payload[..4].try_into().unwrap());
                    assert!(
                        open.keys().all(|id| *id <= last),
                        "GOAWAY excludes the streams after {last}"
                    );
                    assert_eq!(payload[4..8], [0; 4], "GOAWAY carries no error code");
                    is_last = true;
                }
                _ => {}
            }
            if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                responses.extend(open.remove(&id));
            }
        }
        if is_last {
            *self = Self {
                has_switched: true,
                ..Self::connect(self.name, [&self.other; 2].map(String::as_str))
            };
        }
        responses
    }
}

impl Counter for Http2Client {
    fn count(&mut self, number: u64) {
        let mut keys: Vec<usize> = (0..KEYS).collect();
        eventually("all requests are applied", || {
            for (key, body) in self.increment(&std::mem::take(&mut keys)) {
                if body.contains(r#""outcome":"not_applied""#) {
                    keys.push(key);
                } else {
                    assert_eq!(body, number.to_string(), "{}{key}", self.name);
                }
            }
            keys.is_empty()
        });
    }
}

#[test]
fn no_http2_request_fails_during_a_graceful_stop() {
    let [a, _b, mut c] = Cluster::of_three().joined(&[]);
    let mut clients = ["one", "two"].map(|name| Http2Client::connect(name, [&c.http, &a.http]));
    count_during_graceful_stop(&mut c, &mut clients);
    assert!(clients.iter().all(|client| client.has_switched));
}

/// A Redis Cluster client. It follows `MOVED` and refreshes `CLUSTER SLOTS` from the redirecting
/// node.
struct ClusterClient {
    /// Each key with its slot and the cached address of its primary.
    keys: Vec<(String, u64, String)>,
    connections: BTreeMap<String, Client>,
}

impl ClusterClient {
    fn connect(name: &str, address: &str) -> Self {
        let mut client = Self { keys: Vec::new(), connections: BTreeMap::new() };
        for idx in 0..KEYS {
            let slot = client.request(address, &format!("CLUSTER KEYSLOT {name}{idx}"));
            client.keys.push((format!("{name}{idx}"), slot.as_u64().unwrap(), String::new()));
        }
        client.refresh(address);
        client
    }

    fn request(&mut self, address: &str, command: &str) -> Value {
        let connection = self.connections.entry(address.to_owned());
        connection.or_insert_with(|| Client::connect(address)).request(command)
    }

    fn refresh(&mut self, address: &str) {
        let ranges = self.request(address, "CLUSTER SLOTS");
        for (_, slot, primary) in &mut self.keys {
            let has_it =
                |range: &&Value| (range[0].as_u64()..=range[1].as_u64()).contains(&Some(*slot));
            let node =
                &ranges.as_array().unwrap().iter().find(has_it).expect("the slot is served")[2];
            *primary = format!("{}:{}", node[0].as_str().unwrap(), node[1]);
        }
    }

    fn has_keys_at(&self, node: &Server) -> bool {
        self.keys.iter().any(|(.., primary)| *primary == node.resp_cluster)
    }
}

impl Counter for ClusterClient {
    fn count(&mut self, number: u64) {
        for idx in 0..KEYS {
            let (key, _, mut address) = self.keys[idx].clone();
            let reply = eventually("the request is applied", || {
                let reply = self.request(&address, &format!("INCR {key}"));
                if is_error(&reply, "MOVED") {
                    self.refresh(&address);
                    reply.as_str()?.rsplit(' ').next()?.clone_into(&mut address);
                    return None;
                }
                (!is_error(&reply, "TRYAGAIN")).then_some(reply)
            });
            assert_eq!(reply, number, "{key}");
        }
    }
}

#[test]
fn no_cluster_client_request_fails_during_a_graceful_stop() {
    let [a, _b, mut c] = Cluster::of_three().joined(&["--replicas", "1"]);
    let mut clients = ["one", "two"].map(|name| ClusterClient::connect(name, &a.resp_cluster));
    // This client sends its next request only after the node has handed over all slots and closed
    // its listeners.
    let (mut late, address) =
        (ClusterClient::connect("late", &a.resp_cluster), c.resp_cluster.clone());
    late.count(1);
    assert!(clients.iter().chain([&late]).all(|client| client.has_keys_at(&c)));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the listener is closed", || TcpStream::connect(&address).err());
            late.count(2);
        });
        count_during_graceful_stop(&mut c, &mut clients);
    });
    assert!(!clients.iter().chain([&late]).any(|client| client.has_keys_at(&c)));
}

#[test]
fn stopping_node_logs_the_number_of_closed_resp_connections() {
    for (count, expected) in
        [(0, None), (1, Some("1 RESP connection")), (5, Some("5 RESP connections"))]
    {
        let mut node = Server::start("a", &[]);
        let connect = |address: &str| {
            let mut client = Client::connect(address);
            assert_eq!(client.request("PING"), "+PONG");
            client
        };
        let _counted: Vec<Client> = (0..count).map(|_| connect(&node.resp)).collect();
        // The count excludes clients that have quit and clients whose protocol can redirect them.
        assert_eq!(connect(&node.resp).request("QUIT"), "+OK");
        let _others = (connect(&node.resp_cluster), TcpStream::connect(&node.http).unwrap());
        node.signal(Signal::TERM);
        let (code, log) = node.await_exit();
        let lines = log.lines().filter_map(|line| line.split_once(" closed ")?.1.split(':').next());
        assert_eq!((code, lines.collect()), (Some(0), Vec::from_iter(expected)), "{log}");
    }
}
