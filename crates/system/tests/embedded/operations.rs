//! Tests the HTTP operations that change a running cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use ringhold::settings::{MemorySource, Settings};
use ringhold::{Node, Notice};
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Cluster, SetOnDrop, eventually, retry, send};
use ringhold_types::slot::SLOTS;
use serde_json::Value;

use crate::cluster::{await_all, replicated, start};
use crate::routing::{http, resp};

const SLOT_COUNT: usize = SLOTS as usize;

/// Sends a JSON request and returns the response status and JSON body.
#[track_caller]
fn send_json(client: &mut Client, line: &str, body: &str) -> (u16, Value) {
    let (status, _, text) = send(client, line, "Content-Type: application/json\r\n", body);
    (status, serde_json::from_str(&text).expect("JSON"))
}

/// Requests a cluster change and waits until its operation succeeds.
#[track_caller]
fn apply_change(client: &mut Client, line: &str, body: &str) -> Value {
    let (status, operation) = send_json(client, line, body);
    assert!(matches!(status, 200 | 202), "{line}: {status} {operation}");
    let operation = await_end(client, &operation);
    assert_eq!(operation["state"], "done", "{line}: {operation}");
    assert_eq!(operation["slots_done"], operation["slots_total"], "{operation}");
    operation
}

/// Polls an operation until it stops running, and returns its final state.
#[track_caller]
fn await_end(client: &mut Client, operation: &Value) -> Value {
    let id = operation["id"].as_str().expect("the operation has an ID");
    eventually("the operation ends", || {
        let (_, operation) = send_json(client, &format!("GET /v1/cluster/operations/{id}"), "");
        if operation["state"] == "running" { Err(operation) } else { Ok(operation) }
    })
}

fn replica_counts(node: &Node) -> Vec<usize> {
    node.cluster().nodes.iter().map(|node| node.copies).collect()
}

#[test]
fn a_standby_node_is_added_drained_and_removed() {
    let first = start("a", &[]);
    let standby = Settings { is_standby: true, ..named("b", &[&first]) };
    let second = Node::start(&standby).expect("the node starts");
    let mut client = Client::connect(&first.http()[0]);
    let mut other = Client::connect(&second.http()[0]);
    assert_eq!(replica_counts(&first), [SLOT_COUNT, 0], "a standby node holds no replicas");
    let node = send_json(&mut other, "GET /v1/node", "").1;
    assert_eq!((&node["role"], &node["state"]), (&"observer".into(), &"standby".into()));
    let peer = second.peer().to_string();
    assert_eq!(
        (&node["listeners"]["peer"][0], &node["health"]["cut_links"]),
        (&peer.into(), &0.into())
    );
    assert_eq!(
        send(&mut other, "PUT /v1/keys/k", "", "v").0,
        201,
        "a standby node forwards requests"
    );
    assert_eq!(send_json(&mut client, "DELETE /v1/cluster/nodes/a", "").1["code"], "last-node");

    let new = format!("{{\"peer\":\"{}\",\"weight\":1.5,\"zone\":\"z\"}}", second.peer());
    let operation = apply_change(&mut client, "POST /v1/cluster/nodes", &new);
    assert_eq!((&operation["kind"], &operation["node"]), (&"add".into(), &"b".into()));
    assert_eq!(operation["slots_total"], SLOT_COUNT, "every slot gets a second replica");
    assert!(
        operation["bytes_total"].as_u64() > Some(0),
        "the bytes of key k are counted: {operation}"
    );
    assert_eq!(operation["bytes_done"], operation["bytes_total"]);
    assert!(operation["bytes_per_s"].is_u64() && operation["phase"].is_null(), "{operation}");
    // The second node can report an operation that the first node runs.
    let path = format!(
        "/v1/cluster/operations/{}",
        operation["id"].as_str().expect("the operation has an ID")
    );
    assert_eq!(send_json(&mut other, &format!("GET {path}"), ""), (200, operation));
    assert_eq!(send_json(&mut other, &format!("DELETE {path}"), "").1["code"], "operation-ended");
    assert_eq!(send_json(&mut other, "GET /v1/cluster/operations/a-99", "").0, 404);
    let list = "GET /v1/cluster/operations";
    assert_eq!(send_json(&mut other, list, ""), send_json(&mut client, list, ""));
    assert_eq!(send_json(&mut client, "GET /v1/cluster", "").1["nodes"][1]["zone"], "z");
    assert_eq!(replica_counts(&first), [SLOT_COUNT, SLOT_COUNT]);

    apply_change(&mut client, "PATCH /v1/cluster/nodes/b", "{\"drain\":true}");
    assert_eq!(replica_counts(&first), [SLOT_COUNT, 0]);
    assert_eq!(first.cluster().nodes[1].state, "standby");
    assert_eq!(
        send(&mut other, "GET /v1/keys/k", "", "").2,
        "v",
        "a drained node still forwards requests"
    );

    apply_change(&mut client, "PATCH /v1/cluster/nodes/2", "{\"drain\":false}");
    assert_eq!(replica_counts(&first), [SLOT_COUNT, SLOT_COUNT]);
    let membership = second.membership();
    let ending = std::thread::Builder::new().spawn(move || {
        assert!(matches!(membership.next(), Some(Notice::Removed)));
        second.stop();
    });
    apply_change(&mut client, "DELETE /v1/cluster/nodes/b", "");
    let gone = &first.cluster().nodes[1];
    assert!(!gone.is_alive && gone.copies == 0, "{gone:?}");
    ending
        .expect("the thread starts")
        .join()
        .expect("the node is notified before it is declared dead");
    first.stop();
}

