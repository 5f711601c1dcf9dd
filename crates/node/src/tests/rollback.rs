//! Stops random transactions and scripts after each of their commands, and at each amount of free
//! memory. A stopped one must leave no trace, and a finished one must equal its commands one by
//! one.

use std::collections::BTreeMap;

use ringhold_shard::locks::{NoPeers, Shards};
use ringhold_shard::testing::{SEED, exchange, later, pair};
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{Eviction, ValueRef};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, UnixTime};

use super::collection_limits::{kilobyte, small_node};
use super::{World, send_all};
use crate::encoding::encode_args;

/// `@` is any key, `#` a number, `%` a value of any length, and `~` the prefix of all keys.
const COMMANDS: &str = "SET @ %; SET ~s % EX 1#; APPEND ~s %; APPEND ~big %; SETRANGE ~big #00 %; \
    SETBIT ~big #000 1; SETBIT ~s # 1; INCR ~n; DEL @; EXPIRE @ 1#; PERSIST @; MSET ~a % ~b % ~s %; \
    RENAME @ @; RENAME ~l ~a; RENAME ~a ~l; COPY @ ~b REPLACE; MOVE @ 1; PFADD ~p #; \
    HSET ~h f# % g# v; HDEL ~h f# f#; HEXPIRE ~h 1# FIELDS 1 f#; HSET ~a f# %; \
    SADD ~e m# %; SREM ~e m# m#; SMOVE ~e ~b m#; SUNIONSTORE ~a ~e ~b; \
    ZADD ~z # m# -0 %; ZPOPMIN ~z 3; ZREMRANGEBYRANK ~z # #; ZINCRBY ~z 0.5 m#; \
    RPUSH ~l % e; LPUSH ~a %; LPOP ~l #; LTRIM ~l 2 -#; LSET ~l # %; LMOVE ~l ~a LEFT RIGHT; \
    XADD ~x * f %; XDEL ~x #-0; XTRIM ~x MINID #; XREADGROUP GROUP g c COUNT 9 STREAMS ~x >; \
    XACK ~x g #-0; PUBLISH news #; STRLEN @; FLUSHDB";
const KEYS: [&str; 10] = ["a", "b", "big", "e", "h", "l", "n", "s", "x", "z"];
/// A command that Redis accepts and that exceeds `--max-value`.
const OVERSIZED: &str = "SETRANGE {t}s 100000000 x";
/// Lua code that reaches the limit on nesting, time, the heap, a command and the result.
const LUA_STOPS: [&str; 5] = [
    "string.find(('a'):rep(300), ('a?'):rep(300))",
    "pcall(table.insert, {}, -1e9, 1)",
    "pcall(string.rep, 'x', 2^40)",
    "pcall(redis.pcall, 'setrange', KEYS[1], 100000000, 'x')",
    "local t = {} t[1] = t return t",
];

type Entries = BTreeMap<(u16, Vec<u8>), (Version, (u8, Deadlines, Vec<u8>))>;

fn entries_of(shard: &ShardState) -> Entries {
    shard.check_invariants();
    let mut entries = Entries::new();
    for namespace in [0, 1].map(NamespaceId) {
        for slot in shard.store().used_slots(namespace, Slot::MIN) {
            shard.store().scan(namespace, slot, 0, usize::MAX, UnixTime(0), |entry| {
                let value = match (entry.collection(UnixTime(0)), entry.value().unwrap().get()) {
                    (Some(view), _) => view.contents().delta().bytes().to_vec(),
                    (None, ValueRef::Bytes(bytes)) => bytes.to_vec(),
                    (None, ValueRef::Large(large)) => Vec::from_iter(large.chunks()).concat(),
                };
                let state = (entry.version(), (entry.kind(), entry.deadlines(), value));
                entries.insert((namespace.0, entry.key().to_vec()), state);
            });
        }
    }
    entries
}

fn random_program(prng: &mut Prng, prefix: &str) -> Vec<String> {
    let templates = Vec::from_iter(COMMANDS.split("; "));
    let mut below = |count: usize| usize::try_from(prng.below(count as u64)).unwrap();
    let command = |_| {
        let template = templates[below(templates.len())];
        String::from_iter(template.chars().map(|symbol| match symbol {
            '@' => format!("{prefix}{}", KEYS[below(KEYS.len())]),
            '~' => prefix.to_owned(),
            '#' => below(700).to_string(),
            '%' => below(10).to_string().repeat([1, 1, 40, 900, 9000][below(5)]),
            _ => symbol.to_string(),
        }))
    };
    (0..10).map(command).collect()
}

