//! The first phase of a batch: decodes input bytes into requests.
//!
//! Keys get their slot in a sharded namespace. [`Input::apply_layouts`] corrects it for others.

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

use crate::authorize::http::{namespace_of, too_large};
use crate::connection::ConnectionState;
use crate::connection::dialect::HttpState;
use crate::input::{Entry, EntryKind, Input, READ_LEN, SHARED_LEFTOVER_MAX};
use crate::state::NodeState;

/// Decodes the RESP commands in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
pub(super) fn decode_resp(
    input: &mut Input,
    node: &NodeState,
    state: &mut ConnectionState,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    while at < end {
        if state.is_authenticated && state.decoder.is_between_commands() {
            at = decode_repeated(input, node, state, limits, at..end);
            if at == end {
                break;
            }
        }
        let first = input.ranges.len();
        let requests = input.requests.len();
        match state.decoder.decode(&input.bytes[at..end], limits, &mut input.ranges) {
            Ok(Decoded::Command { used }) => {
                input.ranges[first..]
                    .iter_mut()
                    .for_each(|range| *range = range.start + at..range.end + at);
                let args = first..input.ranges.len();
                push_resp(input, node, state, at, args);
                at += used;
                if !state.is_authenticated && is_login(input, requests) {
                    break;
                }
            }
            Ok(Decoded::Inline { line, used }) => {
                let line = &input.bytes[at + line.start..at + line.end];
                if let Err(error) = split_args(line, &mut input.inline, &mut input.ranges) {
                    input.requests.push(Entry::new(at, EntryKind::RespInvalid(error)));
                    return end;
                }
                let args = first..input.ranges.len();
                push_inline(input, node, state, at, args);
                at += used;
                if !state.is_authenticated && is_login(input, requests) {
                    break;
                }
            }
            Ok(Decoded::Incomplete) if end - at > COMMAND_LEN_MAX => {
                let kind = EntryKind::RespInvalid(DecodeError::CommandTooLong);
                input.requests.push(Entry::new(at, kind));
                return end;
            }
            Ok(Decoded::Incomplete) => {
                let len_max = input.value_len_max.max(SHARED_LEFTOVER_MAX);
                if state.awaits_oversized_arg(&input.bytes[at..end], len_max) {
                    let kind = EntryKind::RespInvalid(DecodeError::BadArgLen);
                    input.requests.push(Entry::new(at, kind));
                    return end;
                }
                break;
            }
            Err(error) => {
                input.requests.push(Entry::new(at, EntryKind::RespInvalid(error)));
                return end;
            }
        }
    }
    at
}

/// Decodes the leading commands in `bytes` that start like an earlier command of the connection.
/// Returns the offset after them.
///
/// Each of them has a key, because [`push_resp`] remembers only commands with a key.
fn decode_repeated(
    input: &mut Input,
    node: &NodeState,
    state: &ConnectionState,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let Input { bytes: input, ranges, requests, .. } = input;
    let input = &input[..bytes.end];
    let namespace = state.namespace;
    let mut at = bytes.start;
    let mut first = ranges.len();
    while let Some((command, next)) = state.repeat.decode(input, at, limits, ranges) {
        let args = first..ranges.len();
        let key = key_hash(node, &input[ranges[args.start + 1].clone()]);
        first = args.end;
        let kind =
            EntryKind::Resp { args, command: Some(command), key, namespace, is_inline: false };
        requests.push(Entry::new(at, kind));
        at = next;
    }
    at
}

/// Returns whether a request was added after the first `before` and may authenticate the client.
/// Decoding must then stop, because the outcome determines the limits for further input.
pub(super) fn is_login(input: &Input, before: usize) -> bool {
    input.requests[before..].last().is_some_and(Entry::may_authenticate)
}

