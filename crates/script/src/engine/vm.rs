//! A safe interface to Lua's C API.
//!
//! Lua reports errors with `longjmp`, which must not skip a Rust destructor. Protecting each API
//! call would cost more than a short script does. Instead, no call that a [`Frame`] makes can
//! raise an error:
//!
//! 1. The allocator refuses requests only while Lua code runs. A frame checks the heap limit
//!    itself, before it allocates.
//! 2. A frame uses only raw table access, with valid keys, and runs Lua code only in protected
//!    mode. There is no full userdata, so the collector runs no finalizers.
//! 3. A frame checks every stack position, and reserves stack space before it pushes.
//! 4. `lua_pcall` creates the message of `LUA_ERRERR` outside its protection. That string always
//!    exists already, so nothing is allocated.
//!
//! Errors are raised only by the callbacks in this file, after all Rust values have been dropped.
#![expect(unsafe_code, reason = "Lua is a C library")]
#![expect(clippy::multiple_unsafe_ops_per_block, reason = "a sequence of API calls has one proof")]

mod blocks;
mod frame;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int, c_void};
use std::panic::{self, AssertUnwindSafe};
use std::ptr::{self, NonNull};

use blocks::Blocks;
pub(super) use frame::{Frame, Value};
use mlua_sys::{self as ffi, lua_State};

use super::RunState;
use super::meter::{INSTRUCTION_WORK, LARGE_LEN_MIN, Meter, VALUE_WORK};
use crate::{Host, Limits};

/// The chunk name of the sandbox's own code, which error positions skip.
pub(super) const BUILTIN_CHUNK: &CStr = c"=builtin";
/// Heap growth between incremental collections, in percent. Most of the heap is the libraries, and
/// Lua's default of 200 would mark them every few hundred runs.
const COLLECTOR_PAUSE: c_int = 400;

/// A function that Lua can call. It returns how many values at the top of its frame are results.
pub(super) type Native = fn(&mut Frame<'_>) -> LuaResult<usize>;

pub(super) type LuaResult<T> = Result<T, Error>;

/// A Lua error on its way through Rust code.
#[derive(Debug)]
pub(super) enum Error {
    /// A message, to which the script's position is added.
    Message(String),
    /// A message about the argument at this position.
    Argument(usize, String),
    /// The error value is at the top of the frame.
    Thrown,
    /// The script exceeded a limit. It cannot catch this error.
    Aborted,
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        Self::Message(text.into())
    }
}

/// A Lua state with the base, table, string and math libraries.
pub(super) struct Vm(NonNull<Shared>);

/// The data that callbacks reach through the allocator's context pointer.
struct Shared {
    /// Null while the state is being created or closed.
    state: Cell<*mut lua_State>,
    blocks: RefCell<Blocks>,
    meter: Meter,
    run_state: RunState,
    /// Whether Lua code is running, so that an allocation may fail.
    may_fail: Cell<bool>,
    /// The number of instructions between calls of the hook.
    interval: Cell<usize>,
    /// Points to the `Option<&mut dyn Host>` of the current [`Vm::enter`].
    host: Cell<*mut c_void>,
    /// A panic of a native function, which resumes once no C frame is left.
    panic: Cell<Option<Box<dyn Any + Send>>>,
}

// SAFETY: the value owns the state and `Shared`, and neither is tied to a thread.
unsafe impl Send for Vm {}

