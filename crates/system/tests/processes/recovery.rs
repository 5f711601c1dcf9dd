//! Tests that node processes form one cluster and heal without an operator.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use ringhold_testkit::server::{Server, exe, ringhold};
use ringhold_testkit::{Client, Cluster, Folder, eventually, free_address};
use rustix::process::Signal;
use serde_json::{Value, json};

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
fn clusters_bootstrapped_apart_merge_and_report_the_loss() {
    let peers = [(); 3].map(|()| free_address());
    let nodes = [1, 2, 0].map(|idx| {
        let node = spawn(idx, &peers[idx], &["--join", &peers[0], "--bootstrap"]);
        node.await_line("this node bootstraps one");
        if idx != 0 {
            node.put(&format!("from-n{idx}"), "value");
        }
        node
    });
    await_one_cluster(&nodes);
    let kept = ["from-n1", "from-n2"].iter().filter(|key| get(&nodes[0], key).is_some()).count();
    let lost: u64 = nodes.iter().map(|it| it.metric("ringhold_merge_lost_entries_total")).sum();
    assert!(kept == 1 && lost >= 1, "{kept} kept, {lost} lost");
}

#[test]
fn host_with_an_old_snapshot_yields_to_a_larger_cluster_and_saves_its_entries() {
    let (peers, folder) = ([(); 3].map(|()| free_address()), Folder::default());
    let snapshots = ["--snapshot-dir", &folder.arg("n0")];
    let mut lone = spawn(0, &peers[0], &snapshots);
    lone.await_ready();
    keys().for_each(|key| lone.put(&key, "old"));
    lone.signal(Signal::TERM);
    assert_eq!(lone.await_exit().0, Some(0));

    let flags = ["--join", &peers.join(","), "--bootstrap-expect", "2"];
    let mut nodes = Vec::from([1, 2].map(|idx| spawn(idx, &peers[idx], &flags)));
    nodes.iter().for_each(Server::await_ready);
    nodes[0].put("live", "new");
    nodes.push(spawn(0, &peers[0], &[&flags[..], &snapshots].concat()));
    await_one_cluster(&nodes);
    nodes[2].await_value("live", "new");
    assert_eq!(keys().find(|key| get(&nodes[0], key).is_some()), None);

    let mut files = std::fs::read_dir(folder.arg("n0")).unwrap().map(|it| it.unwrap().path());
    let saved = files.find(|it| it.extension().is_some_and(|it| it == "unused")).unwrap();
    let restore = ["restore", "--keep-existing", saved.to_str().unwrap()];
    assert_eq!(ringhold(&nodes[0], &restore).0, Some(0));
    assert_eq!(keys().find(|key| get(&nodes[0], key).is_none()), None);
}

#[test]
fn first_node_that_accepted_writes_alone_returns_to_its_cluster() {
    let mut nodes = Cluster::of_three().joined(&[]);
    nodes[0].put("greeting", "hello");
    nodes[0].put("own", "overwritten");
    nodes[0].command("MSET {own}a old {own}b old {own}c old {own}d old");
    for write in ["RPUSH {own}jobs job", "HSET {own}user name old", "SADD {own}session token"] {
        nodes[0].command(write);
    }
    let id = split_off_first(&mut nodes);
    nodes[0].put("own", "mine");
    for write in ["RPUSH {own}jobs a", "LPOP {own}jobs", "SET {own}jobs string"] {
        nodes[0].command(write);
    }
    nodes[0].command("HSET {own}user name new");
    for write in [
        "SADD {own}session other",
        "DEL {own}session",
        "DEL {own}a",
        "GETDEL {own}b",
        "EXPIRE {own}c 0",
        "SET {own}d new PX 1",
    ] {
        nodes[0].command(write);
    }
    eventually("the new value has expired", || {
        nodes[0].command("GET {own}d").is_null() && nodes[0].command("DBSIZE") == 3
    });
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    nodes[0].await_line("drops its 3 entries");
    assert_eq!(await_one_cluster(&nodes), id);
    nodes[0].await_value("greeting", "hello");
    eventually("the old values are gone", || {
        nodes[1].command("EXISTS own {own}user {own}session {own}a {own}b {own}c {own}d") == 0
    });
    assert_eq!(nodes[1].command("LLEN {own}jobs"), 1);
    assert_eq!(nodes[0].metric("ringhold_merge_lost_entries_total"), 3);
}

/// Sends commands on one connection, and returns their replies.
fn run(node: &Server, lines: &str) -> Value {
    let mut client = Client::connect(&node.resp);
    Value::from_iter(lines.split("; ").map(|line| client.request(line)))
}

