//! What all sessions of a node share and none of them changes, beside a few settings and gauges.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use ringhold_cluster::map::view::View;
use ringhold_store::budget::{Budget, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::table::{COMMANDS, CommandId};

use crate::auth::Passwords;
use crate::buffer_budget::BufferBudget;
use crate::client_registry::Clients;
use crate::load::Load;
use crate::namespaces::Namespaces;
use crate::shard::content_types::ContentTypes;
use crate::stats::Stats;

/// The node as its sessions see it.
#[derive(Debug)]
pub struct NodeState {
    /// The node's name; `Ringhold-Node` in HTTP answers.
    pub name: String,
    /// The fields that every HTTP answer carries, each with its line break: [`http_fields`].
    pub http_fields: String,
    /// 40 hexadecimal digits that no other run of a node has: `run_id` of `INFO`.
    pub run_id: String,
    /// When the node started.
    pub started: Now,
    /// The port of the first RESP listener; 0 when there is none.
    pub resp_port: u16,
    /// The number of workers.
    pub workers: usize,
    /// The seed of the key hash.
    pub hash_seed: HashSeed,
    /// How the engine is divided.
    pub geometry: Geometry,
    /// The account of the memory.
    pub budget: Arc<Budget>,
    /// What clients must prove.
    pub passwords: Passwords,
    /// The names by which a client may address this node in `Host`, in lower case, beside IP addresses and
    /// `localhost`.
    pub server_names: Vec<String>,
    /// RESP commands that are answered as unknown.
    pub disabled_commands: Disabled,
    /// The namespaces.
    pub namespaces: Namespaces,
    /// The content types of values.
    pub content_types: Arc<ContentTypes>,
    /// Settings that may change while the node runs.
    pub tunables: Tunables,
    /// The RESP clients.
    pub clients: Clients,
    /// What connections hold of incomplete requests.
    pub held: BufferBudget,
    /// The counters.
    pub stats: Stats,
    /// What requests cost, by slot.
    pub load: Load,
    /// What takes a while, and the edge does.
    pub operations: Operations,
    /// What the edge measures of the process.
    pub process: Process,
    /// The cluster as this node knows it.
    pub newest: Newest,
}

/// The newest view of the cluster, for those who tell of it. What is served is decided by the shards' own.
#[derive(Debug, Default)]
pub struct Newest {
    view: RwLock<Option<Arc<View>>>,
    idx: AtomicU64,
}

impl Newest {
    /// The view; `None` while the node is no member.
    #[must_use]
    pub fn get(&self) -> Option<Arc<View>> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The index of its map; 0 while the node is no member.
    #[inline]
    #[must_use]
    pub fn idx(&self) -> u64 {
        self.idx.load(Ordering::Relaxed)
    }

    /// How many other nodes have each write that is acknowledged, of the slot that has the fewest copies.
    #[must_use]
    pub fn backups(&self) -> i64 {
        let view = self.get();
        let configs = view.iter().flat_map(|view| view.map.configs());
        let copies = configs.map(|(config, _)| config.isr.len()).min().unwrap_or(0);
        i64::try_from(copies).unwrap_or(i64::MAX).saturating_sub(1).max(0)
    }

    /// Puts a newer one in its place.
    pub fn set(&self, view: Arc<View>) {
        self.idx.store(view.map.idx.0, Ordering::Relaxed);
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = Some(view);
    }
}

/// The operations that the edge has under way, for `CLUSTER OPERATIONS`.
#[derive(Default)]
pub struct Operations(OnceLock<Teller>);

/// Tells them, each as JSON, after the one of this id was cancelled; empty: none is.
type Teller = Box<dyn Fn(&str, Now) -> Vec<String> + Send + Sync>;

impl std::fmt::Debug for Operations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Operations").finish_non_exhaustive()
    }
}

impl Operations {
    /// Says who tells them; once.
    pub fn told_by(&self, teller: impl Fn(&str, Now) -> Vec<String> + Send + Sync + 'static) {
        drop(self.0.set(Box::new(teller)));
    }

