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
use ringhold_node::commands::http::{crowded, namespace_of};
use ringhold_node::session::large_value::{Body, STREAMED_LEN_MIN, is_received_here};
use ringhold_node::shard::Key;
use ringhold_wire::http::decode::{Decoder, Refusal};
use tokio::time::Instant;

use super::body_budget::Share;
use super::upload::Upload;
use crate::http::local_dispatch::plain_head;
use crate::http::routes::{Reply, State};
use crate::worker::slow_client::time_max;

/// The received body of a key request.
#[derive(Debug)]
pub(crate) enum Received<'s> {
    /// A buffered body: a short value, or data that is not a value.
    Bytes(Gathered<'s>),
    /// A value in store pages, or one for which the store had no memory.
    Pages(Body),
}

/// A complete body in memory.
#[derive(Debug)]
pub(crate) struct Gathered<'s> {
    pub(crate) bytes: Vec<u8>,
    /// The body's reservation in the shared budget.
    _share: Share<'s>,
}

/// The reason why a body could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GatherError {
    /// The node is shutting down.
    Stopping,
    /// Other bodies have exhausted the shared budget.
    Crowded,
    /// The body exceeds the size limit.
    TooLong,
    /// The body stalled or arrived below the minimum rate.
    TooSlow,
    /// The client aborted the body, or its chunks are malformed.
    Broken,
}

impl State {
    /// Reads a body of at most `len_max` bytes into memory.
    ///
    /// # Errors
    ///
    /// See the variants of [`GatherError`].
    pub(crate) async fn gather(
        &self,
        body: Upload,
        len_max: usize,
    ) -> Result<Gathered<'_>, GatherError> {
        let hint = body.size_hint();
        if hint.lower() > u64::try_from(len_max).unwrap_or(u64::MAX) {
            return Err(GatherError::TooLong);
        }
        let mut coming = Coming::new(body, len_max, self.shared.stall_timeout);
        let (mut bytes, mut share) = (Vec::new(), self.bodies.share());
        while let Some(data) = coming.next().await? {
            coming.take_share(&mut share).await?;
            bytes.extend_from_slice(&data);
        }
        Ok(Gathered { bytes, _share: share })
    }

    /// Reads the body of a key request, at most `len_max` bytes. Large values go directly into
    /// store pages.
    ///
    /// # Errors
    ///
    /// See the variants of [`GatherError`].
    pub(crate) async fn receive(
        &self,
        parts: &Parts,
        body: Upload,
        len_max: usize,
    ) -> Result<Received<'_>, GatherError> {
        let hint = body.size_hint();
        let len = hint.exact().and_then(|len| usize::try_from(len).ok());
        let is_short = len.is_some_and(|len| len < STREAMED_LEN_MIN);
        let head = if is_short { Vec::new() } else { plain_head(parts, 0) };
        let request = Decoder::new().decode(&head).ok().flatten();
        let bringing = request.as_ref().filter(|request| request.method.brings_value());
        let key = bringing.and_then(|request| {
            let namespace = namespace_of(request, &self.shared.node)?;
            let at = self.shared.node.hash_seed.key(&request.key);
            Some(Key { namespace, bytes: &request.key, at })
        });
        let cells = &self.shared.shards;
        let Some(key) = key.filter(|key| is_received_here(cells, key.at.slot, false)) else {
            return self.gather(body, len_max).await.map(Received::Bytes);
        };
        if hint.lower() > u64::try_from(len_max).unwrap_or(u64::MAX) {
            return Err(GatherError::TooLong);
        }
        let mut coming = Coming::new(body, len_max, self.shared.stall_timeout);
        let (mut bytes, mut share) = (Vec::new(), self.bodies.share());
        let next = loop {
            match coming.next().await? {
                None => return Ok(Received::Bytes(Gathered { bytes, _share: share })),
                Some(data) if bytes.len() + data.len() < STREAMED_LEN_MIN => {
                    coming.take_share(&mut share).await?;
                    bytes.extend_from_slice(&data);
                }
                Some(data) => break data,
            }
        };
        let mut pages = Body::begin(cells, key, len, self.now());
        let mut has_room = pages.write(cells, &bytes, self.now());
        drop((bytes, share));
        has_room = has_room && pages.write(cells, &next, self.now());
        // If the store is out of memory, keep reading and discard the rest. A client that sends
        // without reading would lose a response sent in the middle of the body.
        while let Some(data) = coming.next().await? {
            has_room = has_room && pages.write(cells, &data, self.now());
        }
        Ok(Received::Pages(pages))
    }

    /// Builds the error response for a body that could not be read. `code` and `detail` are used if
    /// the body is too long.
    pub(crate) fn not_gathered(&self, error: GatherError, code: &str, detail: &str) -> Reply {
        match error {
            GatherError::Stopping => self.problem(503, "stopping", "the node is shutting down"),
            GatherError::Crowded => {
                let Refusal { status, code, detail, .. } = crowded();
                self.problem(status, code, detail)
            }
            GatherError::TooLong => self.problem(413, code, detail),
            GatherError::TooSlow => self.problem(
                408,
                "body-too-slow",
                "timed out reading the body: send it without pauses",
            ),
            GatherError::Broken => self.problem(
                400,
                "body-broken-off",
                "the body is truncated or its chunks are malformed",
            ),
        }
    }
}

/// Reads a body while enforcing its size limit and minimum rate.
struct Coming {
    body: Upload,
    began: Instant,
    /// Time at which the last bytes arrived.
    moved: Instant,
    /// Number of bytes received.
    len: usize,
    len_max: usize,
    patience: Duration,
}

impl Coming {
    /// Creates a reader and starts its timeouts.
    fn new(body: Upload, len_max: usize, patience: Duration) -> Self {
        let now = Instant::now();
        Self { body, began: now, moved: now, len: 0, len_max, patience }
    }

    /// Grows `share` to cover the bytes received. Time spent waiting for memory does not count
    /// against the client.
    async fn take_share(&mut self, share: &mut Share<'_>) -> Result<(), GatherError> {
        let before = Instant::now();
        share.grow(self.len, self.patience).await?;
        let waited = before.elapsed();
        (self.began, self.moved) = (self.began + waited, self.moved + waited);
        Ok(())
    }

    /// Returns the next bytes, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, GatherError> {
        loop {
            let until = self.began + time_max(self.len, self.patience);
            let until = until.min(self.moved + self.patience);
            let next = tokio::time::timeout_at(until, self.body.frame()).await;
            let frame = match next.map_err(|_| GatherError::TooSlow)? {
                None => return Ok(None),
                Some(frame) => frame.map_err(|_| GatherError::Broken)?,
            };
            // Frames other than data are trailers, which are ignored.
            let Ok(data) = frame.into_data() else { continue };
            if data.len() > self.len_max - self.len {
                return Err(GatherError::TooLong);
            }
            (self.len, self.moved) = (self.len + data.len(), Instant::now());
            return Ok(Some(data));
        }
    }
}
