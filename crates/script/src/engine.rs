//! A sandboxed Lua 5.1 interpreter with the libraries that Redis scripts expect.
//!
//! All scripts of an engine share one set of read-only globals. Only [`vm`] calls Lua's C API; the
//! libraries are safe code on top of it.

mod base;
mod bit;
mod json;
mod meter;
mod msgpack;
mod numbers;
mod pattern;
mod records;
mod replies;
mod server;
mod strings;
mod vm;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;

use self::meter::Meter;
use self::vm::{Error, Frame, LuaResult, Native, Value, Vm};
use super::{Digest, Hooks, Host, Invocation, KillSwitch, Limits, Script};

/// Maximum heap of an idle engine, in bytes.
const IDLE_HEAP_LEN_MAX: usize = 8 << 20;
/// Maximum bytes of sources that an engine keeps alive. Beyond this it is replaced.
const SOURCES_LEN_MAX: usize = 8 << 20;
/// An engine is also replaced once this many of its scripts have left the cache.
const EVICTED_COUNT_MAX: usize = 128;

// Positions in Lua's registry.
const GLOBALS: usize = 1;
const ERROR_HANDLER: usize = 2;
const INDEX_FUNCTION: usize = 3;
const FIRST_SCRIPT: usize = 4;

/// The functions of a library, by name.
type Library = &'static [(&'static str, Native)];

/// An interpreter and the scripts that it has compiled.
pub struct Engine {
    vm: Vm,
    scripts: Vec<Arc<Script>>,
    idxs: BTreeMap<Digest, usize>,
    sources_len: usize,
    /// The number of `scripts` that had left the cache when they were last counted.
    evicted_count: usize,
    run_count: u64,
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").finish_non_exhaustive()
    }
}

/// The state of the libraries. Each run resets it, so that no script affects the next.
#[derive(Default)]
struct RunState {
    /// Whether the script has called `redis.setresp(3)`.
    is_resp3: Cell<bool>,
    random: Cell<u64>,
    json: Cell<json::Settings>,
    /// The line at which the script failed.
    error_line: Cell<Option<i32>>,
    /// The number of calls of `gsub` that are waiting for a replacement.
    gsub_depth: Cell<usize>,
    log_count: Cell<usize>,
    buffers: RefCell<server::Buffers>,
}

impl RunState {
    fn reset(&self, seed: u64) {
        self.is_resp3.set(false);
        self.random.set(seed);
        self.json.take();
        self.error_line.take();
        self.log_count.take();
    }

    fn protocol(&self) -> Protocol {
        if self.is_resp3.get() { Protocol::Three } else { Protocol::Two }
    }
}

impl Engine {
    pub(super) fn new(hooks: Hooks, kill_switch: &Arc<KillSwitch>) -> Result<Self, Failure> {
        let mut vm = Vm::new(Meter::new(hooks, Arc::clone(kill_switch)));
        let limits = Limits { work_max: u64::MAX, heap_len_max: IDLE_HEAP_LEN_MAX };
        vm.enter(limits, None, |lua| install(lua).map_err(|error| failure_of(lua, error, "")))?;
        Ok(Self {
            vm,
            scripts: Vec::new(),
            idxs: BTreeMap::new(),
            sources_len: 0,
            evicted_count: 0,
            run_count: 0,
        })
    }

    /// Returns the index of a script that is compiled and still in the node's cache.
    pub fn find(&self, digest: Digest) -> Option<usize> {
        let idx = *self.idxs.get(&digest)?;
        self.scripts[idx].mark_used();
        self.scripts[idx].is_cached.load(Ordering::Relaxed).then_some(idx)
    }

    pub fn script(&self, idx: usize) -> &Arc<Script> {
        &self.scripts[idx]
    }

    /// Compiles a script and returns its index.
    ///
    /// # Errors
    ///
    /// The error reply if the source is invalid or exceeds `limits`.
    pub fn compile(&mut self, script: &Arc<Script>, limits: Limits) -> Result<usize, Failure> {
        let idx = self.scripts.len();
        self.vm.enter(limits, None, |lua| {
            let loaded = lua.load(script.code(), c"@user_script");
            loaded.map_err(|error| {
                failure_of(lua, error, "Error compiling script (new function): ")
            })?;
            lua.register(FIRST_SCRIPT + idx);
            Ok::<(), Failure>(())
        })?;
        if idx.is_multiple_of(EVICTED_COUNT_MAX) {
            let evicted = self.scripts.iter().filter(|it| !it.is_cached.load(Ordering::Relaxed));
            self.evicted_count = evicted.count();
        }
        self.scripts.push(Arc::clone(script));
        self.idxs.insert(script.digest, idx);
        self.sources_len += script.source.len();
        Ok(idx)
    }

