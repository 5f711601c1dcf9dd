//! Streams large values from a client into the store's pages.
//!
//! If a value of at least [`STREAMED_LEN_MIN`] bytes is incomplete at the end of a batch, its pages
//! are allocated immediately ([`ShardState::begin_large`](ringhold_shard::ShardState::begin_large))
//! and the connection is read directly into them. The value never passes through a buffer and is
//! charged to the store while it arrives. The connection keeps the part of the request before the
//! value, with an empty value as a placeholder, so that the request can be decoded normally once
//! the rest has arrived.
//!
//! If there is no memory for the value, its bytes are discarded as they arrive and the request
//! fails with the reason. A command with several values receives them one after another. If other
//! uploads have taken the memory for incoming values, the value is buffered like a short one
//! instead, so the [buffer budget](ringhold_request::buffer_budget) applies backpressure. A
//! value whose slot has moved meanwhile returns to its request ([`StreamedValue::insert_into`]),
//! which is then forwarded like any other.
//!
//! [`Body`] receives the body of a request that a worker does not read itself, whether or not its
//! length is known.

use std::ops::Range;

use ringhold_request::args::LargeArg;
use ringhold_shard::Key;
use ringhold_shard::access::with_eviction;
use ringhold_shard::locks::Shards;
use ringhold_store::entry::UpdateError;
use ringhold_store::hash::KeyHash;
use ringhold_store::large::{Arrival, LargeWriter};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::Decoder as HttpDecoder;
use ringhold_wire::resp::decode::PendingArg;
use ringhold_wire::resp::table::{CommandId, Streamed, find};

/// Minimum length of a value that is streamed into pages, in bytes.
pub const STREAMED_LEN_MIN: usize = 64 * 1024;

/// Maximum length of the request bytes before a streamed value. They are copied once per value, so
/// this limit keeps a client from causing large copies with little input.
pub(crate) const PREFIX_LEN_MAX: usize = 256 * 1024;

/// The length line that stands for a streamed argument in the retained command.
pub(crate) const PLACEHOLDER: &[u8] = b"$0\r\n";

/// A value that is being streamed, together with the earlier values of the same command.
#[derive(Debug)]
pub(crate) struct StreamedValue {
    /// The earlier values, which are complete.
    earlier: Vec<LargeArg>,
    /// The offset of each value's [`PLACEHOLDER`] in the retained command. Empty for HTTP.
    pub(crate) placeholders: Vec<usize>,
    /// `None` unless its pages are being filled from a connection.
    pub(crate) key: Option<(NamespaceId, Box<[u8]>)>,
    /// Index of the value among the command's arguments, or 0 for an HTTP body.
    arg: usize,
    /// The value's pages, or the reason why it is being discarded.
    pages: Result<LargeWriter, UpdateError>,
    /// Total length of the value, in bytes.
    len: usize,
    /// Number of bytes that have not arrived yet.
    remaining: usize,
}

impl StreamedValue {
    /// Allocates pages for a value of `len` bytes for `key`, evicting entries if necessary.
    pub(crate) fn begin(shards: &Shards, key: Key<'_>, arg: usize, len: usize, now: Now) -> Self {
        let mut shard = shards.write(shards.shard_of(key.at.slot));
        let pages = with_eviction(&shards, &mut shard, now, |shard| {
            shard.begin_large(key.namespace, len, Arrival::Streamed, now)
        });
        let key = Some((key.namespace, key.bytes.into()));
        Self { earlier: Vec::new(), placeholders: Vec::new(), key, arg, pages, len, remaining: len }
    }

    /// Returns whether the allocation failed only temporarily, and could succeed once other uploads
    /// finish.
    pub(crate) fn is_temporarily_full(&self) -> bool {
        self.pages.as_ref().is_err_and(is_temporary)
    }

    /// Attaches the values that were received earlier for the same command.
    pub(crate) fn with_earlier(self, mut earlier: Self) -> Self {
        let placeholders = [std::mem::take(&mut earlier.placeholders), self.placeholders].concat();
        Self { earlier: earlier.into_args(), placeholders, ..self }
    }

