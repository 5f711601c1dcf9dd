//! Tests of multi-step commands, with concurrent writes and faults injected between steps.
//!
//! Each slot is treated as having its own primary, and one node executes the requests for all of
//! them. In ascending slot order, the keys are `b`, `c`, `d`, `a`.

use Event::{Concurrent, Lost, Normal, Refused};
use ringhold_request::args::Args;
use ringhold_shard::Key;
use ringhold_shard::testing::hash_seed;
use ringhold_shard::watch::{DETACHED_MAX, DETACHED_MIN, DETACHED_TIMEOUT, Issuer};
use ringhold_types::id::NodeId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::{CommandId, find};

use super::*;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::forward::multi_step::{MultiStepCommand, Next};

/// The event injected into one step.
#[derive(Clone, Copy)]
enum Event {
    /// The step runs normally.
    Normal,
    /// Another client runs these commands before the step.
    Concurrent(&'static str),
    /// The step's requests are rejected without being executed.
    Refused,
    /// The step's requests are executed, but their replies are lost.
    Lost,
}

struct Cluster {
    world: World,
    client: ConnectionState,
    /// Bytes of all requests and replies.
    moved_len: usize,
}

fn queue_of(commands: &str) -> Queue {
    let mut queue = Queue::default();
    for line in commands.split_terminator("; ") {
        let mut at = 0;
        let range = |arg: &str| {
            at += arg.len() + 1;
            at - arg.len() - 1..at - 1
        };
        let ranges: Vec<_> = line.split(' ').map(range).collect();
        let args = Args { input: line.as_bytes(), ranges: &ranges };
        assert!(queue.push(find(args.get(0)).expect("the command exists"), args));
    }
    queue
}

/// Formats a reply on one line, without bulk string lengths.
fn format_reply(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply).replace("$-1", "_");
    text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

impl Cluster {
    fn new(commands: &str) -> Self {
        let mut world = World::resp();
        let record = Arc::new(ClientEntry::new(0, "a:1".into(), "b:2".into(), world.now.unix()));
        world.one.0 = Session::internal(Arc::clone(&record), NamespaceId::DEFAULT);
        let mut cluster = Self { world, client: ConnectionState::new(record), moved_len: 0 };
        cluster.run_concurrent(commands);
        cluster
    }

    fn execute(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.world.run_batch(bytes);
        self.moved_len += bytes.len() + self.world.batch.output().bytes.len();
        self.world.batch.output().bytes.clone()
    }

    fn run_concurrent(&mut self, commands: &str) -> String {
        format_reply(&self.execute(format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes()))
    }

    /// Runs a command with `events` injected into its first steps, and returns its reply.
    fn run(&mut self, line: &str, events: &[Event]) -> String {
        let primary_of =
            &|slot: Slot| Some(Member { node: NodeId(slot.number().into()), ..Member::default() });
        let queue = queue_of(line);
        let (id, args) = queue.iter().next().expect("the line has a command");
        let locator = Locator::of(&self.world.node, &self.client);
        let begun = match id != CommandId::Exec && id.command().is_write() {
            true => MultiStepCommand::begin_by_slot(id, args, &self.client, locator),
            false => MultiStepCommand::begin(id, args, &self.client, locator, primary_of),
        };
        let (mut multi_step, mut next) = match begun {
            Ok(begun) => begun,
            Err(failure) => return format!("-{}", failure.text),
        };
        let mut events = events.iter().copied();
        loop {
            let requests = match next {
                Next::Round(requests) => requests,
                Next::Reply(reply) => return format_reply(&reply),
                Next::Refusal(failure) => {
                    return format_reply(&crate::encoding::error(&failure.text));
                }
            };
            let event = events.next().unwrap_or(Normal);
            if let Concurrent(commands) = event {
                self.run_concurrent(commands);
            }
            let replies = requests.iter().map(|request| match event {
                Normal | Concurrent(_) => self.execute(&request.bytes),
                Refused => b"-TRYAGAIN\r\n".to_vec(),
                Lost => {
                    self.execute(&request.bytes);
                    b"-INDOUBT\r\n".to_vec()
                }
            });
            let replies = replies.collect();
            next = multi_step.advance(replies, &mut self.client);
        }
    }

    fn exec(&mut self, commands: &str, events: &[Event]) -> String {
        self.client.transaction = Some(Box::new(queue_of(commands)));
        self.run("EXEC", events)
    }

