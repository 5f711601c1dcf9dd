//! `POST /v1/commands`: a Redis command or a transaction, as JSON.
//!
//! The body is translated to RESP while it is parsed, and runs in a session of its own.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::request::Parts;
use ringhold_node::auth::{Permission, Target};
use ringhold_node::authorize::http::AccessError;
use ringhold_request::client_policy::command::{
    CommandRules, NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL,
};
use ringhold_request::client_request::{HEADER, SentId, UNSUPPORTED};
use ringhold_request::error::class::{SCRIPT_ERROR, classify_command, classify_script};
use ringhold_request::json::{write_bytes, write_reply};
use ringhold_types::size::ByteSize;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use ringhold_wire::resp::table::{CommandId, Flags, find};
use schemars::JsonSchema;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::json;

use crate::admin::json::parse_json;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::idempotency::claim::{claim_tag, run_once};
use crate::http::idempotency::client_gone;
use crate::http::routes::{Call, Reply, State, text_reply};
use crate::local_dispatch::RequestOutput;
use ringhold_client::bodies::{ByteString, TruncatedString};

/// Size limit in bytes for the body and for the reply to a read, unless two values of `--max-value`
/// are more.
const LEN_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of commands in a transaction.
const COMMANDS_MAX: usize = 1000;
/// Decoder limits for replies, whose total length is already bounded.
const LIMITS: Limits = Limits { bulk_len_max: usize::MAX / 2, elements_max: usize::MAX / 4 };
const EXAMPLE: &str =
    r#"a valid body is {"command":["SET","a",1]} or {"transaction":[["INCR","a"],["GET","a"]]}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CommandRequest", extend("minProperties" = 1, "maxProperties" = 1))]
pub(super) struct Body {
    command: Option<Command>,
    #[schemars(with = "Option<Vec<Command>>", length(max = COMMANDS_MAX))]
    transaction: Option<Transaction>,
}

/// Commands in RESP, of which the last gives the result.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
struct Encoded {
    bytes: Vec<u8>,
    /// The offset of the last command.
    last_start: usize,
    needs_connection: bool,
    is_write: bool,
    is_transaction: bool,
    may_block: bool,
    /// Whether the result is that of a script.
    is_script: bool,
    /// The length in bytes above which a string of the result is truncated.
    string_len_max: Option<usize>,
}

/// The JSON that [`ArgumentVisitor`] accepts.
#[derive(JsonSchema)]
#[schemars(inline, untagged, description = "")]
#[expect(dead_code, reason = "only its schema is used")]
enum JsonArgument {
    Bytes(ByteString),
    Number(f64),
}

#[derive(JsonSchema)]
#[schemars(extend("examples" = [["HSET", "user:1", "visits", 1]]))]
struct Command(#[schemars(with = "Vec<JsonArgument>", length(min = 1))] Encoded);
struct Transaction(Encoded);
struct Argument(Vec<u8>);

/// Executes the command or transaction in the request's body.
pub(crate) async fn run_command(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, parts, query, body } = call;
    let len_max = LEN_MAX.max(2 * state.shared.node.geometry.value_len_max);
    let body = state.json_body(parts, body, len_max).await?;
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    let Ok(string_len_max) = query.parsed("truncate") else {
        return Err(Problem::bad_parameter("truncate must be a number of bytes"));
    };
    let request = match parse(&body.bytes) {
        Ok(request) => Encoded { string_len_max, ..request },
        Err(why) => return Err(Problem::new(400, "bad-body", &format!("{why}; {EXAMPLE}"))),
    };
    if request.needs_connection {
        return Err(Problem::new(400, NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL));
    }
    if request.is_transaction && !state.shared.node.disabled_commands.allow_transactions() {
        // Without `MULTI`, the commands would run one by one.
        return Err(Problem::new(400, "unknown-command", "MULTI or EXEC is disabled on this node"));
    }
    check_sender(state, &request, parts)?;
    let tag =
        state.idempotency_tag(parts, &[b"command", &namespace.0.to_le_bytes()], &[&request.bytes]);
    let run = |bytes: &[u8]| {
        let session = state.local.serve_commands(namespace, bytes, Some(principal(parts)));
        let may_block = request.may_block;
        async move {
            match may_block {
                true => session.response_unless(client_gone(parts)).await,
                false => session.response().await,
            }
        }
    };
    let id = tag.or_else(|| SentId::parse(parts.headers.get(HEADER)?.as_bytes()));
    if let Some(id) = id {
        let mut tagged = request.bytes.clone();
        id.wrap_command(&mut tagged, request.last_start);
        let output = run(&tagged).await;
        if tag.is_none() || !is_unsupported(&output.bytes) {
            return response_to(state, &request, output, len_max);
        }
    }
    let untagged = async { response_to(state, &request, run(&request.bytes).await, len_max) };
    match tag {
        Some(_) => run_once(state, claim_tag(state, parts, &request.bytes), parts, untagged).await,
        None => untagged.await,
    }
}

fn response_to(
    state: &State,
    request: &Encoded,
    output: RequestOutput,
    len_max: usize,
) -> Result<Reply, Problem> {
    // A write may have removed what it returns. The node has rolled it back if the reply
    // exceeds its own limit.
    let len_max = if request.is_write { usize::MAX } else { len_max };
    let Some(replies) = output.into_bytes(len_max) else {
        let limit = ByteSize::from(len_max);
        let detail = format!("executed, but the reply exceeds {limit}: request less at a time");
        return Err(unreported(request, &detail));
    };
    if replies.is_empty() { Err(session_ended(state)) } else { result_of(request, &replies) }
}

