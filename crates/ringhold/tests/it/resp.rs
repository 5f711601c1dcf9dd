//! Tests the RESP protocol and connection handling over a socket.

use std::io::Read as _;
use std::net::Shutdown;

use crate::{settings, start, with_password};
use ringhold::Node;
use ringhold_testkit::{Client, eventually};

#[test]
fn basic_commands_match_redis() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    for (request, expected) in [
        ("PING\r\n", "+PONG\r\n"),
        ("PING hello\r\n", "$5\r\nhello\r\n"),
        ("ECHO \"a b\"\r\n", "$3\r\na b\r\n"),
        ("GET k\r\n", "$-1\r\n"),
        ("SET k v\r\n", "+OK\r\n"),
        ("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$1\r\nv\r\n"),
        ("SET k w NX\r\n", "$-1\r\n"),
        ("SET k w XX GET\r\n", "$1\r\nv\r\n"),
        ("SET k w NX XX\r\n", "-ERR syntax error\r\n"),
        ("SET k w EX 0\r\n", "-ERR invalid expire time in 'set' command\r\n"),
        ("SET k w EX x\r\n", "-ERR value is not an integer or out of range\r\n"),
        // Time stands still within a transaction.
        ("MULTI\r\nSET k w PX 100000\r\nTTL k\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n"),
        ("SET k w KEEPTTL\r\nTTL k\r\n", "+QUEUED\r\n+QUEUED\r\n"),
        ("EXEC\r\n", "*4\r\n+OK\r\n:100\r\n+OK\r\n:100\r\n"),
        ("PERSIST k\r\n", ":1\r\n"),
        ("PERSIST k\r\n", ":0\r\n"),
        ("TTL k\r\n", ":-1\r\n"),
        ("TTL none\r\n", ":-2\r\n"),
        ("EXPIRE k 100\r\n", ":1\r\n"),
        ("EXPIRE none 100\r\n", ":0\r\n"),
        ("EXPIRE k -1\r\n", ":1\r\n"),
        ("EXISTS k k none\r\n", ":0\r\n"),
        ("MGET a b\r\n", "*2\r\n$-1\r\n$-1\r\n"),
        ("INCR n\r\n", ":1\r\n"),
        ("INCRBY n 41\r\n", ":42\r\n"),
        ("DECRBY n 2\r\n", ":40\r\n"),
        ("STRLEN n\r\n", ":2\r\n"),
        ("SET n 9223372036854775807\r\n", "+OK\r\n"),
        ("INCR n\r\n", "-ERR increment or decrement would overflow\r\n"),
        ("SET n x\r\n", "+OK\r\n"),
        ("INCR n\r\n", "-ERR value is not an integer or out of range\r\n"),
        ("DECRBY n -9223372036854775808\r\n", "-ERR decrement would overflow\r\n"),
        ("SETNX n y\r\n", ":0\r\n"),
        ("GETSET n y\r\n", "$1\r\nx\r\n"),
        ("GETDEL n\r\n", "$1\r\ny\r\n"),
        ("GETDEL n\r\n", "$-1\r\n"),
        ("SETEX s 0 v\r\n", "-ERR invalid expire time in 'setex' command\r\n"),
        ("PSETEX s 500000 v\r\n", "+OK\r\n"),
        ("DEL s s none\r\n", ":1\r\n"),
        ("GET\r\n", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("NOPE a b\r\n", "-ERR unknown command 'NOPE', with args beginning with: 'a' 'b' \r\n"),
        ("CLIENT NOPE\r\n", "-ERR unknown subcommand 'NOPE'. Try CLIENT HELP.\r\n"),
        ("CLIENT SETNAME x\r\n", "+OK\r\n"),
        ("CLIENT GETNAME\r\n", "$1\r\nx\r\n"),
        ("SELECT 16\r\n", "-ERR DB index is out of range\r\n"),
        ("SET k zero\r\n", "+OK\r\n"),
        ("SELECT 15\r\n", "+OK\r\n"),
        ("GET k\r\n", "$-1\r\n"),
        ("SELECT 0\r\n", "+OK\r\n"),
        ("GET k\r\n", "$4\r\nzero\r\n"),
        ("HELLO 4\r\n", "-NOPROTO unsupported protocol version\r\n"),
    ] {
        client.check(request, expected);
    }
    client.send("HELLO 3\r\n");
    client.expect("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n$5\r\nproto\r\n:3\r\n");
    client.send("QUIT\r\n");
    assert!(client.rest().ends_with("+OK\r\n"));
    node.stop();
}

