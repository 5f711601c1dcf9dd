//! A framed connection to another node.
//!
//! A frame is a four-byte little-endian length followed by that many bytes. Input is buffered until
//! a frame is complete, and the buffer grows only with the bytes received, never with the announced
//! length. [`PeerWriter`] handles the output.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use parking_lot::{Mutex, MutexGuard};
use ringhold_membership::handshake::Agreement;
use ringhold_types::limits::VALUE_LEN_CEILING;
use socket2::{SockRef, TcpKeepalive};

use super::negotiation::{Established, Negotiation};
use super::rejection::Rejection;
use super::writer::{HEAD_LEN, PeerWriter};

/// Maximum frame length in bytes: twice the largest value, which leaves ample space for an
/// operation or a request. A peer that announces a longer frame is disconnected.
pub(crate) const FRAME_LEN_MAX: usize = 2 * VALUE_LEN_CEILING;
/// A frame of at least this many bytes takes too long to copy for the cluster thread.
pub(crate) const LONG_FRAME_LEN: usize = 4 << 20;
/// Maximum bytes per read. This is deliberately not a multiple of the page size:
/// [`ringhold_host::memory`] would treat such a buffer as an engine block and back it with its own
/// huge page.
pub(crate) const READ_LEN: usize = 60_000;
/// An empty input buffer is kept for reuse only if its capacity is at most this many bytes.
const INPUT_CAPACITY_MAX: usize = 256 << 10;
/// The connection is closed if sent data stays unacknowledged for this long, which means that the
/// host is down or unreachable.
pub(super) const USER_TIMEOUT: Duration = Duration::from_secs(2);
/// Size of the kernel's send and receive buffers in bytes. Autotuning would grow them to megabytes,
/// which a busy node reads slowly, so client writes would queue behind them. This size sustains 250
/// MB/s at a round-trip time of 1 ms.
pub(crate) const SOCKET_BUFFER_LEN: usize = 256 * 1024;
/// Idle time before TCP keepalive probes start, which clean up connections to vanished hosts.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Number of reads after which delayed acknowledgments are requested again. The kernel forgets the
/// request whenever its acknowledgment timer fires.
const READS_PER_DELAYED_ACK: u8 = 64;

const _: () = assert!(FRAME_LEN_MAX <= u32::MAX as usize, "a frame length fits in four bytes");

/// The stage of a connection's setup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Both sides are proving that they have the cluster's secret, and setting up TLS.
    Authenticating,
    /// An accepted connection is authenticated and waits for its first frame.
    Greeting,
    /// The connection is established.
    Open,
}

/// The result of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStatus {
    /// The socket has no more data for now.
    Drained,
    /// The socket may have more data.
    More,
    /// The connection has ended.
    Eof,
}

/// A thread's read buffer, which all of its peer connections use in turn.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer(Arc<Vec<u8>>);

impl ReadBuffer {
    /// Returns space for one read that no decoded message shares.
    pub(crate) fn scratch(&mut self) -> &mut [u8] {
        if Arc::get_mut(&mut self.0).is_none_or(|buffer| buffer.len() < READ_LEN) {
            self.0 = Arc::new(vec![0; READ_LEN]);
        }
        Arc::make_mut(&mut self.0).as_mut_slice()
    }
}

/// Any number of complete frames, at the start of a buffer that their messages may share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received<'a> {
    pub(crate) buffer: &'a Arc<Vec<u8>>,
    pub(crate) len: usize,
}

impl<'a> Received<'a> {
    pub(crate) fn bytes(self) -> &'a [u8] {
        &self.buffer[..self.len]
    }
}

/// A connection to another node.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    /// The remote address.
    pub(crate) address: SocketAddr,
    pub(crate) stage: Stage,
    /// Whether the peer has closed its side. The kernel may report this only once, together with
    /// the last bytes.
    pub(crate) is_read_closed: bool,
    /// Whether bytes from `stream` must pass through [`PeerWriter::decrypt`].
    pub(crate) is_encrypted: bool,
    /// `None` once the peer is authenticated.
    pub(crate) negotiation: Option<Box<Negotiation>>,
    /// Received bytes that do not form a complete frame yet.
    input: Vec<u8>,
    /// Wrapping count of the calls to [`Self::read_frames`].
    read_count: u8,
    /// The sending half, which is shared with the workers.
    pub(crate) writer: Arc<Mutex<PeerWriter>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Workers also hold the writer and must not keep the socket open.
        self.writer.lock().close();
    }
}

