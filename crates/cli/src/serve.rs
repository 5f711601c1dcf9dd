//! `ringhold serve`: runs a cache node until it receives a stop signal.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use ringhold::settings::{
    Alone, BrokenLog, ByteCount, Drain, Duty, IoUring, ListenAddress, MEMORY_MIN, MemoryBy,
    Settings, SettingsFile,
};
use ringhold::{MembershipEnd, Node, Notice};
use ringhold_types::size::ByteSize;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::{error, info, warn};

use crate::bench::clock;
use crate::log::{Log, LogArgs};
use crate::{Exit, machine, print_stderr};

/// The signals that a node handles. `SIGHUP` reloads, and the others stop the node.
const SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGHUP];

/// The flags of `serve`. A setting can also come from a `RINGHOLD_…` environment variable or from
/// the `--config` file. Flags override the environment, which overrides the file.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ServeArgs {
    /// HTTP listen addresses, comma-separated: ADDRESS:PORT or unix:PATH [default: 127.0.0.1:7380]
    #[arg(long, env = "RINGHOLD_HTTP", value_delimiter = ',', value_name = "ADDRESS")]
    http: Option<Vec<ListenAddress>>,
    /// Listen addresses for Redis (RESP) clients in single-server mode [default: 127.0.0.1:7379]
    #[arg(long, env = "RINGHOLD_RESP", value_delimiter = ',', value_name = "ADDRESS")]
    resp: Option<Vec<ListenAddress>>,
    /// Listen addresses for Redis Cluster clients, which route each key to its node [default:
    /// 127.0.0.1:7389]
    #[arg(long, env = "RINGHOLD_RESP_CLUSTER", value_delimiter = ',', value_name = "ADDRESS")]
    resp_cluster: Option<Vec<ListenAddress>>,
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
    /// The --peer addresses of nodes to join, comma-separated [default: start a new cluster]
    #[arg(long, env = "RINGHOLD_JOIN", value_delimiter = ',', value_name = "HOST:PORT")]
    join: Option<Vec<String>>,
    /// With --join: start a new cluster if none of those nodes has one, so that all nodes can use
    /// the same flags
    #[arg(long, env = "RINGHOLD_BOOTSTRAP", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    bootstrap: Option<bool>,
    /// Start the sole voter from the log in --data-dir although no peer responds. Use once, and
    /// only if the other nodes are gone
    #[arg(long)]
    force_alone: bool,
    /// File with the secret shared by all nodes of the cluster: at least 16 random bytes
    #[arg(long, env = "RINGHOLD_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Directory for the cluster metadata log; entries are never written there [default: keep the
    /// log in memory]
    #[arg(long, env = "RINGHOLD_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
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
    /// Memory for entries, such as 512MiB or 2GiB [default: the cluster's memory setting, or half
    /// of the machine's memory]
    #[arg(long, env = "RINGHOLD_MEMORY", value_name = "AMOUNT")]
    memory: Option<ByteCount>,
    /// Maximum value size, such as 1MiB; at most 512MiB and 1/8 of --memory [default: 8MiB]
    #[arg(long, env = "RINGHOLD_MAX_VALUE", value_name = "AMOUNT")]
    max_value: Option<ByteCount>,
    /// Number of worker threads [default: one per core]
    #[arg(long, env = "RINGHOLD_THREADS", value_name = "COUNT")]
    threads: Option<usize>,
    /// File with client passwords, one per line, in plain text or as sha256:HEX
    #[arg(long, env = "RINGHOLD_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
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
    /// [default: 64MiB]
    #[arg(long, env = "RINGHOLD_MAX_IN_FLIGHT", value_name = "AMOUNT")]
    max_in_flight: Option<ByteCount>,
    /// Close a connection after this many seconds without a request; 0 means never [default: 0]
    #[arg(long, env = "RINGHOLD_IDLE_TIMEOUT", value_name = "SECONDS")]
    idle_timeout: Option<u64>,
    /// Seconds that a graceful stop waits for other nodes to take over, and then for requests in
    /// flight [default: 30]
    #[arg(long, env = "RINGHOLD_DRAIN_TIMEOUT", value_name = "SECONDS")]
    drain_timeout: Option<u64>,
    /// On a graceful stop, wait only for other nodes to take over, not for replacement replicas
    /// [default: false]
    #[arg(long, env = "RINGHOLD_FAST_DRAIN", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    fast_drain: Option<bool>,
    /// Batch the socket calls of many clients with `io_uring`, if the kernel allows it [default:
    /// true]
    #[arg(long, env = "RINGHOLD_IO_URING", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = parse_bool)]
    io_uring: Option<bool>,
    #[command(flatten)]
    log: LogArgs,
    /// TOML configuration file, with the flag names as keys
    #[arg(long, env = "RINGHOLD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Stop when the parent process exits, even if it is killed
    #[arg(long, hide = true)]
    ends_with_parent: bool,
}

