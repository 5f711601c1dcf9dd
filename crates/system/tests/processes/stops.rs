//! Planned stops and starts of full caches.

use std::fs;

use ringhold_testkit::server::{EVICT_ALL, Server, await_settled, ringhold};
use ringhold_testkit::{Client, Cluster, Folder, eventually, is_error};
use serde_json::Value;

/// Writes `count` entries of 2 KB, and returns how many the cluster has kept.
fn fill(node: &Server, count: usize) -> Value {
    // A busy host may delay a slot for so long that its writes are refused.
    eventually("all writes are accepted", || {
        node.pipeline(count, |idx| format!("SETRANGE k{idx} 1950 v")) == count
    });
    node.command("DBSIZE")
}

#[test]
fn full_cluster_keeps_every_entry_through_stops_one_by_one_and_all_at_once() {
    let folder = Folder::default();
    let dir = folder.arg("@");
    let mut nodes = Cluster::of_three().production_timeouts().bootstrapped(&[
        "--snapshot-dir",
        &dir,
        "--memory",
        "32MiB",
        EVICT_ALL,
        "--min-insync",
        "2",
    ]);
    let count = fill(&nodes[0], 21_000);
    assert!(nodes[0].metric("ringhold_memory_used_bytes") > 26 << 20);

    nodes[0].stop();
    nodes[1].await_problems(&["stopped-nodes", "degraded"]);
    assert_eq!(nodes[1].command("DBSIZE"), count);
    nodes[1..].iter_mut().for_each(|node| drop(node.stop()));
    // The last node to stop is the only voter, and has more slots than the first.
    for idx in [2, 0] {
        nodes[idx].restart();
        nodes[idx].await_ready();
    }
    nodes[1].respawn();
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("DBSIZE"), count);

    assert_eq!(ringhold(&nodes[1], &["cluster", "stop"]).0, Some(0));
    assert_eq!(nodes.each_mut().map(|node| node.await_exit().0), [Some(0); 3]);
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("DBSIZE"), count);
}

#[test]
fn entries_can_be_restored_without_the_node_that_stopped_last() {
    let folder = Folder::default();
    let mut nodes = Cluster::of_three().bootstrapped(&["--snapshot-dir", &folder.arg("@")]);
    let count = fill(&nodes[0], 2000);
    nodes.iter_mut().for_each(|node| drop(node.stop()));

    let files = fs::read_dir(folder.join("b")).unwrap().map(|it| it.unwrap().path());
    let file = files.into_iter().find(|it| it.extension().is_some_and(|it| it == "snapshot"));
    let other = Server::start("d", &[]);
    let (code, text) = ringhold(&other, &["restore", file.unwrap().to_str().unwrap()]);
    assert_eq!((code, other.command("DBSIZE")), (Some(0), count), "{text}");
}

#[test]
fn namespace_at_its_quota_keeps_every_entry_through_restarts() {
    let folder = Folder::default();
    let mut nodes = Cluster::of_three().bootstrapped(&[
        "--snapshot-dir",
        &folder.arg("@"),
        "--memory",
        "32MiB",
        EVICT_ALL,
    ]);
    assert_eq!(ringhold(&nodes[0], &["ns", "set", "default", "--quota", "2MiB"]).0, Some(0));
    fill(&nodes[0], 6000);
    // This outlasts the evictions of the last writes.
    nodes[2].stop();
    let count = nodes[0].command("DBSIZE");
    assert!((2000..4000).contains(&count.as_u64().unwrap()), "{count}");
    nodes[..2].iter_mut().for_each(|node| drop(node.stop()));
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("DBSIZE"), count);
}

#[test]
fn witness_without_a_disk_does_not_become_the_only_voter() {
    let folder = Folder::default();
    let first = Server::start("a", &["--snapshot-dir", &folder.arg("a")]);
    let mut witness = Server::start("w", &["--witness", "--join", &first.peer]);
    let second = Server::start("b", &["--snapshot-dir", &folder.arg("b"), "--join", &first.peer]);
    let mut nodes = [first, second];
    await_settled(&mut nodes);
    nodes[0].await_problems(&[]);
    nodes[0].command("SET k v");
    nodes.iter_mut().chain([&mut witness]).for_each(|node| drop(node.stop()));
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("GET k"), "v");
}

