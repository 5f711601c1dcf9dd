//! `POST /v1/batch`: several operations in one request, each executed as an independent request.

use std::borrow::Cow;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ringhold_node::commands::http::{in_doubt, overloaded};
use ringhold_request::client_request::SentId;
use ringhold_wire::http::encode::Head;
use ringhold_wire::http::response;
use schemars::JsonSchema;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::admin::json::{Scalar, parse_json};
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::pipeline;
use crate::http::pipeline::{Requests, Response};
use crate::http::routes::{Call, Reply, State, text_reply};
use ringhold_client::json::bytes_of;

/// Maximum number of operations in a batch.
const OPERATIONS_MAX: usize = 1000;
/// Size limit in bytes for the request body, and for the values in the response.
const BATCH_LEN_MAX: usize = 16 * 1024 * 1024;
/// The bytes that are percent-encoded in a request target. A key without any of them takes the fast
/// path.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':').remove(b'@').remove(b'~');

/// The request body.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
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
        while let Some(operation) = list.next_element()? {
            if operations.len() == OPERATIONS_MAX {
                return Err(A::Error::custom(TOO_MANY));
            }
            operations.push(operation);
        }
        Ok(operations)
    }
}

#[derive(Deserialize, JsonSchema)]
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
    ttl: Option<Scalar>,
    stale_for: Option<Scalar>,
    by: Option<i64>,
    initial: Option<i64>,
    strict: Option<bool>,
    if_match: Option<Scalar>,
    if_none_match: Option<Scalar>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Op {
    Get,
    Put,
    Delete,
    Incr,
    Touch,
    Append,
    Prepend,
}

impl Op {
    /// Returns the method, and the verb after the key.
    const fn method_and_verb(self) -> (&'static str, &'static str) {
        match self {
            Self::Get => ("GET", ""),
            Self::Put => ("PUT", ""),
            Self::Delete => ("DELETE", ""),
            Self::Incr => ("POST", ":incr"),
            Self::Touch => ("POST", ":touch"),
            Self::Append => ("POST", ":append"),
            Self::Prepend => ("POST", ":prepend"),
        }
    }
}

impl BatchOperation {
    /// Appends the equivalent HTTP request. `Err` describes the invalid field, and `out` may then
    /// hold a part of the request.
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), &'static str> {
        let body = self.body()?;
        self.encode_request_line(out)?;
        let mut head = Head::resume(out);
        head.fields(b"host: localhost\r\n").number("content-length", body.len() as u64);
        for (name, value) in [
            ("content-type", self.content_type.as_deref().map(Cow::from)),
            ("content-encoding", self.content_encoding.as_deref().map(Cow::from)),
            ("if-match", self.if_match.as_ref().map(entity_tag)),
            ("if-none-match", self.if_none_match.as_ref().map(entity_tag)),
        ] {
            if let Some(value) = value {
                HeaderValue::from_str(&value)
                    .map_err(|_| "header values must not contain line breaks")?;
                head.field(name, value.as_bytes());
            }
        }
        head.end();
        out.extend_from_slice(&body);
        Ok(())
    }

    fn body(&self) -> Result<Cow<'_, [u8]>, &'static str> {
        if matches!(self.op, Op::Put | Op::Append | Op::Prepend) {
            bytes_of(self.value.as_deref(), self.value_b64.as_deref()).ok_or(
                "put, append and prepend require exactly one of value and value_b64 (base64)",
            )
        } else if self.value.is_some() || self.value_b64.is_some() {
            Err("only put, append and prepend accept a value")
        } else {
            Ok(Cow::default())
        }
    }

    fn encode_request_line(&self, out: &mut Vec<u8>) -> Result<(), &'static str> {
        let key = bytes_of(self.key.as_deref(), self.key_b64.as_deref())
            .ok_or("an operation requires exactly one of key and key_b64 (base64)")?;
        let (method, verb) = self.op.method_and_verb();
        let mut add = |prefix: &str, text: &[u8]| {
            out.extend_from_slice(prefix.as_bytes());
            percent_encode(text, ESCAPED).for_each(|part| out.extend_from_slice(part.as_bytes()));
        };
        add(method, b"");
        if let Some(name) = &self.ns {
            add(" /v1/ns/", name.as_bytes());
            add("/keys/", &key);
        } else {
            add(" /v1/keys/", &key);
        }
        add(verb, b"");
        let mut separator = "?";
        for (name, value) in [
            ("ttl=", self.ttl.as_ref().map(|Scalar(text)| text.clone())),
            ("stale_for=", self.stale_for.as_ref().map(|Scalar(text)| text.clone())),
            ("by=", self.by.map(|by| by.to_string())),
            ("initial=", self.initial.map(|initial| initial.to_string())),
            ("strict=", self.strict.map(|strict| strict.to_string())),
        ] {
            if let Some(value) = value {
                add(std::mem::replace(&mut separator, "&"), b"");
                add(name, value.as_bytes());
            }
        }
        add(" HTTP/1.1\r\n", b"");
        Ok(())
    }
}

/// Quotes a bare version, as a header has it.
fn entity_tag(Scalar(text): &Scalar) -> Cow<'_, str> {
    if text.parse::<u64>().is_ok() { format!("\"{text}\"").into() } else { text.into() }
}

