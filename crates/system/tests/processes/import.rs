//! Tests of `ringhold import` and `export` with files and another node. `.ci/migration` uses real
//! servers.

use ringhold_testkit::server::{Server, ringhold, subcommand};
use ringhold_testkit::{Client, Folder, Process, eventually};
use ringhold_wire::rdb::encode::Payload;
use ringhold_wire::rdb::{Element, Kind};
use ringhold_wire::resp::command::command;
use serde_json::{Value, json};

fn start() -> Server {
    Server::start("a", &["--max-value", "1MiB"])
}

fn sample() -> Vec<u8> {
    std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../wire/src/rdb/samples/valkey-9.1.rdb"))
        .unwrap()
}

/// Runs an import, and checks its exit code and that it prints each of `expected`.
#[track_caller]
fn check(node: &Server, args: &[&str], code: i32, expected: &[&str]) {
    let (status, text) = ringhold(node, &[&["import"], args].concat());
    assert_eq!(status, Some(code), "{text}");
    assert!(expected.iter().all(|part| text.contains(part)), "{expected:?}: {text}");
}

#[track_caller]
fn check_file(node: &Server, file: &[u8], flags: &[&str], code: i32, expected: &[&str]) {
    let folder = Folder::default();
    let path = folder.write("dump.rdb", file);
    check(node, &[&[path.to_str().unwrap()], flags].concat(), code, expected);
}

/// Returns a file with these records and without a checksum.
fn file_of(records: &[&[u8]]) -> Vec<u8> {
    [&b"REDIS0011"[..], &records.concat(), b"\xff", &[0; 8]].concat()
}

/// Returns an append-only file with these commands, which are separated by semicolons.
fn log_of(commands: &str) -> Vec<u8> {
    let mut log = Vec::new();
    for line in commands.split(';') {
        command(&mut log, &Vec::from_iter(line.split_whitespace().map(str::as_bytes)));
    }
    log
}

/// Returns the record of a list named `k`, whose elements are numbers followed by `len` spaces.
fn list_record(count: usize, len: usize) -> Vec<u8> {
    let mut payload = Payload::new(Kind::List, count);
    for name in (0..count).map(|idx| idx.to_string() + &" ".repeat(len)) {
        payload.element(Element { name: name.as_bytes(), ..Element::default() });
    }
    let payload = payload.finish();
    [b"\x01\x01k", &payload[1..payload.len() - 10]].concat()
}

