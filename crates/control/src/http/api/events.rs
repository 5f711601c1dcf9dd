//! `GET /v1/cluster/events`: a stream of cluster events in server-sent events format.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use ringhold_node::auth::{Permission, Target, User};
use ringhold_wire::resp::table::CommandId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::cluster::SHUTDOWN_POLL_INTERVAL;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, State};
use crate::http::server::body::ResponseBody;
use ringhold_server::status::{EventChunk, map_event};

/// Interval of keep-alive comments on an idle stream. They let both sides detect a dead connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Starts an event stream after the map index in `Last-Event-ID`, or at the current map.
pub(crate) async fn events(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let last = parts.headers.get("last-event-id");
    let after = last.map(|id| id.to_str().ok().and_then(|id| id.parse().ok()));
    let after: Option<u64> = match after {
        Some(None) => {
            let detail = "Last-Event-ID must be a number: the id of the last event received";
            return Err(Problem::new(400, "bad-event-id", detail));
        }
        Some(after) => after,
        None => None,
    };
    let view = state.view()?;
    // An id above the current index comes from an earlier cluster or from a node that is ahead.
    // Send such a client the current map.
    let begin = match after.filter(|&after| after <= view.map.idx.0) {
        Some(after) => EventChunk { text: String::new(), idx: after },
        None => EventChunk { text: map_event(&view.map), idx: view.map.idx.0 },
    };
    // Buffer only one chunk in addition to the one being sent, so a slow client exerts
    // backpressure.
    let (sender, receiver) = mpsc::channel(1);
    let mut notices = 0;
    // Skip earlier notices, which may no longer apply.
    state.shared.status.notices_after(&mut notices);
    let user = Arc::clone(&principal(parts).user);
    drop(tokio::spawn(stream_events(Arc::clone(state), user, begin, notices, sender)));
    Ok(event_stream(receiver))
}

/// Sends events until the client disconnects or the node shuts down. Skips the first `notices`
/// notices.
async fn stream_events(
    state: Arc<State>,
    user: Arc<User>,
    begin: EventChunk,
    mut notices: u64,
    sender: mpsc::Sender<Bytes>,
) {
    let mut pending = begin;
    let may_watch =
        |user: Arc<User>| user.check(Permission::of(CommandId::Info, b""), Target::Nothing).is_ok();
    while state.shared.node.users.current(&user).is_some_and(may_watch) {
        if !pending.text.is_empty() && sender.send(Bytes::from(pending.text)).await.is_err() {
            return;
        }
        pending = state.shared.status.events_after(pending.idx);
        if pending.text.is_empty() {
            let Some(text) = await_event(&state, pending.idx, &mut notices, &sender).await else {
                return;
            };
            pending.text = text;
        }
    }
}

/// Returns an interval that is short enough for the idle timeout not to close a stream.
pub(super) fn keep_alive_interval(state: &State) -> Duration {
    state.shared.idle_timeout().map_or(KEEP_ALIVE_INTERVAL, |it| KEEP_ALIVE_INTERVAL.min(it / 3))
}

/// Waits for a map newer than `idx`, a notice, or the keep-alive interval. Returns the text to
/// send (empty for a new map), or `None` if the stream should end.
async fn await_event(
    state: &State,
    idx: u64,
    notices: &mut u64,
    sender: &mpsc::Sender<Bytes>,
) -> Option<String> {
    let deadline = Instant::now() + keep_alive_interval(state);
    while !state.shared.node.process.is_draining.load(Relaxed) && !sender.is_closed() {
        let text = state.shared.status.notices_after(notices);
        if !text.is_empty() {
            return Some(text);
        }
        let step = deadline.min(Instant::now() + SHUTDOWN_POLL_INTERVAL);
        if timeout_at(step, state.shared.status.await_newer(idx)).await.is_ok() {
            return Some(String::new());
        }
        if step == deadline {
            return Some(":\n\n".to_owned());
        }
    }
    None
}

/// Returns a response whose body is the server-sent events from `receiver`.
pub(super) fn event_stream(receiver: mpsc::Receiver<Bytes>) -> Reply {
    let mut reply = Reply::new(ResponseBody::streamed(receiver));
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    // nginx would otherwise hold the events back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    reply
}
