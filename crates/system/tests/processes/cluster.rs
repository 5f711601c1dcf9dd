//! Cluster tests with real node processes that are killed, frozen and restarted with their original
//! flags.

use std::path::Path;

use ringhold_testkit::server::{Server, exe, ringhold};
use ringhold_testkit::{Cluster, Folder, any_port, eventually, free_address};
use serde_json::Value;

/// Number of slots in a cluster.
pub(crate) const SLOTS: u64 = 16_384;

pub(crate) fn alive_count(cluster: &Value) -> usize {
    cluster["nodes"].as_array().unwrap().iter().filter(|node| node["alive"] == true).count()
}

fn is_even(cluster: &Value) -> bool {
    let nodes = cluster["nodes"].as_array().unwrap();
    let copies = cluster["settings"]["replicas"].as_u64().unwrap() * SLOTS;
    [("primaries", SLOTS), ("copies", copies)].into_iter().all(|(field, total)| {
        let counts = || nodes.iter().map(|node| node[field].as_u64().unwrap());
        counts().sum::<u64>() == total && counts().all(|count| count >= total / nodes.len() as u64)
    })
}

pub(crate) fn is_healthy(cluster: &Value) -> bool {
    let voters = cluster["metadata"]["voters"].as_array().map_or(0, Vec::len);
    alive_count(cluster) == 3 && cluster["replicated"] == SLOTS && voters == 3
}

#[test]
fn killed_bootstrap_node_rejoins_with_its_original_flags() {
    let [mut a, b, _c] = Cluster::of_three().production_timeouts().joined(&[]);
    a.put("greeting", "hello");
    let id = a.await_cluster(is_healthy)["id"].clone();
    for _ in 0..2 {
        a.restart();
        a.await_value("greeting", "hello");
        b.await_cluster(|cluster| alive_count(cluster) == 3 && cluster["replicated"] == SLOTS);
        assert_eq!(a.await_cluster(is_healthy)["id"], id);
    }
}

#[test]
fn nodes_bootstrapped_concurrently_form_one_cluster() {
    for _ in 0..3 {
        let peers = [(); 3].map(|()| free_address());
        let flags = ["--join", &peers.join(","), "--bootstrap"];
        let mut nodes = [0, 1, 2].map(|idx| {
            Server::spawn(Path::new(exe()), &format!("n{idx}"), &flags, [&any_port(), &peers[idx]])
        });
        nodes.iter_mut().for_each(|node| node.await_banner().unwrap());
        let ids = nodes.each_ref().map(|node| {
            let cluster = node.await_cluster(|cluster| alive_count(cluster) == 3);
            cluster["id"].as_str().unwrap().to_owned()
        });
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }
}

#[test]
fn witness_lets_the_second_node_take_over_from_the_first() {
    let mut a = Server::start("a", &[]);
    let b = Server::start("b", &["--join", &a.peer]);
    let witness = Server::start("w", &["--join", &a.peer, "--witness"]);
    a.await_cluster(is_healthy);
    let keys: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| a.put(key, key));
    a.kill();
    keys.iter().for_each(|key| b.await_value(key, key));
    // The witness holds no data but still forwards requests.
    witness.await_value("k0", "k0");
    let nodes = witness.await_cluster(|_| true)["nodes"].clone();
    assert_eq!((&nodes[2]["state"], &nodes[2]["copies"]), (&"witness".into(), &0.into()));
    a.restart();
    a.await_cluster(is_healthy);
}

#[test]
fn sole_voter_of_two_nodes_restarts_without_data_loss() {
    let folder = Folder::default();
    let mut a = Server::start("a", &["--data-dir", &folder.arg("a")]);
    let b = Server::start("b", &["--join", &a.peer]);
    let is_replicated_pair =
        |cluster: &Value| alive_count(cluster) == 2 && cluster["replicated"] == SLOTS;
    b.await_cluster(is_replicated_pair);
    a.put("greeting", "hello");
    for _ in 0..3 {
        b.await_cluster(|cluster| is_replicated_pair(cluster) && is_even(cluster));
        a.restart();
        [&a, &b].iter().for_each(|node| node.await_value("greeting", "hello"));
        a.await_cluster(is_replicated_pair);
    }
}

#[test]
fn forced_takeover_succeeds_and_the_old_voter_rejoins() {
    let folder = Folder::default();
    let mut a = Server::start("a", &["--data-dir", folder.to_str().unwrap()]);
    let b = Server::start("b", &["--join", &a.peer]);
    let is_replicated_pair =
        |cluster: &Value| alive_count(cluster) == 2 && cluster["replicated"] == SLOTS;
    let id = b.await_cluster(is_replicated_pair)["id"].as_str().unwrap().to_owned();
    b.put("greeting", "hello");
    let force = ["cluster", "force-takeover"];
    let (code, text) = ringhold(&b, &force);
    assert!(code == Some(1) && text.contains("a forced takeover is not needed"), "{text}");

    a.kill();
    eventually("the survivor detects that the leader is gone", || {
        let (code, text) = ringhold(&b, &force);
        assert_eq!(code, Some(1), "{text}");
        text.contains(&format!("confirm={id}")).then_some(()).ok_or(text)
    });
    let (code, text) = ringhold(&b, &[&force[..], &["--confirm", &id]].concat());
    assert_eq!(code, Some(0), "{text}");
    b.await_value("greeting", "hello");
    b.put("greeting", "again");

    a.restart();
    a.await_value("greeting", "again");
    assert_eq!(a.await_cluster(is_replicated_pair)["id"], id.as_str());
}

