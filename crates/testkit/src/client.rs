//! A blocking TCP client for raw bytes, RESP and HTTP/1.1.

pub(crate) mod http;
pub(crate) mod resp;

use std::fmt::Display;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use crate::DEADLINE;

/// A connection that panics on an I/O error or a timeout.
#[derive(Debug)]
pub struct Client {
    /// The socket. The client never reads ahead, so a test may use it directly at any time.
    pub stream: TcpStream,
}

impl Client {
    /// Connects to `HOST:PORT`.
    #[track_caller]
    pub fn connect(address: &(impl Display + ?Sized)) -> Self {
        Self::try_connect(&address.to_string()).expect("the node is listening")
    }

    /// Writes all of `bytes`.
    #[track_caller]
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).expect("the write succeeds");
    }

    /// Reads `expected.len()` bytes and asserts that they equal `expected`.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let read = self.read_len(expected.len()).expect("the node replies");
        assert!(read == expected, "read {:?}, expected {:?}", text(&read), text(expected));
    }

    /// Sends `request` and asserts that `reply` follows.
    #[track_caller]
    pub fn check(&mut self, request: &str, reply: &str) {
        self.send(request);
        self.expect(reply);
    }

    /// Reads a line and strips its CRLF.
    #[track_caller]
    pub fn line(&mut self) -> String {
        let line = self.read_through(b"\r\n").expect("the node replies");
        text(&line[..line.len() - 2])
    }

    /// Reads until the node closes the connection.
    #[track_caller]
    pub fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest).expect("the node closes the connection");
        text(&rest)
    }

    fn try_connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.set_write_timeout(Some(DEADLINE))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream })
    }

    fn read_len(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).map(|()| bytes)
    }

    /// Reads up to and including `end`, whose last byte is a line feed.
    fn read_through(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        let (mut bytes, mut ahead) = (Vec::new(), [0; 512]);
        while !bytes.ends_with(end) {
            let mut available = match self.stream.peek(&mut ahead) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(len) => &ahead[..len],
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let mut len = 0;
            while !available.is_empty() && !bytes.ends_with(end) {
                len += io::BufRead::read_until(&mut available, b'\n', &mut bytes)?;
            }
            self.stream.read_exact(&mut ahead[..len])?;
        }
        Ok(bytes)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
