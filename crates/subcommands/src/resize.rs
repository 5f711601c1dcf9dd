//! `ringhold cluster resize`: prepares and finishes a change in the number of nodes, for an
//! orchestrator that numbers them from 0 and stops the highest numbers.
//!
//! The surplus nodes are drained instead of removed. A removed node exits, so the orchestrator
//! would restart it, and its name would later return as a standby. A drained node keeps running,
//! hands over its vote on SIGTERM, and is active when it starts again.
//!
//! Every step follows from the cluster map, so the command can be repeated after an interruption.

mod capacity;
mod drain;

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use ringhold_client::bodies::{
    Cluster, ClusterNode, HealthStatus, Namespaces, Operations, Overview, Verbatim,
};
use serde_json::json;

use crate::bench::clock;
use crate::client::{Client, ClientArgs, Effect, encoded};
use crate::format::escaped;
use crate::node_table::has_left;
use crate::{Exit, print_stderr, print_stdout};

/// Interval between polls of the cluster.
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// Timeout of the first request, which is all that an unreachable cluster adds to a plain upgrade.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The cluster map without its slots.
const MAP_PATH: &str = "/v1/cluster?slots=false";
const UNREACHABLE: &str = "the cluster must be running, and accept these TLS settings and password";
const EVICTION_REMEDY: &str = "or pass --allow-eviction (resize.allowEviction in the Helm chart)";
/// The health problems that do not endanger a migration.
const HARMLESS_PROBLEMS: &[&str] = &[
    "backup-failed",
    "backup-overdue",
    "certificate-expiring",
    "connections-low",
    "data-lost",
    "failover-backoff",
    "memory-low",
    "no-data-dir",
    "no-snapshots",
    "protection-optional",
    "quota-low",
    "restore-failed",
    "settings-differ",
    "write-log-space",
];

