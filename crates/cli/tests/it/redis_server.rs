//! The files and settings of a node that stands in for `redis-server`.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use ringhold_testkit::server::{Server, exe, ringhold};
use ringhold_testkit::{
    Client, Folder, Process, any_port, eventually, free_address, is_error, try_send,
};
use ringhold_types::prng::Prng;
use ringhold_wire::rdb::writer::{Format, Writer};
use rustix::process::Signal;

fn spawn(folder: &Folder, address: &str, flags: &[&str]) -> Process {
    spawn_with(&mut Command::new(exe()), folder, address, flags)
}

fn spawn_with(program: &mut Command, folder: &Folder, address: &str, flags: &[&str]) -> Process {
    Process::spawn(
        program
            .args(["redis-server", "--maxmemory", "64mb", "--io-threads", "1", "--resp", address])
            .args(["--resp-cluster", "none", "--peer", &any_port()])
            .args(if flags.contains(&"--http") { &[][..] } else { &["--http", "none"] })
            .args(flags)
            .current_dir(folder.arg(""))
            .env_clear(),
    )
}

/// Starts a server, and checks its first reply to `INCR n`.
#[track_caller]
fn check_start(folder: &Folder, flags: &[&str], expected: u64) -> Process {
    check_start_at(folder, &free_address(), flags, expected)
}

