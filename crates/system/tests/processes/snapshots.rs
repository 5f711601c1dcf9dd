//! Warm restarts, backups and restores of real processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringhold_testkit::server::{Server, await_settled, ringhold};
use ringhold_testkit::{Client, Cluster, Folder, eventually};
use rustix::process::Signal;
use serde_json::json;

/// A backup of the data of `fill` in format version 1. Every later release must read it.
const RELEASED: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/tests/released/format-1.backup");

pub(crate) fn file_in(dir: &str, suffix: &str) -> Option<PathBuf> {
    fs::read_dir(dir)
        .unwrap()
        .map(|it| it.unwrap().path())
        .find(|it| it.to_str().unwrap().ends_with(suffix))
}

fn stop(nodes: &mut [Server]) {
    nodes.iter().for_each(|node| node.signal(Signal::TERM));
    for (code, log) in nodes.iter_mut().map(|node| node.await_exit()) {
        assert!(code == Some(0) && log.contains("saved"), "{code:?}: {log}");
    }
}

pub(crate) fn fill(node: &Server) {
    for idx in 0..20 {
        assert_eq!(node.command(&format!("SET k{idx} {idx}")), "+OK");
    }
    for command in [
        "EXPIREAT k1 2800000000",
        "SETRANGE long 140000 end",
        "HSETEX hash EXAT 2800000000 FIELDS 1 f v",
        "SADD set a",
        "ZADD ranks 1.5 a",
        "RPUSH list a b",
        "XADD stream 1-1 f v",
    ] {
        node.command(command);
    }
    node.request_until("PUT /v1/ns/jobs", r#"{"layout":"single"}"#, |status, _| status < 300);
    node.request_until("PUT /v1/ns/jobs/keys/job", "1", |status, _| status < 300);
}

#[track_caller]
pub(crate) fn check_filled(node: &Server) {
    for (command, expected) in [
        ("DBSIZE", json!(26)),
        ("MGET k0 k19", json!(["0", "19"])),
        ("EXPIRETIME k1", json!(2_800_000_000_u64)),
        ("GETRANGE long 140000 -1", json!("end")),
        ("HGETALL hash", json!(["f", "v"])),
        ("SMEMBERS set", json!(["a"])),
        ("ZSCORE ranks a", json!("1.5")),
        ("LRANGE list 0 -1", json!(["a", "b"])),
        ("XRANGE stream - +", json!([["1-1", ["f", "v"]]])),
    ] {
        assert_eq!(node.command(command), expected, "{command}");
    }
    node.request_until("GET /v1/ns/jobs/keys/job", "", |_, body| body == "1");
    node.request_until("GET /v1/ns/jobs", "", |_, body| body.contains("single"));
}

#[test]
fn planned_restart_is_warm_and_a_crash_without_a_log_brings_nothing_back() {
    let folder = Folder::default();
    let dir = folder.arg("one");
    let mut nodes = [Server::start("a", &["--snapshot-dir", &dir, "--write-log=off"])];
    fill(&nodes[0]);
    stop(&mut nodes);
    let ([node], path) = (&mut nodes, file_in(&dir, ".snapshot").unwrap());
    let bytes = fs::read(&path).unwrap();
    node.restart();
    check_filled(node);
    if !node.early_log.contains("node a resumed") {
        node.await_line("node a resumed");
    }
    assert_eq!(node.command("DEL k0"), 1);
    eventually("the used snapshot is deleted", || !path.exists());
    fs::write(path, bytes).unwrap();
    node.restart();
    assert_eq!(node.command("DBSIZE"), 0);
}

/// Cuts off the end of the snapshot in `dir`. Returns its path and its former contents.
fn damage_snapshot(dir: &str) -> (PathBuf, Vec<u8>) {
    let path = file_in(dir, ".snapshot").unwrap();
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 20]).unwrap();
    (path, bytes)
}

