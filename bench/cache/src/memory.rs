//! Measures the resident memory of a full cache, relative to its limit and to the keys and values
//! that it holds.
//!
//! Each cache is filled in its own process by Zipf-distributed requests that store the key on a
//! miss. Value lengths vary by 20 % around their mean, so a freed allocation does not fit every new
//! value.

use std::process::Command;

use anyhow::{Context, ensure};
use ringhold_types::prng::Prng;

use crate::caches::Kind;
use crate::key_of;
use crate::requests::Zipf;

const LIMIT: usize = 64 << 20;
/// Total size of all keys and values, as a multiple of the limit.
const FOOTPRINT: usize = 4;
/// Mean number of requests per key.
const REQUESTS_PER_KEY: usize = 2;
const SKEW: f64 = 0.8;
const VALUE_LENS: [usize; 2] = [64, 1024];

/// Fills each cache in a child process and prints the table.
pub(crate) fn run() -> anyhow::Result<()> {
    println!("## Memory, limit {} MiB\n", LIMIT >> 20);
    println!(
        "| values | | resident / limit | resident / keys and values | entries | overhead per \
         entry |"
    );
    println!("|--:|---|--:|--:|--:|--:|");
    for value_len in VALUE_LENS {
        for kind in Kind::CACHES {
            let name = clap::ValueEnum::to_possible_value(&kind)
                .context("cache kind has no flag value")?;
            let output = Command::new(std::env::current_exe()?)
                .args(["--fill", name.get_name(), "--value-len", &value_len.to_string()])
                .output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            print!("| {value_len} B | {} {}", kind.name(), String::from_utf8(output.stdout)?);
        }
    }
    println!();
    Ok(())
}

/// Fills one cache in this process and prints the measured columns of its table row.
pub(crate) fn fill(kind: Kind, value_len: usize) -> anyhow::Result<()> {
    let keys = u32::try_from(FOOTPRINT * LIMIT / (16 + value_len))?;
    let (zipf, mut prng) = (Zipf::new(keys, SKEW), Prng::new(4));
    let value = vec![1; 2 * value_len];
    let len_of = |key: u32| value_len * 4 / 5 + key as usize % (value_len * 2 / 5 + 1);

    let before = resident()?;
    let cache = kind.open(LIMIT)?;
    for _ in 0..REQUESTS_PER_KEY * keys as usize {
        let number = zipf.draw(&mut prng);
        let key = key_of(number);
        if cache.read(&key).is_none() {
            cache.set(&key, &value[..len_of(number)]);
        }
    }
    let taken = (resident()? - before) as f64;

    let found = (0..keys).filter_map(|number| cache.read(&key_of(number)));
    let (count, payload) = found.fold((0, 0), |(count, sum), (len, _)| (count + 1, sum + 16 + len));
    let (of_limit, of_payload) = (taken / LIMIT as f64, taken / payload as f64);
    let overhead = (taken - payload as f64) / f64::from(count);
    println!("| {of_limit:.2} | {of_payload:.2} | {count} | {overhead:.0} B |");
    Ok(())
}

/// Returns the resident memory of this process in bytes.
fn resident() -> anyhow::Result<usize> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("VmRSS")?;
    let kib: usize = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}
