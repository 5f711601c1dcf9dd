//! Reads JSON request bodies, and rejects a body that a route would not use.

use std::fmt;
use std::time::Duration;

use hyper::header::{CONTENT_RANGE, CONTENT_TYPE};
use hyper::http::request::Parts;
use ringhold_types::quantity::{Size, parse_duration};
use ringhold_types::size::ByteSize;
use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer};

use super::access::AuditedBody;
use super::problem::Problem;
use super::routes::State;
use super::server::read_body::BufferedBody;
use super::server::upload::Upload;

/// Maximum size of a body with settings, in bytes.
pub(super) const SETTINGS_LEN_MAX: usize = 64 * 1024;
/// Maximum number of characters of a field's path, or of a parser's message, in a response. Both
/// may echo the client's input.
const ECHO_LEN_MAX: usize = 400;

impl State {
    /// Reads a JSON request body of at most `len_max` bytes.
    pub(super) async fn json_body(
        &self,
        parts: &Parts,
        body: Upload,
        len_max: usize,
    ) -> Result<BufferedBody<'_>, Problem> {
        let is_json = parts.headers.get(CONTENT_TYPE).is_none_or(|content_type| {
            let essence = content_type.to_str().unwrap_or_default().split(';').next();
            // `curl --data` sends the second type by default.
            ["application/json", "application/x-www-form-urlencoded"]
                .iter()
                .any(|known| essence.is_some_and(|e| e.trim().eq_ignore_ascii_case(known)))
        });
        if !is_json {
            return Err(Problem::new(415, "not-json", "send the body as application/json"));
        }
        if parts.headers.contains_key(CONTENT_RANGE) {
            let detail = "partial writes are not supported: send the body without Content-Range";
            return Err(Problem::new(400, "partial-write", detail));
        }
        let body = self.read_buffered(body, len_max).await;
        body.inspect(|body| AuditedBody::note(parts, &body.bytes)).map_err(|error| {
            let detail = format!("the body exceeds the limit of {}", ByteSize::from(len_max));
            error.problem("body-too-large", &detail)
        })
    }

    /// Reads and deserializes a JSON body with settings. The error response shows `example`.
    pub(super) async fn parse_body<T: DeserializeOwned>(
        &self,
        parts: &Parts,
        body: Upload,
        example: &str,
    ) -> Result<T, Problem> {
        let body = self.json_body(parts, body, SETTINGS_LEN_MAX).await?;
        parse_json(&body.bytes).map_err(|why| {
            Problem::new(400, "bad-body", &format!("{why}; a valid body is {example}"))
        })
    }

    /// Checks that the request has no body.
    pub(super) async fn reject_body(&self, body: &mut Upload) -> Result<(), Problem> {
        // Of a chunked or HTTP/2 body, only its first frames show whether it is empty.
        let has_content = async {
            while body.size_hint().lower() == 0 {
                match body.frame().await {
                    None => return false,
                    Some(Ok(frame)) if frame.data_ref().is_none_or(|data| data.is_empty()) => {}
                    Some(_) => break,
                }
            }
            true
        };
        if tokio::time::timeout(self.shared.stall_timeout, has_content).await == Ok(false) {
            return Ok(());
        }
        let detail = "this request takes no body: pass its parameters in the query";
        Err(Problem::new(400, "unexpected-body", detail))
    }
}

/// Deserializes a JSON document.
///
/// # Errors
///
/// A message with the field, the cause, and the line and column.
pub(super) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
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
pub(super) struct Scalar(pub(super) String);

/// A duration in JSON: a string such as `"1h30m"`, or a number of seconds.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"5m")]
pub(super) struct JsonDuration(pub(super) Duration);

/// A size in JSON: a string such as `"1.5GiB"` or `"10%"`, or a number of bytes.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"64MiB")]
pub(super) struct JsonSize(pub(super) Size);

/// A size in JSON that is not a percentage.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(inline, with = "Scalar", example = &"64MiB")]
pub(super) struct JsonBytes(pub(super) u64);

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
