//! A connection handed from a worker to the control plane: the socket and the bytes already read
//! from it.
//!
//! On HTTP/1.1, hyper receives one message at a time ([`Framer`]). A head that the codec rejects,
//! or that arrives too slowly, ends the connection. The error response is written once all earlier
//! responses are flushed. A [lingering close](ringhold_server::worker::linger) follows, as it does
//! after a response to a request whose body was not read.

use std::io;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use ringhold_node::commands::http;
use ringhold_request::output::Output;
use ringhold_wire::http::decode::Refusal;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use super::framing::Framer;
use super::idle_timeout::{Activity, FrameScanner};
use super::long_uri;
use ringhold_host::clock::boot_time;
use ringhold_host::tls::Transport;
use ringhold_server::shared::{Admission, Shared};
use ringhold_server::tls::log_failure;
use ringhold_server::worker::connection::Stream as WorkerStream;
use ringhold_server::worker::handover::HandedOver;
use ringhold_server::worker::linger::{LINGER_TIME, Linger};

/// Limit on unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). It is small so that the progress of a
/// slow reader is visible: the socket becomes writable once half of these bytes are sent. Otherwise
/// a third of a multi-megabyte send buffer would have to drain first.
#[cfg(target_os = "linux")]
const UNSENT_LEN_MAX: u32 = 64 * 1024;

/// Size in bytes of each read of a head or of discarded input.
const PIECE_LEN: usize = 8 * 1024;

/// A stream that replays the bytes already read, then reads from the socket.
#[derive(Debug)]
pub(crate) struct ReplayStream {
    socket: Arc<Mutex<Socket>>,
    bytes: Vec<u8>,
    /// Number of bytes of `bytes` already returned to the reader.
    consumed: usize,
    activity: Arc<Activity>,
    frames: Option<FrameScanner>,
    /// Message framing. `None` on HTTP/2.
    framer: Option<Framer>,
    rejection: Option<Rejection>,
    /// Set once the sending side has been shut down for a lingering close.
    linger: Option<Linger>,
    shared: Arc<Shared>,
}

/// State of a connection that is closing after a rejected head.
#[derive(Debug)]
struct Rejection {
    response: Vec<u8>,
    /// Number of response bytes written.
    sent: usize,
}

#[derive(Debug)]
enum Socket {
    Tcp(Transport<tokio::net::TcpStream>),
    Unix(tokio::net::UnixStream),
}

/// A connection that is registered with the runtime, and whose HTTP version is known.
#[derive(Debug)]
pub(crate) struct Opened {
    socket: Socket,
    /// The first bytes from the client.
    pub(crate) bytes: Vec<u8>,
}

/// Completes the TLS handshake and reads the first bytes, unless a worker has done so. An
/// [`Admission::Refused`] connection gets its error reply and fails.
pub(crate) async fn open(connection: HandedOver) -> io::Result<Opened> {
    let mut bytes =
        if connection.rdb_request.is_some() { b"SYNC".to_vec() } else { connection.bytes };
    let (stream, channel) = match connection.stream {
        WorkerStream::Tcp(stream) => (stream, None),
        WorkerStream::Tls(stream, channel) => (stream, Some(channel)),
        WorkerStream::Unix(stream) => {
            let mut stream = Transport::plain(tokio::net::UnixStream::from_std(stream.into())?);
            read_preface(&mut stream, &mut bytes).await?;
            return Ok(Opened { socket: Socket::Unix(stream.socket), bytes });
        }
    };
    let stream = std::net::TcpStream::from(stream);
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_LEN_MAX)?;
    let mut stream = Transport { socket: tokio::net::TcpStream::from_std(stream)?, channel };
    let established = stream.establish().await;
    established.inspect_err(|error| log_failure(error, || stream.socket.peer_addr()))?;
    if let Admission::Refused(error) = connection.admission {
        stream.send(error).await?;
        // Closing before the first command has been read would reset the connection.
        stream.receive(&mut bytes).await?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    read_preface(&mut stream, &mut bytes).await?;
    Ok(Opened { socket: Socket::Tcp(stream), bytes })
}

