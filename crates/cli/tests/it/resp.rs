//! A RESP test client for commands that `ringhold_blackbox::client` does not support.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::cluster::DEADLINE;

/// A connection that panics on an I/O error or a timeout.
pub(crate) struct Resp(BufReader<TcpStream>);

impl Resp {
    #[track_caller]
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Self(BufReader::new(stream))
    }

    /// Sends an inline command and returns its reply. Status and error replies are strings that
    /// keep their `+` or `-` prefix.
    #[track_caller]
    pub(crate) fn request(&mut self, command: &str) -> Value {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        self.reply()
    }

    #[track_caller]
    fn reply(&mut self) -> Value {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.strip_suffix("\r\n").expect("the connection stays open until the reply");
        match line.split_at(1) {
            (":", number) => number.parse::<i64>().unwrap().into(),
            ("$", "-1") => Value::Null,
            ("$", len) => {
                let mut bytes = vec![0; len.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bytes).unwrap();
                String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into()
            }
            ("*", count) => (0..count.parse().unwrap()).map(|_: usize| self.reply()).collect(),
            _ => line.into(),
        }
    }
}

/// Returns whether `reply` is an error with the code `kind`.
pub(crate) fn is_error(reply: &Value, kind: &str) -> bool {
    reply.as_str().is_some_and(|text| text.starts_with(&format!("-{kind} ")))
}
