//! Tests that node processes form one cluster and heal, or tell the operator what to do.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use ringhold_testkit::server::{Server, exe, ringhold};
use ringhold_testkit::{Client, Cluster, Folder, eventually, free_address};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{alive_count, is_healthy};

/// Starts node `n{idx}` at `peer` without waiting for it to join.
fn spawn(idx: usize, peer: &str, flags: &[&str]) -> Server {
    Server::spawn(Path::new(exe()), &format!("n{idx}"), flags, [&free_address(), peer])
}

/// Starts three nodes with one command line, apart from the data directory if there is one.
fn spawn_three(data: Option<&Path>) -> [Server; 3] {
    let peers = [(); 3].map(|()| free_address());
    std::array::from_fn(|idx| {
        let (join, dir) = (peers.join(","), data.map(|it| format!("{}/{idx}", it.display())));
        let mut flags = vec!["--join", &join, "--bootstrap-expect", "3"];
        flags.extend(dir.iter().flat_map(|dir| ["--data-dir", dir]));
        spawn(idx, &peers[idx], &flags)
    })
}

/// Waits until the nodes form one healthy cluster, and returns its id.
#[track_caller]
fn await_one_cluster(nodes: &[Server]) -> Value {
    eventually("the nodes agree on their cluster", || {
        let ids: Vec<Value> =
            nodes.iter().map(|it| it.await_cluster(is_healthy)["id"].clone()).collect();
        nodes.iter().for_each(Server::await_ready);
        ids.iter().all(|id| *id == ids[0]).then(|| ids[0].clone())
    })
}

/// Waits until health says that the cluster can lose a node. A busy host causes other warnings.
#[track_caller]
fn await_redundancy(node: &Server) {
    eventually("the cluster can lose a node", || {
        let problems = node.json("/v1/cluster/health")["problems"].to_string();
        let codes = ["joining", "no-quorum", "degraded", "missing-voters"];
        (!codes.iter().any(|code| problems.contains(code))).then_some(()).ok_or(problems)
    });
}

