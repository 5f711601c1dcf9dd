//! Compares batched and single lookups with a baseline: a hashbrown table of 8-byte references into
//! a log of the same items.

use std::fmt::Write as _;

use anyhow::ensure;
use hashbrown::HashTable;
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Search;
use ringhold_types::entry::Deadlines;
use ringhold_types::prng::Prng;
use serde_json::{Value, json};

use super::{KEY_LEN, VALUE_LEN, key, ns};
use crate::clock::thread_time;
use crate::report::{log_progress, median, verdict};
use crate::shards::{NS, START, Shards};

const ENTRIES: [u32; 2] = [1_000_000, 10_000_000];
/// Number of lookups per round, uniformly distributed over the entries.
const LOOKUPS: usize = 1 << 20;
const BATCH: usize = 16;
const LIMIT: u64 = 8 << 30;
const CORES: usize = 2;
/// Targets for the time ratios: batched to single, and single to hashbrown.
const BATCHED_MAX: f64 = 0.5;
const SINGLE_MAX: f64 = 1.25;
/// Size in bytes of an item header in the baseline's log (flags, key length, value length,
/// version). Matches the engine's header without a TTL.
const HEADER_LEN: usize = 12;

type Key = [u8; KEY_LEN];

/// Measures both table sizes. Returns the report text and its figures.
pub(super) fn run(rounds: usize) -> anyhow::Result<(String, Value)> {
    let mut text = format!(
        "## Lookups\n\n{KEY_LEN} B keys and {VALUE_LEN} B values, {LOOKUPS} uniform lookups per \
         round. Each lookup includes hashing the key and copying the value out. Figures are ns of \
         CPU time per lookup, as medians of {rounds} rounds. Ratios are computed within a round, \
         with their range in parentheses. *hashbrown* is one table of 8-byte entries per shard, \
         over segments with the same items.\n\n| entries | batch of {BATCH} | single | hashbrown \
         | batch / single | target | single / hashbrown | target \
         |\n|--:|--:|--:|--:|--:|---|--:|---|\n"
    );
    let mut figures = Vec::new();
    for entries in ENTRIES {
        let times = measure(entries, rounds)?;
        let of = |idx: usize| times.iter().map(|round| round[idx]).collect::<Vec<f64>>();
        let ratio = |a: usize, b: usize| {
            let mut ratios: Vec<f64> = times.iter().map(|round| round[a] / round[b]).collect();
            ratios.sort_by(f64::total_cmp);
            (median(&ratios), format!("({:.2}–{:.2})", ratios[0], ratios[ratios.len() - 1]))
        };
        let ((batched, batched_spread), (single, single_spread)) = (ratio(0, 1), ratio(1, 2));
        writeln!(
            text,
            "| {entries} | {:.0} | {:.0} | {:.0} | {batched:.2} {batched_spread} | ≤ {BATCHED_MAX}: {} | {single:.2} {single_spread} | ≤ {SINGLE_MAX}: {} |",
            median(&of(0)),
            median(&of(1)),
            median(&of(2)),
            verdict(batched <= BATCHED_MAX),
            verdict(single <= SINGLE_MAX)
        )?;
        log_progress(&format!(
            "lookups, {entries} entries: batch / single {batched:.2}, single / hashbrown \
             {single:.2}"
        ))?;
        figures.push(json!({ "entries": entries, "batched_ns": of(0), "single_ns": of(1), "hashbrown_ns": of(2),
            "batched_ratio": batched, "single_ratio": single }));
    }
    text.push('\n');
    Ok((text, json!(figures)))
}

/// Returns the nanoseconds per lookup for each round: batched, single and hashbrown.
fn measure(entries: u32, rounds: usize) -> anyhow::Result<Vec<[f64; 3]>> {
    let mut shards = Shards::new(LIMIT, CORES)?;
    let mut baseline = Baseline::new(shards.geometry.shards, shards.geometry.seg_len);
    let mut value = [b'v'; VALUE_LEN];
    for number in 0..entries {
        value[..4].copy_from_slice(&number.to_le_bytes());
        let is_stored = shards.put(&key(number), &value, Deadlines::NEVER, START);
        ensure!(is_stored, "a write was rejected");
        baseline.insert(&shards, &key(number), &value);
    }
    let mut prng = Prng::new(3);
    let mut times = Vec::new();
    // The first round is a warm-up. It raises the entries' frequency counters, so that later rounds
    // find them saturated.
    for _ in 0..=rounds {
        let drawn = std::iter::repeat_with(|| prng.below(u64::from(entries)));
        let drawn = drawn.take(LOOKUPS).map(|number| key(u32::try_from(number).unwrap_or(0)));
        let keys: Vec<Key> = drawn.collect();
        let mut out = Vec::with_capacity(BATCH * VALUE_LEN);
        times.push([
            timed(&keys, &mut out, |keys, out| batched(&shards, keys, out))?,
            timed(&keys, &mut out, |keys, out| single(&shards, keys, out))?,
            timed(&keys, &mut out, |keys, out| baseline.lookup_batch(&shards, keys, out))?,
        ]);
    }
    times.remove(0);
    Ok(times)
}

