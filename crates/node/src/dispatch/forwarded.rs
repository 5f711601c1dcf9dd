//! Executes requests that other members forward on behalf of their clients.
//!
//! Each forwarded request gets a `PeerSession`, which runs in the same batches as client sessions
//! and is dropped once its reply is complete. Peer session indexes start at [`GUEST_FIRST`], so
//! they never collide with connection indexes.

use std::sync::Arc;

use ringhold_cluster::replication::Ticket;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Now;

use crate::client_registry::ClientRecord;
use crate::dispatch::{AnswerRef, RequestBatch};
use crate::forward_frame::{ForwardedRequest, Frame, GUEST_FIRST};
use crate::output::Output;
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
    answer: Vec<u8>,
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
        self.get(idx).map(|guest| &mut guest.session)
    }

    fn get(&mut self, idx: usize) -> Option<&mut PeerSession> {
        self.slab.get_mut(idx.checked_sub(GUEST_FIRST)?)?.as_deref_mut()
    }

    /// Creates a session for a request from member `from`. Returns the session's index, which the
    /// caller must add to the next batch.
    pub fn admit(&mut self, from: Member, ask: &ForwardedRequest<'_>, now: Now) -> usize {
        let record = self.record.get_or_insert_with(|| {
            Arc::new(ClientRecord::new(0, "peer:0".into(), "peer:0".into(), now.unix()))
        });
        let session = Session::guest(from, ask, Arc::clone(record));
        let (ticket, map) = (ask.ticket, ask.map);
        let guest = Some(Box::new(PeerSession { session, from, ticket, map, answer: Vec::new() }));
        let row = match self.free.pop() {
            Some(row) => {
                self.slab[row] = guest;
                row
            }
            None => {
                self.slab.push(guest);
                self.slab.len() - 1
            }
        };
        row + GUEST_FIRST
    }

    /// Collects output `number` of a batch, which must belong to a peer session.
    ///
    /// If the reply is complete, ends the session and returns the requesting member and the reply
    /// frame. Returns `None` otherwise.
    pub fn answer<C: ShardLocks>(
        &mut self,
        (turn, number): (&RequestBatch, usize),
        (cells, node): (&C, &NodeState),
    ) -> Option<(Member, Vec<u8>)> {
        let answer = turn.answer(number);
        let idx = answer.connection;
        let guest = self.get(idx)?;
        gather(turn.output(), answer, &mut guest.answer);
        let outcome = guest.session.outcome_of_guest(&guest.answer)?;
        let frame = Frame::Answer { ticket: guest.ticket, map: guest.map, outcome }.to_bytes();
        let to = guest.from;
        guest.session.end(cells, node);
        let row = idx - GUEST_FIRST;
        self.slab[row] = None;
        self.free.push(row);
        Some((to, frame))
    }
}

/// Appends one connection's output to `out`, copying its large values in place.
pub fn gather(output: &Output, answer: AnswerRef<'_>, out: &mut Vec<u8>) {
    let mut at = answer.from;
    for insert in answer.inserts {
        out.extend_from_slice(&output.bytes[at..insert.at]);
        let (mut from, end) = (insert.start, insert.start + insert.len);
        while from < end {
            let chunk = insert.value.chunk_at(from);
            let chunk = &chunk[..chunk.len().min(end - from)];
            out.extend_from_slice(chunk);
            from += chunk.len();
        }
        at = insert.at;
    }
    out.extend_from_slice(&output.bytes[at..answer.to]);
}
