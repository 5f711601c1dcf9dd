//! Tests that eviction follows a change of what is in use.

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::UnixTime;

use super::{MultiShard, NS, START, plain};
use crate::entry::{Decision, Eviction, Lookup, Ranking};
use crate::shard::Shard;

const LIMIT: u64 = 16 << 20;
const HOUR_MS: u64 = 3_600_000;

impl MultiShard {
    pub(super) fn write_to(&mut self, ns: NamespaceId, key: &str, len: u64, ttl_ms: Option<u64>) {
        let value = alloc::vec![1; usize::try_from(len).expect("short")];
        let (at, hard) = (self.seed.key(key.as_bytes()), ttl_ms.map(|it| UnixTime(START.0 + it)));
        self.with_eviction(at.slot.index() % self.shards.len(), |shard, log| {
            shard.update(ns, key.as_bytes(), at, START, log, |_| Decision::Put(plain(&value, hard)))
        })
        .expect("it evicts");
    }

    fn is_hit(&self, ns: NamespaceId, key: &str) -> bool {
        let at = self.seed.key(key.as_bytes());
        let shard = &self.shards[at.slot.index() % self.shards.len()];
        matches!(shard.lookup(ns, key.as_bytes(), at, START), Lookup::Hit(_))
    }

    /// Reads `count` random keys out of as many, and writes those that are missing. Returns the
    /// percentage of hits.
    fn use_keys(&mut self, ns: NamespaceId, count: u64, len: u64, prng: &mut Prng) -> u64 {
        let mut hits = 0;
        for _ in 0..count {
            let key = format!("new:{}", prng.below(count));
            match self.is_hit(ns, &key) {
                true => hits += 1,
                false => self.write_to(ns, &key, len, None),
            }
        }
        100 * hits / count
    }

    fn protect(&mut self, eviction: Eviction) {
        for shard in &mut self.shards {
            shard.configure(NS, None, eviction, START, &mut self.log).expect("it is empty");
        }
    }

    fn rank_by_recency(&mut self) {
        self.shards.iter_mut().for_each(|it| it.set_ranking(NS, Ranking::Recency));
    }
}

#[test]
fn namespaces_that_nobody_reads_give_up_their_memory() {
    for len in [300, 1700, 20_000, 150_000] {
        let (mut engine, prng) = (MultiShard::new(LIMIT), &mut Prng::new(1));
        for ns in (1..4).map(NamespaceId) {
            (0..LIMIT / 3 / len).for_each(|n| engine.write_to(ns, &format!("old:{n}"), len, None));
        }
        let percents = [(); 14].map(|()| engine.use_keys(NS, LIMIT / 2 / len, len, prng));
        assert!(percents[13] >= 95, "values of {len} bytes: {percents:?}");
        engine.shards.iter().for_each(Shard::check_consistency);
    }
}

#[test]
fn with_recency_unread_namespaces_go_before_newer_entries() {
    let (mut engine, len) = (MultiShard::new(LIMIT), 1700);
    for ns in [1, 2, 3].map(NamespaceId) {
        engine.shards.iter_mut().for_each(|it| it.set_ranking(ns, Ranking::Recency));
        (0..LIMIT / 3 / len).for_each(|n| engine.write_to(ns, &format!("old:{n}"), len, None));
    }
    engine.rank_by_recency();
    let count = LIMIT / 2 / len;
    (0..count).for_each(|n| engine.write_to(NS, &format!("{n}"), len, None));
    let misses = (0..count).filter(|n| !engine.is_hit(NS, &format!("{n}"))).count() as u64;
    assert!(misses < count / 10, "{misses} misses for {count} keys");
    engine.shards.iter().for_each(Shard::check_consistency);
}

#[test]
fn small_namespace_that_is_only_read_stays_beside_a_stream_of_writes() {
    for (len, ranking) in
        [(300, Ranking::Adaptive), (20_000, Ranking::Adaptive), (300, Ranking::Recency)]
    {
        let (mut engine, count, read) = (MultiShard::new(LIMIT), LIMIT / 4 / len, NamespaceId(1));
        for shard in &mut engine.shards {
            [NS, read].into_iter().for_each(|ns| shard.set_ranking(ns, ranking));
        }
        (0..count).for_each(|n| engine.write_to(read, &format!("{n}"), len, None));
        for round in 0..16 {
            let hits = (0..count).filter(|n| engine.is_hit(read, &format!("{n}"))).count();
            assert_eq!(hits as u64, count, "values of {len} bytes, round {round}");
            (0..count).for_each(|n| engine.write_to(NS, &format!("{round}:{n}"), len, None));
        }
    }
}

#[test]
fn overwrites_do_not_make_another_namespace_idle() {
    let (mut engine, count, small) = (MultiShard::new(LIMIT), LIMIT / 300, NamespaceId(1));
    (0..count / 8).for_each(|n| engine.write_to(small, &format!("{n}"), 300, None));
    (0..8 * count)
        .for_each(|n| engine.write_to(NS, &format!("{}", n % 999), 300 + n % 7 * 8, None));
    (0..count).for_each(|n| engine.write_to(NS, &format!("new:{n}"), 300, None));
    assert!((0..count / 8).all(|n| engine.is_hit(small, &format!("{n}"))));
}

#[test]
fn entries_that_may_not_be_evicted_take_their_room_from_all_shards() {
    let mut engine = MultiShard::new(4 * LIMIT);
    engine.protect(Eviction::Volatile);
    engine.write_to(NS, "tags", LIMIT * 2 / 5, None);
    let count = 6 * LIMIT / 600;
    (0..count).for_each(|n| engine.write_to(NS, &format!("{n}"), 600, Some(HOUR_MS)));
    let missing = (count - 5000..count).filter(|n| !engine.is_hit(NS, &format!("{n}"))).count();
    assert_eq!(missing, 0);
}

/// Returns the misses in eight rounds over `count` new keys, after popular ones filled the cache.
fn misses_after_a_shift(prefix: char, count: u64) -> u64 {
    let mut engine = MultiShard::new(2 * LIMIT);
    engine.rank_by_recency();
    let old = Vec::from_iter((0..6500).map(|n| format!("{prefix}1:{n}")));
    old.iter().for_each(|key| engine.write_to(NS, key, 4000, Some(HOUR_MS)));
    (0..3).for_each(|_| old.iter().for_each(|key| _ = engine.is_hit(NS, key)));
    let mut misses = 0;
    for key in (0..8 * count).map(|n| format!("{prefix}2:{}", n * 7 % count)) {
        if !engine.is_hit(NS, &key) {
            misses += 1;
            engine.write_to(NS, &key, 8000, Some(HOUR_MS));
        }
    }
    engine.shards.iter().for_each(Shard::check_consistency);
    misses
}

#[test]
fn with_recency_new_keys_replace_those_that_were_once_popular() {
    let count = 2700;
    // One result varies by a tenth with the spread of its keys over the shards.
    let misses = ['q', 'r', 's', 't', 'u', 'v'].map(|prefix| misses_after_a_shift(prefix, count));
    let mean = misses.iter().sum::<u64>() / misses.len() as u64;
    assert!(2 * mean <= 3 * count, "{misses:?} misses for {count} keys");
}
