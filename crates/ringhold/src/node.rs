//! Starts and stops an in-process node.

mod builder;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

pub use builder::NodeBuilder;
use mio::Poll;
use ringhold_node::auth::{Passwords, PasswordsError};
use ringhold_node::buffer_budget::BufferBudget;
use ringhold_node::client_registry::Clients;
use ringhold_node::load::Load;
use ringhold_node::shard::ShardState;
use ringhold_node::state::{
    DisabledCommands, LatestView, NodeState, Process, Tunables, http_fields,
};
use ringhold_node::stats::Stats;
use ringhold_store::budget::{Budget, ConfigError, EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;

use crate::client::Client;
use crate::clock::{Clock, thread_cpu_nanos};
use crate::cluster::{
    self, Cluster, ClusterError, ClusterSnapshot, MemberStatus, Membership, Startup,
};
use crate::http::{ControlPlane, LocalDispatcher};
use crate::process;
use crate::random::random_u64;
use crate::settings::{ListenAddress, MemoryBy, Settings, SettingsError};
use crate::shards::Shards;
use crate::shared::Shared;
use crate::watchdog::Watchdog;
use crate::worker::event_loop::{ListenerProtocol, Worker};
use crate::worker::listen::{Bound, ListenError, Listener, bind, bind_peer};
use crate::worker::mailbox::{Mail, Mailbox};

/// Time after which a connection with a partial request or an unread reply is closed.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a departing node closes HTTP connections with their next response, before it closes the
/// remaining ones.
const DISCONNECT_GRACE: Duration = Duration::from_secs(1);
/// Interval between checks for remaining connections.
const DISCONNECT_POLL_PERIOD: Duration = Duration::from_millis(10);

/// The bound client addresses, with port 0 resolved to the actual port.
#[derive(Debug, Default)]
pub(crate) struct ListenAddresses {
    /// The HTTP listeners.
    pub(crate) http: Vec<ListenAddress>,
    /// The RESP listeners in single-server mode.
    pub(crate) resp: Vec<ListenAddress>,
    /// The RESP listeners in cluster mode.
    pub(crate) resp_cluster: Vec<ListenAddress>,
}

/// A running node. It runs until [`Node::leave`], [`Node::stop`] or [`Node::abandon`].
///
/// **Dropping a node is equivalent to [`Node::abandon`]**: any data that only this node holds is
/// lost. That includes an early return through `?`. Keep the value alive for as long as the node
/// should serve, and shut it down with [`Node::leave`].
///
/// [`Node::start`], [`Node::hand_over`] and [`Node::stop`] block. In async code, prefer
/// [`Node::builder`] and [`Node::leave`].
#[derive(Debug)]
pub struct Node {
    addresses: ListenAddresses,
    mailboxes: Vec<Arc<Mailbox>>,
    workers: Vec<JoinHandle<()>>,
    control: Option<JoinHandle<()>>,
    peer: SocketAddr,
    password_file: Option<PathBuf>,
    /// `None` only during startup and shutdown.
    cluster: Option<Cluster>,
    shared: Arc<Shared>,
    local: Arc<LocalDispatcher>,
}

/// An error from starting a node. No part of the node is left running.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    Settings(SettingsError),
    /// The memory settings are invalid.
    Memory(ConfigError),
    /// A client address could not be bound.
    Listen(ListenError),
    /// The peer address could not be bound.
    Peer(ListenError),
    /// The node could not join or bootstrap a cluster.
    Cluster(ClusterError),
    /// The password file could not be read.
    PasswordFile {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The password file's contents are invalid.
    Passwords {
        /// The file's path.
        path: PathBuf,
        /// The parse error.
        source: PasswordsError,
    },
    /// The operating system could not provide a thread, an event queue or random bytes.
    System(io::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings(error) => error.fmt(f),
            Self::Memory(error) => write!(f, "memory: {error}"),
            Self::Listen(error) => error.fmt(f),
            Self::Peer(error) => write!(f, "peer: {error} (see --peer)"),
            Self::Cluster(error) => error.fmt(f),
            Self::PasswordFile { path, source } => {
                write!(f, "cannot read the password file {}: {source}", path.display())
            }
            Self::Passwords { path, source } => {
                write!(f, "invalid password file {}: {source}", path.display())
            }
            Self::System(error) => write!(f, "cannot allocate a system resource: {error}"),
        }
    }
}

impl std::error::Error for StartError {}

