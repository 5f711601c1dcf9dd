//! Measures the cost of a request when the whole data set fits in the cache.
//!
//! Each cache is filled once. The caches then run the same pregenerated requests (Zipf-distributed
//! keys, exponent 0.99), in a different order each round. Ratios are computed within a round, and
//! the table shows their medians.

use std::time::Duration;

use anyhow::ensure;
use ringhold_types::prng::Prng;

use crate::caches::{Cache, Kind};
use crate::clock::{Cost, process_cost};
use crate::requests::Zipf;
use crate::{key_of, median};

const KEYS: u32 = 400_000;
const SKEW: f64 = 0.99;
/// Cache limit in bytes, large enough for every cache to hold all keys.
const LIMIT: usize = 2 << 30;
/// Number of pregenerated requests. Each thread starts at a different offset.
const DRAWN: usize = 1 << 20;
/// Number of requests per cache and round, summed over all threads.
const REQUESTS: usize = 1 << 19;
const VALUE_LENS: [usize; 2] = [64, 1024];
const WRITES_PERCENT: [u64; 2] = [5, 30];
const THREADS: [usize; 3] = [1, 2, 4];

struct Request {
    key: [u8; 16],
    is_write: bool,
}

/// Runs the benchmark and prints the table.
pub(crate) fn run(rounds: usize) -> anyhow::Result<()> {
    println!(
        "## Speed\n\n| values | writes | threads | | {} |",
        Kind::ALL.map(Kind::name).join(" | ")
    );
    println!("|--:|--:|--:|---|{}", "--:|".repeat(Kind::ALL.len()));
    for value_len in VALUE_LENS {
        let caches = Kind::ALL.map(|kind| filled(kind, value_len));
        let caches = caches.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        for percent in WRITES_PERCENT {
            let requests = drawn(percent);
            for threads in THREADS {
                let costs: Vec<Vec<Cost>> = (0..rounds)
                    .map(|round| run_round(&caches, &requests, value_len, threads, round))
                    .collect();
                let case = format!("| {value_len} B | {percent} % | {threads} |");
                println!("{case} CPU time {}", row(&costs, |cost| cost.cpu));
                println!("{case} wall time {}", row(&costs, |cost| cost.wall));
            }
        }
    }
    println!();
    Ok(())
}

fn filled(kind: Kind, value_len: usize) -> anyhow::Result<Box<dyn Cache>> {
    let cache = kind.open(LIMIT)?;
    let mut value = vec![0; value_len];
    for key in (0..KEYS).map(key_of) {
        value[0] = key[15];
        cache.set(&key, &value);
    }
    let count = (0..KEYS).filter(|&number| cache.read(&key_of(number)).is_some()).count();
    ensure!(count == KEYS as usize, "{} has {count} of {KEYS} entries", kind.name());
    Ok(cache)
}

fn drawn(writes_percent: u64) -> Vec<Request> {
    let (zipf, mut prng) = (Zipf::new(KEYS, SKEW), Prng::new(3));
    let request = |_| {
        let key = key_of(zipf.draw(&mut prng));
        Request { key, is_write: prng.chance(writes_percent, 100) }
    };
    (0..DRAWN).map(request).collect()
}

/// Runs one round and returns the costs in the order of `caches`.
fn run_round(
    caches: &[Box<dyn Cache>],
    requests: &[Request],
    value_len: usize,
    threads: usize,
    round: usize,
) -> Vec<Cost> {
    let mut costs = vec![Cost { cpu: Duration::ZERO, wall: Duration::ZERO }; caches.len()];
    for position in 0..caches.len() {
        // Alternate the direction and rotate the starting cache from round to round.
        let step = if round.is_multiple_of(2) { position } else { caches.len() - 1 - position };
        let at = (round + step) % caches.len();
        costs[at] = process_cost(|| {
            std::thread::scope(|scope| {
                for thread in 0..threads {
                    let (before, after) = requests.split_at(thread * requests.len() / threads);
                    let mine = after.iter().chain(before).take(REQUESTS / threads);
                    scope.spawn(|| serve(&*caches[at], mine, value_len));
                }
            });
        });
    }
    costs
}

fn serve<'r>(cache: &dyn Cache, requests: impl Iterator<Item = &'r Request>, value_len: usize) {
    let mut value = vec![0; value_len];
    for Request { key, is_write } in requests {
        if *is_write {
            value[0] = key[15];
            cache.set(key, &value);
        } else {
            assert_eq!(
                cache.read(key),
                Some((value_len, key[15])),
                "a read returns the stored value"
            );
        }
    }
}

/// Formats the first cache's nanoseconds per request, followed by each other cache's ratio to it.
fn row(rounds: &[Vec<Cost>], of: impl Fn(&Cost) -> Duration) -> String {
    let nanos = median(rounds.iter().map(|costs| of(&costs[0]).as_secs_f64() * 1e9));
    let mut text = format!("| {:.0} ns |", nanos / REQUESTS as f64);
    for at in 1..Kind::ALL.len() {
        let ratios = rounds.iter().map(|costs| of(&costs[at]).div_duration_f64(of(&costs[0])));
        text += &format!(" {:.2} |", median(ratios));
    }
    text
}
