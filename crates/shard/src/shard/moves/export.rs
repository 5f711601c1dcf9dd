//! Encodes the moving entries of a source slot for their target slots.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_cluster::map::colocation::{Obstacle, Round, Rule};
use ringhold_store::collection::{Collection, DeltaWriter, Kind};
use ringhold_store::entry::{EntryRef, Lookup};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{Slot, hash_tag};
use ringhold_types::time::UnixTime;

use super::work::{Found, WorkLimits, WorkMeter};
use crate::shard::ShardState;
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{Base, CollectionEffect, Writer};
use crate::shard::watch::MovedWatch;

/// Bytes at which a page is complete, and a collection is split.
const PAGE_LEN: usize = 32 << 10;
/// Number of a hash tag's keys that are sent in the order of the scan.
const IN_ORDER_COUNT_MAX: usize = 256;
/// Bytes that a watch counts as, with a long key.
const WATCH_LEN: usize = 512;
/// The version of an incomplete collection. A resync must not take it for the whole one.
const INCOMPLETE: Version = Version(1);

/// Changes for one target slot.
#[derive(Debug)]
pub struct Page {
    pub slot: Slot,
    pub changes: Writer,
    pub watches: Vec<MovedWatch>,
}

impl Page {
    /// Returns about the bytes of the page.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.changes.len() + self.watches.len() * WATCH_LEN
    }
}

/// The pages that have yet to be sent. Those of one slot are in order.
#[derive(Debug, Default)]
pub struct Pages {
    complete: VecDeque<Page>,
    open: BTreeMap<Slot, Page>,
    len: usize,
    meter: WorkMeter,
    /// The further keys of large hash tags, with their source slots. A tag goes to one table, which
    /// would take quadratic time to insert them in hash order.
    deferred: BTreeSet<(Slot, Box<[u8]>)>,
}

impl Pages {
    /// Starts an export in which work beyond `limits` is an obstacle.
    #[must_use]
    pub fn within(limits: WorkLimits) -> Self {
        Self { meter: WorkMeter::new(limits), ..Self::default() }
    }

    /// Returns the bytes of all pages.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.len
    }

    pub fn pop(&mut self) -> Option<Page> {
        let page = self.complete.pop_front().or_else(|| Some(self.open.pop_first()?.1))?;
        self.len -= page.encoded_len();
        Some(page)
    }

    fn add(&mut self, slot: Slot, write: impl FnOnce(&mut Page)) {
        let new = || Page { slot, changes: Writer::new(UnixTime(0)), watches: Vec::new() };
        let page =
            self.open.entry(slot).and_modify(|it| self.len -= it.encoded_len()).or_insert_with(new);
        write(page);

        self.len += page.encoded_len();
        if page.encoded_len() >= PAGE_LEN {
            self.complete.extend(self.open.remove(&slot));
        }
    }

    fn add_collection(
        &mut self,
        slot: Slot,
        namespace: NamespaceId,
        entry: &EntryRef<'_>,
        trees: &Collection,
    ) {
        let view = trees.view(UnixTime(0));
        let mut base = Base::Empty(entry.deadlines());
        let mut add = |chunk: &DeltaWriter, version| {
            let base = std::mem::replace(&mut base, Base::Version(INCOMPLETE));
            let change = CollectionEffect {
                namespace,
                key: entry.key(),
                version,
                base,
                delta: chunk.delta(),
            };
            self.add(slot, |page| page.changes.collection(&change));
        };
        let mut chunk = DeltaWriter::new(trees.kind());
        let mut is_continued = false;
        for (idx, item) in (0..).zip(view.iter()) {
            if chunk.delta().bytes().len() >= PAGE_LEN {
                add(&std::mem::replace(&mut chunk, DeltaWriter::new(trees.kind())), INCOMPLETE);
                is_continued = true;
            }
            match is_continued && trees.kind() == Kind::List {
                // A replica in a transfer has only a prefix of the list, and must not append to it.
                true => chunk.insert(idx, item.element().name),
                false => chunk.put(item.element()),
            }
        }
        add(&chunk, entry.version());
    }
}

