//! Checks the election in every interleaving of three starting nodes.

use std::collections::BTreeSet;

use super::{ElectionStep, Presence, next};

const NODES: usize = 3;

/// A node's progress in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Off,
    Querying {
        is_candidate: bool,
    },
    /// The node has decided to bootstrap, but other nodes cannot see that yet.
    Bootstrapping,
    Bootstrapped,
    Joined,
}

/// A node and the replies that it has received in the current round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    stage: Stage,
    heard: [Option<Presence>; NODES],
}

type World = [Node; NODES];

/// Returns the state after node `idx` takes its next step, or `None` if that node has finished.
fn step(world: &World, idx: usize) -> Option<World> {
    let mut after = *world;
    let node = &mut after[idx];
    match node.stage {
        Stage::Off => node.stage = Stage::Querying { is_candidate: false },
        Stage::Bootstrapping => node.stage = Stage::Bootstrapped,
        Stage::Bootstrapped | Stage::Joined => return None,
        Stage::Querying { is_candidate } => {
            let other = (0..NODES).find(|&other| other != idx && node.heard[other].is_none());
            if let Some(other) = other {
                let starting =
                    |is_candidate| Presence::Starting { rank: other as u128, is_candidate };
                node.heard[other] = Some(match world[other].stage {
                    Stage::Off => Presence::Absent,
                    Stage::Querying { is_candidate } => starting(is_candidate),
                    Stage::Bootstrapping => starting(true),
                    Stage::Joined | Stage::Bootstrapped => {
                        node.stage = Stage::Joined;
                        return Some(after);
                    }
                });
                return Some(after);
            }
            let others: Vec<Presence> = node.heard.iter().flatten().copied().collect();
            node.heard = [None; NODES];
            node.stage = match next(idx as u128, is_candidate, &others) {
                ElectionStep::Wait => Stage::Querying { is_candidate: false },
                ElectionStep::Campaign => Stage::Querying { is_candidate: true },
                ElectionStep::Bootstrap => Stage::Bootstrapping,
            };
        }
    }
    Some(after)
}

#[test]
fn at_most_one_node_bootstraps_in_every_interleaving() {
    let off = Node { stage: Stage::Off, heard: [None; NODES] };
    let mut seen = BTreeSet::from([[off; NODES]]);
    let mut left = vec![[off; NODES]];
    let mut ends = 0;
    while let Some(world) = left.pop() {
        let bootstrappers = world
            .iter()
            .filter(|it| matches!(it.stage, Stage::Bootstrapping | Stage::Bootstrapped));
        assert!(bootstrappers.count() <= 1, "{world:#?}");
        let nexts: Vec<World> = (0..NODES).filter_map(|idx| step(&world, idx)).collect();
        ends += usize::from(nexts.is_empty());
        left.extend(nexts.into_iter().filter(|next| seen.insert(*next)));
    }
    assert!(ends > 0, "some run ends with all nodes in the cluster");
}

#[test]
fn election_does_not_wait_for_nodes_that_cannot_bootstrap() {
    let joining = Presence::Starting { rank: u128::MAX, is_candidate: false };
    assert_eq!(next(7, false, &[joining, Presence::Absent]), ElectionStep::Campaign);
    assert_eq!(next(7, true, &[joining, Presence::Absent]), ElectionStep::Bootstrap);
    assert_eq!(
        next(7, true, &[Presence::Unresponsive]),
        ElectionStep::Campaign,
        "an unresponsive node may be bootstrapping"
    );
}
