//! The RESP2 client.

use serde_json::Value;

use super::{Client, text};
use crate::eventually;

/// Encodes a command as an array of bulk strings.
#[must_use]
pub fn command(args: &[&str]) -> String {
    let mut text = format!("*{}\r\n", args.len());
    for arg in args {
        text.extend([&format!("${}\r\n", arg.len()), *arg, "\r\n"]);
    }
    text
}

/// Returns whether a reply of [`Client::request`] is an error with the code `kind`.
#[must_use]
pub fn is_error(reply: &Value, kind: &str) -> bool {
    reply.as_str().is_some_and(|text| text.starts_with(&format!("-{kind} ")))
}

impl Client {
    /// Sends an inline command and returns its reply. Status and error replies are strings that
    /// keep their `+` or `-` prefix.
    #[track_caller]
    pub fn request(&mut self, command: &str) -> Value {
        self.send(format!("{command}\r\n"));
        self.reply()
    }

    /// Reads a bulk string.
    #[track_caller]
    pub fn bulk(&mut self) -> String {
        let head = self.line();
        let Some(len) = head.strip_prefix('$') else { panic!("not a bulk string: {head}") };
        self.bulk_of(len)
    }

    /// Sends `INFO` and returns the reply.
    #[track_caller]
    pub fn info(&mut self) -> String {
        self.send("INFO\r\n");
        self.bulk()
    }

    /// Polls `INFO` until the reply contains `line`.
    #[track_caller]
    pub fn await_info(&mut self, line: &str) {
        eventually(line, || self.info().lines().any(|found| found == line));
    }

    /// Reads the next reply or push.
    #[track_caller]
    pub fn reply(&mut self) -> Value {
        let line = self.line();
        match line.split_at(1) {
            (":", number) => number.parse::<i64>().expect("a number").into(),
            ("$" | "*", "-1") => Value::Null,
            ("$", len) => self.bulk_of(len).into(),
            ("*", count) => {
                (0..count.parse::<usize>().expect("a count")).map(|_| self.reply()).collect()
            }
            _ => line.into(),
        }
    }

    #[track_caller]
    fn bulk_of(&mut self, len: &str) -> String {
        let len: usize = len.parse().expect("a length");
        text(&self.read_len(len + 2).expect("the string follows")[..len])
    }
}
