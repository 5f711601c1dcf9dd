//! The settings of a node, and their defaults.

use std::path::PathBuf;
use std::time::Duration;

use ringhold_membership::handshake::{Secret, TooShort};
use ringhold_node::auth::Passwords;
use ringhold_node::lifecycle::layout_driver::Preset;
use ringhold_node::namespaces::EvictionPolicy;
use ringhold_node::namespaces::database_named;
use ringhold_request::buffer_budget::BUFFER_LEN_MAX_DEFAULT;
use ringhold_script as script;
use ringhold_types::limits::VALUE_LEN_DEFAULT;

use super::announced::name_of;
use super::{
    BootstrapPolicy, DamagedLogPolicy, Drain, IoUring, ListenAddress, MEMORY_MIN, MemoryShare,
    MemorySource, NodeRole, RedisSettings, Safeguard, WriteLog,
};

/// The effective settings of a node. The defaults given for each field are those of
/// [`Settings::defaults`].
///
/// Start from the defaults: `Settings { zone, ..Settings::defaults(memory, cores, name) }`. Any
/// release can add fields.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Settings {
    /// The node's name, sent as `Ringhold-Node` in every HTTP response. Default: the host name
    /// followed by `-7380`.
    pub node: String,
    /// HTTP listen addresses. Default: `127.0.0.1:7380`.
    pub http: Vec<ListenAddress>,
    /// RESP listen addresses in single-server mode. Default: `127.0.0.1:7379`.
    pub resp: Vec<ListenAddress>,
    /// RESP listen addresses for Redis Cluster clients, which route each key to its node. Default:
    /// `127.0.0.1:7389`.
    pub resp_cluster: Vec<ListenAddress>,
    /// Listen address for other nodes, TCP only. Default: `127.0.0.1:7381`.
    pub peer: ListenAddress,
    /// The `HOST:PORT` that other nodes use to connect to this node. `None` announces the listen
    /// address.
    pub announce_peer: Option<String>,
    /// Peer addresses of nodes to join, as `HOST:PORT`. If empty, the node bootstraps a new
    /// cluster.
    pub join: Vec<String>,
    /// The bootstrap policy if no node in `join` has a cluster. Default: wait.
    pub alone: BootstrapPolicy,
    /// File with the secret shared by all nodes of the cluster. With `None`, anything that can
    /// reach `peer` may join, unless the node has a password: then nothing may.
    pub secret_file: Option<PathBuf>,
    /// Directory for the cluster metadata log. `None` keeps the log in memory.
    pub data_dir: Option<PathBuf>,
    /// How to handle an unusable log in `data_dir`. Default: refuse to start.
    pub broken_log: DamagedLogPolicy,
    /// Number of replicas per slot, including the primary, 1 to 8. `None` means 2, or the joined
    /// cluster's setting.
    pub replicas: Option<u8>,
    /// Minimum number of in-sync replicas for a slot to accept writes. `None` means 1, or the
    /// joined cluster's setting.
    pub insync_min: Option<u8>,
    /// The node's failure domain, such as a rack or a data center. Empty if unspecified.
    pub zone: String,
    /// The node's relative share of the data, 0.01 to 100. Default: 1.
    pub weight: f64,
    /// The node's role: data node or witness.
    pub duty: NodeRole,
    /// Whether the node joins as a standby, which holds no data until it is added.
    pub is_standby: bool,
    /// Memory limit for entries in bytes, at least [`MEMORY_MIN`]. Default: half of the machine's
    /// memory.
    pub memory: u64,
    /// Whether the cluster's memory setting may override `memory`.
    pub memory_by: MemorySource,
    /// Maximum value length in bytes. `None` means 8 MiB or one eighth of the memory, whichever is
    /// less.
    pub value_len_max: Option<usize>,
    /// Number of worker threads, 1 to 1024. Default: one per core.
    pub threads: usize,
    /// File with the client passwords. `None` disables authentication.
    pub password_file: Option<PathBuf>,
    /// Whether to allow non-local listen addresses without a password or cluster secret.
    pub is_insecure: bool,
    /// RESP commands to reject as unknown.
    pub disabled_commands: Vec<String>,
    /// Additional host names that clients may send in the HTTP `Host` header.
    pub server_names: Vec<String>,
    /// Maximum number of client connections. Further ones are refused. Default: 11,000.
    pub connections_max: usize,
    /// Limit on the request and reply bytes buffered for all connections, at least
    /// [`IN_FLIGHT_MIN`](super::IN_FLIGHT_MIN). Reading pauses at the limit.
    pub in_flight_len_max: usize,
    /// Time without a request after which a connection is closed. Default: zero, which disables the
    /// timeout.
    pub idle_timeout: Duration,
    /// How long a graceful stop waits for requests in flight. Default: 30 s.
    pub drain_timeout: Duration,
    /// How much of the hand-over a graceful stop waits for.
    pub drain: Drain,
    /// Whether to batch socket calls with `io_uring`.
    pub io_uring: IoUring,
    /// The `HOST:PORT` that HTTP clients use to connect to this node. `None` announces the listen
    /// addresses.
    pub announce_http: Option<String>,
    /// Like `announce_http`, for RESP clients in single-server mode.
    pub announce_resp: Option<String>,
    /// Like `announce_http`, for Redis Cluster clients. A second address, after a comma, is the one
    /// for replica reads.
    pub announce_resp_cluster: Option<String>,
    /// The number of nodes, including this one, that must be up at the [`Settings::join`] addresses
    /// before they bootstrap a cluster: at least the number of those addresses, which is the
    /// default. Setting it implies [`BootstrapPolicy::Bootstrap`].
    pub bootstrap_expect: Option<usize>,
    /// How long a starting node tries to join a cluster before it fails. `None` means without end.
    /// Default: 30 s; `ringhold serve` has no limit by default. A rejoin never has one.
    pub join_timeout: Option<Duration>,
    /// How long the cluster waits for a lost node to return before it rebuilds that node's replicas
    /// at the cost of evicting entries, or resets a slot whose last replica that node has. Replicas
    /// that fit are rebuilt at once. The value of the metadata leader applies.
    pub rebuild_delay: Duration,
    /// Limit on the commands, in bytes, that the node reads ahead from all RESP clients that are
    /// not reading their replies yet. This is the longest pipeline that such a client can send.
    /// `None` means a quarter of [`Settings::memory`], between 16 MiB and 512 MiB.
    pub pipeline_len_max: Option<usize>,
    /// The CPU time after which a script or a transaction is stopped and rolled back, from 1 s to
    /// 60 s. Default: 10 s. Give all nodes the same value.
    pub script_timeout: Duration,
    /// The eviction policy until `CONFIG SET` changes it, by its Redis name. With `default`, only
    /// entries that have a TTL or that a cache interface wrote are evicted. Give all nodes the same
    /// one.
    pub maxmemory_policy: String,
    /// The keyspace notifications to publish until `CONFIG SET` changes them, as Redis class
    /// letters such as `KEA`. Default: none. Give all nodes the same value.
    pub notify_keyspace_events: Option<String>,
    /// Whether Redis Cluster clients may read from replicas after `READONLY`. One that has just
    /// been removed can return data that is up to 275 ms out of date. Requires a second port in
    /// `resp_cluster`. Default: false. Give all nodes the same value.
    pub has_replica_reads: bool,
    /// The databases (`default`, `db1` to `db15`) that get the `single` layout when this node
    /// bootstraps a cluster or restarts as its only node.
    pub single_layout: Vec<String>,
    /// Whether `maxmemory_policy` also applies to the databases in `single_layout`. By default they
    /// do not evict.
    pub is_single_evicted: bool,
    /// Whether a namespace that is not a database has eviction off unless a request turns it on.
    /// Default: false. Give all nodes the same value.
    pub protects_namespaces: bool,
    /// Whether the databases get full isolation when this node bootstraps a cluster, and the
    /// namespaces that it creates. Default: true. Give all nodes the same value.
    pub has_full_isolation: bool,
    /// PEM certificate chain that enables TLS on all TCP listeners for clients.
    pub tls_cert_file: Option<PathBuf>,
    /// PEM private key of the certificate for clients.
    pub tls_key_file: Option<PathBuf>,
    /// PEM certificates of authorities; if set, every client needs a certificate signed by one.
    pub tls_client_ca_file: Option<PathBuf>,
    /// HTTP listen addresses for administration. If there is one, the other listeners refuse
    /// administrative requests.
    pub admin: Vec<ListenAddress>,
    /// Listen addresses for memcached clients. Default: none.
    pub memcached: Vec<ListenAddress>,
    /// Listen addresses at which the node is only a Redis Sentinel. Default: none.
    pub resp_sentinel: Vec<ListenAddress>,
    /// Listen addresses like `resp` that are a replica unless Sentinel names them. Default: none.
    pub resp_replica: Vec<ListenAddress>,
    /// The settings of a `redis.conf` that have no field of their own.
    #[doc(hidden)]
    pub redis: RedisSettings,
    /// File with users and their permissions, in the format of Redis.
    pub acl_file: Option<PathBuf>,
    /// File to which administrative actions and failed logins are appended as JSON lines.
    pub audit_log: Option<PathBuf>,
    /// Directory in which a planned stop saves the entries for the next start. It is also the
    /// default for [`Settings::data_dir`], because the metadata log proves a snapshot current.
    pub snapshot_dir: Option<PathBuf>,
    /// The entries that the node logs to [`Settings::snapshot_dir`], so that they survive the crash
    /// of all nodes. Default: [`WriteLog::Protected`].
    pub write_log: WriteLog,
    /// Directory for scheduled backups of the whole cluster. The nodes that have one take turns.
    pub backup_dir: Option<PathBuf>,
    /// Time between scheduled backups, or zero to write them only on `SAVE` and `BGSAVE`.
    /// Default: 1 h.
    pub backup_interval: Duration,
    /// The number of backups that stay in the directory, at least 1. Default: 3.
    pub backup_keep: usize,
    /// Whether to restore the newest backup when the cluster has lost all entries, which brings
    /// back old values. Default: false. Give all nodes the same value.
    pub restores_backup: bool,
    /// Whether a node that restores backups also writes one after each minute with Redis writes.
    #[doc(hidden)]
    pub saves_writes: bool,
    /// The rule that has given [`Settings::memory`], and applies again if the machine is resized.
    #[doc(hidden)]
    pub memory_share: Option<MemoryShare>,
    /// Whether clients wait until `Node::admit_clients`.
    #[doc(hidden)]
    pub holds_clients: bool,
    /// Whether the write log waits until then too, so that it never has only a part of a preload.
    #[doc(hidden)]
    pub is_preloading: bool,
    /// Time added to the detection of silent and slow nodes, for tests on a busy host.
    #[doc(hidden)]
    pub stall_allowance: Duration,
    /// Whether the time limit of `Node::hand_over` starts again whenever
    /// slots have moved. Default: false.
    pub extends_hand_over: bool,
    /// This node's PEM certificate chain, for mutual TLS between nodes.
    pub peer_tls_cert_file: Option<PathBuf>,
    /// The PEM private key of the peer certificate.
    pub peer_tls_key_file: Option<PathBuf>,
    /// The PEM certificates of the authorities that sign peer certificates.
    pub peer_tls_ca_file: Option<PathBuf>,
    /// Accept and dial peers that have the secret but no certificate or encryption, while a cluster
    /// moves to mutual TLS. `None` means false.
    pub allow_plain_peers: Option<bool>,
    /// The protections that the node offers but does not require yet, so that a running cluster can
    /// be secured one node at a time. Default: none.
    pub allow_without: Vec<Safeguard>,
    /// The cluster secret given to the builder, which replaces [`Settings::secret_file`].
    #[doc(hidden)]
    pub secret: Option<Result<Secret, TooShort>>,
    /// The password that replaces [`Settings::password_file`].
    #[doc(hidden)]
    pub password: Option<Passwords>,
}

