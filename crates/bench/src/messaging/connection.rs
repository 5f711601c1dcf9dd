//! A RESP2 connection for exchanges in which every byte of the reply is known in advance.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context, ensure};

pub(super) struct Connection(TcpStream);

impl Connection {
    pub(super) fn open(port: u16) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).context("cannot connect")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(super::TIMEOUT))?;
        Ok(Self(stream))
    }

    pub(super) fn send(&self, request: &str) -> anyhow::Result<()> {
        Ok((&self.0).write_all(request.as_bytes())?)
    }

    /// Reads as many bytes as `expected` has, and fails if they differ.
    pub(super) fn receive(&self, expected: &str) -> anyhow::Result<()> {
        let mut reply = vec![0; expected.len()];
        (&self.0).read_exact(&mut reply).with_context(|| format!("expected {expected:?}"))?;
        let is_equal = reply == expected.as_bytes();
        ensure!(is_equal, "expected {expected:?}, received \"{}\"", reply.escape_ascii());
        Ok(())
    }

    /// Subscribes to the connection's only channel, and waits for the confirmation.
    pub(super) fn subscribe(&self, channel: &str) -> anyhow::Result<()> {
        self.send(&array(&["SUBSCRIBE", channel]))?;
        self.receive(&format!("*3\r\n{}{}:1\r\n", bulk("subscribe"), bulk(channel)))
    }

    /// Leaves the connection's only channel, and waits for the confirmation.
    pub(super) fn unsubscribe(&self, channel: &str) -> anyhow::Result<()> {
        self.send(&array(&["UNSUBSCRIBE", channel]))?;
        self.receive(&format!("*3\r\n{}{}:0\r\n", bulk("unsubscribe"), bulk(channel)))
    }
}

/// Encodes an array of bulk strings.
pub(super) fn array(items: &[&str]) -> String {
    format!("*{}\r\n{}", items.len(), items.iter().copied().map(bulk).collect::<String>())
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}
