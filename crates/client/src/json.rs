//! Decoding of byte strings in JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Decodes bytes given as either text or base64. Returns `None` if neither or both are present, or
/// if the base64 is invalid.
pub fn bytes_of<'a>(text: Option<&'a str>, base64: Option<&str>) -> Option<Cow<'a, [u8]>> {
    match (text, base64) {
        (Some(text), None) => Some(text.as_bytes().into()),
        (None, Some(base64)) => STANDARD.decode(base64).ok().map(Cow::Owned),
        _ => None,
    }
}
