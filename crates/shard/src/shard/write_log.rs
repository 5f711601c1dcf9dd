//! A shard's part of the write log (docs/design/write-log.md).
//!
//! The log mirrors what the store holds of the *logged* entries, whatever this member's role is. A
//! shard encodes each change to them into a buffer, which the node's writer collects. It never
//! waits for the disk.
//!
//! The buffer is divided into sections by [sync points](LogState::point). A section ends only when
//! a thread takes the shard's lock, so no request is in two.

mod base;
mod record;
mod rewrite;
mod state;
mod transactions;

use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use base::SCAN_STEP_LEN;
pub use record::Record;
use record::RecordKind;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::collection::Delta;
use ringhold_store::entry::{Change, ChangeValue, Eviction, Lookup, OldEntry};
use ringhold_store::hash::KeyHash;
use ringhold_store::large::Patch;
use ringhold_store::shard::{Shard, Target};
use ringhold_types::entry::{Lifetime, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};
pub use state::{Brake, LogState};

use super::content_types::ContentTypes;
use super::effect::{Base, CollectionEffect, PatchEffect, Writer, encode_spans};
pub use super::replicated::Replayed;
use super::{Key, ShardState};

/// A shard adds to the node's backlog in steps of this many bytes.
const COUNT_STEP_LEN: usize = 16 * 1024;

/// The entries that a node writes to its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// Those that may not be evicted.
    Protected,
    /// Every entry.
    All,
    /// None.
    #[default]
    Off,
}

impl Scope {
    /// Returns the scope with this [name](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Protected, Self::All, Self::Off].into_iter().find(|scope| scope.name() == name)
    }

    /// Returns the value of `--write-log`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Protected => "protected",
            Self::All => "all",
            Self::Off => "off",
        }
    }
}

/// The least lifetime that a write leaves its key with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewLifetime {
    /// It may replace the lifetime of an existing entry with this one.
    Always(Lifetime),
    /// An existing entry keeps its lifetime, or gets a TTL.
    IfMissing(Lifetime),
}

/// The records of one shard between two sync points.
#[derive(Debug)]
pub struct Section {
    /// The point that ends it.
    pub point: u64,
    /// The first point at which a replay may end after it. That is a later one if the section is
    /// *partial*: it ends within the rewrite of an entry, or the commit of a large copy.
    pub whole_from: u64,
    /// Whether a transaction across slots has advanced in it.
    pub has_transactions: bool,
    pub records: Vec<u8>,
}

/// The records that the writer has yet to collect.
#[derive(Debug)]
pub(super) struct LogBuffer {
    pub(super) state: Arc<LogState>,
    scope: Scope,
    content_types: Arc<ContentTypes>,
    /// The policies of the namespaces that have entries which may not be evicted.
    policies: Vec<(NamespaceId, Eviction)>,
    /// The slots whose load is incomplete. They get no records, because a base follows the load.
    pub(super) loading: Box<SlotSet>,
    /// The point that will end the open section.
    point: u64,
    open: Writer,
    /// The bytes of it that the backlog counts, and the length at which it counts again.
    counted_len: usize,
    count_at_len: usize,
    closed: Vec<Section>,
    /// The slot of the last record, or `None` if this shard has logged nothing.
    last_slot: Option<Slot>,
    old: Option<OldEntry>,
    edit: Edit,
    rewrites: rewrite::Rewrites,
    transactions: transactions::Transactions,
    undo: Option<Undo>,
    base: Option<base::Cursor>,
}

/// The store reports some edits as a put of the whole value. Their caller logs the edit instead.
#[derive(Clone, Copy, Debug, Default)]
enum Edit {
    #[default]
    None,
    Announced,
    /// The put has been left out.
    Due {
        previous: Version,
        version: Version,
    },
}

/// The records of an open transaction.
#[derive(Debug)]
struct Undo {
    start: usize,
    /// The expiries and evictions among them, which outlast a rollback.
    removals: Vec<Range<usize>>,
}

impl LogBuffer {
    pub(super) fn new() -> Self {
        Self {
            state: Arc::default(),
            scope: Scope::Off,
            content_types: Arc::default(),
            policies: Vec::new(),
            loading: Box::default(),
            point: 1,
            open: Writer::without_clock(),
            counted_len: 0,
            count_at_len: 0,
            closed: Vec::new(),
            last_slot: None,
            old: None,
            edit: Edit::None,
            rewrites: rewrite::Rewrites::default(),
            transactions: transactions::Transactions::default(),
            undo: None,
            base: None,
        }
    }

