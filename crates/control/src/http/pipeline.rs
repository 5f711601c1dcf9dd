//! Executes many key requests on one session without waiting for each response, as a worker does
//! for a client that pipelines. The session keeps the requests for each key in order.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use ringhold_node::authorize::http::Principal;
use ringhold_node::dispatch::READ_LEN;
use ringhold_node::session::Session;
use ringhold_request::output::Insert;
use ringhold_wire::http::response::{Decoder, Framing, Head, RequestMethod};

use crate::local_dispatch::{LocalDispatcher, RequestHandle, RequestOutput};

/// Maximum number of reads in flight. This bounds the values that other nodes send after the caller
/// has stopped wanting them.
const READS_MAX: usize = 256;

/// The caller of [`run`]: it supplies numbered requests and receives their responses in order.
pub(super) trait Requests {
    /// Returns the number of requests.
    fn count(&self) -> usize;

    /// Appends request `idx` to `out` as plain HTTP/1.1, or nothing to skip it. It must not be a
    /// `HEAD`. A request that was not executed is encoded again.
    fn encode(&mut self, idx: usize, out: &mut Vec<u8>);

    /// Receives the response to request `idx`, or `None` if its outcome is unknown.
    fn receive(&mut self, idx: usize, response: Option<Response<'_>>);
}

/// The response to one request.
pub(super) struct Response<'a> {
    pub(super) head: Head<'a>,
    /// The body, unless it is `large`.
    small: &'a [u8],
    large: Option<Insert>,
}

impl Response<'_> {
    /// Returns the body. Copies a large value out of the store's pages.
    pub(super) fn body(&self) -> Cow<'_, [u8]> {
        let Some(Insert { value, start, len, .. }) = &self.large else { return self.small.into() };
        let mut body = Vec::with_capacity(*len);
        while body.len() < *len {
            let chunk = value.chunk_at(start + body.len());
            body.extend_from_slice(&chunk[..chunk.len().min(len - body.len())]);
        }
        body.into()
    }
}

/// Executes all requests with the permissions of `sender`.
pub(super) async fn run(
    local: &Arc<LocalDispatcher>,
    sender: &Principal,
    requests: &mut impl Requests,
) {
    let mut next = 0;
    while next < requests.count() {
        let session = local.serve(Session::http_internal().on_behalf_of(sender), [&[], &[]]);
        let mut pipeline = Pipeline::new(session, next);
        pipeline.drive(requests).await;
        next = pipeline.finish(requests);
    }
}

/// The state of one session.
struct Pipeline {
    session: RequestHandle,
    /// Index of the next request to send.
    next: usize,
    /// The index of each unanswered request, and whether it is a read.
    in_flight: VecDeque<(usize, bool)>,
    reads_in_flight: usize,
    /// Output that does not form a whole response yet.
    unread: RequestOutput,
    /// Whether the last response closed the session.
    is_closed: bool,
}

impl Pipeline {
    fn new(session: RequestHandle, next: usize) -> Self {
        let (in_flight, unread) = Default::default();
        Self { session, next, in_flight, reads_in_flight: 0, unread, is_closed: false }
    }

    /// Sends requests and reads responses until none are left or the session closes.
    async fn drive(&mut self, requests: &mut impl Requests) {
        loop {
            let may_send = self.next < requests.count() && self.reads_in_flight < READS_MAX;
            if may_send && self.session.accepts_input() {
                self.send(requests);
            } else if !self.session.advance().await {
                return;
            }
            self.read(requests);
            // Other connections share this thread.
            tokio::task::yield_now().await;
        }
    }

    /// Sends as many whole requests as the session reads at once, or one longer request.
    fn send(&mut self, requests: &mut impl Requests) {
        let mut bytes = Vec::new();
        while self.next < requests.count() && self.reads_in_flight < READS_MAX {
            let start = bytes.len();
            requests.encode(self.next, &mut bytes);
            if bytes.len() > READ_LEN && start > 0 {
                bytes.truncate(start);
                break;
            }
            if bytes.len() > start {
                let is_read = bytes[start..].starts_with(b"GET ");
                self.in_flight.push_back((self.next, is_read));
                self.reads_in_flight += usize::from(is_read);
            }
            self.next += 1;
        }
        self.session.feed(&bytes);
    }

    /// Passes the complete responses to the caller.
    fn read(&mut self, requests: &mut impl Requests) {
        let RequestOutput { bytes, large } = &mut self.unread;
        let new = self.session.take();
        large.extend(new.large.into_iter().map(|(at, insert)| (bytes.len() + at, insert)));
        bytes.extend_from_slice(&new.bytes);
        let mut at = 0;
        while let Ok(Some(head)) = Decoder::new().decode(&bytes[at..], RequestMethod::Other)
            && let Framing::Length(len) = head.framing
        {
            let start = at + head.bytes.len();
            let is_large = large.first().is_some_and(|(place, _)| *place == start);
            let end = if is_large { start } else { start + len };
            let Some(small) = bytes.get(start..end) else { break };
            let Some((idx, is_read)) = self.in_flight.pop_front() else { break };
            self.reads_in_flight -= usize::from(is_read);
            self.is_closed = !head.is_keep_alive;
            let large = is_large.then(|| large.remove(0).1);
            requests.receive(idx, Some(Response { head, small, large }));
            at = end;
        }
        bytes.drain(..at);
        large.iter_mut().for_each(|(place, _)| *place -= at);
    }

    /// Ends the session. Returns the index of the request with which a new session must continue.
    fn finish(self, requests: &mut impl Requests) -> usize {
        // A response closes the session if its request is too large or the node is leaving. The
        // requests after it have not been executed.
        if self.is_closed {
            return self.in_flight.front().map_or(self.next, |(idx, _)| *idx);
        }
        self.in_flight.iter().for_each(|(idx, _)| requests.receive(*idx, None));
        self.next
    }
}
