//! Writing the log of a standalone node, and replaying it in another process.

mod cover;
mod rewrites;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_shard::testing::map_of_release;
use ringhold_shard::write_log::{Brake, Scope};
use ringhold_store::entry::Eviction;
use ringhold_types::time::Duration;

use super::*;
use crate::snapshot::load::Purpose;
use crate::write_log::file::{HEADER_LEN, LogError, header};
use crate::write_log::fuzzing;
use crate::write_log::outline::Outline;
use crate::write_log::replay::{Destination, OnLoss, Replay};
use crate::write_log::writer::{Job, LogWriter, WriterStep};

/// A node with its writer and its files.
struct Logged {
    world: World,
    writer: LogWriter,
    files: BTreeMap<u32, Vec<u8>>,
    is_complete: bool,
    compactions: u32,
}

fn map() -> Map {
    map_of_release("a", 6)
}

impl Logged {
    fn new(world: World, scope: Scope, compaction_len_min: u64) -> Self {
        world.node.latest_view.set(Arc::new(view_of(&map())));
        world.node.write_log.turn_on(scope);
        let writer = LogWriter::new(compaction_len_min);
        let files = BTreeMap::new();
        let mut logged = Self { world, writer, files, is_complete: false, compactions: 0 };
        logged.set_policy(Eviction::Cached);
        logged.sync();
        logged
    }

    fn protecting() -> Self {
        Self::new(World::resp(), Scope::Protected, u64::MAX)
    }

    fn set_policy(&self, eviction: Eviction) {
        for mut shard in self.world.shards.write_each() {
            shard.configure(NAMESPACE, None, eviction, self.world.now).unwrap();
        }
    }

    /// Returns whether the writer has more to do.
    fn step(&mut self) -> bool {
        let World { shards, node, now, .. } = &self.world;
        match self.writer.poll(shards, node, *now) {
            WriterStep::Wait(_) => return false,
            WriterStep::Again => return true,
            WriterStep::Run(Job::Append { number, parts, .. }) => {
                let file = self.files.entry(*number).or_default();
                file.extend(parts.concat());
                let header = header(file.len() as u64);
                file[..HEADER_LEN].copy_from_slice(&header);
            }
            WriterStep::Run(Job::Complete { number }) => {
                self.files.retain(|other, _| other >= number);
                self.compactions += u32::from(std::mem::replace(&mut self.is_complete, true));
            }
            WriterStep::Run(Job::Remove { .. }) => panic!("no records are dropped"),
        }
        self.writer.finish(Ok(()), node, now.instant);
        node.write_log.review(&view_of(&map()), node.budget.limit(), now.instant);
        true
    }

    /// Lets half a second pass on the monotonic clock, so that a sync is due.
    fn pass_period(&mut self) {
        self.world.now.instant = self.world.now.instant.after(Duration::from_millis(500));
    }

    fn sync(&mut self) {
        self.pass_period();
        while self.step() {}
    }

    fn write(&mut self, commands: &str) {
        self.world.replies(commands);
        self.sync();
    }

    /// Returns the first of `reads` that gets another reply after a crash.
    fn first_difference<'r>(&mut self, reads: &'r str) -> Option<&'r str> {
        let mut recovered = self.recovered();
        reads
            .split("; ")
            .find(|read| outputs(&mut recovered, read) != outputs(&mut self.world, read))
    }

    fn recovered(&self) -> World {
        recover(&Vec::from_iter(self.files.values().map(Vec::as_slice)), 0)
    }
}

/// Returns a node that has replayed `files` after `elapsed_s` seconds.
fn recover(files: &[&[u8]], elapsed_s: u64) -> World {
    let mut world = World::resp();
    world.now.unix_micros += elapsed_s * 1_000_000;
    let World { shards, node, now, .. } = &world;
    let outline = Outline::read(files.iter().copied(), u64::MAX);
    assert!(outline.damage.is_none(), "{:?}", outline.damage);
    let map = &map();
    let request =
        LoadRequest { saved: FIRST_MEMBER, slots: SlotSet::all(), purpose: Purpose::Restore };
    let destination = Destination { map, shards, node, now: *now };
    let mut replay =
        Replay::begin(files.to_vec(), &outline, &request, OnLoss::Fail, destination).unwrap();
    while replay.step(shards, node, *now).unwrap().is_none() {}
    Access::each(shards).read_each(ShardState::check_invariants);
    world
}

