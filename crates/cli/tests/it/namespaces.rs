//! The selection of a namespace on the command line, and the commands that destroy one.

use ringhold_testkit::server::{Server, output, ringhold, ringhold_at};
use ringhold_testkit::{Client, Folder, eventually, free_address};
use serde_json::Value;

#[test]
fn namespace_flag_is_offered_where_it_has_an_effect_and_accepted_everywhere() {
    let node = Server::start("a", &[]);
    let is_offered = |it: &str| output(&node, &format!("{it} --help")).contains("--namespace");
    for command in
        "get,set,del,incr,ttl,keys,explain,ring locate,hotkeys,memory,backup,restore".split(',')
    {
        assert!(is_offered(command), "{command}");
    }
    for command in ["status", "node list", "ns list", "user list", "cluster get", "ring show"] {
        assert!(!is_offered(command), "{command}");
        output(&node, &format!("{command} -n db5"));
    }
}

#[test]
fn hot_keys_are_those_of_the_selected_namespace() {
    let node = Server::start("a", &[]);
    let mut client = Client::connect(&node.resp);
    eventually("both keys are hot", || {
        for (database, key, count) in [(0, "first", 600), (5, "second", 200)] {
            client.request(&format!("SELECT {database}"));
            (0..count).for_each(|_| drop(client.request(&format!("GET {key}"))));
        }
        let all = output(&node, "hotkeys");
        let one = output(&node, "hotkeys -n db5 --limit 1");
        assert!(!one.contains("first"), "{one}");
        all.contains("first") && all.contains("second") && one.contains("second in db5")
    });
    assert!(!output(&node, "hotkeys -n default --json").contains("second"));
    let (code, text) = ringhold(&node, &["hotkeys", "-n", "typo"]);
    assert!(code == Some(1) && text.contains("ns list"), "{text}");
}

#[test]
fn database_of_a_url_selects_its_namespace() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    let url = format!("--endpoint=redis://{}/3", node.resp);
    output(&node, "set other value");
    output(&node, &format!("set k three {url}"));
    assert_eq!(output(&node, "get k -n db3"), "three");
    let backup = output(&node, &format!("backup {} {url}", folder.arg("file")));
    assert!(backup.starts_with("wrote 1 entries"), "{backup}");
    let (code, text) = ringhold(&node, &["get", "k", &url, "-n", "db4"]);
    assert!(code == Some(1) && text.contains("keep one of them"), "{text}");
}

#[test]
fn flush_keeps_the_settings_and_a_dry_run_keeps_everything() {
    let node = Server::start("a", &[]);
    for line in
        ["ns set pages --default-ttl 90m", "set a 1 -n pages", "set b 2 -n pages", "set c 3"]
    {
        output(&node, line);
    }
    let flush = output(&node, "ns flush pages --dry-run");
    assert_eq!(flush, "would delete 2 keys in the namespace pages\n");
    let del = output(&node, "ns del pages --dry-run --yes");
    assert_eq!(del, "would delete the namespace pages and 2 keys in it\n");
    let json: Value = output(&node, "ns flush pages --dry-run --json").parse().unwrap();
    assert_eq!(json["entries"], 2);

    assert_eq!(output(&node, "ns flush pages"), "done: 2 keys deleted\n");
    assert_eq!((output(&node, "keys -n pages"), output(&node, "keys")), ("".into(), "c\n".into()));
    assert!(output(&node, "ns get pages").contains("default_ttl   1h30m\n"));
    assert!(output(&node, "ns list").contains("ttl 1h30m "));
    output(&node, "ns del pages");
    for line in ["ns flush pages", "ns del pages --dry-run", "ns del db3 --dry-run"] {
        assert_eq!(ringhold(&node, &Vec::from_iter(line.split(' '))).0, Some(1), "{line}");
    }
}

#[test]
fn only_a_missing_key_gets_the_chosen_exit_code() {
    let node = Server::start("a", &[]);
    let flag = "--missing-exit-code=4";
    for args in [&["get", "k", flag][..], &["ttl", "k", flag], &["ttl", "k", "--set=1h", flag]] {
        assert_eq!(ringhold(&node, args), (Some(4), String::new()));
        assert_eq!(ringhold(&node, &args[..args.len() - 1]).0, Some(1));
        assert_eq!(ringhold(&node, &[args, &["-n", "typo"]].concat()).0, Some(1));
        assert_eq!(ringhold_at(&free_address(), args).0, Some(1));
    }
    node.put("k", "value");
    assert_eq!(output(&node, &format!("get k {flag}")), "value");
}

/// Returns the `eviction` and the `ack` that are in effect for a namespace.
fn modes(node: &Server, name: &str) -> String {
    let row = node.json(&format!("/v1/ns/{name}"));
    format!("{} {}", row["eviction"], row["ack"].as_str().expect("a mode"))
}