fn transaction(commands: &[String], last: &str) -> Vec<u8> {
    format!("MULTI\r\n{}\r\n{last}\r\nEXEC\r\n", commands.join("\r\n")).into()
}

fn script(commands: &[String], last: &str) -> Vec<u8> {
    let call = |command: &String| format!("redis.pcall('{}')", command.replace(' ', "','"));
    let calls = Vec::from_iter(commands.iter().map(call)).join(" ");
    let code = format!("redis.call('incr', KEYS[1]) {calls} {last}");
    encode_args(&[b"EVAL", code.as_bytes(), b"1", b"{t}runs"])
}

impl World {
    fn entries(&self) -> Entries {
        self.shards.read_each().flat_map(|shard| entries_of(&shard)).collect()
    }

    /// Returns the replies to `request`, and the pushes that follow them.
    fn request(&mut self, request: impl AsRef<[u8]>) -> String {
        let mut output = send_all(self, request.as_ref());
        self.node.broker.flush(drop);
        output += &send_all(self, b"PING\r\n");
        output
    }

    fn populate(&mut self, prefix: &str) {
        self.node.scripts.set_timeout(Duration::from_secs(1));
        for (command, pattern) in
            [("HSET ~h", "f# v"), ("SADD ~e", "m#"), ("ZADD ~z", "# m#"), ("RPUSH ~l", "element#")]
        {
            self.fill(&command.replace('~', prefix), pattern, 0..600);
        }
        let entries = (1..200).map(|id| format!("XADD ~x {}-0 f some-long-value\r\n", 3 * id));
        let others = "XGROUP CREATE ~x g 0\r\nSET ~s text EX 50\r\nSETRANGE ~big 66000 end\r\n";
        self.request((String::from_iter(entries) + others).replace('~', prefix));
    }

    /// Subscribes to everything that a write can cause.
    fn listen(&mut self) {
        self.request("HELLO 3\r\nCONFIG SET notify-keyspace-events KEAn\r\nPSUBSCRIBE *\r\n");
        self.request("CLIENT TRACKING ON BCAST\r\n");
    }

    /// Returns whether `request` was stopped, and checks that it then had no effect.
    #[track_caller]
    fn is_stopped_cleanly(&mut self, request: &[u8], before: &Entries) -> bool {
        let (namespace, at) = (NamespaceId(0), self.node.hash_seed.key(b"s"));
        let shard_idx = at.slot.index() % self.shards.count();
        let key = Key { namespace, bytes: b"s", at };
        let token = self.shards.write(shard_idx).watch(key, self.now);
        let output = self.request(request);
        let reply = output.lines().find(|line| !line.starts_with('+')).unwrap();
        if !reply.starts_with('-') {
            return false;
        }
        let causes = ["--max-value", "no effect", "OOM", "CROSSSLOT", "too complex"];
        assert!(causes.iter().any(|cause| reply.contains(cause)), "{reply}");
        let request = String::from_utf8_lossy(request);
        assert!(!output.contains("\n>"), "{request:.3000}: {output:.500}");
        assert!(!self.shards.read(shard_idx).is_changed(at, token), "{request:.3000}");
        assert!(self.entries() == *before, "{request:.3000}: {reply}");
        true
    }
}

/// Returns the requests that run a part of `program` and then reach a limit.
fn stopped_requests(program: &[String]) -> impl Iterator<Item = Vec<u8>> {
    (0..=program.len()).flat_map(|count| {
        let commands = &program[..count];
        [transaction(commands, OVERSIZED), script(commands, LUA_STOPS[count % LUA_STOPS.len()])]
    })
}

/// Returns the channels and payloads of the messages in `output`.
fn messages(output: &str) -> Vec<Vec<&str>> {
    output.split("pmessage\r\n").skip(1).map(|it| it.lines().take(6).collect()).collect()
}

#[test]
fn request_that_is_stopped_after_any_command_leaves_no_trace() {
    for seed in 0..12 {
        let (prng, prefix) = (&mut Prng::new(seed), ["", "{t}"][usize::from(seed % 3 == 0)]);
        let [mut world, mut twin] = [World::resp(), World::resp()].map(|mut world| {
            world.populate(prefix);
            world.listen();
            world
        });
        for _ in 0..3 {
            let (program, before) = (random_program(prng, prefix), world.entries());
            for request in stopped_requests(&program) {
                assert!(world.is_stopped_cleanly(&request, &before), "seed {seed}");
            }
            let output = world.request(transaction(&program, "PUBLISH news done"));
            let expected = twin.request(program.join("\r\n") + "\r\nPUBLISH news done\r\n");
            assert!(!messages(&expected).is_empty());
            assert_eq!(messages(&output), messages(&expected), "seed {seed}");
            let values = |it: &World| it.entries().into_iter().map(|(key, it)| (key, it.1));
            assert!(values(&world).eq(values(&twin)), "seed {seed}");
        }
        let World { node, shards, batch, .. } = world;
        drop((shards, batch));
        assert_eq!(node.budget.used(), 0, "seed {seed}: all memory is released");
    }
}