    /// Returns the entries of `namespace` that are not logged, as the policy that evicts them.
    #[inline]
    fn exempt(&self, namespace: NamespaceId) -> Eviction {
        match self.scope {
            Scope::Protected => {
                let policy = self.policies.iter().find(|(id, _)| *id == namespace);
                policy.map_or(Eviction::All, |(_, eviction)| *eviction)
            }
            Scope::All => Eviction::Off,
            Scope::Off => Eviction::All,
        }
    }

    fn covers(&self, namespace: NamespaceId, lifetime: Lifetime) -> bool {
        !self.exempt(namespace).applies_to(lifetime)
    }

    #[inline]
    pub(super) fn note_old_entry(&mut self, old: Option<OldEntry>) {
        self.old = old;
    }

    /// Logs `change` if it concerns a logged entry.
    #[inline]
    pub(super) fn append(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
        version: Version,
    ) {
        let exempt = self.exempt(namespace);
        if exempt != Eviction::All {
            self.append_unless(exempt, namespace, slot, change, version);
        }
    }

    fn append_unless(
        &mut self,
        exempt: Eviction,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
        version: Version,
    ) {
        if let Change::Expire { .. } | Change::Evict { .. } = change {
            // The entry may be the one that an announced edit applies to.
            if let Edit::Announced = self.edit {
                self.edit = Edit::None;
            }
            if exempt == Eviction::Off {
                self.write_removal(namespace, slot, change);
            }
            return;
        }
        let old = self.old.take().filter(|old| !exempt.applies_to(old.lifetime));
        let is_logged = match *change {
            // An entry that leaves the scope must not return with its old value.
            Change::Put { key, deadlines, .. } | Change::Touch { key, deadlines }
                if exempt.applies_to(deadlines.lifetime()) =>
            {
                if old.is_some() {
                    self.write_deletion(namespace, slot, key);
                }
                false
            }
            Change::Put { .. }
                if let Edit::Announced = self.edit
                    && let Some(previous) = old.and_then(|old| old.version) =>
            {
                self.edit = Edit::Due { previous, version };
                false
            }
            Change::Put { key, value: ChangeValue::Collection(trees), .. }
                if trees.charge() > self.state.flush_len() =>
            {
                self.replace_later(namespace, slot, key);
                false
            }
            Change::Put { .. } => true,
            Change::Touch { key, .. } if old.is_none() => {
                self.rewrite(namespace, slot, key);
                false
            }
            Change::Clear => self.last_slot.is_some(),
            Change::Touch { .. }
            | Change::Edit { .. }
            | Change::Delete { .. }
            | Change::Expire { .. }
            | Change::Evict { .. } => old.is_some(),
        };
        if is_logged {
            self.write_change(namespace, slot, change, version);
        }
    }

    /// Announces that the next put is the result of an edit. [`Self::end_edit`] must follow.
    #[inline]
    pub(super) fn begin_edit(&mut self) {
        self.edit = Edit::Announced;
    }

    /// Logs `delta` if it stands for a put that has been left out.
    #[inline]
    pub(super) fn end_edit(&mut self, target: Target<'_>, delta: Delta<'_>) {
        if let Edit::Due { previous, version } = mem::take(&mut self.edit) {
            let (namespace, key, base) = (target.ns, target.key, Base::Version(previous));
            let effect = CollectionEffect { namespace, key, version, base, delta };
            self.write(RecordKind::Change, target.key_hash.slot, |it, _| it.collection(&effect));
        }
    }

    /// Like [`Self::end_edit`], for the patch of a string.
    #[inline]
    pub(super) fn end_patch(&mut self, target: Target<'_>, patch: Patch<'_>) {
        if let Edit::Due { previous, version } = mem::take(&mut self.edit) {
            let (namespace, key, growth) = (target.ns, target.key, patch.growth);
            let spans = &encode_spans(patch.spans);
            let effect = PatchEffect { namespace, key, version, previous, growth, spans };
            self.write(RecordKind::Change, target.key_hash.slot, |it, _| it.patch(&effect));
        }
    }

