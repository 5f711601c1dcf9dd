//! What a node evicts by default, and which commands may change that.

use ringhold_testkit::server::{Server, output, ringhold};
use ringhold_testkit::{Client, Folder, eventually, free_address};
use serde_json::{Value, json};

const SMALL: [&str; 2] = ["--memory", "8MiB"];
/// The number of values that fill such a node about twice.
const FILL_COUNT: usize = 500;

fn start(flags: &[&str]) -> Server {
    Server::start("a", &[&SMALL, flags].concat())
}

fn value() -> String {
    "v".repeat(30_000)
}

/// Returns the number of `SET`s with these options that the node accepts.
fn fill(node: &Server, prefix: &str, options: &str) -> usize {
    let value = value();
    node.pipeline(FILL_COUNT, |idx| format!("SET {prefix}{idx} {value} {options}"))
}

/// Fills the memory with protected entries, and passes others through the headroom that is left.
fn displace(node: &Server) {
    assert!(fill(node, "job", "") < FILL_COUNT);
    assert_eq!(fill(node, "page", "EX 3600"), FILL_COUNT);
}

fn policy_of(node: &Server, name: &str) -> Value {
    node.json(&format!("/v1/ns/{name}"))["eviction_policy"].clone()
}

#[test]
fn only_entries_whose_writer_allows_it_are_evicted() {
    let (memcached, value) = (free_address(), value());
    let node = start(&["--memcached", &memcached]);
    let mut client = Client::connect(&memcached);
    for key in ["memcached", "touched"] {
        client.check(&format!("set {key} 0 0 {}\r\n{value}\r\n", value.len()), "STORED\r\n");
    }
    client.check("touch touched 0\r\n", "TOUCHED\r\n");
    for key in ["put", "appended", "persisted", "overwritten", "moved"] {
        node.put(key, &value);
    }
    for line in ["SET plain", "RPUSH list", "SET overwritten"] {
        node.command(&format!("{line} {value}"));
    }
    node.command(&format!("SET option {value} CACHE"));
    node.command(&format!("SET ttl {value} EX 3600"));
    node.command("APPEND appended more");
    node.command("RENAME moved renamed");
    assert_eq!((node.command("TTL put"), node.command("PERSIST persisted")), (json!(-1), json!(0)));
    client.check("touch plain 0\r\n", "TOUCHED\r\n");
    node.try_request("POST /v1/keys/counter:incr", "");

    displace(&node);
    assert_eq!(node.command("EXISTS plain list overwritten persisted counter"), 5);
    assert_eq!(node.command("EXISTS memcached touched put appended renamed option ttl"), 0);
}

#[test]
fn redis_client_without_ttls_is_refused_and_told_the_setting() {
    let node = start(&[]);
    assert_eq!(node.command("CONFIG GET maxmemory-policy")[1], "volatile-lfu");
    let accepted = fill(&node, "job", "");
    assert!(accepted < FILL_COUNT);
    assert_eq!(node.command("DBSIZE"), accepted);
    let refusal = node.command(&format!("SET more {}", value())).to_string();
    assert!(refusal.contains("OOM command not allowed") && refusal.contains("maxmemory-policy"));
    node.command("CONFIG SET maxmemory-policy allkeys-lfu");
    assert_eq!(fill(&node, "page", ""), FILL_COUNT);
}

#[test]
fn chosen_policy_ignores_the_interface() {
    assert_eq!(fill(&start(&[]), "page", "CACHE"), FILL_COUNT);
    assert!(fill(&start(&["--maxmemory-policy", "volatile-lfu"]), "page", "CACHE") < FILL_COUNT);
}

#[test]
fn lifetimes_outlast_a_restart_and_a_restore() {
    let folder = Folder::default();
    let mut saved = start(&["--snapshot-dir", &folder.arg("data")]);
    saved.put("cached", &value());
    saved.command(&format!("SET plain {}", value()));
    output(&saved, &format!("backup {}", folder.arg("file")));
    saved.stop();
    saved.restart();
    let restored = start(&[]);
    output(&restored, &format!("restore {}", folder.arg("file")));
    for node in [&saved, &restored] {
        assert_eq!(
            (node.command("EXISTS cached"), node.command("TTL cached")),
            (json!(1), json!(-1))
        );
        displace(node);
        assert_eq!(["cached", "plain"].map(|it| node.command(&format!("EXISTS {it}"))), [0, 1]);
    }
}

#[test]
fn new_namespace_follows_the_policy() {
    let node = start(&["--maxmemory-policy", "noeviction"]);
    output(&node, "ns set shop");
    output(&node, "ns set pages --eviction");
    assert_eq!(["shop", "pages"].map(|it| policy_of(&node, it)), ["noeviction", "allkeys-lfu"]);
    output(&node, "cluster set maxmemory-policy=volatile-lru");
    assert_eq!(["shop", "pages"].map(|it| policy_of(&node, it)), ["volatile-lru", "allkeys-lfu"]);
}

#[test]
fn other_settings_never_end_a_protection() {
    let node = start(&[]);
    output(&node, "ns update db1 --no-eviction --ack confirm --default-ttl 1h");
    output(&node, "ns set db1 --quota 4MiB");
    assert_eq!(node.json("/v1/ns/db1")["default_ttl"], "3600000ms");
    node.try_request("PUT /v1/ns/db1", "{}");
    let row = node.json("/v1/ns/db1");
    assert_eq!(
        [&row["eviction"], &row["ack"], &row["quota"]],
        [&json!(false), &json!("confirm"), &Value::Null]
    );

    let response = node.json("/v1/ns/db2").to_string();
    assert_eq!(node.try_request("PUT /v1/ns/db2", &response).unwrap().0, 200);
    assert_eq!(policy_of(&node, "db2"), "volatile-lfu", "a response can be sent back");
}

