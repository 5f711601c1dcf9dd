//! The operator of `cluster-restarts`, who does what a node's log or health advises.
//!
//! Each step needs the state that the manual gives for it, so no step hides a cluster that should
//! have healed by itself.

use ringhold_types::time::Duration;

use super::{Restarts, Theme};
use crate::cluster::deployment::Disks;
use crate::cluster::node::Node;
use crate::host::HostKind;
use crate::machine::HostId;
use crate::world::World;

/// Time from the last action until the operator steps in.
pub(super) const DELAY: Duration = Duration::from_secs(5);

impl Restarts {
    /// Takes the step that the cluster needs, if there is one.
    pub(super) fn operate(&mut self, world: &mut World) {
        let restarted = self.start_afresh(world).or_else(|| second_cluster(world));
        let restarted = restarted.or_else(|| self.accept_quorum_loss(world));
        let Some((event, hosts)) = restarted else { return };
        world.cover(event);
        world.note(|| format!("{event}: {hosts:?}"));
        hosts.iter().for_each(|host| world.kill(*host));
        hosts.iter().for_each(|host| world.start(*host));
        self.acted_at = world.now();
    }

    /// Ends a permanent loss of the quorum, once a node has reported it.
    fn accept_quorum_loss(&self, world: &World) -> Option<(&'static str, Vec<HostId>)> {
        let deployment = self.deployment();
        let lacks_leader = |host: &HostId| {
            let now = world.host(*host).local(world.now());
            node(world, *host).is_some_and(|it| !it.controller().has_leader(now))
        };
        let stranded = deployment.stranded.take().into_iter().find(lacks_leader)?;
        if self.theme == Theme::Disks {
            // The survivor was in sync when the voter lost its log, so it must keep every write.
            deployment.forced.borrow_mut().insert(stranded);
            return Some(("restart.forced-takeover", Vec::new()));
        }
        if deployment.disks == Disks::All {
            return None;
        }
        // The survivors may be stale, so the operator gives up their replicas.
        let hosts = Vec::from_iter(world.of_kind(HostKind::Node));
        deployment.forced.borrow_mut().extend(hosts.iter().filter(|it| deployment.has_disk(**it)));
        Some(("restart.forced-alone", hosts))
    }

    /// Gives `--fresh` to the used nodes, if no node has the cluster any more.
    fn start_afresh(&self, world: &World) -> Option<(&'static str, Vec<HostId>)> {
        let is_seeking = |host| node(world, host).is_some_and(Node::is_seeking);
        if self.deployment().disks == Disks::All || !world.of_kind(HostKind::Node).all(is_seeking) {
            return None;
        }
        let used = Vec::from_iter(self.deployment().joined.take().into_keys());
        (!used.is_empty()).then_some(("restart.fresh", used))
    }
}

/// Returns the nodes of a cluster that reports another, unless the seeds lead to it.
fn second_cluster(world: &World) -> Option<(&'static str, Vec<HostId>)> {
    let cluster_of = |host| node(world, host).map(|it| it.controller().map().cluster);
    let reports = |host: &HostId| {
        let now = world.host(*host).local(world.now());
        node(world, *host).is_some_and(|it| it.controller().other_cluster(now).is_some())
    };
    node(world, HostId(0))?.controller().me()?;
    let mut reporting = world.of_kind(HostKind::Node).filter(reports).map(cluster_of);
    let unwanted = reporting.find(|cluster| *cluster != cluster_of(HostId(0)))?;
    let hosts = world.of_kind(HostKind::Node).filter(|host| cluster_of(*host) == unwanted);
    Some(("restart.second-cluster", hosts.collect()))
}

fn node(world: &World, host: HostId) -> Option<&Node> {
    world.host(host).machine::<Node>()
}
