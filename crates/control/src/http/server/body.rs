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

use super::idle_timeout::ResponseGuard;

/// A response body that is either complete from the start or streamed from a channel.
#[derive(Debug, Default)]
pub(crate) struct ResponseBody {
    parts: VecDeque<Chunk>,
    /// Streamed chunks, sent after `parts`.
    stream: Option<Receiver<Bytes>>,
    /// Guard that records when the whole response has been consumed.
    sending: Option<ResponseGuard>,
}

#[derive(Debug)]
enum Chunk {
    Bytes(Bytes),
    /// The byte range `at..end` of a large value.
    Large {
        value: Arc<Large>,
        at: usize,
        end: usize,
    },
}

impl ResponseBody {
    /// Creates a body that streams chunks until their sender is dropped.
    pub(crate) fn streamed(stream: Receiver<Bytes>) -> Self {
        Self { stream: Some(stream), ..Self::default() }
    }

    /// Keeps the request counted as in flight until this body and all its frames are dropped.
    pub(crate) fn set_guard(&mut self, sending: ResponseGuard) {
        self.sending = Some(sending);
    }

    /// Appends bytes.
    pub(crate) fn push(&mut self, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        if !bytes.is_empty() {
            self.parts.push_back(Chunk::Bytes(bytes));
        }
    }

    /// Returns the bytes of a body that is empty or was built with one [`Self::push`].
    pub(crate) fn as_bytes(&self) -> Option<&[u8]> {
        match (self.parts.front(), self.parts.len(), &self.stream) {
            (None, _, None) => Some(&[]),
            (Some(Chunk::Bytes(bytes)), 1, None) => Some(bytes),
            _ => None,
        }
    }

    /// Appends a range of a large value. Its pages stay charged to the store until they are sent.
    pub(crate) fn push_large(&mut self, value: Arc<Large>, start: usize, len: usize) {
        if len > 0 {
            self.parts.push_back(Chunk::Large { value, at: start, end: start + len });
        }
    }
}

impl From<String> for ResponseBody {
    fn from(text: String) -> Self {
        let mut body = Self::default();
        body.push(text);
        body
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.parts.pop_front() {
            None => match &mut self.stream {
                None => return Poll::Ready(None),
                Some(stream) => match ready!(stream.poll_recv(context)) {
                    None => return Poll::Ready(None),
                    Some(piece) => piece,
                },
            },
            Some(Chunk::Bytes(bytes)) => bytes,
            Some(Chunk::Large { value, at, end }) => {
                let chunk = value.chunk_at(at);
                let len = chunk.len().min(end - at);
                let page = Bytes::copy_from_slice(&chunk[..len]);
                if at + len < end {
                    self.parts.push_front(Chunk::Large { value, at: at + len, end });
                }
                page
            }
        };
        let frame = match &self.sending {
            Some(sending) => sending.wrap(frame),
            None => frame,
        };
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.parts.is_empty() && self.stream.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.stream.is_some() {
            return SizeHint::default();
        }
        let len = self.parts.iter().map(|part| match part {
            Chunk::Bytes(bytes) => bytes.len(),
            Chunk::Large { at, end, .. } => end - at,
        });
        SizeHint::with_exact(len.map(|len| len as u64).sum())
    }
}
