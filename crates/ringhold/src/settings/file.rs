//! The TOML configuration file. Each key is the name of a command-line flag.

use std::fmt;
use std::path::{Path, PathBuf};

use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::quantity::Size;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use toml::Value;

use super::{ByteCount, ListenAddress, Safeguard, machine_memory};

/// Defines a struct with the keys of [`Settings`](super::Settings), followed by the given ones.
/// Flattening one struct into another would lose the line numbers in error messages.
macro_rules! file_with_settings {
    ($(#[$attribute:meta])* $name:ident { $($more:tt)* }) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct $name {
            /// `node`: the node's name.
            #[serde(default, deserialize_with = "text")]
            pub node: Option<String>,
            /// `http`: HTTP listen addresses.
            #[serde(default, deserialize_with = "addresses")]
            pub http: Option<Vec<ListenAddress>>,
            /// `resp`: RESP listen addresses in single-server mode.
            #[serde(default, deserialize_with = "addresses")]
            pub resp: Option<Vec<ListenAddress>>,
            /// `resp-cluster`: listen addresses for Redis Cluster clients.
            #[serde(default, deserialize_with = "addresses")]
            pub resp_cluster: Option<Vec<ListenAddress>>,
            /// `peer`: the listen address for other nodes.
            #[serde(default, deserialize_with = "address")]
            pub peer: Option<ListenAddress>,
            /// `announce-peer`: the `HOST:PORT` that other nodes connect to.
            #[serde(default, deserialize_with = "text")]
            pub announce_peer: Option<String>,
            /// `join`: the peer addresses of nodes to join.
            #[serde(default, deserialize_with = "texts")]
            pub join: Option<Vec<String>>,
            /// `bootstrap`: whether to start a new cluster if no node in `join` has one.
            #[serde(default, deserialize_with = "switch")]
            pub bootstrap: Option<bool>,
            /// `secret-file`: the path of the cluster secret.
            #[serde(default, deserialize_with = "text")]
            pub secret_file: Option<PathBuf>,
            /// `data-dir`: the directory for the metadata log.
            #[serde(default, deserialize_with = "text")]
            pub data_dir: Option<PathBuf>,
            /// `rejoin-empty`: whether to set an unusable log aside and join as a new node.
            #[serde(default, deserialize_with = "switch")]
            pub rejoin_empty: Option<bool>,
            /// `replicas`: the number of replicas per slot.
            #[serde(default, deserialize_with = "copies")]
            pub replicas: Option<u8>,
            /// `min-insync`: the minimum number of in-sync replicas for writes.
            #[serde(default, deserialize_with = "copies")]
            pub min_insync: Option<u8>,
            /// `zone`: the node's failure domain.
            #[serde(default, deserialize_with = "text")]
            pub zone: Option<String>,
            /// `weight`: the node's relative share of the data.
            #[serde(default, deserialize_with = "number")]
            pub weight: Option<f64>,
            /// `witness`: whether the node votes without holding data.
            #[serde(default, deserialize_with = "switch")]
            pub witness: Option<bool>,
            /// `standby`: whether the node holds no data until it is added.
            #[serde(default, deserialize_with = "switch")]
            pub standby: Option<bool>,
            /// `memory`: the memory limit for entries, such as `"1GiB"` or `"80%"`.
            #[serde(default, deserialize_with = "memory")]
            pub memory: Option<ByteCount>,
            /// `max-value`: the maximum value size.
            #[serde(default, deserialize_with = "amount")]
            pub max_value: Option<ByteCount>,
            /// `threads`: the number of worker threads.
            #[serde(default, deserialize_with = "count")]
            pub threads: Option<usize>,
            /// `password-file`: the path of the client passwords.
            #[serde(default, deserialize_with = "text")]
            pub password_file: Option<PathBuf>,
            /// `insecure`: whether to allow non-local addresses without a password or secret.
            #[serde(default, deserialize_with = "switch")]
            pub insecure: Option<bool>,
            /// `disable-command`: RESP commands to reject as unknown.
            #[serde(default, deserialize_with = "texts")]
            pub disable_command: Option<Vec<String>>,
            /// `server-name`: additional host names for HTTP clients.
            #[serde(default, deserialize_with = "texts")]
            pub server_name: Option<Vec<String>>,
            /// `max-connections`: the maximum number of client connections.
            #[serde(default, deserialize_with = "count")]
            pub max_connections: Option<usize>,
            /// `max-in-flight`: the limit on buffered request and reply bytes.
            #[serde(default, deserialize_with = "amount")]
            pub max_in_flight: Option<ByteCount>,
            /// `idle-timeout`: the idle connection timeout, in seconds.
            #[serde(default, deserialize_with = "seconds")]
            pub idle_timeout: Option<u64>,
            /// `drain-timeout`: the graceful stop timeout, in seconds.
            #[serde(default, deserialize_with = "seconds")]
            pub drain_timeout: Option<u64>,
            /// `fast-drain`: whether a graceful stop skips waiting for replacement replicas.
            #[serde(default, deserialize_with = "switch")]
            pub fast_drain: Option<bool>,
            /// `io-uring`: whether to batch socket calls with `io_uring`.
            #[serde(default, deserialize_with = "switch")]
            pub io_uring: Option<bool>,
            $($more)*
        }

        impl $name {
            /// Reads and parses the file at `path`.
            ///
            /// # Errors
            ///
            /// - [`FileError::Unreadable`] if the file cannot be read.
            /// - [`FileError::Invalid`] if it is not valid TOML, or has an unknown key or an
            ///   invalid value.
            pub fn read(path: &Path) -> Result<Self, FileError> {
                parse_file(path)
            }
        }
    };
}

