//! `GET /v1/cluster/events`: a stream of cluster events in server-sent events format.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::cluster::WAIT_STEP;
use crate::cluster::{Piece, map_event};
use crate::http::routes::{Reply, State};
use crate::http::server::body::Answer;

/// Interval of keep-alive comments on an idle stream. They let both sides detect a dead connection.
const BEAT_PERIOD: Duration = Duration::from_secs(10);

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
        let Some(view) = self.shared.board.view() else { return self.no_member() };
        // An id above the current index comes from an earlier cluster or from a node that is ahead.
        // Send such a client the current map.
        let begin = match after.filter(|&after| after <= view.map.idx.0) {
            Some(after) => Piece { text: String::new(), idx: after },
            None => Piece { text: map_event(&view.map), idx: view.map.idx.0 },
        };
        // Buffer only one chunk in addition to the one being sent, so a slow client exerts
        // backpressure.
        let (sender, receiver) = mpsc::channel(1);
        let mut notices = 0;
        // Skip earlier notices, which may no longer apply.
        self.shared.board.notices_after(&mut notices);
        drop(tokio::spawn(Arc::clone(self).tell(begin, notices, sender)));
        let mut reply = Reply::new(Answer::streamed(receiver));
        let headers = reply.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        reply
    }

    /// Sends events until the client disconnects or the node shuts down. Skips the first `notices`
    /// notices.
    async fn tell(self: Arc<Self>, begin: Piece, mut notices: u64, sender: mpsc::Sender<Bytes>) {
        let mut told = begin;
        loop {
            if !told.text.is_empty() && sender.send(Bytes::from(told.text)).await.is_err() {
                return;
            }
            told = self.shared.board.events_after(told.idx);
            if told.text.is_empty() {
                let Some(beat) = self.await_event(told.idx, &mut notices, &sender).await else {
                    return;
                };
                told.text = beat;
            }
        }
    }

    /// Waits for a map newer than `idx`, a notice, or the keep-alive interval. Returns the text to
    /// send (empty for a new map), or `None` if the stream should end.
    async fn await_event(
        &self,
        idx: u64,
        notices: &mut u64,
        sender: &mpsc::Sender<Bytes>,
    ) -> Option<String> {
        // Send keep-alives often enough that the idle timeout does not close the connection.
        let most = self.shared.idle_timeout().map_or(BEAT_PERIOD, |idle| idle / 3);
        let over = Instant::now() + most.min(BEAT_PERIOD);
        while !self.shared.node.process.is_draining.load(Relaxed) && !sender.is_closed() {
            let text = self.shared.board.notices_after(notices);
            if !text.is_empty() {
                return Some(text);
            }
            let step = over.min(Instant::now() + WAIT_STEP);
            if timeout_at(step, self.shared.board.await_newer(idx)).await.is_ok() {
                return Some(String::new());
            }
            if step == over {
                return Some(":\n\n".to_owned());
            }
        }
        None
    }
}
