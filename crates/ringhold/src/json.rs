//! Encoding of byte strings in JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Encodes bytes as a JSON object: as text in the field `name` if they are valid UTF-8, otherwise
/// as base64 in `name` with the suffix `_b64`.
pub(crate) fn bytes_json(name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!({ name: text }),
        Err(_) => json!({ format!("{name}_b64"): STANDARD.encode(bytes) }),
    }
}

/// Decodes bytes given as either text or base64. Returns `None` if neither or both are present, or
/// if the base64 is invalid.
pub(crate) fn bytes_of<'a>(text: Option<&'a str>, base64: Option<&str>) -> Option<Cow<'a, [u8]>> {
    match (text, base64) {
        (Some(text), None) => Some(text.as_bytes().into()),
        (None, Some(base64)) => STANDARD.decode(base64).ok().map(Cow::Owned),
        _ => None,
    }
}
