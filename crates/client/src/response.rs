//! Protocol-independent responses, and why a request can lack one.

use std::sync::Arc;

use bytes::Bytes;
use ringhold_types::entry::Version;
use ringhold_wire::http::response::{Decoder, RequestMethod, ResponseError};

use super::Problem;

/// Maximum response body length in bytes: the largest configurable value plus overhead.
pub const BODY_LEN_MAX: usize = 513 * 1024 * 1024;

/// A complete, decoded response.
#[derive(Debug)]
pub(super) struct DecodedResponse {
    pub(super) response: Response,
    /// Whether the node processes no further requests on this connection.
    pub(super) is_last: bool,
}

/// The reason why a request got no response.
#[derive(Clone, Debug)]
pub(super) enum TransportError {
    /// The node definitely did not process the request.
    NotProcessed(Arc<str>),
    /// The node may have processed the request.
    NoResponse(Arc<str>),
}

/// The reason why a connection closes.
#[derive(Debug)]
pub(super) enum CloseReason {
    /// The node announced the close in its last response and processes no further requests.
    Graceful,
    Failed(Arc<str>),
}

impl CloseReason {
    pub(super) fn unexpected_response() -> Self {
        Self::Failed("the node sent an unexpected response".into())
    }
}

impl From<ResponseError> for CloseReason {
    fn from(error: ResponseError) -> Self {
        Self::Failed(error.to_string().into())
    }
}

impl From<std::io::Error> for CloseReason {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.to_string().into())
    }
}

/// Whether an empty value is a marker that caches the absence of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    No,
    Marked,
    /// The response does not say. [`Op::Entry`](super::request::Op::Entry) resolves it.
    Unclear,
}

/// A response, with an HTTP status regardless of the protocol.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) absence: Absence,
    /// Whether the key is hot, so that any node can serve it. Set only if requested.
    pub(super) is_hot: bool,
    /// The entry's version, if requested.
    pub(super) version: Option<Version>,
    pub(super) body: Bytes,
    /// Rarely used fields. They are boxed because a response is moved several times on its way to
    /// the caller.
    pub(super) extras: Option<Box<ResponseExtras>>,
}

#[derive(Debug, Default)]
pub(super) struct ResponseExtras {
    /// Remaining time to live in milliseconds, if requested. Zero or negative for a stale entry,
    /// and `None` without expiry.
    pub(super) ttl_ms: Option<i64>,
    /// The raw response head, if requested.
    pub(super) head: Vec<u8>,
    /// The error code, in which case the body is the error detail. If empty, the body holds both as
    /// JSON.
    pub(super) code: &'static str,
    /// The error detail, if it is not the body.
    pub(super) detail: Option<&'static str>,
}

impl Response {
    /// Creates an empty response with `status`.
    #[inline]
    pub(super) const fn of(status: u16) -> Self {
        Self {
            status,
            absence: Absence::No,
            is_hot: false,
            version: None,
            body: Bytes::new(),
            extras: None,
        }
    }

    /// Creates an error response with a stable error code.
    pub(super) fn refusal(status: u16, code: &'static str, detail: Bytes) -> Self {
        let extras = Some(Box::new(ResponseExtras { code, ..ResponseExtras::default() }));
        Self { body: detail, extras, ..Self::of(status) }
    }

    /// Creates the error for a read of a string that got a page of a collection.
    pub(super) fn collection() -> Self {
        let detail = Some("the key holds a collection: read it with Client::command");
        let extras = ResponseExtras { code: "wrong-type", detail, ..ResponseExtras::default() };
        Self { extras: Some(Box::new(extras)), ..Self::of(409) }
    }

    /// Sets the remaining time to live, as defined by [`ResponseExtras::ttl_ms`].
    pub(super) fn with_ttl(self, ttl_ms: Option<i64>) -> Self {
        let extras = ttl_ms
            .is_some()
            .then(|| Box::new(ResponseExtras { ttl_ms, ..ResponseExtras::default() }));
        Self { extras, ..self }
    }

    pub(super) fn ttl_ms(&self) -> Option<i64> {
        self.extras.as_ref()?.ttl_ms
    }

    /// Returns the remaining time to live in whole seconds. It is negative for a stale entry.
    pub(super) fn ttl_s(&self) -> Option<i64> {
        Some(self.ttl_ms()?.saturating_sub(1).div_euclid(1000))
    }

    /// Returns the value, or `None` if the key is missing or marked absent.
    pub(super) fn into_value(self) -> Option<Bytes> {
        (self.status == 200 && self.absence != Absence::Marked).then_some(self.body)
    }

    /// Returns the value of a header, if it is present and valid UTF-8.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let extras = self.extras.as_ref()?;
        let head = Decoder::new().decode(&extras.head, RequestMethod::Other).ok().flatten()?;
        head.field(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// Returns the problem details of an error response.
    pub(super) fn problem(&self) -> Problem {
        let code = self.extras.as_ref().map_or("", |extras| extras.code);
        if code.is_empty() {
            return Problem::read(self.status, &self.body);
        }
        let detail = self.extras.as_ref().and_then(|extras| extras.detail);
        let detail =
            detail.map_or_else(|| String::from_utf8_lossy(&self.body).into_owned(), str::to_owned);
        Problem { status: self.status, code: code.to_owned(), detail }
    }
}
