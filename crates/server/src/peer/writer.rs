//! The sending half of a peer connection, shared by all threads.
//!
//! The cluster thread owns the connection, but workers send the output of their batches themselves
//! ([`crate::peer::outbox::SharedOutbox`]), because waking a thread costs more than sending the
//! frames. Data that the kernel does not accept at once is queued here, up to [`UNSENT_LEN_MAX`],
//! until the cluster thread gets a writable event.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::Shutdown;

use ringhold_membership::peers::Sharing;
use ringhold_request::forward_frame::{SizeClass, long_reply_len, ticket_of};
use ringhold_types::time::{Duration, Instant};
use socket2::Socket;

use super::connection::{FRAME_LEN_MAX, LONG_FRAME_LEN, USER_TIMEOUT};
use super::request_queue::Packet;
use super::tunnel::Tunnel;

/// Size of a frame's length prefix in bytes.
pub(crate) const HEAD_LEN: usize = 4;
/// Maximum bytes queued for a peer that is not reading, not counting the longest frame. A frame
/// that would exceed it is rejected unless it is a reply.
const UNSENT_LEN_MAX: usize = 64 << 20;
/// Frames shorter than this are coalesced into buffers of at least this size. Longer frames are
/// queued without copying.
const PIECE_LEN: usize = 16 << 10;
/// Maximum number of buffers in one vectored write.
pub(super) const PIECES_MAX: usize = 16;

/// The reason why a flush has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    /// The queue is empty, or the socket is full and will report when it is writable.
    Done,
    /// [`LONG_FRAME_LEN`] bytes have been written. No event will ask for the rest.
    Interrupted,
}

/// The send queue and socket of a peer connection.
#[derive(Debug)]
pub(crate) struct PeerWriter {
    /// `None` once the connection is closed.
    socket: Option<Socket>,
    /// The TLS session, which the reader also uses. Traffic flows almost only one way, so sharing
    /// this lock costs little. The queue and all lengths refer to plain text.
    pub(super) tunnel: Option<Box<Tunnel>>,
    /// Buffers that the kernel has not fully accepted yet.
    pieces: VecDeque<Vec<u8>>,
    /// Bytes of the first buffer that the kernel has accepted.
    sent: usize,
    unsent_len: usize,
    /// Total bytes that the kernel has accepted.
    taken_len: u64,
    /// The part of them that the metrics have.
    counted_len: u64,
    /// The large replies that are not fully sent, oldest first. Each holds the value of `taken_len`
    /// at its end, and its size in bytes.
    replies: VecDeque<(u64, usize)>,
    /// A time before which all queued bytes have since been sent.
    flushed_until: Instant,
    /// The next value of `flushed_until`, and the value of `taken_len` at which it applies.
    checkpoint: (Instant, u64),
    /// Whether [`USER_TIMEOUT`] is off.
    is_patient: bool,
    /// Used by the `data` lane only.
    pub(super) sharing: Sharing,
}

impl PeerWriter {
    /// Creates a writer for a nonblocking socket.
    pub(crate) fn new(socket: Socket) -> Self {
        let (pieces, replies) = (VecDeque::new(), VecDeque::new());
        Self {
            socket: Some(socket),
            tunnel: None,
            pieces,
            sent: 0,
            unsent_len: 0,
            taken_len: 0,
            counted_len: 0,
            replies,
            flushed_until: Instant(u64::MAX),
            checkpoint: (Instant(u64::MAX), 0),
            is_patient: false,
            sharing: Sharing::default(),
        }
    }

    /// Returns whether the connection is still open.
    pub(crate) fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    /// Shuts the connection down in both directions, which also ends its reader.
    pub(crate) fn shut_down(&mut self) {
        if let Some(socket) = &self.socket {
            // The reader sees EOF. An error means that the connection has already ended.
            drop(socket.shutdown(Shutdown::Both));
        }
        self.close();
    }

    /// Closes the writer and discards the queued data.
    pub(crate) fn close(&mut self) {
        self.socket = None;
        self.pieces.clear();
        self.replies.clear();
        self.unsent_len = 0;
    }

