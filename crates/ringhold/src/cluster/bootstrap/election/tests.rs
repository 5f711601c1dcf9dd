//! Checks the election in every interleaving of three starting nodes.

use std::collections::BTreeSet;

use super::{Next, Presence, next};

const NODES: usize = 3;

/// A node's progress in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Off,
    Asking {
        is_candidate: bool,
    },
    /// The node has decided to bootstrap, but other nodes cannot see that yet.
    Founding,
    Founded,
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
        Stage::Off => node.stage = Stage::Asking { is_candidate: false },
        Stage::Founding => node.stage = Stage::Founded,
        Stage::Founded | Stage::Joined => return None,
        Stage::Asking { is_candidate } => {
            let other = (0..NODES).find(|&other| other != idx && node.heard[other].is_none());
            if let Some(other) = other {
                let starting =
                    |is_candidate| Presence::Starting { rank: other as u128, is_candidate };
                node.heard[other] = Some(match world[other].stage {
                    Stage::Off => Presence::Absent,
                    Stage::Asking { is_candidate } => starting(is_candidate),
                    Stage::Founding => starting(true),
                    Stage::Joined | Stage::Founded => {
                        node.stage = Stage::Joined;
                        return Some(after);
                    }
                });
                return Some(after);
            }
            let others: Vec<Presence> = node.heard.iter().flatten().copied().collect();
            node.heard = [None; NODES];
            node.stage = match next(idx as u128, is_candidate, &others) {
                Next::Wait => Stage::Asking { is_candidate: false },
                Next::Stand => Stage::Asking { is_candidate: true },
                Next::Found => Stage::Founding,
            };
        }
    }
    Some(after)
}

#[test]
fn nodes_that_start_together_found_one_cluster_in_every_order() {
    let off = Node { stage: Stage::Off, heard: [None; NODES] };
    let mut seen = BTreeSet::from([[off; NODES]]);
    let mut left = vec![[off; NODES]];
    let mut ends = 0;
    while let Some(world) = left.pop() {
        let founders =
            world.iter().filter(|it| matches!(it.stage, Stage::Founding | Stage::Founded));
        assert!(founders.count() <= 1, "{world:#?}");
        let nexts: Vec<World> = (0..NODES).filter_map(|idx| step(&world, idx)).collect();
        ends += usize::from(nexts.is_empty());
        left.extend(nexts.into_iter().filter(|next| seen.insert(*next)));
    }
    assert!(ends > 0, "some run ends with all nodes in the cluster");
}

#[test]
fn who_cannot_found_a_cluster_is_not_waited_for() {
    let joining = Presence::Starting { rank: u128::MAX, is_candidate: false };
    assert_eq!(next(7, false, &[joining, Presence::Absent]), Next::Stand);
    assert_eq!(next(7, true, &[joining, Presence::Absent]), Next::Found);
    assert_eq!(
        next(7, true, &[Presence::Silent]),
        Next::Stand,
        "an unresponsive node may be bootstrapping"
    );
}