/// Looks up all keys in batches and returns the nanoseconds per key. Fails if a key is missing.
fn timed(
    keys: &[Key],
    out: &mut Vec<u8>,
    mut lookup_batch: impl FnMut(&[Key; BATCH], &mut Vec<u8>),
) -> anyhow::Result<f64> {
    let (batches, _) = keys.as_chunks::<BATCH>();
    let (before, mut bytes) = (thread_time(), 0);
    for batch in batches {
        out.clear();
        lookup_batch(batch, out);
        bytes += out.len();
    }
    let elapsed = ns(thread_time().saturating_sub(before)) as f64;
    ensure!(bytes == batches.len() * BATCH * VALUE_LEN, "a key is missing");
    Ok(elapsed / (batches.len() * BATCH) as f64)
}

fn single(shards: &Shards, keys: &[Key; BATCH], out: &mut Vec<u8>) {
    for key in keys {
        let at = shards.seed.key(key);
        copy(shards.of(at).lookup(NS, key, at, START), out);
    }
}

fn batched(shards: &Shards, keys: &[Key; BATCH], out: &mut Vec<u8>) {
    let ats: [KeyHash; BATCH] = std::array::from_fn(|idx| shards.seed.key(&keys[idx]));
    let mut rows = ats.map(|at| shards.of(at).search(NS, at));
    rows.iter_mut().flat_map(|(_, search)| search).for_each(Search::locate_run);
    rows.iter().flat_map(|(_, search)| search).for_each(Search::prefetch);
    for (probe, search) in &mut rows {
        search.iter().for_each(|search| search.find(probe));
    }
    rows.iter().for_each(|(probe, _)| probe.prefetch());
    for (key, (probe, _)) in keys.iter().zip(&rows) {
        copy(shards.of(probe.key_hash()).finish(probe, key, START), out);
    }
}

#[inline]
fn copy(lookup: Lookup<'_>, out: &mut Vec<u8>) {
    if let Lookup::Hit(entry) = lookup
        && let Some(ValueRef::Bytes(value)) = entry.uncompressed()
    {
        out.extend_from_slice(value);
    }
}

/// The baseline: a hashbrown table and a log per shard. Each table entry packs an item's segment
/// number and offset.
struct Baseline {
    shards: Vec<(HashTable<u64>, Log)>,
    seg_len: usize,
}

/// A log of item segments. New items go into the last segment.
struct Log {
    segs: Vec<Vec<u8>>,
}

impl Log {
    /// Returns the key and value of the item that a table entry refers to.
    #[inline]
    fn item(&self, item_ref: u64) -> (&[u8], &[u8]) {
        let at = usize::try_from(item_ref & 0xFFFF_FFFF).unwrap_or(0);
        let item = &self.segs[usize::try_from(item_ref >> 32).unwrap_or(0)][at..];
        let key_len = usize::from(item[2]);
        let value_len = usize::from(u16::from_le_bytes([item[3], item[4]]));
        let item = &item[HEADER_LEN..];
        (&item[..key_len], &item[key_len..key_len + value_len])
    }
}

impl Baseline {
    fn new(shards: usize, seg_len: usize) -> Self {
        let shard = |_| (HashTable::new(), Log { segs: vec![] });
        Self { shards: (0..shards).map(shard).collect(), seg_len }
    }

    fn insert(&mut self, shards: &Shards, key: &Key, value: &[u8; VALUE_LEN]) {
        let at = shards.seed.key(key);
        let (table, log) = &mut self.shards[shards.geometry.shard_of(at.slot)];
        let len = (HEADER_LEN + KEY_LEN + VALUE_LEN).next_multiple_of(4);
        if log.segs.last().is_none_or(|seg| seg.len() + len > self.seg_len) {
            log.segs.push(Vec::with_capacity(self.seg_len));
        }
        let number = log.segs.len() - 1;
        let seg = &mut log.segs[number];
        let item_ref = (number as u64) << 32 | seg.len() as u64;
        let end = seg.len() + len;
        seg.extend_from_slice(&[0; 2]);
        seg.push(u8::try_from(KEY_LEN).unwrap_or(0));
        seg.extend_from_slice(&u16::try_from(VALUE_LEN).unwrap_or(0).to_le_bytes());
        seg.extend_from_slice(&[0; 7]);
        seg.extend_from_slice(key);
        seg.extend_from_slice(value);
        seg.resize(end, 0);
        table.insert_unique(at.hash, item_ref, |&item_ref| shards.seed.hash(log.item(item_ref).0));
    }

    fn lookup_batch(&self, shards: &Shards, keys: &[Key; BATCH], out: &mut Vec<u8>) {
        for key in keys {
            let at = shards.seed.key(key);
            let (table, log) = &self.shards[shards.geometry.shard_of(at.slot)];
            if let Some(&item_ref) = table.find(at.hash, |&item_ref| log.item(item_ref).0 == key) {
                out.extend_from_slice(log.item(item_ref).1);
            }
        }
    }
}

#[cfg(test)]
mod tests;