    /// Returns the number of queued bytes.
    pub(crate) fn unsent_len(&self) -> usize {
        self.unsent_len
    }

    /// Returns the bytes that the kernel has accepted so far.
    pub(crate) fn taken_len(&self) -> u64 {
        self.taken_len
    }

    /// Returns an upper bound on the age of the oldest queued byte. Call this periodically.
    pub(crate) fn measure_delay(&mut self, now: Instant) -> Duration {
        let (at, taken_len) = self.checkpoint;
        if self.unsent_len == 0 || self.taken_len >= taken_len {
            self.flushed_until = if self.unsent_len == 0 { now } else { at.min(now) };
            self.checkpoint = (now, self.taken_len + self.unsent_len as u64);
        }
        now.since(self.flushed_until)
    }

    /// Turns [`USER_TIMEOUT`] off while the peer is busy and shortly after. The kernel also applies
    /// it to a live peer that does not read, and a closed connection leaves writes in doubt.
    pub(crate) fn tolerate_busy_peer(&mut self, now: Instant, busy_until: Instant) {
        let is_patient = now < busy_until.after(USER_TIMEOUT);
        if std::mem::replace(&mut self.is_patient, is_patient) != is_patient {
            #[cfg(target_os = "linux")]
            if let Some(socket) = &self.socket {
                // An error means that the connection has already ended.
                drop(socket.set_tcp_user_timeout((!is_patient).then_some(USER_TIMEOUT)));
            }
        }
    }

    /// Returns the queued bytes of replies in the size class `length`.
    pub(crate) fn replies_len(&self, length: SizeClass) -> usize {
        length.sum(self.replies.iter().map(|&(_, len)| len))
    }

    fn longest(&self) -> usize {
        self.pieces.iter().map(Vec::len).max().unwrap_or(0)
    }

    /// Queues a frame for the next [`PeerWriter::flush`], or returns it if the queue is full.
    pub(crate) fn send(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let len = self.unsent_len.saturating_add(frame.len());
        let is_too_much =
            len > UNSENT_LEN_MAX && len - self.longest().max(frame.len()).min(len) > UNSENT_LEN_MAX;
        if is_too_much { Err(frame) } else { self.push(frame) }
    }

    /// Like [`PeerWriter::send`], but long frames have a limit of their own. Several slots can have
    /// a long operation at once, and the retransmission of one would take many seconds to start.
    pub(crate) fn send_operations(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        self.send(frame).or_else(|frame| {
            let lens = self.pieces.iter().map(Vec::len).chain([frame.len()]);
            let (len, len_max): (usize, _) = match frame.len() {
                LONG_FRAME_LEN.. => (lens.sum(), 2 * FRAME_LEN_MAX),
                _ => (lens.filter(|len| *len < LONG_FRAME_LEN).sum(), UNSENT_LEN_MAX),
            };
            if len > len_max { Err(frame) } else { self.push(frame) }
        })
    }

    /// Queues frames of the request lane, and adds those that do not fit to `refused`.
    pub(crate) fn send_packet(&mut self, packet: Packet, refused: &mut Vec<Vec<u8>>) {
        match packet {
            Packet::Packed(bytes) if self.unsent_len + bytes.len() <= UNSENT_LEN_MAX => {
                self.send_unframed(bytes);
            }
            Packet::Packed(_) => packet
                .into_frames()
                .into_iter()
                .for_each(|it| self.send_packet(Packet::Single(it), refused)),
            Packet::Single(frame) if ticket_of(&frame).is_some() => {
                refused.extend(self.send(frame).err());
            }
            Packet::Single(frame) => refused.extend(self.send_reply(frame).err()),
        }
    }

    /// Queues a reply regardless of the queue limit, because replies are never retransmitted and
    /// large ones are produced only while few are queued. Returns the frame if it exceeds the
    /// maximum frame length.
    fn send_reply(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let len = long_reply_len(&frame);
        self.push(frame)?;
        if len > 0 {
            self.replies.push_back((self.taken_len + self.unsent_len as u64, len));
        }
        Ok(())
    }

