//! The first frame of a connection: who dials whom, and what for.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::control_message::Control;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_types::id::{MapIdx, Member};

use super::{Accepted, PeerOut, Peers};
use crate::membership::controller::Sender;

/// The version of the frames.
pub const PEER_VERSION: u8 = 12;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// What concerns the nodes.
    Control,
    /// What concerns slots, but for what fills copies.
    Data,
    /// To see which process is there.
    Probe,
    /// What concerns the metadata log.
    Raft,
    /// Requests of clients, and answers to them.
    Requests,
    /// To tell a process which cluster knows its name ([`super::Call`]).
    Call,
    /// What fills copies.
    Transfers,
    /// What is for another member, or comes from one, whose link is cut.
    Detour,
}

ringhold_cluster::encoded_enum!(Lane, "connection" {
    0 => Control,
    1 => Data,
    2 => Probe,
    3 => Raft,
    4 => Requests,
    5 => Call,
    6 => Transfers,
    7 => Detour,
});

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) version: u8,
    /// 0 while it is not known.
    pub(super) cluster: u128,
    pub(super) from: Option<Member>,
    pub(super) to: Option<Member>,
    /// Of the metadata log's lane: which part dials which.
    pub(super) from_voter: RaftId,
    pub(super) to_voter: RaftId,
    pub(super) lane: Lane,
}

ringhold_cluster::encoded_struct!(Hello { version, cluster, from, to, from_voter, to_voter, lane });

impl Hello {
    /// Whether this program knows what follows it.
    pub(super) fn is_of_this_version(&self) -> bool {
        self.version == PEER_VERSION
    }
}

/// What whoever is dialled by another version answers, its own behind it. It never changes, so that any two versions can tell.
const REFUSAL: &[u8] = b"version";

/// The answer to a first frame of another version.
#[must_use]
pub fn refusal() -> Vec<u8> {
    [REFUSAL, &[PEER_VERSION]].concat()
}

/// The version of who gave this answer because it has another one than who asked.
#[must_use]
pub fn refused_by(answer: &[u8]) -> Option<u8> {
    match answer.strip_prefix(REFUSAL) {
        Some(&[version]) => Some(version),
        _ => None,
    }
}

/// The frames with which a process that is no member asks one for the map; the answer is a [`Control::MapWhole`] on the
/// same connection.
#[must_use]
pub fn map_question() -> [Vec<u8>; 2] {
    let hello = Hello {
        version: PEER_VERSION,
        cluster: 0,
        from: None,
        to: None,
        from_voter: RaftId(0),
        to_voter: RaftId(0),
        lane: Lane::Control,
    };
    [hello.to_bytes(), Control::MapAsk { have: MapIdx(0) }.to_bytes()]
}

impl Peers {
    /// Ends all connections on which `from` has said something: it broke a rule, and begins anew if it is an honest one.
    pub fn send_away(&mut self, from: Sender, out: &mut Vec<PeerOut>) {
        let is_its = |_: &u64, accepted: &mut Option<Accepted>| {
            accepted.is_some_and(|accepted| accepted.from == from)
        };
        let ended = self.accepted.extract_if(.., is_its);
        out.extend(ended.map(|(connection, _)| PeerOut::Close { connection }));
    }
}
