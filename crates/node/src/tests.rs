//! Tests of request batches, without sockets or locks.

mod commands;
mod procedures;
mod value_types;
mod versions;

use std::cell::{Ref, RefCell, RefMut};
use std::sync::Arc;

use ringhold_cluster::map::view::View;
use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_store::large::Coming;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::time::{Instant, Now};

use crate::auth::Passwords;
use crate::buffer_budget::{BufferBudget, FREE_LEN_MAX, HELD_LEN_MAX};
use crate::client_registry::{ClientRecord, Clients};
use crate::dispatch::{RequestBatch, Sessions};
use crate::forward_frame::Length;
use crate::load::Load;
use crate::session::Session;
use crate::shard::ShardState;
use crate::shard::access::ShardLocks;
use crate::state::{Disabled, Newest, NodeState, Process, Tunables, http_fields};
use crate::stats::{Calls, Counter, Stats};

/// Shards in `RefCell`s instead of locks, so that a conflicting access panics.
pub(crate) struct Bare(Vec<RefCell<ShardState>>);

impl ShardLocks for Bare {
    type Read<'a> = Ref<'a, ShardState>;
    type Write<'a> = RefMut<'a, ShardState>;
    type Routes<'a> = &'a Option<Arc<View>>;

    fn routes(&self) -> Self::Routes<'_> {
        &None
    }

    fn settle(&self, _cell: &mut ShardState, _now: Now) {}

    fn send_request(&self, _to: Member, _frame: Vec<u8>) {}

    fn request_here(&self, _me: Member, _frame: Vec<u8>) {}

    fn undelivered_len(&self, _to: Member, _me: Member, _length: Length) -> usize {
        0
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    fn read(&self, idx: usize) -> Self::Read<'_> {
        self.0[idx].borrow()
    }

    fn write(&self, idx: usize) -> Self::Write<'_> {
        self.0[idx].borrow_mut()
    }

    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>> {
        self.0[idx].try_borrow_mut().ok()
    }
}

/// Returns the seed for key hashes in tests.
pub(crate) fn hash_seed() -> HashSeed {
    HashSeed::new(7)
}

/// Creates the shards of a small standalone node.
pub(crate) fn bare_cells() -> Bare {
    let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
    let geometry = Geometry::new(&config).expect("the config is valid");
    let budget = Budget::new(&geometry);
    let cell = |idx| RefCell::new(ShardState::new(idx, &geometry, hash_seed(), &budget));
    Bare((0..geometry.shards).map(cell).collect())
}

struct One(Session);

impl Sessions for One {
    fn session(&mut self, _idx: usize) -> Option<&mut Session> {
        Some(&mut self.0)
    }
}

/// A node with a single connection.
struct World {
    node: NodeState,
    cells: Bare,
    turn: RequestBatch,
    one: One,
    now: Now,
}

impl World {
    fn new(session: impl FnOnce(Now) -> Session) -> Self {
        let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
        let geometry = Geometry::new(&config).expect("the config is valid");
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(7);
        let now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };
        let cells = (0..geometry.shards)
            .map(|idx| RefCell::new(ShardState::new(idx, &geometry, seed, &budget)))
            .collect();
        let node = NodeState {
            name: "test".to_owned(),
            http_fields: http_fields("test"),
            run_id: String::new(),
            started: now,
            resp_port: 0,
            workers: 1,
            hash_seed: seed,
            geometry,
            budget,
            passwords: Passwords::default(),
            server_names: Vec::new(),
            disabled_commands: Disabled::of(&["FLUSHALL".to_owned()])
                .expect("FLUSHALL is a command"),
            namespaces: crate::namespaces::Namespaces::default(),
            content_types: Arc::default(),
            tunables: Tunables::new(0, 1),
            clients: Clients::default(),
            held: BufferBudget::default(),
            stats: Stats::new(1),
            load: Load::off(),
            operations: Default::default(),
            process: Process::default(),
            newest: Newest::default(),
        };
        let turn = RequestBatch::new(&node, 0);
        Self { node, cells: Bare(cells), turn, one: One(session(now)), now }
    }

    fn resp() -> Self {
        Self::new(|now| {
            let record = ClientRecord::new(1, "a:1".into(), "b:2".into(), now.unix());
            Session::resp(Arc::new(record), false)
        })
    }

    fn http() -> Self {
        Self::new(|_| Session::http())
    }

    /// Runs one batch that receives `bytes`.
    fn turn(&mut self, bytes: &[u8]) {
        self.turn.begin();
        let space = self.turn.space(&mut self.one.0);
        space[..bytes.len()].copy_from_slice(bytes);
        self.turn.received(&self.node, 0, &mut self.one.0, bytes.len());
        self.turn.execute(&mut self.one, &self.cells, &self.node, self.now);
    }

    #[track_caller]
    fn check(&mut self, bytes: &str, answer: &str) {
        self.turn(bytes.as_bytes());
        assert_eq!(String::from_utf8_lossy(&self.turn.output().bytes), answer);
    }
}

