//! Response bodies: buffered bytes, large values sent page by page, and streams.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use ringhold_store::large::Large;
use tokio::sync::mpsc::Receiver;

use super::idle_timeout::Sending;

/// A response body that is either complete from the start or streamed from a channel.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    parts: VecDeque<Part>,
    /// Streamed chunks, sent after `parts`.
    pieces: Option<Receiver<Bytes>>,
    /// Guard that records when the whole response has been consumed.
    sending: Option<Sending>,
}

#[derive(Debug)]
enum Part {
    Bytes(Bytes),
    /// The byte range `at..end` of a large value.
    Large {
        value: Arc<Large>,
        at: usize,
        end: usize,
    },
}

impl Answer {
    /// Creates a body that streams chunks until their sender is dropped.
    pub(crate) fn streamed(pieces: Receiver<Bytes>) -> Self {
        Self { pieces: Some(pieces), ..Self::default() }
    }

    /// Keeps the request counted as in flight until this body and all its frames are dropped.
    pub(crate) fn hold(&mut self, sending: Sending) {
        self.sending = Some(sending);
    }

    /// Appends bytes.
    pub(crate) fn push(&mut self, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        if !bytes.is_empty() {
            self.parts.push_back(Part::Bytes(bytes));
        }
    }

    /// Appends a range of a large value. Its pages stay charged to the store until they are sent.
    pub(crate) fn push_large(&mut self, value: Arc<Large>, start: usize, len: usize) {
        if len > 0 {
            self.parts.push_back(Part::Large { value, at: start, end: start + len });
        }
    }
}

impl From<String> for Answer {
    fn from(text: String) -> Self {
        let mut answer = Self::default();
        answer.push(text);
        answer
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.parts.pop_front() {
            None => match &mut self.pieces {
                None => return Poll::Ready(None),
                Some(pieces) => match ready!(pieces.poll_recv(context)) {
                    None => return Poll::Ready(None),
                    Some(piece) => piece,
                },
            },
            Some(Part::Bytes(bytes)) => bytes,
            Some(Part::Large { value, at, end }) => {
                let chunk = value.chunk_at(at);
                let len = chunk.len().min(end - at);
                let page = Bytes::copy_from_slice(&chunk[..len]);
                if at + len < end {
                    self.parts.push_front(Part::Large { value, at: at + len, end });
                }
                page
            }
        };
        let frame = match &self.sending {
            Some(sending) => sending.part(frame),
            None => frame,
        };
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.parts.is_empty() && self.pieces.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.pieces.is_some() {
            return SizeHint::default();
        }
        let len = self.parts.iter().map(|part| match part {
            Part::Bytes(bytes) => bytes.len(),
            Part::Large { at, end, .. } => end - at,
        });
        SizeHint::with_exact(len.map(|len| len as u64).sum())
    }
}
