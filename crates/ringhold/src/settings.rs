//! The settings of a node: their types, defaults and validation.
//!
//! `ringhold serve` takes each value from the command line, then the environment (`RINGHOLD_…`),
//! then the configuration file, then the default. This module reads only the configuration file
//! that it is given.

mod address;
mod announced;
mod bytes;
mod config;
mod file;
mod redis;
mod rows;
mod safeguard;

use std::path::PathBuf;
use std::time::Duration;

pub use crate::memory::machine::machine_memory;
pub use address::ListenAddress;
pub use bytes::ByteCount;
pub use config::NodeConfig;
pub use file::{ConfigFile, FileError, SettingsFile};
#[doc(hidden)]
pub use redis::RedisSettings;
use ringhold_cluster::map::Settings as Cluster;
use ringhold_cluster::map::node::{ADDRESS_LEN_MAX, NodeName};
use ringhold_node::state::DisabledCommands;
use ringhold_request::buffer_budget::BUFFER_LEN_MAX_DEFAULT;
use ringhold_types::limits::{REPLICAS_MAX, VALUE_LEN_CEILING, VALUE_LEN_DEFAULT, ZONE_LEN_MAX};
use ringhold_types::node::Weight;
use ringhold_types::size::ByteSize;
pub use safeguard::Safeguard;

/// Minimum memory limit of a node, in bytes. With less, a shard would have too few segments.
pub const MEMORY_MIN: u64 = 8 * 1024 * 1024;

/// Minimum limit on buffered request and reply bytes. With less, connections would constantly block
/// each other.
pub const IN_FLIGHT_MIN: usize = 1024 * 1024;

/// The effective settings of a node. The defaults given for each field are those of
/// [`Settings::defaults`].
///
/// Start from the defaults: `Settings { zone, ..Settings::defaults(memory, cores, name) }`.
/// [`NodeConfig`] has further options.
#[derive(Clone, Debug)]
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
    pub alone: Alone,
    /// File with the secret shared by all nodes of the cluster. With `None`, anything that can
    /// reach `peer` may join.
    pub secret_file: Option<PathBuf>,
    /// Directory for the cluster metadata log. `None` keeps the log in memory.
    pub data_dir: Option<PathBuf>,
    /// How to handle an unusable log in `data_dir`. Default: refuse to start.
    pub broken_log: BrokenLog,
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
    pub duty: Duty,
    /// Whether the node joins as a standby, which holds no data until it is added.
    pub is_standby: bool,
    /// Memory limit for entries in bytes, at least [`MEMORY_MIN`]. Default: half of the machine's
    /// memory.
    pub memory: u64,
    /// Whether the cluster's memory setting may override `memory`.
    pub memory_by: MemoryBy,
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
    /// [`IN_FLIGHT_MIN`]. Reading pauses at the limit.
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
}

/// The source of a node's memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryBy {
    /// The node's own [`Settings::memory`].
    Node,
    /// The cluster's memory setting if it has one, up to twice [`Settings::memory`].
    Cluster,
}

/// The descriptive name of [`MemoryBy`].
pub type MemorySource = MemoryBy;

/// The condition that a graceful stop waits for before the node leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// Every replica on this node has a replacement on another node.
    Copies,
    /// Other nodes hold at least one replica of every slot and have taken over all primaries
    /// (`fast-drain`).
    ///
    /// The missing replicas are rebuilt after the node has left. Until then, a slot with a single
    /// replica is lost if its node fails.
    Primaries,
}

/// The bootstrap policy: how a node behaves if it finds no cluster at its `join` addresses or at
/// the peers in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
    /// Wait for a cluster, for a limited time.
    Waits,
    /// Bootstrap a new cluster, or join another node that does so (`bootstrap`).
    Founds,
    /// Wait, unless the log in the data directory lists this node as the sole voter. In that case
    /// start although no peer responds, even though the peers may have taken over. Use for a single
    /// start only (`force-alone`).
    GoesOn,
}

/// The descriptive name of [`Alone`].
pub type BootstrapPolicy = Alone;

impl Alone {
    /// The descriptive name of [`Self::Waits`].
    pub const WAIT: Self = Self::Waits;
    /// The descriptive name of [`Self::Founds`].
    pub const BOOTSTRAP: Self = Self::Founds;
    /// The descriptive name of [`Self::GoesOn`].
    pub const FORCE_START: Self = Self::GoesOn;
}

/// How to handle a metadata log that is damaged or belongs to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenLog {
    /// Refuse to start.
    Refused,
    /// Set the log aside and join the cluster as a new node (`rejoin-empty`).
    SetAside,
}

