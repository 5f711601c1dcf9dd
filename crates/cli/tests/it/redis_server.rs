//! The files of a node that stands in for `redis-server`.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use ringhold_testkit::{Client, Folder, Process, any_port, eventually, free_address, is_error};
use rustix::process::Signal;

use crate::server::{EXE, Server, ringhold};

fn spawn(folder: &Folder, address: &str, flags: &[&str]) -> Process {
    spawn_with(&mut Command::new(EXE), folder, address, flags)
}

fn spawn_with(program: &mut Command, folder: &Folder, address: &str, flags: &[&str]) -> Process {
    Process::spawn(
        program
            .args(["redis-server", "--maxmemory", "64mb", "--io-threads", "1", "--resp", address])
            .args(["--http", "none", "--resp-cluster", "none", "--peer", &any_port()])
            .args(flags)
            .current_dir(folder.arg(""))
            .env_clear(),
    )
}

/// Starts a server, and checks its first reply to `INCR n`.
#[track_caller]
fn check_start(folder: &Folder, flags: &[&str], expected: u64) -> Process {
    let address = free_address();
    let process = spawn(folder, &address, flags);
    eventually("the port is open", || TcpStream::connect(&address).is_ok());
    let reply = eventually("the server has loaded", || {
        let reply = Client::connect(&address).request("INCR n");
        let is_early = ["LOADING", "CLUSTERDOWN", "TRYAGAIN"].iter().any(|it| is_error(&reply, it));
        if is_early { Err(reply) } else { Ok(reply) }
    });
    assert_eq!(reply, expected);
    process
}

#[track_caller]
fn check_refusal(folder: &Folder, flags: &[&str], reason: &str) {
    let (code, log) = spawn(folder, &free_address(), flags).await_exit();
    assert!(code == Some(1) && log.contains(reason), "{log}");
}

fn stop(mut process: Process) {
    process.signal(Signal::TERM);
    let (code, log) = process.await_exit();
    assert_eq!(code, Some(0), "{log}");
}

#[test]
fn dump_is_loaded_whole_and_once_before_the_first_reply() {
    let (folder, source) = (Folder::default(), Server::start("a", &[]));
    let dump = folder.arg("dump.rdb");
    assert!(source.command("SET n 10") == "+OK" && source.command("SETRANGE long 2000000 x") != 0);
    assert_eq!(ringhold(&source, &["export", &dump]).0, Some(0));
    let bytes = fs::read(&dump).unwrap();
    fs::write(folder.arg("cut.rdb"), &bytes[..bytes.len() / 2]).unwrap();
    check_refusal(&folder, &["--dbfilename", "cut.rdb"], "truncated");
    check_refusal(&folder, &["--proto-max-bulk-len", "1mb"], "db0 long");
    stop(check_start(&folder, &["--save", ""], 11));
    stop(check_start(&folder, &["--rename-command", "INFO", ""], 11));
    stop(check_start(&folder, &[], 12));
    assert!(fs::read(&dump).unwrap() == bytes);
    assert_eq!(ringhold(&source, &["export", &dump]).0, Some(0));
    check_refusal(&folder, &[], "is newer than");
    // A copy that keeps its time, as by `cp -p`.
    fs::File::open(&dump).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    check_refusal(&folder, &[], "is newer than");
}

#[test]
fn entries_of_a_stop_are_saved_by_default_and_outlast_a_later_crash() {
    let folder = Folder::default();
    stop(check_start(&folder, &[], 1));
    let process = spawn(&folder, &free_address(), &[]);
    process.await_line("resumed 16384 slots");
    // A second server in the directory still starts, without its files.
    drop(check_start(&folder, &[], 1));
    drop(process);
    check_start(&folder, &[], 2);
}

#[test]
fn signal_just_after_the_first_write_saves_it() {
    let (folder, flags) = (Folder::default(), ["--snapshot-dir", ".", "--node", "a"]);
    stop(check_start(&folder, &flags, 1));
    check_start(&folder, &flags, 2);
}

#[test]
fn backups_leave_the_snapshot_its_space() {
    let (folder, address) = (Folder::default(), free_address());
    let on_small_disk = |program| {
        let mut command = Command::new("unshare");
        let script = r#"mount -t tmpfs -o size=16m tmpfs "$0" && cd "$0" && exec "$@""#;
        command.args(["-Urm", "sh", "-c", script, &folder.arg(""), program]);
        command
    };
    if !on_small_disk("true").output().is_ok_and(|it| it.status.success()) {
        return println!("skipped: this user cannot mount a file system");
    }
    let process = spawn_with(&mut on_small_disk(EXE), &folder, &address, &[]);
    eventually("the server is up", || {
        TcpStream::connect(&address).is_ok() && Client::connect(&address).request("DBSIZE") == 0
    });
    let mut client = Client::connect(&address);
    // The metadata log reserves a quarter of the disk.
    for idx in 0..7 {
        assert_eq!(client.request(&format!("SETRANGE k{idx} 999999 v")), 1_000_000);
        if idx == 3 {
            (0..5).for_each(|_| assert_eq!(client.request("SAVE"), "+OK"));
        }
    }
    assert!(is_error(&client.request("SAVE"), "ERR"));
    process.await_line("that the snapshot needs");
    stop(process);
}
