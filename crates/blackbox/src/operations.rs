//! What an operator does with a running cluster, while clients work that a planned change must not disturb.

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::client::Protocol;
use crate::clock::Clock;
use crate::cluster::{Cluster, HEAL_MAX, SLOTS};
use crate::load::{Load, Log};
use crate::trial::Trial;

/// An operation is waited for so long: it may have been told to be slow.
const OPERATION_MAX: Duration = HEAL_MAX.saturating_mul(5);
/// Between two questions for its state, each of which is a connection that the node has to serve.
const ASK_PERIOD: Duration = Duration::from_millis(100);
/// A fourth of all copies: what the fourth node gets, and gives back.
pub const COPIES_MIN: u64 = 2 * SLOTS / 4;
/// Entries that are there when slots move, as batches and operations of each: 20 MB with those below.
const BATCHES: usize = 20;
const BATCH_LEN: usize = 100;
/// The bytes of each value.
const VALUE_LEN: usize = 10_000;
const VALUE: &str = "v";
/// Bytes a second with which it takes seconds to move a third of that.
const SLOW_RATE: u64 = 4 << 20;
/// Clients work for so long before and after the change.
const AROUND: Duration = Duration::from_millis(500);

/// A planned change of a cluster of three nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A fourth node is added.
    Add,
    /// The fourth node is drained, and stays.
    Drain,
    /// It takes data again.
    Undrain,
    /// It is removed for good.
    Remove,
    /// Each of three nodes is stopped (SIGTERM) and started again, one after another.
    Restart,
}

/// What came of a change.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// Requests answered as they should be.
    pub answered: u64,
    /// Requests answered as not executed: they can be sent again.
    pub refused: u64,
    /// Requests in doubt or without an answer.
    pub failed: u64,
    /// The longest time in which a key had no write acknowledged.
    pub longest: Duration,
    /// How long the change took.
    pub took: Duration,
    /// Copies of slots that nodes were sent; of a restart nobody knows, for events end with the node that tells them.
    pub copies: Option<u64>,
}

/// What came of a rebalance.
#[derive(Clone, Copy, Debug)]
pub struct Rebalance {
    /// Copies of slots that it was to move, by what it said beforehand.
    pub planned: u64,
    /// Copies of slots that nodes were sent after that.
    pub moved: u64,
    /// Copies of slots that it would still move.
    pub left: u64,
    /// What clients noticed.
    pub outcome: Outcome,
}

impl Trial {
    /// Makes a change while clients work over HTTP/1.1, each request sent once.
    ///
    /// # Errors
    ///
    /// When the change is not made, or what clients saw is not linearizable.
    pub fn change(&mut self, change: Change) -> anyhow::Result<Outcome> {
        let before = self.cluster.map_idx()?;
        let (mut outcome, ()) = self.while_clients_work(|it, clock| make(it, clock, change))?;
        if change != Change::Restart {
            outcome.copies = Some(self.cluster.slots_since(before, "filled")?);
        }
        Ok(outcome)
    }

    /// Gives the first of three nodes another weight, and has `ringhold rebalance` carry it through while clients work as in
    /// [`Trial::change`]. So much data is there that the plan can be read before it is done.
    ///
    /// # Errors
    ///
    /// When it is not, an entry is lost, or what clients saw is not linearizable.
    pub fn rebalance(&mut self, weight: u8) -> anyhow::Result<Rebalance> {
        let rate = format!("{{\"transfer_rate\":{SLOW_RATE}}}");
        operate(&self.cluster, self.clock, "PATCH /v1/cluster", &rate)?;
        batch(
            &self.cluster,
            &|key| json!({ "op": "put", "key": key, "value": VALUE.repeat(VALUE_LEN) }),
        )?;
        let plan_of = |cluster: &Cluster| -> anyhow::Result<(u64, u64)> {
            let text = cluster.command(&["rebalance", "--dry-run", "--json"])?;
            let plan: Value = serde_json::from_str(&text)?;
            plan["index"].as_u64().zip(plan["slots"].as_u64()).context("a plan")
        };
        let (outcome, (idx, planned)) = self.while_clients_work(|cluster, _| {
            let weight = format!("{{\"weight\":{weight}}}");
            cluster.ask(0, "PATCH /v1/cluster/nodes/n0", &weight)?;
            let plan = plan_of(cluster)?;
            cluster.command(&["rebalance"])?;
            Ok(plan)
        })?;
        batch(&self.cluster, &|key| json!({ "op": "get", "key": key }))?;
        let (moved, (_, left)) =
            (self.cluster.slots_since(idx, "filled")?, plan_of(&self.cluster)?);
        Ok(Rebalance { planned, moved, left, outcome })
    }

