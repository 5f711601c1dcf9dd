//! The `cjson` library: its settings and its encoder.

mod decode;

use std::ops::RangeInclusive;

use super::meter::{Meter, VALUE_WORK};
use super::vm::{Error, Frame, LuaResult, Value};
use super::{Library, numbers};

/// Maximum nesting, which bounds the recursion. A script can only lower it.
const DEPTH_MAX: u32 = 500;
/// The range of a setting that is a positive number.
const POSITIVE: RangeInclusive<u32> = 1..=i32::MAX.cast_unsigned();

pub(super) const LIBRARY: Library = &[
    ("decode", decode::decode),
    ("decode_invalid_numbers", |lua| switch(lua, |it| &mut it.decodes_invalid)),
    ("decode_max_depth", |lua| limit(lua, 1, &POSITIVE, |it| &mut it.decode_depth_max)),
    ("encode", encode),
    ("encode_invalid_numbers", |lua| switch(lua, |it| &mut it.encodes_invalid)),
    ("encode_keep_buffer", |lua| switch(lua, |it| &mut it.keeps_buffer)),
    ("encode_max_depth", |lua| limit(lua, 1, &POSITIVE, |it| &mut it.encode_depth_max)),
    ("encode_number_precision", |lua| limit(lua, 1, &(1..=14), |it| &mut it.precision)),
    ("encode_sparse_array", |lua| {
        let range = 0..=*POSITIVE.end();
        Ok(switch(lua, |it| &mut it.converts_sparse)?
            + limit(lua, 2, &range, |it| &mut it.sparse_ratio)?
            + limit(lua, 3, &range, |it| &mut it.sparse_len_safe)?)
    }),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    On,
    /// Infinity and NaN are encoded as `null`.
    Null,
}

/// The options that a script can set for the rest of its run.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    decodes_invalid: Switch,
    encodes_invalid: Switch,
    /// Has no effect.
    keeps_buffer: Switch,
    /// Whether an array that is too sparse becomes an object instead of an error.
    converts_sparse: Switch,
    sparse_ratio: u32,
    sparse_len_safe: u32,
    decode_depth_max: u32,
    encode_depth_max: u32,
    precision: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            decodes_invalid: Switch::On,
            encodes_invalid: Switch::Off,
            keeps_buffer: Switch::On,
            converts_sparse: Switch::Off,
            sparse_ratio: 2,
            sparse_len_safe: 10,
            decode_depth_max: DEPTH_MAX,
            encode_depth_max: DEPTH_MAX,
            precision: 14,
        }
    }
}

/// Sets a switch from argument 1, if that is given, and pushes its value.
fn switch(lua: &mut Frame<'_>, field: fn(&mut Settings) -> &mut Switch) -> LuaResult<usize> {
    let mut settings = lua.run_state().json.get();
    let value = match lua.arg(1) {
        Value::Nil => *field(&mut settings),
        Value::Boolean(true) | Value::Bytes(b"on") => Switch::On,
        Value::Boolean(false) | Value::Bytes(b"off") => Switch::Off,
        Value::Bytes(b"null") => Switch::Null,
        Value::Bytes(_) | Value::Number(_) | Value::Table | Value::Function | Value::Null => {
            return Err(Error::Argument(1, "invalid option".into()));
        }
    };
    *field(&mut settings) = value;
    lua.run_state().json.set(settings);
    if value == Switch::Null {
        lua.push_bytes(b"null")
    } else {
        lua.push_boolean(value == Switch::On)
    }?;
    Ok(1)
}

/// Sets a number from argument `at`, if that is given, and pushes its value.
fn limit(
    lua: &mut Frame<'_>,
    at: usize,
    range: &RangeInclusive<u32>,
    field: fn(&mut Settings) -> &mut u32,
) -> LuaResult<usize> {
    let mut settings = lua.run_state().json.get();
    let value = lua.integer_arg_or(at, (*field(&mut settings)).into())?;
    let Some(value) = u32::try_from(value).ok().filter(|value| range.contains(value)) else {
        let (min, max) = (range.start(), range.end());
        return Err(Error::Argument(at, format!("expected integer between {min} and {max}")));
    };
    *field(&mut settings) = value;
    lua.run_state().json.set(settings);
    lua.push_number(value.into()).map(|()| 1)
}

fn check_one_arg(lua: &Frame<'_>) -> LuaResult<()> {
    if lua.arg_count() == 1 {
        Ok(())
    } else {
        Err(Error::Argument(1, "expected 1 argument".into()))
    }
}

fn encode(lua: &mut Frame<'_>) -> LuaResult<usize> {
    check_one_arg(lua)?;
    let mut writer =
        Writer { out: Vec::new(), settings: lua.run_state().json.get(), meter: lua.meter() };
    writer.value(lua, 1)?;
    lua.push_bytes(&writer.out).map(|()| 1)
}