impl Connection {
    /// Wraps a dialed or accepted socket.
    ///
    /// # Errors
    ///
    /// Fails if the socket has been reset, or no file descriptor is available to duplicate it.
    pub(crate) fn new(stream: TcpStream, negotiation: Negotiation) -> io::Result<Self> {
        let writer = PeerWriter::new(SockRef::from(&stream).try_clone()?);
        let writer = Arc::new(Mutex::new(writer));
        Ok(Self {
            address: stream.peer_addr()?,
            stream,
            stage: Stage::Authenticating,
            is_read_closed: false,
            is_encrypted: false,
            negotiation: Some(Box::new(negotiation)),
            input: Vec::new(),
            read_count: 0,
            writer,
        })
    }

    /// Sets the socket options for peer connections: no Nagle delay, fixed buffer sizes and
    /// detection of dead hosts.
    pub(crate) fn tune(&self) {
        let socket = SockRef::from(&self.stream);
        // Errors are ignored: without these options the protocol is slower but still correct.
        drop(socket.set_tcp_nodelay(true));
        drop(socket.set_send_buffer_size(SOCKET_BUFFER_LEN));
        drop(socket.set_recv_buffer_size(SOCKET_BUFFER_LEN));
        drop(socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE)));
        #[cfg(target_os = "linux")]
        drop(socket.set_tcp_user_timeout(Some(USER_TIMEOUT)));
    }

    /// Locks the sending half.
    pub(crate) fn writer(&self) -> MutexGuard<'_, PeerWriter> {
        self.writer.lock()
    }

    /// Advances the handshake with the buffered input. Returns its outcome once it is complete.
    ///
    /// # Errors
    ///
    /// [`Rejection`] if the peer failed to authenticate. The refusal is queued for sending.
    pub(crate) fn authenticate(&mut self) -> Result<Option<Agreement>, Rejection> {
        let Some(negotiation) = &mut self.negotiation else { return Ok(None) };
        let mut output = Vec::new();
        let outcome = negotiation.advance(&mut self.input, &mut output);
        let mut writer = self.writer.lock();
        writer.send_unframed(output);
        let Some(Established { agreement, tunnel }) = outcome? else { return Ok(None) };
        self.negotiation = None;
        // The queue is encrypted from now on, so the handshake must leave it first. It is far
        // smaller than the buffer of a working socket.
        if tunnel.is_some() && (writer.flush().is_err() || writer.unsent_len() > 0) {
            writer.shut_down();
            return Ok(None);
        }
        self.is_encrypted = tunnel.is_some();
        writer.tunnel = tunnel;
        Ok(Some(agreement))
    }

    /// Reads once, at most `scratch.len()` bytes, and appends the data to the input buffer.
    ///
    /// # Errors
    ///
    /// Fails if the connection is broken.
    pub(crate) fn read(&mut self, scratch: &mut [u8]) -> io::Result<ReadStatus> {
        let (len, status) = self.read_socket(scratch)?;
        self.append(&scratch[..len]).map(|()| status)
    }

    /// Reads once, and calls `take` if authentic bytes have arrived. Frames that arrive whole and
    /// in plain text are not copied.
    ///
    /// # Errors
    ///
    /// Fails if the connection is broken or a frame is too long.
    pub(crate) fn read_frames(
        &mut self,
        buffer: &mut ReadBuffer,
        take: impl FnOnce(Received<'_>),
    ) -> io::Result<ReadStatus> {
        self.delay_acknowledgments();
        let (read_len, status) = self.read_socket(buffer.scratch())?;
        let (bytes, partial_len) = (&buffer.0[..read_len], self.input.len());
        let complete_len = |bytes: &[u8]| frames_in(bytes).map(|it| HEAD_LEN + it.len()).sum();
        if partial_len == 0 && !self.is_encrypted && read_len > 0 {
            let len = complete_len(bytes);
            self.input.extend_from_slice(&bytes[len..]);
            take(Received { buffer: &buffer.0, len });
        } else {
            self.append(bytes)?;
            let len = complete_len(&self.input);
            if len > 0 || self.input.len() > partial_len {
                let input = Arc::new(self.take_input());
                take(Received { buffer: &input, len });
                self.keep(input, len);
            }
        }
        next_frame(&self.input).map(|_| status).map_err(|TooLong| io::ErrorKind::InvalidData.into())
    }

    /// Data flows one way, so the kernel would answer each segment with an empty one of its own.
    fn delay_acknowledgments(&mut self) {
        self.read_count = self.read_count.wrapping_add(1);
        if self.read_count.is_multiple_of(READS_PER_DELAYED_ACK) {
            #[cfg(target_os = "linux")]
            drop(SockRef::from(&self.stream).set_tcp_quickack(false));
        }
    }

    fn read_socket(&mut self, scratch: &mut [u8]) -> io::Result<(usize, ReadStatus)> {
        match self.stream.read(scratch) {
            Ok(0) => Ok((0, ReadStatus::Eof)),
            Ok(len) if len < scratch.len() && !self.is_read_closed => {
                Ok((len, ReadStatus::Drained))
            }
            Ok(len) => Ok((len, ReadStatus::More)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // Any close event was for an earlier connection with the same token.
                self.is_read_closed = false;
                Ok((0, ReadStatus::Drained))
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok((0, ReadStatus::More)),
            Err(error) => Err(error),
        }
    }

    fn append(&mut self, received: &[u8]) -> io::Result<()> {
        if self.is_encrypted && !received.is_empty() {
            return self.writer.lock().decrypt(received, &mut self.input);
        }
        self.input.extend_from_slice(received);
        Ok(())
    }

    /// Takes the buffered input that has not been consumed as frames.
    fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.input)
    }

    /// Passes each complete frame to `take`, as a range of a buffer. Returns false if the input is
    /// not a valid frame.
    pub(crate) fn frames(&mut self, mut take: impl FnMut(&Arc<Vec<u8>>, Range<usize>)) -> bool {
        let (input, mut used) = (Arc::new(self.take_input()), 0);
        let is_valid = loop {
            match next_frame(&input[used..]) {
                Ok(None) => break true,
                Ok(Some((_, len))) => {
                    self.stage = Stage::Open;
                    take(&input, used + HEAD_LEN..used + len);
                    used += len;
                }
                Err(_) => break false,
            }
        };
        self.keep(input, used);
        is_valid
    }

    /// Stores `input` without its first `used` bytes as the input buffer.
    fn keep(&mut self, input: Arc<Vec<u8>>, used: usize) {
        let mut input = match Arc::try_unwrap(input) {
            Ok(input) => input,
            Err(shared) => return self.input.extend_from_slice(&shared[used..]),
        };
        if used == input.len() {
            input.clear();
            if input.capacity() > INPUT_CAPACITY_MAX {
                return;
            }
        } else {
            input.drain(..used);
        }
        self.input = input;
    }
}

