//! The sender of a connection's requests, and the status of a request from another member.

use ringhold_cluster::replication::Ticket;
use ringhold_request::forward_frame::{
    ForwardedRequest, Outcome, RequestMode, Sequence, connection_and_number_of, worker_of,
};
use ringhold_shard::ShardState;
use ringhold_shard::records::Origin;
use ringhold_types::id::{MapIdx, Member};

use super::ConnectionState;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    /// A client of this node, or the embedding program.
    Client,
    /// This node itself.
    Internal,
    /// A member that has forwarded one request.
    Peer(PeerRequest),
}

impl ConnectionState {
    #[inline]
    pub(crate) fn is_client(&self) -> bool {
        matches!(self.source, Source::Client)
    }

    #[inline]
    pub(crate) fn is_peer(&self) -> bool {
        self.peer().is_some()
    }

    #[inline]
    pub(crate) fn peer(&self) -> Option<&PeerRequest> {
        if let Source::Peer(peer) = &self.source { Some(peer) } else { None }
    }

    #[inline]
    pub(crate) fn peer_mut(&mut self) -> Option<&mut PeerRequest> {
        if let Source::Peer(peer) = &mut self.source { Some(peer) } else { None }
    }

    /// Returns the origin and sequence of a forwarded request that needs a completion record.
    #[inline]
    pub(crate) fn recorded_request(&self) -> Option<(Origin, Sequence)> {
        let peer = self.peer()?;
        let sequence = peer.sequence.filter(|it| it.number != 0)?;
        Some((origin_of(peer.from, peer.worker), sequence))
    }

    /// Notes that the reply to a forwarded request holds for all its sends.
    #[inline]
    pub(crate) fn mark_conclusive(&mut self) {
        self.peer_mut().into_iter().for_each(|peer| peer.is_conclusive = true);
    }
}

/// Returns the origin of the requests of `worker` on `member`.
#[inline]
pub(crate) fn origin_of(member: Member, worker: usize) -> Origin {
    Origin { member, worker: u16::try_from(worker).expect("a ticket has ten bits for its worker") }
}

/// The origin and status of a forwarded request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerRequest {
    /// The requesting member.
    pub(crate) from: Member,
    /// The index of the requesting worker.
    pub(crate) worker: usize,
    /// Names the client's connection on that member.
    pub(crate) ticket: Ticket,
    /// Set if the request may be sent several times.
    pub(crate) sequence: Option<Sequence>,
    /// The index of the client's connection, if this is the first send of such a request.
    pub(crate) connection: Option<u32>,
    /// The node's view count at the execution, if the reply was delegated to the requester.
    pub(crate) delegated_at: Option<u64>,
    /// Whether the reply accounts for the earlier sends of the request.
    pub(crate) is_conclusive: bool,
    /// Index of the map whose slot assignment a keyless request refers to. It is 0 for a request
    /// that is routed by its keys.
    pub(crate) map: MapIdx,
    /// Set if the request goes back to its sender without a reply.
    pub(crate) returned: Option<Outcome<'static>>,
    /// Whether a backup may serve it.
    pub(crate) is_nearest: bool,
    pub(crate) lease: HotKeyLease,
    pub(crate) reply_state: PeerReplyState,
}

/// Backpressure state of the reply to a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PeerReplyState {
    /// The request has changed nothing, so the reply can be discarded.
    #[default]
    Repeatable,
    /// The reply cannot be discarded.
    Final,
    /// The reply is long and has been counted as undelivered.
    Counted,
}

/// State of the hot-key lease for a forwarded request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HotKeyLease {
    /// No lease was requested.
    #[default]
    No,
    /// The peer has requested a lease.
    Requested,
    /// A lease was granted for this many microseconds.
    Granted(u32),
}

impl PeerRequest {
    pub(crate) fn of(from: Member, request: &ForwardedRequest<'_>) -> Self {
        let ticket = request.ticket;
        let plain = Self { from, ticket, worker: worker_of(request.ticket), ..Self::default() };
        match request.mode {
            RequestMode::Plain => Self { map: request.map, ..plain },
            RequestMode::Nearest => Self { is_nearest: true, ..plain },
            RequestMode::WantsLease => Self { lease: HotKeyLease::Requested, ..plain },
            RequestMode::Sequenced(sequence) => {
                let (connection, _) = connection_and_number_of(request.ticket);
                let connection =
                    u32::try_from(connection).ok().filter(|_| request.map == MapIdx(0));
                Self { sequence: Some(sequence), connection, ..plain }
            }
        }
    }
}

impl ConnectionState {
    /// Returns a number for the client's connection, whether or not its request was forwarded.
    pub(crate) fn reader_on(&self, shard: &ShardState) -> u64 {
        let (member, Ticket(ticket)) = match self.peer() {
            Some(peer) => (Some(peer.from), peer.ticket),
            None => (shard.replicas().map(|it| it.view().me), self.record.inbox.address()),
        };
        ticket >> u32::BITS | u64::from(member.map_or(0, |it| it.node.0)) << u32::BITS
    }
}
