//! The HTTP/1.1 client. It leaves a chunked body unread.

use std::io::{self, Write as _};

use super::{Client, text};

/// Sends a request such as `GET /livez`, and returns the status, head and body of the response.
/// Each of the header `fields` ends with CRLF.
#[track_caller]
pub fn send(client: &mut Client, line: &str, fields: &str, body: &str) -> (u16, String, String) {
    client.exchange(line, fields, body).expect("the node responds")
}

/// Sends one request on a new connection. Returns the status and body, or `None` without a complete
/// response.
#[must_use]
pub fn try_send(address: &str, line: &str, body: &str) -> Option<(u16, String)> {
    let mut client = Client::try_connect(address).ok()?;
    let (status, _, body) = client.exchange(line, "Connection: close\r\n", body).ok()?;
    Some((status, body))
}

impl Client {
    /// Reads the status line and headers of a response.
    #[track_caller]
    pub fn head(&mut self) -> String {
        self.try_head().expect("the node responds")
    }

    /// Reads one response, and returns its head and its body of `Content-Length` bytes.
    #[track_caller]
    pub fn response(&mut self) -> (String, Vec<u8>) {
        self.try_response().expect("the node responds")
    }

    fn exchange(
        &mut self,
        line: &str,
        fields: &str,
        body: &str,
    ) -> io::Result<(u16, String, String)> {
        let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
        self.stream.write_all(format!("{head}\r\n{fields}\r\n{body}").as_bytes())?;
        let (head, body) = self.try_response()?;
        Ok((head[9..12].parse().expect("a status"), head, text(&body)))
    }

    fn try_head(&mut self) -> io::Result<String> {
        Ok(String::from_utf8(self.read_through(b"\r\n\r\n")?).expect("the head is UTF-8"))
    }

    fn try_response(&mut self) -> io::Result<(String, Vec<u8>)> {
        let head = self.try_head()?;
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let body = self.read_len(len.map_or(0, |len| len.parse().expect("a number")))?;
        Ok((head, body))
    }
}
