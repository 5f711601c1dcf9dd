//! Planned cluster changes under client load, which they must not disrupt.

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::client::Protocol;
use crate::clock::Clock;
use crate::cluster::{Cluster, RECOVERY_TIMEOUT, SLOTS};
use crate::load::{Load, Log};
use crate::trial::Trial;

/// Timeout for a cluster operation. It is long because the transfer rate may be throttled.
const OPERATION_TIMEOUT: Duration = RECOVERY_TIMEOUT.saturating_mul(5);
/// Interval between polls of an operation. Each poll costs the node a new connection.
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// A quarter of all replicas: the number that moves when a fourth node is added or removed.
pub const MOVED_REPLICAS_MIN: u64 = 2 * SLOTS / 4;
/// Number of batches, and writes per batch, that preload the cluster: 20 MB in total.
const BATCHES: usize = 20;
const BATCH_LEN: usize = 100;
/// Length of each preloaded value, in bytes.
const VALUE_LEN: usize = 10_000;
const VALUE: &str = "v";
/// A transfer rate, in bytes per second, at which moving a third of the data takes seconds.
const SLOW_RATE: u64 = 4 << 20;
/// How long clients run before and after the change.
const LOAD_MARGIN: Duration = Duration::from_millis(500);

/// A planned change to a three-node cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add a fourth node.
    Add,
    /// Drain the fourth node and keep it in the cluster.
    Drain,
    /// Undo the drain of the fourth node.
    Undrain,
    /// Remove the fourth node permanently.
    Remove,
    /// Stop (SIGTERM) and restart each of the three nodes in turn.
    Restart,
}

/// The measured effect of a change.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// Number of requests that succeeded.
    pub succeeded: u64,
    /// Number of requests rejected as not executed, which are safe to retry.
    pub refused: u64,
    /// Number of requests that were in doubt or got no reply.
    pub failed: u64,
    /// Longest gap between acknowledged writes to any key.
    pub longest_stall: Duration,
    /// Duration of the change.
    pub took: Duration,
    /// Number of slot replicas transferred. `None` for a restart, because a node's event history is
    /// lost when it stops.
    pub moved_replicas: Option<u64>,
}

/// The measured effect of a rebalance.
#[derive(Clone, Copy, Debug)]
pub struct Rebalance {
    /// Number of slot replicas that the dry run planned to move.
    pub planned: u64,
    /// Number of slot replicas transferred after the dry run.
    pub moved: u64,
    /// Number of slot replicas that a second dry run would still move.
    pub left: u64,
    /// The effect on clients.
    pub outcome: Outcome,
}

impl Trial {
    /// Applies a change while clients send HTTP/1.1 requests without retries.
    ///
    /// # Errors
    ///
    /// Fails if the change fails or the history is not linearizable.
    pub fn change(&mut self, change: Change) -> anyhow::Result<Outcome> {
        let before = self.cluster.map_idx()?;
        let (mut outcome, ()) = self.under_load(|it, clock| apply_change(it, clock, change))?;
        if change != Change::Restart {
            outcome.moved_replicas = Some(self.cluster.slots_since(before, "filled")?);
        }
        Ok(outcome)
    }

    /// Changes the weight of the first of three nodes and runs `ringhold rebalance` under the same
    /// load as [`Trial::change`].
    ///
    /// The cluster is preloaded with enough data that the plan can be read before the migration
    /// finishes.
    ///
    /// # Errors
    ///
    /// Fails if the rebalance fails, an entry is lost, or the history is not linearizable.
    pub fn rebalance(&mut self, weight: u8) -> anyhow::Result<Rebalance> {
        let rate = format!("{{\"transfer_rate\":{SLOW_RATE}}}");
        run_operation(&self.cluster, self.clock, "PATCH /v1/cluster", &rate)?;
        batch(
            &self.cluster,
            &|key| json!({ "op": "put", "key": key, "value": VALUE.repeat(VALUE_LEN) }),
        )?;
        let plan_of = |cluster: &Cluster| -> anyhow::Result<(u64, u64)> {
            let text = cluster.command(&["rebalance", "--dry-run", "--json"])?;
            let plan: Value = serde_json::from_str(&text)?;
            plan["index"].as_u64().zip(plan["slots"].as_u64()).context("invalid rebalance plan")
        };
        let (outcome, (idx, planned)) = self.under_load(|cluster, _| {
            let weight = format!("{{\"weight\":{weight}}}");
            cluster.request(0, "PATCH /v1/cluster/nodes/n0", &weight)?;
            let plan = plan_of(cluster)?;
            cluster.command(&["rebalance"])?;
            Ok(plan)
        })?;
        batch(&self.cluster, &|key| json!({ "op": "get", "key": key }))?;
        let (moved, (_, left)) =
            (self.cluster.slots_since(idx, "filled")?, plan_of(&self.cluster)?);
        Ok(Rebalance { planned, moved, left, outcome })
    }