/// Returns the replies to `commands`, including errors.
fn outputs(world: &mut World, commands: &str) -> Vec<Vec<u8>> {
    let output = |command| {
        world.run_batch(format!("{command}\r\n").as_bytes());
        world.batch.output().bytes.clone()
    };
    commands.split("; ").map(output).collect()
}

#[test]
fn every_type_returns_from_a_base() {
    for (count, len) in [(3, 5), (300, 1000)] {
        let mut log = Logged::new(World::with_every_type(count, len), Scope::All, u64::MAX);
        assert!(log.recovered().replies(READS) == log.world.replies(READS), "{count} elements");
    }
}

#[test]
fn every_sync_is_recovered_exactly_beside_compactions() {
    let reads = reads_of_changes();
    let mut compactions = 0;
    for seed in 0..12 {
        let mut prng = Prng::new(seed);
        let (count, len) = if seed % 3 == 0 { (5, 5) } else { (120, 1000) };
        let mut log = Logged::new(World::with_every_type(count, len), Scope::All, 0);
        for round in 0..60 {
            change_randomly(&mut log.world, &mut prng, 2 * seed);
            if prng.chance(1, 8) {
                log.world.node.write_log.state.needs_base.store(true, Relaxed);
            }
            // The scan of a compaction takes several rounds.
            log.pass_period();
            (0..2 + prng.below(12)).for_each(|_| _ = log.step());
            if round % 5 == 0 {
                let point = log.world.node.write_log.request_sync();
                while log.writer.synced() < point {
                    assert!(log.step());
                }
                assert_eq!(log.first_difference(&reads), None, "seed {seed}, round {round}");
            }
        }
        compactions += log.compactions;
    }
    assert!(compactions > 12, "{compactions} compactions");
}

#[test]
fn disk_that_never_catches_up_does_not_defer_the_compaction() {
    let mut log = Logged::new(World::with_every_type(100, 1000), Scope::All, 0);
    let write = format!("SET k {}", "v".repeat(30_000));
    for _ in 0..2000 {
        // The changes that reach a backup do not wait for its log.
        let state = &log.world.node.write_log.state;
        state.set_limits(state.backlog_len_max(), Brake::Off);
        log.world.replies(&write);
        log.pass_period();
        log.step();
    }
    let len: usize = log.files.values().map(Vec::len).sum();
    assert!(log.compactions > 1 && len < 10 << 20, "{len} bytes");
}

#[test]
fn writes_wait_before_a_crash_could_undo_more_than_a_second_of_them() {
    // The writer may have begun the sync, or be held up as by a long script.
    for is_syncing in [true, false] {
        let mut log = Logged::protecting();
        log.write("SET a 1");
        log.world.replies("SET a 2");
        log.pass_period();
        let World { shards, node, now, .. } = &log.world;
        while is_syncing && !matches!(log.writer.poll(shards, node, *now), WriterStep::Run(_)) {}
        for (more_ms, brake) in [(300, Brake::Off), (450, Brake::Wait), (2000, Brake::Wait)] {
            let at = now.instant.after(Duration::from_millis(more_ms));
            node.write_log.review(&view_of(&map()), node.budget.limit(), at);
            assert_eq!(node.write_log.state.brake(), brake, "after {more_ms} ms more");
        }
        assert_eq!(node.write_log.summary().is_stalled, is_syncing, "only a disk is blamed");
        log.sync();
        assert_eq!(log.world.node.write_log.state.brake(), Brake::Off);
    }
}

