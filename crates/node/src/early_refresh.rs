//! Lets one Redis client recompute a popular entry before it expires for all (docs/guide/cost.md).
//!
//! An unconditional write to a listed prefix gives its entry a soft deadline, which is replicated
//! and saved with it. From then on the entry is *due*. A later read takes the key's fill lease and
//! reports a miss, and the others get the value. The next write ends the lease.
//!
//! Applications ask whether an entry exists, and then read it unchecked. So a miss goes only to a
//! read that does not [rely on an earlier one](recent_reads), or that an expiry would hit as well.
//!
//! Locks are created with `NX`, in a transaction or in a script. Those writes set no soft deadline,
//! and an overwrite only renews one, so a lock is never due, however it is extended.

mod recent_reads;

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_shard::fill_leases::Claim;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{EntryRef, KIND_BYTES, Lookup};
use ringhold_types::prng::Prng;
use ringhold_types::time::{Now, UnixTime};

use self::recent_reads::{PROMISE, ReadKind, RecentReads};

/// An entry is due for the last tenth of its TTL, within these bounds and for at most half of it.
const DUE_MIN_MS: u64 = 1000;
const DUE_MAX_MS: u64 = 60_000;
/// The reads that an entry needs before a refresh. Fewer would cause no stampede.
const READ_COUNT_MIN: u64 = 3;
/// An entry can use any counter of one set.
const SET_COUNT: usize = 2048;
const WAY_COUNT: usize = 8;
/// The low byte of a counter holds each [`Tally`] in this many bits. The rest identifies the entry.
const TALLY_BITS: u32 = 4;

/// When a write gives its entry a soft deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    Never,
    /// If the entry that it replaces has one.
    Renew,
    /// The same, or if it creates the key.
    StartOrRenew,
}

impl Refresh {
    pub(crate) fn applies_to(self, old: Option<&EntryRef<'_>>) -> bool {
        self != Self::Never
            && old.map_or(self == Self::StartOrRenew, |it| it.deadlines().soft.is_some())
    }
}

/// Returns the soft deadline of an entry that is written at `clock` and expires at `hard`.
pub(crate) fn start(hard: UnixTime, clock: UnixTime) -> UnixTime {
    let ttl_ms = hard.0.saturating_sub(clock.0);
    UnixTime(hard.0 - (ttl_ms / 10).clamp(DUE_MIN_MS, DUE_MAX_MS).min(ttl_ms / 2))
}

/// The recent reads of due entries on their primary.
#[derive(Debug, Default)]
pub struct DueReads(OnceLock<Tables>);

#[derive(Debug)]
struct Tables {
    /// In a full set, a new entry takes a random counter.
    counters: Box<[[AtomicU64; WAY_COUNT]]>,
    recent: RecentReads,
}

/// What a counter of an entry counts.
#[derive(Clone, Copy, Debug)]
enum Tally {
    Reads,
    /// The reads that are [`ReadKind::FirstSinceDue`].
    Connections,
}

impl DueReads {
    /// Counts a read of `key` by the connection `reader`. Returns whether it may start a refresh.
    pub(crate) fn count(&self, shard: &ShardState, key: Key<'_>, reader: u64, now: Now) -> bool {
        let Lookup::Hit(entry) = shard.peek(key, now) else { return false };
        if !is_wanted(&entry, shard, key, now) {
            return false;
        }
        let tables = self.tables();
        let count = tables.count(Tally::Reads, key, &entry, now);
        if count == 0 {
            // The reads before this one are unknown.
            tables.recent.note(key.at.hash, None, now.instant);
        }
        let Some(due_at) = due_entry(shard, key, now).and_then(|it| it.deadlines().soft) else {
            return false;
        };
        let due_for = shard.clock(key.at.slot, now).remaining(due_at);
        match tables.recent.classify(key.at.hash, reader, due_for, now.instant) {
            ReadKind::Independent => count == READ_COUNT_MIN,
            // A read that was under way after its check is usually among the first to arrive.
            ReadKind::FirstSinceDue { follows_long_pause } => {
                tables.count(Tally::Connections, key, &entry, now) == READ_COUNT_MIN
                    && follows_long_pause
            }
            ReadKind::Dependent => false,
        }
    }

