//! A test harness that drives a multi-shard engine as a node does and checks every call against the
//! reference model.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::ContentType;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::bounds;
use super::twin::{Content, Scan, Twin};
use crate::budget::{Budget, Geometry};
use crate::entry::{
    Decision, EntryRef, Log, Lookup, Outcome, Put, Role, UpdateError, Value, ValueRef,
};
use crate::handles::Held;
use crate::hash::{HashSeed, KeyHash};
use crate::large::{Coming, Large, LargeWriter, PAGE_LEN, charge_of};
use crate::shard::{Shard, Work};

pub(super) const KIB: usize = 1024;

/// A geometry with small segments and 16 shards. A test need not use every shard.
pub(super) const SMALL: Geometry = Geometry {
    limit: 2816 * 1024,
    seg_len: 4 * KIB,
    shards: 16,
    value_len_max: 128 * KIB,
    large_len_min: KIB,
};

/// The kind of a call, which determines its work limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    /// An update that writes a small value or none.
    Update,
    /// A call that writes or allocates a large value, whose pages are charged `charge` bytes.
    Large {
        charge: u64,
    },
    Tick,
    Evict,
    Configure,
    /// Clearing a slot, changing a role or dropping a namespace.
    Other,
}

impl Call {
    fn name(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Large { .. } => "large",
            Self::Tick => "tick",
            Self::Evict => "evict",
            Self::Configure => "configure",
            Self::Other => "other",
        }
    }
}

/// A key with its namespace and precomputed hash.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) ns: NamespaceId,
    pub(super) bytes: Vec<u8>,
    pub(super) at: KeyHash,
}

/// A large value that is being received.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) ns: NamespaceId,
    pub(super) slot: Slot,
    pub(super) writer: Option<LargeWriter>,
    pub(super) value: Vec<u8>,
}

/// The engine under test and its reference model.
pub(super) struct World {
    pub(super) geometry: Geometry,
    pub(super) budget: Arc<Budget>,
    pub(super) shards: Vec<Shard>,
    pub(super) twin: Twin,
    pub(super) seed: HashSeed,
    pub(super) incoming: Vec<Incoming>,
    pub(super) readers: Vec<(Arc<Large>, Vec<u8>)>,
    /// Bytes charged as the caller's own memory.
    pub(super) charged: u64,
    /// Maximum work observed in a single call, for each kind of call.
    pub(super) most: BTreeMap<&'static str, Work>,
}

/// Returns the field-wise maximum of two sets of counters.
fn maximum(one: Work, other: Work) -> Work {
    Work {
        evacuations: one.evacuations.max(other.evacuations),
        items_moved: one.items_moved.max(other.items_moved),
        bytes_moved: one.bytes_moved.max(other.bytes_moved),
        words_moved: one.words_moved.max(other.words_moved),
        evicted: one.evicted.max(other.evicted),
        expired: one.expired.max(other.expired),
    }
}

/// Returns the field-wise difference `after - before`.
fn difference(after: Work, before: Work) -> Work {
    Work {
        evacuations: after.evacuations - before.evacuations,
        items_moved: after.items_moved - before.items_moved,
        bytes_moved: after.bytes_moved - before.bytes_moved,
        words_moved: after.words_moved - before.words_moved,
        evicted: after.evicted - before.evicted,
        expired: after.expired - before.expired,
    }
}

