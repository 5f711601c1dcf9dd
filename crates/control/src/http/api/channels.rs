//! `/v1/channels/{channel}`: publishes a message, or streams messages as server-sent events.
//!
//! Both run the Redis command in a session of their own, which checks permissions and limits.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::Bytes;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use ringhold_request::error::class::classify_command;
use ringhold_request::json::write_bytes;
use ringhold_shard::messaging::MESSAGE_LEN_MAX;
use ringhold_types::id::NamespaceId;
use ringhold_types::size::ByteSize;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::commands::execution::session_ended;
use super::events::{event_stream, keep_alive_interval};
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, State, text_reply};
use crate::local_dispatch::RequestHandle;

/// Each stream converts messages in its own buffer, so they are limited more than over RESP.
const LIMITS: Limits = Limits { bulk_len_max: 1 << 20, elements_max: 4 };
const TOO_LONG: &str =
    "event: error\ndata: {\"detail\":\"a message exceeds 1 MiB: subscribe over RESP instead\"}\n\n";

pub(crate) async fn publish(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, parts, body, .. } = call;
    let len_max = MESSAGE_LEN_MAX.min(state.shared.node.geometry.value_len_max);
    let body = state.read_buffered(body, len_max).await.map_err(|error| {
        let detail = format!("the message exceeds the limit of {}", ByteSize::from(len_max));
        error.problem("body-too-large", &detail)
    })?;
    let channel = &Vec::from_iter(percent_decode_str(name));
    let (_, reply) = start_session(state, &[b"PUBLISH", channel, &body.bytes], parts).await?;
    let count = reply[1..].trim_ascii_end().escape_ascii();
    Ok(text_reply("application/json", format!("{{\"receivers\":{count}}}\n")))
}

/// Responds once every node knows the subscription.
pub(crate) async fn subscribe(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, query, parts, .. } = call;
    let verb: &[u8] =
        if query.flag("pattern") == Some(true) { b"PSUBSCRIBE" } else { b"SUBSCRIBE" };
    let channel = Vec::from_iter(percent_decode_str(name));
    let (session, output) = start_session(state, &[verb, &channel], parts).await?;
    let (sender, receiver) = mpsc::channel(1);
    drop(tokio::spawn(stream_messages(Arc::clone(state), session, output, sender)));
    Ok(event_stream(receiver))
}

/// Runs a command, and returns its session and its output, which is not empty.
async fn start_session(
    state: &State,
    args: &[&[u8]],
    parts: &Parts,
) -> Result<(RequestHandle, Vec<u8>), Problem> {
    let mut request = Vec::new();
    command(&mut request, args);
    let session =
        state.local.serve_commands(NamespaceId::DEFAULT, &request, Some(principal(parts)));
    while session.advance().await {}
    let output = session.take().bytes;
    match output.trim_ascii_end() {
        [] => Err(session_ended(state)),
        [b'-', error @ ..] => {
            let class = classify_command(error);
            Err(Problem::new(class.status, class.code, &String::from_utf8_lossy(error)))
        }
        _ => Ok((session, output)),
    }
}

/// Sends events until the client, its session or the node ends. A client that does not read
/// leaves its messages in its inbox.
async fn stream_messages(
    state: Arc<State>,
    session: RequestHandle,
    mut output: Vec<u8>,
    sender: mpsc::Sender<Bytes>,
) {
    let mut text = String::new();
    loop {
        let is_valid = take_events(&mut output, &mut text);
        if !text.is_empty() && sender.send(std::mem::take(&mut text).into()).await.is_err() {
            return;
        }
        if !is_valid || state.shared.node.process.is_draining.load(Relaxed) {
            return;
        }
        match timeout(keep_alive_interval(&state), session.await_pushes(sender.closed())).await {
            Ok(true) => output.extend(session.take().bytes),
            Ok(false) => return,
            Err(_) => text.push_str(":\n\n"),
        }
    }
}

/// Moves the complete pushes from `output` to `text`. Returns false if the stream must end.
fn take_events(output: &mut Vec<u8>, text: &mut String) -> bool {
    let mut rest = &output[..];
    loop {
        match Decoder::new(LIMITS).decode(rest) {
            Ok(None) => break,
            Ok(Some(push)) => {
                rest = &rest[push.bytes.len()..];
                let [.., Item::Bulk(channel), Item::Bulk(message)] =
                    Vec::from_iter(push.items())[..]
                else {
                    text.push_str(": subscribed\n\n");
                    continue;
                };
                text.push_str("data: {\"channel\":");
                write_bytes(channel, text);
                text.push_str(",\"message\":");
                write_bytes(message, text);
                text.push_str("}\n\n");
            }
            Err(_) => {
                text.push_str(TOO_LONG);
                return false;
            }
        }
    }
    *output = rest.to_vec();
    true
}
