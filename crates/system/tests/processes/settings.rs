//! The precedence of stored settings over flags.

use ringhold_testkit::server::{Server, ringhold};
use ringhold_testkit::{Client, Folder, eventually, is_error};
use serde_json::json;

#[test]
fn stored_settings_reach_nodes_that_restart_and_differences_are_reported() {
    let first = Server::start("a", &[]);
    let mut second = Server::start(
        "b",
        &["--join", &first.peer, "--replicas", "2", "--maxmemory-policy", "volatile-lru"],
    );
    let policy = |node: &Server| node.command("CONFIG GET maxmemory-policy")[1].clone();
    second.await_ready();
    first.await_problems(&["settings-differ", "no-data-dir"]);
    let (_, text) = ringhold(&first, &["cluster", "get"]);
    assert!(text.contains("a: volatile-lfu, b: volatile-lru"), "{text}");

    assert!(is_error(&first.command("CONFIG SET maxmemory-policy noeviction timeout x"), "ERR"));
    assert_eq!(
        ringhold(&first, &["cluster", "set", "maxmemory-policy=noeviction", "replicas=9"]).0,
        Some(1)
    );
    assert_eq!(policy(&first), "volatile-lfu");
    assert_eq!(second.command("CONFIG SET maxmemory-policy noeviction"), "+OK");
    first.await_problems(&["no-data-dir"]);
    assert_eq!(ringhold(&first, &["cluster", "set", "replicas=3", "slowlog-max-len=7"]).0, Some(0));
    second.restart();
    second.await_ready();
    assert!(second.early_log.contains("--replicas 2 applies only to a new cluster"));
    assert_eq!(
        second.command("CONFIG GET maxmemory-policy slowlog-max-len"),
        json!(["maxmemory-policy", "noeviction", "slowlog-max-len", "7"])
    );

    assert_eq!(ringhold(&second, &["cluster", "set", "maxmemory-policy=default"]).0, Some(0));
    assert_eq!(policy(&second), "volatile-lru");
}

#[test]
fn lone_node_keeps_what_a_transaction_has_set() {
    let folder = Folder::default();
    let mut node = Server::start("a", &["--data-dir", &folder.arg("a")]);
    Client::connect(&node.resp).check(
        "MULTI\r\nCONFIG SET maxmemory 20mb maxmemory-policy noeviction\r\nEXEC\r\n",
        "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n",
    );
    eventually("the policy is stored", || {
        node.json("/v1/cluster/settings")["settings"]["config"] != json!({})
    });
    node.restart();
    assert_eq!(node.command("DBSIZE"), 0);
    let count = node.pipeline(300, |idx| format!("SETRANGE k{idx} 100000 v"));
    assert!(count < 300 && node.command("DBSIZE") == count, "{count}");
}

#[test]
fn changing_one_setting_keeps_the_others() {
    let folder = Folder::default();
    let mut node = Server::start("a", &["--data-dir", &folder.arg("a"), "--memory", "16MiB"]);
    let run = |node: &Server, args: &str| {
        let (code, text) = ringhold(node, &Vec::from_iter(args.split(' ')));
        assert_eq!(code, Some(0), "{args}: {text}");
    };
    assert_eq!(node.command("CONFIG SET maxmemory 20mb maxmemory-policy noeviction"), "+OK");
    run(&node, "cluster set ack=confirm memory=64MiB");
    run(&node, "ns set default --default-ttl 1h");
    let namespace = node.json("/v1/ns/default");
    assert_eq!((&namespace["eviction"], &namespace["ack"]), (&json!(false), &json!("confirm")));

    run(&node, "ns set db2 --layout single");
    run(&node, "cluster set maxmemory-policy=default");
    assert_eq!(node.json("/v1/ns/db2")["eviction"], false);
    eventually("the database evicts", || node.json("/v1/ns/default")["eviction"] == true);
    node.stop();
    node.restart();
    node.await_ready();
    assert_eq!(node.command("CONFIG GET maxmemory")[1], "20971520");
}