/// Adds the command that begins at offset `start`. An empty command is ignored.
fn push_resp(
    input: &mut Input,
    node: &NodeState,
    state: &mut ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = input.ranges.get(args.start) else { return };
    let command = find(&input.bytes[name.clone()])
        .filter(|&id| !node.disabled_commands.has(id) || is_internal_step(id, state, node));
    if command.is_none()
        && args.len() > 2
        && input.bytes[name.clone()].eq_ignore_ascii_case(WRAPPER.as_bytes())
    {
        return push_with_id(input, node, state, start, args.start + 2..args.end);
    }
    let mut key = None;
    if let Some(command) = command.filter(|id| id.is_keyed())
        && let Some(arg) = input.ranges.get(args.start + 1)
    {
        key = key_hash(node, &input.bytes[arg.clone()]);
        state.repeat.remember(&input.bytes, start, &input.ranges[args.clone()], command);
    }
    // A script's first key, if it has one, follows the key count. It is only prefetched.
    let script_key =
        command.filter(|id| id.runs_script()).and_then(|_| input.ranges.get(args.start + 3));
    let namespace = state.namespace;
    let mut request =
        Entry::new(start, EntryKind::Resp { args, command, key, namespace, is_inline: false });
    if let Some(at) = script_key.and_then(|arg| key_hash(node, &input.bytes[arg.clone()])) {
        request.location = Some(KeyLocation::new(namespace, at, true));
    }
    input.requests.push(request);
}

/// Adds a command whose request id is the argument before `args`.
#[inline(never)]
fn push_with_id(
    input: &mut Input,
    node: &NodeState,
    state: &ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let name = &input.bytes[input.ranges[args.start].clone()];
    let command = find(name).filter(|id| !node.disabled_commands.has(*id));
    let namespace = state.namespace;
    let kind = EntryKind::Resp { args, command, key: None, namespace, is_inline: false };
    input.requests.push(Entry { has_id: true, ..Entry::new(start, kind) });
}

/// Returns whether the command may be part of a [multi-step command](crate::forward::multi_step)
/// or of an HTTP request from a member. Such parts run even if the command is disabled.
#[cold]
fn is_internal_step(id: CommandId, state: &ConnectionState, node: &NodeState) -> bool {
    use CommandId::{Cluster, DbSize, Exists, RenameNx, Scan, Unlink};
    // While the clients wait, the node loads its entries with ordinary commands.
    state.record.is_internal()
        && (matches!(id, Cluster | DbSize | Exists | RenameNx | Scan | Unlink)
            || node.loading.is_blocking())
}

/// Returns the slot and hash of `key`, or `None` if the key is too long. There is nothing to
/// prefetch in that case, and the command will be rejected.
#[inline(always)]
fn key_hash(node: &NodeState, key: &[u8]) -> Option<KeyHash> {
    (key.len() <= KEY_LEN_MAX).then(|| node.hash_seed.key(key))
}

/// Adds a command whose arguments are in the inline buffer. An empty command is ignored.
fn push_inline(
    input: &mut Input,
    node: &NodeState,
    state: &ConnectionState,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = input.ranges.get(args.start) else { return };
    let command = find(&input.inline[name.clone()]).filter(|id| !node.disabled_commands.has(*id));
    let kind =
        EntryKind::Resp { args, command, key: None, namespace: state.namespace, is_inline: true };
    input.requests.push(Entry::new(start, kind));
}

