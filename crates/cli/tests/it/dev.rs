//! Tests of `ringhold dev`: startup, node restart, administration and shutdown.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::cluster::DEADLINE;

/// A `ringhold dev` process. Dropping it stops the process and its nodes.
struct Dev {
    process: Child,
    lines: Receiver<String>,
}

impl Drop for Dev {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Dev {
    fn start(nodes: &str) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_ringhold"))
            .args(["dev", "--nodes", nodes, "--port-base", "0", "--memory", "64MiB"])
            .env_clear()
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(process.stderr.take().unwrap()).lines();
        let (to, lines) = sync_channel(4096);
        let forward = move || log.map_while(Result::ok).for_each(|line| drop(to.send(line)));
        std::thread::Builder::new().spawn(forward).unwrap();
        Self { process, lines }
    }

    /// Reads the log until a line contains `word`, and returns that line.
    fn line_with(&self, word: &str) -> String {
        let mut before = Vec::new();
        loop {
            let line = self.lines.recv_timeout(DEADLINE);
            let line = line.unwrap_or_else(|_| panic!("no {word} in {before:#?}"));
            if line.contains(word) {
                return line;
            }
            before.push(line);
        }
    }
}

/// Returns the token that follows `word` in `line`.
fn after(line: &str, word: &str) -> String {
    line.split_once(word).unwrap().1.split_whitespace().next().unwrap().to_owned()
}

fn pid(line: &str) -> Pid {
    Pid::from_raw(after(line, "pid ").parse().unwrap()).unwrap()
}

fn request(address: &str, line: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let len = body.len();
    write!(
        stream,
        "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn dev_cluster_starts_restarts_a_killed_node_and_stops() {
    let mut dev = Dev::start("3");
    let nodes: Vec<String> = ["n1", "n2", "n3"].map(|name| dev.line_with(name)).into();
    dev.line_with("Ctrl-C stops all");
    let http = |idx: usize| after(&nodes[idx], "HTTP ");
    let put = request(&http(0), "PUT /v1/keys/greeting", "hello");
    assert!(put.starts_with("HTTP/1.1 201 "), "{put}");
    let got = request(&http(2), "GET /v1/keys/greeting", "");
    assert!(got.ends_with("\r\n\r\nhello"), "{got}");

    kill_process(pid(&nodes[1]), Signal::KILL).unwrap();
    let back = dev.line_with("n2 restarted");
    let all = [pid(&nodes[0]), pid(&back), pid(&nodes[2])];
    let own = Pid::from_raw(i32::try_from(dev.process.id()).unwrap()).unwrap();
    kill_process(own, Signal::TERM).unwrap();
    assert!(dev.process.wait().unwrap().success());
    for node in all {
        assert!(test_kill_process(node).is_err(), "a node is still running");
    }
}

/// Runs a subcommand against a node and returns its exit code and output.
fn run(http: &str, args: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_ringhold"))
        .args(args)
        .env("RINGHOLD_ENDPOINT", format!("http://{http}"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

#[test]
fn admin_subcommands_change_a_running_cluster() {
    let dev = Dev::start("2");
    let nodes: Vec<String> = ["n1", "n2"].map(|name| dev.line_with(name)).into();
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
        let (status, text) = run(&first, &args.split(' ').collect::<Vec<_>>());
        assert!(status == code && text.contains(part), "{args}: {status} {text}");
    }
    let (_, text) = run(&first, &["cluster", "set", "voters=1", "--json"]);
    let operation: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&operation["kind"], &operation["state"]), (&"settings".into(), &"done".into()));

    // A live node can declare itself dead. It then rejoins as a new incarnation.
    let declared = request(&http(1), "DELETE /v1/cluster/nodes/n2?mode=dead", "");
    assert!(declared.starts_with("HTTP/1.1 20"), "{declared}");
    dev.line_with("WARN node{name=n2}: the cluster declared this node dead");
    let is_back = |cluster: &serde_json::Value| {
        let node = &cluster["nodes"][1];
        node["alive"] == true && node["incarnation"] == 2 && node["copies"] == 16_384
    };
    let has_rejoined = (0..2000).any(|_| {
        let (_, text) = run(&first, &["node", "list", "--json"]);
        serde_json::from_str(&text).is_ok_and(|cluster| is_back(&cluster))
    });
    assert!(has_rejoined, "{}", run(&first, &["node", "list"]).1);
    assert!(
        test_kill_process(pid(&nodes[1])).is_ok(),
        "the node rejoined without a process restart"
    );
}