#[test]
fn replicas_are_spread_across_zones() {
    let [first, second, third] = Cluster::of_three().embedded();
    let mut client = Client::connect(&second.http()[0]);
    apply_change(&mut client, "POST /v1/cluster/rebalance", "");
    assert!(replica_counts(&second)[2] < SLOT_COUNT, "the replicas are spread over all nodes");
    let operation = apply_change(&mut client, "PATCH /v1/cluster/nodes/c", "{\"zone\":\"z\"}");
    assert_eq!(operation["kind"], "zone");
    assert_eq!(
        replica_counts(&second)[2],
        SLOT_COUNT,
        "only one replica of each slot is in the zone of a and b"
    );
    let long = format!("{{\"zone\":\"{}\"}}", "z".repeat(65));
    assert_eq!(send_json(&mut client, "PATCH /v1/cluster/nodes/c", &long).1["code"], "bad-zone");
    [third, second, first].into_iter().for_each(Node::stop);
}

#[test]
fn replica_count_follows_settings_and_last_replica_is_protected() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| replicated(cluster, 2));
    let mut client = Client::connect(&second.http()[0]);
    apply_change(&mut client, "PATCH /v1/cluster", "{\"replicas\":1}");
    assert_eq!(replica_counts(&second).iter().sum::<usize>(), SLOT_COUNT);
    let gone = "DELETE /v1/cluster/nodes/b?mode=dead";
    let (status, problem) = send_json(&mut client, gone, "");
    assert_eq!((status, &problem["code"]), (409, &"last-copy".into()), "{problem}");
    for (line, body, code) in [
        ("PATCH /v1/cluster", "{\"replicas\":9}", "bad-setting"),
        ("PATCH /v1/cluster", "{\"copies\":2}", "bad-body"),
        ("PATCH /v1/cluster/nodes/b", "{\"weight\":0}", "bad-weight"),
        ("PATCH /v1/cluster/nodes/c", "{\"weight\":1}", "no-such-node"),
        ("POST /v1/cluster/nodes", "{\"peer\":\"10.0.0.1:1\"}", "no-such-node"),
        ("DELETE /v1/cluster/nodes/b?mode=soon", "", "bad-parameter"),
    ] {
        assert_eq!(send_json(&mut client, line, body).1["code"], code, "{line} {body}");
    }
    apply_change(&mut client, "PATCH /v1/cluster", "{\"replicas\":2}");
    assert_eq!(replica_counts(&second), [SLOT_COUNT, SLOT_COUNT]);
    second.stop();
    first.stop();
}

