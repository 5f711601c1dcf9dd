//! Keys on the command line: literal bytes, or base64 after a `base64:` prefix.
//!
//! [`line()`] formats any key as a single line that every subcommand parses back to the same key.

use std::borrow::Cow;
use std::ffi::OsString;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::builder::{OsStringValueParser, TypedValueParser as _, ValueParser, ValueParserFactory};

/// The prefix that marks a base64-encoded key.
const BASE64_PREFIX: &str = "base64:";

/// A key or key prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key(Vec<u8>);

impl Key {
    fn parse(arg: OsString) -> Result<Self, String> {
        let bytes = arg.into_encoded_bytes();
        let Some(text) = bytes.strip_prefix(BASE64_PREFIX.as_bytes()) else {
            return Ok(Self(bytes));
        };
        STANDARD.decode(text).map(Self).map_err(|error| {
            format!(
                "invalid base64 after `{BASE64_PREFIX}` ({error}): use the form that `ringhold keys` prints"
            )
        })
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl ValueParserFactory for Key {
    type Parser = ValueParser;

    fn value_parser() -> Self::Parser {
        ValueParser::new(OsStringValueParser::new().try_map(Self::parse))
    }
}

/// Formats a UTF-8 key as one line. Uses base64 if the key contains control characters, looks like
/// a flag, or starts with the base64 prefix.
pub(crate) fn line(key: &str) -> Cow<'_, str> {
    let is_plain =
        !key.contains(char::is_control) && !key.starts_with('-') && !key.starts_with(BASE64_PREFIX);
    if is_plain { key.into() } else { line_of_base64(&STANDARD.encode(key)).into() }
}

/// Formats a key that is already base64-encoded as one line.
pub(crate) fn line_of_base64(key: &str) -> String {
    format!("{BASE64_PREFIX}{key}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_keys_parse_back() {
        for (key, expected) in [
            ("plain key/ü%", "plain key/ü%"),
            ("two\nlines", "base64:dHdvCmxpbmVz"),
            ("-n", "base64:LW4="),
            ("base64:", "base64:YmFzZTY0Og=="),
            ("a base64:", "a base64:"),
        ] {
            assert_eq!(line(key), expected);
            assert_eq!(Key::parse(expected.into()), Ok(Key(key.into())));
        }
        let error = Key::parse("base64:?".into()).expect_err("the base64 is invalid");
        assert!(error.contains("invalid base64"), "{error}");
    }
}
