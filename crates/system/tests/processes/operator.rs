//! Tests that settings and commands protect what may not be evicted, and that health shows what
//! clients feel.

use ringhold_testkit::server::{
    EVICT_ALL, Server, await_settled, ringhold, ringhold_at, subcommand,
};
use ringhold_testkit::{Client, Cluster, Folder, Process, eventually, is_error};
use serde_json::json;

const NO_EVICTION: [&str; 2] = ["--maxmemory-policy", "noeviction"];

#[track_caller]
fn check(node: &Server, line: &str, code: i32, expected: &str) {
    let (status, text) = ringhold(node, &Vec::from_iter(line.split(' ')));
    assert!(status == Some(code) && text.contains(expected), "{line}: {status:?}: {text}");
}

/// Writes `count` entries of 4 KB, and returns how many were accepted.
fn write(node: &Server, prefix: &str, count: usize) -> usize {
    node.pipeline(count, |idx| format!("SETRANGE {prefix}{idx} 4000 v"))
}

fn await_health(node: &Server, expected: &str, mut provoke: impl FnMut()) {
    eventually(expected, || {
        provoke();
        let (_, text) = ringhold(node, &["status", "--check"]);
        text.contains(expected).then_some(()).ok_or(text)
    });
}

fn limits(nodes: &[Server; 3]) -> [u64; 3] {
    nodes.each_ref().map(|it| it.metric("ringhold_memory_limit_bytes") >> 20)
}

#[test]
fn full_cache_is_healthy_and_a_full_store_is_not_until_its_limit_is_raised() {
    let nodes = Cluster::of_three().bootstrapped(&["--memory", "16MiB", EVICT_ALL]);
    let [a, b, _] = &nodes;
    write(a, "page", 12_000);
    a.await_problems(&[]);
    // The other nodes learn of a raise after the reply, and must still be caches by then.
    let idx_before = a.await_cluster(|_| true)["index"].as_u64();
    assert_eq!(a.command("CONFIG SET maxmemory 17mb"), "+OK");
    for node in &nodes {
        node.await_cluster(|it| it["index"].as_u64() > idx_before);
    }

    check(a, "ns update default --no-eviction", 0, "");
    assert!(write(a, "job", 3000) < 3000);
    let expected = "full of entries that may not be evicted (in default)";
    await_health(b, expected, || _ = write(a, "job", 3000));
    await_health(b, "critical", || _ = write(a, "job", 3000));
    assert_eq!(limits(&nodes), [17, 16, 16]);
    assert_eq!(a.command("CONFIG SET maxmemory 32mb"), "+OK");
    eventually("the full nodes follow", || limits(&nodes) == [32; 3]);
    eventually("their heartbeats report the room", || write(a, "job", 3000) == 3000);

    check(b, "cluster set maxmemory=16MiB", 1, "entries that may not be evicted take");
    check(b, "cluster set maxmemory=100TiB", 1, "no limit has changed, because of node a");
    check(b, "cluster set maxmemory=48MiB", 0, "");
    assert_eq!(limits(&nodes), [48; 3]);
    await_health(b, "ok: All 3 nodes", || _ = write(a, "job", 200));
}

