//! The functions of the `string` library whose cost the length of their result does not bound.

use std::ops::Range;

use super::meter::VALUE_WORK;
use super::numbers::{general, signed, unsigned};
use super::pattern::{Capture, Matcher};
use super::vm::{Error, Frame, LuaResult, Value};
use super::{INDEX_FUNCTION, Library};

/// Maximum nesting of `gsub`. Lua's limit of 200 calls would use too much of the thread's stack.
const GSUB_DEPTH_MAX: usize = 16;

pub(super) const LIBRARY: Library = &[
    ("find", find),
    ("gsub", gsub),
    ("match", first_match),
    ("next_match", next_match),
    ("rep", rep),
];

fn rep(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (text, count) = (lua.bytes_arg(1)?, unsigned(lua.integer_arg(2)?));
    lua.meter().check_capacity(text.len().saturating_mul(count))?;
    lua.meter().charge(text.len() * count / 2)?;
    lua.push_bytes(&text.repeat(count)).map(|()| 1)
}

fn matcher_of<'f>(lua: &Frame<'f>) -> LuaResult<Matcher<'f>> {
    Ok(Matcher::new(lua.bytes_arg(1)?, lua.bytes_arg(2)?, lua.meter()))
}

/// Returns the offset for argument 3, a position that counts from the end if it is negative.
fn start_arg(lua: &Frame<'_>, text: &[u8]) -> LuaResult<usize> {
    let position = lua.integer_arg_or(3, 1)?;
    Ok(unsigned(position + if position < 0 { signed(text.len()) } else { -1 }).min(text.len()))
}

fn find(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let mut matcher = matcher_of(lua)?.with_anchor();
    let (text, pattern) = (matcher.text, lua.bytes_arg(2)?);
    let from = start_arg(lua, text)?;
    lua.meter().charge(2 * pattern.len())?;
    let found = if lua.arg(4).is_true() || !pattern.iter().any(|it| b"$%(*+-.?[^".contains(it)) {
        let skipped = memchr::memmem::find(&text[from..], pattern);
        lua.meter().charge(skipped.unwrap_or(text.len() - from) / 2)?;
        skipped.map(|skipped| from + skipped..from + skipped + pattern.len())
    } else {
        matcher.find(from)?
    };
    let Some(found) = found else { return lua.push_nil().map(|()| 1) };
    lua.push_number((found.start + 1) as f64)?;
    lua.push_number(found.end as f64)?;
    Ok(2 + push_captures(lua, &matcher.captures)?)
}

fn first_match(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let mut matcher = matcher_of(lua)?.with_anchor();
    let from = start_arg(lua, matcher.text)?;
    match find_capturing(&mut matcher, from)? {
        Some(_) => push_captures(lua, &matcher.captures),
        None => lua.push_nil().map(|()| 1),
    }
}

/// One step of `gmatch`: returns the offset for the next step, and the captures.
fn next_match(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (mut matcher, from) = (matcher_of(lua)?, unsigned(lua.integer_arg(3)?));
    let Some(found) = find_capturing(&mut matcher, from)? else { return Ok(0) };
    lua.push_number(found.end.max(found.start + 1) as f64)?;
    Ok(1 + push_captures(lua, &matcher.captures)?)
}

/// Finds a match. If the pattern has no captures, the whole match becomes one.
fn find_capturing(matcher: &mut Matcher<'_>, from: usize) -> LuaResult<Option<Range<usize>>> {
    let found = matcher.find(from)?;
    if let Some(found) = found.clone().filter(|_| matcher.captures.is_empty()) {
        matcher.captures.push(Capture::Text(&matcher.text[found]));
    }
    Ok(found)
}

fn push_captures(lua: &mut Frame<'_>, captures: &[Capture<'_>]) -> LuaResult<usize> {
    for capture in captures {
        match *capture {
            Capture::Text(text) => lua.push_bytes(text)?,
            Capture::Offset(offset) => lua.push_number((offset + 1) as f64)?,
            Capture::Open(_) => return Err("unfinished capture".into()),
        }
    }
    Ok(captures.len())
}

fn gsub(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let mut matcher = matcher_of(lua)?.with_anchor();
    let (text, meter) = (matcher.text, lua.meter());
    let count_max =
        lua.integer_arg_or(4, i64::MAX)?.min(if matcher.is_anchored { 1 } else { i64::MAX });
    let template = lua.bytes_arg(3).ok();
    if template.is_none() && !matches!(lua.arg(3), Value::Table | Value::Function) {
        return Err(Error::Argument(3, "string/function/table expected".into()));
    }
    let (mut out, mut count, mut copied, mut from) = (Vec::new(), 0, 0, 0);
    while count < count_max
        && let Some(found) = find_capturing(&mut matcher, from)?
    {
        meter.append(&mut out, &text[copied..found.start])?;
        (count, copied, from) = (count + 1, found.end, found.end.max(found.start + 1));
        if let Some(template) = template {
            expand(lua, template, &text[found], &matcher.captures, &mut out)?;
        } else {
            // The replacement may call `gsub` again, and all the buffers share one limit.
            meter.holding(out.len(), || push_replacement(lua, &matcher.captures))?;
            append_last(lua, &text[found], &mut out)?;
        }
    }
    meter.append(&mut out, &text[copied..])?;
    lua.push_bytes(&out)?;
    lua.push_number(count as f64).map(|()| 2)
}

fn expand(
    lua: &mut Frame<'_>,
    mut template: &[u8],
    whole: &[u8],
    captures: &[Capture<'_>],
    out: &mut Vec<u8>,
) -> LuaResult<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        lua.meter().append(out, &template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => lua.meter().append(out, whole)?,
            digit @ b'1'..=b'9' => {
                let capture = captures.get(usize::from(digit - b'1'));
                push_captures(lua, &[*capture.ok_or("invalid capture index")?])?;
                append_last(lua, whole, out)?;
            }
            byte => out.push(byte),
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    lua.meter().append(out, template)
}

/// Pushes the value that argument 3, a table or a function, has for a match.
fn push_replacement(lua: &mut Frame<'_>, captures: &[Capture<'_>]) -> LuaResult<()> {
    let is_table = lua.arg(3) == Value::Table;
    if is_table {
        lua.push_registered(INDEX_FUNCTION)?;
    }
    lua.push_copy(3)?;
    let count = push_captures(lua, captures)?;
    let depth = &lua.run_state().gsub_depth;
    if depth.get() == GSUB_DEPTH_MAX {
        lua.meter().is_too_deep.set(true);
        return Err("calls of gsub are nested more than 16 levels deep".into());
    }
    depth.set(depth.get() + 1);
    let result = lua.call(count + usize::from(is_table), 1, None);
    depth.set(depth.get() - 1);
    result
}

/// Pops a replacement and appends it, or `whole` if it is false or nil.
fn append_last(lua: &mut Frame<'_>, whole: &[u8], out: &mut Vec<u8>) -> LuaResult<()> {
    match lua.last() {
        Value::Nil | Value::Boolean(false) => lua.meter().append(out, whole)?,
        Value::Bytes(bytes) => lua.meter().append(out, bytes)?,
        Value::Number(number) => lua.meter().append(out, general(number, 14).as_bytes())?,
        other @ (Value::Boolean(true) | Value::Table | Value::Function | Value::Null) => {
            let name = other.type_name();
            return Err(Error::Message(format!("invalid replacement value (a {name})")));
        }
    }
    lua.pop();
    lua.meter().charge(VALUE_WORK)
}
