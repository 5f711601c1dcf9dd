//! Decodes the requests of memcached connections.

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_request::limits::COMMAND_LEN_MAX;
use ringhold_types::id::NamespaceId;
use ringhold_wire::memcache as wire;
use ringhold_wire::memcache::decode::{Decoded, Decoder};
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::memcache::{Invalid, LINE_LEN_MAX, Operation};
use ringhold_wire::resp::table::CommandId;

use super::{Entry, EntryKind, Input};
use crate::connection::ConnectionState;
use crate::state::NodeState;

/// Maximum number of requests decoded for a connection per batch. A request may take only two
/// bytes, and those behind one that waits are decoded again.
const REQUESTS_MAX: usize = 512;
/// Maximum length of a value before the client has logged in, in bytes.
const CREDENTIALS_LEN_MAX: usize = 4096;

/// A memcached request. These are stored apart from the others, to keep those small.
#[derive(Debug)]
pub(super) struct MemcacheRequest {
    pub(super) request: wire::Request,
    /// Offset of the request in the input buffer.
    start: usize,
    /// The decoder's state at `start`, which may be in the middle of a line.
    pub(super) decoder: Decoder,
}

impl Input {
    /// Decodes the range `bytes` of the input. Returns the offset of the first undecoded byte, and
    /// whether complete requests may follow it.
    #[inline(never)]
    pub(super) fn decode_memcache(
        &mut self,
        node: &NodeState,
        state: &mut ConnectionState,
        Range { mut start, end }: Range<usize>,
    ) -> (usize, bool) {
        let value_len_max = value_len_max(state, self.value_len_max);
        // A login changes the limit on values.
        let count_max = if state.is_authenticated { REQUESTS_MAX } else { 1 };
        let namespace = state.namespace;
        let requests_end = self.requests.len() + count_max;
        let Some(state) = state.memcache_mut() else { return (start, false) };
        state.missing_len = 0;
        while start < end && self.requests.len() < requests_end {
            let decoder = state.decoder;
            let input = &self.bytes[..end];
            let (mut request, next) = match state.decoder.decode(input, start, value_len_max) {
                Decoded::Request(request, next) => (request, next),
                Decoded::Discarded(next) => {
                    start = next;
                    continue;
                }
                Decoded::Incomplete(missing_len) => {
                    state.missing_len = missing_len;
                    break;
                }
            };
            let mut key = None;
            if !request.has_base64_key() {
                let bytes = &input[request.key.clone()];
                key = request.operation.is_keyed().then(|| node.hash_seed.key(bytes));
            } else if key_of(Exchange { request: &request, input }).is_empty() {
                request.operation = Operation::Invalid(Invalid::Base64);
            }
            if let Operation::Flush | Operation::ResetStats = request.operation {
                self.push_as_resp(&request.operation, start, namespace);
            } else {
                let number = self.memcache.len();
                let is_write = request.operation.is_write();
                let kind = EntryKind::Memcache { number, key, namespace, is_write };
                self.requests.push(Entry::new(start, kind));
            }
            self.memcache.push(MemcacheRequest { request, start, decoder });
            start = next;
        }
        let has_more = start < end && state.missing_len == 0;
        (start, has_more)
    }

    /// Adds a flush as `FLUSHDB`, which reaches every primary, or a reset as `CONFIG RESETSTAT`.
    #[cold]
    fn push_as_resp(&mut self, operation: &Operation, start: usize, namespace: NamespaceId) {
        let (id, argv): (_, &[&str]) = if let Operation::Flush = operation {
            (CommandId::FlushDb, &["FLUSHDB"])
        } else {
            (CommandId::Config, &["CONFIG", "RESETSTAT"])
        };
        let first = self.ranges.len();
        for arg in argv {
            self.ranges.push(self.inline.len()..self.inline.len() + arg.len());
            self.inline.extend_from_slice(arg.as_bytes());
        }
        let args = first..self.ranges.len();
        let command = Some(id);
        let kind = EntryKind::Resp { args, command, key: None, namespace, is_inline: true };
        self.requests.push(Entry::new(start, kind));
    }

    /// Returns the memcached request at offset `start` of the input buffer.
    pub(super) fn memcache_at(&self, start: usize) -> &MemcacheRequest {
        &self.memcache[self.memcache.partition_point(|request| request.start < start)]
    }
}

/// Returns the maximum length of a value that `state` may send to a node with `--max-value` of
/// `configured_len` bytes.
pub(crate) fn value_len_max(state: &ConnectionState, configured_len: usize) -> usize {
    if !state.is_authenticated {
        return CREDENTIALS_LEN_MAX;
    }
    // The whole request is buffered.
    configured_len.min(COMMAND_LEN_MAX - 2 * LINE_LEN_MAX)
}

/// Returns the key of a request. It is empty if its base64 is invalid.
pub(crate) fn key_of(exchange: Exchange<'_>) -> Cow<'_, [u8]> {
    if exchange.request.has_base64_key() {
        return STANDARD.decode(exchange.key()).unwrap_or_default().into();
    }
    exchange.key().into()
}
