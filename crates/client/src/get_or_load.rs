//! Read-through loading: a missing value is loaded once across the cluster, however many callers
//! request it.
//!
//! A caller that misses requests the key's fill lease. One caller is granted the lease and loads
//! the value. The others wait, or use the stale value. Within one client, only the first caller
//! that misses a key requests the lease. Loading continues if its caller is canceled, so that no
//! lease is left unreleased.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringhold_request::client_policy::Effect;
use ringhold_shard::content_types::ABSENT;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};

use super::request::{Condition, Op, Put, RawHttp, Request};
use super::response::Response;
use super::{Client, ClientError, random_number, refused};

/// The header that makes a node hold a lease request open while another caller loads the value.
const WAIT_HEADER: &str = "prefer: wait=4\r\n";
/// Delay between such requests.
const POLL_PERIOD: Duration = Duration::from_millis(10);
/// Default time allowed for a load, after which another caller may load the value too.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// An error from [`Client::get_or_load`].
///
/// This type implements [`Error`](std::error::Error) even if `E` does not, so `?` converts it to
/// `Box<dyn Error + Send + Sync>` or `anyhow::Error`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError<E> {
    /// The loader failed. Callers that waited for the same load share the error, and the next
    /// caller tries again.
    #[error("failed to load the value: {0}")]
    Load(Arc<E>),
    /// The cache rejected the request. An unreachable cache is not an error: the value is loaded
    /// instead.
    #[error("cache error: {0}")]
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

/// There is no `source`, because the message already includes the cause.
/// A namespace path and a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamespacedKey {
    path: Arc<str>,
    key: Vec<u8>,
}

/// The loads in progress in one client, by key.
pub(super) type PendingLoads = Mutex<BTreeMap<NamespacedKey, watch::Receiver<LoadState>>>;

/// The state of one load.
#[derive(Clone, Debug)]
pub(super) enum LoadState {
    Loading,
    Finished(Option<Bytes>),
    /// The load failed. The error is type-erased, because each caller has its own error type.
    Failed(Arc<dyn Any + Send + Sync>),
}

/// The options for loading and storing a value.
#[derive(Clone, Copy, Debug)]
struct LoadOptions {
    ttl: Option<Duration>,
    stale_for: Option<Duration>,
    absent_for: Option<Duration>,
    within: Duration,
    takes: Option<Duration>,
}

/// A pending read that loads the value on a miss. It runs when awaited. See
/// [`Client::get_or_load`].
#[must_use = "nothing is read or loaded before it is awaited"]
pub struct GetOrLoad<'a, F> {
    client: &'a Client,
    key: Vec<u8>,
    load: F,
    options: LoadOptions,
}

impl<F> fmt::Debug for GetOrLoad<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GetOrLoad").field("terms", &self.options).finish_non_exhaustive()
    }
}

impl<'a, F> GetOrLoad<'a, F> {
    pub(super) fn map_loader<G>(self, map: impl FnOnce(F) -> G) -> GetOrLoad<'a, G> {
        let Self { client, key, load, options } = self;
        GetOrLoad { client, key, load: map(load), options }
    }
}

impl<F> GetOrLoad<'_, F> {
    /// Sets the time to live of a loaded value. The default is the namespace's.
    /// [`stale_for`](Self::stale_for) extends the time for which it can be read.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Keeps serving the value for this long after its time to live, while one caller refreshes it
    /// in the background.
    pub const fn stale_for(mut self, stale_for: Duration) -> Self {
        self.options.stale_for = Some(stale_for);
        self
    }

    /// Caches a `None` from the loader for this long. By default the next caller runs the loader
    /// again.
    ///
    /// [`Client::get`] reports such a key as missing. To everything else, including
    /// [`Set::if_absent`](super::Set::if_absent) and other programs, the key exists with an empty
    /// value of content type `application/vnd.ringhold.absent`.
    pub const fn absent_for(mut self, absent_for: Duration) -> Self {
        self.options.absent_for = Some(absent_for);
        self
    }

    /// Enables probabilistic early refresh. `takes` is the approximate duration of a load.
    ///
    /// Each caller may start a background refresh before the value expires, with a probability that
    /// rises as expiry approaches. A popular key is then refreshed without any caller waiting or
    /// reading a stale value.
    ///
    /// This is `XFetch` with β = 1, from Vattani, Chierichetti, Lowenstein: "Optimal Probabilistic
    /// Cache Stampede Prevention", VLDB 2015.
    pub const fn early(mut self, takes: Duration) -> Self {
        self.options.takes = Some(takes);
        self
    }

    /// Sets how long a load may take before another caller also loads the value. The default is 10
    /// s and the maximum is 300 s.
    pub const fn within(mut self, within: Duration) -> Self {
        self.options.within = within;
        self
    }
}