/// Runs the command that a line of the log offers to the operator.
pub(crate) fn accept_loss(line: &str) {
    let command = line.split('`').find(|part| part.starts_with("mv ")).expect(line);
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
}

#[test]
fn damaged_snapshot_of_the_only_copy_stops_the_start_until_an_operator_acts() {
    let folder = Folder::default();
    let dir = folder.arg("the node's files");
    let mut node = Server::start("a", &["--snapshot-dir", &dir]);
    let check_refusal = |node: &mut Server| {
        node.respawn();
        let (code, log) = node.await_exit();
        assert!(code == Some(1) && log.contains("no other node has its slots"), "{code:?}: {log}");
        log
    };
    fill(&node);
    node.stop();
    let (path, bytes) = damage_snapshot(&dir);
    check_refusal(&mut node);
    check_refusal(&mut node);
    fs::write(path, bytes).unwrap();
    node.restart();
    check_filled(&node);

    eventually("the used snapshot is deleted", || file_in(&dir, ".snapshot").is_none());
    node.stop();
    damage_snapshot(&dir);
    accept_loss(&check_refusal(&mut node));
    node.restart();
    assert_eq!(node.command("DBSIZE"), 0);
}

#[test]
fn damaged_snapshot_is_set_aside_if_other_nodes_have_saved_its_slots() {
    let folder = Folder::default();
    let mut nodes = Cluster::of_three().bootstrapped(&["--snapshot-dir", &folder.arg("@")]);
    fill(&nodes[0]);
    assert_eq!(ringhold(&nodes[0], &["cluster", "stop"]).0, Some(0));
    assert_eq!(nodes.each_mut().map(|node| node.await_exit().0), [Some(0); 3]);
    damage_snapshot(&folder.arg("b"));
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    check_filled(&nodes[1]);
    eventually("the file is set aside", || file_in(&folder.arg("b"), "unused"));
}

#[test]
fn damaged_snapshot_waits_for_an_operator_if_the_other_replica_turns_out_to_have_none() {
    let folder = Folder::default();
    // If the new log of `b` is synced first, `b` restores all the slots that it shares with `a`.
    // Node `a` then has no turn until `c` is declared dead, which takes the rebuild delay.
    let flags = ["--snapshot-dir", &folder.arg("@"), "--rebuild-delay", "20"];
    let mut nodes = Cluster::of_three().bootstrapped(&flags);
    fill(&nodes[0]);
    assert_eq!(ringhold(&nodes[0], &["cluster", "stop"]).0, Some(0));
    assert_eq!(nodes.each_mut().map(|node| node.await_exit().0), [Some(0); 3]);
    let (path, bytes) = damage_snapshot(&folder.arg("a"));
    fs::remove_file(file_in(&folder.arg("c"), ".snapshot").unwrap()).unwrap();
    nodes[..2].iter_mut().for_each(Server::respawn);
    nodes[0].await_line("cannot load the snapshot");
    nodes[2].respawn();
    nodes[0].await_line("no other node has its slots");
    fs::write(path, bytes).unwrap();
    nodes[0].kill();
    nodes[0].respawn();
    await_settled(&mut nodes);
    check_filled(&nodes[1]);
}

#[test]
fn write_log_of_a_lost_cluster_is_restored_like_a_backup() {
    let folder = Folder::default();
    let dir = folder.arg("lost");
    let mut lost = Server::start("a", &["--snapshot-dir", &dir, "--write-log=all"]);
    fill(&lost);
    let log = eventually("the log has every entry", || {
        let log = file_in(&dir, ".writes")?.to_str()?.to_owned();
        ringhold(&lost, &["restore", "--check", &log]).1.contains("has 27 entries").then_some(log)
    });
    lost.kill();
    let node = Server::start("b", &[]);
    node.await_ready();

    let bytes = fs::read(&log).unwrap();
    fs::write(&log, &bytes[..100]).unwrap();
    let (code, text) = ringhold(&node, &["restore", &log]);
    assert!(code == Some(1) && text.contains("damaged or truncated"), "{text}");
    assert_eq!(ringhold(&node, &["restore", "--accept-loss", "--check", &log]).0, Some(0));
    fs::write(&log, bytes).unwrap();
    assert_eq!(ringhold(&node, &["restore", &log]).0, Some(0));
    check_filled(&node);
}

