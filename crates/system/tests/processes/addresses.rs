//! Announced addresses, as clients see them on real node processes.

use ringhold_testkit::server::Server;
use ringhold_testkit::{Client, eventually};
use serde_json::json;

/// Sends `request` and returns everything that the node replies before it closes the connection.
fn exchange(address: &str, request: &str) -> String {
    let mut client = Client::connect(address);
    client.send(request);
    client.rest()
}

/// Starts a node that announces `host` with the ports 1 to 3, which no test connects to.
fn start(name: &str, host: &str, more: &[&str]) -> Server {
    let flags = format!(
        "--announce-http {host}:1 --announce-resp {host}:2 --announce-resp-cluster {host}:3"
    );
    Server::start(name, &[&flags.split(' ').collect::<Vec<_>>(), more].concat())
}

#[test]
fn clients_learn_the_announced_addresses() {
    let a = start("a", "a.invalid", &[]);
    let b = start("b", "[::1]", &["--join", &a.peer]);
    let cluster = a.await_cluster(|it| it["nodes"][1]["primaries"].as_u64() > Some(8000));
    for (idx, host) in ["a.invalid", "[::1]"].into_iter().enumerate() {
        for (field, port) in [("http", 1), ("resp", 2), ("resp_cluster", 3)] {
            assert_eq!(cluster["nodes"][idx][field], json!([format!("{host}:{port}")]));
        }
    }
    let ask = |node: &Server, text: &str| exchange(&node.resp_cluster, &format!("{text}QUIT\r\n"));
    let reads = (0..32).map(|key| format!("GET {key}\r\n")).collect::<Vec<_>>().concat();
    for (node, other) in [(&a, "::1"), (&b, "a.invalid")] {
        eventually("MOVED", || ask(node, &reads).contains(&format!(" {other}:3\r\n")));
        assert!(ask(node, "CLUSTER SLOTS\r\n").contains(&format!("\r\n{other}\r\n:3\r\n")));
        assert!(ask(node, "CLUSTER NODES\r\n").contains(&format!(" {other}:3@")));
        let shards = ask(node, "CLUSTER SHARDS\r\n");
        assert!(shards.contains(&format!("\r\n{other}\r\n$4\r\nport\r\n:3\r\n")));
    }
    // The announced name is allowed in `Host`, also for keys that the other node serves.
    let get = |host: &str, key| {
        let head = format!("GET /v1/keys/{key} HTTP/1.1\r\nhost: {host}\r\nconnection: close");
        exchange(&a.http, &format!("{head}\r\n\r\n"))
    };
    for key in 0..32 {
        let response = get("A.invalid:1", key);
        assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    }
    assert!(get("c.invalid:1", 0).starts_with("HTTP/1.1 403"));
}
