//! The connections of a worker whose bytes are received, or sent, with one system call for many (`io_uring`).
//!
//! Where the kernel guards itself against its processor's flaws a system call costs more than all else that is done for a
//! small request (docs/decisions/0058-one-system-call-for-many-connections.md). The poll says who is ready, as ever. Only the
//! simple cases are taken together: connections with which nothing is to be done but to read them, and answers that nothing
//! waits before. All others, and everybody where the system has no such call or forbids it, are served with a call each.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;

use arrayvec::ArrayVec;
use ringhold_node::buffer_budget::FREE_LEN_MAX;
use ringhold_node::dispatch::{READ_LEN, RequestBatch};

use super::connection::{Queueing, Stream};
use super::connections::Connections;
use ring::Ring;

/// The most connections that one call serves.
const TOGETHER_MAX: usize = 32;
/// What is received of each, in bytes; more is read from who has sent more.
const RECEIVED_LEN: usize = 16 * 1024;
// Whoever has sent nothing yet may send that much, whatever others hold, and there is room for more where it is copied to.
const _: () = assert!(RECEIVED_LEN < FREE_LEN_MAX && RECEIVED_LEN < READ_LEN);

/// What a call did for each of some connections, in bytes; `None`: nothing, it is to be served by itself.
type Outcomes = ArrayVec<Option<io::Result<usize>>, TOGETHER_MAX>;

/// What a worker needs to serve many connections with one call. The default serves each by itself.
#[derive(Default)]
pub(super) struct UringBatch {
    ring: Option<Ring>,
    /// What was received: [`RECEIVED_LEN`] bytes for each connection.
    buffers: Vec<u8>,
    /// What was received for connections that follow one another in the queue of those who are ready.
    received: Outcomes,
    /// Which of them is served now.
    reading: usize,
    /// What was sent of answers that follow one another.
    sent: Outcomes,
}

impl UringBatch {
    /// For the thread that calls, if the system lets it.
    pub(super) fn open() -> Self {
        let ring = Ring::open();
        let len = if ring.is_some() { TOGETHER_MAX * RECEIVED_LEN } else { 0 };
        Self { ring, buffers: vec![0; len], ..Self::default() }
    }

    /// Goes on to the first of `ready`, whose turn it is now; `left` of them have theirs before anything else happens to a
    /// connection than to be answered. Receives for this one and for those after it, unless that was done.
    pub(super) fn turn_to_next(
        &mut self,
        ready: &VecDeque<usize>,
        left: usize,
        connections: &mut Connections,
    ) {
        debug_assert!(
            self.received.get(self.reading).is_none_or(Option::is_none),
            "what was received is decoded"
        );
        self.reading += 1;
        if self.reading < self.received.len() {
            return;
        }
        self.reading = 0;
        self.received.clear();
        let Some(ring) = self.ring.as_mut().filter(|_| left > 1) else { return };
        let buffers = self.buffers.chunks_exact_mut(RECEIVED_LEN);
        self.received = ring.receive(ready.iter().take(left).zip(buffers).map(|(idx, buffer)| {
            let socket = connections.get(*idx).filter(|one| one.is_only_read()).map(|connection| {
                // Once, though its number may stand there twice: see `Worker::read`.
                connection.queueing = Queueing::Batched;
                connection.stream.descriptor()
            });
            (socket, buffer)
        }));
    }

    /// Reads from the connection whose turn it is: what was received for it already, and otherwise from its socket.
    pub(super) fn read(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(received) = self.received.get_mut(self.reading).and_then(Option::take) else {
            return stream.read(buffer);
        };
        let len = received?;
        let from = self.reading * RECEIVED_LEN;
        buffer[..len].copy_from_slice(&self.buffers[from..from + len]);
        if len < RECEIVED_LEN {
            return Ok(len);
        }
        // An end is met again with the next read, and an error as an end.
        Ok(len + stream.read(&mut buffer[len..]).unwrap_or(0))
    }

    /// What was sent of answer `number` of `turn`; `None`: nothing yet. To be asked for each answer, in their order. Sends
    /// this one and those after it, unless that was done.
    pub(super) fn sent(
        &mut self,
        turn: &RequestBatch,
        number: usize,
        connections: &mut Connections,
    ) -> Option<io::Result<usize>> {
        let ring = self.ring.as_mut()?;
        let place = number % TOGETHER_MAX;
        if place == 0 {
            let end = turn.answers().min(number + TOGETHER_MAX);
            self.sent = ring.send((number..end).map(|number| {
                let answer = turn.answer(number);
                let is_plain = answer.from < answer.to && answer.inserts.is_empty();
                let connection = connections.get(answer.connection);
                let connection = connection.filter(|one| is_plain && !one.is_blocked());
                let bytes = &turn.output().bytes[answer.from..answer.to];
                (connection.map(|connection| connection.stream.descriptor()), bytes)
            }));
        }
        self.sent.get_mut(place)?.take()
    }
}

#[cfg(target_os = "linux")]
mod ring;

/// Elsewhere each connection has calls of its own.
#[cfg(not(target_os = "linux"))]
mod ring {
    use super::Outcomes;

    pub(super) enum Ring {}

    impl Ring {
        pub(super) fn open() -> Option<Self> {
            None
        }

        pub(super) fn receive<'a>(
            &mut self,
            _parts: impl Iterator<Item = (Option<i32>, &'a mut [u8])>,
        ) -> Outcomes {
            match *self {}
        }

        pub(super) fn send<'a>(
            &mut self,
            _parts: impl Iterator<Item = (Option<i32>, &'a [u8])>,
        ) -> Outcomes {
            match *self {}
        }
    }
}