    /// Creates a value of `len` bytes that is discarded as it arrives, because the client may not
    /// write it.
    pub(crate) fn discarded(arg: usize, len: usize) -> Self {
        let pages = Err(UpdateError::Full { retry: false });
        Self {
            earlier: Vec::new(),
            placeholders: Vec::new(),
            key: None,
            arg,
            pages,
            len,
            remaining: len,
        }
    }

    /// Creates a value that is discarded as it arrives, because it exceeds the maximum value
    /// length.
    pub(crate) fn too_long(arg: usize, len: usize, max: usize) -> Self {
        Self { pages: Err(UpdateError::TooLarge { len, max }), ..Self::discarded(arg, len) }
    }

    /// Returns whether the value exceeds the maximum length, so that any node would reject it.
    pub(crate) fn is_too_long(&self) -> bool {
        matches!(self.pages, Err(UpdateError::TooLarge { .. }))
    }

    /// Returns whether this value and the earlier ones have pages, so that none is discarded.
    pub(crate) fn is_kept(&self) -> bool {
        self.pages.is_ok() && self.earlier.iter().all(|arg| arg.writer.is_some())
    }

    /// Returns the number of bytes received, including earlier values.
    pub(crate) fn received_len(&self) -> usize {
        let len_of = |arg: &LargeArg| arg.writer.as_ref().map_or(0, LargeWriter::len);
        self.earlier.iter().map(len_of).sum::<usize>() + self.len - self.remaining
    }

    /// Returns the number of bytes that have not arrived yet.
    pub(crate) fn remaining_len(&self) -> usize {
        self.remaining
    }

    /// Returns whether the whole value has arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.remaining == 0
    }

    /// Returns the buffer for the next bytes, or `None` if the value is complete or being
    /// discarded.
    pub(crate) fn spare(&mut self) -> Option<&mut [u8]> {
        let remaining = self.remaining;
        let spare = self.pages.as_mut().ok().filter(|_| remaining > 0)?.spare();
        let len = spare.len().min(remaining);
        Some(&mut spare[..len])
    }

    /// Records that `len` bytes were written into [`StreamedValue::spare`].
    pub(crate) fn advance(&mut self, len: usize) {
        if let Ok(pages) = &mut self.pages {
            pages.advance(len);
            self.remaining -= len;
        }
    }

    /// Consumes the leading part of `bytes` that belongs to the value, and returns its length.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> usize {
        let len = self.remaining.min(bytes.len());
        if let Ok(pages) = &mut self.pages {
            pages.write(&bytes[..len]);
        }
        self.remaining -= len;
        len
    }

    /// Returns the input that starts with the `retained` request, as its client has sent it. The
    /// values must be complete and [kept](Self::is_kept).
    pub(crate) fn insert_into(mut self, retained: &[u8]) -> Vec<u8> {
        let digits_len = self.placeholders.len() * usize::MAX.ilog10() as usize;
        let mut bytes = Vec::with_capacity(retained.len() + self.received_len() + digits_len);
        let mut placeholders = std::mem::take(&mut self.placeholders).into_iter();
        let mut copied_len = 0;
        for arg in self.into_args() {
            let pages = arg.writer.expect("no value was discarded");
            if let Some(offset) = placeholders.next() {
                bytes.extend_from_slice(&retained[copied_len..offset]);
                bytes.extend_from_slice(format!("${}\r\n", pages.len()).as_bytes());
                copied_len = offset + PLACEHOLDER.len();
            } else {
                let request = HttpDecoder::new().decode(retained).ok().flatten();
                copied_len = request.expect("the head has been decoded before").head_len;
                bytes.extend_from_slice(&retained[..copied_len]);
            }
            pages.chunks().for_each(|chunk| bytes.extend_from_slice(chunk));
        }
        bytes.extend_from_slice(&retained[copied_len..]);
        bytes
    }

    /// Converts the values into command arguments, in order.
    pub(crate) fn into_args(self) -> Vec<LargeArg> {
        let mut args = self.earlier;
        args.push(match self.pages {
            Ok(pages) => LargeArg { idx: self.arg, writer: Some(pages), error: None },
            Err(error) => LargeArg { idx: self.arg, writer: None, error: Some(error) },
        });
        args
    }
}

