//! Converts the replies of commands to Lua values, and the result of a script to a reply.

use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Item, Items, Reply};

use super::meter::VALUE_WORK;
use super::numbers;
use super::vm::{Frame, LuaResult, Value};

/// Maximum nesting of a result. A forwarding node must be able to decode it inside a transaction.
const DEPTH_MAX: usize = 30;
/// Maximum length of a status or an error, in bytes, for the same reason. The rest is dropped.
const LINE_LEN_MAX: usize = 16 * 1024;

/// Returns `text` as one line of bounded length.
pub(super) fn line(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(LINE_LEN_MAX)]).replace(['\r', '\n'], " ")
}

/// Pushes the table `{[tag] = text}`.
pub(super) fn push_tagged(lua: &mut Frame<'_>, tag: &str, text: &[u8]) -> LuaResult<()> {
    push_wrapped(lua, tag, |lua| lua.push_bytes(text))
}

fn push_wrapped(
    lua: &mut Frame<'_>,
    tag: &str,
    push: impl FnOnce(&mut Frame<'_>) -> LuaResult<()>,
) -> LuaResult<()> {
    lua.push_table(0, 1)?;
    lua.push_bytes(tag.as_bytes())?;
    push(lua)?;
    lua.set_pair()
}

/// Pushes the complete reply of a command.
pub(super) fn push_reply(lua: &mut Frame<'_>, bytes: &[u8]) -> LuaResult<()> {
    push_next(lua, &mut Reply { head: Item::Null, bytes }.items())
}

fn push_next(lua: &mut Frame<'_>, items: &mut Items<'_>) -> LuaResult<()> {
    lua.meter().charge(VALUE_WORK)?;
    match items.next().unwrap_or(Item::Null) {
        Item::Bulk(bytes) => lua.push_bytes(bytes),
        Item::Integer(number) => lua.push_number(number as f64),
        Item::Null if lua.run_state().is_resp3.get() => lua.push_nil(),
        Item::Null => lua.push_boolean(false),
        Item::Boolean(is_true) => lua.push_boolean(is_true),
        Item::Simple(text) => push_tagged(lua, "ok", text),
        Item::Error(text) => push_tagged(lua, "err", text),
        Item::BigNumber(digits) => push_tagged(lua, "big_number", digits),
        Item::Double(number) => push_wrapped(lua, "double", |lua| lua.push_number(number)),
        Item::Verbatim { format, text } => push_wrapped(lua, "verbatim_string", |lua| {
            push_tagged(lua, "string", text)?;
            lua.push_bytes(b"format")?;
            lua.push_bytes(format)?;
            lua.set_pair()
        }),
        Item::Array(count) | Item::Push(count) => {
            lua.push_table(count, 0)?;
            (1..=count).try_for_each(|at| push_next(lua, items).map(|()| lua.set_element(at)))
        }
        item @ (Item::Map(count) | Item::Attribute(count) | Item::Set(count)) => {
            let is_set = matches!(item, Item::Set(_));
            push_wrapped(lua, if is_set { "set" } else { "map" }, |lua| {
                lua.push_table(0, count)?;
                (0..count).try_for_each(|_| {
                    push_next(lua, items)?;
                    if is_set { lua.push_boolean(true) } else { push_next(lua, items) }?;
                    lua.set_pair()
                })
            })
        }
    }
}

const TOO_DEEP: Failure = Failure::limit_text(
    "ERR the script had no effect, because its result is nested more than 30 levels deep",
);
const TOO_LONG: Failure = Failure::limit_text(
    "ERR the script had no effect, because its result is too long for a reply: return less data",
);

/// Appends the last value of the frame as a reply.
pub(super) fn write_result(
    lua: &mut Frame<'_>,
    protocol: Protocol,
    len_max: usize,
    out: &mut Vec<u8>,
) -> LuaResult<()> {
    let (at, len_max) = (lua.top(), out.len() + len_max);
    Writer { out, protocol, len_max }.value(lua, at, 0)
}

struct Writer<'o> {
    out: &'o mut Vec<u8>,
    protocol: Protocol,
    len_max: usize,
}

