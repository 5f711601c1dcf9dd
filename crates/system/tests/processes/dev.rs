//! Tests of `ringhold dev`: startup, node restart, administration and shutdown.

use std::process::Command;

use ringhold_testkit::server::{exe, ringhold_at};
use ringhold_testkit::{Process, eventually, try_send};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// Starts `ringhold dev`. Its nodes end with it.
fn start(nodes: &str) -> Process {
    let args = ["dev", "--nodes", nodes, "--port-base", "0", "--memory", "64MiB"];
    Process::spawn(Command::new(exe()).args(args).env_clear())
}

/// Returns the token that follows `word` in `line`.
fn after(line: &str, word: &str) -> String {
    line.split_once(word).unwrap().1.split_whitespace().next().unwrap().to_owned()
}

/// Returns the line with the addresses of a node. Its name is also in the warnings that it logs.
fn banner_of(dev: &Process, name: &str) -> String {
    std::iter::repeat_with(|| dev.await_line(name)).find(|it| it.contains("pid ")).unwrap()
}

fn pid(line: &str) -> Pid {
    Pid::from_raw(after(line, "pid ").parse().unwrap()).unwrap()
}

#[test]
fn dev_cluster_starts_restarts_killed_nodes_and_stops() {
    let mut dev = start("3");
    let nodes: Vec<String> = ["n1", "n2", "n3"].map(|name| banner_of(&dev, name)).into();
    dev.await_line("Ctrl-C stops all");
    let http = |idx: usize| after(&nodes[idx], "HTTP ");
    let (status, reason) = try_send(&http(0), "GET /v1/node/safe-to-stop", "").unwrap();
    assert_eq!(status, 200, "{reason}");
    let put = try_send(&http(0), "PUT /v1/keys/greeting", "hello").unwrap();
    assert_eq!(put.0, 201, "{put:?}");
    let got = try_send(&http(2), "GET /v1/keys/greeting", "").unwrap();
    assert_eq!(got.1, "hello");

    kill_process(pid(&nodes[1]), Signal::KILL).unwrap();
    let back = dev.await_line("n2 restarted");
    for node in [&nodes[0], &back, &nodes[2]] {
        kill_process(pid(node), Signal::KILL).unwrap();
    }
    let all = [(); 3].map(|()| pid(&dev.await_line("restarted, pid")));
    eventually("a new cluster serves", || {
        try_send(&http(0), "PUT /v1/keys/greeting", "again").is_some_and(|it| it.0 < 300)
    });
    dev.signal(Signal::TERM);
    assert_eq!(dev.await_exit().0, Some(0));
    for node in all {
        assert!(test_kill_process(node).is_err(), "a node is still running");
    }
}

#[test]
fn admin_subcommands_change_a_running_cluster() {
    let dev = start("2");
    let nodes: Vec<String> = ["n1", "n2"].map(|name| banner_of(&dev, name)).into();
    let http = |idx: usize| after(&nodes[idx], "HTTP ");
    let first = http(0);
    for (args, code, part) in [
        ("ring locate greeting", 0, "primary  n"),
        ("ring locate greeting", 0, "why      next on the ring"),
        ("cluster set replicas=1", 0, "done: 16384 slots moved"),
        ("node remove n2 --dead", 1, "force=true"),
        ("cluster set replicas=2 min_insync=1", 0, "done: 16384 slots moved"),
        ("node drain n2", 0, "done: 16384 slots moved"),
        ("node list", 0, "n2    standby  0          0"),
        ("node drain n2 --undo", 0, "done: 16384 slots moved"),
        ("node list", 0, "n2    active  8192       16384"),
        ("ring show", 0, "50.0 %: primary of 8192 slots, 16384 replicas"),
        ("cluster set copies=2", 2, "min_insync"),
        ("cluster set replicas=many", 2, "invalid value in"),
        ("node drain n3", 1, "no live node"),
    ] {
        let (status, text) = ringhold_at(&first, &args.split(' ').collect::<Vec<_>>());
        assert!(status == Some(code) && text.contains(part), "{args}: {status:?} {text}");
    }
    let (_, text) = ringhold_at(&first, &["cluster", "set", "voters=1", "--json"]);
    let operation: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&operation["kind"], &operation["state"]), (&"settings".into(), &"done".into()));

    // A live node can declare itself dead. It then rejoins as a new incarnation.
    let declared = try_send(&http(1), "DELETE /v1/cluster/nodes/n2?mode=dead", "").unwrap();
    assert_eq!(declared.0 / 100, 2, "{declared:?}");
    dev.await_line("WARN node{name=n2}: the cluster declared this node dead");
    let is_back = |cluster: &serde_json::Value| {
        let node = &cluster["nodes"][1];
        node["alive"] == true && node["incarnation"] == 2 && node["copies"] == 16_384
    };
    eventually("the node rejoins", || {
        let (_, text) = ringhold_at(&first, &["node", "list", "--json"]);
        serde_json::from_str(&text).is_ok_and(|it| is_back(&it)).then_some(()).ok_or(text)
    });
    assert!(
        test_kill_process(pid(&nodes[1])).is_ok(),
        "the node rejoined without a process restart"
    );
}
