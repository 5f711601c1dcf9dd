//! Starts and stops an in-process node.

mod builder;
mod instance;
mod local;
mod membership;
mod preload;
mod scripts;
mod supervisor;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

pub use builder::NodeBuilder;
use instance::Instance;
pub use membership::Membership;
use ringhold_membership::leave;
use ringhold_node::auth::PasswordsError;
use ringhold_server::listen::ListenAddresses;
use ringhold_store::budget::ConfigError;
pub(crate) use supervisor::LocalNode;
use supervisor::Supervisor;

use crate::access;
use ringhold_client::Client;
use ringhold_control::backups::{self, OnFailure};
use ringhold_control::persistence::{SnapshotDir, prepare_directory};
use ringhold_server::cluster;
use ringhold_server::cluster::{ClusterError, StartContext};
use ringhold_server::listen::ListenError;
use ringhold_server::peer::security::{PeerSecurity, SecurityError};
use ringhold_server::settings::{ListenAddress, Settings, SettingsError};
use ringhold_server::status::ClusterSnapshot;
use ringhold_server::tls::Acceptor;

/// A running node. It runs until [`Node::leave`], [`Node::stop`] or [`Node::abandon`].
///
/// A node that its cluster declares dead, or whose cluster merges into another, drops its entries
/// and rejoins by itself. Its addresses, clients and handles stay valid.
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
    peer: SocketAddr,
    supervisor: Arc<Supervisor>,
    /// The supervisor's thread.
    thread: Option<JoinHandle<()>>,
}

/// An error from starting a node. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(SettingsError),
    /// The memory settings are invalid.
    #[error("memory: {0}")]
    Memory(ConfigError),
    /// A client address could not be bound.
    #[error(transparent)]
    Listen(ListenError),
    /// The peer address could not be bound.
    #[error("peer: {0} (see --peer)")]
    Peer(ListenError),
    /// The node could not join or bootstrap a cluster.
    #[error(transparent)]
    Cluster(ClusterError),
    /// The password file could not be read.
    #[error("cannot read the password file {}: {source}", .path.display())]
    PasswordFile {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        r#source: io::Error,
    },
    /// The password file's contents are invalid.
    #[error("invalid password file {}: {source}", .path.display())]
    Passwords {
        /// The file's path.
        path: PathBuf,
        /// The parse error.
        r#source: PasswordsError,
    },
    /// The operating system could not provide a thread, an event queue or random bytes.
    #[error("cannot allocate a system resource: {0}")]
    System(io::Error),
    /// A TLS certificate, key or CA file for clients is unreadable or invalid.
    #[error("tls: {0}")]
    Tls(io::Error),
}

fn start_error_of(error: SecurityError) -> StartError {
    match error {
        SecurityError::SecretFile { path, cause: source } => {
            StartError::Cluster(ClusterError::SecretFile { path, source })
        }
        SecurityError::Secret { path, cause: source } => {
            StartError::Cluster(ClusterError::Secret { path, source })
        }
        SecurityError::Settings(error) => StartError::Settings(error),
        SecurityError::System(error) => StartError::System(error),
    }
}

