//! Protocol-independent requests.
//!
//! An [`Op`] is an operation on a key. `super::http` and `super::resp` each encode it and decode
//! its response. All other requests exist only in HTTP.

use std::time::Duration;

use ringhold_request::client_policy::Effect;
use ringhold_request::client_request::SentId;
use ringhold_types::entry::Version;
use ringhold_types::slot::Slot;

/// The condition under which a value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key has this version.
    Version(Version),
}

/// The parameters of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put<'a> {
    pub(super) value: &'a [u8],
    pub(super) ttl: Option<Duration>,
    pub(super) stale_for: Option<Duration>,
    pub(super) condition: Condition,
    /// Whether the response must include the new version.
    pub(super) is_version_wanted: bool,
    /// Extra HTTP header lines, such as a fill lease or a content type.
    pub(super) fields: &'a str,
}

/// The operation that a request performs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Op<'a> {
    Value,
    /// Reads the value and whether the key is hot, in which case any node can serve it. HTTP only.
    ValueAndHotFlag,
    /// Reads the value, its version and its time to live.
    Entry,
    Put(Put<'a>),
    Delete,
    /// Deletes the key if it has this version.
    DeleteVersion(Version),
    /// Increments a counter. A missing counter starts at `initial` and expires after `ttl`.
    Add {
        by: i64,
        initial: i64,
        ttl: Option<Duration>,
    },
    Touch(Duration),
    Append(&'a [u8]),
    /// A Redis command, starting with its name. The request's key only selects the node.
    Command {
        args: &'a [&'a [u8]],
        is_script: bool,
    },
    /// Commands that take effect together. HTTP only.
    Transaction(&'a [Vec<&'a [u8]>]),
    /// An HTTP-only request, with or without a key.
    Other(RawHttp<'a>),
}

/// The parts of a raw HTTP request. Only `fields` may contain line breaks.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawHttp<'a> {
    pub(super) method: &'static str,
    /// The verb or query string that follows the path.
    pub(super) rest: &'a str,
    /// Header lines, each ending in CRLF.
    pub(super) fields: &'a str,
    pub(super) body: Option<&'a [u8]>,
    /// Whether to keep the response headers.
    pub(super) is_head_kept: bool,
}

impl RawHttp<'_> {
    pub(super) const fn of(method: &'static str) -> Self {
        Self { method, rest: "", fields: "", body: None, is_head_kept: false }
    }
}

/// The type of a request, which determines how its response is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Value,
    ValueAndHotFlag,
    Entry,
    Put,
    Delete,
    DeleteVersion,
    Add,
    Touch,
    Append,
    Command { is_script: bool },
    Other { is_head_kept: bool },
}

/// A request to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub(super) effect: Effect,
    /// The path before the key, or the whole path if there is no key.
    pub(super) path: &'a str,
    pub(super) key: Option<&'a [u8]>,
    pub(super) op: Op<'a>,
    /// Whether the node may hold the request open. Such a request gets a dedicated connection.
    pub(super) is_long_poll: bool,
    /// Addresses of a node that must not receive this request.
    pub(super) avoid: &'a [String],
    /// The id of this attempt at a write.
    pub(super) tag: Option<&'a SentId>,
    /// Whether the nodes accept the `CACHE` option of `SET`.
    pub(super) has_cache_option: bool,
}

impl<'a> Request<'a> {
    /// Creates a request on `key` in the namespace with the prefix `path`.
    pub(super) const fn on(path: &'a str, key: &'a [u8], op: Op<'a>) -> Self {
        let effect = match op {
            Op::Value | Op::ValueAndHotFlag | Op::Entry => Effect::Read,
            Op::Put(_)
            | Op::Delete
            | Op::DeleteVersion(_)
            | Op::Add { .. }
            | Op::Touch(_)
            | Op::Append(_)
            | Op::Command { .. }
            | Op::Transaction(_)
            | Op::Other(_) => Effect::Write,
        };
        Self {
            effect,
            path,
            key: Some(key),
            op,
            is_long_poll: false,
            avoid: &[],
            tag: None,
            has_cache_option: true,
        }
    }

    /// Creates a read-only request without a key.
    pub(super) const fn read(path: &'a str, rest: &'a str) -> Self {
        let op = Op::Other(RawHttp { rest, ..RawHttp::of("GET") });
        Self {
            effect: Effect::Read,
            path,
            key: None,
            op,
            is_long_poll: false,
            avoid: &[],
            tag: None,
            has_cache_option: true,
        }
    }

    /// Creates a request without a key that may change state.
    pub(super) const fn write(path: &'a str, raw: RawHttp<'a>) -> Self {
        let op = Op::Other(raw);
        Self {
            effect: Effect::Write,
            path,
            key: None,
            op,
            is_long_poll: false,
            avoid: &[],
            tag: None,
            has_cache_option: true,
        }
    }

    /// Returns the slot of the request's key in a sharded namespace.
    pub(super) fn slot(&self) -> Option<Slot> {
        self.key.map(Slot::of_key)
    }

    pub(super) const fn kind(&self) -> Kind {
        match self.op {
            Op::Value => Kind::Value,
            Op::ValueAndHotFlag => Kind::ValueAndHotFlag,
            Op::Entry => Kind::Entry,
            Op::Put(_) => Kind::Put,
            Op::Delete => Kind::Delete,
            Op::DeleteVersion(_) => Kind::DeleteVersion,
            Op::Add { .. } => Kind::Add,
            Op::Touch(_) => Kind::Touch,
            Op::Append(_) => Kind::Append,
            Op::Command { is_script, .. } => Kind::Command { is_script },
            Op::Transaction(_) => Kind::Command { is_script: false },
            Op::Other(RawHttp { is_head_kept, .. }) => Kind::Other { is_head_kept },
        }
    }
}
