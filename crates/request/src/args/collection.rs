//! Arguments that several families of collection commands share.

use std::ops::Range;

use ringhold_store::collection::{Stored, View};

use crate::args::Args;
use crate::error::Failure;
use crate::number;

pub(crate) const NOT_POSITIVE: Failure =
    Failure::text("ERR value is out of range, must be positive");
pub const NO_KEYS: Failure = Failure::text("ERR numkeys should be greater than 0");

/// An end of a list or sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Front,
    Back,
}

impl End {
    /// Converts positions counted from this end of `all` to ranks, and clamps them.
    pub fn ranks(self, all: Range<usize>, positions: Range<usize>) -> Range<usize> {
        let (start, end) = (positions.start.min(all.len()), positions.end.min(all.len()));
        match self {
            Self::Front => all.start + start..all.start + end,
            Self::Back => all.end - end..all.end - start,
        }
    }

    /// Iterates over `ranks` of `view`, starting at this end.
    pub fn iter(self, view: View<'_>, ranks: Range<usize>) -> impl Iterator<Item = Stored<'_>> {
        let mut elements = view.range(ranks);
        std::iter::from_fn(
            move || if self == Self::Front { elements.next() } else { elements.next_back() },
        )
    }
}

/// Converts inclusive indices, of which negative ones count from the end, to a range within `len`.
pub fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let start = if start < 0 { len.saturating_sub(magnitude(start)) } else { magnitude(start) };
    let end = if stop < 0 {
        (len + 1).saturating_sub(magnitude(stop))
    } else {
        magnitude(stop).saturating_add(1)
    };
    if start < end.min(len) { start..end.min(len) } else { 0..0 }
}

pub fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

impl<'a> Args<'a> {
    /// Iterates over the arguments.
    pub fn values(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (0..self.len()).map(move |idx| self.get(idx))
    }

    /// Iterates over the arguments in twos.
    pub fn pairs(self) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> {
        (0..self.len() / 2).map(move |idx| (self.get(2 * idx), self.get(2 * idx + 1)))
    }

    /// Parses an integer that can be negated.
    pub fn symmetric_integer(&self, idx: usize) -> Result<i64, Failure> {
        Some(self.integer(idx)?).filter(|number| *number != i64::MIN).ok_or(Failure::text(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        ))
    }

    /// Parses a count of at least `min`.
    pub fn count(&self, idx: usize, min: i64) -> Option<usize> {
        number::parse_i64(self.get(idx)).filter(|count| *count >= min).map(magnitude)
    }

    /// Parses the optional last argument of a pop.
    pub fn pop_count(&self) -> Result<Option<usize>, Failure> {
        match self.len() {
            ..=2 => Ok(None),
            3 => self.count(2, 0).map(Some).ok_or(NOT_POSITIVE),
            _ => Err(Failure::SYNTAX),
        }
    }

    /// Parses the keyword for the front or the back.
    pub fn end(&self, idx: usize, [front, back]: [&str; 2]) -> Result<End, Failure> {
        let ends = [(front, End::Front), (back, End::Back)];
        ends.into_iter().find(|(name, _)| self.is(idx, name)).map(|it| it.1).ok_or(Failure::SYNTAX)
    }
}