    /// Runs script `idx` and appends its result to `out`, which the caller truncates on failure.
    ///
    /// # Errors
    ///
    /// The error reply if the script fails, is killed or exceeds a limit.
    pub fn run(
        &mut self,
        idx: usize,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.run_count += 1;
        // All requests of a batch have the same time, and so the same seed.
        let seed = invocation.seed ^ self.run_count.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let seed = host.fixed_seed().unwrap_or(seed);
        self.vm.enter(invocation.limits, Some(host), |lua| {
            lua.run_state().reset(seed);
            invoke(lua, idx, invocation, out).map_err(|error| failure_of(lua, error, ""))
        })
    }

    /// Returns the work of the last compilation or run.
    pub fn work(&self) -> u64 {
        self.vm.meter().work()
    }

    /// Frees garbage if the heap is large. Returns whether the engine is small enough to keep.
    pub(super) fn trim(&mut self) -> bool {
        if self.vm.meter().heap_len() > IDLE_HEAP_LEN_MAX {
            self.vm.collect();
            return self.vm.meter().heap_len() <= IDLE_HEAP_LEN_MAX / 2;
        }
        self.sources_len <= SOURCES_LEN_MAX && self.evicted_count < EVICTED_COUNT_MAX
    }
}

/// Adds the libraries to the globals, and replaces those with the sandbox.
fn install(lua: &mut Frame<'_>) -> LuaResult<()> {
    lua.load(include_bytes!("engine/sandbox.lua"), vm::BUILTIN_CHUNK)?;
    lua.push_table(0, 0)?;
    for (name, library) in [
        ("base", base::LIBRARY),
        ("bit", bit::LIBRARY),
        ("cjson", json::LIBRARY),
        ("cmsgpack", msgpack::LIBRARY),
        ("redis", server::LIBRARY),
        ("string", strings::LIBRARY),
        ("struct", records::LIBRARY),
    ] {
        lua.push_bytes(name.as_bytes())?;
        lua.push_table(0, library.len())?;
        for (name, function) in library {
            lua.push_bytes(name.as_bytes())?;
            lua.push_native(function)?;
            lua.set_pair()?;
        }
        lua.set_pair()?;
    }
    lua.push_null()?;
    lua.push_bytes(ringhold_request::limits::REDIS_VERSION.as_bytes())?;
    lua.call(3, 3, None)?;
    for position in [INDEX_FUNCTION, ERROR_HANDLER, GLOBALS] {
        lua.register(position);
    }
    Ok(())
}

fn invoke(
    lua: &mut Frame<'_>,
    idx: usize,
    &Invocation { args, key_count, protocol, reply_len_max, .. }: &Invocation<'_>,
    out: &mut Vec<u8>,
) -> LuaResult<()> {
    lua.push_registered(ERROR_HANDLER)?;
    lua.push_registered(GLOBALS)?;
    for (name, range) in [(b"KEYS", 0..key_count), (b"ARGV", key_count..args.len())] {
        lua.push_bytes(name)?;
        lua.push_table(range.len(), 0)?;
        for (position, arg_idx) in (1..).zip(range) {
            lua.push_bytes(args.get(arg_idx))?;
            lua.set_element(position);
        }
        lua.set_pair()?;
    }
    lua.push_registered(FIRST_SCRIPT + idx)?;
    lua.call(0, 1, Some(1))?;
    replies::write_result(lua, protocol, reply_len_max, out)
}

/// Converts an error that no script caught. `context` precedes the message of a Lua error.
#[cold]
fn failure_of(lua: &mut Frame<'_>, error: Error, context: &str) -> Failure {
    let text = match (lua.meter().abort_cause(), error) {
        (Some(cause), _) => cause.text.into_owned(),
        (None, Error::Message(text) | Error::Argument(_, text)) => {
            format!("ERR {text}")
        }
        (None, Error::Thrown | Error::Aborted) => match lua.last() {
            Value::Bytes(text) => format!("ERR {context}{}", replies::line(text)),
            Value::Number(number) => format!("ERR {}", numbers::general(number, 14)),
            Value::Boolean(is_true) => format!("ERR {is_true}"),
            Value::Nil => "ERR nil".into(),
            Value::Table => match lua.push_field(lua.top(), "err") {
                Ok(Value::Bytes(text)) => replies::line(text),
                _ => "ERR unknown error".into(),
            },
            Value::Null | Value::Function => "ERR unknown error".into(),
        },
    };
    let is_limit = lua.meter().is_aborted() || lua.meter().is_too_deep.get();
    let failure = if is_limit { Failure::limit } else { Failure::owned };
    failure(match lua.run_state().error_line.take() {
        Some(line) => format!("{text} script: on @user_script:{line}."),
        None => text,
    })
}
