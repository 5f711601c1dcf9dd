//! Tests the load statistics of nodes and clusters, and the detection and leasing of hot keys.

use ringhold::{ClientError, Node};
use ringhold_testkit::embedded::run;
use ringhold_testkit::{Client, Cluster, eventually, send};
use ringhold_types::slot::Slot;
use serde_json::{Value, json};

use crate::client::{TRANSPORTS, connect_over};
use crate::start;

/// Returns the statistics of the slot of `key`: key count, CPU time in microseconds, bytes received
/// and bytes sent.
fn stats(client: &mut Client, key: &str) -> [i64; 4] {
    let slot = Slot::of_key(key.as_bytes()).number();
    client.check(
        &format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}\r\n"),
        &format!("*1\r\n*2\r\n:{slot}\r\n*8\r\n"),
    );
    ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"].map(|field| {
        assert_eq!(client.bulk(), field);
        client.line()[1..].parse().expect("a number")
    })
}

#[test]
fn slot_stats_show_a_command_that_costs_twice_as_much() {
    let node = start();
    let mut client = Client::connect(&node.resp_cluster()[0]);
    let (rounds, workloads) = (40, [("a", 2000), ("b", 4000)]);
    let run_workloads = |client: &mut Client| {
        for _ in 0..rounds {
            for (key, count) in workloads {
                client.check(&format!("EXISTS{}\r\n", format!(" {key}").repeat(count)), ":0\r\n");
            }
        }
    };
    // The request rate is low enough that every request is sampled.
    run_workloads(&mut client);
    for (key, count) in workloads {
        let len = rounds * (8 + 2 * i64::try_from(count).expect("few"));
        let report = eventually("the bytes are counted", || {
            Some(stats(&mut client, key)).filter(|stats| stats[2] >= len)
        });
        assert_eq!(
            [report[0], report[3]],
            [0, rounds * 4],
            "the slot has no keys and each reply has 4 bytes"
        );
    }
    // CPU time stolen by other virtual machines is charged to the thread. Repeat until that
    // averages out.
    eventually("the CPU times are in proportion", || {
        let [one, other] = workloads.map(|(key, _)| stats(&mut client, key)[1]);
        let is_twice = (3 * one..6 * one).contains(&(2 * other));
        if !is_twice {
            run_workloads(&mut client);
        }
        is_twice.then_some(())
    });
    client.check("CLUSTER SLOT-STATS ORDERBY cpu-usec LIMIT 1\r\n", "*1\r\n*2\r\n");
    assert_eq!(client.line(), format!(":{}", Slot::of_key(b"b").number()));
    node.stop();
}

#[test]
fn hotkeys_route_reports_the_most_requested_keys() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let value = "x".repeat(5000);
    client.check(&format!("SET big {value}\r\nSELECT 1\r\n"), "+OK\r\n+OK\r\n");
    for number in 0..30 {
        client.check(&format!("GET other{number}\r\nGET \"hot\\xff\"\r\n"), "$-1\r\n$-1\r\n");
    }
    let mut http = Client::connect(&node.http()[0]);
    let keys = eventually("the keys are ranked", || {
        let (status, _, body) = send(&mut http, "GET /v1/hotkeys?limit=3", "", "");
        assert_eq!(status, 200, "{body}");
        let keys: Value = serde_json::from_str(&body).expect("the body is JSON");
        let is_hot = keys["requests"][0]["key_b64"] == "aG90/w==";
        (is_hot && keys["bytes"][0]["key"] == "big").then_some(keys)
    });
    assert_eq!(keys["requests"].as_array().map(Vec::len), Some(3));
    let namespace = |by: &str| keys[by][0]["namespace"].clone();
    assert_eq!([namespace("requests"), namespace("bytes")], ["db1", "default"]);
    assert_eq!(send(&mut http, "GET /v1/hotkeys?limit=257", "", "").0, 400);
    node.stop();
}

