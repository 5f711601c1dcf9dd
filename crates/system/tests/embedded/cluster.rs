//! Tests clusters of several nodes that run in one process and communicate over real sockets.

use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ringhold::settings::{
    BootstrapPolicy, DamagedLogPolicy, Drain, ListenAddress, NodeRole, Settings,
};
use ringhold::{ClusterSnapshot, Node, Notice};
use ringhold_testkit::embedded::{named, start_member};
use ringhold_testkit::{Client, DEADLINE, Folder, SetOnDrop, eventually, send};
use ringhold_types::slot::SLOTS;
use serde_json::Value;

use crate::layouts::SUM;
use crate::tcp;

const SLOT_COUNT: usize = SLOTS as usize;

/// Starts a node. A new cluster has its balancer paused.
pub(crate) fn start(name: &str, join: &[&Node]) -> Node {
    let node = start_member(named(name, join));
    if join.is_empty() {
        pause_balancer(&node);
    }
    node
}

/// Keeps slots in place. On a slow host, a test's own requests are enough load to move them.
pub(crate) fn pause_balancer(node: &Node) {
    tune_balancer(node, r#"{"enabled":false}"#);
}

fn tune_balancer(node: &Node, settings: &str) {
    let http = &mut Client::connect(&node.http()[0]);
    assert_eq!(send(http, "PATCH /v1/cluster/balancer", "", settings).0, 200);
}

/// Waits until `predicate` holds for every node's view of the cluster. Panics with `what` on
/// timeout.
#[track_caller]
pub(crate) fn await_all(nodes: &[&Node], what: &str, predicate: impl Fn(&ClusterSnapshot) -> bool) {
    eventually(what, || {
        let seen: Vec<ClusterSnapshot> = nodes.iter().map(|node| node.cluster()).collect();
        seen.iter().all(&predicate).then_some(()).ok_or(seen)
    });
}

/// Returns whether exactly `nodes` nodes are alive, every slot is fully replicated, and the
/// primaries and replicas are so evenly spread that no further slot will move.
pub(crate) fn replicated(cluster: &ClusterSnapshot, nodes: usize) -> bool {
    let live = || cluster.nodes.iter().filter(|node| node.is_alive);
    let copies = live().map(|node| node.copies).sum();
    let is_share =
        |count: usize, total: usize| (total / nodes..=total.div_ceil(nodes)).contains(&count);
    live().count() == nodes
        && cluster.slots.replicated == SLOT_COUNT
        && cluster.slots.moving == 0
        && live().all(|node| is_share(node.primaries, SLOT_COUNT) && is_share(node.copies, copies))
}

pub(crate) fn await_three_voters(http: &mut Client) {
    poll_until(http, "GET /v1/cluster?slots=false", |response| {
        let cluster: Value = serde_json::from_str(response).expect("JSON");
        cluster["metadata"]["voters"].as_array().is_some_and(|voters| voters.len() == 3)
    });
}

/// Starts a node with `text` as its cluster secret.
fn start_with_secret(name: &str, text: &str, join: &[&Node]) -> Result<Node, String> {
    let folder = Folder::default();
    let settings =
        Settings { secret_file: Some(folder.write("secret", text)), ..named(name, join) };
    Node::start(&settings).map_err(|error| error.to_string())
}

#[test]
fn joining_requires_the_cluster_secret() {
    let secret = "a secret of more than sixteen bytes";
    let first = start_with_secret("first", secret, &[]).expect("the node starts");
    let second = start_with_secret("second", secret, &[&first]).expect("the node joins");
    let with_another = start_with_secret("third", "another one, as long as the first", &[&first]);
    let without = Node::start(&named("fourth", &[&first])).map_err(|error| error.to_string());
    for outsider in [with_another, without] {
        let refused = outsider.expect_err("the secret does not match");
        assert!(refused.contains("--secret-file"), "{refused}");
    }
    let notice = first.membership().next();
    assert!(matches!(notice, Some(Notice::WrongSecret { .. })), "{notice:?}");
    assert_eq!(first.cluster().nodes.len(), 2);
    let short = start_with_secret("fifth", "short", &[]).expect_err("the secret is too short");
    assert!(short.contains("openssl rand"), "{short}");
    second.stop();
    first.stop();
}

#[test]
fn restarted_node_recovers_its_cluster_from_the_data_dir() {
    let folder = Folder::default();
    let settings = Settings { data_dir: Some(folder.join("data")), ..named("a", &[]) };
    for _ in 0..3 {
        let node = Node::start(&settings).expect("the node starts");
        let error = Node::start(&settings).expect_err("the directory is locked by the first node");
        assert!(error.to_string().contains("in use"), "{error}");
        await_all(&[&node], "the node has every slot", |cluster| {
            cluster.nodes.len() == 1 && cluster.nodes[0].copies == SLOT_COUNT
        });
        // The node is standalone again, so a script may span slots.
        Client::connect(&node.resp()[0]).check(&format!("{SUM}\r\n"), ":2\r\n");
        node.abandon();
    }
}

/// The other node may have been forced to take over on the far side of a network partition.
#[test]
fn sole_voter_does_not_restart_while_its_peer_is_unresponsive() {
    let folder = Folder::default();
    let settings = Settings { data_dir: Some(folder.join("data")), ..named("a", &[]) };
    let first = Node::start(&settings).expect("the node starts");
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| replicated(cluster, 2));
    let peer = second.peer();
    first.abandon();
    second.abandon();
    let unresponsive = TcpListener::bind(peer).expect("the peer port is free");
    let forced = Settings { alone: BootstrapPolicy::ForceStart, ..settings.clone() };
    // Restart with the settings used when all nodes share one command line.
    let settings =
        Settings { join: vec![peer.to_string()], alone: BootstrapPolicy::Bootstrap, ..settings };
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| Node::start(&settings));
        unresponsive.incoming().take(5).for_each(drop);
        assert!(!starting.is_finished());
        drop(unresponsive);
        let node = starting.join().expect("the thread does not panic");
        node.expect("the node starts once the peer port is closed").abandon();
    });
    let _unresponsive = TcpListener::bind(peer).expect("the peer port is free");
    Node::start(&forced).expect("--force-alone skips the wait").abandon();
}

