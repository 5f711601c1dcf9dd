//! `GET /v1/cluster/events`: what happens in the cluster, for as long as somebody reads it.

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

/// While nothing happens a reader is sent a comment so often: it shows both sides that the other is there.
const BEAT_PERIOD: Duration = Duration::from_secs(10);

impl State {
    /// Begins to tell events: those after the map that the reader saw last, or from now on.
    pub(crate) fn events(self: &Arc<Self>, parts: &Parts) -> Reply {
        let last = parts.headers.get("last-event-id");
        let after = last.map(|id| id.to_str().ok().and_then(|id| id.parse().ok()));
        let after: Option<u64> = match after {
            Some(None) => {
                let detail = "Last-Event-ID is the id of the last event that was read, a number";
                return self.problem(400, "bad-event-id", detail);
            }
            Some(after) => after,
            None => None,
        };
        let Some(view) = self.shared.board.view() else { return self.no_member() };
        // An id that is not reached yet is of a cluster before this one, or of a node that is ahead: who has it is told where we are.
        let begin = match after.filter(|&after| after <= view.map.idx.0) {
            Some(after) => Piece { text: String::new(), idx: after },
            None => Piece { text: map_event(&view.map), idx: view.map.idx.0 },
        };
        // One piece waits beside the one that is being sent: who reads slowly is told more when it has taken that.
        let (sender, receiver) = mpsc::channel(1);
        let mut notices = 0;
        // Those of before may be over.
        self.shared.board.notices_after(&mut notices);
        drop(tokio::spawn(Arc::clone(self).tell(begin, notices, sender)));
        let mut reply = Reply::new(Answer::streamed(receiver));
        let headers = reply.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        reply
    }

    /// Tells events until the reader is gone or the node stops; of notices those after the first `notices`.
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

    /// Waits for a map after that of index `idx`, or a notice, but not for long: what is to be sent then. `None`: nothing any more.
    async fn await_event(
        &self,
        idx: u64,
        notices: &mut u64,
        sender: &mpsc::Sender<Bytes>,
    ) -> Option<String> {
        // Who sends nothing for too long is taken for gone.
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