#[test]
fn request_that_runs_out_of_memory_anywhere_leaves_no_trace() {
    let mut stopped_count = 0;
    for seed in 0..6 {
        let (prng, world) = (&mut Prng::new(seed), &mut World::resp());
        world.request("CONFIG SET maxmemory-policy noeviction\r\nSELECT 2\r\n");
        world.request("SETRANGE one 6000000 x\r\nSETRANGE two 6000000 x\r\nSELECT 0\r\n");
        world.populate("");
        world.listen();
        for encode in [transaction, script] {
            let (request, before) = (encode(&random_program(prng, ""), ""), world.entries());
            let limits = (world.node.budget.used() - 50_000..).step_by(6000).take(1000);
            let count = limits.into_iter().position(|limit| {
                world.node.budget.set_limit(limit).unwrap();
                !world.is_stopped_cleanly(&request, &before)
            });
            stopped_count += count.expect("the request runs once it fits");
        }
    }
    assert!(stopped_count > 150, "{stopped_count}");
}

/// Returns a function that runs requests on a primary, checks that its backup then has the same
/// entries, and returns the number of evictions so far.
fn replicator() -> impl FnMut(&dyn Fn(&mut World)) -> u64 {
    let (primary, mut backup, member) = pair();
    let mut world = World { now: later(Duration::from_secs(3)), ..World::resp() };
    world.node.hash_seed = ringhold_store::hash::HashSeed::new(SEED);
    world.shards = Shards::new([primary], NoPeers).single_threaded();
    move |act: &dyn Fn(&mut World)| {
        world.shards.write(0).begin_batch(Slot::of_key(b"t"));
        act(&mut world);
        let primary = &mut *world.shards.write(0);
        primary.end_batches();
        primary.flush(world.now);
        exchange(world.now, primary, &mut backup, member);
        assert!(entries_of(primary) == entries_of(&backup));
        primary.removed().evicted
    }
}

/// Returns a script that sets `count` keys to a kilobyte each, after `first`.
fn reload(first: &str, count: u64) -> Vec<u8> {
    let code = format!("for n = 1, {count} do redis.call('set', '{{t}}' .. n, ('x'):rep(999)) end");
    script(&[first.into()], &code)
}

#[test]
fn full_backup_applies_an_operation_that_replaces_data() {
    let (mut replicate, kilobytes) = (replicator(), pair().0.store().limit() / 1024);
    for batch in 0..kilobytes * 7 / 1000 {
        let set = |it| format!("SET {{t}}{} {}\r\n", 100 * batch + it, "y".repeat(999));
        replicate(&|world| drop(world.request(String::from_iter((0..100).map(set)))));
    }
    for first in ["PING", "FLUSHDB"] {
        let sets = (0..kilobytes / 3).map(|it| format!("SET {{t}}{it} {}", "z".repeat(999)));
        let commands = Vec::from_iter(std::iter::once(first.to_owned()).chain(sets));
        replicate(&|world| {
            let replies = world.request(transaction(&commands, ""));
            assert_eq!(replies.lines().find(|line| line.starts_with('-')), None, "{first}");
        });
    }
}

#[test]
fn backup_gets_nothing_of_a_stopped_request() {
    let (prng, mut replicate) = (&mut Prng::new(1), replicator());
    for _ in 0..4 {
        replicate(&|world| {
            world.request("FLUSHDB\r\n");
            world.populate("{t}");
        });
        let program = random_program(prng, "{t}");
        for request in stopped_requests(&program) {
            replicate(&|world| assert!(world.is_stopped_cleanly(&request, &world.entries())));
        }
        replicate(&|world| drop(world.request(transaction(&program, ""))));
    }
    replicate(&|world| {
        world.request("SET {t}kept old\r\n");
        (0..1000).for_each(|it| drop(world.lines(&format!("SET {{t}}idle{it} {}", kilobyte()))));
    });
    let evicted_count = replicate(&|world| {
        assert!(world.request(reload("SET {t}kept new", 100_000)).starts_with('-'));
        assert_eq!(world.lines("MGET {t}kept {t}1"), ["old"]);
    });
    assert_eq!(evicted_count, 0);
}

