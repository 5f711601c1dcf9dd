//! Requests of clients that another member executes, and its answers: what travels between two nodes' workers.
//!
//! A request travels as its client sent it, and its answer comes back as the client will read it, so that every command
//! means the same wherever it arrives. One hop at most: a member that is not the slot's primary says so instead of
//! forwarding again ([`Outcome::Elsewhere`]).
//!
//! ```text
//! frame   = 1 ticket map namespace protocol bytes   to be executed
//!         | 3 ticket map namespace protocol bytes   a read whose answer is to be lent
//!         | 2 ticket map outcome                    what came of it
//! ticket  = 8 bytes, little-endian: the asker's name for the place that the answer has in its client's order
//! map     = 8 bytes, little-endian: of a request on all slots of a member the index of the map that says which these are,
//!           else 0; its answer repeats it
//! ```

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes, encoded_enum};
use ringhold_cluster::replication::Ticket;
use ringhold_types::id::{MapIdx, Member, NamespaceId};

use crate::buffer_budget::FREE_LEN_MAX;

/// The bits of a ticket below the number of its connection, and below that of its worker.
const CONNECTION_SHIFT: u32 = 32;
const WORKER_SHIFT: u32 = 54;
/// Connections from here on are no clients': each is one request of another member that is executed here.
pub const GUEST_FIRST: usize = 1 << (WORKER_SHIFT - CONNECTION_SHIFT - 1);

/// The most bytes of a frame before those of its request or answer: a tag, a ticket, a map, what came of it and for how long, a length.
const HEAD_LEN_MAX: usize = 1 + 8 + 8 + 1 + 5 + 10;

/// An answer of at most so many bytes needs no room at either end: it takes about as much as the request that waits for it.
pub const SHORT_LEN_MAX: usize = 1024;

const ASK: u8 = 1;
const ANSWER: u8 = 2;
const ASK_LOAN: u8 = 3;

/// The ticket with this number among those of a worker, for a reply on one of its connections.
#[must_use]
pub fn ticket(worker: usize, connection: usize, number: u32) -> Ticket {
    let connection = connection as u64 & ((1 << (WORKER_SHIFT - CONNECTION_SHIFT)) - 1);
    Ticket((worker as u64) << WORKER_SHIFT | connection << CONNECTION_SHIFT | u64::from(number))
}

/// The ticket that was given `by` tickets after another, for the same connection.
pub(crate) fn ticket_after(ticket: Ticket, by: u32) -> Ticket {
    let (_, number) = place_of(ticket);
    let place = ticket.0 & !u64::from(u32::MAX);
    Ticket(place | u64::from(number.wrapping_add(by)))
}

/// The connection and the number of a ticket, as its worker knows them.
#[must_use]
pub fn place_of(ticket: Ticket) -> (usize, u32) {
    let connection = ticket.0 >> CONNECTION_SHIFT & ((1 << (WORKER_SHIFT - CONNECTION_SHIFT)) - 1);
    let number = u32::try_from(ticket.0 & u64::from(u32::MAX)).unwrap_or(0);
    (usize::try_from(connection).unwrap_or(usize::MAX), number)
}

/// The worker whose client waits for a reply with this ticket.
#[must_use]
pub fn worker_of(ticket: Ticket) -> usize {
    usize::try_from(ticket.0 >> WORKER_SHIFT).unwrap_or(usize::MAX)
}

/// How the bytes of a request are to be read, and its answer to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
    /// HTTP/1.1.
    Http,
}

encoded_enum!(Language, "protocol" { 2 => Resp2, 3 => Resp3, 4 => Http });

/// A request for another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedRequest<'a> {
    /// The asker's name for it.
    pub ticket: Ticket,
    /// It is about the slots that this map gives the receiver; 0: about the slots of its keys.
    pub map: MapIdx,
    /// The client's database; that of an HTTP request is in its bytes.
    pub namespace: NamespaceId,
    /// What it is written in.
    pub language: Language,
    /// Whether the asker wants to give the answer to others, too.
    pub wants_loan: bool,
    /// The request.
    pub bytes: &'a [u8],
}

