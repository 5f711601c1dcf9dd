//! Tests what an orchestrator relies on: readiness, the stop check, and signals.

use std::process::Command;

use rustix::process::Signal;

use crate::cluster::Server;
use crate::exclusive_cpu;

fn await_ready(server: &Server) {
    server.request_until("GET /readyz", "", |status, _| status == 200);
}

/// Runs a client subcommand against `server`. Returns its exit code and output.
fn run(server: &Server, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringhold"));
    command.args(args).args(["--endpoint", &format!("http://{}", server.http)]);
    let output = command.env_clear().output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn three_ready_nodes() -> [Server; 3] {
    let a = Server::start("a", &[]);
    let [b, c] = ["b", "c"].map(|name| Server::start(name, &["--join", &a.peer]));
    [&b, &c].into_iter().for_each(await_ready);
    [a, b, c]
}

#[test]
fn killing_each_node_in_turn_loses_nothing_when_gated_on_readiness() {
    let _machine = exclusive_cpu();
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
        await_ready(&nodes[idx]);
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
    let _machine = exclusive_cpu();
    let [a, b, c] = three_ready_nodes();
    a.request_until("GET /v1/node/safe-to-stop", "", |status, _| status == 200);
    assert_eq!(run(&a, &["node", "safe-to-stop"]), (Some(0), "node a is safe to stop\n".into()));

    drop(c);
    let is_unsafe = |status, body: &str| status == 409 && body.contains("1 of 3 voters left");
    a.request_until("GET /v1/node/safe-to-stop", "", is_unsafe);
    let (code, text) = run(&a, &["node", "safe-to-stop"]);
    assert!(code == Some(1) && text.contains("not safe to stop node a"), "{text}");
    await_ready(&a);

    drop(b);
    a.request_until("GET /readyz", "", |status, body| status == 503 && body.contains("no-quorum"));
    let (_, metrics) = a.try_request("GET /metrics", "").unwrap();
    assert!(metrics.contains("\nringhold_cluster_quorum_lost 1\n"), "{metrics}");
    a.await_cluster(|_| run(&a, &["status"]).1.contains("\nb     unresponsive"));
    let (_, status) = run(&a, &["status"]);
    assert!(status.contains("\nquorum      LOST"), "{status}");
}

#[test]
fn sighup_reloads_the_password_file() {
    let path = format!("{}/sighup-passwords", env!("CARGO_TARGET_TMPDIR"));
    let client_file = format!("{path}-client");
    std::fs::write(&path, "old\n").unwrap();
    let mut server = Server::start("a", &["--password-file", &path]);
    let is_accepted = |password: &str| {
        std::fs::write(&client_file, password).unwrap();
        run(&server, &["status", "--password-file", &client_file]).0 == Some(0)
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
