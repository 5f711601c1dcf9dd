//! Tests the client's near cache, which keeps values locally with bounded staleness.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ringhold::client::Transport;
use ringhold::{Client, ClientError, Node};
use ringhold_testkit::embedded::run;
use ringhold_testkit::{Cluster, DEADLINE, SetOnDrop, send};
use tokio::time::Instant;

use crate::client::{TRANSPORTS, connect, next_poll, text};
use crate::cluster::{await_all, replicated};

const MAX_STALENESS: Duration = Duration::from_millis(50);

async fn connect_near(transport: Transport, nodes: &[Node]) -> Client {
    let addresses = nodes.iter().map(|node| node.http()[0].to_string());
    let builder = Client::builder().near("near:", MAX_STALENESS).transport(transport);
    builder.connect(addresses).await.expect("the client connects")
}

async fn number(client: &Client, key: &str) -> usize {
    let value = client.get(key).await.expect("the read succeeds");
    text(value).map_or(0, |text| text.parse().expect("a number"))
}

#[test]
fn reads_respect_the_staleness_bound_during_a_failover() {
    TRANSPORTS.into_iter().for_each(count_and_read);
}

/// Checks the staleness bound while one client increments a counter, another reads it through a
/// near cache, and a node fails.
fn count_and_read(transport: Transport) {
    let mut nodes = Vec::from(Cluster::of_three().embedded());
    let should_stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (should_stop, nodes) = (&should_stop, &mut nodes);
        let addresses: Vec<_> = nodes.iter().map(|node| node.http()[0].to_string()).collect();
        let reader = scope.spawn(move || {
            run(async {
                let writer = Client::connect(addresses.clone()).await.expect("the client connects");
                let builder = Client::builder().near("near:", MAX_STALENESS).transport(transport);
                let reader = builder.connect(addresses).await.expect("the client connects");
                // The time at which each counter value was acknowledged or first observed.
                let mut acknowledged = vec![Instant::now()];
                while !should_stop.load(Ordering::Relaxed)
                    || acknowledged.len() < 20
                    || reader.near_stats().misses < 2
                {
                    next_poll().await;
                    match writer.incr("near:n", 1).await {
                        Ok(_) => {}
                        Err(ClientError::Unknown { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                    let newest = number(&writer, "near:n").await;
                    acknowledged.resize(newest + 1, Instant::now());
                    for _ in 0..20 {
                        let begun = Instant::now();
                        let read = number(&reader, "near:n").await;
                        let overwritten = acknowledged.get(read + 1);
                        assert!(
                            overwritten.is_none_or(|at| begun - *at <= MAX_STALENESS),
                            "read {read} but the newest value is {newest}"
                        );
                        tokio::task::yield_now().await;
                    }
                }
                reader.near_stats()
            })
        });
        let stop = SetOnDrop(should_stop);
        nodes.remove(1).abandon();
        let all: Vec<&Node> = nodes.iter().collect();
        await_all(&all, "the surviving nodes have all slots", |seen| replicated(seen, 2));
        drop(stop);
        let stats = reader.join().expect("the reader finishes");
        assert!(stats.hits > stats.misses && stats.misses > 1, "{stats:?}");
    });
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn client_reads_its_own_writes() {
    let node = crate::start();
    for transport in TRANSPORTS {
        read_own_writes(&node, transport);
    }
    node.stop();
}

fn read_own_writes(node: &Node, transport: Transport) {
    run(async {
        let client = connect_near(transport, std::slice::from_ref(node)).await;
        let should_stop = Arc::new(AtomicBool::new(false));
        let others: Vec<_> = (0..4)
            .map(|_| {
                let (client, should_stop) = (client.clone(), Arc::clone(&should_stop));
                tokio::spawn(async move {
                    while !should_stop.load(Ordering::Relaxed) {
                        number(&client, "near:mine").await;
                        tokio::task::yield_now().await;
                    }
                })
            })
            .collect();
        for value in 0..2000 {
            client.set("near:mine", &value.to_string()).await.expect("the write succeeds");
            assert_eq!(number(&client, "near:mine").await, value);
        }
        should_stop.store(true, Ordering::Relaxed);
        for other in others {
            other.await.expect("the task finishes");
        }
        let before = client.near_stats();
        for attempt in (0..).take_while(|_| client.near_stats().hits == before.hits) {
            assert!(attempt < 20, "a repeated read is served locally");
            assert_eq!(
                [number(&client, "near:mine").await, number(&client, "near:mine").await],
                [1999; 2]
            );
            next_poll().await;
        }
        // Keys outside the prefix are never cached. A deletion by another client soon becomes
        // visible.
        let other = connect(std::slice::from_ref(node)).await;
        other.set("far", "1").await.expect("the write succeeds");
        assert_eq!(number(&client, "far").await, 1);
        other.set("far", "2").await.expect("the write succeeds");
        assert_eq!(number(&client, "far").await, 2);
        assert!(other.delete("near:mine").await.expect("the delete succeeds"));
        while client.get("near:mine").await.expect("the read succeeds").is_some() {
            next_poll().await;
        }
    });
}

/// A proxy between a client and its only known node. It can leave invalidation polls unanswered.
#[derive(Debug, Default)]
struct Proxy {
    is_cut: AtomicBool,
    stalled_polls: AtomicUsize,
}

impl Proxy {
    /// Starts proxying to `node` and returns the proxy's address.
    fn start(self: &Arc<Self>, node: &Node) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("the listener has an address").to_string();
        let (proxy, node) = (Arc::clone(self), node.http()[0].clone());
        let spawn = |work: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().spawn(work).expect("the thread starts");
        };
        spawn(Box::new(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let (proxy, node) = (Arc::clone(&proxy), ringhold_testkit::Client::connect(&node));
                spawn(Box::new(move || proxy.serve(client, node).unwrap_or_default()));
            }
        }));
        address
    }

    /// Forwards requests one at a time. Returns `None` when the client disconnects.
    fn serve(&self, mut client: TcpStream, mut node: ringhold_testkit::Client) -> Option<()> {
        let mut requests = BufReader::new(client.try_clone().ok()?);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                (requests.read_line(&mut head).ok()? > 0).then_some(())?;
            }
            let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; len.map_or(0, |len| len.parse().expect("a number"))];
            requests.read_exact(&mut body).ok()?;
            let answer = if head.starts_with("GET /v1/cluster") {
                let map = map_of(&mut node, &client.local_addr().ok()?.to_string());
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{map}", map.len()).into()
            } else if head.starts_with("GET /v1/changes") && self.is_cut.load(Ordering::Relaxed) {
                self.stalled_polls.fetch_add(1, Ordering::Relaxed);
                continue;
            } else {
                node.send([head.as_bytes(), &body].concat());
                let (head, body) = node.response();
                [head.as_bytes(), &body].concat()
            };
            client.write_all(&answer).ok()?;
        }
    }
}