/// What came of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// This is the answer for the client.
    Done(&'a [u8]),
    /// The same, and for so many microseconds from when it was asked for it is the answer for others who ask the same.
    Lent(u32, &'a [u8]),
    /// It was not executed: another member is the primary, in the map of this index.
    Elsewhere(MapIdx),
    /// Nothing was changed, and there is no room for its answer now: it is to be asked for again.
    Later,
}

/// A frame of the lane for requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// To be executed.
    ForwardedRequest(ForwardedRequest<'a>),
    /// What came of a request.
    Answer {
        /// The asker's name for it.
        ticket: Ticket,
        /// That of the request.
        map: MapIdx,
        /// What came of it.
        outcome: Outcome<'a>,
    },
}

const DONE: u8 = 0;
const ELSEWHERE: u8 = 1;
const LENT: u8 = 2;
const LATER: u8 = 3;

impl<'a> Frame<'a> {
    /// Its bytes.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let (Self::ForwardedRequest(ForwardedRequest { bytes, .. })
        | Self::Answer { outcome: Outcome::Done(bytes) | Outcome::Lent(_, bytes), .. }) = self
        else {
            return self.with_room(HEAD_LEN_MAX);
        };
        self.with_room(HEAD_LEN_MAX + bytes.len())
    }

    /// Its bytes, for which this capacity is enough.
    fn with_room(self, capacity: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(capacity);
        match self {
            Self::ForwardedRequest(ask) => {
                out.push(if ask.wants_loan { ASK_LOAN } else { ASK });
                out.extend_from_slice(&ask.ticket.0.to_le_bytes());
                out.extend_from_slice(&ask.map.0.to_le_bytes());
                ask.namespace.encode(&mut out);
                ask.language.encode(&mut out);
                encode_bytes(ask.bytes, &mut out);
            }
            Self::Answer { ticket, map, outcome } => {
                out.push(ANSWER);
                out.extend_from_slice(&ticket.0.to_le_bytes());
                out.extend_from_slice(&map.0.to_le_bytes());
                match outcome {
                    Outcome::Done(bytes) => {
                        out.push(DONE);
                        encode_bytes(bytes, &mut out);
                    }
                    Outcome::Lent(micros, bytes) => {
                        out.push(LENT);
                        micros.encode(&mut out);
                        encode_bytes(bytes, &mut out);
                    }
                    Outcome::Elsewhere(idx) => {
                        out.push(ELSEWHERE);
                        idx.encode(&mut out);
                    }
                    Outcome::Later => out.push(LATER),
                }
            }
        }
        out
    }

    /// The frame that `bytes` are.
    ///
    /// # Errors
    ///
    /// [`Malformed`]: they are none.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let tag = u8::decode(&mut reader)?;
        let ticket = Ticket(u64::from_le_bytes(reader.array()?));
        let map = MapIdx(u64::from_le_bytes(reader.array()?));
        let frame = match tag {
            ASK | ASK_LOAN => {
                let namespace = NamespaceId::decode(&mut reader)?;
                let language = Language::decode(&mut reader)?;
                let (wants_loan, bytes) = (tag == ASK_LOAN, reader.bytes()?);
                Self::ForwardedRequest(ForwardedRequest {
                    ticket,
                    map,
                    namespace,
                    language,
                    wants_loan,
                    bytes,
                })
            }
            ANSWER => {
                let outcome = match u8::decode(&mut reader)? {
                    DONE => Outcome::Done(reader.bytes()?),
                    LENT => Outcome::Lent(u32::decode(&mut reader)?, reader.bytes()?),
                    ELSEWHERE => Outcome::Elsewhere(MapIdx::decode(&mut reader)?),
                    LATER => Outcome::Later,
                    tag => return Err(Malformed::Unknown { what: "outcome", tag }),
                };
                Self::Answer { ticket, map, outcome }
            }
            tag => return Err(Malformed::Unknown { what: "request", tag }),
        };
        match reader.len() {
            0 => Ok(frame),
            len => Err(Malformed::Trailing { len }),
        }
    }
}

/// Gives a request its ticket.
pub(crate) fn set_ticket(frame: &mut [u8], ticket: Ticket) {
    if let Some(place) = frame.get_mut(1..9) {
        place.copy_from_slice(&ticket.0.to_le_bytes());
    }
}

/// Says which map a request goes by.
pub(crate) fn set_map(frame: &mut [u8], map: MapIdx) {
    if let Some(place) = frame.get_mut(9..17) {
        place.copy_from_slice(&map.0.to_le_bytes());
    }
}

/// The ticket of a request among frames; `None`: the frame is an answer, or malformed.
#[must_use]
pub fn ticket_of(frame: &[u8]) -> Option<Ticket> {
    let (&tag, rest) = frame.split_first()?;
    let ticket = Ticket(u64::from_le_bytes(*rest.first_chunk()?));
    matches!(tag, ASK | ASK_LOAN).then_some(ticket)
}

/// How long an answer is that is not short. Each class has room of its own, so that neither keeps the other waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// Up to [`FREE_LEN_MAX`].
    Medium,
    /// More.
    Large,
}