#[test]
fn long_pipeline_gets_its_replies_in_order() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut writer = client.stream.try_clone().expect("the socket can be cloned");
    let commands: String = (0..100_000).map(|number| format!("ECHO {number}\r\n")).collect();
    let sender = std::thread::Builder::new().spawn(move || {
        std::io::Write::write_all(&mut writer, commands.as_bytes()).expect("the write succeeds");
    });
    for number in 0..100_000 {
        let text = number.to_string();
        client.expect(format!("${}\r\n{text}\r\n", text.len()));
    }
    sender.expect("the thread starts").join().expect("all commands are sent");
    node.stop();
}

#[test]
fn client_that_never_reads_does_not_block_others() {
    let node = start();
    let mut stalled = Client::connect(&node.resp()[0]);
    let value = "v".repeat(8_000);
    stalled.check(&format!("SET k {value}\r\n"), "+OK\r\n");
    stalled.stream.set_nonblocking(true).expect("the socket becomes nonblocking");
    let gets = "GET k\r\n".repeat(10_000);
    // The node stops reading while its replies go unread, so the socket buffer fills up.
    while std::io::Write::write_all(&mut stalled.stream, gets.as_bytes()).is_ok() {}
    for _ in 0..4 {
        let mut other = Client::connect(&node.resp()[0]);
        other.check("GET k\r\n", &format!("$8000\r\n{value}\r\n"));
    }
    drop(stalled);
    node.stop();
}

