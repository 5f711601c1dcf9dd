//! Tests that writes wait for replication and buffer space instead of failing, and that a
//! transaction's replicated size is bounded.

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_testkit::{Client, Cluster};

use crate::cluster::{await_all, replicated};
use crate::memory_pressure::cache;
use crate::multi_step::{check, keys_of};
use crate::routing::resp;

const MIB: usize = 1 << 20;

fn set_large(client: &mut Client, key: &str) {
    let value = "v".repeat(MIB);
    client.send(format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${MIB}\r\n{value}\r\n", key.len()));
}

/// Writes 1 MiB values from 30 clients at once, and asserts that every write succeeds.
fn check_concurrent_writes(nodes: &[Node]) {
    std::thread::scope(|scope| {
        for (number, node) in nodes.iter().cycle().take(30).enumerate() {
            scope.spawn(move || {
                let mut client = resp(node);
                for round in 0..3 {
                    set_large(&mut client, &format!("k{number}-{round}"));
                    assert_eq!(client.line(), "+OK");
                }
            });
        }
    });
}

fn small(name: &str, join: &[&Node]) -> Node {
    let settings = Settings { memory: 32 << 20, in_flight_len_max: 4 * MIB, ..cache(name, join) };
    Node::start(&settings).expect("the node starts")
}

#[test]
fn many_large_writes_succeed_on_one_small_node() {
    let nodes = [small("a", &[])];
    check_concurrent_writes(&nodes);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn many_large_writes_succeed_in_a_small_cluster() {
    let first = small("a", &[]);
    let [second, third] = ["b", "c"].map(|name| small(name, &[&first]));
    let nodes = [first, second, third];
    await_all(&nodes.each_ref(), "three nodes", |seen| replicated(seen, 3));
    check_concurrent_writes(&nodes);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn transaction_may_rewrite_a_value_often_but_not_many_values() {
    let [first, second, third] = Cluster::of_three().embedded();
    let ([key], client) = (keys_of(&third), &mut resp(&first));
    set_large(client, &key);
    check(client, "MULTI", "+OK; +OK");
    (0..100).for_each(|_| check(client, &format!("APPEND {key} y"), "+QUEUED"));
    check(client, "EXEC", "*100");
    (1..=100).for_each(|count| assert_eq!(client.line(), format!(":{}", MIB + count)));

    check(client, "MULTI", "+OK");
    (0..100).for_each(|copy| check(client, &format!("COPY {key} {{{key}}}{copy}"), "+QUEUED"));
    client.send("EXEC\r\n");
    let error = client.line();
    assert!(error.starts_with("-EXECABORT") && error.contains("would write more than"), "{error}");
    check(client, "DBSIZE", ":1");

    third.abandon();
    await_all(&[&first, &second], "the backup takes over", |seen| replicated(seen, 2));
    check(client, &format!("STRLEN {key}"), &format!(":{}", MIB + 100));
    [first, second].into_iter().for_each(Node::stop);
}
