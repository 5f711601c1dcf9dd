//! The wire format of the register's peer and client messages.
//!
//! A message is a sequence of little-endian numbers, one of which gives its kind. Only the
//! simulation sends these messages, so a parse error is a bug and panics.

use crate::selftest::state::{Effect, Stamp, State};

/// A message between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerMessage {
    /// A candidate requests a vote.
    RequestVote,
    /// Grants a vote and carries the voter's full state.
    Voted(State),
    /// A snapshot of the leader's full state.
    Snapshot(State),
    /// The leader's next operation.
    Apply(Stamp, Vec<Effect>),
    /// Acknowledges that everything up to this stamp is durable on the sender.
    Applied(Stamp),
    /// Rejects a message that has an old term or does not follow this stamp.
    Refused(Stamp),
    /// A numbered heartbeat from the leader.
    Heartbeat(u64),
    /// Acknowledges the heartbeat with this number.
    HeartbeatAck(u64),
}

/// A peer message with its sender and term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// ID of the sending node.
    pub from: u32,
    /// The sender's term.
    pub term: u32,
    pub message: PeerMessage,
}

/// A request from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Call number chosen by the client.
    pub call: u32,
    pub command: Command,
}

/// A client command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Reads a key.
    Get(u32),
    /// Deletes a key.
    Delete(u32),
    /// Increments a key.
    Incr(u32),
    /// Writes a key if it has the expected version. The fields are key, version and value.
    Cas(u32, u64, u64),
    /// Writes one or more keys.
    Set(Vec<(u32, u64)>),
    /// Writes a key with a TTL. The fields are key, value and TTL in milliseconds.
    SetFor(u32, u64, u64),
}

impl Command {
    /// Returns the command's first key.
    #[must_use]
    pub fn key(&self) -> u32 {
        match self {
            Self::Get(key)
            | Self::Delete(key)
            | Self::Incr(key)
            | Self::Cas(key, ..)
            | Self::SetFor(key, ..) => *key,
            Self::Set(pairs) => pairs.first().map_or(0, |pair| pair.0),
        }
    }
}

/// A response to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// Call number of the request.
    pub call: u32,
    pub status: Status,
    /// See [`crate::history::Reply`].
    pub value: u64,
    /// See [`crate::history::Reply`].
    pub version: u64,
    /// See [`crate::history::Reply`].
    pub generation: u64,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// The command was executed.
    Done,
    /// The command was executed, but its condition was false.
    Refused,
    /// Not executed on this node. `value` holds the leader's ID, or `u64::MAX` if it is unknown.
    NotLeader,
    /// The command may or may not have been executed.
    InDoubt,
}

/// Appends numbers in little-endian order.
pub(crate) fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// A cursor over encoded numbers.
#[derive(Debug)]
pub(crate) struct Numbers<'a>(pub(crate) &'a [u8]);

impl Numbers<'_> {
    /// Reads the next number, or returns `None` at the end.
    pub(crate) fn next(&mut self) -> Option<u64> {
        let (word, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*word))
    }

    /// Reads the next number, which must exist and fit in a `u32`.
    pub(crate) fn expect_u32(&mut self) -> u32 {
        self.next()
            .and_then(|number| u32::try_from(number).ok())
            .expect("the message continues with a u32")
    }

    pub(crate) fn expect_u64(&mut self) -> u64 {
        self.next().expect("the message continues with a number")
    }
}

