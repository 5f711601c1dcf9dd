//! Tests that the memory limit holds after every call (guarantee G1 in docs/design/engine.md), and
//! tests of the backup reserve.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::harness::{KIB, SMALL, bytes_of};
use super::{MultiShard, NS, START, VersionLog};
use crate::budget::{Budget, BudgetClass};
use crate::entry::{Decision, Eviction, Put, Role, UpdateError, Value};
use crate::hash::{HashSeed, KeyHash};
use crate::large::{IncomingValue, LargeWriter};
use crate::shard::Shard;

/// Number of shards that receive keys. The others hold only their spare buffers.
const SHARDS_USED: usize = 4;
const STEPS: u64 = 1_000_000;

/// An engine without a reference model, so that a million calls run quickly.
struct Engine {
    shards: Vec<Shard>,
    budget: Arc<Budget>,
    keys: Vec<(Vec<u8>, KeyHash)>,
    writers: Vec<LargeWriter>,
    log: VersionLog,
    now: UnixTime,
    bytes: Vec<u8>,
    failed_writes: u64,
}

impl Engine {
    fn new() -> Self {
        let budget = Budget::new(&SMALL);
        let seed = HashSeed::new(7);
        let shard = |idx| Shard::new(idx, SMALL, seed, Arc::clone(&budget));
        let keys = (0..).map(|n| format!("key:{n}").into_bytes()).map(|key| {
            let at = seed.key(&key);
            (key, at)
        });
        let keys =
            keys.filter(|(_, at)| SMALL.shard_of(at.slot) < SHARDS_USED).take(4000).collect();
        Self {
            shards: (0..SMALL.shards).map(shard).collect(),
            budget,
            keys,
            writers: Vec::new(),
            log: VersionLog::default(),
            now: START,
            bytes: bytes_of(1, 12 * KIB),
            failed_writes: 0,
        }
    }

    fn assert_limit(&self) {
        let (used, limit) = (self.budget.used(), self.budget.limit());
        assert!(used <= limit, "{used} of {limit} bytes are used");
    }

    /// Retries `attempt`, evicting from other shards whenever it requests that.
    fn with_eviction<T>(
        &mut self,
        idx: usize,
        mut attempt: impl FnMut(&mut Shard, &mut VersionLog, &[u8]) -> Result<T, UpdateError>,
    ) -> Option<T> {
        for _ in 0..8 {
            let result = attempt(&mut self.shards[idx], &mut self.log, &self.bytes);
            self.assert_limit();
            match result {
                Ok(result) => return Some(result),
                Err(UpdateError::NeedRoom { shard }) => {
                    self.shards[shard].evict_one(self.now, &mut self.log);
                    self.assert_limit();
                }
                Err(_) => break,
            }
        }
        self.failed_writes += 1;
        None
    }

    fn put(&mut self, key_idx: usize, len: usize, hard: Option<UnixTime>) {
        let (key, at) = self.keys[key_idx].clone();
        let now = self.now;
        self.with_eviction(SMALL.shard_of(at.slot), |shard, log, bytes| {
            let put = Put {
                value: Value::Bytes(&bytes[..len]),
                kind: 0,
                deadlines: Deadlines::until(hard),
                client_flags: 0,
                content_type: ContentType::NONE,
            };
            shard.update(NS, &key, at, now, log, |_| Decision::Put(put))
        });
    }

    fn step(&mut self, prng: &mut Prng) {
        let index = |prng: &mut Prng, below: usize| {
            usize::try_from(prng.below(u64::try_from(below).expect("count is in range")))
                .expect("count is in range")
        };
        let key_idx = index(prng, self.keys.len());
        let slot = self.keys[key_idx].1.slot;
        let idx = SMALL.shard_of(slot);
        match prng.below(1000) {
            0..=849 => {
                let most = if prng.chance(1, 200) { 12 * KIB } else { 400 };
                let (len, ttl) = (index(prng, most), prng.below(60_000));
                let hard = prng.chance(1, 4).then_some(UnixTime(self.now.0 + ttl));
                self.put(key_idx, len, hard);
            }
            850..=899 => {
                let (key, at) = &self.keys[key_idx];
                let (shard, log) = (&mut self.shards[idx], &mut self.log);
                let result = shard.update(NS, key, *at, self.now, log, |_| Decision::Delete);
                result.expect("a deletion needs no memory");
            }
            900..=949 => {
                let (key, at) = self.keys[key_idx].clone();
                let (now, hard) = (self.now, UnixTime(self.now.0 + prng.below(60_000)));
                let deadlines = Deadlines::until(Some(hard));
                self.with_eviction(idx, |shard, log, _| {
                    shard.update(NS, &key, at, now, log, |_| Decision::Touch(deadlines))
                });
            }
            950..=969 => {
                self.now.0 += prng.below(100);
                self.shards[idx].tick(self.now, &mut self.log, 64);
            }
            970 => self.shards[idx].clear(NS, slot, &mut self.log),
            971..=973 => {
                let role = if prng.chance(1, 4) { Role::Backup } else { Role::Primary };
                self.shards[idx].set_role(slot, role);
            }
            974..=979 => {
                let (len, now) = (index(prng, 64 * KIB), self.now);
                let writer = self.with_eviction(idx, |shard, log, _| {
                    shard.begin_large(NS, IncomingValue::streamed(len), now, log)
                });
                self.writers.extend(writer);
            }
            980..=989 => drop(self.writers.pop()),
            _ => {
                self.shards[idx].evict_one(self.now, &mut self.log);
            }
        }
        self.assert_limit();
    }
}

