//! Batches the receives and sends of many connections into one system call with `io_uring`
//! (docs/design/request-path.md).
//!
//! With the kernel's CPU vulnerability mitigations, a system call costs more than all other work
//! for a small request. The poll still reports which connections are ready. Only the simple cases
//! are batched: connections that just need a read, and replies with no output queued before them.
//! Other connections get one call each, as do all connections where `io_uring` is missing or
//! forbidden.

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

/// Maximum number of connections per system call.
const BATCH_COUNT_MAX: usize = 32;
/// Bytes received per connection in a batched call. Any more is read with a separate call.
const RECEIVED_LEN: usize = 16 * 1024;
// A connection without buffered input may always receive this much, regardless of the buffer
// budget, and the read buffer that it is copied to is larger.
const _: () = assert!(RECEIVED_LEN < FREE_LEN_MAX && RECEIVED_LEN < READ_LEN);

/// The result of a batched call for each connection, in bytes. `None` means that the connection was
/// skipped and needs its own call.
type Outcomes = ArrayVec<Option<io::Result<usize>>, BATCH_COUNT_MAX>;

/// A worker's state for batched socket calls. The default value batches nothing.
#[derive(Default)]
pub(super) struct UringBatch {
    ring: Option<Ring>,
    /// Receive buffers, [`RECEIVED_LEN`] bytes for each connection.
    buffers: Vec<u8>,
    /// The receive results for consecutive connections of the ready queue.
    received: Outcomes,
    /// The index in `received` of the connection being served.
    reading: usize,
    /// The send results for consecutive replies.
    sent: Outcomes,
}

impl UringBatch {
    /// Sets up `io_uring` for the calling thread, or falls back to individual calls if that fails.
    pub(super) fn open() -> Self {
        let ring = Ring::open();
        let len = if ring.is_some() { BATCH_COUNT_MAX * RECEIVED_LEN } else { 0 };
        Self { ring, buffers: vec![0; len], ..Self::default() }
    }

    /// Advances to the first connection in `ready`. If it has no batched result yet, receives for
    /// it and the following connections in one call.
    ///
    /// The caller must serve the first `left` connections before it does anything else with a
    /// connection, other than sending replies.
    pub(super) fn advance(
        &mut self,
        ready: &VecDeque<usize>,
        left: usize,
        connections: &mut Connections,
    ) {
        debug_assert!(
            self.received.get(self.reading).is_none_or(Option::is_none),
            "the previous connection's received data was consumed"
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
            let socket =
                connections.get(*idx).filter(|one| one.only_needs_read()).map(|connection| {
                    // Receive only once, even if the index is queued twice; see `Worker::read`.
                    connection.queueing = Queueing::Batched;
                    connection.stream.descriptor()
                });
            (socket, buffer)
        }));
    }

    /// Reads from the current connection, using its batched result if there is one and its socket
    /// otherwise.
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
        // The next read sees an EOF again, and sees an error as EOF.
        Ok(len + stream.read(&mut buffer[len..]).unwrap_or(0))
    }

    /// Returns the send result for reply `number` of `batch`, or `None` if the caller must send it.
    /// Call this for every reply in order: the first call of each group sends the whole group.
    pub(super) fn sent(
        &mut self,
        batch: &RequestBatch,
        number: usize,
        connections: &mut Connections,
    ) -> Option<io::Result<usize>> {
        let ring = self.ring.as_mut()?;
        let place = number % BATCH_COUNT_MAX;
        if place == 0 {
            let end = batch.output_count().min(number + BATCH_COUNT_MAX);
            self.sent = ring.send((number..end).map(|number| {
                let reply = batch.output_of(number);
                let is_plain = reply.from < reply.to && reply.inserts.is_empty();
                let connection = connections.get(reply.connection);
                let connection = connection.filter(|one| is_plain && !one.is_blocked());
                let bytes = &batch.output().bytes[reply.from..reply.to];
                (connection.map(|connection| connection.stream.descriptor()), bytes)
            }));
        }
        self.sent.get_mut(place)?.take()
    }
}

#[cfg(target_os = "linux")]
mod ring;

/// A stub for other systems, where each connection uses its own calls.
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