/// Returns a map of the node's cluster in which a single node at `address` owns every slot.
fn map_of(node: &mut ringhold_testkit::Client, address: &str) -> String {
    let (_, _, map) = send(node, "GET /v1/cluster?slots=false", "", "");
    let map: serde_json::Value = serde_json::from_str(&map).expect("JSON");
    // Base64 of one 16-bit zero per slot.
    let slots = "AAAA".repeat(10922) + "AAA=";
    serde_json::json!({
        "index": 1,
        "id": map["id"],
        "nodes": [{ "id": 1, "alive": true, "http": [address] }],
        "packed": { "owners": [[1]], "slots": slots },
    })
    .to_string()
}

/// Reads until `predicate` holds for the number of near-cache misses since the call began.
async fn read_until(client: &Client, predicate: impl Fn(u64) -> bool) {
    let (begun, misses) = (Instant::now(), client.near_stats().misses);
    while !predicate(client.near_stats().misses - misses) {
        assert!(begun.elapsed() < DEADLINE, "{:?}", client.near_stats());
        number(client, "near:n").await;
        next_poll().await;
    }
}

/// Reads until there has been no miss for four times the staleness bound. This is only possible if
/// the node keeps confirming that the cached value is current.
async fn read_without_requests(client: &Client) {
    let begun = Instant::now();
    let mut since = (begun, client.near_stats().misses);
    while since.0.elapsed() < 4 * MAX_STALENESS {
        assert!(begun.elapsed() < DEADLINE, "{:?}", client.near_stats());
        number(client, "near:n").await;
        let misses = client.near_stats().misses;
        if misses != since.1 {
            since = (Instant::now(), misses);
        }
        next_poll().await;
    }
}

