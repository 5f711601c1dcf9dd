//! Tests the notifications that a node sends to systemd.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use ringhold_testkit::server::exe;
use ringhold_testkit::{DEADLINE, Folder, Process, any_port};
use rustix::process::Signal;

#[test]
fn node_reports_that_it_is_ready_and_then_stopping() {
    let folder = Folder::default();
    let path = folder.join("notify");
    check_notifications(&UnixDatagram::bind(&path).unwrap(), path.as_os_str());
}

#[test]
#[cfg(target_os = "linux")]
fn socket_may_be_in_the_abstract_namespace() {
    use std::os::linux::net::SocketAddrExt as _;

    let name = format!("ringhold-test-{}", std::process::id());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    check_notifications(&UnixDatagram::bind_addr(&address).unwrap(), format!("@{name}").as_ref());
}

fn check_notifications(socket: &UnixDatagram, name: &std::ffi::OsStr) {
    socket.set_read_timeout(Some(DEADLINE)).expect("the socket works");
    let listeners = ["http", "resp", "resp-cluster", "peer"];
    let mut node = Process::spawn(
        Command::new(exe())
            .args(["serve", "--ends-with-parent", "--memory", "16MiB"])
            .args(listeners.map(|name| format!("--{name}={}", any_port())))
            .env_clear()
            .env("NOTIFY_SOCKET", name),
    );
    let next = || {
        let mut message = [0; 256];
        let len = socket.recv(&mut message).expect("the socket works");
        String::from_utf8_lossy(&message[..len]).into_owned()
    };
    assert_eq!(next(), "STATUS=waiting for slots and replicas\n");
    assert_eq!(next(), "READY=1\nSTATUS=serving\n");
    node.signal(Signal::TERM);
    assert_eq!(next(), "STOPPING=1\nSTATUS=stopping\n");
    assert_eq!(node.await_exit().0, Some(0));
}
