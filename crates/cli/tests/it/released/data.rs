//! Data directories, snapshots and backups that a release has written.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringhold_testkit::server::{Server, ringhold};
use ringhold_testkit::{Client, Folder, send};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{recorded, releases};

/// Commands that write every type of value, and commands that read it back. Deadlines are in 2058,
/// close to the latest that a node stores. `@` stands for more elements than a packed value holds.
const ENTRIES: [(&str, &str); 11] = [
    ("MSET text hello number 42 empty ''", "MGET text number empty"),
    (r#"SET "\xff\x00" v PXAT 2800000000123"#, r#"PEXPIRETIME "\xff\x00""#),
    ("SETRANGE long 70000 end", "STRLEN long; GETRANGE long 70000 -1"),
    ("SETBIT bits 77 1; PFADD visitors a b c", "BITPOS bits 1; PFCOUNT visitors"),
    (
        "HSET hash f 1 g 2; HEXPIREAT hash 2800000000 FIELDS 1 f",
        "HMGET hash f g; HEXPIRETIME hash FIELDS 2 f g",
    ),
    ("SADD set a b; SADD numbers 1 2", "SORT set ALPHA; SORT numbers"),
    ("ZADD ranks 1.5 a -inf b", "ZRANGE ranks 0 -1 WITHSCORES"),
    ("RPUSH list a b; EXPIREAT list 2800000000", "LRANGE list 0 -1; EXPIRETIME list"),
    (
        "XADD log 1-1 f v; XGROUP CREATE log g 0; XREADGROUP GROUP g c STREAMS log >",
        "XRANGE log - +; XPENDING log g",
    ),
    (
        "HSET h @; RPUSH l @; SADD s @; ZADD z @",
        "HLEN h; HGET h 999; LINDEX l 999; SCARD s; ZRANK z m999; DBSIZE",
    ),
    ("SELECT 1; MSET a 1 b 2", "SELECT 1; MGET a b; DBSIZE"),
];

/// Commands that create a user, and commands that show its password, rules and namespace.
const USERS: (&str, &str) = (
    "ACL SETUSER app on >example ~app:* +get bind=jobs",
    "ACL USERS; AUTH app wrong; AUTH app example; GET app:1; GET other; DEL app:1",
);

/// Second names of settings, which the recorded responses of the releases have.
const REMOVED_FIELDS: [&str; 2] = ["loan_ms", "spread_from"];

/// Writes the data of the release `exe`, and its replies about that data, to the folder `release`.
pub(super) fn record(exe: &Path, release: &Path) {
    let [data, snapshots, backup] =
        ["data-dir", "snapshot-dir", "backup"].map(|it| release.join(it).display().to_string());
    let flags = ["--data-dir", &data, "--snapshot-dir", &snapshots, "--replicas", "3"];
    let mut node = Server::try_start(exe, "released", &flags).unwrap();
    node.await_ready();
    configure(&node);
    let many = Vec::from_iter((0..1000).map(|idx| format!("{idx} m{idx}"))).join(" ");
    let save = |name, value: Value| fs::write(release.join(name), format!("{value:#}\n")).unwrap();
    for (name, cases) in [("entries.json", &ENTRIES[..]), ("users.json", &[USERS])] {
        for (writes, _) in cases {
            let written = replies(&node, &writes.replace('@', &many)).to_string();
            assert!(!written.contains("\"-"), "{writes}: {written}");
        }
        save(name, cases.iter().map(|(_, reads)| (*reads, replies(&node, reads))).collect());
    }
    let (cluster, mut namespaces) = (node.json("/v1/cluster"), node.json("/v1/ns"));
    for namespace in namespaces["namespaces"].as_array_mut().unwrap() {
        namespace
            .as_object_mut()
            .unwrap()
            .retain(|name, _| name != "entries" && name != "used_bytes");
    }
    let routes = json!({
        "/v1/cluster": { "id": cluster["id"], "settings": cluster["settings"] },
        "/v1/cluster/balancer": node.json("/v1/cluster/balancer"),
        "/v1/ns": namespaces,
    });
    save("data-dir.json", routes);
    let args = ["backup", &backup, "--endpoint", &node.http];
    assert!(Command::new(exe).args(args).env_clear().status().unwrap().success());
    node.signal(Signal::TERM);
    assert_eq!(node.await_exit().0, Some(0));
    record_flush(exe, &release.join("backup-dir").display().to_string());
}

/// Leaves a backup of two databases in `directory`, and the flush of one of them.
fn record_flush(exe: &Path, directory: &str) {
    let flags = ["--backup-dir", directory, "--restore-backup"];
    let node = Server::try_start(exe, "released", &flags).unwrap();
    node.await_ready();
    let written = replies(&node, "SET kept 1; SELECT 3; SET flushed 1; SAVE; FLUSHDB");
    assert_eq!(written, Value::from(vec!["+OK"; 5]));
}

/// Creates namespaces and settings, and an entry with a content type.
fn configure(node: &Server) {
    for (line, body) in [
        ("PUT /v1/ns/sessions", r#"{"quota":"8MiB","default_ttl":"5m","ack":"confirm"}"#),
        ("PUT /v1/ns/jobs", r#"{"layout":"single"}"#),
        ("PUT /v1/ns/db1", r#"{"layout":"single"}"#),
        ("PUT /v1/ns/db2", r#"{"cross_slot_transactions":"refuse"}"#),
        ("PATCH /v1/cluster/balancer", r#"{"enabled":false,"hot_key_lease_ms":20}"#),
    ] {
        node.request_until(line, body, |status, _| status < 300);
    }
    let fields = "Content-Type: text/csv\r\n";
    assert_eq!(
        send(&mut Client::connect(&node.http), "PUT /v1/ns/jobs/keys/job", fields, "a,b").0,
        201
    );
}

/// Sends commands, which are separated by `; `, on one connection.
fn replies(node: &Server, commands: &str) -> Value {
    let mut client = Client::connect(&node.resp);
    commands.split("; ").map(|line| client.request(line)).collect()
}

/// Returns whether `actual` has every field of `expected`, with the same values.
fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .filter(|(name, _)| !REMOVED_FIELDS.contains(&name.as_str()))
            .all(|(name, field)| actual.get(name).is_some_and(|it| contains(it, field))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(actual, expected)| contains(actual, expected))
        }
        _ => actual == expected,
    }
}

/// Asserts that `request` gets the recorded result for each key of a JSON file.
fn check_recorded(file: &Path, request: impl Fn(&str) -> Value) {
    let results: Value = fs::read_to_string(file).unwrap().parse().unwrap();
    for (key, expected) in results.as_object().unwrap() {
        let actual = request(key);
        assert!(contains(&actual, expected), "{}: {key}: {actual}", file.display());
    }
}

fn check_entries(node: &Server, release: &Path) {
    check_recorded(&release.join("entries.json"), |commands| replies(node, commands));
    let (_, head, body) =
        send(&mut Client::connect(&node.http), "GET /v1/ns/jobs/keys/job", "", "");
    assert!(head.contains("content-type: text/csv") && body == "a,b", "{head}{body}");
    assert_eq!(node.json("/v1/ns/jobs")["layout"], "single");
}

fn copy_of(directory: &Path) -> Folder {
    let copy = Folder::default();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
    }
    copy
}

#[test]
fn released_data_dir_opens_with_its_namespaces_users_and_settings() {
    for release in releases() {
        let data = copy_of(&release.join("data-dir"));
        let node = Server::start("released", &["--data-dir", data.to_str().unwrap()]);
        node.request_until("PUT /v1/ns/sessions/keys/k", "v", |status, _| status == 201);
        check_recorded(&release.join("data-dir.json"), |route| node.json(route));
        if release.join("users.json").exists() {
            check_recorded(&release.join("users.json"), |commands| replies(&node, commands));
        }
    }
}

#[test]
fn released_snapshot_is_loaded() {
    for directory in recorded("snapshot-dir") {
        let release = directory.parent().unwrap();
        let copies = [copy_of(&release.join("data-dir")), copy_of(&directory)];
        let [data, snapshots] = copies.each_ref().map(|it| it.to_str().unwrap());
        let node = Server::start("released", &["--data-dir", data, "--snapshot-dir", snapshots]);
        node.await_ready();
        check_entries(&node, release);
    }
}

#[test]
fn released_backup_is_restored() {
    for backup in recorded("backup") {
        let node = Server::start("a", &[]);
        let (code, text) = ringhold(&node, &["restore", backup.to_str().unwrap()]);
        assert_eq!(code, Some(0), "{text}");
        check_entries(&node, backup.parent().unwrap());
    }
}

#[test]
fn released_backup_directory_is_restored_without_its_flushed_database() {
    for directory in recorded("backup-dir") {
        let copy = copy_of(&directory);
        let node =
            Server::start("a", &["--backup-dir", copy.to_str().unwrap(), "--restore-backup"]);
        node.await_value("kept", "1");
        assert_eq!(replies(&node, "SELECT 3; DBSIZE"), json!(["+OK", 0]));
    }
}