/// Starts a node whose snapshot directory is then moved away. Returns the action that undoes that.
fn without_directory(folder: &Folder, name: &str, more: &[&str]) -> (Server, impl Fn() + use<>) {
    let dir = folder.arg(name);
    let flags = ["--snapshot-dir", &dir, "--data-dir", &folder.arg(&format!("{name}-data"))];
    let node = Server::start(name, &[&flags[..], more].concat());
    node.await_ready();
    fs::remove_dir(&dir).unwrap();
    (node, move || fs::create_dir(&dir).unwrap())
}

#[test]
fn node_whose_disk_never_took_a_log_waits_for_an_operator_if_the_other_log_is_gone() {
    let folder = Folder::default();
    let (first, repair) = without_directory(&folder, "a", &[]);
    repair();
    let (second, repair) = without_directory(&folder, "b", &["--join", &first.peer]);
    eventually("the slots have backups", || first.command("WAIT 1 100") == 1);
    assert_eq!(first.command("SET k v"), "+OK");
    for (node, status) in [(&second, "behind"), (&first, "current")] {
        let field = format!("write_log_status:{status}");
        eventually(&field, || node.command("INFO persistence").to_string().contains(&field));
    }
    let mut nodes = [first, second];
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_file(file_in(&folder.arg("a"), ".writes").unwrap()).unwrap();
    repair();

    nodes.iter_mut().for_each(Server::respawn);
    let line = nodes[1].await_line("cannot load the write log");
    assert!(line.contains("lacks writes"), "{line}");
    let command = line.split('`').nth(1).unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
    nodes[0].await_banner().unwrap();
    nodes[0].await_ready();
    assert_eq!(nodes[0].command("SET k again"), "+OK");
}

#[test]
fn only_node_that_cannot_save_keeps_serving_until_a_second_signal() {
    let folder = Folder::default();
    let (mut node, repair) = without_directory(&folder, "a", &[]);
    let mut client = Client::connect(&node.resp);
    node.signal(Signal::TERM);
    node.await_line("not stopping: cannot save the snapshot");
    assert_eq!(client.request("SET k v"), "+OK");
    repair();
    node.stop();
    node.restart();
    assert_eq!(node.command("GET k"), "v");

    let (mut node, _) = without_directory(&folder, "b", &[]);
    node.signal(Signal::TERM);
    node.await_line("not stopping");
    node.signal(Signal::TERM);
    let (code, log) = node.await_exit();
    assert!(code == Some(1) && log.contains("are lost"), "{code:?}: {log}");
}

#[test]
#[cfg(target_os = "linux")]
fn stop_is_refused_only_if_the_compressed_snapshot_does_not_fit() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let folder = Folder::default();
    let mut node = Server::start("a", &["--snapshot-dir", &folder.arg("a"), "--write-log=off"]);
    node.pipeline(100, |idx| format!("SETRANGE k{idx} 99999 v"));
    let limit = Rlimit { current: Some(4 << 20), maximum: Some(4 << 20) };
    prlimit(Pid::from_raw(node.id().cast_signed()), Resource::Fsize, limit).unwrap();
    node.stop();
    node.restart();
    assert_eq!(node.command("DBSIZE"), 100);
}