/// Executes a batch. The response contains a status for each operation.
pub(crate) async fn batch(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let body = state.json_body(parts, body, BATCH_LEN_MAX).await?;
    let operations = match parse_json::<Batch>(&body.bytes) {
        Ok(batch) => batch.operations,
        Err(why) if why.strip_prefix("operations: ").is_some_and(|it| it.starts_with(TOO_MANY)) => {
            let detail = "a batch may contain at most 1000 operations";
            return Err(Problem::new(413, "batch-too-large", detail));
        }
        Err(why) => {
            let detail = format!("{why}; see /openapi.json for the batch format");
            return Err(Problem::new(400, "bad-batch", &detail));
        }
    };
    let digest = state.idempotency_tag(parts, &[&body.bytes], &[]).map(|it| it.id.name);
    let results = vec![String::new(); operations.len()];
    let mut execution = Execution { state, parts, digest, operations, results, values_len: 0 };
    pipeline::run(&state.local, principal(parts), &mut execution).await;
    let results = execution.results.join(",");
    Ok(text_reply("application/json", format!("{{\"results\":[{results}]}}\n")))
}

/// A batch in progress.
struct Execution<'a> {
    state: &'a State,
    parts: &'a Parts,
    /// A digest of the body, if the batch has an idempotency key.
    digest: Option<u128>,
    operations: Vec<BatchOperation>,
    /// The JSON result of each operation. Empty until it is known.
    results: Vec<String>,
    /// Total length of the values in `results`, in bytes.
    values_len: usize,
}

impl Execution<'_> {
    /// Names operation `idx` by its entry, so that a changed batch cannot write to it again.
    fn request_id_of(&self, idx: usize) -> Option<SentId> {
        let digest = self.digest?.to_le_bytes();
        let entry = |idx: usize| {
            let BatchOperation { ns, key, key_b64, .. } = &self.operations[idx];
            [ns, key, key_b64].map(|it| it.as_deref().unwrap_or_default().as_bytes())
        };
        let earlier =
            (0..idx).filter(|it| self.operations[*it].op != Op::Get && entry(*it) == entry(idx));
        let ([ns, key, key_b64], count) = (entry(idx), earlier.count() as u64);
        self.state.idempotency_tag(
            self.parts,
            &[b"batch", ns, key, key_b64, &count.to_le_bytes()],
            &[&digest],
        )
    }

    fn fail(&mut self, idx: usize, status: u16, code: &'static str, detail: &str) {
        let problem = Problem::new(status, code, detail).json(&self.state.shared.node);
        self.results[idx] = format!("{{\"problem\":{problem},\"status\":{status}}}");
    }

    /// Fails operation `idx` if it is a read and the response is full. Returns whether it did.
    fn fail_if_full(&mut self, idx: usize) -> bool {
        let is_full = self.operations[idx].op == Op::Get && self.values_len >= BATCH_LEN_MAX;
        if is_full {
            let detail = "the values in this response already total 16 MiB: read this key in a \
                 separate request";
            self.fail(idx, 413, "answer-too-large", detail);
        }
        is_full
    }
}

impl Requests for Execution<'_> {
    fn count(&self) -> usize {
        self.operations.len()
    }

    fn encode(&mut self, idx: usize, out: &mut Vec<u8>) {
        let start = out.len();
        if !self.fail_if_full(idx)
            && let Err(detail) = self.operations[idx].encode(out)
        {
            out.truncate(start);
            self.fail(idx, 400, "bad-operation", detail);
        }
        if out.len() > start
            && let Some(tag) = self.request_id_of(idx)
        {
            tag.add_header(out, start);
        }
    }

    fn receive(&mut self, idx: usize, response: Option<Response<'_>>) {
        let Some(response) = response else {
            let refusal =
                if self.operations[idx].op == Op::Get { overloaded() } else { in_doubt() };
            return self.fail(idx, refusal.status, refusal.code, refusal.detail);
        };
        if self.fail_if_full(idx) {
            return;
        }
        let body = response.body();
        if response.head.status == 200 {
            self.values_len += body.len();
        }
        self.results[idx] = result_json(&response.head, &body);
    }
}

/// Formats the result of an operation. Building a `Value` for each would cost as much as executing
/// the operation.
fn result_json(head: &response::Head<'_>, body: &[u8]) -> String {
    let mut json = String::with_capacity(64 + body.len());
    let mut add = |name: &str, value: &str| {
        let separator = if json.is_empty() { "{\"" } else { ",\"" };
        json.extend([separator, name, "\":", value]);
    };
    let quoted = |text: &str| serde_json::to_string(text).expect("a string is valid JSON");
    let field = |name| std::str::from_utf8(head.field(name)?).ok();
    match head.status {
        200 => {
            for (name, header) in
                [("content_encoding", "content-encoding"), ("content_type", "content-type")]
            {
                if let Some(text) = field(header) {
                    add(name, &quoted(text));
                }
            }
        }
        300.. => {
            add("problem", str::from_utf8(body).ok().filter(|it| !it.is_empty()).unwrap_or("null"));
        }
        _ => {}
    }
    add("status", &head.status.to_string());
    if head.status == 200 {
        match str::from_utf8(body) {
            Ok(text) => add("value", &quoted(text)),
            Err(_) => add("value_b64", &quoted(&STANDARD.encode(body))),
        }
    }
    // An entity tag is a quoted number, which is also a JSON string.
    if let Some(tag) = field("etag") {
        add("version", tag);
    }
    json + "}"
}
