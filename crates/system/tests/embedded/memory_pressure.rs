//! Tests a cluster under a workload much larger than its memory.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold::settings::Settings;
use ringhold::{ClusterSnapshot, Node};
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, eventually};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use crate::cluster::{await_all, replicated};
use crate::cross_slot::configure;

/// Memory limit of each node in bytes.
const MEMORY: u64 = 8 << 20;
/// Length of each value in bytes.
const VALUE_LEN: usize = 2000;
/// Number of keys: three times as many as all nodes together could hold without replication.
const KEYS: u64 = 40_000;
/// Number of requests per pipeline.
const BATCH: usize = 100;

/// Returns the settings of a node that may evict entries without a TTL.
pub(crate) fn cache(name: &str, join: &[&Node]) -> Settings {
    Settings { maxmemory_policy: "allkeys-lfu".to_owned(), ..named(name, join) }
}

fn start_small(name: &str, join: &[&Node]) -> Node {
    let mut config = Settings { memory: MEMORY, ..cache(name, join) };
    // The lost node does not return, and the test is about the rebuild that follows the delay.
    config.rebuild_delay = Duration::from_secs(1);
    Node::start(&config).expect("the node starts")
}

/// The results that a client has observed.
#[derive(Debug, Default)]
struct Observed {
    /// The last acknowledged value of each key.
    written: BTreeMap<u64, u64>,
    hits: u64,
    misses: u64,
    /// Number of requests rejected with `TRYAGAIN`.
    refused: u64,
}

/// Sends about `count` random writes and reads. Asserts that each read returns the last
/// acknowledged value or a miss.
fn overwrite(client: &mut Client, seen: &mut Observed, prng: &mut Prng, count: u64) {
    let filler = "x".repeat(VALUE_LEN - 20);
    for _ in 0..count / BATCH as u64 {
        // Keys are unique within a batch, so the expected value is known even if a write is
        // rejected.
        let keys: BTreeMap<u64, bool> =
            (0..BATCH).map(|_| (prng.below(KEYS), prng.chance(3, 4))).collect();
        let number = prng.below(u64::MAX);
        let requests = keys.iter().map(|(key, is_write)| match is_write {
            true => format!(
                "*3\r\n$3\r\nSET\r\n$6\r\n{key:06}\r\n${VALUE_LEN}\r\n{number:020}{filler}\r\n"
            ),
            false => format!("*2\r\n$3\r\nGET\r\n$6\r\n{key:06}\r\n"),
        });
        client.send(requests.collect::<String>());
        for (key, is_write) in keys {
            let line = client.line();
            match line.as_str() {
                "+OK" if is_write => drop(seen.written.insert(key, number)),
                "$-1" if !is_write => seen.misses += u64::from(seen.written.contains_key(&key)),
                "$2000" if !is_write => {
                    let mut value = vec![0; VALUE_LEN + 2];
                    std::io::Read::read_exact(&mut client.stream, &mut value).expect("a value");
                    let read = std::str::from_utf8(&value[..20]).expect("digits");
                    let read: u64 = read.parse().expect("a number");
                    assert_eq!(Some(&read), seen.written.get(&key), "key {key}");
                    seen.hits += 1;
                }
                _ if line.starts_with("-TRYAGAIN") => seen.refused += 1,
                _ => panic!("key {key}: {line}"),
            }
        }
    }
}

#[test]
fn full_cluster_keeps_its_replicas_and_never_serves_stale_values() {
    let first = start_small("a", &[]);
    let second = start_small("b", &[&first]);
    let third = start_small("c", &[&first]);
    await_all(&[&first, &second, &third], "two replicas of every slot on three nodes", |it| {
        replicated(it, 3)
    });
    let (mut seen, mut prng) = (Observed::default(), Prng::new(1));
    let mut clients = [&first, &second].map(|node| Client::connect(&node.resp()[0]));
    // Write ten times as much as the cluster can hold with two replicas.
    let is_fully_replicated = |it: &ClusterSnapshot| it.slots.replicated == usize::from(SLOTS);
    for round in 0..60 {
        overwrite(&mut clients[round % 2], &mut seen, &mut prng, 1000);
        assert!(
            is_fully_replicated(&first.cluster()),
            "a replica was dropped: {:#?}",
            first.cluster()
        );
    }
    third.abandon();
    await_all(&[&first, &second], "two replicas of every slot on two nodes", |it| {
        is_fully_replicated(it) && it.nodes.iter().filter(|node| node.is_alive).count() == 2
    });
    (seen.hits, seen.misses) = (0, 0);
    for round in 0..60 {
        overwrite(&mut clients[round % 2], &mut seen, &mut prng, 1000);
        assert!(
            is_fully_replicated(&first.cluster()),
            "a replica was dropped: {:#?}",
            first.cluster()
        );
    }
    // With two replicas of each entry, 16 MiB holds about a tenth of the keys.
    let Observed { hits, misses, refused, .. } = seen;
    assert!(hits * 100 > (hits + misses) * 6, "{hits} hits and {misses} misses");
    assert!(refused * 100 < hits + misses, "{refused} requests were rejected");
    second.stop();
    first.stop();
}

