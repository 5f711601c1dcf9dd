//! Tests of the engine against a reference model, with invariant checks.

mod bounds;
mod engine;
mod expiry;
mod faults;
mod harness;
mod large;
mod lifetimes;
mod limit;
mod model;
mod policy;
mod quotas;
mod reference_model;
mod replica_sync;
mod shifts;
mod sizing;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::budget::{Budget, EngineConfig, Geometry};
use crate::entry::{Change, Decision, Log, Lookup, Outcome, Put, UpdateError, Value, ValueRef};
use crate::hash::{HashSeed, KeyHash};
use crate::shard::{EVACUATIONS_MAX, Probe, Shard};

const NS: NamespaceId = NamespaceId(0);
const START: UnixTime = UnixTime(1_800_000_000_000);

#[derive(Clone, PartialEq, Debug)]
struct Entry {
    value: Vec<u8>,
    deadlines: Deadlines,
    version: Version,
}

/// A reference model that applies every logged change to a plain map.
#[derive(Default)]
struct Model {
    entries: BTreeMap<Vec<u8>, Entry>,
    version: u64,
    is_removal_blocked: bool,
}

impl Log for Model {
    fn append(&mut self, _ns: NamespaceId, slot: Slot, change: Change<'_>) -> Version {
        self.version += 1;
        let version = Version(self.version);
        match change {
            Change::Put { key, value, deadlines, .. } => {
                let value = match value {
                    crate::entry::ChangeValue::Bytes(bytes) => bytes.to_vec(),
                    crate::entry::ChangeValue::Collection(_) => {
                        unreachable!("only strings are stored")
                    }
                    crate::entry::ChangeValue::Large(large) => {
                        large.chunks().flatten().copied().collect()
                    }
                };
                self.entries.insert(key.to_vec(), Entry { value, deadlines, version });
            }
            Change::Touch { key, deadlines } => {
                self.entries.get_mut(key).expect("a touched entry exists").deadlines = deadlines;
            }
            Change::Delete { key } | Change::Expire { key } | Change::Evict { key } => {
                assert!(self.entries.remove(key).is_some(), "a removed entry existed");
            }
            Change::Edit { .. } => unreachable!("only strings are stored"),
            Change::Clear => self.entries.retain(|key, _| Slot::of_key(key) != slot),
        }
        version
    }

    fn may_remove(&self, _slot: Slot) -> bool {
        !self.is_removal_blocked
    }
}

/// Builds a put of a plain value with an optional hard deadline.
fn plain(value: &[u8], hard: Option<UnixTime>) -> Put<'_> {
    Put {
        value: Value::Bytes(value),
        kind: 0,
        deadlines: Deadlines::until(hard),
        client_flags: 0,
        content_type: ContentType::NONE,
    }
}

struct Fixture {
    shard: Shard,
    model: Model,
    seed: HashSeed,
    now: UnixTime,
    budget: alloc::sync::Arc<Budget>,
    seg_bytes: u64,
    geometry: Geometry,
}

impl Fixture {
    fn new() -> Self {
        Self::with_limit(8 << 20)
    }

    fn with_limit(limit: u64) -> Self {
        let config = EngineConfig { limit, cores: 1, value_len_max: None };
        let mut geometry = Geometry::new(&config).expect("the configuration is valid");
        geometry.shards = 1;
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(7);
        let shard = Shard::new(0, geometry, seed, alloc::sync::Arc::clone(&budget));
        let seg_bytes = u64::try_from(geometry.seg_len).expect("length is in range");
        Self { shard, model: Model::default(), seed, now: START, budget, seg_bytes, geometry }
    }

    fn update(&mut self, key: &str, decision: Decision<'_>) -> Result<Outcome, UpdateError> {
        let at = self.seed.key(key.as_bytes());
        let before = self.shard.work();
        let incoming_len = match &decision {
            Decision::Put(Put { value: Value::Bytes(bytes), .. }) => bytes.len() + key.len() + 64,
            Decision::Put(_)
            | Decision::Touch(_)
            | Decision::Delete
            | Decision::Move(_)
            | Decision::Keep => 0,
        };
        let result =
            self.shard.update(NS, key.as_bytes(), at, self.now, &mut self.model, |_| decision);
        let evacuations = self.shard.work().evacuations - before.evacuations;
        let filled = crate::large::charge_of(incoming_len).div_ceil(self.seg_bytes);
        // The header has up to 64 bytes, and some short lengths are stored as large values too.
        let mut item_lens = incoming_len.saturating_sub(64)..=incoming_len;
        let filled = if item_lens.all(|len| self.geometry.is_inline(len)) { 0 } else { filled };
        let most = EVACUATIONS_MAX + filled + filled / 2;
        assert!(evacuations <= most, "{evacuations} evacuations, at most {most}");
        assert!(self.budget.used() <= self.budget.limit(), "usage is within the limit");
        result
    }

    fn put(
        &mut self,
        key: &str,
        value: &[u8],
        hard: Option<UnixTime>,
    ) -> Result<Outcome, UpdateError> {
        self.update(key, Decision::Put(plain(value, hard)))
    }

