//! Connects to a node by trying all addresses of its name (RFC 8305, section 5).

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The start of the address of a Unix socket.
pub(super) const UNIX: &str = "unix:";

/// How long an address may stay unresponsive before the next one is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// A connection to a node.
#[derive(Debug)]
pub(super) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(it) => Pin::new(it).poll_read(context, buffer),
            Self::Unix(it) => Pin::new(it).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(it) => Pin::new(it).poll_write(context, bytes),
            Self::Unix(it) => Pin::new(it).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(it) => Pin::new(it).poll_shutdown(context),
            Self::Unix(it) => Pin::new(it).poll_shutdown(context),
        }
    }
}

/// Connects to `HOST:PORT` or `unix:PATH`. The caller sets the timeout.
pub(super) async fn dial(authority: &str) -> io::Result<Socket> {
    if let Some(path) = authority.strip_prefix(UNIX) {
        return UnixStream::connect(path).await.map(Socket::Unix);
    }
    let stream = match lookup_host(authority).await?.collect::<Vec<_>>()[..] {
        [address] => TcpStream::connect(address).await?,
        ref addresses => first_to_accept(addresses).await?,
    };
    stream.set_nodelay(true)?;
    Ok(Socket::Tcp(stream))
}

async fn first_to_accept(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let (mut untried, mut attempts) = (addresses.iter(), JoinSet::new());
    let mut last_error = io::Error::other("the name has no address");
    loop {
        if let Some(&address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        match timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(None) => return Err(last_error),
            Ok(Some(ended)) => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = error,
            },
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringhold_testkit::sockets::{refusing, unresponsive};

    #[test]
    fn unresponsive_and_refusing_addresses_are_skipped() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let live = listener.local_addr().expect("the listener has an address");
        let ((silent, _queue), (closed, _socket)) = (unresponsive(), refusing());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime can be created").block_on(async {
            let addresses = [silent, closed, live];
            let stream = timeout(Duration::from_secs(20), first_to_accept(&addresses)).await;
            let stream = stream.expect("no timeout").expect("one address accepts");
            assert_eq!(stream.peer_addr().ok(), Some(live));
            let error = first_to_accept(&[closed, closed]).await.expect_err("all refuse");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        });
    }
}
