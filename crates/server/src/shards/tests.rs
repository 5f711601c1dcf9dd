//! Concurrency tests of the shards, under the operating system's scheduler or, with
//! `--cfg shuttle`, under controlled interleavings (`.ci/nightly interleavings`).

mod history;
mod node;
mod threads;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use history::{Event, Operation, is_linearizable};
use ringhold_request::number;
use ringhold_shard::access::{Access, with_eviction};
use ringhold_shard::locks::{NoPeers, Shards};
use ringhold_shard::{Key, ShardState};
use ringhold_store::budget::{Budget, Geometry};
use ringhold_store::entry::{Decision, EntryRef, Lookup, Put, UpdateError, Value, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};
use threads::{Body, check, run_concurrently};

/// Sixteen shards with small segments, which are quick to create.
const GEOMETRY: Geometry = Geometry {
    limit: 1 << 20,
    seg_len: 4096,
    shards: 16,
    value_len_max: 64 << 10,
    large_len_min: 1024,
};
const THREADS: u64 = 3;

/// The state shared by the threads of a scenario.
struct World {
    shards: Shards<NoPeers>,
    budget: Arc<Budget>,
    seed: HashSeed,
    keys: Vec<String>,
    /// Minimum length of a written value, which is a zero-padded number.
    value_len: usize,
    /// A logical clock that orders calls and returns.
    clock: AtomicU64,
    events: Mutex<Vec<Event>>,
}

impl World {
    fn new(keys: &[&str], value_len: usize) -> Arc<Self> {
        let budget = Budget::new(&GEOMETRY);
        let seed = HashSeed::new(7);
        let shard = |idx| ShardState::new(idx, &GEOMETRY, seed, &budget);
        Arc::new(Self {
            shards: Shards::new((0..GEOMETRY.shards).map(shard), NoPeers),
            budget: Arc::clone(&budget),
            seed,
            keys: keys.iter().map(|&key| key.to_owned()).collect(),
            value_len,
            clock: AtomicU64::new(0),
            events: Mutex::default(),
        })
    }

    fn key(&self, idx: usize) -> Key<'_> {
        let bytes = self.keys[idx].as_bytes();
        Key { namespace: NamespaceId::DEFAULT, bytes, at: self.seed.key(bytes) }
    }

    /// Runs an operation on a key and records its result with its call and return times.
    fn record(&self, key: usize, operation: impl FnOnce() -> Operation) {
        let called = self.clock.fetch_add(1, Ordering::Relaxed);
        let done = operation();
        let returned = self.clock.fetch_add(1, Ordering::Relaxed);
        let event = Event { key, done, called, returned };
        self.events.lock().expect("the lock is not poisoned").push(event);
        assert!(self.budget.used() <= self.budget.limit(), "the memory limit is never exceeded");
    }

    fn get(&self, key: usize, now: Now) -> Option<u64> {
        let key = self.key(key);
        let read = |shard: &ShardState| match shard.lookup(key, now) {
            Lookup::Hit(entry) => (Some(number_of(&entry)), false),
            Lookup::Expired => (None, true),
            Lookup::Miss => (None, false),
        };
        let mut access = Access::each(&self.shards);
        let (seen, is_expired) = access.read(key.at.slot, read);
        if is_expired {
            access.write(key.at.slot, |shard, _| shard.remove_if_expired(key, now));
        }
        seen
    }

    /// Writes the number that `next` computes from the old one. Returns it, or `None` if memory was
    /// short and the entry is unchanged.
    fn write(&self, key: usize, now: Now, next: impl Fn(Option<u64>) -> u64) -> Option<u64> {
        let key = self.key(key);
        let mut written = 0;
        let mut text = String::new();
        let done = Access::each(&self.shards).write(key.at.slot, |shard, shards| {
            with_eviction(shards, shard, now, |shard| {
                shard.update(key, now, |old| {
                    written = next(old.as_ref().map(number_of));
                    // Vary the length, so that most writes need to allocate.
                    let width = self.value_len
                        + usize::try_from(written % 20).expect("the length fits in usize");
                    text = format!("{written:0>width$}");
                    Decision::Put(Put {
                        value: Value::Bytes(text.as_bytes()),
                        kind: 0,
                        deadlines: Deadlines::NEVER,
                        client_flags: 0,
                        content_type: ContentType::NONE,
                    })
                })
            })
        });
        match done {
            Ok(_) => Some(written),
            Err(UpdateError::Full { retry: true }) => None,
            Err(error) => panic!("{error}"),
        }
    }

    fn delete(&self, key: usize, now: Now) -> bool {
        let key = self.key(key);
        let mut was_there = false;
        let done = Access::each(&self.shards).write(key.at.slot, |shard, _| {
            shard.update(key, now, |old| {
                was_there = old.is_some();
                Decision::Delete
            })
        });
        done.expect("a delete needs no memory");
        was_there
    }

    /// Runs one random operation.
    fn step(&self, prng: &mut Prng, reclaims: bool) {
        let key =
            usize::try_from(prng.below(self.keys.len() as u64)).expect("the index fits in usize");
        let now = now(0);
        let slot = self.key(key).at.slot;
        match prng.below(if reclaims { 12 } else { 10 }) {
            0..=3 => self.record(key, || Operation::Get(self.get(key, now))),
            4..=6 => {
                let value = prng.below(1_000_000);
                self.record(key, || match self.write(key, now, |_| value) {
                    Some(_) => Operation::Set(value),
                    None => Operation::Refused,
                });
            }
            7 => self.record(key, || Operation::Delete(self.delete(key, now))),
            8..=9 => self.record(key, || {
                let next = |old: Option<u64>| old.unwrap_or(0) + 1;
                self.write(key, now, next).map_or(Operation::Refused, Operation::Increment)
            }),
            10 => self.reclaim(slot, |shard| shard.evict_one(now)),
            _ => self.reclaim(slot, |shard| shard.tick(now, 10).has_more),
        }
    }

    /// Runs `work`, which may remove any entry of the shard, and records that for every key.
    fn reclaim(&self, slot: ringhold_types::slot::Slot, work: impl Fn(&mut ShardState) -> bool) {
        let called = self.clock.fetch_add(1, Ordering::Relaxed);
        Access::each(&self.shards).write(slot, |shard, _| work(shard));
        let returned = self.clock.fetch_add(1, Ordering::Relaxed);
        let event = |key| Event { key, done: Operation::Reclaim, called, returned };
        let all = (0..self.keys.len()).map(event);
        self.events.lock().expect("the lock is not poisoned").extend(all);
    }

    /// Runs `steps` random operations on each of several threads.
    fn run(self: &Arc<Self>, seed: u64, steps: u64, reclaims: bool) {
        let body = |thread: u64| -> Body {
            let world = Arc::clone(self);
            let mut prng = Prng::new(seed.wrapping_add(thread));
            Box::new(move || (0..steps).for_each(|_| world.step(&mut prng, reclaims)))
        };
        run_concurrently((0..THREADS).map(body).collect());
    }

    /// Checks that every key's history is linearizable and that the shards' invariants hold.
    fn check(&self, may_vanish: bool) {
        let events = self.events.lock().expect("the lock is not poisoned");
        for (idx, key) in self.keys.iter().enumerate() {
            let of_key = || events.iter().filter(|event| event.key == idx).collect::<Vec<_>>();
            let fits = is_linearizable(&events, idx, may_vanish);
            assert!(fits, "the history of {key} is not linearizable: {:#?}", of_key());
        }
        let access = Access::each(&self.shards);
        access.read_each(ShardState::check_invariants);
        let mut held = 0;
        access.read_each(|shard| held += shard.store().stats().charged_bytes);
        assert_eq!(
            held,
            self.budget.used() - self.charged(),
            "all charged memory is held by a shard"
        );
    }

    /// Returns the bytes that the test itself has charged to the budget, which no shard holds.
    fn charged(&self) -> u64 {
        let held: u64 = (0..GEOMETRY.shards).map(|idx| self.budget.shard_bytes(idx)).sum();
        self.budget.used() - held
    }
}