impl Node {
    /// Starts a node and blocks until it serves clients. Joining a cluster can take up to 30 s; see
    /// [`Settings::join_timeout`].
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
        let mut settings = settings.clone();
        for (setting, path) in
            [("snapshot-dir", &settings.snapshot_dir), ("backup-dir", &settings.backup_dir)]
        {
            let Some(path) = path else { continue };
            prepare_directory(path).map_err(|error| {
                let reason = format!("cannot write to {}: {error}", path.display());
                StartError::Settings(SettingsError::new(setting, reason))
            })?;
        }
        settings.data_dir = settings.data_dir.clone().or_else(|| settings.snapshot_dir.clone());
        settings.check().map_err(StartError::Settings)?;
        let _span = tracing::error_span!("node", name = %settings.node).entered();
        for safeguard in &settings.allow_without {
            tracing::warn!(
                "`{safeguard}` is optional and protects nothing yet: remove it from \
                 --allow-without once all nodes and clients use it"
            );
        }
        let tls = Acceptor::start(&settings).map_err(StartError::Tls)?;
        let settings = &settings;
        let users = access::read_local_users(settings)?;
        let security = PeerSecurity::start(settings).map_err(start_error_of)?;
        let context = StartContext {
            security: &security,
            former_peers: &|| instance::former_peers(settings),
            tls: tls.as_ref(),
            rejoin: None,
            is_canceled: &|| false,
        };
        let instance = Instance::start(settings, &users, context)?;
        let (addresses, peer) = (instance.addresses.clone(), instance.peer);
        let supervisor = Arc::new(Supervisor::new(settings, security, instance));
        let mut node = Self { addresses, peer, supervisor: Arc::clone(&supervisor), thread: None };
        let thread = std::thread::Builder::new().name("supervisor".to_owned());
        node.thread = Some(thread.spawn(move || supervisor.run()).map_err(StartError::System)?);
        Ok(node)
    }

    /// Returns an in-process client with the same API as a remote one.
    ///
    /// Key requests go to this node without a connection. It reads local values directly and
    /// forwards other keys to their owners. The client works until the node stops, and the node's
    /// memory is freed only once its last client is dropped. For custom settings, use
    /// [`ClientBuilder::of`](ringhold_client::ClientBuilder::of).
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

    /// Returns this node's current view of its cluster, or its last one while it is rejoining.
    #[must_use]
    pub fn cluster(&self) -> ClusterSnapshot {
        let status = &self.supervisor.local.shared().status;
        let view = status.view().expect("a started node is a cluster member");
        ClusterSnapshot::of(&view.map, view.me, &status.unlisted_nodes(&view.map))
    }

    /// Returns a handle for receiving membership notices, such as warnings for the operator.
    #[must_use]
    pub fn membership(&self) -> Membership {
        Membership::of(&self.supervisor.local)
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

    /// Returns the bound addresses for memcached clients, with the actual ports.
    #[must_use]
    pub fn memcached(&self) -> &[ListenAddress] {
        &self.addresses.memcached
    }

    /// Returns the bound addresses of [`Settings::resp_sentinel`], with the actual ports.
    #[must_use]
    pub fn resp_sentinel(&self) -> &[ListenAddress] {
        &self.addresses.sentinel
    }

    /// Returns the bound addresses of [`Settings::resp_replica`], with the actual ports.
    #[must_use]
    pub fn resp_replica(&self) -> &[ListenAddress] {
        &self.addresses.replica
    }

    /// Returns the bound addresses for administration, with the actual ports.
    #[must_use]
    pub fn admin(&self) -> &[ListenAddress] {
        &self.addresses.admin
    }

    /// Reads the TLS files for clients again, if there are any. The node also does so every second.
    /// Open connections are not affected.
    ///
    /// # Errors
    ///
    /// [`StartError::Tls`] if a file is unreadable or invalid. The previous files stay in effect.
    pub fn reload_tls(&self) -> Result<(), StartError> {
        let tls = self.supervisor.local.shared().tls.clone();
        tls.map_or(Ok(()), |tls| tls.reload()).map_err(StartError::Tls)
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

    /// Reads [`Settings::password_file`] and [`Settings::acl_file`] again. RESP connections stay
    /// open unless their user is gone.
    ///
    /// # Errors
    ///
    /// [`StartError::PasswordFile`], [`StartError::Passwords`] or [`StartError::Settings`] if a
    /// file cannot be read or is invalid. The previous users then stay in effect.
    pub fn reload_passwords(&self) -> Result<(), StartError> {
        access::reload(&self.supervisor.local.shared().node, &self.supervisor.config)
    }

    /// Moves this node's data to the other nodes while it keeps serving. Call [`Node::stop`]
    /// afterward.
    ///
    /// Blocks for up to `within`, until the hand-over reaches the state that [`Settings::drain`]
    /// selects, and returns whether it did. It also returns `true` if there is no other node, in
    /// which case stopping loses all data, and if the other nodes serve every slot but have no
    /// memory for more replicas (see [`Settings::rebuild_delay`]).
    ///
    /// If other nodes remain, this node then stops accepting connections and, for up to a second,
    /// closes HTTP connections with their next response. It receives no more data until it is
    /// restarted.
    pub fn hand_over(&self, within: Duration) -> bool {
        self.supervisor.finalize();
        if self.supervisor.instance.lock().is_none() {
            // A rejoining node holds no data.
            return true;
        }
        let is_done = cluster::hand_over(&self.supervisor.local.shared(), within);
        if self.cluster().nodes.iter().any(|node| node.is_alive && !node.is_self) {
            self.supervisor.instance.lock().iter().for_each(Instance::disconnect_clients);
        }
        is_done
    }

    /// Returns the number of slots of which this node holds a replica and no node that stays
    /// does, although the cluster has another data node. Stopping now loses their entries.
    #[must_use]
    pub fn stranded_slot_count(&self) -> usize {
        // A rejoining node holds no data.
        let is_member = self.supervisor.instance.lock().is_some();
        let status = &self.supervisor.local.shared().status;
        let Some(view) = status.view().filter(|_| is_member) else { return 0 };
        leave::stranded_slot_count(&view.map, view.me, &status.voter_status().suspects)
    }

    /// Stops the node gracefully and blocks until its last connection has closed.
    ///
    /// The node stops accepting connections, finishes the requests in flight, closes idle
    /// connections and notifies the other nodes. Clients from [`Node::client`] return errors from
    /// then on. Data that only this node holds is lost, unless [`Node::hand_over`] ran first or
    /// the node has a [`Settings::snapshot_dir`]. A failure to save the snapshot is logged.
    ///
    /// # Panics
    ///
    /// Panics if a worker thread has panicked.
    pub fn stop(self) {
        self.stop_and_log();
    }

    /// Returns false if the snapshot could not be saved.
    fn stop_and_log(self) -> bool {
        let saved = self.take_instance().map_or(Ok(()), Instance::stop);
        saved.inspect_err(|error| tracing::error!("{error}")).is_ok()
    }

    /// Like [`Node::stop`], but does not wait for the connections to close.
    ///
    /// # Errors
    ///
    /// Fails if the node has a [`Settings::snapshot_dir`] and cannot save its snapshot.
    pub fn stop_now(self) -> io::Result<()> {
        self.take_instance().map_or(Ok(()), |instance| instance.depart(OnFailure::GiveUp))
    }

    /// Like [`Node::stop_now`], but repeats a failed save for as long as it takes if the node has
    /// the only copy of some entries.
    #[doc(hidden)]
    pub fn stop_once_saved(self) -> io::Result<()> {
        self.take_instance().map_or(Ok(()), |instance| instance.depart(OnFailure::Retry))
    }

    /// Fails if a stop would lose entries, because no other node can take them and the snapshot
    /// cannot be written. The node keeps serving.
    #[doc(hidden)]
    pub fn check_save(&self) -> io::Result<()> {
        let shared = self.supervisor.local.shared();
        let Some(dir) = &shared.config.snapshot_dir else { return Ok(()) };
        backups::check_save(&shared, &SnapshotDir(dir.clone()))
    }

    /// Takes the current instance for good. Returns `None` if the node was rejoining.
    fn take_instance(&self) -> Option<Instance> {
        self.supervisor.finalize();
        self.supervisor.instance.lock().take()
    }

    /// Leaves the cluster without notifying the other nodes, which see a crash. Data that only this
    /// node holds is lost. Client connections close as with [`Node::drain`].
    pub fn abandon(self) {
        drop(self);
    }

    /// Starts draining client connections and returns immediately. The node remains a cluster
    /// member until it is dropped.
    pub fn drain(&self) {
        self.supervisor.finalize();
        self.supervisor.instance.lock().iter().for_each(Instance::drain);
    }

    /// Returns the number of [`Node::resp`] connections closed since [`Node::drain`]. The count is
    /// final once the node [is stopped](Node::is_stopped).
    ///
    /// These clients cannot be warned in advance, so the commands that each sent at that moment, at
    /// most one pipeline, are in doubt.
    #[must_use]
    pub fn resp_closed_count(&self) -> u64 {
        self.supervisor.local.shared().standalone_closed_count.load(Ordering::Relaxed)
    }

    /// Returns whether all worker threads have exited.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        match &*self.supervisor.instance.lock() {
            Some(instance) => instance.is_stopped(),
            None => self.thread.as_ref().is_none_or(JoinHandle::is_finished),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.take_instance());
        // The thread ends promptly: the instance has stopped, or its rejoin is canceled.
        drop(self.thread.take().map(JoinHandle::join));
        let ListenAddresses { http, resp, resp_cluster, admin, memcached, sentinel, replica } =
            &self.addresses;
        for address in
            [http, resp, resp_cluster, admin, memcached, sentinel, replica].into_iter().flatten()
        {
            if let ListenAddress::Unix(path) = address {
                drop(std::fs::remove_file(path));
            }
        }
    }
}
