//! A backup or an export is a state that existed, and a key appears only when it is complete.

use std::collections::VecDeque;
use std::fs;
use std::io::Read;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use ringhold_testkit::server::{Server, await_settled, ringhold, subcommand};
use ringhold_testkit::{Client, Cluster, Folder, eventually, is_error};
use ringhold_types::prng::Prng;
use serde_json::{Value, json};

const KEYS: usize = 8;
const JOBS: usize = 4000;
const BALLAST: usize = 6000;

/// The queues after some random steps. Each step also writes its number to one of the marks.
struct Model {
    prng: Prng,
    queues: [VecDeque<String>; KEYS],
    marks: [u64; KEYS],
}

impl Model {
    fn new() -> Self {
        let jobs = |first| (first..JOBS).step_by(KEYS).map(|it| format!("{it:0100}")).collect();
        Self { prng: Prng::new(1), queues: std::array::from_fn(jobs), marks: [0; KEYS] }
    }

    /// Makes step `number`, and returns its commands.
    fn step(&mut self, number: u64) -> Vec<String> {
        let [from, to, mark] =
            [(); 3].map(|()| usize::try_from(self.prng.below(KEYS as u64)).unwrap());
        self.marks[mark] = number;
        let set = format!("SET mark{mark} {number}");
        if self.prng.chance(1, 2) {
            return vec![set];
        }
        let job = self.queues[from].pop_front();
        self.queues[to].extend(job);
        vec!["MULTI".into(), format!("LMOVE queue{from} queue{to} LEFT RIGHT"), set, "EXEC".into()]
    }

    /// Checks that `node` has the state after some step, and returns its number.
    fn check(node: &Server) -> u64 {
        let mark = |idx| node.command(&format!("INCRBY mark{idx} 0")).as_u64().unwrap();
        let (marks, mut model): ([u64; KEYS], _) = (std::array::from_fn(mark), Self::new());
        let last = marks.into_iter().max().unwrap();
        (1..=last).for_each(|number| drop(model.step(number)));
        assert_eq!(marks, model.marks);
        for (idx, queue) in model.queues.iter().enumerate() {
            assert!(
                node.command(&format!("LRANGE queue{idx} 0 -1")) == json!(queue),
                "queue {idx}"
            );
        }
        assert_eq!(node.command("DBSIZE"), BALLAST + 2 * KEYS);
        last
    }
}

/// Runs `import` or `export`.
fn transfer(node: &Server, login: &str, args: &[&str]) -> (Option<i32>, String) {
    ringhold(node, &[args, &["--endpoint", &format!("redis://{login}{}", node.resp)]].concat())
}

