//! The `cmsgpack` library. As in Valkey, the binary and extension formats are not supported.

use super::json::array_shape;
use super::meter::VALUE_WORK;
use super::vm::{Error, Frame, LuaResult, Value};
use super::{Library, numbers};

/// Nesting at which a table is packed as nil, as in Valkey. This also ends cycles.
const PACK_DEPTH_MAX: usize = 16;
/// Maximum nesting of unpacked data, which bounds the recursion.
const UNPACK_DEPTH_MAX: usize = 500;

pub(super) const LIBRARY: Library = &[
    ("pack", pack),
    ("unpack", |lua| unpack(0, 0, lua)),
    ("unpack_limit", |lua| unpack(lua.integer_arg(2)?, lua.integer_arg_or(3, 0)?, lua)),
    ("unpack_one", |lua| unpack(1, lua.integer_arg_or(2, 0)?, lua)),
];

fn pack(lua: &mut Frame<'_>) -> LuaResult<usize> {
    if lua.arg_count() == 0 {
        return Err(Error::Argument(0, "MessagePack pack needs input.".into()));
    }
    let mut out = Vec::new();
    (1..=lua.arg_count()).try_for_each(|at| write_value(lua, at, 0, &mut out))?;
    lua.push_bytes(&out).map(|()| 1)
}

fn write_value(lua: &mut Frame<'_>, at: usize, depth: usize, out: &mut Vec<u8>) -> LuaResult<()> {
    lua.meter().charge(VALUE_WORK)?;
    match lua.get(at) {
        Value::Boolean(is_true) => out.push(0xc2 + u8::from(is_true)),
        Value::Number(number) => write_number(number, out),
        Value::Bytes(bytes) => {
            match u8::try_from(bytes.len()) {
                Ok(len @ 0..32) => out.push(0xa0 + len),
                Ok(len) => out.extend([0xd9, len]),
                Err(_) => write_count(0xa0, 0xda, bytes.len(), out),
            }
            lua.meter().append(out, bytes)?;
        }
        Value::Table if depth < PACK_DEPTH_MAX => {
            lua.push_copy(at)?;
            write_table(lua, depth + 1, out)?;
            lua.pop();
        }
        Value::Nil | Value::Table | Value::Function | Value::Null => out.push(0xc0),
    }
    lua.meter().check_capacity(out.len())
}

fn write_table(lua: &mut Frame<'_>, depth: usize, out: &mut Vec<u8>) -> LuaResult<()> {
    let table = lua.top();
    if let Some((count, _)) = array_shape(lua)?.filter(|(count, max)| count == max) {
        write_count(0x90, 0xdc, count, out);
        return (1..=count).try_for_each(|position| {
            lua.push_element(table, position)?;
            write_value(lua, table + 1, depth, out).map(|()| lua.pop())
        });
    }
    let mut count = 0;
    lua.for_each(table, &mut |lua| {
        count += 1;
        lua.meter().charge(VALUE_WORK).map(|()| true)
    })?;
    write_count(0x80, 0xde, count, out);
    lua.for_each(table, &mut |lua| {
        write_value(lua, table + 1, depth, out)?;
        write_value(lua, table + 2, depth, out).map(|()| true)
    })
}

/// Writes a header. `short` is the marker that includes the count, and `long` has a 16-bit count.
fn write_count(short: u8, long: u8, count: usize, out: &mut Vec<u8>) {
    match u8::try_from(count) {
        Ok(count @ 0..16) => out.push(short + count),
        _ if count < 1 << 16 => write_marked(long, count as u64, 2, out),
        _ => write_marked(long + 1, count as u64, 4, out),
    }
}

fn write_marked(marker: u8, bits: u64, len: usize, out: &mut Vec<u8>) {
    out.push(marker);
    out.extend_from_slice(&bits.to_be_bytes()[8 - len..]);
}

fn write_number(number: f64, out: &mut Vec<u8>) {
    let single = numbers::single(number);
    match numbers::exact(number) {
        Some(integer @ -32..128) => out.push(integer.to_le_bytes()[0]),
        Some(integer) => {
            let (marker, magnitude) = if integer < 0 {
                (0xd0, !integer.cast_unsigned() << 1)
            } else {
                (0xcc, integer.cast_unsigned())
            };
            let class = (0..3).find(|class| magnitude >> (8 << class) == 0).unwrap_or(3);
            write_marked(marker + class, integer.cast_unsigned(), 1 << class, out);
        }
        None if !number.is_nan() && f64::from(single).to_bits() == number.to_bits() => {
            write_marked(0xca, single.to_bits().into(), 4, out);
        }
        None => write_marked(0xcb, number.to_bits(), 8, out),
    }
}

