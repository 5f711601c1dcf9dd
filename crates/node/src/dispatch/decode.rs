//! The first phase of a batch: decodes input bytes into requests.
//!
//! Keys get their slot in a sharded namespace. [`super::layout`] corrects it for other layouts.

use std::ops::Range;

use ringhold_request::client_request::WRAPPER;
use ringhold_request::limits::COMMAND_LEN_MAX;
use ringhold_shard::prefetch::KeyLocation;
use ringhold_store::hash::KeyHash;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_wire::http::decode::{Decoder, Method, PlainRequest, Refusal};
use ringhold_wire::resp::decode::{DecodeError, Decoded, Limits};
use ringhold_wire::resp::inline::split_args;
use ringhold_wire::resp::table::{CommandId, find};

use super::{READ_LEN, Request, RequestBatch, RequestKind, SHARED_LEFTOVER_MAX};
use crate::authorize::http::{namespace_of, too_large};
use crate::connection::ConnectionState;
use crate::connection::http::HttpSession;
use crate::state::NodeState;

/// Decodes the RESP commands in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
pub(super) fn decode_resp(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &mut ConnectionState,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    while at < end {
        if session.is_authenticated && session.decoder.is_between_commands() {
            at = decode_repeated(batch, node, session, limits, at..end);
            if at == end {
                break;
            }
        }
        let (first, requests) = (batch.ranges.len(), batch.requests.len());
        match session.decoder.decode(&batch.input[at..end], limits, &mut batch.ranges) {
            Ok(Decoded::Command { used }) => {
                batch.ranges[first..]
                    .iter_mut()
                    .for_each(|range| *range = range.start + at..range.end + at);
                let args = first..batch.ranges.len();
                push_resp(batch, node, session, at, args);
                at += used;
                if !session.is_authenticated && is_login(batch, requests) {
                    break;
                }
            }
            Ok(Decoded::Inline { line, used }) => {
                let line = &batch.input[at + line.start..at + line.end];
                if let Err(error) = split_args(line, &mut batch.inline, &mut batch.ranges) {
                    batch.requests.push(Request::new(at, RequestKind::RespInvalid(error)));
                    return end;
                }
                let args = first..batch.ranges.len();
                push_inline(batch, node, session, at, args);
                at += used;
                if !session.is_authenticated && is_login(batch, requests) {
                    break;
                }
            }
            Ok(Decoded::Incomplete) if end - at > COMMAND_LEN_MAX => {
                let kind = RequestKind::RespInvalid(DecodeError::CommandTooLong);
                batch.requests.push(Request::new(at, kind));
                return end;
            }
            Ok(Decoded::Incomplete) => {
                let len_max = batch.value_len_max.max(SHARED_LEFTOVER_MAX);
                if session.awaits_oversized_arg(&batch.input[at..end], len_max) {
                    let kind = RequestKind::RespInvalid(DecodeError::BadArgLen);
                    batch.requests.push(Request::new(at, kind));
                    return end;
                }
                break;
            }
            Err(error) => {
                batch.requests.push(Request::new(at, RequestKind::RespInvalid(error)));
                return end;
            }
        }
    }
    at
}

/// Decodes the leading commands in `bytes` that start like an earlier command of the session.
/// Returns the offset after them.
///
/// Each of them has a key, because [`push_resp`] remembers only commands with a key.
fn decode_repeated(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &ConnectionState,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let RequestBatch { input, ranges, requests, .. } = batch;
    let input = &input[..bytes.end];
    let namespace = session.namespace;
    let (mut at, mut first) = (bytes.start, ranges.len());
    while let Some((command, next)) = session.repeat.decode(input, at, limits, ranges) {
        let args = first..ranges.len();
        let key = key_hash(node, &input[ranges[args.start + 1].clone()]);
        first = args.end;
        let kind =
            RequestKind::Resp { args, command: Some(command), key, namespace, is_inline: false };
        requests.push(Request::new(at, kind));
        at = next;
    }
    at
}

/// Returns whether a request was added after the first `before` and may authenticate the client.
/// Decoding must then stop, because the outcome determines the limits for further input.
fn is_login(batch: &RequestBatch, before: usize) -> bool {
    batch.requests[before..].last().is_some_and(Request::may_authenticate)
}

