//! Counter increments.

use std::time::Duration;

use super::ensure_success;
use super::request::{Op, Request};
use super::set::Sending;
use super::{Client, ClientError};

/// A pending increment. It runs when awaited. See [`Client::incr`].
#[derive(Debug)]
#[must_use = "the counter is not changed until this is awaited"]
pub struct Incr<'a> {
    pub(super) client: &'a Client,
    pub(super) key: &'a [u8],
    pub(super) by: i64,
    pub(super) initial: i64,
    pub(super) ttl: Option<Duration>,
}

impl Incr<'_> {
    /// Sets the initial value of a missing counter, to which `by` is then added. The default is 0.
    pub const fn initial(mut self, initial: i64) -> Self {
        self.initial = initial;
        self
    }

    /// Sets the time to live of a newly created counter. An existing counter keeps its expiry,
    /// which suits fixed-window rate limits.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    async fn send(self) -> Result<i64, ClientError> {
        let Self { client, key, by, initial, ttl } = self;
        let request = Request::on(&client.path, key, Op::Add { by, initial, ttl });
        let response = ensure_success(client.inner.exchange(&request).await?)?;
        let sum = std::str::from_utf8(&response.body).ok().and_then(|text| text.parse().ok());
        sum.ok_or_else(|| ClientError::Value { why: "the response is not an integer".to_owned() })
    }
}

impl<'a> IntoFuture for Incr<'a> {
    type Output = Result<i64, ClientError>;
    type IntoFuture = Sending<'a, i64>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
