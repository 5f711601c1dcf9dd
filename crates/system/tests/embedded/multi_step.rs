//! Tests multi-step commands (`RENAME`, `COPY`, `MSETNX` and `WATCH`) whose keys are on different
//! nodes.

use std::sync::Barrier;

use ringhold::Node;
use ringhold_testkit::{Client, Cluster, eventually, send};

use crate::cluster::{await_all, replicated};
use crate::cross_slot::split;
use crate::routing::{http, resp, with_lost_slots};

/// Returns `N` keys, in different slots, whose primary is `node`.
pub(crate) fn keys_of<const N: usize>(node: &Node) -> [String; N] {
    let mut client = Client::connect(&node.resp_cluster()[0]);
    let mut keys = (0..1000).map(|number| format!("k{number}")).filter(|key| {
        client.send(format!("EXISTS {key}\r\n"));
        client.line() == ":0"
    });
    std::array::from_fn(|_| keys.next().expect("each node owns enough of the 1000 keys"))
}

/// Pipelines `commands` and asserts that the reply consists of `lines`. Both lists are separated by
/// `; `.
#[track_caller]
pub(crate) fn check(client: &mut Client, commands: &str, lines: &str) {
    client.send(format!("{}\r\n", commands.replace("; ", "\r\n")));
    for (idx, line) in lines.split("; ").enumerate() {
        assert_eq!(client.line(), line, "line {idx} of the replies to {commands}");
    }
}

/// Runs `act` concurrently with one client per node, passing the node's index, and returns the
/// results.
fn race<R: Send>(nodes: &[Node; 3], act: impl Fn(usize, &mut Client) -> R + Sync) -> [R; 3] {
    let (act, start) = (&act, &Barrier::new(3));
    std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|number| {
            let mut client = resp(&nodes[number]);
            scope.spawn(move || {
                start.wait();
                act(number, &mut client)
            })
        });
        threads.map(|thread| thread.join().expect("the thread finishes"))
    })
}