#[test]
fn data_dir_of_another_node_is_rejected() {
    let folder = Folder::default();
    let with_data_dir = |settings| Settings { data_dir: Some(folder.join("data")), ..settings };
    let first = Node::start(&with_data_dir(named("a", &[]))).expect("the node starts");
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    // The other nodes expect the restarted node at its old peer address.
    let peer = ListenAddress::Tcp(first.peer());
    first.abandon();
    let why = start_error(&with_data_dir(named("c", &[&second])));
    assert!(why.contains("belongs to node a") && why.contains("--rejoin-empty"), "{why}");
    let again = Settings { peer, ..with_data_dir(named("a", &[&second])) };
    let first = Node::start(&again).expect("the directory belongs to this node");
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    second.stop();
    first.stop();

    let unwritable = Settings { data_dir: Some("/sys".into()), ..named("a", &[]) };
    assert!(start_error(&unwritable).contains("data-dir: cannot use /sys"));
}

#[test]
fn join_falls_back_to_logged_peers_when_the_seed_is_down() {
    let folder = Folder::default();
    let with_data_dir = |settings| Settings { data_dir: Some(folder.join("data")), ..settings };
    let first = start("a", &[]);
    let second = Node::start(&with_data_dir(named("b", &[&first]))).expect("the node starts");
    let third = start("c", &[&first]);
    await_all(&[&first, &second, &third], "two replicas of every slot", |cluster| {
        replicated(cluster, 3)
    });
    await_three_voters(&mut Client::connect(&second.http()[0]));
    let join = vec![second.peer().to_string()];
    second.abandon();
    // Under a new name the node sets its log aside. The addresses in that log are its only way to
    // find the cluster.
    let other =
        Settings { join, broken_log: DamagedLogPolicy::SetAside, ..with_data_dir(named("d", &[])) };
    let fourth = Node::start(&other).expect("the node finds the cluster");
    await_all(&[&first, &third, &fourth], "the new node is a member", |cluster| {
        cluster.nodes.iter().any(|node| node.name == "d") && cluster.nodes.len() == 4
    });
    [fourth, third, first].into_iter().for_each(Node::abandon);
}

