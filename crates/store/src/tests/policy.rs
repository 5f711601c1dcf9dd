//! Tests of the eviction policy.

use alloc::format;
use alloc::string::String;

use ringhold_types::time::UnixTime;

use super::{MultiShard, NS, START, plain};
use crate::entry::{Decision, Eviction, Lookup};
use crate::evict::{credit, credit_new};

const LIMIT: u64 = 8 << 20;

impl MultiShard {
    /// Looks up a key and writes it on a miss. Returns whether the lookup was a hit.
    fn get(&mut self, key: &str, value: &[u8]) -> bool {
        let at = self.seed.key(key.as_bytes());
        let shard = &self.shards[at.slot.index() % self.shards.len()];
        if matches!(shard.lookup(NS, key.as_bytes(), at, START), Lookup::Hit(_)) {
            return true;
        }
        self.put(key, value).expect("a small write succeeds");
        false
    }

    /// Accesses `keys` keys in order, writing each one that is missing. Returns the number of hits.
    fn access_loop(&mut self, keys: u64, value: &[u8]) -> u64 {
        (0..keys).map(|n| u64::from(self.get(&format!("key {n:08}"), value))).sum()
    }

    fn moved_and_evicted(&self) -> (u64, u64) {
        self.shards
            .iter()
            .map(|shard| (shard.work().items_moved, shard.work().evicted))
            .fold((0, 0), |sum, work| (sum.0 + work.0, sum.1 + work.1))
    }
}

#[test]
fn loop_larger_than_memory_stays_partly_cached_without_copying() {
    let mut engine = MultiShard::new(LIMIT);
    let keys = 3 * LIMIT / 340;
    for _ in 0..3 {
        engine.access_loop(keys, &[1; 300]);
    }
    let (moved_before, evicted_before) = engine.moved_and_evicted();
    let hits = engine.access_loop(keys, &[1; 300]);
    assert!(hits * 5 > keys, "{hits} hits for {keys} keys, of which a third fit in memory");
    let (moved, evicted) = engine.moved_and_evicted();
    assert!(
        (moved - moved_before) * 100 < evicted - evicted_before,
        "{moved} moved, {evicted} evicted"
    );
    engine.shards.iter().for_each(super::Shard::check_consistency);
}

#[test]
fn new_hot_set_displaces_old_entries() {
    let mut engine = MultiShard::new(LIMIT);
    let keys = LIMIT / 340;
    engine.access_loop(2 * keys, &[1; 300]);
    let hot = |engine: &mut MultiShard| -> u64 {
        (0..keys / 4).map(|n| u64::from(engine.get(&format!("hot {n:08}"), &[2; 300]))).sum()
    };
    for _ in 0..10 {
        hot(&mut engine);
    }
    assert!(hot(&mut engine) > keys / 4 * 9 / 10, "a hot set of a quarter of memory stays cached");
}

#[test]
fn main_accounts_for_large_values_in_adopted_segments() {
    let mut engine = MultiShard::new(LIMIT);
    let (short, long) = ([1; 100], [2; 6000]);
    for n in 0..12_000u64 {
        engine.get(&format!("key {n}"), if n % 4 == 0 { &long } else { &short });
    }
    engine.shards.iter().for_each(super::Shard::check_consistency);
    assert!(engine.moved_and_evicted().1 > 1000, "memory was full");
}

#[test]
fn new_entries_get_credit_only_if_far_below_the_mean_size() {
    let mean = 400 * 16;
    assert_eq!([credit(mean, 400), credit(mean, 200), credit(mean, 60)], [0, 1, 6]);
    assert_eq!([credit_new(mean, 200), credit_new(mean, 60), credit_new(mean, 20)], [0, 1, 4]);
    assert_eq!(credit_new(0, 20), 0, "there is no mean before the first entry");
    let mut engine = MultiShard::new(LIMIT);
    for n in 0..40_000u64 {
        let value: &[u8] = if n % 10 == 0 { &[1; 10] } else { &[1; 600] };
        engine.put(&format!("key {n}"), value).expect("enough memory is available");
    }
    let is_cached = |n: u64| {
        let key = format!("key {n}");
        let at = engine.seed.key(key.as_bytes());
        let shard = &engine.shards[at.slot.index() % engine.shards.len()];
        matches!(shard.peek(NS, key.as_bytes(), at, START), Lookup::Hit(_))
    };
    let short = (0..4000).filter(|&n| is_cached(n * 10)).count();
    let long = (0..4000).filter(|&n| is_cached(n * 10 + 1)).count();
    assert!(short > 2 * long, "{short} short and {long} long entries remain");
}

#[test]
fn values_of_any_length_fill_memory() {
    for len in [3300, 4100, 5000, 8200, 17_000] {
        let mut engine = MultiShard::new(2 * LIMIT);
        engine.access_loop(3 * LIMIT / len, &alloc::vec![1; usize::try_from(len).expect("short")]);
        let entries: u64 = engine.shards.iter().map(|shard| shard.stats().entries).sum();
        assert!(entries * len >= 2 * LIMIT * 85 / 100, "{entries} values of {len} bytes");
        engine.shards.iter().for_each(super::Shard::check_consistency);
    }
}

