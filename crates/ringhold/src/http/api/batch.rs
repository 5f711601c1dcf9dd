//! `POST /v1/batch`: several operations in one request, each executed as an independent request.

use std::fmt;

use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderValue};
use hyper::http::request::Parts;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::http::json::{bytes_json, bytes_of};
use crate::http::routes::{Reply, State, json_reply};
use crate::http::server::upload::Upload;

/// Maximum number of operations in a batch.
const OPERATIONS_MAX: usize = 1000;
/// Size limit in bytes for the request body, and for the values in the response.
const BATCH_LEN_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of characters of a parse error that are included in a response.
const ERROR_LEN_MAX: usize = 300;
/// Number of operations executed before yielding to other requests.
const OPERATIONS_PER_YIELD: usize = 32;

/// The request body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    #[serde(deserialize_with = "operations_of")]
    operations: Vec<BatchOperation>,
}

/// Text of the deserialization error for a batch with more than [`OPERATIONS_MAX`] operations.
const TOO_MANY: &str = "too many operations";

/// Deserializes the operations, and stops parsing as soon as there are too many.
fn operations_of<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<BatchOperation>, D::Error> {
    deserializer.deserialize_seq(OperationsVisitor)
}

/// Visitor that accepts at most [`OPERATIONS_MAX`] operations.
struct OperationsVisitor;

impl<'de> Visitor<'de> for OperationsVisitor {
    type Value = Vec<BatchOperation>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of operations")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<BatchOperation>, A::Error> {
        let mut operations = Vec::new();
        let number = |error, before| A::Error::custom(format!("operation {}: {error}", before + 1));
        while let Some(operation) =
            list.next_element().map_err(|error| number(error, operations.len()))?
        {
            if operations.len() == OPERATIONS_MAX {
                return Err(A::Error::custom(TOO_MANY));
            }
            operations.push(operation);
        }
        Ok(operations)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchOperation {
    op: Op,
    ns: Option<String>,
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    content_type: Option<String>,
    content_encoding: Option<String>,
    ttl: Option<String>,
    stale_for: Option<String>,
    by: Option<i64>,
    initial: Option<i64>,
    strict: Option<bool>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Delete,
    Incr,
    Touch,
    Append,
    Prepend,
}

impl BatchOperation {
    /// Builds the head and body of the equivalent HTTP request. `Err` describes the invalid field.
    fn request(
        &self,
        authorization: Option<&HeaderValue>,
    ) -> Result<(Vec<u8>, Vec<u8>), &'static str> {
        let key = bytes_of(self.key.as_deref(), self.key_b64.as_deref())
            .ok_or("an operation requires exactly one of key and key_b64 (base64)")?;
        let takes_value = matches!(self.op, Op::Put | Op::Append | Op::Prepend);
        let body = if takes_value {
            bytes_of(self.value.as_deref(), self.value_b64.as_deref()).ok_or(
                "put, append and prepend require exactly one of value and value_b64 (base64)",
            )?
        } else if self.value.is_some() || self.value_b64.is_some() {
            return Err("only put, append and prepend accept a value");
        } else {
            Vec::new()
        };
        let (method, verb) = match self.op {
            Op::Get => ("GET", ""),
            Op::Put => ("PUT", ""),
            Op::Delete => ("DELETE", ""),
            Op::Incr => ("POST", ":incr"),
            Op::Touch => ("POST", ":touch"),
            Op::Append => ("POST", ":append"),
            Op::Prepend => ("POST", ":prepend"),
        };
        let name = self.ns.as_deref().unwrap_or("default");
        let name = percent_encode(name.as_bytes(), NON_ALPHANUMERIC);
        let key = percent_encode(&key, NON_ALPHANUMERIC);
        let mut query = Vec::new();
        for (name, text) in [("ttl", &self.ttl), ("stale_for", &self.stale_for)] {
            if let Some(text) = text {
                let text = percent_encode(text.as_bytes(), NON_ALPHANUMERIC);
                query.push(format!("{name}={text}"));
            }
        }
        query.extend(self.by.map(|by| format!("by={by}")));
        query.extend(self.initial.map(|initial| format!("initial={initial}")));
        query.extend(self.strict.map(|strict| format!("strict={strict}")));
        let query = query.join("&");
        let mut fields = vec![format!("content-length: {}\r\n", body.len())];
        for (name, value) in [
            ("content-type", &self.content_type),
            ("content-encoding", &self.content_encoding),
            ("if-match", &self.if_match),
            ("if-none-match", &self.if_none_match),
        ] {
            if let Some(value) = value {
                HeaderValue::from_str(value)
                    .map_err(|_| "header values must not contain line breaks")?;
                fields.push(format!("{name}: {value}\r\n"));
            }
        }
        let target = format!("/v1/ns/{name}/keys/{key}{verb}?{query}");
        let fields = fields.concat();
        let head = format!("{method} {target} HTTP/1.1\r\nhost: localhost\r\n{fields}");
        let mut head = head.into_bytes();
        if let Some(authorization) = authorization {
            head.extend_from_slice(b"authorization: ");
            head.extend_from_slice(authorization.as_bytes());
            head.extend_from_slice(b"\r\n");
        }
        head.extend_from_slice(b"\r\n");
        Ok((head, body))
    }
}

