//! Randomized tests of all operations against the reference model.
//!
//! Each run enables a random subset of the operations (swarm testing: Groce et al., ISSTA 2012).
//! Some bugs appear only when other operations are absent.

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::harness::{CallKind, Harness, Key, SMALL, bytes_of};
use super::reference_model::Content;
use crate::budget::{EngineConfig, Geometry};
use crate::entry::{Decision, Eviction, Outcome, Role, UpdateError};

/// Number of namespaces that a run uses. The next constants give the number of hash tags (one slot
/// each) and of keys per tag.
const NAMESPACES: u64 = 3;
const TAGS: u64 = 12;
const NAMES: u64 = 120;

/// Bytes initially charged to the small engine as the caller's own memory.
const CHARGED: u64 = 1664 * 1024;

/// The operations of a run. `WEIGHTS` gives their frequencies relative to 100 for a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Op {
    Put,
    Delete,
    Touch,
    Keep,
    Hit,
    Tick,
    Clock,
    Clear,
    Scan,
    Role,
    BlockRemoval,
    Quota,
    SetEviction,
    Limit,
    Begin,
    Receive,
    Read,
    DropReader,
    Evict,
    DropNamespace,
    Charge,
}

const WEIGHTS: [(Op, u64); 21] = [
    (Op::Put, 100),
    (Op::Delete, 10),
    (Op::Touch, 10),
    (Op::Keep, 5),
    (Op::Hit, 60),
    (Op::Tick, 5),
    (Op::Clock, 10),
    (Op::Clear, 1),
    (Op::Scan, 5),
    (Op::Role, 2),
    (Op::BlockRemoval, 2),
    (Op::Quota, 2),
    (Op::SetEviction, 1),
    (Op::Limit, 1),
    (Op::Begin, 3),
    (Op::Receive, 8),
    (Op::Read, 4),
    (Op::DropReader, 4),
    (Op::Evict, 1),
    (Op::DropNamespace, 1),
    (Op::Charge, 1),
];

/// One test run: the engine, the enabled operations and the hash tags, whose slots fall into a few
/// shards.
struct Run {
    harness: Harness,
    prng: Prng,
    weights: Vec<(Op, u64)>,
    tags: Vec<u64>,
}

impl Run {
    fn new(seed: u64, geometry: Geometry) -> Self {
        let mut prng = Prng::new(seed);
        let harness = Harness::new(geometry);
        let enabled = |prng: &mut Prng, op| op == Op::Put || op == Op::Hit || prng.chance(2, 3);
        let weights = WEIGHTS.into_iter().filter(|(op, _)| enabled(&mut prng, *op)).collect();
        // Use four of sixteen shards, so that each receives enough data to evict.
        let is_used = |tag: &u64| {
            let slot = Slot::of_key(format!("{tag}").as_bytes());
            geometry.shard_of(slot).is_multiple_of((geometry.shards / 4).max(1))
        };
        let tags =
            (0..).filter(is_used).take(usize::try_from(TAGS).expect("count is in range")).collect();
        Self { harness, prng, weights, tags }
    }

    fn is_enabled(&self, op: Op) -> bool {
        self.weights.iter().any(|(enabled, _)| *enabled == op)
    }

    fn draw(&mut self) -> Op {
        let sum = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut at = self.prng.below(sum);
        for &(op, weight) in &self.weights {
            if at < weight {
                return op;
            }
            at -= weight;
        }
        Op::Put
    }

    fn len(&mut self, below: usize) -> usize {
        usize::try_from(self.prng.below(u64::try_from(below).expect("length is in range")))
            .expect("length is in range")
    }

    fn namespace(&mut self) -> NamespaceId {
        NamespaceId(u16::try_from(self.prng.below(NAMESPACES)).expect("number is in range"))
    }

    fn slot(&mut self) -> Slot {
        let tag = self.len(self.tags.len());
        Slot::of_key(format!("{}", self.tags[tag]).as_bytes())
    }

