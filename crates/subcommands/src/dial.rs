//! Connects to a server by trying all addresses of its name (RFC 8305, section 5).

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// How long an address may stay unresponsive before the next one is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// The start of the address of a Unix socket.
pub(crate) const UNIX: &str = "unix:";

/// A blocking connection to a server.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    /// Connects to `HOST:PORT` or `unix:PATH`.
    pub(crate) fn open(address: &str, timeout: Duration) -> io::Result<Self> {
        if let Some(path) = address.strip_prefix(UNIX) {
            return UnixStream::connect(path).map(Self::Unix);
        }
        let stream = connect(&Vec::from_iter(address.to_socket_addrs()?), timeout)?;
        stream.set_nodelay(true).map(|()| Self::Tcp(stream))
    }

    pub(crate) fn set_timeouts(&self, read: Duration, write: Duration) -> io::Result<()> {
        let (read, write) = (Some(read), Some(write));
        match self {
            Self::Tcp(it) => it.set_read_timeout(read).and_then(|()| it.set_write_timeout(write)),
            Self::Unix(it) => it.set_read_timeout(read).and_then(|()| it.set_write_timeout(write)),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(it) => it.read(buffer),
            Self::Unix(it) => it.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(it) => it.write(bytes),
            Self::Unix(it) => it.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the first connection that opens, or the last error. `timeout` applies to each address.
pub(crate) fn connect(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    race(addresses, move |address| TcpStream::connect_timeout(&address, timeout))
}

fn race<T: Send + 'static>(
    addresses: &[SocketAddr],
    attempt: impl Fn(SocketAddr) -> io::Result<T> + Copy + Send + 'static,
) -> io::Result<T> {
    if let [address] = *addresses {
        return attempt(address);
    }
    let (sender, results) = sync_channel(addresses.len());
    let mut last = Err(io::Error::other("no such host"));
    for &address in addresses {
        let sender = sender.clone();
        std::thread::Builder::new().spawn(move || drop(sender.send(attempt(address))))?;
        last = results.recv_timeout(ATTEMPT_DELAY).unwrap_or(last);
        if last.is_ok() {
            return last;
        }
    }
    drop(sender);
    while let Some(result) = last.is_err().then(|| results.recv().ok()).flatten() {
        last = result;
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Port 0 never responds, port 1 refuses, and any other port accepts.
    fn check(ports: &[u16]) -> Result<u16, io::ErrorKind> {
        let addresses: Vec<SocketAddr> = ports.iter().map(|&port| ([0; 4], port).into()).collect();
        let attempt = |address: SocketAddr| match address.port() {
            0 => loop {
                std::thread::park();
            },
            1 => Err(io::ErrorKind::ConnectionRefused.into()),
            port => Ok(port),
        };
        race(&addresses, attempt).map_err(|error| error.kind())
    }

    #[test]
    fn unresponsive_and_refusing_addresses_are_skipped() {
        assert_eq!(check(&[0, 1, 2]), Ok(2));
        assert_eq!(check(&[1, 1]), Err(io::ErrorKind::ConnectionRefused));
        assert_eq!(check(&[]), Err(io::ErrorKind::Other));
    }
}
