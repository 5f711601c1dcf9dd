//! A sandboxed Lua 5.1 interpreter with the libraries that Redis scripts expect.
//!
//! All scripts of an engine share one set of read-only globals. Only [`vm`] calls Lua's C API; the
//! libraries are safe code on top of it.

mod base;
mod bit;
mod instances;
mod json;
mod meter;
mod msgpack;
mod numbers;
mod pattern;
mod records;
mod registration;
mod replies;
mod server;
mod strings;
mod vm;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;

use self::instances::Instances;
use self::meter::Meter;
use self::registration::Registry;
use self::vm::{Error, Frame, LuaResult, Native, Value, Vm};
use super::source::Kind;
use super::{Digest, Function, Hooks, Host, Invocation, KillSwitch, Limits, Script, TIMED_OUT};

/// Maximum heap of an idle engine, in bytes.
const IDLE_HEAP_LEN_MAX: usize = 8 << 20;
/// Maximum bytes of sources that an engine keeps alive. Beyond this it is replaced.
const SOURCES_LEN_MAX: usize = 8 << 20;
/// An engine is also replaced once this many of its scripts have left the cache.
const EVICTED_COUNT_MAX: usize = 128;
/// Time limit of a library's top-level code, as in Redis.
const DEFINE_WORK_MAX: u64 = 500_000_000;

// Positions in Lua's registry.
const GLOBALS: usize = 1;
const ERROR_HANDLER: usize = 2;
const INDEX_FUNCTION: usize = 3;
const DEFINE: usize = 4;
const CALLBACK: usize = 5;
const CALLBACKS: usize = 6;
const FIRST_SCRIPT: usize = 7;

/// Returns the position of the compiled script `idx`.
fn position_of(idx: usize) -> usize {
    FIRST_SCRIPT + 2 * idx
}

/// Returns the position of the functions of a library's instance.
fn position_of_instance(number: usize) -> usize {
    FIRST_SCRIPT + 2 * number + 1
}

/// The functions of a library, by name.
type Library = &'static [(&'static str, Native)];

