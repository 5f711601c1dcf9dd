//! Measures evictions when two nodes are about to run out of memory while a third has plenty.

use std::time::Duration;

use anyhow::Context;
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use serde_json::{Value, json};

use super::Clients;
use crate::report::{log_progress, verdict};

/// Memory limit of each node. With two replicas per entry the cluster holds 256 MiB of data, but
/// only 192 MiB if every node holds the same amount.
const NODES: [&str; 3] = ["128MiB", "128MiB", "256MiB"];
const VALUE_LEN: usize = 1000;
/// Number of entries written at full speed. The rest, up to `ENTRIES_TOTAL`, are written at `RATE`
/// per second.
const ENTRIES_INITIAL: usize = 160_000;
const ENTRIES_TOTAL: usize = 200_000;
const RATE: usize = 500;
/// Number of requests per pipeline.
const BATCH: usize = 1000;

/// Fills the cluster slowly, once with the balancer paused and once with it running.
pub(super) fn measure(binary: &str) -> anyhow::Result<(String, Value)> {
    let (without, _) = fill(binary, false)?;
    let (with, moved) = fill(binary, true)?;
    log_progress(&format!("evicted {without} entries without the balancer, {with} with it"))?;
    let text = format!(
        "## Memory\n\nThe nodes have {} of memory. {ENTRIES_INITIAL} entries of {VALUE_LEN} bytes are \
         written at full speed, then {} more at {RATE} per second. That exceeds the capacity of \
         the smaller nodes if all nodes hold the same amount. Each entry is read once at the \
         end.\n\n| | evicted | share | replicas moved | |\n|---|--:|--:|--:|---|\n| balancer \
         paused | {without} | {:.1} % | 0 | |\n| balancer running | {with} | {:.1} % | {moved} | \
         target 0: {} |\n\n",
        NODES.join(", "),
        ENTRIES_TOTAL - ENTRIES_INITIAL,
        percent(without),
        percent(with),
        verdict(with == 0),
    );
    Ok((text, json!({ "without": without, "with": with, "moved": moved })))
}

fn percent(count: usize) -> f64 {
    100.0 * count as f64 / ENTRIES_TOTAL as f64
}

/// Fills a cluster and returns the number of evicted entries and of moved slot replicas.
fn fill(binary: &str, is_balanced: bool) -> anyhow::Result<(usize, u64)> {
    let clock = Clock::start();
    let cluster = Cluster::start(binary, None, &NODES, clock)?;
    if !is_balanced {
        cluster.command(&["balancer", "pause"])?;
    }
    let idx = cluster.map_idx()?;
    let mut clients = Clients::new(&cluster)?;
    for first in (0..ENTRIES_INITIAL).step_by(BATCH) {
        clients.store(first..first + BATCH, VALUE_LEN)?;
    }
    let begin = clock.now();
    for (number, first) in (ENTRIES_INITIAL..ENTRIES_TOTAL).step_by(RATE / 10).enumerate() {
        let due = begin + Duration::from_millis(100) * u32::try_from(number)?;
        clock.wait(due.saturating_sub(clock.now()));
        if number % 10 == 0 {
            clients.refresh_map()?;
        }
        clients.store(first..first + RATE / 10, VALUE_LEN)?;
    }
    let moved = cluster.slots_since(idx, "filled").context("cannot count the moved replicas")?;
    let mut evicted = 0;
    for first in (0..ENTRIES_TOTAL).step_by(BATCH) {
        evicted += BATCH - clients.count(first..first + BATCH)?;
    }
    Ok((evicted, moved))
}
