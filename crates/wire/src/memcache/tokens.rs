//! Splits command lines into tokens, and parses their numbers.

use core::ops::Range;

use super::Expiration;

/// The remaining space-separated tokens of a complete line.
#[derive(Clone, Debug)]
pub(super) struct Tokens<'a> {
    rest: &'a [u8],
    /// Offset of the line's end in the input.
    end: usize,
}

impl<'a> Tokens<'a> {
    /// Creates the tokens of `line`, a range of `input` without the line break.
    #[inline]
    pub(super) fn of(input: &'a [u8], line: Range<usize>) -> Self {
        Self { end: line.end, rest: input.get(line).unwrap_or_default() }
    }

    /// Returns the range of the input that has not been consumed.
    #[inline]
    pub(super) fn remaining(&self) -> Range<usize> {
        self.end.saturating_sub(self.rest.len())..self.end
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        while let [b' ', rest @ ..] = self.rest {
            self.rest = rest;
        }
        let len = self.rest.iter().position(|&byte| byte == b' ').unwrap_or(self.rest.len());
        let (token, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        (len > 0).then_some(token)
    }
}

/// A token of a line whose end may not have arrived.
pub(super) struct Word {
    /// Empty at the end of the line.
    pub(super) range: Range<usize>,
    /// Offset after the space or line break that follows the token.
    pub(super) next: usize,
    pub(super) ends_line: bool,
}

/// Returns the first token at or after `start`, or `None` if it is incomplete.
#[inline(always)]
pub(super) fn word(input: &[u8], mut start: usize) -> Option<Word> {
    while *input.get(start)? == b' ' {
        start = start.checked_add(1)?;
    }
    let delimiter = start.checked_add(token_len(input.get(start..)?)?)?;
    let ends_line = input.get(delimiter) == Some(&b'\n');
    let range = if ends_line { without_return(input, start..delimiter) } else { start..delimiter };
    Some(Word { range, next: delimiter.checked_add(1)?, ends_line })
}

/// Returns the offset of the first space or line feed. Tokens are short, so testing eight bytes at
/// a time is cheaper than calling a vectorized search.
#[inline(always)]
pub(super) fn token_len(bytes: &[u8]) -> Option<usize> {
    let each = |byte| u64::from_le_bytes([byte; 8]);
    // The lowest set bit of the result is in the first zero byte of `word`.
    let zeros = |word: u64| word.wrapping_sub(each(1)) & !word & each(0x80);
    let (mut rest, mut len) = (bytes, 0usize);
    while let Some((chunk, tail)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        let found = zeros(word ^ each(b' ')) | zeros(word ^ each(b'\n'));
        if found != 0 {
            return Some(len.wrapping_add(found.trailing_zeros() as usize / 8));
        }
        (rest, len) = (tail, len.wrapping_add(8));
    }
    Some(len.wrapping_add(rest.iter().position(|byte| matches!(byte, b' ' | b'\n'))?))
}

/// Returns the tokens from `start` to the end of the line, and the offset of the next line.
#[inline]
pub(super) fn rest_of_line(input: &[u8], start: usize) -> Option<(Tokens<'_>, usize)> {
    let end = start.checked_add(memchr::memchr(b'\n', input.get(start..)?)?)?;
    Some((Tokens::of(input, without_return(input, start..end)), end.checked_add(1)?))
}

#[inline]
fn without_return(input: &[u8], range: Range<usize>) -> Range<usize> {
    let has_return = matches!(input.get(range.clone()), Some([.., b'\r']));
    range.start..range.end.saturating_sub(has_return.into())
}

/// Parses an unsigned decimal number.
#[inline]
pub(super) fn number<N: TryFrom<u64>>(token: &[u8]) -> Option<N> {
    let digits = Some(token.strip_prefix(b"+").unwrap_or(token)).filter(|it| !it.is_empty())?;
    let add_digit = |sum: u64, byte: &u8| {
        sum.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into())
    };
    digits.iter().try_fold(0, add_digit)?.try_into().ok()
}

/// Parses an expiration time.
#[inline]
pub(super) fn expiration(token: &[u8]) -> Option<Expiration> {
    let magnitude = token.strip_prefix(b"-");
    let secs: u64 = number(magnitude.unwrap_or(token))?;
    Some(match magnitude {
        Some(_) if secs > 0 => Expiration::After(0),
        Some(_) | None => Expiration::of(secs.try_into().unwrap_or(u32::MAX)),
    })
}
