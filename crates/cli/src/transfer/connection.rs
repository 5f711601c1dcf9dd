//! A blocking RESP2 connection to the source or to Ringhold.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ringhold::client::Url;
use ringhold::tls::{Connector, Transport};
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Items, Limits};

use crate::access::{AccessArgs, Login, secure};
use crate::dial;
use crate::format::escaped;

/// Maximum length of one key's encoded value, in bytes. It is held in memory.
pub(super) const ENCODED_LEN_MAX: usize = u32::MAX as usize;
const LIMITS: Limits = Limits { bulk_len_max: ENCODED_LEN_MAX, elements_max: 1 << 20 };
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of each read and write. A node can defer a write for a minute.
const TIMEOUT: Duration = Duration::from_secs(120);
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

/// The credentials and TLS settings for one side.
pub(super) struct Dialer {
    login: Option<Login>,
    tls: Option<Connector>,
    /// The start of the names of that side's flags.
    flag_prefix: &'static str,
}

impl Dialer {
    pub(super) fn new(
        url: Url<'_>,
        access: &AccessArgs,
        flag_prefix: &'static str,
    ) -> anyhow::Result<Self> {
        let tls = access.tls(url).as_ref().map(Connector::new).transpose()?;
        Ok(Self { login: access.login(None)?, tls, flag_prefix })
    }

    /// Connects to `HOST:PORT` and logs in. Also returns the reply to `INFO`.
    pub(super) fn connect(&self, address: &str) -> anyhow::Result<(Connection, String)> {
        let name = shown(address.as_bytes());
        let stream = self.open(address).with_context(|| format!("cannot connect to {name}"))?;
        let mut connection =
            Connection { name, stream, input: Vec::new(), used_len: 0, database: 0 };
        let info = self.greet(&mut connection).with_context(|| {
            let prefix = self.flag_prefix;
            format!("cannot log in (check the URL, {prefix}user and {prefix}password-file)")
        })?;
        connection.stream.socket.set_read_timeout(Some(TIMEOUT))?;
        Ok((connection, info))
    }

    fn open(&self, address: &str) -> anyhow::Result<Transport<TcpStream>> {
        let socket = dial::connect(&Vec::from_iter(address.to_socket_addrs()?), CONNECT_TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        secure(socket, address, self.tls.as_ref())
    }

    fn greet(&self, connection: &mut Connection) -> anyhow::Result<String> {
        if let Some(Login { user, password }) = &self.login {
            let args = ["AUTH"].into_iter().chain(user.as_deref()).chain([password.as_str()]);
            connection.send(&encoded(&Vec::from_iter(args.map(str::as_bytes))))?;
            if let Reply::Error(text) = connection.receive()? {
                // The error for an unknown command quotes its arguments.
                let text = text.split(", with args").next().unwrap_or_default();
                bail!("{} refused AUTH: {text}", connection.name);
            }
        }
        Ok(connection.call(&[b"INFO"])?.text())
    }
}

pub(super) struct Connection {
    /// The server's address, safe to print.
    pub(super) name: String,
    stream: Transport<TcpStream>,
    input: Vec<u8>,
    /// The length of the replies in `input` that have been returned.
    used_len: usize,
    database: u64,
}

impl Connection {
    /// Runs one command, and fails on an error reply.
    pub(super) fn call(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.send(&encoded(args))?;
        let reply = self.receive()?;
        if let Reply::Error(text) = reply {
            bail!("{} refused {}: {text}", self.name, shown(args[0]));
        }
        Ok(reply)
    }

    pub(super) fn database(&self) -> u64 {
        self.database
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

    fn read_reply(&mut self) -> anyhow::Result<Reply> {
        let mut decoder = Decoder::new(LIMITS);
        loop {
            if let Some(reply) = decoder.decode(&self.input[self.used_len..])? {
                self.used_len += reply.bytes.len();
                return Reply::of(&mut reply.items()).context("the reply is not RESP2");
            }
            self.input.drain(..std::mem::take(&mut self.used_len));
            ensure!(self.input.len() < ENCODED_LEN_MAX, "the reply exceeds 4 GiB");
            let mut piece = [0; READ_LEN];
            match self.stream.read(&mut piece) {
                Ok(0) => bail!("the server closed the connection"),
                Ok(len) => self.input.extend_from_slice(&piece[..len]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => bail!("timed out"),
                Err(error) => return Err(error.into()),
            }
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

/// Splits the address of a URL into its host and its port, if it has one.
pub(super) fn host_and_port(address: &str) -> (&str, Option<u16>) {
    let split = address.rsplit_once(':').map(|(host, port)| (host, port.parse().ok()));
    split.filter(|(_, port)| port.is_some()).unwrap_or((address, None))
}