#[test]
fn cluster_memory_setting_applies_unless_the_node_sets_its_own() {
    let start_with = |name, join: &[&Node], memory_by| {
        Node::start(&Settings { memory_by, ..named(name, join) }).expect("the node starts")
    };
    let first = start_with("a", &[], MemorySource::Cluster);
    let second = start_with("b", &[&first], MemorySource::Node);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| replicated(cluster, 2));
    let mut clients = [&first, &second].map(|node| Client::connect(&node.http()[0]));
    let limit = |client: &mut Client| {
        send_json(client, "GET /v1/node", "").1["memory"]["limit_bytes"].clone()
    };
    let before = limit(&mut clients[0]);
    for memory in [24 << 20, 48 << 20] {
        apply_change(&mut clients[0], "PATCH /v1/cluster", &format!("{{\"memory\":{memory}}}"));
        assert_eq!(limit(&mut clients[0]), memory);
        assert_eq!(limit(&mut clients[1]), before);
    }
    let (_, refused) = send_json(&mut clients[0], "PATCH /v1/cluster", "{\"memory\":1000}");
    assert_eq!(refused["code"], "bad-setting");
    apply_change(&mut clients[0], "PATCH /v1/cluster", "{\"memory\":0}");
    assert!(clients.iter_mut().all(|client| limit(client) == before));
    second.stop();
    first.stop();
}

#[test]
fn cluster_ack_mode_is_the_default_for_namespaces() {
    let first = start("a", &[]);
    let mut client = Client::connect(&first.http()[0]);
    let put = |client: &mut Client, name: &str, body: &str| {
        send_json(client, &format!("PUT /v1/ns/{name}"), body).1["ack"].clone()
    };
    assert_eq!(put(&mut client, "old", "{}"), "strict");
    apply_change(&mut client, "PATCH /v1/cluster", "{\"ack\":\"relaxed\"}");
    let settings = send_json(&mut client, "GET /v1/cluster?slots=false", "").1["settings"].clone();
    assert_eq!((&settings["ack"], &settings["replicas"]), (&"relaxed".into(), &2.into()));
    assert_eq!(put(&mut client, "new", "{}"), "relaxed");
    assert_eq!(put(&mut client, "told", "{\"ack\":\"confirm\"}"), "confirm");
    let ack_of = |client: &mut Client, name: &str| {
        send_json(client, &format!("GET /v1/ns/{name}"), "").1["ack"].clone()
    };
    for (name, ack) in [("default", "relaxed"), ("old", "strict"), ("told", "confirm")] {
        assert_eq!(ack_of(&mut client, name), ack, "{name}");
    }
    assert_eq!(
        send_json(&mut client, "PATCH /v1/cluster", "{\"ack\":\"no\"}").1["code"],
        "bad-body"
    );
    first.stop();
}

