//! Checks that adjacent slots stay together, because Redis Cluster clients store a list of slot
//! ranges per primary.

use alloc::format;

use ringhold_types::prng::Prng;

use super::cluster::{Cluster, member};
use crate::points::RUNS_PER_NODE;

/// Returns the number of contiguous slot ranges that have the same primary.
fn ranges(cluster: &Cluster) -> usize {
    let pairs = cluster.owners.windows(2);
    1 + pairs.filter(|pair| pair[0].primary() != pair[1].primary()).count()
}

#[test]
fn each_primary_has_few_slot_ranges() {
    for nodes in [2, 3, 6, 30] {
        let node = |idx: usize| member(&format!("node-{idx}"), 100, "");
        let mut at_once = Cluster::new(16_384, 2);
        at_once.members = (0..nodes).map(node).collect();
        at_once.settle();
        let runs = nodes * RUNS_PER_NODE;
        assert!(ranges(&at_once) <= 2 * runs, "{} ranges with {nodes} nodes", ranges(&at_once));
        let mut grown = Cluster::new(16_384, 2);
        (0..nodes).for_each(|idx| drop(grown.add(node(idx))));
        // Each new node takes slots from every existing node.
        let most = runs + nodes * nodes;
        assert!(ranges(&grown) <= most, "{} ranges after growing to {nodes} nodes", ranges(&grown));
    }
}

#[test]
fn node_churn_does_not_fragment_slot_ranges() {
    let mut prng = Prng::new(5);
    for (nodes, zones) in [(3, 3), (6, 1), (6, 2)] {
        let node = |idx: usize| member(&format!("node-{idx}"), 100, &format!("{}", idx % zones));
        let mut cluster = Cluster::new(16_384, 2);
        (0..nodes).for_each(|idx| drop(cluster.add(node(idx))));
        for change in 0..20 {
            let gone = prng.below(nodes as u64);
            cluster.remove(usize::try_from(gone).expect("index fits in usize"));
            cluster.add(node(nodes + change));
            let ranges = ranges(&cluster);
            // Fully scattered slots would form about ten thousand ranges.
            assert!(ranges <= 1000, "{ranges} ranges with {nodes} nodes after change {change}");
        }
    }
}
