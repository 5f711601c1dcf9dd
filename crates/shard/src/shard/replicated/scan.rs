//! Reads a slot for a transfer, in steps of bounded size.
//!
//! Entries are sent in hash order. A large collection is sent empty, and the scan then stays at its
//! hash fragment until the elements have followed in chunks.

use std::ops::Range;

use ringhold_cluster::codec::Encode;
use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::ScanRange;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::collection::{Chunk, DeltaWriter, Kind};
use ringhold_store::entry::EntryRef;
use ringhold_store::hash::{FRAGMENT_BITS, KeyHash};
use ringhold_store::shard::Target;
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::ReplicaStore;
use crate::shard::effect::{Base, CollectionEffect, Record, Writer};

/// Bytes of entries that one step of a slot scan emits. Entries with the same hash fragment are
/// never split across steps.
pub(super) const SCAN_STEP_LEN: usize = 16 * 1024;
/// Target size in bytes of a transfer part. The last entry may exceed it.
pub(super) const PART_LEN: usize = 4 * 1024;

/// The low bits of a cursor hold a position: a namespace and a fragment, with a bit to carry into.
/// The others hold the id of a collection transfer in progress, or 0.
const POSITION_BITS: u32 = 1 + u16::BITS + FRAGMENT_BITS;
const TRANSFER_ID_MAX: u32 = (1 << (u64::BITS - POSITION_BITS)) - 1;

/// The place and time of one step.
#[derive(Clone, Copy)]
struct ScanStep {
    slot: Slot,
    namespace: NamespaceId,
    fragment: u32,
    /// The first fragment after the range that is scanned.
    fragment_end: u32,
    clock: UnixTime,
}

/// A collection that is sent in chunks.
struct Chunked {
    key: Vec<u8>,
    kind: Kind,
    version: Version,
    deadlines: Deadlines,
}

impl Chunked {
    fn of(entry: &EntryRef<'_>) -> Option<Self> {
        let (kind, version, deadlines) =
            (entry.trees()?.kind(), entry.version(), entry.deadlines());
        Some(Self { key: entry.key().to_vec(), kind, version, deadlines })
    }
}

/// Returns the cursor of a fragment.
pub(super) fn position_of(namespace: NamespaceId, fragment: u32) -> u64 {
    (u64::from(namespace.0) << FRAGMENT_BITS) + u64::from(fragment)
}

impl ReplicaStore<'_, '_> {
    /// Emits the next step of a scan and returns the next cursor, or `None` at the end.
    pub(super) fn scan_step(
        &mut self,
        slot: Slot,
        ScanRange { start: cursor, end }: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        let rest_from = |cursor: u64| ScanRange { start: cursor % (1 << POSITION_BITS), end };
        let (id, rest) = ((cursor >> POSITION_BITS) as u32, rest_from(cursor));
        let (namespace, Range { start: fragment, end: fragment_end }) =
            self.first_fragments(rest)?;
        let step =
            ScanStep { slot, namespace, fragment, fragment_end, clock: self.scan_clock(slot) };
        let next = if id == 0 {
            self.emit_entries(step, emit)
        } else if self.emit_chunks(step, id, emit) {
            cursor
        } else {
            rest.start + 1
        };
        self.first_fragments(rest_from(next)).map(|_| next)
    }

    /// Returns the first namespace that overlaps `range`, and its fragments within the range.
    pub(super) fn first_fragments(&self, range: ScanRange) -> Option<(NamespaceId, Range<u32>)> {
        let is_left = |it: &NamespaceId| u64::from(it.0) >= range.start >> FRAGMENT_BITS;
        let namespace = self.shard.namespaces().filter(is_left).min()?;
        let [start, end] = [range.start, range.end].map(|cursor| {
            let offset = cursor.saturating_sub(position_of(namespace, 0));
            u32::try_from(offset).unwrap_or(u32::MAX).min(1 << FRAGMENT_BITS)
        });
        (start < end).then_some((namespace, start..end))
    }

    /// Returns the time at which a scan sees the slot. A pending write needs its key even if that
    /// has expired since.
    fn scan_clock(&self, slot: Slot) -> UnixTime {
        UnixTime(self.clocks.of(slot, self.log.now).min(self.log.intents.clock_us_min(slot)) / 1000)
    }

    /// Emits all data of a slot other than its entries.
    pub(super) fn emit_records(&self, slot: Slot, emit: &mut dyn FnMut(EffectBytes)) {
        let clock = self.scan_clock(slot);
        self.emit_leases(slot, clock, emit);
        for (id, reply) in self.log.receipts.to_transfer(slot) {
            let mut writer = Writer::new(clock);
            writer.receipt(id, reply);
            emit(writer.finish());
        }
        let mut part = None;
        for (id, reply) in
            self.log.records.of_slot(slot).filter(|_| !without(Rule::TransferRecords))
        {
            mark("record.transferred");
            part.get_or_insert_with(|| Writer::new(clock)).record(Record {
                id,
                reply,
                connection: None,
            });
            part.take_if(|it| it.len() >= PART_LEN).into_iter().for_each(|it| emit(it.finish()));
        }
        for transition in
            self.log.intents.state_of(slot).filter(|_| !without(Rule::TransferIntents))
        {
            mark("transaction.transferred");
            let mut writer = Writer::new(clock);
            writer.transition(&transition.to_bytes());
            emit(writer.finish());
        }
        // A copy lasts only as long as its intent, so it comes second.
        self.log.staging.replay_copies(slot, |change| {
            mark("transaction.copy-transferred");
            let mut writer = Writer::new(clock);
            writer.staging(change);
            emit(writer.finish());
        });
        for (id, record) in self.log.client_records.of_slot(slot) {
            part.get_or_insert_with(|| Writer::new(clock)).client_record(id, record);
            part.take_if(|it| it.len() >= PART_LEN).into_iter().for_each(|it| emit(it.finish()));
        }
        part.into_iter().for_each(|it| emit(it.finish()));
    }

