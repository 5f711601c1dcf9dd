//! Reads request bodies, either into buffers under a shared memory budget or directly into store
//! pages.
//!
//! A buffered body reserves memory as it arrives ([`body_budget`](super::body_budget)) and releases
//! it when the buffer is dropped. A request that waits too long for memory gets a retryable error.
//! To keep a client from holding memory indefinitely, a body must not stall and must arrive at the
//! minimum rate that workers require ([`slow_client`](ringhold_server::worker::slow_client)). It
//! may stall only briefly while other bodies [lack its memory](ringhold_request::shortage).
//!
//! A value, or data appended or prepended to one, moves to store pages as soon as it is long enough
//! for them, whether or not its length is known in advance. Only a short prefix is buffered before
//! that. If other uploads have taken the pages, the value is buffered after all.

use std::time::Duration;

use hyper::body::Bytes;
use hyper::http::request::Parts;
use ringhold_node::authorize::http::{is_disabled, namespace_of};
use ringhold_node::commands::http::overloaded;
use ringhold_node::connection::large_value::{Body, STREAMED_LEN_MIN, is_streamed_locally};
use ringhold_request::shortage::STALL_TIME_MIN;
use ringhold_shard::Key;
use ringhold_wire::http::decode::Decoder;
use tokio::time::{Instant, timeout_at};

use super::body_budget::Reservation;
use super::upload::Upload;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::idempotency::IdempotencyKey;
use crate::http::key_dispatch::plain_head;
use crate::http::routes::State;
use ringhold_server::worker::slow_client::time_max;

/// Interval at which a stalled body checks whether others need its memory.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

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
        BodyReader::new(body, len_max, self)?.buffer_rest(Vec::new()).await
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
        let len = body.size_hint().exact().and_then(|len| usize::try_from(len).ok());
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
        let mut reader = BodyReader::new(body, len_max, self)?;
        let (mut bytes, mut reservation) = (Vec::new(), self.body_budget.reserve());
        while bytes.len() < STREAMED_LEN_MIN {
            reader.reserve(&mut reservation).await?;
            let Some(data) = reader.next().await? else {
                return Ok(ReceivedBody::Bytes(BufferedBody { bytes, _reservation: reservation }));
            };
            bytes.extend_from_slice(&data);
        }
        drop(reservation);
        let mut pages = Body::begin(shards, key, len, self.now());
        let mut next = Some(Bytes::from(bytes));
        reader.is_streamed = true;
        // If the store is out of memory, keep reading and discard the rest. A client that sends
        // without reading would lose a response sent in the middle of the body.
        while let Some(data) = next {
            if !pages.write(shards, &data, self.now()) {
                let mut bytes = pages.into_bytes();
                bytes.extend_from_slice(&data);
                return reader.buffer_rest(bytes).await.map(ReceivedBody::Bytes);
            }
            drop(data);
            next = reader.next().await?;
        }
        Ok(ReceivedBody::Pages(pages))
    }
}

/// Reads a body while enforcing its size limit and minimum rate.
struct BodyReader<'s> {
    state: &'s State,
    body: Upload,
    began: Instant,
    /// Time at which the last bytes arrived.
    last_read: Instant,
    /// Number of bytes received.
    len: usize,
    len_max: usize,
    /// Whether those bytes are in the store's pages.
    is_streamed: bool,
}

impl<'s> BodyReader<'s> {
    /// Creates a reader and starts its timeouts, unless the body is known to be too long.
    fn new(body: Upload, len_max: usize, state: &'s State) -> Result<Self, BodyError> {
        if body.size_hint().lower() > u64::try_from(len_max).unwrap_or(u64::MAX) {
            return Err(BodyError::TooLong);
        }
        let now = Instant::now();
        Ok(Self { state, body, began: now, last_read: now, len: 0, len_max, is_streamed: false })
    }

    /// Appends the rest of the body to the `bytes` received so far.
    async fn buffer_rest(mut self, mut bytes: Vec<u8>) -> Result<BufferedBody<'s>, BodyError> {
        self.is_streamed = false;
        let mut reservation = self.state.body_budget.reserve();
        self.reserve(&mut reservation).await?;
        while let Some(data) = self.next().await? {
            self.reserve(&mut reservation).await?;
            bytes.extend_from_slice(&data);
        }
        Ok(BufferedBody { bytes, _reservation: reservation })
    }

    /// Grows `reservation` to cover the bytes received. Time spent waiting for memory does not
    /// count against the client.
    async fn reserve(&mut self, reservation: &mut Reservation<'_>) -> Result<(), BodyError> {
        let before = Instant::now();
        reservation.grow(self.len, self.state.shared.stall_timeout).await?;
        let waited = before.elapsed();
        (self.began, self.last_read) = (self.began + waited, self.last_read + waited);
        Ok(())
    }

    /// Returns the next bytes, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        let shared = &self.state.shared;
        let upload_shortage = &shared.node.buffer_budget.upload_shortage;
        let mut seen_count = 0;
        upload_shortage.poll(&mut seen_count);
        let until = self.began + time_max(self.len, shared.stall_timeout);
        let until = until.min(self.last_read + shared.stall_timeout);
        let mut check_at = self.last_read + STALL_TIME_MIN;
        loop {
            let Ok(next) = timeout_at(until.min(check_at), self.body.frame()).await else {
                let is_in_the_way = match self.is_streamed {
                    true => upload_shortage.poll(&mut seen_count),
                    false => self.len > 0 && self.state.body_budget.has_waiters(),
                };
                let (patience, idle_time) =
                    (&shared.node.buffer_budget.patience, self.last_read.elapsed());
                if is_in_the_way && patience.give_up(idle_time, self.state.now().instant)
                    || check_at >= until
                {
                    return Err(BodyError::TooSlow);
                }
                check_at = Instant::now() + SHORTAGE_CHECK_INTERVAL;
                continue;
            };
            let Some(frame) = next else { return Ok(None) };
            // Frames other than data are trailers, which are ignored.
            let Ok(data) = frame.map_err(|_| BodyError::Aborted)?.into_data() else { continue };
            if data.len() > self.len_max - self.len {
                return Err(BodyError::TooLong);
            }
            (self.len, self.last_read) = (self.len + data.len(), Instant::now());
            return Ok(Some(data));
        }
    }
}