/// Returns the time `ms` milliseconds after the start of the scenario.
fn now(ms: u64) -> Now {
    let instant = Instant::default().after(Duration::from_millis(ms));
    Now { instant, unix_micros: 1_800_000_000_000_000 + 1000 * ms }
}

fn number_of(entry: &EntryRef<'_>) -> u64 {
    let Some(ValueRef::Bytes(bytes)) = entry.uncompressed() else {
        panic!("unexpected large value")
    };
    let digits = bytes.iter().position(|&byte| byte != b'0').unwrap_or(bytes.len() - 1);
    let number = number::parse_i64(&bytes[digits..]).expect("values are numbers");
    u64::try_from(number).expect("values are not negative")
}

#[test]
fn operations_on_a_key_are_linearizable() {
    check(|seed| {
        let world = World::new(&["{t}a", "{t}b"], 8);
        world.run(seed, 6, true);
        world.check(false);
    });
}

#[test]
fn shards_stay_within_their_shared_budget() {
    check(|seed| {
        let world = World::new(&["{a}1", "{a}2", "{a}3", "{b}1", "{b}2", "{b}3"], 900);
        // Leave so little memory that almost every write must evict, from its own shard or another.
        let left =
            4 * u64::try_from(GEOMETRY.seg_len).expect("the length fits in u64") + 2 * 36 * 1024;
        let charged = world.budget.limit() - world.budget.used() - left;
        assert!(world.budget.charge(charged), "the charge fits in the budget");
        world.run(seed, 8, false);
        world.check(true);
        assert_eq!(world.charged(), charged);
        assert!(world.budget.used() <= world.budget.limit());
    });
}

#[test]
fn shards_that_evict_from_each_other_do_not_deadlock() {
    check(|_| {
        let world = World::new(&["{t}a"], 8);
        let body = |own: usize, other: usize| -> Body {
            let world = Arc::clone(&world);
            Box::new(move || {
                let mut shard = world.shards.write(own);
                let mut attempts = 0;
                let done = with_eviction(&&world.shards, &mut shard, now(0), |_| {
                    attempts += 1;
                    if attempts < 3 { Err(UpdateError::NeedRoom { shard: other }) } else { Ok(()) }
                });
                assert_eq!(
                    (done, attempts),
                    (Ok(()), 3),
                    "the write is retried until memory is free"
                );
            })
        };
        run_concurrently(vec![body(0, 1), body(1, 2), body(2, 0)]);
        world.check(false);
    });
}
