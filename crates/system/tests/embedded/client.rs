//! Tests the client library against real nodes and mock servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ringhold::client::{ClusterEvent, Codec, Json, Problem, Removal, Transport};
use ringhold::settings::Settings;
use ringhold::{Client, ClientError, Node, Version};
use ringhold_testkit::embedded::{named, run};
use ringhold_testkit::{
    Cluster, DEADLINE, SetOnDrop, eventually, free_address, now, secs_left, send,
};
use ringhold_types::slot::SLOTS;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::{await_all, replicated};
use crate::{start, start_with_password, with_password};

/// Pauses between two polls while other tasks continue. The deadline is that of [`run`].
pub(crate) async fn next_poll() {
    tokio::task::spawn_blocking(ringhold_testkit::pause).await.expect("a pause does not panic");
}

pub(crate) fn addresses(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| node.http()[0].to_string()).collect()
}

pub(crate) async fn connect(nodes: &[Node]) -> Client {
    connect_over(Transport::Http, nodes).await
}

/// The transports to test. Every key operation must work over both.
pub(crate) const TRANSPORTS: [Transport; 2] = [Transport::Http, Transport::Resp];

pub(crate) async fn connect_over(transport: Transport, nodes: &[Node]) -> Client {
    let builder = Client::builder().transport(transport);
    builder.connect(addresses(nodes)).await.expect("the client connects")
}

pub(crate) fn text(value: Option<impl AsRef<[u8]>>) -> Option<String> {
    value.map(|value| String::from_utf8_lossy(value.as_ref()).into_owned())
}

#[test]
fn every_method_works_over_each_transport() {
    for transport in TRANSPORTS {
        let node = start();
        let nodes = std::slice::from_ref(&node);
        run(async { each_method(&connect_over(transport, nodes).await).await })
            .unwrap_or_else(|error| panic!("{transport:?}: {error}"));
        let mut resp = ringhold_testkit::Client::connect(&node.resp()[0]);
        resp.send("INFO commandstats\r\n");
        let has_used_resp = resp.bulk().contains("cmdstat_exset:");
        assert_eq!(has_used_resp, transport == Transport::Resp);
        node.stop();
    }
}

#[test]
fn every_method_works_in_process() {
    let node = start();
    run(each_method(&node.client())).expect("no request fails");
    node.stop();
}

/// A codec that writes JSON after a `2:` format version prefix.
enum VersionedJson {}

impl Codec for VersionedJson {
    type Error = String;

    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, String> {
        let json = Json::encode(value).map_err(|error| error.to_string())?;
        Ok([b"2:", &*json].concat())
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
        let json = bytes.strip_prefix(b"2:").ok_or("unknown format version")?;
        Json::decode(json).map_err(|error| error.to_string())
    }
}

async fn typed_values(client: &Client) -> Result<(), ClientError> {
    client.set_as("typed", &("ready", 7)).ttl(DEADLINE).await?;
    assert_eq!(client.get_as::<(String, u8)>("typed").await?, Some(("ready".to_owned(), 7)));
    let wrong = client.get_as::<bool>("typed").await;
    assert!(matches!(wrong, Err(ClientError::Value { .. })), "{wrong:?}");
    client.coded::<VersionedJson>().set("coded", "text").await?;
    assert_eq!(text(client.get("coded").await?).as_deref(), Some("2:\"text\""));
    let coded = client.coded::<VersionedJson>().get::<String>("coded").await?;
    assert_eq!(coded.as_deref(), Some("text"));
    let wrong = client.coded::<VersionedJson>().get::<(String, u8)>("typed").await;
    assert!(matches!(&wrong, Err(ClientError::Value { why }) if why == "unknown format version"));
    Ok(())
}

/// Returns the problem code of a rejected request, and panics on any other result.
#[track_caller]
fn problem_code<T: std::fmt::Debug>(refused: Result<T, ClientError>) -> String {
    match refused {
        Err(ClientError::Refused(problem)) => problem.code,
        other => panic!("{other:?}"),
    }
}