    /// Draws a key from a skewed distribution. Some keys need a two-byte length, and some are too
    /// long for the log.
    fn key(&mut self) -> Key {
        let ns = self.namespace();
        let tag = self.len(self.tags.len());
        let most = if self.prng.chance(1, 2) { NAMES } else { NAMES / 10 };
        let name = self.prng.below(most);
        let mut bytes = format!("{{{}}}{name}", self.tags[tag]).into_bytes();
        match name {
            7 => bytes.resize(300, b'k'),
            8 => bytes.resize(self.harness.geometry.large_len_min + 1, b'k'),
            _ => {}
        }
        self.harness.key(ns, bytes)
    }

    fn deadlines(&mut self) -> Deadlines {
        let now = self.harness.model.now.0;
        let bits = 1 + self.prng.below(32);
        let ttl = self.prng.below(1 << bits);
        let hard = self.prng.chance(1, 2).then_some(UnixTime(now + ttl));
        let soft = self.prng.chance(1, 6).then_some(UnixTime(now + ttl / 2));
        Deadlines { hard, soft, is_cached: hard.is_none() && self.prng.chance(1, 2) }
    }

    fn content(&mut self) -> Content {
        let seg_len = self.harness.geometry.seg_len;
        let len = match self.prng.below(40) {
            0 => self.len(3 * seg_len),
            1..=15 => self.len(seg_len / 4),
            _ => self.len(200),
        };
        let value = bytes_of(self.prng.next_u64(), len);
        let rarely = |prng: &mut Prng, most| if prng.chance(1, 8) { prng.below(most) } else { 0 };
        Content {
            value,
            kind: rarely(&mut self.prng, 5).to_le_bytes()[0],
            deadlines: self.deadlines(),
            client_flags: u32::try_from(rarely(&mut self.prng, 1 << 32))
                .expect("the flags fit in u32"),
            content_type: ContentTypeId(
                u16::try_from(rarely(&mut self.prng, u64::from(u16::MAX))).expect("two"),
            ),
            version: Version(0),
        }
    }

    /// Sets the version that the next change carries if it is applied to a backup slot.
    fn receive_version(&mut self) {
        let step = self.prng.below(3);
        self.harness.model.replicated_version = Some(self.harness.model.version_after(step));
    }

    /// Returns whether this run enables an operation that can make a small write fail (guarantee G2
    /// in docs/design/engine.md).
    fn may_fail(&self) -> bool {
        [Op::Role, Op::BlockRemoval, Op::Quota, Op::SetEviction, Op::Limit]
            .iter()
            .any(|&op| self.is_enabled(op))
    }

    /// Asserts that `error` is legitimate for this run.
    fn check_error(&self, error: UpdateError, is_large: bool) {
        match error {
            UpdateError::TooLarge { len, max } => {
                let is_bounded = max < self.harness.geometry.value_len_max;
                assert!(
                    len > max && is_large && is_bounded && self.is_enabled(Op::Quota),
                    "{error}"
                );
            }
            UpdateError::Full { retry } => {
                let in_flight = self.harness.budget.in_flight() > 0;
                assert!(self.may_fail() || (is_large && in_flight), "{error}");
                assert!(retry || self.may_fail(), "{error}");
            }
            UpdateError::KeyTooLong { .. }
            | UpdateError::TooManySpaces { .. }
            | UpdateError::NeedRoom { .. } => panic!("{error}"),
        }
    }

    fn put(&mut self, key: &Key) {
        let content = self.content();
        let is_large = self.harness.call_for(key, content.value.len()) != CallKind::Update;
        if let Err(error) = self.harness.put(key, &content) {
            self.check_error(error, is_large);
        }
    }

    fn touch(&mut self, key: &Key) {
        let deadlines = self.deadlines();
        // A backup applies a replicated touch even to an entry that it considers expired.
        let is_backup = self.harness.model.role(key.at.slot) == Role::Backup;
        let result = self.harness.update(key, CallKind::Update, |old| {
            if old.is_some() || is_backup { Decision::Touch(deadlines) } else { Decision::Keep }
        });
        match result {
            Ok(Outcome::Touched) => {
                let entry = self.harness.model.entry(key.ns, key.at.slot, &key.bytes);
                assert_eq!(entry.map(|entry| entry.deadlines), Some(deadlines));
            }
            Ok(Outcome::Kept) => {}
            Ok(outcome) => panic!("unexpected outcome of a touch: {outcome:?}"),
            Err(error) => self.check_error(error, false),
        }
    }

