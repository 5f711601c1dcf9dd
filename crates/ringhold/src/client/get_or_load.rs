//! Values that are made when they are missing: once in the whole cluster, however many ask.
//!
//! Who misses a key asks its node for the lease to fill it. One caller gets it, and loads the value; all others wait, or read what is stale. Within one
//! client only the first of those who miss a key asks. Loading goes on when its caller stops waiting, so that no lease is left behind.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringhold_node::client_policy::Effect;
use ringhold_node::shard::content_types::ABSENT;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};

use super::request::{Ask, Condition, Put, Request, Words};
use super::response::Answer;
use super::{Client, ClientError, any_number, refused};

/// How long a node holds the request of one who waits for another's value, as a line of HTTP.
const WAIT: &str = "prefer: wait=4\r\n";
/// Between two such requests.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a value may take to load when nothing is said: then another caller may load it too.
const WITHIN: Duration = Duration::from_secs(10);

/// Why there is no value, neither in the cache nor loaded. It is an error also where `E` is none: `?` works with `Box<dyn Error + Send + Sync>` and `anyhow::Error`.
#[derive(Debug)]
#[non_exhaustive]
pub enum LoadError<E> {
    /// Loading it failed, for this reason, which all callers have who waited for it. The next caller tries again.
    Load(Arc<E>),
    /// The cache refuses to tell whether it has one. If it cannot be reached the value is loaded instead.
    Cache(ClientError),
}

impl<E> Clone for LoadError<E> {
    fn clone(&self) -> Self {
        match self {
            Self::Load(error) => Self::Load(Arc::clone(error)),
            Self::Cache(error) => Self::Cache(error.clone()),
        }
    }
}

impl<E: fmt::Display> fmt::Display for LoadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Load(error) => write!(f, "the value cannot be loaded: {error}"),
            Self::Cache(error) => write!(f, "the cache: {error}"),
        }
    }
}

/// What is behind it is in its text.
impl<E: fmt::Debug + fmt::Display> std::error::Error for LoadError<E> {}

/// The path of a namespace, and a key.
type Place = (Arc<str>, Vec<u8>);

/// Values that are being loaded by a client.
pub(super) type Flights = Mutex<BTreeMap<Place, watch::Receiver<Flight>>>;

/// What became of one.
#[derive(Clone, Debug)]
pub(super) enum Flight {
    Loading,
    Landed(Option<Bytes>),
    /// The error is of the type that its caller has.
    Failed(Arc<dyn Any + Send + Sync>),
}

/// How a value is kept once it is loaded.
#[derive(Clone, Copy, Debug)]
struct Terms {
    ttl: Option<Duration>,
    stale_for: Option<Duration>,
    absent_for: Option<Duration>,
    within: Duration,
    takes: Option<Duration>,
}

/// A value that is read, or loaded if it is missing, once this is awaited. See [`Client::get_or_load`].
#[must_use = "nothing is read or loaded before it is awaited"]
pub struct GetOrLoad<'a, F> {
    client: &'a Client,
    key: Vec<u8>,
    load: F,
    terms: Terms,
}

impl<F> fmt::Debug for GetOrLoad<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GetOrLoad").field("terms", &self.terms).finish_non_exhaustive()
    }
}

impl<F> GetOrLoad<'_, F> {
    /// Lets a loaded value live so long; without it as long as its namespace says. It is read for [`stale_for`](Self::stale_for) more.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.terms.ttl = Some(ttl);
        self
    }

    /// Lets a value be read for so long after its time to live, while one caller renews it: nobody waits for that.
    pub const fn stale_for(mut self, stale_for: Duration) -> Self {
        self.terms.stale_for = Some(stale_for);
        self
    }

    /// Remembers for so long that there is no value, when loading says so; without it the next caller asks again. [`Client::get`] knows it; to all else the key has an empty value meanwhile, of the
    /// content type `application/vnd.ringhold.absent`: to [`Set::if_absent`](super::Set::if_absent), and to other programs.
    pub const fn absent_for(mut self, absent_for: Duration) -> Self {
        self.terms.absent_for = Some(absent_for);
        self
    }

    /// Has the value renewed before its time to live is over, while all others read it: each caller does so by chance, the likelier the nearer the end is.
    /// `takes`: how long loading takes, about. With it nobody waits for the renewal of a popular key, and nobody reads a stale value.
    ///
    /// Vattani, Chierichetti, Lowenstein: Optimal Probabilistic Cache Stampede Prevention, VLDB 2015 (`XFetch`, with β = 1).
    pub const fn early(mut self, takes: Duration) -> Self {
        self.terms.takes = Some(takes);
        self
    }

    /// Has another caller load the value too when it takes longer than this, 300 s at most; 10 s if nothing is said.
    pub const fn within(mut self, within: Duration) -> Self {
        self.terms.within = within;
        self
    }
}

