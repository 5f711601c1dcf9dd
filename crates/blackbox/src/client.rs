//! A minimal client connection that reads and writes integer values over HTTP or RESP.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::history::ABSENT;

/// Timeout for connecting to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a reply. A node guarantees a reply within five seconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);

/// The client-facing addresses of a node.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    /// The HTTP address.
    pub http: SocketAddr,
    /// The RESP address (single-server mode).
    pub resp: SocketAddr,
}

/// The protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http,
    /// RESP, the Redis protocol.
    Resp,
}

/// A request on one key.
#[derive(Clone, Copy, Debug)]
pub enum Request {
    /// Reads the key.
    Get,
    /// Writes an integer to the key.
    Set(u64),
}

/// A node's reply, classified by outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The value that was read or written. A missing key reads as [`ABSENT`].
    Done(u64),
    /// The request was definitely not executed.
    NotDone,
    /// The request may or may not have been executed.
    InDoubt,
    /// A reply that a correct node never sends, with its text.
    Unexpected(String),
}

/// A connection to one node.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
    protocol: Protocol,
    /// Whether the node announced that it closes the connection after the last reply.
    is_closing: bool,
}

impl Connection {
    /// Connects to a node.
    ///
    /// # Errors
    ///
    /// Fails if the connection is refused or times out.
    pub fn open(addresses: ListenAddresses, protocol: Protocol) -> io::Result<Self> {
        let address = if protocol == Protocol::Http { addresses.http } else { addresses.resp };
        let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self { stream: BufReader::new(stream), protocol, is_closing: false })
    }

    /// Returns whether the connection can carry another request.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.is_closing
    }

    /// Sends a request.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed. The node may still have received part of the request.
    pub fn send(&mut self, key: &str, request: Request) -> io::Result<()> {
        let number = if let Request::Set(number) = request { number } else { ABSENT }.to_string();
        let (key_len, len) = (key.len(), number.len());
        let bytes = match (self.protocol, request) {
            (Protocol::Http, Request::Get) => {
                format!("GET /v1/keys/{key} HTTP/1.1\r\nhost: localhost\r\n\r\n")
            }
            (Protocol::Http, Request::Set(_)) => format!(
                "PUT /v1/keys/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len}\r\n\r\n{number}"
            ),
            (Protocol::Resp, Request::Get) => {
                format!("*2\r\n$3\r\nGET\r\n${key_len}\r\n{key}\r\n")
            }
            (Protocol::Resp, Request::Set(_)) => {
                format!("*3\r\n$3\r\nSET\r\n${key_len}\r\n{key}\r\n${len}\r\n{number}\r\n")
            }
        };
        self.stream.get_mut().write_all(bytes.as_bytes())
    }

    /// Reads the reply to `request`.
    ///
    /// # Errors
    ///
    /// Fails if the connection closes or times out before the reply is complete.
    pub fn receive(&mut self, request: Request) -> io::Result<Reply> {
        let (class, body) = match self.protocol {
            Protocol::Http => self.read_http_response()?,
            Protocol::Resp => self.read_resp_reply()?,
        };
        Ok(match (class, request) {
            (ReplyClass::Done, Request::Set(number)) => Reply::Done(number),
            (ReplyClass::Done, Request::Get) => {
                body.parse().map_or(Reply::Unexpected(body), Reply::Done)
            }
            (ReplyClass::Absent, Request::Get) => Reply::Done(ABSENT),
            (ReplyClass::NotDone, _) => Reply::NotDone,
            (ReplyClass::InDoubt, _) => Reply::InDoubt,
            (ReplyClass::Absent | ReplyClass::Unexpected, _) => Reply::Unexpected(body),
        })
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        if !line.ends_with("\r\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        line.truncate(line.len() - 2);
        Ok(line)
    }

    fn bytes(&mut self, len: usize) -> io::Result<String> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn read_http_response(&mut self) -> io::Result<(ReplyClass, String)> {
        let status = self.line()?;
        let mut len = 0;
        loop {
            let field = self.line()?;
            if field.is_empty() {
                break;
            }
            if let Some(value) = field.strip_prefix("content-length: ") {
                len = value.parse().map_err(io::Error::other)?;
            }
            self.is_closing |= field == "connection: close";
        }
        let body = self.bytes(len)?;
        let class = match status.split(' ').nth(1).unwrap_or_default() {
            "200" | "201" | "204" => ReplyClass::Done,
            "404" => ReplyClass::Absent,
            "503" | "507" => ReplyClass::NotDone,
            "504" => ReplyClass::InDoubt,
            _ => return Ok((ReplyClass::Unexpected, format!("{status} {body}"))),
        };
        Ok((class, body))
    }

    fn read_resp_reply(&mut self) -> io::Result<(ReplyClass, String)> {
        let line = self.line()?;
        let word = line.split(' ').next().unwrap_or_default();
        let class = match word {
            "$-1" => ReplyClass::Absent,
            "+OK" => ReplyClass::Done,
            "-TRYAGAIN" | "-CLUSTERDOWN" | "-NOREPLICAS" | "-OOM" => ReplyClass::NotDone,
            "-INDOUBT" => ReplyClass::InDoubt,
            _ => {
                let Some(Ok(len)) = word.strip_prefix('$').map(str::parse::<usize>) else {
                    return Ok((ReplyClass::Unexpected, line));
                };
                let body = self.bytes(len)?;
                self.line()?;
                return Ok((ReplyClass::Done, body));
            }
        };
        Ok((class, line))
    }
}

/// The class of a reply, independent of the request type.
#[derive(Clone, Copy, Debug)]
enum ReplyClass {
    Done,
    Absent,
    NotDone,
    InDoubt,
    Unexpected,
}
