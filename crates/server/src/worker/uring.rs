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
use std::ops::Range;

use arrayvec::ArrayVec;
use ring::Ring;
use ringhold_node::dispatch::{READ_LEN, RequestBatch};
use ringhold_request::buffer_budget::FREE_LEN_MAX;

use super::connection::{Queueing, Stream};
use super::connections::Connections;
use crate::tls::log_failure;
use ringhold_host::tls::SEALED_LEN_MAX;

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
    /// The ciphertext of those replies. `None` on a node without TLS.
    sealed: Option<Vec<u8>>,
}

impl UringBatch {
    /// Sets up `io_uring` for the calling thread, or falls back to individual calls if that fails.
    pub(super) fn open() -> Self {
        let ring = Ring::open();
        let len = if ring.is_some() { BATCH_COUNT_MAX * RECEIVED_LEN } else { 0 };
        Self { ring, buffers: vec![0; len], ..Self::default() }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.ring.is_some()
    }

    /// Makes batched sends encrypt the replies.
    pub(super) fn enable_tls(&mut self) {
        self.sealed = Some(Vec::new());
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
        let buffers = self.buffers.as_chunks_mut::<RECEIVED_LEN>().0.iter_mut();
        self.received = ring.receive(ready.iter().take(left).zip(buffers).map(|(idx, buffer)| {
            let socket =
                connections.get(*idx).filter(|one| one.only_needs_read()).map(|connection| {
                    // Receive only once, even if the index is queued twice; see `Worker::read`.
                    connection.queueing = Queueing::Batched;
                    connection.stream.descriptor()
                });
            (socket, buffer.as_mut_slice())
        }));
    }

    /// Reads from the current connection, using its batched result if there is one and its socket
    /// otherwise.
    pub(super) fn read(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(received) = self.received.get_mut(self.reading).and_then(Option::take) else {
            return stream.read(buffer);
        };
        if matches!(stream, Stream::Tls(..)) {
            return self.read_tls(stream, received.unwrap_or(0), buffer);
        }
        let len = received?;
        let from = self.reading * RECEIVED_LEN;
        buffer[..len].copy_from_slice(&self.buffers[from..from + len]);
        if len < RECEIVED_LEN {
            return Ok(len);
        }
        // The next read sees an EOF again, and sees an error as EOF.
        Ok(len + stream.read(&mut buffer[len..]).unwrap_or(0))
    }

    /// Decrypts the `len` bytes that were received for the current connection. Without any, earlier
    /// input may still be buffered, and a read of the socket repeats the EOF or error.
    #[inline(never)]
    fn read_tls(&self, stream: &mut Stream, len: usize, buffer: &mut [u8]) -> io::Result<usize> {
        let Stream::Tls(socket, tls) = stream else { return stream.read(buffer) };
        let received = &self.buffers[self.reading * RECEIVED_LEN..][..len];
        let read = if len < RECEIVED_LEN {
            tls.fill(socket, received, buffer)
        } else {
            tls.decrypt(socket, received).and_then(|()| tls.fill(socket, &[], buffer))
        };
        read.inspect_err(|error| log_failure(error, || socket.peer_addr()))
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
            if let Some(sealed) = &mut self.sealed {
                self.sent = send_tls(ring, sealed, batch, number..end, connections);
                return self.sent.first_mut()?.take();
            }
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

/// Encrypts the short replies among `numbers` into `sealed` and sends them with one call.
#[inline(never)]
fn send_tls(
    ring: &mut Ring,
    sealed: &mut Vec<u8>,
    batch: &RequestBatch,
    numbers: Range<usize>,
    connections: &mut Connections,
) -> Outcomes {
    struct Part {
        idx: usize,
        descriptor: i32,
        plain_len: usize,
        ciphertext: Range<usize>,
    }
    sealed.clear();
    let seal = |number| {
        let reply = batch.output_of(number);
        let (idx, bytes) = (reply.connection, &batch.output().bytes[reply.from..reply.to]);
        let is_short = (1..SEALED_LEN_MAX).contains(&bytes.len()) && reply.inserts.is_empty();
        let connection = connections.get(idx).filter(|one| is_short && !one.is_blocked())?;
        let (descriptor, start) = (connection.stream.descriptor(), sealed.len());
        let Stream::Tls(_, tls) = &mut connection.stream else { return None };
        let plain_len = tls.seal(bytes, sealed)?;
        Some(Part { idx, descriptor, plain_len, ciphertext: start..sealed.len() })
    };
    let parts: ArrayVec<Option<Part>, BATCH_COUNT_MAX> = numbers.map(seal).collect();
    let sent = ring.send(parts.iter().map(|part| match part {
        Some(part) => (Some(part.descriptor), &sealed[part.ciphertext.clone()]),
        None => (None, &[][..]),
    }));
    let mut sent = sent.into_iter();
    let finish = |part: Option<Part>| {
        // After an error, the write of the rest fails as well.
        let sent_len = sent.next().flatten().and_then(Result::ok).unwrap_or(0);
        let part = part?;
        let Stream::Tls(socket, tls) = &mut connections.get(part.idx)?.stream else { return None };
        Some(tls.finish_write(socket, &sealed[part.ciphertext][sent_len..], part.plain_len))
    };
    parts.into_iter().map(finish).collect()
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
