//! Tests Lua scripts in a cluster: forwarding, the shared script cache and the slot rules.

use ringhold::Node;
use ringhold_testkit::{Client, Cluster, eventually};

use crate::cluster::{await_all, replicated, start};
use crate::multi_step::{check, keys_of};
use crate::routing::resp;

/// Returns a script that adds `step` to its key, and the script's digest.
fn adder(client: &mut Client, step: u32) -> (String, String) {
    let code = format!("\"return redis.call('incrby', KEYS[1], {step})\"");
    client.send(format!("EVAL \"return redis.sha1hex(ARGV[1])\" 0 {code}\r\n"));
    (code, client.bulk())
}

#[track_caller]
fn check_error(client: &mut Client, command: &str, part: &str) {
    client.send(format!("{command}\r\n"));
    let reply = client.line();
    assert!(reply.starts_with('-') && reply.contains(part), "{command}: {reply}");
}

#[test]
fn scripts_run_on_a_node_that_joins_later() {
    let first = start("a", &[]);
    let old = &mut resp(&first);
    let [forwarded, queued, fetched] = [1, 10, 100].map(|step| {
        let (code, digest) = adder(old, step);
        check(old, &format!("SCRIPT LOAD {code}"), &format!("$40; {digest}"));
        digest
    });
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas", |cluster| replicated(cluster, 2));
    let ([here], [there], new) = (keys_of(&first), keys_of(&second), &mut resp(&second));

    check(old, &format!("EVALSHA {forwarded} 1 {there}; INCR {there}"), ":1; :2");
    let call = format!("EVALSHA {queued} 1 {there}");
    check(old, &format!("MULTI; {call}; {call}; EXEC"), "+OK; +QUEUED; +QUEUED; *2; :12; :22");
    check(new, &format!("EVALSHA {fetched} 1 {there}"), ":122");
    let (code, digest) = adder(old, 1000);
    let commands = format!("MULTI; SCRIPT LOAD {code}; EVALSHA {digest} 1 {there}; EXEC");
    check(old, &commands, &format!("+OK; +QUEUED; +QUEUED; *2; $40; {digest}; :1122"));

    check(new, "SCRIPT FLUSH", "+OK");
    check_error(old, &call, "NOSCRIPT");

    let [first, second] = crate::cross_slot::split([first, second]);
    for rest in [format!("2 {here} {there} x"), format!("1 {there} {here}"), format!("0 {here}")] {
        check_error(
            old,
            &format!("EVAL \"redis.call('get', ARGV[1])\" {rest}"),
            "--cross-slot-transactions allow",
        );
    }
    check_error(old, &format!("EVAL \"redis.call('keys', '*')\" 1 {here}"), "CROSSSLOT");
    [first, second].into_iter().for_each(Node::stop);
}

#[test]
fn backup_has_all_of_a_large_script_and_nothing_of_a_stopped_one() {
    let [first, second, third] = Cluster::of_three().embedded();
    let ([key], client) = (keys_of(&third), &mut resp(&first));
    let fill = "for n = 1, 30000 do redis.call('zadd', KEYS[1], n, n) end";
    check(client, &format!("EVAL \"{fill}\" 1 {key}"), "$-1");
    check(client, "CONFIG SET script-timeout 1", "+OK");
    for (last, cause) in [
        ("while true do end", "--script-timeout"),
        ("redis.call('setrange', 'other', 500000000, 'x')", "max"),
    ] {
        let code = format!("redis.call('zpopmin', KEYS[1], 100) {last}");
        check_error(client, &format!("EVAL \"{code}\" 1 {key}"), cause);
    }
    // The backup applies this only if the rollback has restored the version.
    check(client, &format!("ZADD {key} 0 0"), ":1");
    // This read is long enough to yield on the primary.
    check(client, &format!("ZRANGE {key} 0 -1"), "*30001");
    (0..=30_000).for_each(|number| assert_eq!(client.bulk(), number.to_string()));

    third.abandon();
    await_all(&[&first, &second], "the backup takes over", |seen| replicated(seen, 2));
    check(client, &format!("ZCARD {key}"), ":30001");
    [first, second].into_iter().for_each(Node::stop);
}

#[test]
fn script_kill_reaches_a_node_whose_workers_are_busy() {
    let nodes = Cluster::of_three().embedded();
    let ([key], client) = (keys_of(&nodes[2]), &mut resp(&nodes[0]));
    let endless = format!("EVAL \"redis.call('set', KEYS[1], 1) while true do end\" 1 {key}");
    std::thread::scope(|scope| {
        let script = scope.spawn(|| check_error(client, &endless, "SCRIPT KILL"));
        let mut kills = Vec::new();
        eventually("the script ends", || {
            // A command that arrives before the script counts as long waits behind it.
            kills.push(scope.spawn(|| {
                let operator = &mut resp(&nodes[1]);
                operator.send("SCRIPT KILL\r\n");
                operator.line()
            }));
            script.is_finished()
        });
        assert!(kills.into_iter().any(|kill| kill.join().unwrap() == "+OK"));
    });
    check(client, &format!("GET {key}"), "$-1");
    nodes.into_iter().for_each(Node::stop);
}
