//! A minimal blocking client for RESP and memcached servers, with pipelining.
//!
//! It supports only `GET`, `SET` and `PING`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

/// Number of requests that [`pipelined`] sends on a connection before it reads the replies.
const BATCH: usize = 64;
/// Read and write timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum size of the buffer passed to a read, in bytes.
const READ_LEN: usize = 64 * 1024;

/// The wire protocol of a server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Protocol {
    Resp,
    Memcached,
}

/// A connection that buffers requests until [`Client::flush`].
#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
    protocol: Protocol,
    out: Vec<u8>,
    input: Vec<u8>,
    /// `input[from..to]` has been received but not yet consumed.
    from: usize,
    to: usize,
}

impl Client {
    /// Connects to `port` on localhost.
    pub(crate) fn open(port: u16, protocol: Protocol) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(("127.0.0.1", port)).context("cannot connect to the server")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Self { stream, protocol, out: vec![], input: vec![], from: 0, to: 0 })
    }

    /// Queues a read.
    pub(crate) fn get(&mut self, key: &[u8]) {
        match self.protocol {
            Protocol::Resp => {
                self.out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n$");
                self.bulk(key);
            }
            Protocol::Memcached => {
                self.out.extend_from_slice(b"get ");
                self.out.extend_from_slice(key);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Queues a write.
    pub(crate) fn set(&mut self, key: &[u8], value: &[u8]) {
        match self.protocol {
            Protocol::Resp => {
                self.out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$");
                self.bulk(key);
                self.out.push(b'$');
                self.bulk(value);
            }
            Protocol::Memcached => {
                self.out.extend_from_slice(b"set ");
                self.out.extend_from_slice(key);
                self.out.extend_from_slice(b" 0 0 ");
                self.number(value.len());
                self.out.extend_from_slice(value);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.number(bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    fn number(&mut self, number: usize) {
        self.out.extend_from_slice(number.to_string().as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// Sends the queued requests.
    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        self.stream.write_all(&self.out)?;
        self.out.clear();
        Ok(())
    }

    /// Reads the reply to a write. Returns true if the value was stored, and false if it was
    /// rejected as out of memory or with `TRYAGAIN`.
    pub(crate) fn read_stored(&mut self) -> anyhow::Result<bool> {
        let len = self.line()?;
        let line = &self.input[self.from..self.from + len];
        let refusals: [&[u8]; 3] = [b"-OOM", b"-TRYAGAIN", b"SERVER_ERROR out of memory"];
        let is_refused = refusals.iter().any(|refusal| line.starts_with(refusal));
        let is_stored = matches!(line, b"+OK" | b"STORED");
        ensure!(
            is_stored || is_refused,
            "unexpected reply to a write: {}",
            String::from_utf8_lossy(line)
        );
        self.from += len + 2;
        Ok(is_stored)
    }

    /// Reads the reply to a read. Returns the value, or `None` on a miss.
    pub(crate) fn read_value(&mut self) -> anyhow::Result<Option<&[u8]>> {
        let len = self.line()?;
        let line = &self.input[self.from..self.from + len];
        let digits = match line {
            b"$-1" | b"END" => {
                self.from += len + 2;
                return Ok(None);
            }
            [b'$', digits @ ..] => digits,
            _ if line.starts_with(b"VALUE ") => {
                line.rsplit(|&byte| byte == b' ').next().unwrap_or_default()
            }
            _ => bail!("unexpected reply to a read: {}", String::from_utf8_lossy(line)),
        };
        let value_len: usize = std::str::from_utf8(digits)?.parse()?;
        let end: &[u8] = if self.protocol == Protocol::Resp { b"\r\n" } else { b"\r\nEND\r\n" };
        let start = len + 2;
        self.fill_buffer(start + value_len + end.len())?;
        let start = self.from + start;
        let value = start..start + value_len;
        self.from = value.end + end.len();
        ensure!(
            &self.input[value.end..self.from] == end,
            "a value does not end at its announced length"
        );
        Ok(Some(&self.input[value]))
    }

    /// Queues any RESP command.
    pub(crate) fn command<'w>(&mut self, words: impl Iterator<Item = &'w str>) {
        let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
        ringhold_wire::resp::command::command(&mut self.out, &words);
    }

    /// Reads a RESP reply that is not an array. Returns a string's bytes, or else the reply's line.
    pub(crate) fn read_scalar(&mut self) -> anyhow::Result<&[u8]> {
        let len = self.line()?;
        if self.input[self.from] == b'$' {
            return Ok(self.read_value()?.unwrap_or(b"$-1"));
        }
        self.from += len + 2;
        Ok(&self.input[self.from - len - 2..self.from - 2])
    }

    /// Sends a RESP `PING` and waits for the reply.
    pub(crate) fn ping(&mut self) -> anyhow::Result<()> {
        self.out.extend_from_slice(b"PING\r\n");
        self.flush()?;
        let len = self.line()?;
        ensure!(&self.input[self.from..self.from + len] == b"+PONG", "unexpected reply to PING");
        self.from += len + 2;
        Ok(())
    }

    /// Buffers a complete line and returns its length without the CRLF.
    fn line(&mut self) -> anyhow::Result<usize> {
        let mut seen = 0;
        loop {
            let input = &self.input[self.from + seen..self.to];
            if let Some(at) = input.iter().position(|&byte| byte == b'\n') {
                return Ok((seen + at).saturating_sub(1));
            }
            seen += input.len();
            self.fill_buffer(seen + 1)?;
        }
    }

    /// Reads from the socket until at least `len` unconsumed bytes are buffered.
    fn fill_buffer(&mut self, len: usize) -> anyhow::Result<()> {
        if self.from == self.to {
            (self.from, self.to) = (0, 0);
        }
        while self.to - self.from < len {
            if self.from > 0 && self.from + len.max(READ_LEN) > self.input.len() {
                self.input.copy_within(self.from..self.to, 0);
                (self.from, self.to) = (0, self.to - self.from);
            }
            if self.input.len() < self.to + len.max(READ_LEN) {
                self.input.resize(self.to + len.max(READ_LEN), 0);
            }
            let count = match self.stream.read(&mut self.input[self.to..]) {
                // Occurs when the process is stopped and then resumed.
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            };
            ensure!(count > 0, "the server closed the connection");
            self.to += count;
        }
        Ok(())
    }
}

/// Sends a request for each of `items` and handles each reply, using the two callbacks.
///
/// Batches go to the connections in round-robin order, so the next batch is built while the server
/// processes the previous one.
pub(crate) fn pipelined<T: Copy>(
    clients: &mut [Client],
    mut items: impl Iterator<Item = T>,
    mut queue_request: impl FnMut(&mut Client, T),
    mut read_reply: impl FnMut(&mut Client, T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut waiting: Vec<Vec<T>> = clients.iter().map(|_| Vec::with_capacity(BATCH)).collect();
    loop {
        let mut is_done = true;
        for (client, waiting) in clients.iter_mut().zip(&mut waiting) {
            for item in waiting.drain(..) {
                read_reply(client, item)?;
            }
            waiting.extend(items.by_ref().take(BATCH));
            is_done &= waiting.is_empty();
            waiting.iter().for_each(|&item| queue_request(client, item));
            client.flush()?;
        }
        if is_done {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
