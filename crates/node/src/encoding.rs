//! Encodes the RESP commands that a node sends, and takes their replies apart.

mod parsed;

pub(crate) use parsed::Parsed;
use ringhold_request::args::Args;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};

/// Effectively no limits, because the member that built a reply has already enforced its own.
pub(crate) const LIMITS: Limits =
    Limits { bulk_len_max: usize::MAX / 2, elements_max: usize::MAX / 4 };

pub(crate) fn replies_in(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut decoder = Decoder::new(LIMITS);
    std::iter::from_fn(move || {
        let reply = decoder.decode(rest).ok()??.bytes;
        rest = &rest[reply.len()..];
        Some(reply)
    })
}

/// Returns the first item of a reply.
pub(crate) fn head(reply: &[u8]) -> Option<Item<'_>> {
    Decoder::new(LIMITS).decode(reply).ok().flatten().map(|reply| reply.head)
}

/// Returns the encoded elements of an array reply.
pub(crate) fn elements(reply: &[u8]) -> Vec<&[u8]> {
    elements_in(reply).collect()
}

pub(crate) fn elements_in(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = reply.iter().position(|&byte| byte == b'\n').map_or(reply.len(), |at| at + 1);
    replies_in(&reply[end..])
}

/// Encodes a decoded command as RESP.
pub(crate) fn encode_command(args: Args<'_>) -> Vec<u8> {
    let mut bytes = buffer_for(args.values());
    append_command(args, &mut bytes);
    bytes
}

pub(crate) fn append_command(args: Args<'_>, out: &mut Vec<u8>) {
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(args.len());
    args.values().for_each(|arg| encoder.bulk(arg));
}

/// Returns a buffer that the command `argv` fits.
fn buffer_for<'a>(argv: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    const FRAMING_LEN_MAX: usize = 16;
    Vec::with_capacity(argv.fold(FRAMING_LEN_MAX, |len, arg| len + arg.len() + FRAMING_LEN_MAX))
}

/// Encodes a list of arguments as a RESP command.
pub(crate) fn encode_args(argv: &[&[u8]]) -> Vec<u8> {
    let mut bytes = buffer_for(argv.iter().copied());
    command(&mut bytes, argv);
    bytes
}

/// Encodes `text` as a RESP error.
pub(crate) fn error(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Encoder::new(&mut bytes, Protocol::Two).error(text);
    bytes
}