impl Node {
    /// Starts a node and blocks until it serves clients. Joining a cluster can take a while.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if a setting is invalid, an address cannot be bound, joining fails,
    /// or a system resource is unavailable.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ringhold::Node;
    /// use ringhold::settings::Settings;
    ///
    /// // Uses half of 8 GiB, four threads and the default ports of `ringhold serve`.
    /// let defaults = Settings::defaults(8 << 30, 4, "example");
    /// let node = Node::start(&Settings { zone: "rack-1".to_owned(), ..defaults })?;
    /// # node.stop();
    /// # Ok::<(), ringhold::StartError>(())
    /// ```
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        settings.check().map_err(StartError::Settings)?;
        let passwords = read_passwords(settings.password_file.as_deref())?;
        let geometry = Geometry::new(&EngineConfig {
            limit: settings.memory,
            cores: settings.threads,
            value_len_max: settings.value_len_max,
        })
        .map_err(StartError::Memory)?;
        let http = bind_all(&settings.http, settings.threads)?;
        let resp = bind_all(&settings.resp, settings.threads)?;
        let resp_cluster = bind_all(&settings.resp_cluster, settings.threads)?;
        let (peer_listener, peer) = bind_peer(&settings.peer).map_err(StartError::Peer)?;
        let entry = Startup::prepare(settings, peer_listener, peer).map_err(StartError::Cluster)?;
        let state = state(settings, passwords, geometry, port_of(&resp), entry.hash_seed);
        let mut shared = shared(settings, state.map_err(StartError::System)?);
        shared.unix_listeners = [&http, &resp, &resp_cluster].map(|bound| unix_of(bound));
        let shared = Arc::new(shared);
        let shards = entry.shards(&shared);
        let bound = [
            (ListenerProtocol::Http, http),
            (ListenerProtocol::Resp, resp),
            (ListenerProtocol::RespCluster, resp_cluster),
        ];
        let mut node = Self::run(bound, entry.peer, &shared).map_err(StartError::System)?;
        node.password_file.clone_from(&settings.password_file);
        match entry.enter(settings, &node.addresses, &shared, shards) {
            Ok(cluster) => {
                node.cluster = Some(cluster);
                Ok(node)
            }
            Err(error) => {
                node.stop();
                Err(StartError::Cluster(error))
            }
        }
    }

    fn run(
        bound: [(ListenerProtocol, Vec<Bound>); 3],
        peer: SocketAddr,
        shared: &Arc<Shared>,
    ) -> io::Result<Self> {
        let (control, thread) = ControlPlane::start(Arc::clone(shared))?;
        let mut node = Self {
            addresses: ListenAddresses::default(),
            mailboxes: Vec::new(),
            workers: Vec::new(),
            control: None,
            peer,
            password_file: None,
            cluster: None,
            shared: Arc::clone(shared),
            local: control.local(),
        };
        node.control = Some(thread);
        let mut listeners: Vec<Vec<(Listener, ListenerProtocol)>> =
            (0..shared.workers).map(|_| Vec::new()).collect();
        for (protocol, all) in bound {
            let addresses = all.iter().map(|bound| bound.address.clone()).collect();
            match protocol {
                ListenerProtocol::Http => node.addresses.http = addresses,
                ListenerProtocol::Resp => node.addresses.resp = addresses,
                ListenerProtocol::RespCluster => node.addresses.resp_cluster = addresses,
            }
            for bound in all {
                for (idx, socket) in bound.sockets.into_iter().enumerate() {
                    listeners[idx].push((socket, protocol));
                }
            }
        }
        for (idx, listeners) in listeners.into_iter().enumerate() {
            let poll = Poll::new()?;
            let mailbox = Arc::new(Mailbox::new(&poll)?);
            let worker = Worker::new(
                idx,
                poll,
                listeners,
                Arc::clone(&mailbox),
                control.clone(),
                Arc::clone(shared),
            )?;
            let thread = std::thread::Builder::new().name(format!("worker-{idx}"));
            node.workers.push(thread.spawn(move || worker.run())?);
            node.mailboxes.push(mailbox);
        }
        let mailboxes = node.mailboxes.iter().cloned().chain([control.mailbox()]);
        shared.shards.outbox.connect_workers(mailboxes.collect());
        Ok(node)
    }

    /// Returns an in-process client with the same API as a remote one.
    ///
    /// Key requests go to this node without a connection. It reads local values directly and
    /// forwards other keys to their owners. The client works until the node stops, and the node's
    /// memory is freed only once its last client is dropped. For custom settings, use
    /// [`ClientBuilder::of`](crate::client::ClientBuilder::of).
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// use std::time::Duration;
    ///
    /// use ringhold::Node;
    ///
    /// let node = Node::builder("example").memory(64 << 20).start().await?;
    /// let client = node.client();
    /// client.set("greeting", "hello").await?;
    /// assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
    /// node.leave(Duration::from_secs(30)).await;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn client(&self) -> Client {
        Client::builder().of(self)
    }

    pub(crate) fn local(&self) -> Arc<LocalDispatcher> {
        Arc::clone(&self.local)
    }

    /// Returns this node's current view of its cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterSnapshot {
        let view = self.shared.status.view().expect("a started node is a cluster member");
        ClusterSnapshot::of(&view.map, view.me)
    }

    /// Returns a handle for receiving membership notices, such as warnings for the operator.
    #[must_use]
    pub fn membership(&self) -> Membership {
        Membership::of(&self.shared)
    }

    /// Returns the bound peer address, with the actual port.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the bound HTTP addresses, with the actual ports.
    #[must_use]
    pub fn http(&self) -> &[ListenAddress] {
        &self.addresses.http
    }

    /// Returns the bound RESP addresses, with the actual ports.
    #[must_use]
    pub fn resp(&self) -> &[ListenAddress] {
        &self.addresses.resp
    }

    /// Returns the bound addresses for Redis Cluster clients, with the actual ports.
    #[must_use]
    pub fn resp_cluster(&self) -> &[ListenAddress] {
        &self.addresses.resp_cluster
    }

    /// Reads [`Settings::password_file`] again, if there is one. Connections that have already
    /// authenticated stay open.
    ///
    /// # Errors
    ///
    /// [`StartError::PasswordFile`] or [`StartError::Passwords`] if the file cannot be read or is
    /// invalid. The previous passwords then stay in effect.
    pub fn reload_passwords(&self) -> Result<(), StartError> {
        self.shared.node.passwords.replace(read_passwords(self.password_file.as_deref())?);
        Ok(())
    }

    /// Moves this node's data to the other nodes while it keeps serving. Call [`Node::stop`]
    /// afterward.
    ///
    /// Blocks for up to `within`, until the hand-over reaches the state that [`Settings::drain`]
    /// selects, and returns whether it did. It also returns `true` if there is no other node, in
    /// which case stopping loses all data.
    ///
    /// If other nodes remain, this node then stops accepting connections and, for up to a second,
    /// closes HTTP connections with their next response. It receives no more data until it is
    /// restarted.
    pub fn hand_over(&self, within: Duration) -> bool {
        let is_done = cluster::hand_over(&self.shared, within);
        if self.cluster().nodes.iter().any(|node| node.is_alive && !node.is_self) {
            self.disconnect_clients();
        }
        is_done
    }

    /// Moves clients to other nodes. A client that sends nothing within [`DISCONNECT_GRACE`] has no
    /// request in flight when its connection closes.
    ///
    /// The listeners close first. Otherwise the newest client could be disconnected before its
    /// request arrives.
    fn disconnect_clients(&self) {
        self.shared.node.process.is_leaving.store(true, Ordering::Relaxed);
        for mailbox in &self.mailboxes {
            mailbox.put(Mail::CloseListeners);
        }
        for _ in 0..DISCONNECT_GRACE.as_millis() / DISCONNECT_POLL_PERIOD.as_millis() {
            // Sleep before checking, since the newest connection may not have been accepted yet.
            std::thread::park_timeout(DISCONNECT_POLL_PERIOD);
            if self.shared.node.connections() == 0 {
                break;
            }
        }
    }

    /// Stops the node gracefully and blocks until its last connection has closed.
    ///
    /// The node stops accepting connections, finishes the requests in flight, closes idle
    /// connections and notifies the other nodes. Clients from [`Node::client`] return errors from
    /// then on. Data that only this node holds is lost unless [`Node::hand_over`] ran first.
    ///
    /// # Panics
    ///
    /// Panics if a worker thread has panicked.
    pub fn stop(mut self) {
        self.drain();
        for worker in self.workers.drain(..) {
            assert!(worker.join().is_ok(), "a worker thread panicked");
        }
        if let Some(control) = self.control.take() {
            assert!(control.join().is_ok(), "the control thread panicked");
        }
        if self.cluster.is_some() {
            cluster::announce_departure(&self.shared);
        }
    }

    /// Leaves the cluster without notifying the other nodes, which see a crash. Data that only this
    /// node holds is lost. Client connections close as with [`Node::drain`].
    pub fn abandon(mut self) {
        self.cluster = None;
    }

    /// Starts draining client connections and returns immediately. The node remains a cluster
    /// member until it is dropped.
    pub fn drain(&self) {
        self.shared.node.process.is_draining.store(true, Ordering::Relaxed);
        for mailbox in &self.mailboxes {
            mailbox.put(Mail::Drain);
        }
    }

    /// Returns the number of [`Node::resp`] connections closed since [`Node::drain`]. The count is
    /// final once the node [is stopped](Node::is_stopped).
    ///
    /// These clients cannot be warned in advance, so the commands that each sent at that moment, at
    /// most one pipeline, are in doubt.
    #[must_use]
    pub fn resp_closed_count(&self) -> u64 {
        self.shared.standalone_closed_count.load(Ordering::Relaxed)
    }

    /// Returns whether all worker threads have exited.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.workers.iter().chain(&self.control).all(JoinHandle::is_finished)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.drain();
        let ListenAddresses { http, resp, resp_cluster } = &self.addresses;
        for address in [http, resp, resp_cluster].into_iter().flatten() {
            if let ListenAddress::Unix(path) = address {
                drop(std::fs::remove_file(path));
            }
        }
    }
}

