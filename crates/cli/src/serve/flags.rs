//! The flags of `serve`, and how they combine with the configuration file and the defaults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use ringhold::settings::{
    Alone, BrokenLog, ByteCount, ConfigFile, Drain, Duty, IoUring, ListenAddress, MEMORY_MIN,
    MemoryBy, NodeConfig, Settings, SettingsFile, machine_memory,
};
use ringhold_types::quantity::{QuantityError, Size, parse_duration};

use super::memory::{BufferLimits, entries_default};
use super::stand_in::StandInArgs;
use crate::listeners::NO_LISTENER;
use crate::log::LogArgs;

/// The flags of `serve`. A setting can also come from a `RINGHOLD_…` environment variable or from
/// the `--config` file. Flags override the environment, which overrides the file.
#[derive(Args, Clone, Debug, Default)]
#[command(mut_args = super::headings::with_heading)]
pub(crate) struct ServeArgs {
    /// HTTP listen addresses, comma-separated: ADDRESS:PORT or unix:PATH [default: 127.0.0.1:7380]
    #[arg(long, env = "RINGHOLD_HTTP", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    http: Option<Vec<String>>,
    /// Listen addresses for Redis (RESP) clients in single-server mode [default: 127.0.0.1:7379]
    #[arg(long, env = "RINGHOLD_RESP", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    resp: Option<Vec<String>>,
    /// Listen addresses for Redis Cluster clients, which route each key to its node [default:
    /// 127.0.0.1:7389]
    #[arg(long, env = "RINGHOLD_RESP_CLUSTER", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    resp_cluster: Option<Vec<String>>,
    /// Listen addresses at which the node is only a Redis Sentinel, such as 127.0.0.1:26379
    /// [default: none]
    #[arg(long, env = "RINGHOLD_RESP_SENTINEL", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    resp_sentinel: Option<Vec<String>>,
    /// Listen addresses like --resp that are a replica unless Sentinel names them [default: none]
    #[arg(long, env = "RINGHOLD_RESP_REPLICA", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    resp_replica: Option<Vec<String>>,
    /// Listen addresses for memcached clients, such as 127.0.0.1:11211 [default: none]
    #[arg(long, env = "RINGHOLD_MEMCACHED", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    memcached: Option<Vec<String>>,
    /// Node name, unique in the cluster [default: the host name plus the first fixed port of
    /// --http, --resp or --peer; with no fixed port, plus a hash of --data-dir or the process id]
    #[arg(long, env = "RINGHOLD_NODE", value_name = "NAME")]
    node: Option<String>,
    /// Listen address for other nodes; port 0 picks a free port [default: 127.0.0.1:7381]
    #[arg(long, env = "RINGHOLD_PEER", value_name = "ADDRESS")]
    peer: Option<ListenAddress>,
    /// Address that other nodes use to connect to this node [default: the --peer address]
    #[arg(long, env = "RINGHOLD_ANNOUNCE_PEER", value_name = "HOST:PORT")]
    announce_peer: Option<String>,
    /// Address that HTTP clients use to connect to this node, behind NAT or a published port
    /// [default: the --http addresses]
    #[arg(long, env = "RINGHOLD_ANNOUNCE_HTTP", value_name = "HOST:PORT")]
    announce_http: Option<String>,
    /// Like --announce-http, for --resp [default: the --resp addresses]
    #[arg(long, env = "RINGHOLD_ANNOUNCE_RESP", value_name = "HOST:PORT")]
    announce_resp: Option<String>,
    /// Like --announce-http, for --resp-cluster [default: the --resp-cluster addresses]
    #[arg(long, env = "RINGHOLD_ANNOUNCE_RESP_CLUSTER", value_name = "HOST:PORT")]
    announce_resp_cluster: Option<String>,
    /// The --peer addresses of nodes to join, comma-separated [default: start a new cluster]
    #[arg(long, env = "RINGHOLD_JOIN", value_delimiter = ',', value_name = "HOST:PORT")]
    join: Option<Vec<String>>,
    /// With --join: start a new cluster if none of those nodes has one, so that all nodes can use
    /// the same flags
    #[arg(long, env = "RINGHOLD_BOOTSTRAP", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    bootstrap: Option<bool>,
    /// Like --bootstrap, but only once this many nodes are up, including this one
    #[arg(long, env = "RINGHOLD_BOOTSTRAP_EXPECT", value_name = "COUNT")]
    bootstrap_expect: Option<usize>,
    /// Exit if the node has not joined a cluster after this many seconds; 0 means never [default:
    /// 0]
    #[arg(long, env = "RINGHOLD_JOIN_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    join_timeout: Option<u64>,
    /// Start the sole voter from the log in --data-dir although no peer responds. Use once, and
    /// only if the other nodes are gone
    #[arg(long)]
    force_alone: bool,
    /// File with the secret shared by all nodes of the cluster: at least 16 random bytes
    #[arg(long, env = "RINGHOLD_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Directory for the cluster metadata log; it holds no entries [default: --snapshot-dir, or
    /// keep the log in memory]
    #[arg(long, env = "RINGHOLD_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Directory in which a planned stop saves the entries for the next start [default: start
    /// empty]
    #[arg(long, env = "RINGHOLD_SNAPSHOT_DIR", value_name = "DIRECTORY")]
    snapshot_dir: Option<PathBuf>,
    /// Directory for scheduled backups of the whole cluster; the nodes that have one take turns
    /// [default: no backups]
    #[arg(long, env = "RINGHOLD_BACKUP_DIR", value_name = "DIRECTORY")]
    backup_dir: Option<PathBuf>,
    /// Seconds between scheduled backups; 0 writes them only on SAVE and BGSAVE [default: 3600]
    #[arg(long, env = "RINGHOLD_BACKUP_INTERVAL", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    backup_interval: Option<u64>,
    /// Number of backups to keep in --backup-dir [default: 3]
    #[arg(long, env = "RINGHOLD_BACKUP_KEEP", value_name = "COUNT")]
    backup_keep: Option<usize>,
    /// Restore the newest backup when the cluster has lost all entries; old values then return
    /// [default: false]
    #[arg(long, env = "RINGHOLD_RESTORE_BACKUP", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    restore_backup: Option<bool>,
    /// If the log in --data-dir is damaged or belongs to another cluster, set it aside and join as
    /// a new node
    #[arg(long, env = "RINGHOLD_REJOIN_EMPTY", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    rejoin_empty: Option<bool>,
    /// Replicas per slot, including the primary, 1 to 8 [default: 2, or the joined cluster's
    /// setting]
    #[arg(long, env = "RINGHOLD_REPLICAS", value_name = "COUNT")]
    replicas: Option<u8>,
    /// Reject writes to a slot with fewer in-sync replicas than this [default: 1, or the joined
    /// cluster's setting]
    #[arg(long, env = "RINGHOLD_MIN_INSYNC", value_name = "COUNT")]
    min_insync: Option<u8>,
    /// This node's failure domain, such as a rack; replicas are placed in different zones
    #[arg(long, env = "RINGHOLD_ZONE", value_name = "NAME")]
    zone: Option<String>,
    /// This node's relative share of the data, 0.01 to 100 [default: 1]
    #[arg(long, env = "RINGHOLD_WEIGHT", value_name = "NUMBER")]
    weight: Option<f64>,
    /// Vote but hold no data, so that a cluster with two data nodes survives the failure of either
    #[arg(long, env = "RINGHOLD_WITNESS", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    witness: Option<bool>,
    /// Join the cluster but hold no data until added with `ringhold node add`
    #[arg(long, env = "RINGHOLD_STANDBY", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    standby: Option<bool>,
    /// Memory for entries, such as 1.5GiB, or 80% of the machine's memory or cgroup limit
    /// [default: the cluster's memory setting, or 50%; below 320MiB, all but 160MiB and at least
    /// 25%]
    #[arg(long, env = "RINGHOLD_MEMORY", value_name = "AMOUNT")]
    #[arg(value_parser = memory)]
    memory: Option<ByteCount>,
    /// Eviction policy of the Redis databases, by its Redis name: allkeys-* evicts any key,
    /// volatile-* only keys with a TTL, and noeviction none [default: allkeys-lfu]
    #[arg(long, env = "RINGHOLD_MAXMEMORY_POLICY", value_name = "NAME")]
    maxmemory_policy: Option<String>,
    /// Keyspace notifications to publish, as Redis class letters such as KEA [default: none]
    #[arg(long, env = "RINGHOLD_NOTIFY_KEYSPACE_EVENTS", value_name = "CLASSES")]
    notify_keyspace_events: Option<String>,
    /// Let READONLY cluster clients read from replicas, which can be up to 275 ms out of date when
    /// a slot's replicas change. Requires a second --resp-cluster port [default: false]
    #[arg(long, env = "RINGHOLD_REPLICA_READS", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    replica_reads: Option<bool>,
    /// Databases of a new cluster that keep all their keys in one slot, like one Redis: default,
    /// db1 to db15. They evict only if --maxmemory-policy is given
    #[arg(long, env = "RINGHOLD_SINGLE_LAYOUT", value_name = "NAMES", value_delimiter = ',')]
    single_layout: Option<Vec<String>>,
    /// Maximum value size, such as 1MiB; at most 512MiB and 1/8 of --memory [default: 8MiB]
    #[arg(long, env = "RINGHOLD_MAX_VALUE", value_name = "AMOUNT")]
    max_value: Option<ByteCount>,
    /// Number of worker threads [default: one per core]
    #[arg(long, env = "RINGHOLD_THREADS", value_name = "COUNT")]
    threads: Option<usize>,
    /// File with client passwords, one per line, in plain text or as sha256:HEX
    #[arg(long, env = "RINGHOLD_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// PEM certificate chain that enables TLS on all TCP listeners for clients
    #[arg(long, env = "RINGHOLD_TLS_CERT_FILE", value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// PEM private key of the certificate for clients
    #[arg(long, env = "RINGHOLD_TLS_KEY_FILE", value_name = "FILE")]
    tls_key_file: Option<PathBuf>,
    /// PEM certificates of authorities; if set, every client needs a certificate signed by one
    #[arg(long, env = "RINGHOLD_TLS_CLIENT_CA_FILE", value_name = "FILE")]
    tls_client_ca_file: Option<PathBuf>,
    /// HTTP listen addresses for administration, which the other listeners then refuse
    #[arg(long, env = "RINGHOLD_ADMIN", value_delimiter = ',', value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    admin: Option<Vec<String>>,
    /// File with users and their permissions, in the format of Redis
    #[arg(long, env = "RINGHOLD_ACL_FILE", value_name = "FILE")]
    acl_file: Option<PathBuf>,
    /// File to which administrative actions and failed logins are appended as JSON lines
    #[arg(long, env = "RINGHOLD_AUDIT_LOG", value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// This node's PEM certificate chain, for mutual TLS between nodes
    #[arg(long, env = "RINGHOLD_PEER_TLS_CERT_FILE", value_name = "FILE")]
    peer_tls_cert_file: Option<PathBuf>,
    /// The PEM private key of the peer certificate
    #[arg(long, env = "RINGHOLD_PEER_TLS_KEY_FILE", value_name = "FILE")]
    peer_tls_key_file: Option<PathBuf>,
    /// The PEM certificates of the authorities that sign peer certificates
    #[arg(long, env = "RINGHOLD_PEER_TLS_CA_FILE", value_name = "FILE")]
    peer_tls_ca_file: Option<PathBuf>,
    /// Accept and dial nodes of a release that cannot encrypt peer traffic [default: until all
    /// members of the cluster can]
    #[arg(long, env = "RINGHOLD_ALLOW_PLAIN_PEERS", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    allow_plain_peers: Option<bool>,
    /// While a running cluster is being secured, also accept peers without a `secret`, or clients
    /// without `tls` or a `password`
    #[arg(long, env = "RINGHOLD_ALLOW_WITHOUT", value_name = "NAMES", value_delimiter = ',')]
    allow_without: Option<Vec<String>>,
    /// Allow listening on non-local addresses without --password-file or --secret-file
    #[arg(long, env = "RINGHOLD_INSECURE", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    insecure: Option<bool>,
    /// Redis commands to reject as unknown, comma-separated
    #[arg(long, env = "RINGHOLD_DISABLE_COMMAND", value_delimiter = ',', value_name = "NAME")]
    disable_command: Option<Vec<String>>,
    /// Additional host names that HTTP clients may use for this node, comma-separated
    #[arg(long, env = "RINGHOLD_SERVER_NAME", value_delimiter = ',', value_name = "NAME")]
    server_name: Option<Vec<String>>,
    /// Maximum number of client connections [default: 11000]
    #[arg(long, env = "RINGHOLD_MAX_CONNECTIONS", value_name = "COUNT")]
    max_connections: Option<usize>,
    /// Pause reading when the requests and replies buffered for all clients reach this size
    /// [default: an eighth of the memory outside --memory, up to 64MiB]
    #[arg(long, env = "RINGHOLD_MAX_IN_FLIGHT", value_name = "AMOUNT")]
    max_in_flight: Option<ByteCount>,
    /// Total size of the commands that Redis clients may send ahead before they read the replies
    /// [default: a quarter of the memory outside --memory, up to 512MiB]
    #[arg(long, env = "RINGHOLD_MAX_PIPELINE", value_name = "AMOUNT")]
    max_pipeline: Option<ByteCount>,
    /// Stop and roll back a script or a transaction after this many seconds of CPU time, at most 60
    /// [default: 10]
    #[arg(long, env = "RINGHOLD_SCRIPT_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    script_timeout: Option<u64>,
    /// Close a connection after this many seconds without a request; 0 means never [default: 0]
    #[arg(long, env = "RINGHOLD_IDLE_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    idle_timeout: Option<u64>,
    /// Seconds that a graceful stop waits for other nodes to take over, and then for requests in
    /// flight. Without this flag and --snapshot-dir, it waits longer while slots move [default: 30]
    #[arg(long, env = "RINGHOLD_DRAIN_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    drain_timeout: Option<u64>,
    /// On a graceful stop, wait only for other nodes to take over, not for replacement replicas
    /// [default: false]
    #[arg(long, env = "RINGHOLD_FAST_DRAIN", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    fast_drain: Option<bool>,
    /// Seconds to wait for a lost node to return before evicting entries to rebuild its replicas,
    /// or giving up slots that only it has [default: 60]
    #[arg(long, env = "RINGHOLD_REBUILD_DELAY", value_name = "DURATION")]
    #[arg(value_parser = seconds)]
    rebuild_delay: Option<u64>,
    /// Batch the socket calls of many clients with `io_uring`, if the kernel allows it [default:
    /// true]
    #[arg(long, env = "RINGHOLD_IO_URING", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    io_uring: Option<bool>,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// TOML configuration file, with the flag names as keys
    #[arg(long, env = "RINGHOLD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) stand_in: StandInArgs,
    /// Stop when the parent process exits, even if it is killed
    #[arg(long, hide = true)]
    pub(super) ends_with_parent: bool,
    /// Seconds to add to the detection of silent and slow nodes, for tests on a busy host
    #[arg(long, hide = true, default_value_t = 0)]
    pub(super) stall_allowance: u8,
}

