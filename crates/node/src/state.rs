//! State that all sessions of a node share. Sessions only read it, apart from a few settings and
//! gauges.

mod backup_due;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use ringhold_cluster::map::config::{ConfigValues, Flags};
use ringhold_cluster::map::view::View;
use ringhold_request::buffer_budget::BufferBudget;
use ringhold_script::Scripts;
use ringhold_shard::ShardState;
use ringhold_shard::client_registry::Clients;
use ringhold_shard::content_types::ContentTypes;
use ringhold_shard::locks::Shards;
use ringhold_shard::messaging::Broker;
use ringhold_shard::records::Settlements;
use ringhold_store::budget::{Budget, Geometry};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::clock::NodeClock;
use ringhold_types::id::Member;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::table::{COMMANDS, CommandId};

use crate::auth::{DUMPDB_EQUIVALENTS, Users};
use crate::colocation::drain::Drains;
use crate::colocation::samples::Samples;
use crate::compression::Trainers;
use crate::cuts::Cuts;
use crate::early_refresh::DueReads;
use crate::eras::Eras;
use crate::fence_queue::FenceQueue;
use crate::functions::Functions;
use crate::layout::Layouts;
use crate::load::Load;
use crate::loading::Loading;
use crate::log_progress::LogProgress;
use crate::namespaces::Namespaces;
use crate::output_limits::OutputWatch;
use crate::split_writes::SplitWrites;
use crate::stats::Stats;
use crate::telemetry::{Telemetry, lock};
use crate::unknown_commands::UnknownCommands;

/// The node-wide state that sessions use.
#[derive(Debug)]
pub struct NodeState {
    /// The node's name, sent as `Ringhold-Node` in HTTP responses.
    pub name: String,
    /// The header lines that every HTTP response carries, each with its line break. See
    /// [`http_fields`].
    pub http_fields: String,
    /// 40 hexadecimal digits that identify this run of the node, reported as `run_id` by `INFO`.
    pub run_id: String,
    /// When the node started.
    pub started: Now,
    /// The deadline clock and the wall time.
    pub clock: Arc<NodeClock>,
    /// The port of the first RESP listener, or 0 if there is none.
    pub resp_port: u16,
    /// The bound TCP addresses of `--resp-sentinel`.
    pub sentinel_addresses: Vec<SocketAddr>,
    /// The bound TCP addresses of `--resp-replica`.
    pub replica_addresses: Vec<SocketAddr>,
    pub workers: usize,
    /// The seed of the key hash.
    pub hash_seed: HashSeed,
    /// The layout of the store.
    pub geometry: Geometry,
    /// The store's memory budget.
    pub budget: Arc<Budget>,
    /// The users and their permissions.
    pub users: Users,
    /// Lowercase names that are accepted in the `Host` header, in addition to IP addresses and
    /// `localhost`.
    pub server_names: Vec<String>,
    /// RESP commands that are rejected as unknown.
    pub disabled_commands: DisabledCommands,
    /// Whether `READONLY` clients may read from backups.
    pub has_replica_reads: bool,
    pub namespaces: Namespaces,
    /// The content types of values.
    pub content_types: Arc<ContentTypes>,
    /// Settings that may change while the node runs.
    pub tunables: Tunables,
    /// The Lua scripts.
    pub scripts: Scripts,
    /// The functions of the Lua libraries.
    pub functions: Functions,
    /// Subscriptions, tracked keys and blocked commands.
    pub broker: Arc<Broker>,
    /// The requests that each worker of the cluster has reported as settled.
    pub settlements: Arc<Settlements>,
    pub eras: Eras,
    /// The RESP clients.
    pub clients: Clients,
    /// Limit on the memory that connections use for buffering.
    pub buffer_budget: BufferBudget,
    /// Statistics counters.
    pub stats: Stats,
    /// Timings and traces.
    pub telemetry: Telemetry,
    /// The cost of requests, per slot.
    pub load: Load,
    /// Long-running operations, which the I/O layer executes.
    pub operations: Operations,
    /// Process statistics, which the I/O layer measures.
    pub process: Process,
    /// This node's latest view of the cluster.
    pub latest_view: LatestView,
    /// Whether entries are being loaded from a file.
    pub loading: Loading,
    pub write_log: LogProgress,
    /// The backups that are being read.
    pub cuts: Cuts,
    pub trainers: Trainers,
    pub due_reads: DueReads,
    /// The writes that a backup must not cut in two.
    pub split_writes: SplitWrites,
    /// The programs that wait to lock all keys.
    pub fence_queue: FenceQueue,
    /// The keys that requests use together.
    pub samples: Samples,
    /// The requests that a move of keys waits for.
    pub drains: Drains,
}

