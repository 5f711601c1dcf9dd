//! One connection to another node: frames in, frames out.
//!
//! A frame is its length (four bytes, little-endian) and as many bytes. What comes is kept until a frame is whole: memory
//! grows with what has really come, never with what a length announces. What leaves is the [`PeerWriter`]'s.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use parking_lot::{Mutex, MutexGuard};
use ringhold_node::membership::handshake::{Handshake, Step, Unproven};
use ringhold_types::limits::VALUE_LEN_CEILING;
use socket2::{SockRef, TcpKeepalive};

use super::writer::{HEAD_LEN, PeerWriter};

/// The longest frame, in bytes: an operation or a request with a value of the greatest length has room twice. Whoever
/// announces a longer one is cut off.
pub(crate) const FRAME_LEN_MAX: usize = 2 * VALUE_LEN_CEILING;
/// The most bytes taken with one read; no whole pages, which would be a block of the engine's memory
/// ([`crate::memory`]) and bring a huge page of its own.
pub(crate) const READ_LEN: usize = 60_000;
/// A piece of input that is kept for use again has at most so many bytes.
const INPUT_KEPT_MAX: usize = 256 << 10;
/// What was sent and is not acknowledged for so long ends the connection: its host is gone or cannot be reached.
const USER_TIMEOUT: Duration = Duration::from_secs(2);
/// What the kernel keeps of a connection at either end, in bytes. Left to itself it is megabytes, which a busy node takes long
/// to read, and what clients write waits behind them. It is enough for 250 MB a second where an answer takes a millisecond.
pub(crate) const KERNEL_LEN: usize = 256 * 1024;
/// A connection on which nothing comes for so long is tried, so that those of hosts that vanished do not stay.
const KEEPALIVE: Duration = Duration::from_secs(15);

const _: () = assert!(FRAME_LEN_MAX <= u32::MAX as usize, "a length has four bytes");

/// How far a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It was dialled, and nobody has answered yet.
    Dialling,
    /// The two sides prove that they know the cluster's secret.
    Proving,
    /// It was accepted, and no frame has come yet.
    Greeting,
    /// Both sides talk.
    Open,
}

/// What came of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dial {
    /// Not known yet.
    Waiting,
    /// It is open.
    Open,
    /// Nothing listens there.
    Refused,
    /// The host cannot be reached, or does not answer.
    Failed,
}

/// What a read brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Came {
    /// All that there was.
    All,
    /// Something, and there may be more.
    Some,
    /// All that will ever come.
    End,
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    pub(crate) stage: Stage,
    /// Whether the other side has ended it. The kernel may tell that once, together with the last bytes.
    pub(crate) is_ending: bool,
    /// This side of the proof.
    handshake: Handshake,
    /// What came and is no whole frame yet.
    input: Vec<u8>,
    /// What leaves, which workers may send too.
    pub(crate) outlet: Arc<Mutex<PeerWriter>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Others have it too, and must not keep the socket open.
        self.outlet.lock().close();
    }
}

impl Connection {
    /// Of a socket that was dialled or accepted.
    ///
    /// # Errors
    ///
    /// No descriptor is left.
    pub(crate) fn new(stream: TcpStream, stage: Stage, handshake: Handshake) -> io::Result<Self> {
        let outlet = PeerWriter::new(SockRef::from(&stream).try_clone()?);
        let outlet = Arc::new(Mutex::new(outlet));
        Ok(Self { stream, stage, is_ending: false, handshake, input: Vec::new(), outlet })
    }

    /// What came of the dial, once the kernel has told that something did.
    pub(crate) fn dialled(&self) -> Dial {
        match self.stream.take_error() {
            Ok(None) => {}
            Ok(Some(error)) | Err(error) => return outcome_of(&error),
        }
        match (self.stream.peer_addr(), self.stream.local_addr()) {
            // A free port that is dialled from itself answers itself, and nobody could listen there any more.
            (Ok(peer), Ok(local)) if peer == local => Dial::Refused,
            (Ok(_), Ok(_)) => Dial::Open,
            (Err(error), _) | (_, Err(error)) if error.kind() == io::ErrorKind::NotConnected => {
                Dial::Waiting
            }
            _ => Dial::Failed,
        }
    }

