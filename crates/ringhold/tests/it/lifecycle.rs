//! Tests node startup and shutdown.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::PathBuf;

use ringhold::settings::ListenAddress;
use ringhold::{Node, StartError};
use ringhold_testkit::{Client, Folder, eventually, send};

use crate::{settings, start};

#[test]
fn a_port_in_use_is_refused_even_by_another_ringhold() {
    let first = start();
    let mut second = settings();
    second.http = first.http().to_vec();
    let error = Node::start(&second).expect_err("the port is taken");
    assert!(matches!(error, StartError::Listen(_)), "{error:?}");
    assert!(error.to_string().contains("in use"), "{error}");
    first.stop();
}

#[test]
fn node_listens_on_ipv4_ipv6_and_a_unix_socket() {
    let folder = Folder::default();
    let path = folder.join("socket");
    let mut several = settings();
    // Containers often have no IPv6.
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    let second = if has_ipv6 { "[::1]:0" } else { "127.0.0.1:0" };
    several.resp.push(second.parse().expect("an address"));
    several.resp.push(ListenAddress::Unix(path.clone()));
    let node = Node::start(&several).expect("the node starts");
    for address in &node.resp()[..2] {
        Client::connect(address).check("PING\r\n", "+PONG\r\n");
    }
    let node_info = send(&mut Client::connect(&node.http()[0]), "GET /v1/node", "", "").2;
    assert!(node_info.contains(&format!("\"unix:{}\"", path.display())), "{node_info}");
    let mut stream = std::os::unix::net::UnixStream::connect(&path).expect("the node is listening");
    std::io::Write::write_all(&mut stream, b"QUIT\r\n").expect("the write succeeds");
    let mut reply = String::new();
    std::io::Read::read_to_string(&mut stream, &mut reply).expect("the node replies");
    assert_eq!(reply, "+OK\r\n");
    node.stop();
    assert!(!path.exists(), "the socket file is removed");
}

#[test]
fn shutdown_replies_to_requests_already_sent() {
    let node = start();
    let address = node.resp()[0].clone();
    let mut client = Client::connect(&address);
    client.check("SET k v\r\n", "+OK\r\n");
    client.send("GET k\r\n");
    node.stop();
    assert_eq!(client.rest(), "$1\r\nv\r\n");
}

#[test]
fn invalid_settings_are_rejected_with_a_hint() {
    let mut bad = settings();
    bad.resp = vec!["0.0.0.0:0".parse().expect("an address")];
    assert!(
        Node::start(&bad)
            .expect_err("a public address requires a password")
            .to_string()
            .contains("--insecure")
    );
    let mut bad = settings();
    bad.password_file = Some(PathBuf::from("no-such-file"));
    assert!(
        Node::start(&bad)
            .expect_err("the password file is missing")
            .to_string()
            .contains("no-such-file")
    );
    let mut bad = settings();
    bad.memory = 1;
    assert!(
        Node::start(&bad).expect_err("the memory limit is too small").to_string().contains("8 MiB")
    );
}

#[test]
fn a_node_that_stops_refuses_new_connections() {
    let node = start();
    let address = crate::tcp(&node.resp()[0]);
    let mut client = Client::connect(&node.resp()[0]);
    // A partial request keeps the draining node running.
    client.check("PING\r\nPI", "+PONG\r\n");
    node.drain();
    let kind = eventually("the node stops listening", || TcpStream::connect(address).err()).kind();
    // A connection that races with the listener's close is reset instead of refused.
    assert!(matches!(kind, ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset), "{kind}");
    client.check("NG\r\n", "+PONG\r\n");
    node.stop();
}
