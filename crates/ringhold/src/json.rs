//! Encoding of byte strings and names in JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

/// Returns the name that an enum's unit variant has in JSON.
pub(crate) fn variant_name(variant: impl serde::Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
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