#[test]
fn protocol_error_is_reported_and_closes_the_connection() {
    let node = start();
    for (bytes, expected) in [
        ("*1\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"),
        ("*-x\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        ("*1\r\n$99999999999\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (
            "POST / HTTP/1.1\r\n",
            "-ERR Protocol error: an HTTP request was sent to the RESP port\r\n",
        ),
    ] {
        let mut client = Client::connect(&node.resp()[0]);
        client.check("PING\r\n", "+PONG\r\n");
        client.send(bytes);
        assert_eq!(client.rest(), expected);
    }
    node.stop();
}

#[test]
fn commands_require_authentication() {
    let node = with_password();
    let mut client = Client::connect(&node.resp()[0]);
    for (request, expected) in [
        ("GET k\r\n", "-NOAUTH Authentication required.\r\n"),
        ("AUTH wrong\r\n", "-WRONGPASS invalid username-password pair or user is disabled.\r\n"),
        (
            "AUTH root secret\r\n",
            "-WRONGPASS invalid username-password pair or user is disabled.\r\n",
        ),
        (
            "GET k\r\nAUTH default secret\r\nGET k\r\n",
            "-NOAUTH Authentication required.\r\n+OK\r\n$-1\r\n",
        ),
    ] {
        client.check(request, expected);
    }
    let mut other = Client::connect(&node.resp()[0]);
    other.send("*2\r\n$4\r\nECHO\r\n$20000\r\n");
    assert_eq!(other.rest(), "-ERR Protocol error: unauthenticated bulk length\r\n");
    let mut web = Client::connect(&node.http()[0]);
    web.send("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(web.response().0.starts_with("HTTP/1.1 401 "));
    web.send("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer secret\r\n\r\n");
    assert!(web.response().0.starts_with("HTTP/1.1 404 "));
    node.stop();
}

#[test]
fn oversized_reply_is_rejected() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let value = "v".repeat(4_000);
    client.check(&format!("SET k {value}\r\n"), "+OK\r\n");
    let keys = "$1\r\nk\r\n".repeat(20_000);
    client.check(
        &format!("*20001\r\n$4\r\nMGET\r\n{keys}"),
        "-ERR the reply would exceed 64 MiB: read less at once, or raise --memory\r\n",
    );
    client.check("PING\r\n", "+PONG\r\n");
    node.stop();
}

#[test]
fn eof_that_arrives_with_the_last_request_is_detected() {
    let node = start();
    for (addresses, request, expected) in [
        (node.resp(), "PING\r\n", "+PONG\r\n"),
        (node.http(), "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n", "HTTP/1.1 404 "),
    ] {
        for _ in 0..20 {
            let mut client = Client::connect(&addresses[0]);
            client.send(request);
            let mut first = vec![0; expected.len()];
            client.stream.read_exact(&mut first).expect("the node replies");
            // Cork the socket so that the request and the FIN arrive in one segment.
            let socket = socket2::SockRef::from(&client.stream);
            socket.set_tcp_cork(true).expect("TCP_CORK is set");
            client.send(request);
            client.stream.shutdown(Shutdown::Write).expect("the socket is open");
            assert!(client.rest().contains(expected), "{request}");
        }
    }
    node.stop();
}

#[test]
fn commands_can_be_pipelined_after_auth() {
    let node = with_password();
    let mut client = Client::connect(&node.resp()[0]);
    client.check("\r\nAUTH secret\r\nPING\r\n", "+OK\r\n+PONG\r\n");
    let mut client = Client::connect(&node.resp()[0]);
    let refused = "-NOAUTH Authentication required.\r\n".repeat(50);
    client.check(
        &format!("{}AUTH secret\r\n\r\nPING\r\n", "GET k\r\n".repeat(50)),
        &format!("{refused}+OK\r\n+PONG\r\n"),
    );
    // The size limit for unauthenticated clients is lifted immediately after `AUTH`.
    let mut client = Client::connect(&node.resp()[0]);
    let value = "v".repeat(30_000);
    client.check(
        &format!("AUTH secret\r\n*2\r\n$4\r\nECHO\r\n$30000\r\n{value}\r\n"),
        &format!("+OK\r\n$30000\r\n{value}\r\n"),
    );
    node.stop();
}

#[test]
fn only_probes_are_served_over_the_connection_limit() {
    let mut few = settings();
    few.connections_max = 1;
    let node = Node::start(&few).expect("the node starts");
    let mut first = Client::connect(&node.resp()[0]);
    first.check("PING\r\n", "+PONG\r\n");
    let mut second = Client::connect(&node.resp()[0]);
    assert_eq!(second.rest(), "-ERR max number of clients reached\r\n");
    let get = |path: &str| {
        let mut web = Client::connect(&node.http()[0]);
        web.send(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        web.rest()
    };
    crate::await_ready(&node);
    // More requests than the reserve for probes has connections, so each must return its own.
    for path in ["/livez", "/readyz", "/metrics"].repeat(20) {
        let response = get(path);
        assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
    }
    assert_eq!(Client::connect(&node.http()[0]).rest(), "", "an idle connection is closed");
    let refused = get("/v1/keys/k");
    assert!(
        refused.starts_with("HTTP/1.1 503 ") && refused.contains("retry-after: 1"),
        "{refused}"
    );
    first.check("PING\r\n", "+PONG\r\n");
    node.stop();
}

/// Starts a node whose connections share a 1 MiB buffer budget.
fn start_with_small_budget() -> Node {
    let mut settings = settings();
    settings.in_flight_len_max = 1 << 20;
    Node::start(&settings).expect("the node starts")
}

#[test]
fn long_replies_cause_backpressure_without_disconnects() {
    let node = start_with_small_budget();
    let value = "v".repeat(4_000);
    Client::connect(&node.resp()[0]).check(&format!("SET k {value}\r\n"), "+OK\r\n");
    // A 16 MB reply, which is larger than the socket buffers.
    let command = format!("MGET{}\r\n", " k".repeat(4_000));
    let reply = format!("*4000\r\n{}", format!("$4000\r\n{value}\r\n").repeat(4_000));
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| Client::connect(&node.resp()[0]).check(&command, &reply));
        }
    });
    node.stop();
}

#[test]
fn concurrent_large_commands_do_not_deadlock() {
    let node = start_with_small_budget();
    let value = "v".repeat(4_000_000);
    std::thread::scope(|scope| {
        // `DELIFEQ` always buffers its value before it executes. `APPEND` does too when other
        // clients have used up the budget.
        for (name, expected) in [("$7\r\nDELIFEQ", ":0\r\n"), ("$6\r\nAPPEND", ":4000000\r\n")] {
            for number in 0..6 {
                let (node, value) = (&node, &value);
                scope.spawn(move || {
                    let mut client = Client::connect(&node.resp()[0]);
                    let key = format!("{}{number}", &name[4..5]);
                    client.send(format!("*3\r\n{name}\r\n$2\r\n{key}\r\n$4000000\r\n"));
                    client.send(value);
                    client.check("\r\n", expected);
                });
            }
        }
    });
    node.stop();
}