impl Client {
    /// Reads the value of `key`. On a miss, calls `load` and stores its result.
    ///
    /// If many callers miss at once, even in different processes, only one runs its loader. The
    /// others wait for the result for up to [`within`](GetOrLoad::within), 10 s by default.
    ///
    /// `load` is an async closure that owns its captures and returns
    /// `Result<Option<impl Into<Bytes>>, E>`, where `None` means that no value exists. It runs as a
    /// separate task and continues if the caller is canceled. It must not block: use
    /// `tokio::task::spawn_blocking` for blocking work.
    ///
    /// The loaded value is returned even if it cannot be stored. If the cache is unreachable, each
    /// client runs its own loader.
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if `load` fails or the cache rejects the request.
    ///
    /// # Examples
    ///
    /// Load a value once and share it among all callers. For typed values, use
    /// [`Client::get_or_load_as`].
    ///
    /// ```
    /// # async fn example(client: ringhold::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// let load = || async { Ok::<_, std::io::Error>(Some("<h1>Scores</h1>")) };
    /// let page = client.get_or_load("page", load).ttl(Duration::from_secs(60)).await?;
    /// assert!(page.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub fn get_or_load<F>(&self, key: impl AsRef<[u8]>, load: F) -> GetOrLoad<'_, F> {
        let (ttl, stale_for, absent_for, takes) = (None, None, None, None);
        let options = LoadOptions { ttl, stale_for, absent_for, within: LOAD_TIMEOUT, takes };
        GetOrLoad { client: self, key: key.as_ref().to_vec(), load, options }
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

/// A caller's role in a load.
enum LoadRole {
    /// This caller runs the load and publishes the result.
    Loader(LoadGuard),
    /// This caller waits for another caller's load.
    Waiter(watch::Receiver<LoadState>),
}

/// The registration of a load in progress. Dropping it unregisters the load.
struct LoadGuard {
    client: Client,
    namespaced_key: NamespacedKey,
    load_state: watch::Sender<LoadState>,
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        let mut pending_loads = self.client.inner.pending_loads.lock();
        // A caller that timed out waiting may have registered a newer load.
        let is_own = |load_state: &watch::Receiver<LoadState>| {
            load_state.same_channel(&self.load_state.subscribe())
        };
        if pending_loads.get(&self.namespaced_key).is_some_and(is_own) {
            pending_loads.remove(&self.namespaced_key);
        }
    }
}

/// A value that was loaded, or found in the cache.
struct Loaded {
    value: Option<Bytes>,
    /// Whether the key was written or deleted during the load. The value is then valid for the
    /// loading caller, but not for callers that arrived later.
    is_superseded: bool,
}

impl Loaded {
    const fn now(value: Option<Bytes>) -> Self {
        Self { value, is_superseded: false }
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
        let Self { client, key, load, options } = self;
        let request = Request::on(&client.path, &key, Op::Entry);
        let early = options.takes.map_or(Duration::ZERO, early_refresh_margin);
        // A value that is due for refresh is still served while it exists.
        let (stale, has_cache) = match client.inner.exchange(&request).await {
            Ok(response) if response.status == 200 && is_due(&response, early) => {
                (Some(response.into_value()), true)
            }
            Ok(response) if response.status == 200 => return Ok(response.into_value()),
            Ok(response) if response.status == 404 => (None, true),
            Ok(response) => return Err(LoadError::Cache(refused(&response))),
            Err(error) if is_outage(&error) => (None, false),
            Err(error) => return Err(LoadError::Cache(error)),
        };
        let namespaced_key = NamespacedKey { path: Arc::clone(&client.path), key };
        let mut last = None;
        loop {
            let mut load_state = match client.load_role(&namespaced_key, last.as_ref()) {
                LoadRole::Waiter(load_state) => load_state,
                LoadRole::Loader(guard) => {
                    // On a miss, accept any cached value, however soon it expires.
                    let early = if stale.is_some() { early } else { Duration::ZERO };
                    let cache = has_cache.then_some(early);
                    let task = tokio::spawn(run_load(guard, load, options, cache));
                    return match stale {
                        Some(value) => Ok(value),
                        None => task_output(task.await).await,
                    };
                }
            };
            if let Some(value) = stale {
                return Ok(value);
            }
            let is_over = |load_state: &LoadState| !matches!(load_state, LoadState::Loading);
            let over = timeout(options.within, load_state.wait_for(is_over)).await;
            match over.map(|over| over.map(|load_state| load_state.clone())) {
                Ok(Ok(LoadState::Finished(value))) => return Ok(value),
                Ok(Ok(LoadState::Failed(error))) => {
                    if let Ok(error) = error.downcast() {
                        return Err(LoadError::Load(error));
                    }
                }
                // The load timed out, was aborted or was superseded, so this caller tries to load.
                Ok(Ok(LoadState::Loading) | Err(_)) | Err(_) => {}
            }
            last = Some(load_state);
        }
    }
}