    /// Runs the clients before, during and after `act`.
    fn under_load<T>(
        &mut self,
        act: impl FnOnce(&mut Cluster, Clock) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Outcome, T)> {
        let clock = self.clock;
        let load = Load {
            keys: self.registers.len(),
            addresses: self.cluster.client_addresses(),
            avoided: None,
            protocols: [Protocol::Http; 2],
            clock,
            numbers: &self.numbers,
        };
        let cluster = &mut self.cluster;
        let (done, logs) = load.during(|_| {
            clock.wait(LOAD_MARGIN);
            let begin = clock.now();
            let result = act(cluster, clock)?;
            let took = clock.now() - begin;
            clock.wait(LOAD_MARGIN);
            anyhow::Ok((took, result))
        })?;
        self.check_histories(&logs, &[])?;
        let (took, result) = done?;
        let (longest_stall, moved_replicas) = (Duration::ZERO, None);
        let mut outcome =
            Outcome { succeeded: 0, refused: 0, failed: 0, longest_stall, took, moved_replicas };
        logs.iter().for_each(|log| outcome.add(log));
        Ok((outcome, result))
    }
}

impl Outcome {
    fn add(&mut self, log: &Log) {
        let succeeded = log.operations.iter().filter(|it| it.end.is_some()).count() as u64;
        let in_doubt = log.operations.len() as u64 - succeeded;
        self.succeeded += succeeded;
        self.refused += log.refused;
        self.failed += in_doubt + log.reads_without_reply;
        self.longest_stall =
            log.write_gaps().map(|(_, wait)| wait).fold(self.longest_stall, Duration::max);
    }
}

fn apply_change(cluster: &mut Cluster, clock: Clock, change: Change) -> anyhow::Result<()> {
    const FOURTH: &str = "/v1/cluster/nodes/n3";
    let (line, body) = match change {
        Change::Add => {
            let peer = cluster.add_standby()?;
            ("POST /v1/cluster/nodes".to_owned(), format!("{{\"peer\":\"{peer}\"}}"))
        }
        Change::Drain => (format!("PATCH {FOURTH}"), "{\"drain\":true}".to_owned()),
        Change::Undrain => (format!("PATCH {FOURTH}"), "{\"drain\":false}".to_owned()),
        Change::Remove => (format!("DELETE {FOURTH}"), String::new()),
        Change::Restart => {
            for node in 0..3 {
                cluster.signal(node, Signal::TERM)?;
                cluster.restart(node)?;
                cluster.await_healthy()?;
            }
            return Ok(());
        }
    };
    run_operation(cluster, clock, &line, &body)?;
    if change == Change::Remove {
        cluster.await_exit(3)?;
    }
    Ok(())
}

/// Runs one operation on every preloaded key, in batches, and checks that all succeed.
fn batch(cluster: &Cluster, operation: &dyn Fn(String) -> Value) -> anyhow::Result<()> {
    for number in 0..BATCHES {
        let keys = (0..BATCH_LEN).map(|idx| format!("ballast{number}-{idx}"));
        let body = json!({ "operations": keys.map(operation).collect::<Vec<_>>() });
        let response = cluster.request(number % 3, "POST /v1/batch", &body.to_string())?;
        let results = response["results"].as_array().context("results")?;
        let is_done = |result: &Value| matches!(result["status"].as_u64(), Some(200..300));
        ensure!(results.len() == BATCH_LEN && results.iter().all(is_done), "{response}");
    }
    Ok(())
}

/// Starts a cluster operation on the first node and waits for it to finish.
///
/// # Errors
///
/// Fails if the operation is rejected, fails, or takes more than five minutes.
pub fn run_operation(
    cluster: &Cluster,
    clock: Clock,
    line: &str,
    body: &str,
) -> anyhow::Result<()> {
    let mut operation = cluster.request(0, line, body)?;
    let id = operation["id"].as_str().context("response has no operation id")?.to_owned();
    let state = clock.wait_for(OPERATION_TIMEOUT, || {
        clock.wait(POLL_PERIOD);
        operation = cluster.request(0, &format!("GET /v1/cluster/operations/{id}"), "").ok()?;
        Some(operation["state"].clone()).filter(|state| state != "running")
    });
    ensure!(state == Some(Value::from("done")), "{line}: {operation}");
    Ok(())
}
