//! The first phase of a batch: decodes input bytes into requests.

use std::ops::Range;

use ringhold_store::hash::KeyHash;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_wire::http::decode::{Decoder, Method, Plain, Refusal};
use ringhold_wire::resp::decode::{DecodeError, Decoded, Limits};
use ringhold_wire::resp::inline::words;
use ringhold_wire::resp::table::{CommandId, find};

use super::{READ_LEN, Request, RequestBatch, RequestKind, SHARED_LEFTOVER_MAX};
use crate::commands::http;
use crate::limits::COMMAND_LEN_MAX;
use crate::session::http::HttpSession;
use crate::session::resp::RespSession;
use crate::state::NodeState;

/// Decodes the RESP commands in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
pub(super) fn decode_resp(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &mut RespSession,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    while at < end {
        if session.is_authenticated && session.decoder.is_between_commands() {
            at = decode_repeated(turn, node, session, limits, at..end);
            if at == end {
                break;
            }
        }
        let (first, requests) = (turn.ranges.len(), turn.requests.len());
        match session.decoder.decode(&turn.input[at..end], limits, &mut turn.ranges) {
            Ok(Decoded::Command { used }) => {
                turn.ranges[first..]
                    .iter_mut()
                    .for_each(|range| *range = range.start + at..range.end + at);
                let args = first..turn.ranges.len();
                push_resp(turn, node, session, at, args);
                at += used;
                if !session.is_authenticated && is_login(turn, requests) {
                    break;
                }
            }
            Ok(Decoded::Inline { line, used }) => {
                let line = &turn.input[at + line.start..at + line.end];
                if let Err(error) = words(line, &mut turn.inline, &mut turn.ranges) {
                    turn.requests.push(Request::new(at, RequestKind::RespBroken(error)));
                    return end;
                }
                let args = first..turn.ranges.len();
                push_inline(turn, node, session, at, args);
                at += used;
                if !session.is_authenticated && is_login(turn, requests) {
                    break;
                }
            }
            Ok(Decoded::Incomplete) if end - at > COMMAND_LEN_MAX => {
                let what = RequestKind::RespBroken(DecodeError::CommandTooLong);
                turn.requests.push(Request::new(at, what));
                return end;
            }
            Ok(Decoded::Incomplete) => {
                let len_max = turn.value_len_max.max(SHARED_LEFTOVER_MAX);
                if session.awaits_too_much(&turn.input[at..end], len_max) {
                    let what = RequestKind::RespBroken(DecodeError::BadArgLen);
                    turn.requests.push(Request::new(at, what));
                    return end;
                }
                break;
            }
            Err(error) => {
                turn.requests.push(Request::new(at, RequestKind::RespBroken(error)));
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
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &RespSession,
    limits: Limits,
    bytes: Range<usize>,
) -> usize {
    let RequestBatch { input, ranges, requests, .. } = turn;
    let input = &input[..bytes.end];
    let namespace = session.namespace;
    let (mut at, mut first) = (bytes.start, ranges.len());
    while let Some((command, next)) = session.repeat.decode(input, at, limits, ranges) {
        let args = first..ranges.len();
        let key = key_hash(node, &input[ranges[args.start + 1].clone()]);
        first = args.end;
        let what =
            RequestKind::Resp { args, command: Some(command), key, namespace, is_inline: false };
        requests.push(Request::new(at, what));
        at = next;
    }
    at
}

/// Returns whether a request was added after the first `before` and may authenticate the client.
/// Decoding must then stop, because the outcome determines the limits for further input.
fn is_login(turn: &RequestBatch, before: usize) -> bool {
    turn.requests[before..].last().is_some_and(Request::may_authenticate)
}

/// Adds the command that begins at offset `start`. An empty command is ignored.
fn push_resp(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &mut RespSession,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = turn.ranges.get(args.start) else { return };
    let command = find(&turn.input[name.clone()])
        .filter(|&id| !node.disabled_commands.has(id) || is_of_round(id, session));
    let mut key = None;
    if let Some(command) = command.filter(|id| id.is_keyed())
        && let Some(word) = turn.ranges.get(args.start + 1)
    {
        key = key_hash(node, &turn.input[word.clone()]);
        session.repeat.remember(&turn.input, start, &turn.ranges[args.clone()], command);
    }
    let what =
        RequestKind::Resp { args, command, key, namespace: session.namespace, is_inline: false };
    turn.requests.push(Request::new(start, what));
}

/// Returns whether the command may be a step of a [multi-step command](crate::routing::multi_step)
/// from a member. Such steps run even if the command is disabled.
#[cold]
fn is_of_round(id: CommandId, session: &RespSession) -> bool {
    session.record.is_of_node() && matches!(id, CommandId::Cluster | CommandId::Exists)
}

/// Returns the slot and hash of `key`, or `None` if the key is too long. There is nothing to
/// prefetch in that case, and the command will be rejected.
#[inline(always)]
fn key_hash(node: &NodeState, key: &[u8]) -> Option<KeyHash> {
    (key.len() <= KEY_LEN_MAX).then(|| node.hash_seed.key(key))
}

/// Adds a command whose arguments are in the inline buffer. An empty command is ignored.
fn push_inline(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &RespSession,
    start: usize,
    args: Range<usize>,
) {
    let Some(name) = turn.ranges.get(args.start) else { return };
    let command = find(&turn.inline[name.clone()]).filter(|id| !node.disabled_commands.has(*id));
    let what = RequestKind::Resp {
        args,
        command,
        key: None,
        namespace: session.namespace,
        is_inline: true,
    };
    turn.requests.push(Request::new(start, what));
}

/// Decodes the HTTP requests in the range `bytes` of the input. Returns the offset of the first
/// undecoded byte.
///
/// If `is_body_apart`, the body of the first request was already streamed into the store's pages.
pub(super) fn decode_http(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    bytes: Range<usize>,
    mut is_body_apart: bool,
) -> usize {
    let Range { start, end } = bytes;
    let mut at = start;
    while at < end {
        if !is_body_apart && let Some(next) = repeated(turn, node, session, at..end) {
            at = next;
            continue;
        }
        match session.decoder.decode(&turn.input[at..end]) {
            Ok(None) => break,
            Ok(Some(request)) => {
                let head = at..at + request.head_len;
                if request.body_len > turn.value_len_max {
                    let is_head = request.method == Method::Head;
                    let refusal = Refusal { is_head, ..http::too_large() };
                    turn.requests.push(Request::new(at, RequestKind::HttpRefused(refusal)));
                    return end;
                }
                let is_apart = std::mem::take(&mut is_body_apart);
                let body_len = if is_apart { 0 } else { request.body_len };
                let body = head.end..head.end + body_len;
                if body.end > end {
                    if request.is_continue_expected && !session.is_continued {
                        turn.requests.push(Request::new(at, RequestKind::HttpContinue));
                    }
                    break;
                }
                session.is_continued = false;
                at = body.end;
                let key = node.hash_seed.key(&request.key);
                let is_let_in = session.is_trusted || http::may_send(&request, node);
                let namespace = http::namespace_of(&request, node).filter(|_| is_let_in);
                let plain = namespace.and_then(|id| request.plain(&turn.input[head.clone()], id));
                if body.is_empty()
                    && let Some(plain) = &plain
                    && *plain == Plain::read_of(plain.key.clone())
                {
                    session.repeat.remember(&turn.input[head.clone()], &plain.key);
                }
                let start = head.start;
                let is_keep_alive = request.is_keep_alive;
                let what = RequestKind::Http { head, body, key, plain, is_keep_alive, is_let_in };
                turn.requests.push(Request::new(start, what));
            }
            Err(refusal) if refusal.is_for_control => {
                turn.requests.push(Request::new(at, RequestKind::HandOver));
                return end;
            }
            Err(refusal) => match push_refused(turn, refusal, at..end) {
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
pub(super) fn end_with_last(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    first: usize,
    is_body_apart: bool,
) -> usize {
    let end = turn.input_len;
    let last = turn.requests[first..].last().cloned();
    let Some(Request { start, what: RequestKind::Http { head, .. }, .. }) = &last else {
        return end;
    };
    let line_end = turn.input[head.clone()].iter().position(|&byte| byte == b'\n');
    let Some(at) = line_end.map(|line_end| head.start + line_end + 1) else { return end };
    let new_end = end + CLOSE.len();
    if new_end > turn.input.len() {
        turn.input.resize(new_end, 0);
    }
    turn.input.copy_within(at..end, at + CLOSE.len());
    turn.input[at..at + CLOSE.len()].copy_from_slice(CLOSE);
    turn.requests.pop();
    let before = turn.requests.len();
    let is_only = before == first;
    let decoded = decode_http(turn, node, session, *start..new_end, is_body_apart && is_only);
    if decoded == new_end
        && matches!(turn.requests.last(), Some(Request { what: RequestKind::Http { .. }, .. }))
    {
        turn.input_len = new_end;
        return new_end;
    }
    // The extra header pushes the request over a limit, so restore the original.
    turn.input.copy_within(at + CLOSE.len()..new_end, at);
    turn.requests.truncate(before);
    session.decoder = Decoder::new();
    turn.requests.extend(last);
    end
}

/// Adds the first request in `bytes` if it has the same form as the connection's last plain read.
/// Returns the offset of the next request.
#[inline]
fn repeated(
    turn: &mut RequestBatch,
    node: &NodeState,
    session: &mut HttpSession,
    bytes: Range<usize>,
) -> Option<usize> {
    let start = bytes.start;
    let repeated = session.repeat.decode(&turn.input[bytes])?;
    session.decoder = Decoder::new();
    let head = start..start + repeated.head_len;
    let key = node.hash_seed.key(&turn.input[head.clone()][repeated.key.clone()]);
    let plain = Some(Plain::read_of(repeated.key));
    let next = head.end;
    // Only authorized requests are remembered.
    let (is_keep_alive, is_let_in) = (true, true);
    let what = RequestKind::Http { head, body: next..next, key, plain, is_keep_alive, is_let_in };
    turn.requests.push(Request::new(start, what));
    Some(next)
}

/// Adds the rejected request at the start of `bytes`. Returns the offset of the next request, or
/// `None` if the body has to arrive first.
fn push_refused(turn: &mut RequestBatch, refusal: Refusal, bytes: Range<usize>) -> Option<usize> {
    let Range { start, end } = bytes;
    let next = refusal.used.and_then(|used| start.checked_add(used));
    let is_awaited = next.is_some_and(|next| next > end && next - start <= READ_LEN)
        && !turn.input[start..end]
            .windows(12)
            .any(|word| word.eq_ignore_ascii_case(b"100-continue"));
    if is_awaited {
        return None;
    }
    // Do not wait for a long body: respond at once and close the connection.
    let next = next.filter(|next| *next <= end);
    let refusal = Refusal { used: refusal.used.filter(|_| next.is_some()), ..refusal };
    turn.requests.push(Request::new(start, RequestKind::HttpRefused(refusal)));
    Some(next.unwrap_or(end))
}
