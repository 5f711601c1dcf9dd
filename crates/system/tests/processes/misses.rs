//! Tests of `ringhold explain` and `ringhold sizing`.

use std::process::Command;

use ringhold_testkit::server::{Server, exe, ringhold};
use ringhold_testkit::{Client, Cluster, eventually};
use serde_json::Value;

use crate::loss::key_of;

/// Waits until `node` reports `state` for `key`, and returns the explanation.
fn await_state(node: &Server, key: &str, state: &str) -> Value {
    let (line, state) = (format!("GET /v1/cluster/explain/{key}"), format!(r#""state":"{state}""#));
    serde_json::from_str(&node.request_until(&line, "", |_, body| body.contains(&state))).unwrap()
}

/// Repeats a command until it succeeds, because a loaded host can cause a failover at any time.
fn execute(node: &Server, command: &str) {
    let is_error = |reply: &Value| reply.as_str().is_some_and(|text| text.starts_with('-'));
    eventually(command, || !is_error(&Client::connect(&node.resp).request(command)));
}

#[test]
fn every_kind_of_removal_is_explained() {
    let node = Server::start("a", &[]);
    for (commands, state, words) in [
        (&[][..], "not-seen", "Node a has not seen the key"),
        (&["SET k v EX 9000"], "present", "expires in 2 h"),
        (&["DEL k"], "deleted", "was deleted"),
        (&["SET k v PX 1"], "expired", "expired"),
        (&["SET k v", "FLUSHALL"], "deleted", "was cleared"),
        (&["RPUSH k v", "LPOP k"], "deleted", "emptied"),
        (&["HSET k f v", "HPEXPIRE k 1 FIELDS 1 f"], "expired", "expired"),
        (&["SET k v", "RENAME k other"], "deleted", "renamed"),
    ] {
        commands.iter().for_each(|command| execute(&node, command));
        await_state(&node, "k", state);
        let (code, text) = ringhold(&node, &["explain", "k"]);
        assert!(code == Some(0) && text.contains(words), "{commands:?}: {text}");
    }
    assert_eq!(await_state(&node, "%FF", "not-seen")["key_b64"], "/w==");
    assert_eq!(ringhold(&node, &["explain", "k", "--namespace", "absent"]).0, Some(1));
}

#[test]
fn explaining_is_not_an_access() {
    let node = Server::start("a", &[]);
    node.put("k", "v");
    await_state(&node, "k", "present");
    await_state(&node, "missing", "not-seen");
    let mut resp = Client::connect(&node.resp);
    assert_eq!(resp.request("OBJECT FREQ k"), 0);
    let stats = resp.request("INFO stats");
    assert!(
        stats.as_str().unwrap().contains("keyspace_hits:0\r\nkeyspace_misses:0\r\n"),
        "{stats}"
    );
}

#[test]
fn deletion_is_explained_by_any_node_and_after_a_failover() {
    let [a, b, mut c] = Cluster::of_three().production_timeouts().joined(&[]);
    let key = key_of(&a, "c");
    a.put(&key, "v");
    execute(&a, &format!("DEL {key}"));
    await_state(&b, &key, "deleted");
    c.kill();
    // The slot may move on from the backup to a node that never held it, which must say so.
    let line = format!("GET /v1/cluster/explain/{key}");
    let body = a.request_until(&line, "", |status, _| status == 200);
    assert!(body.contains("was deleted") || body.contains("no earlier record"), "{body}");
}

#[test]
fn key_of_a_reset_slot_is_explained() {
    let [a, _b, mut c] = Cluster::of_three().production_timeouts().joined(&["--replicas", "1"]);
    let key = key_of(&a, "c");
    a.put(&key, "v");
    c.kill();
    a.request_until("DELETE /v1/cluster/nodes/c?mode=dead&force=true", "", |status, _| {
        status < 300
    });
    assert!(await_state(&a, &key, "reset")["time_ms"].is_u64());
}

#[test]
fn sizing_reports_that_a_small_data_set_needs_no_more_memory() {
    let node = Server::start("a", &[]);
    node.put("k", "v");
    assert!(ringhold(&node, &["sizing"]).1.contains("an estimate needs"));
    let flags = "bench --protocol resp --keys 5000 --preload --read-share 1 --pipeline 32 \
                 --connections 1 --warmup 10ms --requests 40000 --addr";
    let mut bench = Command::new(exe());
    assert!(bench.args(flags.split(' ')).arg(&node.resp).output().unwrap().status.success());
    let (_, text) = ringhold(&node, &["sizing"]);
    assert_eq!(text.matches("100.0%").count(), 4, "{text}");
}