/// Checks that an empty value is distinct from a cached miss (negative entry).
async fn empty_values(client: &Client) -> Result<(), ClientError> {
    client.set("empty", "").await?;
    let nothing = || async { Ok::<Option<Vec<u8>>, String>(None) };
    let loaded = client.get_or_load("absent", nothing).absent_for(DEADLINE).await;
    assert_eq!(loaded.expect("the loader reports a miss"), None);
    let loaded = client.get_or_load("empty", nothing).await.expect("the key exists");
    assert_eq!(text(loaded).as_deref(), Some(""));
    for (key, expected) in [("empty", Some("")), ("absent", None)] {
        assert_eq!(text(client.get(key).await?).as_deref(), expected);
        let entry = client.entry(key).await?;
        assert_eq!(text(entry.map(|entry| entry.value)).as_deref(), expected);
    }
    let many = client.get_many(["absent", "empty", "none", "empty"]).await?;
    assert_eq!(many.iter().map(Option::is_some).collect::<Vec<_>>(), [false, true, false, true]);
    Ok(())
}

/// Exercises every client method. The node must be empty.
async fn each_method(client: &Client) -> Result<(), ClientError> {
    // Keys may contain any byte.
    let odd: Vec<u8> = (0..=255).collect();
    for key in [&b"plain"[..], b"user:1:touch", b"a/b?c=d&e#f%20 ", b"..", &odd] {
        assert_eq!(client.get(key).await?, None);
        let first = client.set(key, "one").await?;
        let second = client.set(key, "two").await?;
        assert!(first < second);
        assert_eq!(client.set(key, "no").if_version(first).await?, None);
        assert_eq!(client.set(key, "no").if_absent().await?, None);
        assert!(client.set(key, "three").if_version(second).await?.is_some());
        assert!(client.set(key, "four").if_present().await?.is_some());
        assert_eq!(text(client.get(key).await?).as_deref(), Some("four"));
        client.append(key, "teen").await?;
        assert_eq!(text(client.get(key).await?).as_deref(), Some("fourteen"));
        assert!(client.delete(key).await? && !client.delete(key).await?);
    }
    assert_eq!((client.incr("n", 40).await?, client.incr("n", -41).await?), (40, -1));
    let count = client.incr("hour", 1).initial(10).ttl(DEADLINE).await?;
    assert!(count == 11 && client.entry("hour").await?.is_some_and(|entry| entry.ttl.is_some()));
    client.set_many_for([("short:1", "x")], DEADLINE).await?;
    let entry = client.entry("short:1").await?.expect("the entry exists");
    assert!(entry.ttl.is_some() && !client.delete_version("short:1", Version(1)).await?);
    assert!(client.delete_version("short:1", entry.version).await?);
    assert!(!client.touch("none", DEADLINE).await? && client.touch("n", DEADLINE).await?);
    let since = now();
    client.set("short", "x").ttl(Duration::from_secs(90)).stale_for(DEADLINE).await?;
    let entry = client.entry("short").await?.expect("the entry exists");
    assert!(
        entry.ttl.is_some_and(|ttl| secs_left(90, since).contains(&ttl.as_secs()))
            && !entry.is_stale,
        "{entry:?}"
    );
    assert!(entry.version > Version(0));
    let endless = client.set("endless", "x").stale_for(DEADLINE).await;
    assert_eq!(problem_code(endless), "missing-ttl");
    assert_eq!(problem_code(client.touch("n", Duration::from_secs(1 << 32)).await), "bad-ttl");
    assert_eq!(problem_code(client.get("").await), "empty-key");
    assert_eq!(problem_code(client.get(vec![b'k'; 65_536]).await), "key-too-long");
    assert_eq!(problem_code(client.incr("n", i64::MIN).await), "overflow");
    let first = client.incr("first", i64::MAX).initial(1).await;
    assert_eq!(problem_code(first), "overflow");
    client.set("stale", "x").ttl(Duration::from_millis(1)).stale_for(DEADLINE).await?;
    while !client.entry("stale").await?.expect("the stale entry is retained").is_stale {
        next_poll().await;
    }
    typed_values(client).await?;
    empty_values(client).await?;
    let other = client.namespace("db1");
    assert_eq!(other.get("n").await?, None);
    let missing = client.namespace("none").get("n").await;
    assert!(matches!(&missing, Err(ClientError::Refused(Problem { status: 404, .. }))));
    let refused = client.incr("typed", 1).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("not-an-integer")));
    let large = client.set("large", &vec![b'x'; 9 << 20]).await;
    let large = large.expect_err("the value is too large").to_string();
    assert!(large.contains("value-too-large"), "{large}");
    let long = vec![b'y'; 8 << 20];
    client.set("long", &long).await?;
    assert!(client.get("long").await?.is_some_and(|value| value == long));
    Ok(())
}

