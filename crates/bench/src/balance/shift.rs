//! Measures client latency when the set of hot keys changes.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::ensure;
use ringhold_blackbox::clock::Clock;
use serde_json::{Value, json};

use super::{
    BATCHES, IMBALANCE_MAX, LATENCY_CPU_QUOTA, LoadGenerator, P99_RATIO_MAX, Popularity,
    SAMPLE_TIME, SAMPLES, SETTLE, ThrottledCluster, imbalance,
};
use crate::report::{log_progress, median, verdict};

/// Number of times that the hot keys change.
const SHIFTS: usize = 5;

pub(super) fn measure(binary: &str) -> anyhow::Result<(String, Value)> {
    let clock = Clock::start();
    let throttled = ThrottledCluster::start(binary, &[LATENCY_CPU_QUOTA; 3], clock)?;
    let cluster = throttled.cluster()?;
    cluster.command(&["balancer", "set", "busy=0.001"])?;
    let popularity = Popularity::zipf(0.99);
    let mut offer = LoadGenerator::new(cluster, clock)?;
    let (mut rows, mut ratios, mut imbalances) = (String::new(), Vec::new(), Vec::new());
    let mut before: Option<f64> = None;
    for shift in 0..=SHIFTS {
        let keys = offer.ranked(shift % 3);
        let idx = cluster.map_idx()?;
        offer.run(&popularity, &keys, Duration::from_secs(2))?;
        let uneven = imbalance(cluster)?;
        offer.run(&popularity, &keys, SETTLE)?;
        let p99 = offer.median_p99(&popularity, &keys)?;
        let (even, moved) = (imbalance(cluster)?, cluster.slots_since(idx, "hand-over")?);
        ensure!(
            cluster.slots_since(idx, "failover")? == 0,
            "a node failed over during the measurement"
        );
        log_progress(&format!(
            "imbalance {uneven:.2} to {even:.2}, {moved} slots handed over, p99 {p99:.1} ms"
        ))?;
        imbalances.push(even);
        write!(rows, "| {uneven:.2} | {even:.2} | {moved} | ")?;
        match before.replace(p99) {
            None => writeln!(rows, "| {p99:.1} | |")?,
            Some(before) => {
                ratios.push(p99 / before);
                writeln!(rows, "{before:.1} | {p99:.1} | {:.2} × |", p99 / before)?;
            }
        }
    }
    let (ratio, most) = (median(&ratios), imbalances.iter().copied().fold(0.0, f64::max));
    let text = format!(
        "## Shifting hot keys\n\nThree nodes serve a Zipf 0.99 load, as in `--part load`. Once it \
         is balanced, the most popular keys change to keys that are all on another node. The \
         first row is the initial load and each further row is one shift. *before* and *after* \
         are the imbalance (the busiest node's load divided by its weighted fair share) shortly \
         after the shift and {} s later. The p99 is over batches, {BATCHES} per second, before \
         the shift and after rebalancing. Each p99 is the median of {SAMPLES} samples of {} s. No \
         node or request failed.\n\n| before | after | slots handed over | p99 before, ms | p99 \
         after, ms | ratio |\n|--:|--:|--:|--:|--:|--:|\n{rows}\nMedian p99 ratio: {ratio:.2} × \
         (target ≤ {P99_RATIO_MAX}: {}). Highest imbalance: {most:.2} (target ≤ {IMBALANCE_MAX}: {}).\n\n",
        SETTLE.as_secs(),
        SAMPLE_TIME.as_secs(),
        verdict(ratio <= P99_RATIO_MAX),
        verdict(most <= IMBALANCE_MAX)
    );
    Ok((text, json!({ "p99_ratios": ratios, "levels": imbalances })))
}