impl Client {
    /// Reads a value; if it is missing, has `load` make it, and stores it. However many callers in however many processes miss a key at once, one of them loads it, and the others wait for that,
    /// for [`within`](GetOrLoad::within) at most (10 s).
    /// `load` is an async closure that owns what it needs and returns `Result<Option<impl Into<Bytes>>, E>`; it says `None` when there is no value.
    ///
    /// It runs as a task of its own, where nothing may block (`tokio::task::spawn_blocking` is for that), and goes on when the caller stops waiting. What it makes is returned also when it cannot be stored, or the cache cannot be reached: then each client loads by
    /// itself.
    ///
    /// # Errors
    ///
    /// [`LoadError`]: what `load` said, or that the cache refuses.
    ///
    /// # Examples
    ///
    /// A typed value, which one caller makes and all read:
    ///
    /// ```
    /// # async fn example(client: ringhold::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::io::Error;
    /// use std::time::Duration;
    ///
    /// use ringhold::client::{Codec, Json};
    ///
    /// let load = || async {
    ///     let scores = [3, 1, 4];                             // from a database, for example
    ///     Json::encode(&scores).map(Some).map_err(Error::other)
    /// };
    /// let found = client.get_or_load("scores", load).ttl(Duration::from_secs(60)).await?;
    /// let scores: Option<Vec<u32>> = found.map(|json| Json::decode(&json)).transpose()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn get_or_load<F>(&self, key: impl AsRef<[u8]>, load: F) -> GetOrLoad<'_, F> {
        let (ttl, stale_for, absent_for, takes) = (None, None, None, None);
        let terms = Terms { ttl, stale_for, absent_for, within: WITHIN, takes };
        GetOrLoad { client: self, key: key.as_ref().to_vec(), load, terms }
    }
}

