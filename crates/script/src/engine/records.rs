//! The `struct` library: binary records that a format string describes. Default sizes and byte
//! order are those of x86-64 on every platform.

use super::vm::{Error, Frame, LuaResult, Value};
use super::{Library, numbers};

/// Maximum length of an integer field, in bytes.
const INTEGER_LEN_MAX: usize = 32;
/// Work per byte of a format.
const FORMAT_WORK: usize = 20;

pub(super) const LIBRARY: Library = &[("pack", pack), ("size", size), ("unpack", unpack)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of fixed length. Length 0 means that the data determines it.
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    /// The offset after alignment.
    start: usize,
    len: usize,
}

struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn of(lua: &Frame<'a>) -> LuaResult<Self> {
        let rest = lua.bytes_arg(1)?;
        lua.meter().charge(rest.len().saturating_mul(FORMAT_WORK))?;
        Ok(Self { rest, is_big_endian: false, alignment: 1 })
    }

    /// Returns the next field, given the offset at which the previous one ended.
    fn next(&mut self, offset: usize) -> LuaResult<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, len) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'i' | b'I' => (integer, self.number_or(4)?),
                b'l' | b'L' | b'T' => (integer, 8),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.number_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.configure(option)?;
                    continue;
                }
            };
            if kind == integer && len > INTEGER_LEN_MAX {
                let text = format!("integral size {len} is larger than limit of {INTEGER_LEN_MAX}");
                return Err(Error::Message(text));
            }
            let alignment = if kind == Kind::Chars { 1 } else { len.clamp(1, self.alignment) };
            // Masks give the same padding as Valkey if the length is not a power of two.
            let padding = (alignment - (offset & (alignment - 1))) & (alignment - 1);
            return Ok(Some(Field { kind, start: offset + padding, len }));
        }
        Ok(None)
    }

    fn configure(&mut self, option: u8) -> LuaResult<()> {
        match char::from(option) {
            ' ' => {}
            '<' | '>' => self.is_big_endian = option == b'>',
            '!' => self.alignment = self.number_or(8)?,
            other => return Err(Error::Argument(1, format!("invalid format option '{other}'"))),
        }
        if !self.alignment.is_power_of_two() {
            return Err(Error::Message(format!(
                "alignment {} is not a power of 2",
                self.alignment
            )));
        }
        Ok(())
    }

    fn number_or(&mut self, default: usize) -> LuaResult<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let Some(digits) = self.rest.split_off(..len).filter(|_| len > 0) else {
            return Ok(default);
        };
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i32>().ok());
        Ok(numbers::unsigned(number.ok_or("integral size overflow")?.into()))
    }

    /// Converts between little-endian and the format's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn size(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (mut format, mut end) = (Format::of(lua)?, 0);
    while let Some(Field { kind, start, len }) = format.next(end)? {
        if matches!(kind, Kind::Chars | Kind::Terminated) && len == 0 {
            let option = if kind == Kind::Chars { "c0" } else { "s" };
            return Err(Error::Argument(1, format!("option '{option}' has no fixed size")));
        }
        end = start + len;
    }
    lua.push_number(end as f64).map(|()| 1)
}

fn pack(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (mut format, mut out, mut at) = (Format::of(lua)?, Vec::new(), 1);
    while let Some(Field { kind, start, len }) = format.next(out.len())? {
        out.resize(start, 0);
        at += usize::from(kind != Kind::Padding);
        let bits = match kind {
            Kind::Padding => 0,
            Kind::Signed | Kind::Unsigned => integer_bits(lua.number_arg(at)?),
            Kind::Float if len == 4 => numbers::single(lua.number_arg(at)?).to_bits().into(),
            Kind::Float => lua.number_arg(at)?.to_bits(),
            Kind::Chars | Kind::Terminated => {
                let bytes = lua.bytes_arg(at)?;
                let bytes = if len == 0 { Some(bytes) } else { bytes.get(..len) };
                // Valkey also reports the position after that of the string.
                let bytes =
                    bytes.ok_or_else(|| Error::Argument(at + 1, "string too short".into()))?;
                lua.meter().append(&mut out, bytes)?;
                out.extend((kind == Kind::Terminated).then_some(0));
                continue;
            }
        };
        lua.meter().append(&mut out, &bits.to_le_bytes())?;
        out.resize(start + len, 0);
        format.reorder(&mut out[start..]);
    }
    lua.push_bytes(&out).map(|()| 1)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "fields wrap around")]
fn integer_bits(number: f64) -> u64 {
    number as i128 as u64
}

fn unpack(lua: &mut Frame<'_>) -> LuaResult<usize> {
    let (mut format, data) = (Format::of(lua)?, lua.bytes_arg(2)?);
    let Some(mut end) = numbers::unsigned(lua.integer_arg_or(3, 1)?).checked_sub(1) else {
        return Err(Error::Argument(3, "offset must be 1 or greater".into()));
    };
    let too_short = || Error::Argument(2, "data string too short".into());
    while let Some(Field { kind, start, mut len }) = format.next(end)? {
        let rest = data.get(start..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            len = memchr::memchr(0, rest).ok_or("unfinished string in data")?;
        } else if kind == Kind::Chars && len == 0 {
            let previous = last_number(lua).ok_or("format 'c0' needs a previous size")?;
            len = usize::try_from(numbers::truncate(previous)).map_err(|_| too_short())?;
            lua.pop();
        }
        let bytes = rest.get(..len).ok_or_else(too_short)?;
        match kind {
            Kind::Padding => {}
            Kind::Chars | Kind::Terminated => lua.push_bytes(bytes)?,
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                lua.push_number(number_of(bytes, kind, &format))?;
            }
        }
        end = start + len + usize::from(kind == Kind::Terminated);
    }
    lua.push_number((end + 1) as f64)?;
    Ok(lua.top() - lua.arg_count())
}

/// Returns the last unpacked value, if it is a number or the text of one.
fn last_number(lua: &Frame<'_>) -> Option<f64> {
    match lua.last() {
        _ if lua.top() == lua.arg_count() => None,
        Value::Number(number) => Some(number),
        Value::Bytes(text) => str::from_utf8(text).ok()?.trim().parse().ok(),
        Value::Nil | Value::Boolean(_) | Value::Table | Value::Function | Value::Null => None,
    }
}

fn number_of(field: &[u8], kind: Kind, format: &Format<'_>) -> f64 {
    let (mut bytes, len) = ([0; INTEGER_LEN_MAX], field.len());
    bytes[..len].copy_from_slice(field);
    format.reorder(&mut bytes[..len]);
    let bits = u64::from_le_bytes(std::array::from_fn(|idx| bytes[idx]));
    let unused = 64 - 8 * len.clamp(1, 8);
    match (kind, len) {
        (Kind::Float, 4) => f32::from_le_bytes(std::array::from_fn(|idx| bytes[idx])).into(),
        (Kind::Float, _) => f64::from_bits(bits),
        (Kind::Signed, _) => ((bits << unused).cast_signed() >> unused) as f64,
        _ => bits as f64,
    }
}
