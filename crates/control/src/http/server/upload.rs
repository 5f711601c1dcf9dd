//! Incoming request bodies, and draining the body of a request that is rejected early.

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes, Frame, Incoming, SizeHint};
use hyper::{Request, Version};
use tokio::time::timeout;

use ringhold_server::worker::linger::{UPLOAD_PAUSE_MAX, UPLOAD_TIME_MAX};

/// A request body that is drained when dropped.
///
/// On HTTP/2, dropping an unfinished body resets its stream right after the response (RFC 9113,
/// 8.1), and many clients that are still sending then lose the response. The rest of the body is
/// therefore read and discarded for a while, as a worker does with a connection that it closes.
#[derive(Debug)]
pub(crate) struct Upload {
    /// `None` if the body has been read in advance.
    body: Option<Incoming>,
    buffered: Bytes,
    is_http2: bool,
}

impl Upload {
    /// Splits a request into its head and body.
    pub(crate) fn from_request(request: Request<Incoming>) -> (hyper::http::request::Parts, Self) {
        let (parts, body) = request.into_parts();
        let is_http2 = parts.version >= Version::HTTP_2;
        (parts, Self { body: Some(body), buffered: Bytes::new(), is_http2 })
    }

    /// Presents a body that has been read in advance.
    pub(crate) fn buffered(bytes: Vec<u8>) -> Self {
        Self { body: None, buffered: bytes.into(), is_http2: false }
    }

    /// Returns the known bounds of the body's length.
    pub(crate) fn size_hint(&self) -> SizeHint {
        let buffered = || SizeHint::with_exact(self.buffered.len() as u64);
        self.body.as_ref().map_or_else(buffered, Incoming::size_hint)
    }

    /// Returns the next frame, or `None` at the end of the body.
    pub(crate) async fn frame(&mut self) -> Option<hyper::Result<Frame<Bytes>>> {
        if !self.buffered.is_empty() {
            return Some(Ok(Frame::data(std::mem::take(&mut self.buffered))));
        }
        self.body.as_mut()?.frame().await
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let is_unread = |body: &Incoming| self.is_http2 && !body.is_end_stream();
        if let Some(body) = self.body.take().filter(is_unread) {
            drop(tokio::spawn(timeout(UPLOAD_TIME_MAX, discard_rest(body))));
        }
    }
}

async fn discard_rest(mut body: Incoming) {
    while let Ok(Some(Ok(_))) = timeout(UPLOAD_PAUSE_MAX, body.frame()).await {}
}