/// Reads until `bytes` shows whether the client uses HTTP/2.
async fn read_preface(
    stream: &mut Transport<impl AsyncRead + AsyncWrite + Unpin>,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    while b"PRI * HTTP/".starts_with(bytes) && stream.receive(bytes).await? > 0 {}
    Ok(())
}

impl Opened {
    /// Writes bytes that are not HTTP.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(stream) => stream.send(bytes).await,
            Socket::Unix(stream) => Transport::plain(stream).send(bytes).await,
        }
    }

    /// Converts the connection into a stream for hyper.
    pub(crate) fn into_stream(self, activity: Arc<Activity>, shared: Arc<Shared>) -> ReplayStream {
        let Self { socket, bytes } = self;
        let frames = activity.frames();
        let framer = frames.is_none().then(Framer::new);
        ReplayStream {
            socket: Arc::new(Mutex::new(socket)),
            bytes,
            consumed: 0,
            activity,
            frames,
            framer,
            rejection: None,
            linger: None,
            shared,
        }
    }
}

impl Socket {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

/// Lets a request wait for its client to close the connection, which hyper does not read meanwhile.
#[derive(Clone, Debug)]
pub(crate) struct CloseWatch(Weak<Mutex<Socket>>);

impl CloseWatch {
    /// Completes when the client has closed its side, or if no descriptor is left to watch it.
    pub(crate) async fn closed(&self) {
        let duplicate = self.0.upgrade().and_then(|socket| match &*socket.lock() {
            Socket::Tcp(stream) => stream.socket.as_fd().try_clone_to_owned().ok(),
            Socket::Unix(stream) => stream.as_fd().try_clone_to_owned().ok(),
        });
        // Only the readiness is used, which works the same for both kinds of socket.
        let Some(Ok(socket)) = duplicate.map(|it| tokio::net::TcpStream::from_std(it.into()))
        else {
            return;
        };
        while socket.ready(Interest::READABLE).await.is_ok_and(|it| !it.is_read_closed()) {
            // This clears the readiness, and leaves a pipelined request unread.
            drop(socket.try_io::<()>(Interest::READABLE, || Err(io::ErrorKind::WouldBlock.into())));
        }
    }
}

impl ReplayStream {
    pub(crate) fn close_watch(&self) -> CloseWatch {
        CloseWatch(Arc::downgrade(&self.socket))
    }

    /// Reads the buffered bytes first, then from the socket.
    fn poll_unframed(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let unread = &self.bytes[self.consumed..];
        if !unread.is_empty() {
            let len = buffer.remaining().min(unread.len());
            buffer.put_slice(&unread[..len]);
            self.consume(len);
            self.activity.received(self.activity.now_ms());
            return Poll::Ready(Ok(()));
        }
        self.poll_socket(context, buffer)
    }

    fn poll_socket(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.socket.lock().poll_read(context, buffer))?;
        if buffer.filled().len() > before {
            self.activity.received_len.fetch_add(buffer.filled().len() - before, Relaxed);
            self.activity.received(self.activity.now_ms());
        }
        Poll::Ready(Ok(()))
    }

    /// Marks `len` more buffered bytes as consumed.
    fn consume(&mut self, len: usize) {
        self.consumed += len;
        if self.consumed == self.bytes.len() {
            (self.bytes, self.consumed) = (Vec::new(), 0);
        }
    }