    /// Starts receiving a value of known length, or receives one of unknown length.
    fn begin(&mut self, key: &Key) {
        let len = self.len(self.harness.geometry.seg_len * 6);
        let value = bytes_of(self.prng.next_u64(), len);
        if self.prng.chance(1, 2) {
            self.harness.begin(key.ns, key.at.slot, value);
        } else {
            let part_len = 1 + self.len(self.harness.geometry.seg_len * 2);
            self.harness.begin_growing(key.ns, key.at.slot, value, part_len);
        }
    }

    fn receive(&mut self) {
        if self.harness.incoming.is_empty() {
            return;
        }
        let at = self.len(self.harness.incoming.len());
        let incoming = &mut self.harness.incoming[at];
        let writer = incoming.writer.as_mut().expect("an incoming value has a writer");
        if writer.remaining() > 0 && !self.prng.chance(1, 8) {
            let start = incoming.value.len() - writer.remaining();
            let some = usize::try_from(self.prng.below(20_000)).expect("length is in range");
            writer.write(&incoming.value[start..][..some.min(writer.remaining())]);
            return;
        }
        let mut incoming = self.harness.incoming.swap_remove(at);
        let writer = incoming.writer.take().expect("an incoming value has a writer");
        if writer.remaining() > 0 {
            return; // simulates a sender that disconnected
        }
        let mut key = self.key();
        (key.ns, key.bytes) = (incoming.ns, Vec::from(*b"{")); // in the slot that the writer was created for
        let tag =
            self.tags.iter().find(|tag| Slot::of_key(format!("{tag}").as_bytes()) == incoming.slot);
        key.bytes =
            format!("{{{}}}large", tag.expect("the slot belongs to one of the tags")).into_bytes();
        let key = self.harness.key(key.ns, key.bytes);
        let content = Content { value: incoming.value, ..self.content() };
        if let Err(error) = self.harness.commit(&key, writer, &content) {
            self.check_error(error, true);
        }
        self.harness.check_key(&key, false);
    }

    fn clock(&mut self) {
        let most = match self.prng.below(40) {
            0 => 40 * 24 * 3_600_000,
            1..=8 => 60_000,
            _ => 100,
        };
        self.harness.model.now.0 += self.prng.below(most);
    }

    fn configure(&mut self, eviction: Eviction) {
        let (ns, slot) = (self.namespace(), self.slot());
        let least = self.harness.geometry.quota_min() / 16;
        let quota = self.prng.chance(2, 3).then(|| least + self.prng.below(least * 2));
        let quota = quota.filter(|_| self.is_enabled(Op::Quota));
        let (idx, now) = (self.harness.shard_of(slot), self.harness.model.now);
        let result = self.harness.call(idx, CallKind::Configure, |shard, model| {
            shard.configure(ns, quota, eviction, now, model)
        });
        if let Err(error) = result {
            assert!(matches!(error, UpdateError::Full { .. } | UpdateError::NeedRoom { .. }));
        }
    }

    fn limit(&mut self) {
        let whole = self.harness.geometry.limit;
        let limit = whole - whole / 12 + self.prng.below(whole / 6);
        self.harness.budget.set_limit(limit).expect("the limit is within the engine's range");
    }

    fn block_removal(&mut self) {
        let slot = self.slot();
        if self.prng.chance(1, 2) {
            self.harness.model.blocked_slots.clear();
        } else {
            self.harness.model.blocked_slots.insert(slot);
        }
    }

