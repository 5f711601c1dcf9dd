//! The reports on the whole cluster, and `MONITOR` over sockets.

use ringhold::Node;
use ringhold_testkit::{Cluster, send};
use serde_json::{Value, json};

use crate::cluster::poll_until;
use crate::multi_step::{check, keys_of};
use crate::routing::{http, resp};

fn await_json(node: &Node, path: &str, is_done: impl Fn(&Value) -> bool) {
    poll_until(&mut http(node), &format!("GET {path}"), |text| {
        is_done(&serde_json::from_str(text).expect("the body is JSON"))
    });
}

#[test]
fn overview_and_history_cover_the_live_nodes() {
    let [a, b, c] = Cluster::of_three().embedded();
    let [key] = keys_of(&b);
    let use_key = || check(&mut resp(&a), &format!("SET {key} v; GET {key}"), "+OK; $1; v");
    await_json(&c, "/v1/cluster/overview", |it| {
        use_key();
        let is_measured = it["total"]["p99_us"].is_number() && it["nodes"][1]["hit_ratio"] == 1.0;
        is_measured && it["total"]["entries"] == 1 && it["health"]["status"] == "ok"
    });
    await_json(&c, "/v1/cluster/history", |it| {
        let rates = it["nodes"][1]["requests_per_s"].as_array().into_iter().flatten();
        rates.filter_map(Value::as_f64).sum::<f64>() > 0.0
    });
    // The reports themselves are not traffic.
    await_json(&c, "/v1/cluster/overview", |it| it["total"]["requests_per_s"] == 0.0);
    b.abandon();
    await_json(&c, "/v1/cluster/overview", |it| {
        it["health"]["summary"] == "Node b is down." && it["nodes"][1]["name"] == "c"
    });
    for path in ["/v1/cluster/history?since=-1", "/v1/slowlog?limit=501"] {
        assert_eq!(send(&mut http(&a), &format!("GET {path}"), "", "").0, 400);
    }
    [a, c].into_iter().for_each(Node::abandon);
}

#[test]
fn slow_log_has_the_requests_of_all_nodes() {
    let nodes = Cluster::of_three().embedded();
    let [_, [of_b], [of_c]] = nodes.each_ref().map(keys_of);
    let (client, web) = (&mut resp(&nodes[0]), &mut http(&nodes[0]));
    check(client, "CONFIG SET slowlog-log-slower-than 0", "+OK");
    assert_eq!(send(web, "DELETE /v1/slowlog", "", "").0, 204);
    check(client, &format!("SET {of_b} \"\\xff<b>\""), "+OK");
    // Entries are ordered by the clocks of their nodes, and that of `c` may lag.
    let log: Value = send(&mut http(&nodes[1]), "GET /v1/slowlog", "", "").2.parse().unwrap();
    let written_ms = log["entries"][0]["time_ms"].as_u64().unwrap();
    await_json(&nodes[2], "/v1/cluster/overview", |it| it["time_ms"].as_u64() > Some(written_ms));
    assert_eq!(send(web, &format!("GET /v1/keys/{of_c}"), "", "").0, 404);
    check(client, "CONFIG SET slowlog-log-slower-than -1; SLOWLOG LEN", "+OK; :2");
    await_json(&nodes[0], "/v1/slowlog", |it| {
        let fields = |idx: usize| json!([it["entries"][idx]["node"], it["entries"][idx]["args"]]);
        fields(0) == json!(["c", ["GET", format!("/v1/keys/{of_c}")]])
            && fields(1) == json!(["b", ["SET", of_b, "\\xff<b>"]])
            && it["entries"][1]["client"] == "peer:a"
    });
    check(client, "SLOWLOG GET 1", "*1; *6");
    assert_eq!([(); 6].map(|()| client.line())[5], "GET");
    check(&mut resp(&nodes[1]), "SLOWLOG RESET; SLOWLOG GET", "+OK; *0");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn monitor_shows_each_request_of_its_nodes_clients_once() {
    let nodes = Cluster::of_three().embedded();
    let [[own], [other], _] = nodes.each_ref().map(keys_of);
    let monitor = &mut resp(&nodes[0]);
    check(monitor, "MONITOR", "+OK");
    check(&mut resp(&nodes[1]), &format!("SET {own} 1"), "+OK");
    check(&mut resp(&nodes[0]), &format!("INCR {other}; INCR {other}; DBSIZE"), ":1; :2; :2");
    send(&mut http(&nodes[0]), &format!("GET /v1/keys/{own}"), "", "");
    let (incr, get) = (format!(r#""INCR" "{other}""#), format!(r#""GET" "/v1/keys/{own}""#));
    for expected in [&incr, &incr, "\"DBSIZE\"", &get] {
        assert_eq!(monitor.line().split_once("] ").expect("a source").1, expected);
    }
    nodes.into_iter().for_each(Node::stop);
}