#[test]
fn copies_under_transactions_kills_and_slot_moves_are_states_that_existed() {
    let (mut nodes, target, folder) = (
        Cluster::of_three().production_timeouts().bootstrapped(&[]),
        Server::start("target", &[]),
        Folder::default(),
    );
    // The values must compress badly, so that the backup is still running at each event.
    nodes[0].pipeline(BALLAST, |idx| {
        let mut prng = Prng::new(idx as u64);
        let words = [(); 63].map(|()| format!("{:016x}", prng.below(u64::MAX)));
        format!("SET k{idx} {}", words.concat())
    });
    nodes[0].pipeline(JOBS, |idx| format!("RPUSH queue{} {idx:0100}", idx % KEYS));
    let (acknowledged, mut client) = (Arc::new(AtomicU64::new(0)), Client::connect(&nodes[0].resp));
    let (counter, mut model, file) =
        (Arc::downgrade(&acknowledged), Model::new(), folder.arg("copy"));
    let writer = std::thread::Builder::new().spawn(move || {
        while let Some(counter) = counter.upgrade() {
            for command in model.step(counter.load(SeqCst) + 1) {
                let reply = client.request(&command);
                assert!(!reply.as_str().is_some_and(|it| it.starts_with('-')), "{reply}");
            }
            counter.fetch_add(1, SeqCst);
        }
    });
    let events: [fn(&mut [Server]); 4] = [
        |_| {},
        |nodes| nodes[2].kill(),
        |nodes| {
            nodes[2].restart();
            await_settled(nodes);
        },
        |nodes| drop(nodes[1].stop()),
    ];
    for event in events {
        let before = acknowledged.load(SeqCst);
        let mut backup = subcommand(&nodes[0].http)
            .args(["backup", "-"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut pipe, mut bytes) = (backup.stdout.take().unwrap(), vec![0; 1 << 20]);
        pipe.read_exact(&mut bytes).unwrap();
        event(&mut nodes);
        eventually("the writes go on", || acknowledged.load(SeqCst) > before + 50);
        pipe.read_to_end(&mut bytes).unwrap();
        assert!(backup.wait().unwrap().success());
        fs::write(&file, bytes).unwrap();
        assert_eq!(ringhold(&target, &["restore", &file]).0, Some(0));
        assert!(Model::check(&target) >= before);
        target.command("FLUSHALL");
    }
    let before = acknowledged.load(SeqCst);
    assert_eq!(transfer(&nodes[0], "", &["export", &file]).0, Some(0));
    assert_eq!(transfer(&target, "", &["import", &file]).0, Some(0));
    assert!(Model::check(&target) >= before);
    drop(acknowledged);
    writer.unwrap().join().unwrap();
}

#[test]
fn backup_has_all_of_a_plain_write_across_slots_or_none() {
    let (target, folder) = (Server::start("target", &[]), Folder::default());
    let file = folder.arg("backup");
    let keys = String::from_iter((0..200).map(|idx| format!(" k{idx}")));
    let pairs = String::from_iter((0..200).map(|idx| format!(" k{idx} v")));
    let set = format!("MSET{pairs}");
    let writes = [&*set, &format!("DEL{keys}"), &set, "FLUSHDB"].map(str::to_owned);
    let lone = vec![Server::start("lone", &[])];
    for nodes in [Vec::from(Cluster::of_three().bootstrapped(&[])), lone] {
        let mut client = Client::connect(&nodes[nodes.len() - 1].resp);
        let running = Arc::new(());
        let (observer, writes) = (Arc::downgrade(&running), writes.clone());
        let writer = std::thread::Builder::new().spawn(move || {
            for write in writes.iter().cycle().take_while(|_| observer.strong_count() > 0) {
                let reply = client.request(write);
                assert!(reply == "+OK" || reply == 200, "{reply}");
            }
        });
        for _ in 0..12 {
            assert_eq!(ringhold(&nodes[0], &["backup", &file]).0, Some(0));
            target.command("FLUSHALL");
            assert_eq!(ringhold(&target, &["restore", &file]).0, Some(0));
            let count = target.command("DBSIZE");
            assert!(count == 0 || count == 200, "{count} keys from {} nodes", nodes.len());
        }
        drop(running);
        writer.unwrap().join().unwrap();
    }
}

#[test]
fn backup_does_not_need_a_frozen_node_to_be_declared_dead() {
    let (nodes, folder) =
        (Cluster::of_three().production_timeouts().bootstrapped(&[]), Folder::default());
    assert_eq!(ringhold(&nodes[0], &["cluster", "set", "auto_reset=false"]).0, Some(0));
    nodes[2].freeze();
    let (code, text) = ringhold(&nodes[0], &["backup", &folder.arg("backup")]);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn large_values_appear_whole_and_reach_the_backups() {
    const READS: [&str; 5] =
        ["STRLEN string", "LLEN list", "HLEN hash", "ZCARD zset", "XLEN stream"];
    let (source, mut nodes, folder) = (
        Server::start("source", &[]),
        Cluster::of_three().production_timeouts().bootstrapped(&[]),
        Folder::default(),
    );
    source.command("SETRANGE string 3000000 v");
    source.command(
        "EVAL \"for i = 1, 5000 do local v = string.rep('v', 1000) .. i redis.call('RPUSH', 'list', v) \
         redis.call('HSET', 'hash', i, v) redis.call('ZADD', 'zset', i, v:sub(950)) \
         redis.call('XADD', 'stream', '*', 'f', v) end\" 0",
    );
    let lens = |node: &Server| READS.map(|read| node.command(read));
    let (whole, backup, rdb) = (lens(&source), folder.arg("backup"), folder.arg("rdb"));
    assert_eq!(ringhold(&source, &["backup", &backup]).0, Some(0));
    assert_eq!(transfer(&source, "", &["export", &rdb]).0, Some(0));
    let endpoint = format!("redis://{}", nodes[0].resp);
    for args in [&["import", &rdb, "--endpoint", &endpoint][..], &["restore", &backup]] {
        nodes[0].command("FLUSHALL");
        let mut job = subcommand(&nodes[0].http).args(args).stdout(Stdio::null()).spawn().unwrap();
        let status = eventually("the copy ends", || {
            let seen = lens(&nodes[1]);
            assert!(seen.iter().zip(&whole).all(|(len, all)| len == 0 || len == all), "{seen:?}");
            job.try_wait().unwrap()
        });
        assert!(status.success() && lens(&nodes[1]) == whole, "{args:?}");
    }
    let is_primary = |node: &Server| {
        !is_error(&Client::connect(&node.resp_cluster).request("LLEN list"), "MOVED")
    };
    let victim = nodes.iter().position(is_primary).unwrap();
    nodes[victim].kill();
    let survivor = &nodes[(victim + 1) % 3];
    assert_eq!(lens(survivor), whole);
    assert!(survivor.command("LRANGE list 0 -1") == source.command("LRANGE list 0 -1"));
}

#[test]
fn export_that_would_be_incomplete_or_unreadable_names_the_cause_and_replaces_nothing() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    let (file, stream) = (folder.arg("rdb"), format!("XADD events * f {}", "x".repeat(16_378)));
    node.command("ACL SETUSER few on >secret ~own* +@all");
    for (write, login, cause) in [
        (&*stream, "", "events"),
        ("HSETEX session EX 99 FIELDS 1 f v", "", "session"),
        ("SET foreign v", "few:secret@", "foreign"),
        (
            "FUNCTION LOAD \"#!lua name=billing\\nserver.register_function('f', function() end)\"",
            "",
            "billing",
        ),
    ] {
        node.command("FLUSHALL");
        node.command(write);
        fs::write(&file, "earlier").unwrap();
        let (code, text) = transfer(&node, login, &["export", &file, "--format=redis-7.0"]);
        assert!(code == Some(1) && text.contains(cause), "{text}");
        assert_eq!(fs::read(&file).unwrap(), b"earlier");
        transfer(&node, login, &["export", &file, "--format=redis-7.0", "--force"]);
        assert!(fs::read(&file).unwrap().starts_with(b"REDIS"));
    }
    assert_eq!(transfer(&node, "", &["export", &file]).0, Some(0));
    assert!(fs::read(&file).unwrap().starts_with(b"VALKEY"));
}

#[test]
fn bound_user_exports_its_namespace_and_no_other() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    node.request_until("PUT /v1/ns/shop", "{}", |status, _| status < 300);
    node.request_until("PUT /v1/ns/shop/keys/own", "v", |status, _| status < 300);
    node.command("MSET foreign v other v");
    assert_eq!(node.command("ACL SETUSER shop on >secret role=read-only bind=shop"), "+OK");
    let (code, text) = transfer(&node, "shop:secret@", &["export", &folder.arg("rdb"), "--json"]);
    assert!(code == Some(0) && text.parse::<Value>().unwrap()["exported"] == 1, "{text}");
    let mut client = Client::connect(&node.resp);
    client.request("AUTH shop secret");
    assert!(is_error(&client.request("DUMPDB 0"), "NOPERM"));
    client.check("DUMPDB\r\n", "$EOF:");
}

