//! A test harness that drives a multi-shard engine as a node does and checks every call against the
//! reference model.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::ContentType;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::bounds;
use super::reference_model::{Content, Model, Scan};
use crate::budget::{Budget, Geometry};
use crate::entry::{
    Decision, EntryRef, Log, Lookup, Outcome, Put, Role, UpdateError, Value, ValueRef,
};
use crate::handles::LargeEntry;
use crate::hash::{HashSeed, KeyHash};
use crate::large::{IncomingValue, Large, LargeWriter, PAGE_LEN, charge_of};
use crate::shard::{Shard, Target, WorkCounters};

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
pub(super) enum CallKind {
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

impl CallKind {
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
pub(super) struct Harness {
    pub(super) geometry: Geometry,
    pub(super) budget: Arc<Budget>,
    pub(super) shards: Vec<Shard>,
    pub(super) model: Model,
    pub(super) seed: HashSeed,
    pub(super) incoming: Vec<Incoming>,
    pub(super) readers: Vec<(Arc<Large>, Vec<u8>)>,
    /// Bytes charged as the caller's own memory.
    pub(super) charged: u64,
    /// Maximum work observed in a single call, for each kind of call.
    pub(super) work_max: BTreeMap<&'static str, WorkCounters>,
}

/// Returns the field-wise maximum of two sets of counters.
fn maximum(one: WorkCounters, other: WorkCounters) -> WorkCounters {
    WorkCounters {
        evacuations: one.evacuations.max(other.evacuations),
        items_moved: one.items_moved.max(other.items_moved),
        bytes_moved: one.bytes_moved.max(other.bytes_moved),
        table_entries_moved: one.table_entries_moved.max(other.table_entries_moved),
        evicted: one.evicted.max(other.evicted),
        expired: one.expired.max(other.expired),
    }
}

/// Returns the field-wise difference `after - before`.
fn difference(after: WorkCounters, before: WorkCounters) -> WorkCounters {
    WorkCounters {
        evacuations: after.evacuations - before.evacuations,
        items_moved: after.items_moved - before.items_moved,
        bytes_moved: after.bytes_moved - before.bytes_moved,
        table_entries_moved: after.table_entries_moved - before.table_entries_moved,
        evicted: after.evicted - before.evicted,
        expired: after.expired - before.expired,
    }
}

/// Generates `len` pseudorandom bytes that depend on their position and on `salt`.
pub(super) fn bytes_of(salt: u64, len: usize) -> Vec<u8> {
    let words = (0u64..).map(|n| (n ^ salt).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
    words.flatten().take(len).collect()
}

impl Harness {
    pub(super) fn new(geometry: Geometry) -> Self {
        let budget = Budget::new(&geometry);
        let seed = HashSeed::new(7);
        let shard = |idx| Shard::new(idx, geometry, seed, Arc::clone(&budget));
        let mut model = Model::default();
        model.now = super::START;
        Self {
            geometry,
            shards: (0..geometry.shards).map(shard).collect(),
            budget,
            model,
            seed,
            incoming: Vec::new(),
            readers: Vec::new(),
            charged: 0,
            work_max: BTreeMap::new(),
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

    /// Runs `call` on shard `idx` and asserts the memory limit, the work limits and the policy.
    pub(super) fn call<T>(
        &mut self,
        idx: usize,
        kind: CallKind,
        call: impl FnOnce(&mut Shard, &mut Model) -> T,
    ) -> T {
        let (used, work) = (self.budget.used(), self.shards[idx].work());
        let result = call(&mut self.shards[idx], &mut self.model);
        for (ns, lifetime) in self.model.evicted.drain(..) {
            // A change of policy may first make room under the old one.
            let is_changing = matches!(kind, CallKind::Configure);
            let eviction = self.shards[idx].eviction(ns);
            assert!(is_changing || eviction.applies_to(lifetime), "{eviction:?}: {lifetime:?}");
        }
        let most = self.budget.limit().max(used);
        assert!(
            self.budget.used() <= most,
            "{kind:?}: {} of {most} bytes are used",
            self.budget.used()
        );
        let work = difference(self.shards[idx].work(), work);
        let has_unremovable =
            !(self.model.backups.is_empty() && self.model.blocked_slots.is_empty());
        bounds::check(&self.geometry, kind, has_unremovable, work);
        let most = self.work_max.entry(kind.name()).or_default();
        *most = maximum(work, *most);
        result
    }

    /// Retries `attempt` as a node does, evicting from other shards whenever it requests that.
    pub(super) fn with_eviction<T>(
        &mut self,
        idx: usize,
        kind: CallKind,
        mut attempt: impl FnMut(&mut Shard, &mut Model) -> Result<T, UpdateError>,
    ) -> Result<T, UpdateError> {
        let mut misses = 0;
        for round in 0..100 {
            let result = self.call(idx, kind, &mut attempt);
            let Err(UpdateError::NeedRoom { shard }) = result else { return result };
            assert_ne!(shard, idx, "a shard never requests eviction from itself");
            let now = self.model.now;
            // In every fourth round, simulate contention on the other shard's lock and evict
            // locally.
            let is_freed = if let Some(shortage) = self.shards[idx].take_quota_shortage() {
                self.call(shard, CallKind::Evict, |shard, model| {
                    shard.free_quota(shortage, now, model)
                })
            } else if round % 4 == 3 {
                self.call(idx, CallKind::Evict, |shard, model| shard.free_memory(now, model))
            } else {
                self.call(shard, CallKind::Evict, |shard, model| shard.evict_one(now, model))
            };
            misses = if is_freed { 0 } else { misses + 1 };
            if misses > 8 {
                return Err(self.shards[idx].full_error());
            }
        }
        Err(UpdateError::Full { retry: true })
    }

    /// Updates a key, and asserts that both the entry passed to the closure and the outcome match
    /// the model.
    pub(super) fn update<'v>(
        &mut self,
        key: &Key,
        kind: CallKind,
        mut decide: impl FnMut(Option<&Content>) -> Decision<'v>,
    ) -> Result<Outcome, UpdateError> {
        let (ns, slot, now) = (key.ns, key.at.slot, self.model.now);
        let mut before = (None, false, false);
        let result = self.with_eviction(self.shard_of(slot), kind, |shard, model| {
            let expected = model.visible(ns, slot, &key.bytes).cloned();
            before.1 = model.entry(ns, slot, &key.bytes).is_some();
            let is_removable = before.1 && (expected.is_some() || !model.may_remove(slot));
            before.2 = is_removable;
            let decide = |old: Option<EntryRef<'_>>| {
                assert!(
                    old.as_ref().map(Content::of) == expected,
                    "the closure sees the model's entry"
                );
                decide(expected.as_ref())
            };
            let result = shard.update(ns, &key.bytes, key.at, now, model, decide);
            before.0 = expected;
            result
        });
        let after = self.model.entry(ns, slot, &key.bytes);
        let (visible, existed, was_kept) = before;
        match result {
            Ok(Outcome::Put { version, created }) => {
                assert_eq!(
                    created,
                    visible.is_none(),
                    "`created` is set only if no entry was visible"
                );
                assert_eq!(after.map(|content| content.version), Some(version));
            }
            Ok(Outcome::Deleted) => {
                assert!(existed && after.is_none(), "the deleted entry existed and is gone");
            }
            Ok(Outcome::Touched) => {
                let after = after.expect("a touched entry exists");
                assert!(was_kept, "a removable expired entry is not touched");
                let same = visible.is_none_or(|visible| visible.version == after.version);
                assert!(same, "a touch keeps the version");
            }
            Ok(Outcome::Kept) | Err(_) => {}
        }
        result
    }

    /// Stores a value given as contiguous bytes. The shard copies a long value into pages.
    pub(super) fn put(&mut self, key: &Key, content: &Content) -> Result<Outcome, UpdateError> {
        let (kind, put) =
            (self.call_for(key, content.value.len()), || put_of(content, &content.value));
        let (slot, now) = (key.at.slot, self.model.now);
        let is_new_backup_entry = self.model.role(slot) == Role::Backup
            && self.model.entry(key.ns, slot, &key.bytes).is_none();
        let added = self.call(self.shard_of(slot), CallKind::Update, |shard, model| {
            let target = Target { ns: key.ns, key: &key.bytes, key_hash: key.at, now };
            shard.insert_backup_entry(target, &put(), model)
        });
        assert!(
            added.is_none() || is_new_backup_entry,
            "only new backup entries take the fast path"
        );
        let result = match added {
            Some(version) => Ok(Outcome::Put { version, created: true }),
            None => self.update(key, kind, |_| Decision::Put(put())),
        };
        if result.is_ok() {
            self.assert_stored(key, content);
        }
        result
    }

    /// Returns the kind of call that writes a value of `value_len` bytes to `key`.
    pub(super) fn call_for(&self, key: &Key, value_len: usize) -> CallKind {
        // The header adds up to 64 bytes.
        let len = value_len + key.bytes.len();
        if (len..=len + 64).any(|len| !self.geometry.is_inline(len)) {
            CallKind::Large {
                charge: charge_of(value_len) + LargeEntry::key_charge(key.bytes.len()),
            }
        } else {
            CallKind::Update
        }
    }

    fn assert_stored(&self, key: &Key, content: &Content) {
        let stored =
            self.model.entry(key.ns, key.at.slot, &key.bytes).expect("the entry was stored");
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
        let (ns, slot, now) = (key.ns, key.at.slot, self.model.now);
        let result = self.with_eviction(self.shard_of(slot), CallKind::Update, |shard, model| {
            let put = Put { value: Value::Large(&mut writer), ..put_of(content, &[]) };
            shard.update(ns, &key.bytes, key.at, now, model, |_| Decision::Put(put))
        });
        assert_eq!(writer.is_none(), result.is_ok(), "only a successful put takes the writer");
        if result.is_ok() {
            self.assert_stored(key, content);
        }
        result
    }

    pub(super) fn begin(&mut self, ns: NamespaceId, slot: Slot, value: Vec<u8>) -> bool {
        let (idx, now, len) = (self.shard_of(slot), self.model.now, value.len());
        let kind = CallKind::Large { charge: charge_of(len) };
        let begun = self.with_eviction(idx, kind, |shard, model| {
            shard.begin_large(ns, IncomingValue::streamed(len), now, model)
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
        let (idx, now) = (self.shard_of(slot), self.model.now);
        let kind = CallKind::Large { charge: charge_of(value.len().next_multiple_of(PAGE_LEN)) };
        let received = self.with_eviction(idx, kind, |shard, model| {
            let mut writer = shard.begin_large(ns, IncomingValue::streamed(0), now, model)?;
            let mut filled = 0;
            for part in value.chunks(part_len) {
                filled += part.len();
                shard.grow_large(ns, &mut writer, IncomingValue::streamed(filled), now, model)?;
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
        self.call(idx, CallKind::Other, |shard, _| shard.set_role(slot, role));
        match role {
            Role::Primary => self.model.backups.remove(&slot),
            Role::Backup => self.model.backups.insert(slot),
        };
        assert_eq!(self.shards[idx].role(slot), role);
    }

    pub(super) fn clear(&mut self, ns: NamespaceId, slot: Slot) {
        self.call(self.shard_of(slot), CallKind::Other, |shard, model| {
            shard.clear(ns, slot, model);
        });
    }

    /// Drops a namespace in one shard. This is not logged, so the model is updated directly.
    pub(super) fn drop_namespace(&mut self, ns: NamespaceId, idx: usize) {
        let geometry = self.geometry;
        let is_of = |of: NamespaceId, slot: Slot| of == ns && geometry.shard_of(slot) == idx;
        self.call(idx, CallKind::Other, |shard, _| shard.drop_namespace(ns));
        self.model.tables.retain(|&(of, slot), _| !is_of(of, slot));
        self.model.scan.take_if(|scan| is_of(scan.ns, scan.slot));
    }

    /// Holds a reference to the key's value as a reader would, if the value is large.
    pub(super) fn read(&mut self, key: &Key) {
        let shard = &self.shards[self.shard_of(key.at.slot)];
        if let Lookup::Hit(entry) = shard.peek(key.ns, &key.bytes, key.at, self.model.now)
            && let ValueRef::Large(large) = entry.stored()
        {
            let content = Content::of(&entry);
            self.readers.push((Arc::clone(large), content.value));
        }
    }

    /// Drops a reader and asserts that its value has not changed.
    pub(super) fn drop_reader(&mut self, at: usize) {
        let (large, value) = self.readers.swap_remove(at);
        assert!(large.chunks().flatten().eq(&value), "a value never changes under its readers");
    }

    /// Looks up a key and asserts that the result matches the model.
    pub(super) fn check_key(&self, key: &Key, is_counted: bool) {
        let shard = &self.shards[self.shard_of(key.at.slot)];
        let expected = self.model.entry(key.ns, key.at.slot, &key.bytes);
        let found = if is_counted {
            shard.lookup(key.ns, &key.bytes, key.at, self.model.now)
        } else {
            shard.peek(key.ns, &key.bytes, key.at, self.model.now)
        };
        match found {
            Lookup::Hit(entry) => {
                let expected = expected.expect("a hit exists in the model");
                assert!(Content::of(&entry) == *expected, "a hit matches the model");
                assert_eq!(entry.key(), key.bytes);
                assert_eq!(entry.fragment(), key.at.fragment());
                assert!(!expected.deadlines.is_expired(self.model.now), "a hit has not expired");
            }
            Lookup::Expired => {
                let expected = expected.expect("an expired entry exists in the model");
                assert!(
                    expected.deadlines.is_expired(self.model.now),
                    "the entry is past its deadline"
                );
            }
            Lookup::Miss => assert!(expected.is_none(), "a missing entry is absent from the model"),
        }
    }

    /// Runs one step of the current scan, or starts a new scan of `slot`.
    pub(super) fn scan(&mut self, ns: NamespaceId, slot: Slot, max_bytes: usize) {
        let mut scan = self.model.scan.take().unwrap_or_else(|| {
            let table = self.model.tables.get(&(ns, slot));
            let pending = table.into_iter().flatten().map(|(key, _)| key.clone()).collect();
            Scan { ns, slot, from: 0, pending, seen: Default::default() }
        });
        let (shard, model, now) =
            (&self.shards[self.shard_of(scan.slot)], &self.model, self.model.now);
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
            (bytes, last) = (bytes + entry.key().len() + entry.value_len(), Some(entry.fragment()));
            let expected = model.visible(scan.ns, scan.slot, entry.key());
            assert!(expected == Some(&Content::of(&entry)), "a visited entry matches the model");
            assert!(scan.seen.insert(entry.key().to_vec()), "no entry is visited twice");
            scan.pending.remove(entry.key());
        });
        if let Some(from) = next {
            assert!(
                last.is_none_or(|last| last < from),
                "the next batch starts at a later fragment"
            );
            scan.from = from;
            self.model.scan = Some(scan);
            return;
        }
        let is_alive = |key: &Vec<u8>| self.model.visible(scan.ns, scan.slot, key).is_some();
        assert!(
            !scan.pending.iter().any(is_alive),
            "every entry that existed throughout the scan is visited"
        );
    }

    /// Asserts that total usage equals the sum of shard usage, incoming values, pinned values and
    /// external charges.
    pub(super) fn check_accounts(&self) {
        let held: u64 = (0..self.shards.len()).map(|idx| self.budget.shard_bytes(idx)).sum();
        let writers = self.incoming.iter().filter(|incoming| incoming.writer.is_some());
        let written: u64 = writers.map(|incoming| charge_of(incoming.value.len())).sum();
        let mut orphans = BTreeMap::new();
        for (large, _) in &self.readers {
            let reader_count = orphans.entry(Arc::as_ptr(large)).or_insert((0, large));
            reader_count.0 += 1;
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
        self.shards.iter().for_each(Shard::check_consistency);
        for (&(ns, _), table) in &self.model.tables {
            for key in table.keys() {
                self.check_key(&self.key(ns, key.clone()), false);
            }
        }
        let entries: u64 = self.shards.iter().map(|shard| shard.stats().entries).sum();
        assert_eq!(
            entries,
            u64::try_from(self.model.entries()).expect("count is in range"),
            "the engine has no extra entries"
        );
    }

    /// Drops the engine and asserts that all memory is released.
    pub(super) fn finish(self) {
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
        content_type: ContentType::Interned(content.content_type),
    }
}
