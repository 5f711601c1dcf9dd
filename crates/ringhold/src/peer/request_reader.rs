//! The reading half of a connection that carries another node's forwarded requests and its replies
//! to this node's (docs/design/peer-io.md).
//!
//! A worker reads it, so that clients never wait for the cluster thread's work on maps and
//! transfers. Unlike replication messages, replies are not retransmitted, so the cluster thread
//! keeps shared access. It reads what has arrived before it gives up on requests, and takes the
//! connection back when the worker releases it.

use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token, Waker};
use parking_lot::Mutex;
use ringhold_types::id::Member;

use super::connection::{Connection, READ_LEN, ReadStatus, SOCKET_BUFFER_LEN};
use super::replication_reader::{Flow, PeerReader};

/// Number of reads that drain the kernel's receive buffer, which is twice the configured size. With
/// fewer, a worker with long batches would receive large values slowly and delay everything behind
/// them.
pub(crate) const READS_MAX: usize = 2 * SOCKET_BUFFER_LEN / READ_LEN + 1;

/// The state shared by the worker and the cluster thread.
#[derive(Debug)]
struct Receiver {
    /// The sending member.
    from: Member,
    /// `None` once the cluster thread has taken the connection back. Frames are passed on under
    /// this lock, which keeps them in order.
    connection: Mutex<Option<Connection>>,
    has_received: AtomicBool,
    /// Whether the worker has stopped reading the connection.
    is_released: AtomicBool,
}

impl Receiver {
    fn read(&self, scratch: &mut [u8], mut take: impl FnMut(Member, &[u8])) -> Flow {
        let mut flows =
            (0..READS_MAX).map(|_| self.read_once(scratch, |frame| take(self.from, frame)));
        flows.find(|flow| *flow != Flow::More).unwrap_or(Flow::More)
    }

    fn read_once(&self, scratch: &mut [u8], mut take: impl FnMut(&[u8])) -> Flow {
        let Some(connection) = &mut *self.connection.lock() else { return Flow::End };
        let status = connection.read(scratch);
        let is_valid = connection.frames(|frame| {
            self.has_received.store(true, Ordering::Relaxed);
            take(frame);
        });
        match status {
            Ok(ReadStatus::Drained) if is_valid => Flow::Drained,
            Ok(ReadStatus::More) if is_valid => Flow::More,
            Ok(_) | Err(_) => Flow::End,
        }
    }
}

/// A request connection that a worker reads. Dropping it returns the connection to the cluster
/// thread.
#[derive(Debug)]
pub(crate) struct RequestReader {
    receiver: Arc<Receiver>,
    waker: Arc<Waker>,
}

impl Drop for RequestReader {
    fn drop(&mut self) {
        self.receiver.is_released.store(true, Ordering::Release);
        // If the wake fails, the cluster thread notices on its next tick.
        drop(self.waker.wake());
    }
}

impl RequestReader {
    /// Creates the reader and the cluster thread's handle for a connection from `from`. `waker`
    /// wakes the cluster thread.
    pub(crate) fn new(
        connection: Connection,
        from: Member,
        waker: Arc<Waker>,
    ) -> (Self, DetachedRequests) {
        let (connection, [has_received, is_released]) =
            (Mutex::new(Some(connection)), Default::default());
        let receiver = Arc::new(Receiver { from, connection, has_received, is_released });
        (Self { receiver: Arc::clone(&receiver), waker }, DetachedRequests(receiver))
    }

    /// Reads the available data through `scratch`, which has [`READ_LEN`] bytes, and passes each
    /// complete frame and its sender to `take`.
    pub(crate) fn read(&self, scratch: &mut [u8], take: impl FnMut(Member, &[u8])) -> Flow {
        self.receiver.read(scratch, take)
    }
}

impl PeerReader for RequestReader {
    fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let connection = self.receiver.connection.lock();
        let stream = &connection.as_ref().ok_or(io::ErrorKind::NotConnected)?.stream;
        // Register the raw descriptor, because mio would tie the stream to this event queue
        // permanently.
        registry.register(&mut SourceFd(&stream.as_raw_fd()), token, Interest::READABLE)
    }

    fn note_read_closed(&mut self) {
        if let Some(connection) = &mut *self.receiver.connection.lock() {
            connection.is_read_closed = true;
        }
    }

    fn is_gone(&self) -> bool {
        self.receiver.connection.lock().is_none()
    }
}

/// The cluster thread's handle to a detached request connection. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct DetachedRequests(Arc<Receiver>);

impl Drop for DetachedRequests {
    fn drop(&mut self) {
        drop(self.take_back());
    }
}

impl DetachedRequests {
    /// Returns the sending member.
    pub(crate) fn from(&self) -> Member {
        self.0.from
    }

    /// Returns the peer if it has sent a frame since the last call.
    pub(crate) fn heard(&self) -> Option<Member> {
        self.0.has_received.swap(false, Ordering::Relaxed).then_some(self.0.from)
    }

    /// Reads on behalf of the worker, like [`RequestReader::read`].
    pub(crate) fn read(&self, scratch: &mut [u8], take: impl FnMut(Member, &[u8])) -> Flow {
        self.0.read(scratch, take)
    }

    /// Returns whether the worker has released the connection.
    pub(crate) fn is_released(&self) -> bool {
        self.0.is_released.load(Ordering::Acquire)
    }

    /// Takes the connection back, after which the worker reads nothing more. Returns `None` on
    /// later calls.
    pub(crate) fn take_back(&self) -> Option<Connection> {
        self.0.connection.lock().take()
    }
}
