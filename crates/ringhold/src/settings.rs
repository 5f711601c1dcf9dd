//! What `serve` can be told: every setting with its type, its default and where its value came from.
//!
//! A value is taken from the command line, else the environment (`RINGHOLD_…`), else the
//! configuration file, else the default. This module holds the types and the merging; it reads the file
//! that it is given and nothing else.

mod address;
mod bytes;
mod file;

pub use address::ListenAddress;
pub use bytes::ByteCount;
pub use file::{FileError, SettingsFile};

use std::path::PathBuf;
use std::time::Duration;

use ringhold_cluster::map::Settings as Cluster;
use ringhold_cluster::map::node::{ADDRESS_LEN_MAX, NodeName};
use ringhold_node::buffer_budget::HELD_LEN_MAX;
use ringhold_node::state::Disabled;
use ringhold_types::limits::{REPLICAS_MAX, VALUE_LEN_CEILING, VALUE_LEN_DEFAULT, ZONE_LEN_MAX};
use ringhold_types::node::Weight;

/// The least memory that a node works with: below it a shard would hold too few segments.
pub const MEMORY_MIN: u64 = 8 * 1024 * 1024;

/// The least bound of the bytes in flight: below it connections would wait for one another all the time.
pub const IN_FLIGHT_MIN: usize = 1024 * 1024;

/// The effective settings of a node. Where nothing is said they are those of [`Settings::defaults`], which each field names.
///
/// A release may add fields: begin with the defaults, as `Settings { zone, ..Settings::defaults(memory, cores, name) }`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's name; in every HTTP answer as `Ringhold-Node`. That of the machine, and `-7380`.
    pub node: String,
    /// Where HTTP is served: `127.0.0.1:7380`.
    pub http: Vec<ListenAddress>,
    /// Where RESP is served (the standalone view): `127.0.0.1:7379`.
    pub resp: Vec<ListenAddress>,
    /// Where RESP is served for clients that know of clusters: they ask the node that has a key (the cluster view): `127.0.0.1:7389`.
    pub resp_cluster: Vec<ListenAddress>,
    /// Where other nodes reach this one, over TCP only: `127.0.0.1:7381`.
    pub peer: ListenAddress,
    /// What other nodes are told to dial instead, as `HOST:PORT`; `None`: where it listens.
    pub announce_peer: Option<String>,
    /// The `--peer` addresses of some nodes of the cluster to join, as `HOST:PORT`; none: a new cluster is founded.
    pub join: Vec<String>,
    /// What the node does when none of those at `join` has a cluster: it waits.
    pub alone: Alone,
    /// The file with the secret that all nodes of the cluster have; `None`: who reaches `peer` is let in.
    pub secret_file: Option<PathBuf>,
    /// Where the node keeps its part of the cluster's log; `None`: in memory.
    pub data_dir: Option<PathBuf>,
    /// What becomes of a log in `data_dir` that cannot be continued: the node does not start.
    pub broken_log: BrokenLog,
    /// The copies of each slot, 1 to 8; `None`: 2, or what the joined cluster has.
    pub replicas: Option<u8>,
    /// Writes are refused while a slot has fewer copies; `None`: 1, or what the joined cluster has.
    pub insync_min: Option<u8>,
    /// What the node shares its fate with, as a rack or a data centre; empty: nothing known.
    pub zone: String,
    /// The node's part of the data beside others', 0.01 to 100; 1.
    pub weight: f64,
    /// What the node does for the cluster that it joins.
    pub duty: Duty,
    /// Whether the node waits to be added to the cluster that it joins before it holds data.
    pub is_standby: bool,
    /// What the process may use for entries, in bytes; at least [`MEMORY_MIN`], and half of the machine's.
    pub memory: u64,
    /// Whether that may change with the cluster's settings.
    pub memory_by: MemoryBy,
    /// The longest value, in bytes; `None`: 8 MiB, or an eighth of the memory if that is less.
    pub value_len_max: Option<usize>,
    /// The number of worker threads, at least 1; one for each core.
    pub threads: usize,
    /// The file with the clients' passwords; `None`: everybody may connect.
    pub password_file: Option<PathBuf>,
    /// Listens on addresses beyond this machine although no password is set.
    pub is_insecure: bool,
    /// RESP commands that answer as if they did not exist.
    pub disabled_commands: Vec<String>,
    /// Names by which clients may address this node in `Host`, beside its addresses.
    pub server_names: Vec<String>,
    /// The most client connections at a time, 11,000; one more is refused.
    pub connections_max: usize,
    /// The bytes of requests and answers that all connections hold together, beyond which reading pauses; at least
    /// [`IN_FLIGHT_MIN`].
    pub in_flight_len_max: usize,
    /// A connection without a request for this long is closed; zero, the default: never.
    pub idle_timeout: Duration,
    /// How long a stop waits for requests under way; 30 s.
    pub drain_timeout: Duration,
    /// What a stop waits for before that.
    pub drain: Drain,
    /// Whether many connections may be served with one system call.
    pub io_uring: IoUring,
}

