//! The problems that only the affected node can see. Health collects them from all nodes.

use std::collections::VecDeque;
use std::time::Duration;

use ringhold_node::state::NodeState;
use ringhold_node::stats::Counter;
use ringhold_types::time::Instant;
use serde::{Deserialize, Serialize};

use crate::cluster::log_writer::DiskProblem;
use crate::shared::Shared;

/// How long a loss of data is reported.
pub(super) const LOSS_REPORT_TIME: Duration = Duration::from_secs(600);
/// The RESP and HTTP errors that the state of the cluster causes, as in `RingholdRequestsFailing`.
const CLUSTER_ERRORS: &str = "TRYAGAIN|INDOUBT|CLUSTERDOWN|NOREPLICAS|not-served|in-doubt|\
                              cluster-down|too-few-copies|too-much-in-flight";
/// Failures count for this many readings, which are a second apart. A request may wait 20 s before
/// it fails, so a shorter window would be empty most of the time.
const READINGS_MAX: usize = 25;
/// Fewer failures are no problem, whatever their share.
const FAILURES_MIN: u64 = 5;

/// The report of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(crate) struct Condition {
    pub(super) disk: Option<DiskProblem>,
    pub(super) lacks_data_dir: bool,
    /// Only the leader knows these, the full nodes and the stuck voters.
    pub(super) undeclared: Vec<String>,
    pub(super) full_nodes: Vec<String>,
    pub(super) stuck_voters: Vec<String>,
    pub(super) lagging_peers: Vec<String>,
    pub(super) is_backing_off: bool,
    /// The values of `--allow-without`.
    pub(super) optional: Vec<String>,
    pub(super) is_failing_requests: bool,
    pub(super) has_lost_writes: bool,
}

impl Condition {
    pub(super) fn of(shared: &Shared, incidents: &Incidents, now: Instant) -> Self {
        let voters = shared.status.voter_status();
        Self {
            disk: voters.disk,
            lacks_data_dir: shared.config.data_dir.is_none(),
            full_nodes: voters.full,
            stuck_voters: voters.stuck,
            lagging_peers: voters.lagging,
            is_backing_off: !voters.backoff.is_zero(),
            undeclared: voters.undeclared,
            optional: shared.config.allow_without.iter().map(ToString::to_string).collect(),
            is_failing_requests: incidents.is_failing_requests(),
            has_lost_writes: incidents.has_lost_writes(now),
        }
    }

    /// Returns this node's report without a request, which a cluster in trouble may not serve.
    pub(crate) fn own(node: &NodeState) -> Option<Self> {
        serde_json::from_slice(&node.telemetry.reporter.get()?.report(b"condition", 0)?).ok()
    }
}

/// A reading of a node's counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    requests: u64,
    failures: u64,
    lost_writes: u64,
}

impl Totals {
    /// Reads the counters of a node whose clients have sent `requests` so far.
    pub(super) fn of(node: &NodeState, requests: u64) -> Self {
        let http = node.telemetry.http_errors();
        let is_counted = |code: &str| CLUSTER_ERRORS.split('|').any(|it| it == code);
        let resp = node.stats.errors().filter(|it| is_counted(it.0)).map(|it| it.1);
        let failures = http.iter().filter(|it| is_counted(it.0)).map(|it| *it.1).chain(resp).sum();
        Self { requests, failures, lost_writes: node.stats.sum(Counter::TransactionWritesLost) }
    }
}

/// The recent failures of a node.
#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// Oldest first.
    readings: VecDeque<Totals>,
    write_lost_at: Option<Instant>,
}

impl Incidents {
    pub(super) fn record(&mut self, now: Instant, totals: Totals) {
        if totals.lost_writes > self.readings.back().map_or(0, |it| it.lost_writes) {
            self.write_lost_at = Some(now);
        }
        if self.readings.len() == READINGS_MAX {
            self.readings.pop_front();
        }
        self.readings.push_back(totals);
    }

    /// Returns whether more than 1% of the recent requests failed, and of the latest ones too.
    fn is_failing_requests(&self) -> bool {
        let Some(last) = self.readings.back() else { return false };
        let mut spans = self.readings.iter().map(|first| {
            (
                last.failures.saturating_sub(first.failures),
                last.requests.saturating_sub(first.requests),
            )
        });
        // The problem is over after two seconds with many requests and no failure.
        let is_over = spans
            .clone()
            .rev()
            .skip(2)
            .any(|(failures, requests)| failures == 0 && requests >= 100);
        !is_over
            && spans
                .any(|(failures, requests)| failures >= FAILURES_MIN && failures > requests / 100)
    }

    fn has_lost_writes(&self, now: Instant) -> bool {
        self.write_lost_at.is_some_and(|at| now.since(at) < LOSS_REPORT_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_until_they_are_old_or_requests_succeed_again() {
        for (readings, is_failing) in [
            (vec![(30, 21)], true),
            (vec![(4, 4)], false),
            (vec![(10_000, 99)], false),
            (vec![(30, 21); 20], true),
            (vec![(30, 21); READINGS_MAX], false),
            (vec![(30, 21), (100, 21), (200, 21)], false),
        ] {
            let mut incidents = Incidents::default();
            for &(requests, failures) in [(0, 0)].iter().chain(&readings) {
                incidents.record(Instant(0), Totals { requests, failures, lost_writes: 0 });
            }
            assert_eq!(incidents.is_failing_requests(), is_failing, "{readings:?}");
        }
    }

    #[test]
    fn lost_write_is_reported_for_ten_minutes() {
        let (mut incidents, end) = (Incidents::default(), Instant(0).after(LOSS_REPORT_TIME));
        for now in [Instant(0), end] {
            incidents.record(now, Totals { lost_writes: 1, ..Totals::default() });
            assert_eq!(incidents.has_lost_writes(now), now < end);
        }
    }
}