#[test]
fn duplicate_node_name_stops_the_second_process() {
    let a = Server::start("a", &[]);
    let b = Server::start("b", &["--join", &a.peer]);
    a.await_cluster(|cluster| alive_count(cluster) == 2 && cluster["replicated"] == SLOTS);
    let second = Server::try_start(Path::new(exe()), "b", &["--join", &a.peer]);
    let lines = second.expect_err("the name is taken");
    assert!(lines.contains("another running node") && lines.contains("--node"), "{lines}");
    b.put("greeting", "hello");
    a.await_value("greeting", "hello");
    assert_eq!(alive_count(&a.await_cluster(|cluster| cluster["replicated"] == SLOTS)), 2);
}

#[test]
fn standby_node_is_added_with_the_given_weight_and_zone() {
    let a = Server::start("a", &["--replicas", "1"]);
    let b = Server::start("b", &["--join", &a.peer, "--standby"]);
    let waiting = a.await_cluster(|cluster| alive_count(cluster) == 2)["nodes"][1].clone();
    assert_eq!((&waiting["state"], &waiting["copies"]), (&"standby".into(), &0.into()));
    let (code, text) = ringhold(&a, &["node", "add", "127.0.0.1:1"]);
    assert!(code == Some(1) && text.contains("--standby --join"), "{code:?} {text}");

    let (code, text) = ringhold(&a, &["node", "add", &b.peer, "--weight", "3", "--zone", "z"]);
    assert!(code == Some(0) && text.contains("slots moved"), "{code:?} {text}");
    // The command returns only after the slots have moved.
    let added = a.await_cluster(|_| true)["nodes"][1].clone();
    assert_eq!((&added["state"], &added["zone"]), (&"active".into(), &"z".into()));
    assert!(added["primaries"].as_u64().unwrap().abs_diff(SLOTS * 3 / 4) < SLOTS / 50, "{added}");
}

#[test]
fn removed_node_exits() {
    let [a, b, mut c] = Cluster::of_three().joined(&[]);
    a.put("greeting", "hello");
    a.request_until("DELETE /v1/cluster/nodes/c", "", |status, _| matches!(status, 200 | 202));
    c.await_line("was removed from the cluster");
    assert_eq!(c.await_exit().0, Some(0));
    b.await_value("greeting", "hello");
    a.await_cluster(|cluster| alive_count(cluster) == 2 && cluster["replicated"] == SLOTS);
}

#[test]
fn dead_node_is_removed_and_no_longer_counts_as_a_voter() {
    let [a, b, mut c] = Cluster::of_three().production_timeouts().joined(&[]);
    a.put("greeting", "hello");
    c.kill();
    a.await_cluster(|cluster| {
        alive_count(cluster) == 2 && cluster["metadata"]["missing_voters"] == 1
    });
    for _ in 0..2 {
        let (code, text) = ringhold(&b, &["node", "remove", "c", "--dead"]);
        assert_eq!(code, Some(0), "{text}");
    }
    let (_, list) = ringhold(&b, &["node", "list"]);
    assert!(list.contains("\nb ") && !list.contains("\nc "), "{list}");
    let (code, text) = ringhold(&b, &["node", "remove", "d", "--dead"]);
    assert!(code != Some(0) && text.contains("no live node"), "{code:?} {text}");
    // A two-node cluster has one voter.
    let has_voter = |cluster: &Value| {
        let metadata = &cluster["metadata"];
        metadata["voters"].as_array().is_some_and(|it| it.len() == 1)
            && metadata["missing_voters"] == 0
    };
    eventually("one voter is left", || {
        [&a, &b].iter().any(|node| has_voter(&node.await_cluster(|_| true)))
    });
    b.await_value("greeting", "hello");
    let (code, text) = ringhold(&b, &["cluster", "set", "replicas=3"]);
    assert!(
        code == Some(0) && text.contains("warning: slots will have only 2 of 3 replicas"),
        "{text}"
    );
}

#[test]
fn subcommand_skips_an_endpoint_that_is_down() {
    let (mut down, up) = (Server::start("a", &[]), Server::start("b", &[]));
    down.kill();
    up.put("greeting", "hello");
    let endpoints = format!("{},http://{}", down.http, up.http);
    let (code, text) = ringhold_testkit::server::ringhold_at(&endpoints, &["get", "greeting"]);
    assert_eq!((code, text.trim_end()), (Some(0), "hello"));
}

#[test]
fn unreachable_node_warns_about_its_announced_address() {
    let a = Server::start("a", &[]);
    // Nothing listens on port 1 (tcpmux).
    let b = Server::start("b", &["--join", &a.peer, "--announce-peer", "127.0.0.1:1"]);
    b.await_line("--announce-peer");
    a.put("greeting", "hello");
    a.await_value("greeting", "hello");
}

#[test]
fn node_that_starts_on_a_full_disk_joins_and_serves() {
    let folder = Folder::default();
    let a = Server::start("a", &[]);
    let b = Server::start("b", &["--join", &a.peer]);
    // The log is first written under this temporary name.
    std::os::unix::fs::symlink("/dev/full", folder.join("meta.new")).unwrap();
    a.put("greeting", "hello");
    let flags = ["--join", &a.peer, "--data-dir", folder.to_str().unwrap()];
    let c = Server::start("c", &flags);
    c.await_line("free space in --data-dir");
    c.await_value("greeting", "hello");
    b.await_value("greeting", "hello");
    a.await_cluster(|cluster| cluster["degraded"] == 0);
}
