//! `ringhold cluster resize`.

use ringhold_testkit::server::{Server, await_settled, ringhold, ringhold_at};
use ringhold_testkit::{Folder, free_address};
use rustix::process::Signal;

/// Starts the nodes `n0`, `n1` and so on, each with 16 MiB.
fn numbered_nodes(zones: &[&str]) -> Vec<Server> {
    let mut nodes: Vec<Server> = Vec::new();
    for zone in zones {
        let mut flags = vec!["--memory", "16MiB", "--rebuild-delay", "0", "--zone", zone];
        flags.extend(nodes.iter().take(1).flat_map(|it| ["--join", it.peer.as_str()]));
        nodes.push(Server::start(&format!("n{}", nodes.len()), &flags));
    }
    nodes.iter().for_each(Server::await_ready);
    nodes
}

#[track_caller]
fn check(http: &str, args: &str, expected_code: i32, expected_text: &str) {
    let line = format!("cluster resize --prefix n {args}");
    let (code, text) = ringhold_at(http, &Vec::from_iter(line.split(' ')));
    assert!(code == Some(expected_code) && text.contains(expected_text), "{code:?}: {text}");
}

#[test]
fn unreachable_cluster_blocks_only_a_shrink() {
    let http = free_address();
    check(&http, "3 --from 5 --wait 0", 1, "must be running");
    check(&http, "3 --from 5 --wait 0 --if-running", 1, "must be running");
    check(&http, "3 --wait 0", 1, "must be running");
    for args in ["3 --if-running", "3 --from 3", "5 --from 3", "3 --finish 0"] {
        check(&http, args, 0, "skipped");
    }
}

#[test]
fn cluster_that_refuses_the_password_is_not_skipped() {
    let folder = Folder::default();
    let file = folder.write("password", "a password for this test");
    let node = Server::start("n0", &["--password-file", file.to_str().unwrap()]);
    node.await_ready();
    check(&node.http, "1 --if-running --wait 0", 1, "wrong password");
}

#[test]
fn stalled_drain_is_undone() {
    let mut nodes = numbered_nodes(&["a"; 3]);
    await_settled(&mut nodes);
    (0..200).for_each(|key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    assert_eq!(ringhold(&nodes[0], &["cluster", "set", "transfer_rate=1KiB"]).0, Some(0));
    check(&nodes[0].http, "2 --stall-timeout 2", 1, "the drain was undone: no slot has moved");
    nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "active");
}

#[test]
fn shrink_is_refused_while_the_nodes_evict() {
    let nodes = numbered_nodes(&["a"; 2]);
    let update = ["ns", "update", "default", "--quota", "2MiB", "--layout", "single", "--eviction"];
    assert_eq!(ringhold(&nodes[0], &update).0, Some(0));
    let (http, put) = (&nodes[0].http, |key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    let rate = || nodes[0].json("/v1/cluster/overview")["total"]["evictions_per_s"].as_f64();
    (0..100_000).take_while(|_| rate() <= Some(0.0)).for_each(put);
    std::thread::scope(|scope| {
        let resize = scope.spawn(|| check(http, "1", 1, "changed: the nodes are already evicting"));
        (100_000..).take_while(|_| !resize.is_finished()).for_each(put);
    });
}

#[test]
fn shrink_can_be_abandoned_and_repeated_and_keeps_the_entries() {
    let mut nodes = numbered_nodes(&["a"; 3]);
    let http = nodes[0].http.clone();
    (0..50).for_each(|key| nodes[0].put(&format!("k{key}"), "v"));
    check(&http, "1", 0, "draining n2");
    check(&http, "3", 0, "adding n2");
    await_settled(&mut nodes);
    check(&http, "1 --from 3", 0, "draining n1");
    check(&http, "1 --from 3", 0, "done");
    nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "standby");
    nodes[2].signal(Signal::KILL);
    nodes[0].await_cluster(|it| it["nodes"][2]["alive"] == false);
    check(&http, "1 --from 3", 0, "done");
    check(&http, "2 --finish 60", 0, "done");
    check(&http, "1 --from 2", 0, "done");
    nodes[1].stop();
    check(&http, "1 --finish 60", 0, "done");
    nodes[0].await_problems(&[]);
    (0..50).for_each(|key| nodes[0].await_value(&format!("k{key}"), "v"));
}

