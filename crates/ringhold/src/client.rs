//! An async client for a cluster or a single node.
//!
//! [`Client`] sends each request to the key's primary. If that node is unreachable it uses another
//! one, since every node can serve every key. It follows cluster changes as they happen.
//!
//! This module handles connections and I/O. The routing and retry policy is in
//! `ringhold_node::client_policy`.

mod builder;
mod cluster;
mod codec;
mod connection;
mod endpoint;
mod error;
mod events;
mod get_or_load;
mod http;
mod incr;
mod invalidation;
mod keys;
mod limiter;
mod local;
mod map;
mod near;
mod oneshot;
mod pool;
mod request;
mod resp;
mod response;
mod servers;
mod set;

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::RwLock;
use ringhold_node::client_policy::{Budget, Call, Effect, Heard, Next, Spread, Table, Writing};
use ringhold_ring::owners::NodeIdx;
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

pub use builder::{ClientBuilder, Transport};
pub use cluster::{ClusterStatus, NodeStatus, Operation, Progress, Removal};
pub use codec::{Codec, Coded, Json};
pub use error::{ClientError, Problem, Tried};
pub use events::{ClusterEvent, Events};
pub use get_or_load::{GetOrLoad, LoadError};
pub use incr::Incr;
pub use keys::{Entry, Keys};
pub use near::NearStats;
pub use servers::{HashFunc, Servers};
pub use set::{Always, Conditional, Set};

use crate::clock::{Moment, boot_time};
use crate::http::Local;
use crate::random::random_u64;
use connection::Broken;
use endpoint::Link;
use get_or_load::Flights;
use limiter::Turns;
use near::Near;
use oneshot::Event;
use pool::Sent;
use request::{Ask, Request};
use response::Answer;

/// Path prefix of the keys in the default namespace.
const KEYS: &str = "/v1/keys/";

/// Over HTTP, one read in this many also checks whether its key is hot.
const HEAT_EVERY: u64 = 32;
/// The same interval over RESP. It is longer because RESP cannot report hot keys, so each check is
/// a separate HTTP request with its own system calls.
const HEAT_EVERY_RESP: u64 = 256;

/// Minimum timeout for requests that a node may hold open for several seconds.
const HELD_WITHIN: Duration = Duration::from_secs(10);

/// A client for a Ringhold cluster.
///
/// Clones share their connections, which close when the last clone is dropped. The client needs a
/// tokio runtime built with `enable_all`. It follows cluster changes for as long as the runtime
/// that created it is running.
///
/// # Examples
///
/// ```
/// # let mut settings = ringhold::settings::Settings::defaults(128 << 20, 1, "example");
/// # let free: ringhold::settings::ListenAddress = "127.0.0.1:0".parse()?;
/// # settings.http = vec![free.clone()];
/// # settings.resp = vec![free.clone()];
/// # settings.resp_cluster = vec![free.clone()];
/// # settings.peer = free;
/// # let node = ringhold::Node::start(&settings)?;
/// # let address = node.http()[0].to_string();
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// use std::time::Duration;
///
/// use ringhold::Client;
///
/// let client = Client::connect([address]).await?;     // any node of the cluster, for example "127.0.0.1:7380"
/// client.set("greeting", "hello").ttl(Duration::from_secs(30)).await?;
/// assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
///
/// assert_eq!(client.incr("visits", 2).await?, 2);
/// let first = client.set("lock", "me").if_absent().await?;
/// let second = client.set("lock", "you").if_absent().await?;
/// assert!(first.is_some() && second.is_none());
/// # node.stop();
/// # Ok::<(), ringhold::ClientError>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// Path prefix of the keys in this client's namespace.
    path: Arc<str>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("path", &self.path).finish_non_exhaustive()
    }
}

/// State shared by all clones of a client.
struct Inner {
    routes: RwLock<Arc<Routes>>,
    /// The nodes given at connection time. They may be the only ones that this client can reach.
    seeds: Vec<Arc<Link>>,
    /// The in-process node, if this client belongs to one.
    local: Option<Arc<Local>>,
    settings: ClientBuilder,
    budget: Budget,
    turns: Turns,
    /// Notified when a request to a node fails or is slow, which suggests that the map has changed.
    trouble: Arc<Notify>,
    flights: Flights,
    near: Option<Near>,
    /// Hot keys, whose reads may go to any node.
    spread: Spread,
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Wake the background tasks, so that they notice that the client is gone and exit.
        self.trouble.notify_one();
        if let Some(near) = &self.near {
            near.woken.notify_waiters();
        }
    }
}

