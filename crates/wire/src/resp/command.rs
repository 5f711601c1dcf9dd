//! Client-side encoding of commands.

use alloc::vec::Vec;

use super::Protocol;
use super::encode::Encoder;

/// An argument of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word<'a> {
    /// A byte string.
    Bytes(&'a [u8]),
    /// An integer, encoded in decimal.
    Number(i64),
}

/// Appends a command to `out`. `words` holds the name followed by the arguments.
pub fn command(out: &mut Vec<u8>, words: &[&[u8]]) {
    // A command is an array of bulk strings in both protocol versions.
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(words.len());
    for word in words {
        encoder.bulk(word);
    }
}

/// Like [`command`], but also accepts integer arguments.
pub fn command_of(out: &mut Vec<u8>, words: &[Word<'_>]) {
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(words.len());
    for word in words {
        match word {
            Word::Bytes(bytes) => encoder.bulk(bytes),
            Word::Number(number) => encoder.bulk(itoa::Buffer::new().format(*number).as_bytes()),
        }
    }
}
