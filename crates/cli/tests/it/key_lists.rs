//! The lists of keys of the memcached protocol, on one node and on three.

use std::collections::BTreeSet;

use ringhold_testkit::server::Server;
use ringhold_testkit::{Client, Cluster, free_address};

/// Several pages on each node.
const KEY_COUNT: usize = 2000;
const EXPIRES_AT: u64 = 2_000_000_000;

/// Returns the lines of a reply before its `END`.
fn list(client: &mut Client, request: &str) -> Vec<String> {
    client.send(format!("{request}\r\n"));
    let mut lines = Vec::new();
    loop {
        // A line of `metadump` ends without a carriage return.
        lines.extend(client.line().split('\n').map(str::to_owned));
        assert!(!lines.iter().any(|it| it.contains("ERROR")), "{request}: {lines:?}");
        if lines.pop_if(|it| it == "END").is_some() {
            return lines;
        }
    }
}

fn check(node: &Server, memcached: &str) {
    assert_eq!(node.pipeline(KEY_COUNT, |idx| format!("SET key:{idx} value")), KEY_COUNT);
    node.command(&format!("SET timed v EXAT {EXPIRES_AT}"));
    node.command(r#"SET "two words\r\nEND" v"#);
    node.command(&format!("SET {} v", "k".repeat(251)));
    node.command("RPUSH list v");
    let client = &mut Client::connect(memcached);
    assert_eq!(list(client, "stats items")[0], format!("STAT items:1:number {}", KEY_COUNT + 4));
    assert!(list(client, "stats slabs").contains(&"STAT 1:total_pages 1".to_owned()));

    let mut lines = list(client, "stats cachedump 1 0");
    let timed = Vec::from_iter(lines.extract_if(.., |it| it.contains("timed")));
    let expected: BTreeSet<_> =
        (0..KEY_COUNT).map(|idx| format!("ITEM key:{idx} [5 b; 0 s]")).collect();
    assert_eq!((lines.len(), BTreeSet::from_iter(lines)), (KEY_COUNT, expected));
    let expires_at: u64 = timed[0].split(' ').nth(4).unwrap().parse().unwrap();
    assert!(expires_at.abs_diff(EXPIRES_AT) <= 1, "{timed:?}");
    assert_eq!(list(client, "stats cachedump 1 1000").len(), 1000);

    let lines = list(client, "lru_crawler metadump all");
    assert_eq!(lines.len(), KEY_COUNT + 2);
    assert!(lines.iter().any(|it| it.starts_with("key=two%20words%0D%0AEND exp=-1 la=0 cas=")));

    // A list takes its place in a pipeline.
    client
        .send("set new 0 0 1 noreply\r\nv\r\nstats cachedump 2 0\r\nlru_crawler metadump 2,3\r\n");
    client.expect("END\r\nEND\r\n");
    client.check("stats cachedump 1\r\n", "CLIENT_ERROR");
    client.line();
    assert_eq!(list(client, "lru_crawler metadump 2,1\r\nmn").len(), KEY_COUNT + 3);
    client.expect("MN\r\n");
}

#[test]
fn lone_node_lists_its_keys() {
    let memcached = free_address();
    check(&Server::start("a", &["--memcached", &memcached]), &memcached);
}

#[test]
fn any_node_lists_the_keys_of_the_cluster() {
    let [first, _second] = Cluster::of_two().joined(&[]);
    let memcached = free_address();
    let third = Server::start("c", &["--join", &first.peer, "--memcached", &memcached]);
    third.await_ready();
    check(&first, &memcached);
}