/// The client's view of the cluster: its nodes and the owners of each slot.
struct Routes {
    /// The cluster id and the map index.
    cluster: String,
    idx: u64,
    table: Table,
    /// The endpoints, indexed like the nodes in `table`.
    links: Vec<Arc<Link>>,
}

impl Routes {
    /// Builds the error for a request that reached no node. Lists every node that is down, and
    /// every other node for which `otherwise` returns a reason.
    fn unreachable(
        &self,
        request: &Request<'_>,
        otherwise: impl Fn(&Arc<Link>) -> Option<Arc<str>>,
    ) -> ClientError {
        let tried = self.links.iter().filter_map(|link| {
            let why = link.why_down(request).or_else(|| otherwise(link))?;
            Some(Tried { node: link.authority.to_string(), why: why.to_string() })
        });
        ClientError::Unreachable { tried: tried.collect() }
    }
}

/// One attempt at a request, which was either sent or failed before sending.
struct Started {
    routes: Arc<Routes>,
    node: NodeIdx,
    sent: Sent,
}

/// The result of one attempt.
struct Outcome {
    node: NodeIdx,
    heard: Heard,
    answer: Option<Answer>,
    why: Option<Arc<str>>,
}

impl Outcome {
    fn of(node: NodeIdx, result: Result<Answer, Broken>) -> Self {
        let (heard, answer, why) = match result {
            Ok(answer) => (Heard::Status(answer.status), Some(answer), None),
            Err(Broken::NotAsked(why)) => (Heard::NotAsked, None, Some(why)),
            Err(Broken::Silence(why)) => (Heard::Silence, None, Some(why)),
        };
        Self { node, heard, answer, why }
    }
}

impl Client {
    /// Connects to a cluster through the first of `nodes` that responds, and discovers the other
    /// nodes.
    ///
    /// Each address is a node's HTTP address ([`Node::http`](crate::Node::http)), as `HOST:PORT` or
    /// `http://HOST:PORT`. If a node is still starting, this waits for it for a few seconds.
    ///
    /// # Errors
    ///
    /// - [`ClientError::Unreachable`] if no node responds. It lists each node with the cause.
    /// - [`ClientError::Refused`] if the password is missing or wrong.
    pub async fn connect(
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::builder().connect(nodes).await
    }

    /// Returns a builder for a client with custom settings.
    #[must_use]
    pub const fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Returns a client for the namespace `name` that shares this client's connections. A new
    /// client uses the namespace `default`.
    ///
    /// The namespace must exist. Create it, with its quota and default TTL, using `PUT /v1/ns/NAME`
    /// (see docs/guide/namespaces.md). Requests to a missing namespace fail with
    /// [`ClientError::Refused`] and the code `no-such-namespace`.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Self {
        Self { inner: Arc::clone(&self.inner), path: path_of(name).into() }
    }

    /// Returns the near cache's statistics. See [`ClientBuilder::near`].
    #[must_use]
    pub fn near_stats(&self) -> NearStats {
        self.inner.near.as_ref().map(Near::stats).unwrap_or_default()
    }

    /// Returns the HTTP addresses of the nodes that hold `key`, primary first, according to this
    /// client's map. The list is empty until the client has received a map.
    #[must_use]
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Vec<String> {
        let slot = Slot::of_key(key.as_ref());
        if let Some(local) = &self.inner.local {
            return local::locate(local, slot);
        }
        let routes = self.inner.routes();
        let owners = routes.table.owners(slot);
        owners.iter().map(|node| routes.links[node.index()].authority.to_string()).collect()
    }
}

