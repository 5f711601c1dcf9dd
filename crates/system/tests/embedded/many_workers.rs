//! Tests nodes whose workers share the replication traffic and the shards of scripts.

use ringhold::Node;
use ringhold_testkit::embedded::named;

use crate::cluster::{await_all, replicated};
use crate::multi_step::check;
use crate::routing::resp;

fn start(name: &str, join: &[&Node]) -> Node {
    let mut settings = named(name, join);
    settings.threads = 8;
    Node::start(&settings).expect("the node starts")
}

#[test]
fn backups_have_every_pipelined_write_and_counts_follow_a_failover() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    let keys = Vec::from_iter((0..500).map(|it| format!("k{it}")));
    let pipeline = String::from_iter(keys.iter().map(|key| format!("INCR {key}\r\n")));
    for round in 1..=20 {
        resp([&first, &second][round % 2]).check(&pipeline, &format!(":{round}\r\n").repeat(500));
    }
    let (client, keys) = (&mut resp(&first), keys.join(" "));
    let reads = format!("EXISTS {keys} k0 none; TOUCH none {keys}; DBSIZE; MGET none {keys}");
    let replies = format!(":501; :500; :500; *501; $-1{}", "; $2; 20".repeat(500));
    check(client, &reads, &replies);
    second.abandon();
    check(client, &reads, &replies);
}

#[test]
fn scripts_that_lock_undeclared_keys_in_any_order_are_atomic() {
    let node = start("a", &[]);
    let script = "local n = redis.pcall('incr', 'k' .. ARGV[1]) \
                  for i = 1, 7 do assert(redis.pcall('incr', 'k' .. (ARGV[1] + i) % 8) == n) end return 1";
    std::thread::scope(|scope| {
        for first in 0..8 {
            let (mut client, command) = (resp(&node), format!("EVAL \"{script}\" 0 {first}"));
            scope.spawn(move || {
                for count in 1..=150 {
                    check(&mut client, &command, ":1");
                    let transaction = format!("MULTI; INCR own{first}; {command}; EXEC");
                    check(
                        &mut client,
                        &transaction,
                        &format!("+OK; +QUEUED; +QUEUED; *2; :{count}; :1"),
                    );
                }
            });
        }
        let counts = "EVAL \"return redis.call('info', 'keyspace'):find('keys=[1-7],')\" 0";
        let client = &mut resp(&node);
        (0..300).for_each(|_| check(client, counts, "$-1"));
    });
    check(&mut resp(&node), "GET k3", "$4; 2400");
}