    /// Logs that the entries of `slot` arrive in hash order, and are part of this many.
    pub(super) fn append_size(&mut self, namespace: NamespaceId, slot: Slot, entries: u64) {
        if self.last_slot == Some(slot) {
            self.write(RecordKind::Change, slot, |it, _| it.reserve(namespace, entries));
        }
    }

    /// Logs that the elements of the collection at `target` have been exchanged for others.
    pub(super) fn append_exchange(&mut self, target: Target<'_>, store: &Shard) {
        let Target { ns, key, key_hash, .. } = target;
        if let Lookup::Hit(entry) = store.peek(ns, key, key_hash, UnixTime(0))
            && self.covers(ns, entry.deadlines().lifetime())
        {
            self.replace_later(ns, key_hash.slot, key);
        }
    }

    pub(super) fn begin_transaction(&mut self) {
        self.undo = Some(Undo { start: self.open.len(), removals: Vec::new() });
    }

    pub(super) fn commit(&mut self) {
        self.undo = None;
    }

    pub(super) fn roll_back(&mut self) {
        let Some(Undo { start: mut len, removals }) = self.undo.take() else { return };
        let bytes = self.open.bytes_mut();
        for removal in removals {
            bytes.copy_within(removal.clone(), len);
            len += removal.len();
        }
        bytes.truncate(len);
    }

    fn replace_later(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        // The edits up to the rewrite must find no entry.
        self.write_deletion(namespace, slot, key);
        self.rewrite(namespace, slot, key);
    }

    fn rewrite(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        if self.loading.contains(slot) {
            return;
        }
        self.rewrites.insert(namespace, slot, key);
        self.state.note_growth();
        self.state.raise_point(1);
    }

    fn write_removal(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        let start = self.open.len();
        self.write_change(namespace, slot, change, Version::default());
        if let Some(undo) = &mut self.undo {
            undo.removals.push(start..self.open.len());
        }
    }

    fn write_deletion(&mut self, namespace: NamespaceId, slot: Slot, key: &[u8]) {
        self.write_change(namespace, slot, &Change::Delete { key }, Version::default());
    }

    #[inline]
    fn write_change(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
        version: Version,
    ) {
        self.write(RecordKind::Change, slot, |writer, types| {
            writer.stored_change(namespace, change, version, types);
        });
    }

    #[inline]
    fn write(
        &mut self,
        kind: RecordKind,
        slot: Slot,
        encode: impl FnOnce(&mut Writer, &ContentTypes),
    ) {
        if self.loading.contains(slot) {
            return;
        }
        self.open.bytes_mut().extend_from_slice(&kind.head(slot));
        encode(&mut self.open, &self.content_types);
        self.last_slot = Some(slot);
        if self.open.len() > self.count_at_len {
            self.count();
        }
    }

    #[inline(never)]
    fn count(&mut self) {
        let len = self.open.len();
        self.state.add_backlog((len - self.counted_len) as u64);
        self.counted_len = len;
        self.count_at_len = len + COUNT_STEP_LEN;
        self.state.note_growth();
        self.state.raise_point(1);
        if self.state.is_flush_due() {
            self.state.wake();
        }
    }

    fn close_section(&mut self, has_transactions: bool, whole_from: u64) {
        let records = mem::take(self.open.bytes_mut());
        self.state.add_backlog(records.len() as u64);
        self.state.remove_backlog(mem::take(&mut self.counted_len) as u64);
        self.count_at_len = 0;
        let point = self.point;
        if has_transactions || !records.is_empty() || whole_from > point {
            self.closed.push(Section { point, whole_from, has_transactions, records });
        }
        if self.state.has_gap.load(Relaxed) {
            let len: usize = self.closed.drain(..).map(|it| it.records.len()).sum();
            self.state.remove_backlog(len as u64);
        }
    }
}

impl ShardState {
    /// Makes the shard follow the sync points of its node.
    pub fn share_log_state(&mut self, state: &Arc<LogState>) {
        self.log.write_log.state = Arc::clone(state);
    }

    /// Logs all later changes in `scope`. The present entries need a [base](Self::begin_base).
    pub fn start_write_log(&mut self, scope: Scope, content_types: &Arc<ContentTypes>) {
        self.log.write_log.scope = scope;
        self.log.write_log.content_types = Arc::clone(content_types);
    }

    /// Takes the sections up to `point`, which must have ended. The backlog still counts them.
    pub fn take_sections(&mut self, point: u64) -> impl Iterator<Item = Section> {
        self.log.write_log.closed.extract_if(.., move |section| section.point <= point)
    }

