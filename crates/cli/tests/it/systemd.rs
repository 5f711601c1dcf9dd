//! Tests the notifications that a node sends to systemd.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use ringhold_testkit::{DEADLINE, Folder, Process, any_port};
use rustix::process::Signal;

use crate::server::EXE;

#[test]
fn node_reports_that_it_is_ready_and_then_stopping() {
    let folder = Folder::default();
    let path = folder.join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let listeners = ["http", "resp", "resp-cluster", "peer"];
    let mut node = Process::spawn(
        Command::new(EXE)
            .args(["serve", "--ends-with-parent", "--memory", "16MiB"])
            .args(listeners.map(|name| format!("--{name}={}", any_port())))
            .env_clear()
            .env("NOTIFY_SOCKET", &path),
    );
    let next = || {
        let mut message = [0; 256];
        let len = socket.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..len]).into_owned()
    };
    assert_eq!(next(), "STATUS=waiting for slots and replicas\n");
    assert_eq!(next(), "READY=1\nSTATUS=serving\n");
    node.signal(Signal::TERM);
    assert_eq!(next(), "STOPPING=1\nSTATUS=stopping\n");
    assert_eq!(node.await_exit().0, Some(0));
}