/// Returns the error text, truncated and without quotes, backslashes or control characters, because
/// it may echo client input.
fn sanitized_text(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let plain = |char: char| if char.is_control() || "\"\\".contains(char) { '\'' } else { char };
    text.chars().take(ERROR_LEN_MAX).map(plain).collect()
}

impl State {
    /// Executes a batch. The response contains a status for each operation.
    pub(crate) async fn batch(&self, parts: &Parts, body: Upload) -> Reply {
        let body = match self.json_body(parts, body, BATCH_LEN_MAX).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let batch = match serde_json::from_slice::<Batch>(&body.bytes) {
            Ok(batch) => batch,
            Err(error) if error.to_string().starts_with(TOO_MANY) => {
                return self.problem(
                    413,
                    "batch-too-large",
                    "a batch may contain at most 1000 operations",
                );
            }
            Err(error) => {
                let detail =
                    format!("{}; see /openapi.json for the batch format", sanitized_text(&error));
                return self.problem(400, "bad-batch", &detail);
            }
        };
        let (mut results, mut values_len) = (Vec::with_capacity(batch.operations.len()), 0);
        for (number, operation) in batch.operations.iter().enumerate() {
            if number % OPERATIONS_PER_YIELD == OPERATIONS_PER_YIELD - 1 {
                tokio::task::yield_now().await;
            }
            let result = if operation.op == Op::Get && values_len >= BATCH_LEN_MAX {
                let detail = "the values in this response already total 16 MiB: read this key in a \
                     separate request";
                self.error_result(413, "answer-too-large", detail)
            } else {
                match operation.request(parts.headers.get(AUTHORIZATION)) {
                    Ok((head, body)) => self.execute_one(&head, &body, &mut values_len).await,
                    Err(detail) => self.error_result(400, "bad-operation", detail),
                }
            };
            results.push(result);
        }
        json_reply(&json!({ "results": results }))
    }

    async fn execute_one(&self, head: &[u8], body: &[u8], values_len: &mut usize) -> Value {
        let Some(reply) = self.serve_plain(head, body).await else {
            return self.error_result(500, "internal", "failed to parse the internal response");
        };
        let (parts, body) = reply.into_parts();
        let body = body.collect().await.unwrap_or_else(|never| match never {}).to_bytes();
        let mut result = json!({ "status": parts.status.as_u16() });
        let text = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(etag) = text(ETAG) {
            result["version"] = etag.trim_matches('"').into();
        }
        if !parts.status.is_success() {
            result["problem"] = serde_json::from_slice(&body).unwrap_or(Value::Null);
            return result;
        }
        if parts.status == 200 {
            *values_len += body.len();
            if let (Value::Object(into), Value::Object(value)) =
                (&mut result, bytes_json("value", &body))
            {
                into.extend(value);
            }
            for (name, field) in
                [("content_type", CONTENT_TYPE), ("content_encoding", CONTENT_ENCODING)]
            {
                if let Some(value) = text(field) {
                    result[name] = value.into();
                }
            }
        }
        result
    }

    fn error_result(&self, status: u16, code: &str, detail: &str) -> Value {
        json!({ "status": status, "problem": self.problem_json(status, code, detail) })
    }
}