impl Inner {
    fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.read())
    }

    /// Executes a request, retrying on other nodes as needed.
    async fn exchange(&self, request: &Request<'_>) -> Result<Answer, ClientError> {
        let (begun, within) = (Moment::now(), self.within(request));
        let turn = self.turns.next(within).await;
        let turn = turn.ok_or(ClientError::TimedOut { after: within })?;
        let left =
            if turn.was_waited_for() { within.saturating_sub(begun.elapsed()) } else { within };
        let _writing = self.writing(request);
        let mut call = self.call(request);
        let started = self.start(&mut call, request, left);
        self.finish(&mut call, request, started, begun).await
    }

    /// Returns the operation for a plain read. A random sample of reads also checks whether the key
    /// is hot.
    fn ask_value(&self) -> Ask<'static> {
        let every = match self.settings.access.transport {
            Transport::Http => HEAT_EVERY,
            Transport::Resp => HEAT_EVERY_RESP,
        };
        if any_number().is_multiple_of(every) { Ask::ValueAndHeat } else { Ask::Value }
    }

    /// Creates the routing and retry state for a request.
    fn call(&self, request: &Request<'_>) -> Call {
        let call = Call::new(request.effect, self.within(request));
        let key = request.key.filter(|_| matches!(request.ask, Ask::Value | Ask::ValueAndHeat));
        if !key.is_some_and(|key| self.spread.has(key, boot_time)) {
            return call;
        }
        call.anywhere(usize::try_from(any_number()).unwrap_or(0))
    }

    /// For a write, returns a guard that invalidates near cache values read before the write ends.
    fn writing(&self, request: &Request<'_>) -> Option<Writing<'_>> {
        let near = self.near.as_ref().filter(|_| request.effect == Effect::Write)?;
        Some(near.write(request.key?))
    }

    /// Returns the timeout for a request, over all attempts.
    fn within(&self, request: &Request<'_>) -> Duration {
        let within = self.settings.timeout;
        if request.is_held { within.max(HELD_WITHIN) } else { within }
    }

    /// Sends the next attempt, which must finish within `left`. Returns `None` if there is no node
    /// to try.
    fn start(&self, call: &mut Call, request: &Request<'_>, left: Duration) -> Option<Started> {
        let routes = self.routes();
        let slot = request.slot().unwrap_or_else(any_slot);
        let node = call.target(&routes.table, slot, |node| {
            let link = &routes.links[node.index()];
            link.is_up(request) && !request.avoid.iter().any(|address| **address == *link.authority)
        })?;
        let patience = match request.effect {
            Effect::Read if !request.is_held => left.min(self.settings.hedge_after),
            Effect::Read | Effect::Write => left,
        };
        let sent = routes.links[node.index()].ask(request, slot, patience);
        let sent = sent.unwrap_or_else(Sent::not_asked);
        Some(Started { routes, node, sent })
    }

    /// Waits for the response and retries where the policy allows.
    async fn finish(
        &self,
        call: &mut Call,
        request: &Request<'_>,
        started: Option<Started>,
        begun: Moment,
    ) -> Result<Answer, ClientError> {
        let Some(mut started) = started else {
            return Err(ClientError::Unreachable { tried: Vec::new() });
        };
        match (&mut started.sent.reply).await {
            Event::Over(Ok(answer)) if Call::takes(answer.status, &self.budget) => {
                started.routes.links[started.node.index()].give_back(started.sent.pipe);
                self.note_heat(request, &answer);
                Ok(answer)
            }
            // Box the slow path, to keep the future of the common case small.
            event @ (Event::Over(_) | Event::Late) => {
                Box::pin(self.go_on(call, request, (started, event), begun)).await
            }
        }
    }

    /// Records the key as hot if the response marks it so.
    fn note_heat(&self, request: &Request<'_>, answer: &Answer) {
        if let Some(key) = request.key.filter(|_| answer.is_hot) {
            self.spread.note(key, boot_time());
        }
    }

    /// Continues a request whose first attempt failed or is late: hedges, retries or returns the
    /// error.
    async fn go_on(
        &self,
        call: &mut Call,
        request: &Request<'_>,
        (mut started, mut event): (Started, Event),
        begun: Moment,
    ) -> Result<Answer, ClientError> {
        loop {
            let Started { routes, node, sent } = started;
            let outcome = match event {
                Event::Over(result) => {
                    routes.links[node.index()].give_back(sent.pipe);
                    Outcome::of(node, result)
                }
                Event::Late => self.wait(call, request, (&routes, node, sent), begun).await,
            };
            let Outcome { node, heard, answer, why } = outcome;
            if heard == Heard::NotAsked && self.local.as_deref().is_some_and(local::is_stopped) {
                // A stopped in-process node never returns, so do not retry.
                let when = (heard, begun.elapsed());
                return Err(not_done(request, (&routes, node), (answer, why), when));
            }
            let when = || (begun.elapsed(), any_number());
            let after = match call.judge(heard, (node, &routes.table), when, &self.budget) {
                Next::Take if let Some(answer) = answer => {
                    self.note_heat(request, &answer);
                    return Ok(answer);
                }
                Next::Again { after } => after,
                Next::Unknown => return Err(unknown(&routes, node, (answer, why))),
                Next::Take | Next::NotDone => {
                    let when = (heard, begun.elapsed());
                    return Err(not_done(request, (&routes, node), (answer, why), when));
                }
            };
            self.trouble.notify_one();
            if after > Duration::ZERO {
                sleep(after).await;
            }
            if !Arc::ptr_eq(&self.routes(), &routes) {
                // The new map may index the nodes differently.
                call.forget();
            }
            let left = self.within(request).saturating_sub(begun.elapsed());
            let none = || ClientError::Unreachable { tried: Vec::new() };
            started = self.start(call, request, left).ok_or_else(none)?;
            event = (&mut started.sent.reply).await;
        }
    }

    /// Waits for a late response. Hedges a read by also sending it to another node.
    async fn wait(
        &self,
        call: &mut Call,
        request: &Request<'_>,
        (routes, node, sent): (&Routes, NodeIdx, Sent),
        begun: Moment,
    ) -> Outcome {
        let Sent { reply, pipe: _pipe } = sent;
        self.trouble.notify_one();
        let left = self.within(request).saturating_sub(begun.elapsed());
        let slot = request.slot().unwrap_or_else(any_slot);
        let is_other = |it: NodeIdx| it != node && routes.links[it.index()].is_up(request);
        let other = call.target(&routes.table, slot, is_other).filter(|it| *it != node);
        let second = other.filter(|_| request.effect == Effect::Read && !request.is_held);
        let second = second.and_then(|other| {
            let sent = routes.links[other.index()].ask(request, slot, Duration::MAX).ok()?;
            Some((other, sent.reply))
        });
        let mut both = [Some((node, reply)), second];
        let mut without = None;
        let first = poll_fn(|context| {
            for asked in &mut both {
                while let Some((node, reply)) = asked {
                    let mut reply = &mut *reply;
                    let Poll::Ready(event) = Pin::new(&mut reply).poll(context) else { break };
                    let Event::Over(result) = event else { continue };
                    let outcome = Outcome::of(*node, result);
                    *asked = None;
                    if outcome.answer.is_some() {
                        return Poll::Ready(outcome);
                    }
                    without = Some(outcome);
                }
            }
            // A failed attempt ends the wait only if no other attempt is pending.
            let is_over = both.iter().all(Option::is_none);
            without.take_if(|_| is_over).map_or(Poll::Pending, Poll::Ready)
        });
        timeout(left, first).await.unwrap_or_else(|_| {
            Outcome::of(node, Err(Broken::Silence("timed out waiting for a response".into())))
        })
    }
}

