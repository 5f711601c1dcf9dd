//! The part of Lua's stack that belongs to one Rust function. The safety comments refer to the
//! rules in [`super`].

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use mlua_sys::{self as ffi, lua_State};

use super::{BUILTIN_CHUNK, Error, LuaResult, Native, Shared, call_guarded, call_native, int};
use crate::Host;
use crate::engine::meter::Meter;
use crate::engine::{RunState, numbers};

/// Free stack positions that Lua gives every C function (`LUA_MINSTACK`).
const FREE_POSITIONS: usize = 20;
/// Upper bound on the bytes of one table element, including spare capacity.
const ELEMENT_LEN: usize = 80;
/// Bytes that the compiler reads between checks of the budget. Some code takes quadratic time.
const PIECE_LEN: usize = 512;
/// Work of compiling one byte.
const COMPILE_WORK: usize = 40;
/// Number of call levels that are searched for the position of an error.
const LEVELS_MAX: c_int = 16;

/// A value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::engine) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    Bytes(&'a [u8]),
    Table,
    Function,
    /// `cjson.null`.
    Null,
}

impl Value<'_> {
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::Bytes(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Null => "userdata",
        }
    }

    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }
}

/// A function's arguments, at positions from 1, and the values that it has pushed above them.
///
/// Arguments cannot be removed, so their strings can be borrowed for all of `'f`.
pub(in crate::engine) struct Frame<'f> {
    state: *mut lua_State,
    shared: &'f Shared,
    arg_count: usize,
    top: usize,
    /// The positions up to here cannot be removed: the arguments, and any traversal's key.
    floor: usize,
    capacity: usize,
}

impl<'f> Frame<'f> {
    /// # Safety
    ///
    /// The frame must be the only active one, must not outlive the current C function or
    /// `Vm::enter`, and `may_fail` must be false.
    pub(super) unsafe fn new(shared: &'f Shared) -> Self {
        let state = shared.state.get();
        // SAFETY: the state is open.
        let top = usize::try_from(unsafe { ffi::lua_gettop(state) }).unwrap_or(0);
        Self { state, shared, arg_count: top, top, floor: top, capacity: top + FREE_POSITIONS }
    }