#[test]
fn who_sends_a_long_command_waits_until_others_hold_less() {
    let mut world = World::resp();
    // Another client uses up the buffer budget.
    world.node.held.change(0, FREE_LEN_MAX + HELD_LEN_MAX);
    let start = format!("*3\r\n$7\r\nDELIFEQ\r\n$1\r\nk\r\n$900000\r\n{}", "v".repeat(60_000));
    assert_eq!(world.one.0.room(&world.node), FREE_LEN_MAX);
    world.check(&start, "");
    assert_eq!(world.one.0.room(&world.node), FREE_LEN_MAX - start.len());
    world.check(&"v".repeat(FREE_LEN_MAX - start.len()), "");
    // Another client takes the single permit to exceed the budget.
    assert!(world.node.held.go_first());
    assert_eq!(world.one.0.room(&world.node), 0);
    assert!(!world.one.0.waits_in_vain(&world.node, world.now));
    world.node.held.let_others();
    assert_eq!(world.one.0.room(&world.node), usize::MAX);
    assert_eq!(world.one.0.room(&world.node), usize::MAX, "the session keeps the permit");
    assert!(!world.node.held.go_first());
    let rest = 900_000 - 60_000 - (FREE_LEN_MAX - start.len());
    assert_eq!(talk(&mut world, "v".repeat(rest).as_bytes()), "");
    world.check("\r\n", ":0\r\n");
    world.one.0.let_others(&world.node.held, FREE_LEN_MAX + 1);
    assert!(!world.node.held.go_first(), "the permit is held until the reply is sent");
    world.one.0.let_others(&world.node.held, 10);
    assert!(world.node.held.go_first());
}

#[test]
fn a_long_answer_is_put_together_when_there_is_room() {
    let mut world = World::resp();
    let (value, count) = ("v".repeat(1000), 100);
    world.check(&format!("SET k {value}\r\n"), "+OK\r\n");
    let answer = format!("*{count}\r\n{}", format!("$1000\r\n{value}\r\n").repeat(count));
    let command = format!("MGET{}\r\n", " k".repeat(count));
    world.node.held.change(0, FREE_LEN_MAX + HELD_LEN_MAX);
    assert!(world.node.held.go_first(), "another client takes the permit");
    world.check(&format!("{command}PING\r\n"), "");
    assert!(world.one.0.is_paused());
    world.check("", "");
    world.node.held.let_others();
    world.check("", "");
    assert!(world.one.0.has_work(), "the session now has the permit");
    // The worker does this after every batch.
    world.one.0.let_others(&world.node.held, 0);
    assert!(!world.node.held.go_first(), "the permit is held until the reply is built");
    world.check("", &answer);
    world.check("", "+PONG\r\n");
    world.one.0.let_others(&world.node.held, 0);
    // Short replies are never deferred. Neither is a running transaction, which cannot be executed
    // twice.
    assert!(world.node.held.go_first(), "another client takes the permit");
    world.check("MGET k\r\n", &format!("*1\r\n$1000\r\n{value}\r\n"));
    let queued = format!("+OK\r\n+QUEUED\r\n*1\r\n{answer}");
    world.check(&format!("MULTI\r\n{command}EXEC\r\n"), &queued);
    let calls: Vec<_> = world.node.stats.calls().filter(|calls| calls.name == "mget").collect();
    assert!(matches!(calls[..], [Calls { calls: 3, rejected: 0, failed: 0, .. }]), "{calls:?}");
    assert_eq!(world.node.stats.total(Counter::Hits), 201, "a deferred command is counted once");
    // After a minute without progress, the deferred command fails.
    world.check(&command, "");
    world.now.instant = world.now.instant.after(ringhold_types::time::Duration::from_secs(60));
    let given_up =
        "-TRYAGAIN too many bytes in flight for all clients (--max-in-flight), retry\r\n";
    world.check("", given_up);
    assert_eq!(world.one.0.fate(), crate::session::Disposition::Close);
}

