//! The backup that is needed survives losses and flushes, and can be found and restored in part.

use std::path::PathBuf;

use ringhold_testkit::server::{Server, await_settled, ringhold};
use ringhold_testkit::{Cluster, Folder, eventually};
use serde_json::{Value, json};

use crate::backups::{await_refusal, files_in};
use crate::loss::key_of;
use crate::snapshots::accept_loss;

fn restoring(dir: &str, more: &[&str]) -> Server {
    let flags = ["--backup-dir", dir, "--backup-interval", "0", "--restore-backup"];
    Server::start("a", &[&flags[..], more].concat())
}

fn files_with(dir: &str, extension: &str) -> Vec<PathBuf> {
    let mut files = files_in(dir);
    files.retain(|it| it.extension().is_some_and(|it| it == extension));
    files
}

fn unused_in(dir: &str) -> String {
    let files = files_with(dir, "unused");
    assert_eq!(files.len(), 1, "{files:?}");
    files[0].display().to_string()
}

#[test]
fn lost_slots_return_from_the_last_backup_before_the_loss_and_newer_writes_stay() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut nodes = Cluster::of_three().production_timeouts().bootstrapped(&[
        "--replicas",
        "1",
        "--backup-dir",
        &dir,
        "--backup-keep",
        "1",
    ]);
    let (deleted, lost) = (key_of(&nodes[0], "b"), key_of(&nodes[0], "c"));
    let (rewritten, get) = (format!("{{{lost}}}2"), format!("MGET {deleted} {lost} {{{lost}}}2"));
    for line in ["SAVE", &format!("MSET {deleted} old {lost} old {rewritten} old"), "SAVE"] {
        assert_eq!(nodes[0].command(line), "+OK");
    }
    nodes[2].restart();
    await_settled(&mut nodes);
    let node = &nodes[0];
    assert_eq!(node.command(&format!("DEL {deleted} {lost}")), 1);
    for line in [&format!("SET {rewritten} new"), "SAVE", "SAVE"] {
        assert_eq!(node.command(line), "+OK");
    }
    let (kept, newest) = (unused_in(&dir), files_in(&dir).pop().unwrap());
    let (code, text) = ringhold(node, &["restore", "--lost-slots", newest.to_str().unwrap()]);
    assert!(code == Some(1) && text.contains("use an earlier one"), "{text}");
    for (flags, expected) in [
        (&["--lost-slots"][..], json!([null, "old", "new"])),
        (&["--lost-slots", "--overwrite"], json!([null, "old", "old"])),
        (&["--keep-existing"], json!(["old", "old", "old"])),
    ] {
        let (code, text) = ringhold(node, &[&["restore", &kept], flags].concat());
        assert_eq!((code, node.command(&get)), (Some(0), expected), "{text}");
    }
}

#[test]
fn large_value_is_added_whole_or_left_as_it_is() {
    let (folder, node) = (Folder::default(), Server::start("a", &[]));
    let file = folder.arg("backup");
    node.pipeline(2, |idx| format!("SETRANGE string{idx} 999999 v"));
    node.pipeline(2000, |idx| format!("SADD set{} {idx:0500}", idx % 2));
    assert_eq!(ringhold(&node, &["backup", &file]).0, Some(0));
    for line in ["FLUSHALL", "SET string0 new", "SADD set0 new"] {
        node.command(line);
    }
    let (code, text) = ringhold(&node, &["restore", &file, "--keep-existing"]);
    let lens = ["STRLEN string0", "STRLEN string1", "SCARD set0", "SCARD set1", "DBSIZE"];
    assert_eq!(lens.map(|it| node.command(it)), [3, 1_000_000, 1, 1000, 4], "{text}");
    assert!(code == Some(0) && text.contains("2 existing keys were kept"), "{text}");
}

#[test]
fn flush_makes_a_backup_due_and_the_earlier_one_is_kept() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut node = restoring(&dir, &["--backup-keep", "2"]);
    let newest = || files_with(&dir, "backup").pop();
    let flushes: [fn(&Server); _] = [
        |node| drop(node.command("FLUSHALL")),
        |node| drop(node.command("EVAL redis.call([[flush]]..[[db]]) 0")),
        |node| drop(node.command("SWAPDB 0 1")),
        |node| drop(node.request_until("DELETE /v1/keys?all=true", "", |status, _| status == 200)),
    ];
    for (idx, flush) in flushes.into_iter().enumerate() {
        assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
        let before = newest();
        flush(&node);
        eventually("a backup follows the flush", || newest() > before);
        node.restart();
        assert!(node.command("DBSIZE") == 0 && before.unwrap().exists(), "flush {idx}");
    }
}

#[test]
fn older_backup_is_not_restored_while_the_newest_is_refused() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let first = restoring(&dir, &[]);
    for line in ["SET k old", "SAVE", "SET new v", "SETRANGE k 2000000 x", "SAVE"] {
        first.command(line);
    }
    drop(first);
    let node = restoring(&dir, &["--max-value", "1MiB"]);
    let line = await_refusal(&node);
    assert!(line.contains("raise --max-value"), "{line}");
    accept_loss(&line);
    assert_eq!(node.command("MGET k new"), json!(["old", null]));
}

#[test]
fn check_describes_the_backup() {
    let (folder, node) = (Folder::default(), Server::start("a", &[]));
    let file = folder.arg("backup");
    assert!(node.command("MSET a 1 b 2") == "+OK" && node.command("ACL SETUSER app") == "+OK");
    assert_eq!(ringhold(&node, &["backup", &file, "--users"]).0, Some(0));
    let text = ringhold(&node, &["restore", &file, "--check"]).1;
    assert!(
        [" GMT\n", "users      app\n", "default    2\n"].iter().all(|it| text.contains(it)),
        "{text}"
    );
    let facts: Value = ringhold(&node, &["restore", &file, "--check", "--json"]).1.parse().unwrap();
    assert_eq!(facts["namespaces"][0], json!({ "name": "default", "entries": 2 }));
    assert!(facts["time_ms"].is_u64() && facts["libraries"] == json!([]), "{facts}");
}

#[test]
fn snapshots_and_backups_of_a_new_node_are_compressed() {
    let folder = Folder::default();
    let (backups, snapshots) = (folder.arg("backups"), folder.arg("snapshots"));
    let mut node = restoring(&backups, &["--snapshot-dir", &snapshots, "--write-log=off"]);
    node.pipeline(40, |idx| format!("SETRANGE k{idx} 99999 v"));
    assert_eq!(node.command("SAVE"), "+OK");
    assert_eq!(ringhold(&node, &["backup", &folder.arg("backups/copy.backup")]).0, Some(0));
    node.stop();
    let files = [files_with(&backups, "backup"), files_with(&snapshots, "snapshot")].concat();
    let lens = Vec::from_iter(files.iter().map(|it| it.metadata().unwrap().len()));
    assert!(lens.len() == 3 && lens.iter().all(|len| *len < 400_000), "{lens:?}");
    // The first start loads the snapshot, and the second the backup.
    for _ in 0..2 {
        node.restart();
        assert!(node.command("DBSIZE") == 40 && node.command("STRLEN k39") == 100_000);
    }
}
