//! A bounded record of why keys left a shard, for `ringhold explain`.
//!
//! Single removals go into a FIFO of key hashes. Writes are not recorded: a key that is missing was
//! removed after its last write, so its newest removal is the reason. That holds only while this
//! member sees every change of the slot, so removals from before its replica was last synced are
//! ignored. A clear or a reset names no keys, and is recorded as one time per slot.

use std::collections::{BTreeMap, VecDeque};

use ringhold_cluster::map::Map;
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Instant, Now, UnixTime};

use super::{Key, ShardLog, ShardState};
use crate::diagnostics::{Cause, Finding, Removal};

/// A shard remembers one removal per this many bytes of its memory, within the following bounds.
const BYTES_PER_RECORD: u64 = 8192;
const RECORDS_MIN: u64 = 1024;
const RECORDS_MAX: u64 = 16 * 1024;

#[derive(Clone, Copy, Debug)]
struct Record {
    at: Instant,
    /// 56 bits that identify the namespace, the slot and the key.
    fingerprint: [u8; 7],
    cause: Cause,
}

const _: () = assert!(size_of::<Record>() == 16, "the documented size of a record");

/// The time of the latest event of one kind in each slot of a shard. Allocated at the first event.
#[derive(Debug, Default)]
struct SlotTimes(Vec<Instant>);

impl SlotTimes {
    fn set(&mut self, slot: Slot, shards_log2: u32, at: Instant) {
        self.0.resize(usize::from(SLOTS) >> shards_log2, Instant(0));
        self.0[slot.index() >> shards_log2] = at;
    }

    fn get(&self, slot: Slot, shards_log2: u32) -> Option<Instant> {
        self.0.get(slot.index() >> shards_log2).copied().filter(|at| *at != Instant(0))
    }
}

/// The recent removals of one shard.
#[derive(Debug, Default)]
pub(super) struct Removals {
    shards_log2: u32,
    records: VecDeque<Record>,
    records_max: usize,
    /// The time of the newest record that was displaced.
    forgotten_at: Option<Instant>,
    cleared: BTreeMap<NamespaceId, SlotTimes>,
    reset: SlotTimes,
    synced: SlotTimes,
    latest: Instant,
}

impl Removals {
    /// Records the removal of one key.
    pub(super) fn note_key(&mut self, ns: NamespaceId, key: KeyHash, cause: Cause, now: Now) {
        if self.records.len() == self.records_max {
            self.forgotten_at = self.records.pop_front().map(|record| record.at);
        }
        let at = self.stamp(now);
        self.records.push_back(Record { at, fingerprint: fingerprint(ns, key), cause });
    }

    /// Records that a client cleared `slot` in one namespace.
    pub(super) fn note_clear(&mut self, ns: NamespaceId, slot: Slot, now: Now) {
        let at = self.stamp(now);
        self.cleared.entry(ns).or_default().set(slot, self.shards_log2, at);
    }

    /// Records that this member may have missed changes to `slot` until now.
    pub(super) fn note_sync(&mut self, slot: Slot, now: Now) {
        let at = self.stamp(now);
        self.synced.set(slot, self.shards_log2, at);
    }

    pub(super) fn drop_namespace(&mut self, ns: NamespaceId) {
        self.cleared.remove(&ns);
    }

    /// Returns a time after all earlier ones. The requests of a batch share one `now`, and their
    /// order matters.
    fn stamp(&mut self, now: Now) -> Instant {
        self.latest = now.instant.max(Instant(self.latest.0.saturating_add(1)));
        self.latest
    }

