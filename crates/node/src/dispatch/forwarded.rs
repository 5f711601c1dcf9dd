//! Requests of other members' clients that a worker executes.
//!
//! A guest is the session of one request. It goes through the same turns as the clients' and is gone when its answer is on
//! its way. Numbers of guests begin at [`GUEST_FIRST`], so that they are no connection's.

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

/// A request of another member.
#[derive(Debug)]
struct PeerSession {
    session: Session,
    from: Member,
    ticket: Ticket,
    map: MapIdx,
    /// What was answered of it so far.
    answer: Vec<u8>,
}

/// The requests of other members that a worker executes.
#[derive(Debug, Default)]
pub struct PeerSessions {
    slab: Vec<Option<Box<PeerSession>>>,
    free: Vec<usize>,
    /// What there is to know of their clients.
    record: Option<Arc<ClientRecord>>,
}

impl PeerSessions {
    /// The session of guest `idx`, while it is there.
    pub fn session(&mut self, idx: usize) -> Option<&mut Session> {
        self.get(idx).map(|guest| &mut guest.session)
    }

    fn get(&mut self, idx: usize) -> Option<&mut PeerSession> {
        self.slab.get_mut(idx.checked_sub(GUEST_FIRST)?)?.as_deref_mut()
    }

    /// Takes a request of `from` in; its number, which is to be read in the next turn.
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

    /// Takes answer `number` of a turn, which is a guest's: the frame that tells it, and to whom; the guest is gone then.
    /// `None`: it is not whole yet.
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

/// Appends the bytes of an answer, with those of the large values in it.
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
