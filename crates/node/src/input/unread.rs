//! Keeps a connection's unexecuted input between batches.
//!
//! While bytes are known to be missing, new input is appended without being decoded. Each byte of a
//! request is therefore copied a constant number of times, however slowly the request arrives. A
//! large value goes directly into the store's pages.

use ringhold_request::limits::COMMAND_LEN_MAX;
use ringhold_shard::Key;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::slot::Slot;
use ringhold_wire::http::decode::{Decoder as HttpDecoder, Method};
use ringhold_wire::resp::decode::Decoder as RespDecoder;

use super::{ConnectionInput, Input, READ_LEN, SHARED_LEFTOVER_MAX};
use crate::authorize::http::namespace_of;
use crate::connection::ConnectionState;
use crate::connection::dialect::Dialect;
use crate::connection::large_value::{
    PLACEHOLDER, STREAMED_LEN_MIN, StreamedValue, has_many_values, is_streamed_locally,
    value_awaited,
};
use crate::state::{BatchContext, NodeState};

/// Requests shorter than this many bytes are decoded again after every read, which is cheaper than
/// computing the missing length.
const BUFFERED_LEN_MIN: usize = 32 * 1024;

/// Input that was received but not executed.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) bytes: Vec<u8>,
    /// Number of bytes that must arrive before decoding is worth another try.
    pub(crate) missing_len: usize,
}

impl Unread {
    /// Returns the buffer for the next read. It is either the pages of a large value, or a part of
    /// `input` that leaves space for the unexecuted bytes.
    #[inline]
    pub(crate) fn read_buffer<'a>(
        &self,
        input: &'a mut Input,
        state: &'a mut ConnectionState,
    ) -> &'a mut [u8] {
        let is_separate = self.missing_len > 0 || state.awaits_value();
        let pages = state.incoming.as_mut().and_then(|it| it.spare());
        pages.unwrap_or_else(|| {
            input.spare(if is_separate { 0 } else { self.bytes.len() }, READ_LEN)
        })
    }

    /// Places the unexecuted bytes in front of the `len` that were read. Returns the length of
    /// both, or `None` if more input is needed before decoding.
    #[inline]
    pub(crate) fn prepend(
        &mut self,
        input: &mut Input,
        mut len: usize,
        state: &mut ConnectionState,
    ) -> Option<usize> {
        if self.missing_len > 0 {
            self.bytes.extend_from_slice(input.spare(0, len));
            self.missing_len = self.missing_len.saturating_sub(std::mem::take(&mut len));
            if self.missing_len == 0 {
                self.missing_len = still_missing_len(state, &self.bytes, input.value_len_max);
            }
            if self.missing_len > 0 {
                return None;
            }
        }
        if let Some(incoming) = state.incoming.as_mut().filter(|it| !it.is_complete()) {
            let mut taken_len = len;
            match incoming.spare().is_some() {
                true => incoming.advance(len),
                false => taken_len = incoming.take(input.spare(0, len)),
            }
            if !incoming.is_complete() {
                return None;
            }
            // Bytes that follow the large value are appended to the retained start of its request.
            if taken_len < len {
                input
                    .spare(0, self.bytes.len() + len)
                    .copy_within(taken_len..len, self.bytes.len());
            }
            len -= taken_len;
        }
        if !self.bytes.is_empty() {
            // Free the buffer, so that an idle connection uses no memory for past input.
            let bytes = std::mem::take(&mut self.bytes);
            input.spare(0, bytes.len()).copy_from_slice(&bytes);
            len += bytes.len();
        }
        Some(len)
    }

    /// Keeps the input of `read` from offset `start` on. Complete requests are decoded again.
    pub(crate) fn keep(
        &mut self,
        input: &Input,
        read: &ConnectionInput,
        start: usize,
        state: &mut ConnectionState,
    ) {
        match &mut state.dialect {
            _ if start >= read.decoded => {}
            Dialect::Resp => state.decoder = RespDecoder::new(),
            Dialect::Http(http) => http.decoder = HttpDecoder::new(),
            Dialect::Memcache(memcache) => memcache.decoder = input.memcache_at(start).decoder,
        }
        self.bytes.extend_from_slice(&input.bytes[start..read.bytes.end]);
    }

    /// Moves the streamed values of the first request back into its bytes.
    #[cold]
    pub(crate) fn buffer_values(&mut self, state: &mut ConnectionState) {
        if let Some(incoming) = state.incoming.take() {
            self.bytes = incoming.insert_into(&self.bytes);
        }
    }

    /// Keeps the incomplete request at the end of `read`, all of whose other requests are done.
    pub(crate) fn keep_incomplete(
        &mut self,
        input: &Input,
        read: &ConnectionInput,
        state: &mut ConnectionState,
        batch: BatchContext<'_>,
    ) {
        let rest = &input.bytes[read.decoded..read.bytes.end];
        if let Some((incoming, head)) = begin_streaming(state, rest, input.value_len_max, batch) {
            // Keep the earlier large values of the same command in front of this one.
            state.incoming = Some(Box::new(match state.incoming.take() {
                Some(before) => incoming.with_earlier(*before),
                None => incoming,
            }));
            self.bytes = head;
        } else {
            self.missing_len =
                missing_len(state, rest, input.value_len_max.max(SHARED_LEFTOVER_MAX));
            self.bytes.extend_from_slice(rest);
        }
    }
}

