//! A node that is told to stop, as its clients see it (docs/design/replication.md, section 10).
//!
//! The clients here send a request again only when it was answered as not applied: a connection that ends before an answer fails the test.

use std::sync::atomic::{AtomicBool, Ordering};

use ringhold_blackbox::client::{Answer, Connection, Doors, Protocol, Request};
use rustix::process::Signal;

use crate::cluster::{SLOTS, Server, three_without_backups, until};
use crate::most_of_the_machine;

/// The keys of a client: enough for each node to have some.
const KEYS: usize = 40;

/// A client with keys of its own.
trait Counter: Send {
    /// Raises each of its keys to `number`, and sees that it was one less.
    fn count(&mut self, number: u64);
}

/// Has the clients count from before `leaver` gets its signal until after its process has ended, which it must do in order.
fn count_while_it_leaves(leaver: &mut Server, clients: &mut [impl Counter]) {
    clients.iter_mut().for_each(|client| client.count(1));
    let is_gone = &AtomicBool::new(false);
    std::thread::scope(|scope| {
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
        let (code, said) = leaver.await_end();
        is_gone.store(true, Ordering::Relaxed);
        assert_eq!(code, Some(0), "{said}");
    });
}

/// A client of one node, which goes to another one when it is told to.
struct Plain {
    name: &'static str,
    connection: Connection,
    protocol: Protocol,
    other: Doors,
    is_sent_away: bool,
}

impl Plain {
    fn connect(name: &'static str, protocol: Protocol, nodes: [&Server; 2]) -> Self {
        let [first, other] = nodes.map(|node| Doors {
            http: node.http.parse().unwrap(),
            resp: node.resp.parse().unwrap(),
        });
        let connection = Connection::open(first, protocol).unwrap();
        Self { name, connection, protocol, other, is_sent_away: false }
    }

    fn ask(&mut self, key: &str, request: Request) -> Answer {
        until("it is applied", || {
            self.connection.send(key, request).unwrap();
            let answer = self.connection.receive(request).unwrap();
            if !self.connection.is_open() {
                self.connection = Connection::open(self.other, self.protocol).unwrap();
                self.is_sent_away = true;
            }
            (answer != Answer::NotDone).then_some(answer)
        })
    }
}

impl Counter for Plain {
    fn count(&mut self, number: u64) {
        for idx in 0..KEYS {
            let key = format!("{}{idx}", self.name);
            assert_eq!(self.ask(&key, Request::Get), Answer::Done(number - 1), "{key}");
            assert_eq!(self.ask(&key, Request::Set(number)), Answer::Done(number), "{key}");
        }
    }
}

#[test]
fn a_signalled_node_hands_over_the_only_copies_and_no_request_fails() {
    let _alone = most_of_the_machine();
    // The first node is the one that leads, too.
    let [mut a, b, c] = three_without_backups();
    let mut clients = [
        Plain::connect("there", Protocol::Http, [&a, &b]),
        Plain::connect("http", Protocol::Http, [&b, &b]),
        Plain::connect("resp", Protocol::Resp, [&c, &c]),
    ];
    count_while_it_leaves(&mut a, &mut clients);
    assert_eq!(clients.map(|client| client.is_sent_away), [true, false, false]);
    let cluster = b.await_cluster(|cluster| cluster["nodes"][0]["alive"] == false);
    assert_eq!((&cluster["nodes"][0]["copies"], &cluster["served"]), (&0.into(), &SLOTS.into()));
}
