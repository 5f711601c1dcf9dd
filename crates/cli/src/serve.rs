//! `ringhold serve`: a cache on this machine, until it is told to stop.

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
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::{Exit, say};

/// The flags of `serve`. Each can also be given in the environment as `RINGHOLD_…`, or in the file that
/// `--config` names; a flag wins over the environment, the environment over the file.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ServeArgs {
    /// Addresses for HTTP: ADDRESS:PORT or unix:PATH, separated by commas [default: 127.0.0.1:7380]
    #[arg(long, env = "RINGHOLD_HTTP", value_delimiter = ',', value_name = "ADDRESS")]
    http: Option<Vec<ListenAddress>>,
    /// Addresses for RESP, the protocol of Redis clients [default: 127.0.0.1:7379]
    #[arg(long, env = "RINGHOLD_RESP", value_delimiter = ',', value_name = "ADDRESS")]
    resp: Option<Vec<ListenAddress>>,
    /// Addresses for Redis clients that know of clusters, which ask the node that has a key [default: 127.0.0.1:7389]
    #[arg(long, env = "RINGHOLD_RESP_CLUSTER", value_delimiter = ',', value_name = "ADDRESS")]
    resp_cluster: Option<Vec<ListenAddress>>,
    /// The node's name [default: host name and port: that of --http, else of --resp, else of --peer; if none is fixed, a number
    /// for --data-dir, else the process id]
    #[arg(long, env = "RINGHOLD_NODE", value_name = "NAME")]
    node: Option<String>,
    /// Address for other nodes of the cluster; port 0 takes a free one [default: 127.0.0.1:7381]
    #[arg(long, env = "RINGHOLD_PEER", value_name = "ADDRESS")]
    peer: Option<ListenAddress>,
    /// What other nodes are told to dial instead [default: where --peer listens]
    #[arg(long, env = "RINGHOLD_ANNOUNCE_PEER", value_name = "HOST:PORT")]
    announce_peer: Option<String>,
    /// Join the cluster of these nodes, separated by commas; their --peer addresses [default: found a new one]
    #[arg(long, env = "RINGHOLD_JOIN", value_delimiter = ',', value_name = "HOST:PORT")]
    join: Option<Vec<String>>,
    /// With --join: found the cluster if none of those nodes has one, so that all can be started alike
    #[arg(long, env = "RINGHOLD_BOOTSTRAP", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    bootstrap: Option<bool>,
    /// Once, for the node that decided alone: go on by the log in --data-dir although the other nodes say nothing. They must be gone
    #[arg(long)]
    force_alone: bool,
    /// A file with the secret that all nodes of the cluster have: at least 16 random bytes
    #[arg(long, env = "RINGHOLD_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Keep this node's part of the cluster's log in this directory [default: in memory]
    #[arg(long, env = "RINGHOLD_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// If the log in --data-dir is damaged or another cluster's, set it aside and join as a new node
    #[arg(long, env = "RINGHOLD_REJOIN_EMPTY", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    rejoin_empty: Option<bool>,
    /// Copies of each entry, on as many nodes [default: 2, or what the joined cluster has]
    #[arg(long, env = "RINGHOLD_REPLICAS", value_name = "COUNT")]
    replicas: Option<u8>,
    /// Refuse writes while there are fewer copies [default: 1, or what the joined cluster has]
    #[arg(long, env = "RINGHOLD_MIN_INSYNC", value_name = "COUNT")]
    min_insync: Option<u8>,
    /// What this node shares its fate with, as a rack: copies are kept in different zones
    #[arg(long, env = "RINGHOLD_ZONE", value_name = "NAME")]
    zone: Option<String>,
    /// This node's part of the data beside others', 0.01 to 100 [default: 1]
    #[arg(long, env = "RINGHOLD_WEIGHT", value_name = "NUMBER")]
    weight: Option<f64>,
    /// Vote and hold no data: with it a cluster of two nodes survives the death of either
    #[arg(long, env = "RINGHOLD_WITNESS", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    witness: Option<bool>,
    /// Hold no data before the node is added: ringhold node add
    #[arg(long, env = "RINGHOLD_STANDBY", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    standby: Option<bool>,
    /// Memory for entries, as 512MiB or 2GiB [default: what the cluster says, or half of the machine's]
    #[arg(long, env = "RINGHOLD_MEMORY", value_name = "AMOUNT")]
    memory: Option<ByteCount>,
    /// The longest value, as 1MiB; at most 512MiB and an eighth of the memory [default: 8MiB]
    #[arg(long, env = "RINGHOLD_MAX_VALUE", value_name = "AMOUNT")]
    max_value: Option<ByteCount>,
    /// Worker threads [default: one per core]
    #[arg(long, env = "RINGHOLD_THREADS", value_name = "COUNT")]
    threads: Option<usize>,
    /// A file with the clients' passwords, one per line, plain or sha256:DIGITS
    #[arg(long, env = "RINGHOLD_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Listen beyond this machine although no password is set
    #[arg(long, env = "RINGHOLD_INSECURE", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    insecure: Option<bool>,
    /// RESP commands to answer as unknown, separated by commas
    #[arg(long, env = "RINGHOLD_DISABLE_COMMAND", value_delimiter = ',', value_name = "NAME")]
    disable_command: Option<Vec<String>>,
    /// Names by which HTTP clients may address this node, separated by commas
    #[arg(long, env = "RINGHOLD_SERVER_NAME", value_delimiter = ',', value_name = "NAME")]
    server_name: Option<Vec<String>>,
    /// The most client connections at a time [default: 11000]
    #[arg(long, env = "RINGHOLD_MAX_CONNECTIONS", value_name = "COUNT")]
    max_connections: Option<usize>,
    /// Stop reading while all connections together hold so much of requests and answers [default: 64MiB]
    #[arg(long, env = "RINGHOLD_MAX_IN_FLIGHT", value_name = "AMOUNT")]
    max_in_flight: Option<ByteCount>,
    /// Close connections without a request for so many seconds; 0: never [default: 0]
    #[arg(long, env = "RINGHOLD_IDLE_TIMEOUT", value_name = "SECONDS")]
    idle_timeout: Option<u64>,
    /// A stop waits so many seconds for other nodes to take over, and then for requests under way [default: 30]
    #[arg(long, env = "RINGHOLD_DRAIN_TIMEOUT", value_name = "SECONDS")]
    drain_timeout: Option<u64>,
    /// A stop waits for other nodes to serve what this one does, not for new copies of it; false: for both [default: false]
    #[arg(long, env = "RINGHOLD_FAST_DRAIN", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    fast_drain: Option<bool>,
    /// Serve many clients with one system call where the system allows it; false: each with its own [default: true]
    #[arg(long, env = "RINGHOLD_IO_URING", value_name = "true|false", num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true", value_parser = on_or_off)]
    io_uring: Option<bool>,
    /// A configuration file (TOML; keys are the flags' names)
    #[arg(long, env = "RINGHOLD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Stop when the process that started this one has ended, however that was
    #[arg(long, hide = true)]
    ends_with_parent: bool,
}

