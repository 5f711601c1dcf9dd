//! Tests of real nodes with a thread that is busy or stalled.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use ringhold_cluster::map::AckMode;
use ringhold_cluster::map::command::Command;
use ringhold_testkit::eventually;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Instant;

use super::{Client, ListenAddress, Node, Settings};
use ringhold_host::clock::boot_time;

/// Starts two nodes with one worker each, and waits until they share the slots.
fn pair() -> [Node; 2] {
    let start = |name: &str, join| {
        let peer = ListenAddress::loopback(0);
        let (http, resp, resp_cluster) = (vec![peer.clone()], vec![peer.clone()], vec![]);
        let defaults = Settings::defaults(128 << 20, 1, name);
        Node::start(&Settings { http, resp, resp_cluster, peer, join, ..defaults }).unwrap()
    };
    let first = start("a", Vec::new());
    let second = start("b", vec![first.peer().to_string()]);
    let nodes = [first, second];
    let is_settled = |node: &Node| {
        node.cluster().nodes.get(1).is_some_and(|it| it.primaries == usize::from(SLOTS / 2))
            && node.cluster().slots.replicated == usize::from(SLOTS)
    };
    eventually("the slots are shared", || nodes.iter().all(is_settled));
    nodes
}

/// This thread takes the part of a request. It outlasts the timeouts of blocked threads, of full
/// sockets, of acknowledgments and of the library's connections, while the map changes.
#[test]
fn writes_wait_for_a_node_whose_locks_a_long_request_holds() {
    let nodes = pair();
    let [other, busy] = nodes.each_ref().map(|node| node.supervisor.local.shared());
    let before = other.status.view().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let builder = || Client::builder().timeout(Duration::from_secs(60));
    // On a slow host, the first map can take longer than one attempt allows.
    let connect = || runtime.block_on(builder().connect([nodes[0].http()[0].to_string()])).ok();
    let library = eventually("the client connects", connect);
    busy.watchdog.attach(busy.workers);
    busy.watchdog.begin(busy.workers, boot_time());
    let routes = busy.shards.routes();
    let shards = Vec::from_iter((0..busy.shards.count()).map(|idx| busy.shards.write(idx)));

    other.shards.outbox.send_command(Command::SetAck { ack: AckMode::Confirm });
    let value = "v".repeat(1 << 20);
    let clients = [true, false, false].map(|is_local| {
        let primary = |key: &String| before.map.slot(Slot::of_key(key.as_bytes())).primary;
        let mut keys = (100..999).map(|number| number.to_string());
        let key = keys.find(|key| (primary(key) == Some(before.me)) == is_local).unwrap();
        let mut client = TcpStream::connect(nodes[0].resp()[0].to_string()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        write!(client, "*3\r\n$3\r\nSET\r\n$3\r\n{key}\r\n${}\r\n{value}\r\n", value.len())
            .unwrap();
        BufReader::new(client)
    });
    let set = runtime.spawn(async move { library.set("key", "value").await.map(drop) });
    let end = boot_time().after(Duration::from_secs(7));
    // This thread must use the CPU, or the watchdog would take it for a stuck one.
    runtime.block_on(async {
        while boot_time() < end {
            tokio::task::yield_now().await;
        }
    });
    let after = other.status.view().unwrap();
    drop((shards, routes));
    busy.watchdog.end(busy.workers);

    assert_eq!(after.map.ack, AckMode::Confirm);
    assert!(Slot::all().all(|slot| after.map.slot(slot).isr.len() == 2));
    runtime.block_on(set).unwrap().unwrap();
    for client in clients {
        assert_eq!(client.lines().next().unwrap().unwrap(), "+OK");
    }
    eventually("the busy node applies the map", || {
        busy.status.view().unwrap().map.ack == AckMode::Confirm
    });
}

/// Clock readings arrive during each stall. Taken to be from its start, they would be ahead.
#[test]
fn stalled_cluster_thread_does_not_advance_the_deadline_clock() {
    let nodes = pair();
    let shared = nodes[0].supervisor.local.shared();
    let base_ms = || shared.node.clock.at(Instant(0)).unix_micros / 1000;
    let before_ms = base_ms();
    for _ in 0..3 {
        let (stall, end) =
            (shared.watchdog.stall.lock(), boot_time().after(Duration::from_millis(700)));
        eventually("the stall ends", || boot_time() > end);
        drop(stall);
        eventually("the leader is heard again", || {
            shared.status.view().unwrap().has_leader(end.after(Duration::from_millis(1100)))
        });
    }
    assert_eq!(base_ms(), before_ms);
}