    /// Reads bytes of the current message, never past its end.
    fn poll_message(
        &mut self,
        framer: &mut Framer,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let unread = &self.bytes[self.consumed..];
        if !unread.is_empty() {
            let len = framer.pass(&unread[..buffer.remaining().min(unread.len())]);
            buffer.put_slice(&unread[..len]);
            self.consume(len);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(self.poll_socket(context, buffer))?;
        let read = &buffer.filled()[before..];
        let len = framer.pass(read);
        self.bytes.extend_from_slice(&read[len..]);
        buffer.set_filled(before + len);
        Poll::Ready(Ok(()))
    }

    /// Reads the current message, or validates the next head and starts its message.
    fn poll_messages(
        &mut self,
        framer: &mut Framer,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while !framer.is_in_message() {
            if !self.activity.has_finished(framer.passed(), context) {
                return Poll::Pending;
            }
            if self.activity.is_head_timed_out(context) {
                return self.reject(&http::too_slow(), context);
            }
            let unread = &self.bytes[self.consumed..];
            if !unread.is_empty() {
                self.activity.head_started(self.activity.now_ms());
                match framer.validate_head(unread) {
                    Ok(true) => {
                        self.take_long_target(framer);
                        break;
                    }
                    Ok(false) => {}
                    Err(refusal) => return self.reject(&refusal, context),
                }
            }
            let mut piece = [0; PIECE_LEN];
            let mut piece = ReadBuf::new(&mut piece);
            ready!(self.poll_socket(context, &mut piece))?;
            if piece.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.bytes.drain(..std::mem::take(&mut self.consumed));
            self.bytes.extend_from_slice(piece.filled());
        }
        self.poll_message(framer, context, buffer)
    }

    /// Moves the target of the next head aside if it is too long for hyper.
    fn take_long_target(&mut self, framer: &mut Framer) {
        let len = self.bytes.len();
        if let Some(long) = long_uri::take_long(&mut self.bytes, self.consumed) {
            framer.shorten(len - self.bytes.len());
            self.activity.keep_target(long);
        }
    }

    /// Starts closing the connection with an error response.
    fn reject(&mut self, refusal: &Refusal, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let clock = &self.shared.node.clock;
        let mut output = Output::at(clock.wall(clock.at(boot_time())));
        http::write_refusal(&Refusal { used: None, ..*refusal }, &self.shared.node, &mut output);
        let response = output.bytes;
        self.rejection = Some(Rejection { response, sent: 0 });
        self.activity.close_within(LINGER_TIME);
        self.poll_rejection(context)
    }

    /// Writes the error response and discards further input. Returns end of stream when the
    /// connection should be closed.
    fn poll_rejection(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(rejection) = &mut self.rejection else { return Poll::Ready(Ok(())) };
        if !self.activity.is_flushed(context) {
            return Poll::Pending;
        }
        while rejection.sent < rejection.response.len() {
            let rest = &rejection.response[rejection.sent..];
            rejection.sent += ready!(self.socket.lock().poll_write(context, rest))?;
        }
        self.poll_linger(context)
    }

    /// Shuts down the sending side, and discards input until the connection should be closed.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(self.socket.lock().poll_shutdown(context))?;
        }
        let mut linger = self.linger.unwrap_or_else(|| Linger::for_upload(boot_time()));
        loop {
            self.linger = Some(linger);
            self.activity.close_within(linger.until.since(boot_time()));
            let mut piece = [0; PIECE_LEN];
            let mut piece = ReadBuf::new(&mut piece);
            ready!(self.poll_socket(context, &mut piece))?;
            let is_stopping = self.shared.node.process.is_draining.load(Relaxed);
            if is_stopping || !linger.discard(piece.filled().len(), boot_time()) {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncRead for ReplayStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.rejection.is_some() {
            return this.poll_rejection(context);
        }
        match this.framer.take() {
            None => this.poll_unframed(context, buffer),
            Some(mut framer) => {
                let read = this.poll_messages(&mut framer, context, buffer);
                this.framer = Some(framer);
                read
            }
        }
    }
}

impl AsyncWrite for ReplayStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let written = this.socket.lock().poll_write(context, bytes);
        match written {
            Poll::Ready(Ok(len)) => {
                let is_response =
                    this.frames.as_mut().is_none_or(|frames| frames.sent(&bytes[..len]));
                this.activity.sent(is_response, this.activity.now_ms());
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending => this.activity.blocked(this.activity.now_ms()),
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(match &mut *this.socket.lock() {
            Socket::Tcp(stream) => Pin::new(stream).poll_flush(context),
            Socket::Unix(stream) => Pin::new(stream).poll_flush(context),
        })?;
        this.activity.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.framer.as_ref().is_some_and(Framer::is_in_message) {
            return self.poll_linger(context);
        }
        self.socket.lock().poll_shutdown(context)
    }
}