#[test]
fn update_leaves_other_settings_to_the_flag_and_the_cluster() {
    let folder = Folder::default();
    let flags = ["--data-dir", &folder.arg("data"), "--maxmemory-policy", "noeviction"];
    let mut node = Server::start("a", &flags[..2]);
    output(&node, "ns update default --pin jobs:");
    output(&node, "ns update db1 --default-ttl 1h");
    output(&node, "ns update db2 --eviction --reads nearest");
    node.stop();

    let node = Server::start("a", &flags);
    node.await_ready();
    output(&node, "cluster set ack=relaxed");
    let found = ["default", "db1", "db2"].map(|it| modes(&node, it));
    assert_eq!(found, ["false relaxed", "false relaxed", "true strict"]);
    node.try_request("PATCH /v1/ns/db2", r#"{"eviction":null}"#);
    assert_eq!(modes(&node, "db2"), "false strict");
}

/// Changes different settings of each of the `databases` at once, through the `nodes` in turn.
fn check_concurrent_updates(nodes: &[&Server], databases: std::ops::Range<u8>) {
    for name in databases.map(|it| format!("db{it}")) {
        let flags = ["--no-eviction", "--default-ttl=1h", "--exclude=a:", "--exclude=b:"];
        std::thread::scope(|scope| {
            for (flag, node) in flags.into_iter().zip(nodes.iter().cycle()) {
                let (http, args) = (&node.http, ["ns", "update", &name, flag]);
                scope.spawn(move || assert_eq!(ringhold_at(http, &args).0, Some(0)));
            }
        });
        // An update returns once its node has all earlier ones.
        let text = output(nodes[0], &format!("ns update {name}"));
        for part in ["eviction      false", "default_ttl   1h", "\"a:\"", "\"b:\""] {
            assert!(text.contains(part), "{text}");
        }
    }
}

#[test]
fn concurrent_updates_all_take_effect() {
    let folder = Folder::default();
    let flags = ["--data-dir", &folder.arg("data"), "--stall-allowance=30"];
    Server::start("a", &flags).stop();
    let first = Server::start("a", &flags);
    first.await_ready();
    check_concurrent_updates(&[&first], 1..6);
    let second = Server::start("b", &["--join", &first.peer, "--standby", "--stall-allowance=30"]);
    second.await_ready();
    check_concurrent_updates(&[&first, &second], 6..11);
}

#[test]
fn refused_patch_changes_nothing() {
    let node = Server::start("a", &[]);
    output(&node, "ns set pages --ack relaxed");
    let before = node.json("/v1/ns");
    for (name, body, status) in [
        ("missing", "{}", 404),
        ("pages", r#"{"default_ttl":"1h","reads":"nearest"}"#, 400),
        ("pages", r#"{"layout":"single","colocation_edit":{"release":["a:"]}}"#, 400),
    ] {
        let response = node.try_request(&format!("PATCH /v1/ns/{name}"), body).unwrap();
        assert_eq!(response.0, status, "{response:?}");
    }
    assert_eq!(node.json("/v1/ns"), before);
}

#[test]
fn restore_keeps_unset_settings_unset() {
    let (source, folder) = (Server::start("a", &[]), Folder::default());
    let target = Server::start("b", &["--maxmemory-policy", "noeviction"]);
    output(&source, "ns update db1 --default-ttl 1h");
    output(&source, &format!("backup {}", folder.arg("file")));
    output(&target, &format!("restore {}", folder.arg("file")));
    output(&target, "cluster set ack=relaxed");
    assert_eq!(target.json("/v1/ns/db1")["default_ttl"], "3600000ms");
    assert_eq!(modes(&target, "db1"), "false relaxed");
}

#[test]
fn restore_does_not_make_protected_entries_evictable() {
    let source = Server::start("a", &["--maxmemory-policy", "noeviction"]);
    let (target, folder) = (Server::start("b", &[]), Folder::default());
    source.put("job", "v");
    output(&source, &format!("backup {}", folder.arg("file")));
    output(&target, &format!("restore {}", folder.arg("file")));
    assert_eq!(modes(&target, "default"), "false strict");
}

#[test]
fn db0_is_the_default_namespace_and_memory_covers_every_database() {
    let node = Server::start("a", &["--single-layout", "db0"]);
    node.await_ready();
    node.check(&["set", "session:1", "v", "--namespace", "db0"], 0, "");
    assert_eq!(node.command("GET session:1"), "v");
    assert!(ringhold(&node, &["ns", "update", "db0", "--default-ttl", "1h"]).1.contains("1h"));
    let namespace = node.json("/v1/ns/db0");
    assert!(namespace["name"] == "default" && namespace["layout"] == "single", "{namespace}");
    assert_eq!(node.json("/v1/ns")["namespaces"].as_array().unwrap().len(), 16);
    let refusal = node.run(&["ns", "del", "db0", "--yes"]).stderr;
    assert!(String::from_utf8(refusal).unwrap().contains("cannot be deleted"));

    node.check(&["set", "backlog", &"x".repeat(1000), "--namespace", "db2"], 0, "");
    let report = ringhold(&node, &["memory"]).1;
    assert!(report.starts_with("db2: ") && report.contains("session:1"), "{report}");
    assert!(!ringhold(&node, &["memory", "--namespace", "db0"]).1.contains("backlog"));

    let folder = Folder::default();
    let file = folder.arg("backup");
    assert!(ringhold(&node, &["backup", &file, "-n", "db0"]).1.contains("wrote 1 entries"));
    node.command("FLUSHDB");
    assert_eq!(ringhold(&node, &["restore", &file, "-n", "db0"]).0, Some(0));
    assert_eq!(node.command("GET session:1"), "v");
}
