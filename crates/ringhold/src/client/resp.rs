//! Encodes requests and decodes replies in RESP (the redis.io protocol specification), for keys in
//! the default namespace.
//!
//! Only commands that every Ringhold node supports in single-server mode are sent. Each reply is
//! mapped to the equivalent HTTP status.

#[cfg(test)]
mod tests;

use std::time::Duration;

use arrayvec::ArrayVec;
use bytes::Bytes;
use ringhold_node::client_policy::problem::{detail, refused};
use ringhold_types::entry::Version;
use ringhold_wire::http::decode::TTL_MAX;
use ringhold_wire::resp::command::{Word, command, command_of};
use ringhold_wire::resp::reply::{Decoder, Item, Limits, Reply};

use super::KEYS;
use super::connection::{BODY_LEN_MAX, End, Said};
use super::request::{Ask, Condition, Kind, Put, Request};
use super::response::{Absence, Answer};

/// The arguments of a command. A write with every option has eleven.
type Words<'a> = ArrayVec<Word<'a>, 12>;
/// Maximum number of elements in a reply: value, version and time to live.
const ELEMENTS_MAX: usize = 3;

/// Encodes the first command of a connection: `AUTH` if there is a password, otherwise nothing.
pub(super) fn greeting(password: Option<&str>) -> Vec<u8> {
    let mut greeting = Vec::new();
    if let Some(password) = password {
        command(&mut greeting, &[b"AUTH", password.as_bytes()]);
    }
    greeting
}

/// Returns whether a request can be sent over RESP. Requests that HTTP would reject but RESP would
/// accept also go over HTTP, so that both transports behave the same.
pub(super) fn can_say(request: &Request<'_>) -> bool {
    let is_time = |time: Option<Duration>| time.is_none_or(|time| time <= TTL_MAX);
    let is_about_key = request.path == KEYS && request.key.is_some_and(|key| !key.is_empty());
    is_about_key
        && match request.ask {
            Ask::Other(_) | Ask::ValueAndHeat => false,
            Ask::Put(Put { ttl, stale_for, fields, .. }) => {
                fields.is_empty() && is_time(ttl) && is_time(stale_for)
            }
            Ask::Add { by, initial, ttl } => is_time(ttl) && initial.checked_add(by).is_some(),
            Ask::Touch(ttl) => is_time(Some(ttl)),
            Ask::Value | Ask::Entry | Ask::Delete | Ask::DeleteVersion(_) | Ask::Append(_) => true,
        }
}

/// Appends an encoded request, which must satisfy [`can_say`].
pub(super) fn encode(request: &Request<'_>, out: &mut Vec<u8>) {
    let key = request.key.unwrap_or_default();
    let name: &[u8] = match request.ask {
        Ask::Value => return command(out, &[b"GET", key]),
        Ask::Entry => return command(out, &[b"EXGET", key, b"WITHTTL"]),
        Ask::Delete => return command(out, &[b"DEL", key]),
        Ask::Append(more) => return command(out, &[b"APPEND", key, more]),
        Ask::Put(put) => put_name(&put),
        Ask::DeleteVersion(_) => b"EXCAD",
        Ask::Add { initial: 0, ttl: None, .. } => b"INCRBY",
        Ask::Add { .. } => b"EXINCRBY",
        Ask::Touch(_) => b"PEXPIRE",
        Ask::Other(_) | Ask::ValueAndHeat => unreachable!("these requests are sent over HTTP"),
    };
    let mut words = Words::from_iter([Word::Bytes(name), Word::Bytes(key)]);
    match request.ask {
        Ask::Put(put) => put_words(&put, &mut words),
        Ask::DeleteVersion(version) => words.push(number(version)),
        Ask::Touch(ttl) => words.push(millis(ttl)),
        Ask::Add { by, initial, ttl } => {
            words.push(Word::Number(by));
            if initial != 0 || ttl.is_some() {
                // A missing counter is set to the sum. An existing counter keeps its expiry.
                words.extend([Word::Bytes(b"DEF"), Word::Number(initial.saturating_add(by))]);
                time(b"PX", ttl, &mut words);
                words.push(Word::Bytes(b"KEEPTTL"));
            }
        }
        Ask::Value
        | Ask::ValueAndHeat
        | Ask::Entry
        | Ask::Delete
        | Ask::Append(_)
        | Ask::Other(_) => {}
    }
    command_of(out, &words);
}

/// Returns the command for a write. Prefers plain `SET`, which takes the node's fast path.
const fn put_name(put: &Put<'_>) -> &'static [u8] {
    let has_version = put.is_version_wanted || matches!(put.condition, Condition::Version(_));
    if has_version || put.stale_for.is_some() { b"EXSET" } else { b"SET" }
}

fn put_words<'a>(put: &Put<'a>, words: &mut Words<'a>) {
    words.push(Word::Bytes(put.value));
    match put.condition {
        Condition::Always => {}
        Condition::Absent => words.push(Word::Bytes(b"NX")),
        Condition::Present => words.push(Word::Bytes(b"XX")),
        Condition::Version(version) => {
            // Without `XX`, a missing key would have no version to compare and the value would be
            // stored.
            words.extend([Word::Bytes(b"XX"), Word::Bytes(b"VER"), number(version)]);
        }
    }
    time(b"PX", put.ttl, words);
    time(b"STALEFOR", put.stale_for, words);
    if put.is_version_wanted {
        words.push(Word::Bytes(b"WITHVERSION"));
    }
}

