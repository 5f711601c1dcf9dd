//! What a client does with keys.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use ringhold_types::entry::Version;
use serde_json::Value;
use tokio::task::coop::consume_budget;

use super::cluster::Operation;
use super::incr::Incr;
use super::local::tell;
use super::request::{Ask, Condition, Put, Request, Words};
use super::response::{Absence, Answer};
use super::set::Set;
use super::{Client, ClientError, KEYS, refused};
use crate::clock::Moment;
use crate::http::bytes_of;

/// So many requests of one call are under way at a time.
const TOGETHER: usize = 512;

/// An entry, with what is known of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Its value.
    pub value: Bytes,
    /// Its version, which grows with every write of the key.
    pub version: Version,
    /// How long it lives still, in whole seconds; `None`: for ever.
    pub ttl: Option<Duration>,
    /// Whether its time to live is over, and it is only kept while it is renewed.
    pub is_stale: bool,
}

/// The keys of a namespace, page by page: see [`Client::keys`].
#[derive(Debug)]
pub struct Keys<'a> {
    client: &'a Client,
    prefix: String,
    /// `None`: there was the last page.
    cursor: Option<String>,
}

impl Keys<'_> {
    /// The next page, in no order; `None` after the last one. A page may be empty, and a key may come twice.
    ///
    /// # Errors
    ///
    /// [`ClientError`]: the same page can be asked for again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Vec<u8>>>, ClientError> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let path = self.client.path.trim_end_matches('/');
        let rest = format!("?limit=1000&prefix={}&cursor={cursor}", self.prefix);
        // A connection on which that was asked is slower from then on: it has one of its own.
        let request = Request { is_held: true, ..Request::read(path, &rest) };
        let answer = self.client.inner.exchange(&request).await?;
        if answer.status != 200 {
            return Err(refused(&answer));
        }
        let wrong = || ClientError::Value { why: "the list of keys cannot be read".to_owned() };
        let page: Value = serde_json::from_slice(&answer.body).map_err(|_| wrong())?;
        let key = |key: &Value| bytes_of(key["key"].as_str(), key["key_b64"].as_str());
        let keys: Option<Vec<_>> =
            page["keys"].as_array().ok_or_else(wrong)?.iter().map(key).collect();
        self.cursor = page["next"].as_str().map(str::to_owned);
        Ok(Some(keys.ok_or_else(wrong)?))
    }
}