/// Makes the first node start a cluster of its own. Returns the id of the others' cluster.
fn split_off_first(nodes: &mut [Server]) -> Value {
    let id = await_one_cluster(nodes);
    nodes[1..].iter().for_each(|node| node.freeze());
    nodes[0].restart();
    id
}

#[test]
fn merge_sets_aside_a_collection_that_lost_more_elements_than_were_recorded() {
    let mut nodes = Cluster::of_three().joined(&[]);
    run(&nodes[0], "SELECT 1; SET kept 1");
    nodes[0].request_until("PUT /v1/ns/db1", r#"{"eviction":false}"#, |status, _| status == 200);
    // These exhaust the part of the record that all namespaces share.
    let deletions = String::from_iter((0..2000).map(|it| format!("DEL {it:0300} {it}; ")));
    let fill = String::from_iter((0..2000).map(|it| format!("ZADD big 1 {it:01000}; ")));
    run(&nodes[0], &format!("{fill}ZADD other 1 a; SELECT 1; {fill}ZADD other 1 a"));
    let id = split_off_first(&mut nodes);
    run(
        &nodes[0],
        &format!("{fill}ZPOPMIN big 2000; SELECT 2; {deletions}SELECT 1; {fill}ZPOPMIN big 2000"),
    );
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    assert_eq!(await_one_cluster(&nodes), id);
    eventually("the node serves", || nodes[0].command("ZCARD other") == 1);
    for db in 0..2 {
        let replies = run(&nodes[0], &format!("SELECT {db}; EXISTS big other; KEYS *:unmerged-*"));
        assert_eq!(replies[1], 1);
        assert!(replies[2][0].as_str().unwrap().starts_with("{big}:"), "{replies}");
    }
}

#[test]
fn merge_without_eviction_sets_older_keys_aside_after_unrecorded_deletions() {
    let mut nodes = Cluster::of_three().joined(&[]);
    nodes[0]
        .request_until("PUT /v1/ns/default", r#"{"eviction":false}"#, |status, _| status == 200);
    run(&nodes[0], "SET deleted old; RPUSH jobs a");
    let id = split_off_first(&mut nodes);
    let deletions = String::from_iter((0..2000).map(|it| format!("DEL {{deleted}}{it}; ")));
    run(&nodes[0], &format!("{deletions}DEL deleted"));
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    assert_eq!(await_one_cluster(&nodes), id);
    eventually("the node serves", || nodes[0].command("DBSIZE") == 2);
    assert_eq!(nodes[0].command("EXISTS deleted jobs"), 0);
    let aside = nodes[0].command("KEYS {jobs}:unmerged-*");
    assert_eq!(nodes[0].command(&format!("LPOP {}", aside[0].as_str().unwrap())), "a");
}

#[test]
fn merge_without_eviction_keeps_the_keys_that_are_unlike_the_expired_ones() {
    let mut nodes = Cluster::of_three().joined(&[]);
    nodes[0]
        .request_until("PUT /v1/ns/default", r#"{"eviction":false}"#, |status, _| status == 200);
    run(&nodes[0], "SET {lock}1999 old; RPUSH jobs a");
    let id = split_off_first(&mut nodes);
    run(
        &nodes[0],
        &Vec::from_iter((0..2000).map(|it| format!("SET {{lock}}{it} 1 PX 1"))).join("; "),
    );
    eventually("the locks expire", || nodes[0].command("DBSIZE") == 0);
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    assert_eq!(await_one_cluster(&nodes), id);
    eventually("the node serves", || nodes[0].command("LLEN jobs") == 1);
    assert_eq!(nodes[0].command("EXISTS {lock}1999"), 0);
}

#[test]
fn merge_repeats_flushes_and_removals_before_the_node_serves_again() {
    let mut nodes = Cluster::of_three().production_timeouts().joined(&[]);
    run(&nodes[0], "SADD set a b; ZADD zset 1 a 2 b 3 c; RPUSH list a b; HSET hash a 1 b 2");
    run(&nodes[0], "SADD stored a; MSET page:1 old other old");
    run(&nodes[0], "SELECT 1; RPUSH flushed a; SELECT 2; SET unrecorded old; RPUSH jobs a");
    nodes[0].request_until("PUT /v1/ns/db3", r#"{"eviction":false}"#, |status, _| status == 200);
    run(&nodes[0], "SELECT 3; HSET record a old b old");
    let id = split_off_first(&mut nodes);
    run(&nodes[0], "SREM set a; ZREM zset a; ZADD zset 9 b; LREM list 0 a");
    run(&nodes[0], "HDEL hash a; SADD new x; SUNIONSTORE stored new");
    run(&nodes[0], "SELECT 1; MULTI; FLUSHDB; EXEC; SELECT 3; HSET record a new; SREM later a");
    nodes[0].request_until("DELETE /v1/keys?prefix=page:", "", |status, _| status == 200);
    let filler = format!("DEL {{unrecorded}}{}; ", "x".repeat(1000)).repeat(2000);
    run(&nodes[0], &format!("SELECT 2; {filler}DEL unrecorded"));
    nodes[0].freeze();
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    eventually("the others serve", || run(&nodes[1], "SELECT 3; SADD later a")[1].is_number());
    nodes[0].signal(Signal::CONT);
    assert_eq!(await_one_cluster(&nodes), id);
    nodes[0].await_value("other", "old");
    assert_eq!(
        run(&nodes[0], "SMEMBERS set; ZRANGE zset 0 -1; LRANGE list 0 -1; HKEYS hash"),
        json!([["b"], ["c"], ["b"], ["b"]])
    );
    assert_eq!(
        run(&nodes[0], "EXISTS stored page:1; SELECT 1; DBSIZE; SELECT 2; EXISTS unrecorded jobs"),
        json!([0, "+OK", 0, "+OK", 1])
    );
    assert_eq!(run(&nodes[0], "SELECT 3; HKEYS record; SCARD later"), json!(["+OK", ["b"], 1]));
}

#[test]
fn merge_brings_back_no_element_that_was_popped_or_has_expired() {
    let mut nodes = Cluster::of_three().joined(&[]);
    nodes[0]
        .request_until("PUT /v1/ns/default", r#"{"eviction":false}"#, |status, _| status == 200);
    run(&nodes[0], "ZADD due 1 a 2 b 3 c 4 d 5 kept; SADD set a b kept; HSET hash a 1 b 1 kept 1");
    run(&nodes[0], "ZADD brief 1 a; ZADD from 1 a; ZADD to 1 b; SELECT 1; RPUSH trimmed a b");
    let id = split_off_first(&mut nodes);
    run(
        &nodes[0],
        "ZADD due 6 a 7 b 8 c 9 d; ZPOPMIN due; BZPOPMAX due 1; ZMPOP 1 due MIN COUNT 9",
    );
    run(&nodes[0], "SADD set a b; SMOVE set other a; SPOP set; ZADD brief 2 a; PEXPIRE brief 1");
    run(&nodes[0], "HSETEX hash PXAT 1 FIELDS 1 c 2");
    run(&nodes[0], "HSET hash a 2 b 2; HPEXPIRE hash 0 FIELDS 1 a; HPEXPIRE hash 1 FIELDS 1 b");
    run(&nodes[0], "ZADD from 2 a; RENAME from to; SELECT 1; LTRIM trimmed 0 0");
    eventually("both expire", || run(&nodes[0], "HLEN hash; ZCARD brief") == json!([0, 0]));
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    assert_eq!(await_one_cluster(&nodes), id);
    eventually("the node serves", || nodes[0].command("ZSCORE due kept") == "5");
    assert_eq!(
        run(&nodes[0], "ZRANGE due 0 -1; SMEMBERS set; HKEYS hash; EXISTS brief from to"),
        json!([["kept"], ["kept"], ["kept"], 0])
    );
    assert_eq!(run(&nodes[0], "SELECT 1; EXISTS trimmed; DBSIZE"), json!(["+OK", 0, 1]));
    nodes[0].await_line("entries may be outdated");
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
fn two_of_three_restart_without_data_directories() {
    let mut nodes = spawn_three(None);
    let id = await_one_cluster(&nodes);
    keys().for_each(|key| nodes[2].put(&key, &key));
    nodes[..2].iter_mut().for_each(|node| node.kill());
    nodes[..2].iter_mut().for_each(Server::respawn);
    nodes[2].await_line("this node takes over");
    assert_eq!(await_one_cluster(&nodes), id);
    assert!(nodes[0].metric("ringhold_cluster_slot_resets_total") > 0);
    assert!(keys().all(|key| get(&nodes[0], &key).is_none_or(|value| value == key)));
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
fn survivor_saves_the_entries_that_its_takeover_discards() {
    let (peers, folder) = ([(); 2].map(|()| free_address()), Folder::default());
    let mut older = spawn(0, &peers[0], &["--join", &peers[1], "--bootstrap"]);
    older.await_ready();
    let younger =
        spawn(1, &peers[1], &["--join", &peers[0], "--backup-dir", &folder.arg("backups")]);
    younger.await_cluster(|cluster| alive_count(cluster) == 2 && cluster["degraded"] == 0);
    keys().for_each(|key| younger.put(&key, &key));
    older.freeze();
    younger.await_line("cannot reach");
    older.kill();
    older.respawn();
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
        let node = spawn(
            idx,
            &peers[idx],
            &["--join", &peers.join(","), "--bootstrap", "--data-dir", &dir],
        );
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
