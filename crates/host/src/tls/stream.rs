//! A socket with optional TLS, for blocking, non-blocking and async I/O.

#![expect(clippy::missing_errors_doc, reason = "every error is the socket's or that of rustls")]

use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::channel::Channel;

/// A socket with or without TLS. After a short write, the next write must start with the bytes that
/// were left over.
#[derive(Debug)]
pub struct Transport<S> {
    /// The underlying socket.
    pub socket: S,
    pub channel: Option<Box<Channel>>,
}

impl<S> Transport<S> {
    /// Wraps a socket without TLS.
    pub const fn plain(socket: S) -> Self {
        Self { socket, channel: None }
    }

    /// Converts the socket to another type.
    pub fn map<T>(self, convert: impl FnOnce(S) -> T) -> Transport<T> {
        Transport { socket: convert(self.socket), channel: self.channel }
    }
}

impl<S: Read + Write> Transport<S> {
    /// Completes the TLS handshake, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the socket fails or either side rejects the other.
    pub fn handshake(&mut self) -> io::Result<()> {
        self.channel.as_mut().map_or(Ok(()), |channel| channel.handshake(&mut self.socket))
    }

    /// Reads from a non-blocking socket until `buffer` is full or no input is left.
    ///
    /// # Errors
    ///
    /// See [`Read::read`].
    pub fn fill(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.channel {
            Some(channel) => channel.fill(&mut self.socket, &[], buffer),
            None => self.socket.read(buffer),
        }
    }

    /// Announces the end of a TLS stream.
    pub fn close(&mut self) -> io::Result<()> {
        self.channel.as_mut().map_or(Ok(()), |channel| channel.close(&mut self.socket))
    }
}

impl<S: Read + Write> Read for Transport<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.channel {
            Some(channel) => channel.read(&mut self.socket, buffer),
            None => self.socket.read(buffer),
        }
    }
}

impl<S: Write> Write for Transport<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.channel {
            Some(channel) => channel.write(&mut self.socket, bytes),
            None => self.socket.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Transport<S> {
    /// Completes the TLS handshake, if there is one.
    pub async fn establish(&mut self) -> io::Result<()> {
        let Self { socket, channel: Some(channel) } = self else { return Ok(()) };
        poll_fn(|context| to_poll(channel.handshake(&mut Polled { socket, context }))).await
    }

    /// Writes all of `bytes`.
    pub async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let len = poll_fn(|context| Pin::new(&mut *self).poll_write(context, bytes)).await?;
            bytes = &bytes[len..];
        }
        Ok(())
    }

    /// Appends some input to `bytes` and returns its length, which is 0 at the end of the stream.
    pub async fn receive(&mut self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        poll_fn(|context| {
            let mut piece = [0; 4096];
            let mut piece = ReadBuf::new(&mut piece);
            ready!(Pin::new(&mut *self).poll_read(context, &mut piece))?;
            bytes.extend_from_slice(piece.filled());
            Poll::Ready(Ok(piece.filled().len()))
        })
        .await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Transport<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, channel } = self.get_mut();
        let Some(channel) = channel else { return Pin::new(socket).poll_read(context, buffer) };
        let read = channel.read(&mut Polled { socket, context }, buffer.initialize_unfilled());
        to_poll(read).map_ok(|len| buffer.advance(len))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, channel } = self.get_mut();
        match channel {
            Some(channel) => to_poll(channel.write(&mut Polled { socket, context }, bytes)),
            None => Pin::new(socket).poll_write(context, bytes),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, channel } = self.get_mut();
        if let Some(channel) = channel {
            ready!(to_poll(channel.close(&mut Polled { socket, context })))?;
        }
        Pin::new(socket).poll_shutdown(context)
    }
}

/// Presents an async socket as a non-blocking one.
struct Polled<'a, 'b, S> {
    socket: &'a mut S,
    context: &'a mut Context<'b>,
}

impl<S: AsyncRead + Unpin> Read for Polled<'_, '_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        from_poll(Pin::new(&mut *self.socket).poll_read(self.context, &mut buffer))?;
        Ok(buffer.filled().len())
    }
}

impl<S: AsyncWrite + Unpin> Write for Polled<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        from_poll(Pin::new(&mut *self.socket).poll_write(self.context, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        from_poll(Pin::new(&mut *self.socket).poll_flush(self.context))
    }
}

fn to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

fn from_poll<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}