impl ServeArgs {
    /// Returns the path of the configuration file, if one was given.
    pub(crate) fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// Reads the configuration file, and replaces its client listeners with those of the flags.
    fn file_with_listeners(&self) -> anyhow::Result<ConfigFile> {
        let mut file = self.read_file()?;
        for (flag, addresses) in [
            (&self.http, &mut file.http),
            (&self.resp, &mut file.resp),
            (&self.resp_cluster, &mut file.resp_cluster),
            (&self.resp_sentinel, &mut file.resp_sentinel),
            (&self.resp_replica, &mut file.resp_replica),
            (&self.admin, &mut file.admin),
            (&self.memcached, &mut file.memcached),
        ] {
            if let Some(texts) = flag {
                let texts = Vec::from_iter(texts.iter().filter(|it| *it != NO_LISTENER).cloned());
                *addresses = Some(ListenAddress::parse_list(&texts).map_err(anyhow::Error::msg)?);
            }
        }
        Ok(file)
    }

    /// Reads the configuration file. Without one, no key is set.
    pub(crate) fn read_file(&self) -> anyhow::Result<ConfigFile> {
        Ok(self.config().map(ConfigFile::read).transpose()?.unwrap_or_default())
    }
}

/// Parses the value of a boolean flag.
fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses a duration into whole seconds.
fn seconds(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    let seconds = (duration.subsec_nanos() == 0).then_some(duration.as_secs());
    seconds.ok_or_else(|| "this setting takes a whole number of seconds".to_owned())
}