    /// Emits the entries of a step and returns the next cursor.
    fn emit_entries(&mut self, step: ScanStep, emit: &mut dyn FnMut(EffectBytes)) -> u64 {
        let ScanStep { slot, namespace, fragment, fragment_end, clock } = step;
        // Batch the entries because there can be millions, but keep the parts small because the
        // receiver needs memory for a whole part at once.
        let entries = self.shard.slot_stats(namespace, slot).entries;
        let (mut part, mut chunked, mut last) = (None, Vec::new(), 0);
        let fragments = fragment..fragment_end;
        let next = self.shard.scan_range(namespace, slot, fragments, SCAN_STEP_LEN, |entry| {
            // Short entries are sent even if they have expired. A new primary that lacked one would
            // never remove it from the other replicas, which could announce its expiry again.
            let is_long = entry.stored_len() >= SCAN_STEP_LEN;
            if is_long && entry.deadlines().is_expired(clock) {
                return;
            }
            // Such an entry ends the step, so all of them have the same fragment.
            if is_long && entry.trees().is_some() {
                last = entry.fragment();
                return chunked.extend(Chunked::of(&entry));
            }
            let writer = part.get_or_insert_with(|| {
                Writer::for_transfer_part(clock, namespace, entries, 2 * PART_LEN)
            });
            writer.entry(namespace, &entry, self.content_types);
            if let Some(writer) = part.take_if(|writer| writer.len() >= PART_LEN) {
                emit(writer.finish());
            }
        });
        if let Some(writer) = part {
            emit(writer.finish());
        }
        if chunked.is_empty() {
            return position_of(namespace, next.unwrap_or(fragment_end));
        }
        let id = self.log.last_transfer_id % TRANSFER_ID_MAX + 1;
        self.log.last_transfer_id = id;
        chunked.iter().for_each(|collection| emit(self.begin_chunks(step, collection, id)));
        u64::from(id) << POSITION_BITS | position_of(namespace, last)
    }

    /// Emits a chunk of each unfinished collection at the step's fragment. Returns false if there
    /// is none.
    fn emit_chunks(&mut self, step: ScanStep, id: u32, emit: &mut dyn FnMut(EffectBytes)) -> bool {
        let (mut chunked, mut has_emitted) = (Vec::new(), false);
        self.shard.scan(step.namespace, step.slot, step.fragment, 0, step.clock, |entry| {
            chunked.extend(Chunked::of(&entry).filter(|_| entry.fragment() == step.fragment));
        });
        for collection in &chunked {
            let target = self.target_of(step, collection);
            emit(match self.shard.next_collection_chunk(target, id, PART_LEN) {
                Chunk::Done => continue,
                Chunk::Lost => self.begin_chunks(step, collection, id),
                Chunk::Elements(it) => {
                    part_of(step, collection, Base::Version(collection.version), &it)
                }
            });
            has_emitted = true;
        }
        has_emitted
    }

    /// Starts the transfer of a collection, and returns the part that creates it without elements.
    fn begin_chunks(&mut self, step: ScanStep, collection: &Chunked, id: u32) -> EffectBytes {
        mark("collection.chunked");
        self.shard.begin_collection_transfer(self.target_of(step, collection), id);
        let nothing = DeltaWriter::new(collection.kind);
        part_of(step, collection, Base::Empty(collection.deadlines), &nothing)
    }

    fn target_of<'k>(&self, step: ScanStep, Chunked { key, .. }: &'k Chunked) -> Target<'k> {
        let key_hash = KeyHash { slot: step.slot, hash: self.log.seed.hash(key) };
        Target { ns: step.namespace, key, key_hash, now: step.clock }
    }

    /// Emits the fill leases of `slot` as one operation.
    fn emit_leases(&self, slot: Slot, clock: UnixTime, emit: &mut dyn FnMut(EffectBytes)) {
        let mut writer = Writer::new(clock);
        for (namespace, hash, grant) in self.log.leases.of_slot(slot) {
            writer.lease(namespace, hash, grant);
        }
        if !writer.is_empty() {
            emit(writer.finish());
        }
    }
}

fn part_of(
    step: ScanStep,
    collection: &Chunked,
    base: Base,
    elements: &DeltaWriter,
) -> EffectBytes {
    let (namespace, key, version) = (step.namespace, &collection.key, collection.version);
    let mut writer = Writer::new(step.clock);
    writer.collection(&CollectionEffect { namespace, key, version, base, delta: elements.delta() });
    writer.finish()
}