impl Settings {
    /// Returns the default settings for a machine called `host` with `machine_memory` bytes of
    /// memory and `cores` cores.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one line for each setting")]
    pub fn defaults(machine_memory: u64, cores: usize, host: &str) -> Self {
        Self {
            node: format!("{host}-7380"),
            http: vec![ListenAddress::loopback(7380)],
            resp: vec![ListenAddress::loopback(7379)],
            resp_cluster: vec![ListenAddress::loopback(7389)],
            peer: ListenAddress::loopback(7381),
            announce_peer: None,
            join: Vec::new(),
            alone: BootstrapPolicy::Wait,
            secret_file: None,
            data_dir: None,
            broken_log: DamagedLogPolicy::Refused,
            replicas: None,
            insync_min: None,
            zone: String::new(),
            weight: 1.0,
            duty: NodeRole::Data,
            is_standby: false,
            memory: (machine_memory / 2).max(MEMORY_MIN),
            memory_by: MemorySource::Node,
            value_len_max: None,
            threads: cores.max(1),
            password_file: None,
            is_insecure: false,
            disabled_commands: Vec::new(),
            server_names: Vec::new(),
            connections_max: 10_000 + 1_000,
            in_flight_len_max: BUFFER_LEN_MAX_DEFAULT,
            idle_timeout: Duration::ZERO,
            drain_timeout: Duration::from_secs(30),
            drain: Drain::Copies,
            io_uring: IoUring::Used,
            script_timeout: script::TIMEOUT_DEFAULT,
            maxmemory_policy: EvictionPolicy::DEFAULT_FLAG.to_owned(),
            notify_keyspace_events: None,
            has_replica_reads: false,
            single_layout: Vec::new(),
            protects_namespaces: false,
            has_full_isolation: true,
            is_single_evicted: false,
            tls_cert_file: None,
            tls_key_file: None,
            tls_client_ca_file: None,
            admin: Vec::new(),
            memcached: Vec::new(),
            resp_sentinel: Vec::new(),
            resp_replica: Vec::new(),
            redis: RedisSettings::default(),
            acl_file: None,
            audit_log: None,
            snapshot_dir: None,
            write_log: WriteLog::Protected,
            backup_dir: None,
            backup_interval: Duration::from_secs(3600),
            backup_keep: 3,
            restores_backup: false,
            saves_writes: false,
            memory_share: None,
            holds_clients: false,
            is_preloading: false,
            stall_allowance: Duration::ZERO,
            extends_hand_over: false,
            peer_tls_cert_file: None,
            peer_tls_key_file: None,
            peer_tls_ca_file: None,
            allow_plain_peers: None,
            allow_without: Vec::new(),
            secret: None,
            password: None,
            announce_http: None,
            announce_resp: None,
            announce_resp_cluster: None,
            bootstrap_expect: None,
            join_timeout: Some(Duration::from_secs(30)),
            rebuild_delay: Duration::from_secs(60),
            pipeline_len_max: None,
        }
    }