/// Parses a size, or a percentage of the machine's memory.
fn memory(text: &str) -> Result<ByteCount, QuantityError> {
    text.parse().map(|size: Size| ByteCount(size.of(machine_memory())))
}

/// Returns the items of a list without surrounding spaces. Empty items are left out.
fn items(list: Option<Vec<String>>) -> Vec<String> {
    let items = list.into_iter().flatten().map(|item| item.trim().to_owned());
    items.filter(|item| !item.is_empty()).collect()
}

/// Applies an explicit memory limit. Without one, a data node follows the cluster's setting.
fn set_memory(settings: &mut Settings, limit: Option<ByteCount>) {
    match limit {
        Some(ByteCount(memory)) => settings.memory = memory,
        None if settings.duty == Duty::Data => settings.memory_by = MemoryBy::Cluster,
        None => {}
    }
}

/// Merges the flags, the environment, the configuration file and the defaults.
pub(crate) fn settings(args: ServeArgs) -> anyhow::Result<NodeConfig> {
    let file = args.file_with_listeners()?;
    let has_drain_timeout = args.drain_timeout.or(file.drain_timeout).is_some();
    let mut config = NodeConfig::from(basic_settings(args.clone(), file.clone()));
    config.redis.add("loglevel", args.log.redis_level()).map_err(anyhow::Error::msg)?;
    args.stand_in.apply(&mut config)?;
    let buffers = BufferLimits::new(machine_memory(), config.memory);
    let len_of = |ByteCount(len)| usize::try_from(len).unwrap_or(usize::MAX);
    config.in_flight_len_max =
        args.max_in_flight.or(file.max_in_flight).map_or(buffers.in_flight_len_max, len_of);
    config.pipeline_len_max =
        args.max_pipeline.or(file.max_pipeline).map_or(buffers.pipeline_len_max, len_of);
    config.script_timeout = args
        .script_timeout
        .or(file.script_timeout)
        .map_or(config.script_timeout, Duration::from_secs);
    if let Some(policy) = args.maxmemory_policy.or(file.maxmemory_policy) {
        config.maxmemory_policy = policy.trim().to_ascii_lowercase();
        config.is_single_evicted = true;
    }
    let events = args.notify_keyspace_events.or(file.notify_keyspace_events);
    config.notify_keyspace_events = events.map(|it| it.trim().to_owned());
    config.has_replica_reads = args.replica_reads.or(file.replica_reads) == Some(true);
    let single = args.single_layout.or(file.single_layout).into_iter().flatten();
    config.single_layout =
        single.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect();
    config.tls_cert_file = args.tls_cert_file.or(file.tls_cert_file);
    config.tls_key_file = args.tls_key_file.or(file.tls_key_file);
    config.tls_client_ca_file = args.tls_client_ca_file.or(file.tls_client_ca_file);
    config.admin = file.admin.unwrap_or_default();
    config.memcached = file.memcached.unwrap_or_default();
    config.resp_sentinel = file.resp_sentinel.unwrap_or_default();
    config.resp_replica = file.resp_replica.unwrap_or_default();
    config.acl_file = args.acl_file.or(file.acl_file);
    config.snapshot_dir = args.snapshot_dir.or(file.snapshot_dir);
    // A supervisor that loses patience would kill the node before it has saved its snapshot.
    config.extends_hand_over = !has_drain_timeout && config.snapshot_dir.is_none();
    config.backup_dir = args.backup_dir.or(file.backup_dir);
    let interval = args.backup_interval.or(file.backup_interval);
    config.backup_interval = interval.map_or(config.backup_interval, Duration::from_secs);
    config.backup_keep = args.backup_keep.or(file.backup_keep).unwrap_or(config.backup_keep);
    config.restores_backup = args.restore_backup.or(file.restore_backup) == Some(true);
    config.audit_log = args.audit_log.or(file.audit_log);
    config.peer_tls_cert_file = args.peer_tls_cert_file.or(file.peer_tls_cert_file);
    config.peer_tls_key_file = args.peer_tls_key_file.or(file.peer_tls_key_file);
    config.peer_tls_ca_file = args.peer_tls_ca_file.or(file.peer_tls_ca_file);
    config.allow_plain_peers = args.allow_plain_peers.or(file.allow_plain_peers);
    config.allow_without = match args.allow_without {
        None => file.allow_without.unwrap_or_default(),
        names => items(names).iter().map(|name| name.parse()).collect::<Result<_, _>>()?,
    };
    config.announce_http = args.announce_http.or(file.announce_http);
    config.announce_resp = args.announce_resp.or(file.announce_resp);
    config.announce_resp_cluster = args.announce_resp_cluster.or(file.announce_resp_cluster);
    let join_timeout = args.join_timeout.or(file.join_timeout).filter(|seconds| *seconds > 0);
    config.join_timeout = join_timeout.map(Duration::from_secs);
    config.bootstrap_expect = args.bootstrap_expect.or(file.bootstrap_expect);
    if let Some(seconds) = args.rebuild_delay.or(file.rebuild_delay) {
        config.rebuild_delay = Duration::from_secs(seconds);
    }
    Ok(config)
}