    fn watched(&self) -> usize {
        self.world.shards.read_each().map(|shard| shard.watched()).sum()
    }
}

/// Sets `a` to 1, then runs a `WATCH` followed by a transaction. Checks that the
/// reply starts with `expected` and that `a`, `b` and `c` end up as `values`.
#[track_caller]
fn check(commands: &str, events: &[Event], expected: &str, values: &str) {
    let mut cluster = Cluster::new("SET a 1");
    let (watch, queued) = commands.split_once("; ").expect("a watch comes first");
    assert_eq!(cluster.run(watch, &[]), "+OK");
    let reply = cluster.exec(queued, events);
    assert!(reply.starts_with(expected), "{reply}");
    assert_eq!(cluster.run_concurrent("GET a; GET b; GET c"), values);
    cluster.world.shards.read_each().for_each(|shard| shard.check_invariants());
}

#[test]
fn any_change_before_exec_aborts_even_if_it_was_undone() {
    for change in ["SET a 1", "EXPIRE a 9; PERSIST a", "SET {a}b 1; DEL {a}b", "FLUSHDB; SET a 1"] {
        for commands in ["WATCH a {a}b; INCR a", "WATCH a {a}b; GET a", "WATCH a {a}b c; "] {
            check(commands, &[Concurrent(change)], "*-1", "1 _ _");
        }
    }
    check("WATCH a b; ", &[], "*0", "1 _ _");
    check("WATCH b; SET b 5", &[Concurrent("SET {b}neighbour 1")], "*1 +OK", "1 5 _");
}

#[test]
fn a_watched_key_is_checked_with_its_write() {
    let all = "WATCH b {b}d; SET b 6; PING; MGET b {b}d";
    check(all, &[], "*3 +OK +PONG *2 6 _", "1 6 _");
    check(all, &[Concurrent("SET b 2")], "*-1", "1 2 _");
    check(all, &[Refused], "-TRYAGAIN", "1 _ _");
    check(all, &[Lost], "-INDOUBT", "1 6 _");
}

#[test]
fn transaction_with_too_many_watches_is_rejected_entirely() {
    let keys: Vec<_> = (0..DETACHED_MIN).map(|number| format!("{{a}}{number}")).collect();
    check(&format!("WATCH {}; INCR a", keys.join(" ")), &[], "*1", "2 _ _");
    check(&format!("WATCH a {}; INCR a", keys.join(" ")), &[], "-ERR a transaction", "1 _ _");
}

#[test]
fn select_in_a_watched_transaction_is_accepted() {
    check("WATCH c; SET c 5; SELECT 0", &[], "*2 +OK +OK", "1 _ 5");
}

#[test]
fn steps_may_use_commands_disabled_for_clients() {
    let mut cluster = Cluster::new("SADD a 1");
    let names = ["CLUSTER"].map(str::to_owned);
    cluster.world.node.disabled_commands =
        DisabledCommands::of(&names).expect("the commands exist");
    assert_eq!(cluster.run("SUNION a b", &[]), "*1 1");
}

#[test]
fn detached_watches_end_with_their_transaction() {
    let mut cluster = Cluster::new("PING");
    assert_eq!(cluster.run("WATCH a b", &[Refused]), "-TRYAGAIN");
    assert!(cluster.client.watched.is_empty());
    cluster.run("WATCH a {a}b {a}c a", &[]);
    assert_eq!(cluster.watched(), 3);
    assert_eq!(cluster.exec("MSET a 1 {a}other 2", &[]), "*1 +OK");
    assert_eq!(cluster.watched(), 0);
}

#[test]
fn expired_watch_aborts_even_if_the_key_is_watched_again() {
    let mut cluster = Cluster::new("PING");
    cluster.run("WATCH a", &[]);
    let World { now, shards, .. } = &mut cluster.world;
    now.instant = now.instant.after(DETACHED_TIMEOUT);
    for mut shard in shards.write_each() {
        let _tick = shard.tick(*now, 1);
    }
    assert_eq!(cluster.watched(), 0);
    assert_eq!(cluster.exec("SET a 5", &[Concurrent("SET a 2; CLUSTER KEY-WATCH a")]), "*-1");
}

#[test]
fn watch_token_from_another_primary_aborts() {
    let mut cluster = Cluster::new("PING");
    cluster.run("WATCH a", &[]);
    for watched in cluster.client.watched.values_mut() {
        watched.token.issuer =
            Some(Issuer { member: Member::default(), epoch: Default::default() });
    }
    assert_eq!(cluster.exec("SET a 5", &[]), "*-1");
}

#[test]
fn oldest_detached_watch_is_evicted_at_the_limit() {
    let World { shards, now, .. } = World::resp();
    let (count_max, mut shard) =
        (DETACHED_MAX / shards.count(), shards.write(shards.shard_of(Slot::of_key(b"a"))));
    let watch = |number| {
        let bytes = format!("{{a}}{number}").into_bytes();
        let at = hash_seed().key(&bytes);
        let token = shard.watch(Key { namespace: NamespaceId::DEFAULT, bytes: &bytes, at }, now);
        shard.detach_watch(at, token, now);
        (at, token)
    };
    let all: Vec<_> = (0..=count_max).map(watch).collect();
    assert_eq!(shard.watched(), count_max);
    assert!(shard.is_changed(all[0].0, all[0].1) && !shard.is_changed(all[1].0, all[1].1));
}

#[test]
fn group_read_of_several_nodes_hides_no_delivered_entry() {
    let destroy = Concurrent("XGROUP DESTROY b g");
    for (events, expected, pending) in [
        ([Normal, Normal], "*2 *2 a *1 *2 1-0 *2 f v *2 b *1 *2 2-0", ":1"),
        ([destroy, Normal], "-NOGROUP No such key 'b'", ":0"),
        ([Normal, destroy], "*1 *2 a *1 *2 1-0", ":1"),
        ([Normal, Refused], "-TRYAGAIN", ":0"),
    ] {
        let mut cluster =
            Cluster::new("XADD a 1 f v; XADD b 2 f v; XGROUP CREATE a g 0; XGROUP CREATE b g 0");
        let reply = cluster.run("XREADGROUP GROUP g c STREAMS a b > >", &events);
        assert!(reply.starts_with(expected), "{reply}");
        assert_eq!(cluster.run_concurrent("XACK a g 1"), pending, "{reply}");
    }
}

#[test]
fn merge_of_sketches_keeps_the_ttl() {
    let mut cluster = Cluster::new("PFADD a x; PFADD b y; EXPIRE a 9");
    assert_eq!(cluster.run("PFMERGE a b", &[]), "+OK");
    assert_eq!(cluster.run_concurrent("PFCOUNT a; TTL a"), ":2 :9");
}

/// Creates sets `s0` to `s3` and sorted sets `z0` to `z3` of growing sizes, and two other keys.
fn cluster_with_sets() -> Cluster {
    let mut cluster = Cluster::new("SET string 1; RPUSH list 1");
    for (idx, (count, step)) in [(5, 30), (200, 5), (1100, 3), (1500, 2)].into_iter().enumerate() {
        for number in (0..count).map(|it| it * step) {
            cluster.run_concurrent(&format!(
                "SADD s{idx} {number}; ZADD z{idx} 0.{number}{idx} {number}"
            ));
        }
    }
    cluster
}

#[test]
fn set_operations_across_nodes_reply_as_on_one_node() {
    let keys = ["s0", "s1", "s2", "s3", "none", "z0", "z1", "z2", "z3", "string", "list"];
    let commands = [
        "SINTER @",
        "SDIFF @",
        "SUNION @",
        "SINTERCARD 3 @ LIMIT 70",
        "SINTERSTORE to @",
        "ZINTER 3 @ WEIGHTS 1 0.3 7 WITHSCORES",
        "ZDIFF 3 @ WITHSCORES",
        "ZUNION 3 @ WITHSCORES",
        "ZDIFFSTORE to 3 @",
    ];
    let (mut cluster, mut prng) = (cluster_with_sets(), ringhold_types::prng::Prng::new(1));
    for (round, command) in commands.iter().cycle().take(450).enumerate() {
        let bound = if round % 5 == 0 {
            11
        } else if command.starts_with('S') {
            5
        } else {
            9
        };
        let sources = [(); 3].map(|()| keys[usize::try_from(prng.below(bound)).unwrap()]);
        let line = command.replace('@', &sources.join(" "));
        assert!(cluster.run(&line, &[]) == cluster.run_concurrent(&line), "{line}");
    }
}

#[test]
fn intersection_and_difference_leave_the_large_operand_in_place() {
    let mut cluster = cluster_with_sets();
    for line in ["SINTER s3 s0", "SINTER s0 s3", "ZINTER 3 z2 s0 z3", "SDIFF s0 s3"] {
        cluster.moved_len = 0;
        assert!(cluster.run(line, &[]).starts_with('*') && cluster.moved_len < 1000, "{line}");
    }
}
