//! The backup that is needed survives losses and flushes, and can be found and restored in part.

use std::path::PathBuf;

use ringhold_testkit::server::{Server, await_settled, ringhold};
use ringhold_testkit::{Client, Cluster, Folder};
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
fn flushed_keys_stay_away_after_a_crash_and_the_earlier_backup_is_kept() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut node = restoring(&dir, &[]);
    assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
    let first = files_in(&dir).remove(0);
    node.request_until("PUT /v1/ns/other", "{}", |status, _| status < 300);
    node.request_until("PUT /v1/ns/other/keys/k", "v", |status, _| status < 300);
    let mut client = Client::connect(&node.resp);
    for line in ["SET k v", "FLUSHALL"].repeat(4) {
        assert_eq!(client.request(line), "+OK");
    }
    node.restart();
    assert!(node.command("DBSIZE") == 0 && first.exists());

    for lines in [
        &["FLUSHDB"][..],
        &["FLUSHALL ASYNC"],
        &["MULTI", "FLUSHDB", "EXEC"],
        &["EVAL redis.call([[flushdb]]) 0"],
        &["SWAPDB 0 1"],
    ] {
        assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
        let mut client = Client::connect(&node.resp);
        lines.iter().for_each(|line| drop(client.request(line)));
        node.restart();
        assert_eq!(node.command("DBSIZE"), 0, "{lines:?}");
    }
    assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
    node.request_until("DELETE /v1/keys?all=true", "", |status, _| status == 200);
    node.restart();
    assert_eq!(node.command("DBSIZE"), 0);
}

#[test]
fn flush_of_a_cluster_is_saved_before_its_reply() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let first = restoring(&dir, &[]);
    // The client's node writes no backups itself.
    let second = Server::start("b", &["--join", &first.peer]);
    let mut nodes = [first, second];
    await_settled(&mut nodes);
    let newest = || files_with(&dir, "flush").pop();
    let mut client = Client::connect(&nodes[1].resp);
    // Only the other node has this script.
    let source = "return(ARGV[1]and(redis.call([[flushall]])))";
    nodes[0].command(&format!("EVAL {source} 0"));
    let digest = nodes[0].command(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {source}"));
    let by_digest = format!("EVALSHA {} 0 yes", digest.as_str().unwrap());
    for (lines, expected) in [
        (&["FLUSHDB"][..], json!("+OK")),
        (&[&by_digest], json!("+OK")),
        (&["MULTI", "FLUSHALL", "EXEC"], json!(["+OK"])),
        (&["MULTI", "SELECT 0", "FLUSHDB", "EXEC"], json!(["+OK", "+OK"])),
        (&["EVAL return(redis.call([[FlushDB]])) 0"], json!("+OK")),
        (&["EVAL return(redis.call(ARGV[1])) 0 flushdb"], json!("+OK")),
        (&["EVAL redis.call([[flushdb]])return(redis.error_reply([[x]])) 0"], json!("-ERR x")),
    ] {
        assert!(client.request("SET k v") == "+OK" && client.request("SAVE") == "+OK");
        let before = files_with(&dir, "backup").pop();
        let replies = Vec::from_iter(lines.iter().map(|line| client.request(line)));
        assert!(newest() > before, "{lines:?}");
        assert_eq!(files_with(&dir, "backup").pop(), before, "{lines:?}");
        assert_eq!(replies.last(), Some(&expected));
    }
    assert_eq!(client.request("SET k v"), "+OK");
    let hidden = client.request("EVAL redis.call([[DEL]],[[k]])redis.pcall([[flush]]..[[db]]) 0");
    assert!(hidden.as_str().is_some_and(|it| it.contains("computed the name")), "{hidden}");
    assert_eq!(client.request("GET k"), "v");
}

