//! Replacements and checks for the standard functions that are unsafe, unbounded or not
//! deterministic. `sandbox.lua` puts them in place.

use std::ffi::CString;

use super::Library;
use super::meter::VALUE_WORK;
use super::numbers::{signed, unsigned};
use super::vm::{Error, Frame, LuaResult, Value};

/// Work of moving one table element.
const MOVE_WORK: usize = 8;
/// Maximum length of a chunk name, in bytes. Messages show less.
const NAME_LEN_MAX: usize = 128;

pub(super) const LIBRARY: Library = &[
    ("check_concat", check_concat),
    ("check_insert", |lua| check_shift(lua, 3)),
    ("check_remove", |lua| check_shift(lua, 2)),
    ("check_strings", check_strings),
    ("check_writable", check_writable),
    ("clock", |lua| lua.push_number(lua.meter().elapsed_ns() as f64 / 1e9).map(|()| 1)),
    ("collectgarbage", collectgarbage),
    ("guard", |lua| lua.push_guarded(1, 2).map(|()| 1)),
    ("loadstring", loadstring),
    ("note_error_line", |lua| {
        lua.run_state().error_line.set(lua.line());
        Ok(1)
    }),
    ("random", random),
    ("randomseed", randomseed),
    ("unpack", unpack),
];

/// Returns the length of argument 1, which must be a table.
fn table_len(lua: &Frame<'_>) -> LuaResult<i64> {
    if lua.arg(1) != Value::Table {
        return Err(lua.type_error(1, "table"));
    }
    Ok(signed(lua.len_of(1)))
}

/// Returns a table position that C can use without overflow.
fn position_arg(lua: &Frame<'_>, at: usize, default: i64) -> LuaResult<i64> {
    let position = lua.integer_arg_or(at, default)?;
    if position.unsigned_abs() >= 1 << 30 {
        return Err(Error::Argument(at, "position out of bounds".into()));
    }
    Ok(position)
}

fn check_writable(lua: &mut Frame<'_>) -> LuaResult<usize> {
    if lua.arg(1) == Value::Table
        && lua.push_metatable(1)?
        && lua.push_field(lua.top(), "__readonly")?.is_true()
    {
        lua.push_bytes(b"Attempt to modify a readonly table")?;
        return Err(Error::Thrown);
    }
    Ok(0)
}

/// Charges an insertion or removal, which has a position if it has `arg_count` arguments.
fn check_shift(lua: &mut Frame<'_>, arg_count: usize) -> LuaResult<usize> {
    if lua.arg_count() >= arg_count {
        let len = table_len(lua)?;
        let position = position_arg(lua, 2, len)?;
        lua.meter().charge(unsigned(len - position).saturating_mul(2 * MOVE_WORK))?;
        let mut hole_count = 0_usize;
        for position in position..=len {
            lua.push_number(position as f64)?;
            hole_count += usize::from(lua.look_up(1) == Value::Nil);
            lua.pop();
        }
        // Filling a hole can make Lua rehash the whole table.
        lua.meter().charge(hole_count.saturating_mul(lua.meter().heap_len() / 16))?;
    }
    check_writable(lua)
}

/// Charges a function that may parse any number of long strings as numbers.
fn check_strings(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let len_of = |at| if let Value::Bytes(text) = lua.arg(at) { text.len() } else { 0 };
    lua.meter().charge((1..=lua.arg_count()).map(len_of).sum()).map(|()| 0)
}

fn check_concat(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let count = position_arg(lua, 4, table_len(lua)?)? - position_arg(lua, 3, 1)?;
    lua.meter().charge(unsigned(count).saturating_mul(VALUE_WORK)).map(|()| 0)
}

/// Lua's own version overflows when it computes the count (CVE-2025-46817).
fn unpack(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (last, first) = (lua.integer_arg_or(3, table_len(lua)?)?, lua.integer_arg_or(2, 1)?);
    let count = unsigned(last.saturating_sub(first).saturating_add(1));
    lua.reserve(count).map_err(|_| "too many results to unpack")?;
    lua.meter().charge(count * MOVE_WORK)?;
    for position in first..=last {
        lua.push_number(position as f64)?;
        lua.look_up(1);
    }
    Ok(count)
}

fn loadstring(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let code = lua.bytes_arg(1)?;
    let name = if lua.arg(2) == Value::Nil { code } else { lua.bytes_arg(2)? };
    let name: Vec<u8> = name.iter().copied().take(NAME_LEN_MAX).collect();
    lua.push_nil()?;
    match lua.load(code, &CString::new(name).unwrap_or_default()) {
        Err(Error::Thrown) => Ok(2),
        result => result.map(|()| 1),
    }
}

/// The options that tune the collector are ignored, because they would outlast the script.
fn collectgarbage(lua: &mut Frame<'_>) -> LuaResult<usize> {
    match if lua.arg(1) == Value::Nil { b"collect" } else { lua.bytes_arg(1)? } {
        b"collect" => lua.collect().and_then(|()| lua.push_number(0.0))?,
        b"count" => lua.push_number(lua.meter().heap_len() as f64 / 1024.0)?,
        b"step" => lua.push_boolean(true)?,
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => lua.push_number(0.0)?,
        _ => return Err(Error::Argument(1, "invalid option".into())),
    }
    Ok(1)
}

/// Uses the generator of POSIX `lrand48`, so that a seed gives the same numbers as in Valkey.
fn random(lua: &mut Frame<'_>) -> LuaResult<usize> {
    const MAX: u64 = (1 << 31) - 1;
    let state = &lua.run_state().random;
    state.set(state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11));
    let fraction = ((state.get() >> 17 & MAX) % MAX) as f64 / MAX as f64;
    let (low, high) = match lua.arg_count() {
        0 => return lua.push_number(fraction).map(|()| 1),
        1 => (1.0, lua.integer_arg(1)? as f64),
        2 => (lua.integer_arg(1)? as f64, lua.integer_arg(2)? as f64),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(Error::Argument(lua.arg_count(), "interval is empty".into()));
    }
    lua.push_number((fraction * (high - low + 1.0)).floor() + low).map(|()| 1)
}

fn randomseed(lua: &mut Frame<'_>) -> LuaResult<usize> {
    lua.run_state().random.set(lua.integer_arg(1)?.cast_unsigned() << 16 | 0x330e);
    Ok(0)
}