impl Envelope {
    /// Appends the encoded message to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put(out, &[u64::from(self.from), u64::from(self.term)]);
        match &self.message {
            PeerMessage::RequestVote => put(out, &[0]),
            PeerMessage::Voted(state) => {
                put(out, &[1]);
                state.encode(out);
            }
            PeerMessage::Snapshot(state) => {
                put(out, &[2]);
                state.encode(out);
            }
            PeerMessage::Apply(stamp, effects) => {
                put(out, &[3, stamp.0]);
                Effect::encode(effects, out);
            }
            PeerMessage::Applied(stamp) => put(out, &[4, stamp.0]),
            PeerMessage::Refused(stamp) => put(out, &[5, stamp.0]),
            PeerMessage::Heartbeat(id) => put(out, &[6, *id]),
            PeerMessage::HeartbeatAck(id) => put(out, &[7, *id]),
        }
    }

    /// Decodes a peer message.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` is malformed.
    #[must_use]
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut numbers = Numbers(bytes);
        let (from, term) = (numbers.expect_u32(), numbers.expect_u32());
        let message = match numbers.expect_u64() {
            0 => PeerMessage::RequestVote,
            1 => PeerMessage::Voted(
                State::decode(&mut numbers).expect("the message contains a state"),
            ),
            2 => PeerMessage::Snapshot(
                State::decode(&mut numbers).expect("the message contains a state"),
            ),
            3 => {
                let stamp = Stamp(numbers.expect_u64());
                PeerMessage::Apply(
                    stamp,
                    Effect::decode(&mut numbers).expect("the message contains effects"),
                )
            }
            4 => PeerMessage::Applied(Stamp(numbers.expect_u64())),
            5 => PeerMessage::Refused(Stamp(numbers.expect_u64())),
            6 => PeerMessage::Heartbeat(numbers.expect_u64()),
            7 => PeerMessage::HeartbeatAck(numbers.expect_u64()),
            kind => panic!("unknown message kind {kind}"),
        };
        Self { from, term, message }
    }
}

impl Request {
    /// Appends the request to `out` with a length prefix.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut numbers = vec![u64::from(self.call)];
        match &self.command {
            Command::Get(key) => numbers.extend([0, u64::from(*key)]),
            Command::Delete(key) => numbers.extend([1, u64::from(*key)]),
            Command::Incr(key) => numbers.extend([2, u64::from(*key)]),
            Command::Cas(key, version, value) => {
                numbers.extend([3, u64::from(*key), *version, *value]);
            }
            Command::Set(pairs) => {
                numbers.push(4);
                numbers.extend(pairs.iter().flat_map(|&(key, value)| [u64::from(key), value]));
            }
            Command::SetFor(key, value, ttl_ms) => {
                numbers.extend([5, u64::from(*key), *value, *ttl_ms]);
            }
        }
        put(out, &[numbers.len() as u64]);
        put(out, &numbers);
    }

    /// Decodes a request whose length prefix has been removed.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let mut numbers = Numbers(bytes);
        let call = numbers.expect_u32();
        let command = match numbers.expect_u64() {
            0 => Command::Get(numbers.expect_u32()),
            1 => Command::Delete(numbers.expect_u32()),
            2 => Command::Incr(numbers.expect_u32()),
            3 => Command::Cas(numbers.expect_u32(), numbers.expect_u64(), numbers.expect_u64()),
            4 => {
                let mut pairs = Vec::new();
                while !numbers.0.is_empty() {
                    pairs.push((numbers.expect_u32(), numbers.expect_u64()));
                }
                Command::Set(pairs)
            }
            5 => Command::SetFor(numbers.expect_u32(), numbers.expect_u64(), numbers.expect_u64()),
            kind => panic!("unknown command kind {kind}"),
        };
        Self { call, command }
    }
}

impl Response {
    /// Appends the response to `out` with a length prefix.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let status = match self.status {
            Status::Done => 0,
            Status::Refused => 1,
            Status::NotLeader => 2,
            Status::InDoubt => 3,
        };
        put(out, &[5, u64::from(self.call), status, self.value, self.version, self.generation]);
    }

    /// Decodes a response whose length prefix has been removed.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` is malformed.
    #[must_use]
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut numbers = Numbers(bytes);
        let call = numbers.expect_u32();
        let status = match numbers.expect_u64() {
            0 => Status::Done,
            1 => Status::Refused,
            2 => Status::NotLeader,
            3 => Status::InDoubt,
            status => panic!("unknown status {status}"),
        };
        let (value, version) = (numbers.expect_u64(), numbers.expect_u64());
        Self { call, status, value, version, generation: numbers.expect_u64() }
    }
}

/// Removes the next complete message from `stream`. The length prefix counts 8-byte numbers.
#[must_use]
pub(crate) fn next_message(stream: &mut Vec<u8>) -> Option<Vec<u8>> {
    let numbers = Numbers(stream).next()?;
    let end = 8 + usize::try_from(numbers).ok()? * 8;
    if stream.len() < end {
        return None;
    }
    let message = stream[8..end].to_vec();
    stream.drain(..end);
    Some(message)
}
