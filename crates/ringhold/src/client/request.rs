//! Requests, whatever protocol carries them.
//!
//! What is done with a key is an [`Ask`]: `super::http` and `super::resp` each write it in their words, and read the answer. All else has words of HTTP alone.

use std::time::Duration;

use ringhold_node::client_policy::Effect;
use ringhold_types::entry::Version;
use ringhold_types::slot::Slot;

/// When a value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// The key has no value.
    Absent,
    /// It has one.
    Present,
    /// It has this one.
    Version(Version),
}

/// A value to be stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put<'a> {
    pub(super) value: &'a [u8],
    pub(super) ttl: Option<Duration>,
    pub(super) stale_for: Option<Duration>,
    pub(super) condition: Condition,
    /// Whether the answer has to tell the version.
    pub(super) is_version_wanted: bool,
    /// Whole lines that only HTTP has: of a lease, of a content type.
    pub(super) fields: &'a str,
}

/// What is to be done with a key, or told of it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ask<'a> {
    Value,
    /// The value, and whether its key is read so often that any node had better be asked, which only HTTP tells.
    ValueAndHeat,
    /// The value, its version and how long it lives.
    Entry,
    Put(Put<'a>),
    Delete,
    /// Delete it if it is of this version.
    DeleteVersion(Version),
    /// Add to a number; one that is missing begins with `initial`, and lives for `ttl`.
    Add {
        by: i64,
        initial: i64,
        ttl: Option<Duration>,
    },
    Touch(Duration),
    Append(&'a [u8]),
    /// What only HTTP has words for; it need not be about a key.
    Other(Words<'a>),
}

/// A request in the words of HTTP. The texts have no line breaks but where it is said.
#[derive(Clone, Copy, Debug)]
pub(super) struct Words<'a> {
    pub(super) method: &'static str,
    /// What follows the path: a verb, a query.
    pub(super) rest: &'a str,
    /// Whole lines.
    pub(super) fields: &'a str,
    pub(super) body: Option<&'a [u8]>,
    /// Whether the head of the answer is wanted.
    pub(super) is_head_kept: bool,
}

impl Words<'_> {
    pub(super) const fn of(method: &'static str) -> Self {
        Self { method, rest: "", fields: "", body: None, is_head_kept: false }
    }
}

/// What an answer is to: it says how that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Value,
    ValueAndHeat,
    Entry,
    Put,
    Delete,
    DeleteVersion,
    Add,
    Touch,
    Append,
    Other { is_head_kept: bool },
}

/// A request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub(super) effect: Effect,
    /// What stands before the key, or the whole path.
    pub(super) path: &'a str,
    pub(super) key: Option<&'a [u8]>,
    pub(super) ask: Ask<'a>,
    /// Whether the node may hold it for a while: it has a connection of its own then.
    pub(super) is_held: bool,
    /// Addresses of a node that is not to be asked.
    pub(super) avoid: &'a [String],
}

impl<'a> Request<'a> {
    /// One about a key of the namespace with this path.
    pub(super) const fn on(path: &'a str, key: &'a [u8], ask: Ask<'a>) -> Self {
        let effect = match ask {
            Ask::Value | Ask::ValueAndHeat | Ask::Entry => Effect::Read,
            Ask::Put(_)
            | Ask::Delete
            | Ask::DeleteVersion(_)
            | Ask::Add { .. }
            | Ask::Touch(_)
            | Ask::Append(_)
            | Ask::Other(_) => Effect::Write,
        };
        Self { effect, path, key: Some(key), ask, is_held: false, avoid: &[] }
    }

    /// One about no key that only reads.
    pub(super) const fn read(path: &'a str, rest: &'a str) -> Self {
        let ask = Ask::Other(Words { rest, ..Words::of("GET") });
        Self { effect: Effect::Read, path, key: None, ask, is_held: false, avoid: &[] }
    }

    /// One about no key that may change something.
    pub(super) const fn write(path: &'a str, words: Words<'a>) -> Self {
        let ask = Ask::Other(words);
        Self { effect: Effect::Write, path, key: None, ask, is_held: false, avoid: &[] }
    }

    /// The slot of its key.
    pub(super) fn slot(&self) -> Option<Slot> {
        self.key.map(Slot::of_key)
    }

    pub(super) const fn kind(&self) -> Kind {
        match self.ask {
            Ask::Value => Kind::Value,
            Ask::ValueAndHeat => Kind::ValueAndHeat,
            Ask::Entry => Kind::Entry,
            Ask::Put(_) => Kind::Put,
            Ask::Delete => Kind::Delete,
            Ask::DeleteVersion(_) => Kind::DeleteVersion,
            Ask::Add { .. } => Kind::Add,
            Ask::Touch(_) => Kind::Touch,
            Ask::Append(_) => Kind::Append,
            Ask::Other(Words { is_head_kept, .. }) => Kind::Other { is_head_kept },
        }
    }
}