/// The latest view of the cluster, for reporting. Whether a request is served depends on each
/// shard's own view.
#[derive(Debug, Default)]
pub struct LatestView {
    view: RwLock<Option<Arc<View>>>,
    idx: AtomicU64,
    backups: AtomicU64,
}

impl LatestView {
    /// Returns the view, or `None` while the node is not a member.
    #[must_use]
    pub fn get(&self) -> Option<Arc<View>> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the index of the view's map, or 0 while the node is not a member.
    #[inline]
    #[must_use]
    pub fn idx(&self) -> u64 {
        self.idx.load(Ordering::Relaxed)
    }

    /// Returns the smallest number of in-sync backups of any slot. Every acknowledged write is on
    /// that many other nodes.
    #[must_use]
    pub fn backups(&self) -> i64 {
        i64::try_from(self.backups.load(Ordering::Relaxed)).unwrap_or(i64::MAX)
    }

    /// Replaces the view with a newer one.
    pub fn set(&self, view: Arc<View>) {
        let replicas = view.map.configs().map(|(config, _)| config.isr.len()).min().unwrap_or(0);
        self.backups.store(replicas.saturating_sub(1) as u64, Ordering::Relaxed);
        self.idx.store(view.map.idx.0, Ordering::Relaxed);
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = Some(view);
    }
}

/// Access to the I/O layer's long-running operations, for `CLUSTER OPERATIONS`.
#[derive(Default)]
pub struct Operations(OnceLock<OperationsCallback>);

/// Callback that cancels the operation with the given id, unless the id is empty, and then returns
/// every operation as JSON.
type OperationsCallback = Box<dyn Fn(&str, Now) -> Vec<String> + Send + Sync>;

impl std::fmt::Debug for Operations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Operations").finish_non_exhaustive()
    }
}

impl Operations {
    /// Sets the callback that cancels and lists operations. Only the first call has an effect.
    pub fn set_callback(
        &self,
        callback: impl Fn(&str, Now) -> Vec<String> + Send + Sync + 'static,
    ) {
        drop(self.0.set(Box::new(callback)));
    }

    /// Cancels the operation with id `cancel_id`, unless it is empty, and returns every operation
    /// as JSON.
    pub(crate) fn cancel_and_list(&self, cancel_id: &str, now: Now) -> Vec<String> {
        self.0.get().map_or_else(Vec::new, |callback| callback(cancel_id, now))
    }
}

/// Settings that may change while the node runs.
#[derive(Debug)]
pub struct Tunables {
    /// Time without a request after which a connection is closed, in milliseconds. 0 disables the
    /// timeout.
    pub idle_timeout_ms: AtomicU64,
    /// Time for which a request waits for a failover, in milliseconds.
    pub failover_timeout_ms: AtomicU64,
    /// The index of the value of `rdb-format` among those that it accepts.
    pub rdb_format: AtomicU64,
    /// Maximum number of concurrent connections.
    pub connections_max: AtomicUsize,
    /// The highest `connections_max` that leaves the node its own file descriptors.
    pub connections_ceiling: OnceLock<usize>,
    /// The values that the node was started with, for the settings that a cluster can store.
    pub flags: OnceLock<Flags>,
    /// The Redis settings `maxmemory-samples` and `maxmemory-eviction-tenacity`. They are stored so
    /// that clients can set and read them, but have no effect, because eviction does not use
    /// sampling.
    pub eviction_hints: [AtomicU64; 2],
    /// Idle time before a new connection's first keepalive probe, or 0 for none.
    pub keepalive_secs: AtomicU64,
    /// The index of the value of `loglevel` among those that it accepts.
    pub(crate) log_level: AtomicU64,
    /// The number of databases that Redis clients may name.
    pub database_count: AtomicU16,
    /// Stops the process for `SHUTDOWN`. An embedded node has none.
    pub on_shutdown: OnceLock<ShutdownHook>,
    /// Makes the process's log follow `loglevel`.
    pub on_log_level: OnceLock<fn(&str)>,
    pub(crate) output: Mutex<OutputWatch>,
    unstored: Mutex<ConfigValues>,
}

impl Tunables {
    /// Creates the settings with their startup values.
    #[must_use]
    pub fn new(idle_timeout_ms: u64, connections_max: usize) -> Self {
        Self {
            idle_timeout_ms: AtomicU64::new(idle_timeout_ms),
            rdb_format: AtomicU64::new(0),
            failover_timeout_ms: AtomicU64::new(FAILOVER_TIMEOUT_DEFAULT.as_secs() * 1000),
            connections_max: AtomicUsize::new(connections_max),
            connections_ceiling: OnceLock::new(),
            flags: OnceLock::new(),
            eviction_hints: [AtomicU64::new(5), AtomicU64::new(10)],
            keepalive_secs: AtomicU64::new(300),
            log_level: AtomicU64::new(0),
            database_count: AtomicU16::new(DATABASES),
            on_shutdown: OnceLock::new(),
            on_log_level: OnceLock::new(),
            output: Mutex::default(),
            unstored: Mutex::default(),
        }
    }

