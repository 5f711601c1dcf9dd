//! What a node tells its operator: on the standard error of `ringhold serve`, and as events of the kind `notice`.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::status::{MembershipEnd, OtherVersion};

/// Something about a node's membership that its operator should know.
#[derive(Clone, Debug)]
pub enum Notice {
    /// Somebody at this address wanted to talk as a node and has another secret, or none. It is told at most once in ten
    /// seconds.
    WrongSecret {
        /// The address.
        address: SocketAddr,
    },
    /// A cluster that knows this node's name calls it back, and it does not follow: it has founded a cluster of its own since
    /// it was started, and holds entries that would be lost. It is told at most once in ten seconds.
    CalledInVain {
        /// Where others of that cluster are reached.
        peers: Vec<String>,
    },
    /// The node reaches others, and no other has reached it: it gets no data. It is told once in ten seconds.
    Unreached {
        /// Where it has told them to.
        peer: String,
    },
    /// A check of the replication protocol failed on this node's copy of a slot, which was given up: other copies serve the slot, and this one is
    /// filled again. It is told at most once in ten seconds; `/metrics` counts all.
    CopyVoided {
        /// The number of the slot.
        slot: u16,
        /// The check, as docs/design/replication.md calls it.
        check: &'static str,
    },
    /// The node at this address and this one cannot talk. It is told at most once in ten seconds.
    OtherVersion {
        /// The address.
        address: SocketAddr,
        /// Why.
        versions: OtherVersion,
    },
    /// Another member broke a rule of the protocol between nodes; what it said was dropped. It is told at most once in ten seconds.
    Misbehaved {
        /// The name of its node.
        node: String,
    },
    /// This node's shards cannot work with the memory that the cluster's settings give them, and keep what they had.
    MemoryStays {
        /// Why not.
        why: String,
    },
    /// No majority of the nodes that decide answers this one, for so long that an operator may have to act. It is told at most once
    /// in ten seconds.
    Undecided {
        /// The names of the nodes that decide; none: this node does not know them.
        voters: Vec<String>,
    },
    /// These nodes are silent for longer than it takes to be declared dead, and that is left to an operator: too many fell silent together, or
    /// `auto_reset` is off, or was when they were last heard. The metadata leader tells it, at most once in ten seconds.
    Undeclared {
        /// Their names.
        nodes: Vec<String>,
    },
    /// Nodes that decide are dead, and no other has taken their place. Those that decide tell it, at most once in ten seconds.
    MissingVoters {
        /// How many.
        count: usize,
    },
    /// This node took slots over from one whose wall clock was more than a second ahead of its own. It is told at most once in ten seconds.
    ClockBehind {
        /// By how much the clocks of these slots are still ahead.
        by: Duration,
    },
    /// A worker has not come to the end of a turn for seconds; the node says nothing to others until it has, so they take its slots over. It is
    /// told at most once in ten seconds.
    WorkerHangs {
        /// Its number, from 0.
        worker: usize,
    },
    /// An operator has the cluster do without this node, which holds nothing any more: it is to be stopped. If it is not, the others
    /// declare it dead after a while, and requests that it has passed on are in doubt.
    LetGo,
    /// The node is a member no longer.
    Ended(Arc<MembershipEnd>),
}

impl Notice {
    /// What it is called in events; it does not change between releases.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::WrongSecret { .. } => "wrong-secret",
            Self::CalledInVain { .. } => "called-in-vain",
            Self::Unreached { .. } => "unreached",
            Self::CopyVoided { .. } => "copy-voided",
            Self::OtherVersion { .. } => "other-version",
            Self::Misbehaved { .. } => "misbehaved",
            Self::MemoryStays { .. } => "memory-stays",
            Self::Undecided { .. } => "undecided",
            Self::Undeclared { .. } => "undeclared",
            Self::MissingVoters { .. } => "missing-voters",
            Self::ClockBehind { .. } => "clock-behind",
            Self::WorkerHangs { .. } => "worker-hangs",
            Self::LetGo => "let-go",
            Self::Ended(_) => "ended",
        }
    }
}

/// What has happened, and what to do about it.
impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongSecret { address } => write!(
                f,
                "{address} wants to talk as a node and has another secret: start all nodes of a cluster with the same --secret-file"
            ),
            Self::CalledInVain { peers } => write!(
                f,
                "the cluster of {} knows this node and calls it back, but it has founded a cluster of its own since it was started, \
                 and holds entries that the others lack: start it again to bring it back without them, or with another --node name \
                 to keep both clusters",
                peers.join(", ")
            ),
            Self::Unreached { peer } => write!(
                f,
                "no other node reaches this one at {peer}, so it gets no data: listen with --peer on an address that they reach, or \
                 name it with --announce-peer HOST:PORT"
            ),
            Self::CopyVoided { slot, check } => write!(
                f,
                "this node's copy of slot {slot} failed check {check} and was given up: the slot's other copies serve it, if it has \
                 any, and this one is filled again. The memory of the machine is at fault, or ringhold: please report it"
            ),
            Self::OtherVersion { address, versions } => {
                write!(f, "no connection with the node at {address}: {versions}")
            }
            Self::Misbehaved { node } => write!(
                f,
                "{node} broke a rule of the protocol between nodes: see that all nodes run the same version"
            ),
            Self::MemoryStays { why } => write!(
                f,
                "entries may take as much memory as before, not what the cluster's settings say: {why}"
            ),
            Self::Undecided { voters } => write!(
                f,
                "no majority of the nodes that decide{} answers this one: it is cut off from them, or they are down. See from another \
                 node whether the others go on without it, and mend the network, or start what is down; only if a majority is gone \
                 for good `ringhold cluster force-takeover` is the way out",
                if voters.is_empty() { String::new() } else { format!(" ({})", voters.join(", ")) }
            ),
            Self::Undeclared { nodes } => write!(
                f,
                "nothing is heard of {}, and the cluster will not take them for dead by itself (too many fell silent together, or \
                 auto_reset was off): slots that only they hold wait. Mend the network, start them again, or give up what they hold \
                 with `ringhold node remove NAME --dead`",
                nodes.join(", ")
            ),
            Self::MissingVoters { count } => write!(
                f,
                "of the nodes that decide {count} died, and no other has taken the place: with the next death the cluster may stand \
                 still. Start a node, or a witness"
            ),
            Self::ClockBehind { by } => write!(
                f,
                "this node's wall clock is {:.1} s behind that of a node whose slots it took over: deadlines that clients give as a \
                 time of day are off by that much. Synchronize the clocks of the machines",
                by.as_secs_f64()
            ),
            Self::WorkerHangs { worker } => write!(
                f,
                "worker {worker} stands still, so this node leaves its slots to the others until it goes on: see whether the machine \
                 swaps or the process is short of processor time; if not, please report it"
            ),
            Self::LetGo => f.write_str("the cluster does without this node"),
            Self::Ended(why) => why.fmt(f),
        }
    }
}
