//! Parses JSON, and the sizes and durations in it.

use std::fmt;
use std::time::Duration;

use ringhold_types::quantity::{Size, parse_duration};
use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer};

/// Maximum number of characters of a field's path, or of a parser's message, in a response. Both
/// may echo the client's input.
const ECHO_LEN_MAX: usize = 400;

/// Deserializes a JSON document.
///
/// # Errors
///
/// A message with the field, the cause, and the line and column.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (text, has_errors) = ringhold_host::text::decode(bytes);
    if has_errors {
        return Err("the body is not valid UTF-8: convert it, or send binary data in base64".into());
    }
    serde_json::from_str(&text).map_err(|error| {
        // Tracking the path allocates for each field, so only a failed parse is repeated with it.
        let parser = &mut serde_json::Deserializer::from_str(&text);
        let failure = serde_path_to_error::deserialize::<_, T>(parser).err();
        let path = failure.map(|failure| failure.path().to_string()).unwrap_or_default();
        let path = path.trim_end_matches(['.', '?']);
        let separator = if path.is_empty() { "" } else { ": " };
        let position = format!(" at line {} column {}", error.line(), error.column());
        let cause = error.to_string();
        let cause = cause.strip_suffix(&position).unwrap_or(&cause);
        format!("{path:.ECHO_LEN_MAX$}{separator}{cause:.ECHO_LEN_MAX$}{position}")
    })
}

/// A JSON string, or the text of a JSON number.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("type" = ["string", "number"]))]
pub(crate) struct Scalar(pub(crate) String);

/// A duration in JSON: a string such as `"1h30m"`, or a number of seconds.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"5m")]
pub(crate) struct JsonDuration(pub(crate) Duration);

/// A size in JSON: a string such as `"1.5GiB"` or `"10%"`, or a number of bytes.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"64MiB")]
pub(crate) struct JsonSize(pub(crate) Size);

/// A size in JSON that is not a percentage.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"64MiB")]
pub(crate) struct JsonBytes(pub(crate) u64);

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ScalarVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for JsonDuration {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        parse_duration(&Scalar::deserialize(from)?.0).map(Self).map_err(Error::custom)
    }
}

impl<'de> Deserialize<'de> for JsonSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Scalar::deserialize(from)?.0.parse().map(Self).map_err(Error::custom)
    }
}

impl<'de> Deserialize<'de> for JsonBytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        JsonSize::deserialize(from)?.0.bytes().map(Self).map_err(Error::custom)
    }
}

struct ScalarVisitor;

impl Visitor<'_> for ScalarVisitor {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string or a number")
    }

    fn visit_str<E>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}
