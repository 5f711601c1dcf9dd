//! `ringhold::Cache` beside other caches of Rust programs: `moka`, `quick_cache` and `foyer-memory`.
//!
//! ```text
//! cargo run --release --manifest-path bench/cache/Cargo.toml -- [--traces FOLDER] [--quick] [speed] [hits] [memory]
//! ```
//!
//! Three questions: what a request costs ([`speed`]), how many requests hit at an equal limit ([`hits`]), and what is really
//! resident of what the limit says ([`memory`]). Tables go to the standard output; bench/record has the answers.
//!
//! Everybody has what users get who change nothing: the default hasher, policy, number of shards, allocator and release profile.
//! With `--features blocks` the allocator is the one that Ringhold's documentation advises.
//! The package is a workspace of its own, so that nothing else is built with its dependencies.

mod caches;
mod clock;
mod hits;
mod memory;
#[path = "../../../crates/bench/src/hit_ratio/requests.rs"]
#[expect(
    dead_code,
    reason = "the same requests as `cargo xtask bench hit-ratio`, which uses more of it"
)]
mod requests;
mod speed;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use caches::Kind;

#[cfg(feature = "blocks")]
#[global_allocator]
static ALLOCATOR: ringhold::memory::BlockAllocator = ringhold::memory::BlockAllocator;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Speed,
    Hits,
    Memory,
}

/// Compares `ringhold::Cache` with other caches.
#[derive(Debug, Parser)]
struct Args {
    /// What to measure; all of it if nothing is named.
    parts: Vec<Part>,
    /// A folder of request traces (`.xz`, one number a line), instead of the generated requests.
    #[arg(long)]
    traces: Option<PathBuf>,
    /// One round, and one sequence of requests: to see that it works.
    #[arg(long)]
    quick: bool,
    /// Fills one cache and prints what it takes: how this program calls itself.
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

/// The key of a number: 16 digits.
fn key_of(number: u32) -> [u8; 16] {
    let (mut key, mut left) = ([b'0'; 16], number);
    for digit in key.iter_mut().rev().take(10) {
        *digit += u8::try_from(left % 10).unwrap_or(0);
        left /= 10;
    }
    key
}

/// The middle one of some figures.
fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = figures.collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}
