//! `/v1/upstash`: the REST protocol of Upstash, as another syntax for [commands](super::commands).
//!
//! It differs from the original where that would be unsafe: a token in the query would reach logs,
//! and a write by `GET` could be triggered by a link, or repeated by a proxy.
//!
//! Source: <https://upstash.com/docs/redis/features/restapi>.

use std::convert::Infallible;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use ringhold_request::json::write_reply;
use ringhold_wire::resp::reply::{Decoder, Item};
use ringhold_wire::resp::table::{CommandId, Flags, find};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::commands::encoded::{Command, CommandList, Encoded};
use super::commands::execution::{Execution, len_max};
use crate::admin::json::parse_json;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, State, text_reply};
use crate::http::server::body::ResponseBody;
use crate::http::server::long_uri;
use crate::local_dispatch::LIMITS;

const PREFIX: &str = "/v1/upstash";
const NO_REPLY: &str = "INDOUBT the command has no reply: check whether it took effect";

/// The outcome of one command.
#[derive(JsonSchema)]
#[schemars(rename = "UpstashResult", rename_all = "lowercase")]
#[expect(dead_code, reason = "only its schema is used")]
pub(super) enum Outcome {
    Result(Value),
    Error(String),
}

/// The outcome of each command.
#[derive(JsonSchema)]
#[schemars(rename = "UpstashResults")]
#[expect(dead_code, reason = "only its schema is used")]
pub(super) struct Outcomes(Vec<Outcome>);

/// The form of the strings in a response.
#[derive(Clone, Copy)]
enum Encoding {
    /// Bytes that are not UTF-8 become U+FFFD.
    Text,
    Base64,
}

/// Serves every route of the protocol. A client may add slashes to its base URL.
pub(crate) async fn serve(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let encoding = Encoding::of(parts)?;
    let path = long_uri::path(parts)[PREFIX.len()..].trim_start_matches('/');
    // After a command, a slash adds an empty argument.
    let route = path.trim_end_matches('/');
    let body = state.whole_body(parts, body, len_max(state)).await?;
    let request = match route {
        "" | "pipeline" | "multi-exec" if parts.method.is_safe() => return Ok(needs_post(state)),
        "" => parse::<Command>(&body.bytes, parts)?.0,
        "pipeline" => parse::<CommandList>(&body.bytes, parts)?.0,
        "multi-exec" => {
            parse::<CommandList>(&body.bytes, parts)?.into_transaction().map_err(bad_body)?
        }
        _ if !parts.method.is_safe() && body.bytes.is_empty() && has_query(parts) => {
            let detail = "an empty body before a query may or may not be an argument: put all \
                          arguments in the path";
            return Err(Problem::bad_parameter(detail));
        }
        _ => {
            let words = words_of(path, &body.bytes, long_uri::query(parts));
            if parts.method.is_safe() && !is_read(&words) {
                return Ok(needs_post(state));
            }
            let mut words = words.into_iter();
            let name = words.next().expect("a path has a segment");
            let Ok(request) = Encoded::of_command(&name, || Ok::<_, Infallible>(words.next()));
            request
        }
    };
    let namespace = principal(parts).user.bound_namespace().unwrap_or_default();
    let execution = Execution::admit(state, parts, namespace, &request)?;
    let mut json = String::new();
    if route == "pipeline" {
        encoding.write_pipeline(&execution.run_pipeline().await?, request.count, &mut json);
    } else {
        let replies = execution.run().await?;
        let mut items = execution.result_of(&replies)?.items();
        if route == "multi-exec" {
            items.next();
            write_list(request.count, &mut json, |out| encoding.write_outcome(&mut items, out));
        } else {
            encoding.write_outcome(&mut items, &mut json);
        }
    }
    Ok(text_reply("application/json", json))
}

/// Refuses a token in the query. Without this, the client would only learn that it has sent none.
pub(crate) fn check_query(parts: &Parts) -> Result<(), Problem> {
    let mut names = long_uri::query(parts).split('&').filter_map(|pair| pair.split('=').next());
    if names.any(|name| decoded(name) == b"_token") {
        let detail = "a token in the URL would reach logs: send it as Authorization: Bearer";
        return Err(Problem::bad_parameter(detail));
    }
    Ok(())
}

