//! Tests that data loss and in-doubt writes are reported (docs/design/replication.md, sections 8.3
//! and 11).

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddrV4;

use ringhold_testkit::server::Server;
use ringhold_testkit::{Client, Cluster, eventually, is_error};
use serde_json::Value;

/// Returns a key whose primary is the node called `name`.
pub(crate) fn key_of(node: &Server, name: &str) -> String {
    let is_owned = |key: &String| {
        let line = format!("GET /v1/cluster/locate/{key}");
        let owners = node.request_until(&line, "", |status, _| status == 200);
        serde_json::from_str::<Value>(&owners).unwrap()["primary"]["name"] == name
    };
    (0..100)
        .map(|number| format!("k{number}"))
        .find(is_owned)
        .expect("every node owns some of 100 keys")
}

/// Returns the events after map index `idx`, as pairs of kind and data.
fn events_after(node: &Server, idx: &Value) -> impl Iterator<Item = (String, Value)> + use<> {
    let mut stream = Client::connect(&node.http).stream;
    let line = "GET /v1/cluster/events HTTP/1.1\r\nhost: localhost";
    write!(stream, "{line}\r\nlast-event-id: {idx}\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    std::iter::from_fn(move || {
        let event = lines.find_map(|line| line.strip_prefix("event: ").map(str::to_owned))?;
        Some((event, serde_json::from_str(lines.next()?.strip_prefix("data: ")?).unwrap()))
    })
}

#[test]
fn slot_resets_are_reported_in_events_metrics_and_info() {
    let [a, b, mut c] = Cluster::of_three().production_timeouts().joined(&["--replicas", "1"]);
    let (kept, lost) = (key_of(&a, "b"), key_of(&a, "c"));
    [&kept, &lost].into_iter().for_each(|key| a.put(key, "v"));
    let before = a.await_cluster(|_| true);
    let slots = before["nodes"][2]["copies"].as_u64().unwrap();
    // The restart proves that the old process is dead, so the cluster does not wait for it.
    c.restart();
    a.request_until(&format!("GET /v1/keys/{lost}"), "", |status, _| status == 404);
    a.request_until(&format!("GET /v1/keys/{kept}"), "", |_, value| value == "v");
    for node in [&a, &b] {
        let sample = format!("\nringhold_cluster_slot_resets_total {slots}\n");
        node.request_until("GET /metrics", "", |_, metrics| metrics.contains(&sample));
        let info = Client::connect(&node.resp).request("INFO cluster");
        let field = format!("\r\nringhold_cluster_slot_resets:{slots}\r\n");
        assert!(info.as_str().unwrap().contains(&field), "{info}");
        let newest = node.await_cluster(|_| true)["index"].as_u64();
        let resets = events_after(node, &before["index"])
            .take_while(|(event, data)| event != "map" || data["index"].as_u64() < newest)
            .filter(|(event, _)| event == "reset");
        assert_eq!(resets.map(|(_, data)| data["slots"].as_u64().unwrap()).sum::<u64>(), slots);
    }
}

#[test]
fn forced_removal_reports_the_number_of_lost_slots() {
    let [a, _b, c] = Cluster::of_three().joined(&["--replicas", "1"]);
    let slots = a.await_cluster(|_| true)["nodes"][2]["copies"].clone();
    drop(c);
    let (status, body) =
        a.try_request("DELETE /v1/cluster/nodes/c?mode=dead&force=true", "").unwrap();
    // The loss is reported immediately, although the operation runs until the node's lease expires.
    let operation: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status / 100, &operation["slots_lost"]), (2, &slots), "{body}");
}

/// Returns the largest receive queue, in bytes, among the connections to these addresses
/// (`/proc/net/tcp` in proc(5)).
fn unread_len(peers: &[String; 2]) -> usize {
    let ends = peers.each_ref().map(|peer| {
        let peer: SocketAddrV4 = peer.parse().unwrap();
        format!("{:08X}:{:04X}", u32::from_ne_bytes(peer.ip().octets()), peer.port())
    });
    let is_theirs = |end: &&str| ends.iter().any(|it| it == end);
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row[1..3].iter().any(is_theirs))
        .map(|row| usize::from_str_radix(row[4].split_once(':').unwrap().1, 16).unwrap())
        .max()
        .unwrap_or(0)
}

#[test]
fn forwarded_write_is_in_doubt_if_the_primary_dies_first() {
    /// Much larger than several seconds of heartbeats.
    const VALUE_LEN: usize = 16 * 1024;
    let [a, _b, c] = Cluster::of_three().production_timeouts().joined(&["--replicas", "1"]);
    let (key, value) = (key_of(&a, "c"), "v".repeat(VALUE_LEN));
    // Establish the peer connection first. A write that is still waiting for a connection is never
    // sent.
    a.put(&key, &value);
    c.freeze();
    let (resp, peers) = (a.resp.clone(), [a.peer.clone(), c.peer.clone()]);
    let (key, value) = (&key, &value);
    std::thread::scope(|scope| {
        let set =
            scope.spawn(move || Client::connect(&resp).request(&format!("SET {key} {value}")));
        scope.spawn(move || {
            eventually("both writes reach the frozen node", || unread_len(&peers) >= 2 * VALUE_LEN);
            drop(c);
        });
        let (status, body) = a.try_request(&format!("PUT /v1/keys/{key}"), value).unwrap();
        let problem: Value = serde_json::from_str(&body).unwrap();
        assert_eq!((status, &problem["outcome"]), (504, &"unknown".into()), "{body}");
        assert_eq!(problem["retryable"], false, "{body}");
        let reply = set.join().unwrap();
        assert!(is_error(&reply, "INDOUBT"), "{reply}");
    });
}