/// Who says how much memory entries may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryBy {
    /// This node.
    Node,
    /// The cluster, once it has a setting for that, up to twice [`Settings::memory`].
    Cluster,
}

/// What the other nodes of a cluster have before one leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// As many copies as before of everything that it holds.
    Copies,
    /// A copy of everything, and all slots that it was the primary of: `fast-drain`. Further copies are made once it is gone; what has only one until then is lost if its node dies too.
    Primaries,
}

/// What a node does that finds no cluster where it was told to join, or where its log says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
    /// It waits for one, for a while.
    Waits,
    /// It founds one, or joins who does so: `bootstrap`.
    Founds,
    /// It waits too, unless it is the only voter of the log in its data directory: then it goes on even though other nodes say nothing, and
    /// may have taken over. For one start: `force-alone`.
    GoesOn,
}

/// What becomes of a log in the data directory that is damaged or another cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenLog {
    /// The node does not start.
    Refused,
    /// It is set aside, and the node joins its cluster as a new one: `rejoin-empty`.
    SetAside,
}

/// What a node does for its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It holds data, and may vote.
    Data,
    /// It votes, and holds no data: `witness`.
    Witness,
}

/// Whether a node uses `io_uring`, with which many connections are served with one system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoUring {
    /// Where the system has it and allows it.
    Used,
    /// Each connection has system calls of its own: `io-uring = false`.
    Unused,
}

