//! Watches the drain of the surplus nodes, and undoes it if it loses entries or stalls.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use ringhold_client::bodies::Cluster;
use ringhold_control::persistence::backup::Manifest;

use super::{Change, EVICTION_REMEDY, MAP_PATH, POLL_PERIOD, ResizeArgs, retry, start};
use crate::bench::clock;
use crate::client::Client;
use crate::format::escaped;
use crate::print_stderr;

impl ResizeArgs {
    /// Drains the surplus nodes together, so that no slot moves from one of them to another.
    pub(super) fn drain_surplus(&self, before: &Manifest) -> anyhow::Result<()> {
        let client = Client::new(&self.client)?;
        let (mut left, mut moved_at) = (None, clock::now());
        loop {
            let response = client.send_with_retries("GET", MAP_PATH, &[]);
            let cluster: Cluster = response.map_err(|it| unwatched(&it))?.json()?;
            let counts =
                (self.surplus(&cluster).map(|it| it.copies).sum::<usize>(), cluster.degraded);
            if left.replace(counts) != Some(counts) {
                moved_at = clock::now();
            }
            // The check of the capacity counted on every kept node, and was only an estimate.
            self.check_kept(&cluster)
                .and_then(|()| self.check_losses(&cluster, before))
                .and_then(|()| self.check_progress(moved_at))
                .map_err(|cause| self.undo(&cluster, cause))?;
            // A node that has restarted is active again.
            for node in self.surplus(&cluster).filter(|it| it.alive && it.state == "active") {
                start(&client, node, Change::Drain).map_err(|it| unwatched(&it))?;
            }
            if self.is_drained(&cluster) {
                self.warn_of_dead_nodes(&cluster);
                return Ok(());
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
    }

    /// Adds the surplus nodes again, and returns the error to report.
    pub(super) fn undo(&self, cluster: &Cluster, cause: anyhow::Error) -> anyhow::Error {
        let add = |node| start(&Client::new(&self.client)?, node, Change::Add);
        let live = self.surplus(cluster).filter(|it| it.alive);
        match Vec::from_iter(live.filter_map(|it| add(it).err())).first() {
            None => cause.context("the drain was undone"),
            Some(error) => anyhow!(
                "{cause:#}; the drain could not be undone ({error:#}): run `ringhold node add` \
                 for each leaving node"
            ),
        }
    }

    /// Returns the counts of evictions and lost slots. A surplus node may be missing from them,
    /// because its failure is no reason to keep it.
    pub(super) fn loss_counts(&self, cluster: &Cluster) -> anyhow::Result<Manifest> {
        retry(self.wait, || {
            let manifest: Manifest = Client::new(&self.client)?.get_json("/v1/cluster/manifest")?;
            match self.remaining(cluster).iter().find(|it| manifest.unreported.contains(&it.name)) {
                Some(it) => bail!("node {} does not respond: check its log", escaped(&it.name)),
                None => Ok(manifest),
            }
        })
    }

    fn check_losses(&self, cluster: &Cluster, before: &Manifest) -> anyhow::Result<()> {
        let after = self.loss_counts(cluster)?;
        ensure!(
            (&after.cluster, after.resets) == (&before.cluster, before.resets),
            "slots lost all their replicas meanwhile: see `ringhold status`"
        );
        let count = after.evictions_since(before);
        ensure!(
            count == 0 || self.allow_eviction,
            "the nodes evicted {count} of their entries meanwhile: raise the memory or the quotas, \
             keep more nodes, {EVICTION_REMEDY}"
        );
        Ok(())
    }

    fn check_progress(&self, moved_at: Instant) -> anyhow::Result<()> {
        ensure!(
            clock::now() < moved_at + Duration::from_secs(self.stall_timeout.into()),
            "no slot has moved for {} s: add memory or keep more nodes, or raise --stall-timeout",
            self.stall_timeout
        );
        Ok(())
    }

    fn warn_of_dead_nodes(&self, cluster: &Cluster) {
        for node in self.surplus(cluster).filter(|it| !it.alive) {
            let name = escaped(&node.name);
            print_stderr(&format!("warning: node {name} is down, and gets slots if it returns"));
        }
    }
}

fn unwatched(error: &anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}; a drain that has begun continues: repeat the command")
}
