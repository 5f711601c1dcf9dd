//! Names and values that may be stored as binary integers.

use core::cmp::Ordering;
use core::ops::Deref;

/// The length of the longest `i64` in decimal.
const DIGITS_LEN_MAX: u8 = 20;

/// A name or value of a stored element. It dereferences to the bytes that the client wrote.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a>(Source<'a>);

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Stored(&'a [u8]),
    Printed(Digits),
}

/// A name or value as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Atom<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

/// A buffer for one integer in decimal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Digits {
    bytes: [u8; DIGITS_LEN_MAX as usize],
    start: u8,
}

impl Digits {
    pub(super) fn print(&mut self, integer: i64) -> &[u8] {
        let (mut rest, mut start) = (integer.unsigned_abs(), DIGITS_LEN_MAX);
        loop {
            let pair = (rest % 100) as u8;
            (rest, start) = (rest / 100, start - 2);
            self.bytes[start.into()..][..2].copy_from_slice(&[b'0' + pair / 10, b'0' + pair % 10]);
            if rest == 0 {
                start += u8::from(pair < 10);
                break;
            }
        }
        if integer < 0 {
            start -= 1;
            self.bytes[usize::from(start)] = b'-';
        }
        self.start = start;
        &self.bytes[start.into()..]
    }
}

impl<'a> Atom<'a> {
    /// Returns the shorter way to store `text` in a record.
    #[inline]
    pub(super) fn of(text: &'a [u8]) -> Self {
        parse(text).filter(|_| text.len() > 1).map_or(Self::Bytes(text), Self::Integer)
    }

    #[inline(always)]
    pub(super) fn bytes<'b>(self, digits: &'b mut Digits) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Integer(integer) => digits.print(integer),
        }
    }

    #[inline(always)]
    pub(super) fn text(self) -> Text<'a> {
        match self {
            Self::Bytes(bytes) => bytes.into(),
            Self::Integer(integer) => {
                let mut digits = Digits::default();
                digits.print(integer);
                Text(Source::Printed(digits))
            }
        }
    }

    /// Returns the length of the text.
    #[inline]
    pub(super) fn len(self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Integer(it) => {
                (it.unsigned_abs() | 1).ilog10() as usize + 1 + usize::from(it < 0)
            }
        }
    }
}

/// Returns the integer that prints as exactly `text`, if there is one.
#[inline]
pub(super) fn parse(text: &[u8]) -> Option<i64> {
    let digits = match text {
        [b'0'] | [b'1'..=b'9', ..] => text,
        [b'-', b'1'..=b'9', ..] => &text[1..],
        _ => return None,
    };
    let magnitude = digits.iter().try_fold(0_u64, |sum, digit| {
        sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    })?;
    if text[0] == b'-' { 0_i64.checked_sub_unsigned(magnitude) } else { magnitude.try_into().ok() }
}

/// Returns the bytes that `integer` needs in two's complement, from 1 to 8.
#[inline]
pub(super) fn width_of(integer: i64) -> u8 {
    ((64 - (integer ^ integer >> 63).leading_zeros()) / 8 + 1).to_le_bytes()[0]
}

/// Reads a little-endian integer of up to 8 bytes.
#[inline]
pub(super) fn read_integer(bytes: &[u8]) -> i64 {
    let Some((high, low)) = bytes.split_last() else { return 0 };
    low.iter().rfold(high.cast_signed().into(), |sum: i64, byte| sum << 8 | i64::from(*byte))
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Source::Stored(bytes) => bytes,
            Source::Printed(digits) => &digits.bytes[digits.start.into()..],
        }
    }
}

impl<'a> From<&'a [u8]> for Text<'a> {
    #[inline]
    fn from(bytes: &'a [u8]) -> Self {
        Self(Source::Stored(bytes))
    }
}

impl<'a> From<Text<'a>> for alloc::borrow::Cow<'a, [u8]> {
    fn from(text: Text<'a>) -> Self {
        if let Source::Stored(bytes) = text.0 { bytes.into() } else { text.to_vec().into() }
    }
}

impl Default for Text<'_> {
    fn default() -> Self {
        Self(Source::Stored(&[]))
    }
}

impl Ord for Text<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl PartialOrd for Text<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Text<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Text<'_> {}
