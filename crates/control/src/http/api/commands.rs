//! `POST /v1/commands`: a Redis command or a transaction, as JSON.

pub(super) mod encoded;
pub(super) mod execution;

use ringhold_client::bodies::{ByteString, TruncatedString};
use ringhold_request::client_request::{HEADER, SentId, UNSUPPORTED};
use ringhold_request::json::{write_bytes, write_reply};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use self::encoded::{Command, CommandList, Encoded, TRANSACTION_COUNT_MAX};
use self::execution::{Execution, len_max};
use crate::admin::json::parse_json;
use crate::admin::problem::Problem;
use crate::http::idempotency::claim::{claim_tag, run_once};
use crate::http::routes::{Call, Reply, text_reply};

const EXAMPLE: &str =
    r#"a valid body is {"command":["SET","a",1]} or {"transaction":[["INCR","a"],["GET","a"]]}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CommandRequest", extend("minProperties" = 1, "maxProperties" = 1))]
pub(super) struct Body {
    command: Option<Command>,
    #[schemars(with = "Option<Vec<Command>>", length(max = TRANSACTION_COUNT_MAX))]
    transaction: Option<CommandList>,
}

/// Executes the command or transaction in the request's body.
pub(crate) async fn run_command(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, parts, query, body } = call;
    let body = state.json_body(parts, body, len_max(state)).await?;
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    let Ok(string_len_max) = query.parsed("truncate") else {
        return Err(Problem::bad_parameter("truncate must be a number of bytes"));
    };
    let request = parse(&body.bytes)
        .map_err(|why| Problem::new(400, "bad-body", &format!("{why}; {EXAMPLE}")))?;
    let execution = Execution::admit(state, parts, namespace, &request)?;
    let respond = |replies: Vec<u8>| {
        let mut json = "{\"result\":".to_owned();
        let len_max = string_len_max.unwrap_or(usize::MAX);
        let write = |bytes: &[u8], out: &mut String| write_truncated(bytes, len_max, out);
        write_reply(&mut execution.result_of(&replies)?.items(), &write, &mut json);
        Ok(text_reply("application/json", json + "}\n"))
    };
    let tag =
        state.idempotency_tag(parts, &[b"command", &namespace.0.to_le_bytes()], &[&request.bytes]);
    let id = tag.or_else(|| SentId::parse(parts.headers.get(HEADER)?.as_bytes()));
    if let Some(id) = id {
        let mut tagged = request.bytes.clone();
        id.wrap_command(&mut tagged, request.last_start);
        let output = execution.send(&tagged).await;
        if tag.is_none() || !is_unsupported(&output.bytes) {
            return respond(execution.replies_of(output)?);
        }
    }
    let untagged = async { respond(execution.run().await?) };
    match tag {
        Some(_) => run_once(state, claim_tag(state, parts, &request.bytes), parts, untagged).await,
        None => untagged.await,
    }
}

/// Appends a string of a reply, or its first `len_max` bytes if it is longer.
fn write_truncated(bytes: &[u8], len_max: usize, out: &mut String) {
    if bytes.len() <= len_max {
        return write_bytes(bytes, out);
    }
    let head = ByteString(bytes[..len_max].to_vec());
    out.push_str(&json!(TruncatedString { head, length: bytes.len() }).to_string());
}

/// Returns whether the request was refused, without any effect, because it cannot have an id.
fn is_unsupported(replies: &[u8]) -> bool {
    let mut lines = replies.split(|it| *it == b'\n');
    let first = lines.find(|it| !it.starts_with(b"+")).and_then(|it| it.strip_prefix(b"-"));
    first.is_some_and(|it| it.trim_ascii_end() == UNSUPPORTED.as_bytes())
}

fn parse(body: &[u8]) -> Result<Encoded, String> {
    match parse_json(body)? {
        Body { command: Some(Command(encoded)), transaction: None } => Ok(encoded),
        Body { command: None, transaction: Some(list) } => list.into_transaction(),
        Body { .. } => Err("give either command or transaction".to_owned()),
    }
}