/// An interpreter and the scripts that it has compiled.
pub struct Engine {
    vm: Vm,
    scripts: Vec<Arc<Script>>,
    idxs: BTreeMap<(Kind, Digest), usize>,
    loaded: Instances,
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
    kind: Cell<Kind>,
    registry: RefCell<Registry>,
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
    fn reset(&self, kind: Kind, seed: u64) {
        self.kind.set(kind);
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
            loaded: Instances::default(),
            sources_len: 0,
            evicted_count: 0,
            run_count: 0,
        })
    }

    /// Returns the index of a script that is compiled and still in the node's cache.
    pub fn find(&self, digest: Digest) -> Option<usize> {
        self.find_current(Kind::Script, digest)
    }

    /// Returns the index of a library that is compiled and still current.
    pub fn find_library(&self, library: &Script) -> Option<usize> {
        self.find_current(Kind::Library, library.digest)
    }

    fn find_current(&self, kind: Kind, digest: Digest) -> Option<usize> {
        let idx = *self.idxs.get(&(kind, digest))?;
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
        let (name, context) = match script.kind {
            Kind::Script => (c"@user_script", "Error compiling script (new function): "),
            Kind::Library => (c"@user_function", "Error compiling function: "),
        };
        self.vm.enter(limits, None, |lua| {
            lua.load(script.code(), name).map_err(|error| failure_of(lua, error, context))?;
            lua.register(position_of(idx));
            Ok::<(), Failure>(())
        })?;
        if idx.is_multiple_of(EVICTED_COUNT_MAX) {
            let evicted = self.scripts.iter().filter(|it| !it.is_cached.load(Ordering::Relaxed));
            self.evicted_count = evicted.count();
        }
        self.scripts.push(Arc::clone(script));
        self.idxs.insert((script.kind, script.digest), idx);
        self.sources_len += script.source.len();
        Ok(idx)
    }

    /// Runs the top-level code of library `idx`, and returns the functions that it registers.
    ///
    /// # Errors
    ///
    /// The error reply if the code fails, exceeds a limit or registers no valid functions.
    pub fn list_functions(&mut self, idx: usize, limits: Limits) -> Result<Vec<Function>, Failure> {
        let limits = Limits { work_max: limits.work_max.min(DEFINE_WORK_MAX), ..limits };
        let listed = self.vm.enter(limits, None, |lua| {
            lua.run_state().reset(Kind::Library, 0);
            let registry = Registry::Listing { functions: Vec::new(), len: 0 };
            registration::define(lua, idx, registry, &mut self.loaded)
                .map_err(|error| failure_of(lua, error, ""))
        });
        let listed = listed.map_err(|failure| {
            let text =
                if failure == TIMED_OUT { "ERR FUNCTION LOAD timeout" } else { &failure.text };
            Failure::owned(format!("ERR Error registering functions: {text}"))
        });
        let Registry::Listing { functions, .. } = listed? else { unreachable!("the mode stays") };
        crate::library::check_functions(&functions).map(|()| functions)
    }

    /// Runs script `idx`, or a function of that library, and appends its result to `out`, which the
    /// caller truncates on failure.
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
        let fixed_seed = host.fixed_seed();
        let kind = self.scripts[idx].kind;
        self.vm.enter(invocation.limits, Some(host), |lua| {
            lua.run_state().reset(kind, fixed_seed.unwrap_or(seed));
            let push_code = |lua: &mut Frame<'_>| match (invocation.function_position, fixed_seed) {
                (None, _) => lua.push_registered(position_of(idx)),
                (Some(at), None) => {
                    registration::push_loaded(lua, idx, at, invocation.tenant, &mut self.loaded)
                }
                (Some(at), Some(_)) => registration::push_fresh(lua, idx, at, &mut self.loaded),
            };
            let result = invoke(lua, push_code, invocation, out);
            if lua.meter().is_aborted() {
                // The run may have stopped between two assignments to the library's variables.
                self.loaded.remove(idx, invocation.tenant);
            }
            result.map_err(|error| failure_of(lua, error, ""))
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
        ("loading", registration::LIBRARY),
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
    lua.call(3, 4, None)?;
    for position in [DEFINE, INDEX_FUNCTION, ERROR_HANDLER, GLOBALS] {
        lua.register(position);
    }
    Ok(())
}

fn invoke(
    lua: &mut Frame<'_>,
    push_code: impl FnOnce(&mut Frame<'_>) -> LuaResult<()>,
    invocation: &Invocation<'_>,
    out: &mut Vec<u8>,
) -> LuaResult<()> {
    let &Invocation { args, key_count, function_position, .. } = invocation;
    let (keys, others) = (0..key_count, key_count..args.len());
    lua.push_registered(ERROR_HANDLER)?;
    lua.push_registered(GLOBALS)?;
    for (name, range) in [(b"KEYS", &keys), (b"ARGV", &others)] {
        lua.push_bytes(name)?;
        // A function gets them as parameters, and must not see those of an earlier script.
        match function_position {
            Some(_) => lua.push_nil()?,
            None => push_args(lua, args, range.clone())?,
        }
        lua.set_pair()?;
    }
    push_code(lua)?;
    if function_position.is_some() {
        push_args(lua, args, keys)?;
        push_args(lua, args, others)?;
        lua.call(2, 1, Some(1))?;
    } else {
        lua.call(0, 1, Some(1))?;
    }
    replies::write_result(lua, invocation.protocol, invocation.reply_len_max, out)
}

/// Pushes a list of the arguments in `range`.
#[inline]
fn push_args(lua: &mut Frame<'_>, args: Args<'_>, range: Range<usize>) -> LuaResult<()> {
    lua.push_table(range.len(), 0)?;
    for (position, arg_idx) in (1..).zip(range) {
        lua.push_bytes(args.get(arg_idx))?;
        lua.set_element(position);
    }
    Ok(())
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
    let chunk_name = lua.run_state().kind.get().chunk_name();
    failure(match lua.run_state().error_line.take() {
        Some(line) => format!("{text} script: on @{chunk_name}:{line}."),
        None => text,
    })
}