/// Builds the state shared by the node's sessions.
fn state(
    settings: &Settings,
    passwords: Passwords,
    geometry: Geometry,
    resp_port: u16,
    hash_seed: u64,
) -> io::Result<NodeState> {
    let process = Process::default();
    process.id.store(u64::from(std::process::id()), Ordering::Relaxed);
    process::measure(&process);
    process::measure_capacity(&process, settings.threads);
    let idle_ms = u64::try_from(settings.idle_timeout.as_millis()).unwrap_or(u64::MAX);
    let started = Clock::start().now();
    Ok(NodeState {
        name: settings.node.clone(),
        http_fields: http_fields(&settings.node),
        run_id: run_id()?,
        started,
        resp_port,
        workers: settings.threads,
        hash_seed: HashSeed::new(hash_seed),
        budget: Budget::new(&geometry),
        geometry,
        passwords,
        server_names: settings.server_names.clone(),
        disabled_commands: DisabledCommands::of(&settings.disabled_commands).unwrap_or_default(),
        namespaces: ringhold_node::namespaces::Namespaces::default(),
        content_types: Arc::default(),
        tunables: Tunables::new(idle_ms, settings.connections_max),
        clients: Clients::default(),
        buffer_budget: BufferBudget::new(settings.in_flight_len_max),
        stats: Stats::new(settings.threads),
        load: Load::new(started.instant, thread_cpu_nanos),
        operations: Default::default(),
        process,
        latest_view: LatestView::default(),
    })
}