/// Returns the field `name` of the first node in a `HOTKEYS GET` reply.
fn tracked(report: &Value, name: &str) -> Value {
    let fields = report[0].as_array().expect("the reply has a map for each node");
    let at = fields.iter().step_by(2).position(|field| field == name);
    at.map_or(Value::Null, |at| fields[2 * at + 1].clone())
}

#[test]
fn hotkeys_session_reports_the_most_expensive_keys() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut execute = |request: &str| client.request(request);
    assert_eq!(execute("HOTKEYS GET"), Value::Null, "no session has started");
    assert_eq!(execute("HOTKEYS STOP"), Value::Null);
    for wrong in [
        "COUNT 3",
        "METRICS 2 CPU",
        "METRICS 2 CPU CPU",
        "METRICS 1 CPU COUNT 65",
        "METRICS 1 CPU COUNT",
        "METRICS 1 CPU SLOTS 1 0",
        "METRICS 1 CPU TOP 3",
    ] {
        let refused = execute(&format!("HOTKEYS START {wrong}"));
        assert!(
            refused.as_str().is_some_and(|text| text.starts_with("-ERR ")),
            "{wrong}: {refused}"
        );
    }
    assert_eq!(execute("HOTKEYS START METRICS 2 CPU NET COUNT 1"), "+OK");
    let again = execute("HOTKEYS START METRICS 1 NET");
    assert_eq!(again, "-ERR hotkey tracking session already in progress");
    assert_eq!(execute(&format!("SET hot {}", "x".repeat(1000))), "+OK");
    let report = eventually("the hot key is first", || {
        (0..20).for_each(|number| drop(execute(&format!("GET other{number}"))));
        execute("GET hot");
        let report = execute("HOTKEYS GET");
        let is_hot_first = |name| tracked(&report, name)[0] == "hot";
        (is_hot_first("by-net-bytes") && tracked(&report, "by-cpu-time-us").is_array())
            .then_some(report)
    });
    let bytes = tracked(&report, "by-net-bytes");
    assert!(
        bytes.as_array().map(Vec::len) == Some(2) && bytes[1].as_i64() >= Some(1000),
        "{report}"
    );
    assert!(tracked(&report, "total-net-bytes").as_i64() >= bytes[1].as_i64(), "{report}");
    assert_eq!(tracked(&report, "selected-slots"), json!([[0, 16383]]));
    let refused = execute("HOTKEYS RESET");
    assert_eq!(refused, "-ERR hotkey tracking session in progress, stop tracking first");
    assert_eq!(execute("HOTKEYS STOP"), "+OK");
    let report = execute("HOTKEYS GET");
    assert_eq!((tracked(&report, "tracking-active"), &report), (json!(0), &execute("HOTKEYS GET")));
    assert_eq!(execute("HOTKEYS RESET"), "+OK");
    assert_eq!(execute("HOTKEYS GET"), Value::Null);
    node.stop();
}