#[test]
fn bulk_operations_write_read_list_and_delete_many_keys() {
    let nodes = Cluster::of_three().embedded();
    for transport in TRANSPORTS {
        many_keys(&nodes, transport);
    }
    nodes.into_iter().for_each(Node::stop);
}

fn many_keys(nodes: &[Node], transport: Transport) {
    run(async {
        let client = connect_over(transport, &nodes[..1]).await;
        let keys: Vec<String> = (0..3000).map(|number| format!("k:{number}")).collect();
        client.set_many(keys.iter().map(|key| (key, key))).await?;
        let values = client.get_many(keys.iter().map(String::as_str).chain(["none"])).await?;
        assert!(
            values.iter().zip(&keys).all(|(value, key)| value.as_deref() == Some(key.as_bytes()))
        );
        assert_eq!((values.len(), &values[3000]), (3001, &None));
        let (mut pages, mut found) = (client.keys("k:1"), Vec::new());
        while let Some(page) = pages.next_page().await? {
            found.extend(page.into_iter().map(|key| text(Some(key)).expect("a key")));
        }
        found.sort();
        found.dedup();
        assert_eq!(found.len(), keys.iter().filter(|key| key.starts_with("k:1")).count());
        let deleted = client.delete_prefix("k:1").await?.end().await?.deleted;
        assert_eq!(deleted, u64::try_from(found.len()).ok());
        let left = [client.get("k:1").await?, client.get("k:2").await?].map(text);
        assert_eq!(left, [None, Some("k:2".to_owned())]);
        Ok::<(), ClientError>(())
    })
    .expect("no request fails");
}