#[track_caller]
fn check_start_at(folder: &Folder, address: &str, flags: &[&str], expected: u64) -> Process {
    let process = spawn(folder, address, flags);
    eventually("the port is open", || TcpStream::connect(address).is_ok());
    let reply = eventually("the server has loaded", || {
        let reply = Client::connect(address).request("INCR n");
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
    assert!(fs::read(folder.join("dump.rdb.old")).unwrap() == bytes);
    assert_eq!(source.command("SET later 1"), "+OK");
    assert_eq!(ringhold(&source, &["export", &dump]).0, Some(0));
    check_refusal(&folder, &[], "is newer than");
    // A copy that keeps its time, as by `cp -p`.
    fs::File::open(&dump).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    check_refusal(&folder, &[], "is newer than");
}

/// Writes a `dump.rdb` without keys, with a modification time that no snapshot has reached.
fn write_dump(folder: &Folder, properties: &[(&str, &str)], modified_secs: u64) {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(Format::Redis70, &mut bytes);
    properties.iter().for_each(|(name, value)| writer.property(name, value.as_bytes(), &mut bytes));
    writer.finish(&mut bytes);
    let modified = std::time::UNIX_EPOCH + Duration::from_secs(4_000_000_000 + modified_secs);
    fs::File::open(folder.write("dump.rdb", bytes)).unwrap().set_modified(modified).unwrap();
}

#[test]
fn copy_of_its_own_data_does_not_stop_the_start() {
    let (folder, address) = (Folder::default(), free_address());
    let process = spawn(&folder, &address, &[]);
    process.await_line("Ready to accept connections");
    let export = ["export", &folder.arg("dump.rdb"), "--endpoint", &format!("redis://{address}")];
    assert!(Command::new(exe()).args(export).env_clear().output().unwrap().status.success());
    assert_eq!(redis_cli(&address, "incr n").1, "1\n");
    stop(process);
    stop(check_start(&folder, &[], 2));
    // This is how `redis-cli --rdb` gets it from release 0.3.0.
    write_dump(&folder, &[], 0);
    check_start(&folder, &[], 3);
}

/// The properties of a dump of Redis.
const REDIS: [(&str, &str); 2] = [("redis-ver", "7.0.0"), ("ctime", "1700000000")];

/// Returns the names in a directory that have `part`, in order.
fn names_with(folder: &Folder, part: &str) -> Vec<String> {
    let names = folder.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names.map(|name| name.into_string().unwrap()));
    names.retain(|name| name.contains(part));
    names.sort();
    names
}

#[test]
fn dump_is_renamed_before_the_reply_to_the_first_save() {
    let (folder, address) = (Folder::default(), free_address());
    write_dump(&folder, &REDIS, 0);
    folder.write("dump.rdb.old", "from an earlier switch");
    let process = check_start_at(&folder, &address, &[], 1);
    assert_eq!(redis_cli(&address, "save").1, "OK\n");
    assert_eq!(names_with(&folder, "rdb"), ["dump.rdb.2.old", "dump.rdb.old"]);
    stop(process);
    write_dump(&folder, &REDIS, 0);
    check_refusal(&folder, &[], "was copied in");
}

#[test]
fn dump_that_was_not_renamed_after_a_save_is_recognized() {
    let folder = Folder::default();
    let flags = ["--snapshot-dir", ".", "--node", "a", "--write-log", "off"];
    write_dump(&folder, &REDIS, 0);
    stop(check_start(&folder, &flags, 1));
    // A node with neither a log nor backups leaves this, and so does a crash just after a save.
    assert_eq!(names_with(&folder, "rdb"), ["dump.rdb", "rdb.pending"]);
    check_start(&folder, &[&flags[..], &["--backup-dir", "b", "--restore-backup"]].concat(), 2);
    assert_eq!(names_with(&folder, "rdb"), ["dump.rdb.old"]);
}

#[test]
fn dump_that_an_earlier_release_has_loaded_is_recognized_on_a_copied_volume() {
    for has_fingerprint in [true, false] {
        let folder = Folder::default();
        stop(check_start(&folder, &[], 1));
        write_dump(&folder, &REDIS, 0);
        let bytes = fs::read(folder.join("dump.rdb")).unwrap();
        let checksum = u64::from_le_bytes(*bytes.last_chunk().unwrap());
        folder.write("rdb.seen", format!("{} 1700000001", bytes.len()));
        // Release 0.3.0 lacks this marker.
        if has_fingerprint {
            folder.write("rdb.known", format!("ff {}-1700000000-{checksum:x}", bytes.len()));
        }
        write_dump(&folder, &[REDIS[0], ("ctime", "1700000002")], 1);
        check_refusal(&folder, &[], "was copied in");
        write_dump(&folder, &REDIS, 2);
        check_start(&folder, &[], 2);
        assert_eq!(names_with(&folder, "rdb"), ["dump.rdb.old"]);
    }
}

const SET_10: &str = "*3\r\n$3\r\nSET\r\n$1\r\nn\r\n$2\r\n10\r\n";

/// Writes an append-only directory whose log has set `n` to 10 at `modified_secs`.
fn write_log_dir(folder: &Folder, name: &str, modified_secs: u64) {
    fs::create_dir_all(folder.join("appendonlydir")).unwrap();
    let manifest = format!("file {name}.1.incr.aof seq 1 type i\n");
    for (suffix, text) in [("manifest", &*manifest), ("1.incr.aof", SET_10)] {
        let path = folder.write(&format!("appendonlydir/{name}.{suffix}"), text);
        let modified = std::time::UNIX_EPOCH + Duration::from_secs(modified_secs);
        fs::File::open(path).unwrap().set_modified(modified).unwrap();
    }
}

#[test]
fn append_only_files_are_loaded_once() {
    let folder = Folder::default();
    write_log_dir(&folder, "appendonly.aof", 0);
    check_refusal(&folder, &["--save", ""], "again at every start");
    stop(check_start(&folder, &[], 11));
    assert_eq!(names_with(&folder, "append"), ["appendonlydir.old"]);
    stop(check_start(&folder, &[], 12));
    write_log_dir(&folder, "appendonly.aof", 0);
    check_refusal(&folder, &[], "was copied in");

    let folder = Folder::default();
    folder.write("appendonly.aof", SET_10);
    stop(check_start(&folder, &[], 11));
    assert_eq!(names_with(&folder, "append"), ["appendonly.aof.old"]);
}

#[test]
fn append_only_files_of_another_server_stay() {
    let (folder, flags) = (Folder::default(), ["--appendfilename", "own.aof"]);
    write_log_dir(&folder, "own.aof", 0);
    write_log_dir(&folder, "other.aof", 0);
    stop(check_start(&folder, &flags, 11));
    check_start(&folder, &flags, 12);
    assert!(folder.join("appendonlydir/other.aof.manifest").exists());
}

#[test]
fn dump_beside_a_log_is_loaded_only_if_it_is_the_later_one() {
    let folder = Folder::default();
    write_dump(&folder, &REDIS, 0);
    write_log_dir(&folder, "appendonly.aof", 1_700_000_001);
    check_refusal(&folder, &[], "may have later writes");
    write_log_dir(&folder, "appendonly.aof", 1_700_000_000);
    stop(check_start(&folder, &[], 1));
    assert_eq!(names_with(&folder, ".old"), ["appendonlydir.old", "dump.rdb.old"]);
}

#[test]
fn node_does_not_join_a_cluster_beside_the_files_of_redis() {
    let folder = Folder::default();
    write_dump(&folder, &REDIS, 0);
    check_refusal(&folder, &["--join", &free_address()], "not loaded into a cluster");
}

#[test]
fn variable_for_the_directory_does_not_leave_saved_entries_behind() {
    let (folder, other, address) = (Folder::default(), Folder::default(), free_address());
    stop(check_start(&folder, &[], 1));
    let variable = format!("REDIS_DATA_DIR={}", other.arg(""));
    let process = spawn_with(Command::new("env").args([&variable, exe()]), &folder, &address, &[]);
    process.await_line("Ready to accept connections");
    eventually("the entry is loaded", || redis_cli(&address, "get n").1 == "1\n");
}

#[test]
fn shutdown_saves_and_closes_the_connection_without_a_reply() {
    let (folder, address) = (Folder::default(), free_address());
    let mut process = check_start_at(&folder, &address, &[], 1);
    let mut client = Client::connect(&address);
    assert_eq!(client.request("MODULE LIST"), serde_json::json!([]));
    for refused in ["SHUTDOWN LATER", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT"] {
        assert!(is_error(&client.request(refused), "ERR"), "{refused}");
    }
    client.request("MULTI");
    assert!(is_error(&client.request("SHUTDOWN"), "ERR"));
    client.request("DISCARD");
    client.send("SHUTDOWN\r\n");
    assert_eq!(client.rest(), "");
    assert_eq!(process.await_exit().0, Some(0));
    stop(check_start(&folder, &[], 2));
}

#[test]
fn users_and_databases_of_the_file_take_effect() {
    let (folder, address) = (Folder::default(), free_address());
    let file = folder.write(
        "redis.conf",
        "databases 2\nacl-pubsub-default allchannels\nuser app on \">a b\" ~app:* +@all\n",
    );
    let process = check_start_at(&folder, &address, &["--config", file.to_str().unwrap()], 1);
    let mut client = Client::connect(&address);
    assert_eq!(client.request("SELECT 1"), "+OK");
    for refused in ["SELECT 2", "MOVE n 2", "SWAPDB 0 2", "COPY n m DB 2"] {
        assert!(is_error(&client.request(refused), "ERR DB index"), "{refused}");
    }
    assert_eq!(client.request("CONFIG GET databases")[1], "2");
    assert_eq!(client.request("ACL SETUSER later on nopass +publish"), "+OK");
    for login in ["AUTH app \"a b\"", "AUTH later x"] {
        assert_eq!(client.request(login), "+OK");
        assert_eq!(client.request("PUBLISH news m"), 0);
        assert!(is_error(&client.request("GET n"), "NOPERM"));
    }
    stop(process);
    // These users leave the default one open, so they do not protect a public address.
    let flags = ["--config", file.to_str().unwrap(), "--memcached", "0.0.0.0:0"];
    let (code, log) = spawn(&folder, &address, &flags).await_exit();
    assert!(code != Some(0) && log.contains("password"), "{log}");
}

#[test]
fn one_start_names_all_problems() {
    let flags = "--cluster-enabled yes --replicaof a 1 --port x --save 1 --databases 32";
    let flags = Vec::from_iter(flags.split(' '));
    let (code, log) = spawn(&Folder::default(), &free_address(), &flags).await_exit();
    let mut names = flags.iter().filter_map(|it| it.strip_prefix("--"));
    assert!(code == Some(2) && names.all(|it| log.contains(&format!("`{it}`"))), "{log}");
}

#[test]
fn limits_that_the_node_chooses_are_announced() {
    for (flags, warning) in [
        (["--maxmemory", "0"], "at which the node refuses writes"),
        (["--maxmemory", "2mb"], "for maxmemory"),
        (["--proto-max-bulk-len", "512mb"], "for proto-max-bulk-len"),
    ] {
        let folder = Folder::default();
        let process = spawn(&folder, &free_address(), &flags);
        let log = Vec::from_iter(process.lines().take_while(|it| !it.contains("  RESP ")));
        assert!(log.concat().contains(warning), "{log:?}");
        process.await_line("Ready to accept connections");
    }
}

#[test]
fn server_with_port_0_has_no_tcp_socket() {
    let folder = Folder::default();
    let command = |line: &str| {
        let mut command = Command::new(exe());
        command.args(line.split(' ')).current_dir(folder.arg("")).env_clear();
        command
    };
    let output = |line| command(line).output().unwrap().stdout;
    for expected in ["1\n", "2\n"] {
        let line = "redis-server --port 0 --unixsocket s --maxmemory 64mb --io-threads 1";
        let process = Process::spawn(&mut command(line));
        process.await_line("Ready to accept connections");
        assert_eq!(output("redis-cli -s s incr n"), expected.as_bytes());
        assert_eq!(output("redis-cli -s s save"), b"OK\n");
        let files = fs::read_dir(format!("/proc/{}/fd", process.id())).unwrap();
        let files = Vec::from_iter(files.filter_map(|it| it.ok()?.path().read_link().ok()));
        for line in fs::read_to_string("/proc/net/tcp").unwrap().lines() {
            let inode = line.split_whitespace().nth(9).unwrap();
            assert!(!files.contains(&format!("socket:[{inode}]").into()), "{line}");
        }
        stop(process);
    }
}

#[test]
fn entries_of_a_stop_are_saved_by_default_and_outlast_a_later_crash() {
    let folder = Folder::default();
    stop(check_start(&folder, &[], 1));
    let process = spawn(&folder, &free_address(), &[]);
    process.await_line("resumed 16384 slots");
    drop(process);
    check_start(&folder, &[], 2);
}

#[test]
fn cluster_flag_does_not_change_the_directory_or_the_name() {
    let folder = Folder::default();
    folder.write("secret", "0123456789abcdef0123456789abcdef");
    folder.write("own.toml", "secret-file = 'secret'");
    stop(check_start(&folder, &[], 1));
    for (flags, expected) in
        [(["--secret-file", "secret"], "2\n"), (["--config", "own.toml"], "3\n")]
    {
        let address = free_address();
        let process = spawn(&folder, &address, &flags);
        process.await_line("Ready to accept connections");
        assert_eq!(redis_cli(&address, "incr n").1, expected);
        stop(process);
    }
    check_start(&folder, &[], 4);
}

#[test]
fn servers_in_one_directory_keep_their_own_entries_in_any_order() {
    let folder = Folder::default();
    let [first, second] = [free_address(), free_address()];
    let owner = check_start_at(&folder, &first, &[], 1);
    stop(check_start_at(&folder, &second, &[], 1));
    stop(check_start_at(&folder, &second, &[], 2));
    let (code, log) = spawn(&folder, &first, &[]).await_exit();
    assert!(code == Some(1) && log.contains("with the same port"), "{log}");
    assert_eq!(redis_cli(&first, "save").1, "OK\n");
    // The files of a running server are no concern of one that saves nothing.
    drop(check_start(&folder, &["--save", ""], 1));
    stop(owner);
    let _second = check_start_at(&folder, &second, &[], 3);
    check_start_at(&folder, &first, &[], 2);
}

#[test]
fn saved_entries_that_would_not_be_loaded_stop_the_start() {
    let folder = Folder::default();
    stop(check_start(&folder, &[], 1));
    for flags in [["--save", ""], ["--data-dir", "other"], ["--snapshot-dir", "other"]] {
        check_refusal(&folder, &flags, "saved entries that this server would not load");
    }
    // After a crash, only the log and a backup have them.
    let process = check_start(&folder, &[], 2);
    eventually("the snapshot is deleted", || names_with(&folder, ".snapshot").is_empty());
    drop(process);
    check_refusal(&folder, &["--save", ""], "would not load");
    fs::rename(folder.join("backups"), folder.join("kept")).unwrap();
    check_refusal(&folder, &["--save", ""], "would not load");
    for name in names_with(&folder, ".writes") {
        fs::remove_file(folder.join(name)).unwrap();
    }
    check_start(&folder, &["--save", ""], 1);
}

#[test]
fn signal_just_after_the_first_write_saves_it() {
    let (folder, flags) = (Folder::default(), ["--snapshot-dir", ".", "--node", "a"]);
    stop(check_start(&folder, &flags, 1));
    check_start(&folder, &flags, 2);
}

/// Starts a server on a disk of 16 MiB, of which the metadata log reserves a quarter. Returns
/// `None` if this user cannot mount one.
fn start_on_small_disk(folder: &Folder, flags: &[&str]) -> Option<(Process, Client)> {
    let address = free_address();
    let on_small_disk = |program| {
        let mut command = Command::new("unshare");
        let script = r#"mount -t tmpfs -o size=16m tmpfs "$0" && cd "$0" && exec "$@""#;
        command.args(["-Urm", "sh", "-c", script, &folder.arg(""), program]);
        command
    };
    if !on_small_disk("true").output().is_ok_and(|it| it.status.success()) {
        return None;
    }
    let process = spawn_with(&mut on_small_disk(exe()), folder, &address, flags);
    eventually("the server is up", || {
        TcpStream::connect(&address).is_ok() && Client::connect(&address).request("DBSIZE") == 0
    });
    Some((process, Client::connect(&address)))
}

#[test]
fn write_log_is_compacted_before_it_fills_a_small_disk() {
    let folder = Folder::default();
    let Some((_process, mut client)) = start_on_small_disk(&folder, &[]) else {
        return println!("skipped: this user cannot mount a file system");
    };
    let value = "v".repeat(50_000);
    for idx in 0..800 {
        assert_eq!(client.request(&format!("SET k{} {value}", idx % 20)), "+OK", "write {idx}");
    }
}

#[test]
fn health_warns_while_the_disk_has_no_room_to_load_the_write_log() {
    let folder = Folder::default();
    let http = free_address();
    let Some((process, mut client)) = start_on_small_disk(&folder, &["--http", &http]) else {
        return println!("skipped: this user cannot mount a file system");
    };
    let value = "v".repeat(50_000);
    // A log below 1 MiB is never compacted.
    for idx in 0..18 {
        assert_eq!(client.request(&format!("SET k{idx} {value}")), "+OK", "write {idx}");
    }
    let other = format!("/proc/{}/cwd/other", process.id());
    assert!(fs::write(&other, vec![0; 16 << 20]).is_err(), "the disk is full");
    let other = fs::File::options().write(true).open(other).unwrap();
    other.set_len(other.metadata().unwrap().len() - 400_000).unwrap();
    eventually("a warning", || {
        try_send(&http, "GET /v1/cluster/health", "")
            .is_some_and(|(_, body)| body.contains("write-log-space"))
    });
}

#[test]
fn backups_leave_the_snapshot_its_space() {
    let (folder, flags) = (Folder::default(), ["--write-log", "off"]);
    let Some((process, mut client)) = start_on_small_disk(&folder, &flags) else {
        return println!("skipped: this user cannot mount a file system");
    };
    for idx in 0..7 {
        // Random bytes take their full length in a compressed file.
        let mut prng = Prng::new(idx);
        client.send(format!("*3\r\n$3\r\nSET\r\n$2\r\nk{idx}\r\n$1000000\r\n"));
        client.send(Vec::from_iter((0..125_000).flat_map(|_| prng.below(u64::MAX).to_le_bytes())));
        client.check("\r\n", "+OK\r\n");
        if idx == 3 {
            (0..5).for_each(|_| assert_eq!(client.request("SAVE"), "+OK"));
        }
    }
    assert!(is_error(&client.request("SAVE"), "ERR"));
    process.await_line("that the snapshot needs");
    stop(process);
}

/// Returns the exit code and the output of `redis-cli` with these space-separated `words`.
fn redis_cli(address: &str, words: &str) -> (Option<i32>, String) {
    let url = format!("redis://{address}");
    let output = Command::new(exe())
        .args(["redis-cli", "-u", &url])
        .args(words.split(' '))
        .env_clear()
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn files_for_supervisors_are_in_dir_and_the_log_follows_rotation_and_its_level() {
    let (folder, address) = (Folder::default(), free_address());
    fs::create_dir(folder.join("d")).unwrap();
    folder.write(
        "d/1.conf",
        "dir d\npidfile pid\nlogfile log\nslowlog-max-len 7\nunixsocketperm 660",
    );
    folder.write("d/2.conf", "slowlog-max-len 8\nloglevel notice");
    let process = spawn(&folder, &format!("{address},unix:s"), &["--include", "d/*.conf"]);
    let log = || fs::read_to_string(folder.join("d/log")).unwrap_or_default();
    eventually("the server is ready", || log().contains("Ready to accept connections"));
    assert_eq!(fs::metadata(folder.join("s")).unwrap().permissions().mode() & 0o777, 0o660);
    let run = |words| redis_cli(&address, words).1;
    assert_eq!(run("config get slowlog-max-len"), "slowlog-max-len\n8\n");
    let pid = fs::read_to_string(folder.join("d/pid")).unwrap();
    assert!(run("info server").contains(&format!("process_id:{}\r", pid.trim())));

    fs::remove_file(folder.join("d/log")).unwrap();
    for words in
        ["config set loglevel warning", "slowlog reset", "config set loglevel notice timeout 99"]
    {
        assert_eq!(run(words), "OK\n");
    }
    stop(process);
    assert!(log().contains("timeout 99") && !log().contains("slowlog reset"), "{}", log());
    assert!(!folder.join("d/pid").exists());
    spawn(&folder, &address, &["--dir", "d"])
        .await_line("timeout is \"99\" from an earlier CONFIG SET");
}

#[test]
fn password_of_the_command_line_changes_until_the_stop() {
    let (folder, address) = (Folder::default(), free_address());
    let run = |words| redis_cli(&address, words);
    assert_eq!(run("ping").0, Some(1));
    for _ in 0..2 {
        let process = spawn(&folder, &address, &["--requirepass", "old"]);
        process.await_line("Ready to accept connections");
        assert_eq!([run("ping").0, run("-e ping").0], [Some(0), Some(1)]);
        assert!(run("-a old config set requirepass ").1.starts_with("ERR"));
        assert_eq!(run("-a old config set requirepass new").1, "OK\n");
        process.signal(Signal::HUP);
        process.await_line("SIGHUP");
        assert!(run("-a old ping").1.starts_with("NOAUTH"));
        assert_eq!(run("--raw --no-auth-warning -a new -n 1 echo -1").1, "-1\n");
        stop(process);
    }
}

#[test]
fn changes_count_from_the_last_backup() {
    let (folder, address) = (Folder::default(), free_address());
    let process = spawn(&folder, &address, &[]);
    process.await_line("Ready to accept connections");
    for (command, count) in
        [("save", 0), ("mset a 1 b 2", 2), ("del a none", 3), ("save", 0), ("incr a", 1)]
    {
        redis_cli(&address, command);
        let (_, info) = redis_cli(&address, "info persistence");
        assert!(
            info.contains(&format!("rdb_changes_since_last_save:{count}\r")),
            "{command}: {info}"
        );
    }
}