#[test]
fn removing_a_dead_node_is_permanent_and_idempotent() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| replicated(cluster, 2));
    let mut client = Client::connect(&first.http()[0]);
    second.abandon();
    await_all(&[&first], "node b is down", |cluster| !cluster.nodes[1].is_alive);
    assert_eq!(
        first.cluster().slots.degraded,
        SLOT_COUNT,
        "the slots stay degraded while the node may return"
    );
    let (status, problem) = send_json(&mut client, "DELETE /v1/cluster/nodes/b", "");
    assert_eq!((status, &problem["code"]), (409, &"node-dead".into()), "{problem}");

    for line in ["b?mode=dead", "b?mode=dead", "2?mode=dead", "b"] {
        let operation = apply_change(&mut client, &format!("DELETE /v1/cluster/nodes/{line}"), "");
        assert_eq!((&operation["node"], &operation["slots_lost"]), (&"b".into(), &0.into()));
        let cluster = first.cluster();
        assert_eq!((cluster.nodes[1].state, cluster.slots.degraded), ("removed", 0));
    }
    let (status, problem) = send_json(&mut client, "DELETE /v1/cluster/nodes/c?mode=dead", "");
    assert_eq!((status, &problem["code"]), (404, &"no-such-node".into()), "{problem}");

    let again = start("b", &[&first]);
    assert_eq!(again.cluster().nodes[1].state, "standby");
    await_all(&[&first], "b has joined", |cluster| cluster.nodes[1].is_alive);
    apply_change(
        &mut client,
        "POST /v1/cluster/nodes",
        &format!(r#"{{"peer":"{}"}}"#, again.peer()),
    );
    await_all(&[&first, &again], "b is added again", |cluster| replicated(cluster, 2));
    again.stop();
    first.stop();
}

/// Sends a command to `port` and follows `MOVED` redirects, as a Redis Cluster client does. Returns
/// the port that replied, the reply, and the number of redirects.
fn follow_redirects(
    clients: &mut BTreeMap<String, Client>,
    mut port: String,
    command: &str,
) -> (String, String, usize) {
    for redirections in 0.. {
        let client = clients.get_mut(&port).expect("the port belongs to a node");
        // A hand-over that takes more than a second asks for a retry, which is not a redirect.
        let line = retry(3, "the slot is served", || {
            client.send(command);
            Some(client.line()).filter(|line| !line.starts_with("-TRYAGAIN "))
        });
        let Some(moved) = line.strip_prefix("-MOVED ") else { return (port, line, redirections) };
        port = moved.rsplit_once(':').expect("an address").1.to_owned();
    }
    unreachable!("the loop only exits by returning")
}

#[test]
fn redirects_do_not_loop_while_slots_move() {
    let nodes = Cluster::of_three().embedded();
    let mut clients: BTreeMap<String, Client> = nodes
        .iter()
        .map(|node| &node.resp_cluster()[0])
        .map(|address| (crate::tcp(address).port().to_string(), Client::connect(address)))
        .collect();
    let first = clients.keys().next().expect("there are three nodes").clone();
    let mut home_of = |number: usize, home: String| {
        let command = format!("EXISTS key:{number}\r\n");
        let (port, reply, redirections) = follow_redirects(&mut clients, home, &command);
        assert_eq!(reply, ":0");
        // Redis client libraries give up after 5 or 16 redirects.
        assert!(redirections <= 5, "{redirections} redirects for key:{number}");
        (port, redirections > 0)
    };
    let mut homes: Vec<String> = (0..300).map(|number| home_of(number, first.clone()).0).collect();
    let has_changed = AtomicBool::new(false);
    let mut moved = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _stop = SetOnDrop(&has_changed);
            let mut operator = Client::connect(&nodes[0].http()[0]);
            for _ in 0..3 {
                apply_change(&mut operator, "PATCH /v1/cluster/nodes/c", "{\"drain\":true}");
                apply_change(&mut operator, "PATCH /v1/cluster/nodes/c", "{\"drain\":false}");
            }
        });
        while !has_changed.load(Ordering::Relaxed) {
            for (number, home) in homes.iter_mut().enumerate() {
                let (port, has_moved) = home_of(number, home.clone());
                moved += usize::from(has_moved);
                *home = port;
            }
        }
    });
    // Each drain or undrain moves a third of the keys, and a fast enough pass over the keys sees
    // every move.
    assert!(moved > 50, "{moved}");
    nodes.into_iter().for_each(Node::stop);
}