/// Starts a node that must fail to start, and returns the error message.
#[track_caller]
fn start_error(settings: &Settings) -> String {
    Node::start(settings).expect_err("the node fails to start").to_string()
}

#[test]
fn unusable_log_is_set_aside_on_request() {
    let parent = Folder::default();
    let folder = parent.join("data");
    let first = start("a", &[]);
    let alone = Settings { data_dir: Some(folder.clone()), ..named("b", &[]) };
    Node::start(&alone).expect("the node bootstraps a cluster").stop();
    let joining = Settings { data_dir: Some(folder.clone()), ..named("b", &[&first]) };
    let why = start_error(&joining);
    assert!(why.contains("another cluster") && why.contains("--rejoin-empty"), "{why}");

    std::fs::write(folder.join("meta"), "no log").expect("the log is overwritten");
    assert!(start_error(&joining).contains("--rejoin-empty"));
    let with_set_aside = |settings| Settings { broken_log: DamagedLogPolicy::SetAside, ..settings };
    assert!(
        start_error(&with_set_aside(alone)).contains("--join"),
        "there is no cluster to rejoin"
    );
    let second =
        Node::start(&with_set_aside(joining.clone())).expect("the node joins as a new member");
    await_all(&[&first, &second], "two nodes", |cluster| cluster.nodes.len() == 2);
    assert_eq!(std::fs::read(folder.join("meta.aside")).expect("the old log is kept"), b"no log");
    second.stop();
    first.stop();

    std::fs::remove_dir_all(&folder).expect("the directory is removed");
    std::fs::write(&folder, "").expect("the file is written");
    assert!(start_error(&joining).contains("data-dir: cannot use"));
}

#[test]
fn rejected_join_names_the_flag_to_fix() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    assert!(start_error(&named("b", &[&first])).contains("--node"), "the name is taken");

    let alone = named("c", &[]);
    assert!(
        start_error(&Settings { alone: BootstrapPolicy::Bootstrap, ..alone.clone() })
            .contains("--join")
    );
    assert!(start_error(&Settings { duty: NodeRole::Witness, ..alone }).contains("--join"));
    second.stop();
    first.stop();
}

#[test]
fn map_long_poll_returns_when_a_node_joins() {
    let first = start("a", &[]);
    let mut client = Client::connect(&first.http()[0]);
    let idx = first.cluster().idx;
    client.send(format!(
        "GET /v1/cluster?slots=false&after={idx}&wait=60s HTTP/1.1\r\nHost: localhost\r\n\r\n"
    ));
    let second = start("b", &[&first]);
    let (head, body) = client.response();
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    assert!(
        String::from_utf8_lossy(&body).contains("\"name\":\"b\""),
        "the map includes the new node"
    );
    second.stop();
    first.stop();
}

