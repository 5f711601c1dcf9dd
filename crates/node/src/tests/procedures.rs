//! Tests of multi-step commands, with concurrent writes and faults injected between steps.
//!
//! Each slot is treated as having its own primary, and one node executes the requests for all of
//! them. In ascending slot order, the keys are `b`, `c`, `d`, `a`.

use ringhold_types::id::NodeId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::find;

use super::*;
use crate::args::Args;
use crate::routing::multi_step::{MultiStepCommand, Next, Placement};
use crate::session::queue::Queue;
use crate::session::resp::RespSession;
use crate::shard::Key;
use crate::shard::watch::{DETACHED_LIFE, DETACHED_MAX, DETACHED_MIN, Issuer};

/// The event injected into one step.
#[derive(Clone, Copy)]
enum Event {
    /// The step runs normally.
    Calm,
    /// Another client runs these commands before the step.
    Other(&'static str),
    /// The step's requests are rejected without being executed.
    Refused,
    /// The step's requests are executed, but their replies are lost.
    Lost,
}
use Event::{Calm, Lost, Other, Refused};

struct Cluster {
    world: World,
    client: RespSession,
}

fn queue_of(commands: &str) -> Queue {
    let mut queue = Queue::default();
    for line in commands.split("; ") {
        let mut at = 0;
        let range = |word: &str| {
            at += word.len() + 1;
            at - word.len() - 1..at - 1
        };
        let ranges: Vec<_> = line.split(' ').map(range).collect();
        let args = Args { input: line.as_bytes(), ranges: &ranges };
        assert!(queue.push(find(args.get(0)).expect("the command exists"), args));
    }
    queue
}

/// Formats a reply on one line, without bulk string lengths.
fn shown(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply).replace("$-1", "_");
    text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

impl Cluster {
    fn new(commands: &str) -> Self {
        let mut world = World::resp();
        let record = Arc::new(ClientRecord::new(0, "a:1".into(), "b:2".into(), world.now.unix()));
        world.one.0 = Session::of_node(Arc::clone(&record), NamespaceId::DEFAULT);
        let mut cluster = Self { world, client: RespSession::new(record, false) };
        cluster.other(commands);
        cluster
    }

    fn execute(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.world.turn(bytes);
        self.world.turn.output().bytes.clone()
    }

    fn other(&mut self, commands: &str) -> String {
        shown(&self.execute(format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes()))
    }

    /// Runs a command with `events` injected into its first steps, and returns its reply.
    fn run(&mut self, line: &str, events: &[Event]) -> String {
        let primary_of =
            &|slot: Slot| Some(Member { node: NodeId(slot.number().into()), ..Member::default() });
        let queue = queue_of(line);
        let command = queue.iter().next().expect("the line has a command");
        let placement = Placement { seed: hash_seed(), primary_of };
        let (mut procedure, mut next) =
            match MultiStepCommand::begin(command, &self.client, placement) {
                Ok(begun) => begun,
                Err(failure) => return format!("-{}", failure.0),
            };
        let mut events = events.iter().copied();
        loop {
            let requests = match next {
                Next::Round(requests) => requests,
                Next::Reply(reply) => return shown(&reply),
            };
            let event = events.next().unwrap_or(Calm);
            if let Other(commands) = event {
                self.other(commands);
            }
            let answers = requests.iter().map(|request| match event {
                Calm | Other(_) => self.execute(&request.bytes),
                Refused => b"-TRYAGAIN\r\n".to_vec(),
                Lost => {
                    self.execute(&request.bytes);
                    b"-INDOUBT\r\n".to_vec()
                }
            });
            let answers = answers.collect();
            next = procedure.advance(answers, &mut self.client);
        }
    }

    fn exec(&mut self, commands: &str, events: &[Event]) -> String {
        self.client.queue = Some(Box::new(queue_of(commands)));
        self.run("EXEC", events)
    }

