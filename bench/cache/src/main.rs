//! Compares `ringhold::Cache` with other in-process Rust caches: `moka`, `quick_cache` and
//! `foyer-memory`.
//!
//! ```text
//! cargo run --profile dist --manifest-path bench/cache/Cargo.toml -- \
//!     [--traces FOLDER] [--quick] [speed] [hits] [memory]
//! ```
//!
//! It measures the cost of a request ([`speed`]), the hit ratio at an equal limit ([`hits`]), and
//! resident memory relative to the limit ([`memory`]). Tables are printed to standard output.
//!
//! Every cache runs with the default hasher, policy, shard count, allocator and release profile.
//! `--features blocks` selects the allocator that Ringhold's documentation recommends. This package
//! is a separate workspace, so the main build does not include its dependencies.

mod caches;
mod clock;
mod hits;
mod memory;
#[path = "../../../crates/bench/src/hit_ratio/requests.rs"]
#[expect(
    dead_code,
    reason = "shared with `cargo xtask bench hit-ratio`, which uses more of this module"
)]
mod requests;
mod speed;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use caches::Kind;

#[cfg(feature = "blocks")]
#[global_allocator]
static ALLOCATOR: ringhold::memory::BlockAllocator = ringhold::memory::BlockAllocator;

/// A benchmark to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Speed,
    Hits,
    Memory,
}

/// Compares `ringhold::Cache` with other caches.
#[derive(Debug, Parser)]
struct Args {
    /// Benchmarks to run (default: all).
    parts: Vec<Part>,
    /// Directory of request traces (`.xz`, one key number per line) to use instead of generated
    /// requests.
    #[arg(long)]
    traces: Option<PathBuf>,
    /// Run one round and one request sequence, as a smoke test.
    #[arg(long)]
    quick: bool,
    /// Fill one cache and print its memory usage. Used internally, when the program runs itself.
    #[arg(long, hide = true, requires = "value_len")]
    fill: Option<Kind>,
    #[arg(long, hide = true)]
    value_len: Option<usize>,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    if let (Some(kind), Some(value_len)) = (args.fill, args.value_len) {
        return memory::fill(kind, value_len);
    }
    let is_wanted = |part| args.parts.is_empty() || args.parts.contains(&part);
    if is_wanted(Part::Speed) {
        speed::run(if args.quick { 1 } else { 5 })?;
    }
    if is_wanted(Part::Hits) {
        hits::run(args.traces.as_deref(), args.quick)?;
    }
    if is_wanted(Part::Memory) {
        memory::run()?;
    }
    Ok(())
}

/// Formats a number as a 16-digit key.
fn key_of(number: u32) -> [u8; 16] {
    let (mut key, mut left) = ([b'0'; 16], number);
    for digit in key.iter_mut().rev().take(10) {
        *digit += u8::try_from(left % 10).unwrap_or(0);
        left /= 10;
    }
    key
}

/// Returns the median, or NaN if there are no figures.
fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = figures.collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}