impl Client {
    /// Reads a value; `None`: the key has none. A value that is kept after its time to live ([`Set::stale_for`]) is read too; [`Client::entry`] tells which it is.
    ///
    /// # Errors
    ///
    /// [`ClientError`]; never [`ClientError::Unknown`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        // The path of any other namespace is longer.
        if let Some(value) = self.get_now(key.as_ref()) {
            // Nothing is waited for here: who asks all the time lets others have their turn.
            consume_budget().await;
            return Ok(value);
        }
        let key = key.as_ref();
        let reading = match &self.inner.near {
            Some(near) => {
                // Before the value is judged by its age.
                consume_budget().await;
                match near.get((&self.path, key)) {
                    Ok(value) => return Ok(value),
                    Err(reading) => reading,
                }
            }
            None => None,
        };
        let request = Request::on(&self.path, key, self.inner.ask_value());
        let with_end = Request { ask: Ask::Entry, ..request };
        let (Some(near), Some(reading)) = (&self.inner.near, reading) else {
            let mut answer = self.inner.exchange(&request).await?;
            if answer.absence == Absence::Unclear {
                answer = self.inner.exchange(&with_end).await?;
            }
            return value_of(answer);
        };
        let answer = self.inner.exchange(&with_end).await?;
        let ttl_s = answer.ttl_s();
        let value = value_of(answer)?;
        let reading = match ttl_s {
            Some(ttl_s) => reading.ending_after(secs(ttl_s)),
            None => reading,
        };
        near.keep((&self.path, key), reading, value.as_ref());
        Ok(value)
    }

    /// Reads a value without waiting, if the node in this process decides about the key; the inner `None`: the key has no value. The outer one: ask with [`Client::get`], since another node has the key,
    /// there is none in this process ([`Node::client`](crate::Node::client)), a write of the key is not acknowledged yet, or the value is long or has a type.
    ///
    /// It takes some tens of nanoseconds more than [`Cache::get`](crate::Cache::get), and needs no runtime.
    #[inline]
    #[must_use]
    pub fn get_now(&self, key: impl AsRef<[u8]>) -> Option<Option<Bytes>> {
        // The path of any other namespace is longer.
        let local = self.inner.local.as_deref().filter(|_| self.path.len() == KEYS.len())?;
        tell(local, key.as_ref())
    }

    /// Reads a value with its version and the time that it has left; `None`: the key has none.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, ClientError> {
        let request = Request::on(&self.path, key.as_ref(), Ask::Entry);
        let answer = self.inner.exchange(&request).await?;
        let (version, ttl_s) = (answer.version, answer.ttl_s());
        let entry = |value| Entry {
            value,
            version: version.unwrap_or_default(),
            ttl: ttl_s.map(secs),
            is_stale: ttl_s.is_some_and(|secs| secs < 0),
        };
        Ok(value_of(answer)?.map(entry))
    }

    /// Reads the values of many keys at once, in their order.
    ///
    /// # Errors
    ///
    /// As [`Client::get`]: the first one.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Bytes>>, ClientError> {
        let keys: Vec<_> = keys.into_iter().collect();
        let asking = |ask| move |key| Request::on(&self.path, AsRef::as_ref(key), ask);
        let answers = self.exchange_many(keys.iter().map(asking(self.inner.ask_value()))).await;
        let mut answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        let unclear = |(answer, _): &(&mut Answer, _)| answer.absence == Absence::Unclear;
        let unclear = answers.iter_mut().zip(&keys).filter(unclear);
        let (places, keys): (Vec<_>, Vec<_>) = unclear.unzip();
        let told = self.exchange_many(keys.into_iter().map(asking(Ask::Entry))).await;
        for (place, answer) in places.into_iter().zip(told) {
            *place = answer?;
        }
        answers.into_iter().map(value_of).collect()
    }

    /// Stores a value, once the result is awaited; times and conditions can be added before. It says the version that was stored.
    /// Key and value are borrowed: `client.set(&format!("user:{id}"), "…")`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`]: it may have been stored. Else nothing was.
    pub fn set<'a>(
        &'a self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Set<'a> {
        self.store(key.as_ref(), Ok(Cow::Borrowed(value.as_ref())))
    }

    /// Stores many values at once, each by itself: when one fails, others may have been stored.
    ///
    /// # Errors
    ///
    /// As [`Client::set`]: the first one.
    pub async fn set_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<(), ClientError> {
        self.store_many(entries, None).await
    }

    /// As [`Client::set_many`]; each lives for `ttl`.
    ///
    /// # Errors
    ///
    /// As there.
    pub async fn set_many_for(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.store_many(entries, Some(ttl)).await
    }

    async fn store_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
        ttl: Option<Duration>,
    ) -> Result<(), ClientError> {
        let entries: Vec<_> = entries.into_iter().collect();
        let requests = entries.iter().map(|(key, value)| {
            let (value, condition) = (value.as_ref(), Condition::Always);
            let (stale_for, is_version_wanted, fields) = (None, false, "");
            let put = Put { value, ttl, stale_for, condition, is_version_wanted, fields };
            Request::on(&self.path, key.as_ref(), Ask::Put(put))
        });
        let answers = self.exchange_many(requests).await;
        answers.into_iter().try_for_each(|answer| done(answer?).map(drop))
    }

    pub(super) fn store<'a>(
        &'a self,
        key: &'a [u8],
        value: Result<Cow<'a, [u8]>, ClientError>,
    ) -> Set<'a> {
        Set {
            client: self,
            key,
            value,
            ttl: None,
            stale_for: None,
            condition: Condition::Always,
            has: PhantomData,
        }
    }

    /// Deletes a key; whether it had a value.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`]: it may have been deleted. Else it was not.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        let request = Request::on(&self.path, key.as_ref(), Ask::Delete);
        is_there(&self.inner.exchange(&request).await?)
    }

    /// Deletes a key if its entry is still of this version, as [`Client::entry`] told it; whether it was.
    ///
    /// # Errors
    ///
    /// As [`Client::delete`].
    pub async fn delete_version(
        &self,
        key: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<bool, ClientError> {
        let request = Request::on(&self.path, key.as_ref(), Ask::DeleteVersion(version));
        let answer = self.inner.exchange(&request).await?;
        if answer.status == 412 { Ok(false) } else { is_there(&answer) }
    }

    /// Deletes all keys that begin with `prefix`, which is not empty, while others are served. It goes on by itself, watched or not.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`]: it may have begun. Else nothing was deleted.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Operation, ClientError> {
        let prefix = percent_encode(prefix.as_ref(), NON_ALPHANUMERIC);
        let path = format!("{}?prefix={prefix}", self.path.trim_end_matches('/'));
        let begun = self.operate(&Request::write(&path, Words::of("DELETE"))).await;
        self.forget_near();
        begun
    }

    /// Uses no value that was read before: any may have been deleted.
    pub(super) fn forget_near(&self) {
        if let Some(near) = &self.inner.near {
            near.clear();
        }
    }

    /// Adds `by` to a number, which begins at 0, once the result is awaited; the sum. What the number begins with, and how long it lives, can be said before.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`]: the value is no integer, or the sum has more than 64 bits. [`ClientError::Unknown`]: it may have been added.
    pub fn incr<'a>(&'a self, key: &'a (impl AsRef<[u8]> + ?Sized), by: i64) -> Incr<'a> {
        Incr { client: self, key: key.as_ref(), by, initial: 0, ttl: None }
    }

    /// Lets an entry live so long from now on; whether there is one.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`]: it may do so. Else nothing has changed.
    pub async fn touch(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, ClientError> {
        let request = Request::on(&self.path, key.as_ref(), Ask::Touch(ttl));
        is_there(&self.inner.exchange(&request).await?)
    }

    /// Appends bytes to a value, which begins empty.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`]: they may have been appended. Else nothing was.
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        more: impl AsRef<[u8]>,
    ) -> Result<(), ClientError> {
        let request = Request::on(&self.path, key.as_ref(), Ask::Append(more.as_ref()));
        done(self.inner.exchange(&request).await?).map(drop)
    }

    /// The keys that begin with `prefix`; those that are there throughout come at least once.
    #[must_use]
    pub fn keys(&self, prefix: impl AsRef<[u8]>) -> Keys<'_> {
        let prefix = percent_encode(prefix.as_ref(), NON_ALPHANUMERIC).to_string();
        Keys { client: self, prefix, cursor: Some("0".to_owned()) }
    }

    /// Has many requests answered, each by itself; they are sent together.
    async fn exchange_many<'r>(
        &self,
        requests: impl Iterator<Item = Request<'r>>,
    ) -> Vec<Result<Answer, ClientError>> {
        let inner = &*self.inner;
        let mut requests = requests.peekable();
        let mut answers = Vec::new();
        while requests.peek().is_some() {
            let together: Vec<Request<'_>> = requests.by_ref().take(TOGETHER).collect();
            let count = u32::try_from(together.len()).unwrap_or(u32::MAX);
            let (begun, within) = (Moment::now(), inner.settings.timeout);
            let Some(_turns) = inner.turns.queued(count, within).await else {
                let late = |_| Err(ClientError::TimedOut { after: within });
                answers.extend(together.iter().map(late));
                continue;
            };
            let left = within.saturating_sub(begun.elapsed());
            let _writing: Vec<_> =
                together.iter().filter_map(|request| inner.writing(request)).collect();
            let started = together.into_iter().map(|request| {
                let mut call = inner.call(&request);
                let started = inner.start(&mut call, &request, left);
                (call, request, started)
            });
            for (mut call, request, started) in started.collect::<Vec<_>>() {
                answers.push(inner.finish(&mut call, &request, started, begun).await);
            }
        }
        answers
    }
}

/// An answer that says that it was done.
pub(super) fn done(answer: Answer) -> Result<Answer, ClientError> {
    if answer.status < 300 { Ok(answer) } else { Err(refused(&answer)) }
}

/// So many seconds, if they are not over.
fn secs(secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(secs).unwrap_or(0))
}

/// The value that an answer brings; `None`: the key has none.
fn value_of(answer: Answer) -> Result<Option<Bytes>, ClientError> {
    Ok(if is_there(&answer)? { answer.into_value() } else { None })
}

/// Whether the key had a value.
fn is_there(answer: &Answer) -> Result<bool, ClientError> {
    match answer.status {
        200..=299 => Ok(true),
        404 => match answer.problem() {
            problem if problem.code == "no-such-key" => Ok(false),
            problem => Err(ClientError::Refused(problem)),
        },
        _ => Err(refused(answer)),
    }
}