    fn step(&mut self) {
        let key = self.key();
        self.receive_version();
        match self.draw() {
            Op::Put => self.put(&key),
            Op::Delete => {
                let result = self.harness.update(&key, CallKind::Update, |_| Decision::Delete);
                assert!(matches!(result, Ok(Outcome::Deleted | Outcome::Kept)), "{result:?}");
            }
            Op::Touch => self.touch(&key),
            Op::Keep => {
                let result = self.harness.update(&key, CallKind::Update, |_| Decision::Keep);
                assert_eq!(result, Ok(Outcome::Kept));
            }
            Op::Hit => self.harness.check_key(&key, true),
            Op::Tick => {
                let (idx, most) = (self.harness.shard_of(key.at.slot), self.prng.below(100));
                let now = self.harness.model.now;
                self.harness.call(idx, CallKind::Tick, |shard, model| shard.tick(now, model, most));
            }
            Op::Clock => self.clock(),
            Op::Clear => self.harness.clear(key.ns, key.at.slot),
            Op::Scan => {
                let max_bytes = self.len(3000);
                self.harness.scan(key.ns, key.at.slot, max_bytes);
            }
            Op::Role => {
                let role = if self.prng.chance(1, 2) { Role::Primary } else { Role::Backup };
                self.harness.set_role(key.at.slot, role);
            }
            Op::BlockRemoval => self.block_removal(),
            Op::Quota => self.configure(Eviction::All),
            Op::SetEviction => {
                let all = [Eviction::All, Eviction::Cached, Eviction::Volatile, Eviction::Off];
                let idx = usize::try_from(self.prng.below(4)).expect("it is below 4");
                self.configure(all[idx]);
            }
            Op::Limit => self.limit(),
            Op::Begin => self.begin(&key),
            Op::Receive => self.receive(),
            Op::Read => self.harness.read(&key),
            Op::DropReader if self.harness.readers.is_empty() => {}
            Op::DropReader => {
                let at = self.len(self.harness.readers.len());
                self.harness.drop_reader(at);
            }
            Op::Evict => {
                let (idx, now) = (self.harness.shard_of(key.at.slot), self.harness.model.now);
                self.harness.call(idx, CallKind::Evict, |shard, model| shard.evict_one(now, model));
            }
            Op::DropNamespace if self.prng.chance(1, 10) => {
                self.harness.drop_namespace(key.ns, self.harness.shard_of(key.at.slot));
            }
            Op::DropNamespace => {}
            Op::Charge if self.prng.chance(1, 2) => {
                let bytes = self.prng.below(self.harness.charged + 1);
                self.harness.release(bytes);
            }
            Op::Charge => {
                let bytes = self.prng.below(self.harness.geometry.limit / 16);
                self.harness.charge(bytes);
            }
        }
        self.harness.check_key(&key, false);
        self.harness.check_accounts();
    }
}

/// Runs `steps` operations. Checks all structures after each of the first 50 and then every
/// `check_every` steps.
fn run(seed: u64, geometry: Geometry, charged: u64, steps: u64, check_every: u64) -> Harness {
    let mut run = Run::new(seed, geometry);
    run.harness.charge(charged);
    for step in 0..steps {
        run.step();
        if step < 50 || step % check_every == 0 {
            run.harness.check_all();
        }
    }
    run.harness
}

#[test]
fn small_engine_matches_model_under_all_operations() {
    let mut evicted = 0;
    for seed in 0..60 {
        let harness = run(seed, SMALL, CHARGED, 5000, 100);
        evicted += harness.model.removals.evicted;
        harness.finish();
    }
    assert!(evicted > 20_000, "memory is full most of the time: {evicted} evictions");
}

#[test]
fn engine_with_default_geometry_matches_model() {
    for (seed, cores) in [(100, 1), (101, 1), (102, 4), (103, 4)] {
        let config = EngineConfig { limit: 8 << 20, cores, value_len_max: None };
        let geometry = Geometry::new(&config).expect("the configuration is valid");
        run(seed, geometry, 5 << 20, 10_000, 2000).finish();
    }
}

#[test]
fn same_seed_and_calls_produce_the_same_state() {
    let outcome = |seed| {
        let harness = run(seed, SMALL, CHARGED, 2000, 2000);
        let stats: Vec<_> =
            harness.shards.iter().map(|shard| (shard.stats(), shard.work())).collect();
        (harness.model.tables, stats, harness.budget.used())
    };
    assert!(outcome(3) == outcome(3), "the seed and the calls determine the state");
    assert!(outcome(3) != outcome(4), "different seeds give different states");
}