#[test]
fn limit_holds_after_each_of_a_million_calls() {
    let mut engine = Engine::new();
    let spare = 900 * 1024;
    let ballast = engine.budget.limit() - engine.budget.used() - spare;
    assert!(engine.budget.charge(ballast), "the ballast fits in the budget");
    let mut prng = Prng::new(1);
    let mut fullest = 0;
    for _ in 0..STEPS {
        engine.step(&mut prng);
        fullest = fullest.max(engine.budget.used());
    }
    engine.shards.iter().for_each(Shard::check_consistency);
    let (limit, seg_bytes) =
        (SMALL.limit, u64::try_from(SMALL.seg_len).expect("length is in range"));
    assert!(
        fullest > limit - limit / 25 - seg_bytes,
        "all memory except the reserve was used: {fullest} bytes"
    );
    let evicted: u64 = engine.shards.iter().map(|shard| shard.work().evicted).sum();
    assert!(evicted > STEPS / 10, "memory stays full: {evicted} evictions");
    assert!(
        engine.failed_writes < STEPS / 10,
        "most writes succeed: {} failed",
        engine.failed_writes
    );
    let Engine { shards, budget, writers, .. } = engine;
    drop((shards, writers));
    assert_eq!(budget.used(), ballast, "all memory is released");
}

#[test]
fn only_backup_entries_use_the_reserve() {
    let mut engine = Engine::new();
    let backup = engine.keys[0].1.slot;
    let idx = SMALL.shard_of(backup);
    let ballast = engine.budget.limit() - engine.budget.used() - 700 * 1024;
    assert!(engine.budget.charge(ballast), "the ballast fits in the budget");
    let ceiling = engine.budget.limit() - engine.budget.limit() / 25;
    engine.shards[idx].set_role(backup, Role::Backup);
    for n in 1..engine.keys.len() {
        engine.put(n, 400, None);
        assert!(engine.budget.used() <= ceiling, "primary entries do not use the reserve");
    }
    assert_eq!(engine.failed_writes, 0, "primary entries are evicted");
    let free_bytes = engine.budget.limit() - engine.budget.used();
    assert!(
        free_bytes < 3 * engine.budget.limit() / 50,
        "primary entries use all other memory: {free_bytes} bytes are free"
    );
    assert!(
        !engine.budget.has_capacity(free_bytes)
            && engine.budget.ceiling(BudgetClass::Backup) > ceiling
    );
    // Backup entries are never evicted, so every applied entry must still exist.
    let seed = HashSeed::new(7);
    let tag = alloc::string::String::from_utf8(engine.keys[0].0.clone()).expect("keys are UTF-8");
    engine.keys = (0..400u32)
        .map(|n| format!("{{{tag}}}{n}").into_bytes())
        .map(|key| (key.clone(), seed.key(&key)))
        .collect();
    for n in 0..engine.keys.len() {
        engine.put(n, 400, None);
    }
    assert!(engine.budget.used() > ceiling, "backup entries use the reserve");
    let applied = 400 - engine.failed_writes;
    assert_eq!(engine.shards[idx].slot_stats(NS, backup).entries, applied);
    assert!(applied > 200, "{applied} backup entries were applied");
    engine.shards[idx].set_role(backup, Role::Primary);
    engine.shards.iter().for_each(Shard::check_consistency);
    assert_eq!(
        engine.budget.ceiling(BudgetClass::Normal),
        engine.budget.limit(),
        "there is no reserve without backup slots"
    );
    assert_eq!(Slot::of_key(&engine.keys[0].0), backup);
}

#[test]
fn headroom_stays_free_if_memory_fills_between_two_ticks() {
    let mut engine = MultiShard::new(128 << 20);
    for shard in &mut engine.shards {
        shard.configure(NS, None, Eviction::Off, START, &mut engine.log).expect("memory is empty");
    }
    let value = alloc::vec![1; 2_000_000];
    let stored = (0..).take_while(|n| engine.put(&format!("k{n}"), &value).is_ok()).count();
    let free = engine.budget.limit() - engine.budget.used();
    assert!(stored > 50, "{stored} values fill memory");
    assert!(free >= engine.budget.headroom() * 3 / 4, "{free} bytes are free");
}
