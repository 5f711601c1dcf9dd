//! Measures the keys of this node's primaries in a range of scan positions.
//!
//! The measurement runs on a worker when another node requests it, so its work is bounded, and it
//! holds a shard's read lock for one slot at a time. It does not count as an access to the keys.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_node::commands::keys::keyspace::{FRAGMENT_BITS, ScanPosition};
use ringhold_node::commands::keys::kind_name;
use ringhold_node::compression::Estimate;
use ringhold_shard::access::Access;
use ringhold_store::entry::EntryRef;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Now, UnixTime};
use serde::{Deserialize, Serialize};

use ringhold_client::bodies::{ByteString, KeyMemory, MemoryReport, PrefixMemory, Usage};
use ringhold_server::shared::Shared;

/// The number of bytes after the requested prefix in which a delimiter is found.
const SEGMENT_LEN_MAX: usize = 256;
/// The number of bytes of a key that count as one further step, because it may be copied.
const STEP_LEN: usize = 256;

/// The keys to measure.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) namespace: u16,
    pub(crate) prefix: ByteString,
    /// Not empty.
    pub(crate) delimiter: ByteString,
    /// The scan positions, as cursors.
    pub(crate) range: Range<u64>,
    /// The number of keys and slots after which the node stops, even within the range.
    pub(crate) steps_max: usize,
}

/// The result on one node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) report: MemoryReport,
    /// The first position that was not measured.
    pub(crate) end: u64,
    /// The number of slots before `end` of which the node is the primary.
    pub(crate) slot_count: u64,
}

/// The figures so far.
struct Tally<'a> {
    request: &'a Request,
    steps: usize,
    types: BTreeMap<&'static str, Usage>,
    prefixes: BTreeMap<Vec<u8>, Usage>,
    /// Largest first.
    largest: Vec<KeyMemory>,
    saved_bytes: u64,
    estimate: Estimate,
}

/// Measures the start of the requested range, or all of it.
pub(super) fn measure(shared: &Shared, request: &Request, now: Now) -> Measurement {
    let (types, prefixes, largest, estimate) = Default::default();
    let mut tally = Tally { request, steps: 0, types, prefixes, largest, saved_bytes: 0, estimate };
    let (mut access, namespace) = (Access::each(&shared.shards), NamespaceId(request.namespace));
    let (mut at, mut slot_count) = (request.range.start, 0);
    while let Some(ScanPosition { slot, fragment }) = ScanPosition::of_cursor(at)
        && tally.wants(at)
    {
        let position = |fragment| ScanPosition { slot, fragment }.cursor();
        let rest = access.visit(slot, |shard| {
            let (clock, mut next) = (shard.clock(slot, now), Some(fragment));
            while let Some(from) = next.filter(|from| tally.wants(position(*from))) {
                next = shard.store().scan(namespace, slot, from, 1, clock, |entry| {
                    if position(entry.fragment()) < request.range.end {
                        tally.count(&entry, clock);
                    }
                });
            }
            next
        });
        slot_count += u64::from(rest.is_some());
        at = rest.flatten().map_or_else(|| position(0) + (1 << FRAGMENT_BITS), position);
        tally.steps += 1;
    }
    Measurement { report: tally.into_report(), end: at.min(request.range.end), slot_count }
}

impl Tally<'_> {
    /// Returns whether the measurement goes on at a position.
    const fn wants(&self, position: u64) -> bool {
        position < self.request.range.end && self.steps < self.request.steps_max
    }

    fn count(&mut self, entry: &EntryRef<'_>, clock: UnixTime) {
        let (key, bytes, kind) = (entry.key(), entry.charge(), kind_name(entry.kind()));
        self.steps += 1 + key.len() / STEP_LEN;
        let Some(prefix) = self.request.group_of(key) else { return };
        self.saved_bytes += entry.saved_len() as u64;
        self.estimate.add(entry);
        let deadline = entry.deadlines().hard;
        let usage = Usage { keys: 1, bytes, expiring_keys: deadline.is_some().into() };
        self.types.entry(kind).or_default().add(usage);
        match self.prefixes.get_mut(prefix) {
            Some(group) => group.add(usage),
            None => drop(self.prefixes.insert(prefix.to_vec(), usage)),
        }
        let rank = self.largest.partition_point(|it| it.bytes >= bytes);
        if rank < MemoryReport::LARGEST_MAX {
            let ttl_ms = deadline.map(|it| it.as_millis().saturating_sub(clock.as_millis()));
            let (key, kind) = (ByteString(key.to_vec()), kind.to_owned());
            self.largest.insert(rank, KeyMemory { key, kind, bytes, ttl_ms });
            self.largest.truncate(MemoryReport::LARGEST_MAX);
        }
    }

    fn into_report(self) -> MemoryReport {
        let mut report = MemoryReport {
            largest: self.largest,
            compression_saved_bytes: self.saved_bytes,
            compression_estimated_bytes: self.estimate.saving(),
            ..MemoryReport::default()
        };
        for (kind, usage) in self.types {
            report.total.add(usage);
            report.types.insert(kind.to_owned(), usage);
        }
        let group = |(prefix, usage)| PrefixMemory { prefix: ByteString(prefix), usage };
        report.prefixes.extend(self.prefixes.into_iter().map(group));
        report.trim();
        report
    }
}

impl Request {
    /// Returns the prefix of a key's group, or `None` if the key lacks the requested prefix.
    fn group_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let (ByteString(prefix), ByteString(delimiter)) = (&self.prefix, &self.delimiter);
        let rest = key.strip_prefix(&prefix[..])?;
        let mut windows = rest[..rest.len().min(SEGMENT_LEN_MAX)].windows(delimiter.len().max(1));
        let segment_len = windows.position(|it| it == delimiter).map(|at| at + delimiter.len());
        Some(&key[..prefix.len() + segment_len.unwrap_or(0)])
    }
}
