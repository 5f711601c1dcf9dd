//! Connects to all addresses of a peer at once and keeps the first connection that opens.
//!
//! The attempts are not staggered as in RFC 8305, because the failure detector allows only half a
//! second. A refusal starts a failover at once, so it is reported only if every address
//! refuses.

use std::io;
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

/// Maximum number of addresses that one attempt tries.
const ADDRESSES_MAX: usize = 16;

/// The state of a connection attempt.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The attempt is still in progress.
    Waiting,
    /// The connection is established, and its socket is registered.
    Open(TcpStream),
    /// Every address has refused.
    Refused,
    /// No address accepted the connection, and at least one did not refuse it.
    Failed,
}

/// A connection attempt. Dropping it closes its sockets.
#[derive(Debug)]
pub(super) struct Dial {
    /// The sockets that are still connecting.
    streams: Vec<TcpStream>,
    /// Whether every address that has failed so far has refused.
    is_refused: bool,
}

impl Dial {
    /// Starts connecting. The events of all sockets have `token`.
    pub(super) fn start(addresses: &[SocketAddr], registry: &Registry, token: Token) -> Self {
        let mut is_refused = (1..=ADDRESSES_MAX).contains(&addresses.len());
        let connect = |address: &SocketAddr| -> io::Result<TcpStream> {
            let mut stream = TcpStream::connect(*address)?;
            registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            Ok(stream)
        };
        let started = addresses.iter().take(ADDRESSES_MAX).map(connect);
        let streams = started
            .filter_map(|result| result.inspect_err(|error| is_refused &= is_refusal(error)).ok())
            .collect();
        Self { streams, is_refused }
    }

    /// Checks the sockets. Call this after the start and after each event.
    pub(super) fn poll(&mut self) -> Outcome {
        for stream in std::mem::take(&mut self.streams) {
            match is_open(&stream) {
                Ok(true) => return Outcome::Open(stream),
                Ok(false) => self.streams.push(stream),
                Err(error) => self.is_refused &= is_refusal(&error),
            }
        }
        match (self.streams.is_empty(), self.is_refused) {
            (false, _) => Outcome::Waiting,
            (true, true) => Outcome::Refused,
            (true, false) => Outcome::Failed,
        }
    }
}

/// Returns whether `stream` has connected, or the error with which it failed to.
fn is_open(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        // A TCP self-connection to a free port would keep any process from listening on that port.
        Ok(peer) if peer == stream.local_addr()? => Err(io::ErrorKind::ConnectionRefused.into()),
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}
