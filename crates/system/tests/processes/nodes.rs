//! The subcommands of `ringhold node` that only report, and a stop signal during startup.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use ringhold_testkit::server::{exe, ringhold, ringhold_at};
use ringhold_testkit::{Cluster, Folder, Process, free_address, now};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn list_has_zones_and_versions_and_a_dry_run_removes_nothing() {
    let [a, _b, _c] = Cluster::of_three().bootstrapped(&["--zone", "rack-@"]);
    let (code, text) = ringhold(&a, &["node", "remove", "c", "--dry-run"]);
    assert!(code == Some(0) && text.starts_with("would remove the node c\nc -> "), "{text}");
    assert_eq!(ringhold(&a, &["node", "remove", "typo", "--dry-run"]).0, Some(1));
    assert_eq!(a.json("/v1/cluster/operations")["operations"], Value::Array(Vec::new()));

    let version = env!("CARGO_PKG_VERSION");
    ringhold_testkit::eventually("every node reports its version", || {
        let (_, text) = ringhold(&a, &["node", "list"]);
        let row = text.lines().find(|line| line.starts_with("c ")).unwrap();
        let is_expected = row.contains(" active ") && row.contains(&format!("rack-c  {version} "));
        is_expected.then_some(()).ok_or(text)
    });
    let json: Value = ringhold(&a, &["node", "list", "--json"]).1.parse().unwrap();
    let own = json["nodes"].as_array().unwrap().iter().find(|it| it["name"] == "a").unwrap();
    assert_eq!(own["version"], version);
}

#[test]
fn plan_of_a_removal_counts_large_values_and_warns_of_evictions() {
    let [a, _b, _c] = Cluster::of_three().bootstrapped(&["--memory", "16MiB"]);
    let plan = || a.try_request("DELETE /v1/cluster/nodes/c?dry_run=true", "").unwrap().1;
    assert!(!plan().contains("evict"));
    (0..160).for_each(|key| a.put(&format!("k{key}"), &"v".repeat(100_000)));
    let plan: Value = plan().parse().unwrap();
    assert!((6_000_000..20_000_000).contains(&plan["bytes"].as_u64().unwrap()), "{plan}");
    assert!(plan["warnings"].to_string().contains("evict"), "{plan}");
    assert!(a.json("/v1/cluster/load")["nodes"][0]["bytes"].as_u64() > Some(2_000_000));
    assert_eq!(ringhold(&a, &["node", "add", "c"]).0, Some(0), "a node can be added by name");
}

#[test]
fn stop_check_pauses_even_if_it_fails() {
    let since = now();
    assert_eq!(ringhold_at(&free_address(), &["node", "safe-to-stop", "--delay=1"]).0, Some(1));
    assert!(now() >= since + Duration::from_secs(1));
}

/// The first process of a container gets only the signals that it handles.
#[test]
fn sigterm_is_handled_before_the_configuration_is_read() {
    let folder = Folder::default();
    let pipe = folder.arg("config");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut node =
        Process::spawn(Command::new(exe()).args(["serve", "--config", &pipe]).env_clear());
    // This returns once the node has opened the file, whose end it then waits for.
    let _writer = File::options().write(true).open(&pipe).unwrap();
    node.signal(Signal::TERM);
    assert_eq!(node.await_exit().0, Some(143));
}