#[test]
fn failed_log_refuses_only_the_writes_that_it_would_need() {
    let mut log = Logged::protecting();
    log.write("SET kept 1; SET rate 1 EX 100; HSET session a 1; EXPIRE session 100");
    log.world.node.write_log.state.set_limits(u64::MAX, Brake::Refuse);
    for (command, is_accepted) in [
        ("SET page 1 EX 100", true),
        ("SET page 2 XX PX 100000", true),
        ("SETEX page 100 3", true),
        ("SET other 1 CACHE", true),
        ("SET page 4", false),
        ("SET page 4 IFEQ ex", false),
        ("SET kept 2 EX 100", false),
        ("INCR counter", false),
        ("INCR rate", true),
        ("EXPIRE rate 200", true),
        ("SET rate 7 KEEPTTL", true),
        ("PERSIST rate", false),
        ("GETEX rate PERSIST", false),
        ("GETSET rate 1", false),
        ("HSET session b 2", true),
        ("HSET missing b 2", false),
        ("HDEL missing b", true),
        ("RENAME session kept", false),
        ("EXPIRE kept 100", false),
        ("DEL page kept", false),
        ("DEL page rate missing", true),
    ] {
        log.world.run_batch(format!("{command}\r\n").as_bytes());
        let reply = String::from_utf8_lossy(&log.world.batch.output().bytes);
        let is_expected =
            if is_accepted { !reply.starts_with('-') } else { reply.starts_with("-MISCONF") };
        assert!(is_expected, "{command}: {reply}");
    }
    let len = log.files[&1].len();
    log.sync();
    assert_eq!(log.files[&1].len(), len);
}

#[test]
fn compaction_does_not_begin_if_the_entries_have_outgrown_the_free_space() {
    let mut log = Logged::new(World::resp(), Scope::Protected, 8 << 20);
    let value = "v".repeat(20_000);
    log.writer.free_len = 500_000;
    log.write("SET a 1");
    for idx in 0..50 {
        log.world.replies(&format!("SET k{idx} {value}"));
    }
    // These are flushed before the period ends.
    log.world.node.write_log.state.set_limits(1000, Brake::Off);
    while log.step() {}
    assert!(log.files[&1].len() > 1_000_000);
    assert_eq!(log.compactions, 0);
}

#[test]
fn repeated_pauses_for_a_slow_disk_count_as_a_stall() {
    for (write_ms, is_stalled) in [(10, false), (300, true)] {
        let log = Logged::protecting();
        let World { node, now, .. } = &log.world;
        let review = |ms| {
            let at = now.instant.after(Duration::from_millis(ms));
            node.write_log.review(&view_of(&map()), node.budget.limit(), at);
        };
        node.write_log.lock().last_write_time = Duration::from_millis(write_ms);
        for ms in [1000, 2000, 3000] {
            node.write_log.lock().unconfirmed_since = Some(now.instant);
            review(ms);
            node.write_log.lock().unconfirmed_since = None;
            review(ms + 500);
        }
        assert_eq!(node.write_log.summary().is_stalled, is_stalled);
        review(20_000);
        assert!(!node.write_log.summary().is_stalled);
    }
}

fn unconfirmed_section(_seed: u64) {
    let log = Logged::protecting();
    let World { node, now, .. } = &log.world;
    node.write_log.lock().unconfirmed_since = Some(now.instant);
    for (age_ms, brake) in [(800, Brake::Off), (950, Brake::Wait)] {
        let at = now.instant.after(Duration::from_millis(age_ms));
        node.write_log.review(&view_of(&map()), node.budget.limit(), at);
        assert_eq!(node.write_log.state.brake(), brake, "after {age_ms} ms");
    }
}

#[test]
fn writes_wait_while_an_old_section_is_unconfirmed() {
    unconfirmed_section(0);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_the_brake_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    fails_within(10, Rule::LogConfirmationWait, unconfirmed_section);
}

#[test]
fn cache_writes_nothing() {
    let mut log = Logged::protecting();
    log.write("SET a 1 EX 100; SET a 2 EX 100; SET b 1 PX 500; DEL a; FLUSHDB");
    assert!(log.files.is_empty());
}