#[test]
fn event_stream_reports_changes_and_resumes_after_reconnect() {
    let first = start("a", &[]);
    let watch = |fields: &str| {
        let mut client = Client::connect(&first.http()[0]);
        let line = "GET /v1/cluster/events HTTP/1.1\r\nHost: localhost\r\n";
        client.send(format!("{line}{fields}\r\n"));
        let head = client.head();
        assert!(head.contains("\r\ncontent-type: text/event-stream\r\n"), "{head}");
        client
    };
    // An HTTP chunk is two lines: the length, then the data.
    let read_chunk = |client: &mut Client| {
        client.line();
        client.line()
    };
    let mut client = watch("");
    let begin = read_chunk(&mut client);
    let id = begin.lines().next().and_then(|line| line.strip_prefix("id: ")).expect("an id");
    let second = start("b", &[&first]);
    let mut events = String::new();
    while !events.contains("event: filled\n") {
        events.push_str(&read_chunk(&mut client));
    }
    let joined = "event: node\ndata: {\"change\":\"joined\",\"node\":\"b\"}\n";
    assert!(events.contains(joined), "{events}");
    let mut again = watch(&format!("Last-Event-ID: {id}\r\n"));
    let told = read_chunk(&mut again);
    assert!(told.starts_with(joined), "{told}");
    start_with_secret("watched", "a secret that nobody else has", &[&first])
        .expect_err("the secret does not match");
    while !read_chunk(&mut client).contains(r#""name":"wrong-secret"}"#) {}
    await_all(&[&first, &second], "two replicas of every slot", |seen| replicated(seen, 2));
    let mut client = Client::connect(&first.http()[0]);
    let (status, _, plan) = send(&mut client, "POST /v1/cluster/rebalance?dry_run=true", "", "");
    assert!(status == 200 && plan.contains("\"moves\":[]"), "{status} {plan}");
    let (status, _, operation) = send(&mut client, "POST /v1/cluster/rebalance", "", "");
    assert!(status / 100 == 2 && operation.contains("\"kind\":\"rebalance\""), "{operation}");
    second.stop();
    first.stop();
}

#[test]
fn three_nodes_keep_two_replicas_and_survive_one_failure() {
    let first = start("a", &[]);
    assert_eq!(first.cluster().slots.served, SLOT_COUNT, "a single node serves every slot at once");
    let second = start("b", &[&first]);
    let third = start("c", &[&first, &second]);
    await_all(&[&first, &second, &third], "two replicas of every slot on three nodes", |seen| {
        replicated(seen, 3)
    });
    let before = first.cluster().idx;
    third.abandon();
    await_all(&[&first, &second], "the other two have every slot", |cluster| {
        let rest = &cluster.nodes[..2];
        rest.iter().map(|node| node.primaries).sum::<usize>() == SLOT_COUNT
            && rest.iter().all(|node| node.copies == SLOT_COUNT)
    });
    // Measured: 4 to 14 changes, on an idle or a busy machine. One change per batch of 256 slots
    // would give at least 43.
    let changes = first.cluster().idx - before;
    assert!(changes < 40, "a node failure must take few map changes, but took {changes}");
    let mut client = Client::connect(&first.resp_cluster()[0]);
    client.send("CLUSTER NODES\r\n");
    assert_eq!(client.bulk().lines().count(), 2, "a dead node must not be listed");
    second.stop();
    first.stop();
}

/// Repeats an HTTP request until the response body satisfies `predicate`.
#[track_caller]
pub(crate) fn poll_until(client: &mut Client, line: &str, predicate: impl Fn(&str) -> bool) {
    eventually(line, || {
        let (_, _, response) = send(client, line, "", "");
        predicate(&response).then_some(()).ok_or(response)
    });
}

#[test]
fn degraded_cluster_is_reported_in_readyz_metrics_and_info() {
    let settings = Settings { replicas: Some(3), ..named("a", &[]) };
    let first = Node::start(&settings).expect("the node starts");
    let second = start("b", &[&first]);
    let third = start("c", &[&first]);
    let all = [&first, &second, &third];
    await_all(&all, "three replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    let mut http = Client::connect(&first.http()[0]);
    await_three_voters(&mut http);
    poll_until(&mut http, "GET /readyz?verbose", |response| {
        response.contains("\ndegraded slots: 0\nmissing voters: 0\n")
    });

    // The node hands nothing over but announces its departure, so the others need not wait for a
    // failure timeout.
    third.stop();
    let is_degraded = |cluster: &ClusterSnapshot| cluster.slots.degraded == SLOT_COUNT;
    await_all(&[&first, &second], "every slot is missing a replica", is_degraded);
    poll_until(&mut http, "GET /readyz?verbose", |response| {
        response.contains("\ndegraded slots: 16384\nmissing voters: 1\n")
    });
    let (_, _, metrics) = send(&mut http, "GET /metrics", "", "");
    for sample in [
        "nodes{state=\"alive\"} 2",
        "nodes{state=\"dead\"} 1",
        "degraded_slots 16384",
        "slot_resets_total 0",
        "missing_voters 1",
        "cut_links 0",
    ] {
        assert!(metrics.contains(&format!("\nringhold_cluster_{sample}\n")), "{sample}: {metrics}");
    }
    let info = Client::connect(&first.resp()[0]).info();
    for field in ["nodes_alive:2", "nodes_dead:1", "degraded_slots:16384", "slot_resets:0"] {
        assert!(info.contains(&format!("\r\nringhold_cluster_{field}\r\n")), "{field}: {info}");
    }
    assert!(info.contains("\r\nringhold_cluster_quorum_lost:0\r\n"), "{info}");

    second.abandon();
    poll_until(&mut http, "GET /readyz", |response| response.contains("no-quorum"));
    let info = Client::connect(&first.resp()[0]).info();
    assert!(info.contains("\r\nringhold_cluster_quorum_lost:1\r\n"), "{info}");
    first.stop();
}

/// Writes increasing numbers to `key` and reads each one back, until `should_stop` is set.
///
/// Starts on `client` and reconnects to one of `nodes` after each `Connection: close`. Retries a
/// request only if the response reports that it was not applied. Returns the number of writes and
/// the number of reconnects.
fn write_until(
    should_stop: &AtomicBool,
    key: &str,
    mut client: Client,
    nodes: &Mutex<Vec<ListenAddress>>,
) -> (usize, usize) {
    /// Retry limit per request. Each rejection means that a slot was unavailable for a second,
    /// which can happen on an overloaded machine.
    const REFUSALS_MAX: usize = 10;
    let (mut number, mut reconnects) = (0, 0);
    while !should_stop.load(Ordering::Relaxed) {
        number += 1;
        let value = number.to_string();
        for (method, sent, read) in [("PUT", value.as_str(), ""), ("GET", "", value.as_str())] {
            let line = format!("{method} /v1/keys/{key}");
            for refusals in 0.. {
                let (status, head, body) = send(&mut client, &line, "", sent);
                if head.contains("\r\nconnection: close\r\n") {
                    let nodes = nodes.lock().expect("the lock is not poisoned");
                    client = Client::connect(&nodes[number % nodes.len()]);
                    reconnects += 1;
                }
                if !body.contains(r#""outcome":"not_applied""#) || refusals == REFUSALS_MAX {
                    assert!(status / 100 == 2 && body == read, "{line} {number}: {head}{body}");
                    break;
                }
            }
        }
    }
    (number, reconnects)
}

#[test]
fn no_request_fails_during_a_rolling_restart() {
    /// The node that drains only its primaries and does not wait for its replicas to be rebuilt
    /// elsewhere.
    const FAST: &str = "c";
    // The balancer runs, so its moves compete with the drains.
    let mut nodes = vec![Node::start(&named("a", &[])).expect("the node starts")];
    tune_balancer(&nodes[0], r#"{"busy":0.01}"#);
    nodes.push(start("b", &nodes.iter().collect::<Vec<_>>()));
    let fast = named(FAST, &nodes.iter().collect::<Vec<_>>());
    let fast = Settings { drain: Drain::Primaries, ..fast };
    nodes.push(Node::start(&fast).expect("the node joins"));
    let is_healthy = |seen: &ClusterSnapshot| replicated(seen, 3);
    await_all(&nodes.iter().collect::<Vec<_>>(), "two replicas of every slot", is_healthy);
    // The map is ahead of the nodes, so wait until they serve their slots. On an overloaded machine
    // a node that is still taking up its slots may be declared failed, and the test would no longer
    // cover a clean restart.
    let mut client = Client::connect(&nodes[0].http()[0]);
    for number in 0..50 {
        let line = format!("GET /v1/keys/none{number}");
        poll_until(&mut client, &line, |response| response.contains(r#""status":404"#));
    }
    drop(client);
    await_all(&nodes.iter().collect::<Vec<_>>(), "still two replicas of every slot", is_healthy);
    let addresses = |nodes: &[Node]| nodes.iter().map(|node| node.http()[0].clone()).collect();
    let (should_stop, served) = (AtomicBool::new(false), Mutex::new(addresses(&nodes)));
    std::thread::scope(|scope| {
        let stop = SetOnDrop(&should_stop);
        let writers = [0, 1, 2, 3, 4, 5].map(|idx| {
            let (key, client) = (format!("k{idx}"), Client::connect(&nodes[idx % 3].http()[0]));
            let (should_stop, served) = (&should_stop, &served);
            scope.spawn(move || write_until(should_stop, &key, client, served))
        });
        for name in ["a", "b", "c"] {
            let node = nodes.remove(0);
            *served.lock().expect("the lock is not poisoned") = addresses(&nodes);
            assert!(node.hand_over(DEADLINE), "{name}: {:#?}", node.cluster());
            let left = node.cluster();
            let held = left.nodes.iter().find(|it| it.is_self).map(|it| (it.primaries, it.copies));
            let (primaries, copies) = held.expect("the node is in its own map");
            assert!(primaries == 0 && (copies == 0 || name == FAST), "{left:#?}");
            node.stop();
            let back = start(name, &nodes.iter().collect::<Vec<_>>());
            nodes.push(back);
            await_all(
                &nodes.iter().collect::<Vec<_>>(),
                "two replicas of every slot again",
                is_healthy,
            );
            *served.lock().expect("the lock is not poisoned") = addresses(&nodes);
        }
        drop(stop);
        for writer in writers {
            let (written, reconnects) = writer.join().expect("no request failed");
            assert!(written > 10 && reconnects > 0, "{written} {reconnects}");
        }
    });
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn leaving_node_closes_each_connection_after_a_response() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    let request = |line: &str| format!("{line} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let has_close_header = |head: &str| head.contains("\r\nconnection: close\r\n");
    let address = &second.http()[0];
    let mut before = Client::connect(address);
    before.send(request("HEAD /v1/keys/k"));
    assert!(!has_close_header(&before.head()), "the connection stays open");
    let lines = ["GET /v1/keys/k", "HEAD /v1/keys/k", "GET /livez"];
    let clients = lines.map(|_| Client::connect(address));
    assert!(second.hand_over(DEADLINE), "{:#?}", second.cluster());
    for (line, mut client) in lines.into_iter().zip(clients) {
        // Of two pipelined requests, only the second response may close the connection.
        client.send(request("HEAD /v1/keys/other") + &request(line));
        let heads = [client.head(), client.head()];
        assert!(!has_close_header(&heads[0]) && has_close_header(&heads[1]), "{line}: {heads:?}");
        client.rest();
    }
    second.stop();
    first.stop();
}

#[test]
fn leaving_node_serves_the_last_accepted_connection() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    let address = second.http()[0].clone();
    let mut last = Client::connect(&address);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            assert!(second.hand_over(DEADLINE), "{:#?}", second.cluster());
            second.stop();
        });
        let is_closed = || TcpStream::connect_timeout(&tcp(&address), DEADLINE).is_err();
        eventually("the listener is closed", is_closed);
        // The request arrives after the node has stopped accepting connections.
        last.send("HEAD /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let head = last.head();
        assert!(head.contains("\r\nconnection: close\r\n"), "{head}");
    });
    first.stop();
}

#[test]
fn two_node_cluster_survives_the_departure_of_its_sole_voter() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas of every slot", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    assert!(first.hand_over(DEADLINE), "{:#?}", first.cluster());
    first.stop();
    await_all(&[&second], "the remaining node has every primary", |cluster| {
        !cluster.nodes[0].is_alive && cluster.nodes[1].primaries == SLOT_COUNT
    });
    // Registering a new node requires a quorum of voters.
    let third = start("c", &[&second]);
    await_all(&[&second, &third], "two replicas of every slot again", |cluster| {
        cluster.slots.replicated == SLOT_COUNT
    });
    third.stop();
    second.stop();
}