/// Gives an error response the body that the protocol's clients read.
pub(crate) fn restate_problem(reply: &mut Reply) {
    let Some(problem) = reply.extensions().get::<Problem>() else { return };
    *reply.body_mut() = ResponseBody::from(json!({ "error": problem.detail }).to_string());
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
}

fn has_query(parts: &Parts) -> bool {
    !long_uri::query(parts).is_empty()
}

fn parse<T: DeserializeOwned>(body: &[u8], parts: &Parts) -> Result<T, Problem> {
    if has_query(parts) {
        return Err(Problem::bad_parameter("only a command in the path takes a query: remove it"));
    }
    parse_json(body).map_err(bad_body)
}

#[expect(clippy::needless_pass_by_value, reason = "the signature is that of `map_err`")]
fn bad_body(why: String) -> Problem {
    let example =
        r#"a command is ["SET","a",1], and /pipeline and /multi-exec take a list of them"#;
    Problem::new(400, "bad-body", &format!("{why}; {example}"))
}

fn needs_post(state: &State) -> Reply {
    let detail = "GET runs only a command in the path that changes nothing: use POST";
    let mut reply = Problem::new(405, "method-not-allowed", detail).reply(&state.shared.node);
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static("POST, PUT"));
    reply
}

/// Returns the segments of the path, then the body, and then the query's names and values.
fn words_of(path: &str, body: &[u8], query: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::from_iter(path.split('/').map(decoded));
    if !body.is_empty() {
        words.push(body.to_vec());
    }
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        words.extend(pair.splitn(2, '=').map(|word| decoded(&word.replace('+', " "))));
    }
    words
}

fn decoded(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// Returns whether a command changes neither the data nor the server. An unknown one does neither.
fn is_read(words: &[Vec<u8>]) -> bool {
    let Some(id) = find(&words[0]) else { return true };
    let command = id.resolve(words.get(1).map_or(&[], Vec::as_slice));
    command.flags.has(Flags::READONLY) && !command.is_write()
        || matches!(id, CommandId::Echo | CommandId::Info | CommandId::Ping | CommandId::Time)
}

fn write_list(count: usize, out: &mut String, mut write_element: impl FnMut(&mut String)) {
    out.push('[');
    for idx in 0..count {
        if idx > 0 {
            out.push(',');
        }
        write_element(out);
    }
    out.push(']');
}

impl Encoding {
    fn of(parts: &Parts) -> Result<Self, Problem> {
        if parts.headers.get("upstash-response-format").is_some_and(|format| format != "json") {
            let detail = "responses are JSON: remove Upstash-Response-Format";
            return Err(Problem::bad_parameter(detail));
        }
        match parts.headers.get("upstash-encoding") {
            None => Ok(Self::Text),
            Some(name) if name == "base64" => Ok(Self::Base64),
            Some(_) => Err(Problem::bad_parameter("Upstash-Encoding must be base64, or absent")),
        }
    }

    fn write_pipeline(self, mut replies: &[u8], count: usize, out: &mut String) {
        write_list(count, out, |out| match Decoder::new(LIMITS).decode(replies) {
            Ok(Some(reply)) => {
                replies = &replies[reply.bytes.len()..];
                self.write_outcome(&mut reply.items(), out);
            }
            Ok(None) | Err(_) => out.push_str(&json!({ "error": NO_REPLY }).to_string()),
        });
    }

    /// Appends the next value of `items` as an [`Outcome`].
    fn write_outcome<'a>(self, items: &mut impl Iterator<Item = Item<'a>>, out: &mut String) {
        let head = items.next();
        let mut value = head.into_iter().chain(items);
        let write_string = |bytes: &[u8], out: &mut String| self.write_string(bytes, out);
        match head {
            Some(Item::Error(_)) => write_reply(&mut value, &write_string, out),
            // The clients leave this status alone, but decode every string inside an array.
            Some(Item::Simple(b"OK")) => out.push_str(r#"{"result":"OK"}"#),
            _ => {
                out.push_str(r#"{"result":"#);
                write_reply(&mut value, &write_string, out);
                out.push('}');
            }
        }
    }

    fn write_string(self, bytes: &[u8], out: &mut String) {
        match self {
            Self::Text => out.push_str(&Value::from(String::from_utf8_lossy(bytes)).to_string()),
            Self::Base64 => {
                out.push('"');
                STANDARD.encode_string(bytes, out);
                out.push('"');
            }
        }
    }
}