    fn push(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let head = u32::try_from(frame.len()).ok().filter(|_| frame.len() <= FRAME_LEN_MAX);
        let Some(head) = head else { return Err(frame) };
        self.unsent_len += HEAD_LEN + frame.len();
        if self.pieces.back().is_none_or(|piece| piece.len() >= PIECE_LEN) {
            let copied = if frame.len() < PIECE_LEN { frame.len() } else { 0 };
            self.pieces.push_back(Vec::with_capacity(HEAD_LEN + copied));
        }
        if let Some(piece) = self.pieces.back_mut() {
            piece.extend_from_slice(&head.to_le_bytes());
            if frame.len() < PIECE_LEN {
                piece.extend_from_slice(&frame);
            } else {
                self.pieces.push_back(frame);
            }
        }
        Ok(())
    }

    /// Queues bytes without a length prefix for the next [`PeerWriter::flush`].
    pub(crate) fn send_unframed(&mut self, bytes: Vec<u8>) {
        self.unsent_len += bytes.len();
        match self.pieces.back_mut() {
            _ if bytes.is_empty() => {}
            Some(piece) if piece.len() + bytes.len() < PIECE_LEN => piece.extend_from_slice(&bytes),
            _ => self.pieces.push_back(bytes),
        }
    }

    /// Returns the bytes that were sent since the last call.
    pub(super) fn take_sent_len(&mut self) -> u64 {
        self.taken_len - std::mem::replace(&mut self.counted_len, self.taken_len)
    }

    /// Writes as much queued data as the kernel accepts, up to a limit that bounds how long the
    /// writer stays locked.
    ///
    /// # Errors
    ///
    /// Fails if the connection is broken. The cluster thread also gets an event for that.
    pub(crate) fn flush(&mut self) -> io::Result<Flush> {
        let Some(socket) = &mut self.socket else { return Ok(Flush::Done) };
        let taken_len_max = self.taken_len + LONG_FRAME_LEN as u64;
        while let Some(first) = self.pieces.front() {
            if self.taken_len >= taken_len_max {
                return Ok(Flush::Interrupted);
            }
            // One system call would go on for as long as the peer keeps up.
            let slice = |bytes| IoSlice::new(<[u8]>::get(bytes, ..LONG_FRAME_LEN).unwrap_or(bytes));
            let mut slices = [slice(&first[self.sent..]); PIECES_MAX];
            let (mut count, count_max) = (1, self.pieces.len().min(PIECES_MAX));
            while count < count_max && slices[count - 1].len() < LONG_FRAME_LEN {
                slices[count] = slice(&self.pieces[count]);
                count += 1;
            }
            let written = if let Some(tunnel) = &mut self.tunnel {
                tunnel.write(socket, &slices[..count])
            } else if count == 1 {
                // A plain write is cheaper for the common case of one buffer.
                socket.write(&slices[0])
            } else {
                socket.write_vectored(&slices[..count])
            };
            match written {
                Ok(len) => {
                    self.sent += len;
                    self.unsent_len -= len;
                    self.taken_len += len as u64;
                    while self.replies.pop_front_if(|(end, _)| *end <= self.taken_len).is_some() {}
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Flush::Done),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= self.sent) {
                self.sent -= piece.len();
            }
        }
        match self.tunnel.as_mut().map(|tunnel| tunnel.flush(socket)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(Flush::Done),
        }
    }