    /// Locks the settings that have changed on this node, and that the map does not have yet.
    pub(crate) fn unstored(&self) -> MutexGuard<'_, ConfigValues> {
        self.unstored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Process statistics, which the I/O layer updates about once a second.
#[derive(Debug, Default)]
pub struct Process {
    /// Resident memory, in bytes.
    pub rss_bytes: AtomicU64,
    /// Peak resident memory, in bytes.
    pub rss_peak_bytes: AtomicU64,
    /// CPU time in user mode, in microseconds.
    pub cpu_user_us: AtomicU64,
    /// CPU time in the kernel, in microseconds.
    pub cpu_system_us: AtomicU64,
    /// Number of open connections of all protocols.
    pub connections: AtomicUsize,
    /// Total memory of the machine, in bytes.
    pub machine_bytes: AtomicU64,
    /// CPU capacity available to the workers, in thousandths of a CPU.
    pub capacity: AtomicU32,
    /// Number of workers that have set up `io_uring`.
    pub io_uring_threads: AtomicUsize,
    /// The process id.
    pub id: AtomicU64,
    /// Whether the node will stop soon. Each HTTP connection then closes after its next response,
    /// with `Connection: close`.
    pub is_leaving: AtomicBool,
    /// Whether the node has been in a minority for a while.
    pub is_cut_off: AtomicBool,
    /// The peers that the failure detector suspects.
    pub suspects: Mutex<Vec<Member>>,
    /// Whether the `--resp-replica` port is the primary for Sentinel clients.
    pub is_promoted: AtomicBool,
    /// Whether shutdown has begun.
    pub is_draining: AtomicBool,
    /// Whether the node has passed its readiness check at least once.
    pub has_been_ready: AtomicBool,
    /// Whether the node has a backup directory, which the map may not show yet.
    pub writes_backups: AtomicBool,
    /// Whether a change needs a backup ahead of the schedule. The backup thread resets it.
    pub is_backup_due: AtomicBool,
    /// The unknown commands that clients have sent, for the log.
    pub unknown_commands: UnknownCommands,
    /// Number of commands that have picked random elements. It seeds the next one.
    pub random_count: AtomicU64,
    /// Number of clients' requests to change the map. It identifies the next one.
    pub change_count: AtomicU64,
    /// The Unix second until which `client_writes` counts. `INFO writers` sets it.
    pub counts_writes_until: AtomicU64,
    /// Number of write requests from clients of this node other than imports.
    pub client_writes: AtomicU64,
}

impl Process {
    /// Publishes the peers that the failure detector suspects.
    pub fn set_suspects(&self, suspects: &[Member]) {
        suspects.clone_into(&mut self.suspects.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns whether `member` has stopped responding, or its process is gone.
    pub fn is_suspect(&self, member: Member) -> bool {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner).contains(&member)
    }
}

/// The way in which `SHUTDOWN` stops the process of a node.
#[derive(Clone, Copy, Debug)]
pub struct ShutdownHook {
    /// Starts the stop, and returns at once.
    pub request: fn(Shutdown),
    /// Whether the node saves its entries when it stops.
    pub saves: bool,
}

/// What a stop does if the node has the only copy of its entries, and cannot save them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// The node keeps serving.
    IfSaved,
    /// The entries are lost.
    Forced,
}

/// A set of disabled commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledCommands([u64; COMMANDS.len().div_ceil(64)]);

impl DisabledCommands {
    /// Builds the set from case-insensitive command names. `DUMPDB` is disabled together with a
    /// command that it stands for.
    ///
    /// # Errors
    ///
    /// Returns the first name that is not a command. Subcommand names are not accepted.
    pub fn of(names: &[String]) -> Result<Self, &str> {
        let id_of = |name: &str| ringhold_wire::resp::table::find(name.as_bytes());
        names.iter().map(|name| name.trim()).try_fold(Self::default(), |Self(mut set), name| {
            let id = id_of(name).ok_or(name)?;
            let implied = DUMPDB_EQUIVALENTS.contains(&id).then_some(CommandId::DumpDb);
            for idx in implied.into_iter().chain([id]).map(|it| it as usize) {
                set[idx / 64] |= 1 << (idx % 64);
            }
            Ok(Self(set))
        })
    }

    /// Returns whether neither `MULTI` nor `EXEC` is in the set.
    #[must_use]
    pub fn allow_transactions(&self) -> bool {
        !self.has(CommandId::Multi) && !self.has(CommandId::Exec)
    }