impl ServeArgs {
    /// Returns the path of the configuration file, if one was given.
    pub(crate) fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }
}

/// Parses the value of a boolean flag.
fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Runs a node until it receives a stop signal.
///
/// # Errors
///
/// Fails if the settings are invalid or the node cannot start. The message names the fix.
pub(crate) fn run(args: ServeArgs) -> anyhow::Result<Exit> {
    let is_json = args.log.is_json();
    let _log = Log::install(args.log)?;
    match serve(args) {
        // Every line of a JSON log must be JSON, including the last.
        Err(failure) if is_json => {
            error!("{failure:#}");
            Ok(Exit::NotDone)
        }
        outcome => outcome,
    }
}

fn serve(args: ServeArgs) -> anyhow::Result<Exit> {
    let is_json = args.log.is_json();
    if args.ends_with_parent {
        let signal = Some(rustix::process::Signal::TERM);
        rustix::process::set_parent_process_death_signal(signal)
            .context("cannot set the parent death signal")?;
    }
    let config = args.config.clone();
    let mut settings = settings(args)?;
    check(&settings, config.as_deref())?;
    let mut signals = Signals::new(SIGNALS).context("cannot install signal handlers")?;
    raise_open_file_limit(&settings);
    // During startup a signal terminates the process at once: there is nothing to drain yet, and
    // joining can take a long time.
    let is_starting = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_starting))
            .context("cannot install signal handlers")?;
    }
    let mut node = Node::start(&settings)?;
    is_starting.store(false, Ordering::Relaxed);
    if is_json {
        log_start(&node, &settings);
    } else {
        announce(&node, &settings);
    }
    while let Some(why) = watch_membership(&node, &settings, &mut signals)? {
        match &*why {
            MembershipEnd::Superseded => warn!(
                "the cluster declared this node dead while it was unreachable: dropping \
                 all entries and rejoining"
            ),
            MembershipEnd::CalledBack { peers } => {
                info!(
                    "this node was recalled by the cluster of {}: rejoining it",
                    peers.join(", ")
                );
                settings.join.clone_from(peers);
            }
            MembershipEnd::Removed
            | MembershipEnd::NameTaken { .. }
            | MembershipEnd::Disk(_)
            | MembershipEnd::System(_) => return Err(anyhow!("{why}")),
        }
        is_starting.store(true, Ordering::Relaxed);
        node = restart_empty(node, &mut settings)?;
        is_starting.store(false, Ordering::Relaxed);
    }
    info!(
        "stopping: handing over slots and finishing requests in flight; send a second signal to \
         stop immediately"
    );
    let deadline = std::thread::Builder::new()
        .name("drain".to_owned())
        .spawn(move || leave(node, settings.drain_timeout))?;
    while !deadline.is_finished() {
        if signals.pending().any(|signal| signal != SIGHUP) {
            return Ok(Exit::NotDone);
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let is_stopped = deadline.join().map_err(|_| anyhow!("the drain thread panicked"))?;
    Ok(if is_stopped { Exit::Done } else { Exit::NotDone })
}

/// Waits until the node must stop or restart, and handles `SIGHUP` meanwhile.
///
/// Returns the reason if the node's membership ended. Returns `None` on a signal, or when the
/// cluster has released the node.
fn watch_membership(
    node: &Node,
    settings: &Settings,
    signals: &mut Signals,
) -> anyhow::Result<Option<Arc<MembershipEnd>>> {
    let (membership, waiting) = (node.membership(), signals.handle());
    let watch_membership =
        std::thread::Builder::new().name("membership".to_owned()).spawn(move || {
            while let Some(notice) = membership.next() {
                // Closing the handle ends the wait for signals below.
                if let Notice::Ended(why) = notice {
                    waiting.close();
                    return Some(why);
                }
                if matches!(notice, Notice::LetGo) {
                    waiting.close();
                    return None;
                }
            }
            None
        })?;
    for signal in signals.forever() {
        if signal != SIGHUP {
            return Ok(None);
        }
        reload(node, settings);
    }
    // Register the new handlers before checking the old ones, so that no signal is missed.
    let next = Signals::new(SIGNALS).context("cannot install signal handlers")?;
    let is_signaled = std::mem::replace(signals, next).pending().any(|signal| signal != SIGHUP);
    Ok(watch_membership.join().ok().flatten().filter(|_| !is_signaled))
}

/// Reloads the password file and logs the result.
fn reload(node: &Node, settings: &Settings) {
    match (&settings.password_file, node.reload_passwords()) {
        (None, _) => info!("received SIGHUP: nothing to reload without --password-file"),
        (Some(path), Ok(())) => info!("reloaded the passwords from {}", path.display()),
        (Some(_), Err(failure)) => error!("{failure}; keeping the previous passwords"),
    }
}

/// Stops a node whose membership has ended and starts an empty node at the same addresses.
fn restart_empty(node: Node, settings: &mut Settings) -> anyhow::Result<Node> {
    let others = node.cluster().nodes.into_iter().filter(|other| other.is_alive && !other.is_self);
    let known: Vec<String> = others.flat_map(|other| other.peer).collect();
    if !known.is_empty() {
        settings.join = known;
    }
    // The cluster exists even if it is unreachable, so never bootstrap another one.
    settings.alone = Alone::Waits;
    // Adopt the cluster's current replication settings.
    (settings.replicas, settings.insync_min) = (None, None);
    (settings.http, settings.resp) = (node.http().to_vec(), node.resp().to_vec());
    settings.resp_cluster = node.resp_cluster().to_vec();
    settings.peer = ListenAddress::Tcp(node.peer());
    node.drain();
    ensure!(
        await_stopped(&node, settings.drain_timeout),
        "timed out closing client connections before rejoining the cluster: restart the node"
    );
    node.stop();
    Ok(Node::start(settings)?)
}

/// Waits up to `within` for all workers to exit and returns whether they did.
fn await_stopped(node: &Node, within: Duration) -> bool {
    let start = clock::now();
    while !node.is_stopped() && clock::now().duration_since(start) < within {
        std::thread::park_timeout(Duration::from_millis(20));
    }
    node.is_stopped()
}

/// Hands over the node's slots and then drains its clients, allowing `drain_timeout` for each step.
/// Returns whether both finished in time.
fn leave(node: Node, drain_timeout: Duration) -> bool {
    let is_handed_over = node.hand_over(drain_timeout);
    if !is_handed_over {
        error!(
            "timed out waiting for other nodes to take over all slots: consider raising \
             --drain-timeout"
        );
    }
    node.drain();
    let is_stopped = await_stopped(&node, drain_timeout);
    let closed = node.resp_closed_count();
    if closed > 0 {
        let plural = if closed == 1 { "" } else { "s" };
        info!("closed {closed} RESP connection{plural}: requests sent at that moment got no reply");
    }
    if is_stopped {
        node.stop();
    }
    is_handed_over && is_stopped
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
pub(crate) fn settings(args: ServeArgs) -> anyhow::Result<Settings> {
    let file = match &args.config {
        Some(path) => SettingsFile::read(path)?,
        None => SettingsFile::default(),
    };
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut settings = Settings::defaults(machine::memory(), cores, &host);
    if let Some(http) = args.http.or(file.http) {
        settings.http = http;
    }
    if let Some(resp) = args.resp.or(file.resp) {
        settings.resp = resp;
    }
    if let Some(resp_cluster) = args.resp_cluster.or(file.resp_cluster) {
        settings.resp_cluster = resp_cluster;
    }
    if let Some(peer) = args.peer.or(file.peer) {
        settings.peer = peer;
    }
    settings.announce_peer = args.announce_peer.or(file.announce_peer);
    settings.join = args.join.or(file.join).unwrap_or_default();
    settings.alone = match args.bootstrap.or(file.bootstrap) {
        _ if args.force_alone => Alone::GoesOn,
        Some(true) => Alone::Founds,
        Some(false) | None => Alone::Waits,
    };
    settings.secret_file = args.secret_file.or(file.secret_file);
    settings.data_dir = args.data_dir.or(file.data_dir);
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
    let disabled = args.disable_command.or(file.disable_command).unwrap_or_default();
    settings.disabled_commands = disabled.iter().map(|name| name.to_ascii_lowercase()).collect();
    settings.server_names = args.server_name.or(file.server_name).unwrap_or_default();
    if let Some(max) = args.max_connections.or(file.max_connections) {
        settings.connections_max = max;
    }
    if let Some(ByteCount(max)) = args.max_in_flight.or(file.max_in_flight) {
        settings.in_flight_len_max = usize::try_from(max).unwrap_or(usize::MAX);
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
    Ok(settings)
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
pub(crate) fn check(effective: &Settings, config: Option<&Path>) -> anyhow::Result<()> {
    let Err(error) = effective.check() else { return Ok(()) };
    let Some(path) = config else { return Err(error.into()) };
    let of_file = settings(ServeArgs { config: Some(path.into()), ..ServeArgs::default() })?;
    let line = SettingsFile::line_of(path, error.setting);
    match line.filter(|_| of_file.check().as_ref() == Err(&error)) {
        Some(line) => bail!("{error} ({}, line {line})", path.display()),
        None => Err(error.into()),
    }
}

/// Raises the open file limit to cover `--max-connections`, and warns if it cannot.
fn raise_open_file_limit(settings: &Settings) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let connections = settings.connections_max;
    let listeners = settings.http.len() + settings.resp.len() + settings.resp_cluster.len();
    // Each worker needs its listeners, an epoll instance, a waker and an `io_uring`.
    let own = settings.threads.saturating_mul(listeners + 3).saturating_add(64);
    let needed = u64::try_from(connections.saturating_add(own)).unwrap_or(u64::MAX);
    let now = getrlimit(Resource::Nofile);
    if now.current.is_none_or(|limit| limit >= needed) {
        return;
    }
    let wanted =
        Rlimit { current: Some(needed.min(now.maximum.unwrap_or(needed))), maximum: now.maximum };
    let is_raised = setrlimit(Resource::Nofile, wanted).is_ok();
    if !is_raised || now.maximum.is_some_and(|max| max < needed) {
        let allowed = now.maximum.or(now.current).unwrap_or(0);
        warn!(
            "the open file limit is {allowed}, but {connections} connections need \
             {needed}: raise the limit (ulimit -n {needed}) or lower --max-connections"
        );
    }
}

fn join(addresses: &[ListenAddress]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Logs the facts of [`announce`] as one event.
fn log_start(node: &Node, settings: &Settings) {
    info!(
        version = env!("CARGO_PKG_VERSION"),
        node = settings.node,
        memory_bytes = settings.memory,
        threads = settings.threads,
        http = join(node.http()),
        resp = join(node.resp()),
        resp_cluster = join(node.resp_cluster()),
        peer = %node.peer(),
        "started"
    );
}

/// Prints the node's addresses. Scripts parse these lines, so they have no timestamp or level.
fn announce(node: &Node, settings: &Settings) {
    print_stderr(&format!(
        "ringhold {} · node {} · {} for entries · {} {}",
        env!("CARGO_PKG_VERSION"),
        settings.node,
        ByteSize(settings.memory),
        settings.threads,
        if settings.threads == 1 { "thread" } else { "threads" }
    ));
    print_stderr(&format!("  HTTP  {}", join(node.http())));
    print_stderr(&format!("  RESP  {}", join(node.resp())));
    print_stderr(&format!("        {} for clients of Redis Cluster", join(node.resp_cluster())));
    print_stderr(&format!("  peer  {}", node.peer()));
    let others = node.cluster().nodes.len().saturating_sub(1);
    if others > 0 {
        let plural = if others == 1 { "" } else { "s" };
        print_stderr(&format!(
            "  joined a cluster with {others} other node{plural}; see `ringhold node list`"
        ));
    }
    if let Some(ListenAddress::Tcp(address)) = node.http().first() {
        print_stderr(&format!("try: curl -X PUT --data hello http://{address}/v1/keys/greeting"));
    }
}
