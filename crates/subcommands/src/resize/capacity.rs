//! Estimates whether the remaining nodes can hold all entries.
//!
//! A node's dry run covers only one drain, so this estimate is made from the reported memory use.
//! Slots count as equally large, except for those of single namespaces, each of which may move to
//! any node.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use ringhold_client::bodies::{
    Cluster, ClusterNode, Namespace, NamespaceUsage, Overview, Verbatim,
};
use ringhold_types::size::ByteSize;
use ringhold_types::slot::SLOTS;
use serde_json::Value;

use super::nodes;
use crate::format::escaped;

/// A node that receives slots may evict once this much of its memory is in use.
const FILL_PERCENT_MAX: u64 = 90;
/// Shares are computed in steps of this many slots.
const STEP_SLOT_COUNT: usize = 16;

/// A namespace that occupies one slot.
struct Single {
    name: String,
    /// The ids of the nodes that hold the slot.
    owners: Vec<u64>,
    /// The memory use of all replicas together.
    used_bytes: u64,
}

impl Single {
    fn is_on(&self, node: &ClusterNode) -> bool {
        self.owners.contains(&node.id.into())
    }
}

/// Fails if a node of `remaining` would become too full, or exceed a quota, with the `counted`
/// namespaces. `cluster` must list its slots.
pub(super) fn check(
    cluster: &Verbatim<Cluster>,
    overview: &Overview,
    remaining: &[&ClusterNode],
    counted: &[&Namespace],
) -> anyhow::Result<()> {
    let is_counted = |name: &str| counted.iter().any(|it| it.name == name);
    let others = overview.namespaces.iter().filter(|it| !is_counted(&it.name));
    let total_bytes = overview.namespaces.iter().map(|it| it.used_bytes).sum::<u64>().max(1);
    let counted_percent = 100 - others.map(|it| it.used_bytes).sum::<u64>() * 100 / total_bytes;
    let mut singles = singles(cluster, overview);
    let holders = nodes(cluster).filter(|it| it.copies > 0);
    let used = holders.filter_map(|it| overview.node(&it.name)?.current.figures.memory_used_bytes);
    let sharded_bytes =
        used.sum::<u64>().saturating_sub(singles.iter().map(|it| it.used_bytes).sum());
    let replica_count = nodes(cluster).map(|it| it.copies as u64).sum::<u64>().max(1);
    let shares = shares(remaining, cluster.settings.replicas.into());
    let sharded =
        overview.namespaces.iter().filter(|ns| singles.iter().all(|it| it.name != ns.name));
    for usage in sharded {
        if let Some(quota) = counted.iter().find(|it| it.name == usage.name).and_then(|it| it.quota)
        {
            check_quota(usage, quota, &shares, replica_count)?;
        }
    }

    singles.retain(|it| remaining.iter().filter(|node| it.is_on(node)).count() < it.owners.len());
    for (node, share) in remaining.iter().zip(shares).filter(|(node, share)| *share > node.copies) {
        let name = escaped(&node.name);
        let report = overview.node(&node.name).with_context(|| format!("no report from {name}"))?;
        let incoming = singles.iter().filter(|it| !it.is_on(node) && is_counted(&it.name));
        let base_bytes = report.current.figures.memory_used_bytes.unwrap_or(0)
            + sharded_bytes.saturating_mul((share - node.copies) as u64) / replica_count;
        let needed_bytes = base_bytes / 100 * counted_percent
            + incoming.map(|it| it.used_bytes / it.owners.len() as u64).sum::<u64>();
        let limit_bytes = report.current.memory_limit_bytes;
        ensure!(
            needed_bytes <= limit_bytes / 100 * FILL_PERCENT_MAX,
            "node {name} would need about {}, which is over {FILL_PERCENT_MAX}% of its {}: add \
             memory first, or keep more nodes",
            ByteSize(needed_bytes),
            ByteSize(limit_bytes)
        );
    }
    Ok(())
}

/// Fails if the node with the largest share would exceed the quota, which counts only its
/// primaries. The namespace now has its bytes in `replica_count` replicas of slots.
fn check_quota(
    namespace: &NamespaceUsage,
    quota_bytes: u64,
    shares: &[usize],
    replica_count: u64,
) -> anyhow::Result<()> {
    let share = shares.iter().copied().max().unwrap_or(0);
    let primary_count = share * usize::from(SLOTS) / shares.iter().sum::<usize>().max(1);
    let needed_bytes = namespace.used_bytes.saturating_mul(primary_count as u64) / replica_count;
    ensure!(
        needed_bytes <= quota_bytes,
        "a node would need about {} for the namespace {}, which is over its quota of {}: raise \
         the quota first",
        ByteSize(needed_bytes),
        escaped(&namespace.name),
        ByteSize(quota_bytes)
    );
    Ok(())
}

fn singles(cluster: &Verbatim<Cluster>, overview: &Overview) -> Vec<Single> {
    let singles = overview.namespaces.iter().filter_map(|namespace| {
        let slot = u64::from(*cluster.home_slots.as_ref()?.get(&namespace.name)?);
        let ranges = cluster.json["slots"].as_array()?;
        let range = ranges.iter().find(|it| it["last"].as_u64() >= Some(slot))?;
        let owners = range["replicas"].as_array()?.iter().chain([&range["primary"]]);
        let owners = owners.filter_map(Value::as_u64).collect();
        Some(Single { name: namespace.name.clone(), owners, used_bytes: namespace.used_bytes })
    });
    singles.collect()
}

/// Returns the number of replicas that each node gets. As in placement, the shares follow the
/// weights, and a zone gets a further replica of a slot only if no other zone can take it.
fn shares(nodes: &[&ClusterNode], replicas: usize) -> Vec<usize> {
    let slot_count = usize::from(SLOTS);
    let mut shares = vec![0; nodes.len()];
    let mut zones: BTreeMap<&str, usize> = nodes.iter().map(|it| (it.zone.as_str(), 0)).collect();
    for _ in 0..replicas * slot_count / STEP_SLOT_COUNT {
        let rank = |idx: &usize| {
            let load = (shares[*idx] + 1) as f64 / nodes[*idx].weight;
            // Positive numbers have the same order as their bits.
            (zones[nodes[*idx].zone.as_str()] / slot_count, load.to_bits())
        };
        let open = (0..nodes.len()).filter(|idx| shares[*idx] < slot_count);
        let Some(idx) = open.min_by_key(rank) else { break };
        shares[idx] += STEP_SLOT_COUNT;
        *zones.entry(&nodes[idx].zone).or_default() += STEP_SLOT_COUNT;
    }
    shares
}