    /// Returns whether the command is in the set.
    #[inline]
    #[must_use]
    pub fn has(&self, id: CommandId) -> bool {
        let idx = id as usize;
        self.0[idx / 64] >> (idx % 64) & 1 == 1
    }
}

/// Returns the header lines for every HTTP response about a key. They name the node that served the
/// request, and keep browsers from running a stored page with this server's origin.
///
/// Characters of `name` that are not valid in a header are dropped.
#[must_use]
pub fn http_fields(name: &str) -> String {
    let name: String = name.chars().filter(|char| matches!(char, ' '..='~')).collect();
    format!(
        "ringhold-node: {name}\r\nx-content-type-options: nosniff\r\ncontent-security-policy: sandbox\r\n"
    )
}

impl NodeState {
    /// Creates the state of a node without listeners, users, timeouts or measurements. Callers
    /// replace the fields that they have settings for.
    #[must_use]
    pub fn new(
        name: &str,
        geometry: Geometry,
        hash_seed: HashSeed,
        workers: usize,
        started: Now,
    ) -> Self {
        Self {
            name: name.to_owned(),
            http_fields: http_fields(name),
            run_id: String::new(),
            started,
            clock: Arc::default(),
            resp_port: 0,
            sentinel_addresses: Vec::new(),
            replica_addresses: Vec::new(),
            workers,
            hash_seed,
            geometry,
            budget: Budget::new(&geometry),
            users: Users::default(),
            server_names: Vec::new(),
            disabled_commands: DisabledCommands::default(),
            has_replica_reads: false,
            namespaces: Namespaces::default(),
            content_types: Arc::default(),
            tunables: Tunables::new(0, usize::MAX),
            scripts: Scripts::default(),
            functions: Functions::default(),
            settlements: Arc::default(),
            eras: Eras::default(),
            broker: Arc::default(),
            clients: Clients::default(),
            buffer_budget: BufferBudget::default(),
            stats: Stats::new(workers),
            telemetry: Telemetry::default(),
            load: Load::off(),
            operations: Operations::default(),
            process: Process::default(),
            latest_view: LatestView::default(),
            loading: Loading::default(),
            write_log: LogProgress::default(),
            cuts: Cuts::default(),
            trainers: Trainers::default(),
            due_reads: DueReads::default(),
            split_writes: SplitWrites::default(),
            fence_queue: FenceQueue::default(),
            samples: Samples::default(),
            drains: Drains::default(),
        }
    }

    /// Creates the node's empty shards, which use its memory budget and report to its broker.
    pub fn new_shards(&self) -> impl Iterator<Item = ShardState> {
        (0..self.geometry.shards).map(|idx| {
            let mut shard = ShardState::new(idx, &self.geometry, self.hash_seed, &self.budget);
            shard.set_broker(&self.broker);
            shard.share_log_state(&self.write_log.state);
            shard.follow_era(&self.eras.own);
            shard.follow_settlements(Arc::clone(&self.settlements));
            shard
        })
    }

    /// Returns the slot and hash of `key` in `namespace`.
    #[inline]
    #[must_use]
    pub fn locate(&self, namespace: NamespaceId, key: &[u8]) -> KeyHash {
        KeyHash { slot: self.layouts().slot_of(namespace, key), hash: self.hash_seed.hash(key) }
    }

    /// Returns the layouts of the namespaces.
    #[inline]
    #[must_use]
    pub fn layouts(&self) -> &Layouts {
        &self.namespaces.layouts
    }

    /// Returns the bytes that `namespace` may use on this node.
    #[must_use]
    pub fn memory_of(&self, namespace: NamespaceId) -> u64 {
        let quota =
            self.namespaces.get(&self.namespaces.name_of(namespace)).and_then(|it| it.policy.quota);
        self.budget.limit().min(quota.unwrap_or(u64::MAX))
    }

    /// Disconnects the clients with too much unread output. Call it about every 100 ms.
    pub fn enforce_output_limits(&self, now: Now) {
        lock(&self.tunables.output).enforce(&self.clients, &self.broker, now.instant);
    }

    /// Returns the time since the node started.
    #[must_use]
    pub fn uptime(&self, now: Now) -> Duration {
        now.instant.since(self.started.instant)
    }

    /// Returns the number of open connections of all protocols.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.process.connections.load(Ordering::Relaxed)
    }

    /// Returns whether the node needs no login only because a restore has yet to bring its users.
    #[must_use]
    pub fn may_lack_password(&self) -> bool {
        self.loading.awaits_restore() && !self.users.is_login_required()
    }
}

/// Default for the time that a request waits for a failover. It outlasts the reset of a slot whose
/// replicas have all vanished.
pub(crate) const FAILOVER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The shards, node state and time with which a batch of requests is executed.
#[derive(Clone, Copy)]
pub(crate) struct BatchContext<'a> {
    pub(crate) shards: &'a Shards,
    pub(crate) node: &'a NodeState,
    pub(crate) now: Now,
}
