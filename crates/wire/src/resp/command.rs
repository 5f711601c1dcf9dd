//! Client-side encoding of commands.

use alloc::vec::Vec;

use super::Protocol;
use super::encode::Encoder;

/// An argument of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arg<'a> {
    /// A byte string.
    Bytes(&'a [u8]),
    /// An integer, encoded in decimal.
    Number(i64),
}

/// Appends a command to `out`. `args` holds the name followed by the arguments.
pub fn command(out: &mut Vec<u8>, args: &[&[u8]]) {
    // A command is an array of bulk strings in both protocol versions.
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(args.len());
    for arg in args {
        encoder.bulk(arg);
    }
}

/// Like [`command`], but also accepts integer arguments.
pub fn command_with_numbers(out: &mut Vec<u8>, args: &[Arg<'_>]) {
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(args.len());
    for arg in args {
        match arg {
            Arg::Bytes(bytes) => encoder.bulk(bytes),
            Arg::Number(number) => encoder.bulk(itoa::Buffer::new().format(*number).as_bytes()),
        }
    }
}