/// Stores two settings, restarts the node with `flags`, and returns their values.
fn after_restart(storage: &[&str], first: &[&str], flags: &[&str]) -> [Value; 2] {
    let mut node = start(&[storage, first].concat());
    node.command("CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Ex");
    node.command("SET key value");
    node.command("SAVE");
    node.stop();
    let node = start(&[storage, flags].concat());
    node.await_ready();
    node.await_value("key", "value");
    ["maxmemory-policy", "notify-keyspace-events"]
        .map(|name| node.command(&format!("CONFIG GET {name}"))[1].clone())
}

#[test]
fn changed_flag_replaces_a_stored_setting() {
    let [volatile, off] = ["--maxmemory-policy=volatile-lru", "--maxmemory-policy=noeviction"];
    for (first, flags, expected) in [
        (&[volatile][..], &[volatile][..], ["allkeys-lru", "xE"]),
        (&[volatile], &[], ["allkeys-lru", "xE"]),
        (&[], &[off], ["noeviction", "xE"]),
        (&[off], &[off, "--notify-keyspace-events=Kg"], ["allkeys-lru", "gK"]),
    ] {
        let folder = Folder::default();
        let snapshots = ["--snapshot-dir", &folder.arg("data")];
        let backups = ["--backup-dir", &folder.arg("backups"), "--restore-backup"];
        assert_eq!(after_restart(&snapshots, first, flags), expected, "{first:?} {flags:?}");
        assert_eq!(after_restart(&backups, first, flags), expected, "{first:?} {flags:?}");
    }
}

#[test]
fn import_refuses_a_target_that_would_evict_what_its_source_keeps() {
    let source = start(&["--maxmemory-policy", "noeviction"]);
    let url = format!("redis://{}", source.resp);
    let import = |target: &Server, flags: &[&str]| {
        let (code, text) = ringhold(target, &[&["import", &url], flags].concat());
        assert_eq!(code != Some(0), text.contains("--allow-eviction"), "{text}");
        assert_eq!(code != Some(0), target.command("DBSIZE") == 0, "{text}");
        code == Some(0)
    };
    source.command("SET job 1");
    let cache = start(&["--maxmemory-policy", "allkeys-lru"]);
    assert!(!import(&cache, &[]) && import(&cache, &["--allow-eviction"]));
    assert!(import(&start(&[]), &[]));

    source.command("SET session 1 EX 3600");
    let target = start(&[]);
    assert!(!import(&target, &[]));
    output(&target, "ns update default --no-eviction");
    assert!(import(&target, &[]));
}

#[test]
fn follower_refuses_a_target_that_would_evict_the_keys_to_come() {
    let (source, cache) = (start(&[]), start(&["--maxmemory-policy", "allkeys-lru"]));
    let url = format!("redis://{}", source.resp);
    let (code, text) = ringhold(&cache, &["import", "--follow", &url]);
    assert!(code == Some(1) && text.contains("--allow-eviction"), "{text}");

    let (code, text) = ringhold(&source, &["import", &format!("redis://{}", cache.resp)]);
    assert!(code == Some(0) && text.contains("maxmemory-policy=allkeys-lru"), "{text}");
}

#[test]
fn removed_policy_leaves_no_database_evicting_everything() {
    let node = start(&["--single-layout", "db2"]);
    for (policy, expected) in [("allkeys-lfu", "allkeys-lfu"), ("default", "volatile-lfu")] {
        output(&node, &format!("cluster set maxmemory-policy={policy}"));
        eventually(policy, || policy_of(&node, "db2") == expected);
    }
}

#[test]
fn former_default_yields_to_a_flag_and_ends_no_protection() {
    for (flags, expected) in [
        (&["--single-layout", "db2"][..], ["allkeys-lfu", "noeviction"]),
        (&["--maxmemory-policy", "volatile-lru"], ["volatile-lru", "volatile-lru"]),
    ] {
        let node = start(flags);
        node.await_cluster(|it| it["feature_version"] == 6);
        output(&node, "cluster set maxmemory-policy=former-default slowlog-max-len=7");
        eventually("it applies", || node.command("CONFIG GET slowlog-max-len")[1] == "7");
        assert_eq!(["default", "db2"].map(|it| policy_of(&node, it)), expected);
    }
}

#[test]
fn of_two_concurrent_removals_one_is_refused() {
    let first = start(&[]);
    let second = Server::start("b", &[&SMALL[..], &["--join", &first.peer]].concat());
    let mut nodes = [first, second];
    ringhold_testkit::server::await_settled(&mut nodes);
    nodes[0].command("SET key value");
    let mut clients = nodes.each_ref().map(|node| Client::connect(&node.http));
    for (client, name) in clients.iter_mut().zip(["a", "b"]) {
        client.send(format!("DELETE /v1/cluster/nodes/{name} HTTP/1.1\r\nhost: localhost\r\n\r\n"));
    }
    let kept = eventually("one node remains", || {
        nodes.iter().find(|node| {
            let Some((200, body)) = node.try_request("GET /v1/cluster", "") else { return false };
            let cluster: Value = body.parse().unwrap();
            let alive =
                cluster["nodes"].as_array().unwrap().iter().filter(|it| it["alive"] == true);
            alive.map(|it| &it["state"]).eq([&json!("active")])
        })
    });
    kept.await_value("key", "value");
}
