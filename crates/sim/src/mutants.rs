//! Takes each rule of the protocol out in turn, and counts the seeds that the simulator needs to miss it.
//!
//! Only builds with `--cfg ringhold_mutants` have it.

use ringhold_cluster::testing::mutants::{Rule, take_out};

use crate::check::Anomaly;
use crate::runner::run;
use crate::swarm::Overrides;
use crate::system::Entry;

/// When a rule was missed.
#[derive(Clone, Debug)]
pub struct Missed {
    /// Seeds that were run, that one included.
    pub seeds: u64,
    /// What was seen.
    pub anomaly: Anomaly,
}

/// Runs seeds without `rule` until one shows an anomaly that it does not show with the rule; `None`: none does.
#[must_use]
pub fn miss(
    (entry, overrides): (&Entry, &Overrides),
    rule: Rule,
    seeds: core::ops::Range<u64>,
) -> Option<Missed> {
    (1..).zip(seeds).find_map(|(seeds, seed)| {
        take_out(Some(rule));
        let anomaly = run(entry, seed, overrides, false).anomaly;
        take_out(None);
        let anomaly = anomaly.filter(|anomaly| anomaly.kind != "undecided")?;
        run(entry, seed, overrides, false).anomaly.is_none().then_some(Missed { seeds, anomaly })
    })
}
