//! Tests of which entries a full engine evicts, by their lifetime and their namespace.

use alloc::format;
use alloc::string::String;

use ringhold_types::entry::{Deadlines, Lifetime};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;

use super::{MultiShard, NS, START, plain};
use crate::entry::{Decision, Eviction, Lookup, Outcome, Put, UpdateError};

const LIMIT: u64 = 8 << 20;
const OTHER_NS: NamespaceId = NamespaceId(1);
const EXPIRING: Deadlines = Deadlines::until(Some(UnixTime(START.0 + 9_000_000)));
const VALUE: [u8; 1000] = [1; 1000];
/// The number of entries that fill the memory.
const FULL_COUNT: u64 = LIMIT / VALUE.len() as u64;

impl MultiShard {
    fn with_policy(eviction: Eviction) -> Self {
        let mut engine = Self::new(LIMIT);
        for shard in &mut engine.shards {
            for ns in [NS, OTHER_NS] {
                shard.configure(ns, None, eviction, START, &mut engine.log).expect("it is empty");
            }
        }
        engine
    }

    fn decide(
        &mut self,
        ns: NamespaceId,
        key: &str,
        decide: impl Fn() -> Decision<'static>,
    ) -> Result<Outcome, UpdateError> {
        let at = self.seed.key(key.as_bytes());
        self.with_eviction(at.slot.index() % self.shards.len(), |shard, log| {
            shard.update(ns, key.as_bytes(), at, START, log, |_| decide())
        })
    }

    /// Writes the keys, and returns how many were accepted.
    fn write_all(
        &mut self,
        ns: NamespaceId,
        keys: impl Iterator<Item = String>,
        deadlines: Deadlines,
    ) -> u64 {
        let put = || Decision::Put(Put { deadlines, ..plain(&VALUE, None) });
        keys.map(|key| u64::from(self.decide(ns, &key, put).is_ok())).sum()
    }

    /// Reads the keys, and returns how many were found.
    fn read_all(&self, ns: NamespaceId, keys: impl Iterator<Item = String>) -> u64 {
        let is_hit = |key: String| {
            let at = self.seed.key(key.as_bytes());
            let shard = &self.shards[at.slot.index() % self.shards.len()];
            matches!(shard.lookup(ns, key.as_bytes(), at, START), Lookup::Hit(_))
        };
        keys.map(|key| u64::from(is_hit(key))).sum()
    }
}

fn keys(prefix: &str, count: u64) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}{number}"))
}

#[test]
fn policy_evicts_exactly_the_lifetimes_that_it_applies_to() {
    for (eviction, shortest_kept) in [
        (Eviction::All, None),
        (Eviction::Cached, Some(Lifetime::Persistent)),
        (Eviction::Volatile, Some(Lifetime::Cached)),
    ] {
        for deadlines in [Deadlines::NEVER, Deadlines::CACHED, EXPIRING] {
            let mut engine = MultiShard::with_policy(eviction);
            let count = FULL_COUNT / 2;
            assert_eq!(engine.write_all(NS, keys("old", count), deadlines), count);
            for round in 0..12 {
                let prefix = format!("new{round}:");
                assert_eq!(engine.write_all(NS, keys(&prefix, count / 2), EXPIRING), count / 2);
                (0..3).for_each(|_| _ = engine.read_all(NS, keys(&prefix, count / 2)));
            }
            let is_kept = Some(deadlines.lifetime()) <= shortest_kept;
            let left = engine.read_all(NS, keys("old", count));
            assert_eq!(left == count, is_kept, "{eviction:?} {deadlines:?}: {left} of {count}");
            engine.check();
        }
    }
}

#[test]
fn cached_entries_give_way_until_persistent_ones_fill_the_memory() {
    let mut engine = MultiShard::with_policy(Eviction::Cached);
    assert_eq!(
        engine.write_all(NS, keys("page", 2 * FULL_COUNT), Deadlines::CACHED),
        2 * FULL_COUNT
    );
    assert!(engine.shards.iter().all(|shard| !shard.has_protected_entries()));
    let accepted = engine.write_all(NS, keys("job", FULL_COUNT), Deadlines::NEVER);
    assert!((FULL_COUNT * 3 / 4..FULL_COUNT).contains(&accepted), "{accepted} of {FULL_COUNT}");
    assert_eq!(engine.read_all(NS, keys("job", FULL_COUNT)), accepted);
    engine.check();
}

#[test]
fn entry_that_becomes_persistent_in_place_stays() {
    for deadlines in [Deadlines::CACHED, EXPIRING] {
        let mut engine = MultiShard::with_policy(Eviction::Cached);
        let count = FULL_COUNT / 4;
        engine.write_all(NS, keys("old", count), deadlines);
        for key in keys("old", count) {
            let touched = engine.decide(NS, &key, || Decision::Touch(Deadlines::NEVER));
            assert_eq!(touched, Ok(Outcome::Touched));
        }
        for round in 0..12 {
            let prefix = format!("new{round}:");
            assert_eq!(engine.write_all(NS, keys(&prefix, count), Deadlines::CACHED), count);
            (0..3).for_each(|_| _ = engine.read_all(NS, keys(&prefix, count)));
        }
        assert_eq!(engine.read_all(NS, keys("old", count)), count);
        engine.check();
    }
}

#[test]
fn entries_in_use_outlast_the_unread_ones_of_another_namespace() {
    let mut engine = MultiShard::with_policy(Eviction::Cached);
    let count = FULL_COUNT * 6 / 10;
    engine.write_all(NS, keys("session", count), EXPIRING);
    // The unread entries turn the memory over several times.
    for round in 0..40 {
        engine.read_all(NS, keys("session", count));
        engine.write_all(OTHER_NS, keys(&format!("result{round}:"), FULL_COUNT / 8), EXPIRING);
    }
    let left = engine.read_all(NS, keys("session", count));
    assert!(left * 100 >= count * 95, "{left} of {count}");
}

#[test]
fn protected_entries_do_not_count_against_the_cache_of_their_namespace() {
    let mut engine = MultiShard::with_policy(Eviction::Cached);
    let count = FULL_COUNT / 20;
    engine.write_all(NS, keys("job", FULL_COUNT / 2), Deadlines::NEVER);
    engine.write_all(NS, keys("lock", count), EXPIRING);
    engine.write_all(OTHER_NS, keys("page", FULL_COUNT / 2), EXPIRING);
    assert_eq!(engine.read_all(NS, keys("lock", count)), count);
}