    /// Returns whether a write to `key` could make a record, or is held as if it did.
    #[must_use]
    pub fn would_log(&self, key: Key<'_>, new: NewLifetime, now: Now) -> bool {
        use NewLifetime::{Always, IfMissing};

        if self.log.write_log.state.holds_every_write.load(Relaxed) {
            return true;
        }
        let covers = |lifetime| self.log.write_log.covers(key.namespace, lifetime);
        let clock = self.clock(key.at.slot, now);
        match (self.store.peek(key.namespace, key.bytes, key.at, clock), new) {
            (Lookup::Hit(old), Always(new)) => covers(old.deadlines().lifetime()) || covers(new),
            (Lookup::Hit(old), IfMissing(_)) => covers(old.deadlines().lifetime()),
            (Lookup::Miss | Lookup::Expired, Always(new) | IfMissing(new)) => covers(new),
        }
    }

    /// Returns about the memory that the logged entries take, in bytes. O(slots and large values).
    #[must_use]
    pub fn logged_len(&self) -> u64 {
        match self.log.write_log.scope {
            Scope::Protected => self.store.protected_slots().into_iter().flatten().sum(),
            Scope::All => self.store.namespaces().map(|it| self.store.namespace_usage(it).1).sum(),
            Scope::Off => 0,
        }
    }

    /// Presizes the table for entries that arrive in hash order, of which the last is at `at`.
    pub fn reserve(&mut self, namespace: NamespaceId, at: KeyHash, entries: u64) {
        self.store.reserve(namespace, at, entries);
        self.log.write_log.append_size(namespace, at.slot, entries);
    }

    /// Returns the point that the shard's next change precedes.
    #[inline]
    pub(super) fn sync_point(&self) -> u64 {
        self.log.write_log.point
    }

    /// Ends the open section if `point` is later. No request may have begun in the shard.
    #[inline]
    pub(super) fn advance_to(&mut self, point: u64) {
        if point > self.log.write_log.point {
            self.end_section(point);
        }
    }

    #[cold]
    fn end_section(&mut self, next_point: u64) {
        assert!(self.log.participation.is_none(), "no transaction is in two sections");
        if self.log.write_log.scope != Scope::Off {
            // One entry can be long, and all shards come here at once.
            if !self.log.write_log.state.is_backlog_full() {
                self.continue_rewrites();
            }
            let is_copying = self.awaits_copy();
            let has_transactions = !is_copying && mem::take(&mut self.log.intents.has_changed);
            if has_transactions {
                self.write_transactions();
            }
            let is_partial = is_copying || !self.log.write_log.rewrites.is_empty();
            let whole_from = if is_partial { next_point } else { self.log.write_log.point };
            self.log.write_log.close_section(has_transactions, whole_from);
        }
        self.log.write_log.point = next_point;
    }

    /// Follows a change of the entries of `namespace` that may be evicted.
    pub(super) fn set_logged_policy(&mut self, namespace: NamespaceId, eviction: Eviction) {
        let buffer = &mut self.log.write_log;
        let before = buffer.exempt(namespace);
        buffer.policies.retain(|(id, _)| *id != namespace);
        if eviction != Eviction::All {
            buffer.policies.push((namespace, eviction));
        }
        let after = buffer.exempt(namespace);
        if after == before || self.store.entry_count(namespace) == 0 {
            return;
        }
        let leaves = |lifetime| after.applies_to(lifetime) && !before.applies_to(lifetime);
        if ![Lifetime::Persistent, Lifetime::Cached, Lifetime::Expiring].into_iter().any(leaves) {
            buffer.state.needs_base.store(true, Relaxed);
            return buffer.state.wake();
        }
        if buffer.last_slot.is_none() {
            return;
        }
        // The later deletions of these entries will not be logged.
        for slot in self.slots() {
            let buffer = &mut self.log.write_log;
            if after == Eviction::All {
                buffer.write_change(namespace, slot, &Change::Clear, Version::default());
                continue;
            }
            self.store.scan_range(namespace, slot, 0..u32::MAX, usize::MAX, |entry| {
                if leaves(entry.deadlines().lifetime()) {
                    buffer.write_deletion(namespace, slot, entry.key());
                }
            });
        }
    }
}
