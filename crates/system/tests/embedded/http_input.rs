//! Tests that every part of an HTTP request is either used or refused, and that responses suit a
//! proxy.

use ringhold::Node;
use ringhold_testkit::{Client, Cluster, eventually, send};
use serde_json::Value;

use crate::multi_step::{check, keys_of};
use crate::routing::{http, resp};
use crate::{start, with_password};

/// Returns a connection that a worker serves and one that the control plane serves.
fn both_paths(node: &Node) -> [Client; 2] {
    let mut handed_over = http(node);
    assert_eq!(send(&mut handed_over, "GET /livez", "", "").0, 200);
    [http(node), handed_over]
}

/// Asserts that the request gets 400 with `words` in its detail.
#[track_caller]
fn check_refused(client: &mut Client, line: &str, fields: &str, body: &str, words: &[&str]) {
    let (status, _, problem) = send(client, line, fields, body);
    assert_eq!(status, 400, "{line} {body}: {problem}");
    let problem: Value = problem.parse().expect("the problem is valid JSON");
    let detail = problem["detail"].as_str().expect("a detail");
    assert!(words.iter().all(|word| detail.contains(word)), "{line} {body}: {detail}");
}

fn json(client: &mut Client, line: &str, body: &str) -> Value {
    let (status, _, body) = send(client, line, "", body);
    assert!(status < 300, "{line}: {body}");
    body.parse().expect("JSON")
}