    pub(crate) fn meter(&self) -> &'f Meter {
        &self.shared.meter
    }

    pub(crate) fn run_state(&self) -> &'f RunState {
        &self.shared.run_state
    }

    pub(crate) fn host(&mut self) -> &mut dyn Host {
        // SAFETY: `Vm::enter` set the pointer and is still running. Only the active frame can
        // borrow the host, and it cannot start another frame meanwhile.
        let host = unsafe { &mut *self.shared.host.get().cast::<Option<&mut dyn Host>>() };
        host.as_deref_mut().expect("a script runs with a host")
    }

    pub(crate) fn arg_count(&self) -> usize {
        self.arg_count
    }

    /// Returns the position of the last value.
    pub(crate) fn top(&self) -> usize {
        self.top
    }

    /// Returns an argument, or nil if there are fewer.
    pub(crate) fn arg(&self, at: usize) -> Value<'f> {
        // SAFETY: an argument stays on the stack for `'f`.
        if at > self.arg_count { Value::Nil } else { unsafe { self.read(at) } }
    }

    pub(crate) fn get(&self, at: usize) -> Value<'_> {
        // SAFETY: removing the value needs `&mut self`.
        unsafe { self.read(at) }
    }

    pub(crate) fn last(&self) -> Value<'_> {
        self.get(self.top)
    }

    /// Returns an argument that must be a string, or a number, which becomes one.
    pub(crate) fn bytes_arg(&self, at: usize) -> LuaResult<&'f [u8]> {
        if let Value::Number(_) = self.arg(at) {
            // SAFETY: rules 1 and 3. Nothing borrows from the number that is replaced.
            unsafe { ffi::lua_tolstring(self.state, self.idx(at), ptr::null_mut()) };
        }
        let Value::Bytes(bytes) = self.arg(at) else { return Err(self.type_error(at, "string")) };
        Ok(bytes)
    }

    /// Returns an argument that must be a number or a numeric string.
    pub(crate) fn number_arg(&self, at: usize) -> LuaResult<f64> {
        if let Value::Bytes(text) = self.arg(at) {
            self.meter().charge(4 * text.len())?;
        }
        // SAFETY: rule 3. These calls change nothing.
        unsafe {
            if at > self.arg_count || ffi::lua_isnumber(self.state, self.idx(at)) == 0 {
                return Err(self.type_error(at, "number"));
            }
            Ok(ffi::lua_tonumber(self.state, self.idx(at)))
        }
    }

    pub(crate) fn integer_arg(&self, at: usize) -> LuaResult<i64> {
        self.number_arg(at).map(numbers::truncate)
    }

    pub(crate) fn integer_arg_or(&self, at: usize, default: i64) -> LuaResult<i64> {
        if self.arg(at) == Value::Nil { Ok(default) } else { self.integer_arg(at) }
    }

    pub(crate) fn type_error(&self, at: usize, expected: &str) -> Error {
        let found = if at > self.arg_count { "no value" } else { self.arg(at).type_name() };
        Error::Argument(at, format!("{expected} expected, got {found}"))
    }

    /// Returns the length of a table, as the `#` operator does.
    pub(crate) fn len_of(&self, table: usize) -> usize {
        // SAFETY: rule 3.
        unsafe { ffi::lua_objlen(self.state, self.table_idx(table)) }
    }

    /// Removes the values above position `top`.
    pub(crate) fn truncate(&mut self, top: usize) {
        self.shrink(self.top.checked_sub(top).expect("the position is on the stack"));
        // SAFETY: `shrink` checked that the values may be removed.
        unsafe { ffi::lua_settop(self.state, int(top)) };
    }

    pub(crate) fn pop(&mut self) {
        self.truncate(self.top - 1);
    }

    pub(crate) fn push_nil(&mut self) -> LuaResult<()> {
        // SAFETY: rule 3.
        self.grow().map(|state| unsafe { ffi::lua_pushnil(state) })
    }

    pub(crate) fn push_null(&mut self) -> LuaResult<()> {
        // SAFETY: rule 3.
        self.grow().map(|state| unsafe { ffi::lua_pushlightuserdata(state, ptr::null_mut()) })
    }

    pub(crate) fn push_boolean(&mut self, is_true: bool) -> LuaResult<()> {
        // SAFETY: rule 3.
        self.grow().map(|state| unsafe { ffi::lua_pushboolean(state, is_true.into()) })
    }

    pub(crate) fn push_number(&mut self, number: f64) -> LuaResult<()> {
        // SAFETY: rule 3.
        self.grow().map(|state| unsafe { ffi::lua_pushnumber(state, number) })
    }

    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> LuaResult<()> {
        self.meter().check_capacity(bytes.len())?;
        // C requires a valid pointer even for no bytes.
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: rules 1 and 3. Lua copies the bytes.
        self.grow().map(|state| unsafe { ffi::lua_pushlstring_(state, start, bytes.len()) })
    }

    /// Pushes an empty table with the given capacities.
    pub(crate) fn push_table(&mut self, elements: usize, pairs: usize) -> LuaResult<()> {
        self.meter().check_capacity((elements / 4 + pairs).saturating_mul(ELEMENT_LEN))?;
        // SAFETY: rules 1 and 3. The heap limit keeps the capacities below Lua's maximum.
        self.grow().map(|state| unsafe { ffi::lua_createtable(state, int(elements), int(pairs)) })
    }

    pub(crate) fn push_copy(&mut self, at: usize) -> LuaResult<()> {
        let idx = self.idx(at);
        // SAFETY: rule 3.
        self.grow().map(|state| unsafe { ffi::lua_pushvalue(state, idx) })
    }

    pub(crate) fn push_native(&mut self, function: &'static Native) -> LuaResult<()> {
        // SAFETY: rules 1 and 3. The closure replaces its upvalue, which is never written through.
        self.grow().map(|state| unsafe {
            ffi::lua_pushlightuserdata(state, ptr::from_ref(function).cast_mut().cast());
            ffi::lua_pushcclosure(state, call_native, 1);
        })
    }

    /// Pushes a function that calls the native function at `check` and then the function of Lua's
    /// own library at `original`.
    pub(crate) fn push_guarded(&mut self, check: usize, original: usize) -> LuaResult<()> {
        let (check, original) = (self.idx(check), self.idx(original));
        self.reserve(2)?;
        // SAFETY: rules 1 and 3. The only non-null userdata are pointers to a `Native`.
        self.grow().map(|state| unsafe {
            assert!(ffi::lua_getupvalue(state, original, 1).is_null(), "the original is plain");
            assert!(!ffi::lua_getupvalue(state, check, 1).is_null(), "the check is a closure");
            assert!(!ffi::lua_touserdata(state, -1).is_null(), "the check is native");
            ffi::lua_pushvalue(state, original);
            ffi::lua_pushcclosure(state, call_guarded, 2);
        })
    }

    /// Moves the last value to `position` in the registry.
    pub(crate) fn register(&mut self, position: usize) {
        self.shrink(1);
        // SAFETY: rules 1 to 3.
        unsafe { ffi::lua_rawseti_(self.state, ffi::LUA_REGISTRYINDEX, int(position)) };
    }

    pub(crate) fn push_registered(&mut self, position: usize) -> LuaResult<()> {
        let registry = ffi::LUA_REGISTRYINDEX;
        // SAFETY: rules 2 and 3.
        self.grow().map(|state| unsafe { ffi::lua_rawgeti_(state, registry, int(position)) })
    }

    /// Pushes and returns `table[position]`.
    pub(crate) fn push_element(&mut self, table: usize, position: usize) -> LuaResult<Value<'_>> {
        let idx = self.table_idx(table);
        // SAFETY: rules 2 and 3.
        self.grow().map(|state| unsafe { ffi::lua_rawgeti_(state, idx, int(position)) })?;
        Ok(self.last())
    }

    /// Pushes and returns `table[name]`.
    pub(crate) fn push_field(&mut self, table: usize, name: &str) -> LuaResult<Value<'_>> {
        self.push_bytes(name.as_bytes())?;
        Ok(self.look_up(table))
    }

    /// Replaces the last value, a key, with its value in `table`, and returns that.
    pub(crate) fn look_up(&mut self, table: usize) -> Value<'_> {
        assert!(self.top > self.floor, "the key may be removed");
        // SAFETY: rules 2 and 3.
        unsafe { ffi::lua_rawget_(self.state, self.table_idx(table)) };
        self.last()
    }

    /// Pushes the metatable of a value if it has one, and returns whether it has.
    pub(crate) fn push_metatable(&mut self, at: usize) -> LuaResult<bool> {
        self.reserve(1)?;
        // SAFETY: rule 3.
        let is_pushed = unsafe { ffi::lua_getmetatable(self.state, self.idx(at)) } != 0;
        self.top += usize::from(is_pushed);
        Ok(is_pushed)
    }

    /// Moves the last value to `position` in the table below it.
    pub(crate) fn set_element(&mut self, position: usize) {
        self.shrink(1);
        // SAFETY: rules 1 to 3.
        unsafe { ffi::lua_rawseti_(self.state, self.target_idx(), int(position)) };
    }

    /// Moves the last two values, a key and its value, into the table below them.
    pub(crate) fn set_pair(&mut self) -> LuaResult<()> {
        let key = self.get(self.top - 1);
        if key == Value::Nil || matches!(key, Value::Number(number) if number.is_nan()) {
            return Err("table index is nil or NaN".into());
        }
        self.shrink(2);
        // SAFETY: rules 1 to 3.
        unsafe { ffi::lua_rawset(self.state, self.target_idx()) };
        Ok(())
    }

    /// Calls `visit` with each key and its value as the last two values, until it returns false.
    /// `visit` can neither change tables nor run Lua code.
    pub(crate) fn for_each(
        &mut self,
        table: usize,
        visit: &mut dyn FnMut(&mut Self) -> LuaResult<bool>,
    ) -> LuaResult<()> {
        let (idx, key) = (self.table_idx(table), self.top + 1);
        self.reserve(2)?;
        self.push_nil()?;
        let floor = std::mem::replace(&mut self.floor, key);
        let mut result = Ok(true);
        // SAFETY: rule 3. The key is valid, because neither it nor the table can have changed.
        while matches!(result, Ok(true)) && unsafe { ffi::lua_next(self.state, idx) } != 0 {
            self.top += 1;
            result = visit(self);
            self.truncate(key);
        }
        self.floor = floor;
        self.truncate(key - 1);
        result.map(drop)
    }

    /// Calls the function below the last `arg_count` values, and replaces them all with its
    /// results. `handler` is the position of a function that sees an error before unwinding.
    pub(crate) fn call(
        &mut self,
        arg_count: usize,
        result_count: usize,
        handler: Option<usize>,
    ) -> LuaResult<()> {
        assert!(self.floor == self.arg_count, "no traversal is in progress");
        self.reserve(result_count)?;
        self.shrink(arg_count + 1);
        let handler = handler.map_or(0, |at| self.idx(at));
        self.shared.may_fail.set(true);
        // SAFETY: rule 3. The call catches all errors.
        let status =
            unsafe { ffi::lua_pcall(self.state, int(arg_count), int(result_count), handler) };
        self.shared.may_fail.set(false);
        self.finish(status, result_count)
    }

    /// Compiles source code and pushes it as a function.
    pub(crate) fn load(&mut self, code: &[u8], name: &CStr) -> LuaResult<()> {
        if code.starts_with(b"\x1b") {
            // Lua trusts bytecode, so crafted bytecode could corrupt memory.
            self.push_bytes(b"precompiled code is not accepted: send the source")?;
            return Err(Error::Thrown);
        }
        self.reserve(FREE_POSITIONS)?;
        let mut rest = code;
        // SAFETY: rule 3. `lua_load` catches all errors, and `rest` outlives it. The collector is
        // stopped, because the parser does not keep the chunk name alive (CVE-2025-49844).
        let status = unsafe {
            ffi::lua_gc(self.state, ffi::LUA_GCSTOP, 0);
            self.shared.may_fail.set(true);
            let status =
                ffi::lua_load(self.state, read_piece, (&raw mut rest).cast(), name.as_ptr());
            self.shared.may_fail.set(false);
            ffi::lua_gc(self.state, ffi::LUA_GCRESTART, 0);
            status
        };
        self.finish(status, 1)
    }

    /// Runs a full garbage collection.
    pub(crate) fn collect(&self) -> LuaResult<()> {
        self.shared.collect();
        self.meter().record_collection()
    }

    /// Returns the line that the script is executing.
    pub(crate) fn line(&self) -> Option<i32> {
        let mut levels = (1..LEVELS_MAX).map_while(|level| self.inspect(level));
        // SAFETY: `source` is a string of a function that is still running.
        let is_builtin = |source| unsafe { CStr::from_ptr(source) } == BUILTIN_CHUNK;
        levels.find(|it| it.currentline > 0 && !is_builtin(it.source)).map(|it| it.currentline)
    }

    /// Makes the value of `error` the last value.
    #[cold]
    pub(super) fn leave_error(mut self, error: Error) {
        let text = match error {
            Error::Thrown if self.top > 0 => return,
            Error::Thrown | Error::Aborted => String::new(),
            Error::Message(text) => text,
            Error::Argument(at, text) => {
                let name = self.inspect(0).map(|it| it.name).filter(|name| !name.is_null());
                // SAFETY: `name` is a string of the calling function, which is still running.
                let name = name.map_or(c"?", |name| unsafe { CStr::from_ptr(name) });
                format!("bad argument #{at} to '{}' ({text})", name.to_string_lossy())
            }
        };
        let chunk_name = self.run_state().kind.get().chunk_name();
        let position = self.line().map(|line| format!("{chunk_name}:{line}: "));
        self.floor = self.arg_count;
        self.truncate(self.arg_count);
        if self.push_bytes((position.unwrap_or_default() + &text).as_bytes()).is_err() {
            self.push_nil().expect("a frame has free positions above its arguments");
        }
    }

    /// Describes the function that is `level` calls above this one.
    fn inspect(&self, level: c_int) -> Option<ffi::lua_Debug> {
        // SAFETY: the record consists of integers and raw pointers. These options push nothing.
        unsafe {
            let mut record = std::mem::zeroed();
            let options = if level == 0 { c"n" } else { c"Sl" };
            let exists = ffi::lua_getstack(self.state, level, &raw mut record) != 0
                && ffi::lua_getinfo(self.state, options.as_ptr(), &raw mut record) != 0;
            exists.then_some(record)
        }
    }

    /// Accounts for the results or the error value of a protected call.
    fn finish(&mut self, status: c_int, result_count: usize) -> LuaResult<()> {
        self.top += if status == 0 { result_count } else { 1 };
        self.meter().charge(0)?;
        if status == 0 { Ok(()) } else { Err(Error::Thrown) }
    }

    /// # Safety
    ///
    /// The value must stay on the stack for `'a`.
    #[inline]
    unsafe fn read<'a>(&self, at: usize) -> Value<'a> {
        let (state, idx) = (self.state, self.idx(at));
        // SAFETY: rule 3. Lua neither moves nor frees a string that is on the stack.
        unsafe {
            match ffi::lua_type(state, idx) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(state, idx) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(state, idx)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstring(state, idx, &raw mut len);
                    Value::Bytes(std::slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                _ => Value::Null,
            }
        }
    }

    #[inline]
    fn idx(&self, at: usize) -> c_int {
        assert!(at > 0 && at <= self.top, "the position is on the stack");
        int(at)
    }

    fn table_idx(&self, at: usize) -> c_int {
        assert!(matches!(self.get(at), Value::Table), "the value is a table");
        int(at)
    }

    /// Returns the index of the last value, a table that is about to change.
    fn target_idx(&self) -> c_int {
        assert!(self.floor == self.arg_count, "no traversal is in progress");
        self.table_idx(self.top)
    }

    /// Ensures that `count` more values fit on the stack.
    #[inline]
    pub(crate) fn reserve(&mut self, count: usize) -> LuaResult<()> {
        if count > self.capacity - self.top {
            // SAFETY: rule 1. Lua checks the count against its limit of 8,000 values.
            if unsafe { ffi::lua_checkstack(self.state, int(count)) } == 0 {
                return Err("stack overflow".into());
            }
            self.capacity = self.top + count;
        }
        Ok(())
    }

    /// Accounts for one value, which the caller must push on the returned state.
    #[inline]
    fn grow(&mut self) -> LuaResult<*mut lua_State> {
        self.reserve(1)?;
        self.top += 1;
        Ok(self.state)
    }

    /// Accounts for `count` values that the caller must remove.
    #[inline]
    fn shrink(&mut self, count: usize) {
        assert!(count <= self.top - self.floor, "the values may be removed");
        self.top -= count;
    }
}

/// Gives the compiler the next piece of code, or none once the budget is exhausted.
unsafe extern "C-unwind" fn read_piece(
    state: *mut lua_State,
    rest: *mut c_void,
    len: *mut usize,
) -> *const c_char {
    // SAFETY: `Frame::load` passes a pointer to its slice, and Lua one to a length.
    let (shared, rest, len) = unsafe { (Shared::of(state), &mut *rest.cast::<&[u8]>(), &mut *len) };
    let piece = rest.split_off(..rest.len().min(PIECE_LEN)).unwrap_or_default();
    *len = shared.meter.charge(piece.len() * COMPILE_WORK).map_or(0, |()| piece.len());
    piece.as_ptr().cast()
}
