//! `GET /v1/cluster/events`: a stream of cluster events in server-sent events format.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use ringhold_node::auth::{Permission, Target, User};
use ringhold_wire::resp::table::CommandId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::cluster::SHUTDOWN_POLL_INTERVAL;
use crate::cluster::{EventChunk, map_event};
use crate::http::access::principal;
use crate::http::routes::{Reply, State};
use crate::http::server::body::ResponseBody;

/// Interval of keep-alive comments on an idle stream. They let both sides detect a dead connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

impl State {
    /// Starts an event stream after the map index in `Last-Event-ID`, or at the current map.
    pub(crate) fn events(self: &Arc<Self>, parts: &Parts) -> Reply {
        let last = parts.headers.get("last-event-id");
        let after = last.map(|id| id.to_str().ok().and_then(|id| id.parse().ok()));
        let after: Option<u64> = match after {
            Some(None) => {
                let detail = "Last-Event-ID must be a number: the id of the last event received";
                return self.problem(400, "bad-event-id", detail);
            }
            Some(after) => after,
            None => None,
        };
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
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
        self.shared.status.notices_after(&mut notices);
        let user = Arc::clone(&principal(parts).user);
        drop(tokio::spawn(Arc::clone(self).stream_events(user, begin, notices, sender)));
        event_stream(receiver)
    }

    /// Sends events until the client disconnects or the node shuts down. Skips the first `notices`
    /// notices.
    async fn stream_events(
        self: Arc<Self>,
        user: Arc<User>,
        begin: EventChunk,
        mut notices: u64,
        sender: mpsc::Sender<Bytes>,
    ) {
        let mut pending = begin;
        let may_watch = |user: Arc<User>| {
            user.check(Permission::of(CommandId::Info, b""), Target::Nothing).is_ok()
        };
        while self.shared.node.users.current(&user).is_some_and(may_watch) {
            if !pending.text.is_empty() && sender.send(Bytes::from(pending.text)).await.is_err() {
                return;
            }
            pending = self.shared.status.events_after(pending.idx);
            if pending.text.is_empty() {
                let Some(text) = self.await_event(pending.idx, &mut notices, &sender).await else {
                    return;
                };
                pending.text = text;
            }
        }
    }

    /// Returns an interval that is short enough for the idle timeout not to close a stream.
    pub(super) fn keep_alive_interval(&self) -> Duration {
        self.shared.idle_timeout().map_or(KEEP_ALIVE_INTERVAL, |it| KEEP_ALIVE_INTERVAL.min(it / 3))
    }

    /// Waits for a map newer than `idx`, a notice, or the keep-alive interval. Returns the text to
    /// send (empty for a new map), or `None` if the stream should end.
    async fn await_event(
        &self,
        idx: u64,
        notices: &mut u64,
        sender: &mpsc::Sender<Bytes>,
    ) -> Option<String> {
        let deadline = Instant::now() + self.keep_alive_interval();
        while !self.shared.node.process.is_draining.load(Relaxed) && !sender.is_closed() {
            let text = self.shared.status.notices_after(notices);
            if !text.is_empty() {
                return Some(text);
            }
            let step = deadline.min(Instant::now() + SHUTDOWN_POLL_INTERVAL);
            if timeout_at(step, self.shared.status.await_newer(idx)).await.is_ok() {
                return Some(String::new());
            }
            if step == deadline {
                return Some(":\n\n".to_owned());
            }
        }
        None
    }
}

/// Returns a response whose body is the server-sent events from `receiver`.
pub(super) fn event_stream(receiver: mpsc::Receiver<Bytes>) -> Reply {
    let mut reply = Reply::new(ResponseBody::streamed(receiver));
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would otherwise hold the events back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    reply
}