    /// Sets what every connection between nodes has: small frames leave at once, and vanished hosts are noticed.
    pub(crate) fn tune(&self) {
        let socket = SockRef::from(&self.stream);
        // Without any of these the protocol works, later.
        drop(socket.set_tcp_nodelay(true));
        drop(socket.set_send_buffer_size(KERNEL_LEN));
        drop(socket.set_recv_buffer_size(KERNEL_LEN));
        drop(socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE)));
        #[cfg(target_os = "linux")]
        drop(socket.set_tcp_user_timeout(Some(USER_TIMEOUT)));
    }

    /// What leaves here.
    pub(crate) fn outlet(&self) -> MutexGuard<'_, PeerWriter> {
        self.outlet.lock()
    }

    /// Goes on with the proof, as far as what came allows; whether it is given.
    ///
    /// # Errors
    ///
    /// [`Unproven`]: the other side is none of the cluster. What it is to be told of that waits to be sent.
    pub(crate) fn prove(&mut self) -> Result<bool, Unproven> {
        loop {
            match self.handshake.step(&mut self.input) {
                Ok(Step::Wait) => return Ok(false),
                Ok(Step::Send(bytes)) => self.outlet().send_bare(bytes),
                Ok(Step::Done(bytes)) => {
                    self.outlet().send_bare(bytes);
                    return Ok(true);
                }
                Err((unproven, bytes)) => {
                    self.outlet().send_bare(bytes);
                    return Err(unproven);
                }
            }
        }
    }

    /// Reads once, at most as much as `scratch` holds.
    ///
    /// # Errors
    ///
    /// The connection is broken.
    pub(crate) fn read(&mut self, scratch: &mut [u8]) -> io::Result<Came> {
        match self.stream.read(scratch) {
            Ok(0) => Ok(Came::End),
            Ok(len) => {
                self.input.extend_from_slice(&scratch[..len]);
                let is_all = len < scratch.len() && !self.is_ending;
                Ok(if is_all { Came::All } else { Came::Some })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // If an end was told, it was that of one that had this one's token before.
                self.is_ending = false;
                Ok(Came::All)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(Came::Some),
            Err(error) => Err(error),
        }
    }

    /// Takes what came and is no whole frame.
    pub(crate) fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.input)
    }

    /// Hands each whole frame that came to `take`; false: what came is no frame.
    pub(crate) fn frames(&mut self, mut take: impl FnMut(&[u8])) -> bool {
        let (input, mut used) = (self.take_input(), 0);
        let is_sound = loop {
            match next_frame(&input[used..]) {
                Ok(None) => break true,
                Ok(Some((frame, len))) => {
                    self.stage = Stage::Open;
                    take(frame);
                    used += len;
                }
                Err(_) => break false,
            }
        };
        self.keep(input, used);
        is_sound
    }

    /// Keeps what follows the first `used` bytes of what came.
    fn keep(&mut self, mut input: Vec<u8>, used: usize) {
        if used == input.len() {
            input.clear();
            if input.capacity() > INPUT_KEPT_MAX {
                return;
            }
        } else {
            input.drain(..used);
        }
        self.input = input;
    }
}

/// What an error of a dial says.
pub(crate) fn outcome_of(error: &io::Error) -> Dial {
    if error.kind() == io::ErrorKind::ConnectionRefused { Dial::Refused } else { Dial::Failed }
}

/// A frame that is longer than any may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLong;

/// The frame that `input` begins with, and how many bytes it takes of it; `None`: it is not whole.
///
/// # Errors
///
/// [`TooLong`]: its length says so.
pub(crate) fn next_frame(input: &[u8]) -> Result<Option<(&[u8], usize)>, TooLong> {
    let Some((head, rest)) = input.split_first_chunk::<HEAD_LEN>() else { return Ok(None) };
    let len = usize::try_from(u32::from_le_bytes(*head)).map_err(|_| TooLong)?;
    if len > FRAME_LEN_MAX {
        return Err(TooLong);
    }
    Ok(rest.get(..len).map(|frame| (frame, HEAD_LEN + len)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_once_it_is_whole() {
        let bytes = [3, 0, 0, 0, b'a', b'b', b'c', 0, 0, 0, 0, 9];
        for len in 0..7 {
            assert_eq!(next_frame(&bytes[..len]), Ok(None), "{len} bytes are no frame");
        }
        assert_eq!(next_frame(&bytes), Ok(Some((&b"abc"[..], 7))));
        assert_eq!(next_frame(&bytes[7..]), Ok(Some((&b""[..], 4))));
        assert_eq!(next_frame(&u32::MAX.to_le_bytes()), Err(TooLong));
    }
}
