//! Tests of stopping and restarting nodes: a full cache, sole replicas, voters, and `FLUSHALL`.

use std::sync::atomic::{AtomicBool, Ordering};

use ringhold_testkit::server::{EVICT_ALL, Server};
use ringhold_testkit::{Client, Cluster, SetOnDrop, eventually, is_error};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::SLOTS;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Starts a node that joins `seed` and waits until it is ready.
fn join(name: &str, seed: &Server, flags: &[&str]) -> Server {
    let node = Server::start(name, &[&["--join", &seed.peer], flags].concat());
    node.await_ready();
    node
}

fn cluster_of(count: usize, flags: &[&str]) -> Vec<Server> {
    let mut nodes = vec![Server::start(NAMES[0], flags)];
    for name in &NAMES[1..count] {
        nodes.push(join(name, &nodes[0], flags));
    }
    nodes
}

/// Writes `count` values of 3,000 bytes.
fn fill(node: &Server, count: usize) {
    let (mut resp, value) = (Client::connect(&node.resp), "v".repeat(3000));
    for key in 0..count {
        let command = format!("SET k{key} {value}");
        eventually("the write succeeds", || resp.request(&command) == "+OK");
    }
}

fn key_count(node: &Server) -> u64 {
    eventually("DBSIZE succeeds", || Client::connect(&node.resp).request("DBSIZE").as_u64())
}

fn slow_down_transfers(node: &Server) {
    node.request_until("PATCH /v1/cluster", r#"{"transfer_rate":16384}"#, |status, _| status < 300);
}

fn await_shares(node: &Server, copies: u64) {
    let has_share =
        |node: &Value| node["copies"].as_u64().is_some_and(|it| it.abs_diff(copies) < 2);
    node.await_cluster(|cluster| cluster["nodes"].as_array().unwrap().iter().all(has_share));
}

#[test]
fn restarts_evict_nothing_from_a_full_cache() {
    let flags = ["--memory", "16MiB"];
    let mut nodes = cluster_of(3, &flags);
    await_shares(&nodes[0], 2 * SLOTS / 3);
    fill(&nodes[0], 5500);
    assert_eq!(key_count(&nodes[0]), 5500);
    for (idx, signal) in [Signal::TERM, Signal::KILL].into_iter().enumerate() {
        nodes[idx].signal(signal);
        let (code, log) = nodes[idx].await_exit();
        if signal == Signal::TERM {
            assert!(code == Some(0) && log.contains("would evict entries"), "{code:?}: {log}");
        }
        nodes[idx] = join(NAMES[idx], &nodes[2], &flags);
        assert_eq!(key_count(&nodes[2]), 5500, "{signal:?}");
    }
}

#[test]
fn full_cache_is_rebuilt_after_the_delay() {
    let mut nodes = cluster_of(3, &["--memory", "16MiB", EVICT_ALL, "--rebuild-delay", "1"]);
    fill(&nodes[0], 5500);
    drop(nodes.pop());
    nodes[0].await_cluster(|it| it["nodes"][2]["alive"] == false && it["replicated"] == SLOTS);
    assert!(key_count(&nodes[0]) < 5500, "two nodes cannot hold every entry");
}

#[test]
fn stop_that_times_out_fails_only_with_sole_replicas() {
    for (replicas, expected_code, text) in
        [("2", 0, "no slot is lost"), ("1", 1, "leaving with the only in-sync replica of ")]
    {
        let nodes = Cluster::of_three().joined(&["--replicas", replicas]);
        let mut last = join("d", &nodes[0], &["--drain-timeout", "2"]);
        fill(&last, 1000);
        slow_down_transfers(&last);
        last.signal(Signal::TERM);
        let (code, log) = last.await_exit();
        assert!(code == Some(expected_code) && log.contains(text), "{code:?}: {log}");
        assert!(expected_code != 0 || key_count(&nodes[0]) == 1000, "keys are lost");
    }
}

#[test]
fn restarted_node_is_ready_only_when_the_killed_voter_is_replaced() {
    let mut nodes = cluster_of(4, &[]);
    fill(&nodes[0], 100);
    for idx in 0..4 {
        nodes[idx].signal(Signal::KILL);
        nodes[idx].await_exit();
        // A standby has no slots to wait for, and a lost quorum would keep it from joining.
        let flags: &[&str] = if idx == 0 { &["--standby"] } else { &[] };
        nodes[idx] = join(NAMES[idx], &nodes[(idx + 1) % 4], flags);
    }
    assert_eq!(key_count(&nodes[3]), 100);
}

#[test]
fn flushall_succeeds_while_slots_move() {
    let mut nodes = Cluster::of_three().joined(&[]);
    let [a, b, seed] = &mut nodes;
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The Redis Cluster port waits only one second for a handover, and then asks for a retry.
        for (address, may_defer) in [(&a.resp, false), (&b.resp, false), (&b.resp_cluster, true)] {
            scope.spawn(move || {
                let mut resp = Client::connect(address);
                while !is_done.load(Ordering::Relaxed) {
                    let reply = resp.request("FLUSHALL");
                    assert!(reply == "+OK" || may_defer && is_error(&reply, "TRYAGAIN"), "{reply}");
                }
            });
        }
        let _stop = SetOnDrop(is_done);
        for _ in 0..2 {
            let mut node = join("d", seed, &[]);
            node.signal(Signal::TERM);
            assert_eq!(node.await_exit().0, Some(0));
        }
    });
}

#[test]
fn loaded_script_outlasts_a_restart_of_each_node() {
    let mut nodes = Cluster::of_three().bootstrapped(&[]);
    let digest = nodes[0].command("SCRIPT LOAD \"return 7\"");
    for node in &mut nodes {
        node.restart();
        node.await_ready();
        node.await_problems(&[]);
    }
    assert_eq!(nodes[0].command(&format!("EVALSHA {} 0", digest.as_str().unwrap())), 7);
}
