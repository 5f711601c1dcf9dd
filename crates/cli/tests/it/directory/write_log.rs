//! Kills of nodes that have their default directory, and so a write log.

use std::path::Path;

use super::*;

impl Host {
    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.directory()).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
    }

    /// Returns the complete log once `text` is in its synced part.
    fn await_logged(&self, text: &str) -> PathBuf {
        eventually(text, || {
            self.files("writes").into_iter().find(|log| is_synced_in(log, text)).ok_or("not logged")
        })
    }
}

/// Puts directories where the next processes after that of `saved` would create their logs.
fn block_next_logs(saved: &Path) -> Vec<PathBuf> {
    let stem = saved.file_stem().unwrap().to_str().unwrap();
    let [cluster, node, incarnation, ..] = Vec::from_iter(stem.split('-'))[..] else { panic!() };
    let incarnation: u32 = incarnation.parse().unwrap();
    let mut paths = Vec::new();
    for (later, number) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let name = format!("{cluster}-{node}-{}-{number}.writes-next", incarnation + later);
        paths.push(saved.with_file_name(name));
    }
    paths.iter().for_each(|path| fs::create_dir(path).unwrap());
    paths
}

fn is_synced_in(log: &Path, text: &str) -> bool {
    let bytes = fs::read(log).unwrap_or_default();
    let synced_len = bytes.get(16..24).map(|len| u64::from_le_bytes(len.try_into().unwrap()));
    synced_len == Some(bytes.len() as u64) && String::from_utf8_lossy(&bytes).contains(text)
}

fn damage(path: &Path, text: &str) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn kill_keeps_what_may_not_be_evicted_each_time() {
    let host = Host::new();
    for round in 1..=3 {
        let _node = host.start(&[], "");
        assert_eq!(host.request("EXISTS page"), 0);
        assert_eq!(host.request("SET page cached EX 100"), "+OK");
        assert_eq!(host.request(&format!("RPUSH jobs job-{round}")), round);
        host.await_logged(&format!("job-{round}"));
    }
}

#[test]
fn kill_after_a_warm_restart_keeps_the_entries_of_the_snapshot() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    assert_eq!(host.request("RPUSH jobs a b"), 2);
    stop(node);
    assert!(host.files("writes").is_empty());
    for data in ["and a snapshot", ""] {
        let _node = host.start(&[], data);
        assert_eq!(host.request("LLEN jobs"), 2);
    }
}