    /// Has clients work before, while and after `act` does something to the cluster.
    fn while_clients_work<T>(
        &mut self,
        act: impl FnOnce(&mut Cluster, Clock) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Outcome, T)> {
        let clock = self.clock;
        let load = Load {
            keys: self.registers.len(),
            doors: self.cluster.doors(),
            avoided: None,
            protocols: [Protocol::Http; 2],
            clock,
            numbers: &self.numbers,
        };
        let cluster = &mut self.cluster;
        let (done, logs) = load.during(|_| {
            clock.wait(AROUND);
            let begin = clock.now();
            let given = act(cluster, clock)?;
            let took = clock.now() - begin;
            clock.wait(AROUND);
            anyhow::Ok((took, given))
        })?;
        self.judge(&logs, &[])?;
        let (took, given) = done?;
        let (longest, copies) = (Duration::ZERO, None);
        let mut outcome = Outcome { answered: 0, refused: 0, failed: 0, longest, took, copies };
        logs.iter().for_each(|log| outcome.add(log));
        Ok((outcome, given))
    }
}

impl Outcome {
    fn add(&mut self, log: &Log) {
        let answered = log.operations.iter().filter(|it| it.end.is_some()).count() as u64;
        let in_doubt = log.operations.len() as u64 - answered;
        self.answered += answered;
        self.refused += log.refused;
        self.failed += in_doubt + log.unanswered;
        self.longest = log.waits().map(|(_, wait)| wait).fold(self.longest, Duration::max);
    }
}

fn make(cluster: &mut Cluster, clock: Clock, change: Change) -> anyhow::Result<()> {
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
                cluster.await_whole()?;
            }
            return Ok(());
        }
    };
    operate(cluster, clock, &line, &body)?;
    if change == Change::Remove {
        cluster.await_end(3)?;
    }
    Ok(())
}

/// Does one operation on each of many keys, and sees that all succeed.
fn batch(cluster: &Cluster, operation: &dyn Fn(String) -> Value) -> anyhow::Result<()> {
    for number in 0..BATCHES {
        let keys = (0..BATCH_LEN).map(|idx| format!("ballast{number}-{idx}"));
        let body = json!({ "operations": keys.map(operation).collect::<Vec<_>>() });
        let answer = cluster.ask(number % 3, "POST /v1/batch", &body.to_string())?;
        let results = answer["results"].as_array().context("results")?;
        let is_done = |result: &Value| matches!(result["status"].as_u64(), Some(200..300));
        ensure!(results.len() == BATCH_LEN && results.iter().all(is_done), "{answer}");
    }
    Ok(())
}

/// Asks the first node for an operation, and waits for its end.
///
/// # Errors
///
/// When it is refused, fails, or takes more than a minute.
pub fn operate(cluster: &Cluster, clock: Clock, line: &str, body: &str) -> anyhow::Result<()> {
    let mut operation = cluster.ask(0, line, body)?;
    let id = operation["id"].as_str().context("an operation")?.to_owned();
    let state = clock.wait_for(OPERATION_MAX, || {
        clock.wait(ASK_PERIOD);
        operation = cluster.ask(0, &format!("GET /v1/cluster/operations/{id}"), "").ok()?;
        Some(operation["state"].clone()).filter(|state| state != "running")
    });
    ensure!(state == Some(Value::from("done")), "{line}: {operation}");
    Ok(())
}