#[test]
fn witnesses_without_a_disk_do_not_outvote_a_lone_data_node() {
    let folder = Folder::default();
    let mut node = Server::start("a", &["--snapshot-dir", &folder.arg("a")]);
    node.command("SET k v");
    let mut witnesses =
        ["v", "w"].map(|it| Server::start(it, &["--witness", "--join", &node.peer]));
    witnesses.iter().for_each(Server::await_ready);
    node.stop();
    witnesses.iter_mut().for_each(|it| it.kill());
    node.restart();
    node.await_ready();
    assert_eq!(node.command("GET k"), "v");
}

#[test]
fn witness_votes_with_a_data_node_and_its_standby() {
    let folder = Folder::default();
    let node = Server::start("a", &["--snapshot-dir", &folder.arg("a")]);
    let standby = ["--standby", "--snapshot-dir", &folder.arg("b"), "--join", &node.peer];
    let _standby = Server::start("b", &standby);
    let _witness = Server::start("w", &["--witness", "--join", &node.peer]);
    node.await_cluster(|it| voters(it) == [1, 2, 3]);
}

#[test]
fn standby_does_not_take_the_vote_of_the_witness() {
    let folder = Folder::default();
    let first = Server::start("a", &["--zone", "x", "--snapshot-dir", &folder.arg("a")]);
    let join = |name: &str, flags: &[&str]| {
        let node = Server::start(name, &[flags, &["--join", &first.peer]].concat());
        node.await_ready();
        node
    };
    let _second = join("b", &["--zone", "y", "--snapshot-dir", &folder.arg("b")]);
    let _standby = join("s", &["--zone", "x", "--standby"]);
    let _witness = join("w", &["--zone", "z", "--witness"]);
    first.await_cluster(|it| voters(it) == [1, 2, 4]);
}

fn voters(cluster: &Value) -> Vec<u64> {
    let voters = cluster["metadata"]["voters"].as_array().into_iter().flatten();
    let mut ids: Vec<u64> = voters.filter_map(Value::as_u64).collect();
    ids.sort_unstable();
    ids
}

#[test]
fn clients_are_told_to_wait_for_nodes_that_start_late() {
    let folder = Folder::default();
    // With one replica, no other node can take the slots of the late one.
    let mut nodes =
        Cluster::of_three().bootstrapped(&["--snapshot-dir", &folder.arg("@"), "--replicas", "1"]);
    let count = fill(&nodes[0], 300);
    assert_eq!(ringhold(&nodes[0], &["cluster", "stop"]).0, Some(0));
    assert_eq!(nodes.each_mut().map(|node| node.await_exit().0), [Some(0); 3]);
    nodes[..2].iter_mut().for_each(Server::respawn);
    nodes[..2].iter_mut().for_each(|node| node.await_banner().unwrap());
    let mut client = Client::connect(&nodes[0].resp);
    let reply = client.request("DBSIZE");
    assert!(is_error(&reply, "LOADING"), "{reply}");
    nodes[2].respawn();
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("DBSIZE"), count);
}

#[test]
fn restarts_do_not_let_a_full_node_accept_more() {
    let folder = Folder::default();
    let dir = folder.arg("a");
    let flags = ["--memory", "16MiB", "--maxmemory-policy", "noeviction", "--snapshot-dir", &dir];
    let mut node = Server::start("a", &flags);
    let count = node.pipeline(9000, |idx| format!("SETRANGE k{idx} 1950 v"));
    for round in 0..3 {
        node.stop();
        node.restart();
        node.await_ready();
        node.pipeline(500, |idx| format!("SETRANGE k{round}:{idx} 1950 v"));
    }
    let now = usize::try_from(node.command("DBSIZE").as_u64().unwrap()).unwrap();
    assert!((count..count + count / 100).contains(&now), "{count} entries became {now}");
}