#[test]
fn hotkeys_session_spans_all_nodes_or_selected_slots() {
    let nodes = Cluster::of_three().embedded();
    let mut client = Client::connect(&nodes[1].resp()[0]);
    assert_eq!(client.request("HOTKEYS START METRICS 1 NET"), "+OK");
    let report = client.request("HOTKEYS GET");
    assert_eq!(report.as_array().map(Vec::len), Some(3), "{report}");
    let other = client.request("HOTKEYS START METRICS 1 CPU");
    assert_eq!(other, "-ERR hotkey tracking session already in progress");
    client.request("HOTKEYS STOP");
    assert_eq!(client.request("HOTKEYS RESET"), "+OK");
    assert_eq!(client.request("HOTKEYS GET"), Value::Null);
    // Only the node that owns the slot can start the session.
    let mut cluster_clients = nodes.each_ref().map(|node| Client::connect(&node.resp_cluster()[0]));
    let start = "HOTKEYS START METRICS 1 CPU SLOTS 1 7";
    let started = cluster_clients.iter_mut().filter_map(|cluster_client| {
        let is_started = cluster_client.request(start) == "+OK";
        is_started.then(|| cluster_client.request("HOTKEYS GET"))
    });
    let started: Vec<_> = started.collect();
    assert_eq!(started.len(), 1, "{started:?}");
    assert_eq!(tracked(&started[0], "selected-slots"), json!([[7, 7]]));
    assert_eq!(tracked(&started[0], "all-commands-selected-slots-us"), 0);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn any_node_reports_the_load_of_the_whole_cluster() {
    let nodes = Cluster::of_three().embedded();
    let mut client = Client::connect(&nodes[0].resp()[0]);
    let mut http = Client::connect(&nodes[2].http()[0]);
    let load = eventually("every node reports load", || {
        for number in 0..60 {
            client.check(&format!("SET k{number} v\r\nGET k{number}\r\n"), "+OK\r\n$1\r\nv\r\n");
        }

        let (status, _, body) = send(&mut http, "GET /v1/cluster/load?slots=30", "", "");
        assert_eq!(status, 200, "{body}");
        let load: Value = serde_json::from_str(&body).expect("the body is JSON");
        let rates = load["nodes"].as_array()?;
        let has_load = |node: &Value| {
            node["writes_per_s"].as_f64() > Some(0.0) && node["cpu"].as_f64() > Some(0.0)
        };
        // Each worker reports on its own schedule.
        let has_forwarded =
            rates.iter().any(|it| it["name"] == "a" && it["forwarded_per_s"] != 0.0);
        (rates.len() == 3 && has_forwarded && rates.iter().all(has_load)).then_some(load)
    });
    let of = |name: &str| {
        let mut nodes = load["nodes"].as_array().expect("a list").iter();
        nodes.find(|node| node["name"] == name).expect("every node reports its load")
    };
    let elsewhere = |name: &str| of(name)["forwarded_per_s"].as_f64();
    assert!(elsewhere("a") > elsewhere("b"), "only node a had clients: {load}");
    let slots = load["slots"].as_array().expect("a list");
    assert!(!slots.is_empty() && load["imbalance"].as_f64() >= Some(1.0), "{load}");
    assert_eq!(send(&mut http, "GET /v1/cluster/load?slots=x", "", "").0, 400);
    // With two of three nodes down there is no quorum to declare them dead.
    let [first, second, third] = nodes;
    first.abandon();
    second.abandon();
    let (status, _, body) = send(&mut http, "GET /v1/cluster/load", "", "");
    assert_eq!(status, 200, "{body}");
    let load: Value = serde_json::from_str(&body).expect("the body is JSON");
    assert_eq!((&load["nodes"][0]["name"], &load["unreported"]), (&json!("c"), &json!(["a", "b"])));
    third.stop();
}

/// Returns the value of a counter from `/metrics`.
fn counter(client: &mut Client, name: &str) -> u64 {
    let text = send(client, "GET /metrics", "", "").2;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|value| value.trim().parse().ok())
        .unwrap_or_else(|| panic!("missing metric {name}"))
}

/// Starts three nodes that lease keys read at least 50 times per second, and connects an HTTP
/// client to each.
fn leasing_nodes() -> ([Node; 3], [Client; 3]) {
    let nodes = Cluster::of_three().embedded();
    let mut web = nodes.each_ref().map(|node| Client::connect(&node.http()[0]));
    let settings = "{\"hot_key_reads_per_s\":50,\"hot_key_lease_ms\":20}";
    let fields = "Content-Type: application/json\r\n";
    let (status, _, body) = send(&mut web[0], "PATCH /v1/cluster/balancer", fields, settings);
    assert_eq!(status, 200, "{body}");
    (nodes, web)
}

/// Returns the number of reads that each node has served under a hot-key lease.
fn leased_reads(web: &mut [Client; 3]) -> [u64; 3] {
    web.each_mut().map(|client| counter(client, "ringhold_hot_key_lease_reads_total"))
}

