//! The memcached listener: its settings, long pipelines, and a cluster that loses nodes.

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Cluster, retry, send};

use crate::cluster::{await_all, await_three_voters, replicated};
use crate::multi_step::{check, keys_of};

fn config(name: &str, join: &[&Node]) -> Settings {
    let mut config = named(name, join);
    config.memcached = config.resp.clone();
    config
}

fn start(name: &str, join: &[&Node]) -> Node {
    Node::start(&config(name, join)).expect("the node starts")
}

fn connect(node: &Node) -> Client {
    Client::connect(&node.memcached()[0])
}

/// Sends a read until it succeeds, and returns the lines before `END`.
fn read_all(client: &mut Client, request: &str) -> Vec<String> {
    retry(20, "the keys are available", || {
        client.send(format!("{request}\r\nmn\r\n"));
        let mut lines: Vec<_> =
            std::iter::repeat_with(|| client.line()).take_while(|line| line != "MN").collect();
        let last = lines.pop().expect("a reply");
        assert!(!lines.iter().any(|line| line.contains("ERROR")), "an error ends the reply");
        if last == "END" {
            return Ok(lines);
        }
        assert!(last.starts_with("SERVER_ERROR "), "{last}");
        Err(last)
    })
}

#[test]
fn flags_versions_and_leases_survive_transfer_and_failover() {
    let first = start("a", &[]);
    let store = |client: &mut Client, numbers: std::ops::Range<u32>| {
        // Unlike `noreply`, `q` shows errors, so a refused write cannot pass for a lost one.
        numbers.for_each(|it| client.send(format!("ms key{it} 1 F{it} q\r\nv\r\n")));
        check(client, "mn", "MN");
    };
    let client = &mut connect(&first);
    store(client, 0..50);
    let [second, third] = ["b", "c"].map(|name| start(name, &[&first]));
    await_all(&[&first, &second, &third], "three nodes", |cluster| replicated(cluster, 3));
    let http = &mut Client::connect(&first.http()[0]);
    await_three_voters(http);
    store(&mut connect(&second), 50..100);

    let request = (0..100).fold("gets".to_owned(), |line, it| format!("{line} key{it}"));
    let before = read_all(client, &request);
    for number in 0..100 {
        let line = &before[2 * number];
        assert!(line.starts_with(&format!("VALUE key{number} {number} 1 ")), "key{number}: {line}");
    }
    let cas = before[0].rsplit(' ').next().unwrap();
    let (_, head, _) = send(http, "GET /v1/keys/key0", "", "");
    assert!(head.contains(&format!("etag: \"{cas}\"")), "{head}");
    let [missing, stale] = keys_of(&third);
    let claims = format!("mg {missing} N200; mg {stale}");
    check(client, &format!("ms {stale} 1; v; md {stale} I; {claims}"), "HD; HD; HD W; HD X W");
    assert_eq!(send(http, &format!("POST /v1/keys/{missing}:fill-lease"), "", "").0, 202);

    third.abandon();
    assert_eq!(read_all(client, &request), before);
    check(client, &claims, "HD Z; HD Z X");
    await_all(&[&first, &second], "two nodes", |cluster| replicated(cluster, 2));
    check(client, &format!("cas key0 0 0 1 {cas}; w; flush_all"), "STORED; OK");
    assert!(read_all(&mut connect(&second), &request).is_empty());

    // Without a quorum, each command gets exactly one error unless it has `noreply`.
    let [one, other, silent, quiet] = keys_of(&second);
    second.abandon();
    client.send(format!("delete {silent} noreply\r\nmd {quiet} q\r\nget {one} {other}\r\nmn\r\n"));
    for line in [client.line(), client.line()] {
        assert!(line.starts_with("SERVER_ERROR "), "{line}");
    }
    client.expect("MN\r\n");
    first.abandon();
}

#[test]
fn pipeline_is_read_before_its_client_reads_replies() {
    let node = start("a", &[]);
    let (client, key) = (&mut connect(&node), "k".repeat(250));
    client.send(format!("mg {key} k\r\n").repeat(60_000) + "quit\r\n");
    assert!(client.rest() == format!("EN k{key}\r\n").repeat(60_000));
    let (_, _, metrics) = send(&mut Client::connect(&node.http()[0]), "GET /metrics", "", "");
    assert!(metrics.contains("ringhold_requests_total{protocol=\"memcached\"} 60000"));
}

#[test]
fn unlock_does_not_overtake_a_write_without_a_reply() {
    let nodes = Cluster::of_three().embedded_with(|it| it.memcached = it.resp.clone());
    let ([lock], [data]) = (keys_of(&nodes[0]), keys_of(&nodes[1]));
    let (holder, next) = (&mut connect(&nodes[0]), &mut connect(&nodes[1]));
    let padding = "x".repeat(500_000);
    for flags in 0..100 {
        check(holder, &format!("add {lock} 0 0 1; 1"), "STORED");
        holder.send(format!(
            "set {data} {flags} 0 500000 noreply\r\n{padding}\r\ndelete {lock} noreply\r\n"
        ));
        while !read_all(next, &format!("get {lock}")).is_empty() {}
        check(next, &format!("mg {data} f"), &format!("HD f{flags}"));
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn listener_needs_its_own_port_and_a_password_on_a_public_address() {
    let mut config = config("a", &[]);
    config.resp = vec!["127.0.0.2:9".parse().unwrap()];
    for (address, reason) in [("192.0.2.1:9", "no password"), ("127.0.0.2:9", "used by `resp`")] {
        config.memcached = vec![address.parse().unwrap()];
        let error = config.check().unwrap_err();
        assert_eq!(error.setting, "memcached");
        assert!(error.reason.contains(reason), "{error}");
    }
}

#[test]
fn refused_set_removes_the_old_value_on_its_primary() {
    let with_limit = |name, join: &[&Node], len| {
        let mut config = config(name, join);
        config.value_len_max = Some(len);
        Node::start(&config).expect("the node starts")
    };
    let first = with_limit("a", &[], 200_000);
    let second = with_limit("b", &[&first], 100_000);
    await_all(&[&first, &second], "an even share each", |cluster| replicated(cluster, 2));
    let ([near], [far], client) = (keys_of(&first), keys_of(&second), &mut connect(&first));
    let too_large = "SERVER_ERROR object too large for cache";
    for (key, len) in [(&near, 200_001), (&far, 200_001), (&far, 100_001)] {
        let (old, value) = (format!("ms {key} 1; v"), "v".repeat(len));
        check(client, &format!("{old}; set {key} 0 0 {len} noreply; {value}; mg {key}"), "HD; EN");
        check(
            client,
            &format!("{old}; ms {key} {len}; {value}; mg {key}"),
            &format!("HD; {too_large}; EN"),
        );
    }

    let (http, value) = (&mut Client::connect(&first.http()[0]), "v".repeat(90_000));
    assert_eq!(send(http, "PUT /v1/ns/default", "", r#"{"quota":"4MiB","eviction":false}"#).0, 200);
    let full = "SERVER_ERROR out of memory storing object";
    for key in [near, far] {
        check(client, &format!("ms {key} 1; v"), "HD");
        assert!((0..500).any(|number| {
            client.send(format!("ms {{{key}}}{number} 50000\r\n{value:.50000}\r\n"));
            client.line() == full
        }));
        check(
            client,
            &format!("replace {key} 0 0 90000; {value}; mg {key}"),
            &format!("{full}; HD"),
        );
        check(client, &format!("set {key} 0 0 90000; {value}; mg {key}"), &format!("{full}; EN"));
    }
}
