//! Executes requests that other members forward on behalf of their clients.
//!
//! Each forwarded request gets a `PeerSession`, which runs in the same batches as client sessions
//! and is dropped once its reply is complete. Peer session indexes start at [`PEER_SESSION_FIRST`],
//! so they never collide with connection indexes.

use std::sync::Arc;

use ringhold_cluster::replication::Ticket;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Now;

use crate::client_registry::ClientRecord;
use crate::dispatch::{ConnectionOutput, RequestBatch};
use crate::forward_frame::{ForwardedRequest, Frame, PEER_SESSION_FIRST};
use crate::output::{Insert, Output};
use crate::session::Session;
use crate::shard::access::ShardLocks;
use crate::state::NodeState;

/// The session of one forwarded request.
#[derive(Debug)]
struct PeerSession {
    session: Session,
    from: Member,
    ticket: Ticket,
    map: MapIdx,
    /// The reply bytes produced so far.
    reply: Vec<u8>,
}

/// The forwarded requests that one worker is executing.
#[derive(Debug, Default)]
pub struct PeerSessions {
    slab: Vec<Option<Box<PeerSession>>>,
    free: Vec<usize>,
    /// Placeholder client record that all peer sessions share.
    record: Option<Arc<ClientRecord>>,
}

impl PeerSessions {
    /// Returns the peer session with index `idx`, or `None` if it has ended.
    pub fn session(&mut self, idx: usize) -> Option<&mut Session> {
        self.get(idx).map(|peer_session| &mut peer_session.session)
    }

    fn get(&mut self, idx: usize) -> Option<&mut PeerSession> {
        self.slab.get_mut(idx.checked_sub(PEER_SESSION_FIRST)?)?.as_deref_mut()
    }

    /// Creates a session for a request from member `from`. Returns the session's index, which the
    /// caller must add to the next batch.
    pub fn admit(&mut self, from: Member, request: &ForwardedRequest<'_>, now: Now) -> usize {
        let record = self.record.get_or_insert_with(|| {
            Arc::new(ClientRecord::new(0, "peer:0".into(), "peer:0".into(), now.unix()))
        });
        let session = Session::for_peer(from, request, Arc::clone(record));
        let (ticket, map) = (request.ticket, request.map);
        let peer_session =
            Some(Box::new(PeerSession { session, from, ticket, map, reply: Vec::new() }));
        let slab_idx = match self.free.pop() {
            Some(slab_idx) => {
                self.slab[slab_idx] = peer_session;
                slab_idx
            }
            None => {
                self.slab.push(peer_session);
                self.slab.len() - 1
            }
        };
        slab_idx + PEER_SESSION_FIRST
    }

    /// Collects output `number` of a batch, which must belong to a peer session.
    ///
    /// If the reply is complete, ends the session and returns the requesting member and the reply
    /// frame. Returns `None` otherwise.
    pub fn take_reply<C: ShardLocks>(
        &mut self,
        batch: &RequestBatch,
        number: usize,
        shards: &C,
        node: &NodeState,
    ) -> Option<(Member, Vec<u8>)> {
        let reply = batch.output_of(number);
        let idx = reply.connection;
        let peer_session = self.get(idx)?;
        copy_output(batch.output(), reply, &mut peer_session.reply);
        let outcome = peer_session.session.forwarded_outcome(&peer_session.reply)?;
        let frame =
            Frame::Reply { ticket: peer_session.ticket, map: peer_session.map, outcome }.to_bytes();
        let to = peer_session.from;
        peer_session.session.end(shards, node);
        let slab_idx = idx - PEER_SESSION_FIRST;
        self.slab[slab_idx] = None;
        self.free.push(slab_idx);
        Some((to, frame))
    }
}

/// Appends one connection's output to `out`, copying its large values in place.
pub fn copy_output(output: &Output, reply: ConnectionOutput<'_>, out: &mut Vec<u8>) {
    copy_inserts(&output.bytes[..reply.to], reply.from, reply.inserts, out);
}

/// Appends `bytes` from offset `at` to `out`, with the large values copied in place.
pub(crate) fn copy_inserts(bytes: &[u8], mut at: usize, inserts: &[Insert], out: &mut Vec<u8>) {
    for insert in inserts {
        out.extend_from_slice(&bytes[at..insert.at]);
        let (mut from, end) = (insert.start, insert.start + insert.len);
        while from < end {
            let chunk = insert.value.chunk_at(from);
            let chunk = &chunk[..chunk.len().min(end - from)];
            out.extend_from_slice(chunk);
            from += chunk.len();
        }
        at = insert.at;
    }
    out.extend_from_slice(&bytes[at..]);
}
