//! A node under a low limit on open files.

use std::process::Command;

use ringhold_testkit::server::exe;
use ringhold_testkit::{Client, Folder, Process, any_port, eventually, free_address, send};
use serde_json::json;

#[test]
fn connections_of_every_protocol_leave_descriptors_for_a_backup() {
    let (folder, addresses) = (Folder::default(), [(); 4].map(|()| free_address()));
    let [resp, http, admin, memcached] = &addresses;
    let process = Process::spawn(
        Command::new("sh")
            .args(["-c", r#"ulimit -n 100 && exec "$0" serve "$@""#, exe()])
            .args(["--resp", resp, "--http", http, "--admin", admin, "--memcached", memcached])
            .args(["--resp-cluster", "none", "--peer", &any_port(), "--memory", "64MiB"])
            .args(["--threads", "1", "--backup-dir", &folder.arg("")]),
    );
    let warning = process.await_line("the open file limit is 100");
    assert!(warning.contains("ulimit -n") && warning.contains("--max-connections"), "{warning}");
    process.await_line("  RESP ");
    let mut client = Client::connect(resp);
    eventually("the node takes writes", || client.request("SET k v") == "+OK");
    let mut operator = Client::connect(admin);
    let mut check = |line: &str, expected: &str| {
        let body = json!({ "command": Vec::from_iter(line.split(' ')) }).to_string();
        let (_, _, reply) = send(&mut operator, "POST /v1/commands", "", &body);
        assert!(reply.contains(expected), "{line}: {reply}");
    };
    check("CONFIG SET maxclients 5000", "OK");
    check("CONFIG GET maxclients", r#""48""#);
    let mut idle = Vec::new();
    for (address, refusal) in addresses.iter().zip(["max number", "503", "503", "too many"]) {
        idle.extend((0..50).map(|_| Client::connect(address)));
        let line = Client::connect(address).line();
        assert!(line.contains(refusal), "{line}");
    }
    check("SAVE", "OK");
    drop(idle);
}