impl Client {
    /// Decides whether this caller loads the key or waits. It never waits again for `last`, the
    /// load that it has already waited for.
    fn load_role(
        &self,
        namespaced_key: &NamespacedKey,
        last: Option<&watch::Receiver<LoadState>>,
    ) -> LoadRole {
        let mut pending_loads = self.inner.pending_loads.lock();
        let is_other = |load_state: &&watch::Receiver<LoadState>| {
            // A load whose sender is gone was aborted.
            load_state.has_changed().is_ok()
                && !last.is_some_and(|last| last.same_channel(load_state))
        };
        if let Some(load_state) = pending_loads.get(namespaced_key).filter(is_other) {
            return LoadRole::Waiter(load_state.clone());
        }
        let (load_state, receiver) = watch::channel(LoadState::Loading);
        pending_loads.insert(namespaced_key.clone(), receiver);
        LoadRole::Loader(LoadGuard {
            client: self.clone(),
            namespaced_key: namespaced_key.clone(),
            load_state,
        })
    }
}

/// Obtains the value, from another client's load or by running `load`, and publishes it to local
/// waiters.
///
/// `cache` is `None` if the cache is unreachable. Otherwise it is the minimum remaining time to
/// live for a cached value to be accepted.
async fn run_load<F, L, V, E>(
    guard: LoadGuard,
    load: F,
    options: LoadOptions,
    cache: Option<Duration>,
) -> Result<Option<Bytes>, LoadError<E>>
where
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<Option<V>, E>> + Send + 'static,
    V: Into<Bytes> + Send + 'static,
    E: Send + Sync + 'static,
{
    let (client, key) = (&guard.client, &*guard.namespaced_key.key);
    let lease = match cache {
        Some(early) => client.acquire_lease(key, options, early).await,
        None => Ok(LeaseResult::Unavailable),
    };
    let loaded = match lease {
        Ok(LeaseResult::Value(value)) => Ok(Loaded::now(value)),
        Ok(LeaseResult::Lease(lease)) => {
            // Run the loader in its own task, so that the lease is released even if it panics.
            let made = tokio::spawn(async move { load().await }).await;
            if !matches!(made, Ok(Ok(_))) {
                client.release_lease(key, &lease).await;
            }
            match task_output(made).await {
                Ok(value) => client.store_loaded(key, value.map(Into::into), &lease, options).await,
                Err(error) => Err(LoadError::Load(Arc::new(error))),
            }
        }
        Ok(LeaseResult::Unavailable) => match load().await {
            Ok(value) => Ok(Loaded::now(value.map(Into::into))),
            Err(error) => Err(LoadError::Load(Arc::new(error))),
        },
        Err(error) => Err(LoadError::Cache(error)),
    };
    match &loaded {
        Ok(Loaded { value, is_superseded: false }) => {
            guard.load_state.send_replace(LoadState::Finished(value.clone()));
        }
        Err(LoadError::Load(error)) => {
            let error: Arc<dyn Any + Send + Sync> = Arc::<E>::clone(error);
            guard.load_state.send_replace(LoadState::Failed(error));
        }
        Ok(_) | Err(LoadError::Cache(_)) => {}
    }
    loaded.map(|loaded| loaded.value)
}

