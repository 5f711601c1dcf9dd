//! Mutation testing: disables one protocol rule at a time and counts the seeds that the simulator
//! needs to detect it.
//!
//! This module is compiled only with `--cfg ringhold_mutants`.

use ringhold_cluster::testing::mutants::{Rule, take_out};

use crate::check::Anomaly;
use crate::runner::run;
use crate::swarm::Overrides;
use crate::system::SystemEntry;

/// The detection of a disabled rule.
#[derive(Clone, Debug)]
pub struct Detection {
    /// Number of seeds run, including the one that failed.
    pub seeds: u64,
    /// The anomaly that revealed the missing rule.
    pub anomaly: Anomaly,
}

/// Runs seeds with `rule` disabled until one fails that passes with the rule enabled. Returns
/// `None` if no seed does.
#[must_use]
pub fn detect(
    entry: &SystemEntry,
    overrides: &Overrides,
    rule: Rule,
    seeds: core::ops::Range<u64>,
) -> Option<Detection> {
    (1..).zip(seeds).find_map(|(seeds, seed)| {
        take_out(Some(rule));
        let anomaly = run(entry, seed, overrides, false).anomaly;
        take_out(None);
        let anomaly = anomaly.filter(|anomaly| anomaly.kind != "undecided")?;
        run(entry, seed, overrides, false).anomaly.is_none().then_some(Detection { seeds, anomaly })
    })
}
