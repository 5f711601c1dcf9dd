//! Tests that the databases of an import refuse the writes of clients.

use ringhold::Node;
use ringhold_testkit::embedded::{named, run};
use ringhold_testkit::{Client, any_port, is_error, send};

use crate::routing::http;

/// Starts a node, and returns it with the connection of an import and that of a client.
fn start() -> (Node, [Client; 2]) {
    let mut config = named("a", &[]);
    config.memcached = vec![any_port().parse().expect("an address")];
    let node = Node::start(&config).expect("the node starts");
    let clients = [(); 2].map(|()| Client::connect(&node.resp()[0]));
    (node, clients)
}

/// Checks that the reply to each of `commands`, which semicolons separate, contains `expected`.
#[track_caller]
fn check(client: &mut Client, commands: &str, expected: &str) {
    for command in commands.split("; ") {
        let reply = client.request(command).to_string();
        assert!(reply.contains(expected), "{command}: {reply}");
    }
}

#[test]
fn imported_database_is_read_only_over_every_protocol() {
    let (node, [ref mut import, ref mut client]) = start();
    check(client, "MULTI; SET k queued", "+");
    check(import, "IMPORT BEGIN 7 old:6379 0; IMPORT ATTACH 7; SET k v", "OK");
    check(client, "EXEC; SET k 1; DEL k; BLPOP l 0; FLUSHDB; MOVE k 1", "READONLY");
    check(client, "GET k; EVAL return(redis.call([[GET]],KEYS[1])) 1 k", "\"v\"");
    check(client, "SELECT 1; SET k other", "OK");
    check(client, "MOVE k 0; COPY k k DB 0 REPLACE; SWAPDB 1 0; FLUSHALL", "READONLY");
    let script = "redis.call([[DEL]],KEYS[1])redis.call([[SELECT]],0)redis.call([[DEL]],KEYS[1])";
    check(client, &format!("EVAL {script} 1 k"), "READONLY");
    check(client, "GET k", "other");
    for (line, body) in [
        ("PUT /v1/keys/k", "1"),
        ("PUT /v1/keys/k", &"1".repeat(200_000)),
        ("DELETE /v1/keys/k", ""),
        ("DELETE /v1/keys?prefix=k", ""),
        ("POST /v1/batch", r#"{"operations":[{"op":"delete","key":"k"}]}"#),
        ("POST /v1/commands", r#"{"command":["DEL","k"]}"#),
    ] {
        let (status, _, text) = send(&mut http(&node), line, "", body);
        assert!(text.contains("ringhold cutover"), "{line}: {status} {text}");
    }
    assert_eq!(send(&mut http(&node), "PUT /v1/ns/db1/keys/new", "", "1").0, 201);
    let mut memcached = Client::connect(&node.memcached()[0]);
    for request in ["delete k", "set k 0 0 1\r\n1", "gat 1 k", "flush_all"] {
        memcached.send(format!("{request}\r\n"));
        assert!(memcached.line().starts_with("SERVER_ERROR READONLY"), "{request}");
    }
    run(async {
        let embedded = node.client();
        assert!(embedded.delete("k").await.is_err());
        assert!(embedded.command(["DEL", "k"]).await.is_err());
    });
    assert_eq!(import.request("GET k"), "v");
    node.stop();
}

#[test]
fn import_cannot_write_once_it_is_stopped_ended_or_replaced() {
    let (node, [ref mut import, ref mut client]) = start();
    check(import, "IMPORT BEGIN 7 old:6379 0; IMPORT ATTACH 7; SET k v", "OK");
    check(client, "IMPORT BEGIN 8 old:6379 0 1", "OK");
    check(import, "SET k v", "by a later run");
    check(import, "IMPORT ATTACH 8; SET k v; IMPORT STOP 8; IMPORT CUTOVER 8", "OK");
    check(client, "INFO imports", "import_8:state=stopped,databases=0+1,source=old:6379");
    assert!([&mut *import, client].iter_mut().all(|it| is_error(&it.request("DEL k"), "READONLY")));
    check(client, "IMPORT END 8; SET k new", "OK");
    check(import, "SET k v; FUNCTION FLUSH", "READONLY");
    node.stop();
}

#[test]
fn import_needs_valid_arguments_and_access_to_its_databases() {
    let (node, [ref mut admin, ref mut client]) = start();
    check(admin, "IMPORT BEGIN x a 0; IMPORT BEGIN 1 a 16; IMPORT BEGIN 1 a; IMPORT END -1", "ERR");
    check(admin, "IMPORT BEGIN 7 a 0; ACL SETUSER u on nopass ~* +@write bind=db3", "OK");
    check(admin, "IMPORT BEGIN 9 b 0 1", "ERR");
    check(client, "AUTH u x; IMPORT BEGIN 8 a 0", "OK");
    check(client, "IMPORT END 7; IMPORT ATTACH 7; IMPORT BEGIN 7 a 0", "NOPERM");
    check(admin, "INFO imports", "import_8:state=following,databases=3,");
    node.stop();
}

#[test]
fn import_that_gains_a_database_keeps_its_phase() {
    let (node, [ref mut import, ref mut client]) = start();
    check(import, "IMPORT BEGIN 7 a 0; IMPORT ATTACH 7; IMPORT CUTOVER 7", "OK");
    check(import, "IMPORT BEGIN 8 a 0 1; IMPORT BEGIN 8 a 0 1; IMPORT ATTACH 8", "OK");
    check(client, "INFO imports", "import_8:state=ending,databases=0+1,");
    for step in ["IMPORT STOP 8", "IMPORT END 8"] {
        check(client, step, "OK");
        check(import, "IMPORT BEGIN 9 a 0 1 2", "has ended");
    }
    node.stop();
}