    /// Runs all stages of a staged lookup except the last.
    fn probe(&self, at: KeyHash) -> Probe {
        let (mut probe, search) = self.shard.search(NS, at);
        if let Some(mut search) = search {
            search.locate_run();
            search.find(&mut probe);
        }
        probe
    }

    /// Asserts that a staged lookup returns the same result as a direct one.
    fn check_staged_lookup(&self, key: &str) {
        let at = self.seed.key(key.as_bytes());
        let probe = self.probe(at);
        if let Some(value) = self.shard.finish_plain(&probe, key.as_bytes(), self.now) {
            let Lookup::Hit(entry) = self.shard.peek(NS, key.as_bytes(), at, self.now) else {
                panic!("{key} exists")
            };
            assert!(matches!(entry.stored(), ValueRef::Bytes(bytes) if bytes == value));
        }
        let staged = self.shard.finish(&probe, key.as_bytes(), self.now);
        let direct = self.shard.peek(NS, key.as_bytes(), at, self.now);
        let content = |lookup: &Lookup<'_>| match lookup {
            Lookup::Hit(entry) => Some((entry.key().to_vec(), entry.version())),
            Lookup::Expired | Lookup::Miss => None,
        };
        assert_eq!(content(&staged), content(&direct));
    }

    fn check(&self, key: &str) {
        let at = self.seed.key(key.as_bytes());
        let expected = self.model.entries.get(key.as_bytes());
        match self.shard.lookup(NS, key.as_bytes(), at, self.now) {
            Lookup::Hit(entry) => {
                let value: Vec<u8> = match entry.stored() {
                    ValueRef::Bytes(bytes) => bytes.to_vec(),
                    ValueRef::Large(large) => large.chunks().flatten().copied().collect(),
                };
                let seen = Entry { value, deadlines: entry.deadlines(), version: entry.version() };
                let expected = expected.expect("a hit exists in the model");
                assert_eq!(seen.version, expected.version);
                assert!(&seen == expected, "a hit matches the model");
                assert!(!expected.deadlines.is_expired(self.now), "a hit has not expired");
            }
            Lookup::Expired => {
                let expected = expected.expect("an expired entry exists in the model");
                assert!(expected.deadlines.is_expired(self.now), "the entry is past its deadline");
            }
            Lookup::Miss => assert!(expected.is_none(), "a missing entry is absent from the model"),
        }
    }
}

fn key(n: u64) -> String {
    format!("key:{n}")
}

/// An engine with several shards that evicts across them as a node does.
struct MultiShard {
    shards: Vec<Shard>,
    seed: HashSeed,
    budget: alloc::sync::Arc<Budget>,
    /// A log that only assigns versions.
    log: VersionLog,
}

#[derive(Default)]
struct VersionLog(u64);

impl Log for VersionLog {
    fn append(&mut self, _ns: NamespaceId, _slot: Slot, _change: Change<'_>) -> Version {
        self.0 += 1;
        Version(self.0)
    }

    fn may_remove(&self, _slot: Slot) -> bool {
        true
    }
}

impl MultiShard {
    fn new(limit: u64) -> Self {
        let config = EngineConfig { limit, cores: 2, value_len_max: None };
        let geometry = Geometry::new(&config).expect("the configuration is valid");
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(7);
        let shard = |idx| Shard::new(idx, geometry, seed, alloc::sync::Arc::clone(&budget));
        Self { shards: (0..geometry.shards).map(shard).collect(), seed, budget, log: VersionLog(0) }
    }

    /// Retries `attempt` on shard `idx`, evicting from other shards whenever it requests that.
    fn with_eviction<T>(
        &mut self,
        idx: usize,
        mut attempt: impl FnMut(&mut Shard, &mut VersionLog) -> Result<T, UpdateError>,
    ) -> Result<T, UpdateError> {
        for _ in 0..1000 {
            match attempt(&mut self.shards[idx], &mut self.log) {
                Err(UpdateError::NeedRoom { shard }) => {
                    assert_ne!(shard, idx, "a shard never requests eviction from itself");
                    match self.shards[idx].take_quota_shortage() {
                        Some(shortage) => {
                            self.shards[shard].free_quota(shortage, START, &mut self.log)
                        }
                        None => self.shards[shard].evict_one(START, &mut self.log),
                    };
                }
                result => return result,
            }
            assert!(self.budget.used() <= self.budget.limit(), "usage is within the limit");
        }
        Err(UpdateError::Full { retry: true })
    }

    fn put(&mut self, key: &str, value: &[u8]) -> Result<Outcome, UpdateError> {
        let at = self.seed.key(key.as_bytes());
        let idx = at.slot.index() % self.shards.len();
        self.with_eviction(idx, |shard, log| {
            let put = Put {
                value: Value::Bytes(value),
                kind: 0,
                deadlines: Deadlines::NEVER,
                client_flags: 0,
                content_type: ContentType::NONE,
            };
            shard.update(NS, key.as_bytes(), at, START, log, |_| Decision::Put(put))
        })
    }

    fn check(&self) {
        self.shards.iter().for_each(Shard::check_invariants);
    }
}
