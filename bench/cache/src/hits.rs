//! Compares hit ratios at an equal limit, set to a fraction of the total size of all keys and
//! values.
//!
//! A miss stores the key. Value sizes follow Facebook's ETC distribution (mean 329 B) and are drawn
//! once per key. Ringhold needs at least 8 MiB, and few traces have enough keys to make that a
//! small fraction, so a trace is repeated with shifted keys until it does. The first quarter of the
//! requests is warm-up.

use std::path::Path;
use std::time::Duration;

use crate::caches::{Cache, Kind};
use crate::clock::thread_time;
use crate::requests::{Replay, Requests, VALUE_LEN_CUT, value_len};
use crate::{key_of, median};

/// Cache limits, as percentages of the total size of all keys and values.
const PERCENTS: [usize; 2] = [5, 10];
/// Smallest limit that `ringhold::Cache` accepts, in bytes.
const LIMIT_MIN: usize = 8 << 20;
/// [`Requests::for_budget`] repeats a trace until its entries total this multiple of the budget.
const FOOTPRINT: usize = 3;
const CACHES: usize = Kind::CACHES.len();

#[derive(Clone, Copy, Default)]
struct Outcome {
    hits_percent: f64,
    /// CPU time of all requests.
    time: Duration,
}

/// Replays every trace and prints one table per limit.
pub(crate) fn run(traces: Option<&Path>, is_quick: bool) -> anyhow::Result<()> {
    let mut sources = match traces {
        Some(folder) => Requests::read_folder(folder)?,
        None => Requests::generated(),
    };
    sources.truncate(if is_quick { 1 } else { usize::MAX });
    for percent in PERCENTS {
        println!("## Hit ratio with a limit of {percent} % of the data set\n");
        println!("| requests | limit, MiB | {} |", Kind::CACHES.map(Kind::name).join(" | "));
        println!("|---|--:|{}", "--:|".repeat(CACHES));
        let mut rows = Vec::new();
        for source in &sources {
            let (replay, limit) = scaled(source, percent);
            let outcomes = replayed(&replay, limit)?;
            let cells = outcomes.map(|outcome| format!("{:.2}", outcome.hits_percent)).join(" | ");
            println!("| {} | {:.1} | {cells} |", source.name, limit as f64 / f64::from(1 << 20));
            rows.push(outcomes);
        }
        let mean = |at: usize| {
            rows.iter().map(|row| row[at].hits_percent).sum::<f64>() / rows.len() as f64
        };
        let time =
            |at: usize| median(rows.iter().map(|row| row[at].time.div_duration_f64(row[0].time)));
        let cells = |of: &dyn Fn(usize) -> f64| {
            (0..CACHES).map(|at| format!(" {:.2} |", of(at))).collect::<String>()
        };
        println!("| **mean** | |{}", cells(&mean));
        println!("| CPU time, median ratio | |{}\n", cells(&time));
    }
    Ok(())
}

/// Scales a trace until `percent` of its total size reaches the minimum limit. Returns the scaled
/// trace and that limit.
fn scaled(source: &Requests, percent: usize) -> (Replay, usize) {
    let mut wanted = LIMIT_MIN * 100 / percent;
    loop {
        let replay = source.for_budget((wanted / FOOTPRINT) as u64);
        let mut is_used = vec![false; replay.count as usize];
        replay.keys.iter().for_each(|&key| is_used[key as usize] = true);
        let used = (0..replay.count).filter(|&key| is_used[key as usize]);
        let bytes: usize = used.map(|key| key_of(key).len() + len_of(key)).sum();
        let limit = bytes * percent / 100;
        if limit >= LIMIT_MIN {
            return (replay, limit);
        }
        wanted += wanted / 4;
    }
}

/// Replays the trace against every cache, each on its own thread.
fn replayed(replay: &Replay, limit: usize) -> anyhow::Result<[Outcome; CACHES]> {
    let mut outcomes = [Outcome::default(); CACHES];
    std::thread::scope(|scope| -> anyhow::Result<()> {
        for (kind, outcome) in Kind::CACHES.into_iter().zip(&mut outcomes) {
            let cache = kind.open(limit)?;
            scope.spawn(move || *outcome = replay_one(replay, &*cache));
        }
        Ok(())
    })?;
    Ok(outcomes)
}

fn replay_one(replay: &Replay, cache: &dyn Cache) -> Outcome {
    let start = thread_time();
    let mut value = vec![0; VALUE_LEN_CUT];
    let (warm, mut hits) = (replay.keys.len() / 4, 0);
    for (at, &number) in replay.keys.iter().enumerate() {
        let key = key_of(number);
        if cache.read(&key).is_some() {
            hits += usize::from(at >= warm);
        } else {
            value[0] = key[15];
            cache.set(&key, &value[..len_of(number)]);
        }
    }
    let hits_percent = hits as f64 * 100.0 / (replay.keys.len() - warm) as f64;
    Outcome { hits_percent, time: thread_time() - start }
}

/// Returns the length of a key's value in bytes.
fn len_of(key: u32) -> usize {
    usize::try_from(value_len(key)).unwrap_or(VALUE_LEN_CUT)
}