file_with_settings! {
    /// A configuration file that has only the keys of [`Settings`](super::Settings). Every key is
    /// optional. [`ConfigFile`] accepts all keys of `ringhold serve`.
    SettingsFile {}
}

file_with_settings! {
    /// The contents of a configuration file. Every key is optional.
    #[non_exhaustive]
    ConfigFile {
        /// `announce-http`: the `HOST:PORT` that HTTP clients connect to.
        #[serde(default, deserialize_with = "text")]
        pub announce_http: Option<String>,
        /// `announce-resp`: the `HOST:PORT` that RESP clients in single-server mode connect to.
        #[serde(default, deserialize_with = "text")]
        pub announce_resp: Option<String>,
        /// `announce-resp-cluster`: the `HOST:PORT` that Redis Cluster clients connect to.
        #[serde(default, deserialize_with = "text")]
        pub announce_resp_cluster: Option<String>,
        /// `bootstrap-expect`: the number of nodes that must be up before they form a cluster.
        #[serde(default, deserialize_with = "count")]
        pub bootstrap_expect: Option<usize>,
        /// `join-timeout`: how long to try to join a cluster, in seconds; 0 means without end.
        #[serde(default, deserialize_with = "seconds")]
        pub join_timeout: Option<u64>,
        /// `rebuild-delay`: how long the cluster waits for a lost node to return, in seconds.
        #[serde(default, deserialize_with = "seconds")]
        pub rebuild_delay: Option<u64>,
        /// `max-pipeline`: the limit on commands that are read ahead of their replies.
        #[serde(default, deserialize_with = "amount")]
        pub max_pipeline: Option<ByteCount>,
        /// `script-timeout`: the time limit of a script or a transaction, in seconds.
        #[serde(default, deserialize_with = "seconds")]
        pub script_timeout: Option<u64>,
        /// `maxmemory-policy`: the eviction policy of the Redis databases.
        #[serde(default, deserialize_with = "text")]
        pub maxmemory_policy: Option<String>,
        /// `notify-keyspace-events`: see [`super::NodeConfig::notify_keyspace_events`].
        #[serde(default, deserialize_with = "text")]
        pub notify_keyspace_events: Option<String>,
        /// `replica-reads`: see [`super::NodeConfig::has_replica_reads`].
        #[serde(default, deserialize_with = "switch")]
        pub replica_reads: Option<bool>,
        /// `single-layout`: the databases that keep all their keys in one slot.
        #[serde(default, deserialize_with = "texts")]
        pub single_layout: Option<Vec<String>>,
        /// `tls-cert-file`: see [`super::NodeConfig::tls_cert_file`].
        #[serde(default, deserialize_with = "text")]
        pub tls_cert_file: Option<PathBuf>,
        /// `tls-key-file`: see [`super::NodeConfig::tls_key_file`].
        #[serde(default, deserialize_with = "text")]
        pub tls_key_file: Option<PathBuf>,
        /// `tls-client-ca-file`: see [`super::NodeConfig::tls_client_ca_file`].
        #[serde(default, deserialize_with = "text")]
        pub tls_client_ca_file: Option<PathBuf>,
        /// `admin`: HTTP listen addresses for administration.
        #[serde(default, deserialize_with = "addresses")]
        pub admin: Option<Vec<ListenAddress>>,
        /// `memcached`: listen addresses for memcached clients.
        #[serde(default, deserialize_with = "addresses")]
        pub memcached: Option<Vec<ListenAddress>>,
        /// `resp-sentinel`: see [`super::NodeConfig::resp_sentinel`].
        #[serde(default, deserialize_with = "addresses")]
        pub resp_sentinel: Option<Vec<ListenAddress>>,
        /// `resp-replica`: see [`super::NodeConfig::resp_replica`].
        #[serde(default, deserialize_with = "addresses")]
        pub resp_replica: Option<Vec<ListenAddress>>,
        /// `acl-file`: see [`super::NodeConfig::acl_file`].
        #[serde(default, deserialize_with = "text")]
        pub acl_file: Option<PathBuf>,
        /// `audit-log`: see [`super::NodeConfig::audit_log`].
        #[serde(default, deserialize_with = "text")]
        pub audit_log: Option<PathBuf>,
        /// `snapshot-dir`: see [`super::NodeConfig::snapshot_dir`].
        #[serde(default, deserialize_with = "text")]
        pub snapshot_dir: Option<PathBuf>,
        /// `backup-dir`: see [`super::NodeConfig::backup_dir`].
        #[serde(default, deserialize_with = "text")]
        pub backup_dir: Option<PathBuf>,
        /// `backup-interval`: see [`super::NodeConfig::backup_interval`].
        #[serde(default, deserialize_with = "seconds")]
        pub backup_interval: Option<u64>,
        /// `backup-keep`: see [`super::NodeConfig::backup_keep`].
        #[serde(default, deserialize_with = "count")]
        pub backup_keep: Option<usize>,
        /// `restore-backup`: see [`super::NodeConfig::restores_backup`].
        #[serde(default, deserialize_with = "switch")]
        pub restore_backup: Option<bool>,
        /// `peer-tls-cert-file`: see [`super::NodeConfig::peer_tls_cert_file`].
        #[serde(default, deserialize_with = "text")]
        pub peer_tls_cert_file: Option<PathBuf>,
        /// `peer-tls-key-file`: see [`super::NodeConfig::peer_tls_key_file`].
        #[serde(default, deserialize_with = "text")]
        pub peer_tls_key_file: Option<PathBuf>,
        /// `peer-tls-ca-file`: see [`super::NodeConfig::peer_tls_ca_file`].
        #[serde(default, deserialize_with = "text")]
        pub peer_tls_ca_file: Option<PathBuf>,
        /// `allow-plain-peers`: see [`super::NodeConfig::allow_plain_peers`].
        #[serde(default, deserialize_with = "switch")]
        pub allow_plain_peers: Option<bool>,
        /// `allow-without`: see [`super::NodeConfig::allow_without`].
        #[serde(default, deserialize_with = "safeguards")]
        pub allow_without: Option<Vec<Safeguard>>,
        /// `log-level`: the least severe level to log.
        #[serde(default, deserialize_with = "log_level")]
        pub log_level: Option<String>,
        /// `log-format`: `text` or `json`.
        #[serde(default, deserialize_with = "log_format")]
        pub log_format: Option<String>,
    }
}