#[test]
fn namespace_at_its_quota_is_named_in_health_and_in_the_metric() {
    let node = Server::start("a", &[]);
    check(&node, "ns update default --no-eviction --quota 4MiB", 0, "");
    let expected = "Namespace default is at the quota and refusing writes";
    await_health(&node, expected, || _ = write(&node, "job", 2000));
    assert_eq!(node.metric(r#"ringhold_health_problem{code="out-of-memory"}"#), 1);
    assert_eq!(node.metric(r#"ringhold_health_problem{code="dead-nodes"}"#), 0);
}

#[test]
fn replicas_and_entries_that_may_be_evicted_do_not_use_up_a_quota() {
    let [a, _b, _c] = Cluster::of_three().bootstrapped(&["--maxmemory-policy", "volatile-lru"]);
    check(&a, "ns update default --quota 8MiB", 0, "");
    assert_eq!(write(&a, "job", 2500), 2500);
    let page = "v".repeat(4000);
    a.pipeline(6000, |idx| format!("SET page{idx} {page} EX 999"));
    let uptime = a.metric("ringhold_uptime_seconds");
    eventually("a reading follows", || a.metric("ringhold_uptime_seconds") > uptime + 2);
    a.await_problems(&[]);
}

#[test]
fn refused_connections_are_a_problem() {
    let node = Server::start("a", &["--max-connections", "20"]);
    let connect = || {
        let mut clients = [(); 30].map(|()| Client::connect(&node.resp));
        clients.iter_mut().for_each(|it| drop(it.request("PING")));
        clients
    };
    await_health(&node, "Node a is refusing connections", || drop(connect()));
    let (other, _clients) = (Server::start("b", &[]), connect());
    let (code, text) = ringhold_at(&format!("{},{}", node.http, other.http), &["status"]);
    assert!(code == Some(0) && text.contains("node        b"), "{text}");
}

#[test]
fn policy_leaves_a_protected_database_alone() {
    let node = Server::start("a", &[]);
    let evictions =
        || ["default", "db1"].map(|it| node.json(&format!("/v1/ns/{it}"))["eviction"].clone());
    check(&node, "ns update default --no-eviction", 0, "");
    check(&node, "ns update db1 --eviction", 0, "");
    for (policy, evicts) in [("allkeys-lru", true), ("noeviction", false), ("allkeys-lfu", true)] {
        assert_eq!(node.command(&format!("CONFIG SET maxmemory-policy {policy}")), "+OK");
        eventually(policy, || evictions() == [false, evicts]);
    }
    let mut client = Client::connect(&node.resp);
    let replies =
        ["MULTI", "CONFIG SET maxmemory-policy allkeys-lru", "EXEC"].map(|it| client.request(it));
    assert_eq!((&replies[2], evictions()), (&json!(["+OK"]), [json!(false), json!(true)]));
    check(&node, "cluster set maxmemory-policy=noeviction", 0, "");
    check(&node, "cluster set maxmemory-policy=default", 0, "");
    eventually("the flag applies", || evictions() == [false, true]);

    check(&node, "ns set default --default-ttl 1h", 0, "");
    assert_eq!(evictions(), [false, true]);
    check(&node, "ns set default --eviction", 0, "");
    node.await_line("eviction has been turned on in default");
}

#[test]
fn protected_entries_wait_for_a_node_that_starts_late() {
    let folder = Folder::default();
    let own = ["--snapshot-dir", &folder.arg("@"), "--memory", "16MiB", "--rebuild-delay", "1"];
    let mut nodes =
        Cluster::of_three().production_timeouts().bootstrapped(&[&own[..], &NO_EVICTION].concat());
    eventually("all writes are accepted", || write(&nodes[0], "job", 4000) == 4000);
    nodes.iter_mut().for_each(|node| drop(node.stop()));
    nodes[2].restart();
    eventually("the delay has passed", || nodes[2].metric("ringhold_uptime_seconds") >= 6);
    assert_eq!(nodes[2].metric("ringhold_cluster_slot_resets_total"), 0);
    nodes[..2].iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    assert_eq!(nodes[0].command("DBSIZE"), 4000);
}

#[test]
fn removal_of_an_awaited_node_reports_its_loss() {
    let folder = Folder::default();
    let own = ["--snapshot-dir", &folder.arg("@"), "--memory", "16MiB"];
    let mut nodes =
        Cluster::of_three().production_timeouts().bootstrapped(&[&own[..], &NO_EVICTION].concat());
    eventually("all writes are accepted", || write(&nodes[0], "job", 4000) == 4000);
    nodes.iter_mut().for_each(|node| drop(node.stop()));
    nodes[2].restart();
    await_health(&nodes[2], "no primary", || {});
    check(&nodes[2], "node remove a --dead", 0, "stay unavailable until these nodes return");
    check(&nodes[2], "node remove b --dead", 0, "slots lost their only replica");
    assert!(nodes[2].command("DBSIZE").as_u64().is_some_and(|it| it < 4000));
}

#[test]
fn data_directory_without_snapshots_gets_a_warning_for_protected_entries() {
    let folder = Folder::default();
    let node = Server::start("a", &["--data-dir", &folder.arg("data"), "--snapshot-dir=none"]);
    node.command("SET page 1 EX 3600");
    node.await_problems(&[]);
    check(&node, "ns update default --no-eviction", 0, "");
    node.await_problems(&["no-snapshots"]);
}

#[test]
fn new_cluster_can_have_the_defaults_for_data_from_its_start() {
    let [a, ..] = &Cluster::of_three().bootstrapped(&["--full-isolation", "--protect-namespaces"]);
    check(a, "ns set jobs", 0, "eviction      false");
    check(a, "ns set pages --eviction --cross-slot-transactions split", 0, "eviction      true");
    for name in ["default", "db15", "jobs"] {
        assert_eq!(a.json(&format!("/v1/ns/{name}"))["isolation"], "full");
    }
    assert_eq!(a.command("MSET a 1 b 2"), "+OK");
}

#[test]
fn import_warns_of_differences_and_cuts_over_only_from_a_quiet_source() {
    let source =
        Server::start("s", &[&NO_EVICTION[..], &["--notify-keyspace-events", "EA"]].concat());
    let (target, url) = (Server::start("a", &[]), format!("redis://{}", source.resp));
    let follow = || Process::spawn(subcommand(&target.http).args(["import", "--follow", &url]));
    source.command("INCR orders");
    let mut import = follow();
    import.await_line("the source publishes keyspace notifications");
    import.await_line("in sync");
    check(&target, "status --check", 0, "an import is running");
    let write = || assert!(is_error(&target.command("INCR orders"), "READONLY"));
    await_health(&target, "refusing writes to databases that are being imported", write);
    import.kill();
    await_health(&target, "An import has stopped", || {});

    let mut import = follow();
    import.await_line("in sync");
    let http = &target.http;
    std::thread::scope(|scope| {
        let mut writer = Client::connect(&source.resp);
        writer.request("INCR orders");
        let cutover = scope.spawn(|| ringhold_at(http, &["cutover", "--timeout", "5"]));
        while !cutover.is_finished() {
            writer.request("BLPOP nothing 1.5");
            writer.request("INCR orders");
        }
        let (code, text) = cutover.join().unwrap();
        assert!(code == Some(3) && text.contains("stop all writers"), "{text}");
    });
    assert_eq!(import.await_exit().0, Some(0));
    assert_eq!(target.command("INCR orders"), source.command("INCR orders"));
}

#[test]
fn key_that_is_hot_in_transactions_is_listed() {
    let [a, _b, _c] = Cluster::of_three().bootstrapped(&[]);
    for (key, commands) in [
        ("alone", ["MULTI", "INCR alone", "EXPIRE alone 60", "EXEC"]),
        ("across", ["MULTI", "INCR across", "INCR other", "EXEC"]),
    ] {
        eventually(key, || {
            a.pipeline(2000, |idx| commands[idx % 4].to_owned());
            ringhold(&a, &["hotkeys"]).1.contains(key)
        });
    }
}
