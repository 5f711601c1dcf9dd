//! The way in of a connection on which another node sends its clients' requests, and answers to those of this one.
//!
//! A worker reads it, so that no client waits for what the cluster's thread does with maps and transfers. What is said about slots is
//! said again, an answer is not. So here that thread keeps its hand on the connection: it reads what has arrived before it has requests
//! given up, and goes on with the connection when the worker leaves it. (docs/decisions/0073-workers-read-requests.md)

use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token, Waker};
use parking_lot::Mutex;
use ringhold_types::id::Member;

use super::connection::{Came, Connection, KERNEL_LEN, READ_LEN};
use super::replication_reader::{Flow, Watched};

/// So many reads take all that the kernel has kept of a connection, which is twice what it was told. With fewer, long values
/// would come slowly to a worker whose turns are long, and all else behind them.
const READS_MAX: usize = 2 * KERNEL_LEN / READ_LEN + 1;

/// What a worker and the cluster's thread both have.
#[derive(Debug)]
struct Receiver {
    /// Who speaks.
    from: Member,
    /// `None`: it was taken back. Frames are handed on under this lock, and so in their order.
    connection: Mutex<Option<Connection>>,
    has_come: AtomicBool,
    /// Whether the worker reads it no longer.
    is_left: AtomicBool,
}

impl Receiver {
    fn read(&self, scratch: &mut [u8], mut take: impl FnMut(Member, &[u8])) -> Flow {
        let mut flows =
            (0..READS_MAX).map(|_| self.read_once(scratch, |frame| take(self.from, frame)));
        flows.find(|flow| *flow != Flow::More).unwrap_or(Flow::More)
    }

    fn read_once(&self, scratch: &mut [u8], mut take: impl FnMut(&[u8])) -> Flow {
        let Some(connection) = &mut *self.connection.lock() else { return Flow::End };
        let came = connection.read(scratch);
        let is_sound = connection.frames(|frame| {
            self.has_come.store(true, Ordering::Relaxed);
            take(frame);
        });
        match came {
            Ok(Came::All) if is_sound => Flow::Dry,
            Ok(Came::Some) if is_sound => Flow::More,
            Ok(_) | Err(_) => Flow::End,
        }
    }
}

/// A connection of requests that a worker reads. Who drops this leaves it to the cluster's thread.
#[derive(Debug)]
pub(crate) struct RequestInlet {
    receiver: Arc<Receiver>,
    bell: Arc<Waker>,
}

impl Drop for RequestInlet {
    fn drop(&mut self) {
        self.receiver.is_left.store(true, Ordering::Release);
        // Without the bell it is seen with the next tick.
        drop(self.bell.wake());
    }
}

impl RequestInlet {
    /// Of a connection on which `from` speaks; `bell` is that of the cluster's thread.
    pub(crate) fn new(
        connection: Connection,
        from: Member,
        bell: Arc<Waker>,
    ) -> (Self, LentRequests) {
        let (connection, [has_come, is_left]) = (Mutex::new(Some(connection)), Default::default());
        let receiver = Arc::new(Receiver { from, connection, has_come, is_left });
        (Self { receiver: Arc::clone(&receiver), bell }, LentRequests(receiver))
    }

    /// Reads what has arrived, through `scratch` of [`READ_LEN`], and hands each whole frame to `take`, with who has sent it.
    pub(crate) fn read(&self, scratch: &mut [u8], take: impl FnMut(Member, &[u8])) -> Flow {
        self.receiver.read(scratch, take)
    }
}

impl Watched for RequestInlet {
    fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let connection = self.receiver.connection.lock();
        let stream = &connection.as_ref().ok_or(io::ErrorKind::NotConnected)?.stream;
        // By its descriptor: the stream would belong to this queue for good.
        registry.register(&mut SourceFd(&stream.as_raw_fd()), token, Interest::READABLE)
    }

    fn note_end(&mut self) {
        if let Some(connection) = &mut *self.receiver.connection.lock() {
            connection.is_ending = true;
        }
    }

    fn is_gone(&self) -> bool {
        self.receiver.connection.lock().is_none()
    }
}

/// What the cluster's thread keeps of it. Without this the connection ends.
#[derive(Debug)]
pub(crate) struct LentRequests(Arc<Receiver>);

impl Drop for LentRequests {
    fn drop(&mut self) {
        drop(self.take_back());
    }
}

impl LentRequests {
    /// Who speaks.
    pub(crate) fn from(&self) -> Member {
        self.0.from
    }

    /// Who is there, if a frame has come since the last call.
    pub(crate) fn heard(&self) -> Option<Member> {
        self.0.has_come.swap(false, Ordering::Relaxed).then_some(self.0.from)
    }

    /// As [`RequestInlet::read`], in place of the worker.
    pub(crate) fn read(&self, scratch: &mut [u8], take: impl FnMut(Member, &[u8])) -> Flow {
        self.0.read(scratch, take)
    }

    /// Whether no worker reads it any more.
    pub(crate) fn is_left(&self) -> bool {
        self.0.is_left.load(Ordering::Acquire)
    }

    /// The connection, of which the worker gets nothing more; once.
    pub(crate) fn take_back(&self) -> Option<Connection> {
        self.0.connection.lock().take()
    }
}
