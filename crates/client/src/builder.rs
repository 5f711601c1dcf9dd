//! Client settings and the initial connection.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use ringhold_request::client_policy::{HotKeySet, Lanes, RetryBudget, RoutingTable};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::dial::UNIX;
use super::endpoint::Endpoint;
use super::get_or_load::PendingLoads;
use super::invalidation::start_polling;
use super::limiter::Limiter;
use super::local::InProcess;
use super::map::{FETCH_TIMEOUT, RETRY_DELAY, ReusableEndpoints, fetch, follow_map};
use super::near::{self, NearCache, Rule};
use super::options::{ConnectionOptions, Transport};
use super::request::{Op, Request};
use super::url::{Url, http_address};
use super::{Client, ClientError, FailedAttempt, Inner, KEYS, Problem, Routes, path_of};
use ringhold_host::clock::CoarseInstant;
use ringhold_host::random::random_u64;
use ringhold_host::tls::Connector;
use ringhold_host::tls::TlsOptions;

/// Default request timeout. It exceeds a failover.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Default delay before a read is also sent to a second node.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// A builder for a [`Client`] with custom settings.
#[derive(Clone)]
pub struct ClientBuilder {
    pub(super) options: ConnectionOptions,
    pub(super) timeout: Duration,
    pub(super) hedge_after: Duration,
    pub(super) has_request_ids: bool,
    near: Vec<Rule>,
    near_bytes: u64,
    /// The namespace that the addresses select.
    namespace: Option<String>,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { options, timeout, hedge_after, has_request_ids, near, near_bytes, .. } = self;
        f.debug_struct("ClientBuilder")
            .field("transport", &options.transport)
            .field("timeout", timeout)
            .field("hedge_after", hedge_after)
            .field("has_request_ids", has_request_ids)
            .field("near", near)
            .field("near_bytes", near_bytes)
            .finish_non_exhaustive()
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl ClientBuilder {
    pub(super) const fn new() -> Self {
        Self {
            options: ConnectionOptions {
                user: None,
                tls: None,
                password: None,
                transport: Transport::Http,
            },
            timeout: TIMEOUT,
            hedge_after: HEDGE_AFTER,
            has_request_ids: true,
            near: Vec::new(),
            near_bytes: near::DEFAULT_CAPACITY,
            namespace: None,
        }
    }

    /// Sets the password: that of the [`user`](Self::user), or one in the nodes' `--password-file`.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.options.password = Some(password.into());
        self
    }