/// Returns a random number from a thread-local generator.
fn any_number() -> u64 {
    thread_local! {
        static NUMBERS: RefCell<Prng> = RefCell::new(Prng::new(random_u64().unwrap_or_default()));
    }
    NUMBERS.with_borrow_mut(Prng::next_u64)
}

/// Returns a random slot, so that a request without a key starts at a random node.
fn any_slot() -> Slot {
    u16::try_from(any_number() % u64::from(SLOTS)).ok().and_then(Slot::new).unwrap_or(Slot::MIN)
}

/// Returns the path prefix of a namespace's keys.
fn path_of(namespace: &str) -> String {
    if namespace == "default" {
        return KEYS.to_owned();
    }
    let name =
        percent_encoding::percent_encode(namespace.as_bytes(), percent_encoding::NON_ALPHANUMERIC);
    format!("/v1/ns/{name}/keys/")
}

/// Builds the error for a write whose outcome is unknown.
fn unknown(
    routes: &Routes,
    node: NodeIdx,
    (answer, why): (Option<Answer>, Option<Arc<str>>),
) -> ClientError {
    let node = routes.links[node.index()].authority.to_string();
    let told = answer.map(|answer| answer.problem().detail);
    let why = told.or_else(|| why.map(|why| why.to_string())).unwrap_or_default();
    ClientError::Unknown { node, why }
}

/// Builds the error for a request that was definitely not applied.
fn not_done(
    request: &Request<'_>,
    (routes, node): (&Routes, NodeIdx),
    (answer, why): (Option<Answer>, Option<Arc<str>>),
    (heard, past): (Heard, Duration),
) -> ClientError {
    if let Some(answer) = answer {
        return refused(&answer);
    }
    if heard == Heard::Silence {
        return ClientError::TimedOut { after: past };
    }
    routes.unreachable(request, |link| {
        why.clone().filter(|_| Arc::ptr_eq(link, &routes.links[node.index()]))
    })
}

/// Converts an error response into a [`ClientError`].
fn refused(answer: &Answer) -> ClientError {
    ClientError::Refused(answer.problem())
}