/// Returns a task's output, or resumes its panic.
async fn task_output<T>(result: Result<T, JoinError>) -> T {
    match result.map_err(JoinError::try_into_panic) {
        Ok(made) => made,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down and will drop this future too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// The result of requesting a fill lease.
enum LeaseResult {
    /// Another caller has loaded the value.
    Value(Option<Bytes>),
    /// The lease was granted. Holds the HTTP header line that identifies it.
    Lease(String),
    /// The cache is unreachable.
    Unavailable,
}

impl Client {
    /// Waits until the fill lease is granted or another caller has stored the value.
    async fn acquire_lease(
        &self,
        key: &[u8],
        LoadOptions { within, .. }: LoadOptions,
        early: Duration,
    ) -> Result<LeaseResult, ClientError> {
        let mut rest = format!(":fill-lease?fill_within={}ms", within.as_millis().max(1));
        if !early.is_zero() {
            rest.extend(["&early=", &early.as_millis().to_string(), "ms"]);
        }
        let raw = RawHttp { rest: &rest, is_head_kept: true, ..RawHttp::of("POST") };
        // Safe to retry like a read: a granted lease whose response is lost simply expires.
        let effect = Effect::Read;
        let first = Request { effect, ..Request::on(&self.path, key, Op::Other(raw)) };
        // Use a dedicated connection only if the request has to wait.
        let mut request = first;
        loop {
            let response = match self.inner.exchange(&request).await {
                Ok(response) => response,
                Err(error) if is_outage(&error) => return Ok(LeaseResult::Unavailable),
                Err(error) => return Err(error),
            };
            match response.status {
                200 => return Ok(LeaseResult::Value(response.into_value())),
                201 => {
                    let lease = response.field("ringhold-fill-lease").unwrap_or_default();
                    return Ok(LeaseResult::Lease(format!("ringhold-fill-lease: {lease}\r\n")));
                }
                // An in-process node does not hold requests open, so poll it.
                202 if request.is_long_poll || self.inner.local.is_some() => {
                    sleep(POLL_PERIOD).await;
                }
                202 => {
                    let raw = Op::Other(RawHttp { fields: WAIT_HEADER, ..raw });
                    request = Request { op: raw, is_long_poll: true, ..first };
                }
                _ => return Err(refused(&response)),
            }
        }
    }

    /// Stores a loaded value, or a marker for its absence. Returns the value even if the cache
    /// could not store it.
    async fn store_loaded<E>(
        &self,
        key: &[u8],
        value: Option<Bytes>,
        lease: &str,
        options: LoadOptions,
    ) -> Result<Loaded, LoadError<E>> {
        let ttl = if value.is_some() { options.ttl } else { options.absent_for };
        if value.is_none() && ttl.is_none() {
            self.release_lease(key, lease).await;
            return Ok(Loaded::now(None));
        }
        let stale_for = options.stale_for.filter(|_| value.is_some());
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
        let stored = self.inner.exchange(&Request::on(&self.path, key, Op::Put(put))).await;
        match &stored {
            Ok(response) if response.status < 300 => {}
            Ok(response) if response.status == 412 => {
                return Ok(Loaded { value, is_superseded: true });
            }
            // The request itself is invalid. Report it, or the value would silently never be
            // cached.
            Ok(response) if response.status == 400 => {
                self.release_lease(key, lease).await;
                return Err(LoadError::Cache(refused(response)));
            }
            Ok(_) => self.release_lease(key, lease).await,
            // The lease will expire.
            Err(_) => {}
        }
        Ok(Loaded::now(value))
    }

    /// Releases a fill lease so that others can load at once. If this fails, they wait for the
    /// lease to expire.
    async fn release_lease(&self, key: &[u8], lease: &str) {
        let raw = RawHttp { rest: ":fill-lease", fields: lease, ..RawHttp::of("POST") };
        let request = Request::on(&self.path, key, Op::Other(raw));
        drop(self.inner.exchange(&request).await);
    }
}

/// Returns whether an error means that the cache is unavailable, as opposed to the request being
/// invalid.
fn is_outage(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => true,
        ClientError::Refused(problem) => matches!(problem.status, 429 | 503),
        ClientError::Unknown { .. }
        | ClientError::Script { .. }
        | ClientError::Value { .. }
        | ClientError::Incompatible { .. } => false,
    }
}

/// Returns whether a response's value is stale or may expire within `early`. The TTL is rounded to
/// seconds, so the node makes the final decision.
fn is_due(response: &Response, early: Duration) -> bool {
    response.ttl_s().is_some_and(|ttl_s| match u64::try_from(ttl_s) {
        Ok(ttl_s) => !early.is_zero() && Duration::from_secs(ttl_s) <= early,
        Err(_) => true,
    })
}

/// Draws how long before expiry this caller refreshes a value whose load lasts `takes`.
fn early_refresh_margin(takes: Duration) -> Duration {
    const PARTS: u32 = 1 << 30;
    const DAY: Duration = Duration::from_secs(86_400);
    let early_refresh_margin = u32::try_from(random_number() % u64::from(PARTS)).unwrap_or(0) + 1;
    let times = -(f64::from(early_refresh_margin) / f64::from(PARTS)).ln();
    takes.min(DAY).mul_f64(times)
}
