//! The primitives of RDB: numbers, and strings that are plain, integers or LZF-compressed.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::str::FromStr;

use super::{EXPANSION_MAX, Limits, RdbError, require};

/// The unread input and the unused part of the limits.
pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
    pub(super) limits: Limits,
}

impl<'a> Reader<'a> {
    pub(super) fn new(rest: &'a [u8], limits: Limits) -> Self {
        Self { rest, limits }
    }

    pub(super) fn take(&mut self, len: u64) -> Result<&'a [u8], RdbError> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.rest.split_off(..len).ok_or(RdbError::Truncated)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(RdbError::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, RdbError> {
        self.rest.split_off_first().copied().ok_or(RdbError::Truncated)
    }

    /// Reads a signed little-endian integer of `len` bytes, at most 8.
    pub(super) fn signed(&mut self, len: u64) -> Result<i64, RdbError> {
        let bytes = self.take(len)?;
        let sign = bytes.last().map_or(0, |last| i64::from(last.cast_signed() >> 7));
        Ok(bytes.iter().rfold(sign, |high, byte| high << 8 | i64::from(*byte)))
    }

    /// Reads a length or another unsigned number of variable width.
    pub(super) fn number(&mut self) -> Result<u64, RdbError> {
        self.count_item()?;
        Ok(match self.byte()? {
            first @ ..0x40 => first.into(),
            first @ 0x40..0x80 => u16::from_be_bytes([first & 0x3F, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(RdbError::Invalid("length")),
        })
    }

    /// Returns the bytes that `read` consumes.
    pub(super) fn span(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), RdbError>,
    ) -> Result<&'a [u8], RdbError> {
        let all = self.rest;
        read(self)?;
        Ok(all.split_at(all.len().saturating_sub(self.rest.len())).0)
    }

    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<(), RdbError> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>, RdbError> {
        if !matches!(self.rest, [0xC0..=0xC3, ..]) {
            let len = self.number()?;
            return self.take(len).map(Cow::Borrowed);
        }
        self.count_item()?;
        match self.byte()? {
            0xC0 => self.signed(1).map(decimal),
            0xC1 => self.signed(2).map(decimal),
            0xC2 => self.signed(4).map(decimal),
            _ => self.compressed().map(Cow::Owned),
        }
    }

    /// Skips the tagged fields that a module has written.
    pub(super) fn skip_module_fields(&mut self) -> Result<(), RdbError> {
        loop {
            match self.number()? {
                0 => return Ok(()),
                1 | 2 => self.skip_numbers(1),
                3 => self.take(4).map(drop),
                4 => self.take(8).map(drop),
                5 => self.string().map(drop),
                _ => Err(RdbError::Invalid("module data")),
            }?;
        }
    }

    pub(super) fn count_item(&mut self) -> Result<(), RdbError> {
        self.limits.items_max = self.limits.items_max.checked_sub(1).ok_or(RdbError::TooLarge)?;
        Ok(())
    }

    fn compressed(&mut self) -> Result<Vec<u8>, RdbError> {
        let (input_len, len) = (self.number()?, self.number()?);
        let (input, len) = (self.take(input_len)?, usize::try_from(len).unwrap_or(usize::MAX));
        require(len <= input.len().saturating_mul(EXPANSION_MAX), "compressed string")?;
        let left = &mut self.limits.expanded_len_max;
        *left = left.checked_sub(len).ok_or(RdbError::TooLarge)?;
        let mut out = Vec::new();
        out.try_reserve_exact(len).map_err(|_| RdbError::TooLarge)?;
        decompress(input, len, out).ok_or(RdbError::Invalid("compressed string"))
    }
}

/// Expands LZF to exactly `len` bytes. The top three bits of each control byte are the length of a
/// back reference, or zero for a run of literal bytes.
fn decompress(mut input: &[u8], len: usize, mut out: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(&control) = input.split_off_first() {
        let free_len = len.checked_sub(out.len())?;
        if control < 0x20 {
            let literal = input.split_off(..=usize::from(control));
            out.extend_from_slice(literal.filter(|it| it.len() <= free_len)?);
            continue;
        }
        let extra = if control >= 0xE0 { *input.split_off_first()? } else { 0 };
        let run_len = usize::from(control >> 5).checked_add(extra.into())?.checked_add(2)?;
        let distance = u16::from_be_bytes([control & 0x1F, *input.split_off_first()?]);
        let start = out.len().checked_sub(distance.into())?.checked_sub(1)?;
        let end = out.len().checked_add(run_len).filter(|end| *end <= len)?;
        // A reference may overlap its own output, which repeats it.
        while let Some(missing @ 1..) = end.checked_sub(out.len()) {
            out.extend_from_within(start..out.len().min(start.checked_add(missing)?));
        }
    }
    (out.len() == len).then_some(out)
}

pub(super) fn decimal<'a>(number: i64) -> Cow<'a, [u8]> {
    Cow::Owned(itoa::Buffer::new().format(number).into())
}

pub(super) fn parse<T: FromStr>(text: &[u8]) -> Result<T, RdbError> {
    str::from_utf8(text).ok().and_then(|it| it.parse().ok()).ok_or(RdbError::Invalid("number"))
}