impl Length {
    /// That of an answer of `len` bytes.
    #[must_use]
    pub fn of(len: usize) -> Self {
        if len > FREE_LEN_MAX { Self::Large } else { Self::Medium }
    }

    /// The sum of those of `lens` that are of this class.
    pub fn sum(self, lens: impl Iterator<Item = usize>) -> usize {
        lens.filter(|&len| Self::of(len) == self).sum()
    }
}

/// The bytes of the answer in a frame, without the frame's head, if it is not a short one; else 0. Who made the answer has gone by
/// the same number for its [`Length`].
#[must_use]
pub fn long_answer_len(frame: &[u8]) -> usize {
    match (frame.len() > SHORT_LEN_MAX).then(|| Frame::from_bytes(frame)) {
        Some(Ok(Frame::Answer {
            outcome: Outcome::Done(bytes) | Outcome::Lent(_, bytes), ..
        })) if bytes.len() > SHORT_LEN_MAX => bytes.len(),
        _ => 0,
    }
}

/// Which of `workers` workers a frame of `from` is for: an answer goes to who asked (the number after the last worker's is
/// the control plane's), and all requests of one worker of another member go to the same one here, so that those of a client
/// are executed in its order. `None`: it is no frame.
#[must_use]
pub fn worker_for(from: Member, frame: &[u8], workers: usize) -> Option<usize> {
    let (&tag, rest) = frame.split_first()?;
    let asker = worker_of(Ticket(u64::from_le_bytes(*rest.first_chunk()?)));
    match tag {
        ASK | ASK_LOAN => (asker + from.node.0 as usize).checked_rem(workers),
        ANSWER => (asker <= workers).then_some(asker),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_what_was_sent() {
        let ask = ForwardedRequest {
            ticket: ticket(3, 9, 77),
            map: MapIdx(4),
            namespace: NamespaceId(2),
            language: Language::Resp3,
            wants_loan: false,
            bytes: b"*1\r\n$4\r\nPING\r\n",
        };
        for frame in [
            Frame::ForwardedRequest(ask),
            Frame::ForwardedRequest(ForwardedRequest { wants_loan: true, ..ask }),
            Frame::Answer {
                ticket: ask.ticket,
                map: MapIdx(0),
                outcome: Outcome::Lent(5000, b"+"),
            },
            Frame::Answer {
                ticket: ask.ticket,
                map: MapIdx(4),
                outcome: Outcome::Done(b"+PONG\r\n"),
            },
            Frame::Answer {
                ticket: ask.ticket,
                map: MapIdx(0),
                outcome: Outcome::Elsewhere(MapIdx(9)),
            },
            Frame::Answer { ticket: ask.ticket, map: MapIdx(0), outcome: Outcome::Later },
        ] {
            let bytes = frame.to_bytes();
            assert_eq!(Frame::from_bytes(&bytes), Ok(frame));
            for len in 0..bytes.len() {
                assert!(Frame::from_bytes(&bytes[..len]).is_err(), "{len} bytes are no frame");
            }
        }
    }

    #[test]
    fn an_answer_is_as_long_in_its_frame_as_before() {
        for len in [SHORT_LEN_MAX, SHORT_LEN_MAX + 1, FREE_LEN_MAX, FREE_LEN_MAX + 1] {
            let (bytes, long) = (vec![0; len], if len > SHORT_LEN_MAX { len } else { 0 });
            for outcome in [Outcome::Done(&bytes), Outcome::Lent(5000, &bytes)] {
                let frame = Frame::Answer { ticket: ticket(0, 0, 0), map: MapIdx(0), outcome };
                assert_eq!(long_answer_len(&frame.to_bytes()), long);
            }
        }
    }

    #[test]
    fn an_answer_goes_to_the_worker_that_asked() {
        let from = Member::default();
        let answer =
            Frame::Answer { ticket: ticket(1, 2, 5), map: MapIdx(0), outcome: Outcome::Done(b"") };
        assert_eq!(worker_for(from, &answer.to_bytes(), 2), Some(1));
        assert_eq!(worker_for(from, &answer.to_bytes(), 1), Some(1), "the control plane asked");
        assert_eq!(worker_for(from, &answer.to_bytes(), 0), None, "nobody here asked");
        for (worker, connection, number) in
            [(0, 0, 0), (1023, GUEST_FIRST * 2 - 1, u32::MAX), (7, 5, 3)]
        {
            let ticket = ticket(worker, connection, number);
            assert_eq!((worker_of(ticket), place_of(ticket)), (worker, (connection, number)));
        }
    }
}