#[test]
fn entry_enters_and_leaves_the_log_with_its_ttl() {
    let mut log = Logged::protecting();
    log.write("SET gains 1; SET replaced 1; RPUSH loses a; EXPIRE loses 100; RPUSH loses b");
    log.write("EXPIRE gains 100; SET replaced 2 EX 100; PERSIST loses; RPUSH loses c");
    let found = log.recovered().replies("EXISTS gains replaced; LLEN loses");
    assert_eq!(found, ":0\r\n:3\r\n");
}

#[test]
fn change_of_the_policy_changes_the_logged_entries() {
    let mut log = Logged::protecting();
    log.write("SET lasting 1; SET expiring 1 EX 100");
    log.set_policy(Eviction::Off);
    log.sync();
    assert_eq!(log.recovered().replies("DBSIZE"), ":2\r\n");

    log.set_policy(Eviction::All);
    log.write("DEL lasting");
    assert_eq!(log.recovered().replies("DBSIZE"), ":0\r\n");
}

#[test]
fn deleted_and_flushed_entries_stay_away() {
    let mut log = Logged::protecting();
    log.write("MSET a 1 b 2; RPUSH l x");
    log.write("FLUSHDB; SET c 3; SET d 4; RPUSH l y");
    log.write("DEL c; LPOP l");
    assert_eq!(log.recovered().replies("DBSIZE; GET d"), ":1\r\n$1\r\n4\r\n");
}

#[test]
fn small_edit_of_a_large_value_takes_a_small_record() {
    let mut log = Logged::new(World::with_every_type(300, 1000), Scope::All, u64::MAX);
    let before = log.files[&1].len();
    log.write("HSET {t}h g w; RPUSH {t}l a; SETBIT {t}bits 7 1; ZADD {t}z 1 a; PEXPIRE {t}l 9999");
    assert!(log.files[&1].len() - before < 500, "{} bytes", log.files[&1].len() - before);
}

#[test]
fn downtime_counts_toward_ttls() {
    let log = Logged::new(World::with_every_type(1, 1), Scope::All, u64::MAX);
    let ttls = recover(&[&log.files[&1]], 20).replies("TTL {t}s; HTTL {t}h FIELDS 1 f");
    assert_eq!(ttls, ":80\r\n*1\r\n:30\r\n");
}

#[test]
fn torn_end_is_dropped_and_any_other_damage_is_reported() {
    let mut log = Logged::protecting();
    log.write("SET a 1");
    let synced = log.files[&1].clone();
    log.write("MSET a 2 b 2");
    let mut file = log.files[&1].clone();
    file[..HEADER_LEN].copy_from_slice(&synced[..HEADER_LEN]);

    for at in HEADER_LEN..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1 << (at % 8);
        for bytes in [&file[..at], &changed] {
            let Outline { damage, lens, .. } = Outline::read([bytes], 0);
            if at < synced.len() {
                assert!(matches!(damage, Some((0, LogError::Damaged(_)))), "{at}: {damage:?}");
            } else {
                assert!(damage.is_none() && lens == [synced.len() as u64], "{at}: {damage:?}");
            }
        }
    }
    let torn = &file[..file.len() - 1];
    assert_eq!(recover(&[torn], 0).replies("GET a; DBSIZE"), "$1\r\n1\r\n:1\r\n");
}

#[test]
fn random_changes_to_records_keep_the_store_valid() {
    let log = Logged::new(World::with_every_type(3, 5), Scope::All, u64::MAX);
    let records = fuzzing::records_of(&log.files[&1]);
    assert_eq!(fuzzing::replay(&records), 7);
    let mut prng = Prng::new(1);
    for _ in 0..40 {
        let mut changed = records.clone();
        let at = usize::try_from(prng.below(changed.len() as u64)).unwrap();
        changed[at] ^= 1 << prng.below(8);
        assert!(fuzzing::replay(&changed) <= 8);
    }
}