impl Vm {
    pub(super) fn new(meter: Meter) -> Self {
        let shared = NonNull::from(Box::leak(Box::new(Shared {
            state: Cell::new(ptr::null_mut()),
            blocks: RefCell::default(),
            meter,
            run_state: RunState::default(),
            may_fail: Cell::new(false),
            interval: Cell::new(0),
            host: Cell::new(ptr::null_mut()),
            panic: Cell::new(None),
        })));
        // SAFETY: `shared` outlives the state. These calls fail only if an allocation does.
        unsafe {
            let state = ffi::lua_newstate(allocate, shared.as_ptr().cast());
            for open in
                [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
            {
                ffi::lua_pushcfunction(state, open);
                ffi::lua_call(state, 0, 0);
            }
            // Rule 4. As a key of the registry, the string is never collected.
            ffi::lua_pushboolean(state, 1);
            ffi::lua_setfield(state, ffi::LUA_REGISTRYINDEX, c"error in error handling".as_ptr());
            ffi::lua_gc(state, ffi::LUA_GCSETPAUSE, COLLECTOR_PAUSE);
            shared.as_ref().state.set(state);
        }
        Self(shared)
    }

    /// Calls `body` with an empty frame and a new budget.
    #[expect(clippy::needless_pass_by_ref_mut, reason = "no frame may exist")]
    pub(super) fn enter<R>(
        &mut self,
        limits: Limits,
        mut host: Option<&mut dyn Host>,
        body: impl FnOnce(&mut Frame<'_>) -> R,
    ) -> R {
        let shared = self.shared();
        shared.meter.begin(limits);
        shared.set_interval(shared.meter.interval());
        shared.host.set((&raw mut host).cast());
        // SAFETY: `&mut self` excludes other frames, and `host` outlives this one.
        let mut frame = unsafe { Frame::new(shared) };
        let result = body(&mut frame);
        frame.truncate(0);
        shared.meter.end();
        if let Some(payload) = shared.panic.take() {
            panic::resume_unwind(payload);
        }
        result
    }

    pub(super) fn meter(&self) -> &Meter {
        &self.shared().meter
    }

    /// Runs a full garbage collection.
    #[expect(clippy::needless_pass_by_ref_mut, reason = "no frame may exist")]
    pub(super) fn collect(&mut self) {
        self.shared().collect();
    }

    fn shared(&self) -> &Shared {
        // SAFETY: the pointer is valid until `drop`, and is never borrowed mutably.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: no frame exists, and `Shared` is freed after the allocator's last use of it.
        unsafe {
            ffi::lua_close(self.shared().state.replace(ptr::null_mut()));
            drop(Box::from_raw(self.0.as_ptr()));
        }
    }
}

impl Shared {
    /// # Safety
    ///
    /// `state` must belong to a [`Vm`] that outlives the result.
    unsafe fn of<'a>(state: *mut lua_State) -> &'a Self {
        let mut context = ptr::null_mut();
        // SAFETY: `Vm::new` made a `Shared` the allocator's context.
        unsafe {
            ffi::lua_getallocf(state, &raw mut context);
            &*context.cast()
        }
    }

    fn set_interval(&self, interval: usize) {
        self.interval.set(interval);
        if !self.state.get().is_null() {
            // SAFETY: the state is open. This call only sets fields, and is allowed at any moment.
            unsafe {
                ffi::lua_sethook(self.state.get(), Some(hook), ffi::LUA_MASKCOUNT, int(interval))
            };
        }
    }

    fn collect(&self) {
        let may_fail = self.may_fail.replace(false);
        // SAFETY: the state is open, and by rules 1 and 2 the collector raises no error.
        unsafe { ffi::lua_gc(self.state.get(), ffi::LUA_GCCOLLECT, 0) };
        self.may_fail.set(may_fail);
    }

    /// Charges the instructions since the last hook. Returns whether the script may continue.
    fn on_hook(&self) -> bool {
        let meter = &self.meter;
        let mut is_ok =
            meter.charge(self.interval.get() * INSTRUCTION_WORK).is_ok() && meter.poll().is_ok();
        if is_ok && meter.must_collect() {
            self.collect();
            is_ok = meter.record_collection().is_ok();
        }
        self.set_interval(meter.interval());
        is_ok
    }

    /// Runs `function` and returns its number of results, or `None` with an error on the stack.
    ///
    /// # Safety
    ///
    /// Lua must have just called the C function that calls this.
    #[inline(never)]
    unsafe fn run_native(&self, function: Native) -> Option<c_int> {
        self.may_fail.set(false);
        // SAFETY: any other frame is suspended in `Frame::call`, within `Vm::enter`.
        let mut frame = unsafe { Frame::new(self) };
        let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
            let count = function(&mut frame)?;
            assert!(count <= frame.top(), "the results are on the stack");
            // An exhausted budget is left to the hook, because an error handler must not fail.
            drop(self.meter.charge(VALUE_WORK));
            Ok(int(count))
        }));
        let result = outcome.unwrap_or_else(|payload| {
            self.panic.set(Some(payload));
            self.meter.stop();
            Err(Error::Aborted)
        });
        let count = result.map_err(|error| frame.leave_error(error)).ok();
        if self.meter.is_aborted() {
            self.set_interval(1);
        }
        self.may_fail.set(true);
        count
    }
}

#[inline]
fn int(number: usize) -> c_int {
    c_int::try_from(number).unwrap_or(c_int::MAX)
}

/// Lua's allocator: frees, allocates or resizes a block.
unsafe extern "C" fn allocate(
    context: *mut c_void,
    block: *mut c_void,
    old_len: usize,
    new_len: usize,
) -> *mut c_void {
    // SAFETY: `Vm::new` made a `Shared` the context.
    let shared = unsafe { &*context.cast::<Shared>() };
    if new_len > old_len {
        if shared.may_fail.get() && shared.meter.check_capacity(new_len - old_len).is_err() {
            shared.set_interval(1);
            return ptr::null_mut();
        }
        if new_len >= LARGE_LEN_MIN {
            shared.set_interval(1);
        }
    }
    shared.meter.record_resize(old_len, new_len);
    // SAFETY: Lua passes a block of this allocator with its length, or null with length 0.
    unsafe { shared.blocks.borrow_mut().resize(block.cast(), old_len, new_len).cast() }
}

/// Enforces the budget. In an aborted script it fails every instruction, so `pcall` is no escape.
unsafe extern "C-unwind" fn hook(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: a hook has free stack space and may raise an error. Nothing here needs dropping.
    unsafe {
        if !Shared::of(state).on_hook() {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

/// Calls the [`Native`] that upvalue 1 points to.
unsafe extern "C-unwind" fn call_native(state: *mut lua_State) -> c_int {
    // SAFETY: scripts cannot change the upvalue that `Frame` set. Nothing here needs dropping.
    unsafe {
        let function = *ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Native>();
        match Shared::of(state).run_native(function) {
            Some(count) => count,
            None => ffi::lua_error(state),
        }
    }
}

/// Like [`call_native`], and then passes the same arguments to the C function in upvalue 2.
unsafe extern "C-unwind" fn call_guarded(state: *mut lua_State) -> c_int {
    // SAFETY: `Frame::push_guarded` set both upvalues, and checked that the C function has none of
    // its own. Nothing here needs dropping.
    unsafe {
        let arg_count = ffi::lua_gettop(state);
        call_native(state);
        ffi::lua_settop(state, arg_count);
        match ffi::lua_tocfunction(state, ffi::lua_upvalueindex(2)) {
            Some(function) => function(state),
            None => 0,
        }
    }
}
