//! The `/metrics` endpoint. `deploy/tests/monitoring.py` checks its syntax with Prometheus.

use ringhold::Node;
use ringhold_testkit::{Cluster, send};

use crate::cluster::poll_until;
use crate::multi_step::{check, keys_of};
use crate::routing::{http, resp, with_lost_slots};
use crate::start;

fn sample(text: &str, name: &str) -> f64 {
    let start = format!("ringhold_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok()).unwrap_or(0.0)
}

#[track_caller]
fn await_at_least(node: &Node, name: &str, value: f64) {
    poll_until(&mut http(node), "GET /metrics", |text| sample(text, name) >= value);
}

#[test]
fn format_follows_the_accept_header() {
    let node = start();
    for (accept, is_open_metrics) in [
        ("*/*", true),
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5", true),
        ("text/plain;q=0", true),
        ("text/plain", false),
        ("application/openmetrics-text; q=0.2, Text/Plain; q=0.3", false),
    ] {
        let (_, head, text) =
            send(&mut http(&node), "GET /metrics", &format!("Accept: {accept}\r\n"), "");
        assert_eq!(head.contains("application/openmetrics-text"), is_open_metrics, "{accept}");
        assert_eq!(text.ends_with("# EOF\n"), is_open_metrics);
        assert_eq!(text.contains("# TYPE ringhold_hits_total counter\n"), !is_open_metrics);
    }
    node.stop();
}

#[test]
fn latency_counts_on_the_clients_node_and_replication_lag_on_the_primary() {
    let [a, b, c] = Cluster::of_three().embedded();
    let [key] = keys_of(&b);
    let latency =
        r#"request_duration_seconds_count{protocol="resp",family="string",access="write"}"#;
    poll_until(&mut http(&b), "GET /metrics", |text| {
        check(&mut resp(&a), &format!("SET {key} v"), "+OK");
        assert!(!text.contains(latency));
        sample(text, "replication_lag_seconds_sum") > 0.0
    });
    await_at_least(&a, latency, 1.0);
    await_at_least(&a, "forwarded_requests_total", 1.0);
    await_at_least(&b, r#"namespace_entries{ns="default"}"#, 1.0);
    await_at_least(&a, r#"cluster_slot_transfers_total{state="completed"}"#, 16_384.0);
    c.abandon();
    await_at_least(&a, "cluster_slot_failovers_total", 1.0);
    [a, b].into_iter().for_each(Node::abandon);
}

#[test]
fn unavailable_slots_show_as_errors_and_as_latency() {
    let (node, [own, lost]) = with_lost_slots();
    assert_eq!(send(&mut http(&node), &format!("GET /v1/keys/{own}"), "", "").0, 404);
    assert_eq!(send(&mut http(&node), &format!("GET /v1/keys/{lost}"), "", "").0, 503);
    let text = send(&mut http(&node), "GET /metrics", "", "").2;
    assert!(text.contains("errors_total{protocol=\"http\",cause=\"not-served\"} 1\n"), "{text}");
    assert!(sample(&text, r#"errors_total{protocol="resp",cause="TRYAGAIN"}"#) >= 1.0);
    assert!(!text.contains("no-such-key"));
    let latency = r#"request_duration_seconds_sum{protocol="http",family="string",access="read"}"#;
    assert!(sample(&text, latency) >= 0.9, "{text}");
    node.abandon();
}
