//! Planned stops and starts of full caches.

use std::fs;

use ringhold_testkit::{Client, Folder, eventually, is_error};

use crate::server::{Server, await_settled, ringhold, three_nodes};

#[test]
fn full_cluster_keeps_every_entry_through_stops_one_by_one_and_all_at_once() {
    let folder = Folder::default();
    let mut nodes = three_nodes(&["--snapshot-dir", &folder.arg("@"), "--memory", "32MiB"]);
    assert_eq!(ringhold(&nodes[0], &["balancer", "pause"]).0, Some(0));
    let count = nodes[0].pipeline(19_000, |idx| format!("SETRANGE k{idx} 1950 v"));
    assert!(
        nodes[0].command("DBSIZE") == count
            && nodes[0].metric("ringhold_memory_used_bytes") > 26 << 20
    );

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
    let mut nodes = three_nodes(&["--memory", "16MiB"]);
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