/// Adds the command that begins at offset `start`. An empty command is ignored.
fn push_resp(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &mut ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = batch.ranges.get(args.start) else { return };
    let command = find(&batch.input[name.clone()])
        .filter(|&id| !node.disabled_commands.has(id) || is_internal_step(id, session, node));
    if command.is_none()
        && args.len() > 2
        && batch.input[name.clone()].eq_ignore_ascii_case(WRAPPER.as_bytes())
    {
        return push_tagged(batch, node, session, start, args.start + 2..args.end);
    }
    let mut key = None;
    if let Some(command) = command.filter(|id| id.is_keyed())
        && let Some(arg) = batch.ranges.get(args.start + 1)
    {
        key = key_hash(node, &batch.input[arg.clone()]);
        session.repeat.remember(&batch.input, start, &batch.ranges[args.clone()], command);
    }
    // A script's first key, if it has one, follows the key count. It is only prefetched.
    let script_key =
        command.filter(|id| id.runs_script()).and_then(|_| batch.ranges.get(args.start + 3));
    let namespace = session.namespace;
    let mut request =
        Request::new(start, RequestKind::Resp { args, command, key, namespace, is_inline: false });
    if let Some(at) = script_key.and_then(|arg| key_hash(node, &batch.input[arg.clone()])) {
        request.location = Some(KeyLocation::new(namespace, at, true));
    }
    batch.requests.push(request);
}

/// Adds a command whose tag is the argument before `args`.
#[inline(never)]
fn push_tagged(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let name = &batch.input[batch.ranges[args.start].clone()];
    let (command, namespace) =
        (find(name).filter(|id| !node.disabled_commands.has(*id)), session.namespace);
    let kind = RequestKind::Resp { args, command, key: None, namespace, is_inline: false };
    batch.requests.push(Request { has_tag: true, ..Request::new(start, kind) });
}

/// Returns whether the command may be a step of a [multi-step command](crate::forward::multi_step)
/// or of an HTTP request from a member. Such steps run even if the command is disabled.
#[cold]
fn is_internal_step(id: CommandId, session: &ConnectionState, node: &NodeState) -> bool {
    use CommandId::{Cluster, DbSize, Exists, Scan, Unlink};
    // While the clients wait, the node loads its entries with ordinary commands.
    session.record.is_internal()
        && (matches!(id, Cluster | DbSize | Exists | Scan | Unlink) || node.loading.is_blocking())
}

/// Returns the slot and hash of `key`, or `None` if the key is too long. There is nothing to
/// prefetch in that case, and the command will be rejected.
#[inline(always)]
fn key_hash(node: &NodeState, key: &[u8]) -> Option<KeyHash> {
    (key.len() <= KEY_LEN_MAX).then(|| node.hash_seed.key(key))
}

/// Adds a command whose arguments are in the inline buffer. An empty command is ignored.
fn push_inline(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = batch.ranges.get(args.start) else { return };
    let command = find(&batch.inline[name.clone()]).filter(|id| !node.disabled_commands.has(*id));
    let kind = RequestKind::Resp {
        args,
        command,
        key: None,
        namespace: session.namespace,
        is_inline: true,
    };
    batch.requests.push(Request::new(start, kind));
}

/// Decodes the HTTP requests in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
///
/// If `is_body_streamed`, the body of the first request was already streamed into the store's
/// pages.
pub(super) fn decode_http(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    bytes: Range<usize>,
    mut is_body_streamed: bool,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    let generation = node.users.generation();
    if session.users_generation != generation {
        (session.users_generation, session.repeat) = (generation, Default::default());
    }
    while at < end {
        if !is_body_streamed && let Some(next) = decode_repeated_http(batch, node, session, at..end)
        {
            at = next;
            continue;
        }
        match session.decoder.decode(&batch.input[at..end]) {
            Ok(None) => break,
            Ok(Some(request)) => {
                let head = at..at + request.head_len;
                if request.body_len > batch.value_len_max {
                    let is_head = request.method == Method::Head;
                    let refusal = Refusal { is_head, ..too_large() };
                    batch.requests.push(Request::new(at, RequestKind::HttpRejected(refusal)));
                    return end;
                }
                let is_streamed = std::mem::take(&mut is_body_streamed);
                let body_len = if is_streamed { 0 } else { request.body_len };
                let body = head.end..head.end + body_len;
                if body.end > end {
                    session.access.on_head(&request, node);
                    if request.is_continue_expected && !session.is_continued {
                        batch.requests.push(Request::new(at, RequestKind::HttpContinue));
                    }
                    break;
                }
                session.is_continued = false;
                at = body.end;
                let key = node.hash_seed.key(&request.key);
                let access = session.access.authorize(&request, node);
                let namespace = namespace_of(&request, node).filter(|_| access.is_ok());
                let plain = namespace.and_then(|id| request.plain(&batch.input[head.clone()], id));
                if body.is_empty()
                    && let Some(plain) = &plain
                    && *plain == PlainRequest::get(plain.key.clone())
                    && session.access.may_read_any_key()
                {
                    session.repeat.remember(&batch.input[head.clone()], &plain.key);
                }
                let start = head.start;
                let is_keep_alive = request.is_keep_alive;
                let kind = RequestKind::Http { head, body, key, plain, is_keep_alive, access };
                let has_tag = request.tag.is_some();
                batch.requests.push(Request { has_tag, ..Request::new(start, kind) });
            }
            Err(refusal) if refusal.is_for_control => {
                batch.requests.push(Request::new(at, RequestKind::HandOver));
                return end;
            }
            Err(refusal) => match push_rejected(batch, refusal, at..end) {
                Some(next) => at = next,
                None => break,
            },
        }
    }
    at
}