/// Returns the slot to which `round` moves a key that `source` has.
fn target_of(round: &Round, source: Slot, key: &[u8]) -> Slot {
    if source == round.home() { Slot::of_key(key) } else { round.home() }
}

impl Pages {
    /// Adds the next moving entries of `slot`. Returns the fragment at which the slot continues.
    ///
    /// # Errors
    ///
    /// [`Obstacle::LargeKey`] for an entry or a hash tag that takes too much work.
    pub fn add_entries(
        &mut self,
        shard: &ShardState,
        round: &Round,
        slot: Slot,
        fragment: u32,
        types: &ContentTypes,
    ) -> Result<Option<u32>, Obstacle> {
        let (namespace, mut result) = (round.namespace, Ok(()));
        // Expired entries move too, so that their expiry is announced.
        let next = shard.scan_moving(round, slot, fragment, |entry| {
            if !round.moves(namespace, entry.key()) {
                return;
            }
            let key = entry.key();
            let found = Found {
                key,
                len: entry.stored_len(),
                element_count: entry.trees().map_or(0, |trees| trees.view(UnixTime(0)).len()),
                fragment: shard.log.seed.key(key).fragment(),
            };
            if !self.meter.admit(found) {
                result = Err(Obstacle::LargeKey { rule: Rule::only(hash_tag(key)) });
            } else if self.meter.key_count(key) > IN_ORDER_COUNT_MAX {
                self.deferred.insert((slot, key.into()));
            } else {
                self.add_entry(round, slot, &entry, types);
            }
        });
        result.map(|()| next)
    }

    /// Returns the source slot of the next entry that [`Self::add_entries`] has left for later.
    #[must_use]
    pub fn deferred_slot(&self) -> Option<Slot> {
        self.deferred.first().map(|(slot, _)| *slot)
    }

    /// Adds that entry from its `shard`. The round holds the key, so it has not changed since.
    pub fn add_deferred(&mut self, shard: &ShardState, round: &Round, types: &ContentTypes) {
        let Some((slot, key)) = self.deferred.pop_first() else { return };
        let at = KeyHash { slot, hash: shard.log.seed.hash(&key) };
        // It is gone only if the slot has a new primary, which aborts the round.
        if let Lookup::Hit(entry) = shard.store().peek(round.namespace, &key, at, UnixTime(0)) {
            self.add_entry(round, slot, &entry, types);
        }
    }

    fn add_entry(
        &mut self,
        round: &Round,
        source: Slot,
        entry: &EntryRef<'_>,
        types: &ContentTypes,
    ) {
        let target = target_of(round, source, entry.key());
        match entry.trees() {
            Some(trees) => self.add_collection(target, round.namespace, entry, trees),
            None => self.add(target, |page| page.changes.entry(round.namespace, entry, types)),
        }
    }

    /// Adds the client records of the moving keys that this member serves in `shard`.
    pub fn add_records(&mut self, shard: &ShardState, round: &Round) {
        let is_inbound = round.step.is_inbound();
        for (slot, id, record) in shard.client_records() {
            if let Some(key) = record.key.filter(|it| round.moves(it.namespace, it.bytes))
                && shard.is_primary(slot)
                && is_inbound != (slot == round.home())
            {
                self.add(target_of(round, slot, key.bytes), |page| {
                    page.changes.client_record(id, record);
                });
            }
        }
    }

    /// Adds the watches on the moving keys that this member serves in `shard`.
    pub fn add_watches(&mut self, shard: &ShardState, round: &Round) {
        let issuer_of = |slot, key: &[u8]| {
            let is_leaving = round.step.is_inbound() != (slot == round.home())
                && round.moves(round.namespace, key)
                && shard.is_primary(slot);
            shard.issuer(round.namespace, slot).filter(|_| is_leaving)
        };
        for (slot, watch) in shard.log.watches.departures(round.namespace, issuer_of) {
            let target = target_of(round, slot, &watch.key);
            self.add(target, |page| page.watches.push(watch));
        }
    }
}