#[test]
fn failed_save_is_repeated_unless_another_node_has_the_entries() {
    let folder = Folder::default();
    let (mut first, repair) = without_directory(&folder, "a", &[]);
    let (mut second, _) = without_directory(&folder, "b", &["--join", &first.peer]);
    assert_eq!(first.command("SET k v"), "+OK");
    second.signal(Signal::TERM);
    let (code, log) = second.await_exit();
    assert!(code == Some(1) && log.contains("cannot save the snapshot"), "{code:?}: {log}");

    assert_eq!(ringhold(&first, &["cluster", "stop", "--force"]).0, Some(0));
    first.await_line("keeps trying");
    repair();
    assert_eq!(first.await_exit().0, Some(0));
    first.restart();
    first.await_value("k", "v");
}

#[test]
fn entries_that_may_not_be_evicted_wait_for_enough_memory() {
    let folder = Folder::default();
    let dir = folder.arg("memory");
    let flags = ["--snapshot-dir", &dir, "--maxmemory-policy", "noeviction"];
    let mut nodes = [Server::start("a", &flags)];
    (0..100).for_each(|idx| drop(nodes[0].command(&format!("SETRANGE k{idx} 200000 v"))));
    stop(&mut nodes);
    let small = [&flags[..], &["--memory", "8MiB"]].concat();
    let (code, log) = Server::start("a", &small).await_exit();
    assert!(code == Some(1) && log.contains("raise --memory"), "{code:?}: {log}");
    assert_eq!(Server::start("a", &flags).command("DBSIZE"), 100);
}

#[test]
fn restored_cluster_restarts_warm_and_is_backed_up_into_one_node() {
    let folder = Folder::default();
    let mut nodes = vec![Server::start("a", &["--snapshot-dir", &folder.arg("a")])];
    for name in ["b", "c"] {
        nodes.push(Server::start(
            name,
            &["--snapshot-dir", &folder.arg(name), "--join", &nodes[0].peer],
        ));
    }
    nodes.iter().for_each(Server::await_ready);
    assert_eq!(
        ringhold(&nodes[1], &["restore", RELEASED]),
        (Some(0), "restored 27 entries; 0 had expired\n".into())
    );
    stop(&mut nodes);
    nodes.iter_mut().for_each(Server::respawn);
    nodes.iter_mut().for_each(|node| node.await_banner().unwrap());
    nodes[2].await_ready();
    check_filled(&nodes[2]);

    let (file, single) = (folder.arg("backup"), Server::start("d", &[]));
    assert_eq!(ringhold(&nodes[0], &["backup", &file]).0, Some(0));
    assert_eq!(ringhold(&single, &["restore", &file]).0, Some(0));
    check_filled(&single);
}

#[test]
fn refused_restore_or_backup_changes_nothing() {
    let folder = Folder::default();
    let (node, dir, good) =
        (Server::start("a", &[]), folder.display().to_string(), fs::read(RELEASED).unwrap());
    let (file, mut flipped) = (format!("{dir}/file"), good.clone());
    flipped[good.len() / 2] ^= 1;
    node.command("SET k0 newer");
    for (bytes, cause) in [
        (&good[..good.len() - 1], "truncated"),
        (&flipped, "corrupt"),
        (b"REDIS0011", "ringhold import"),
        (b"\x1f\x8b\x08", "not a Ringhold snapshot"),
        (&good, "--overwrite"),
    ] {
        fs::write(&file, bytes).unwrap();
        let (code, text) = ringhold(&node, &["restore", &file]);
        assert!(code == Some(1) && text.contains(cause), "{cause}: {text}");
        assert_eq!(node.command("MGET k0 k1"), json!(["newer", null]));
    }
    assert_eq!(ringhold(&node, &["backup", &file, "--namespace", "jobs"]).0, Some(1));
    assert_eq!(ringhold(&node, &["backup", &dir]).0, Some(1));
    assert!(Path::new(&dir).is_dir() && file_in(&dir, ".partial").is_none());
    assert_eq!(ringhold(&node, &["restore", &file, "--overwrite"]).0, Some(0));
    check_filled(&node);
}
