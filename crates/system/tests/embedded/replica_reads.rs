//! Tests `READONLY` reads on a backup over sockets. The simulator covers faults.

use ringhold::Node;
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, eventually, send};

use crate::cluster::{await_all, replicated};
use crate::multi_step::{check, keys_of};
use crate::routing::http;
use crate::tcp;

fn start(name: &str, join: &[&Node]) -> Node {
    let mut config = named(name, join);
    config.has_replica_reads = true;
    assert!(config.check().is_err_and(|error| error.to_string().contains("second")));
    config.resp_cluster.extend_from_within(..);
    Node::start(&config).expect("the node starts")
}

fn replica_reads(node: &Node) -> String {
    let (.., metrics) = send(&mut http(node), "GET /metrics", "", "");
    let line = metrics.lines().find(|it| it.starts_with("ringhold_replica_reads_total"));
    line.expect("the metric exists").to_owned()
}

#[test]
fn backup_serves_reads_after_readonly() {
    let primary = start("a", &[]);
    let backup = start("b", &[&primary]);
    await_all(&[&primary, &backup], "two replicas", |it| replicated(it, 2));
    let [text, hash, set, missing] = keys_of(&primary);
    let writer = &mut Client::connect(&primary.resp_cluster()[0]);
    let reader = &mut Client::connect(&backup.resp_cluster()[1]);
    check(writer, &format!("SET {text} v; HSET {hash} f 1; SADD {set} m"), "+OK; :1; :1");
    reader.send(format!("GET {text}\r\nREADONLY\r\nDEL {text}\r\n"));
    for prefix in ["-MOVED", "+OK", "-MOVED"] {
        assert!(reader.line().starts_with(prefix));
    }
    for (command, reply) in [
        (format!("MGET {text} {{{text}}}other"), "*2; $1; v; $-1"),
        (format!("HGET {hash} f"), "$1; 1"),
        (format!("SUNION {set}"), "*1; $1; m"),
        (format!("PFCOUNT {missing}"), ":0"),
    ] {
        // The backup forwards reads while a heartbeat is late.
        let before = replica_reads(&backup);
        eventually(&format!("the backup serves {command}"), || {
            check(reader, &command, reply);
            replica_reads(&backup) != before
        });
    }
    check(reader, &format!("TOUCH {text}; STRLEN {text}"), ":1; :1");

    reader.send("CLUSTER SLOTS\r\nQUIT\r\n");
    let slots = reader.rest();
    for address in primary.resp_cluster().iter().chain(backup.resp_cluster()) {
        assert!(slots.contains(&format!(":{}\r\n$40", tcp(address).port())));
    }
}