#[test]
fn own_error_keeps_the_earlier_writes() {
    let world = &mut World::resp();
    for last in ["error('x')", "redis.call('lpop', KEYS[1])", "return {err = 'OOM of my own'}"] {
        assert!(world.request(script(&[], last)).starts_with('-'));
    }
    world.request(transaction(&["INCR {t}runs".into()], "LPOP {t}runs"));
    assert_eq!(world.lines("GET {t}runs"), ["4"]);
}

#[test]
fn consumers_drain_a_queue_that_has_filled_the_memory() {
    let reserve = "EVAL \"return redis.call('zadd', 'taken', 0, redis.call('lpop', 'jobs'))\" 0";
    let job = kilobyte();
    let moved = format!("MULTI\r\nLPOP jobs\r\nRPUSH taken {job}\r\nEXEC");
    for consume in [reserve, "LMOVE jobs taken LEFT RIGHT", &moved] {
        let (world, mut ids) = (&mut small_node(None, Eviction::Off), 0..);
        world.fill("RPUSH jobs", &job, 0..12_000);
        for _ in 0..50 {
            ids.find(|id| world.lines(&format!("RPUSH jobs {job}{id}"))[0].starts_with("-OOM"));
            let reply = world.lines(consume);
            assert!(!reply.iter().any(|line| line.starts_with('-')), "{consume:.20}: {reply:?}");
        }
        assert_eq!(world.lines("SORT taken ALPHA").len(), 50);
    }
}

#[test]
fn transaction_replaces_data_in_full_memory() {
    for removal in ["DEL jobs", "FLUSHDB"] {
        let world = &mut small_node(None, Eviction::Off);
        world.fill("RPUSH jobs", &kilobyte(), 0..13_000);
        let writes = ["SETRANGE a 1900000 x", "SETRANGE b 1900000 x"].map(String::from);
        assert!(world.request(transaction(&writes, removal)).contains("because of: OOM"));
        world.request(transaction(&[&[removal.into()], &writes[..]].concat(), ""));
        assert_eq!(world.lines("EXISTS a b jobs"), [":2"], "{removal}");
        super::collection_limits::check_memory(world);
    }
}

#[test]
fn mset_is_refused_whole() {
    let world = &mut small_node(None, Eviction::Off);
    let (value, mut keys) = (kilobyte().repeat(9), 0..);
    while world.lines(&format!("MSET last {0:04} k{0} {value}", keys.next().unwrap())) == ["+OK"] {}
    assert_eq!(world.lines("GET last"), [format!("{:04}", keys.start - 2)]);
}

#[test]
fn data_that_a_transaction_removes_makes_space_in_the_quota() {
    let world = &mut small_node(Some(4 << 20), Eviction::All);
    let sets = |name: &str, count| {
        Vec::from_iter((0..count).map(|it| format!("SET {{k}}{name}{it} {}", kilobyte())))
    };
    world.request(sets("old", 5000).join("\r\n") + "\r\n");
    world.request(transaction(&[vec!["FLUSHDB".into()], sets("new", 2500)].concat(), ""));
    world.request(sets("late", 300).join("\r\n") + "\r\n");
    assert_eq!(world.lines("DBSIZE"), [":2800"]);
}

#[test]
fn request_that_can_never_fit_is_not_to_be_retried() {
    let reply = small_node(None, Eviction::All).request(reload("PING", 20_000));
    assert!(reply.starts_with("-OOM") && reply.contains("split it"), "{reply}");
}

#[test]
fn transaction_evicts_only_if_it_commits() {
    for quota in [None, Some(4 << 20)] {
        let world = &mut small_node(quota, Eviction::All);
        (0..18_000).for_each(|it| drop(world.lines(&format!("SET {{k}}old{it} {}", kilobyte()))));
        let sets =
            |count| Vec::from_iter((0..count).map(|it| format!("SET {{k}}{it} {}", kilobyte())));
        let before = world.entries();
        for refused in [transaction(&sets(2000), OVERSIZED), transaction(&sets(18_000), "")] {
            assert!(world.request(refused).contains("-EXECABORT"));
            assert!(world.entries() == before, "{quota:?}");
        }
        world.request(transaction(&sets(2000), ""));
        let after = world.entries();
        assert_eq!(after.keys().filter(|it| !before.contains_key(it)).count(), 2000);
        assert!(after.len() < before.len() + 200, "{quota:?}");
        assert!(world.node.budget.used() <= world.node.budget.limit());
    }
}
