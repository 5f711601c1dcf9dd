//! Lua scripts: the node's script cache and the engines that run them (docs/design/scripts.md).
//!
//! This crate knows nothing about shards or slots. A script reaches data only through a [`Host`],
//! which the command handler implements.
#![cfg_attr(not(feature = "lua"), allow(dead_code, reason = "the default build checks this"))]

mod cache;
#[cfg_attr(not(feature = "lua"), path = "no_engine.rs")]
mod engine;
mod key_analysis;
mod kill;
mod library;
mod running;
mod source;

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

pub use cache::Cache;
pub use engine::Engine;
pub use kill::KillSwitch;
pub use library::{FUNCTION_FLAGS, Function, library_name};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Instant};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::CommandId;
use running::CallSlot;
pub use running::RunningCall;
pub use source::{Digest, Script, Shebang};

/// The default time limit of a script or a transaction.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The highest time limit. A longer request would look like a stuck worker.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);
pub const TIMED_OUT: Failure = Failure::limit_text(
    "ERR the request exceeded its time limit and had no effect: process less data per call, or \
     raise --script-timeout.",
);
/// The reply to a digest that is not in the cache. Some clients compare the whole text.
pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
/// The stack that a thread needs to run scripts, in bytes. Lua nests up to 200 calls of C
/// functions, and the libraries recurse up to their own limits on top of that.
pub const STACK_LEN: usize = 8 << 20;
/// Number of engines that a node keeps. Further concurrent scripts get a temporary one.
const ENGINES_MAX: usize = 256;

thread_local! {
    /// The engine that this thread used last, and whose memory is therefore in its CPU cache.
    static ENGINE_IDX: Cell<usize> = const { Cell::new(0) };
}

/// The heap that a script gets even if the process is short of memory, in bytes.
pub const HEAP_LEN_ASSURED: usize = 12 << 20;

/// The functions that the I/O layer provides to scripts. The defaults are deterministic.
#[derive(Clone, Copy, Debug)]
pub struct Hooks {
    /// Returns the CPU time of the calling thread, within a few milliseconds. It must be cheap.
    /// Without it, counted work stands for time.
    pub cpu_time: Option<fn() -> Duration>,
    /// Logs a message of `redis.log`. Levels range from 0 (debug) to 3 (warning).
    pub log: fn(level: i64, message: &str),
    /// Returns whether the process has memory for a heap of `len` bytes. It must be cheap.
    pub reserve: fn(len: usize) -> bool,
}

impl Default for Hooks {
    fn default() -> Self {
        Self { cpu_time: None, log: |_, _| {}, reserve: |_| true }
    }
}

/// Executes the commands of a running script.
pub trait Host {
    /// Returns whether the script's user may run a command.
    fn is_permitted(&self, id: CommandId, args: Args<'_>) -> bool;

    /// Returns the seed of `math.random` if the run must repeat an earlier one.
    fn fixed_seed(&mut self) -> Option<u64> {
        None
    }

    /// Returns whether a reply so far was made up. The script then gets little time between calls.
    fn is_guessing(&self) -> bool {
        false
    }

    /// Executes a command, writes its whole reply or error to the bytes of the empty `reply`, and
    /// returns the work done.
    ///
    /// # Errors
    ///
    /// A failure ends the script, which cannot catch it.
    fn call(
        &mut self,
        args: Args<'_>,
        protocol: Protocol,
        reply: &mut Output,
    ) -> Result<u64, Failure>;
}

/// The resources that one compilation or run may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time limit in units of work, each of which is about a nanosecond.
    pub work_max: u64,
    pub heap_len_max: usize,
}

/// The inputs of one run.
pub struct Invocation<'a> {
    /// The keys, followed by the other arguments.
    pub args: Args<'a>,
    pub key_count: usize,
    /// In a library, the number of functions that are registered before the one to call.
    pub function_position: Option<usize>,
    pub tenant: Tenant<'a>,
    /// The protocol of the client, in which the result is encoded.
    pub protocol: Protocol,
    pub reply_len_max: usize,
    /// The seed of `math.random`.
    pub seed: u64,
    pub limits: Limits,
}