    fn watched(&self) -> usize {
        self.world.cells.0.iter().map(|cell| cell.borrow().watched()).sum()
    }
}

/// Sets `a` to 1, then runs a command, or a `WATCH` followed by a transaction. Checks that the
/// reply starts with `expected` and that `a`, `b` and `c` end up as `values`.
#[track_caller]
fn check(commands: &str, events: &[Event], expected: &str, values: &str) {
    let mut cluster = Cluster::new("SET a 1");
    let reply = match commands.split_once("; ") {
        Some((watch, queued)) => {
            assert_eq!(cluster.run(watch, &[]), "+OK");
            cluster.exec(queued, events)
        }
        None => cluster.run(commands, events),
    };
    assert!(reply.starts_with(expected), "{reply}");
    assert_eq!(cluster.other("GET a; GET b; GET c"), values);
    cluster.world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
}

const HALF: &str = "-INDOUBT 1 of 2 parts were done, 0 in doubt";

#[test]
fn a_fault_in_any_round_of_a_rename_keeps_the_value() {
    let rename = "RENAME a b";
    check(rename, &[], "+OK", "_ 1 _");
    check(rename, &[Refused], "-TRYAGAIN", "1 _ _");
    check(rename, &[Calm, Refused], "-TRYAGAIN", "1 _ _");
    check(rename, &[Calm, Lost], "-INDOUBT 0 of 2 parts were done, 1 in doubt", "1 1 _");
    check(rename, &[Calm, Calm, Refused], HALF, "1 1 _");
    check(rename, &[Calm, Calm, Lost], "-INDOUBT 1 of 2 parts were done, 1 in doubt", "_ 1 _");
    check("COPY a b", &[Calm, Lost], "-INDOUBT 0 of 1 parts were done, 1 in doubt", "1 1 _");
}

#[test]
fn a_rename_leaves_a_source_that_was_changed() {
    check("RENAME a b", &[Calm, Other("INCR a")], HALF, "2 1 _");
    check("RENAME a b", &[Calm, Calm, Other("EXPIRE a 9")], HALF, "1 1 _");
    check("RENAME a b", &[Calm, Other("RENAME a c")], HALF, "_ 1 1");
    check("RENAME a b", &[Calm, Calm, Other("RENAME b a")], HALF, "1 _ _");
}

#[test]
fn an_old_value_does_not_replace_a_newer_target() {
    let overtaken = Other("SET a 2; RENAME a b");
    check("RENAME a b", &[Calm, overtaken], "-ERR no such key", "_ 2 _");
    check("COPY a b REPLACE", &[Other("SET b 0"), Calm, Calm, overtaken], ":0", "_ 2 _");
    check("RENAME a b", &[Calm, Other("MSET a 2 b 3")], "+OK", "_ 2 _");
    check("RENAMENX a b", &[Calm, Other("SET b 2")], ":0", "1 2 _");
    check("RENAME a b", &[Other("SET b 2"); 16], "-TRYAGAIN", "1 2 _");
}

#[test]
fn msetnx_overwrites_nothing() {
    let msetnx = "MSETNX c 5 b 6";
    check(msetnx, &[], ":1", "1 6 5");
    check("MSETNX a 5 b 6", &[], ":0", "1 _ _");
    check(msetnx, &[Calm, Other("SET b 2")], ":0", "1 2 _");
    check(msetnx, &[Calm, Other("SET c 2")], HALF, "1 6 2");
    check(msetnx, &[Calm, Refused], "-TRYAGAIN", "1 _ _");
    check(msetnx, &[Calm, Lost], "-INDOUBT 0 of 2 parts were done, 1 in doubt", "1 6 _");
    check(msetnx, &[Calm, Calm, Refused], HALF, "1 6 _");
    check("MSETNX b 5 c", &[], "-ERR wrong number", "1 _ _");
}

#[test]
fn any_change_before_exec_aborts_even_if_it_was_undone() {
    for change in ["SET a 1", "EXPIRE a 9; PERSIST a", "SET b 1; DEL b", "FLUSHDB; SET a 1"] {
        for queued in ["SET c 5", "MSET a 5 c 5", "INCR a", "GET c"] {
            check(&format!("WATCH a b; {queued}"), &[Other(change)], "*-1", "1 _ _");
        }
    }
    check("WATCH b; SET b 5", &[Other("SET {b}neighbour 1")], "*1 +OK", "1 5 _");
}

#[test]
fn a_watched_key_is_checked_with_its_write() {
    let all = "WATCH b d; MSET a 5 b 6 c 7; PING; MGET c a";
    check(all, &[], "*3 +OK +PONG *2 7 5", "5 6 7");
    check(all, &[Calm, Other("SET b 2")], "*-1", "1 2 _");
    check(all, &[Calm, Calm, Other("SET b 2")], "*3", "5 2 7");
    check(all, &[Refused], "-TRYAGAIN", "1 _ _");
    check(all, &[Calm, Lost], "-INDOUBT 0 of 3 parts were done, 1 in doubt", "1 6 _");
    check(all, &[Calm, Calm, Refused], "-INDOUBT 1 of 3 parts", "1 6 _");
    check("WATCH a b; MSET a 5 c 7", &[Calm, Other("SET a 2")], "*-1", "2 _ _");
}

#[test]
fn a_transaction_that_cannot_be_divided_is_refused_whole() {
    for command in ["RENAME a b", "FLUSHDB", "SELECT 1"] {
        check(&format!("WATCH a; SET c 5; {command}"), &[], "-ERR ", "1 _ _");
    }
    check("WATCH a b; DECR a; INCR b", &[], "-ERR keys that a transaction both", "1 _ _");
    let keys: Vec<_> = (0..DETACHED_MIN).map(|number| format!("{{a}}{number}")).collect();
    check(&format!("WATCH {}; INCR a", keys.join(" ")), &[], "*1", "2 _ _");
    check(&format!("WATCH a {}; INCR a", keys.join(" ")), &[], "-ERR a transaction", "1 _ _");
}

#[test]
fn rounds_work_although_their_commands_are_disabled_for_clients() {
    let mut cluster = Cluster::new("SET a 1");
    let names = ["CLUSTER", "EXISTS"].map(str::to_owned);
    cluster.world.node.disabled_commands = Disabled::of(&names).expect("the commands exist");
    assert_eq!(cluster.run("RENAME a b", &[]), "+OK");
    assert_eq!(cluster.run("MSETNX a 1 c 1", &[]), ":1");
}

#[test]
fn detached_watches_end_with_their_transaction() {
    let mut cluster = Cluster::new("PING");
    assert_eq!(cluster.run("WATCH a b", &[Refused]), "-TRYAGAIN");
    assert!(cluster.client.watched.is_empty());
    cluster.run("WATCH a b c a", &[]);
    assert_eq!(cluster.watched(), 3);
    assert_eq!(cluster.exec("MSET a 1 {b}other 2", &[]), "*1 +OK");
    assert_eq!(cluster.watched(), 0);
}

#[test]
fn a_watch_that_has_expired_aborts_although_the_key_is_watched_again() {
    let mut cluster = Cluster::new("PING");
    cluster.run("WATCH a", &[]);
    let World { now, cells, .. } = &mut cluster.world;
    now.instant = now.instant.after(DETACHED_LIFE);
    for cell in &cells.0 {
        let _tick = cell.borrow_mut().tick(*now, 1);
    }
    assert_eq!(cluster.watched(), 0);
    assert_eq!(cluster.exec("SET a 5", &[Other("SET a 2; CLUSTER KEY-WATCH a")]), "*-1");
}

#[test]
fn the_token_of_another_primary_aborts() {
    let mut cluster = Cluster::new("PING");
    cluster.run("WATCH a", &[]);
    for watched in cluster.client.watched.values_mut() {
        watched.token.issuer =
            Some(Issuer { member: Member::default(), epoch: Default::default() });
    }
    assert_eq!(cluster.exec("SET a 5", &[]), "*-1");
}

#[test]
fn the_oldest_of_too_many_detached_watches_ends() {
    let World { cells, now, .. } = World::resp();
    let (count_max, mut cell) =
        (DETACHED_MAX / cells.count(), cells.write(cells.shard_of(Slot::of_key(b"a"))));
    let watch = |number| {
        let bytes = format!("{{a}}{number}").into_bytes();
        let at = hash_seed().key(&bytes);
        let token = cell.watch(Key { namespace: NamespaceId::DEFAULT, bytes: &bytes, at }, now);
        cell.detach_watch(at, token, now);
        (at, token)
    };
    let all: Vec<_> = (0..=count_max).map(watch).collect();
    assert_eq!(cell.watched(), count_max);
    assert!(cell.is_changed(all[0].0, all[0].1) && !cell.is_changed(all[1].0, all[1].1));
}
