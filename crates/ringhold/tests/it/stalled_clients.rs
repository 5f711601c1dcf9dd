//! Clients that stop reading or sending while they hold memory that other clients need.

use std::io::Write as _;

use ringhold::Node;
use ringhold_testkit::{Client, eventually};

use crate::settings;

/// The length of a request or reply that needs the buffer budget.
const LEN: usize = 4_000_000;

/// Starts a node with a buffer budget of 1 MiB, and a limit of 32 MiB for pipelines.
fn start() -> Node {
    let mut settings = settings();
    settings.in_flight_len_max = 1 << 20;
    settings.memcached = settings.resp.clone();
    settings.pipeline_len_max = Some(32 << 20);
    Node::start(&settings).expect("the node starts")
}

fn connect(node: &Node) -> Client {
    Client::connect(&node.resp()[0])
}

/// Returns the number of clients whose `field` in `CLIENT LIST` is at least `len`.
fn holder_count(client: &mut Client, field: &str, len: usize) -> usize {
    client.send("CLIENT LIST\r\n");
    let list = client.bulk();
    let values = list.split_whitespace().filter_map(|word| word.strip_prefix(field));
    values.filter(|value| value.parse::<usize>().expect("a number") >= len).count()
}

/// Sends a command that is buffered whole, and reads a reply as long.
fn check_is_served(client: &mut Client) {
    let text = format!("${LEN}\r\n{}\r\n", "v".repeat(LEN));
    client.check(&format!("*2\r\n$4\r\nECHO\r\n{text}"), &text);
}

#[test]
fn clients_that_do_not_read_hold_up_nobody() {
    let node = start();
    let mut client = connect(&node);
    client.check("SETRANGE k 3999 v\r\n", ":4000\r\n");
    // The first takes the budget and the second takes priority, with 16 MB each.
    let stalled = [1, 2].map(|count| {
        let mut stalled = connect(&node);
        stalled.send(format!("MGET{}\r\n", " k".repeat(4000)));
        eventually("the reply is unread", || holder_count(&mut client, "omem=", LEN) == count);
        stalled
    });
    let mut waiting = [(); 2].map(|()| connect(&node));
    waiting.iter_mut().for_each(|it| it.send(format!("MGET{}\r\n", " k".repeat(4000))));
    check_is_served(&mut client);
    assert!(holder_count(&mut client, "omem=", LEN) <= 3, "one per worker, and one with priority");
    drop((stalled, waiting));
    node.stop();
}

#[test]
fn clients_that_pause_before_they_read_are_served() {
    let node = start();
    connect(&node).check("SETRANGE k 3999 v\r\n", ":4000\r\n");
    let reply = format!("*4000\r\n{}", format!("$4000\r\n{}v\r\n", "\0".repeat(3999)).repeat(4000));
    let (mut observer, mut clients) = (connect(&node), [(); 4].map(|()| connect(&node)));
    clients.iter_mut().for_each(|it| it.send(format!("MGET{}\r\n", " k".repeat(4000))));
    eventually("they pause for 2 s", || holder_count(&mut observer, "idle=", 2) > 0);
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| client.expect(&reply));
        }
    });
    node.stop();
}

#[test]
fn clients_that_stop_in_the_middle_of_a_request_hold_up_nobody() {
    let node = start();
    let heads = [
        (&node.resp()[0], format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 2 * LEN), "-ERR"),
        (&node.memcached()[0], format!("set k 0 0 {}\r\n", 2 * LEN), "_ERROR"),
    ];
    let mut client = connect(&node);
    for (address, head, error) in heads {
        let mut stalled = Client::connect(address);
        stalled.send(head + &"v".repeat(LEN));
        eventually("it is buffered", || holder_count(&mut client, "qbuf=", LEN) == 1);
        check_is_served(&mut client);
        assert!(stalled.rest().contains(error));
    }
    node.stop();
}

#[test]
fn abandoned_pipeline_does_not_fail_another() {
    let node = start();
    let text = format!("$1000\r\n{}\r\n", "v".repeat(1000));
    let echo = format!("*2\r\n$4\r\nECHO\r\n{text}");
    // Its first reply fills the socket, so all of the rest is read ahead.
    let head = "GET k\r\n";
    let mut client = connect(&node);
    client.check("SETRANGE k 7999999 v\r\n", ":8000000\r\n");
    let mut stalled = connect(&node);
    stalled.send(head);
    stalled.expect("$8000000\r\n");
    stalled.send(echo.repeat(31_000));
    client.send(head);
    client.expect("$8000000\r\n");
    client.send(echo.repeat(31_000));
    client.expect("\0".repeat(7_999_999) + "v\r\n");
    client.expect(text.repeat(31_000));
    drop(stalled);
    node.stop();
}

fn chunked(line: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
}

#[test]
fn stalled_upload_fails_no_chunked_one() {
    let node = start();
    // Together they announce all but 1 MiB of the memory for uploads.
    let stalled = [(); 3].map(|()| {
        let mut stalled = connect(&node);
        let head = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\nv", 5 << 20);
        stalled.check(&format!("PING\r\n{head}"), "+PONG\r\n");
        stalled
    });
    let mut client = Client::connect(&node.http()[0]);
    let value = "0123456789".repeat(LEN / 10);
    client.send(format!("{}{LEN:x}\r\n{value}\r\n0\r\n\r\n", chunked("PUT /v1/keys/k")));
    let head = client.response().0;
    assert!(head.starts_with("HTTP/1.1 201"), "{head}");
    connect(&node).check("GET k\r\n", &format!("${LEN}\r\n{value}\r\n"));
    drop(stalled);
    node.stop();
}

#[test]
fn stalled_http_bodies_hold_up_nobody() {
    let node = start();
    let piece = format!("{:x}\r\n{}\r\n", 1 << 20, " ".repeat(1 << 20));
    let start_batch = |piece_count| {
        let mut client = Client::connect(&node.http()[0]);
        let request = chunked("POST /v1/batch") + &piece.repeat(piece_count);
        // A body that has stalled may be refused before this write ends.
        drop(client.stream.write_all(request.as_bytes()));
        client
    };
    // Together they exceed the largest budget for bodies.
    let mut first = start_batch(12);
    let stalled = std::thread::scope(|scope| {
        let others = [(); 6].map(|()| scope.spawn(|| start_batch(12)));
        assert!(first.response().0.starts_with("HTTP/1.1 408"));
        others.map(|other| other.join().expect("the thread ends"))
    });
    let mut client = start_batch(12);
    client.send("0\r\n\r\n");
    let head = client.response().0;
    assert!(head.starts_with("HTTP/1.1 400"), "a batch of spaces is read, and refused: {head}");
    drop(stalled);
    node.stop();
}