/// Returns how many more bytes must arrive before the request at the start of `rest` can be
/// complete. Returns 0 if that is unknown or the request is short. `rest` must be the input that
/// the connection's decoder saw last.
fn missing_len(state: &mut ConnectionState, rest: &[u8], value_len_max: usize) -> usize {
    if rest.len() < BUFFERED_LEN_MIN {
        return 0;
    }
    match &mut state.dialect {
        Dialect::Memcache(memcache) => memcache.missing_len,
        Dialect::Resp => {
            let limits = state.limits(state.buffered_len_max(rest, value_len_max));
            let missing = state.decoder.missing_len(rest, limits);
            // One byte over the limit is enough to reject the command.
            missing.min((COMMAND_LEN_MAX + 1).saturating_sub(rest.len()))
        }
        Dialect::Http(http) => match http.decoder.decode(rest) {
            Ok(Some(request)) if request.body_len <= value_len_max => {
                (request.head_len + request.body_len).saturating_sub(rest.len())
            }
            Ok(_) | Err(_) => 0,
        },
    }
}

/// Like [`missing_len`], after the bytes that were known to be missing have been buffered. The
/// lengths of a command's arguments become known one by one, so it is decoded in its buffer until
/// it is complete, is invalid or has a value to stream.
fn still_missing_len(state: &mut ConnectionState, rest: &[u8], value_len_max: usize) -> usize {
    let Dialect::Resp = state.dialect else { return 0 };
    let limits = state.limits(value_len_max);
    let may_stream = state.transaction.is_none();
    if !state.decoder.advance(rest, limits)
        || may_stream
            && state
                .pending_arg(rest, value_len_max)
                .is_some_and(|it| value_awaited(rest, &it).is_some())
    {
        return 0;
    }
    state.decoder.missing_len(rest, limits).min((COMMAND_LEN_MAX + 1).saturating_sub(rest.len()))
}