fn unsupported(value: Value<'_>, reason: &str) -> Error {
    Error::Message(format!("Cannot serialise {}: {reason}", value.type_name()))
}

struct Writer<'a> {
    out: Vec<u8>,
    settings: Settings,
    meter: &'a Meter,
}

impl Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> LuaResult<()> {
        self.meter.append(&mut self.out, bytes)
    }

    /// Writes the last value of the frame.
    fn value(&mut self, lua: &mut Frame<'_>, depth: u32) -> LuaResult<()> {
        self.meter.charge(VALUE_WORK)?;
        match lua.last() {
            Value::Nil | Value::Null => self.write(b"null"),
            Value::Boolean(is_true) => self.write(if is_true { b"true" } else { b"false" }),
            Value::Number(number) => self.number(number),
            Value::Bytes(bytes) => self.string(bytes),
            Value::Function => Err(unsupported(Value::Function, "type not supported")),
            Value::Table => match self.array_len(lua, depth)? {
                0 => self.object(lua, depth),
                len => self.array(lua, len, depth),
            },
        }
    }

    fn number(&mut self, number: f64) -> LuaResult<()> {
        self.meter.charge(2 * VALUE_WORK)?;
        match if number.is_finite() { Switch::On } else { self.settings.encodes_invalid } {
            Switch::On => self.write(numbers::general(number, self.settings.precision).as_bytes()),
            Switch::Null => self.write(b"null"),
            Switch::Off => Err(unsupported(Value::Number(number), "must not be NaN or Inf")),
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> LuaResult<()> {
        self.meter.charge(rest.len())?;
        self.out.push(b'"');
        let is_escaped = |byte: &u8| matches!(byte, 0..32 | 127 | b'"' | b'\\' | b'/');
        while let Some(at) = rest.iter().position(is_escaped) {
            self.write(&rest[..at])?;
            match decode::ESCAPES.iter().find(|(_, byte)| *byte == rest[at]) {
                Some(&(letter, _)) => self.write(&[b'\\', letter])?,
                None => self.write(format!("\\u{:04x}", rest[at]).as_bytes())?,
            }
            rest = &rest[at + 1..];
        }
        self.write(rest)?;
        self.write(b"\"")
    }

    /// Returns the length of the last value as an array, or 0 if it must be an object.
    fn array_len(&self, lua: &mut Frame<'_>, depth: u32) -> LuaResult<usize> {
        let Settings { encode_depth_max, sparse_ratio, sparse_len_safe, .. } = self.settings;
        if depth > encode_depth_max.min(DEPTH_MAX) {
            lua.meter().is_too_deep.set(depth > DEPTH_MAX);
            return Err(Error::Message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let Some((count, len)) = array_shape(lua)? else { return Ok(0) };
        let len_max = count.saturating_mul(sparse_ratio as usize).max(sparse_len_safe as usize);
        match self.settings.converts_sparse {
            _ if sparse_ratio == 0 || len <= len_max => Ok(len),
            Switch::Off => Err(unsupported(Value::Table, "excessively sparse array")),
            Switch::On | Switch::Null => Ok(0),
        }
    }

    fn array(&mut self, lua: &mut Frame<'_>, len: usize, depth: u32) -> LuaResult<()> {
        for position in 1..=len {
            self.out.push(if position == 1 { b'[' } else { b',' });
            lua.push_element(lua.top(), position)?;
            self.value(lua, depth + 1)?;
            lua.pop();
        }
        self.write(b"]")
    }

    fn object(&mut self, lua: &mut Frame<'_>, depth: u32) -> LuaResult<()> {
        self.out.push(b'{');
        lua.for_each(lua.top(), &mut |lua| {
            self.key(lua.get(lua.top() - 1))?;
            self.value(lua, depth + 1)?;
            self.out.push(b',');
            Ok(true)
        })?;
        self.out.pop_if(|last| *last == b',');
        self.write(b"}")
    }

    fn key(&mut self, key: Value<'_>) -> LuaResult<()> {
        if let Value::Bytes(bytes) = key {
            return self.string(bytes).and_then(|()| self.write(b":"));
        }
        let Value::Number(number) = key else {
            return Err(unsupported(key, "table key must be a number or string"));
        };
        self.out.push(b'"');
        self.number(number)?;
        self.write(b"\":")
    }
}

/// Returns the number of keys of the last value and the greatest one, if all are positive integers.
pub(super) fn array_shape(lua: &mut Frame<'_>) -> LuaResult<Option<(usize, usize)>> {
    let mut shape = Some((0, 0));
    lua.for_each(lua.top(), &mut |lua| {
        lua.meter().charge(VALUE_WORK)?;
        let key = if let Value::Number(key) = lua.get(lua.top() - 1) { key } else { 0.0 };
        let position = numbers::exact(key).map(numbers::unsigned).filter(|position| *position > 0);
        shape = shape.zip(position).map(|((count, max), position)| (count + 1, position.max(max)));
        Ok(shape.is_some())
    })?;
    Ok(shape)
}
