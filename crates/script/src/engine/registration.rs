//! `redis.register_function`, and the top-level code of a library that calls it.
//!
//! That code runs once for each [instance](super::instances). It is deterministic: it sees no key,
//! clock or random number.

use super::instances::Instances;
use super::vm::{Error, Frame, LuaResult, Value};
use super::{
    CALLBACK, CALLBACKS, DEFINE, Library, numbers, position_of, position_of_instance, server,
};
use crate::{FUNCTION_FLAGS, Function, Tenant};

/// Maximum bytes of the names and descriptions that a library registers.
const REGISTERED_LEN_MAX: usize = 1 << 20;

const UNREGISTERED: &str = "the library no longer registers the function: load it again";

pub(super) const LIBRARY: Library = &[("register_function", register_function)];

/// What happens to the functions that a library registers.
#[derive(Default)]
pub(super) enum Registry {
    /// No top-level code is running.
    #[default]
    Closed,
    /// They are listed. `len` counts their bytes.
    Listing { functions: Vec<Function>, len: usize },
    /// They are appended to [`CALLBACKS`], which has this many.
    Loading(usize),
    /// The one with this number of others before it goes to [`CALLBACK`]. `None` once it has.
    Selecting(Option<usize>),
}

/// Runs the top-level code of library `idx`, and returns what it has made of `registry`.
pub(super) fn define(
    lua: &mut Frame<'_>,
    idx: usize,
    registry: Registry,
    loaded: &mut Instances,
) -> LuaResult<Registry> {
    lua.push_registered(DEFINE)?;
    lua.push_registered(position_of(idx))?;
    lua.run_state().registry.replace(registry);
    let result = lua.call(1, 0, None);
    let registry = lua.run_state().registry.take();
    // After a failure, all libraries see the globals of top-level code until one has loaded.
    result.inspect_err(|_| loaded.clear()).map(|()| registry)
}

/// Pushes the function at `position` in library `idx`, which is loaded for `tenant` if necessary.
pub(super) fn push_loaded(
    lua: &mut Frame<'_>,
    idx: usize,
    position: usize,
    tenant: Tenant<'_>,
    loaded: &mut Instances,
) -> LuaResult<()> {
    let number = match loaded.find(idx, tenant) {
        Some(number) => number,
        None => {
            let number = loaded.reserve();
            lua.push_table(0, 0)?;
            lua.push_copy(lua.top())?;
            lua.register(position_of_instance(number));
            lua.register(CALLBACKS);
            define(lua, idx, Registry::Loading(0), loaded)?;
            loaded.insert(idx, tenant, number);
            number
        }
    };
    lua.push_registered(position_of_instance(number))?;
    let is_found = lua.push_element(lua.top(), position + 1)? == Value::Function;
    if is_found { Ok(()) } else { Err(UNREGISTERED.into()) }
}

/// Like [`push_loaded`], with variables of its own. A replayed run must repeat the earlier ones,
/// and its guessed replies must not reach later calls.
pub(super) fn push_fresh(
    lua: &mut Frame<'_>,
    idx: usize,
    position: usize,
    loaded: &mut Instances,
) -> LuaResult<()> {
    let Registry::Selecting(None) = define(lua, idx, Registry::Selecting(Some(position)), loaded)?
    else {
        return Err(UNREGISTERED.into());
    };
    lua.push_registered(CALLBACK)?;
    // The registry must not keep the state of this call alive.
    lua.push_nil().map(|()| lua.register(CALLBACK))
}

fn register_function(lua: &mut Frame<'_>) -> LuaResult<usize> {
    match &mut *lua.run_state().registry.borrow_mut() {
        Registry::Closed => {
            let text = "server.register_function can only be called on FUNCTION LOAD command";
            return server::raise(lua, text);
        }
        Registry::Listing { functions, len } => {
            let function = parse(lua).or_else(|error| match error {
                Error::Message(text) => server::raise(lua, &text).and(Err(Error::Thrown)),
                Error::Argument(..) | Error::Thrown | Error::Aborted => Err(error),
            })?;
            *len += size_of::<Function>() + function.name.len();
            *len += function.description.as_ref().map_or(0, Vec::len);
            if *len > REGISTERED_LEN_MAX {
                return server::raise(lua, "the names and descriptions exceed 1 MiB: shorten them");
            }
            functions.push(function);
        }
        Registry::Loading(count) => {
            parse(lua)?;
            *count += 1;
            lua.push_registered(CALLBACKS)?;
            lua.push_registered(CALLBACK)?;
            lua.set_element(*count);
        }
        Registry::Selecting(skipped_count) => {
            if *skipped_count == Some(0) {
                parse(lua)?;
            }
            *skipped_count = skipped_count.and_then(|count| count.checked_sub(1));
        }
    }
    Ok(0)
}

