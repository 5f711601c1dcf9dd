//! Streams, permissions and losses of backups, and scheduled backups.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use ringhold_testkit::server::{EVICT_ALL, Server, await_settled, output, ringhold, subcommand};
use ringhold_testkit::{Client, Cluster, Folder, eventually, free_address, is_error};

use crate::snapshots::{accept_loss, check_filled, fill};

pub(crate) fn files_in(dir: &str) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()));
    files.sort();
    files
}

/// Checks that a node refuses its clients over a file. Returns the line of the log that says so.
#[track_caller]
pub(crate) fn await_refusal(node: &Server) -> String {
    let logged = node.early_log.lines().find(|line| line.contains("cannot be restored"));
    let line = logged.map_or_else(|| node.await_line("cannot be restored"), str::to_owned);
    assert!(is_error(&Client::connect(&node.resp).request("DBSIZE"), "LOADING"));
    line
}

#[test]
fn backup_streams_with_users_and_settings() {
    let (source, target) = (Server::start("a", &[]), Server::start("b", &[]));
    fill(&source);
    for command in ["ACL SETUSER app on >secret role=read-only", "CONFIG SET slowlog-max-len 7"] {
        assert_eq!(source.command(command), "+OK");
    }
    let mut backup = subcommand(&source.http)
        .args(["backup", "-", "--users"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let restore = subcommand(&target.http)
        .args(["restore", "-", "--users", "--settings"])
        .stdin(backup.stdout.take().unwrap())
        .output()
        .unwrap();
    assert!(backup.wait().unwrap().success() && restore.status.success(), "{restore:?}");
    check_filled(&target);
    for command in ["ACL LIST", "CONFIG GET slowlog-max-len"] {
        assert_eq!(target.command(command), source.command(command));
    }
}

#[test]
fn backup_role_only_reads_and_is_audited() {
    let (folder, node) = (Folder::default(), Server::start("a", &[]));
    let (file, password) = (folder.arg("backup"), folder.arg("password"));
    fs::write(&password, "secret").unwrap();
    node.command("SET k v");
    assert_eq!(node.command("ACL SETUSER cron on >secret role=backup"), "+OK");
    let run = |args: &[&str]| {
        ringhold(&node, &[args, &["--user", "cron", "--password-file", &password]].concat())
    };
    let (code, text) = run(&["backup", &file]);
    assert_eq!(code, Some(0), "{text}");
    assert!(node.await_line("audit: GET /v1/cluster/backup").contains("cron"));
    let complete = fs::read(&file).unwrap();
    for args in [
        &["backup", &file, "--users"][..],
        &["restore", &file, "--overwrite"],
        &["node", "remove", "a"],
        &["cluster", "stop"],
    ] {
        let (code, text) = run(args);
        assert!(code == Some(1) && text.contains("no permissions"), "{args:?}: {text}");
    }
    assert!(fs::read(&file).unwrap() == complete);
}

#[test]
fn restore_and_import_report_the_evictions_of_other_nodes() {
    let (folder, source) = (Folder::default(), Server::start("source", &[EVICT_ALL]));
    let file = folder.arg("backup");
    source.pipeline(6000, |idx| format!("SETRANGE k{idx} 1950 v"));
    assert_eq!(ringhold(&source, &["backup", &file]).0, Some(0));
    let small = Server::start("a", &["--memory", "8MiB", EVICT_ALL]);
    let standby = Server::start("b", &["--standby", EVICT_ALL, "--join", &small.peer]);
    standby.await_ready();
    for args in [["restore", &file], ["import", &format!("redis://{}", source.resp)]] {
        let (code, text) = ringhold(&standby, &args);
        assert!(code == Some(1) && text.contains("the nodes evicted"), "{text}");
    }
}

#[test]
fn slot_that_is_flushed_during_a_backup_is_restored_as_it_was_before() {
    let (folder, node) = (Folder::default(), Server::start("a", &["--single-layout", "default"]));
    let file = folder.arg("backup");
    node.pipeline(6000, |idx| format!("SETRANGE k{idx} 1950 v"));
    let mut backup = subcommand(&node.http)
        .args(["backup", "-"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // The full pipe holds the backup within the slot.
    let mut start = [0];
    std::io::Read::read_exact(backup.stdout.as_mut().unwrap(), &mut start).unwrap();
    node.command("FLUSHDB");
    node.command("SET new v");
    fs::write(&file, [&start[..], &backup.wait_with_output().unwrap().stdout].concat()).unwrap();
    node.command("FLUSHDB");
    assert_eq!(
        ringhold(&node, &["restore", &file]),
        (Some(0), "restored 6000 entries; 0 had expired\n".into())
    );
    assert_eq!(node.command("EXISTS new"), 0);
}

#[test]
fn lone_node_keeps_its_last_backups_and_restores_an_older_one_only_for_an_operator() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let flags =
        ["--backup-dir", &dir, "--backup-keep", "2", "--backup-interval", "0", "--restore-backup"];
    let mut node = Server::start("a", &flags);
    let started = node.command("LASTSAVE").as_u64();
    assert!(started > Some(0));
    fs::write(format!("{dir}/ringhold-1.backup.0.partial"), "left by a kill").unwrap();
    for value in 1..=3 {
        assert!(node.command("INCR n") == value && node.command("SAVE") == "+OK");
    }
    let files = files_in(&dir);
    assert!(files.len() == 2 && node.command("LASTSAVE").as_u64() >= started, "{files:?}");
    node.command("INCR n");
    node.restart();
    assert_eq!(node.command("GET n"), "3");
    let intact = fs::read(&files[1]).unwrap();
    fs::write(&files[1], "damaged").unwrap();
    node.restart();
    await_refusal(&node);
    fs::write(&files[1], intact).unwrap();
    assert_eq!(node.command("GET n"), "3");
    fs::write(&files[1], "damaged").unwrap();
    node.restart();
    accept_loss(&await_refusal(&node));
    assert!(node.command("GET n") == "2" && node.command("SAVE") == "+OK");
    assert_eq!(Server::start("b", &flags[..6]).command("DBSIZE"), 0, "a restore is opt-in");

    fs::remove_dir_all(&dir).unwrap();
    assert!(is_error(&node.command("SAVE"), "ERR"));
    node.await_problems(&["backup-failed"]);
    fs::create_dir(&dir).unwrap();
    assert_eq!(node.command("BGSAVE"), "+Background saving started");
    node.await_problems(&[]);
}

#[test]
fn backup_that_was_not_restored_outlasts_those_of_the_empty_cache() {
    let folder = Folder::default();
    let dir = folder.arg("backups");
    let flags = ["--backup-dir", &dir, "--backup-keep", "1", "--backup-interval", "0"];
    let mut node = Server::start(
        "a",
        &[&flags[..], &["--data-dir", &folder.arg("a"), "--write-log=off"]].concat(),
    );
    assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
    node.restart();
    assert!(node.command("DBSIZE") == 0 && node.command("SAVE") == "+OK");
    let kept = files_in(&dir).into_iter().find(|it| it.extension().unwrap() == "unused").unwrap();
    assert_eq!(ringhold(&node, &["restore", kept.to_str().unwrap()]).0, Some(0));
    assert_eq!(node.command("GET k"), "v");
}

#[test]
fn deleted_user_does_not_return_with_a_second_restore() {
    let folder = Folder::default();
    let flags = ["--backup-dir", &folder.arg("b"), "--backup-interval", "0", "--restore-backup"];
    let first = Server::start("a", &flags);
    for command in ["ACL SETUSER old on >secret role=admin", "SET k v", "SAVE"] {
        assert_eq!(first.command(command), "+OK");
    }
    drop(first);
    let mut node = Server::start(
        "a",
        &[&flags[..], &["--data-dir", &folder.arg("a"), "--write-log=off"]].concat(),
    );
    assert!(node.command("GET k") == "v" && node.command("ACL DELUSER old") == 1);
    node.restart();
    assert!(node.command("GET k") == "v" && node.command("ACL DELUSER old") == 0);
}

/// Starts a lone node that keeps its metadata, and restores the backups of `SAVE`.
fn restoring(folder: &Folder) -> Server {
    let flags = ["--backup-dir", &folder.arg("b"), "--backup-interval", "0", "--restore-backup"];
    Server::start("a", &[&flags[..], &["--data-dir", &folder.arg("a"), "--write-log=off"]].concat())
}

#[test]
fn stop_does_not_accept_the_loss_of_a_damaged_backup() {
    let folder = Folder::default();
    let flags = ["--backup-dir", &folder.arg("b"), "--backup-interval", "1h", "--restore-backup"];
    let mut node = Server::start(
        "a",
        &[&flags[..], &["--snapshot-dir", &folder.arg("a"), "--write-log=off"]].concat(),
    );
    assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
    let path = files_in(&folder.arg("b")).remove(0);
    let intact = fs::read(&path).unwrap();
    fs::write(&path, &intact[..intact.len() / 2]).unwrap();
    for _ in 0..2 {
        node.restart();
        await_refusal(&node);
        node.stop();
    }
    fs::write(&path, intact).unwrap();
    node.restart();
    assert_eq!(node.command("GET k"), "v");
}

#[test]
fn removed_setting_does_not_return_with_a_restore() {
    let folder = Folder::default();
    let mut node = restoring(&folder);
    output(&node, "ns update default --default-ttl 1h");
    assert!(node.command("SET k v") == "+OK" && node.command("SAVE") == "+OK");
    output(&node, "ns update default --default-ttl none");
    node.restart();
    assert!(node.command("GET k") == "v" && node.command("SET new v") == "+OK");
    assert_eq!(node.command("TTL new"), -1);
}

#[test]
fn protected_entries_above_their_quota_are_restored() {
    let folder = Folder::default();
    let mut node = restoring(&folder);
    output(&node, "ns update default --no-eviction");
    node.pipeline(10_000, |idx| format!("SETRANGE k{idx} 1950 v"));
    output(&node, "ns update default --quota 8MiB");
    assert_eq!(node.command("SAVE"), "+OK");
    node.restart();
    assert_eq!(node.command("DBSIZE"), 10_000);
    assert!(is_error(&node.command("SETRANGE new 1000000 v"), "OOM"));
}

#[test]
fn saved_settings_replace_those_that_only_a_flag_has_chosen() {
    let flags = ["--maxmemory-policy", "noeviction"];
    let (folder, source) = (Folder::default(), Server::start("a", &flags));
    output(&source, "ns update db1 --eviction --default-ttl 1h");
    output(&source, &format!("backup {}", folder.arg("backup")));
    let target = Server::start("b", &flags);
    output(&target, &format!("restore {}", folder.arg("backup")));
    assert_eq!(target.json("/v1/ns/db1")["eviction"], true);
}

#[test]
fn removal_of_the_node_with_the_newest_backup_causes_another() {
    let folder = Folder::default();
    let start = |name, more: &[&str]| {
        Server::start(name, &[&["--backup-dir", &folder.arg(name)], more].concat())
    };
    let old = start("old", &[]);
    assert!(old.command("SET k v") == "+OK" && old.command("SAVE") == "+OK");
    let new = start("new", &["--join", &old.peer]);
    new.await_ready();
    output(&new, "node remove old --yes");
    eventually("the new node has a backup", || !files_in(&folder.arg("new")).is_empty());
}

#[test]
fn cluster_serves_again_after_losing_the_node_that_restores_a_late_backup() {
    let folder = Folder::default();
    let start = |name, more: &[&str]| {
        let flags =
            ["--backup-dir", &folder.arg(name), "--backup-interval", "0", "--restore-backup"];
        Server::start(name, &[&flags[..], more].concat())
    };
    let earlier = start("late", &[]);
    assert!(earlier.command("SET k v") == "+OK" && earlier.command("SAVE") == "+OK");
    drop(earlier);
    let first = start("first", &[]);
    assert_eq!(first.command("DBSIZE"), 0);
    let mut late = start("late", &["--join", &first.peer]);
    late.await_line("restoring");
    late.kill();
    eventually("clients are served", || first.command("SET new v") == "+OK");
}

#[test]
fn save_covers_the_writes_that_the_log_had_yet_to_sync() {
    let folder = Folder::default();
    let flags = ["--backup-dir", &folder.arg("backups-@"), "--data-dir", &folder.arg("@")];
    let mut nodes = Cluster::of_three().production_timeouts().bootstrapped(&flags);
    for value in ["first", "second", "third"] {
        nodes[0].pipeline(100, |idx| format!("SET k{idx} {value}"));
        assert_eq!(nodes[1].command("SAVE"), "+OK");
        nodes.iter_mut().for_each(|node| node.kill());
        nodes.iter_mut().for_each(Server::respawn);
        await_settled(&mut nodes);
        (0..100).for_each(|idx| assert_eq!(nodes[2].command(&format!("GET k{idx}")), value));
    }
}

#[test]
fn users_return_even_if_the_entries_cannot() {
    let folder = Folder::default();
    let flags = ["--backup-dir", &folder.arg("b"), "--backup-interval", "0", "--restore-backup"];
    let first = Server::start("a", &flags);
    first.command("SETRANGE long 2000000 x");
    assert!(first.command("ACL SETUSER app on >secret") == "+OK" && first.command("SAVE") == "+OK");
    drop(first);
    let node = Server::start("a", &[&flags[..], &["--max-value", "1MiB"]].concat());
    accept_loss(&await_refusal(&node));
    node.await_problems(&["restore-failed"]);
    assert!(node.command("DBSIZE") == 0 && node.command("ACL DELUSER app") == 1);
}

#[test]
fn backup_that_is_newer_than_the_restored_one_is_kept() {
    let folder = Folder::default();
    let start = |name, more: &[&str]| {
        let flags = ["--backup-dir", &folder.arg(name), "--backup-interval", "0"];
        Server::start(name, &[&flags[..], more].concat())
    };
    for name in ["a", "b"] {
        let node = start(name, &[]);
        assert!(node.command(&format!("SET k {name}")) == "+OK" && node.command("SAVE") == "+OK");
    }
    let newer = files_in(&folder.arg("b")).remove(0);
    let first = start("a", &["--restore-backup"]);
    assert_eq!(first.command("GET k"), "a");
    let late = start("b", &["--join", &first.peer, "--backup-keep", "1"]);
    eventually("the late node writes a backup", || {
        late.command("SAVE") == "+OK" && !newer.exists()
    });
    assert!(newer.with_extension("unused").exists());
}

#[test]
fn restore_role_suffices_and_a_value_that_is_too_long_is_refused_beforehand() {
    let (folder, source) = (Folder::default(), Server::start("a", &[]));
    let (file, password) = (folder.arg("backup"), folder.arg("password"));
    fs::write(&password, "secret").unwrap();
    fs::write(format!("{file}.1f.partial"), "left by a kill").unwrap();
    source.pipeline(100, |idx| format!("SET k{idx} v"));
    source.command("SETRANGE long 2000000 x");
    assert_eq!(ringhold(&source, &["backup", &file]).0, Some(0));
    assert_eq!(files_in(&folder.arg("")).len(), 2);
    for (limit, code, count) in [("1MiB", 1, 0), ("4MiB", 0, 101)] {
        let target = Server::start("b", &["--max-value", limit]);
        target.command("ACL SETUSER loader on >secret role=restore");
        let args = ["restore", &file, "--user", "loader", "--password-file", &password];
        let (actual, text) = ringhold(&target, &args);
        assert!(actual == Some(code) && target.command("DBSIZE") == count, "{text}");
    }
}

#[test]
fn backups_run_on_their_schedule() {
    let folder = Folder::default();
    let node = Server::start("a", &["--backup-dir", &folder.arg("a"), "--backup-interval", "1"]);
    eventually("there are two backups", || files_in(&folder.arg("a")).len() > 1);
    assert!(node.metric("ringhold_backup_last_success_timestamp_seconds") > 0);
}

#[test]
fn cluster_is_restored_after_a_power_cut_but_not_after_one_crash() {
    let folder = Folder::default();
    let mut nodes = Cluster::of_three().production_timeouts().bootstrapped(&[
        "--backup-dir",
        &folder.arg("backups-@"),
        "--backup-interval",
        "0",
        "--restore-backup",
        "--write-log=off",
        "--snapshot-dir",
        &folder.arg("@"),
    ]);
    assert_eq!(nodes[0].command("SAVE"), "+OK");
    fill(&nodes[0]);
    assert_eq!(nodes[0].command("SAVE"), "+OK");
    nodes[0].command("SET k0 later");
    nodes[1].restart();
    await_settled(&mut nodes);
    assert_eq!(nodes[1].command("GET k0"), "later");
    nodes.iter_mut().for_each(|node| node.kill());
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    check_filled(&nodes[2]);
}

#[test]
fn cluster_that_cannot_restore_its_password_serves_nobody() {
    let folder = Folder::default();
    let flags = ["--backup-dir", &folder.arg("backups"), "--restore-backup"];
    let source = Server::start("a", &flags);
    let mut client = Client::connect(&source.resp);
    let replies = ["CONFIG SET requirepass secret", "SAVE"].map(|it| client.request(it));
    assert_eq!(replies, ["+OK", "+OK"]);
    drop(source);

    // With a seed and no secret, its peer port would bypass the password.
    let peer = free_address();
    let flags = [&flags[..], &["--join", &peer, "--bootstrap"]].concat();
    let exe = std::path::Path::new(ringhold_testkit::server::exe());
    let mut node = Server::spawn(exe, "a", &flags, [&free_address(), &peer]);
    node.await_banner().unwrap();
    node.await_line("the backup's users cannot be restored");
    for line in ["SET k v", "ACL SETUSER guest on nopass +@all"] {
        assert!(is_error(&Client::connect(&node.resp).request(line), "LOADING"), "{line}");
    }
    let manifest = r#"{"users":{"guest":"on nopass +@all"}}"#;
    let response = node.try_request("POST /v1/cluster/manifest", manifest).unwrap();
    assert_eq!(response.0, 503, "{response:?}");
}