#[test]
fn cluster_stop_is_refused_if_a_node_cannot_save() {
    let folder = Folder::default();
    let dir = folder.arg("snapshots");
    let mut nodes = [
        Server::start("a", &[]),
        Server::start("b", &["--snapshot-dir", &dir, "--data-dir", &folder.arg("data")]),
    ];
    fs::remove_dir(dir).unwrap();
    for (node, cause) in nodes.iter().zip(["node a: it has no --snapshot-dir", "not writable"]) {
        let (code, text) = ringhold(node, &["cluster", "stop"]);
        assert!(code == Some(1) && text.contains(cause), "{text}");
        node.await_ready();
    }
    assert_eq!(ringhold(&nodes[0], &["cluster", "stop", "--force"]).0, Some(0));
    assert_eq!(nodes[0].await_exit().0, Some(0));
}

#[test]
fn full_node_loads_its_snapshot_and_its_backup() {
    let folder = Folder::default();
    let (dir, file) = (folder.arg("a"), folder.arg("backup"));
    let flags = ["--memory", "16MiB", "--maxmemory-policy", "noeviction", "--snapshot-dir", &dir];
    let mut node = Server::start("a", &flags);
    // Members that are added in order fill the leaves of a tree better than a load does.
    let add = |idx: usize| {
        (idx * 40..idx * 40 + 40)
            .fold(format!("ZADD z{}", idx / 10), |all, it| format!("{all} {it} {it:040}"))
    };
    assert!(node.pipeline(4000, add) < 4000);
    let count = node.command("DBSIZE");
    assert_eq!(ringhold(&node, &["backup", &file]).0, Some(0));
    node.stop();
    node.restart();
    node.await_ready();
    assert_eq!(node.command("DBSIZE"), count);
    assert!(node.metric("ringhold_memory_allowance_bytes") > 0);
    assert_eq!(node.metric("ringhold_cluster_slot_failovers_total"), 0);
    assert_eq!(node.command("FLUSHALL"), "+OK");
    eventually("the allowance ends", || node.metric("ringhold_memory_allowance_bytes") == 0);

    let other = Server::start("b", &flags[..4]);
    let (code, text) = ringhold(&other, &["restore", &file]);
    assert_eq!((code, other.command("DBSIZE")), (Some(0), count), "{text}");
}

#[test]
fn clients_are_told_to_wait_during_a_load() {
    let folder = Folder::default();
    let mut node = Server::start("a", &["--snapshot-dir", &folder.arg("a")]);
    node.command("SET k v");
    node.stop();
    // A pipe in place of the file holds up the load.
    let path = crate::snapshots::file_in(&folder.arg("a"), ".snapshot").unwrap();
    let bytes = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    node.restart();
    let mut client = Client::connect(&node.resp);
    assert_eq!(node.try_request("GET /readyz", "").unwrap().0, 503);
    assert!(client.info().contains("\nloading:1"));
    for command in ["PING", "GET k", "SET k w"] {
        assert!(is_error(&client.request(command), "LOADING"), "{command}");
    }
    fs::write(&path, bytes).unwrap();
    node.await_ready();
    assert!(client.request("GET k") == "v" && client.info().contains("\nloading:0"));
}

#[test]
fn evictions_of_a_move_are_counted_and_a_removed_node_must_be_added_again() {
    let mut nodes =
        Cluster::of_three().production_timeouts().bootstrapped(&["--memory", "16MiB", EVICT_ALL]);
    let count = nodes[0].pipeline(8000, |idx| format!("SETRANGE k{idx} 1950 v"));
    assert_eq!(nodes[0].command("DBSIZE"), count);
    assert_eq!(ringhold(&nodes[0], &["node", "remove", "c"]).0, Some(0));
    assert!(nodes[0].command("DBSIZE").as_u64() < Some(count as u64));
    let evicting = nodes[..2].iter().find(|it| it.metric("ringhold_displaced_entries_total") > 0);
    evicting.unwrap().await_line("entries were evicted");

    nodes[2].restart();
    let cluster = nodes[2].json("/v1/cluster?slots=false");
    assert_eq!(
        cluster["nodes"].as_array().unwrap().iter().find(|it| it["name"] == "c").unwrap()["state"],
        "standby"
    );
    assert_eq!(ringhold(&nodes[2], &["node", "add", &nodes[2].peer]).0, Some(0));
    await_settled(&mut nodes);
}
