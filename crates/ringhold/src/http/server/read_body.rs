//! Reads request bodies, either into buffers under a shared memory budget or directly into store
//! pages.
//!
//! A buffered body reserves memory as it arrives ([`body_budget`](super::body_budget)) and releases
//! it when the buffer is dropped. A request that waits too long for memory gets a retryable error.
//! To keep a client from holding memory indefinitely, a body must not stall and must arrive at the
//! minimum rate that workers require ([`slow_client`](crate::worker::slow_client)).
//!
//! A value, or data appended or prepended to one, moves to store pages as soon as it is long enough
//! for them, whether or not its length is known in advance. Only a short prefix is buffered before
//! that.

use std::time::Duration;

use hyper::body::Bytes;
use hyper::http::request::Parts;
use ringhold_node::authorize::http::{is_disabled, namespace_of};
use ringhold_node::commands::http::overloaded;
use ringhold_node::connection::large_value::{Body, STREAMED_LEN_MIN, is_streamed_locally};
use ringhold_shard::Key;
use ringhold_wire::http::decode::Decoder;
use tokio::time::Instant;

use super::body_budget::Reservation;
use super::upload::Upload;
use crate::http::access::principal;
use crate::http::idempotency::IdempotencyKey;
use crate::http::local_dispatch::plain_head;
use crate::http::problem::Problem;
use crate::http::routes::State;
use crate::worker::slow_client::time_max;

/// The received body of a key request.
#[derive(Debug)]
pub(crate) enum ReceivedBody<'s> {
    /// A buffered body: a short value, or data that is not a value.
    Bytes(BufferedBody<'s>),
    /// A value in store pages, or one for which the store had no memory.
    Pages(Body),
}

/// A complete body in memory.
#[derive(Debug)]
pub(crate) struct BufferedBody<'s> {
    pub(crate) bytes: Vec<u8>,
    /// The body's reservation in the shared budget.
    _reservation: Reservation<'s>,
}

impl BufferedBody<'_> {
    /// Releases the reservation, so that a handler can read the body under its own limit.
    pub(crate) fn into_upload(self) -> Upload {
        Upload::buffered(self.bytes)
    }
}

/// The reason why a body could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyError {
    /// The node is shutting down.
    Stopping,
    /// Other bodies have exhausted the shared budget.
    OverBudget,
    /// The body exceeds the size limit.
    TooLong,
    /// The body stalled or arrived below the minimum rate.
    TooSlow,
    /// The client aborted the body, or its chunks are malformed.
    Aborted,
}

impl BodyError {
    /// Builds the problem for a body that could not be read. `code` and `detail` are used if
    /// the body is too long.
    pub(crate) fn problem(self, code: &'static str, detail: &str) -> Problem {
        match self {
            Self::Stopping => Problem::new(503, "stopping", "the node is shutting down"),
            Self::OverBudget => overloaded().into(),
            Self::TooLong => Problem::new(413, code, detail),
            Self::TooSlow => Problem::new(
                408,
                "body-too-slow",
                "timed out reading the body: send it without pauses",
            ),
            Self::Aborted => Problem::new(
                400,
                "body-broken-off",
                "the body is truncated or its chunks are malformed",
            ),
        }
    }
}