/// Builds the state shared by the workers, with empty shards.
fn shared(settings: &Settings, node: NodeState) -> Shared {
    let (geometry, seed, budget) = (&node.geometry, node.hash_seed, &node.budget);
    let shard_states =
        (0..geometry.shards).map(|idx| ShardState::new(idx, geometry, seed, budget)).collect();
    Shared {
        shards: Shards::new(shard_states),
        node,
        status: MemberStatus::default(),
        memory: (settings.memory_by == MemoryBy::Cluster).then_some(settings.memory),
        stall_timeout: STALL_TIMEOUT,
        drain_timeout: settings.drain_timeout,
        drain: settings.drain,
        io_uring: settings.io_uring,
        workers: settings.threads,
        watchdog: Watchdog::new(settings.threads),
        unix_listeners: Default::default(),
        probe_connections: Default::default(),
        client_id_next: AtomicU64::new(1),
        standalone_closed_count: AtomicU64::new(0),
    }
}

fn bind_all(addresses: &[ListenAddress], workers: usize) -> Result<Vec<Bound>, StartError> {
    addresses
        .iter()
        .map(|address| bind(address, workers))
        .collect::<Result<_, _>>()
        .map_err(StartError::Listen)
}

fn read_passwords(path: Option<&Path>) -> Result<Passwords, StartError> {
    let Some(path) = path else { return Ok(Passwords::default()) };
    let text = std::fs::read_to_string(path)
        .map_err(|source| StartError::PasswordFile { path: path.to_owned(), source })?;
    Passwords::parse(&text)
        .map_err(|source| StartError::Passwords { path: path.to_owned(), source })
}

/// Returns the Unix socket addresses in `bound`, formatted as in the settings.
fn unix_of(bound: &[Bound]) -> Vec<String> {
    let is_unix = |address: &&ListenAddress| matches!(address, ListenAddress::Unix(_));
    bound.iter().map(|bound| &bound.address).filter(is_unix).map(ToString::to_string).collect()
}

/// Returns the port of the first TCP address, or 0 if there is none.
fn port_of(bound: &[Bound]) -> u16 {
    let port = |bound: &Bound| match &bound.address {
        ListenAddress::Tcp(address) => Some(address.port()),
        ListenAddress::Unix(_) => None,
    };
    bound.iter().find_map(port).unwrap_or(0)
}

/// Generates a random run id of 40 hexadecimal digits.
fn run_id() -> io::Result<String> {
    let (high, middle, low) = (random_u64()?, random_u64()?, random_u64()?);
    Ok(format!("{high:016x}{middle:016x}{:08x}", low >> 32))
}