impl<'a, F, L, V, E> IntoFuture for GetOrLoad<'a, F>
where
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<Option<V>, E>> + Send + 'static,
    V: Into<Bytes> + Send + 'static,
    E: Send + Sync + 'static,
{
    type Output = Result<Option<Bytes>, LoadError<E>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// Who loads.
enum Part {
    /// This caller, which tells the others.
    Loads(Landing),
    /// Another one.
    Waits(watch::Receiver<Flight>),
}

/// A load of this client, until it ends.
struct Landing {
    client: Client,
    place: Place,
    flight: watch::Sender<Flight>,
}

impl Drop for Landing {
    fn drop(&mut self) {
        let mut flights = self.client.inner.flights.lock();
        // Who waited for too long may have begun another.
        let is_own =
            |flight: &watch::Receiver<Flight>| flight.same_channel(&self.flight.subscribe());
        if flights.get(&self.place).is_some_and(is_own) {
            flights.remove(&self.place);
        }
    }
}

/// What was loaded, or found.
struct Loaded {
    value: Option<Bytes>,
    /// The key was written or deleted meanwhile: it is what the caller asked for, and nothing for those who came later.
    is_past: bool,
}

impl Loaded {
    const fn now(value: Option<Bytes>) -> Self {
        Self { value, is_past: false }
    }
}

impl<F, L, V, E> GetOrLoad<'_, F>
where
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<Option<V>, E>> + Send + 'static,
    V: Into<Bytes> + Send + 'static,
    E: Send + Sync + 'static,
{
    async fn run(self) -> Result<Option<Bytes>, LoadError<E>> {
        let Self { client, key, load, terms } = self;
        let request = Request::on(&client.path, &key, Ask::Entry);
        let early = terms.takes.map_or(Duration::ZERO, drawn);
        // What is to be renewed is read as long as it is there.
        let (stale, has_cache) = match client.inner.exchange(&request).await {
            Ok(answer) if answer.status == 200 && is_due(&answer, early) => {
                (Some(answer.into_value()), true)
            }
            Ok(answer) if answer.status == 200 => return Ok(answer.into_value()),
            Ok(answer) if answer.status == 404 => (None, true),
            Ok(answer) => return Err(LoadError::Cache(refused(&answer))),
            Err(error) if is_outage(&error) => (None, false),
            Err(error) => return Err(LoadError::Cache(error)),
        };
        let place = (Arc::clone(&client.path), key);
        let mut last = None;
        loop {
            let mut flight = match client.part_of(&place, last.as_ref()) {
                Part::Waits(flight) => flight,
                Part::Loads(landing) => {
                    // Who has no value takes any.
                    let early = if stale.is_some() { early } else { Duration::ZERO };
                    let cache = has_cache.then_some(early);
                    let task = tokio::spawn(fill(landing, (load, terms), cache));
                    return match stale {
                        Some(value) => Ok(value),
                        None => ended(task.await).await,
                    };
                }
            };
            if let Some(value) = stale {
                return Ok(value);
            }
            let is_over = |flight: &Flight| !matches!(flight, Flight::Loading);
            let over = timeout(terms.within, flight.wait_for(is_over)).await;
            match over.map(|over| over.map(|flight| flight.clone())) {
                Ok(Ok(Flight::Landed(value))) => return Ok(value),
                Ok(Ok(Flight::Failed(error))) => {
                    if let Ok(error) = error.downcast() {
                        return Err(LoadError::Load(error));
                    }
                }
                // It takes too long, was broken off, or is of no use to those who came later: this caller loads.
                Ok(Ok(Flight::Loading) | Err(_)) | Err(_) => {}
            }
            last = Some(flight);
        }
    }
}

impl Client {
    /// Whether this caller is the one to load a key. A load that it has waited for, `last`, is not waited for again.
    fn part_of(&self, place: &Place, last: Option<&watch::Receiver<Flight>>) -> Part {
        let mut flights = self.inner.flights.lock();
        let is_other = |flight: &&watch::Receiver<Flight>| {
            // One whose sender is gone was broken off.
            flight.has_changed().is_ok() && !last.is_some_and(|last| last.same_channel(flight))
        };
        if let Some(flight) = flights.get(place).filter(is_other) {
            return Part::Waits(flight.clone());
        }
        let (flight, receiver) = watch::channel(Flight::Loading);
        flights.insert(place.clone(), receiver);
        Part::Loads(Landing { client: self.clone(), place: place.clone(), flight })
    }
}

/// Gets the value from whoever fills the key, or fills it, and tells those who wait. `cache`: there is one, in which the value is to be fresh for so much longer.
async fn fill<F, L, V, E>(
    landing: Landing,
    (load, terms): (F, Terms),
    cache: Option<Duration>,
) -> Result<Option<Bytes>, LoadError<E>>
where
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<Option<V>, E>> + Send + 'static,
    V: Into<Bytes> + Send + 'static,
    E: Send + Sync + 'static,
{
    let (client, key) = (&landing.client, &*landing.place.1);
    let lease = match cache {
        Some(early) => client.claim(key, (terms.within, early)).await,
        None => Ok(Claim::Nobody),
    };
    let loaded = match lease {
        Ok(Claim::Value(value)) => Ok(Loaded::now(value)),
        Ok(Claim::Lease(lease)) => {
            // In a task of its own: the lease is given back also after a panic.
            let made = tokio::spawn(async move { load().await }).await;
            if !matches!(made, Ok(Ok(_))) {
                client.give_back(key, &lease).await;
            }
            match ended(made).await {
                Ok(value) => client.fill(key, value.map(Into::into), (&lease, terms)).await,
                Err(error) => Err(LoadError::Load(Arc::new(error))),
            }
        }
        Ok(Claim::Nobody) => match load().await {
            Ok(value) => Ok(Loaded::now(value.map(Into::into))),
            Err(error) => Err(LoadError::Load(Arc::new(error))),
        },
        Err(error) => Err(LoadError::Cache(error)),
    };
    match &loaded {
        Ok(Loaded { value, is_past: false }) => {
            landing.flight.send_replace(Flight::Landed(value.clone()));
        }
        Err(LoadError::Load(error)) => {
            let error: Arc<dyn Any + Send + Sync> = Arc::<E>::clone(error);
            landing.flight.send_replace(Flight::Failed(error));
        }
        Ok(_) | Err(LoadError::Cache(_)) => {}
    }
    loaded.map(|loaded| loaded.value)
}

/// What a task has made; its panic goes on here.
async fn ended<T>(result: Result<T, JoinError>) -> T {
    match result.map_err(JoinError::try_into_panic) {
        Ok(made) => made,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime ends, and this with it.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// What a node says to one who would load.
enum Claim {
    /// The value, which another has loaded.
    Value(Option<Bytes>),
    /// This one loads, under this line of HTTP.
    Lease(String),
    /// Nothing: the cache cannot be reached.
    Nobody,
}

impl Client {
    /// Waits for another's value, or for the lease to load it.
    async fn claim(
        &self,
        key: &[u8],
        (within, early): (Duration, Duration),
    ) -> Result<Claim, ClientError> {
        let mut rest = format!(":fill-lease?fill_within={}ms", within.as_millis().max(1));
        if !early.is_zero() {
            rest.extend(["&early=", &early.as_millis().to_string(), "ms"]);
        }
        let words = Words { rest: &rest, is_head_kept: true, ..Words::of("POST") };
        // A lease that was given and not heard of ends by its time: it may be asked for again.
        let effect = Effect::Read;
        let first = Request { effect, ..Request::on(&self.path, key, Ask::Other(words)) };
        // Only who has to wait does so on a connection of its own.
        let mut ask = first;
        loop {
            let answer = match self.inner.exchange(&ask).await {
                Ok(answer) => answer,
                Err(error) if is_outage(&error) => return Ok(Claim::Nobody),
                Err(error) => return Err(error),
            };
            match answer.status {
                200 => return Ok(Claim::Value(answer.into_value())),
                201 => {
                    let lease = answer.field("ringhold-fill-lease").unwrap_or_default();
                    return Ok(Claim::Lease(format!("ringhold-fill-lease: {lease}\r\n")));
                }
                // A node in this process does not hold requests.
                202 if ask.is_held || self.inner.local.is_some() => sleep(PAUSE).await,
                202 => {
                    let words = Ask::Other(Words { fields: WAIT, ..words });
                    ask = Request { ask: words, is_held: true, ..first };
                }
                _ => return Err(refused(&answer)),
            }
        }
    }

    /// Stores what was loaded, or that there is nothing. Its caller has it whether it can be stored or not.
    async fn fill<E>(
        &self,
        key: &[u8],
        value: Option<Bytes>,
        (lease, terms): (&str, Terms),
    ) -> Result<Loaded, LoadError<E>> {
        let ttl = if value.is_some() { terms.ttl } else { terms.absent_for };
        if value.is_none() && ttl.is_none() {
            self.give_back(key, lease).await;
            return Ok(Loaded::now(None));
        }
        let stale_for = terms.stale_for.filter(|_| value.is_some());
        let mut fields = lease.to_owned();
        if value.is_none() {
            fields.extend(["content-type: ", ABSENT, "\r\n"]);
        }
        let put = Put {
            value: value.as_deref().unwrap_or_default(),
            ttl,
            stale_for,
            condition: Condition::Always,
            is_version_wanted: false,
            fields: &fields,
        };
        let stored = self.inner.exchange(&Request::on(&self.path, key, Ask::Put(put))).await;
        match &stored {
            Ok(answer) if answer.status < 300 => {}
            Ok(answer) if answer.status == 412 => return Ok(Loaded { value, is_past: true }),
            // The request itself is wrong: that would never be stored, and nobody would know.
            Ok(answer) if answer.status == 400 => {
                self.give_back(key, lease).await;
                return Err(LoadError::Cache(refused(answer)));
            }
            Ok(_) => self.give_back(key, lease).await,
            // The lease ends by its time.
            Err(_) => {}
        }
        Ok(Loaded::now(value))
    }

    /// Lets others load a key at once. If that fails they do when the lease's time is over.
    async fn give_back(&self, key: &[u8], lease: &str) {
        let words = Words { rest: ":fill-lease", fields: lease, ..Words::of("POST") };
        let request = Request::on(&self.path, key, Ask::Other(words));
        drop(self.inner.exchange(&request).await);
    }
}

/// Whether it is not the request that is wrong, but that nobody answers it.
fn is_outage(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => true,
        ClientError::Refused(problem) => matches!(problem.status, 429 | 503),
        ClientError::Unknown { .. }
        | ClientError::Value { .. }
        | ClientError::Incompatible { .. } => false,
    }
}

/// Whether an answer brings a value whose time to live is over, or may be within `early`: it is told in whole seconds, and the node knows better.
fn is_due(answer: &Answer, early: Duration) -> bool {
    answer.ttl_s().is_some_and(|ttl_s| match u64::try_from(ttl_s) {
        Ok(ttl_s) => !early.is_zero() && Duration::from_secs(ttl_s) <= early,
        Err(_) => true,
    })
}

/// How long before the end of its time a caller renews a value that takes so long to load.
fn drawn(takes: Duration) -> Duration {
    const PARTS: u32 = 1 << 30;
    const DAY: Duration = Duration::from_secs(86_400);
    let drawn = u32::try_from(any_number() % u64::from(PARTS)).unwrap_or(0) + 1;
    let times = -(f64::from(drawn) / f64::from(PARTS)).ln();
    takes.min(DAY).mul_f64(times)
}