/// Validates a listen address. The text is kept, because a name may stand for several addresses.
fn listen_address(text: &str) -> Result<String, String> {
    if text != NO_LISTENER {
        text.parse::<ListenAddress>()?;
    }
    Ok(text.to_owned())
}

/// Merges the settings other than those of [`NodeConfig`]. The client listeners come from `file`.
fn basic_settings(args: ServeArgs, file: ConfigFile) -> Settings {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut settings = Settings::defaults(machine_memory(), cores, &host);
    let value_len_max = args.max_value.or(file.max_value).map_or(0, |ByteCount(max)| max);
    settings.memory = entries_default(machine_memory(), value_len_max);
    if let Some(http) = file.http {
        settings.http = http;
    }
    if let Some(resp) = file.resp {
        settings.resp = resp;
    }
    if let Some(resp_cluster) = file.resp_cluster {
        settings.resp_cluster = resp_cluster;
    }
    if let Some(peer) = args.peer.or(file.peer) {
        settings.peer = peer;
    }
    settings.announce_peer = args.announce_peer.or(file.announce_peer);
    let join = args.join.or(file.join).unwrap_or_default();
    // An empty address is reported later. Dropping it could make the node start its own cluster.
    settings.join = join.iter().map(|address| address.trim().to_owned()).collect();
    settings.alone = match args.bootstrap.or(file.bootstrap) {
        _ if args.force_alone => Alone::GoesOn,
        Some(true) => Alone::Founds,
        Some(false) | None => Alone::Waits,
    };
    settings.secret_file = args.secret_file.or(file.secret_file);
    settings.data_dir = args.data_dir.or(file.data_dir).or(args.snapshot_dir).or(file.snapshot_dir);
    settings.node = args.node.or(file.node).unwrap_or_else(|| default_name(&host, &settings));
    if args.rejoin_empty.or(file.rejoin_empty).unwrap_or(false) {
        settings.broken_log = BrokenLog::SetAside;
    }
    settings.replicas = args.replicas.or(file.replicas);
    settings.insync_min = args.min_insync.or(file.min_insync);
    settings.zone = args.zone.or(file.zone).unwrap_or_default();
    settings.weight = args.weight.or(file.weight).unwrap_or(settings.weight);
    settings.is_standby = args.standby.or(file.standby).unwrap_or(false);
    if args.witness.or(file.witness).unwrap_or(false) {
        // A witness defaults to minimal memory and one thread.
        (settings.duty, settings.memory, settings.threads) = (Duty::Witness, MEMORY_MIN, 1);
    }
    set_memory(&mut settings, args.memory.or(file.memory));
    if let Some(ByteCount(max)) = args.max_value.or(file.max_value) {
        settings.value_len_max = Some(usize::try_from(max).unwrap_or(usize::MAX));
    }
    settings.threads = args.threads.or(file.threads).unwrap_or(settings.threads);
    settings.password_file = args.password_file.or(file.password_file);
    settings.is_insecure = args.insecure.or(file.insecure).unwrap_or(false);
    let disabled = items(args.disable_command.or(file.disable_command));
    settings.disabled_commands = disabled.iter().map(|name| name.to_ascii_lowercase()).collect();
    settings.server_names = items(args.server_name.or(file.server_name));
    if let Some(max) = args.max_connections.or(file.max_connections) {
        settings.connections_max = max;
    }
    if let Some(seconds) = args.idle_timeout.or(file.idle_timeout) {
        settings.idle_timeout = Duration::from_secs(seconds);
    }
    if let Some(seconds) = args.drain_timeout.or(file.drain_timeout) {
        settings.drain_timeout = Duration::from_secs(seconds);
    }
    if args.fast_drain.or(file.fast_drain) == Some(true) {
        settings.drain = Drain::Primaries;
    }
    if let Some(false) = args.io_uring.or(file.io_uring) {
        settings.io_uring = IoUring::Unused;
    }
    settings
}

