//! The way in of a connection on which another node tells of slots, for the worker that reads it.
//!
//! The cluster's thread accepts connections and finds out who is there. What is said about slots it leaves to workers, which
//! have the shards: a write and its acknowledgement then wake no thread but those that serve clients, and leave with what else these
//! have to say. (docs/decisions/0065-workers-read-what-concerns-slots.md)

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::{Interest, Registry, Token};
use parking_lot::Mutex;
use ringhold_cluster::replication::message::Message;
use ringhold_node::membership::peers::messages_in;
use ringhold_types::id::Member;

use super::connection::{Connection, READ_LEN, next_frame};
use super::writer::{HEAD_LEN, PeerWriter};

/// A connection that a worker's event loop is told of.
pub(crate) trait Watched {
    /// Has the kernel tell when something comes.
    ///
    /// # Errors
    ///
    /// It refuses to, or the connection is gone.
    fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()>;

    /// The other side has ended it: there is the rest to be read, and its end, of which the kernel tells no more.
    fn note_end(&mut self);

    /// Whether it was closed by another thread, of which the kernel tells nothing.
    fn is_gone(&self) -> bool;
}

/// A connection about slots that a worker reads.
#[derive(Debug)]
pub(crate) struct ReplicationReader {
    connection: Connection,
    /// Who speaks.
    from: Member,
    /// To whom: this process, as long as it is that member.
    to: Member,
    /// What came and is no whole frame yet.
    rest: Vec<u8>,
    has_come: Arc<AtomicBool>,
}

/// What the cluster's thread keeps of it. Without this the connection ends.
#[derive(Debug)]
pub(crate) struct Lent {
    outlet: Arc<Mutex<PeerWriter>>,
    from: Member,
    has_come: Arc<AtomicBool>,
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.outlet.lock().shut();
    }
}

impl Lent {
    /// Who is there, if something has come since the last call.
    pub(crate) fn heard(&self) -> Option<Member> {
        self.has_come.swap(false, Ordering::Relaxed).then_some(self.from)
    }

    /// Whether it has ended.
    pub(crate) fn is_over(&self) -> bool {
        !self.outlet.lock().is_open()
    }
}

/// Where a worker reads what comes, one connection after the other.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer {
    /// What came last; messages may share it.
    buffer: Arc<Vec<u8>>,
    pub(crate) messages: Vec<Message>,
}

impl ReadBuffer {
    /// Room for one read, which no message shares.
    pub(crate) fn scratch(&mut self) -> &mut [u8] {
        if Arc::get_mut(&mut self.buffer).is_none_or(|buffer| buffer.len() < READ_LEN) {
            self.buffer = Arc::new(vec![0; READ_LEN]);
        }
        Arc::make_mut(&mut self.buffer).as_mut_slice()
    }
}

/// What a read brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    /// All that there was.
    Dry,
    /// Something, and there may be more.
    More,
    /// All that will ever come.
    End,
}

impl Watched for ReplicationReader {
    fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.connection.stream, token, Interest::READABLE)
    }

    fn note_end(&mut self) {
        self.connection.is_ending = true;
    }

    fn is_gone(&self) -> bool {
        // It is shut by others, and closed only here.
        false
    }
}

impl ReplicationReader {
    /// Of a connection between `from` and `to`.
    pub(crate) fn new(mut connection: Connection, (from, to): (Member, Member)) -> (Self, Lent) {
        let has_come = Arc::new(AtomicBool::new(true));
        let outlet = Arc::clone(&connection.outlet);
        let lent = Lent { outlet, from, has_come: Arc::clone(&has_come) };
        let rest = connection.take_input();
        (Self { connection, from, to, rest, has_come }, lent)
    }

    /// Who speaks.
    pub(crate) fn from(&self) -> Member {
        self.from
    }

    /// To whom.
    pub(crate) fn to(&self) -> Member {
        self.to
    }

    /// Reads once, and puts the messages that are whole into `basin`.
    pub(crate) fn read(&mut self, basin: &mut ReadBuffer) -> Flow {
        basin.messages.clear();
        let len = match self.connection.stream.read(basin.scratch()) {
            Ok(0) => return Flow::End,
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Flow::Dry,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Flow::More,
            Err(_) => return Flow::End,
        };
        self.has_come.store(true, Ordering::Relaxed);
        let ReadBuffer { buffer, messages } = basin;
        let is_sound = if self.rest.is_empty() {
            self.take_frames(buffer, len, messages)
        } else {
            // The beginning of a frame came before: what is here goes behind it.
            self.rest.extend_from_slice(&buffer[..len]);
            match next_frame(&self.rest) {
                // A long one takes many reads, and is not to be copied with each.
                Ok(None) => true,
                Ok(Some(_)) => {
                    let joined = Arc::new(std::mem::take(&mut self.rest));
                    self.take_frames(&joined, joined.len(), messages)
                }
                Err(_) => false,
            }
        };
        match is_sound {
            true if len < READ_LEN && !self.connection.is_ending => Flow::Dry,
            true => Flow::More,
            false => Flow::End,
        }
    }

    /// Appends the messages of the whole frames in the first `len` bytes, and keeps what follows them; false: they are none.
    fn take_frames(
        &mut self,
        bytes: &Arc<Vec<u8>>,
        len: usize,
        messages: &mut Vec<Message>,
    ) -> bool {
        let mut used = 0;
        loop {
            match next_frame(&bytes[used..len]) {
                Ok(None) => break,
                Ok(Some((_, frame_len))) => {
                    let frame = used + HEAD_LEN..used + frame_len;
                    if messages_in(bytes, frame, messages).is_err() {
                        return false;
                    }
                    used += frame_len;
                }
                Err(_) => return false,
            }
        }
        self.rest.extend_from_slice(&bytes[used..len]);
        true
    }
}