impl std::fmt::Debug for Invocation<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Invocation").finish_non_exhaustive()
    }
}

/// The callers that have access to the same data, and so may share the variables of a library.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tenant<'a> {
    pub namespace: NamespaceId,
    /// The access rules of the user, or empty if they allow everything.
    pub permissions: &'a str,
}

/// The scripts and engines of a node.
pub struct Scripts {
    pub cache: Cache,
    engines: Box<[PooledEngine]>,
    hooks: Hooks,
    /// The time limit of a script or a transaction, in nanoseconds.
    timeout_ns: AtomicU64,
    /// `lua-time-limit`. Redis lets a script run on after that time, so it only raises the limit.
    pub timeout_min_ms: AtomicU64,
    /// Stops long scripts.
    pub kill_switch: Arc<KillSwitch>,
}

/// An engine that is created on first use, aligned so that threads share no cache line.
#[derive(Default)]
#[repr(align(64))]
struct PooledEngine {
    engine: Mutex<Option<Box<Engine>>>,
    call: CallSlot,
}

impl Scripts {
    /// Creates an empty cache, and no engine yet.
    #[must_use]
    pub fn new(hooks: Hooks, timeout: Duration) -> Self {
        let engines = (0..ENGINES_MAX).map(|_| PooledEngine::default()).collect();
        let (cache, timeout_ns) = (Cache::default(), AtomicU64::new(nanos(timeout)));
        Self {
            cache,
            engines,
            hooks,
            timeout_ns,
            timeout_min_ms: AtomicU64::new(0),
            kill_switch: Arc::default(),
        }
    }

    /// Returns the time limit in effect.
    pub fn timeout_ns(&self) -> u64 {
        self.timeout_ns
            .load(Ordering::Relaxed)
            .max(self.timeout_min_ms.load(Ordering::Relaxed) * 1_000_000)
    }

    /// Returns the value of [`Self::set_timeout`].
    pub fn timeout(&self) -> Duration {
        Duration::from_nanos(self.timeout_ns.load(Ordering::Relaxed))
    }

    pub fn set_timeout(&self, timeout: Duration) {
        self.timeout_ns.store(nanos(timeout), Ordering::Relaxed);
    }

    /// Reads the clock of the time limit: the thread's CPU time, or else the request's `work`.
    pub fn clock_ns(&self, work: u64) -> u64 {
        self.hooks.cpu_time.map_or(work, |cpu_time| nanos(cpu_time()))
    }

    /// Calls `body` with an idle engine. Never blocks, so the caller may hold shard locks.
    ///
    /// # Errors
    ///
    /// The error of the closure, or the failure to create an engine.
    pub fn with_engine<R>(
        &self,
        body: impl FnOnce(&mut Engine) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        let mut idxs = std::iter::once(ENGINE_IDX.get()).chain(0..ENGINES_MAX);
        let mut guard = idxs.find_map(|idx| {
            self.engines[idx].engine.try_lock().ok().inspect(|_| ENGINE_IDX.set(idx))
        });
        let mut engine = match guard.as_mut().and_then(|pooled| pooled.take()) {
            Some(engine) => engine,
            None => Box::new(Engine::new(self.hooks, &self.kill_switch)?),
        };
        let result = body(&mut engine);
        if let Some(pooled) = guard.as_deref_mut().filter(|_| engine.trim()) {
            *pooled = Some(engine);
        }
        result
    }

    /// Reports the command `args` as running during `body`. Call this within [`Self::with_engine`].
    pub fn track_call<R>(&self, args: Args<'_>, now: Instant, body: impl FnOnce() -> R) -> R {
        self.engines[ENGINE_IDX.get()].call.track(args, now, body)
    }

    /// Returns the tracked call that has been running longest.
    pub fn oldest_call(&self) -> Option<RunningCall> {
        self.engines.iter().filter_map(|it| it.call.get()).min_by_key(|call| call.since)
    }
}

impl Default for Scripts {
    fn default() -> Self {
        Self::new(Hooks::default(), TIMEOUT_DEFAULT)
    }
}

impl std::fmt::Debug for Scripts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scripts").finish_non_exhaustive()
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
