//! Tests the runs of pipelines in a database with full isolation. The simulator checks their order.

use ringhold::Node;
use ringhold_testkit::{Cluster, eventually};

use crate::caching::metric;
use crate::cluster::start;
use crate::cross_slot::{configure, replies};
use crate::multi_step::check;
use crate::routing::resp;

fn isolated() -> [Node; 3] {
    let nodes = Cluster::of_three().embedded();
    configure(&nodes, r#"{"isolation":"full","colocation":{"learning":false}}"#, "full");
    nodes
}

/// Returns `command` for each of `count` keys, whose number replaces `#`.
fn for_keys(count: usize, command: &str) -> String {
    Vec::from_iter((0..count).map(|idx| command.replace('#', &idx.to_string()))).join("; ")
}

#[test]
fn pipeline_across_slots_gets_the_replies_of_one_node() {
    let (alone, nodes) = (start("alone", &[]), isolated());
    let sets = for_keys(20, "SET k# #");
    let gets = for_keys(20, "GET k#");
    for case in [
        format!("{sets}; {gets}; MGET k1 x k2; DEL k3 k4 x; MSET k5 a k6; EXISTS k3 k5; {gets}"),
        format!("{sets}; LPUSH k1 x; INCRBY k2 x; GET; NOSUCH k3; SET k4 v XX NX; {gets}"),
        format!("{sets}; SELECT 1; {gets}; SET k1 other; SELECT 0; {gets}"),
        format!("{sets}; MULTI; {}; EXEC; {gets}", for_keys(5, "INCR k#")),
        format!("{sets}; CLIENT REPLY SKIP; INCR k1; INCR k2; GET {}; {gets}", "k".repeat(60_000)),
        for_keys(20, "RPUSH l# a b; EXPIRE l# 100; LPOP l#; LRANGE l# 0 -1; DEL l#"),
        format!("{}; {}", for_keys(3000, "HSET h# f #"), for_keys(3000, "HGETALL h#")),
        // The replies are too long for one request to a primary, and then for one run.
        format!(
            "{}; MGET {}",
            for_keys(20, "SETRANGE k# 300000 #"),
            for_keys(20, "k#").replace(';', "")
        ),
        format!("{}; {gets}; INCR n; {gets}", for_keys(20, "SETRANGE k# 500000 #")),
    ] {
        let case = format!("FLUSHALL; {case}");
        assert!(replies(&nodes[0], &case) == replies(&alone, &case), "{case:.300}");
    }
}

#[test]
fn pipeline_takes_one_round_however_many_slots_it_has() {
    let nodes = isolated();
    check(&mut resp(&nodes[0]), "CONFIG SET slowlog-log-slower-than 0", "+OK");
    check(&mut resp(&nodes[0]), "CONFIG SET slowlog-max-len 10000", "+OK");
    let keys = for_keys(50, "{#}").replace(';', "");
    let count_of = |rounds: u32| {
        let note = format!("(slots=50 rounds={rounds} conflicts=0)");
        replies(&nodes[0], "SLOWLOG GET 10000").matches(&note).count()
    };
    replies(&nodes[0], &for_keys(50, "SET {#} v"));
    assert_eq!([1, 2].map(count_of), [1, 0], "the writes");

    let client = &mut resp(&nodes[0]);
    check(client, &format!("EXISTS {keys}"), ":50");
    assert_eq!([1, 2].map(count_of), [1, 1], "a read after a change is validated");
    replies(&nodes[0], &for_keys(50, "STRLEN {#}"));
    assert_eq!([1, 2].map(count_of), [2, 1], "a later read is not");
}

#[test]
fn refused_command_does_not_fail_its_neighbors() {
    let nodes = isolated();
    let client = &mut resp(&nodes[0]);
    check(client, "ACL SETUSER app on >secret ~k* +@all", "+OK");
    let sets = for_keys(8, "SET k# #");
    let denied = replies(&nodes[0], &format!("AUTH app secret; {sets}; SET other v; {sets}"));
    let accepted = "+OK\r\n".repeat(9);
    assert_eq!(denied, format!("{accepted}-NOPERM No permissions to access a key\r\n{accepted}"));
    check(client, "EXISTS other", ":0");

    configure(&nodes, r#"{"quota":"4MiB","eviction":false}"#, "4194304");
    let writes = for_keys(8, "SETRANGE big# 5000000 x; INCR n#");
    let outcomes = replies(&nodes[0], &writes);
    let kinds = String::from_iter(outcomes.lines().map(|line| &line[..1]));
    assert_eq!(kinds, format!("{}+", "-:".repeat(8)), "{outcomes}");
}

#[test]
fn commands_of_a_run_are_counted_and_notify_in_order() {
    let nodes = isolated();
    replies(&nodes[0], &for_keys(20, "SET k# v; LPUSH k# v"));
    let info = replies(&nodes[0], "INFO everything");
    assert!(
        info.contains("cmdstat_set:calls=20,") && info.contains("WRONGTYPE:count=20"),
        "{info}"
    );

    check(&mut resp(&nodes[0]), "CONFIG SET notify-keyspace-events E$", "+OK");
    let subscriber = &mut resp(&nodes[0]);
    subscriber.request("SUBSCRIBE __keyevent@0__:set");
    replies(&nodes[0], &for_keys(20, "SET k# v"));
    for idx in 0..20 {
        assert_eq!([(); 7].map(|()| subscriber.line())[6], format!("k{idx}"));
    }
}

#[test]
fn run_does_not_delete_the_element_of_a_woken_client() {
    let nodes = isolated();
    // A client counts as blocked before its key's primary knows of it.
    let has_waiter = || nodes.iter().any(|node| metric(node, "key_waiters") > 0.0);
    for round in 0..50 {
        eventually("the last client has left", || !has_waiter());
        let waiter = &mut resp(&nodes[round % 3]);
        waiter.send(format!("BLPOP q{round} 5\r\n"));
        eventually("the primary has the waiter", has_waiter);
        replies(&nodes[0], &format!("RPUSH q{round} x; DEL q{round}; {}", for_keys(6, "SET k# v")));
        assert_eq!(waiter.line(), "*2");
    }
}