/// Decodes the HTTP requests in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
///
/// If `is_body_streamed`, the body of the first request was already streamed into the store's
/// pages.
pub(super) fn decode_http(
    input: &mut Input,
    node: &NodeState,
    state: &mut HttpState,
    bytes: Range<usize>,
    mut is_body_streamed: bool,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    let generation = node.users.generation();
    if state.users_generation != generation {
        (state.users_generation, state.repeat) = (generation, Default::default());
    }
    while at < end {
        if !is_body_streamed && let Some(next) = decode_repeated_http(input, node, state, at..end) {
            at = next;
            continue;
        }
        match state.decoder.decode(&input.bytes[at..end]) {
            Ok(None) => break,
            Ok(Some(request)) => {
                let head = at..at + request.head_len;
                if request.body_len > input.value_len_max {
                    let is_head = request.method == Method::Head;
                    let refusal = Refusal { is_head, ..too_large() };
                    input.requests.push(Entry::new(at, EntryKind::HttpRejected(refusal)));
                    return end;
                }
                let is_streamed = std::mem::take(&mut is_body_streamed);
                let body_len = if is_streamed { 0 } else { request.body_len };
                let body = head.end..head.end + body_len;
                if body.end > end {
                    state.access.on_head(&request, node);
                    if request.is_continue_expected && !state.is_continued {
                        input.requests.push(Entry::new(at, EntryKind::HttpContinue));
                    }
                    break;
                }
                state.is_continued = false;
                at = body.end;
                let key = node.hash_seed.key(&request.key);
                let access = state.access.authorize(&request, node);
                let namespace = namespace_of(&request, node).filter(|_| access.is_ok());
                let plain = namespace.and_then(|id| request.plain(&input.bytes[head.clone()], id));
                if body.is_empty()
                    && let Some(plain) = &plain
                    && *plain == PlainRequest::get(plain.key.clone())
                    && state.access.may_read_any_key()
                {
                    state.repeat.remember(&input.bytes[head.clone()], &plain.key);
                }
                let start = head.start;
                let is_keep_alive = request.is_keep_alive;
                let kind = EntryKind::Http { head, body, key, plain, is_keep_alive, access };
                let has_id = request.tag.is_some();
                input.requests.push(Entry { has_id, ..Entry::new(start, kind) });
            }
            Err(refusal) if refusal.is_for_control => {
                input.requests.push(Entry::new(at, EntryKind::HandOver));
                return end;
            }
            Err(refusal) => match push_rejected(input, refusal, at..end) {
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
    input: &mut Input,
    node: &NodeState,
    state: &mut HttpState,
    first: usize,
    is_body_streamed: bool,
) -> usize {
    let end = input.len;
    let last = input.requests[first..].last().cloned();
    let Some(Entry { start, kind: EntryKind::Http { head, .. }, .. }) = &last else {
        return end;
    };
    let line_end = input.bytes[head.clone()].iter().position(|&byte| byte == b'\n');
    let Some(at) = line_end.map(|line_end| head.start + line_end + 1) else { return end };
    let new_end = end + CLOSE.len();
    if new_end > input.bytes.len() {
        input.bytes.resize(new_end, 0);
    }
    input.bytes.copy_within(at..end, at + CLOSE.len());
    input.bytes[at..at + CLOSE.len()].copy_from_slice(CLOSE);
    input.requests.pop();
    let before = input.requests.len();
    let is_only = before == first;
    let decoded = decode_http(input, node, state, *start..new_end, is_body_streamed && is_only);
    if decoded == new_end
        && matches!(input.requests.last(), Some(Entry { kind: EntryKind::Http { .. }, .. }))
    {
        input.len = new_end;
        return new_end;
    }
    // The extra header pushes the request over a limit, so restore the original.
    input.bytes.copy_within(at + CLOSE.len()..new_end, at);
    input.requests.truncate(before);
    state.decoder = Decoder::new();
    input.requests.extend(last);
    end
}

/// Adds the first request in `bytes` if it has the same form as the connection's last plain read.
/// Returns the offset of the next request.
#[inline]
fn decode_repeated_http(
    input: &mut Input,
    node: &NodeState,
    state: &mut HttpState,
    bytes: Range<usize>,
) -> Option<usize> {
    let start = bytes.start;
    let repeated = state.repeat.decode(&input.bytes[bytes])?;
    state.decoder = Decoder::new();
    let head = start..start + repeated.head_len;
    let key = node.hash_seed.key(&input.bytes[head.clone()][repeated.key.clone()]);
    let plain = Some(PlainRequest::get(repeated.key));
    let next = head.end;
    // Only authorized requests are remembered.
    let is_keep_alive = true;
    let access = Ok(());
    let kind = EntryKind::Http { head, body: next..next, key, plain, is_keep_alive, access };
    input.requests.push(Entry::new(start, kind));
    Some(next)
}

/// Adds the rejected request at the start of `bytes`. Returns the offset of the next request, or
/// `None` if the body has to arrive first.
fn push_rejected(input: &mut Input, refusal: Refusal, bytes: Range<usize>) -> Option<usize> {
    let Range { start, end } = bytes;
    let next = refusal.used.and_then(|used| start.checked_add(used));
    let is_awaited = next.is_some_and(|next| next > end && next - start <= READ_LEN)
        && !input.bytes[start..end]
            .windows(12)
            .any(|arg| arg.eq_ignore_ascii_case(b"100-continue"));
    if is_awaited {
        return None;
    }
    // Do not wait for a long body: respond at once and close the connection.
    let next = next.filter(|next| *next <= end);
    let refusal = Refusal { used: refusal.used.filter(|_| next.is_some()), ..refusal };
    input.requests.push(Entry::new(start, EntryKind::HttpRejected(refusal)));
    Some(next.unwrap_or(end))
}
