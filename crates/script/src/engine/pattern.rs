//! Lua patterns, matched by backtracking with every step charged. Lua's own matcher cannot be
//! interrupted, and its recursion is unbounded.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::meter::Meter;
use super::vm::LuaResult;

/// Maximum number of captures, as in Lua.
const CAPTURES_MAX: usize = 32;
/// Maximum number of pending alternatives and captures, which bounds the recursion.
const DEPTH_MAX: usize = 200;
/// Work of one step of the matcher.
const STEP_WORK: usize = 8;

/// A part of the text that the pattern has put in parentheses.
#[derive(Clone, Copy, Debug)]
pub(super) enum Capture<'a> {
    /// Starts at this offset and has not been closed.
    Open(usize),
    Text(&'a [u8]),
    /// The offset of an empty pair of parentheses.
    Offset(usize),
}

/// Searches one text for one pattern.
pub(super) struct Matcher<'a> {
    pub(super) text: &'a [u8],
    pub(super) is_anchored: bool,
    /// The captures of the last match.
    pub(super) captures: ArrayVec<Capture<'a>, CAPTURES_MAX>,
    pattern: &'a [u8],
    meter: &'a Meter,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher in which a leading `^` is an ordinary byte.
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], meter: &'a Meter) -> Self {
        Self { text, is_anchored: false, captures: ArrayVec::new(), pattern, meter }
    }

    /// Makes a leading `^` an anchor.
    pub(super) fn with_anchor(mut self) -> Self {
        if let [b'^', rest @ ..] = self.pattern {
            (self.pattern, self.is_anchored) = (rest, true);
        }
        self
    }

    /// Returns the first match at or after offset `from`.
    pub(super) fn find(&mut self, from: usize) -> LuaResult<Option<Range<usize>>> {
        for start in (from..=self.text.len()).take(if self.is_anchored { 1 } else { usize::MAX }) {
            self.captures.clear();
            if let Some(end) = self.end_of(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Matches all of `pattern` at offset `at`, and returns where the match ends.
    fn end_of(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> LuaResult<Option<usize>> {
        if depth > DEPTH_MAX {
            self.meter.is_too_deep.set(true);
            return Err("pattern too complex".into());
        }
        loop {
            self.meter.charge(STEP_WORK)?;
            let (len, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Offset(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = self.split_class(&pattern[2..])?;
                    let has = |at: usize| contains(set, self.text.get(at).copied().unwrap_or(0));
                    ((!has(at.wrapping_sub(1)) && has(at)).then_some(0), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(at, *digit)?, rest),
                _ => {
                    let (class, rest) = self.split_class(pattern)?;
                    match (self.is_at(at, class)?, rest) {
                        (true, [b'*' | b'+' | b'-' | b'?', ..]) => {
                            return self.quantified(at, class, rest, depth);
                        }
                        (false, [b'*' | b'-' | b'?', rest @ ..]) => (Some(0), rest),
                        (is_match, _) => (is_match.then_some(1), rest),
                    }
                }
            };
            let Some(len) = len else { return Ok(None) };
            (at, pattern) = (at + len, rest);
        }
    }

    /// Continues after a `class` that matches at `at`. `pattern` starts with its quantifier.
    fn quantified(
        &mut self,
        at: usize,
        class: &[u8],
        pattern: &[u8],
        depth: usize,
    ) -> LuaResult<Option<usize>> {
        let (quantifier, rest, mut last) = (pattern[0], &pattern[1..], at);
        if quantifier == b'-' {
            loop {
                let end = self.end_of(last, rest, depth + 1)?;
                if end.is_some() || !self.is_at(last, class)? {
                    return Ok(end);
                }
                last += 1;
            }
        }
        last += 1;
        while quantifier != b'?' && self.is_at(last, class)? {
            last += 1;
        }
        let mut starts = (at + usize::from(quantifier == b'+')..=last).rev();
        starts.find_map(|start| self.end_of(start, rest, depth + 1).transpose()).transpose()
    }

    fn open(
        &mut self,
        capture: Capture<'a>,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> LuaResult<Option<usize>> {
        self.captures.try_push(capture).map_err(|_| "too many captures")?;
        let end = self.end_of(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> LuaResult<Option<usize>> {
        let mut captures = self.captures.iter().copied().enumerate();
        let Some((idx, Capture::Open(start))) =
            captures.rfind(|it| matches!(it.1, Capture::Open(_)))
        else {
            return Err("invalid pattern capture".into());
        };
        self.captures[idx] = Capture::Text(&self.text[start..at]);
        let end = self.end_of(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[idx] = Capture::Open(start);
        }
        Ok(end)
    }

    /// Returns the length of the balanced text at `at`.
    fn balanced(&self, at: usize, open: u8, close: u8) -> LuaResult<Option<usize>> {
        let Some(inner) = self.text[at..].strip_prefix(&[open]) else { return Ok(None) };
        let mut depth = 1;
        let len = inner.iter().position(|&byte| {
            depth = if byte == close { depth - 1 } else { depth + usize::from(byte == open) };
            depth == 0
        });
        self.meter.charge(len.unwrap_or(inner.len()))?;
        Ok(len.map(|len| len + 2))
    }

    /// Returns the length of capture `digit` if it appears again at `at`.
    fn repeated(&self, at: usize, digit: u8) -> LuaResult<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Text(text)) => {
                self.meter.charge(text.len())?;
                Ok(self.text[at..].starts_with(text).then_some(text.len()))
            }
            Some(Capture::Offset(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err("invalid capture index".into()),
        }
    }

    #[inline]
    fn is_at(&self, at: usize, class: &[u8]) -> LuaResult<bool> {
        self.meter.charge(2 + class.len())?;
        Ok(self.text.get(at).is_some_and(|&byte| contains(class, byte)))
    }

    /// Splits off the first character class: a byte, an escape, or a set in brackets.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> LuaResult<(&'p [u8], &'p [u8])> {
        let item_len = |at: usize| 1 + usize::from(pattern.get(at) == Some(&b'%'));
        if !pattern.starts_with(b"[") {
            return Ok(pattern
                .split_at_checked(item_len(0))
                .ok_or("malformed pattern (ends with '%')")?);
        }
        let mut len = 1 + usize::from(pattern.starts_with(b"[^"));
        // The first item may be a closing bracket.
        len += item_len(len);
        while pattern.get(len).is_some_and(|&byte| byte != b']') {
            len += item_len(len);
        }
        self.meter.charge(len)?;
        Ok(pattern.split_at_checked(len + 1).ok_or("malformed pattern (missing ']')")?)
    }
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => escape_contains(*letter, byte),
        [b'[', b'^', items @ .., _] => !set_contains(items, byte),
        [b'[', items @ .., _] => set_contains(items, byte),
        _ => class == [byte],
    }
}

fn set_contains(mut items: &[u8], byte: u8) -> bool {
    loop {
        let is_match;
        (is_match, items) = match items {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_contains(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [single, rest @ ..] => (*single == byte, rest),
        };
        if is_match {
            return true;
        }
    }
}

fn escape_contains(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
