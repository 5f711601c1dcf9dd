//! A builder for embedded nodes, with async start and leave methods that do not block the runtime.

use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::time::Duration;

use ringhold_membership::handshake::Secret;
use tokio::task::spawn_blocking;

use super::{Node, StartError};
use ringhold_server::settings::{ListenAddress, Settings};

/// Default memory limit of an embedded node, in bytes.
const DEFAULT_MEMORY: u64 = 256 << 20;

/// A builder for an in-process node. See [`Node::builder`].
#[derive(Clone, Debug)]
#[must_use = "call `start` to start the node"]
pub struct NodeBuilder {
    config: Settings,
}

impl NodeBuilder {
    pub(super) fn new(name: &str) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let free = ListenAddress::loopback(0);
        let settings = Settings {
            node: name.to_owned(),
            memory: DEFAULT_MEMORY,
            http: vec![free.clone()],
            resp: Vec::new(),
            resp_cluster: Vec::new(),
            peer: free,
            ..Settings::defaults(0, cores, name)
        };
        Self { config: settings }
    }

    /// Sets the memory limit for entries, in bytes. The default is 256 MiB and the minimum is 8
    /// MiB.
    pub const fn memory(mut self, bytes: u64) -> Self {
        self.config.memory = bytes;
        self
    }

    /// Sets the nodes to join, by their peer addresses ([`Node::peer`]) as `HOST:PORT`. Without
    /// any, the node bootstraps a new cluster.
    pub fn join(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.config.join = nodes.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the listen address for other nodes. The default is a free loopback port.
    ///
    /// For nodes on other machines, use an address that they can reach, or a wildcard such as
    /// `([0, 0, 0, 0], 7381)`. With a wildcard, the node announces the local address that routes to
    /// the cluster, unless [`Settings::announce_peer`] is set. A non-loopback address requires the
    /// same [`secret`](Self::secret) on all nodes, or [`Settings::is_insecure`].
    pub fn peer(mut self, address: impl Into<SocketAddr>) -> Self {
        self.config.peer = ListenAddress::Tcp(address.into());
        self
    }

    /// Sets the cluster secret, in place of [`Settings::secret_file`]. All nodes need the same one,
    /// and it must have at least 16 bytes, or [`start`](Self::start) fails.
    pub fn secret(mut self, secret: &str) -> Self {
        self.config.secret = Some(Secret::parse(secret));
        self
    }

    /// Sets the HTTP listen address. The default is a free loopback port. A non-loopback address
    /// requires [`Settings::password_file`] or [`Settings::is_insecure`].
    pub fn http(mut self, address: impl Into<SocketAddr>) -> Self {
        self.config.http = vec![ListenAddress::Tcp(address.into())];
        self
    }

    /// Sets a listen address for memcached clients. By default there is none. A non-loopback
    /// address requires [`Settings::password_file`] or [`Settings::is_insecure`].
    pub fn memcached(mut self, address: impl Into<SocketAddr>) -> Self {
        self.config.memcached = vec![ListenAddress::Tcp(address.into())];
        self
    }

    /// Sets the directory in which [`Node::leave`] saves the entries for the next start. See
    /// [`Settings::snapshot_dir`].
    pub fn snapshot_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.snapshot_dir = Some(path.into());
        self
    }

    /// Changes any of the [`Settings`], which include all those of `ringhold serve`.
    ///
    /// ```
    /// use ringhold::Node;
    ///
    /// // A standby node holds no data until `Client::add_node` adds it.
    /// let spare = Node::builder("spare")
    ///     .join(["10.0.0.1:7381"])
    ///     .configure(|settings| settings.is_standby = true);
    /// # drop(spare);
    /// ```
    pub fn configure(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.config);
        self
    }

    /// Starts the node by running [`Node::start`] on a blocking thread.
    ///
    /// # Errors
    ///
    /// See [`Node::start`].
    pub async fn start(self) -> Result<Node, StartError> {
        run_blocking(move || Node::start(&self.config)).await
    }
}

impl Node {
    /// Returns a builder for a node called `name`, which must be unique in its cluster. By default
    /// the node uses 256 MiB and listens on free loopback ports.
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// use std::time::Duration;
    ///
    /// use ringhold::Node;
    ///
    /// let first = Node::builder("a").memory(64 << 20).start().await?;
    /// let peer = first.peer().to_string();
    /// let second = Node::builder("b").memory(64 << 20).join([peer]).start().await?;
    /// first.client().set("greeting", "hello").await?;
    /// assert_eq!(second.client().get("greeting").await?.as_deref(), Some(&b"hello"[..]));
    ///
    /// // The second node takes over all data.
    /// assert!(first.leave(Duration::from_secs(30)).await);
    /// assert!(second.client().get("greeting").await?.is_some());
    /// # second.leave(Duration::ZERO).await;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(name: &str) -> NodeBuilder {
        NodeBuilder::new(name)
    }

    /// Leaves the cluster gracefully: hands over this node's data, waiting up to `within`, then
    /// finishes the requests in flight and stops.
    ///
    /// Returns whether the hand-over completed and any snapshot was saved. It also returns `true`
    /// if there is no other node, in which case only a snapshot keeps the data. See
    /// [`Node::hand_over`] and [`Node::stop`].
    pub async fn leave(self, within: Duration) -> bool {
        run_blocking(move || {
            let is_done = self.hand_over(within);
            self.stop_and_log() && is_done
        })
        .await
    }
}

/// Runs `work` on a blocking thread and propagates any panic.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_blocking(work).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}