/// `GET hot` as a RESP array, the form that client libraries send. Inline commands are meant for
/// interactive use.
const GET_HOT: &str = "*2\r\n$3\r\nGET\r\n$3\r\nhot\r\n";

#[test]
fn hot_key_is_served_by_every_node_and_never_stale() {
    let (nodes, mut web) = leasing_nodes();
    let mut plain = nodes.each_ref().map(|node| Client::connect(&node.resp()[0]));
    let mut round = 0;
    while round < plain.len() {
        // Write through a different node in each round, while the last round's leases are held.
        plain[round].check(&format!("SET hot {round:06}\r\n"), "+OK\r\n");
        let count_min = leased_reads(&mut web).iter().sum::<u64>() + 100;
        eventually("reads are served under leases", || {
            for idx in 0..60 {
                let value = format!("$6\r\n{round:06}\r\n");
                plain[idx % 3].check(&GET_HOT.repeat(20), &value.repeat(20));
                plain[idx % 3].check(GET_HOT, &value);
            }
            leased_reads(&mut web).iter().sum::<u64>() >= count_min
        });
        round += 1;
    }
    // Each node counts the reads that it serves. The report merges the counts into one entry for
    // the key.
    eventually("the counts are merged", || {
        plain
            .iter_mut()
            .for_each(|client| client.check(GET_HOT, &format!("$6\r\n{:06}\r\n", round - 1)));
        let (_, _, report) = send(&mut web[0], "GET /v1/hotkeys", "", "");
        // The key appears once in the ranking by requests and once in the ranking by bytes.
        (report.matches(r#""key":"hot""#).count() == 2).then_some(())
    });
    // After `READONLY`, a Redis Cluster client can read the hot key on any node without a redirect.
    let mut cluster_clients = nodes.each_ref().map(|node| Client::connect(&node.resp_cluster()[0]));
    cluster_clients.iter_mut().for_each(|client| client.check("READONLY\r\n", "+OK\r\n"));
    let value = format!("$6\r\n{:06}\r\n", round - 1);
    let mut is_served_by_all = || {
        let served = cluster_clients.iter_mut().filter_map(|client| {
            client.send(GET_HOT);
            let line = client.line();
            (line == "$6").then(|| client.check("", &value[4..]))
        });
        served.count() == 3
    };
    // One read per poll would be too few to make the key hot again once it has cooled down.
    eventually("every node serves the key", || (0..100).any(|_| is_served_by_all()));
    // After `READWRITE`, the client is redirected to the key's primary again.
    let moved = cluster_clients.iter_mut().map(|client| {
        client.check(&format!("READWRITE\r\n{GET_HOT}"), "+OK\r\n");
        client.line()
    });
    assert_eq!(moved.filter(|line| line.starts_with("-MOVED ")).count(), 2);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn client_spreads_hot_key_reads_over_all_nodes() {
    for transport in TRANSPORTS {
        let (nodes, mut web) = leasing_nodes();
        let reading = async {
            let client = connect_over(transport, &nodes).await;
            let owner = client.locate("hot").swap_remove(0);
            client.set("hot", "old").await?;
            loop {
                for _ in 0..200 {
                    let value = client.get("hot").await?;
                    assert_eq!(value.as_deref(), Some(&b"old"[..]));
                }
                let is_owner = |node: &Node| node.http()[0].to_string() == owner;
                let mut report = leased_reads(&mut web).into_iter().zip(&nodes);
                if report.all(|(count, node)| count > 0 || is_owner(node)) {
                    break;
                }
            }
            client.set("hot", "new").await?;
            for _ in 0..200 {
                assert_eq!(client.get("hot").await?.as_deref(), Some(&b"new"[..]));
            }
            Ok::<(), ClientError>(())
        };
        run(reading).unwrap_or_else(|error| panic!("{transport:?}: {error}"));
        nodes.into_iter().for_each(Node::stop);
    }
}
