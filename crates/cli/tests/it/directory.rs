//! Tests of the directory that `serve` has by default, and of `--fresh`.

mod write_log;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use ringhold_testkit::server::{Server, exe, output};
use ringhold_testkit::{Client, Folder, Process, eventually, free_address, is_error};
use rustix::process::Signal;
use serde_json::Value;

/// A node with fixed ports, and a home directory of its own.
struct Host {
    home: Folder,
    resp: String,
    peer: String,
}

impl Host {
    fn new() -> Self {
        Self { home: Folder::default(), resp: free_address(), peer: free_address() }
    }

    fn command(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(exe());
        command.args(["serve", "--resp", &self.resp, "--peer", &self.peer]).args(flags);
        command.args(["--http=none", "--resp-cluster=none", "--threads=1", "--memory=64MiB"]);
        command.env_clear().env("HOME", &*self.home).current_dir(&*self.home);
        command
    }

    /// Starts the node, and checks what its banner says about the directory.
    #[track_caller]
    fn start(&self, flags: &[&str], data: &str) -> Process {
        let process = Process::spawn(&mut self.command(flags));
        let line = process.await_line("  data  ");
        assert!(line.contains(data), "{line}");
        process
    }

    /// Returns the log of a start that must fail.
    #[track_caller]
    fn refusal(&self, flags: &[&str]) -> String {
        let (code, log) = Process::spawn(&mut self.command(flags)).await_exit();
        assert_eq!(code, Some(1), "{log}");
        log
    }

    fn request(&self, line: &str) -> Value {
        eventually(line, || {
            let reply = Client::connect(&self.resp).request(line);
            let is_early =
                ["LOADING", "TRYAGAIN", "CLUSTERDOWN"].iter().any(|it| is_error(&reply, it));
            if is_early { Err(reply) } else { Ok(reply) }
        })
    }

    fn directory(&self) -> String {
        self.home.arg(&format!(".local/state/ringhold/{}", self.peer.rsplit_once(':').unwrap().1))
    }
}

#[track_caller]
fn stop(mut process: Process) {
    process.signal(Signal::TERM);
    let (code, log) = process.await_exit();
    assert_eq!(code, Some(0), "{log}");
}

#[test]
fn planned_stop_keeps_the_entries_and_users_without_a_flag() {
    for flags in [&[][..], &["--data-dir", "own"]] {
        let host = Host::new();
        let path = flags.last().map_or_else(|| host.directory(), ToString::to_string);
        let node = host.start(flags, &format!("{path} (new)"));
        assert_eq!(host.request("RPUSH jobs a b"), 2);
        assert_eq!(host.request("ACL SETUSER worker on >secret +@read"), "+OK");
        stop(node);
        let _node = host.start(flags, "and a snapshot");
        assert_eq!(host.request("LLEN jobs"), 2);
        assert_eq!(host.request("ACL DELUSER worker"), 1);
    }
}

#[test]
fn node_without_a_directory_writes_nothing() {
    for flags in [["--data-dir", "none"], ["--save", ""]] {
        let host = Host::new();
        let node = host.start(&flags, "none");
        assert_eq!(host.request("SET k v"), "+OK");
        stop(node);
        assert_eq!(fs::read_dir(&*host.home).unwrap().count(), 0, "{flags:?}");
    }
}

#[test]
fn node_without_snapshots_keeps_only_its_cluster() {
    let (host, flags) = (Host::new(), ["--snapshot-dir", "none"]);
    let node = host.start(&flags, "(new)");
    assert_eq!(host.request("SET k v"), "+OK");
    stop(node);
    let _node = host.start(&flags, "no snapshot");
    assert_eq!(host.request("DBSIZE"), 0);
}

#[test]
fn default_directory_has_the_name_of_its_node() {
    let host = Host::new();
    let node = host.start(&["--node", "former-host"], "(new)");
    assert_eq!(host.request("SET k v"), "+OK");
    stop(node);
    let log = host.refusal(&["--node", "other"]);
    assert!(log.contains("--node former-host") && log.contains("--fresh"), "{log}");
    let _node = host.start(&[], "and a snapshot");
    assert_eq!(host.request("GET k"), "v");
}

