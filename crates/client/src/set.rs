//! The builder for writes.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use ringhold_types::entry::Version;

use super::request::{Condition, Op, Put, Request};
use super::{Client, ClientError, refused};

/// Marks a [`Set`] as unconditional.
#[derive(Debug)]
pub enum Always {}

/// Marks a [`Set`] as conditional.
#[derive(Debug)]
pub enum Conditional {}

/// A pending write. It runs when awaited. See [`Client::set`].
#[derive(Debug)]
#[must_use = "nothing is stored until this is awaited"]
pub struct Set<'a, If = Always> {
    pub(super) client: &'a Client,
    pub(super) key: &'a [u8],
    pub(super) value: Result<Cow<'a, [u8]>, ClientError>,
    pub(super) ttl: Option<Duration>,
    pub(super) stale_for: Option<Duration>,
    pub(super) condition: Condition,
    pub(super) has: PhantomData<fn(If)>,
}

impl<'a> Set<'a> {
    /// Stores the value only if the key does not exist. Otherwise the result is `None`.
    pub fn if_absent(self) -> Set<'a, Conditional> {
        self.with(Condition::Absent)
    }

    /// Stores the value only if the key exists. Otherwise the result is `None`.
    pub fn if_present(self) -> Set<'a, Conditional> {
        self.with(Condition::Present)
    }

    /// Stores the value only if the key still has `version`, as returned by [`Client::entry`]
    /// (compare-and-swap). Otherwise the result is `None`.
    pub fn if_version(self, version: Version) -> Set<'a, Conditional> {
        self.with(Condition::Version(version))
    }

    fn with(self, condition: Condition) -> Set<'a, Conditional> {
        let Self { client, key, value, ttl, stale_for, .. } = self;
        Set { client, key, value, ttl, stale_for, condition, has: PhantomData }
    }
}

impl<If> Set<'_, If> {
    /// Sets the time to live, with millisecond precision. The default is the namespace's default
    /// TTL, or no expiry if it has none.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Keeps the entry readable as stale for this long after its time to live ends.
    pub const fn stale_for(mut self, stale_for: Duration) -> Self {
        self.stale_for = Some(stale_for);
        self
    }

    /// Sends the write. Returns the new version, or `None` if the condition did not hold.
    async fn send(self) -> Result<Option<Version>, ClientError> {
        let Self { client, key, value, ttl, stale_for, condition, .. } = self;
        let value = value?;
        let (is_version_wanted, fields) = (true, "");
        let put = Put { value: &value, ttl, stale_for, condition, is_version_wanted, fields };
        let request = Request::on(&client.path, key, Op::Put(put));
        let response = client.inner.exchange(&request).await?;
        match response.status {
            200..=299 => Ok(Some(response.version.unwrap_or_default())),
            412 => Ok(None),
            _ => Err(refused(&response)),
        }
    }
}

/// The boxed future of a request builder.
pub(super) type Sending<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send + 'a>>;

impl<'a> IntoFuture for Set<'a> {
    type Output = Result<Version, ClientError>;
    type IntoFuture = Sending<'a, Version>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.send().await.map(Option::unwrap_or_default) })
    }
}

impl<'a> IntoFuture for Set<'a, Conditional> {
    type Output = Result<Option<Version>, ClientError>;
    type IntoFuture = Sending<'a, Option<Version>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