/// Generates `len` pseudorandom bytes that depend on their position and on `salt`.
pub(super) fn bytes_of(salt: u64, len: usize) -> Vec<u8> {
    let words = (0u64..).map(|n| (n ^ salt).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
    words.flatten().take(len).collect()
}

impl World {
    pub(super) fn new(geometry: Geometry) -> Self {
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(7);
        let shard = |idx| Shard::new(idx, geometry, seed, Arc::clone(&budget));
        let mut twin = Twin::default();
        twin.now = super::START;
        Self {
            geometry,
            shards: (0..geometry.shards).map(shard).collect(),
            budget,
            twin,
            seed,
            incoming: Vec::new(),
            readers: Vec::new(),
            charged: 0,
            most: BTreeMap::new(),
        }
    }

    /// Charges memory outside the engine, so that the remainder fills up and evicts quickly.
    pub(super) fn charge(&mut self, bytes: u64) {
        if self.budget.charge(bytes) {
            self.charged += bytes;
        } else {
            let most = self.budget.limit().saturating_sub(self.budget.used());
            assert!(bytes > most, "a charge within the limit succeeds");
        }
    }

    /// Releases memory that was charged outside the engine.
    pub(super) fn release(&mut self, bytes: u64) {
        self.budget.release(bytes);
        self.charged -= bytes;
    }

    pub(super) fn key(&self, ns: NamespaceId, bytes: Vec<u8>) -> Key {
        let at = self.seed.key(&bytes);
        Key { ns, bytes, at }
    }

    pub(super) fn shard_of(&self, slot: Slot) -> usize {
        self.geometry.shard_of(slot)
    }

    /// Runs `call` on shard `idx` and asserts the memory limit and the work limits.
    pub(super) fn call<T>(
        &mut self,
        idx: usize,
        what: Call,
        call: impl FnOnce(&mut Shard, &mut Twin) -> T,
    ) -> T {
        let (used, work) = (self.budget.used(), self.shards[idx].work());
        let done = call(&mut self.shards[idx], &mut self.twin);
        let most = self.budget.limit().max(used);
        assert!(
            self.budget.used() <= most,
            "{what:?}: {} of {most} bytes are used",
            self.budget.used()
        );
        let work = difference(self.shards[idx].work(), work);
        let is_kept = !(self.twin.backups.is_empty() && self.twin.gates.is_empty());
        bounds::check(&self.geometry, what, is_kept, work);
        let most = self.most.entry(what.name()).or_default();
        *most = maximum(work, *most);
        done
    }

    /// Retries `attempt` as a node does, evicting from other shards whenever it requests that.
    pub(super) fn with_room<T>(
        &mut self,
        idx: usize,
        what: Call,
        mut attempt: impl FnMut(&mut Shard, &mut Twin) -> Result<T, UpdateError>,
    ) -> Result<T, UpdateError> {
        let mut misses = 0;
        for round in 0..100 {
            let done = self.call(idx, what, &mut attempt);
            let Err(UpdateError::NeedRoom { shard }) = done else { return done };
            assert_ne!(shard, idx, "a shard never requests eviction from itself");
            let now = self.twin.now;
            // In every fourth round, simulate contention on the other shard's lock and evict
            // locally.
            let is_made = if round % 4 == 3 {
                self.call(idx, Call::Evict, |shard, twin| shard.make_room(now, twin))
            } else {
                self.call(shard, Call::Evict, |shard, twin| shard.evict_one(now, twin))
            };
            misses = if is_made { 0 } else { misses + 1 };
            if misses > 8 {
                return Err(self.shards[idx].full());
            }
        }
        Err(UpdateError::Full { retry: true })
    }

    /// Updates a key, and asserts that both the entry passed to the closure and the outcome match
    /// the model.
    pub(super) fn update<'v>(
        &mut self,
        key: &Key,
        what: Call,
        mut decide: impl FnMut(Option<&Content>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        let (ns, slot, now) = (key.ns, key.at.slot, self.twin.now);
        let mut before = (None, false, false);
        let done = self.with_room(self.shard_of(slot), what, |shard, twin| {
            let expected = twin.visible(ns, slot, &key.bytes).cloned();
            before.1 = twin.entry(ns, slot, &key.bytes).is_some();
            let is_removable = before.1 && (expected.is_some() || !twin.may_remove(slot));
            before.2 = is_removable;
            let decide = |old: Option<EntryRef<'_>>| {
                assert!(
                    old.as_ref().map(Content::of) == expected,
                    "the closure sees the model's entry"
                );
                decide(expected.as_ref())
            };
            let done = shard.update(ns, &key.bytes, key.at, now, twin, decide);
            before.0 = expected;
            done
        });
        let after = self.twin.entry(ns, slot, &key.bytes);
        let (shown, was_there, was_kept) = before;
        match done {
            Ok(Outcome::Put { version, created }) => {
                assert_eq!(
                    created,
                    shown.is_none(),
                    "`created` is set only if no entry was visible"
                );
                assert_eq!(after.map(|content| content.version), Some(version));
            }
            Ok(Outcome::Deleted) => {
                assert!(was_there && after.is_none(), "the deleted entry existed and is gone")
            }
            Ok(Outcome::Touched) => {
                let after = after.expect("a touched entry exists");
                assert!(was_kept, "a removable expired entry is not touched");
                let same = shown.is_none_or(|shown| shown.version == after.version);
                assert!(same, "a touch keeps the version");
            }
            Ok(Outcome::Kept) | Err(_) => {}
        }
        done
    }

    /// Stores a value given as contiguous bytes. The shard copies a long value into pages.
    pub(super) fn put(&mut self, key: &Key, content: &Content) -> Result<Outcome, UpdateError> {
        let (what, put) =
            (self.call_for(key, content.value.len()), || put_of(content, &content.value));
        let (slot, now) = (key.at.slot, self.twin.now);
        let is_new_copy = self.twin.role(slot) == Role::Backup
            && self.twin.entry(key.ns, slot, &key.bytes).is_none();
        let added = self.call(self.shard_of(slot), Call::Update, |shard, twin| {
            shard.add_copy((key.ns, &key.bytes, key.at), &put(), now, twin)
        });
        assert!(added.is_none() || is_new_copy, "only new backup entries take the fast path");
        let done = match added {
            Some(version) => Ok(Outcome::Put { version, created: true }),
            None => self.update(key, what, |_| Decision::Put(put())),
        };
        if done.is_ok() {
            self.assert_stored(key, content);
        }
        done
    }

    /// Returns the kind of call that writes a value of `value_len` bytes to `key`.
    pub(super) fn call_for(&self, key: &Key, value_len: usize) -> Call {
        if value_len + key.bytes.len() + 64 > self.geometry.large_len_min {
            Call::Large { charge: charge_of(value_len) + Held::key_charge(key.bytes.len()) }
        } else {
            Call::Update
        }
    }

    fn assert_stored(&self, key: &Key, content: &Content) {
        let stored =
            self.twin.entry(key.ns, key.at.slot, &key.bytes).expect("the entry was stored");
        let expected = Content { version: stored.version, ..content.clone() };
        assert!(*stored == expected, "the logged change matches the request");
    }

    /// Stores a value that was received through `writer`.
    pub(super) fn commit(
        &mut self,
        key: &Key,
        writer: LargeWriter,
        content: &Content,
    ) -> Result<Outcome, UpdateError> {
        let mut writer = Some(writer);
        let (ns, slot, now) = (key.ns, key.at.slot, self.twin.now);
        let done = self.with_room(self.shard_of(slot), Call::Update, |shard, twin| {
            let put = Put { value: Value::Large(&mut writer), ..put_of(content, &[]) };
            shard.update(ns, &key.bytes, key.at, now, twin, |_| Decision::Put(put))
        });
        assert_eq!(writer.is_none(), done.is_ok(), "only a successful put takes the writer");
        if done.is_ok() {
            self.assert_stored(key, content);
        }
        done
    }

    pub(super) fn begin(&mut self, ns: NamespaceId, slot: Slot, value: Vec<u8>) -> bool {
        let (idx, now, len) = (self.shard_of(slot), self.twin.now, value.len());
        let what = Call::Large { charge: charge_of(len) };
        let begun = self.with_room(idx, what, |shard, twin| {
            shard.begin_large(ns, (len, Coming::InParts), now, twin)
        });
        match begun {
            Ok(writer) => {
                self.incoming.push(Incoming { ns, slot, writer: Some(writer), value });
                true
            }
            Err(error) => {
                assert!(matches!(error, UpdateError::Full { .. } | UpdateError::TooLarge { .. }));
                false
            }
        }
    }

    /// Receives a value of unknown length in chunks of `part_len` bytes and queues it to be stored.
    pub(super) fn begin_growing(
        &mut self,
        ns: NamespaceId,
        slot: Slot,
        value: Vec<u8>,
        part_len: usize,
    ) -> bool {
        let (idx, now) = (self.shard_of(slot), self.twin.now);
        let what = Call::Large { charge: charge_of(value.len().next_multiple_of(PAGE_LEN)) };
        let received = self.with_room(idx, what, |shard, twin| {
            let mut writer = shard.begin_large(ns, (0, Coming::InParts), now, twin)?;
            let mut filled = 0;
            for part in value.chunks(part_len) {
                filled += part.len();
                shard.grow_large(ns, &mut writer, (filled, Coming::InParts), now, twin)?;
                writer.write(part);
            }
            writer.truncate();
            assert_eq!(
                (writer.len(), writer.remaining()),
                (value.len(), 0),
                "the writer is truncated to the value"
            );
            Ok(writer)
        });
        match received {
            Ok(writer) => self.incoming.push(Incoming { ns, slot, writer: Some(writer), value }),
            Err(UpdateError::Full { .. } | UpdateError::TooLarge { .. }) => return false,
            Err(error) => panic!("{error:?}"),
        }
        true
    }

    pub(super) fn set_role(&mut self, slot: Slot, role: Role) {
        let idx = self.shard_of(slot);
        self.call(idx, Call::Other, |shard, _| shard.set_role(slot, role));
        match role {
            Role::Primary => self.twin.backups.remove(&slot),
            Role::Backup => self.twin.backups.insert(slot),
        };
        assert_eq!(self.shards[idx].role(slot), role);
    }

    pub(super) fn clear(&mut self, ns: NamespaceId, slot: Slot) {
        self.call(self.shard_of(slot), Call::Other, |shard, twin| shard.clear(ns, slot, twin));
    }

    /// Drops a namespace in one shard. This is not logged, so the model is updated directly.
    pub(super) fn drop_space(&mut self, ns: NamespaceId, idx: usize) {
        let geometry = self.geometry;
        let is_of = |of: NamespaceId, slot: Slot| of == ns && geometry.shard_of(slot) == idx;
        self.call(idx, Call::Other, |shard, _| shard.drop_space(ns));
        self.twin.tables.retain(|&(of, slot), _| !is_of(of, slot));
        self.twin.scan.take_if(|scan| is_of(scan.ns, scan.slot));
    }

    /// Holds a reference to the key's value as a reader would, if the value is large.
    pub(super) fn read(&mut self, key: &Key) {
        let shard = &self.shards[self.shard_of(key.at.slot)];
        if let Lookup::Hit(entry) = shard.peek(key.ns, &key.bytes, key.at, self.twin.now)
            && let ValueRef::Large(large) = entry.value()
        {
            let content = Content::of(&entry);
            self.readers.push((Arc::clone(large), content.value));
        }
    }

    /// Drops a reader and asserts that its value has not changed.
    pub(super) fn let_go(&mut self, at: usize) {
        let (large, value) = self.readers.swap_remove(at);
        assert!(large.chunks().flatten().eq(&value), "a value never changes under its readers");
    }

    /// Looks up a key and asserts that the result matches the model.
    pub(super) fn check_key(&self, key: &Key, is_counted: bool) {
        let shard = &self.shards[self.shard_of(key.at.slot)];
        let expected = self.twin.entry(key.ns, key.at.slot, &key.bytes);
        let found = if is_counted {
            shard.lookup(key.ns, &key.bytes, key.at, self.twin.now)
        } else {
            shard.peek(key.ns, &key.bytes, key.at, self.twin.now)
        };
        match found {
            Lookup::Hit(entry) => {
                let expected = expected.expect("a hit exists in the model");
                assert!(Content::of(&entry) == *expected, "a hit matches the model");
                assert_eq!(entry.key(), key.bytes);
                assert_eq!(entry.fragment(), key.at.fragment());
                assert!(!expected.deadlines.is_expired(self.twin.now), "a hit has not expired");
            }
            Lookup::Expired => {
                let expected = expected.expect("an expired entry exists in the model");
                assert!(
                    expected.deadlines.is_expired(self.twin.now),
                    "the entry is past its deadline"
                );
            }
            Lookup::Miss => assert!(expected.is_none(), "a missing entry is absent from the model"),
        }
    }

    /// Runs one step of the current scan, or starts a new scan of `slot`.
    pub(super) fn scan(&mut self, ns: NamespaceId, slot: Slot, max_bytes: usize) {
        let mut scan = self.twin.scan.take().unwrap_or_else(|| {
            let table = self.twin.tables.get(&(ns, slot));
            let owed = table.into_iter().flatten().map(|(key, _)| key.clone()).collect();
            Scan { ns, slot, from: 0, owed, seen: Default::default() }
        });
        let (shard, twin, now) =
            (&self.shards[self.shard_of(scan.slot)], &self.twin, self.twin.now);
        let (mut bytes, mut last) = (0, None);
        let next = shard.scan(scan.ns, scan.slot, scan.from, max_bytes, now, |entry| {
            let is_group = last.is_none_or(|last| last == entry.fragment());
            assert!(
                bytes < max_bytes || is_group,
                "a batch exceeds its bound only to finish a fragment"
            );
            assert!(
                last.is_none_or(|last| last <= entry.fragment()),
                "entries are in fragment order"
            );
            (bytes, last) =
                (bytes + entry.key().len() + entry.value().len(), Some(entry.fragment()));
            let expected = twin.visible(scan.ns, scan.slot, entry.key());
            assert!(expected == Some(&Content::of(&entry)), "a visited entry matches the model");
            assert!(scan.seen.insert(entry.key().to_vec()), "no entry is visited twice");
            scan.owed.remove(entry.key());
        });
        if let Some(from) = next {
            assert!(
                last.is_none_or(|last| last < from),
                "the next batch starts at a later fragment"
            );
            scan.from = from;
            self.twin.scan = Some(scan);
            return;
        }
        let is_alive = |key: &Vec<u8>| self.twin.visible(scan.ns, scan.slot, key).is_some();
        assert!(
            !scan.owed.iter().any(is_alive),
            "every entry that existed throughout the scan is visited"
        );
    }

    /// Asserts that total usage equals the sum of shard usage, incoming values, pinned values and
    /// external charges.
    pub(super) fn check_accounts(&self) {
        let held: u64 = (0..self.shards.len()).map(|idx| self.budget.held(idx)).sum();
        let writers = self.incoming.iter().filter(|incoming| incoming.writer.is_some());
        let written: u64 = writers.map(|incoming| charge_of(incoming.value.len())).sum();
        let mut orphans = BTreeMap::new();
        for (large, _) in &self.readers {
            let row = orphans.entry(Arc::as_ptr(large)).or_insert((0, large));
            row.0 += 1;
        }
        let orphans = orphans.values().filter(|(count, large)| Arc::strong_count(large) == *count);
        let pinned: u64 = orphans.map(|(_, large)| large.charge()).sum();
        assert_eq!(
            self.budget.used(),
            held + written + pinned + self.charged,
            "all usage is accounted for"
        );
        assert_eq!(self.budget.in_flight(), written + pinned, "the in-flight bytes are correct");
    }

    /// Asserts that the engine and the model hold the same entries and that all invariants hold.
    pub(super) fn check_all(&self) {
        self.check_accounts();
        self.shards.iter().for_each(Shard::check_deeply);
        for (&(ns, _), table) in &self.twin.tables {
            for key in table.keys() {
                self.check_key(&self.key(ns, key.clone()), false);
            }
        }
        let entries: u64 = self.shards.iter().map(|shard| shard.stats().entries).sum();
        assert_eq!(
            entries,
            u64::try_from(self.twin.entries()).expect("count is in range"),
            "the engine has no extra entries"
        );
    }

    /// Drops the engine and asserts that all memory is released.
    pub(super) fn end(self) {
        self.check_all();
        let Self { shards, budget, incoming, mut readers, charged, .. } = self;
        budget.release(charged);
        drop(incoming);
        readers.truncate(readers.len() / 2);
        drop(shards);
        let kept = budget.used();
        assert_eq!(kept, budget.in_flight(), "only readers still hold memory");
        drop(readers);
        assert_eq!((budget.used(), budget.in_flight()), (0, 0), "all memory is released");
    }
}

/// Builds a put of `value` with the metadata of `content`.
pub(super) fn put_of<'v>(content: &Content, value: &'v [u8]) -> Put<'v> {
    Put {
        value: Value::Bytes(value),
        kind: content.kind,
        deadlines: content.deadlines,
        client_flags: content.client_flags,
        content_type: ContentType::Row(content.content_type),
    }
}