/// An error from reading a configuration file. The message names the file and, for invalid
/// contents, the line, the key and the valid values.
#[derive(Debug)]
pub enum FileError {
    /// The file could not be read.
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file's contents are invalid.
    Invalid {
        /// The file's path.
        path: PathBuf,
        /// The parser's message, with the line, the key and the valid values.
        reason: String,
    },
}

impl SettingsFile {
    /// Returns the 1-based number of the line that sets `key` in the file at `path`.
    #[must_use]
    pub fn line_of(path: &Path, key: &str) -> Option<usize> {
        let text = std::fs::read_to_string(path).ok()?;
        let sets = |line: &str| line.split_once('=').is_some_and(|(name, _)| name.trim() == key);
        text.lines().position(sets).map(|line| line + 1)
    }
}

fn parse_file<T: DeserializeOwned>(path: &Path) -> Result<T, FileError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| FileError::Unreadable { path: path.to_owned(), source })?;
    toml::from_str(&text)
        .map_err(|error| FileError::Invalid { path: path.to_owned(), reason: error.to_string() })
}

/// Deserializes a value and converts it with `of`. `valid` describes the expected values for the
/// error message.
///
/// Converting during deserialization lets the parser report the line of an invalid value.
fn read<'de, D, T>(
    from: D,
    valid: &str,
    of: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
{
    let value = Value::deserialize(from)?;
    let invalid = || D::Error::custom(format!("invalid value {value}: expected {valid}"));
    of(&value).map(Some).ok_or_else(invalid)
}

/// Deserializes a string.
fn text<'de, D: Deserializer<'de>, T: From<String>>(from: D) -> Result<Option<T>, D::Error> {
    read(from, "a quoted string", |value| Some(value.as_str()?.to_owned().into()))
}