#[test]
fn hello_can_authenticate() {
    let node = with_password();
    let mut client = Client::connect(&node.resp()[0]);
    let refused = "-NOAUTH HELLO must be called with the client already authenticated, otherwise \
        the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
        protocol version at the same time\r\n";
    client.check("HELLO 3\r\n", refused);
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    client.check("HELLO 3 AUTH default wrong\r\n", wrong);
    client.check("HELLO 3 AUTH nobody secret\r\n", wrong);
    client.check("GET k\r\n", "-NOAUTH Authentication required.\r\n");
    client.check(
        "HELLO 3 AUTH default secret SETNAME me\r\n",
        "%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n",
    );
    while client.line() != "modules" {}
    client.check("GET k\r\nCLIENT GETNAME\r\n", "*0\r\n_\r\n$2\r\nme\r\n");
    node.stop();
}

#[test]
fn wait_for_missing_replicas_blocks_until_timeout_or_unblock() {
    let node = start();
    let connect = || Client::connect(&node.resp()[0]);
    let (mut one, mut other) = (connect(), connect());
    one.check("WAIT 0 100000\r\nWAIT -1 100000\r\n", ":0\r\n:0\r\n");
    one.check("MULTI\r\nWAIT 1 0\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n:0\r\n");
    let time_us = |client: &mut Client| -> u64 {
        client.expect("*2\r\n");
        let [secs, micros] = [client.bulk(), client.bulk()];
        secs.parse::<u64>().expect("a number") * 1_000_000
            + micros.parse::<u64>().expect("a number")
    };
    one.send("TIME\r\nWAIT 1 70\r\nTIME\r\n");
    other.check("PING\r\n", "+PONG\r\n");
    let began = time_us(&mut one);
    one.expect(":0\r\n");
    assert!(time_us(&mut one) - began >= 70_000, "later commands wait behind WAIT");
    // With a timeout of 0, `WAIT` blocks until the client is unblocked. Other clients are not
    // affected.
    let waiting = |client: &mut Client, other: &mut Client, command: &str| {
        client.send("CLIENT ID\r\n");
        let id = client.line()[1..].to_owned();
        client.send(format!("{command}\r\nPING\r\n"));
        other.await_info("blocked_clients:1");
        id
    };
    let id = waiting(&mut one, &mut other, "WAIT 3 0");
    other.await_info("clients_in_timeout_table:0");
    other.send("CLIENT LIST\r\n");
    let list = other.bulk();
    assert!(
        list.lines()
            .any(|line| line.starts_with(&format!("id={id} ")) && line.contains(" flags=b "))
    );
    other.check(&format!("CLIENT UNBLOCK {id}\r\n"), ":1\r\n");
    one.expect(":0\r\n+PONG\r\n");
    other.check(&format!("CLIENT UNBLOCK {id}\r\n"), ":0\r\n");
    let id = waiting(&mut one, &mut other, "WAIT 1 1000000");
    other.await_info("clients_in_timeout_table:1");
    other.check(&format!("CLIENT UNBLOCK {id} ERROR\r\n"), ":1\r\n");
    one.expect("-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n+PONG\r\n");
    let id = waiting(&mut one, &mut other, "CLIENT REPLY SKIP\r\nWAIT 1 0");
    other.check(&format!("CLIENT UNBLOCK {id} TIMEOUT\r\n"), ":1\r\n");
    one.expect("+PONG\r\n");
    // A disconnect ends the wait, `CLIENT PAUSE` does not affect it, and a node that stops replies
    // to it.
    let mut gone = connect();
    waiting(&mut gone, &mut other, "WAIT 1 0");
    drop(gone);
    other.await_info("blocked_clients:0");
    other.await_info("connected_clients:2");
    other.check("CLIENT PAUSE 100000\r\n", "+OK\r\n");
    one.send("CLIENT ID\r\n");
    one.line();
    other.check("CLIENT UNPAUSE\r\n", "+OK\r\n");
    waiting(&mut one, &mut other, "WAIT 1 0");
    drop(other);
    node.stop();
    assert_eq!(one.rest(), ":0\r\n+PONG\r\n");
}