/// Builds the error for a waiting command whose session was closed.
pub(super) fn session_ended(state: &State) -> Problem {
    if !state.shared.node.process.is_draining.load(Relaxed) {
        return AccessError::Unauthorized.into();
    }
    Problem::new(503, "not-served", "the node is shutting down: retry on another node")
}

/// Refuses a user who was deleted during the upload, or who may not open a transaction.
fn check_sender(state: &State, request: &Encoded, parts: &Parts) -> Result<(), Problem> {
    let (node, sender) = (&state.shared.node, principal(parts));
    let user = node.users.current(&sender.user).ok_or(AccessError::Unauthorized)?;
    let needed = [CommandId::Multi, CommandId::Exec].map(|id| Permission::of(id, b""));
    let denial = needed.iter().find_map(|it| user.check(*it, Target::Nothing).err());
    let Some(denial) = denial.filter(|_| request.is_transaction) else { return Ok(()) };
    denial.record(&user, "http", &sender.address, node);
    Err(Problem::new(403, "forbidden", &denial.message(&user, node)))
}

/// Builds the response from the last of the `replies`, or from the first that is an error.
fn result_of(request: &Encoded, mut replies: &[u8]) -> Result<Reply, Problem> {
    while let Ok(Some(reply)) = Decoder::new(LIMITS).decode(replies) {
        replies = &replies[reply.bytes.len()..];
        if let Item::Error(error) = reply.head {
            let class =
                if request.is_script { classify_script(error) } else { classify_command(error) };
            let detail = String::from_utf8_lossy(error);
            return Err(match class.code {
                SCRIPT_ERROR => Problem::after_writes(class.status, class.code, &detail),
                code => Problem::new(class.status, code, &detail),
            });
        }
        if replies.is_empty() {
            let mut json = "{\"result\":".to_owned();
            let len_max = request.string_len_max.unwrap_or(usize::MAX);
            let write = |bytes: &[u8], out: &mut String| write_truncated(bytes, len_max, out);
            write_reply(&mut reply.items(), &write, &mut json);
            return Ok(text_reply("application/json", json + "}\n"));
        }
    }
    Err(unreported(request, "executed, but the reply is nested too deeply or has too long a line"))
}

/// Builds the error for a request whose reply cannot be delivered.
fn unreported(request: &Encoded, detail: &str) -> Problem {
    match request.is_write {
        true => Problem::after_writes(500, "reply-too-large", detail),
        false => Problem::new(413, "reply-too-large", detail),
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
        Body { command: Some(Command(encoded)), transaction: None }
        | Body { command: None, transaction: Some(Transaction(encoded)) } => Ok(encoded),
        Body { .. } => Err("give either command or transaction".to_owned()),
    }
}

impl<'de> Deserialize<'de> for Transaction {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(TransactionVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(CommandVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for Argument {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ArgumentVisitor).map(Self)
    }
}

struct TransactionVisitor;

impl<'de> Visitor<'de> for TransactionVisitor {
    type Value = Encoded;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of commands")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Encoded, A::Error> {
        let mut all =
            Encoded { bytes: b"MULTI\r\n".to_vec(), is_transaction: true, ..Encoded::default() };
        for _ in 0..=COMMANDS_MAX {
            let Some(Command(one)) = list.next_element()? else {
                all.last_start = all.bytes.len();
                all.bytes.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
                return Ok(all);
            };
            all.bytes.extend(one.bytes);
            all.needs_connection |= one.needs_connection;
            all.is_write |= one.is_write;
        }
        Err(Error::custom(format!("a transaction may have at most {COMMANDS_MAX} commands")))
    }
}

struct CommandVisitor;

impl<'de> Visitor<'de> for CommandVisitor {
    type Value = Encoded;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list with a command's name and its arguments")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Encoded, A::Error> {
        let Argument(name) = list.next_element()?.ok_or_else(|| Error::invalid_length(0, &self))?;
        let mut next: Option<Argument> = list.next_element()?;
        let rules = CommandRules::of(&name, next.as_ref().map_or(&[], |first| &first.0));
        let (mut bytes, mut count) = (Vec::new(), 1);
        Encoder::new(&mut bytes, Protocol::Two).bulk(&name);
        while let Some(Argument(argument)) = next {
            Encoder::new(&mut bytes, Protocol::Two).bulk(&argument);
            (next, count) = (list.next_element()?, count + 1);
        }
        bytes.splice(..0, format!("*{count}\r\n").into_bytes());
        let CommandRules { needs_connection, is_script, .. } = rules;
        Ok(Encoded {
            bytes,
            last_start: 0,
            needs_connection,
            is_write: rules.is_write(),
            is_transaction: false,
            may_block: find(&name).is_some_and(|id| id.command().flags.has(Flags::BLOCKING)),
            is_script,
            string_len_max: None,
        })
    }
}

struct ArgumentVisitor;

impl<'de> Visitor<'de> for ArgumentVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"a string, a number or {"b64":"…"}"#)
    }

    fn visit_str<E>(self, text: &str) -> Result<Vec<u8>, E> {
        Ok(text.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Vec<u8>, E> {
        Ok(number.to_string().into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Vec<u8>, E> {
        Ok(number.to_string().into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Vec<u8>, E> {
        // Unlike `Display`, this keeps 1e300 short.
        Ok(format!("{number:?}").into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<u8>, A::Error> {
        match map.next_entry::<String, String>()? {
            Some((name, text)) if name == "b64" && map.next_key::<String>()?.is_none() => STANDARD
                .decode(text)
                .map_err(|error| Error::custom(format!("invalid base64: {error}"))),
            _ => Err(Error::custom("an object must have only the field b64")),
        }
    }
}