#[test]
fn shrink_is_refused_if_the_only_node_of_a_zone_would_evict() {
    let nodes = numbered_nodes(&["a", "b", "a", "b"]);
    (0..800).for_each(|key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    check(&nodes[0].http, "3", 1, "node n1 would need about");
    assert_eq!(nodes[0].json("/v1/cluster/operations")["operations"].to_string(), "[]");
    check(&nodes[0].http, "3 --allow-eviction", 0, "done");
}

#[test]
fn shrink_is_refused_if_a_quota_would_be_exceeded() {
    let nodes = numbered_nodes(&["a"; 2]);
    let set_quota = |it| ringhold(&nodes[0], &["ns", "update", "default", "--quota", it]).0;
    (0..200).for_each(|key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    assert_eq!(set_quota("3MiB"), Some(0));
    check(&nodes[0].http, "1", 1, "for the namespace default, which is over its quota");
    assert_eq!(set_quota("6MiB"), Some(0));
    check(&nodes[0].http, "1", 0, "done");
}

#[test]
fn shrink_is_undone_if_writes_cause_evictions() {
    let mut nodes = numbered_nodes(&["a"; 3]);
    await_settled(&mut nodes);
    let (http, put) = (&nodes[0].http, |key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    (0..400).for_each(put);
    assert_eq!(ringhold(&nodes[0], &["cluster", "set", "transfer_rate=64KiB"]).0, Some(0));
    std::thread::scope(|scope| {
        let resize = scope.spawn(|| check(http, "2", 1, "the drain was undone: the nodes evicted"));
        nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "draining");
        (400..).take_while(|_| !resize.is_finished()).for_each(put);
    });
    nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "active");
}

#[test]
fn shrink_is_refused_below_min_insync_and_with_a_dead_node() {
    let nodes = numbered_nodes(&["a"; 3]);
    let (code, text) = ringhold(&nodes[0], &["cluster", "resize", "2", "--prefix", "cache-"]);
    assert!(code == Some(1) && text.contains("check --prefix"), "{code:?}: {text}");
    assert_eq!(ringhold(&nodes[0], &["cluster", "set", "min_insync=2"]).0, Some(0));
    check(&nodes[0].http, "1", 1, "min_insync=2");
    nodes[1].signal(Signal::KILL);
    nodes[0].await_problems(&["dead-nodes", "missing-voters"]);
    check(&nodes[0].http, "2 --wait 0", 1, "unhealthy: Node n1 is down");
    check(&nodes[0].http, "3 --from 3", 0, "done");
}

#[test]
fn shrink_that_may_not_evict_is_refused_or_undone() {
    let nodes = numbered_nodes(&["a"; 3]);
    assert_eq!(ringhold(&nodes[0], &["ns", "update", "default", "--no-eviction"]).0, Some(0));
    (0..850).for_each(|key| nodes[0].put(&format!("k{key}"), &"v".repeat(20_000)));
    check(&nodes[0].http, "2 --allow-eviction", 1, "may not be evicted do not fit");

    let is_accepted = |status, _: &str| status < 300;
    nodes[0].request_until("PATCH /v1/cluster/nodes/n2", r#"{"drain":true}"#, is_accepted);
    nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "draining");
    nodes[0].request_until("GET /v1/cluster/overview", "", |_, body| body.contains("no-room"));
    check(&nodes[0].http, "2", 1, "the drain was undone: the entries that may not be evicted");
    nodes[0].await_cluster(|it| it["nodes"][2]["state"] == "active");
    assert_eq!(nodes[0].command("DBSIZE"), 850);
}