#[test]
fn a_read_before_a_large_value_does_not_hold_its_shard() {
    let mut world = World::resp();
    // Both commands use the same shard. The `GET` runs under its read lock, and the `SET` needs its
    // write lock to allocate pages.
    let start = format!(
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$70000\r\n{}",
        "v".repeat(1000)
    );
    world.check(&start, "$-1\r\n");
    while world.one.0.incoming.as_ref().is_some_and(|incoming| !incoming.is_whole()) {
        world.turn.begin();
        let space = world.turn.space(&mut world.one.0);
        let len = space.len();
        space.fill(b'v');
        world.turn.received(&world.node, 0, &mut world.one.0, len);
        world.turn.execute(&mut world.one, &world.cells, &world.node, world.now);
    }
    world.check("\r\nSTRLEN k\r\n", "+OK\r\n:70000\r\n");
}

#[test]
fn a_get_and_a_set_in_place_allocate_nothing() {
    let key = |number: usize| format!("key:{number:04}");
    let value = "v".repeat(100);
    let set = |number| {
        let key = key(number);
        format!("*3\r\n$3\r\nSET\r\n$8\r\n{key}\r\n$100\r\n{value}\r\n")
    };
    let sets: String = (0..100).map(set).collect();
    let gets: String =
        (0..100).map(|number| format!("*2\r\n$3\r\nGET\r\n$8\r\n{}\r\n", key(number))).collect();
    let counted = allocation_counter::measure(|| drop(std::hint::black_box(vec![0_u8; 8])));
    assert_eq!(counted.count_total, 1, "the allocation counter works");
    let mut world = World::resp();
    for requests in [&sets, &gets] {
        // Warm up: the first batches allocate the buffers that later ones reuse.
        world.turn(requests.as_bytes());
        world.turn(requests.as_bytes());
        let counted = allocation_counter::measure(|| {
            for _ in 0..100 {
                world.turn(requests.as_bytes());
            }
        });
        assert_eq!(counted.count_total, 0, "{counted:?}");
    }
    let mut world = World::http();
    let put =
        format!("PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{value}");
    let get = "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned();
    for request in [put.repeat(50), get.repeat(50)] {
        world.turn(request.as_bytes());
        world.turn(request.as_bytes());
        let counted = allocation_counter::measure(|| {
            for _ in 0..100 {
                world.turn(request.as_bytes());
            }
        });
        assert_eq!(counted.count_total, 0, "{counted:?}");
    }
    world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
}

#[test]
fn leave_to_send_a_body_is_given_after_an_interrupted_turn_too() {
    let mut world = World::http();
    let value = "v".repeat(4_000);
    let fields = "HTTP/1.1\r\nHost: localhost\r\nContent-Length:";
    world.turn(format!("PUT /v1/keys/k {fields} {}\r\n\r\n{value}", value.len()).as_bytes());
    let get = "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(100);
    let put = format!("PUT /v1/keys/k {fields} 5\r\nExpect: 100-continue\r\n\r\n");
    world.turn(format!("{get}{put}").as_bytes());
    assert!(world.one.0.has_work(), "the responses do not fit in one batch");
    while world.one.0.has_work() {
        world.turn(b"");
    }
    assert!(world.turn.output().bytes.ends_with(b"HTTP/1.1 100 Continue\r\n\r\n"));
    world.turn(b"other");
    assert!(world.turn.output().bytes.starts_with(b"HTTP/1.1 204 "));
}

#[test]
fn a_disabled_command_is_unknown() {
    let mut world = World::resp();
    world.check(
        "FLUSHALL\r\nCOMMAND INFO flushall\r\nFLUSHDB\r\n",
        "-ERR unknown command 'FLUSHALL', with args beginning with: \r\n*1\r\n$-1\r\n+OK\r\n",
    );
}