/// The descriptive name of [`BrokenLog`].
pub type DamagedLogPolicy = BrokenLog;

/// A node's role in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// The node holds data and may be a voter.
    Data,
    /// The node votes but holds no data (`witness`).
    Witness,
}

/// The descriptive name of [`Duty`].
pub type NodeRole = Duty;

/// Whether a node uses `io_uring` to serve many connections with one system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoUring {
    /// Use `io_uring` if the kernel supports and allows it.
    Used,
    /// Use separate system calls for each connection (`io-uring = false`).
    Unused,
}

/// Whether peers and clients must authenticate.
#[derive(Clone, Copy)]
struct Protection {
    has_secret: bool,
    has_passwords: bool,
}

impl Settings {
    /// Returns the default settings for a machine called `host` with `machine_memory` bytes of
    /// memory and `cores` cores.
    #[must_use]
    pub fn defaults(machine_memory: u64, cores: usize, host: &str) -> Self {
        Self {
            node: format!("{host}-7380"),
            http: vec![ListenAddress::loopback(7380)],
            resp: vec![ListenAddress::loopback(7379)],
            resp_cluster: vec![ListenAddress::loopback(7389)],
            peer: ListenAddress::loopback(7381),
            announce_peer: None,
            join: Vec::new(),
            alone: Alone::Waits,
            secret_file: None,
            data_dir: None,
            broken_log: BrokenLog::Refused,
            replicas: None,
            insync_min: None,
            zone: String::new(),
            weight: 1.0,
            duty: Duty::Data,
            is_standby: false,
            memory: (machine_memory / 2).max(MEMORY_MIN),
            memory_by: MemoryBy::Node,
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
        }
    }

    /// Returns the maximum value length in bytes, applying the default if it is not set.
    #[must_use]
    pub fn value_len_max_effective(&self) -> usize {
        let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
        self.value_len_max.unwrap_or_else(|| VALUE_LEN_DEFAULT.min(eighth))
    }

