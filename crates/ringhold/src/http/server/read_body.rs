//! The bodies of requests: gathered in memory, of which all together have a part, or received into the store's pages.
//!
//! A body takes its share of the memory as it comes ([`shares`](super::body_budget)), and gives it back with the bytes; who would
//! wait for more too long is told to come again. So that nobody keeps it, a body may not stand still, and has to come as fast as a worker asks of a
//! request ([`pace`](crate::worker::slow_client)). A value, or what is added to one, goes into pages as soon as it is long enough for them, whether
//! or not its length is known; what is gathered of it before that is short.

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

/// The value of a request on a key.
#[derive(Debug)]
pub(crate) enum Received<'s> {
    /// It is short, or no value.
    Bytes(Gathered<'s>),
    /// It is in the store's pages, or there is no room for it.
    Pages(Body),
}

/// A body that has come whole.
#[derive(Debug)]
pub(crate) struct Gathered<'s> {
    pub(crate) bytes: Vec<u8>,
    /// Its share of the memory of all bodies.
    _share: Share<'s>,
}

/// Why a body was not gathered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GatherError {
    /// The node stops.
    Stopping,
    /// The bodies of others take all memory that there is for them.
    Crowded,
    /// It is over the limit.
    TooLong,
    /// It comes too slowly.
    TooSlow,
    /// Its sender has broken it off.
    Broken,
}

impl State {
    /// Gathers a body of at most `len_max` bytes.
    ///
    /// # Errors
    ///
    /// [`GatherError`], see its variants.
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

    /// Receives the body of a request on a key, of at most `len_max` bytes.
    ///
    /// # Errors
    ///
    /// [`GatherError`], see its variants.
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
        // What finds no room is dropped as it comes: who sends without reading would lose an answer in the middle.
        while let Some(data) = coming.next().await? {
            has_room = has_room && pages.write(cells, &data, self.now());
        }
        Ok(Received::Pages(pages))
    }

    /// What to answer when a body was not gathered; the code and the detail are those of one that is too long.
    pub(crate) fn not_gathered(&self, error: GatherError, code: &str, detail: &str) -> Reply {
        match error {
            GatherError::Stopping => self.problem(503, "stopping", "the node stops"),
            GatherError::Crowded => {
                let Refusal { status, code, detail, .. } = crowded();
                self.problem(status, code, detail)
            }
            GatherError::TooLong => self.problem(413, code, detail),
            GatherError::TooSlow => {
                self.problem(408, "body-too-slow", "the body comes too slowly: send it at once")
            }
            GatherError::Broken => self.problem(
                400,
                "body-broken-off",
                "the body broke off, or its chunks are malformed",
            ),
        }
    }
}

/// A body that comes in.
struct Coming {
    body: Upload,
    began: Instant,
    /// When its last bytes came.
    moved: Instant,
    /// The bytes of it that have come.
    len: usize,
    len_max: usize,
    patience: Duration,
}

impl Coming {
    /// A body whose time begins now.
    fn new(body: Upload, len_max: usize, patience: Duration) -> Self {
        let now = Instant::now();
        Self { body, began: now, moved: now, len: 0, len_max, patience }
    }

    /// Makes `share` that of what has come. How long that takes is not its sender's matter.
    async fn take_share(&mut self, share: &mut Share<'_>) -> Result<(), GatherError> {
        let before = Instant::now();
        share.grow(self.len, self.patience).await?;
        let waited = before.elapsed();
        (self.began, self.moved) = (self.began + waited, self.moved + waited);
        Ok(())
    }

    /// Its next bytes; `None` at its end.
    async fn next(&mut self) -> Result<Option<Bytes>, GatherError> {
        loop {
            let until = self.began + time_max(self.len, self.patience);
            let until = until.min(self.moved + self.patience);
            let next = tokio::time::timeout_at(until, self.body.frame()).await;
            let frame = match next.map_err(|_| GatherError::TooSlow)? {
                None => return Ok(None),
                Some(frame) => frame.map_err(|_| GatherError::Broken)?,
            };
            // What is no data are trailers, which say nothing here.
            let Ok(data) = frame.into_data() else { continue };
            if data.len() > self.len_max - self.len {
                return Err(GatherError::TooLong);
            }
            (self.len, self.moved) = (self.len + data.len(), Instant::now());
            return Ok(Some(data));
        }
    }
}