    /// Notes that `reader` has learned that `key` exists. `None` stands for any connection.
    pub(crate) fn note_check(
        &self,
        shard: &ShardState,
        key: Key<'_>,
        reader: Option<u64>,
        now: Now,
    ) {
        if matches!(shard.peek(key, now), Lookup::Hit(it) if is_wanted(&it, shard, key, now)) {
            self.tables().recent.note(key.at.hash, reader, now.instant);
        }
    }

    fn tables(&self) -> &Tables {
        self.0.get_or_init(|| Tables {
            counters: (0..SET_COUNT).map(|_| Default::default()).collect(),
            recent: RecentReads::default(),
        })
    }
}

impl Tables {
    /// Counts a read, and returns the number of earlier ones, up to [`READ_COUNT_MIN`].
    fn count(&self, tally: Tally, key: Key<'_>, entry: &EntryRef<'_>, now: Now) -> u64 {
        let set = &self.counters[key.at.fragment() as usize % SET_COUNT];
        let tag = (key.at.hash ^ entry.version().0) << u8::BITS;
        let own =
            set.iter().map(|it| (it, it.load(Relaxed) ^ tag)).find(|it| it.1 >> u8::BITS == 0);
        let (counter, counts) = own.unwrap_or_else(|| {
            let [random, ..] = Prng::new(tag ^ now.unix_micros).next_u64().to_le_bytes();
            let replaced = &set[usize::from(random) % WAY_COUNT];
            (set.iter().find(|it| it.load(Relaxed) == 0).unwrap_or(replaced), 0)
        });
        let shift = tally as u32 * TALLY_BITS;
        let count = (counts >> shift) % (1 << TALLY_BITS);
        counter.store(tag | (counts + (u64::from(count < READ_COUNT_MIN) << shift)), Relaxed);
        count
    }
}

fn due_entry<'s>(shard: &'s ShardState, key: Key<'_>, now: Now) -> Option<EntryRef<'s>> {
    let Lookup::Hit(entry) = shard.peek(key, now) else { return None };
    Some(entry).filter(|it| {
        it.kind() == KIND_BYTES && it.deadlines().is_stale(shard.clock(key.at.slot, now))
    })
}

/// Returns whether `entry` is due within a promise and has no refresh yet, so that its primary must
/// see the read.
pub(crate) fn is_wanted(entry: &EntryRef<'_>, shard: &ShardState, key: Key<'_>, now: Now) -> bool {
    let end = shard.clock(key.at.slot, now).after(PROMISE);
    entry.deadlines().is_stale(end) && shard.fill_lease(key, now).is_none()
}

/// Returns whether a client is recomputing the value of `key`.
pub(crate) fn is_running(shard: &ShardState, key: Key<'_>, now: Now) -> bool {
    shard.fill_lease(key, now).is_some() && due_entry(shard, key, now).is_some()
}

/// Takes the fill lease of a due entry until that expires, and returns whether it has.
pub(crate) fn claim(shard: &mut ShardState, key: Key<'_>, now: Now) -> bool {
    let slot = key.at.slot;
    let Some(hard) = due_entry(shard, key, now).and_then(|it| it.deadlines().hard) else {
        return false;
    };
    // A watching client would commit a transaction that is based on the miss.
    if shard.is_watched(key) || shard.may_write(slot, now).is_err() {
        return false;
    }
    shard.free_memory_for_lease(now);
    matches!(
        shard.claim_lease(key, now, hard.remaining(shard.clock(slot, now)), None),
        Claim::Granted(_)
    )
}
