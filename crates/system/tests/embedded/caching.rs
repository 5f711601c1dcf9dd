//! Tests compression, nearest reads and early refresh on real nodes.

use ringhold::Node;
use ringhold_testkit::{Cluster, eventually, send};
use serde_json::{Value, json};

use crate::cluster::{await_all, replicated, start};
use crate::cross_slot::configure;
use crate::routing::{http, resp};

pub(crate) fn metric(node: &Node, name: &str) -> f64 {
    let (.., text) = send(&mut http(node), "GET /metrics", "", "");
    let value = text.lines().find_map(|it| it.strip_prefix(&format!("ringhold_{name} ")));
    value.expect("the metric exists").parse().expect("a metric is a number")
}

fn page(number: usize) -> String {
    format!("<li><a-href=/products/{number}>Product-{number}</a></li>").repeat(8)
}

#[test]
fn joining_node_compresses_what_it_receives_and_serves_it_as_a_backup() {
    let nodes = [start("a", &[])];
    let (first, count) = (&nodes[0], 300);
    let writer = &mut resp(first);
    (0..count).for_each(|it| assert_eq!(writer.request(&format!("SET k{it} {}", page(it))), "+OK"));
    let report = || {
        serde_json::from_str::<Value>(
            &send(&mut http(first), "GET /v1/ns/default/memory", "", "").2,
        )
        .unwrap()
    };
    assert!(report()["compression_estimated_bytes"].as_u64() > Some(0));
    configure(&nodes, r#"{"compression":"zstd","reads":"nearest"}"#, "nearest");
    eventually("the old entries are compressed", || report()["compression_estimated_bytes"] == 0);
    assert!(report()["compression_saved_bytes"].as_u64() > report()["total"]["bytes"].as_u64());

    let second = start("b", &[first]);
    await_all(&[first, &second], "two replicas", |it| replicated(it, 2));
    assert!(metric(&second, "compression_saved_bytes") > 200.0 * count as f64);
    let (reader, web) = (&mut resp(&second), &mut http(&second));
    for number in 0..20 {
        // A backup forwards reads while a heartbeat is late.
        eventually("no read is forwarded", || {
            let before = metric(&second, "forwarded_requests_total");
            assert_eq!(reader.request(&format!("GET k{number}")), page(number));
            assert_eq!(
                reader.request(&format!("MGET k{number} k99 none")),
                json!([page(number), page(99), null])
            );
            assert_eq!(send(web, &format!("GET /v1/keys/k{number}"), "", "").2, page(number));
            metric(&second, "forwarded_requests_total") <= before
        });
        eventually("the primary counts the reads", || {
            writer.request(&format!("OBJECT FREQ k{number}")) != 0
        });
    }
    assert!(metric(&second, "replica_reads_total") > 0.0);
}

#[test]
fn one_client_of_the_cluster_refreshes_an_entry() {
    let nodes = Cluster::of_three().embedded();
    configure(&nodes, r#"{"early_refresh":["page:"],"reads":"nearest"}"#, "page:");
    // The entry is due for an hour, so that the test needs no timing.
    assert_eq!(
        send(&mut http(&nodes[0]), "PUT /v1/keys/page:1?ttl=1ms&stale_for=1h", "", "old").0,
        201
    );
    let mut clients = nodes.each_ref().map(resp);
    let mut miss_count = 0;
    eventually("a read misses", || {
        for client in &mut nodes.each_ref().map(resp) {
            miss_count += usize::from(client.request("MGET page:1 other")[0].is_null());
        }
        miss_count > 0
    });
    assert_eq!(miss_count, 1);
    let fills = clients.each_mut().map(|it| it.request("SET page:1 new EX 900 NX"));
    assert_eq!(json!(fills), json!(["+OK", null, null]));
}

#[test]
fn bad_settings_change_nothing() {
    let node = start("a", &[]);
    for body in [
        r#"{"compression":"lz4"}"#,
        r#"{"compression":"zstd","early_refresh":[""]}"#,
        r#"{"compression":"zstd","early_refresh":["page:*"]}"#,
        r#"{"compression":"zstd","reads":"nearest","ack":"relaxed"}"#,
    ] {
        assert_eq!(send(&mut http(&node), "PUT /v1/ns/default", "", body).0, 400, "{body}");
    }
    assert!(!send(&mut http(&node), "GET /v1/ns/default", "", "").2.contains("zstd"));
}

#[test]
fn compression_stays_on_while_the_raw_entries_would_not_fit() {
    let nodes = [start("a", &[])];
    configure(&nodes, r#"{"compression":"zstd","eviction":false}"#, "zstd");
    let (client, value) = (&mut resp(&nodes[0]), page(1).repeat(30));
    let turn_off = || {
        send(
            &mut http(&nodes[0]),
            "PUT /v1/ns/default",
            "",
            r#"{"compression":"off","eviction":false}"#,
        )
        .0
    };
    (0..8000).for_each(|it| assert_eq!(client.request(&format!("SET k{it} {value}")), "+OK"));
    assert_eq!(turn_off(), 507);
    assert_eq!(client.request("FLUSHDB"), "+OK");
    assert_eq!(turn_off(), 200);
}