    /// Returns the maximum value length in bytes, applying the default if it is not set.
    #[must_use]
    pub fn value_len_max_effective(&self) -> usize {
        let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
        self.value_len_max.unwrap_or_else(|| VALUE_LEN_DEFAULT.min(eighth))
    }

    /// Returns the limit on commands that are read ahead, applying the default if it is not set.
    #[must_use]
    pub fn pipeline_len_max_effective(&self) -> usize {
        let quarter = usize::try_from(self.memory / 4).unwrap_or(usize::MAX);
        self.pipeline_len_max.unwrap_or_else(|| quarter.clamp(16 << 20, 512 << 20))
    }

    /// Sets the password of the default user, in place of [`Settings::password_file`].
    pub fn set_password(&mut self, password: &[u8]) {
        (self.password, self.password_file) = (Some(Passwords::of(password)), None);
    }

    /// Returns whether this node is given any passwords or users.
    #[must_use]
    pub fn has_passwords(&self) -> bool {
        self.password.is_some()
            || self.password_file.is_some()
            || self.acl_file.is_some()
            || self.redis.users.as_ref().is_some_and(|users| !users.admits_anyone())
    }

    /// Returns the names that HTTP clients may use in `Host`: the configured ones and the announced
    /// one.
    #[doc(hidden)]
    pub fn host_names(&self) -> Vec<String> {
        let announced =
            self.announce_http.as_deref().and_then(name_of).map(str::to_ascii_lowercase);
        // People also give a name with its port, or as a URL.
        let bare = |text: &String| {
            let rest = text.split_once("://").map_or(text.as_str(), |(_, rest)| rest);
            rest.split([':', '/']).next().unwrap_or_default().to_owned()
        };
        self.server_names.iter().map(bare).chain(announced).collect()
    }

    pub(crate) fn layout_preset(&self) -> Preset {
        let databases = self.single_layout.iter().filter_map(|name| database_named(name)).collect();
        Preset {
            databases,
            is_evicted: self.is_single_evicted,
            is_per_slot: !self.has_full_isolation,
        }
    }

    /// Returns the number of nodes that create a cluster together, or `None` if this node may not
    /// bootstrap one with the nodes to join.
    #[doc(hidden)]
    #[must_use]
    pub fn founder_count(&self) -> Option<usize> {
        let is_implied = self.alone == BootstrapPolicy::Bootstrap;
        self.bootstrap_expect.or_else(|| is_implied.then(|| self.seed_count().max(1)))
    }

    /// Returns the number of distinct addresses to join.
    pub(crate) fn seed_count(&self) -> usize {
        self.join.iter().collect::<std::collections::BTreeSet<_>>().len()
    }
}
