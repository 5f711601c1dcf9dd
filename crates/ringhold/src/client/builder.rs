//! A client's settings, and its first contact.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use ringhold_node::client_policy::{Budget, Spread, Table};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::endpoint::Link;
use super::get_or_load::Flights;
use super::invalidation::ask_all;
use super::limiter::Turns;
use super::map::{PATIENCE, PAUSE, fetch, follow};
use super::near::{self, Near, Rule};
use super::request::{Ask, Request};
use super::{Client, ClientError, Inner, KEYS, Problem, Routes, Tried, path_of};
use crate::clock::Moment;
use crate::node::Node;
use crate::random::random_u64;
use crate::settings::ListenAddress;

/// How long a request may take when nothing is said: longer than a failover, and than a node's `ack_timeout`.
const TIMEOUT: Duration = Duration::from_secs(6);
/// How long a read waits for one node.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// What a [`Client`] asks nodes for keys in. Both do the same; the errors are the same too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    /// HTTP/1.1.
    #[default]
    Http,
    /// RESP, the protocol of Redis: it takes less processor time on both sides. Keys of the default namespace are read and written at the addresses that the nodes have for it (`--resp`). What it has no words for
    /// goes over HTTP, which has to be open too: the map of the cluster, other namespaces, lists of keys, events, what was changed for values that are kept, and the leases of [`Client::get_or_load`].
    Resp,
}

/// How nodes are spoken to.
#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) password: Option<String>,
    pub(super) transport: Transport,
}