#[test]
fn client_locates_keys_on_the_same_nodes_as_the_cluster() {
    let nodes = Cluster::of_three().embedded();
    run(async {
        let client = connect(&nodes[2..]).await;
        let mut http = ringhold_testkit::Client::connect(&nodes[0].http()[0]);
        for number in 0..50 {
            let key = format!("k{number}");
            // Replicas may still be migrating, and the client's map lags slightly behind, so retry
            // until both agree.
            loop {
                let line = format!("GET /v1/cluster/locate/{key}");
                let (_, _, location) = send(&mut http, &line, "", "");
                let location: serde_json::Value = serde_json::from_str(&location).expect("JSON");
                let owners = [&location["primary"], &location["replicas"][0]];
                let owners = owners.map(|node| node["http"][0].as_str().unwrap_or_default());
                if client.locate(&key) == owners {
                    break;
                }
                next_poll().await;
            }
        }
    });
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn resp_client_sends_each_key_to_its_primary() {
    let nodes = Cluster::of_three().embedded();
    run(async {
        let client = connect_over(Transport::Resp, &nodes[..1]).await;
        for node in &nodes {
            let http = node.http()[0].to_string();
            let mut resp = ringhold_testkit::Client::connect(&node.resp()[0]);
            for key in (0..).map(|number| format!("k{number}")) {
                let is_primary = || client.locate(&key)[0] == http;
                // While replicas are still migrating, the request may have gone to another node.
                if is_primary() && client.append(&key, "v").await.is_ok() && is_primary() {
                    resp.send("CLIENT LIST\r\n");
                    let clients = resp.bulk();
                    assert!(clients.contains(" cmd=append "), "{clients}");
                    break;
                }
            }
        }
    });
    nodes.into_iter().for_each(Node::stop);
}

/// Increments this task's own counters until `should_stop` is set. Returns the lower and upper
/// bounds of their sum: the acknowledged increments, and those plus the ones in doubt.
async fn increment_counters(client: Client, name: usize, should_stop: Arc<AtomicBool>) -> [i64; 2] {
    let [mut acknowledged, mut unknown] = [0; 2];
    for turn in 0.. {
        if should_stop.load(Ordering::Relaxed) {
            break;
        }
        match client.incr(&format!("count:{name}:{}", turn % 50), 1).await {
            Ok(_) => acknowledged += 1,
            Err(ClientError::Unknown { .. }) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
        // One task always has a request in flight, and the others leave CPU time to the nodes.
        if name == 0 { tokio::task::yield_now().await } else { next_poll().await }
    }
    [acknowledged, acknowledged + unknown]
}

/// The client that increments the counters: in-process, or connected over a transport.
enum CounterClient {
    InProcess(Client),
    Remote(Transport),
}

/// Increments counters from several tasks while `disrupt` disrupts the cluster, then checks the
/// totals. Returns the number of requests whose outcome is in doubt.
fn increment_during(
    nodes: &mut Vec<Node>,
    counter_client: CounterClient,
    disrupt: impl FnOnce(&mut Vec<Node>) + Send,
) -> i64 {
    let should_stop = Arc::new(AtomicBool::new(false));
    let seeds = addresses(nodes);
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            run(async {
                let client = match counter_client {
                    CounterClient::InProcess(client) => client,
                    CounterClient::Remote(transport) => {
                        let builder = Client::builder().transport(transport);
                        builder.connect(seeds).await.expect("the client connects")
                    }
                };
                let tasks: Vec<_> = (0..8)
                    .map(|name| {
                        tokio::spawn(increment_counters(
                            client.clone(),
                            name,
                            Arc::clone(&should_stop),
                        ))
                    })
                    .collect();
                let mut in_doubt = 0;
                for (name, task) in tasks.into_iter().enumerate() {
                    let [least, most] = task.await.expect("no request fails");
                    let keys = (0..50).map(|turn| format!("count:{name}:{turn}"));
                    let counted = client.get_many(keys).await.expect("the counters are read");
                    let sum = counted.into_iter().map(|value| {
                        text(value).map_or(0, |value| value.parse::<i64>().expect("a number"))
                    });
                    let sum = sum.sum();
                    assert!((least..=most).contains(&sum), "{least} <= {sum} <= {most}");
                    in_doubt += most - least;
                }
                in_doubt
            })
        });
        let stop = SetOnDrop(&should_stop);
        disrupt(nodes);
        drop(stop);
        clients.join().expect("the client thread finishes")
    })
}

#[test]
fn no_http_request_fails_while_nodes_are_replaced() {
    replace_each_node(Transport::Http, Addresses::New);
}

#[test]
fn no_request_fails_while_nodes_are_replaced_at_their_addresses() {
    TRANSPORTS.into_iter().for_each(|transport| replace_each_node(transport, Addresses::Reused));
}

#[test]
fn no_resp_request_fails_while_nodes_are_replaced() {
    replace_each_node(Transport::Resp, Addresses::New);
}

/// Whether a replacement node listens on new addresses or on those of the node that it replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addresses {
    New,
    Reused,
}