#[test]
fn cross_node_pipelines_reply_as_a_single_node_would() {
    let nodes = split(Cluster::of_three().embedded());
    let keys = nodes.each_ref().map(keys_of::<2>);
    let client = &mut resp(&nodes[0]);
    for (a, b) in keys.iter().flat_map(|[a, _]| keys.iter().map(move |[_, b]| (a, b))) {
        let script = [
            ("RENAME @a @b; COPY @a @b", "-ERR no such key; :0"),
            ("SET @a 1; RENAME @a @b; INCR @b; GET @a", "+OK; +OK; :2; $-1"),
            ("SET @a 5; RENAMENX @a @b; COPY @a @b; GET @b", "+OK; :0; :0; $1; 2"),
            ("COPY @a @b REPLACE; INCR @b; RENAME @b @a; RENAMENX @a @b", ":1; :6; +OK; :1"),
            ("COPY @b @a DB 1; SELECT 1; GETDEL @a; SELECT 0", ":1; +OK; $1; 6; +OK"),
            ("COPY @b @a NOW", "-ERR syntax error"),
            ("MSETNX @a 1 @b 1; DEL @a @b; MSETNX @a 1 @b 2; INCR @b", ":0; :1; :1; :3"),
            (
                "WATCH @a; WATCH {@b}other @a; MULTI; INCR @a; INCR @b",
                "+OK; +OK; +OK; +QUEUED; +QUEUED",
            ),
            ("EXEC; INCR @a", "*2; :2; :4; :3"),
            ("WATCH @a; INCR @a; WATCH @a; MULTI; DEL @b; EXEC", "+OK; :4; +OK; +OK; +QUEUED; *-1"),
            ("WATCH @a; INCR @a; UNWATCH; WATCH @b; MULTI; EXEC", "+OK; :5; +OK; +OK; +OK; *0"),
            ("WATCH @a; INCR @a; SELECT 1; MULTI; EXEC; SELECT 0", "+OK; :6; +OK; +OK; *-1; +OK"),
            ("MULTI; EXISTS @a @b; PING; EXEC", "+OK; +QUEUED; +QUEUED; *2; :2; +PONG"),
            (
                "CLUSTER KEY-EXPORT @a",
                "-ERR this command is internal: only cluster nodes may send it",
            ),
            ("CLIENT REPLY SKIP; RENAME @a @b; DEL @a @b", ":1"),
        ];
        let commands = script.map(|row| row.0).join("; ").replace("@a", a).replace("@b", b);
        check(client, &commands, &script.map(|row| row.1).join("; "));
    }
    let [_, [a, _], [b, _]] = &keys;
    client.send("HELLO 3\r\nPING\r\n");
    while client.line() != "+PONG" {}
    let commands = format!("COPY {a} {b}; WATCH {b}; INCR {a}; RENAME {a} {b}; MULTI; EXEC");
    check(client, &commands, ":0; +OK; :1; +OK; +OK; _");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn cross_node_rename_keeps_the_deadline_and_content_type() {
    let nodes = Cluster::of_three().embedded();
    let [[a], [b], [c]] = nodes.each_ref().map(keys_of);
    let (client, web) = (&mut resp(&nodes[0]), &mut http(&nodes[0]));
    let value = "0123456789abcdef".repeat(200_000);
    let fields = "content-type: text/csv\r\ncontent-encoding: br\r\n";
    assert_eq!(send(web, &format!("PUT /v1/keys/{b}?ttl=1h"), fields, &value).0, 201);
    client.send(format!("PEXPIRETIME {b}\r\n"));
    let end = client.line();
    assert_ne!(end, ":-1");
    check(client, &format!("RENAME {b} {c}; COPY {c} {a}; EXISTS {b}"), "+OK; :1; :0");
    for key in [a, c] {
        check(client, &format!("PEXPIRETIME {key}"), &end);
        let (_, head, body) = send(web, &format!("GET /v1/keys/{key}"), "", "");
        assert!(body == value && fields.lines().all(|field| head.contains(field)), "{head}");
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn competing_transactions_lose_no_update() {
    let nodes = Cluster::of_three().embedded();
    let [[rules], [counter], [log]] = nodes.each_ref().map(keys_of);
    check(&mut resp(&nodes[0]), &format!("SET {counter} 0"), "+OK");
    race(&nodes, |_, client| {
        let mut done = 0;
        while done < 50 {
            check(client, &format!("WATCH {rules} {counter}; GET {counter}"), "+OK");
            let next = client.bulk().parse::<u32>().expect("a number") + 1;
            let commands = format!("MULTI; INCR {log}; SET {counter} {next}; EXEC");
            check(client, &commands, "+OK; +QUEUED; +QUEUED");
            let reply = client.line();
            if reply != "*-1" {
                assert_eq!(reply, "*2");
                assert!(client.line().starts_with(':') && client.line() == "+OK");
                done += 1;
            }
        }
    });
    check(&mut resp(&nodes[0]), &format!("GET {counter}; GET {log}"), "$3; 150; $3; 150");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn exactly_one_competing_msetnx_or_rename_succeeds() {
    let nodes = split(Cluster::of_three().embedded());
    let keys = nodes.each_ref().map(keys_of::<2>);
    let [[a, _], [b, _], [c, _]] = &keys;
    let client = &mut resp(&nodes[0]);
    for _ in 0..30 {
        let replies = race(&nodes, |number, client| {
            let pairs = [0, 1, 2].map(|idx| format!("{} {number}", keys[(number + idx) % 3][0]));
            client.send(format!("MSETNX {}\r\n", pairs.join(" ")));
            client.line()
        });
        assert_eq!(replies.iter().filter(|reply| *reply == ":0").count(), 2, "{replies:?}");
        let value = replies.iter().position(|reply| reply == ":1").expect("one MSETNX succeeds");
        let replies = race(&nodes, |number, client| {
            client.send(format!("RENAME {a} {}\r\n", keys[number][1]));
            client.line()
        });
        let winners: Vec<_> = (0..3).filter(|&number| replies[number] == "+OK").collect();
        assert_eq!(winners.len(), 1, "{replies:?}");
        for key in [&keys[winners[0]][1], b, c] {
            check(client, &format!("GETDEL {key}"), &format!("$1; {value}"));
        }
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn a_transaction_aborts_when_the_primary_of_a_watched_key_has_died() {
    let [first, second, third] = Cluster::of_three().embedded();
    let [key] = keys_of(&third);
    let mut clients = [&first, &second].map(resp);
    clients.iter_mut().for_each(|client| check(client, &format!("WATCH {key}"), "+OK"));
    check(&mut resp(&third), &format!("SET {key} 1"), "+OK");
    third.abandon();
    await_all(&[&first, &second], "two replicas of every slot on two nodes", |seen| {
        replicated(seen, 2)
    });
    // The new primary also gets a watch entry for the key, with its own stamps.
    let other = &mut resp(&first);
    check(other, &format!("WATCH {key}"), "+OK");
    for client in &mut clients {
        check(client, &format!("MULTI; DEL {key}; EXEC; GET {key}"), "+OK; +QUEUED; *-1; $1; 1");
    }
    [second, first].into_iter().for_each(Node::stop);
}

#[test]
fn unserved_step_fails_the_command_without_effect() {
    let (node, [own, lost]) = with_lost_slots();
    let client = &mut resp(&node);
    check(client, &format!("SET {own} 1; RENAME {own} {lost}; INCR {own}"), "+OK");
    assert!(client.line().starts_with("-TRYAGAIN_ALONE "));
    client.expect(":2\r\n");
    check(client, &format!("WATCH {own}; MULTI; MSET {lost} 5 {own} 5"), "+OK; +OK; +QUEUED");
    client.send("EXEC\r\n");
    assert!(client.line().starts_with("-TRYAGAIN"));
    check(client, &format!("INCR {own}"), ":3");
    node.stop();
}

#[test]
fn long_transaction_is_forwarded_and_executed() {
    const COUNT: usize = 40_000;
    let nodes = Cluster::of_three().embedded();
    let ([key], client) = (keys_of(&nodes[1]), &mut resp(&nodes[0]));
    check(client, "MULTI", "+OK");
    let commands = vec![format!("INCR {key}"); 1000].join("; ");
    (0..COUNT / 1000).for_each(|_| check(client, &commands, &["+QUEUED"; 1000].join("; ")));
    check(client, "EXEC", &format!("*{COUNT}"));
    (1..=COUNT).for_each(|count| assert_eq!(client.line(), format!(":{count}")));
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn large_values_count_toward_the_forwarded_reply_limit() {
    let nodes = Cluster::of_three().embedded();
    let ([key], client) = (keys_of(&nodes[1]), &mut resp(&nodes[0]));
    check(client, &format!("SETRANGE {key} 999999 x"), ":1000000");
    let refusal = "-ERR the reply would exceed 64 MiB: read less at once, or raise --memory";
    check(client, &format!("MGET{}", format!(" {key}").repeat(100)), refusal);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn an_mset_without_its_last_value_writes_nothing() {
    let nodes = split(Cluster::of_three().embedded());
    let [_, [a], [b]] = nodes.each_ref().map(keys_of);
    let client = &mut resp(&nodes[0]);
    let (mset, queued) = (format!("MSET {a} 1 {b}"), "+OK; +QUEUED");
    let refusal = "-ERR wrong number of arguments for 'mset' command";
    check(client, &mset, refusal);
    check(client, &format!("MULTI; {mset}; EXEC"), &format!("{queued}; {refusal}"));
    check(
        client,
        &format!("WATCH {a}; MULTI; {mset}; EXEC"),
        &format!("+OK; {queued}; *1; {refusal}"),
    );
    check(client, &format!("EXISTS {a} {b}"), ":0");
    nodes.into_iter().for_each(Node::stop);
}

/// Repeats a command until its reply is `expected`.
#[track_caller]
fn await_line(client: &mut Client, command: &str, expected: &str) {
    eventually(command, || {
        client.send(format!("{command}\r\n"));
        let line = client.line();
        (line == expected).then_some(()).ok_or(line)
    });
}

/// Sends commands, waits until they have started, and resets the connection by closing the socket
/// with unread data.
fn send_and_reset(mut client: Client, commands: &str) {
    client.send(format!("PING\r\n{}\r\n", commands.replace("; ", "\r\n")));
    assert_eq!(client.stream.peek(&mut [0]).expect("the node replies"), 1);
}

#[test]
fn multi_step_command_completes_after_its_client_disconnects() {
    let nodes = split(Cluster::of_three().embedded());
    let [[c], [a], [b]] = nodes.each_ref().map(keys_of);
    let other = &mut resp(&nodes[0]);
    for _ in 0..10 {
        let mut client = resp(&nodes[0]);
        check(&mut client, &format!("WATCH {a}"), "+OK");
        send_and_reset(client, &format!("MULTI; INCR {a}; INCR {b}; EXEC"));
        await_line(other, &format!("EXISTS {a} {b}"), ":2");
        send_and_reset(resp(&nodes[0]), &format!("RENAME {a} {c}"));
        await_line(other, &format!("EXISTS {a}"), ":0");
        check(other, &format!("DEL {b} {c}"), ":2");
        send_and_reset(resp(&nodes[0]), &format!("MSETNX {a} 1 {b} 1"));
        await_line(other, &format!("EXISTS {a} {b}"), ":2");
        check(other, &format!("DEL {a} {b}"), ":2");
    }
    other.await_info("connected_clients:1");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn multi_step_command_completes_while_its_client_does_not_read() {
    const COUNT: usize = 8;
    let nodes = split(Cluster::of_three().embedded());
    let [[big], [a], [b]] = nodes.each_ref().map(keys_of);
    let (client, other) = (&mut resp(&nodes[0]), &mut resp(&nodes[0]));
    check(client, &format!("SETRANGE {big} 3999999 x; WATCH {a}"), ":4000000; +OK");
    let reads = format!("GET {big}\r\n").repeat(COUNT);
    client.send(format!("{reads}MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC\r\n"));
    await_line(other, &format!("EXISTS {a} {b}"), ":2");
    (0..COUNT).for_each(|_| assert_eq!(client.bulk().len(), 4_000_000));
    client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n");
    nodes.into_iter().for_each(Node::stop);
}