/// Stores `count` entries of 30 kB.
fn load_entries(node: &Node, count: usize) {
    let mut client = resp(node);
    for number in 0..count {
        client.check(&format!("SETRANGE k{number} 29999 x\r\n"), ":30000\r\n");
    }
}

/// Loads data and throttles transfers so much that any operation that must sync a replica keeps
/// running.
fn throttle_transfers(node: &Node) {
    load_entries(node, 300);
    apply_change(&mut http(node), "PATCH /v1/cluster", r#"{"transfer_rate":10000}"#);
}

#[test]
fn extended_hand_over_outlasts_its_timeout_while_slots_move() {
    let mut config = named("a", &[]);
    (config.extends_hand_over, config.replicas) = (true, Some(1));
    let a = Node::start(&config).expect("the node starts");
    load_entries(&a, 1200);
    // At this rate the entries take over four seconds to move. An overloaded host uses a sixteenth
    // of it, at which some slots must still move every second.
    apply_change(&mut http(&a), "PATCH /v1/cluster", r#"{"transfer_rate":8000000}"#);
    let b = start("b", &[&a]);
    await_all(&[&a], "b has joined", |it| it.nodes.len() == 2);
    let (began, timeout) = (ringhold_testkit::now(), std::time::Duration::from_secs(3));
    assert!(a.hand_over(timeout));
    assert!(ringhold_testkit::now() > began + timeout, "the hand-over was too quick for this test");
    a.stop();
    resp(&b).check("DBSIZE\r\n", ":1200\r\n");
}

/// Starts a long-running change and returns the request line that cancels it.
#[track_caller]
fn begin_change(client: &mut Client, line: &str, body: &str) -> String {
    let (status, operation) = send_json(client, line, body);
    assert_eq!(status, 202, "{line}: {operation}");
    format!(
        "DELETE /v1/cluster/operations/{}",
        operation["id"].as_str().expect("the operation has an ID")
    )
}

/// Starts a change on the first node, cancels it on the second, and asserts that the cluster is
/// restored.
#[track_caller]
fn check_canceled([first, second]: [&Node; 2], line: &str, body: &str) {
    let (client, other) = (&mut http(first), &mut http(second));
    let described = |client: &mut Client| {
        let cluster = send_json(client, "GET /v1/cluster?slots=false", "").1;
        let nodes = cluster["nodes"].as_array().expect("a list").iter();
        let nodes =
            nodes.map(|node| ["alive", "state", "weight", "zone"].map(|it| node[it].clone()));
        (nodes.collect::<Vec<_>>(), cluster["settings"].clone())
    };
    let before = described(client);
    let (status, operation) = send_json(other, &begin_change(client, line, body), "");
    assert_eq!(status, 200, "{line} {body}: {operation}");
    assert_eq!(await_end(client, &operation)["state"], "cancelled", "{line} {body}");
    assert_eq!(described(client), before, "{line} {body}");
}

#[track_caller]
fn check_canceled_on_trio(line: &str, body: &str) {
    let nodes = Cluster::of_three().embedded();
    throttle_transfers(&nodes[0]);
    check_canceled([&nodes[0], &nodes[1]], line, body);
    nodes.into_iter().for_each(Node::abandon);
}

#[test]
fn canceled_drain_reactivates_the_node() {
    check_canceled_on_trio("PATCH /v1/cluster/nodes/c", r#"{"drain":true}"#);
}

#[test]
fn canceled_removal_keeps_the_node() {
    check_canceled_on_trio("DELETE /v1/cluster/nodes/c", "");
    check_canceled_on_trio("DELETE /v1/cluster/nodes/c?mode=dead", "");
}

#[test]
fn canceled_weight_or_settings_change_is_rolled_back() {
    check_canceled_on_trio("PATCH /v1/cluster/nodes/c", r#"{"weight":3,"zone":"z"}"#);
    check_canceled_on_trio("PATCH /v1/cluster", r#"{"replicas":3,"ack":"relaxed"}"#);
}

#[test]
fn canceled_add_returns_the_node_to_standby() {
    let first = start("a", &[]);
    throttle_transfers(&first);
    let standby = Settings { is_standby: true, ..named("b", &[&first]) };
    let second = Node::start(&standby).expect("the node starts");
    let new = format!(r#"{{"peer":"{}","weight":2,"zone":"z"}}"#, second.peer());
    check_canceled([&first, &first], "POST /v1/cluster/nodes", &new);
    await_all(&[&first], "node b holds no replicas", |cluster| cluster.nodes[1].copies == 0);
    [second, first].into_iter().for_each(Node::stop);
}

#[test]
fn duplicate_operation_cannot_be_canceled() {
    let nodes = Cluster::of_three().embedded();
    throttle_transfers(&nodes[0]);
    let client = &mut http(&nodes[0]);
    begin_change(client, "DELETE /v1/cluster/nodes/c", "");
    await_all(&[&nodes[0]], "slots are moving off node c", |cluster| cluster.slots.moving > 0);
    let cancel = begin_change(client, "DELETE /v1/cluster/nodes/c", "");
    let (status, problem) = send_json(client, &cancel, "");
    assert!(status == 409 && problem.to_string().contains("earlier request"), "{problem}");
    nodes.into_iter().for_each(Node::abandon);
}

#[test]
fn irreversible_operation_cannot_be_canceled() {
    let [first, second, third] = Cluster::of_three().embedded();
    throttle_transfers(&first);
    third.abandon();
    await_all(&[&first, &second], "node c is down", |cluster| !cluster.nodes[2].is_alive);
    for (line, why) in [
        ("DELETE /v1/cluster/nodes/c?mode=dead", "declared dead"),
        ("POST /v1/cluster/rebalance", "automatically"),
    ] {
        let cancel = begin_change(&mut http(&first), line, "");
        // The response may precede the commit, until which any operation can be canceled.
        crate::cluster::poll_until(&mut http(&first), &cancel.replace("DELETE", "GET"), |it| {
            !it.contains("deciding")
        });
        for node in [&first, &second] {
            let (status, problem) = send_json(&mut http(node), &cancel, "");
            assert_eq!((status, &problem["code"]), (409, &"cannot-cancel".into()), "{problem}");
            assert!(problem["detail"].as_str().is_some_and(|it| it.contains(why)), "{problem}");
        }
    }
    [second, first].into_iter().for_each(Node::abandon);
}

#[test]
fn change_warns_of_too_few_replicas_and_a_possibly_live_node() {
    let [first, second, third] = Cluster::of_three().embedded();
    let client = &mut http(&first);
    let mut check = |line: &str, body: &str, expected: &[&str]| {
        let operation = apply_change(client, line, body);
        let warnings = operation["warnings"].as_array().expect("a list");
        let has = |(warning, word): (&Value, &&str)| warning.to_string().contains(word);
        assert_eq!(warnings.len(), expected.len(), "{operation}");
        assert!(warnings.iter().zip(expected).all(has), "{operation}");
    };
    let (removal, few) = ("DELETE /v1/cluster/nodes/c?mode=dead", "1 of 2 replicas");
    third.abandon();
    await_all(&[&first, &second], "node c is down", |cluster| !cluster.nodes[2].is_alive);
    check("PATCH /v1/cluster", r#"{"auto_reset":false}"#, &[]);
    check(removal, "", &["partitioned"]);
    check("PATCH /v1/cluster", r#"{"auto_reset":true,"replicas":3}"#, &["2 of 3 replicas"]);
    check("PATCH /v1/cluster", r#"{"replicas":2}"#, &[]);
    check("PATCH /v1/cluster/nodes/b", r#"{"drain":true}"#, &[few]);
    check(removal, "", &[few]);
    [second, first].into_iter().for_each(Node::stop);
}