/// The header with which a client marks its last request.
const CLOSE: &[u8] = b"Connection: close\r\n";

/// Inserts `Connection: close` into the last request of a read, so that the connection closes after
/// it no matter which node executes it.
///
/// `first` is the index of the read's first request. Returns the new end of the input.
pub(super) fn close_after_last_request(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    first: usize,
    is_body_streamed: bool,
) -> usize {
    let end = batch.input_len;
    let last = batch.requests[first..].last().cloned();
    let Some(Request { start, kind: RequestKind::Http { head, .. }, .. }) = &last else {
        return end;
    };
    let line_end = batch.input[head.clone()].iter().position(|&byte| byte == b'\n');
    let Some(at) = line_end.map(|line_end| head.start + line_end + 1) else { return end };
    let new_end = end + CLOSE.len();
    if new_end > batch.input.len() {
        batch.input.resize(new_end, 0);
    }
    batch.input.copy_within(at..end, at + CLOSE.len());
    batch.input[at..at + CLOSE.len()].copy_from_slice(CLOSE);
    batch.requests.pop();
    let before = batch.requests.len();
    let is_only = before == first;
    let decoded = decode_http(batch, node, session, *start..new_end, is_body_streamed && is_only);
    if decoded == new_end
        && matches!(batch.requests.last(), Some(Request { kind: RequestKind::Http { .. }, .. }))
    {
        batch.input_len = new_end;
        return new_end;
    }
    // The extra header pushes the request over a limit, so restore the original.
    batch.input.copy_within(at + CLOSE.len()..new_end, at);
    batch.requests.truncate(before);
    session.decoder = Decoder::new();
    batch.requests.extend(last);
    end
}

/// Adds the first request in `bytes` if it has the same form as the connection's last plain read.
/// Returns the offset of the next request.
#[inline]
fn decode_repeated_http(
    batch: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    bytes: Range<usize>,
) -> Option<usize> {
    let start = bytes.start;
    let repeated = session.repeat.decode(&batch.input[bytes])?;
    session.decoder = Decoder::new();
    let head = start..start + repeated.head_len;
    let key = node.hash_seed.key(&batch.input[head.clone()][repeated.key.clone()]);
    let plain = Some(PlainRequest::get(repeated.key));
    let next = head.end;
    // Only authorized requests are remembered.
    let (is_keep_alive, access) = (true, Ok(()));
    let kind = RequestKind::Http { head, body: next..next, key, plain, is_keep_alive, access };
    batch.requests.push(Request::new(start, kind));
    Some(next)
}

/// Adds the rejected request at the start of `bytes`. Returns the offset of the next request, or
/// `None` if the body has to arrive first.
fn push_rejected(batch: &mut RequestBatch, refusal: Refusal, bytes: Range<usize>) -> Option<usize> {
    let Range { start, end } = bytes;
    let next = refusal.used.and_then(|used| start.checked_add(used));
    let is_awaited = next.is_some_and(|next| next > end && next - start <= READ_LEN)
        && !batch.input[start..end]
            .windows(12)
            .any(|arg| arg.eq_ignore_ascii_case(b"100-continue"));
    if is_awaited {
        return None;
    }
    // Do not wait for a long body: respond at once and close the connection.
    let next = next.filter(|next| *next <= end);
    let refusal = Refusal { used: refusal.used.filter(|_| next.is_some()), ..refusal };
    batch.requests.push(Request::new(start, RequestKind::HttpRejected(refusal)));
    Some(next.unwrap_or(end))
}