/// Parses the arguments of `register_function`, and stores the function at [`CALLBACK`].
fn parse(lua: &mut Frame<'_>) -> LuaResult<Function> {
    match lua.arg_count() {
        1 if lua.arg(1) == Value::Table => parse_named(lua),
        1 => Err("calling server.register_function with a single argument is only applicable to \
                  Lua table (representing named arguments)."
            .into()),
        2 => {
            let name = text_of(lua.arg(1)).ok_or_else(|| must_be("first argument", "a string"))?;
            if lua.arg(2) != Value::Function {
                return Err(must_be("second argument", "a function"));
            }
            store_callback(lua).map(|()| Function { name, ..Function::default() })
        }
        _ => Err("wrong number of arguments to server.register_function".into()),
    }
}

fn parse_named(lua: &mut Frame<'_>) -> LuaResult<Function> {
    let (mut name, mut has_callback, mut function) = (None, false, Function::default());
    lua.for_each(1, &mut |lua| {
        let key = text_of(lua.get(lua.top() - 1))
            .ok_or("named argument key given to server.register_function is not a string")?;
        let text = |subject| text_of(lua.last()).ok_or_else(|| must_be(subject, "a string"));
        match (key.to_ascii_lowercase().as_slice(), lua.last()) {
            (b"function_name", _) => name = Some(text("function_name argument given")?),
            (b"description", _) => function.description = Some(text("description argument given")?),
            (b"callback", Value::Function) => has_callback = store_callback(lua).map(|()| true)?,
            (b"callback", _) => return Err(must_be("callback argument given", "a function")),
            (b"flags", Value::Table) => function.flags = parse_flags(lua)?,
            (b"flags", _) => {
                return Err(must_be("flags argument", "a table representing function flags"));
            }
            _ => return Err("unknown argument given to server.register_function".into()),
        }
        Ok(true)
    })?;
    let name = name.ok_or("server.register_function must get a function name argument")?;
    if !has_callback {
        return Err("server.register_function must get a callback argument".into());
    }
    Ok(Function { name, ..function })
}

/// Parses the list of flags that is the last value.
fn parse_flags(lua: &mut Frame<'_>) -> LuaResult<u8> {
    let (list, mut flags) = (lua.top(), 0);
    for position in 1.. {
        lua.meter().charge(super::meter::VALUE_WORK)?;
        let value = lua.push_element(list, position)?;
        let is_named = |name: &&str| matches!(value, Value::Bytes(text) if text.eq_ignore_ascii_case(name.as_bytes()));
        match FUNCTION_FLAGS.iter().position(is_named) {
            Some(bit) => flags |= 1 << bit,
            None if value == Value::Nil => break,
            None => return Err("unknown flag given".into()),
        }
        lua.pop();
    }
    Ok(flags)
}

/// Copies the last value to [`CALLBACK`].
fn store_callback(lua: &mut Frame<'_>) -> LuaResult<()> {
    lua.push_copy(lua.top()).map(|()| lua.register(CALLBACK))
}

fn text_of(value: Value<'_>) -> Option<Vec<u8>> {
    match value {
        Value::Bytes(text) => Some(text.to_vec()),
        Value::Number(number) => Some(numbers::general(number, 14).into_bytes()),
        Value::Nil | Value::Boolean(_) | Value::Table | Value::Function | Value::Null => None,
    }
}

fn must_be(subject: &str, expected: &str) -> Error {
    Error::Message(format!("{subject} to server.register_function must be {expected}"))
}
