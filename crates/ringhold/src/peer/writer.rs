//! The way out of a connection to another node, for everybody who has something to send.
//!
//! The cluster's thread has the connection. Workers send on it themselves what their turns have brought
//! ([`crate::peer::outbox::SharedOutbox`]): to wake a thread for that costs more than the frames. What the kernel does not take at once waits
//! here, up to [`UNSENT_LEN_MAX`], until the cluster's thread hears that it takes more.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::Shutdown;

use ringhold_node::forward_frame::{Length, long_answer_len};
use socket2::Socket;

use super::connection::FRAME_LEN_MAX;

/// The bytes that say how long a frame is.
pub(crate) const HEAD_LEN: usize = 4;
/// The most bytes that wait for a node that does not read, beside the longest frame; one that would pass it is not taken,
/// unless it is an answer.
const UNSENT_LEN_MAX: usize = 64 << 20;
/// Shorter frames are put together in pieces of at least so many bytes; others are not copied.
const PIECE_LEN: usize = 16 << 10;
/// The most pieces of one write.
const PIECES_MAX: usize = 16;

/// What leaves on a connection.
#[derive(Debug)]
pub(crate) struct PeerWriter {
    /// The connection's socket; `None`: it is closed.
    socket: Option<Socket>,
    /// What the kernel has not taken yet.
    pieces: VecDeque<Vec<u8>>,
    /// The bytes of the first piece that it has taken.
    sent: usize,
    unsent_len: usize,
    /// All bytes that the kernel has taken.
    taken_len: u64,
    /// The long answers that it has not taken whole, oldest first: what `taken_len` is once it has, and their bytes.
    answers: VecDeque<(u64, usize)>,
}

impl PeerWriter {
    /// Of a connection with this socket, which does not block.
    pub(crate) fn new(socket: Socket) -> Self {
        let (pieces, answers) = (VecDeque::new(), VecDeque::new());
        Self { socket: Some(socket), pieces, sent: 0, unsent_len: 0, taken_len: 0, answers }
    }

    /// Whether what is sent may still arrive.
    pub(crate) fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    /// Ends the connection, for who reads it too.
    pub(crate) fn shut(&mut self) {
        if let Some(socket) = &self.socket {
            // Who reads it sees its end; one that has ended already needs none.
            drop(socket.shutdown(Shutdown::Both));
        }
        self.close();
    }

    /// Nothing leaves here any more.
    pub(crate) fn close(&mut self) {
        self.socket = None;
        self.pieces.clear();
        self.answers.clear();
        self.unsent_len = 0;
    }

    /// The bytes that wait to be sent.
    pub(crate) fn unsent_len(&self) -> usize {
        self.unsent_len
    }

    /// Those of them that are answers of this `length`.
    pub(crate) fn answers_len(&self, length: Length) -> usize {
        length.sum(self.answers.iter().map(|&(_, len)| len))
    }

    fn longest(&self) -> usize {
        self.pieces.iter().map(Vec::len).max().unwrap_or(0)
    }

    /// Takes a frame to be sent with the next [`PeerWriter::flush`]; it comes back when too much waits already.
    pub(crate) fn send(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let len = self.unsent_len.saturating_add(frame.len());
        let is_too_much =
            len > UNSENT_LEN_MAX && len - self.longest().max(frame.len()).min(len) > UNSENT_LEN_MAX;
        if is_too_much { Err(frame) } else { self.push(frame) }
    }

    /// Takes the answer to a request however much waits: nobody would send it again, and long ones are made only while few wait. It comes
    /// back when it is longer than a frame may be.
    pub(crate) fn send_answer(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let len = long_answer_len(&frame);
        self.push(frame)?;
        if len > 0 {
            self.answers.push_back((self.taken_len + self.unsent_len as u64, len));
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

    /// Takes bytes that are no frame, to be sent with the next [`PeerWriter::flush`].
    pub(crate) fn send_bare(&mut self, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.unsent_len += bytes.len();
            self.pieces.push_back(bytes);
        }
    }

    /// Hands the kernel what it takes.
    ///
    /// # Errors
    ///
    /// The connection is broken, which the cluster's thread is told by the kernel too.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let Some(socket) = &mut self.socket else { return Ok(()) };
        while let Some(first) = self.pieces.front() {
            let mut slices = [IoSlice::new(&first[self.sent..]); PIECES_MAX];
            let count = self.pieces.len().min(PIECES_MAX);
            (1..count).for_each(|idx| slices[idx] = IoSlice::new(&self.pieces[idx]));
            // One piece, as most are, is cheaper without a vector.
            let written = if count == 1 {
                socket.write(&slices[0])
            } else {
                socket.write_vectored(&slices[..count])
            };
            match written {
                Ok(len) => {
                    self.sent += len;
                    self.unsent_len -= len;
                    self.taken_len += len as u64;
                    while self.answers.pop_front_if(|(end, _)| *end <= self.taken_len).is_some() {}
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= self.sent) {
                self.sent -= piece.len();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    use ringhold_node::forward_frame::{Frame, Outcome, ticket};
    use ringhold_types::id::MapIdx;

    use super::*;

    #[test]
    fn an_answer_is_taken_however_much_waits_and_counts_until_it_has_left() {
        let (ours, mut theirs) = UnixStream::pair().expect("two sockets");
        ours.set_nonblocking(true).expect("it is a socket");
        let mut outlet = PeerWriter::new(ours.into());
        while outlet.send(vec![0; 1 << 20]).is_ok() {}
        let value = vec![0; 1 << 20];
        let (ticket, map, outcome) = (ticket(0, 0, 0), MapIdx(0), Outcome::Done(&value));
        let answer = Frame::Answer { ticket, map, outcome }.to_bytes();
        let (len, mut piece) = (value.len(), vec![0; 1 << 20]);
        assert!(outlet.send_answer(answer).is_ok());
        while outlet.unsent_len() > 0 {
            assert_eq!([Length::Medium, Length::Large].map(|it| outlet.answers_len(it)), [0, len]);
            outlet.flush().expect("it is open");
            assert!(theirs.read(&mut piece).expect("it is open") > 0);
        }
        assert_eq!(outlet.answers_len(Length::Large), 0);
    }

    #[test]
    fn frames_of_any_length_arrive_in_order_however_little_the_kernel_takes() {
        let (near, mut far) = UnixStream::pair().expect("there are sockets");
        near.set_nonblocking(true).expect("it is a socket");
        let (mut outlet, mut expected) = (PeerWriter::new(near.into()), Vec::new());
        for (number, len) in
            (0..200).zip([0, 9, PIECE_LEN - 1, PIECE_LEN, 100_000].into_iter().cycle())
        {
            let frame = vec![number; len];
            expected.extend(u32::try_from(len).expect("it is short").to_le_bytes());
            expected.extend(&frame);
            outlet.send(frame).expect("there is room");
        }
        let (mut came, mut scratch) = (Vec::<u8>::new(), [0; 7001]);
        while came.len() < expected.len() {
            outlet.flush().expect("it is open");
            let len = far.read(&mut scratch).expect("it is open");
            came.extend(&scratch[..len]);
        }
        assert!(came == expected && outlet.unsent_len() == 0);
    }
}
