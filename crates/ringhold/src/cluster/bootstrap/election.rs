//! Who founds the cluster when several nodes with `--bootstrap` start together and none of them has one.
//!
//! Each asks all the others, again and again. Who finds nobody that stands or drew a smaller number stands itself, says so,
//! and asks once more: it founds the cluster when nobody else stands. Of two that stand the one with the greater number steps
//! down, and the other one waits until it has. So of two that founded both would have asked after both had stood, and one
//! of them would have seen the other.
//!
//! Who cannot be reached does not count: nodes that do not reach each other may found two clusters.
//!
//! Source: Lamport, "A New Solution of Dijkstra's Concurrent Programming Problem", 1974, whose doorway this is.

#[cfg(test)]
mod tests;

/// What a node is that was asked for the map and has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// Nobody is there.
    Absent,
    /// Somebody is, who does not say what it is: it may be about to.
    Silent,
    /// A process that is starting too.
    Starting {
        /// What it drew; the greatest number: it founds no cluster.
        rank: u128,
        /// Whether it stands.
        is_candidate: bool,
    },
}

/// What a node does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// It asks again, and does not stand.
    Wait,
    /// It stands, and asks again.
    Stand,
    /// It founds the cluster.
    Found,
}

/// What follows for the node that drew `rank` from a round in which `others` were asked, since `is_candidate` is as it is.
pub(crate) fn next(rank: u128, is_candidate: bool, others: &[Presence]) -> Next {
    let (mut is_clear, mut is_first) = (true, true);
    for other in others {
        match *other {
            Presence::Absent => {}
            Presence::Silent => (is_clear, is_first) = (false, is_first && is_candidate),
            // One name may stand for all nodes, this one included.
            Presence::Starting { rank: theirs, .. } if theirs == rank => {}
            Presence::Starting { rank: theirs, is_candidate: true } => {
                is_clear = false;
                is_first &= is_candidate && rank < theirs;
            }
            Presence::Starting { rank: theirs, is_candidate: false } => {
                is_first &= is_candidate || rank < theirs;
            }
        }
    }
    match (is_first, is_clear && is_candidate) {
        (true, true) => Next::Found,
        (true, false) => Next::Stand,
        (false, _) => Next::Wait,
    }
}