/// Settings of a [`Client`].
#[derive(Clone)]
pub struct ClientBuilder {
    pub(super) access: Access,
    pub(super) timeout: Duration,
    pub(super) hedge_after: Duration,
    near: Vec<Rule>,
    near_bytes: u64,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { access, timeout, hedge_after, near, near_bytes } = self;
        f.debug_struct("ClientBuilder")
            .field("transport", &access.transport)
            .field("timeout", timeout)
            .field("hedge_after", hedge_after)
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
            access: Access { password: None, transport: Transport::Http },
            timeout: TIMEOUT,
            hedge_after: HEDGE_AFTER,
            near: Vec::new(),
            near_bytes: near::BYTES,
        }
    }

    /// Sends this password: the one in the nodes' `--password-file`.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.access.password = Some(password.into());
        self
    }

    /// Asks for keys in this protocol; HTTP if nothing is said. A client of a node in its own process has no connection, and needs none.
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
        self.access.transport = transport;
        self
    }

    /// Waits so long for a result, all attempts together; 6 s if nothing is said. A failover takes less than a second. [`Transport::Resp`] asks twice for an empty value, for so long each time.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends a read to another node too when the first has not answered after this time; the first answer counts. 500 ms if nothing is said: only
    /// for a node that hangs. A little more than the usual p99 makes rare slow answers rarer, for a few reads more.
    #[must_use]
    pub const fn hedge_after(mut self, hedge_after: Duration) -> Self {
        self.hedge_after = hedge_after;
        self
    }

    /// Keeps the values of keys of the default namespace that begin with `prefix` in this process, so that [`Client::get`] needs no request for what it has read before. Such a read may tell a value that was
    /// overwritten or deleted, but never longer ago than `max_staleness`, whatever becomes of nodes and connections; what this client writes itself it reads at once. [`Client::get_as`] and [`Coded::get`](super::Coded::get) use them too; all other methods ask. Can be said for several prefixes, of which the first
    /// that fits counts; an empty one is for all keys.
    ///
    /// While values are read, each node is asked a few times within `max_staleness` what was changed, and a value is kept until then. Below 30 ms nobody is asked, nor by a client of a node in its own process:
    /// there a value is used for `max_staleness` after it was read.
    #[must_use]
    pub fn near(mut self, prefix: impl AsRef<[u8]>, max_staleness: Duration) -> Self {
        self.near.push(Rule { path: None, prefix: prefix.as_ref().into(), max_staleness });
        self
    }

    /// As [`near`](Self::near), for all keys of a namespace.
    #[must_use]
    pub fn near_namespace(mut self, name: &str, max_staleness: Duration) -> Self {
        self.near.push(Rule {
            path: Some(path_of(name).into()),
            prefix: Box::default(),
            max_staleness,
        });
        self
    }

    /// Lets the values that are kept take so many bytes; 16 MiB if nothing is said.
    #[must_use]
    pub const fn near_bytes(mut self, bytes: u64) -> Self {
        self.near_bytes = bytes;
        self
    }

    /// Connects: see [`Client::connect`].
    ///
    /// # Errors
    ///
    /// As there.
    pub async fn connect(
        self,
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Client, ClientError> {
        let (mut seeds, mut unfit) = (Vec::new(), Vec::new());
        for node in nodes {
            match self.link(&node.into()) {
                Ok(link) => seeds.push(Arc::new(link)),
                Err(tried) => unfit.push(tried),
            }
        }
        let (begun, mut has_waited) = (Moment::now(), false);
        loop {
            let mut tried = unfit.clone();
            match self.ask_for_map(&seeds, &mut tried).await {
                Ok(routes) => {
                    let read = Request::on(KEYS, b"k", Ask::Value);
                    if routes.links.iter().any(|link| link.is_up(&read)) {
                        return Ok(self.client(seeds, routes));
                    }
                    // No node speaks what keys are to be asked for in.
                    return Err(routes.unreachable(&read, |_| None));
                }
                // What is wrong with the password is wrong everywhere.
                Err(Some(ClientError::Refused(refusal))) if refusal.status == 401 => {
                    return Err(ClientError::Refused(refusal));
                }
                Err(Some(error @ ClientError::Incompatible { .. })) => return Err(error),
                // Who was started a moment ago has no map yet.
                Err(Some(_)) if begun.elapsed() < PATIENCE || !has_waited => {
                    has_waited = true;
                    sleep(PAUSE).await;
                }
                Err(_) => return Err(ClientError::Unreachable { tried }),
            }
        }
    }

    /// Asks one node after the other for its map. `tried` gets those that did not tell it.
    ///
    /// # Errors
    ///
    /// What is to be known of why no node did: that a password is needed, or else that a node may do so soon, or else that one is of another release.
    async fn ask_for_map(
        &self,
        seeds: &[Arc<Link>],
        tried: &mut Vec<Tried>,
    ) -> Result<Routes, Option<ClientError>> {
        let mut telling: Option<ClientError> = None;
        for seed in seeds {
            let asked = fetch(seed, None, (seeds, &[]), &self.access);
            let why = match timeout(PATIENCE, asked).await {
                Ok(Ok(routes)) => return Ok(routes),
                Ok(Err(ClientError::Unreachable { tried: this })) => {
                    tried.extend(this);
                    continue;
                }
                Ok(Err(error)) => {
                    let why = error.to_string();
                    if telling_of(&error) > telling.as_ref().map_or(0, telling_of) {
                        telling = Some(error);
                    }
                    why
                }
                Err(_) => "it does not answer".to_owned(),
            };
            tried.push(Tried { node: seed.authority.to_string(), why });
        }
        Err(telling)
    }

    /// A client of a node in this process: see [`Node::client`]. The password is needed for what is about no key: the cluster, lists of keys.
    #[must_use]
    pub fn of(self, node: &Node) -> Client {
        let http = node.http().iter().find(|address| matches!(address, ListenAddress::Tcp(_)));
        let authority = http.map_or_else(|| "localhost".to_owned(), ToString::to_string);
        let mut link = Link::new(&authority, self.access.password.as_deref());
        link.local = Some(node.local());
        self.client_of_one(link)
    }

    /// A client of a node that may not be there yet.
    pub(super) fn connect_later(self, node: &str) -> Result<Client, ClientError> {
        let unfit = |tried| ClientError::Unreachable { tried: vec![tried] };
        let link = self.link(node).map_err(unfit)?;
        Ok(self.client_of_one(link))
    }

    fn client_of_one(self, link: Link) -> Client {
        let seeds = vec![Arc::new(link)];
        let routes = Routes {
            cluster: String::new(),
            idx: 0,
            table: Table::unknown(1),
            links: seeds.clone(),
        };
        self.client(seeds, routes)
    }

    fn link(&self, node: &str) -> Result<Link, Tried> {
        let address = node.strip_prefix("http://").unwrap_or(node).trim_end_matches('/');
        let is_sendable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let password = self.access.password.as_deref();
        if is_sendable(address) && password.is_none_or(is_sendable) {
            return Ok(Link::new(address, password));
        }
        let why = "an address, or the password, has characters that none can have".to_owned();
        Err(Tried { node: node.to_owned(), why })
    }

    fn client(self, seeds: Vec<Arc<Link>>, routes: Routes) -> Client {
        let local = seeds.iter().find_map(|link| link.local.clone());
        let is_remote = local.is_none();
        let inner = Arc::new(Inner {
            routes: RwLock::new(Arc::new(routes)),
            seeds,
            local,
            near: Near::new(&self.near, self.near_bytes),
            settings: self,
            budget: Budget::new(),
            turns: Turns::new(),
            trouble: Arc::new(Notify::new()),
            flights: Flights::default(),
            spread: Spread::new(random_u64().unwrap_or_default()),
        });
        if is_remote {
            // A node in this process knows itself where keys are.
            tokio::spawn(follow(Arc::downgrade(&inner)));
            ask_all(&inner);
        }
        Client { inner, path: KEYS.into() }
    }
}

/// How much an error of one node tells of why no node can be asked; 0: it is a reason among others.
const fn telling_of(error: &ClientError) -> u8 {
    match error {
        ClientError::Refused(Problem { status: 401, .. }) => 3,
        ClientError::Refused(Problem { status: 503, .. }) => 2,
        ClientError::Incompatible { .. } => 1,
        ClientError::Refused(_)
        | ClientError::Unreachable { .. }
        | ClientError::Unknown { .. }
        | ClientError::TimedOut { .. }
        | ClientError::Value { .. } => 0,
    }
}