/// The flags of `cluster resize`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ResizeArgs {
    /// Number of nodes to keep; lower numbers are added if they are drained, and the others are
    /// drained
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,
    /// Start of the node names, which end with a number from 0, such as cache- for cache-0
    #[arg(long, value_name = "TEXT")]
    prefix: String,
    /// Previous number of nodes; an unreachable cluster is only a warning if this is at most COUNT
    #[arg(long, env = "RINGHOLD_RESIZE_FROM", value_name = "NUMBER")]
    from: Option<u16>,
    /// Without --from, only warn about an unreachable cluster, as before its installation
    #[arg(long)]
    if_running: bool,
    /// Drain even if the remaining nodes must evict entries
    #[arg(long)]
    allow_eviction: bool,
    /// Seconds to wait for a healthy cluster before a drain
    // The default outlasts an old address in a resolver's cache, which is commonly kept for 30 s.
    #[arg(long, value_name = "SECONDS", default_value_t = 45)]
    wait: u32,
    /// Seconds without a moved slot after which the drain is undone; must exceed --rebuild-delay
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    stall_timeout: u32,
    /// Instead of draining, wait this long for nodes to start and stop, and add those that start as
    /// standbys; a timeout is only a warning
    #[arg(long, value_name = "SECONDS")]
    finish: Option<u32>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold cluster resize`.
pub(crate) fn run(args: &ResizeArgs) -> anyhow::Result<Exit> {
    let outcome = match args.finish {
        Some(seconds) => retry(seconds, || args.finish_once()),
        None if args.is_shrinking()? => Ok(args.shrink()?),
        None => args.probe().and_then(|cluster| args.activate_kept(&cluster)),
    };
    if let Err(error) = &outcome {
        print_stderr(&format!("warning: {error:#}"));
    }
    print_stdout(match (args.client.json, outcome.is_ok()) {
        (true, is_done) => format!("{}\n", json!({ "done": is_done })),
        (false, true) => "done\n".to_owned(),
        (false, false) => "skipped: check `ringhold node list` once the nodes run\n".to_owned(),
    })
}

impl ResizeArgs {
    fn number_of(&self, node: &ClusterNode) -> Option<u16> {
        node.name.strip_prefix(&self.prefix)?.parse().ok()
    }

    fn is_kept(&self, node: &ClusterNode) -> bool {
        self.number_of(node).is_some_and(|number| number < self.count)
    }

    fn is_surplus(&self, node: &ClusterNode) -> bool {
        self.number_of(node).is_some_and(|number| number >= self.count)
    }

    fn surplus<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a ClusterNode> {
        nodes(cluster).filter(|it| self.is_surplus(it) && !has_left(it))
    }

    /// Returns the data nodes after the change, including those with other names.
    fn remaining<'a>(&self, cluster: &'a Cluster) -> Vec<&'a ClusterNode> {
        let live = nodes(cluster).filter(|it| it.alive && !self.is_surplus(it));
        live.filter(|it| self.is_kept(it) || it.state == "active").collect()
    }

    fn probe(&self) -> anyhow::Result<Cluster> {
        let client = Client::new(&self.client)?.with_timeout(PROBE_TIMEOUT);
        client.get_json(MAP_PATH).context(UNREACHABLE)
    }

    /// Returns whether a node refuses the credentials, which shows that the cluster runs.
    fn is_denied(&self) -> bool {
        let client = Client::new(&self.client).map(|it| it.with_timeout(PROBE_TIMEOUT));
        client.is_ok_and(|it| matches!(it.status_of(MAP_PATH), Some(401 | 403)))
    }

    fn is_shrinking(&self) -> anyhow::Result<bool> {
        if self.from > Some(self.count) {
            return Ok(true);
        }
        let cluster = if self.from.is_some() || self.if_running && !self.is_denied() {
            let Ok(cluster) = self.probe() else { return Ok(false) };
            cluster
        } else {
            retry(self.wait, || self.probe())?
        };
        self.check_prefix(&cluster)?;
        Ok(self.surplus(&cluster).any(|it| it.alive && has_data(it)))
    }

    fn check_prefix(&self, cluster: &Cluster) -> anyhow::Result<()> {
        ensure!(
            nodes(cluster).any(|it| self.number_of(it).is_some()),
            "no node is named {} and a number: check --prefix",
            self.prefix
        );
        Ok(())
    }

    fn is_drained(&self, cluster: &Cluster) -> bool {
        !self.surplus(cluster).any(has_data) && cluster.degraded == 0
    }

    fn shrink(&self) -> anyhow::Result<()> {
        let refusal = || format!("cannot shrink to {}, so nothing was changed", self.count);
        let (cluster, overview) = retry(self.wait, || self.check_health()).with_context(refusal)?;
        if self.surplus(&cluster).next().is_none() {
            return Ok(());
        }
        let has_begun = self.surplus(&cluster).all(|it| it.state != "active");
        if has_begun && !self.allow_eviction {
            print_stderr(
                "warning: the drain began earlier: see ringhold_displaced_entries_total for any \
                 evictions until now",
            );
        }
        match self.check_capacity(&cluster, &overview) {
            // These drains would continue after a mere refusal.
            Err(cause) if has_begun => return Err(self.undo(&cluster, cause)),
            outcome => outcome.with_context(refusal)?,
        }
        let before = self.loss_counts(&cluster).with_context(refusal)?;
        self.activate_kept(&cluster)?;
        self.drain_surplus(&before)
    }

    /// Returns the state of the cluster if it is healthy enough to shrink.
    fn check_health(&self) -> anyhow::Result<(Verbatim<Cluster>, Overview)> {
        let client = Client::new(&self.client)?;
        let cluster: Verbatim<Cluster> = client.get_json("/v1/cluster").context(UNREACHABLE)?;
        let overview: Overview = client.get_json("/v1/cluster/overview")?;
        self.check_prefix(&cluster)?;
        // If the map is current, nodes that never joined or have died without data can be given up.
        let is_finished = self.surplus(&cluster).next().is_none()
            || self.is_drained(&cluster) && self.check_kept(&cluster).is_ok();
        let is_critical = overview.health.status == HealthStatus::Critical;
        if is_finished && !is_critical {
            return Ok((cluster, overview));
        }
        // A drain that waits for room must get to the check of the capacity, which undoes it.
        let has_begun = self.surplus(&cluster).all(|it| it.state != "active");
        let all = overview.health.problems.iter();
        let mut problems = all.filter(|it| !has_begun || it.code != "no-room");
        if let Some(it) = problems.find(|it| !HARMLESS_PROBLEMS.contains(&it.code.as_str())) {
            bail!("the cluster is unhealthy: {} {}", escaped(&it.summary), escaped(&it.remedy));
        }
        if let Some(name) = overview.unreported.first() {
            bail!("node {} does not report its memory use", escaped(name));
        }
        self.check_kept(&cluster)?;
        Ok((cluster, overview))
    }

    fn check_kept(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for number in 0..self.count {
            let is_alive = nodes(cluster).any(|it| it.alive && self.number_of(it) == Some(number));
            ensure!(is_alive, "node {}{number} is not running", self.prefix);
        }
        Ok(())
    }

    fn check_capacity(
        &self,
        cluster: &Verbatim<Cluster>,
        overview: &Overview,
    ) -> anyhow::Result<()> {
        let (remaining, insync_min) = (self.remaining(cluster), cluster.settings.min_insync);
        ensure!(
            remaining.len() >= usize::from(insync_min),
            "writes would fail with min_insync={insync_min}: lower it with `ringhold cluster set`"
        );
        if self.is_drained(cluster) {
            return Ok(());
        }
        let Namespaces { namespaces } = Client::new(&self.client)?.get_json("/v1/ns")?;
        let all = Vec::from_iter(namespaces.iter().map(|it| &it.body));
        let protected = Vec::from_iter(all.iter().copied().filter(|it| !it.eviction));
        capacity::check(cluster, overview, &remaining, &protected)
            .context("the entries that may not be evicted do not fit")?;
        if self.allow_eviction {
            return Ok(());
        }
        capacity::check(cluster, overview, &remaining, &all)
            .map_err(|cause| anyhow!("{cause}, {EVICTION_REMEDY}"))?;
        // These could not be told apart from the evictions that the drain causes.
        ensure!(
            overview.total.figures.evictions_per_s.is_none_or(|rate| rate <= 0.0),
            "the nodes are already evicting: raise the memory or the quotas, {EVICTION_REMEDY}"
        );
        Ok(())
    }

    /// Adds the kept nodes that were removed earlier, or drained for an abandoned change.
    fn activate_kept(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let client = Client::new(&self.client)?;
        for node in nodes(cluster).filter(|it| it.alive && self.is_kept(it)) {
            // A node that is stopping is also draining, but without an operation.
            let is_draining = node.state == "draining" && has_operation(&client, node, "drain")?;
            if is_draining || node.state == "standby" {
                start(&client, node, Change::Add)?;
            }
        }
        Ok(())
    }

    /// Fails until the kept nodes are added and the surplus nodes have left.
    fn finish_once(&self) -> anyhow::Result<()> {
        let cluster = self.probe()?;
        self.activate_kept(&cluster)?;
        // A drained node that is killed cannot announce its departure.
        for node in self.surplus(&cluster).filter(|it| !it.alive && !has_data(it)) {
            let path = format!("/v1/cluster/nodes/{}?mode=dead", encoded(&node.name));
            Client::new(&self.client)?.send(Effect::Write, "DELETE", &path, &[], &[])?;
        }
        if let Some(node) = self.surplus(&cluster).next() {
            bail!("node {} has not left", escaped(&node.name));
        }
        self.check_kept(&cluster)
    }
}

#[derive(Clone, Copy)]
enum Change {
    Add,
    Drain,
}

/// Starts a change without waiting for its slots to move.
fn start(client: &Client, node: &ClusterNode, change: Change) -> anyhow::Result<()> {
    let (kind, body) = match change {
        Change::Add => ("add", r#"{"drain":false}"#),
        Change::Drain => ("drain", r#"{"drain":true}"#),
    };
    // During an election the map lags, and a request for each poll would exhaust the operations.
    if has_operation(client, node, kind)? {
        return Ok(());
    }
    print_stderr(&format!("{kind}ing {}", escaped(&node.name)));
    let path = format!("/v1/cluster/nodes/{}", encoded(&node.name));
    let fields = [("content-type", "application/json".to_owned())];
    client.send(Effect::Write, "PATCH", &path, &fields, body.as_bytes()).map(drop)
}

/// Returns whether an operation of that kind is running for `node`.
fn has_operation(client: &Client, node: &ClusterNode, kind: &str) -> anyhow::Result<bool> {
    let Operations { operations } = client.get_json("/v1/cluster/operations")?;
    let running = operations.iter().filter(|it| it.is_running() && it.kind == kind);
    Ok(running.filter_map(|it| it.migration.as_ref()?.node.as_ref()).any(|it| *it == node.name))
}

/// Returns whether a node holds slots or may receive some.
fn has_data(node: &ClusterNode) -> bool {
    node.copies > 0 || node.alive && node.state == "active"
}

fn nodes(cluster: &Cluster) -> impl Iterator<Item = &ClusterNode> {
    cluster.nodes.iter().map(|it| &it.body)
}

/// Returns the first success within `seconds`, or else the last error.
fn retry<T>(seconds: u32, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = clock::now() + Duration::from_secs(seconds.into());
    loop {
        let outcome = attempt();
        if outcome.is_ok() || clock::now() >= deadline {
            return outcome;
        }
        std::thread::park_timeout(POLL_PERIOD);
    }
}
