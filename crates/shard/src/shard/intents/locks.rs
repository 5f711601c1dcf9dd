//! Key locks, and who gets a contended one.
//!
//! Deadlock is prevented by wait-die: an attempt that holds locks waits only for younger ones.
//! A waiting request is retried when its slot changes. It reserves the keys that it waits for, so
//! that a younger attempt cannot take them between their release and the retry.

use std::collections::BTreeMap;

use ringhold_cluster::replication::Event;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_cluster::{encoded_enum, encoded_struct};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::{AttemptId, Intents};
use crate::shard::ShardState;

/// Stands for every key of a slot. A key with this hash merely locks too much.
const ALL_KEYS: u64 = 0;
/// A reservation ends if its request has not been retried for this long.
const RESERVATION_TIME: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Read,
    Write,
}
encoded_enum!(Mode, "lock mode" { 0 => Read, 1 => Write });

/// The locks of one request in one slot. A lock covers a key's hash in all namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    by_hash: BTreeMap<u64, Mode>,
}
encoded_struct!(Locks { by_hash });

impl Locks {
    /// Returns the lock that excludes every other one in its slot.
    #[must_use]
    pub fn exclusive() -> Self {
        Self { by_hash: [(ALL_KEYS, Mode::Write)].into() }
    }

    /// Adds a lock on the key with `hash`, or on the whole slot.
    pub fn add(&mut self, hash: Option<u64>, mode: Mode) {
        let held = self.by_hash.entry(hash.unwrap_or(ALL_KEYS)).or_insert(mode);
        *held = mode.max(*held);
    }

    pub(super) fn count(&self) -> usize {
        self.by_hash.len()
    }

    /// Returns whether any of the locks is for writing.
    #[must_use]
    pub fn has_write(&self) -> bool {
        self.excludes(ALL_KEYS, Mode::Read)
    }

    /// Returns whether these locks cover every key of `other`, in any mode.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.by_hash.keys().all(|it| self.by_hash.contains_key(it))
    }

    pub(super) fn excludes(&self, hash: u64, mode: Mode) -> bool {
        let held = match hash {
            ALL_KEYS => self.by_hash.values().max(),
            _ => self.by_hash.get(&hash).max(self.by_hash.get(&ALL_KEYS)),
        };
        held.is_some_and(|held| mode.max(*held) == Mode::Write)
    }
}

/// The answer to a request for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contention {
    Free,
    /// Only younger attempts hold the keys, or an older request is about to take them.
    Wait,
    /// An older attempt holds a key. Waiting is safe only for a request that holds no lock.
    Yield,
}

/// The arrival time and the id of an attempt. `None` is a plain request, which goes first.
type Rank = Option<(u64, AttemptId)>;

/// The oldest request that waits for each key, and when it last asked.
#[derive(Debug, Default)]
pub(super) struct Waiters(BTreeMap<(Slot, u64), (Rank, Instant)>);

impl Waiters {
    #[inline]
    pub(super) fn has(&self, slot: Slot) -> bool {
        !self.0.is_empty() && self.0.range((slot, 0)..=(slot, u64::MAX)).next().is_some()
    }

    fn has_older(&self, key: (Slot, u64), rank: Rank, now: Instant) -> bool {
        self.0
            .get(&key)
            .is_some_and(|&(first, at)| first < rank && now.since(at) < RESERVATION_TIME)
    }
}

impl Intents {
    pub(in crate::shard) fn tick(&mut self, now: Instant) {
        self.waiters.0.retain(|_, (_, at)| now.since(*at) < RESERVATION_TIME);
    }

    /// Returns the oldest other attempt whose locks exclude this one.
    fn holder(&self, slot: Slot, (hash, mode): (u64, Mode), rank: Rank) -> Rank {
        let holders = self.of(slot).filter(|(_, it)| it.locks.excludes(hash, mode));
        holders.map(|(id, it)| (it.since_us, id)).filter(|it| Some(*it) != rank).min()
    }
}

impl ShardState {
    /// Decides whether the request with `rank` can have `locks` in `slot`, apart from a fence.
    #[must_use]
    pub fn contention(&self, slot: Slot, locks: &Locks, rank: Rank, now: Instant) -> Contention {
        let intents = &self.log.intents;
        // The waiters of a slot may be waiting for this very attempt.
        let is_new = rank.is_none_or(|(_, id)| self.intent(slot, id).is_none());
        let is_reserved = |hash| intents.waiters.has_older((slot, hash), rank, now);
        let of_key = |(&hash, &mode)| match intents.holder(slot, (hash, mode), rank) {
            holder @ Some(_) if holder < rank && !without(Rule::YieldToOlder) => Contention::Yield,
            Some(_) => Contention::Wait,
            None if !is_new || !is_reserved(hash) && !is_reserved(ALL_KEYS) => Contention::Free,
            // The reserving request still waits for a holder, which may be waiting for this one.
            None if intents.has(slot) => Contention::Yield,
            None => Contention::Wait,
        };
        locks.by_hash.iter().map(of_key).fold(Contention::Free, Ord::max)
    }

    /// Reserves those of `locks` that others hold for a request that waits.
    pub fn await_locks(&mut self, slot: Slot, locks: &Locks, rank: Rank, now: Instant) {
        let intents = &mut self.log.intents;
        for (&hash, &mode) in &locks.by_hash {
            if intents.holder(slot, (hash, mode), rank).is_some()
                && !intents.waiters.has_older((slot, hash), rank, now)
            {
                intents.waiters.0.insert((slot, hash), (rank, now));
            }
        }
    }

    /// Ends the reservations of a request that has stopped waiting.
    pub fn end_wait(&mut self, slot: Slot, locks: &Locks, rank: Rank) {
        for &hash in locks.by_hash.keys() {
            if self.log.intents.waiters.0.get(&(slot, hash)).is_some_and(|it| it.0 == rank) {
                self.wake_waiters(slot);
                self.log.intents.waiters.0.remove(&(slot, hash));
            }
        }
    }

    pub(super) fn wake_waiters(&mut self, slot: Slot) {
        if self.log.intents.waiters.has(slot) {
            self.outbox().into_iter().for_each(|out| out.events.push(Event::Ready { slot }));
        }
    }
}
