//! Tests what an orchestrator relies on: readiness, the stop check, signals and logs.

use std::process::Command;

use ringhold_testkit::server::{Server, await_settled, exe, ringhold};
use ringhold_testkit::{Folder, Process, eventually};
use rustix::process::Signal;
use serde_json::Value;

fn three_ready_nodes() -> [Server; 3] {
    let a = Server::start("a", &[]);
    let [b, c] = ["b", "c"].map(|name| Server::start(name, &["--join", &a.peer]));
    [&b, &c].into_iter().for_each(Server::await_ready);
    [a, b, c]
}

#[test]
fn killing_each_node_in_turn_loses_nothing_when_gated_on_readiness() {
    let mut nodes = three_ready_nodes();
    let (keys, value) = (200, "v".repeat(10_000));
    (0..keys).for_each(|key| nodes[0].put(&format!("k{key}"), &value));
    // At this rate a restarted node needs more than a second to get its replicas back.
    let rate = r#"{"transfer_rate":524288}"#;
    nodes[0].request_until("PATCH /v1/cluster", rate, |status, _| status < 300);
    for (idx, name) in ["a", "b", "c"].into_iter().enumerate() {
        nodes[idx].signal(Signal::KILL);
        nodes[idx].await_exit();
        nodes[idx] = Server::start(name, &["--join", &nodes[(idx + 1) % 3].peer]);
        nodes[idx].await_ready();
    }
    for key in 0..keys {
        let line = format!("GET /v1/keys/k{key}");
        nodes[2].request_until(&line, "", |status, _| {
            assert_ne!(status, 404, "k{key} is lost");
            status == 200
        });
    }
}

#[test]
fn stop_check_and_quorum_loss_are_reported() {
    let [a, b, c] = three_ready_nodes();
    a.request_until("GET /v1/node/safe-to-stop", "", |status, _| status == 200);
    assert_eq!(
        ringhold(&a, &["node", "safe-to-stop"]),
        (Some(0), "node a is safe to stop\n".into())
    );
    eventually("the cluster is healthy", || ringhold(&a, &["status", "--check"]).0 == Some(0));

    drop(c);
    let is_unsafe = |status, body: &str| status == 409 && body.contains("1 of 3 voters left");
    a.request_until("GET /v1/node/safe-to-stop", "", is_unsafe);
    let (code, text) = ringhold(&a, &["node", "safe-to-stop"]);
    assert!(code == Some(1) && text.contains("not safe to stop node a"), "{text}");
    a.await_ready();

    drop(b);
    a.request_until("GET /readyz", "", |status, body| status == 503 && body.contains("no-quorum"));
    let (_, metrics) = a.try_request("GET /metrics", "").unwrap();
    assert!(metrics.contains("\nringhold_cluster_quorum_lost 1\n"), "{metrics}");
    eventually("node b is unresponsive", || {
        ringhold(&a, &["status"]).1.contains("\nb     unresponsive")
    });
    let (_, status) = ringhold(&a, &["status"]);
    assert!(status.contains("\nquorum      LOST"), "{status}");
    assert!(ringhold(&a, &["node", "list"]).1.contains("\nb     unresponsive"));
    let (code, text) = ringhold(&a, &["status", "--check"]);
    assert!(code == Some(1) && text.starts_with("health      critical"), "{text}");
}

#[test]
fn sighup_reloads_the_password_file() {
    let folder = Folder::default();
    let (path, client_file) = (folder.arg("passwords"), folder.arg("client"));
    std::fs::write(&path, "old\n").unwrap();
    let mut server = Server::start("a", &["--password-file", &path]);
    let is_accepted = |password: &str| {
        std::fs::write(&client_file, password).unwrap();
        ringhold(&server, &["status", "--password-file", &client_file]).0 == Some(0)
    };
    assert!(is_accepted("old") && !is_accepted("new"));

    std::fs::write(&path, "new\n").unwrap();
    server.signal(Signal::HUP);
    server.await_line("reloaded the passwords");
    assert!(is_accepted("new") && !is_accepted("old"));

    std::fs::write(&path, "").unwrap();
    server.signal(Signal::HUP);
    server.await_line("keeping the previous passwords");
    assert!(is_accepted("new") && !is_accepted("other"));

    server.signal(Signal::TERM);
    assert_eq!(server.await_exit().0, Some(0));
}

#[test]
fn membership_changes_and_unknown_commands_are_logged() {
    let mut nodes = three_ready_nodes();
    // A node can be ready before it is the primary of any slot.
    await_settled(&mut nodes);
    let [a, _b, c] = nodes;
    a.await_line(" INFO node{name=a}: node c joined the cluster");
    drop(c);
    a.await_line(" WARN node{name=a}: failover of ");
    a.command("nosuch k");
    a.await_line("unknown or disabled command NOSUCH");
}

#[test]
fn json_log_has_one_object_per_line_and_respects_the_level() {
    let log_of = |level: &str| {
        let mut command = Command::new(exe());
        command.args(["serve", "--log-format", "json", "--log-level", level, "--memory", "64MiB"]);
        for listener in ["--http", "--resp", "--resp-cluster", "--peer"] {
            command.args([listener, "127.0.0.1:0"]);
        }
        command.env_clear();
        command
    };
    let mut process = Process::spawn(&mut log_of("info"));
    let mut events = process.lines().map(|line| line.parse::<Value>().unwrap());
    let started = events.find(|event| event["message"] == "started").unwrap();
    assert!(started["http"].as_str().unwrap().starts_with("127.0.0.1:"), "{started}");
    assert!(started["level"] == "INFO" && started["timestamp"].is_string(), "{started}");
    process.signal(Signal::TERM);
    assert!(events.any(|event| event["message"].as_str().unwrap().starts_with("stopping")));
    drop(events);
    assert_eq!(process.await_exit().0, Some(0));

    let failed = log_of("error").args(["--password-file", "/no/such/file"]).output().unwrap();
    let event: Value = serde_json::from_slice(&failed.stderr).unwrap();
    assert!(event["level"] == "ERROR" && failed.status.code() == Some(1), "{event}");
}
