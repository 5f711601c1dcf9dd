//! A blocking RESP2 connection to Redis, Valkey or Ringhold.

use std::io::{ErrorKind, Read as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ringhold_host::tls::Transport;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Items, Limits};

use crate::dial::Socket;
use crate::format::escaped;

/// Maximum length of one key's encoded value, in bytes. It is held in memory.
pub(super) const ENCODED_LEN_MAX: usize = u32::MAX as usize;
const LIMITS: Limits = Limits { bulk_len_max: ENCODED_LEN_MAX, elements_max: 1 << 20 };
/// Timeout of each read and write. A node can defer a write for a minute.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
const READ_LEN: usize = 64 * 1024;
/// Maximum number of bytes of a key or of a server's error that are shown.
const SHOWN_LEN_MAX: usize = 200;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Null,
    Integer(i64),
    Bytes(Vec<u8>),
    /// The text is safe to print.
    Error(String),
    Array(Vec<Self>),
}

impl Reply {
    /// Returns the elements of an array, and none for another reply.
    pub(super) fn elements(&self) -> &[Self] {
        if let Self::Array(elements) = self { elements } else { &[] }
    }

    /// Returns the text of a string, and an empty one for another reply.
    pub(super) fn text(&self) -> String {
        if let Self::Bytes(it) = self { String::from_utf8_lossy(it).into() } else { String::new() }
    }

    /// Returns the bytes of a string.
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns the value after `name` in an array of names and values.
    pub(super) fn property(&self, name: &str) -> Option<&Self> {
        let mut pairs = self.elements().as_chunks::<2>().0.iter();
        pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
    }

    /// Returns whether the reply is an error with one of these codes.
    pub(super) fn has_code(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Error(text) if codes.iter().any(|code| text.starts_with(code)))
    }

    fn of(items: &mut Items<'_>) -> Option<Self> {
        Some(match items.next() {
            Some(Item::Null) => Self::Null,
            Some(Item::Integer(number)) => Self::Integer(number),
            Some(Item::Simple(bytes) | Item::Bulk(bytes)) => Self::Bytes(bytes.to_vec()),
            Some(Item::Error(text)) => Self::Error(shown(text)),
            Some(Item::Array(count)) => {
                Self::Array((0..count).map(|_| Self::of(items)).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

pub(super) struct Connection {
    /// The server's address, safe to print.
    pub(super) name: String,
    /// The selected database. A caller that sends its own `SELECT` updates it.
    pub(super) database: u64,
    stream: Transport<Socket>,
    input: Vec<u8>,
    /// The length of the replies in `input` that have been returned.
    used_len: usize,
}

impl Connection {
    pub(super) fn new(name: String, stream: Transport<Socket>) -> Self {
        Self { name, database: 0, stream, input: Vec::new(), used_len: 0 }
    }

    pub(super) fn set_read_timeout(&self, timeout: Duration) -> anyhow::Result<()> {
        Ok(self.stream.socket.set_timeouts(timeout, TIMEOUT)?)
    }

    /// Runs one command. The reply may be an error.
    pub(super) fn request(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.send(&encoded(args))?;
        self.receive()
    }

    /// Runs one command, and fails on an error reply.
    pub(super) fn call(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        let reply = self.request(args)?;
        if let Reply::Error(text) = reply {
            bail!("{} refused {}: {text}", self.name, shown(args[0]));
        }
        Ok(reply)
    }

    pub(super) fn select(&mut self, database: u64) -> anyhow::Result<()> {
        if database != self.database {
            self.call(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    pub(super) fn send(&mut self, commands: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(commands).with_context(|| format!("cannot write to {}", self.name))
    }

    pub(super) fn receive(&mut self) -> anyhow::Result<Reply> {
        self.read_reply().with_context(|| format!("no reply from {}", self.name))
    }

    /// Returns the bytes that have arrived and are not consumed.
    pub(super) fn unread(&self) -> &[u8] {
        &self.input[self.used_len..]
    }

    pub(super) fn consume(&mut self, len: usize) {
        self.used_len += len;
    }

    /// Waits for more bytes. Returns false at the read timeout.
    pub(super) fn fill(&mut self) -> anyhow::Result<bool> {
        self.input.drain(..std::mem::take(&mut self.used_len));
        ensure!(self.input.len() < ENCODED_LEN_MAX, "the reply exceeds 4 GiB");
        let mut piece = [0; READ_LEN];
        match self.stream.read(&mut piece) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(len) => self.input.extend_from_slice(&piece[..len]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    fn read_reply(&mut self) -> anyhow::Result<Reply> {
        let mut decoder = Decoder::new(LIMITS);
        loop {
            if let Some(reply) = decoder.decode(&self.input[self.used_len..])? {
                self.used_len += reply.bytes.len();
                return Reply::of(&mut reply.items()).context("the reply is not RESP2");
            }
            ensure!(self.fill()?, "timed out");
        }
    }
}

pub(super) fn encoded(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command(&mut bytes, args);
    bytes
}

/// Returns the start of `bytes` as text that is safe to print.
pub(super) fn shown(bytes: &[u8]) -> String {
    let (start, rest) = bytes.split_at(bytes.len().min(SHOWN_LEN_MAX));
    let chunks = start
        .utf8_chunks()
        .map(|it| escaped(it.valid()) + &it.invalid().escape_ascii().to_string());
    chunks.chain((!rest.is_empty()).then(|| "…".to_owned())).collect()
}

/// Returns a field of a reply to `INFO`.
pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns a numeric field of a reply to `INFO`.
pub(super) fn number<T: std::str::FromStr>(info: &str, name: &str) -> Option<T> {
    field(info, name)?.parse().ok()
}

/// Returns `HOST:PORT`, with brackets around an IPv6 address.
pub(super) fn address_of(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits the address of a URL into its host and its port, if it has one.
pub(super) fn host_and_port(address: &str) -> (&str, Option<u16>) {
    let split = address.rsplit_once(':').map(|(host, port)| (host, port.parse().ok()));
    split.filter(|(_, port)| port.is_some()).unwrap_or((address, None))
}