/// Deserializes one of `words`.
fn word<'de, D: Deserializer<'de>>(from: D, words: &[&str]) -> Result<Option<String>, D::Error> {
    read(from, &format!("one of {words:?}"), |value| {
        value.as_str().filter(|text| words.contains(text)).map(str::to_owned)
    })
}

fn log_level<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    word(from, &["error", "warn", "info", "debug", "trace"])
}

fn log_format<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    word(from, &["text", "json"])
}

/// Deserializes a list of strings, or one string with comma-separated items.
fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    let text = |value: &Value| value.as_str().map(|text| text.trim().to_owned());
    read(from, "a quoted string or a list of strings", |value| match value.as_array() {
        Some(all) => all.iter().map(text).collect(),
        // The path of a socket may contain commas.
        None => text(value).map(|list| match list.starts_with("unix:") {
            true => vec![list],
            false => list.split(',').map(|item| item.trim().to_owned()).collect(),
        }),
    })
}

fn safeguards<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<Safeguard>>, D::Error> {
    let names = texts(from)?.into_iter().flatten().filter(|name| !name.is_empty());
    let parse = |name: String| name.parse().map_err(|error: super::SettingsError| error.reason);
    names.map(parse).collect::<Result<_, _>>().map(Some).map_err(serde::de::Error::custom)
}

/// Deserializes a boolean.
fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
    read(from, "true or false", Value::as_bool)
}

/// Deserializes a float or an integer.
fn number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    let from_integer = |value: &Value| i32::try_from(value.as_integer()?).ok().map(f64::from);
    read(from, "a number, such as 1 or 0.5", |value| {
        value.as_float().or_else(|| from_integer(value))
    })
}

/// Deserializes an integer.
fn integer<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    read(from, "an integer without quotes", Value::as_integer)
}

/// Deserializes a non-negative integer.
fn count<'de, D: Deserializer<'de>, T: TryFrom<i64>>(from: D) -> Result<Option<T>, D::Error> {
    let Some(number) = integer(from)? else { return Ok(None) };
    let negative = |_| D::Error::custom(format!("must be at least 0, got {number}"));
    T::try_from(number).map(Some).map_err(negative)
}

/// Deserializes a duration in whole seconds: a string with a unit, or a number of seconds.
fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    read(from, "a duration in whole seconds, such as \"30s\", \"1h30m\" or 30", |value| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let duration = ringhold_types::quantity::parse_duration(&text).ok()?;
        (duration.subsec_nanos() == 0).then_some(duration.as_secs())
    })
}

/// Deserializes a replica count.
fn copies<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u8>, D::Error> {
    let Some(number) = integer(from)? else { return Ok(None) };
    let invalid =
        |_| D::Error::custom(format!("must be between 1 and {REPLICAS_MAX}, got {number}"));
    u8::try_from(number).map(Some).map_err(invalid)
}

/// Deserializes the text of a size: a string with a unit, or a number of bytes.
fn size_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    read(from, "a size such as \"512MiB\", or a number of bytes", |value| {
        let bytes = value.as_integer().map(|bytes| bytes.to_string());
        bytes.or_else(|| value.as_str().map(str::to_owned))
    })
}

/// Deserializes a size.
fn amount<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteCount>, D::Error> {
    size_text(from)?.map(|text| text.parse()).transpose().map_err(D::Error::custom)
}

/// Deserializes a size, or a percentage of the machine's memory.
fn memory<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteCount>, D::Error> {
    let parse = |text: String| match text.parse::<Size>() {
        Ok(size) => Ok(ByteCount(size.of(machine_memory()))),
        Err(_) => text.parse(),
    };
    size_text(from)?.map(parse).transpose().map_err(D::Error::custom)
}

/// Deserializes a listen address.
fn address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ListenAddress>, D::Error> {
    let valid = "a quoted address, such as \"127.0.0.1:7381\"";
    let text = read(from, valid, |value| value.as_str().map(str::to_owned))?;
    text.map(|text| text.parse()).transpose().map_err(D::Error::custom)
}

/// Deserializes a listen address or a list of them.
fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<ListenAddress>>, D::Error> {
    let texts = texts(from)?.unwrap_or_default();
    ListenAddress::parse_list(&texts).map(Some).map_err(D::Error::custom)
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { path, source } => {
                write!(f, "cannot read the configuration file {}: {source}", path.display())
            }
            Self::Invalid { path, reason } => {
                write!(f, "invalid configuration file {}: {}", path.display(), reason.trim_end())
            }
        }
    }
}

impl std::error::Error for FileError {}