impl State {
    /// Reads a body of at most `len_max` bytes into memory.
    ///
    /// # Errors
    ///
    /// See the variants of [`BodyError`].
    pub(crate) async fn read_buffered(
        &self,
        body: Upload,
        len_max: usize,
    ) -> Result<BufferedBody<'_>, BodyError> {
        let hint = body.size_hint();
        if hint.lower() > u64::try_from(len_max).unwrap_or(u64::MAX) {
            return Err(BodyError::TooLong);
        }
        let mut reader = BodyReader::new(body, len_max, self.shared.stall_timeout);
        let (mut bytes, mut reservation) = (Vec::new(), self.body_budget.reserve());
        while let Some(data) = reader.next().await? {
            reader.reserve(&mut reservation).await?;
            bytes.extend_from_slice(&data);
        }
        Ok(BufferedBody { bytes, _reservation: reservation })
    }

    /// Reads the body of a key request, at most `len_max` bytes. Large values go directly into
    /// store pages.
    ///
    /// # Errors
    ///
    /// See the variants of [`BodyError`].
    pub(crate) async fn receive(
        &self,
        parts: &Parts,
        body: Upload,
        len_max: usize,
    ) -> Result<ReceivedBody<'_>, BodyError> {
        let hint = body.size_hint();
        let len = hint.exact().and_then(|len| usize::try_from(len).ok());
        let is_short = len.is_some_and(|len| len < STREAMED_LEN_MIN);
        // The fingerprint of an idempotent request covers its body.
        let is_buffered = is_short || parts.extensions.get::<IdempotencyKey>().is_some();
        let head = if is_buffered { Vec::new() } else { plain_head(parts, 0) };
        let request = Decoder::new().decode(&head).ok().flatten();
        // Allocating pages for a refused write would evict the entries of others.
        let is_permitted = |it| principal(parts).user.check_request(it, &self.shared.node).is_ok();
        let with_value =
            request.as_ref().filter(|request| request.method.has_value() && is_permitted(*request));
        let with_value = with_value.filter(|it| !is_disabled(it.method, &self.shared.node));
        let key = with_value.and_then(|request| {
            let namespace = namespace_of(request, &self.shared.node)?;
            let at = self.shared.node.locate(namespace, &request.key);
            Some(Key { namespace, bytes: &request.key, at })
        });
        let shards = &self.shared.shards;
        let Some(key) = key.filter(|key| is_streamed_locally(shards, key.at.slot, false)) else {
            return self.read_buffered(body, len_max).await.map(ReceivedBody::Bytes);
        };
        if hint.lower() > u64::try_from(len_max).unwrap_or(u64::MAX) {
            return Err(BodyError::TooLong);
        }
        let mut reader = BodyReader::new(body, len_max, self.shared.stall_timeout);
        let (mut bytes, mut reservation) = (Vec::new(), self.body_budget.reserve());
        let next = loop {
            match reader.next().await? {
                None => {
                    return Ok(ReceivedBody::Bytes(BufferedBody {
                        bytes,
                        _reservation: reservation,
                    }));
                }
                Some(data) if bytes.len() + data.len() < STREAMED_LEN_MIN => {
                    reader.reserve(&mut reservation).await?;
                    bytes.extend_from_slice(&data);
                }
                Some(data) => break data,
            }
        };
        let mut pages = Body::begin(shards, key, len, self.now());
        let mut has_memory = pages.write(shards, &bytes, self.now());
        drop((bytes, reservation));
        has_memory = has_memory && pages.write(shards, &next, self.now());
        // If the store is out of memory, keep reading and discard the rest. A client that sends
        // without reading would lose a response sent in the middle of the body.
        while let Some(data) = reader.next().await? {
            has_memory = has_memory && pages.write(shards, &data, self.now());
        }
        Ok(ReceivedBody::Pages(pages))
    }
}

/// Reads a body while enforcing its size limit and minimum rate.
struct BodyReader {
    body: Upload,
    began: Instant,
    /// Time at which the last bytes arrived.
    last_read: Instant,
    /// Number of bytes received.
    len: usize,
    len_max: usize,
    stall_timeout: Duration,
}

impl BodyReader {
    /// Creates a reader and starts its timeouts.
    fn new(body: Upload, len_max: usize, stall_timeout: Duration) -> Self {
        let now = Instant::now();
        Self { body, began: now, last_read: now, len: 0, len_max, stall_timeout }
    }

    /// Grows `reservation` to cover the bytes received. Time spent waiting for memory does not
    /// count against the client.
    async fn reserve(&mut self, reservation: &mut Reservation<'_>) -> Result<(), BodyError> {
        let before = Instant::now();
        reservation.grow(self.len, self.stall_timeout).await?;
        let waited = before.elapsed();
        (self.began, self.last_read) = (self.began + waited, self.last_read + waited);
        Ok(())
    }

    /// Returns the next bytes, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        loop {
            let until = self.began + time_max(self.len, self.stall_timeout);
            let until = until.min(self.last_read + self.stall_timeout);
            let next = tokio::time::timeout_at(until, self.body.frame()).await;
            let frame = match next.map_err(|_| BodyError::TooSlow)? {
                None => return Ok(None),
                Some(frame) => frame.map_err(|_| BodyError::Aborted)?,
            };
            // Frames other than data are trailers, which are ignored.
            let Ok(data) = frame.into_data() else { continue };
            if data.len() > self.len_max - self.len {
                return Err(BodyError::TooLong);
            }
            (self.len, self.last_read) = (self.len + data.len(), Instant::now());
            return Ok(Some(data));
        }
    }
}