/// Returns the default node name: the host name plus a suffix that is unique on that host.
///
/// The suffix is the first fixed port. Without one it is a hash of the data directory, because the
/// directory records the node's name and the name must survive a restart. Without a data directory
/// it is the process id.
fn default_name(host: &str, settings: &Settings) -> String {
    let fixed_port = |address: &ListenAddress| match address {
        ListenAddress::Tcp(address) => Some(address.port()).filter(|port| *port != 0),
        ListenAddress::Unix(_) => None,
    };
    let mut addresses = settings.http.iter().chain(&settings.resp).chain([&settings.peer]);
    match (addresses.find_map(fixed_port), &settings.data_dir) {
        (Some(port), _) => format!("{host}-{port}"),
        (None, Some(dir)) => format!("{host}-dir{:016x}", fingerprint(dir)),
        (None, None) => format!("{host}-pid{}", std::process::id()),
    }
}

/// Returns the FNV-1a hash of the absolute path, which is stable across builds.
fn fingerprint(path: &Path) -> u64 {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.as_os_str().as_encoded_bytes().iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

/// Validates the effective settings. If the invalid value comes from the file `config`, the error
/// includes its line number.
pub(crate) fn check(effective: &NodeConfig, config: Option<&Path>) -> anyhow::Result<()> {
    let Err(error) = effective.check() else { return Ok(()) };
    let Some(path) = config else { return Err(error.into()) };
    let of_file = settings(ServeArgs { config: Some(path.into()), ..ServeArgs::default() })?;
    let line = SettingsFile::line_of(path, error.setting);
    match line.filter(|_| of_file.check().as_ref() == Err(&error)) {
        Some(line) => bail!("{error} ({}, line {line})", path.display()),
        None => Err(error.into()),
    }
}