/// Starts streaming the large value at the end of `rest`, the unexecuted input, into the store's
/// pages. Returns the value and the request bytes to retain, or `None` if there is no value to
/// stream.
fn begin_streaming(
    state: &mut ConnectionState,
    rest: &[u8],
    value_len_max: usize,
    batch: BatchContext<'_>,
) -> Option<(StreamedValue, Vec<u8>)> {
    let BatchContext { shards, node, now } = batch;
    match &mut state.dialect {
        Dialect::Resp if state.is_authenticated && state.transaction.is_none() => {
            begin_streaming_arg(state, rest, value_len_max, batch)
        }
        Dialect::Resp | Dialect::Memcache(_) => None,
        // The body of the current request has already been received.
        Dialect::Http(_) if state.incoming.is_some() => None,
        Dialect::Http(http) => {
            let request = http.decoder.decode(rest).ok().flatten()?;
            if !(STREAMED_LEN_MIN..=value_len_max).contains(&request.body_len) {
                return None;
            }
            let is_authorized = http.access.authorize(&request, node).is_ok();
            let namespace = namespace_of(&request, node);
            let at = node.locate(namespace.unwrap_or_default(), &request.key);
            let may_wait = awaits_move(node, namespace.unwrap_or_default(), &request.key, at.slot);
            if is_authorized
                && !(request.method.has_value()
                    && !may_wait
                    && is_streamed_locally(shards, at.slot, false))
            {
                return None;
            }
            let mut incoming = match namespace.filter(|_| is_authorized) {
                Some(namespace) => {
                    let key = Key { namespace, bytes: &request.key, at };
                    StreamedValue::begin(shards, key, 0, request.body_len, now)
                }
                None => StreamedValue::discarded(0, request.body_len),
            };
            if incoming.is_temporarily_full() {
                if request.method != Method::Put || request.body_len <= COMMAND_LEN_MAX {
                    return None;
                }
                node.buffer_budget.upload_shortage.note();
            }
            incoming.take(rest.get(request.head_len..).unwrap_or_default());
            let head = rest[..request.head_len].to_vec();
            http.decoder = HttpDecoder::new();
            Some((incoming, head))
        }
    }
}

/// Like [`begin_streaming`], for the argument that a RESP command is waiting for.
fn begin_streaming_arg(
    state: &mut ConnectionState,
    rest: &[u8],
    value_len_max: usize,
    BatchContext { shards, node, now }: BatchContext<'_>,
) -> Option<(StreamedValue, Vec<u8>)> {
    let awaited = state.pending_arg(rest, VALUE_LEN_CEILING)?;
    let (id, key) = value_awaited(rest, &awaited)?;
    let arg = awaited.args.len();
    let len = awaited.len;
    let bytes = rest.get(key)?;
    let start = awaited.start;
    let line = awaited.line;
    let mut incoming = if len > value_len_max {
        StreamedValue::too_long(arg, len, value_len_max)
    } else if !state.may_write(id, bytes, node) {
        // Allocating pages would evict the entries of others.
        StreamedValue::discarded(arg, len)
    } else {
        let at = node.locate(state.namespace, bytes);
        if !is_streamed_locally(shards, at.slot, has_many_values(id))
            || awaits_move(node, state.namespace, bytes, at.slot)
        {
            return None;
        }
        let key = Key { namespace: state.namespace, bytes, at };
        StreamedValue::begin(shards, key, arg, len, now)
    };
    if incoming.is_temporarily_full() {
        if start + len <= COMMAND_LEN_MAX {
            return None;
        }
        node.buffer_budget.upload_shortage.note();
    }
    incoming.take(rest.get(start..).unwrap_or_default());
    // Substitute an empty value, so that the request can be decoded once the rest arrives.
    // The decoder's progress on the earlier arguments stays valid.
    incoming.placeholders.push(line);
    Some((incoming, [&rest[..line], PLACEHOLDER].concat()))
}

/// Returns whether a write to `key` in `slot` would be held, because the key moves or its home
/// overflows. Its value must not take that slot's memory meanwhile.
fn awaits_move(node: &NodeState, namespace: NamespaceId, key: &[u8], slot: Slot) -> bool {
    node.layouts().round_is(|round| round.moves(namespace, key))
        || slot == Slot::home_of(namespace) && node.layouts().is_throttled(namespace)
}