#[test]
fn dumpdb_needs_its_own_rule_or_the_commands_that_it_stands_for() {
    let node = Server::start("a", &[]);
    for (rules, reply) in [
        ("+@read", "$EOF:"),
        ("+dumpdb", "$EOF:"),
        ("+@all -scan +dumpdb", "$EOF:"),
        ("+@read -scan", "-NOPERM"),
        ("+@all -dump", "-NOPERM"),
    ] {
        assert_eq!(node.command(&format!("ACL SETUSER web reset on >pw ~* {rules}")), "+OK");
        Client::connect(&node.resp).check("AUTH web pw\r\nDUMPDB\r\n", &format!("+OK\r\n{reply}"));
    }
    let node = Server::start("b", &["--disable-command", "scan"]);
    Client::connect(&node.resp).check("DUMPDB\r\n", "-ERR unknown command");
}

#[test]
fn abandoned_dumps_hold_up_no_backup() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    node.pipeline(40, |idx| format!("SETRANGE k{idx} 1000000 v"));
    (0..40).for_each(|_| Client::connect(&node.resp).check("DUMPDB\r\n", "$EOF:"));
    assert_eq!(ringhold(&node, &["backup", &folder.arg("backup")]).0, Some(0));
}

#[test]
fn crash_right_after_a_warm_restart_returns_to_the_state_of_the_stop() {
    let folder = Folder::default();
    let (snapshots, backups) = (folder.arg("snapshots"), folder.arg("backups"));
    let mut node = Server::start(
        "a",
        &[
            "--snapshot-dir",
            &snapshots,
            "--backup-dir",
            &backups,
            "--restore-backup",
            "--write-log=off",
        ],
    );
    for command in ["SET deleted v", "SAVE", "DEL deleted", "SET added v"] {
        node.command(command);
    }
    node.stop();
    for _ in 0..2 {
        node.restart();
        node.await_ready();
        assert_eq!(node.command("KEYS *"), json!(["added"]));
    }
}

#[test]
fn restore_does_not_wait_for_a_cut_over() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    node.command("SET k v");
    assert_eq!(ringhold(&node, &["backup", &folder.arg("backup")]).0, Some(0));
    assert_eq!(node.command("IMPORT BEGIN 1 old:6379 0"), "+OK");
    let (code, text) = ringhold(&node, &["restore", "--overwrite", &folder.arg("backup")]);
    assert!(
        code == Some(1) && text.contains("cutover") && !text.contains("kept failing"),
        "{text}"
    );
}