    /// Validates the settings, including their combinations.
    ///
    /// # Errors
    ///
    /// Returns a [`SettingsError`] that names the first invalid setting and describes the valid
    /// values.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.check_values()?;
        self.check_exposure(Protection {
            has_secret: self.secret_file.is_some(),
            has_passwords: self.password_file.is_some(),
        })
    }

    /// Validates all but the protection of the listeners.
    fn check_values(&self) -> Result<(), SettingsError> {
        if self.memory < MEMORY_MIN {
            return Err(SettingsError::new(
                "memory",
                format!("must be at least 8 MiB, got {}", ByteSize(self.memory)),
            ));
        }
        if self.threads == 0 || self.threads > 1024 {
            return Err(SettingsError::new(
                "threads",
                format!("must be between 1 and 1024, got {}", self.threads),
            ));
        }
        if let Some(max) = self.value_len_max {
            let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
            let ceiling = VALUE_LEN_CEILING.min(eighth);
            if max == 0 || max > ceiling {
                return Err(SettingsError::new(
                    "max-value",
                    format!(
                        "must be between 1 B and {} ({ceiling} bytes: the lower of 512 MiB and 1/8 \
                         of the memory), got {}",
                        ByteSize::from(ceiling),
                        ByteSize::from(max)
                    ),
                ));
            }
        }
        if self.connections_max == 0 {
            return Err(SettingsError::new("max-connections", "must be at least 1".to_owned()));
        }
        if self.in_flight_len_max < IN_FLIGHT_MIN {
            return Err(SettingsError::new(
                "max-in-flight",
                format!("must be at least 1 MiB, got {}", ByteSize::from(self.in_flight_len_max)),
            ));
        }
        if let Err(name) = DisabledCommands::of(&self.disabled_commands) {
            return Err(SettingsError::new(
                "disable-command",
                format!(
                    "unknown command `{name}`: use a command name such as `flushall`, without a \
                     subcommand"
                ),
            ));
        }
        self.check_listeners()?;
        self.check_cluster()?;
        Ok(())
    }

    fn check_listeners(&self) -> Result<(), SettingsError> {
        if self.http.is_empty() && self.resp.is_empty() && self.resp_cluster.is_empty() {
            return Err(SettingsError::new(
                "http",
                "no client listener is configured: set an address for http, resp or resp-cluster"
                    .to_owned(),
            ));
        }
        let named = |name, addresses| std::iter::repeat(name).zip(addresses);
        let all = named("http", &self.http)
            .chain(named("resp", &self.resp))
            .chain(named("resp-cluster", &self.resp_cluster))
            .chain(std::iter::once(("peer", &self.peer)));
        let mut seen: Vec<(&str, &ListenAddress)> = Vec::new();
        for (setting, address) in all.filter(|(_, address)| !address.is_any_port()) {
            if let Some((other, _)) = seen.iter().find(|(_, taken)| *taken == address) {
                return Err(SettingsError::new(
                    setting,
                    format!("{address} is already used by `{other}`: choose another port"),
                ));
            }
            seen.push((setting, address));
        }
        Ok(())
    }

    fn check_cluster(&self) -> Result<(), SettingsError> {
        let error = |setting, reason| Err(SettingsError::new(setting, reason));
        if let Err(invalid) = NodeName::new(&self.node) {
            return error("node", format!("invalid name `{}`: {invalid}", self.node));
        }
        if let ListenAddress::Unix(_) = self.peer {
            return error("peer", "must be a TCP address, such as 127.0.0.1:7381".to_owned());
        }
        for (setting, is_set) in
            [("bootstrap", self.alone == Alone::Founds), ("witness", self.duty == Duty::Witness)]
        {
            if is_set && self.join.is_empty() {
                return error(
                    setting,
                    "requires --join with the --peer addresses of other nodes".to_owned(),
                );
            }
        }
        if self.is_standby && self.duty == Duty::Witness {
            return error(
                "standby",
                "a witness never holds data: set either `standby` or `witness`, not both"
                    .to_owned(),
            );
        }
        if self.broken_log == BrokenLog::SetAside && self.data_dir.is_none() {
            return error("rejoin-empty", "requires --data-dir".to_owned());
        }
        let replicas = self.replicas.unwrap_or(Cluster::DEFAULT.replicas);
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return error(
                "replicas",
                format!("must be between 1 and {REPLICAS_MAX}, got {replicas}"),
            );
        }
        if let Some(min) = self.insync_min.filter(|min| !(1..=replicas).contains(min)) {
            return error(
                "min-insync",
                format!("must be between 1 and the number of replicas ({replicas}), got {min}"),
            );
        }
        if Weight::from_f64(self.weight).is_none() {
            return error("weight", format!("must be between 0.01 and 100, got {}", self.weight));
        }
        if self.zone.len() > ZONE_LEN_MAX {
            return error(
                "zone",
                format!("must be at most {ZONE_LEN_MAX} bytes long, got {}", self.zone.len()),
            );
        }
        if let Some(address) = &self.announce_peer {
            // Wildcards and scoped addresses work on one machine, and releases have accepted them.
            check_host_and_port("announce-peer", address)?;
        }
        self.join.iter().try_for_each(|address| check_host_and_port("join", address))
    }

    fn check_exposure(
        &self,
        Protection { has_secret, has_passwords }: Protection,
    ) -> Result<(), SettingsError> {
        if self.is_insecure {
            return Ok(());
        }
        if !self.peer.is_local() && !has_secret {
            return Err(SettingsError::new(
                "peer",
                format!(
                    "{} is reachable from other machines, and anyone who connects to it could \
                     read and change all data: add --secret-file FILE with the same secret on all \
                     nodes, or --insecure on a trusted network",
                    self.peer
                ),
            ));
        }
        if has_passwords {
            return Ok(());
        }
        let listeners =
            [("http", &self.http), ("resp", &self.resp), ("resp-cluster", &self.resp_cluster)];
        for (setting, addresses) in listeners {
            if let Some(exposed) = addresses.iter().find(|address| !address.is_local()) {
                return Err(SettingsError::new(
                    setting,
                    format!(
                        "{exposed} is reachable from other machines and no password is set: add \
                         --password-file FILE or --acl-file FILE, or --insecure on a trusted network (as \
                         redis-server: --requirepass or REDIS_PASSWORD, or --protected-mode no)"
                    ),
                ));
            }
        }
        Ok(())
    }
}

/// Checks that `address` has the form `HOST:PORT`.
fn check_host_and_port(setting: &'static str, address: &str) -> Result<(), SettingsError> {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none_or(|port| port == 0) || address.len() > ADDRESS_LEN_MAX {
        let reason = format!("invalid address `{address}`: expected HOST:PORT");
        return Err(SettingsError::new(setting, reason));
    }
    Ok(())
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsError {
    /// The setting's flag name, without the leading dashes.
    pub setting: &'static str,
    /// A description of the problem and of the valid values.
    pub reason: String,
}

impl SettingsError {
    pub(crate) fn new(setting: &'static str, reason: String) -> Self {
        Self { setting, reason }
    }
}

impl std::fmt::Display for SettingsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.setting, self.reason)
    }
}

impl std::error::Error for SettingsError {}

#[cfg(test)]
mod tests;
