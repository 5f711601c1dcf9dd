//! The `redis` library, which is also named `server`.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::output::Output;
use ringhold_wire::resp::table::find;

use super::meter::VALUE_WORK;
use super::registration::Registry;
use super::vm::{Error, Frame, LuaResult, Value};
use super::{Library, numbers, replies};
use crate::Digest;

/// Work of a command, in addition to its arguments, its reply and the work that it records.
const COMMAND_WORK: usize = 200;
/// Maximum number of log messages of one run. Further ones are dropped.
const LOG_COUNT_MAX: usize = 5_000;
/// Maximum length of a log message, in bytes. The rest is dropped.
const LOG_LEN_MAX: usize = 1024;
/// Maximum capacity that a buffer keeps between commands, in bytes.
const RETAINED_LEN_MAX: usize = 64 * 1024;

pub(super) const LIBRARY: Library = &[
    ("acl_check_cmd", acl_check_cmd),
    ("call", |lua| if execute(lua)? { Ok(1) } else { Err(Error::Thrown) }),
    ("error_reply", error_reply),
    ("log", log),
    ("pcall", |lua| execute(lua).map(|_| 1)),
    ("set_repl", set_repl),
    ("setresp", setresp),
    ("sha1hex", sha1hex),
    ("status_reply", status_reply),
];

/// The arguments and the reply of a command, kept to avoid allocations.
#[derive(Default)]
pub(super) struct Buffers {
    input: Vec<u8>,
    ranges: Vec<Range<usize>>,
    reply: Output,
}

/// Executes the command in the arguments and pushes its reply. Returns false if that is an error.
fn execute(lua: &mut Frame<'_>) -> LuaResult<bool> {
    let buffers = &mut *lua.run_state().buffers.borrow_mut();
    let result = execute_with(lua, buffers);
    buffers.ranges.clear();
    for buffer in [&mut buffers.input, &mut buffers.reply.bytes] {
        buffer.clear();
        buffer.shrink_to(RETAINED_LEN_MAX);
    }
    result
}

fn execute_with(
    lua: &mut Frame<'_>,
    Buffers { input, ranges, reply }: &mut Buffers,
) -> LuaResult<bool> {
    if lua.arg_count() == 0 {
        return push_error(lua, "Please specify at least one argument for this call")
            .map(|_| false);
    }
    for at in 1..=lua.arg_count() {
        let start = input.len();
        match lua.arg(at) {
            Value::Bytes(bytes) => lua.meter().append(input, bytes)?,
            Value::Number(number) => numbers::write_shortest(number, input),
            Value::Nil | Value::Boolean(_) | Value::Table | Value::Function | Value::Null => {
                return push_error(lua, "Command arguments must be strings or integers")
                    .map(|_| false);
            }
        }
        ranges.push(start..input.len());
    }
    lua.meter().charge(COMMAND_WORK + ranges.len() * VALUE_WORK)?;
    let protocol = lua.run_state().protocol();
    lua.meter().end_speculation();
    let work = lua.host().call(Args { input, ranges }, protocol, reply);
    lua.meter().record(work.map_err(|cause| lua.meter().abort(cause))?)?;
    lua.meter().charge(reply.bytes.len() / 2)?;
    replies::push_reply(lua, &reply.bytes)?;
    if lua.host().is_guessing() {
        lua.meter().limit_speculation();
    }
    Ok(!reply.bytes.starts_with(b"-"))
}

fn push_error(lua: &mut Frame<'_>, text: &str) -> LuaResult<usize> {
    replies::push_tagged(lua, "err", format!("ERR {text}").as_bytes()).map(|()| 1)
}

pub(super) fn raise(lua: &mut Frame<'_>, text: &str) -> LuaResult<usize> {
    push_error(lua, text).and(Err(Error::Thrown))
}

fn error_reply(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (Value::Bytes(text), 1) = (lua.arg(1), lua.arg_count()) else {
        return push_error(lua, "wrong number or type of arguments");
    };
    let text = replies::line(text.strip_prefix(b"-").unwrap_or(text));
    if !text.contains(' ') {
        return push_error(lua, &text);
    }
    replies::push_tagged(lua, "err", text.as_bytes()).map(|()| 1)
}

fn status_reply(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (Value::Bytes(text), 1) = (lua.arg(1), lua.arg_count()) else {
        return push_error(lua, "wrong number or type of arguments");
    };
    replies::push_tagged(lua, "ok", text).map(|()| 1)
}

fn sha1hex(lua: &mut Frame<'_>) -> LuaResult<usize> {
    if lua.arg_count() != 1 {
        return raise(lua, "wrong number of arguments");
    }
    let bytes = lua.bytes_arg(1).unwrap_or_default();
    lua.meter().charge(COMMAND_WORK + 2 * bytes.len())?;
    lua.push_bytes(&Digest::of(bytes).0).map(|()| 1)
}

fn setresp(lua: &mut Frame<'_>) -> LuaResult<usize> {
    match (lua.arg_count(), lua.integer_arg(1)) {
        (1, Ok(version @ (2 | 3))) => lua.run_state().is_resp3.set(version == 3),
        (1, _) => return raise(lua, "RESP version must be 2 or 3."),
        _ => return raise(lua, "server.setresp() requires one argument."),
    }
    Ok(0)
}

/// Only checks its argument. Every write is replicated, because replicas must stay identical.
fn set_repl(lua: &mut Frame<'_>) -> LuaResult<usize> {
    match (lua.arg_count(), lua.integer_arg(1)) {
        (1, Ok(0..=3)) => Ok(0),
        (1, _) => raise(
            lua,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
        _ => raise(lua, "server.set_repl() requires one argument."),
    }
}

fn acl_check_cmd(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let Some(id) = find(lua.bytes_arg(1)?) else {
        return raise(lua, "Invalid command passed to server.acl_check_cmd()");
    };
    let (mut input, mut ranges) = (Vec::new(), Vec::new());
    for at in 1..=lua.arg_count() {
        let start = input.len();
        lua.meter().append(&mut input, lua.bytes_arg(at)?)?;
        ranges.push(start..input.len());
    }
    lua.meter().charge(COMMAND_WORK + ranges.len() * VALUE_WORK)?;
    let is_permitted = lua.host().is_permitted(id, Args { input: &input, ranges: &ranges });
    lua.push_boolean(is_permitted).map(|()| 1)
}

fn log(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let level = match (lua.arg_count(), lua.integer_arg(1)) {
        (0 | 1, _) => return raise(lua, "server.log() requires two arguments or more."),
        (_, Ok(level @ 0..=3)) => level,
        (_, Ok(_)) => return raise(lua, "Invalid log level."),
        (_, Err(_)) => return raise(lua, "First argument must be a number (log level)."),
    };
    let count = &lua.run_state().log_count;
    // The top-level code of a library has logged when it was loaded.
    let is_repeated =
        matches!(*lua.run_state().registry.borrow(), Registry::Loading(_) | Registry::Selecting(_));
    if is_repeated || count.replace(count.get() + 1) >= LOG_COUNT_MAX {
        return Ok(0);
    }
    let parts = (2..=lua.arg_count()).filter_map(|at| lua.bytes_arg(at).ok());
    let bytes = parts.flat_map(|part| b" ".iter().chain(part)).skip(1);
    let message: Vec<u8> = bytes.take(LOG_LEN_MAX).copied().collect();
    (lua.meter().hooks.log)(level, &replies::line(&message));
    Ok(0)
}