    /// Decrypts bytes from the socket of an encrypted connection and appends them to `plain`.
    ///
    /// # Errors
    ///
    /// Fails if they are not authentic. The connection is then shut down, so that any other thread
    /// that reads it also finds its end.
    pub(super) fn decrypt(&mut self, received: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        let tunnel = self.tunnel.as_mut().expect("the connection is encrypted");
        tunnel.decrypt(received, plain).map_err(io::Error::other).inspect_err(|_| self.shut_down())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    use ringhold_request::forward_frame::{Frame, Outcome, ticket};
    use ringhold_types::id::MapIdx;

    use super::*;

    #[test]
    fn reply_bypasses_the_queue_limit_and_counts_until_sent() {
        let (ours, mut theirs) = UnixStream::pair().expect("a socket pair can be created");
        ours.set_nonblocking(true).expect("the socket can be made nonblocking");
        let mut writer = PeerWriter::new(ours.into());
        while writer.send(vec![0; 1 << 20]).is_ok() {}
        let value = vec![0; 1 << 20];
        let (ticket, map, outcome) = (ticket(0, 0, 0), MapIdx(0), Outcome::Done(&value));
        let reply = Frame::Reply { ticket, map, outcome }.to_bytes();
        let (len, mut piece) = (value.len(), vec![0; 1 << 20]);
        assert!(writer.send_reply(reply).is_ok());
        while writer.unsent_len() > 0 {
            assert_eq!(
                [SizeClass::Medium, SizeClass::Large].map(|it| writer.replies_len(it)),
                [0, len]
            );
            writer.flush().expect("the connection is open");
            assert!(theirs.read(&mut piece).expect("the connection is open") > 0);
        }
        assert_eq!(writer.replies_len(SizeClass::Large), 0);
    }

    #[test]
    fn long_operations_leave_the_queue_limit_to_the_short_ones() {
        let (near, _far) = UnixStream::pair().expect("a socket pair can be created");
        let mut writer = PeerWriter::new(near.into());
        let mut accepted = |len, count| {
            (0..count).filter(|_| writer.send_operations(vec![0; len]).is_ok()).count()
        };
        assert_eq!([accepted(UNSENT_LEN_MAX, 3), accepted(1 << 20, 100)], [3, 63]);
    }

    #[test]
    fn delay_covers_the_oldest_queued_byte() {
        let (near, mut far) = UnixStream::pair().expect("a socket pair can be created");
        near.set_nonblocking(true).expect("the socket can be made nonblocking");
        let (mut writer, at) = (PeerWriter::new(near.into()), Duration::from_secs);
        let delay_at =
            |writer: &mut PeerWriter, secs| writer.measure_delay(Instant(0).after(at(secs)));
        assert_eq!(delay_at(&mut writer, 1), at(0));
        writer.send(vec![0; 4 << 20]).expect("the queue is not full");
        writer.flush().expect("the connection is open");
        assert_eq!([2, 3].map(|secs| delay_at(&mut writer, secs)), [at(1), at(2)]);
        while writer.unsent_len() > 0 {
            assert!(far.read(&mut [0; 10_000]).expect("the connection is open") > 0);
            writer.flush().expect("the connection is open");
        }
        writer.send(vec![0; 4 << 20]).expect("the queue is not full");
        assert_eq!(delay_at(&mut writer, 4), at(2), "the first frame was queued by second 2");
    }

    #[test]
    fn frames_of_any_length_arrive_in_order_despite_partial_writes() {
        let (near, mut far) = UnixStream::pair().expect("a socket pair can be created");
        near.set_nonblocking(true).expect("the socket can be made nonblocking");
        let (mut writer, mut expected) = (PeerWriter::new(near.into()), Vec::new());
        for (number, len) in
            (0..200).zip([0, 9, PIECE_LEN - 1, PIECE_LEN, 100_000].into_iter().cycle())
        {
            let frame = vec![number; len];
            expected.extend(u32::try_from(len).expect("the length fits in u32").to_le_bytes());
            expected.extend(&frame);
            writer.send(frame).expect("the queue is not full");
        }
        let (mut received, mut scratch) = (Vec::<u8>::new(), [0; 7001]);
        while received.len() < expected.len() {
            writer.flush().expect("the connection is open");
            let len = far.read(&mut scratch).expect("the connection is open");
            received.extend(&scratch[..len]);
        }
        assert!(received == expected && writer.unsent_len() == 0);
    }
}