#[test]
fn new_keys_survive_until_their_first_read_without_write_back() {
    let mut engine = MultiShard::new(LIMIT);
    let (keys, mut hits) = (LIMIT / 340, 0);
    engine.access_loop(2 * keys, &[1; 300]);
    for n in 0..2 * keys {
        engine.put(&format!("new {:08}", n + keys / 4), &[2; 300]).expect("a small write succeeds");
        let key = format!("new {n:08}");
        let at = engine.seed.key(key.as_bytes());
        let shard = &engine.shards[at.slot.index() % engine.shards.len()];
        let is_hit = matches!(shard.lookup(NS, key.as_bytes(), at, START), Lookup::Hit(_));
        hits += u64::from(is_hit && n >= keys);
    }
    assert!(hits * 10 > keys * 9, "{hits} of the last {keys} first reads hit");
}

/// Returns the percentage of some jobs that remain after `rounds` of cache writes, each of which is
/// a quarter of the memory and is followed by a read of every job.
fn surviving_jobs(prefix: &str, len: u64, quota: Option<u64>, rounds: u32) -> u64 {
    let memory = 4 * LIMIT;
    let mut engine = MultiShard::new(if quota.is_some() { 2 * memory } else { memory });
    for shard in &mut engine.shards {
        shard.configure(NS, quota, Eviction::All, START, &mut engine.log).expect("it is empty");
    }
    let value = alloc::vec![1; usize::try_from(len).expect("short")];
    let mut numbers = 0..;
    let mut write_cache = |engine: &mut MultiShard, bytes: u64| {
        for (_, number) in (0..bytes / len).zip(&mut numbers) {
            let key = format!("page:{number}");
            let at = engine.seed.key(key.as_bytes());
            let put = || Decision::Put(plain(&value, Some(UnixTime(START.0 + 9_000_000))));
            let idx = at.slot.index() % engine.shards.len();
            engine
                .with_eviction(idx, |it, log| {
                    it.update(NS, key.as_bytes(), at, START, log, |_| put())
                })
                .expect("it evicts");
        }
    };
    write_cache(&mut engine, 3 * memory / 2);
    let count = memory / 6 / len;
    let jobs = || (0..count).map(|number| format!("{prefix}{number}"));
    jobs().for_each(|key| _ = engine.put(&key, &value).expect("it evicts"));
    let mut hits = 0;
    for _ in 0..rounds {
        write_cache(&mut engine, memory / 4);
        let is_hit = |key: &String| {
            let at = engine.seed.key(key.as_bytes());
            let shard = &engine.shards[at.slot.index() % engine.shards.len()];
            matches!(shard.lookup(NS, key.as_bytes(), at, START), Lookup::Hit(_))
        };
        hits = jobs().filter(is_hit).count() as u64;
    }
    100 * hits / count
}

#[test]
fn jobs_stay_beside_a_full_cache_with_or_without_a_hash_tag() {
    let mut percents = alloc::vec::Vec::new();
    for prefix in ["job:", "{queue}:job:"] {
        for (len, quota) in [(1000, None), (1000, Some(4 * LIMIT)), (9000, None)] {
            percents.push([1, 8].map(|rounds| surviving_jobs(prefix, len, quota, rounds)));
        }
    }
    assert!(percents.as_flattened().iter().all(|it| *it >= 95), "{percents:?}");
}

#[test]
fn cold_writes_under_one_hash_tag_leave_the_hot_entries_of_other_slots() {
    let mut engine = MultiShard::new(4 * LIMIT);
    let (count, mut hits) = (LIMIT / 1000, 0);
    for round in 0..12 {
        hits = engine.access_loop(count, &[1; 1000]);
        (0..count).for_each(|n| _ = engine.get(&format!("{{cold}}{round}:{n}"), &[2; 1000]));
    }
    assert!(hits * 10 > count * 8, "{hits} of {count}");
}

#[test]
fn large_slot_that_is_no_longer_read_gives_way_like_other_entries() {
    let [spread, tagged] = ["cold", "{cold}"].map(|prefix| {
        let mut engine = MultiShard::new(8 * LIMIT);
        (0..3 * LIMIT / 1000).for_each(|n| _ = engine.get(&format!("{prefix}{n}"), &[2; 1000]));
        (0..6).map(|_| engine.access_loop(6 * LIMIT / 1000, &[1; 1000])).sum::<u64>()
    });
    assert!(tagged * 20 > spread * 19, "{tagged} hits against {spread}");
}

#[test]
fn large_slot_that_is_in_use_stays_when_the_memory_first_fills() {
    let mut engine = MultiShard::new(4 * LIMIT);
    for round in 0..8 {
        let hits = (0..10_000).filter(|n| engine.get(&format!("{{hot}}{n}"), &[1; 900])).count();
        assert!(round == 0 || hits > 9800, "{hits} in round {round}");
        (0..6000).for_each(|n| _ = engine.get(&format!("{round}:{n}"), &[2; 1000]));
    }
}