impl Settings {
    /// The settings of a node that was told nothing, on a machine with `machine_memory` bytes of memory,
    /// `cores` cores and the name `host`.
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
            in_flight_len_max: HELD_LEN_MAX,
            idle_timeout: Duration::ZERO,
            drain_timeout: Duration::from_secs(30),
            drain: Drain::Copies,
            io_uring: IoUring::Used,
        }
    }

    /// The longest value, in bytes, whether or not it was set.
    #[must_use]
    pub fn value_len_max_effective(&self) -> usize {
        let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
        self.value_len_max.unwrap_or_else(|| VALUE_LEN_DEFAULT.min(eighth))
    }

    /// Checks what one setting alone cannot say.
    ///
    /// # Errors
    ///
    /// [`SettingsError`] with the setting, what is wrong with it and what would be right.
    pub fn check(&self) -> Result<(), SettingsError> {
        if self.memory < MEMORY_MIN {
            return Err(SettingsError::new(
                "memory",
                format!("{} bytes is too little: at least 8MiB", self.memory),
            ));
        }
        if self.threads == 0 || self.threads > 1024 {
            return Err(SettingsError::new(
                "threads",
                format!("{} is not in 1..=1024", self.threads),
            ));
        }
        if let Some(max) = self.value_len_max {
            let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
            let ceiling = VALUE_LEN_CEILING.min(eighth);
            if max == 0 || max > ceiling {
                return Err(SettingsError::new(
                    "max-value",
                    format!(
                        "{max} bytes is not in 1..={ceiling} (512 MiB and an eighth of the memory at most)"
                    ),
                ));
            }
        }
        if self.connections_max == 0 {
            return Err(SettingsError::new(
                "max-connections",
                "0 would refuse every client: at least 1".to_owned(),
            ));
        }
        if self.in_flight_len_max < IN_FLIGHT_MIN {
            return Err(SettingsError::new(
                "max-in-flight",
                format!("{} bytes is too little: at least 1MiB", self.in_flight_len_max),
            ));
        }
        if let Err(name) = Disabled::of(&self.disabled_commands) {
            return Err(SettingsError::new(
                "disable-command",
                format!("`{name}` is no command: write names as `flushall`, without subcommands"),
            ));
        }
        self.check_listeners()?;
        self.check_cluster()?;
        self.check_exposure()
    }

    fn check_listeners(&self) -> Result<(), SettingsError> {
        if self.http.is_empty() && self.resp.is_empty() && self.resp_cluster.is_empty() {
            return Err(SettingsError::new(
                "http",
                "no listener is left: name an address for http or resp".to_owned(),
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
                    format!("{address} is taken by `{other}` already: choose another port"),
                ));
            }
            seen.push((setting, address));
        }
        Ok(())
    }

    fn check_cluster(&self) -> Result<(), SettingsError> {
        let error = |setting, reason| Err(SettingsError::new(setting, reason));
        if let Err(invalid) = NodeName::new(&self.node) {
            return error("node", format!("`{}` cannot be a name: {invalid}", self.node));
        }
        if let ListenAddress::Unix(_) = self.peer {
            return error("peer", "other nodes need a TCP address, as 127.0.0.1:7381".to_owned());
        }
        for (setting, is_set) in
            [("bootstrap", self.alone == Alone::Founds), ("witness", self.duty == Duty::Witness)]
        {
            if is_set && self.join.is_empty() {
                return error(
                    setting,
                    "name the --peer addresses of other nodes with --join".to_owned(),
                );
            }
        }
        if self.is_standby && self.duty == Duty::Witness {
            return error(
                "standby",
                "a witness never holds data: set `standby` or `witness`, not both".to_owned(),
            );
        }
        if self.broken_log == BrokenLog::SetAside && self.data_dir.is_none() {
            return error(
                "rejoin-empty",
                "it is about the log in --data-dir, which is not set".to_owned(),
            );
        }
        let replicas = self.replicas.unwrap_or(Cluster::STANDARD.replicas);
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return error("replicas", format!("{replicas} is not in 1..={REPLICAS_MAX}"));
        }
        if let Some(min) = self.insync_min.filter(|min| !(1..=replicas).contains(min)) {
            return error("min-insync", format!("{min} is not in 1..={replicas}, the replicas"));
        }
        if Weight::from_f64(self.weight).is_none() {
            return error("weight", format!("{} is not in 0.01..=100", self.weight));
        }
        if self.zone.len() > ZONE_LEN_MAX {
            return error("zone", format!("{} bytes is over {ZONE_LEN_MAX}", self.zone.len()));
        }
        let announced = self.announce_peer.iter().map(|address| ("announce-peer", address));
        for (setting, address) in announced.chain(self.join.iter().map(|it| ("join", it))) {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none_or(|port| port == 0) || address.len() > ADDRESS_LEN_MAX {
                return error(setting, format!("`{address}` is not HOST:PORT"));
            }
        }
        Ok(())
    }

    fn check_exposure(&self) -> Result<(), SettingsError> {
        if self.is_insecure {
            return Ok(());
        }
        if !self.peer.is_local() && self.secret_file.is_none() {
            return Err(SettingsError::new(
                "peer",
                format!(
                    "{} can be reached from other machines, and who reaches it can read and change everything: add \
                     --secret-file FILE, the same on all nodes, or --insecure if the network itself is trusted",
                    self.peer
                ),
            ));
        }
        if self.password_file.is_some() {
            return Ok(());
        }
        let doors =
            [("http", &self.http), ("resp", &self.resp), ("resp-cluster", &self.resp_cluster)];
        for (setting, addresses) in doors {
            if let Some(exposed) = addresses.iter().find(|address| !address.is_local()) {
                return Err(SettingsError::new(
                    setting,
                    format!(
                        "{exposed} can be reached from other machines and no password is set: add --password-file FILE, \
                         or --insecure if the network itself is trusted"
                    ),
                ));
            }
        }
        Ok(())
    }
}

/// A setting that cannot be: which one, and what would be right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsError {
    /// The setting's name, as on the command line without its dashes.
    pub setting: &'static str,
    /// What is wrong and what is valid.
    pub reason: String,
}

impl SettingsError {
    fn new(setting: &'static str, reason: String) -> Self {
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