/// Replaces each node in turn under load, and checks that no request fails or is in doubt.
fn replace_each_node(transport: Transport, addresses: Addresses) {
    let mut nodes = Vec::from(Cluster::of_three().embedded());
    let in_doubt = increment_during(&mut nodes, CounterClient::Remote(transport), |nodes| {
        for name in ["d", "e", "f"] {
            let old = nodes.remove(0);
            assert!(old.hand_over(DEADLINE), "the hand-over completes");
            let mut settings = named(name, &[&nodes[0]]);
            if addresses == Addresses::Reused {
                (settings.http, settings.resp) = (old.http().to_vec(), old.resp().to_vec());
            }
            old.stop();
            nodes.push(Node::start(&settings).expect("the node starts"));
            let all: Vec<&Node> = nodes.iter().collect();
            await_all(&all, "three nodes again", |seen| replicated(seen, 3));
        }
    });
    assert_eq!(in_doubt, 0);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn in_process_request_loop_yields_to_other_tasks() {
    let node = start();
    let client = node.client();
    assert_request_loop_yields(async { client });
    node.stop();
}

#[test]
fn near_cache_read_loop_yields_to_other_tasks() {
    let node = start();
    let address = node.http()[0].to_string();
    let client = async { Client::builder().near("", DEADLINE).connect([address]).await };
    assert_request_loop_yields(async { client.await.expect("the client connects") });
    node.stop();
}

fn assert_request_loop_yields(client: impl Future<Output = Client> + Send + 'static) {
    let thread_builder = std::thread::Builder::new().name("asks".to_owned());
    let asked = thread_builder.spawn(move || {
        run(async {
            let client = client.await;
            for is_write in [true, false] {
                let request_loop = async {
                    loop {
                        if is_write {
                            client.set("k", "v").await.expect("the write succeeds");
                        } else {
                            client.get("k").await.expect("the read succeeds");
                        }
                    }
                };
                let over = tokio::time::timeout(Duration::from_millis(20), request_loop).await;
                assert!(over.is_err(), "only the timeout ends the loop");
            }
        });
    });
    let asked = asked.expect("the thread starts");
    eventually("the request loops time out", || asked.is_finished());
    asked.join().expect("no request fails");
}

#[test]
fn client_follows_a_new_cluster_at_the_same_address() {
    let old = start();
    run(async {
        let client = connect(std::slice::from_ref(&old)).await;
        client.set("k", "old").await.expect("the write succeeds");
        let settings = Settings { http: old.http().to_vec(), ..named("new", &[]) };
        old.stop();
        let new = Node::start(&settings).expect("the node starts");
        assert_eq!(
            client.get("k").await.expect("the new node responds"),
            None,
            "the key belonged to the old cluster"
        );
        client.set("k", "new").await.expect("the write succeeds");
        // The client can only discover a node that joins if it now follows the new cluster's map.
        let other = Node::start(&named("other", &[&new])).expect("the node joins");
        let address = other.http()[0].to_string();
        while !(0..50).any(|number| client.locate(format!("k{number}"))[0] == address) {
            next_poll().await;
        }
        assert_eq!(text(client.get("k").await.expect("the read succeeds")).as_deref(), Some("new"));
        [new, other].into_iter().for_each(Node::stop);
    });
}

#[test]
fn acknowledged_writes_survive_a_node_failure() {
    for transport in TRANSPORTS {
        let mut nodes = Vec::from(Cluster::of_three().embedded());
        kill_one_node(&mut nodes, CounterClient::Remote(transport));
        nodes.into_iter().for_each(Node::stop);
    }
}

#[test]
fn in_process_writes_survive_the_failure_of_another_node() {
    let mut nodes = Vec::from(Cluster::of_three().embedded());
    let client = nodes[0].client();
    kill_one_node(&mut nodes, CounterClient::InProcess(client.clone()));
    await_all(&[&nodes[0], &nodes[1]], "two replicas of every slot again", |seen| {
        replicated(seen, 2)
    });
    let (stopped, other) = (nodes.remove(0), nodes.remove(0));
    // Each remaining node owns half of the keys and forwards requests for the other half.
    run(async {
        for number in 0..100 {
            let (key, value) = (format!("k{number}"), number.to_string());
            client.set(&key, &value).await?;
            assert_eq!(text(other.client().get(&key).await?).as_ref(), Some(&value));
            assert_eq!(client.locate(&key).len(), 2);
        }
        Ok::<(), ClientError>(())
    })
    .expect("no request fails");
    stopped.stop();
    let error = run(client.get("k1")).expect_err("the node has stopped");
    assert!(error.to_string().contains("has stopped"), "{error}");
    other.stop();
}

/// Kills the second of three nodes while clients increment counters.
fn kill_one_node(nodes: &mut Vec<Node>, counter_client: CounterClient) {
    increment_during(nodes, counter_client, |nodes| {
        nodes.remove(1).abandon();
        let all: Vec<&Node> = nodes.iter().collect();
        await_all(&all, "the surviving nodes serve all slots", |seen| {
            let living = seen.nodes.iter().filter(|node| node.is_alive);
            living.count() == 2 && seen.slots.served == usize::from(SLOTS)
        });
    });
}

#[test]
fn canceled_request_does_not_mix_up_replies() {
    let node = start();
    for transport in TRANSPORTS {
        cancel_some_reads(&node, transport);
    }
    node.stop();
}

fn cancel_some_reads(node: &Node, transport: Transport) {
    run(async {
        let client = connect_over(transport, std::slice::from_ref(node)).await;
        let keys: Vec<String> = (0..200).map(|number| format!("k{number}")).collect();
        client.set_many(keys.iter().map(|key| (key, key))).await.expect("the keys are stored");
        for round in 0..50 {
            for (idx, key) in keys.iter().enumerate() {
                let mut read = pin!(client.get(key));
                if idx % 3 == round % 3 {
                    // Send the request, then drop the future before the reply arrives.
                    drop(tokio::time::timeout(Duration::ZERO, read).await);
                } else {
                    let value = read.as_mut().await.expect("the read succeeds");
                    assert_eq!(text(value).as_ref(), Some(key));
                }
            }
        }
    });
}

#[test]
fn connect_error_names_the_node_and_the_cause() {
    let closed = free_address();
    let error = run(Client::connect([&*closed, "a b"])).expect_err("no node is reachable");
    assert!(matches!(&error, ClientError::Unreachable { tried } if tried.len() == 2), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(&closed) && text.contains("refused") && text.contains("a b"), "{text}");
    let none: [&str; 0] = [];
    assert!(run(Client::connect(none)).is_err());
    let node = with_password();
    let address = node.http()[0].to_string();
    let error = run(Client::connect([&*address])).expect_err("the node requires a password");
    assert!(matches!(&error, ClientError::Refused(Problem { status: 401, .. })), "{error:?}");
    for transport in TRANSPORTS {
        run(async {
            let builder = Client::builder().password("secret").transport(transport);
            let client = builder.connect([&*address]).await?;
            // The first request on this connection exceeds the size limit for unauthenticated
            // clients.
            client.set("k", &vec![b'v'; 200_000]).await
        })
        .expect("the password is accepted");
        let builder = Client::builder().password("wrong").transport(transport);
        let error = run(builder.connect([&*address])).expect_err("the password is wrong");
        assert!(matches!(&error, ClientError::Refused(Problem { status: 401, .. })), "{error:?}");
    }
    node.stop();
}

#[test]
fn resp_connect_error_names_the_node_and_the_fix() {
    let builder = || Client::builder().transport(Transport::Resp);
    let without = |settings| Settings { resp: Vec::new(), ..settings };
    let first = Node::start(&without(crate::settings())).expect("the node starts");
    let error = run(builder().connect(addresses(std::slice::from_ref(&first))));
    let error = error.expect_err("the node has no RESP listener").to_string();
    assert!(error.contains("start it with --resp"), "{error}");
    // The keys of a node without a RESP listener are reached through another node.
    let second = Node::start(&named("b", &[&first])).expect("the node starts");
    await_all(&[&first, &second], "two replicas of every slot", |seen| replicated(seen, 2));
    let nodes = [first, second];
    run(async {
        let client = builder().connect(addresses(&nodes)).await?;
        let keys: Vec<String> = (0..50).map(|number| format!("k{number}")).collect();
        client.set_many(keys.iter().map(|key| (key, key))).await?;
        let values = client.get_many(&keys).await?;
        assert!(values.iter().all(Option::is_some));
        Ok::<(), ClientError>(())
    })
    .expect("no request fails");
    nodes.into_iter().for_each(Node::stop);
    // The RESP port is closed. Nothing was sent, so the write is not in doubt.
    let closed = free_address();
    let nodes = format!(r#"[{{"id":1,"alive":true,"http":["HERE"],"resp":["{closed}"]}}]"#);
    let address = mock_node(&format!(r#"{{"index":1,"id":"x","nodes":{nodes}}}"#), "");
    let error = run(async {
        let builder = builder().timeout(Duration::from_secs(2));
        let client = builder.connect([address]).await.expect("the mock serves a map");
        client.set("k", "v").await
    });
    let error = error.expect_err("the RESP port is closed");
    assert!(matches!(&error, ClientError::Unreachable { .. }), "{error:?}");
    let why = format!("RESP at {closed}, which Transport::Resp requires");
    assert!(error.to_string().contains(&why), "{error}");
}

#[test]
fn password_is_required_on_every_node_except_in_process() {
    let first = with_password();
    let second = start_with_password(named("b", &[&first]));
    await_all(&[&first, &second], "two replicas of every slot", |seen| replicated(seen, 2));
    let mut unauthenticated = ringhold_testkit::Client::connect(&first.http()[0]);
    for number in 0..40 {
        for line in [format!("PUT /v1/keys/k{number}"), format!("GET /v1/keys/k{number}")] {
            assert_eq!(send(&mut unauthenticated, &line, "", "").0, 401, "{line}");
        }
    }
    run(async {
        let client = first.client();
        for number in 0..8 {
            let (key, value) = (format!("large:{number}"), vec![b'x'; 200_000]);
            client.set(&key, &value).await?;
            assert!(client.get(&key).await?.is_some_and(|read| read == value));
        }
        Ok::<(), ClientError>(())
    })
    .expect("no request fails");
    [first, second].into_iter().for_each(Node::stop);
}

/// Starts a mock node and returns its address. It serves `map` as the cluster map, with `HERE`
/// replaced by its own address. It responds to any other request with the body `then`, or closes
/// the connection if `then` is empty.
fn mock_node(map: &str, then: &'static str) -> String {
    let answer = move |mut stream: TcpStream| {
        if !then.is_empty() {
            respond(&mut stream, then);
        }
    };
    mock_node_with(map, answer)
}

/// Starts a mock node that serves `map` and passes the connection of any other request to `then`.
fn mock_node_with(map: &str, mut then: impl FnMut(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the listener has an address").to_string();
    let map = map.replace("HERE", &address);
    std::thread::Builder::new()
        .spawn(move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { return };
                let mut lines =
                    BufReader::new(stream.try_clone().expect("the socket can be cloned"));
                let mut first = String::new();
                drop(lines.read_line(&mut first));
                if first.contains("/v1/cluster") {
                    respond(&mut stream, &map);
                } else {
                    then(stream);
                }
            }
        })
        .expect("the thread starts");
    address
}

/// Writes a 200 response with the given body.
fn respond(stream: &mut TcpStream, body: &str) {
    let len = body.len();
    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {len}\r\n\r\n{body}");
    drop(stream.write_all(answer.as_bytes()));
}

#[test]
fn stalled_read_is_hedged_to_another_node() {
    let quick = mock_node("", "v");
    let (held, asked) = mpsc::sync_channel(64);
    let nodes = format!(
        r#"[{{"id":1,"alive":true,"http":["HERE"]}},{{"id":2,"alive":true,"http":["{quick}"]}}]"#
    );
    // This mock keeps the connection open and never responds.
    let map = format!(r#"{{"index":1,"id":"x","nodes":{nodes}}}"#);
    let slow = mock_node_with(&map, move |stream| drop(held.send(stream)));
    run(async {
        let builder = Client::builder().hedge_after(Duration::from_millis(20));
        let client =
            builder.timeout(DEADLINE).connect([slow]).await.expect("the mock serves a map");
        let mut connections = Vec::new();
        for number in 0.. {
            let value = client.get(format!("k{number}")).await.expect("one of the nodes responds");
            assert_eq!(text(value).as_deref(), Some("v"));
            connections.extend(asked.try_iter());
            if !connections.is_empty() {
                break;
            }
        }
    });
}

#[test]
fn unanswered_write_is_in_doubt_and_unanswered_read_is_retried() {
    let nodes = r#"[{"id":1,"alive":true,"http":["HERE"],"resp":["HERE"]}]"#;
    for transport in TRANSPORTS {
        let address = mock_node(&format!(r#"{{"index":1,"id":"x","nodes":{nodes}}}"#), "");
        run(async {
            let within = Duration::from_secs(2);
            let builder = Client::builder().transport(transport).timeout(within);
            let client = builder.connect([&*address]).await.expect("the mock serves a map");
            let write = client.set("k", "v").await;
            assert!(matches!(&write, Err(ClientError::Unknown { node, .. }) if *node == address));
            let read = client.get("k").await;
            assert!(matches!(&read, Err(ClientError::TimedOut { .. })), "{read:?}");
        });
    }
    let other = mock_node("{}", "");
    let error = run(Client::connect([&*other])).expect_err("the response is not a cluster map");
    assert!(matches!(&error, ClientError::Incompatible { node, .. } if *node == other), "{error}");
    assert!(error.to_string().contains("index"), "{error}");
}

#[test]
fn nodes_are_added_and_removed() {
    let first = start();
    let standby = Settings { is_standby: true, ..named("b", &[&first]) };
    let second = Node::start(&standby).expect("the node starts");
    run(async {
        let client = connect(std::slice::from_ref(&first)).await;
        client.set("k", "v").await?;
        let none = client.add_node("127.0.0.1:1").await;
        assert!(matches!(none, Err(ClientError::Refused(Problem { status: 404, .. }))));
        let added = client.add_node(&second.peer().to_string()).await?.end().await?;
        assert_eq!((&*added.state, added.slots_done), ("done", added.slots_total));
        // Either node may have run the operation, and the map of the other may lag.
        let views = [&first, &second].map(Node::cluster);
        assert!(views.iter().any(|it| replicated(it, 2)), "{views:?}");
        await_all(&[&first, &second], "both have the map", |it| replicated(it, 2));
        let cluster = client.cluster().await?;
        assert!(cluster.nodes.iter().all(|node| node.copies == usize::from(SLOTS)), "{cluster:?}");
        assert!(client.remove_node("none", Removal::Drain).await.is_err());
        let mut events = client.events();
        assert_eq!(events.next().await?.kind, "map");
        let mut removed = client.remove_node("b", Removal::Drain).await?;
        while removed.update().await?.state == "running" {
            next_poll().await;
        }
        loop {
            let ClusterEvent { kind, data, .. } = events.next().await?;
            if kind == "node" && data["change"] == "gone" {
                break assert_eq!(data["node"], "b");
            }
        }
        assert_eq!(client.cluster().await?.nodes[1].state, "removed");
        assert_eq!(text(client.get("k").await?).as_deref(), Some("v"));
        Ok::<(), ClientError>(())
    })
    .expect("no request is rejected");
    second.stop();
    first.stop();
}