fn time(name: &'static [u8], time: Option<Duration>, words: &mut Words<'_>) {
    if let Some(time) = time {
        words.extend([Word::Bytes(name), millis(time)]);
    }
}

fn millis(time: Duration) -> Word<'static> {
    Word::Number(i64::try_from(time.as_millis().max(1)).unwrap_or(i64::MAX))
}

fn number(Version(version): Version) -> Word<'static> {
    Word::Number(i64::try_from(version).unwrap_or(i64::MAX))
}

/// The RESP reply decoder of one connection.
#[derive(Debug)]
pub(super) struct RespDecoder {
    replies: Decoder,
    /// Whether the reply to the greeting is still pending.
    is_greeting: bool,
}

impl RespDecoder {
    pub(super) const fn new(is_greeting: bool) -> Self {
        let limits = Limits { bulk_len_max: BODY_LEN_MAX, elements_max: ELEMENTS_MAX };
        Self { replies: Decoder::new(limits), is_greeting }
    }

    /// Decodes the next reply if it is complete. Returns the number of bytes consumed and the
    /// response.
    ///
    /// `kind` is the type of the oldest pending request, or `None` if there is none. The reply to
    /// the greeting yields no response.
    #[inline]
    pub(super) fn hear(
        &mut self,
        bytes: &[u8],
        kind: Option<Kind>,
    ) -> Result<(usize, Option<Said>), End> {
        let reply = self.replies.decode(bytes);
        let reply = reply.map_err(|error| End::Broken(error.to_string().into()))?;
        let Some(reply) = reply else { return Ok((0, None)) };
        let len = reply.bytes.len();
        if std::mem::take(&mut self.is_greeting) {
            // Ignore a failed `AUTH`. With a wrong password each request fails by itself, and a
            // node without passwords serves the requests anyway.
            let is_last = matches!(reply.head, Item::Error(error) if refused(error).is_last);
            return if is_last { Err(End::Parted) } else { Ok((len, None)) };
        }
        let said = kind.and_then(|kind| said(&reply, kind)).ok_or_else(End::unasked)?;
        Ok((len, Some(said)))
    }
}

/// Converts a reply into a response. Returns `None` if the reply is invalid for `kind`.
fn said(reply: &Reply<'_>, kind: Kind) -> Option<Said> {
    let answer = match (reply.head, kind) {
        (Item::Error(error), _) => {
            let refused = refused(error);
            let body = Bytes::copy_from_slice(detail(error));
            let answer = Answer::refusal(refused.status, refused.code, body);
            return Some(Said { answer, is_last: refused.is_last });
        }
        (Item::Bulk(value), Kind::Value) => {
            let absence = if value.is_empty() { Absence::Unclear } else { Absence::No };
            Answer { absence, body: Bytes::copy_from_slice(value), ..Answer::of(200) }
        }
        (Item::Array(_), Kind::Entry) => entry(reply)?,
        (Item::Null, Kind::Value | Kind::Entry)
        | (Item::Integer(0), Kind::Delete | Kind::Touch) => {
            Answer::refusal(404, "no-such-key", Bytes::new())
        }
        (Item::Null, Kind::Put) | (Item::Integer(..=0), Kind::DeleteVersion) => {
            Answer::refusal(412, "precondition-failed", Bytes::new())
        }
        (Item::Integer(version), Kind::Put) => {
            Answer { version: Some(Version(u64::try_from(version).ok()?)), ..Answer::of(204) }
        }
        (Item::Simple(_), Kind::Put)
        | (Item::Integer(_), Kind::Delete | Kind::Touch | Kind::DeleteVersion | Kind::Append) => {
            Answer::of(204)
        }
        (Item::Integer(_), Kind::Add) => {
            let digits = reply.bytes.strip_prefix(b":")?.strip_suffix(b"\r\n")?;
            Answer { body: Bytes::copy_from_slice(digits), ..Answer::of(200) }
        }
        _ => return None,
    };
    Some(Said { answer, is_last: false })
}

fn entry(reply: &Reply<'_>) -> Option<Answer> {
    let mut items = reply.items().skip(1);
    let (Item::Bulk(value), Item::Integer(version)) = (items.next()?, items.next()?) else {
        return None;
    };
    let end = items.next()?;
    // A value that becomes stale right now gets a negative TTL, as over HTTP.
    let secs = |millis: i64| millis.saturating_sub(1).div_euclid(1000);
    let ttl_s = if let Item::Integer(millis) = end { Some(secs(millis)) } else { None };
    let version = Some(Version(u64::try_from(version).ok()?));
    let answer = Answer { version, body: Bytes::copy_from_slice(value), ..Answer::of(200) };
    Some(answer.with_ttl(ttl_s))
}
