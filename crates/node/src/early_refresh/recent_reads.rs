//! Tells whether a read may rely on an earlier one, as in `if (has(k)) return get(k)`.
//!
//! Both calls can be a `GET`, so only the times tell them apart. A read is independent if its
//! connection has left the key alone for a second, or if it reads at a fixed interval. Checks and
//! their reads come in pairs, so their pauses alternate.
//!
//! The connections of a busy pool have no such read. For them, the moment at which the entry
//! becomes due stands in for its expiry, which would make the next read of each one miss.

use std::sync::Mutex;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use crate::telemetry::lock;

/// How long a read may rely on an earlier one.
pub(super) const PROMISE: Duration = Duration::from_secs(1);
/// A connection with shorter pauses reads in bursts, and may stall in the middle of one.
const PAUSE_MIN_MS: u16 = 50;
/// The pauses of the same length that show a fixed interval.
const STEADY_COUNT_MIN: u8 = 5;
/// Pauses have the same length if they differ by at most this fraction of the first.
const JITTER_DIVISOR: u16 = 16;
/// A reader of a key can use any way of one set.
const SET_COUNT: u64 = 4096;
const WAY_COUNT: usize = 8;

#[derive(Debug)]
pub(super) struct RecentReads(Box<[Mutex<Set>]>);

#[derive(Debug, Default)]
struct Set {
    ways: [Option<Read>; WAY_COUNT],
    /// The time of the last read that found no free way.
    overflowed_at: Option<Instant>,
}

/// The last read of one key, by one connection or on behalf of all.
#[derive(Clone, Copy, Debug)]
struct Read {
    id: u64,
    at: Instant,
    /// The first of the last pauses that had the same length, and their number.
    interval_ms: u16,
    steady_count: u8,
}

/// How a read relates to the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadKind {
    /// It relies on none.
    Independent,
    /// It is its connection's first since the entry became due. A long pause is over twice the
    /// previous one, so it most likely precedes a check.
    FirstSinceDue { follows_long_pause: bool },
    /// It may rely on one.
    Dependent,
}

impl Default for RecentReads {
    fn default() -> Self {
        Self((0..SET_COUNT).map(|_| Mutex::default()).collect())
    }
}

impl RecentReads {
    /// Notes that `reader` has seen the key with this `hash`. `None` stands for any connection,
    /// because a pool may send `EXISTS` and `GET` on different ones.
    pub(super) fn note(&self, hash: u64, reader: Option<u64>, now: Instant) {
        let (id, set) = self.locate(hash, reader);
        let set = &mut *lock(set);
        if let Some(read) = set.ways.iter_mut().flatten().find(|it| it.id == id) {
            *read = read.next(now);
            return;
        }
        match set.ways.iter_mut().find(|it| it.is_none_or(|it| now.since(it.at) >= PROMISE)) {
            Some(way) => *way = Some(Read { id, at: now, interval_ms: 0, steady_count: 0 }),
            None => set.overflowed_at = Some(now),
        }
    }

    /// Classifies a read by `reader` of an entry that has been due for `due_for`.
    pub(super) fn classify(
        &self,
        hash: u64,
        reader: u64,
        due_for: Duration,
        now: Instant,
    ) -> ReadKind {
        let is_recent = |at: Instant| now.since(at) < PROMISE;
        let [(shared, has_lost_shared), (own, has_lost_own)] = [None, Some(reader)].map(|reader| {
            let (id, set) = self.locate(hash, reader);
            let set = lock(set);
            let last = set.ways.into_iter().flatten().find(|it| it.id == id && is_recent(it.at));
            (last, set.overflowed_at.is_some_and(is_recent))
        });
        if shared.is_some() || has_lost_shared || has_lost_own {
            return ReadKind::Dependent;
        }
        let Some(last) = own.filter(|it| !it.next(now).is_poll()) else {
            return ReadKind::Independent;
        };
        // Whole milliseconds, because `due_for` is no finer.
        let pause_ms = now.since(last.at).as_millis();
        if pause_ms <= due_for.as_millis() {
            return ReadKind::Dependent;
        }
        let is_long = last.steady_count > 0 && pause_ms > 2 * u128::from(last.interval_ms);
        ReadKind::FirstSinceDue { follows_long_pause: is_long }
    }

    fn locate(&self, hash: u64, reader: Option<u64>) -> (u64, &Mutex<Set>) {
        let id = Prng::new(hash ^ reader.map_or(0, |it| !it)).next_u64();
        (id, &self.0[(id % SET_COUNT) as usize])
    }
}

impl Read {
    /// Returns the read that follows this one at `now`.
    fn next(self, now: Instant) -> Self {
        let pause_ms = u16::try_from(now.since(self.at).as_millis()).unwrap_or(u16::MAX);
        let at = self.at.max(now);
        if pause_ms.abs_diff(self.interval_ms) <= self.interval_ms / JITTER_DIVISOR {
            Self { at, steady_count: self.steady_count.saturating_add(1), ..self }
        } else {
            Self { at, interval_ms: pause_ms, steady_count: 1, ..self }
        }
    }

    const fn is_poll(self) -> bool {
        self.interval_ms >= PAUSE_MIN_MS && self.steady_count >= STEADY_COUNT_MIN
    }
}