#[test]
fn node_whose_disk_takes_no_new_log_serves_from_the_old_files() {
    for extension in ["writes", "snapshot"] {
        let host = Host::new();
        let node = host.start(&[], "(new)");
        assert_eq!(host.request("SET page old EX 1000"), "+OK");
        assert_eq!(host.request("RPUSH jobs first-job"), 1);
        host.await_logged("first-job");
        if extension == "snapshot" {
            stop(node);
        } else {
            drop(node);
        }
        let blocked = block_next_logs(&host.files(extension)[0]);

        let node = host.start(&[], "");
        assert_eq!(host.request("LLEN jobs"), 1);
        // A second crash would undo even a write that is never logged.
        for write in ["RPUSH jobs refused", "SET page new EX 1000", "DEL page"] {
            assert!(is_error(&host.request(write), "MISCONF"), "{write}");
        }
        drop(node);

        let node = host.start(&[], "");
        assert_eq!(host.request("LLEN jobs"), 1);
        assert_eq!(host.request("EXISTS page"), i32::from(extension == "snapshot"));
        blocked.iter().for_each(|path| fs::remove_dir(path).unwrap());
        eventually("writes go on", || host.request("RPUSH jobs second-job") == 2);
        host.await_logged("second-job");
        eventually("the old files are deleted", || {
            host.files("writes").len() == 1 && host.files("snapshot").is_empty()
        });
        drop(node);

        let _node = host.start(&[], "");
        assert_eq!(host.request("LLEN jobs"), 2);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn rename_of_a_large_list_needs_memory_for_one_copy_and_survives_a_kill() {
    const LIST_KIB: u64 = 64 << 10;
    let host = Host::new();
    let node = host.start(&[], "");
    assert_eq!(host.request("CONFIG SET maxmemory 256mb"), "+OK");
    let kib = |field| node.status(field).trim_end_matches("kB").trim().parse::<u64>().unwrap();
    let push =
        r#"EVAL "for i = 1, 256 do redis.call('RPUSH', KEYS[1], ARGV[1]) end return 1" 1 list"#;
    for _ in 0..LIST_KIB / 1024 {
        assert_eq!(host.request(&format!("{push} {}", "e".repeat(4096))), 1);
    }
    assert_eq!(host.request("SET marker is-filled"), "+OK");
    host.await_logged("is-filled");

    fs::write(format!("/proc/{}/clear_refs", node.id()), "5").unwrap();
    let before = kib("VmRSS");
    assert_eq!(host.request("RENAME list renamed-list"), "+OK");
    host.await_logged("renamed-list");
    let growth = kib("VmHWM").saturating_sub(before);
    assert!(growth < LIST_KIB * 3 / 2, "{growth} KiB");
    drop(node);

    let _node = host.start(&[], "");
    assert_eq!(host.request("LLEN renamed-list"), 16_384);
}

#[test]
fn cache_has_no_log_unless_it_asks_for_one() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    assert_eq!(host.request("SET page cached EX 100"), "+OK");
    assert_eq!(host.request("SET kept job"), "+OK");
    let log = fs::read(host.await_logged("job")).unwrap();
    assert!(!String::from_utf8_lossy(&log).contains("cached"));
    drop(node);

    let node = host.start(&["--appendonly", "yes"], "a write log");
    assert_eq!(host.request("SET page cached EX 100"), "+OK");
    host.await_logged("cached");
    drop(node);
    let _node = host.start(&[], "a write log");
    assert_eq!(host.request("EXISTS page kept"), 2);
}

#[test]
fn kill_of_all_nodes_keeps_every_slot() {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let peers = Vec::from_iter(hosts.iter().map(|host| &*host.peer)).join(",");
    let start_all = || {
        let spawn =
            |host: &Host| Process::spawn(&mut host.command(&["--join", &peers, "--bootstrap"]));
        let nodes = hosts.each_ref().map(spawn);
        nodes.iter().for_each(|node| drop(node.await_line("  data  ")));
        nodes
    };
    let nodes = start_all();
    eventually("the slots have backups", || hosts[0].request("WAIT 1 100") == 1);
    let keys = Vec::from_iter((0..60).map(|idx| format!("k{idx}")));
    for value in ["first-value", "second-value"] {
        for key in &keys {
            assert_eq!(hosts[0].request(&format!("SET {key} {key}={value}")), "+OK");
        }
    }
    let logged_count = |text: &str| {
        let logs = hosts.iter().flat_map(|host| host.files("writes"));
        logs.filter(|log| is_synced_in(log, text)).count()
    };
    for key in &keys {
        eventually("both replicas have logged it", || logged_count(&format!("{key}=second")) >= 2);
    }
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    drop(nodes);

    let _nodes = start_all();
    for key in &keys {
        assert_eq!(hosts[1].request(&format!("GET {key}")), format!("{key}=second-value"));
    }
}

#[test]
fn damaged_log_is_served_only_once_an_operator_accepts_the_loss() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    for job in ["early-job", "late-job"] {
        host.request(&format!("RPUSH jobs {job}"));
        host.await_logged(job);
    }
    drop(node);
    damage(&host.await_logged("late-job"), "late-job");

    let node = Process::spawn(&mut host.command(&[]));
    let line = node.await_line("cannot load the write log");
    assert!(line.contains("damaged"), "{line}");
    let command = line.split('`').nth(1).unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
    assert_eq!(host.request("LLEN jobs"), 1);
    eventually("the damaged file is kept", || host.files("unused").len() == 1);
}

#[test]
fn renamed_collection_returns_although_it_takes_half_of_the_memory() {
    let host = Host::new();
    let node = host.start(&[], "(new)");
    let element = "e".repeat(1000);
    let mut client = Client::connect(&host.resp);
    for _ in 0..600 {
        client.request(&format!("RPUSH old {}", [&*element; 50].join(" ")));
    }
    assert_eq!(client.request("RENAME old new"), "+OK");
    assert_eq!(client.request("SET marker renamed"), "+OK");
    host.await_logged("renamed");
    drop(node);
    let _node = host.start(&[], "");
    assert_eq!(host.request("LLEN new"), 30_000);
}