fn is_temporary(error: &UpdateError) -> bool {
    matches!(error, UpdateError::Full { retry: true })
}

/// Returns the command and the range of the key if the argument that the decoder is waiting for is
/// a value that can be streamed.
pub(crate) fn value_awaited(
    rest: &[u8],
    awaited: &PendingArg<'_>,
) -> Option<(CommandId, Range<usize>)> {
    let id = find(rest.get(awaited.args.first()?.clone())?)?;
    let is_streamed = awaited.len >= STREAMED_LEN_MIN && awaited.line <= PREFIX_LEN_MAX;
    let key = id.command().streamed.key_of(awaited.args.len()).filter(|_| is_streamed)?;
    Some((id, awaited.args.get(key)?.clone()))
}

/// Returns whether a command can have several streamed values.
pub(crate) fn has_many_values(id: CommandId) -> bool {
    id.command().streamed == Streamed::Pairs
}

/// Returns whether a value for `slot` is streamed into this node's pages.
///
/// A value for another member is buffered and forwarded whole. In a cluster, the same applies if
/// the command has other keys (`has_other_keys`), because they may be on other members.
#[must_use]
pub fn is_streamed_locally(shards: &Shards, slot: Slot, has_other_keys: bool) -> bool {
    let shard = shards.read(shards.shard_of(slot));
    shard.is_standalone() || !has_other_keys && shard.is_primary(slot)
}

/// An HTTP request body that is streamed into the store's pages by a caller other than a worker's
/// event loop.
///
/// Memory is charged to the store page by page, or all at once if the length is known. Dropping the
/// body releases it. If memory runs out, the body is discarded and the session from
/// [`Session::http_with_body`](crate::session::Session::http_with_body) responds with the reason.
#[derive(Debug)]
pub struct Body {
    namespace: NamespaceId,
    at: KeyHash,
    pages: Result<LargeWriter, UpdateError>,
    filled: usize,
}

impl Body {
    /// Starts receiving the body of a request for `key`. `len` is its length in bytes, if known.
    pub fn begin(shards: &Shards, key: Key<'_>, len: Option<usize>, now: Now) -> Self {
        let Key { namespace, at, .. } = key;
        let mut shard = shards.write(shards.shard_of(at.slot));
        let pages = with_eviction(&shards, &mut shard, now, |shard| {
            shard.begin_large(namespace, len.unwrap_or(0), Arrival::Streamed, now)
        });
        Self { namespace, at, pages, filled: 0 }
    }

    /// Appends `bytes`, or discards the body if the store has no memory for them. Returns false,
    /// without any change, if other uploads have taken that memory.
    #[must_use]
    pub fn write(&mut self, shards: &Shards, bytes: &[u8], now: Now) -> bool {
        let len = self.filled.saturating_add(bytes.len());
        let pages = match &mut self.pages {
            Ok(pages) => pages,
            Err(error) => return !is_temporary(error),
        };
        if len > pages.len() {
            let mut shard = shards.write(shards.shard_of(self.at.slot));
            let grown = with_eviction(&shards, &mut shard, now, |shard| {
                shard.grow_large(self.namespace, pages, len, Arrival::Streamed, now)
            });
            if let Err(error) = grown {
                if is_temporary(&error) {
                    return false;
                }
                self.pages = Err(error);
                return true;
            }
        }
        pages.write(bytes);
        self.filled = len;
        true
    }

    /// Returns the bytes written, and frees the pages.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        let Ok(mut pages) = self.pages else { return Vec::new() };
        pages.truncate();
        Vec::from_iter(pages.chunks()).concat()
    }

    /// Returns the number of bytes written.
    #[must_use]
    pub fn len(&self) -> usize {
        self.filled
    }

    /// Returns whether no bytes have been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// Converts the body into a completely received value.
    pub(crate) fn into_streamed_value(mut self) -> StreamedValue {
        if let Ok(pages) = &mut self.pages {
            pages.truncate();
        }
        StreamedValue {
            key: None,
            earlier: Vec::new(),
            placeholders: Vec::new(),
            arg: 0,
            pages: self.pages,
            len: self.filled,
            remaining: 0,
        }
    }
}
