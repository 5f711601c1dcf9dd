//! The subcommands of `ringhold node` that only report, and a stop signal during startup.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use ringhold_testkit::{Folder, Process, free_address, now};
use rustix::process::Signal;
use serde_json::Value;

use crate::server::{EXE, ringhold, ringhold_at, three_nodes};

#[test]
fn list_has_zones_and_versions_and_a_dry_run_removes_nothing() {
    let [a, _b, _c] = three_nodes(&["--zone", "rack-@"]);
    let (code, text) = ringhold(&a, &["node", "remove", "c", "--dry-run"]);
    assert!(code == Some(0) && text.starts_with("would remove the node c\nc -> "), "{text}");
    assert_eq!(ringhold(&a, &["node", "remove", "typo", "--dry-run"]).0, Some(1));
    assert_eq!(a.json("/v1/cluster/operations")["operations"], Value::Array(Vec::new()));

    let version = env!("CARGO_PKG_VERSION");
    ringhold_testkit::eventually("every node reports its version", || {
        let (_, text) = ringhold(&a, &["node", "list"]);
        let row = text.lines().find(|line| line.starts_with("c ")).unwrap();
        let is_expected = row.contains(" active ") && row.ends_with(&format!("rack-c  {version}"));
        is_expected.then_some(()).ok_or(text)
    });
    let json: Value = ringhold(&a, &["node", "list", "--json"]).1.parse().unwrap();
    let own = json["nodes"].as_array().unwrap().iter().find(|it| it["name"] == "a").unwrap();
    assert_eq!(own["version"], version);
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
    let mut node = Process::spawn(Command::new(EXE).args(["serve", "--config", &pipe]).env_clear());
    // This returns once the node has opened the file, whose end it then waits for.
    let _writer = File::options().write(true).open(&pipe).unwrap();
    node.signal(Signal::TERM);
    assert_eq!(node.await_exit().0, Some(143));
}
