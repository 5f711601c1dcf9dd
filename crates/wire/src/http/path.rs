//! The paths of single keys, which are the only ones that workers serve.

use alloc::borrow::{Cow, ToOwned};
use alloc::string::String;

pub use super::target::CONSISTENCIES;

/// The parts of the path of a key, both percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPath<'p> {
    /// The namespace name, or `None` for `default`.
    pub namespace: Option<&'p str>,
    /// The rest of the path, which may contain `/`. For `POST`, it ends with a colon and a verb.
    pub key: &'p str,
}

impl<'p> KeyPath<'p> {
    /// Splits `path`, or returns `None` if it does not name a key.
    #[must_use]
    pub fn parse(path: &'p str) -> Option<Self> {
        if let Some(key) = path.strip_prefix("/v1/keys/") {
            return Some(Self { namespace: None, key });
        }
        let (name, rest) = path.strip_prefix("/v1/ns/")?.split_once('/')?;
        Some(Self { namespace: Some(name), key: rest.strip_prefix("keys/")? })
    }
}

/// Percent-decodes a name in a path. Returns the segment unchanged if it does not decode to UTF-8;
/// it then matches no existing name.
#[must_use]
pub fn decode_name(segment: &str) -> Cow<'_, str> {
    match super::target::percent_decoded(segment.as_bytes()) {
        None | Some(Cow::Borrowed(_)) => Cow::Borrowed(segment),
        Some(Cow::Owned(bytes)) => {
            Cow::Owned(String::from_utf8(bytes).unwrap_or_else(|_| segment.to_owned()))
        }
    }
}