#[test]
fn flush_saves_only_its_own_namespaces_and_holds_for_every_earlier_backup() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut node = restoring(&dir, &[]);
    let values = |node: &Server| {
        node.command("DBSIZE");
        let mut client = Client::connect(&node.resp);
        json!([0, 1, 2, 3].map(|db| {
            client.request(&format!("SELECT {db}"));
            client.request("GET k")
        }))
    };
    node.request_until("PUT /v1/ns/gone", "{}", |status, _| status < 300);
    for name in ["default", "db1", "db2", "db3", "gone"] {
        node.request_until(&format!("PUT /v1/ns/{name}/keys/k"), name, |status, _| status < 300);
    }
    assert!(node.command("SAVE") == "+OK" && node.command("SAVE") == "+OK");
    let (backups, mut client) = (files_with(&dir, "backup"), Client::connect(&node.resp));
    for line in ["SELECT 1", "SET k new", "FLUSHDB", "SWAPDB 2 3"].repeat(3) {
        assert_eq!(client.request(line), "+OK");
    }
    node.request_until("DELETE /v1/ns/gone", "", |status, _| status == 204);
    assert!(files_with(&dir, "backup") == backups && files_with(&dir, "flush").len() <= 3);
    for removed in [None, backups.last()] {
        node.kill();
        removed.inspect(|it| std::fs::remove_file(it).unwrap());
        node.restart();
        assert_eq!(values(&node), json!(["default", null, "db3", "db2"]));
        assert_eq!(node.try_request("GET /v1/ns/gone", "").unwrap().0, 404);
    }
    // A later backup counts in full, and the flush files go with the earlier ones.
    node.request_until("PUT /v1/ns/db1/keys/k", "later", |status, _| status < 300);
    assert_eq!(node.command("SAVE"), "+OK");
    node.restart();
    assert_eq!(values(&node), json!(["default", "later", "db3", "db2"]));
    assert!(node.command("SAVE") == "+OK" && node.command("SAVE") == "+OK");
    assert!(files_with(&dir, "flush").is_empty());
}

#[test]
fn flush_loses_no_saved_key_that_has_changed_its_database() {
    for lines in ["MOVE k 1; FLUSHDB", "COPY k k DB 1; FLUSHDB", "SELECT 1; FLUSHDB; SWAPDB 0 1"] {
        let folder = Folder::default();
        let mut node = restoring(&folder.arg("backups"), &[]);
        assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
        let mut client = Client::connect(&node.resp);
        lines.split("; ").for_each(|line| drop(client.request(line)));
        node.restart();
        assert_eq!(node.command("DBSIZE"), 0, "{lines}");
        assert_eq!(node.try_request("GET /v1/ns/db1/keys/k", "").unwrap().1, "v", "{lines}");
    }
}

#[test]
fn link_between_databases_ends_once_backups_have_the_move() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut nodes = Cluster::of_three().bootstrapped(&["--backup-dir", &dir, "--restore-backup"]);
    let mut after_power_cut = |lines: &str| {
        for (line, node) in lines.split("; ").zip(nodes.iter().cycle()) {
            assert!([json!("+OK"), json!(1)].contains(&node.command(line)), "{line}");
        }
        nodes.iter_mut().for_each(|it| it.kill());
        nodes.iter_mut().for_each(Server::respawn);
        await_settled(&mut nodes);
        nodes[0].request_until("GET /v1/ns/db1/keys/k", "", |status, _| status != 503)
    };
    assert_eq!(after_power_cut("SET k old; SAVE; MOVE k 1; FLUSHDB"), "old");
    // The last write would survive only if the flush saved the other database too.
    let write = "EVAL redis.call([[select]],1)return(redis.call([[set]],[[k]],[[unsaved]])) 0";
    let lines = format!("SET k new; COPY k k DB 1 REPLACE; SAVE; SAVE; {write}; FLUSHDB");
    assert_eq!(after_power_cut(&lines), "new");
}

#[test]
fn restore_of_lost_slots_leaves_out_a_namespace_that_was_flushed() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let flags = ["--backup-dir", &dir, "--backup-interval", "0", "--restore-backup"];
    let mut nodes = Cluster::of_three()
        .production_timeouts()
        .bootstrapped(&[&flags[..], &["--replicas", "1"]].concat());
    let key = key_of(&nodes[0], "c");
    for line in [&format!("SET {key} v"), &format!("COPY {key} {key} DB 1"), "SAVE", "FLUSHDB"] {
        nodes[0].command(line);
    }
    nodes[2].restart();
    await_settled(&mut nodes);
    let backup = files_with(&dir, "backup").remove(0);
    let (code, text) = ringhold(&nodes[0], &["restore", "--lost-slots", backup.to_str().unwrap()]);
    assert!(code == Some(0) && text.contains("\"default\" is left out"), "{text}");
    assert_eq!(nodes[0].command("DBSIZE"), 0);
    assert_eq!(nodes[0].try_request(&format!("GET /v1/ns/db1/keys/{key}"), "").unwrap().1, "v");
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
fn damaged_flush_file_does_not_bring_the_flushed_keys_back() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let mut node = restoring(&dir, &[]);
    for line in ["SET k v", "SAVE", "FLUSHDB"] {
        assert_eq!(node.command(line), "+OK");
    }
    std::fs::write(files_with(&dir, "flush").remove(0), "RINGHOLD").unwrap();
    node.restart();
    accept_loss(&await_refusal(&node));
    assert_eq!(node.command("GET k"), "v");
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
    let mut node = restoring(&backups, &["--snapshot-dir", &snapshots]);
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