/// The error for a frame that exceeds the maximum length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLong;

/// Returns the first frame of `input` and its length including the header, or `None` if it is
/// incomplete.
///
/// # Errors
///
/// [`TooLong`] if the announced length exceeds the maximum.
pub(crate) fn next_frame(input: &[u8]) -> Result<Option<(&[u8], usize)>, TooLong> {
    let Some((head, rest)) = input.split_first_chunk::<HEAD_LEN>() else { return Ok(None) };
    let len = usize::try_from(u32::from_le_bytes(*head)).map_err(|_| TooLong)?;
    if len > FRAME_LEN_MAX {
        return Err(TooLong);
    }
    Ok(rest.get(..len).map(|frame| (frame, HEAD_LEN + len)))
}

/// Returns the leading complete frames of `bytes`, without their length prefixes.
pub(crate) fn frames_in(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (frame, len) = next_frame(bytes).ok()??;
        bytes = &bytes[len..];
        Some(frame)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_returned_only_when_complete() {
        let bytes = [3, 0, 0, 0, b'a', b'b', b'c', 0, 0, 0, 0, 9];
        for len in 0..7 {
            assert_eq!(next_frame(&bytes[..len]), Ok(None), "{len} bytes are an incomplete frame");
        }
        assert_eq!(next_frame(&bytes), Ok(Some((&b"abc"[..], 7))));
        assert_eq!(next_frame(&bytes[7..]), Ok(Some((&b""[..], 4))));
        assert_eq!(next_frame(&u32::MAX.to_le_bytes()), Err(TooLong));
    }
}
