//! Runs whole request batches of several workers on the same shards. Covers prefetch blocks, which
//! take read locks in ascending order, commands that lock several shards, and writes.

use std::sync::Arc;

use ringhold_node::dispatch::{RequestBatch, Sessions};
use ringhold_node::session::Session;
use ringhold_node::state::NodeState;
use ringhold_shard::ShardState;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_shard::locks::{NoPeers, Shards};
use ringhold_store::hash::HashSeed;

use super::threads::{Body, check, run_concurrently};
use super::{GEOMETRY, THREADS, now};

/// A node without sockets.
struct World {
    node: NodeState,
    shards: Shards<NoPeers>,
}

struct SingleSession(Session);

impl Sessions for SingleSession {
    fn session(&mut self, _idx: usize) -> Option<&mut Session> {
        Some(&mut self.0)
    }
}

/// A worker with one connection.
struct Worker {
    world: Arc<World>,
    batch: RequestBatch,
    session: SingleSession,
    idx: usize,
}

impl World {
    fn new() -> Arc<Self> {
        let workers = usize::try_from(THREADS).expect("the thread count fits in usize");
        let node = NodeState::new("test", GEOMETRY, HashSeed::new(7), workers, now(0));
        let shards = Shards::new(node.new_shards(), NoPeers);
        Arc::new(Self { node, shards })
    }
}

impl Worker {
    fn new(world: &Arc<World>, idx: usize) -> Self {
        let record = ClientEntry::new(1, "a:1".into(), "b:2".into(), now(0).unix());
        let session = SingleSession(Session::resp(Arc::new(record), false));
        Self { world: Arc::clone(world), batch: RequestBatch::new(&world.node, idx), session, idx }
    }

    /// Executes the commands in `lines`, one per line, as one batch and returns the replies.
    fn run_batch(&mut self, lines: &str) -> String {
        // Encode them as RESP arrays, because inline commands bypass the prefetch block.
        let bulk = |bulk: &str| format!("${}\r\n{bulk}\r\n", bulk.len());
        let command = |line: &str| -> String {
            let args: Vec<String> = line.split(' ').map(bulk).collect();
            format!("*{}\r\n{}", args.len(), args.concat())
        };
        let commands: String = lines.lines().map(command).collect();
        self.batch.begin();
        let space = self.batch.read_buffer(&mut self.session.0);
        space[..commands.len()].copy_from_slice(commands.as_bytes());
        self.batch.received(&self.world.node, 0, &mut self.session.0, commands.len());
        let World { node, shards } = &*self.world;
        self.batch.execute(&mut self.session, shards, node, now(0));
        String::from_utf8(self.batch.output().bytes.clone()).expect("replies are UTF-8")
    }

    /// Executes one batch and returns the two numbers in its replies.
    fn numbers(&mut self, lines: &str) -> (u64, u64) {
        let replies = self.run_batch(lines);
        let mut numbers = replies.lines().filter_map(|line| line.parse().ok());
        match (numbers.next(), numbers.next(), numbers.next()) {
            (Some(a), Some(b), None) => (a, b),
            _ => panic!("worker {}: {replies}", self.idx),
        }
    }
}

#[test]
fn multi_shard_writes_are_atomic_and_reads_are_monotonic() {
    check(|seed| {
        let world = World::new();
        let first = Worker::new(&world, 0).run_batch("MSET a 0 b 0 c 0");
        assert_eq!(first, "+OK\r\n");
        let mut writer = Worker::new(&world, 0);
        let mut reader = Worker::new(&world, 1);
        let mut counter = Worker::new(&world, 2);
        // The keys belong to three shards. Use both orders, because locks must be sorted before
        // they are taken.
        let (a, b) = if seed.is_multiple_of(2) { ("a", "b") } else { ("b", "a") };
        let write: Body = Box::new(move || {
            for n in 1..4 {
                let reply = writer.run_batch(&format!("MSET {a} {n} {b} {n}"));
                assert_eq!(reply, "+OK\r\n");
            }
        });
        let read: Body = Box::new(move || {
            let mut last = 0;
            for _ in 0..3 {
                let (session, other) = reader.numbers(&format!("MULTI\nMGET {b} {a}\nEXEC"));
                assert_eq!(session, other, "a multi-key write is atomic");
                assert!(session >= last, "reads never go back in time");
                let (session, other) = reader.numbers(&format!("GET {a}\nGET {b}"));
                assert!(
                    last <= session && session <= other,
                    "reads within one batch never go back in time"
                );
                last = other;
            }
        });
        let count: Body = Box::new(move || {
            for n in 1..3 {
                let reply = counter.run_batch("GET a\nINCR c\nGET b");
                assert!(reply.contains(&format!(":{n}\r\n")), "no increment is lost: {reply}");
            }
        });
        run_concurrently(vec![write, read, count]);
        let access = ringhold_shard::access::Access::each(&world.shards);
        access.read_each(ShardState::check_invariants);
    });
}
