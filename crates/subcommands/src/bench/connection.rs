//! One benchmark connection: its outgoing batch, its requests in flight and any partial reply.
//!
//! Readiness is edge-triggered. A read that does not fill the buffer has drained the socket, and
//! the next byte raises a new edge (epoll(7), question 9). No extra read is needed to get
//! `WouldBlock`.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use ringhold_host::tls::Transport;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};

use crate::access::secure;
use crate::bench::protocol::{Codec, DecoderState, Operation, PendingRequest, Sink};
use crate::bench::settings::Plan;
use crate::bench::tally::Tally;

/// Timeout for connecting, and for the reply to the greeting.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Decoder limits for the reply to the greeting, which is a single line.
const GREETING_LIMITS: Limits = Limits { bulk_len_max: 1024, elements_max: 0 };

/// A connection and its requests in flight.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Transport<TcpStream>,
    out: Vec<u8>,
    /// Number of bytes of `out` already sent.
    sent_len: usize,
    /// The bytes received so far of an incomplete reply.
    partial: Vec<u8>,
    progress: DecoderState,
    /// Requests awaiting a reply, oldest first.
    pub(crate) waiting: VecDeque<PendingRequest>,
}

/// Connects to the server, sends the greeting if there is one, and waits for the reply.
pub(crate) fn open(plan: &Plan) -> anyhow::Result<Transport<std::net::TcpStream>> {
    let (address, greeting) = (plan.address, plan.codec.greeting());
    let stream = std::net::TcpStream::connect_timeout(&address, OPEN_TIMEOUT)
        .with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(OPEN_TIMEOUT))?;
    let mut stream = secure(stream, &plan.host, plan.tls.as_ref())?;
    if !greeting.is_empty() {
        stream.write_all(greeting)?;
        let (mut decoder, mut received) = (Decoder::new(GREETING_LIMITS), Vec::new());
        loop {
            let mut byte = [0];
            stream.read_exact(&mut byte).context("no reply to AUTH")?;
            received.push(byte[0]);
            let reply = decoder.decode(&received).context("invalid reply to AUTH")?;
            match reply.map(|reply| reply.head) {
                None => {}
                Some(Item::Simple(b"OK")) => break,
                Some(Item::Error(text)) => {
                    bail!("authentication failed: {}", String::from_utf8_lossy(text));
                }
                Some(other) => bail!("unexpected reply to AUTH: {other:?}"),
            }
        }
    }
    stream.socket.set_nonblocking(true)?;
    Ok(stream)
}

impl Connection {
    /// Opens a connection and registers it under `token`.
    pub(crate) fn open(plan: &Plan, registry: &Registry, token: Token) -> anyhow::Result<Self> {
        let mut stream = open(plan)?.map(TcpStream::from_std);
        registry.register(&mut stream.socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self {
            stream,
            out: Vec::new(),
            sent_len: 0,
            partial: Vec::new(),
            progress: DecoderState::new(),
            waiting: VecDeque::new(),
        })
    }

    /// Appends a request to the outgoing batch.
    pub(crate) fn push(&mut self, codec: &Codec, number: u64, operation: Operation, since_ns: u64) {
        let previous = if self.out.is_empty() { None } else { self.waiting.back_mut() };
        codec.request(number, operation, previous, &mut self.out);
        self.waiting.push_back(PendingRequest { number, since_ns, operation, is_last: true });
    }

    /// Returns whether the outgoing batch has been sent completely.
    pub(crate) fn is_flushed(&self) -> bool {
        self.out.is_empty()
    }

    /// Sends as much of the batch as the socket accepts. The next writable event sends the rest.
    ///
    /// # Errors
    ///
    /// Returns the error label for the report. The connection is then unusable.
    pub(crate) fn send(&mut self) -> Result<(), &'static str> {
        while self.sent_len < self.out.len() {
            match self.stream.write(&self.out[self.sent_len..]) {
                Ok(0) => return Err("closed"),
                Ok(len) => self.sent_len += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err("reset"),
            }
        }
        self.out.clear();
        self.sent_len = 0;
        Ok(())
    }

    /// Reads into `buffer` and verifies all complete replies.
    ///
    /// With `is_ending`, reads until end of stream: a single event reported both the last bytes and
    /// the close, so no further event will come.
    ///
    /// # Errors
    ///
    /// Returns the error label for the report. The connection is then unusable.
    pub(crate) fn receive(
        &mut self,
        codec: &Codec,
        buffer: &mut [u8],
        tally: &mut Tally,
        now_ns: impl Fn() -> u64,
        is_ending: bool,
    ) -> Result<(), &'static str> {
        loop {
            let len = match self.stream.fill(buffer) {
                Ok(0) => return Err("closed"),
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => return Err("reset"),
            };
            let mut sink = Sink {
                progress: &mut self.progress,
                pending: &mut self.waiting,
                tally,
                now_ns: now_ns(),
            };
            let read = &buffer[..len];
            if self.partial.is_empty() {
                let used =
                    codec.consume_replies(read, &mut sink).map_err(|broken| broken.kind())?;
                self.partial.extend_from_slice(&read[used..]);
            } else {
                self.partial.extend_from_slice(read);
                let used = codec
                    .consume_replies(&self.partial, &mut sink)
                    .map_err(|broken| broken.kind())?;
                self.partial.drain(..used);
            }
            if len < buffer.len() && !is_ending {
                return Ok(());
            }
        }
    }

    /// Deregisters the connection and returns the number of requests left without a reply.
    pub(crate) fn close(&mut self, registry: &Registry) -> u64 {
        // Ignore errors: the socket is dropped next, which also deregisters it.
        drop(registry.deregister(&mut self.stream.socket));
        u64::try_from(self.waiting.len()).unwrap_or(u64::MAX)
    }
}
