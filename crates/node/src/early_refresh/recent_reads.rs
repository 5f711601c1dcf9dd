//! Tells whether a read may rely on an earlier one, as in `if (has(k)) return get(k)`.
//!
//! Both calls can be a `GET`, so only the times tell them apart. A read is independent if its
//! connection has left the key alone for a second, or if it reads at a fixed interval. Checks and
//! their reads come in pairs, so their pauses alternate. Every other read gets its value.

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

    /// Returns whether a read by `reader` relies on none that was noted.
    pub(super) fn is_independent(&self, hash: u64, reader: u64, now: Instant) -> bool {
        [None, Some(reader)].into_iter().all(|reader| {
            let (id, set) = self.locate(hash, reader);
            let (set, is_recent) = (lock(set), |at: Instant| now.since(at) < PROMISE);
            let last = set.ways.iter().flatten().find(|it| it.id == id && is_recent(it.at));
            !set.overflowed_at.is_some_and(is_recent)
                && last.is_none_or(|it| reader.is_some() && it.next(now).is_poll())
        })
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
