//! Tests that commands with connection or server state behave on `--resp` as on a single server,
//! whichever nodes hold the keys.

use ringhold::Node;
use ringhold_testkit::{Client, Cluster, eventually};

use crate::multi_step::{check, keys_of};
use crate::routing::{resp, with_lost_slots};
use crate::start;

/// Returns the value of a field of `INFO`.
fn field(client: &mut Client, name: &str) -> Option<String> {
    let prefix = format!("{name}:");
    client.info().lines().find_map(|line| line.strip_prefix(&prefix).map(str::to_owned))
}

/// Runs `script` on one node of three, with `@a` and `@b` replaced by keys of every pair of nodes.
fn check_with_any_keys(script: &[(&str, &str)]) {
    let nodes = Cluster::of_three().embedded();
    let keys = nodes.each_ref().map(keys_of::<2>);
    for (a, b) in keys.iter().flat_map(|[a, _]| keys.iter().map(move |[_, b]| (a, b))) {
        let client = &mut resp(&nodes[0]);
        let (commands, lines): (Vec<_>, Vec<_>) = script.iter().copied().unzip();
        check(client, &commands.join("; ").replace("@a", a).replace("@b", b), &lines.join("; "));
        check(&mut resp(&nodes[0]), "FLUSHALL", "+OK");
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn connection_commands_in_a_transaction_apply_to_the_client() {
    check_with_any_keys(&[
        ("MULTI; SET @a 0; SELECT 1; SET @b 1", "+OK; +QUEUED; +QUEUED; +QUEUED"),
        ("SELECT 99; CLIENT SETNAME n; INCR @b", "+QUEUED; +QUEUED; +QUEUED"),
        ("EXEC", "*6; +OK; +OK; +OK; -ERR DB index is out of range; +OK; :2"),
        ("GET @b; EXISTS @a; CLIENT GETNAME", "$1; 2; :0; $1; n"),
        ("WATCH @a; MULTI; SELECT 2; INCR @a; INCR @b", "+OK; +OK; +QUEUED; +QUEUED; +QUEUED"),
        ("EXEC; INCR @a; INCR @b", "*3; +OK; :1; :1; :2; :2"),
        ("WATCH @a; INCR @a; MULTI; SELECT 3; INCR @b", "+OK; :3; +OK; +QUEUED; +QUEUED"),
        ("EXEC; INCR @b", "*-1; :3"),
        ("CLIENT REPLY OFF; MULTI; SELECT 1; INCR @b; EXEC; CLIENT REPLY ON; INCR @b", "+OK; :4"),
        ("MULTI; CONFIG GET timeout; EXISTS @a; WAITAOF 0 9 0", "+OK; +QUEUED; +QUEUED; +QUEUED"),
        ("EXEC", "*3; *2; $7; timeout; $1; 0; :0; *2; :0; :0"),
        ("MULTI; SELECT 2; FLUSHDB; EXEC; DBSIZE", "+OK; +QUEUED; +QUEUED; *2; +OK; +OK; :0"),
        ("SELECT 1; DBSIZE; SELECT 0; DBSIZE", "+OK; :1; +OK; :1"),
    ]);
}

#[test]
fn wait_in_a_transaction_counts_the_backups_without_blocking() {
    let nodes = Cluster::of_three().embedded();
    let client = &mut resp(&nodes[0]);
    for [key] in nodes.each_ref().map(keys_of) {
        // After a stall of the host, the count is 0 until the replicas are rebuilt.
        eventually("every slot has one backup", || {
            let commands = format!("MULTI; EXISTS {key}; WAIT 9 0; EXEC");
            check(client, &commands, "+OK; +QUEUED; +QUEUED; *2; :0");
            client.line() == ":1"
        });
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn hello_in_a_transaction_changes_the_later_replies() {
    let nodes = Cluster::of_three().embedded();
    let [[a], [b], [c]] = nodes.each_ref().map(keys_of);
    for (one, other) in [(&a, &a), (&b, &b), (&b, &c)] {
        let client = &mut resp(&nodes[0]);
        let commands = format!("MULTI; GET {one}; HELLO 3 SETNAME n; GET {other}; EXEC");
        check(client, &commands, "+OK; +QUEUED; +QUEUED; +QUEUED; *3; $-1; %7");
        while client.line() != "*0" {}
        check(client, &format!("GET {one}; CLIENT GETNAME"), "_; _; $1; n");
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn commands_with_several_keys_work_across_nodes() {
    check_with_any_keys(&[
        ("MSETEX 2 @a 1 @b 2 XX; MSETEX 2 @a 1 @b 2 NX EXAT 2800000000", ":0; :1"),
        ("EXPIRETIME @b", ":2800000000"),
        ("MSETEX 2 @a 3 @b 4 NX; MSETEX 2 @a 3 @b 4 XX KEEPTTL; PERSIST @a", ":0; :1; :1"),
        // The conditions bracket the TTL without depending on the time that has passed.
        ("MSETEX 2 @a 3 @b 4 EX 1000; EXPIRE @b 900 GT; EXPIRE @b 1001 LT", ":1; :0; :0"),
        ("EXPIRE @a 900 GT; EXPIRE @a 1001 LT", ":0; :0"),
        ("MSETEX 2 @a 1 @b 2 NX EX 0", "-ERR invalid expire time in 'msetex' command"),
        ("MSETEX 3 @a 1 @b 2", "-ERR syntax error"),
        ("MSETEX 0 @a 1", "-ERR invalid numkeys value or out of range"),
        ("MULTI; MSETEX 2 @a ohmytext @b mynewtext; LCS @a @b LEN", "+OK; +QUEUED; +QUEUED"),
        (
            "EXEC; TTL @b; LCS @a @b; LCS @a @b NOW",
            "*2; :1; :6; :-1; $6; mytext; -ERR syntax error",
        ),
        (
            "LCS @a @b IDX MINMATCHLEN 4",
            "*4; $7; matches; *1; *2; *2; :4; :7; *2; :5; :8; $3; len; :6",
        ),
        (
            "EXPIREAT @a 2800000000; MOVE @a 1; MOVE @a 1; SELECT 1; EXPIRETIME @a",
            ":1; :1; :0; +OK; :2800000000",
        ),
        (
            "SET @b x; MOVE @b 0; MOVE @b 1",
            "+OK; :0; -ERR source and destination objects are the same",
        ),
        (
            "DELEX @b IFEQ y; DELEX @b IFNE x; DELEX @b IFNE y; DELEX @b; DELEX @a",
            ":0; :0; :1; :0; :1",
        ),
        (r#"SET @b "Hello world"; DIGEST @b; DIGEST @a"#, "+OK; $16; b6acb9d84a38ff74; $-1"),
        ("DELEX @b IFDNE b6acb9d84a38ff74; DELEX @b IFDEQ B6ACB9D84A38FF74", ":0; :1"),
        ("DELEX @b IFDEQ b6", "-ERR must be exactly 16 hexadecimal characters"),
    ]);
}

#[test]
fn info_counts_the_keys_of_all_nodes() {
    let [first, second, third] = Cluster::of_three().embedded();
    let client = &mut resp(&first);
    for number in 0..90 {
        let ttl = if number < 7 { " EX 1000" } else { "" };
        check(client, &format!("SET k{number} v{ttl}"), "+OK");
    }
    for node in [&first, &second, &third] {
        let counts = field(&mut resp(node), "db0").expect("the database has keys");
        let ttl_ms = counts.strip_prefix("keys=90,expires=7,avg_ttl=").expect(&counts);
        assert!((900_000..=1_000_000).contains(&ttl_ms.parse().expect("a number")), "{counts}");
    }
    for (count, node) in (90..).zip([&first, &second, &third]) {
        let [key] = keys_of(node);
        let lines = format!("MULTI; INFO keyspace; ECHO v; SET {{{key}}}new v; EXEC");
        check(client, &lines, "+OK; +QUEUED; +QUEUED; +QUEUED; *3");
        let text = client.bulk();
        assert!(text.contains(&format!("keys={count},")) && !text.contains("partial"), "{text}");
        assert_eq!(client.bulk(), "v");
        client.check("", "+OK\r\n");
    }
    [first, second, third].into_iter().for_each(Node::abandon);
}

#[test]
fn info_is_marked_partial_while_a_primary_does_not_reply() {
    let (node, _) = with_lost_slots();
    assert_eq!(field(&mut resp(&node), "ringhold_keyspace_partial").as_deref(), Some("1"));
    node.abandon();
}

#[test]
fn pause_and_no_touch_reach_the_other_nodes() {
    let nodes = Cluster::of_three().embedded();
    let ([key], [mut admin, mut client, _]) = (keys_of(&nodes[1]), nodes.each_ref().map(resp));
    check(&mut admin, &format!("SET {key} 1; CLIENT NO-TOUCH ON; GET {key}"), "+OK; +OK; $1; 1");
    check(&mut admin, &format!("OBJECT FREQ {key}; CLIENT PAUSE 60000 WRITE"), ":0; +OK");
    client.send(format!("PING\r\nINCR {key}\r\n"));
    assert_eq!(client.line(), "+PONG");
    check(&mut admin, &format!("GET {key}; CLIENT UNPAUSE"), "$1; 1; +OK");
    assert_eq!(client.line(), ":2");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn pause_of_writes_holds_no_command_that_waits_for_something_else() {
    let nodes = Cluster::of_three().embedded();
    let client = &mut resp(&nodes[0]);
    check(client, "CLIENT PAUSE 86400000 WRITE; XREAD BLOCK 10 STREAMS s $", "+OK; *-1");
    check(client, "CONFIG SET maxmemory-policy allkeys-lru; ACL SETUSER u on", "+OK; +OK");
    check(client, "CLIENT UNPAUSE", "+OK");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn wait_ends_once_there_is_a_backup() {
    let first = crate::cluster::start("a", &[]);
    let mut client = resp(&first);
    client.send("WAIT 1 0\r\n");
    resp(&first).await_info("blocked_clients:1");
    let second = crate::cluster::start("b", &[&first]);
    assert_eq!(client.line(), ":1");
    [first, second].into_iter().for_each(Node::abandon);
}

#[test]
fn commands_of_a_client_that_closes_without_reading_all_run() {
    let nodes = Cluster::of_three().embedded();
    let request =
        |it| format!("SET a{it} 1\r\nPUBLISH c 1\r\nMULTI\r\nSET b{it} 1\r\nDEL c{it}\r\nEXEC\r\n");
    resp(&nodes[0]).send(String::from_iter((0..10).map(request)));
    let client = &mut resp(&nodes[1]);
    eventually("all keys are stored", || client.request("DBSIZE") == 20);
    eventually("the session ends", || {
        client.send("CLIENT LIST\r\n");
        client.bulk().lines().count() == 1
    });
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn killed_client_leaves_the_list_at_once() {
    let node = start();
    let (mut admin, mut victim) = (resp(&node), resp(&node));
    check(&mut victim, "CLIENT SETNAME victim", "+OK");
    check(&mut admin, "CLIENT KILL TYPE normal; CLIENT KILL TYPE normal; CLIENT LIST", ":1; :0");
    assert!(!admin.bulk().contains("victim"));
    assert_eq!(victim.rest(), "");
    node.stop();
}

#[test]
fn resetstat_zeroes_every_counter() {
    let node = start();
    let client = &mut resp(&node);
    check(client, "SET k v PX 1", "+OK");
    client.await_info("expired_keys:1");
    check(
        client,
        "GET k; GET; CONFIG RESETSTAT",
        "$-1; -ERR wrong number of arguments for 'get' command; +OK",
    );
    for name in ["expired_keys", "keyspace_misses", "total_error_replies"] {
        assert_eq!(field(client, name).as_deref(), Some("0"), "{name}");
    }
    node.stop();
}

#[test]
fn eviction_policy_is_set_on_every_node_but_not_inside_a_transaction() {
    let nodes = Cluster::of_three().embedded();
    let [mut one, mut other, _] = nodes.each_ref().map(resp);
    let (get, set) = ("CONFIG GET maxmemory-policy", "CONFIG SET maxmemory-policy volatile-lru");
    check(&mut one, &format!("MULTI; {set}; EXEC"), "+OK; +QUEUED; *1");
    assert!(one.line().starts_with("-ERR CONFIG SET inside MULTI"));
    check(&mut one, get, "*2; $16; maxmemory-policy; $12; volatile-lfu");
    check(&mut one, &format!("{set} maxmemory 99999999"), "+OK");
    check(&mut other, get, "*2; $16; maxmemory-policy; $12; volatile-lru");
    assert_eq!(field(&mut one, "maxmemory").as_deref(), Some("99999999"));
    assert_ne!(field(&mut other, "maxmemory").as_deref(), Some("99999999"));
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn transaction_of_huge_floats_is_refused_and_one_of_ordinary_floats_is_not() {
    let nodes = Cluster::of_three().embedded();
    let client = &mut resp(&nodes[0]);
    for (increment, reply) in [("1e4932", "-EXECABORT"), ("0.5", "*20000")] {
        let commands = (0..20_000).map(|idx| format!("INCRBYFLOAT {{a}}{idx} {increment}\r\n"));
        client.send(format!("MULTI\r\n{}EXEC\r\n", commands.collect::<String>()));
        (0..=20_000).for_each(|_| assert!(client.line().starts_with('+')));
        assert!(client.line().starts_with(reply), "{increment}");
    }
    nodes.into_iter().for_each(Node::stop);
}