/// Returns the next offset and up to `limit` values. If both numbers are 0, returns all values.
fn unpack(limit: i64, offset: i64, lua: &mut Frame<'_>) -> LuaResult<usize> {
    let bytes = lua.bytes_arg(1)?;
    let (len, is_all) = (bytes.len(), limit == 0 && offset == 0);
    if limit < 0 || offset < 0 {
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Error::Message(text));
    }
    let Some(mut rest) = bytes.get(numbers::unsigned(offset)..) else {
        return Err(Error::Message(format!(
            "Start offset {offset} greater than input length {len}."
        )));
    };
    let (first, mut count) = (lua.top() + 1, 0);
    while !rest.is_empty() && (is_all || count < numbers::unsigned(limit)) {
        push_value(lua, &mut rest, 0)?;
        count += 1;
    }
    if is_all {
        return Ok(count);
    }
    lua.push_number(if rest.is_empty() { -1.0 } else { (len - rest.len()) as f64 })?;
    (first..first + count).try_for_each(|at| lua.push_copy(at))?;
    Ok(count + 1)
}

/// A value, or the header of one.
enum Head {
    Nil,
    Boolean(bool),
    Number(f64),
    String(u64),
    Array(u64),
    Map(u64),
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> LuaResult<&'a [u8]> {
    let taken = usize::try_from(len).ok().and_then(|len| rest.split_off(..len));
    Ok(taken.ok_or("Missing bytes in input.")?)
}

fn read_head(rest: &mut &[u8]) -> LuaResult<Head> {
    let marker = take(rest, 1)?[0];
    let mut read =
        |len| take(rest, len).map(|it| it.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)));
    Ok(match marker {
        0..=0x7f | 0xe0.. => Head::Number(marker.cast_signed().into()),
        0x80..=0x8f => Head::Map((marker & 15).into()),
        0x90..=0x9f => Head::Array((marker & 15).into()),
        0xa0..=0xbf => Head::String((marker & 31).into()),
        0xc0 => Head::Nil,
        0xc2 | 0xc3 => Head::Boolean(marker == 0xc3),
        0xca => Head::Number(f32::from_bits(read(4)?.try_into().unwrap_or(0)).into()),
        0xcb => Head::Number(f64::from_bits(read(8)?)),
        0xcc..=0xcf => Head::Number(read(1 << (marker - 0xcc))?.cast_signed() as f64),
        0xd0..=0xd3 => {
            let len = 1 << (marker - 0xd0);
            Head::Number(((read(len)? << (64 - 8 * len)).cast_signed() >> (64 - 8 * len)) as f64)
        }
        0xd9..=0xdb => Head::String(read(1 << (marker - 0xd9))?),
        0xdc | 0xdd => Head::Array(read(2 << (marker - 0xdc))?),
        0xde | 0xdf => Head::Map(read(2 << (marker - 0xde))?),
        _ => return Err("Bad data format in input.".into()),
    })
}

fn push_value(lua: &mut Frame<'_>, rest: &mut &[u8], depth: usize) -> LuaResult<()> {
    lua.meter().charge(VALUE_WORK).and_then(|()| lua.meter().check_capacity(0))?;
    let (count, is_map) = match read_head(rest)? {
        Head::Nil => return lua.push_nil(),
        Head::Boolean(is_true) => return lua.push_boolean(is_true),
        Head::Number(number) => return lua.push_number(number),
        Head::String(len) => return lua.push_bytes(take(rest, len)?),
        Head::Array(count) => (count, false),
        Head::Map(count) => (count, true),
    };
    if depth == UNPACK_DEPTH_MAX {
        lua.meter().is_too_deep.set(true);
        return Err("the input is nested more than 500 levels deep".into());
    }
    // The count is not trusted, so the table grows with the data.
    lua.push_table(0, 0)?;
    for position in 1..=count {
        if is_map { push_value(lua, rest, depth + 1) } else { lua.push_number(position as f64) }?;
        push_value(lua, rest, depth + 1)?;
        lua.set_pair()?;
    }
    Ok(())
}