#[test]
fn default_directory_of_another_machine_is_refused() {
    let host = Host::new();
    fs::create_dir_all(host.directory()).unwrap();
    fs::write(format!("{}/machine", host.directory()), "another\n").unwrap();
    // A container has no id, and must not lose its volume for that.
    if fs::exists("/etc/machine-id").unwrap() {
        assert!(host.refusal(&[]).contains("belongs to another machine"));
    } else {
        host.start(&[], "(new)");
    }
}

#[test]
fn unwritable_directory_stops_the_start_and_names_the_way_out() {
    let host = Host::new();
    host.home.write(".local", "not a directory");
    let log = host.refusal(&[]);
    assert!(log.contains(&host.directory()) && log.contains("--data-dir none"), "{log}");
}

#[test]
fn fresh_start_sets_the_files_aside_and_can_be_undone() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    assert_eq!(host.request("SET k v"), "+OK");
    assert!(host.refusal(&["--fresh"]).contains("in use by a running node"));
    stop(node);

    let node = host.start(&["--fresh"], "(new)");
    assert_eq!(host.request("DBSIZE"), 0);
    drop(node);

    let entries = |path: PathBuf| fs::read_dir(path).unwrap().map(|it| it.unwrap().path());
    let aside = entries(host.directory().into()).find(|it| it.is_dir());
    for file in entries(aside.unwrap()) {
        fs::rename(&file, file.parent().unwrap().with_file_name(file.file_name().unwrap()))
            .unwrap();
    }
    let _node = host.start(&[], "and a snapshot");
    assert_eq!(host.request("GET k"), "v");
}

#[test]
fn first_node_waits_for_its_cluster_and_starts_no_second_one() {
    let (first, second) = (Host::new(), Host::new());
    let join = ["--join", &first.peer];
    let nodes = [first.start(&[], "(new)"), second.start(&join, "(new)")];
    assert_eq!(first.request("SET k v"), "+OK");
    eventually("the second node has replicas", || first.request("WAIT 1 100") == 1);
    nodes.into_iter().for_each(stop);

    let waiting = Process::spawn(&mut first.command(&[]));
    waiting.await_line("--fresh");
    let _second = second.start(&join, "and a snapshot");
    waiting.await_line("  data  ");
    assert_eq!(first.request("GET k"), "v");
}

#[test]
fn new_flag_does_not_hide_the_files_of_the_default_directory() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    assert_eq!(host.request("SET k v"), "+OK");
    stop(node);
    for place in ["elsewhere", "none"] {
        assert!(host.refusal(&["--snapshot-dir", place]).contains(&host.directory()), "{place}");
    }
    let _node = host.start(&[], "and a snapshot");
    assert_eq!(host.request("GET k"), "v");
}

#[test]
fn fresh_start_restores_no_backup_of_its_directory() {
    let (host, flags) = (Host::new(), ["--dir", "own", "--save", "60", "1", "--fresh"]);
    fs::create_dir(host.home.join("own")).unwrap();
    for _ in 0..2 {
        let node = host.start(&flags, "(new)");
        assert_eq!(host.request("INCR n"), 1);
        assert_eq!(host.request("SAVE"), "+OK");
        stop(node);
    }
}

#[test]
fn dump_is_loaded_again_after_a_crash_of_a_node_without_a_log_or_backups() {
    let (host, source) = (Host::new(), Server::start("a", &[]));
    assert_eq!(source.command("SET n 10"), "+OK");
    output(&source, &format!("export {}", host.home.arg("dump.rdb")));
    for (expected, is_crash) in [(11, true), (11, false), (12, true), (11, true)] {
        let node = host.start(&["--dbfilename", "dump.rdb", "--write-log", "off"], "");
        assert_eq!(host.request("INCR n"), expected);
        eventually("the start has deleted the snapshot", || {
            let mut paths = fs::read_dir(host.directory()).unwrap().map(|it| it.unwrap().path());
            !paths.any(|path| path.extension().is_some_and(|it| it == "snapshot"))
        });
        if !is_crash {
            stop(node);
        }
    }
}
