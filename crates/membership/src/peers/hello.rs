//! The hello, a connection's first frame, which identifies both ends and the lane.

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};
use ringhold_cluster::control_message::Control;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Instant;

use super::{Accepted, PeerOutput, Peers, Recall};
use crate::controller::Sender;
use crate::survey::NodeStatus;

/// Version of the peer protocol.
pub const PEER_VERSION: u8 = 12;

/// The kind of traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Control messages.
    Control,
    /// Replication messages, except state transfer.
    Data,
    /// A probe that identifies the process at an address.
    Probe,
    /// Raft messages of the metadata log.
    Raft,
    /// Forwarded client requests and their replies.
    Requests,
    /// A recall, which invites a restarted process back into its cluster ([`super::Recall`]).
    Recall,
    /// State transfer to syncing replicas.
    Transfers,
    /// Frames relayed to or from a member whose direct link is cut.
    Relay,
    /// A further [`Lane::Data`] for some of the slots. Only its sender tells the two apart.
    Stripe {
        /// From 1 on.
        number: u8,
    },
}

impl Lane {
    /// Returns the lane as its recipient sees it.
    #[must_use]
    pub fn unstriped(self) -> Self {
        if let Self::Stripe { .. } = self { Self::Data } else { self }
    }

    pub(super) fn of_stripe(number: u8) -> Self {
        if number == 0 { Self::Data } else { Self::Stripe { number } }
    }
}

ringhold_cluster::encoded_enum!(Lane, "connection" {
    0 => Control,
    1 => Data,
    2 => Probe,
    3 => Raft,
    4 => Requests,
    5 => Recall,
    6 => Transfers,
    7 => Relay, 8 => Stripe { number },
});

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) version: u8,
    /// Cluster id, or 0 if it is not known yet.
    pub(super) cluster: u128,
    pub(super) from: Option<Member>,
    pub(super) to: Option<Member>,
    /// On the Raft lane: the Raft ids of the dialer and the listener.
    pub(super) from_voter: RaftId,
    pub(super) to_voter: RaftId,
    pub(super) lane: Lane,
}

ringhold_cluster::encoded_struct!(Hello { version, cluster, from, to, from_voter, to_voter, lane });

impl Hello {
    /// Returns whether the hello has this build's protocol version.
    pub(super) fn is_current_version(&self) -> bool {
        self.version == PEER_VERSION
    }
}

/// Prefix of the reply to a hello with a different version, followed by the listener's version.
/// This format must never change, so that any two versions can detect a mismatch.
const VERSION_MISMATCH: &[u8] = b"version";

/// Returns the reply to a hello with a different protocol version.
#[must_use]
pub fn version_mismatch_reply() -> Vec<u8> {
    [VERSION_MISMATCH, &[PEER_VERSION]].concat()
}

/// Returns the peer's protocol version if `reply` reports a version mismatch.
#[must_use]
pub fn parse_version_mismatch(reply: &[u8]) -> Option<u8> {
    match reply.strip_prefix(VERSION_MISMATCH) {
        Some(&[version]) => Some(version),
        _ => None,
    }
}

/// Returns the frames with which a non-member requests the map. The reply is a
/// [`Control::MapSnapshot`] on the same connection.
#[must_use]
pub fn map_request() -> [Vec<u8>; 2] {
    let hello = Hello {
        version: PEER_VERSION,
        cluster: 0,
        from: None,
        to: None,
        from_voter: RaftId(0),
        to_voter: RaftId(0),
        lane: Lane::Control,
    };
    [hello.to_bytes(), Control::MapRequest { map_idx: MapIdx(0) }.to_bytes()]
}

impl Peers {
    /// Closes a member's previous request connection after it has reconnected. The old connection
    /// is dead even if this side has not noticed, and replies on it may be lost.
    fn close_previous(&mut self, new: Accepted, to: Member, out: &mut Vec<PeerOutput>) {
        let is_older = |_: &u64, it: &mut Option<Accepted>| {
            it.is_some_and(|old| (old.from, old.lane) == (new.from, new.lane))
        };
        for (connection, _) in self.accepted.extract_if(.., is_older) {
            out.push(PeerOutput::Close { connection });
            out.push(PeerOutput::Lost { to });
        }
    }

    /// Handles the first frame of an inbound connection.
    pub(super) fn on_hello(
        &mut self,
        now: Instant,
        connection: u64,
        frame: &[u8],
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Malformed> {
        if let Some(&version) = frame.first().filter(|version| **version != PEER_VERSION) {
            // Do not parse further, since the rest of the frame may have a different format.
            out.push(PeerOutput::VersionMismatch { connection, version });
            out.push(PeerOutput::Send { connection, frame: version_mismatch_reply() });
            return Err(Malformed::OutOfRange { field: "version" });
        }
        let mut reader = Reader::new(frame);
        let mut hello = Hello::decode(&mut reader)?;
        hello.lane = hello.lane.unstriped();
        let is_ours = hello.cluster == 0 || self.cluster.0 == 0 || hello.cluster == self.cluster.0;
        let is_me = match hello.lane {
            Lane::Raft => hello.to_voter == self.raft_id && hello.from_voter != RaftId(0),
            Lane::Control
            | Lane::Data
            | Lane::Stripe { .. }
            | Lane::Transfers
            | Lane::Probe
            | Lane::Requests
            | Lane::Recall
            | Lane::Relay => hello.to.is_none() || hello.to == self.me,
        };
        if !is_ours || !is_me {
            return Err(Malformed::OutOfRange { field: "hello" });
        }
        if hello.lane == Lane::Control
            && let Some(caller) = NodeStatus::decode_request(reader.clone())
        {
            // The reply ends the exchange, so later frames are ignored.
            self.accepted.remove(&connection);
            out.push(PeerOutput::Surveyed { connection, caller: Box::new(caller) });
            return Ok(());
        }
        if hello.lane == Lane::Probe {
            out.push(PeerOutput::Send { connection, frame: self.nonce.to_bytes() });
        }
        if let Some(recall) = Recall::decode_after(&hello, reader) {
            out.push(PeerOutput::Recalled { connection, recall });
        }
        let from = match (hello.lane, hello.from) {
            (Lane::Raft, _) => Sender::Voter(hello.from_voter),
            (_, Some(member)) => Sender::Member(member),
            (_, None) => Sender::Unregistered(connection),
        };
        let accepted = Accepted { from, lane: hello.lane, opened_at: now };
        if let (Lane::Requests, Some(to)) = (hello.lane, hello.from) {
            self.close_previous(accepted, to, out);
        }
        self.accepted.insert(connection, Some(accepted));
        out.extend(match (hello.lane, hello.from) {
            (Lane::Data, Some(from)) => Some(PeerOutput::ReplicationOpen { connection, from }),
            (Lane::Requests, Some(from)) => Some(PeerOutput::RequestsOpen { connection, from }),
            _ => None,
        });
        Ok(())
    }

    /// Closes all inbound connections from `from` after a protocol violation. A correct peer
    /// reconnects and starts over.
    pub(crate) fn disconnect(&mut self, from: Sender, out: &mut Vec<PeerOutput>) {
        let is_from_sender = |_: &u64, accepted: &mut Option<Accepted>| {
            accepted.is_some_and(|accepted| accepted.from == from)
        };
        let ended = self.accepted.extract_if(.., is_from_sender);
        out.extend(ended.map(|(connection, _)| PeerOutput::Close { connection }));
    }
}