impl Writer<'_> {
    fn reply(&mut self) -> Encoder<'_> {
        Encoder::new(self.out, self.protocol)
    }

    fn value(&mut self, lua: &mut Frame<'_>, at: usize, depth: usize) -> LuaResult<()> {
        let (start, top) = (self.out.len(), lua.top());
        match lua.get(at) {
            Value::Bytes(bytes) => self.reply().bulk(bytes),
            Value::Number(number) => self.reply().integer(numbers::truncate(number)),
            Value::Boolean(is_true) if lua.run_state().is_resp3.get() => {
                self.reply().boolean(is_true);
            }
            Value::Boolean(true) => self.reply().integer(1),
            Value::Nil | Value::Boolean(false) | Value::Function | Value::Null => {
                self.reply().null();
            }
            Value::Table if depth == DEPTH_MAX => {
                return Err(lua.meter().abort(TOO_DEEP));
            }
            Value::Table => {
                if !self.tagged(lua, at)? {
                    self.aggregate(lua, at, depth + 1)?;
                }
                lua.truncate(top);
            }
        }
        if self.out.len() > self.len_max {
            return Err(lua.meter().abort(TOO_LONG));
        }
        lua.meter().charge(VALUE_WORK + (self.out.len() - start) / 4)
    }

    /// Writes a table that stands for a single value. Returns false for any other table.
    fn tagged(&mut self, lua: &mut Frame<'_>, table: usize) -> LuaResult<bool> {
        if let Value::Bytes(text) = lua.push_field(table, "err")? {
            self.reply().error(&line(text));
        } else if let Value::Bytes(text) = lua.push_field(table, "ok")? {
            self.reply().simple(&line(text));
        } else if let Value::Number(number) = lua.push_field(table, "double")? {
            let mut text = Vec::new();
            numbers::write_shortest(number, &mut text);
            self.number(b",", &text);
        } else if let Value::Bytes(text) = lua.push_field(table, "big_number")? {
            let digits = text.strip_prefix(b"-").unwrap_or(text);
            if (1..LINE_LEN_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit) {
                self.number(b"(", text);
            } else {
                self.reply().bulk(text);
            }
        } else {
            return Ok(
                lua.push_field(table, "verbatim_string")? == Value::Table && self.verbatim(lua)?
            );
        }
        Ok(true)
    }

    fn number(&mut self, kind: &[u8], text: &[u8]) {
        match self.protocol {
            Protocol::Two => self.reply().bulk(text),
            Protocol::Three => self.out.extend([kind, text, b"\r\n"].concat()),
        }
    }

    fn verbatim(&mut self, lua: &mut Frame<'_>) -> LuaResult<bool> {
        let table = lua.top();
        let Value::Bytes(format) = lua.push_field(table, "format")? else { return Ok(false) };
        let format = [0, 1, 2].map(|idx| format.get(idx).copied().unwrap_or(b' '));
        let Value::Bytes(text) = lua.push_field(table, "string")? else { return Ok(false) };
        self.reply().verbatim(text);
        if self.protocol == Protocol::Three {
            let start = self.out.len() - text.len() - "txt:\r\n".len();
            self.out[start..start + 3].copy_from_slice(&format);
        }
        Ok(true)
    }

    fn aggregate(&mut self, lua: &mut Frame<'_>, table: usize, depth: usize) -> LuaResult<()> {
        lua.meter().charge(4 * VALUE_WORK)?;
        let (start, mut count) = (self.out.len(), 0);
        let is_map = lua.push_field(table, "map")? == Value::Table;
        let is_set = !is_map && lua.push_field(table, "set")? == Value::Table;
        let first = lua.top() + 1;
        if is_map || is_set {
            lua.for_each(first - 1, &mut |lua| {
                count += 1;
                (first..=first + usize::from(is_map))
                    .try_for_each(|at| self.value(lua, at, depth))?;
                Ok(true)
            })?;
        } else {
            while lua.push_element(table, count + 1)? != Value::Nil {
                count += 1;
                self.value(lua, first, depth)?;
                lua.pop();
            }
        }
        // The header is written last, because a weak table can shrink while it is read.
        let elements_len = self.out.len() - start;
        match (is_map, is_set) {
            (true, _) => self.reply().map(count),
            (_, true) => self.reply().set(count),
            _ => self.reply().array(count),
        }
        self.out[start..].rotate_left(elements_len);
        Ok(())
    }
}
