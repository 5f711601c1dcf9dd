//! Arbitrary bytes in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_request::json::as_text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bytes: a string if they are text, and otherwise an object with their base64.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(into = "Encoded", try_from = "Encoded")]
pub struct ByteString(pub Vec<u8>);

/// The start of a string that is longer than the request's `truncate` parameter.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TruncatedString {
    /// The first bytes.
    pub head: ByteString,
    /// The length of the whole string, in bytes.
    pub length: usize,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KeyField {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` if the key is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("contentEncoding" = "base64"))]
    pub key_b64: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ValueField {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` if the value is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("contentEncoding" = "base64"))]
    pub value_b64: Option<String>,
}

impl KeyField {
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let key = str::from_utf8(bytes).ok().map(str::to_owned);
        Self { key_b64: key.is_none().then(|| STANDARD.encode(bytes)), key }
    }
}

impl ValueField {
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let KeyField { key, key_b64 } = KeyField::of(bytes);
        Self { value: key, value_b64: key_b64 }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
#[schemars(inline)]
enum Encoded {
    Text(String),
    Binary {
        #[schemars(extend("contentEncoding" = "base64"))]
        b64: String,
    },
}

impl From<ByteString> for Encoded {
    fn from(ByteString(bytes): ByteString) -> Self {
        match as_text(&bytes) {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Binary { b64: STANDARD.encode(bytes) },
        }
    }
}

impl TryFrom<Encoded> for ByteString {
    type Error = base64::DecodeError;

    fn try_from(encoded: Encoded) -> Result<Self, Self::Error> {
        match encoded {
            Encoded::Text(text) => Ok(Self(text.into())),
            Encoded::Binary { b64 } => STANDARD.decode(b64).map(Self),
        }
    }
}
