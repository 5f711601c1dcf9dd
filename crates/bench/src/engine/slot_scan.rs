//! Measures the time to scan one slot in a small store and in a large one.

use std::fmt::Write as _;

use anyhow::ensure;
use ringhold_types::entry::Deadlines;
use ringhold_types::slot::Slot;
use serde_json::{Value, json};

use super::{VALUE_LEN, key, ns};
use crate::clock::thread_time;
use crate::report::{log_progress, median, verdict};
use crate::shards::{NS, START, Shards};

/// Total number of entries in each case. The scanned slot holds the same entries in both, spread
/// evenly over the write order.
const ENTRIES: [u32; 2] = [100_000, 10_000_000];
const IN_SLOT: u32 = 610;
const LIMIT: u64 = 4 << 30;
const CORES: usize = 2;
/// Hash tag of the scanned slot's keys.
const TAG: &str = "{scan}";
const SCANS_PER_ROUND: usize = 20;
/// Number of bytes written between two scans to flush the slot from the CPU caches.
const CACHE_LEN: usize = 64 << 20;
const SCAN_MAX_US: f64 = 100.0;

/// Measures both cases. Returns the report text and its figures.
pub(super) fn run(rounds: usize) -> anyhow::Result<(String, Value)> {
    let mut text = format!(
        "## Slot scan\n\nThe slot holds the same {IN_SLOT} entries in each case. Figures are µs \
         of CPU time for the whole slot, as medians of {} scans. A *cold* scan follows {} MiB of \
         writes to other memory, and a *warm* scan directly follows another scan. *other slots* \
         is the median of one scan each of 100 other slots.\n\n| total entries | cold | warm | \
         other slots | target |\n|--:|--:|--:|--:|---|\n",
        rounds * SCANS_PER_ROUND,
        CACHE_LEN >> 20
    );
    let (mut figures, mut colds) = (Vec::new(), Vec::new());
    for entries in ENTRIES {
        let shards = filled(entries)?;
        let slot = Slot::of_key(TAG.as_bytes());
        let mut other = vec![0u8; CACHE_LEN];
        let (mut cold, mut warm) = (Vec::new(), Vec::new());
        for round in 0..rounds * SCANS_PER_ROUND {
            let mark = u8::try_from(round % 256)?;
            other.iter_mut().step_by(64).for_each(|byte| *byte = mark);
            cold.push(time_scan(&shards, slot, Some(IN_SLOT))?);
            warm.push(time_scan(&shards, slot, Some(IN_SLOT))?);
        }
        ensure!(
            other.iter().step_by(64).all(|&byte| byte == other[0]),
            "the cache-flushing buffer was not written"
        );
        let others = (0..100).filter_map(|number| Slot::new(number * 160 + 1));
        let others = others.map(|slot| time_scan(&shards, slot, None));
        let others = others.collect::<anyhow::Result<Vec<f64>>>()?;
        let (cold, warm, others) = (median(&cold), median(&warm), median(&others));
        let target = format!("≤ {SCAN_MAX_US} µs: {}", verdict(cold <= SCAN_MAX_US));
        writeln!(text, "| {entries} | {cold:.1} | {warm:.1} | {others:.1} | {target} |")?;
        log_progress(&format!("scan, {entries} entries: cold {cold:.1} µs, warm {warm:.1} µs"))?;
        figures.push(
            json!({ "entries": entries, "cold_us": cold, "warm_us": warm, "others_us": others }),
        );
        colds.push(cold);
    }
    writeln!(text, "\nCold scan, large store / small store: {:.2}.\n", colds[1] / colds[0])?;
    Ok((text, json!(figures)))
}

/// Creates a store with about `entries` entries, of which [`IN_SLOT`] are in the tagged slot.
fn filled(entries: u32) -> anyhow::Result<Shards> {
    let mut shards = Shards::new(LIMIT, CORES)?;
    let value = [b'v'; VALUE_LEN];
    let slot = Slot::of_key(TAG.as_bytes());
    let every = entries / IN_SLOT;
    let mut in_slot = 0;
    for number in 0..entries {
        if number % every == 0 && in_slot < IN_SLOT {
            let key = format!("{TAG}{in_slot:026}");
            ensure!(
                shards.put(key.as_bytes(), &value, Deadlines::NEVER, START),
                "a write was rejected"
            );
            in_slot += 1;
        } else if Slot::of_key(&key(number)) != slot {
            ensure!(
                shards.put(&key(number), &value, Deadlines::NEVER, START),
                "a write was rejected"
            );
        }
    }
    ensure!(in_slot == IN_SLOT, "too few entries were written to the slot");
    Ok(shards)
}

/// Scans a whole slot, visiting every value, and returns the CPU time in µs.
fn time_scan(shards: &Shards, slot: Slot, expected: Option<u32>) -> anyhow::Result<f64> {
    let shard = &shards.all[shards.geometry.shard_of(slot)];
    let (mut count, mut bytes) = (0, 0);
    let begin = thread_time();
    let rest = shard.scan(NS, slot, 0, usize::MAX, START, |entry| {
        count += 1;
        bytes += entry.key().len() + entry.value_len();
    });
    let time = ns(thread_time().saturating_sub(begin)) as f64 / 1000.0;
    ensure!(
        rest.is_none() && bytes == count as usize * (32 + VALUE_LEN),
        "the scan was incomplete"
    );
    ensure!(
        expected.is_none_or(|expected| count == expected),
        "the scan found an unexpected number of entries: {count}"
    );
    Ok(time)
}