impl ServeArgs {
    /// The configuration file, if there is one.
    pub(crate) fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }
}

/// Reads whether something is on.
fn on_or_off(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}

/// Serves until a signal says to stop.
///
/// # Errors
///
/// When the settings are not valid or the node cannot start; the message says what to change.
pub(crate) fn run(args: ServeArgs) -> anyhow::Result<Exit> {
    if args.ends_with_parent {
        let signal = Some(rustix::process::Signal::TERM);
        rustix::process::set_parent_process_death_signal(signal)
            .context("the end of the process that started this one cannot be told")?;
    }
    let config = args.config.clone();
    let mut settings = settings(args)?;
    check(&settings, config.as_deref())?;
    let mut signals = Signals::new([SIGTERM, SIGINT]).context("signals cannot be received")?;
    warn_of_descriptors(&settings);
    // Until the node serves there is nothing to be ended in order, and it may wait long for others.
    let is_starting = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_starting))
            .context("signals cannot be received")?;
    }
    let mut node = Node::start(&settings)?;
    is_starting.store(false, Ordering::Relaxed);
    announce(&node, &settings);
    while let Some(why) = watch(&node, &mut signals)? {
        match &*why {
            MembershipEnd::Superseded => say(
                "warning: the cluster has declared this node dead while it could not be reached: it drops everything and joins anew",
            ),
            MembershipEnd::CalledBack { peers } => {
                say(&format!("the cluster of {} has called this node back", peers.join(", ")));
                settings.join.clone_from(peers);
            }
            MembershipEnd::Removed
            | MembershipEnd::NameTaken { .. }
            | MembershipEnd::Disk(_)
            | MembershipEnd::System(_) => return Err(anyhow!("{why}")),
        }
        is_starting.store(true, Ordering::Relaxed);
        node = start_anew(node, &mut settings)?;
        is_starting.store(false, Ordering::Relaxed);
    }
    say(
        "stopping: other nodes take over, requests under way are answered; a second signal stops at once",
    );
    let deadline = std::thread::Builder::new()
        .name("drain".to_owned())
        .spawn(move || leave(node, settings.drain_timeout))?;
    while !deadline.is_finished() {
        if signals.pending().next().is_some() {
            return Ok(Exit::NotDone);
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let is_stopped = deadline.join().map_err(|_| anyhow!("the drain failed"))?;
    Ok(if is_stopped { Exit::Done } else { Exit::NotDone })
}

/// Waits for a signal, or until the cluster lets the node go, or for the end of its membership, and tells its operator what is to be known meanwhile.
fn watch(node: &Node, signals: &mut Signals) -> anyhow::Result<Option<Arc<MembershipEnd>>> {
    let (membership, waiting) = (node.membership(), signals.handle());
    let watch = std::thread::Builder::new().name("membership".to_owned()).spawn(move || {
        while let Some(notice) = membership.next() {
            // The wait below ends with either of the first two.
            if let Notice::Ended(why) = notice {
                waiting.close();
                return Some(why);
            }
            if matches!(notice, Notice::LetGo) {
                say(&notice.to_string());
                waiting.close();
                return None;
            }
            say(&format!("warning: {notice}"));
        }
        None
    })?;
    if signals.forever().next().is_some() {
        return Ok(None);
    }
    // The next ones are heard before the last ones are looked at: none is missed.
    let next = Signals::new([SIGTERM, SIGINT]).context("signals cannot be received")?;
    let is_told = std::mem::replace(signals, next).pending().next().is_some();
    Ok(watch.join().ok().flatten().filter(|_| !is_told))
}

/// Ends a node whose membership is over, and starts one without data in its place, at the same addresses.
fn start_anew(node: Node, settings: &mut Settings) -> anyhow::Result<Node> {
    let others = node.cluster().nodes.into_iter().filter(|other| other.is_alive && !other.is_self);
    let known: Vec<String> = others.flat_map(|other| other.peer).collect();
    if !known.is_empty() {
        settings.join = known;
    }
    // Others are there, in reach or not.
    settings.alone = Alone::Waits;
    // These are the cluster's by now.
    (settings.replicas, settings.insync_min) = (None, None);
    (settings.http, settings.resp) = (node.http().to_vec(), node.resp().to_vec());
    settings.resp_cluster = node.resp_cluster().to_vec();
    settings.peer = ListenAddress::Tcp(node.peer());
    node.drain();
    ensure!(
        await_stopped(&node, settings.drain_timeout),
        "clients of the node that was declared dead do not leave: start it again"
    );
    node.stop();
    Ok(Node::start(settings)?)
}

/// Waits until every worker has ended, at most for `within`; whether they have.
fn await_stopped(node: &Node, within: Duration) -> bool {
    let step = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    while !node.is_stopped() && waited < within {
        std::thread::park_timeout(step);
        waited += step;
    }
    node.is_stopped()
}

/// Leaves the cluster, then the clients, each within the time; whether nothing was cut off.
fn leave(node: Node, drain_timeout: Duration) -> bool {
    let is_handed_over = node.hand_over(drain_timeout);
    if !is_handed_over {
        say("warning: other nodes did not take over everything in time: see --drain-timeout");
    }
    node.drain();
    let is_stopped = await_stopped(&node, drain_timeout);
    let closed = node.resp_closed_count();
    if closed > 0 {
        let plural = if closed == 1 { "" } else { "s" };
        say(&format!(
            "closed {closed} RESP connection{plural}: what a client sent at that moment got no answer"
        ));
    }
    if is_stopped {
        node.stop();
    }
    is_handed_over && is_stopped
}

/// Sets the memory of entries to what was told; if nothing was, the cluster may say something.
fn set_memory(settings: &mut Settings, told: Option<ByteCount>) {
    match told {
        Some(ByteCount(memory)) => settings.memory = memory,
        None if settings.duty == Duty::Data => settings.memory_by = MemoryBy::Cluster,
        None => {}
    }
}

/// The effective settings.
pub(crate) fn settings(args: ServeArgs) -> anyhow::Result<Settings> {
    let file = match &args.config {
        Some(path) => SettingsFile::read(path)?,
        None => SettingsFile::default(),
    };
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut settings = Settings::defaults(machine_memory(), cores, &host);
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
        // Unless it is told otherwise it takes as little as it can.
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

/// The name of a node that was given none: the host's, and what tells the node from others there.
///
/// That is the first port which is the same at each start. Without one it is the data directory, which is one node's and knows
/// it by its name, so that the node gets that again; else the process.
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

/// A number for a path that is the same in every build: FNV-1a of its absolute form.
fn fingerprint(path: &Path) -> u64 {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.as_os_str().as_encoded_bytes().iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

/// Checks the effective settings; what is wrong in the file `config` is told with its line.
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

/// The memory of the machine, or of the control group if that has a lower limit, in bytes.
pub(crate) fn machine_memory() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = info.totalram.saturating_mul(u64::from(info.mem_unit));
    ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        .iter()
        .filter_map(|path| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok())
        .fold(machine, u64::min)
}

/// Raises the limit of open files to what the connections need, and says so when that is not allowed.
fn warn_of_descriptors(settings: &Settings) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let connections = settings.connections_max;
    let listeners = settings.http.len() + settings.resp.len() + settings.resp_cluster.len();
    // A worker has its listeners, a poll with what wakes it, and its queue of system calls.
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
        say(&format!(
            "warning: {allowed} open files are allowed and {needed} are needed for {connections} connections: raise it \
             (ulimit -n {needed}) or lower --max-connections"
        ));
    }
}

fn announce(node: &Node, settings: &Settings) {
    let join =
        |all: &[ListenAddress]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    say(&format!(
        "ringhold {} · node {} · {} for entries · {} threads",
        env!("CARGO_PKG_VERSION"),
        settings.node,
        ByteCount(settings.memory),
        settings.threads
    ));
    say(&format!("  HTTP  {}", join(node.http())));
    say(&format!("  RESP  {}", join(node.resp())));
    say(&format!("        {} for clients of Redis Cluster", join(node.resp_cluster())));
    say(&format!("  peer  {}", node.peer()));
    let others = node.cluster().nodes.len().saturating_sub(1);
    if others > 0 {
        say(&format!("  a node of a cluster with {others} others: ringhold node list"));
    }
    if let Some(ListenAddress::Tcp(address)) = node.http().first() {
        say(&format!("try: curl -X PUT --data hello http://{address}/v1/keys/greeting"));
    }
}
