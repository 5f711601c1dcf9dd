//! `cjson.decode`. Strings need not be UTF-8, and by default numbers may take the forms of C.

use std::borrow::Cow;

use super::{DEPTH_MAX, Settings, Switch, check_one_arg};
use crate::engine::meter::VALUE_WORK;
use crate::engine::vm::{Error, Frame, LuaResult};

/// The letter after a backslash, and the byte that it stands for.
pub(super) const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b't', 9),
    (b'n', 10),
    (b'f', 12),
    (b'r', 13),
];

#[derive(PartialEq)]
enum Token<'a> {
    Punctuation(u8),
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

struct Parser<'a> {
    text: &'a [u8],
    settings: Settings,
    token: Token<'a>,
    /// The offset of `token`, or of its invalid part.
    start: usize,
    /// The offset after `token`.
    at: usize,
}

pub(super) fn decode(lua: &mut Frame<'_>) -> LuaResult<usize> {
    check_one_arg(lua)?;
    let (text, settings) = (lua.bytes_arg(1)?, lua.run_state().json.get());
    lua.meter().charge(2 * text.len())?;
    let mut parser = Parser { text, settings, token: Token::End, start: 0, at: 0 };
    parser.advance();
    parser.value(lua, 1)?;
    if parser.token == Token::End { Ok(1) } else { Err(parser.expected("the end")) }
}

impl<'a> Parser<'a> {
    /// Pushes the value that starts at the current token, and moves past it.
    fn value(&mut self, lua: &mut Frame<'_>, depth: u32) -> LuaResult<()> {
        lua.meter().charge(VALUE_WORK).and_then(|()| lua.meter().check_capacity(0))?;
        match &self.token {
            Token::String(bytes) => lua.push_bytes(bytes),
            Token::Number(number) => lua.push_number(*number),
            Token::Boolean(is_true) => lua.push_boolean(*is_true),
            Token::Null => lua.push_null(),
            Token::Punctuation(b'[') => self.table(lua, b']', depth),
            Token::Punctuation(b'{') => self.table(lua, b'}', depth),
            Token::Punctuation(_) | Token::End | Token::Invalid(_) => Err(self.expected("value")),
        }?;
        self.advance();
        Ok(())
    }

    /// Pushes an array or an object, and stops at its `close`.
    fn table(&mut self, lua: &mut Frame<'_>, close: u8, depth: u32) -> LuaResult<()> {
        if depth > self.settings.decode_depth_max.min(DEPTH_MAX) {
            lua.meter().is_too_deep.set(depth > DEPTH_MAX);
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(Error::Message(text));
        }
        lua.push_table(0, 0)?;
        self.advance();
        let (is_array, mut count) = (close == b']', 0);
        while self.token != Token::Punctuation(close) {
            if count > 0 {
                self.skip(
                    b',',
                    if is_array { "comma or array end" } else { "comma or object end" },
                )?;
            }
            count += 1;
            if is_array {
                self.value(lua, depth + 1)?;
                lua.set_element(count);
            } else {
                self.key(lua)?;
                self.value(lua, depth + 1)?;
                lua.set_pair()?;
            }
        }
        Ok(())
    }

    fn key(&mut self, lua: &mut Frame<'_>) -> LuaResult<()> {
        let Token::String(key) = &self.token else {
            return Err(self.expected("object key string"));
        };
        lua.push_bytes(key)?;
        self.advance();
        self.skip(b':', "colon")
    }

    fn skip(&mut self, byte: u8, name: &str) -> LuaResult<()> {
        if self.token != Token::Punctuation(byte) {
            return Err(self.expected(name));
        }
        self.advance();
        Ok(())
    }

    fn expected(&self, name: &str) -> Error {
        let found = match self.token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        Error::Message(format!("Expected {name} but found {found} at character {}", self.start + 1))
    }

    /// Reads the next token.
    fn advance(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
        self.start = self.at;
        let (token, len) = match &self.text[self.at..] {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (Token::Punctuation(*byte), 1)
            }
            [b'"', ..] => (self.string(), 0),
            rest if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            rest if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            rest if rest.starts_with(b"null") => (Token::Null, 4),
            [b'-' | b'+' | b'0'..=b'9', ..] => {
                (self.number().unwrap_or(Token::Invalid("invalid number")), 0)
            }
            [b'.', ..] => (Token::Invalid("invalid token"), 0),
            _ => (self.number().unwrap_or(Token::Invalid("invalid token")), 0),
        };
        (self.token, self.at) = (token, self.at + len);
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().position(|&byte| !accepts(byte)).unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    fn number(&mut self) -> Option<Token<'a>> {
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        let (sign, digits) = word.strip_prefix(b"-").map_or((1.0, word), |digits| (-1.0, digits));
        let is_standard =
            matches!(digits, [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.' | b'e' | b'E', ..]);
        if !is_standard && self.settings.decodes_invalid == Switch::Off {
            return None;
        }
        Some(Token::Number(match digits {
            [b'0', b'x' | b'X', digits @ ..] => sign * hexadecimal(digits)? as f64,
            _ => str::from_utf8(word).ok()?.parse().ok()?,
        }))
    }

    fn string(&mut self) -> Token<'a> {
        let is_plain = |byte| !matches!(byte, b'"' | b'\\' | 0);
        self.at += 1;
        let mut bytes = Cow::Borrowed(self.take_while(is_plain));
        while self.text.get(self.at) != Some(&b'"') {
            let start = self.at;
            if let Err(reason) = self.escape(bytes.to_mut()) {
                self.start = start;
                return Token::Invalid(reason);
            }
            bytes.to_mut().extend_from_slice(self.take_while(is_plain));
        }
        self.at += 1;
        Token::String(bytes)
    }

    fn escape(&mut self, out: &mut Vec<u8>) -> Result<(), &'static str> {
        match &self.text[self.at..] {
            [b'\\', b'u', ..] => {
                let decoded = char::decode_utf16(std::iter::from_fn(|| self.code_unit())).next();
                let char = decoded.and_then(Result::ok).ok_or("invalid unicode escape code")?;
                out.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
            }
            [b'\\', rest @ ..] => {
                let escape = ESCAPES.iter().find(|(letter, _)| rest.first() == Some(letter));
                out.push(escape.ok_or("invalid escape code")?.1);
                self.at += 2;
            }
            _ => return Err("unexpected end of string"),
        }
        Ok(())
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text[self.at..].strip_prefix(b"\\u")?.get(..4)?;
        self.at += 6;
        hexadecimal(digits)?.try_into().ok()
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok().filter(|it| !it.starts_with('+'))?, 16).ok()
}
