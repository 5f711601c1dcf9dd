//! The first pass: from bytes to requests.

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

/// Decodes the commands in `turn.input[bytes]`; where the first undecoded byte is.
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

/// Decodes the commands that `bytes` of the input begin with as long as they repeat one before them; where the next byte is.
/// Only commands with a key are remembered ([`push_resp`]), so each has one here.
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

/// Whether a request was added to the first `before` on whose outcome it depends what may come next.
fn is_login(turn: &RequestBatch, before: usize) -> bool {
    turn.requests[before..].last().is_some_and(Request::may_authenticate)
}

/// Adds a command that begins at `start`; one without words is none.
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

/// Whether a member may have made this command of another one ([`crate::routing::multi_step`]).
#[cold]
fn is_of_round(id: CommandId, session: &RespSession) -> bool {
    session.record.is_of_node() && matches!(id, CommandId::Cluster | CommandId::Exists)
}

/// Where `key` belongs. One that is over the limit is no key: it has no memory to fetch, and its command is refused.
#[inline(always)]
fn key_hash(node: &NodeState, key: &[u8]) -> Option<KeyHash> {
    (key.len() <= KEY_LEN_MAX).then(|| node.hash_seed.key(key))
}

/// Adds a command whose words stand among the inline ones; one without words is none.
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

/// Decodes the requests in `bytes` of the input; where the first undecoded byte is. The body of the first one may be
/// apart: in the store's pages already.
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

/// What a client says in the head of its last request.
const CLOSE: &[u8] = b"Connection: close\r\n";

/// Has the last request of a read be the last of its connection, as if its client had asked for that, wherever it is
/// executed. `first` is the first request of the read; where the input ends now.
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
    // With one field more it is over a limit.
    turn.input.copy_within(at + CLOSE.len()..new_end, at);
    turn.requests.truncate(before);
    session.decoder = Decoder::new();
    turn.requests.extend(last);
    end
}

/// Adds the request that `bytes` of the input begin with, if it repeats the connection's last plain read; where the next
/// begins.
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
    // Only who was let in has had one remembered.
    let (is_keep_alive, is_let_in) = (true, true);
    let what = RequestKind::Http { head, body: next..next, key, plain, is_keep_alive, is_let_in };
    turn.requests.push(Request::new(start, what));
    Some(next)
}

/// Adds a refused request that `bytes` begin with; where the next one begins, `None` when its body is waited for.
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
    // A long body is not waited for: the answer goes out at once, and the connection closes.
    let next = next.filter(|next| *next <= end);
    let refusal = Refusal { used: refusal.used.filter(|_| next.is_some()), ..refusal };
    turn.requests.push(Request::new(start, RequestKind::HttpRefused(refusal)));
    Some(next.unwrap_or(end))
}