#[test]
fn a_long_command_is_not_decoded_before_it_can_be_whole() {
    let value = "w".repeat(300_000);
    let command = format!(
        "MULTI\r\n*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$300000\r\n{value}\r\n$1\r\nb\r\n$300000\r\n{value}\r\nEXEC\r\n"
    );
    let mut world = World::resp();
    let (mut answers, mut gathered, mut pieces) = (Vec::new(), 0, 0);
    for piece in command.as_bytes().chunks(10_000) {
        world.turn.begin();
        let space = world.turn.space(&mut world.one.0);
        space[..piece.len()].copy_from_slice(piece);
        gathered += usize::from(world.one.0.missing > piece.len());
        pieces += 1;
        world.turn.received(&world.node, 0, &mut world.one.0, piece.len());
        world.turn.execute(&mut world.one, &world.cells, &world.node, world.now);
        answers.extend_from_slice(&world.turn.output().bytes);
    }
    assert_eq!(answers, b"+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
    assert!(
        gathered > pieces - 10,
        "only {gathered} of {pieces} chunks were buffered without decoding"
    );
    world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
}

#[test]
fn a_conversation_is_the_same_however_its_bytes_are_split() {
    let value = "w".repeat(70_000);
    let commands = format!(
        "SET a 1\r\nMULTI\r\nINCR a\r\nEXEC\r\n*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$70000\r\n{value}\r\nSTRLEN b\r\n\
         *5\r\n$3\r\nset\r\n$1\r\nb\r\n$70000\r\n{value}\r\n$2\r\nNX\r\n$3\r\nGET\r\nGETRANGE b 0 3\r\nFOO\r\n\
         *9\r\n$4\r\nMSET\r\n$1\r\nc\r\n$70000\r\n{value}\r\n$1\r\nd\r\n$5\r\nshort\r\n$1\r\nb\r\n$70000\r\n{value}\r\n\
         $1\r\ne\r\n$70000\r\n{value}\r\nGET d\r\nGET c\r\nSTRLEN e\r\n\
         *5\r\n$6\r\nMSETNX\r\n$1\r\nf\r\n$70000\r\n{value}\r\n$1\r\nd\r\n$70000\r\n{value}\r\nEXISTS f\r\n\
         DEL a b\r\n"
    );
    let bytes = commands.as_bytes();
    let whole = |step: usize| {
        let mut world = World::resp();
        let mut answers = Vec::new();
        for piece in bytes.chunks(step) {
            let mut piece = piece;
            while !piece.is_empty() {
                world.turn.begin();
                let space = world.turn.space(&mut world.one.0);
                let len = piece.len().min(space.len());
                space[..len].copy_from_slice(&piece[..len]);
                piece = &piece[len..];
                world.turn.received(&world.node, 0, &mut world.one.0, len);
                world.turn.execute(&mut world.one, &world.cells, &world.node, world.now);
                let output = world.turn.output();
                let mut at = 0;
                for insert in &output.inserts {
                    answers.extend_from_slice(&output.bytes[at..insert.at]);
                    answers.extend(insert.value.chunks().flatten().take(insert.len));
                    at = insert.at;
                }
                answers.extend_from_slice(&output.bytes[at..]);
            }
        }
        world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
        answers
    };
    let expected = whole(50_000);
    assert!(expected.ends_with(b":2\r\n") && expected.len() > 70_000);
    for step in [1, 7, 64, 1000, 65_536] {
        assert!(whole(step) == expected, "in chunks of {step} bytes");
    }
}

/// Sends `bytes` in as many batches as needed and returns the replies, without large values.
fn talk(world: &mut World, mut bytes: &[u8]) -> String {
    let mut answers = Vec::new();
    while !bytes.is_empty() {
        let len = bytes.len().min(world.turn.space(&mut world.one.0).len());
        world.turn(&bytes[..len]);
        bytes = &bytes[len..];
        answers.extend_from_slice(&world.turn.output().bytes);
    }
    String::from_utf8(answers).expect("replies are UTF-8")
}

#[test]
fn values_of_a_command_with_several_go_into_pages_as_they_come() {
    let (long, longer) = ("v".repeat(100_000), "w".repeat(1_000_000));
    let start = format!(
        "*7\r\n$4\r\nMSET\r\n$1\r\na\r\n$100000\r\n{long}\r\n$1\r\nb\r\n$3\r\nabc\r\n$1\r\nc\r\n$1000000\r\n"
    );
    let mut world = World::resp();
    let before = world.node.budget.used();
    assert_eq!(talk(&mut world, format!("{start}{}", &longer[..900_000]).as_bytes()), "");
    assert_eq!(world.node.held.bytes(), 0, "the values are not buffered");
    assert!(world.node.budget.used() - before >= 1_100_000, "the values are in the store's pages");
    world.one.0.end(&world.cells, &world.node);
    assert_eq!(world.node.budget.used(), before, "an abandoned command releases its pages");
    let mut world = World::resp();
    let answers = talk(&mut world, format!("{start}{longer}\r\n").as_bytes());
    assert_eq!(answers, "+OK\r\n");
    world.check("STRLEN a\r\nGET b\r\nSTRLEN c\r\n", ":100000\r\n$3\r\nabc\r\n:1000000\r\n");
    // The two values together exceed the in-flight page limit, so the second is buffered.
    let longest = "x".repeat(5 << 20);
    let len = longest.len();
    let start = format!(
        "*5\r\n$4\r\nMSET\r\n$1\r\na\r\n${len}\r\n{longest}\r\n$1\r\nb\r\n${len}\r\n{longest}"
    );
    assert_eq!(talk(&mut world, start.as_bytes()), "");
    assert!((len..len + 1000).contains(&(world.node.held.bytes() + FREE_LEN_MAX)));
    assert_eq!(talk(&mut world, b"\r\n"), "+OK\r\n");
    world.check("STRLEN a\r\nSTRLEN b\r\n", &format!(":{len}\r\n").repeat(2));
    assert_eq!(world.node.held.bytes(), 0);
    world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
}

#[test]
fn what_is_added_to_a_value_goes_into_pages_as_it_comes() {
    let added = "v".repeat(1_000_000);
    for (start, answer) in [
        ("*3\r\n$6\r\nAPPEND\r\n$1\r\na\r\n$1000000\r\n", ":2000000\r\n"),
        ("*4\r\n$8\r\nSETRANGE\r\n$1\r\na\r\n$1\r\n1\r\n$1000000\r\n", ":1000001\r\n"),
    ] {
        let mut world = World::resp();
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\n{added}\r\n");
        assert_eq!(talk(&mut world, set.as_bytes()), "+OK\r\n");
        assert_eq!(talk(&mut world, format!("{start}{}", &added[..900_000]).as_bytes()), "");
        assert_eq!(world.node.held.bytes(), 0, "the data is not buffered");
        // Another upload uses up the in-flight page limit. Copying the old value must not count
        // against it.
        let rest = world.node.geometry.value_len_max - 1_100_000;
        let other = world.cells.0[0].borrow_mut().begin_large(
            NamespaceId(0),
            (rest, Coming::InParts),
            world.now,
        );
        assert_eq!(talk(&mut world, format!("{}\r\n", &added[900_000..]).as_bytes()), answer);
        drop(other.expect("the pages were allocated"));
        world.cells.0.iter().for_each(|cell| cell.borrow().check_invariants());
    }
    for verb in ["append", "prepend"] {
        let mut world = World::http();
        let head = format!(
            "POST /v1/keys/a:{verb} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000"
        );
        let start = format!("{head}\r\n\r\n{}", &added[..900_000]);
        assert_eq!(talk(&mut world, start.as_bytes()), "");
        assert_eq!(world.node.held.bytes(), 0, "the data is not buffered");
        let answer = talk(&mut world, &added.as_bytes()[900_000..]);
        assert!(answer.starts_with("HTTP/1.1 204 "), "{answer}");
    }
}

#[test]
fn what_is_added_to_a_value_is_gathered_while_others_take_the_room() {
    let added = "v".repeat(1_000_000);
    for is_http in [false, true] {
        let mut world = if is_http { World::http() } else { World::resp() };
        let len = world.node.geometry.value_len_max;
        let other = world.cells.0[0].borrow_mut().begin_large(
            NamespaceId(0),
            (len, Coming::InParts),
            world.now,
        );
        let start = if is_http {
            "POST /v1/keys/a:append HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n"
        } else {
            "*3\r\n$6\r\nAPPEND\r\n$1\r\na\r\n$1000000\r\n"
        };
        assert_eq!(talk(&mut world, format!("{start}{}", &added[..900_000]).as_bytes()), "");
        assert!(world.node.held.bytes() > 800_000);
        let rest = if is_http { "" } else { "\r\n" };
        let answer = talk(&mut world, format!("{}{rest}", &added[900_000..]).as_bytes());
        let expected = if is_http { "HTTP/1.1 204 " } else { ":1000000\r\n" };
        assert!(answer.starts_with(expected), "{answer}");
        assert_eq!(world.node.held.bytes(), 0);
        drop(other.expect("the pages were allocated"));
    }
}

#[test]
fn values_of_a_command_do_not_take_the_room_of_those_before_them() {
    let mut world = World::resp();
    // The second value needs the whole in-flight page limit. The first arrives in the same read as
    // the start of the command.
    let len = world.node.geometry.value_len_max;
    let (short, longest) = ("s".repeat(30_000), "l".repeat(len));
    let command = format!(
        "*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$30000\r\n{short}\r\n$1\r\nb\r\n${len}\r\n{longest}\r\n"
    );
    assert_eq!(talk(&mut world, command.as_bytes()), "+OK\r\n");
    world.check("STRLEN a\r\nSTRLEN b\r\n", &format!(":30000\r\n:{len}\r\n"));
}

#[test]
fn what_transactions_hold_is_in_the_account() {
    let mut world = World::resp();
    let key = |number: usize| format!("{number:060000}");
    let watch = |key: &str| format!("*2\r\n$5\r\nWATCH\r\n${}\r\n{key}\r\n", key.len());
    for number in 0..10 {
        // A key that is watched twice is charged once.
        world.check(&watch(&key(number)), "+OK\r\n");
        world.check(&watch(&key(number)), "+OK\r\n");
    }
    let held = world.node.held.bytes() + FREE_LEN_MAX;
    assert!((600_000..620_000).contains(&held), "{held}");
    world.check("UNWATCH\r\nMULTI\r\n", "+OK\r\n+OK\r\n");
    assert_eq!(world.node.held.bytes(), 0);
    for number in 0..10 {
        world.check(&format!("*2\r\n$3\r\nGET\r\n$60000\r\n{}\r\n", key(number)), "+QUEUED\r\n");
    }
    let held = world.node.held.bytes() + FREE_LEN_MAX;
    assert!((600_000..620_000).contains(&held), "{held}");
    world.check("DISCARD\r\nMULTI\r\n", "+OK\r\n+OK\r\n");
    assert_eq!(world.node.held.bytes(), 0);
    // Other clients use up the budget, which leaves only the per-connection allowance.
    let all = HELD_LEN_MAX + FREE_LEN_MAX;
    world.node.held.change(0, all);
    assert!(world.node.held.go_first(), "another client takes the permit");
    world.check(&format!("GET {}\r\n", key(1)), "+QUEUED\r\n");
    // The second queued command exhausts the allowance.
    world.check(&format!("GET {}\r\nGET k\r\n", key(2)), "+QUEUED\r\n");
    assert!(world.one.0.is_paused());
    world.node.held.change(all, 0);
    world.check("EXEC\r\n", "+QUEUED\r\n*3\r\n$-1\r\n$-1\r\n$-1\r\n");
}

#[test]
fn an_entry_whose_time_is_over_is_not_deleted_by_anybody() {
    let mut world = World::resp();
    world.check("SET a 1 PX 10\r\nSET b 1\r\n", "+OK\r\n+OK\r\n");
    world.now.unix_micros += 20_000;
    world.check("DEL a b\r\nDBSIZE\r\n", ":1\r\n:0\r\n");
    let mut world = World::http();
    world
        .turn(b"PUT /v1/keys/a?ttl=10ms HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv");
    world.now.unix_micros += 20_000;
    world.turn(b"DELETE /v1/keys/a?strict=true HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(world.turn.output().bytes.starts_with(b"HTTP/1.1 404 "));
}

#[test]
fn commands_before_a_password_are_executed_in_one_turn() {
    let mut world = World::new(|now| {
        let record = ClientRecord::new(1, "a:1".into(), "b:2".into(), now.unix());
        Session::resp(Arc::new(record), true)
    });
    world.check(&"PING\r\n".repeat(1_000), &"-NOAUTH Authentication required.\r\n".repeat(1_000));
    assert!(!world.one.0.has_work());
    world.turn(b"PING\r\nPI");
    assert!(!world.one.0.has_work(), "the partial command needs more input");
}