#[test]
fn cluster_that_is_full_of_large_collections_in_use_accepts_more() {
    let first = start_small("a", &[]);
    let [second, third] = ["b", "c"].map(|name| start_small(name, &[&first]));
    await_all(&[&first, &second, &third], "two replicas of every slot", |it| replicated(it, 3));
    let (mut client, value) = (Client::connect(&first.resp()[0]), "x".repeat(16_000));
    let mut refusals = Vec::new();
    // This is three times as much as the cluster can hold.
    for key in 0..600 {
        for field in 0..4 {
            client.send(format!("HSET h{key} f{field} {value}\r\n"));
            refusals.extend(Some(client.line()).filter(|it| it != ":1"));
        }
        assert!(refusals.len() < 24, "at key {key}: {refusals:?}");
    }
    assert_eq!(first.cluster().slots.replicated, usize::from(SLOTS));
}

#[test]
fn smaller_node_gets_its_replicas_of_large_collections_in_use() {
    let first = Node::start(&Settings { memory: 3 * MEMORY, ..cache("a", &[]) }).unwrap();
    let (mut client, value) = (Client::connect(&first.resp()[0]), "x".repeat(16_000));
    let mut update_all = || {
        for key in 0..60 {
            client
                .send(String::from_iter((0..10).map(|it| format!("HSET h{key} {it} {value}\r\n"))));
            (0..10).for_each(|_| drop(client.line()));
        }
    };
    update_all();
    let second = start_small("b", &[&first]);
    eventually("a replica of every slot on both nodes", || {
        update_all();
        second.cluster().nodes.iter().filter(|it| it.copies == usize::from(SLOTS)).count() == 2
    });
}

/// Writes 16 kB with each command, and fails if more than a few are refused.
fn assert_accepted(client: &mut Client, count: usize, command: impl Fn(usize) -> String) {
    let (value, mut refusals) = ("x".repeat(16_000), Vec::new());
    for number in 0..count {
        client.send(format!("{} {value}\r\n", command(number)));
        refusals.extend(Some(client.line()).filter(|it| it.starts_with('-')));
        assert!(refusals.len() <= count / 300, "at {}: {refusals:?}", command(number));
    }
}

/// Starts nodes of 16 MiB, and writes 9 MB to the default database, which they may not evict.
fn start_with_protected_data(names: &[&str]) -> (Vec<Node>, Client) {
    let mut nodes = Vec::new();
    for name in names {
        let settings = cache(name, &Vec::from_iter(nodes.first()));
        nodes.push(
            Node::start(&Settings { memory: 2 * MEMORY, ..settings }).expect("the node starts"),
        );
    }
    await_all(&Vec::from_iter(&nodes), "all replicas", |it| {
        names.len() == 1 || replicated(it, names.len())
    });
    configure(&nodes, r#"{"eviction":false}"#, r#""eviction":false"#);
    let mut client = Client::connect(&nodes[0].resp()[0]);
    assert_accepted(&mut client, 560, |it| format!("SET p{it}"));
    (nodes, client)
}

#[test]
fn large_collections_in_use_leave_room_beside_protected_data() {
    let (_nodes, mut client) = start_with_protected_data(&["a"]);
    assert_eq!(client.request("SELECT 1"), "+OK");
    assert_accepted(&mut client, 3000, |it| format!("HSET h{} {it}", it / 75));
}

#[test]
fn primary_of_a_large_queue_has_backups_evicted_for_its_own_writes() {
    for queue_db in [0, 1] {
        let (_nodes, mut client) = start_with_protected_data(&["a", "b", "c"]);
        assert_eq!(client.request(&format!("SELECT {queue_db}")), "+OK");
        assert_accepted(&mut client, 320, |_| "RPUSH queue".to_owned());
        assert_eq!(client.request("SELECT 1"), "+OK");
        assert_accepted(&mut client, 9000, |it| format!("SET s{it}"));
    }
}

#[test]
fn pipelined_writes_evict_evenly_from_all_shards() {
    let first = crate::cluster::start("a", &[]);
    let second = crate::cluster::start("b", &[&first]);
    await_all(&[&first, &second], "an even share each", |cluster| replicated(cluster, 2));
    let client = &mut Client::connect(&first.resp()[0]);
    let (value, count) = ("x".repeat(4000), 40_000);
    let mut run = |command: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..count).step_by(BATCH).flat_map(|from| {
            client.send(String::from_iter((from..from + BATCH).map(command)));
            [(); BATCH].map(|()| client.line())
        }))
    };
    run(&|key| format!("*3\r\n$3\r\nSET\r\n$5\r\n{key:05}\r\n$4000\r\n{value}\r\n"));
    let mut kept = [0; 16];
    for (key, reply) in run(&|key| format!("EXISTS {key:05}\r\n")).iter().enumerate() {
        kept[Slot::of_key(format!("{key:05}").as_bytes()).index() % 16] +=
            usize::from(reply == ":1");
    }
    let total: usize = kept.iter().sum();
    assert!(total < count / 2 && kept.iter().all(|it| 16 * it > total / 4 * 3), "{kept:?}");
}