#[test]
fn fragments_and_unused_bodies_are_refused() {
    let node = start();
    for client in &mut both_paths(&node) {
        send(client, "PUT /v1/keys/k", "", "10");
        let range = "Content-Range: bytes 0-0/2\r\n";
        check_refused(client, "PUT /v1/keys/k", range, "2", &["Content-Range"]);
        check_refused(client, "POST /v1/keys/k:incr", "", "by=5", &["?by=5"]);
        for line in ["DELETE /v1/keys/k", "DELETE /v1/keys?all=true", "POST /v1/cluster/rebalance"]
        {
            check_refused(client, line, "", r#"{"dry_run":true}"#, &["no body"]);
        }
        let chunked = "DELETE /v1/keys?prefix=none HTTP/1.1\r\nHost: localhost\r\n\
             Transfer-Encoding: chunked\r\n\r\n";
        client.send(format!("{chunked}0\r\n\r\n{chunked}1\r\nx\r\n0\r\n\r\n"));
        assert!(client.response().0.starts_with("HTTP/1.1 20"));
        assert!(client.response().0.starts_with("HTTP/1.1 400"));
        assert_eq!(send(&mut http(&node), "GET /v1/keys/k", "", "").2, "10");
    }
    node.stop();
}

#[test]
fn slash_is_part_of_a_key_and_plus_is_a_space_in_a_query() {
    let node = start();
    for client in &mut both_paths(&node) {
        for key in ["users/42", "a%20b", "a+b"] {
            assert_eq!(send(client, &format!("PUT /v1/keys/{key}"), "", "1").0, 201);
        }
        assert_eq!(send(client, "POST /v1/ns/default/keys/users/42:incr", "", "").2, "2");
        assert_eq!(send(client, "GET /v1/keys/users%2F42", "", "").2, "2");
        let slot = |client: &mut Client, key| {
            json(client, &format!("GET /v1/cluster/locate/{key}"), "")["slot"].take()
        };
        assert_eq!(slot(client, "users/42"), slot(client, "users%2F42"));
        assert_eq!(json(client, "GET /v1/keys?prefix=a%2B", "")["keys"][0]["key"], "a+b");
        assert_eq!(json(client, "DELETE /v1/keys?prefix=a+b", "")["deleted"], 1);
        check(&mut resp(&node), "DEL a+b users/42; DBSIZE", ":2; :0");
    }
    node.stop();
}

#[test]
fn parameters_that_would_be_ignored_are_refused() {
    let node = start();
    crate::await_ready(&node);
    let client = &mut http(&node);
    for (line, word) in [
        ("GET /v1/keys?consistency=eventual", "accepts prefix, cursor, limit"),
        ("GET /v1/keys?all=true", "`all`"),
        ("DELETE /v1/keys?prefix=a&limit=1", "`limit`"),
        ("DELETE /v1/keys?prefix=a&prefix=b", "only once"),
        ("DELETE /v1/keys?all=%22%5C%0A", "true or false"),
        ("PUT /v1/ns/pages?quota=1MiB", "accepts none"),
        ("POST /v1/batch?consistency=eventual", "`consistency`"),
        ("GET /v1/cluster?after=0&wait=1y", "unknown unit"),
        ("DELETE /v1/cluster/nodes/a?force=true", "mode=dead"),
        ("DELETE /v1/cluster/nodes/a?mode=now", "drain or dead"),
    ] {
        check_refused(client, line, "", "", &[word]);
    }
    assert_eq!(send(client, "GET /readyz?probe=1&verbose=false", "", "").2, "ready\n");
    for line in ["GET /v1/node?_=123", "GET /v1/cluster?wait=1s"] {
        assert_eq!(send(client, line, "", "").0, 200, "{line}");
    }
    node.stop();
}

#[test]
fn json_errors_name_the_field_and_the_position() {
    let node = start();
    let client = &mut http(&node);
    let second = r#"{"operations":[{"op":"get","key":"k"},{"op":"incr","by":"x"}]}"#;
    for (line, body, words) in [
        (
            "PUT /v1/ns/a",
            r#"{"default-ttl":"5m"}"#,
            &["default-ttl", "default_ttl", "column 14"][..],
        ),
        ("PUT /v1/ns/a", "{\n\"quota\":\"1,5GiB\"}", &["quota: a comma", "line 2"]),
        ("PUT /v1/ns/a", r#"{"eviction":"no"}"#, &["eviction: invalid type", "column 16"]),
        ("PUT /v1/ns/a", r#"{"quota":"64MiB",}"#, &["trailing comma", "column 18"]),
        ("PATCH /v1/cluster", r#"{"replicas":-1}"#, &["replicas: ", "column 14"]),
        ("PATCH /v1/cluster", r#"{"memory":"50%"}"#, &["memory: a percentage"]),
        ("PATCH /v1/cluster/balancer", r#"{"a\"\\":1}"#, &["unknown field `a\"\\`"]),
        ("POST /v1/batch", second, &["operations[1].by: ", "column 59"]),
    ] {
        check_refused(client, line, "", body, words);
    }
    node.stop();
}

#[test]
fn settings_that_were_read_can_be_sent_back() {
    let node = start();
    let client = &mut http(&node);
    let body = "\u{feff}{\"quota\":\"12.5%\",\"default_ttl\":\"1h30m\",\"ack\":\"relaxed\"}";
    let created = json(client, "PUT /v1/ns/pages", body);
    assert_eq!(created["quota"], 8 << 20);
    assert_eq!(created["default_ttl"], "5400000ms");
    let read = json(client, "GET /v1/ns/pages", "").to_string();
    assert_eq!(json(client, "PUT /v1/ns/pages", &read), created);
    check_refused(client, "PUT /v1/ns/other", "", &read, &["renamed"]);
    let balancer = json(client, "GET /v1/cluster/balancer", "");
    assert_eq!(json(client, "PATCH /v1/cluster/balancer", &balancer.to_string()), balancer);
    node.stop();
}

#[test]
fn responses_are_private_if_a_password_is_required() {
    let node = with_password();
    let password = "Authorization: Bearer secret\r\n";
    let mut client = http(&node);
    for line in [
        "PUT /v1/keys/a",
        "PUT /v1/keys/b?ttl=1h",
        "GET /v1/keys/a",
        "GET /v1/keys/b",
        "GET /v1/keys/missing",
        "GET /v1/keys",
        "GET /v1/changes",
        "GET /v1/keys/b",
    ] {
        let (_, head, _) = send(&mut client, line, password, "");
        let fields: Vec<_> = head.lines().filter(|it| it.starts_with("cache-control")).collect();
        let is_private = |field: &str| field.ends_with(" private") || field.ends_with(" no-store");
        assert!(matches!(fields[..], [field] if is_private(field)), "{line}: {head}");
    }
    node.stop();
}

#[test]
fn event_stream_turns_off_proxy_buffering() {
    let node = start();
    let mut client = http(&node);
    client.send("GET /v1/cluster/events HTTP/1.0\r\n\r\n");
    assert!(client.head().contains("x-accel-buffering: no\r\n"));
    drop(client);
    node.stop();
}

#[test]
fn namespace_counts_the_keys_of_the_whole_cluster() {
    let nodes = Cluster::of_three().embedded();
    for number in 0..100 {
        check(&mut resp(&nodes[0]), &format!("SELECT 3; SET k{number} v"), "+OK; +OK");
    }
    for node in &nodes {
        assert_eq!(json(&mut http(node), "GET /v1/ns/db3", "")["entries"], 100);
    }
    assert_eq!(json(&mut http(&nodes[1]), "PUT /v1/ns/new", "")["entries"], 0);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn eventual_read_is_served_by_a_backup() {
    let nodes = Cluster::of_three().embedded();
    let [key] = keys_of(&nodes[0]);
    let location = json(&mut http(&nodes[0]), &format!("GET /v1/cluster/locate/{key}"), "");
    let replicas = location["replicas"].as_array().expect("a list");
    let has_backup_on_b = replicas.iter().any(|node| node["name"] == "b");
    let (backup, name, other) = if has_backup_on_b { (1, "b", 2) } else { (2, "c", 1) };
    let read = |node: usize, level: &str| {
        let line = format!("GET /v1/keys/{key}?consistency={level}");
        let (status, head, body) = send(&mut http(&nodes[node]), &line, "", "");
        let server = head.lines().find_map(|line| line.strip_prefix("ringhold-node: "));
        format!("{} {}", server.expect("a node"), if status == 200 { &body } else { "miss" })
    };
    assert_eq!(read(backup, "eventual"), "a miss");
    check(&mut resp(&nodes[0]), &format!("SET {key} v"), "+OK");
    // The primary responds while the backup has not heard from the metadata leader.
    eventually("the backup responds", || read(backup, "eventual") == format!("{name} v"));
    assert_eq!(read(backup, "linearizable"), "a v");
    assert_eq!(read(other, "eventual"), "a v");
    check(&mut resp(&nodes[0]), &format!("DEL {key}"), ":1");
    assert_eq!(read(backup, "eventual"), "a miss");
    nodes.into_iter().for_each(Node::stop);
}