    /// Sets the user name. Without one, the client is the default user.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.options.user = Some(user.into());
        self
    }

    /// Uses TLS for all connections, regardless of the scheme of an address. The files are read
    /// now, and an invalid one is reported when the client connects.
    #[must_use]
    pub fn tls(mut self, options: &TlsOptions) -> Self {
        self.options.tls = Some(Connector::new(options).map_err(|error| error.to_string().into()));
        self
    }

    /// Sets the protocol for key operations. The default is HTTP. A client of an in-process node
    /// uses no connection and ignores this setting.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), ringhold::ClientError> {
    /// use ringhold::client::{Client, Transport};
    ///
    /// let client = Client::builder().transport(Transport::Resp).connect(["10.0.0.1:7380"]).await?;
    /// client.set("greeting", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub const fn transport(mut self, transport: Transport) -> Self {
        self.options.transport = transport;
        self
    }

    /// Sets the timeout of a request, over all attempts. The default is 6 s, while a failover takes
    /// less than a second.
    ///
    /// With [`Transport::Resp`], reading an empty value takes two requests, each with this timeout.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the delay after which a pending read is also sent to another node. The first response
    /// wins. A write with a request id waits at least a second.
    ///
    /// The default of 500 ms only protects against a hung node. A delay slightly above the usual
    /// p99 latency reduces tail latency at the cost of a few extra reads.
    #[must_use]
    pub const fn hedge_after(mut self, hedge_after: Duration) -> Self {
        self.hedge_after = hedge_after;
        self
    }

    /// Sends writes without request ids, which saves CPU time on the nodes.
    ///
    /// By default, a write to one slot of a cluster has an id, with which the client repeats it
    /// safely on another node. Without one, a write whose node fails ends with
    /// [`ClientError::Unknown`].
    #[must_use]
    pub const fn without_request_ids(mut self) -> Self {
        self.has_request_ids = false;
        self
    }

    /// Enables the near cache for keys that start with `prefix`, in any namespace.
    ///
    /// The near cache keeps values in this process, so that a repeated [`Client::get`] needs no
    /// request. Such a read may return a value that has been overwritten or deleted, but never more
    /// than `max_staleness` ago, even if nodes or connections fail. The client sees its own writes
    /// immediately. [`Client::get_as`] and [`Coded::get`](super::Coded::get) also use the near
    /// cache. All other methods send a request.
    ///
    /// Call this once per prefix. The first matching prefix applies, and an empty prefix matches
    /// every key.
    ///
    /// While the near cache is in use, the client polls each node for changed keys a few times per
    /// `max_staleness` and keeps a value until it changes. There is no polling if `max_staleness`
    /// is below 30 ms or the node is in this process. A value is then used for `max_staleness`
    /// after it was read.
    #[must_use]
    pub fn near(mut self, prefix: impl AsRef<[u8]>, max_staleness: Duration) -> Self {
        self.near.push(Rule { path: None, prefix: prefix.as_ref().into(), max_staleness });
        self
    }

    /// Enables the near cache for all keys of the namespace `name`. See [`near`](Self::near).
    #[must_use]
    pub fn near_namespace(mut self, name: &str, max_staleness: Duration) -> Self {
        self.near.push(Rule {
            path: Some(path_of(name).into()),
            prefix: Box::default(),
            max_staleness,
        });
        self
    }

    /// Sets the capacity of the near cache in bytes. The default is 16 MiB.
    #[must_use]
    pub const fn near_bytes(mut self, bytes: u64) -> Self {
        self.near_bytes = bytes;
        self
    }

    /// Connects to a cluster with these settings. See [`Client::connect`].
    ///
    /// # Errors
    ///
    /// See [`Client::connect`].
    pub async fn connect(
        mut self,
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Client, ClientError> {
        let (mut seeds, mut invalid) = (Vec::new(), Vec::new());
        let nodes: Vec<String> = nodes.into_iter().map(Into::into).collect();
        self = nodes.iter().fold(self, |builder, node| builder.with_settings_of(node));
        for node in &nodes {
            match self.seed(node).await {
                Ok(endpoint) => seeds.push(Arc::new(endpoint)),
                Err(tried) => invalid.push(tried),
            }
        }
        let (start_time, mut has_waited) = (CoarseInstant::now(), false);
        loop {
            let mut tried = invalid.clone();
            match self.fetch_first_map(&seeds, &mut tried).await {
                Ok(routes) => {
                    let read = Request::on(KEYS, b"k", Op::Value);
                    if routes.endpoints.iter().any(|endpoint| endpoint.is_up(&read)) {
                        return Ok(self.client(seeds, routes));
                    }
                    // No node is reachable over the selected transport.
                    return Err(routes.unreachable(&read, |_| None));
                }
                // A wrong password would be rejected by every node, so do not retry.
                Err(Some(ClientError::Refused(refusal)))
                    if matches!(refusal.status, 401 | 403 | 429) =>
                {
                    return Err(ClientError::Refused(refusal));
                }
                Err(Some(error @ ClientError::Incompatible { .. })) => return Err(error),
                // A node that has just started has no map yet.
                Err(Some(_)) if start_time.elapsed() < FETCH_TIMEOUT || !has_waited => {
                    has_waited = true;
                    sleep(RETRY_DELAY).await;
                }
                Err(_) => return Err(ClientError::Unreachable { tried }),
            }
        }
    }

    /// Requests the map from each seed in turn. Appends the seeds that fail to `tried`.
    ///
    /// # Errors
    ///
    /// Returns the most informative failure, if any. In order of priority: a password is required,
    /// a node is not ready yet, a node runs an incompatible version.
    async fn fetch_first_map(
        &self,
        seeds: &[Arc<Endpoint>],
        tried: &mut Vec<FailedAttempt>,
    ) -> Result<Routes, Option<ClientError>> {
        let mut best_error: Option<ClientError> = None;
        for seed in seeds {
            let reusable = ReusableEndpoints { seeds, known: &[] };
            let fetching = fetch(seed, None, reusable, &self.options);
            let why = match timeout(FETCH_TIMEOUT, fetching).await {
                Ok(Ok(routes)) => return Ok(routes),
                Ok(Err(ClientError::Unreachable { tried: this })) => {
                    tried.extend(this);
                    continue;
                }
                Ok(Err(error)) => {
                    let why = error.to_string();
                    if error_priority(&error) > best_error.as_ref().map_or(0, error_priority) {
                        best_error = Some(error);
                    }
                    why
                }
                Err(_) => "timed out waiting for a response".to_owned(),
            };
            tried.push(FailedAttempt { node: seed.authority.to_string(), why });
        }
        Err(best_error)
    }

    /// Creates a client for an in-process node. See `Node::client`.
    ///
    /// If the node has passwords, set one for requests without a key, such as cluster status and
    /// key listing. These use a connection, so a node with TLS also needs [`tls`](Self::tls).
    #[must_use]
    pub fn of(self, node: &impl InProcess) -> Client {
        let mut endpoint = Endpoint::new(&node.authority(), &self.options);
        endpoint.local = Some(node.local());
        self.client_of_one(endpoint)
    }

    /// Creates a client for one node without connecting, so the node may still be down.
    pub(super) fn connect_lazily(mut self, node: &str) -> Result<Client, ClientError> {
        self = self.with_settings_of(node);
        let invalid = |tried| ClientError::Unreachable { tried: vec![tried] };
        let endpoint = self.endpoint(node).map_err(invalid)?;
        Ok(self.client_of_one(endpoint))
    }

    fn client_of_one(self, endpoint: Endpoint) -> Client {
        let seeds = vec![Arc::new(endpoint)];
        let routes = Routes {
            homes: Vec::new(),
            rules: Vec::new(),
            rules_version: None,
            cluster: String::new(),
            idx: 0,
            for_ids: None,
            has_cache_option: true,
            table: RoutingTable::unknown(1),
            endpoints: seeds.clone(),
        };
        self.client(seeds, routes)
    }

    /// Applies the scheme, credentials and database of one address to all nodes, so that none gets
    /// a password in plain text.
    fn with_settings_of(mut self, node: &str) -> Self {
        let Ok(url) = Url::parse(node) else { return self };
        url.apply_login(&mut self.options.user, &mut self.options.password);
        self.namespace = self.namespace.or_else(|| url.namespace().ok()?);
        // The map lists no Unix sockets for RESP.
        if url.is_resp && !url.address.starts_with(UNIX) {
            self.options.transport = Transport::Resp;
        }
        if url.is_tls && self.options.tls.is_none() {
            self.tls(&TlsOptions::default())
        } else {
            self
        }
    }

    /// Creates the endpoint for an HTTP or RESP address.
    async fn seed(&self, node: &str) -> Result<Endpoint, FailedAttempt> {
        let url = Url::parse(node)?;
        if url.namespace()?.is_some_and(|name| Some(name) != self.namespace) {
            let why = "another address has another database: use the same in all".to_owned();
            return Err(FailedAttempt { node: url.address, why });
        }
        if !url.is_resp {
            return self.endpoint(node);
        }
        let failed =
            |why: Arc<str>| FailedAttempt { node: url.address.clone(), why: why.to_string() };
        self.endpoint(&http_address(&url, &self.options).await.map_err(failed)?)
    }

    fn endpoint(&self, node: &str) -> Result<Endpoint, FailedAttempt> {
        let Url { address, is_resp, .. } = Url::parse(node)?;
        let password = self.options.password.as_deref();
        let why = if is_resp && !address.starts_with(UNIX) {
            "expected the node's HTTP address"
        } else if password.is_some_and(|password| password.chars().any(char::is_control)) {
            "the password contains a control character: remove any line break after it"
        } else {
            return Ok(Endpoint::new(&address, &self.options));
        };
        Err(FailedAttempt { node: address, why: why.to_owned() })
    }

    fn client(self, seeds: Vec<Arc<Endpoint>>, routes: Routes) -> Client {
        let local = seeds.iter().find_map(|endpoint| endpoint.local.clone());
        let is_remote = local.is_none();
        let path = path_of(self.namespace.as_deref().unwrap_or("default")).into();
        let inner = Arc::new(Inner {
            routes: RwLock::new(Arc::new(routes)),
            seeds,
            local,
            near: NearCache::new(&self.near, self.near_bytes),
            settings: self,
            lanes: Lanes::default(),
            budget: RetryBudget::new(),
            limiter: Limiter::new(),
            map_refresh: Arc::new(Notify::new()),
            pending_loads: PendingLoads::default(),
            hot_keys: HotKeySet::new(random_u64().unwrap_or_default()),
        });
        if is_remote {
            // An in-process node routes requests itself, so only a remote client follows the map.
            tokio::spawn(follow_map(Arc::downgrade(&inner)));
            start_polling(&inner);
        }
        Client { inner, path }
    }
}

/// Ranks how well one node's error explains a failed connection. 0 means no better than any other.
const fn error_priority(error: &ClientError) -> u8 {
    match error {
        ClientError::Refused(Problem { status: 401 | 403 | 429, .. }) => 3,
        ClientError::Refused(Problem { status: 503, .. }) => 2,
        ClientError::Incompatible { .. } => 1,
        ClientError::Refused(_)
        | ClientError::Unreachable { .. }
        | ClientError::Unknown { .. }
        | ClientError::TimedOut { .. }
        | ClientError::Script { .. }
        | ClientError::Value { .. } => 0,
    }
}