#[test]
fn client_buffer_usage_is_reported() {
    let node = start();
    let connect = || Client::connect(&node.resp()[0]);
    let (mut half, mut stalled, mut other) = (connect(), connect(), connect());
    let id = |client: &mut Client| -> String {
        client.send("CLIENT ID\r\n");
        client.line()[1..].to_owned()
    };
    let (half_id, stalled_id) = (id(&mut half), id(&mut stalled));
    let field = |other: &mut Client, id: &str, name: &str| -> u64 {
        other.send(format!("CLIENT LIST ID {id}\r\n"));
        let list = other.bulk();
        let value = list.split(' ').find_map(|field| field.strip_prefix(&format!("{name}=")));
        value.expect("CLIENT LIST has the field").trim().parse().expect("a number")
    };
    half.send(format!("*3\r\n$7\r\nDELIFEQ\r\n$1\r\nk\r\n$100000\r\n{}", "v".repeat(80_000)));
    eventually("the command is buffered", || field(&mut other, &half_id, "qbuf") >= 80_000);
    assert!(field(&mut other, &half_id, "tot-mem") > 80_000);
    assert!(field(&mut other, &half_id, "argv-mem") > 0, "two arguments are buffered");
    assert!(field(&mut other, &half_id, "fd") > 2);
    assert_eq!(field(&mut other, &half_id, "obl"), 0);
    half.send(format!("{}\r\nMULTI\r\nGET {}\r\n", "v".repeat(20_000), "k".repeat(50_000)));
    half.expect(":0\r\n+OK\r\n+QUEUED\r\n");
    assert_eq!(field(&mut other, &half_id, "qbuf"), 0);
    assert!(field(&mut other, &half_id, "multi-mem") > 50_000);
    other.check("SET small 0123456789\r\n", "+OK\r\n");
    other.check(
        &format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n", "v".repeat(100_000)),
        "+OK\r\n",
    );
    stalled.send("GET k\r\n".repeat(1_000));
    eventually("a thousand unread 100 kB replies are queued", || {
        let stalled_field = |other: &mut Client, name| field(other, &stalled_id, name);
        stalled_field(&mut other, "obl") > 1_000_000 && stalled_field(&mut other, "oll") > 1
    });
    assert!(
        field(&mut other, &stalled_id, "omem") < 1_000_000,
        "queued replies reference the stored value instead of copying it"
    );
    other.send("NOTHING\r\nINCR small x\r\n");
    assert!(other.line().starts_with("-ERR unknown command"));
    assert!(other.line().starts_with("-ERR wrong number of arguments"));
    other.send("INFO everything\r\n");
    let info = other.bulk();
    let number = |name: &str| -> u64 {
        let value = info.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
        value.unwrap_or_else(|| panic!("{name}: {info}")).parse().expect("a number")
    };
    assert!(number("client_recent_max_input_buffer") >= 80_000);
    assert!(number("client_recent_max_output_buffer") > 0);
    assert!(number("mem_clients_normal") > 50_000);
    assert!(info.contains("# Errorstats\r\nerrorstat_ERR:count=2\r\n"), "{info}");
    assert!(info.contains("cmdstat_client|list:calls="), "{info}");
    assert!(info.contains("cmdstat_client|id:calls=2,"), "{info}");
    drop(stalled);
    node.stop();
}

#[test]
fn time_in_which_the_server_owes_a_reply_is_not_idle_time() {
    const SPIN: &str = "for i = 1, 1e15 do end";
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let scripts = ringhold_testkit::command(&["EVAL", SPIN, "0"]).repeat(4);
    client.check(&format!("CONFIG SET timeout 1 script-timeout 1\r\n{scripts}"), "+OK\r\n");
    assert_eq!(client.rest().matches("time limit").count(), 4);
}

#[test]
fn idle_time_begins_when_a_blocked_command_ends() {
    let node = start();
    let (mut client, sent_at) = (Client::connect(&node.resp()[0]), ringhold_testkit::now());
    client.send("CONFIG SET timeout 1\r\nBLPOP jobs 1.5\r\n");
    assert_eq!(client.rest(), "+OK\r\n*-1\r\n");
    assert!((ringhold_testkit::now() - sent_at).as_millis() >= 2500);
}
