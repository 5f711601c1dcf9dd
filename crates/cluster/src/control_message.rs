//! Control messages between nodes: heartbeats, map distribution, and requests to the metadata
//! leader.

use std::sync::Arc;

use ringhold_types::id::{MapIdx, Member};

use crate::balancer::report::{LoadReport, ProtectedSlot};
use crate::codec::{Decode, Encode, Malformed, Reader, encoded_enum};
use crate::failover::Suspicions;
use crate::failover::detector::HeartbeatMessage;
use crate::failover::links::LinkReport;
use crate::map::Map;
use crate::map::command::{Batch, Command};
use crate::meta::message::MetaMessage;
use crate::meta::observers::Committed;
use crate::replication::MigrationStep;

/// A message between two nodes that is not specific to one slot.
#[derive(Clone, Debug, PartialEq)]
pub enum Control {
    /// A peer heartbeat or its reply.
    Beat { beat: HeartbeatMessage },
    /// A heartbeat to the metadata leader. From the leader, number 0 is an alert that lists the
    /// members that may have failed.
    MetaBeat {
        /// Heartbeat number, echoed in the reply.
        id: u64,
        /// Peers that the sender suspects or reaches only through a relay.
        suspicions: Suspicions,
        /// The sender's map index. The leader sends any newer entries.
        map_idx: MapIdx,
    },
    /// The leader's reply to a metadata heartbeat, sent after a quorum has confirmed its
    /// leadership.
    MetaBeatReply {
        /// Number of the heartbeat being acknowledged.
        id: u64,
        /// The leader's Raft term.
        term: u64,
        /// Whether the recipient is a voter, or may have to become one because a voter is missing.
        is_voter: bool,
    },
    /// Asks which member is the metadata leader.
    LeaderQuery,
    /// Names the metadata leader, as far as the sender knows.
    LeaderIs {
        /// The leader's Raft term.
        term: u64,
        leader: Member,
    },
    /// Requests the map changes after the sender's index.
    MapRequest {
        /// The sender's map index, or 0 if it has no map.
        map_idx: MapIdx,
    },
    /// Consecutive committed log entries.
    MapEntries { entries: Vec<Committed> },
    /// A full snapshot of the map.
    MapSnapshot { map: Arc<Map> },
    /// Asks the leader to propose a command.
    Propose {
        command: Command,
        /// The suspected member, if the command results from a failure report.
        suspect: Option<Member>,
    },
    /// A migration order from the leader to a primary.
    MigrationOrder {
        /// The requested action.
        action: MigrationStep,
        /// The affected slots, and the map index that the order is based on.
        batch: Batch,
    },
    /// A Raft message of the metadata log.
    Raft { message: Box<MetaMessage> },
    /// A load report to the metadata leader. From the leader, an empty report requests one.
    Load { report: Box<LoadReport> },
    /// Rejects a registration because another live process has the same name.
    NameTaken,
    /// Reply to a map request from a node that is also starting and has no map yet.
    Starting {
        /// Tie-breaker among starting nodes. The maximum value means that the sender will not
        /// bootstrap a cluster.
        rank: u128,
        /// Whether the sender is about to bootstrap a cluster.
        is_candidate: bool,
    },
    /// Reports the sender's faulty links to the metadata leader.
    Links { report: LinkReport },
    /// A load report with its [`LoadReport::protected`].
    ProtectedLoad { report: Box<LoadReport>, slots: Vec<ProtectedSlot> },
}

encoded_enum!(Control, "message" {
    1 => Beat { beat },
    2 => MetaBeat { id, suspicions, map_idx },
    3 => MetaBeatReply { id, term, is_voter },
    4 => LeaderQuery,
    5 => LeaderIs { term, leader },
    6 => MapRequest { map_idx },
    7 => MapEntries { entries },
    8 => MapSnapshot { map },
    9 => Propose { command, suspect },
    10 => MigrationOrder { action, batch },
    11 => Raft { message },
    12 => NameTaken,
    13 => Starting { rank, is_candidate },
    14 => Load { report },
    15 => Links { report },
    16 => ProtectedLoad { report, slots },
});

impl Encode for Arc<Map> {
    fn encode(&self, out: &mut Vec<u8>) {
        (**self).encode(out);
    }
}

impl Decode for Arc<Map> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Map::decode(reader).map(Self::new)
    }
}