    /// Explains why `key` is missing. O(records).
    fn explain(&self, key: Key<'_>, now: Now) -> Finding {
        let of_slot = |times: &SlotTimes| times.get(key.at.slot, self.shards_log2);
        let complete_since = of_slot(&self.synced).max(self.forgotten_at);
        let fingerprint = fingerprint(key.namespace, key.at);
        let own = self.records.iter().rfind(|record| record.fingerprint == fingerprint);
        let cleared = self.cleared.get(&key.namespace).and_then(of_slot);
        let events = [own.map(|it| (it.at, it.cause)), cleared.map(|at| (at, Cause::Cleared))];
        let events = events.into_iter().flatten().filter(|(at, _)| Some(*at) > complete_since);
        // Every member learns of a reset from the map, so it remains known after the slot moves.
        let reset = of_slot(&self.reset).filter(|at| Some(*at) > self.forgotten_at);
        let last = events.chain(reset.map(|at| (at, Cause::Reset))).max_by_key(|(at, _)| *at);
        let age_ms = |at| now.instant.0.saturating_sub(at) / 1_000_000;
        Finding::Missing {
            removal: last.map(|(at, cause)| Removal { cause, age_ms: age_ms(at.0) }),
            window_ms: complete_since.map(|at| age_ms(at.0)),
        }
    }
}

fn fingerprint(ns: NamespaceId, key: KeyHash) -> [u8; 7] {
    let place = u64::from(ns.0) << 16 | u64::from(key.slot.number());
    let [bytes @ .., _] = (key.hash ^ place).to_le_bytes();
    bytes
}

impl ShardLog {
    /// Counts and records a removal that this member has executed.
    #[inline(never)]
    pub(super) fn note_removal(&mut self, ns: NamespaceId, slot: Slot, key: &[u8], cause: Cause) {
        self.removed.expired += u64::from(cause == Cause::Expired);
        self.removed.evicted += u64::from(cause == Cause::Evicted);
        let seed = &self.seed;
        if let Some(removals) = &mut self.removals {
            removals.note_key(ns, KeyHash { slot, hash: seed.hash(key) }, cause, self.now);
        }
    }

    /// Calls `note` with the record, if the shard keeps one, and the time of the current call.
    pub(super) fn with_removals(&mut self, note: impl FnOnce(&mut Removals, Now)) {
        if let Some(removals) = &mut self.removals {
            note(removals, self.now);
        }
    }
}

impl ShardState {
    /// Makes a new shard record removals and estimate hit ratios.
    #[must_use]
    pub fn with_diagnostics(mut self) -> Self {
        let shards_log2 = self.log.shards_log2;
        let count = (self.store.limit() >> shards_log2) / BYTES_PER_RECORD;
        let records_max = usize::try_from(count.clamp(RECORDS_MIN, RECORDS_MAX))
            .expect("the bound fits in usize");
        let records = VecDeque::with_capacity(records_max);
        let removals = Removals { shards_log2, records, records_max, ..Removals::default() };
        self.log.removals = Some(Box::new(removals));
        self.store.enable_sizing();
        self
    }

    /// Reports whether `key` exists, and if not, why. Does not count as an access.
    pub fn explain(&self, key: Key<'_>, now: Now) -> Finding {
        // Nothing has expired at time 0, so this also finds an entry that awaits its removal.
        if let Lookup::Hit(entry) = self.store.peek(key.namespace, key.bytes, key.at, UnixTime(0)) {
            let clock = self.clock(key.at.slot, now);
            return match entry.deadlines().hard {
                Some(deadline) if deadline <= clock => {
                    Finding::PastDeadline { age_ms: clock.0 - deadline.0 }
                }
                deadline => Finding::Present { ttl_ms: deadline.map(|it| it.0 - clock.0) },
            };
        }
        let unknown = Finding::Missing { removal: None, window_ms: Some(0) };
        self.log.removals.as_ref().map_or(unknown, |removals| removals.explain(key, now))
    }

    /// Records the slots of this shard that lost their data between two maps.
    pub(super) fn note_resets(&mut self, old: &Map, new: &Map) {
        let slots = self.slots();
        self.log.with_removals(|removals, now| {
            if old.idx == new.idx || new.configs().all(|(it, _)| it.generation.resets() == 0) {
                return;
            }
            for slot in slots {
                let (old, new) = (old.slot(slot), new.slot(slot));
                if old.primary.is_some() && old.generation.resets() < new.generation.resets() {
                    let at = removals.stamp(now);
                    removals.reset.set(slot, removals.shards_log2, at);
                }
            }
        });
    }
}
