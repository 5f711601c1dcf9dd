//! Buffers long requests that arrive in pieces.
//!
//! While bytes are known to be missing, new input is appended without being decoded. Each byte of a
//! request is therefore copied a constant number of times, however slowly the request arrives.

use ringhold_request::limits::COMMAND_LEN_MAX;

use super::{ProtocolState, Session};
use crate::connection::ConnectionState;
use crate::connection::large_value::value_awaited;

/// Requests shorter than this many bytes are decoded again after every read, which is cheaper than
/// computing the missing length.
const BUFFERED_LEN_MIN: usize = 32 * 1024;

/// Returns how many more bytes must arrive before the request at the start of `rest` can be
/// complete. Returns 0 if that is unknown or the request is short. `rest` must be the input that
/// the session's decoder saw last.
pub(crate) fn missing_len(session: &mut Session, rest: &[u8], value_len_max: usize) -> usize {
    if rest.len() < BUFFERED_LEN_MIN {
        return 0;
    }
    match &mut session.protocol {
        ProtocolState::Resp(ConnectionState { memcache: Some(state), .. }) => state.missing_len,
        ProtocolState::Resp(resp) => {
            let limits = resp.limits(resp.buffered_len_max(rest, value_len_max));
            let missing = resp.decoder.missing_len(rest, limits);
            // One byte over the limit is enough to reject the command.
            missing.min((COMMAND_LEN_MAX + 1).saturating_sub(rest.len()))
        }
        ProtocolState::Http(http) => match http.decoder.decode(rest) {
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
pub(crate) fn still_missing_len(session: &mut Session, value_len_max: usize) -> usize {
    let ProtocolState::Resp(resp) = &mut session.protocol else { return 0 };
    let (rest, limits) = (&session.leftover[..], resp.limits(value_len_max));
    let may_stream = resp.queue.is_none();
    if !resp.decoder.advance(rest, limits)
        || may_stream
            && resp
                .pending_arg(rest, value_len_max)
                .is_some_and(|it| value_awaited(rest, &it).is_some())
    {
        return 0;
    }
    resp.decoder.missing_len(rest, limits).min((COMMAND_LEN_MAX + 1).saturating_sub(rest.len()))
}