    /// Those there are, after the one of this id was cancelled; empty: none is.
    pub(crate) fn tell(&self, cancelled: &str, now: Now) -> Vec<String> {
        self.0.get().map_or_else(Vec::new, |teller| teller(cancelled, now))
    }
}

/// Settings that may change while the node runs.
#[derive(Debug)]
pub struct Tunables {
    /// A connection without a request for so long is closed, in milliseconds; 0: never.
    pub idle_timeout_ms: AtomicU64,
    /// The most connections at a time.
    pub connections_max: AtomicUsize,
    /// `maxmemory-samples` and `maxmemory-eviction-tenacity`, which say how Redis looks for what to evict. They are kept for
    /// those who set and read them, and change nothing here: eviction samples nothing.
    pub eviction_hints: [AtomicU64; 2],
}

impl Tunables {
    /// Those that are set at start: see the fields.
    #[must_use]
    pub fn new(idle_timeout_ms: u64, connections_max: usize) -> Self {
        Self {
            idle_timeout_ms: AtomicU64::new(idle_timeout_ms),
            connections_max: AtomicUsize::new(connections_max),
            eviction_hints: [AtomicU64::new(5), AtomicU64::new(10)],
        }
    }
}

/// What the edge measures of the process, about once a second.
#[derive(Debug, Default)]
pub struct Process {
    /// The resident memory, in bytes.
    pub rss_bytes: AtomicU64,
    /// The greatest resident memory so far, in bytes.
    pub rss_peak_bytes: AtomicU64,
    /// Time spent in user mode, in microseconds.
    pub cpu_user_us: AtomicU64,
    /// Time spent in the kernel, in microseconds.
    pub cpu_system_us: AtomicU64,
    /// The connections there are, of all protocols.
    pub connections: AtomicUsize,
    /// The memory of the machine, in bytes.
    pub machine_bytes: AtomicU64,
    /// What its workers can use of the machine, in thousandths of a processor.
    pub capacity: AtomicU32,
    /// The process's number.
    pub id: AtomicU64,
    /// Whether the node will stop soon: each HTTP connection ends with its next answer, and says so.
    pub is_leaving: AtomicBool,
    /// Whether the node has begun to stop.
    pub is_draining: AtomicBool,
}

/// A set of commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disabled([u64; COMMANDS.len().div_ceil(64)]);

impl Disabled {
    /// The commands of these names, in any case.
    ///
    /// # Errors
    ///
    /// The first name of no command. Those of subcommands are none.
    pub fn of(names: &[String]) -> Result<Self, &str> {
        let id_of = |name: &str| ringhold_wire::resp::table::find(name.as_bytes());
        names.iter().map(|name| name.trim()).try_fold(Self::default(), |Self(mut set), name| {
            let idx = id_of(name).ok_or(name)? as usize;
            set[idx / 64] |= 1 << (idx % 64);
            Ok(Self(set))
        })
    }

    /// Whether the command is among them.
    #[inline]
    #[must_use]
    pub fn has(&self, id: CommandId) -> bool {
        let idx = id as usize;
        self.0[idx / 64] >> (idx % 64) & 1 == 1
    }
}

/// The fields that every HTTP answer on a key of a node of this name carries: who decided it, on which map, and that a
/// stored page can never act as ours. Of the name only characters are kept that may stand in a field.
#[must_use]
pub fn http_fields(name: &str) -> String {
    let name: String = name.chars().filter(|char| matches!(char, ' '..='~')).collect();
    format!(
        "ringhold-node: {name}\r\nx-content-type-options: nosniff\r\ncontent-security-policy: sandbox\r\n"
    )
}

impl NodeState {
    /// How long the node has run.
    #[must_use]
    pub fn uptime(&self, now: Now) -> Duration {
        now.instant.since(self.started.instant)
    }

    /// The connections there are, of all protocols.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.process.connections.load(Ordering::Relaxed)
    }
}