/// Returns the value of `key`, once its slot is served.
fn get(node: &Server, key: &str) -> Option<String> {
    let is_served = |status, _: &str| matches!(status, 200 | 404);
    let body = node.request_until(&format!("GET /v1/keys/{key}"), "", is_served);
    (!body.contains(r#""status":404"#)).then_some(body)
}

fn keys() -> impl Iterator<Item = String> {
    (0..60).map(|number| format!("k{number}"))
}

#[test]
fn waiting_node_says_why_answers_probes_and_joins_later() {
    let peers = [(); 3].map(|()| free_address());
    let flags = ["--join", &peers.join(","), "--bootstrap-expect", "3"];
    let mut nodes = vec![spawn(0, &peers[0], &flags), spawn(1, &peers[1], &flags)];
    nodes[0].await_line("2 of 3 nodes are up");
    assert_eq!(nodes[0].try_request("GET /livez", ""), Some((200, "ok\n".to_owned())));
    for line in ["GET /readyz", "PUT /v1/keys/k"] {
        let (status, body) = nodes[0].try_request(line, "").unwrap();
        assert_eq!((status, &body.parse::<Value>().unwrap()["code"]), (503, &"joining".into()));
    }
    assert_eq!(ringhold(&nodes[0], &["node", "ready"]).0, Some(1));
    nodes.push(spawn(2, &peers[2], &flags));
    await_one_cluster(&nodes);
    assert_eq!(ringhold(&nodes[0], &["node", "ready"]), (Some(0), "ready\n".to_owned()));
}

#[test]
fn waiting_node_rejects_redis_commands_and_stops_on_a_signal_or_timeout() {
    let [peer, seed, resp] = [(); 3].map(|()| free_address());
    let mut patient = spawn(0, &peer, &["--join", &seed, "--resp", &resp]);
    patient.await_line("cannot reach any cluster member");
    let mut client = Client::connect(&resp);
    client.send("PING\r\n");
    let reply = client.rest();
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    patient.signal(Signal::TERM);
    assert_eq!(patient.await_exit().0, Some(143));

    let (code, log) = spawn(0, &peer, &["--join", &seed, "--join-timeout", "1"]).await_exit();
    assert!(code == Some(1) && log.contains(&seed), "{code:?} {log}");
}

#[test]
fn bootstrap_expects_every_address_to_join() {
    let peers = [(); 3].map(|()| free_address());
    let join = peers.join(",");
    let (code, log) = spawn(0, &peers[0], &["--join", &join, "--bootstrap-expect=2"]).await_exit();
    assert!(code != Some(0) && log.contains("is lower than the number of --join"), "{log}");

    let start = |idx: usize| spawn(idx, &peers[idx], &["--join", &join, "--bootstrap"]);
    let mut nodes = vec![start(0), start(1)];
    nodes[0].await_line("2 of 3 nodes are up");
    nodes.push(start(2));
    await_one_cluster(&nodes);
}

#[test]
fn cluster_that_has_just_become_healthy_survives_the_loss_of_its_first_voter() {
    let mut nodes = spawn_three(None);
    nodes.iter_mut().for_each(|node| node.await_banner().unwrap());
    await_redundancy(&nodes[0]);
    let cluster = nodes[0].json("/v1/cluster");
    let first = cluster["nodes"][0]["name"].as_str().unwrap()[1..].parse::<usize>().unwrap();
    nodes[first].kill();
    keys().for_each(|key| nodes[(first + 1) % 3].put(&key, "value"));
}

#[test]
fn used_node_that_its_cluster_misses_stops_and_keeps_its_entries() {
    let folder = Folder::default();
    let [mut first, second, third] = Cluster::of_three().joined(&[]);
    second.put("greeting", "hello");
    let (name, peer) = ("a", first.peer.clone());
    let start = |flags: &[&str]| {
        let directory = ["--data-dir", &folder.arg("a")];
        let flags = [&directory[..], flags].concat();
        let mut node = Server::spawn(Path::new(exe()), name, &flags, [&free_address(), &peer]);
        node.await_banner().unwrap();
        node
    };
    let others = [&second, &third];
    others.iter().for_each(|node| node.freeze());
    first.kill();
    let mut used = start(&[]);
    used.put("own", "mine");
    others.iter().for_each(|node| node.signal(Signal::CONT));
    let (code, log) = used.await_exit();
    assert!(code == Some(1) && log.contains("--fresh --join"), "{code:?} {log}");

    others.iter().for_each(|node| node.freeze());
    let mut alone = start(&[]);
    alone.await_value("own", "mine");
    alone.kill();
    others.iter().for_each(|node| node.signal(Signal::CONT));
    start(&["--fresh", "--join", &second.peer]).await_value("greeting", "hello");
}

#[test]
fn unused_node_joins_the_cluster_that_recalls_it_late() {
    let mut nodes = Cluster::of_three().joined(&[]);
    nodes[0].put("greeting", "hello");
    let id = await_one_cluster(&nodes);
    nodes[1..].iter().for_each(|node| node.freeze());
    nodes[0].restart();
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    nodes[0].await_line("this unused node leaves its cluster");
    assert_eq!(await_one_cluster(&nodes), id);
    nodes[0].await_value("greeting", "hello");
}

#[test]
fn two_clusters_that_find_each_other_report_it_and_keep_serving() {
    let peers = [(); 2].map(|()| free_address());
    let folder = Folder::default();
    let start = |flags: &[&str]| {
        let directory = ["--data-dir", &folder.arg("n0")];
        let mut node = spawn(0, &peers[0], &[&directory[..], flags].concat());
        node.await_banner().unwrap();
        node
    };
    start(&[]).stop();
    let one = start(&["--join", &peers.join(","), "--bootstrap"]);
    let mut other = spawn(1, &peers[1], &[]);
    other.await_banner().unwrap();
    for node in [&one, &other] {
        node.await_problems(&["two-clusters"]);
        node.put("key", "value");
    }
}

#[test]
fn new_node_takes_the_share_of_a_removed_one_which_itself_returns_as_a_standby() {
    let folder = Folder::default();
    let [first, _second, mut third] = Cluster::of_three().joined(&[]);
    let peer = third.peer.clone();
    let replace = |node: &mut Server| {
        node.kill();
        eventually("the node is removed", || {
            ringhold(&first, &["node", "remove", "c", "--dead"]).0 == Some(0)
        });
        let flags = ["--join", &first.peer, "--data-dir", &folder.arg("c")];
        *node = Server::spawn(Path::new(exe()), "c", &flags, [&free_address(), &peer]);
        node.await_banner().unwrap();
        let cluster = node.await_cluster(|cluster| alive_count(cluster) == 3);
        cluster["nodes"][2]["state"].clone()
    };
    assert_eq!(replace(&mut third), "active");
    await_redundancy(&first);
    assert_eq!(replace(&mut third), "standby");
}

#[test]
fn nodes_with_data_directories_return_at_new_addresses() {
    let data = Folder::default();
    let nodes = spawn_three(Some(&data));
    let id = await_one_cluster(&nodes);
    nodes[0].request_until("PUT /v1/ns/sessions", "{}", |status, _| status / 100 == 2);
    drop(nodes);
    let nodes = spawn_three(Some(&data));
    assert_eq!(await_one_cluster(&nodes), id);
    nodes[2].request_until("PUT /v1/ns/sessions/keys/k", "v", |status, _| status == 201);
}

#[test]
fn cache_without_data_directories_restarts_empty_after_losing_its_quorum() {
    let mut nodes = spawn_three(None);
    let id = await_one_cluster(&nodes);
    keys().for_each(|key| nodes[2].put(&key, &key));
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[..2].iter_mut().for_each(Server::respawn);
    nodes[2].await_line("the cluster restarts empty");
    assert_eq!(await_one_cluster(&nodes), id);
    assert!(nodes[0].metric("ringhold_cluster_slot_resets_total") > 0);
    assert!(keys().all(|key| get(&nodes[0], &key).is_none()));
}

#[test]
fn entries_that_may_not_be_evicted_wait_for_a_forced_takeover() {
    let mut nodes = spawn_three(None);
    nodes.iter_mut().for_each(|node| node.await_banner().unwrap());
    let id = await_one_cluster(&nodes);
    await_redundancy(&nodes[2]);
    keys().for_each(|key| assert_eq!(nodes[2].command(&format!("SET {key} job")), "+OK"));
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[..2].iter_mut().for_each(Server::respawn);
    nodes[2].await_line("so the cluster waits");
    let force = ["cluster", "force-takeover", "--confirm", id.as_str().unwrap()];
    assert_eq!(ringhold(&nodes[2], &force).0, Some(0));
    assert_eq!(await_one_cluster(&nodes), id);
    assert!(keys().any(|key| get(&nodes[2], &key).is_some()));
}

#[test]
fn last_data_directory_continues_only_when_forced() {
    let (data, lost) = (Folder::default(), Folder::default());
    let nodes = spawn_three(Some(&data));
    let id = await_one_cluster(&nodes);
    await_redundancy(&nodes[0]);
    let peers = nodes.each_ref().map(|node| node.peer.clone());
    drop(nodes);
    let start = |idx: usize, folder: &Folder, flags: &[&str]| {
        let common = ["--join", &peers.join(","), "--data-dir", &folder.arg(&idx.to_string())];
        spawn(idx, &peers[idx], &[&common[..], flags].concat())
    };
    let mut nodes = [start(0, &data, &[]), start(1, &lost, &[]), start(2, &lost, &[])];
    nodes[0].await_line("once with --force-alone");
    nodes[0].kill();
    nodes[0] = start(0, &data, &["--force-alone"]);
    assert_eq!(await_one_cluster(&nodes), id);
}

#[test]
fn survivor_that_missed_writes_does_not_bring_old_values_back() {
    let mut nodes = spawn_three(None);
    await_one_cluster(&nodes);
    keys().for_each(|key| nodes[0].put(&key, "old"));
    nodes[2].freeze();
    keys().for_each(|key| nodes[0].put(&key, "new"));
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[2].signal(Signal::CONT);
    nodes[..2].iter_mut().for_each(Server::respawn);
    await_one_cluster(&nodes);
    assert!(keys().all(|key| get(&nodes[2], &key).is_none()));
}

#[test]
fn survivor_saves_the_entries_that_an_empty_restart_discards() {
    let (peers, folder) = ([(); 2].map(|()| free_address()), Folder::default());
    let mut older = spawn(0, &peers[0], &[]);
    older.await_ready();
    let younger =
        spawn(1, &peers[1], &["--join", &peers[0], "--backup-dir", &folder.arg("backups")]);
    younger.await_cluster(|cluster| alive_count(cluster) == 2 && cluster["degraded"] == 0);
    keys().for_each(|key| younger.put(&key, &key));
    older.freeze();
    younger.await_line("cannot reach");
    older.kill();
    let _older = spawn(0, &peers[0], &["--join", &peers[1]]);
    let line = younger.await_line("the dropped entries are kept as");
    assert!(keys().all(|key| get(&younger, &key).is_none()));
    let path = line.split([' ', ':']).find(|it| it.ends_with(".unused")).unwrap();
    assert_eq!(ringhold(&younger, &["restore", path]).0, Some(0));
    assert!(keys().all(|key| get(&younger, &key) == Some(key)));
}

/// The first node to restart fetches the map from the last one to die, and nobody can admit it.
#[test]
fn nodes_that_restart_one_after_another_form_a_new_cluster() {
    let mut nodes = spawn_three(None);
    let id = await_one_cluster(&nodes);
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[0].respawn();
    nodes[0].await_line("has not admitted this node");
    nodes[2].kill();
    nodes[1..].iter_mut().for_each(Server::respawn);
    assert_ne!(await_one_cluster(&nodes), id);
    assert_eq!(alive_count(&nodes[0].await_cluster(|_| true)), 3);
}

#[test]
fn member_without_a_log_waits_for_the_voter_instead_of_bootstrapping() {
    let data = Folder::default();
    let peers = [(); 2].map(|()| free_address());
    let mut nodes = [0, 1].map(|idx| {
        let dir = format!("{}/{idx}", data.display());
        let join = peers[..=idx].join(",");
        let node = spawn(idx, &peers[idx], &["--join", &join, "--bootstrap", "--data-dir", &dir]);
        node.await_line("try: curl");
        node
    });
    let id = nodes[1].await_cluster(|cluster| alive_count(cluster) == 2)["id"].clone();
    nodes.iter_mut().for_each(|node| node.kill());
    nodes[1].respawn();
    nodes[1].await_line("cannot reach any cluster member");
    nodes[0].respawn();
    assert_eq!(nodes[1].await_cluster(|cluster| alive_count(cluster) == 2)["id"], id);
}

/// The node fetches the map of a cluster that then disappears, while a client stalls on it.
#[test]
fn stalled_client_does_not_hold_up_a_node_that_starts_over() {
    let mut nodes = spawn_three(None);
    await_one_cluster(&nodes);
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[0].respawn();
    nodes[0].await_line("has not admitted this node");
    let mut stalled = TcpStream::connect(&nodes[0].http).unwrap();
    stalled.write_all(b"PUT /v1/keys/k HTTP/1.1\r\nHost: local").unwrap();
    nodes[0].request_until("GET /livez", "", |status, _| status == 200);
    nodes[2].kill();
    nodes[0].await_line("1 of 3 nodes are up");
    stalled.set_nonblocking(true).unwrap();
    assert_eq!(stalled.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "still open");
}
