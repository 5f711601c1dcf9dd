//! The body of a request on its way in, and what becomes of one that is refused before it has come.

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::{Request, Version};

use super::idle_timeout::LINGER_TIME;

/// The most of the body of a refused request that is read and dropped, in bytes: some times what may be on its way, which is a
/// window of 1 MiB.
const DROPPED_LEN_MAX: usize = 4 * 1024 * 1024;

/// The body of a request.
///
/// Over HTTP/2 a body that is dropped before its end has its stream reset at once, behind the answer (RFC 9113, 8.1), and
/// many clients that still send then lose the answer. So what comes of it is dropped here for a while, as a worker does
/// with a connection that it closes.
#[derive(Debug)]
pub(crate) struct Upload {
    /// There until it is dropped.
    body: Option<Incoming>,
    is_stream: bool,
}

impl Upload {
    /// Takes the body out of a request.
    pub(crate) fn of(request: Request<Incoming>) -> (hyper::http::request::Parts, Self) {
        let (parts, body) = request.into_parts();
        let is_stream = parts.version >= Version::HTTP_2;
        (parts, Self { body: Some(body), is_stream })
    }

    /// Its length, as far as that is known.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Incoming::size_hint)
    }

    /// What comes next of it; `None` at its end.
    pub(crate) async fn frame(&mut self) -> Option<hyper::Result<Frame<hyper::body::Bytes>>> {
        self.body.as_mut()?.frame().await
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let is_unread = |body: &Incoming| self.is_stream && !body.is_end_stream();
        if let Some(body) = self.body.take().filter(is_unread) {
            drop(tokio::spawn(tokio::time::timeout(LINGER_TIME, drop_some(body))));
        }
    }
}

/// Reads a body to its end, or to the most that is dropped.
async fn drop_some(mut body: Incoming) {
    let mut left = DROPPED_LEN_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let len = frame.data_ref().map_or(0, hyper::body::Bytes::len);
        let Some(now_left) = left.checked_sub(len) else { return };
        left = now_left;
    }
}
