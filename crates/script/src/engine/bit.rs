//! The `bit` library: operations on 32-bit integers, with signed results.

use super::Library;
use super::numbers::truncate;
use super::vm::{Frame, LuaResult};

pub(super) const LIBRARY: Library = &[
    ("arshift", |lua| shift(lua, |bits, by| (bits.cast_signed() >> by).cast_unsigned())),
    ("band", |lua| fold(lua, |one, other| one & other)),
    ("bnot", |lua| push(!bits_arg(lua, 1)?, lua)),
    ("bor", |lua| fold(lua, |one, other| one | other)),
    ("bswap", |lua| push(bits_arg(lua, 1)?.swap_bytes(), lua)),
    ("bxor", |lua| fold(lua, |one, other| one ^ other)),
    ("lshift", |lua| shift(lua, |bits, by| bits << by)),
    ("rol", |lua| shift(lua, u32::rotate_left)),
    ("ror", |lua| shift(lua, u32::rotate_right)),
    ("rshift", |lua| shift(lua, |bits, by| bits >> by)),
    ("tobit", |lua| push(bits_arg(lua, 1)?, lua)),
    ("tohex", tohex),
];

fn bits_arg(lua: &Frame<'_>, at: usize) -> LuaResult<u32> {
    let [a, b, c, d, ..] = truncate(lua.number_arg(at)?.round_ties_even()).to_le_bytes();
    Ok(u32::from_le_bytes([a, b, c, d]))
}

fn push(bits: u32, lua: &mut Frame<'_>) -> LuaResult<usize> {
    lua.push_number(bits.cast_signed().into()).map(|()| 1)
}

fn shift(lua: &mut Frame<'_>, apply: fn(u32, u32) -> u32) -> LuaResult<usize> {
    push(apply(bits_arg(lua, 1)?, bits_arg(lua, 2)? % 32), lua)
}

fn fold(lua: &mut Frame<'_>, apply: fn(u32, u32) -> u32) -> LuaResult<usize> {
    let mut bits = bits_arg(lua, 1)?;
    for at in 2..=lua.arg_count() {
        bits = apply(bits, bits_arg(lua, at)?);
    }
    push(bits, lua)
}

/// A negative width selects uppercase digits.
fn tohex(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let bits = bits_arg(lua, 1)?;
    let width = if lua.arg_count() < 2 { 8 } else { bits_arg(lua, 2)?.cast_signed() };
    let digits = if width < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    lua.push_bytes(&digits.as_bytes()[8 - width.unsigned_abs().min(8) as usize..]).map(|()| 1)
}