#[test]
fn keys_move_from_a_file_to_a_node_and_on_to_another() {
    let (first, second) = (start(), start());
    first.command("MSET string:1 mine set:plain mine");
    check_file(&first, &sample(), &[], 0, &["imported 34 keys", "skipped 2 keys: already"]);
    assert_eq!(first.command("MGET string:1 set:plain"), json!(["mine", "mine"]));
    check_file(&first, &sample(), &["--replace", "--json"], 0, &[r#""imported":36"#]);
    assert_eq!(first.command("PEXPIRETIME list:plain"), 2_800_000_000_000_u64);
    let source = &format!("redis://{}", first.resp);
    check(&second, &[source, "--db", "3:0"], 0, &["imported 1 key "]);
    check(&second, &[source, "--rate", "1000", "--bandwidth", "1MiB"], 0, &["imported 36 keys"]);
    assert_eq!(second.command("MGET string:1 other"), json!(["12", "value"]));
    assert_eq!(second.command("PERSIST other"), 1);
    assert_eq!(
        second.command("HPEXPIRETIME ttls:plain FIELDS 1 3"),
        json!([2_800_000_000_003_u64])
    );
    assert_eq!(
        second.command("XPENDING stream g"),
        json!([5, "1-9", "626-9", [["a", "2"], ["b", "3"]]])
    );
    check(&first, &[source], 1, &["the source is the node"]);
}

#[test]
fn bad_source_is_refused_before_anything_is_written() {
    let (node, good, list) = (start(), sample(), &list_record(30_000, 40));
    let mut flipped = good.clone();
    flipped[good.len() - 12] ^= 1;
    for (file, error) in [
        (&flipped[..], "wrong checksum"),
        (&good[..good.len() - 1], "truncated"),
        (b"", "not an RDB file"),
        (&file_of(&[list, b"\x14\x01s\x02xx"]), "invalid packed collection"),
        (&file_of(&[list, b"\x00\x01s\x3f"]), "unexpected end"),
        (&file_of(&[list, b"\xff"]), "invalid end marker"),
        (&file_of(&[list, b"\x63\x01s"]), "type 99"),
    ] {
        check_file(&node, file, &[], 1, &["nothing was imported", error]);
    }
    for (file, error) in [
        (&b"\x1f\x8b\x08 not deflate"[..], "gzip data is truncated or corrupt"),
        (b"\x28\xb5\x2f\xfd", "zstd -dc"),
        (&[&good[..], b"*1\r\n$4\r\nPING\r\nx"].concat(), "wrong checksum"),
        (b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\nx", "redis-check-aof"),
        (&log_of("SET k 1; JSON.SET j . 1"), "unknown command JSON.SET"),
        (&log_of("SET k 1; LPUSH k 1"), "cannot replay LPUSH"),
    ] {
        check_file(&node, file, &[], 1, &["nothing was imported", error]);
    }
    check(&node, &[&format!("redis://{}?ssl=x", node.resp)], 1, &["unsupported option"]);
    check(&node, &["-", "--follow"], 1, &["needs a running server"]);
    check(&node, &["file", "--db", "0:1", "--db", "0:2"], 1, &["twice"]);
    check(&node, &["file", "--db", "16"], 2, &["0 to 15"]);
    assert_eq!(node.command("DBSIZE"), 0);
}

#[test]
fn log_with_a_database_above_15_is_replayed_for_the_selected_ones() {
    let log = &log_of(
        "SET a 0; SELECT 20; SET b 20; COPY b c DB 0; SELECT 30; SET d 30; SWAPDB 30 31; \
         SELECT 31; MOVE d 20",
    );
    let with_module = &[&log[..], &log_of("SELECT 40; JSON.SET j . 1")].concat();
    let node = start();
    check_file(&node, with_module, &["--db", "20:0"], 0, &["imported 2 keys"]);
    assert_eq!(node.command("MGET a b c d"), json!([null, "20", null, "30"]));
    check_file(&node, with_module, &["--db", "0"], 0, &["imported 2 keys"]);
    assert_eq!(node.command("MGET a c"), json!(["0", "20"]));
    check_file(&node, log, &["--replace"], 1, &["imported 2 keys", "db20 b"]);
}

#[test]
fn report_names_what_was_skipped_and_why() {
    let long = list_record(1, 1 << 20);
    let (records, lines): (Vec<_>, Vec<_>) = [
        (&long[..], "raise --max-value\n  db0 k"),
        (
            b"\x07\x02\x1b\xff\x01\x05\x01x\x00",
            "module types are not supported\n  db0 \\u{1b}\\xff",
        ),
        (b"\xfc\x01\0\0\0\0\0\0\0\x00\x03old\x01v", "in the source\n  db0 old"),
        (b"\xf5\x01f", "a function library was refused"),
        (b"\x00\x04good\x01v", "imported 1 key "),
        (b"\xfe\x10\x00\x03far\x01v", "--db FROM:TO\n  db16 far"),
    ]
    .into_iter()
    .unzip();
    check_file(&start(), &file_of(&records), &[], 1, &lines);
}

#[test]
fn partial_copy_of_a_large_collection_is_not_kept() {
    let (node, file) = (start(), &file_of(&[&list_record(30_000, 0)]));
    node.command("RPUSH k 0");
    check_file(&node, file, &[], 0, &["skipped 1 key: already"]);
    node.command("SADD ringhold:import:unfinished k");
    check_file(&node, file, &[], 0, &["imported 1 key "]);
    assert_eq!(
        node.command("LRANGE k 0 -1"),
        Value::from_iter((0..30_000).map(|it| it.to_string()))
    );
    node.command("SADD ringhold:import:unfinished k");
    check_file(&node, &file_of(&[&list_record(1, 0)]), &[], 0, &["imported 1 key "]);
    assert_eq!(node.command("LLEN k"), 1, "the original has shrunk");
    assert_eq!(node.command("CONFIG SET maxmemory-policy noeviction maxmemory 16mb"), "+OK");
    check_file(&node, &file_of(&[&list_record(40, 500_000)]), &["--replace"], 1, &["1 key: OOM"]);
    assert_eq!(node.command("KEYS *"), json!(["k"]));
    assert_eq!(node.command("LRANGE k 0 -1"), json!(["0"]), "the earlier value stays");
}

#[test]
fn log_is_replayed_without_expiry_and_up_to_its_last_whole_transaction() {
    let log = log_of(
        "SET kept 1 PXAT 5; INCR kept; PERSIST kept; SET gone 1 PXAT 5; INCR gone; \
         PEXPIREAT string:1 9; PEXPIREAT string:1 2500000000000 GT; \
         XADD s MAXLEN = 1 LIMIT 9 1-1 f v; MULTI; DEL kept",
    );
    let (node, file) = (start(), [sample(), log].concat());
    check_file(&node, &file, &[], 0, &["imported 38 keys", "incomplete command"]);
    assert_eq!(node.command("MGET kept gone string:1"), json!(["2", null, "12"]));
    assert_eq!(node.command("PEXPIRETIME string:1"), 2_500_000_000_000_u64);
    check_file(&node, &file, &["--verify"], 0, &["verified 38 keys"]);
}

#[test]
fn file_of_an_append_only_directory_brings_the_others() {
    let (node, folder) = (start(), Folder::default());
    let base = folder.write("a.1.base.rdb", file_of(&[b"\x00\x01k\x03old"]));
    let base = base.to_str().unwrap();
    check(&node, &[base], 1, &["have the later writes"]);
    folder.write("a.1.incr.aof", log_of("SET k new"));
    folder.write("a.manifest", "file a.1.base.rdb seq 1 type b\nfile a.1.incr.aof seq 1 type i\n");
    check(&node, &[base], 0, &["imported 1 key "]);
    assert_eq!(node.command("GET k"), "new");
}

#[test]
fn exported_file_has_every_key_and_a_url_selects_a_database() {
    let (first, second, folder) = (start(), start(), Folder::default());
    check_file(&first, &[&sample()[..], &[b'a'; 40]].concat(), &[], 0, &["imported 36 keys"]);
    let path = folder.write("out.rdb", "");
    let (status, text) = ringhold(&first, &["export", path.to_str().unwrap()]);
    assert!(status == Some(0) && text.contains("exported 36 keys"), "{text}");
    check(&first, &[path.to_str().unwrap(), "--verify"], 0, &["verified 36 keys"]);
    check(&second, &[&format!("valkey://{}/3", first.resp)], 0, &["imported 1 key "]);
    check(&second, &[path.to_str().unwrap(), "--verify"], 1, &["35 keys: missing from Ringhold"]);
}

#[test]
fn import_of_a_tenant_holds_up_neither_a_cutover_nor_the_deletion_of_its_namespace() {
    let node = start();
    assert_eq!(ringhold(&node, &["ns", "set", "shop"]).0, Some(0));
    assert_eq!(node.command("IMPORT BEGIN 9 main:6379 0"), "+OK");
    for (id, rule, database) in [(1, "db=1", 1), (2, "bind=shop", 0)] {
        node.command(&format!("ACL SETUSER u{id} on nopass role=read-write {rule}"));
        let mut tenant = Client::connect(&node.resp);
        tenant.request(&format!("AUTH u{id} x"));
        assert_eq!(tenant.request(&format!("IMPORT BEGIN {id} own:1 {database}")), "+OK");
        let info = tenant.request("INFO imports").to_string();
        assert!(info.matches("source=").count() == 1 && info.contains("own:1\\r"), "{info}");
    }
    let imports = || node.command("INFO imports").to_string();
    let mut cutover = Process::spawn(subcommand(&node.http).arg("cutover"));
    eventually("the cut-over has begun", || imports().contains("import_9:state=ending"));
    assert_eq!(imports().matches("state=following").count(), 2);
    node.command("IMPORT END 9");
    let (code, log) = cutover.await_exit();
    assert!(code == Some(0) && log.contains("(user u1): end it with --db 1"), "{log}");
    assert_eq!(node.try_request("DELETE /v1/ns/shop", "").unwrap().0, 204);
    eventually("the record is gone", || !imports().contains("import_2"));
}

#[test]
fn second_import_after_a_cutover_is_refused_before_it_undoes_a_write() {
    let (old, folder) = (start(), Folder::default());
    let mut node = Server::start("a", &["--backup-dir", &folder.arg(""), "--restore-backup"]);
    old.command("SET k old");
    for step in ["BEGIN 1 old:6379 0", "CUTOVER 1", "END 1"] {
        assert_eq!(node.command(&format!("IMPORT {step}")), "+OK");
    }
    node.command("SET k new");

    let follow = ["--follow", &format!("redis://{}", old.resp)];
    check(&node, &follow, 1, &["cut over", "--replace"]);
    assert_eq!(node.command("SET k newer GET"), "new");

    assert_eq!(node.command("SAVE"), "+OK");
    node.restart();
    node.await_ready();
    check(&node, &follow, 1, &["cut over", "--replace"]);
    assert_eq!(node.command("SET k newest GET"), "newer");
}

#[test]
fn import_that_cannot_make_its_databases_read_only_is_refused() {
    let (old, node) = (start(), start());
    old.command("SET k old");
    node.command("ACL SETUSER default -import");

    check(&node, &["--follow", &format!("redis://{}", old.resp)], 1, &["+@write"]);
    assert_eq!(node.command("DBSIZE"), 0);
}