/// Reads until the client returns `newest`, which has just been acknowledged, and checks the
/// staleness bound.
async fn read_newest(client: &Client, newest: usize) {
    let acknowledged = Instant::now();
    loop {
        let begun = Instant::now();
        if number(client, "near:n").await == newest {
            return;
        }
        assert!(begun - acknowledged <= MAX_STALENESS, "{:?}", client.near_stats());
        next_poll().await;
    }
}

#[test]
fn values_stay_cached_until_invalidated_or_polling_stalls() {
    let (node, proxy) = (crate::start(), Arc::new(Proxy::default()));
    // A standalone node serves every key, but knows nothing of the other node's writes.
    let unrelated = crate::start();
    let addresses = [proxy.start(&node), unrelated.http()[0].to_string()];
    run(async {
        let writer = connect(std::slice::from_ref(&node)).await;
        let builder = Client::builder().near("near:", MAX_STALENESS);
        let reader = builder.connect(addresses).await.expect("the client connects");
        writer.set("near:n", "1").await.expect("the write succeeds");
        read_without_requests(&reader).await;
        for newest in 2..20 {
            writer.set("near:n", &newest.to_string()).await.expect("the write succeeds");
            read_newest(&reader, newest).await;
        }
        let stats = reader.near_stats();
        assert!(stats.invalidations > 0 && stats.staleness_max < MAX_STALENESS, "{stats:?}");
        assert!(stats.staleness_mean <= stats.staleness_max, "{stats:?}");
        // Without invalidation responses the client cannot tell which keys have changed, so cached
        // values must expire.
        proxy.is_cut.store(true, Ordering::Relaxed);
        read_until(&reader, |_| proxy.stalled_polls.load(Ordering::Relaxed) > 0).await;
        for newest in 20..23 {
            writer.set("near:n", &newest.to_string()).await.expect("the write succeeds");
            read_newest(&reader, newest).await;
        }
        read_until(&reader, |misses| misses > 5).await;
        proxy.is_cut.store(false, Ordering::Relaxed);
        read_without_requests(&reader).await;
    });
    [node, unrelated].into_iter().for_each(Node::stop);
}

#[test]
fn cached_value_expires_with_its_ttl() {
    const TTL: Duration = Duration::from_secs(2);
    let node = crate::start();
    run(async {
        let (reader, writer) = (
            connect_near(Transport::Http, std::slice::from_ref(&node)).await,
            connect(std::slice::from_ref(&node)).await,
        );
        let sent = Instant::now();
        writer.set("near:n", "1").ttl(TTL).await.expect("the write succeeds");
        let stored = Instant::now();
        loop {
            let begun = Instant::now();
            if number(&reader, "near:n").await == 0 {
                break;
            }
            assert!(begun - stored <= TTL + MAX_STALENESS, "{:?}", reader.near_stats());
            next_poll().await;
        }
        assert!(
            sent.elapsed() >= TTL - Duration::from_millis(100),
            "the value does not expire early"
        );
    });
    node.stop();
}

#[test]
fn near_cache_covers_a_whole_namespace() {
    let node = crate::start();
    run(async {
        let address = node.http()[0].to_string();
        let builder = Client::builder().near_namespace("db1", DEADLINE);
        let client = builder.connect([address]).await.expect("the client connects");
        let of_namespace = client.namespace("db1");
        for client in [&client, &of_namespace] {
            client.set("k", "7").await.expect("the write succeeds");
        }
        read_until_hit(&of_namespace).await;
        let (before, other) = (client.near_stats(), client.get("k").await);
        assert_eq!(text(other.expect("the read succeeds")).as_deref(), Some("7"));
        assert_eq!(client.near_stats(), before, "other namespaces bypass the near cache");
    });
    node.stop();
}

/// Reads a key until the near cache records a hit.
async fn read_until_hit(client: &Client) {
    let begun = Instant::now();
    while client.near_stats().hits == 0 {
        assert!(begun.elapsed() < DEADLINE, "{:?}", client.near_stats());
        assert_eq!(number(client, "k").await, 7);
        next_poll().await;
    }
}
