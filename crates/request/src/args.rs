//! The arguments of one command, stored as ranges into a read buffer.
//!
//! The parsers here and in the submodules fail with the error reply for the client.
#![expect(clippy::missing_errors_doc, reason = "every error is the reply to invalid arguments")]

pub mod blocking;
pub mod collection;
pub mod geo;
pub mod sort;
pub mod stream_id;
pub mod stream_read;

use std::ops::Range;

use ringhold_store::entry::UpdateError;
use ringhold_store::large::LargeWriter;
use ringhold_wire::resp::table::{Command, CommandId};

use crate::error::Failure;
use crate::number::parse_i64;

/// The arguments of one command. Argument 0 is the command name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    /// The read buffer.
    pub input: &'a [u8],
    /// The position of each argument in `input`.
    pub ranges: &'a [Range<usize>],
}

/// An argument that was streamed directly into the store's pages. Its range in [`Args`] is empty.
#[derive(Debug)]
pub struct LargeArg {
    /// Index of the argument in the command.
    pub idx: usize,
    /// The pages that hold the argument. `None` once the command has taken them, or if they could
    /// not be allocated.
    pub writer: Option<LargeWriter>,
    /// The error that occurred if the pages could not be allocated.
    pub error: Option<UpdateError>,
}

impl<'a> Args<'a> {
    /// Returns the number of arguments, including the command name.
    #[inline]
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a command has at least its name")]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Returns argument `idx`, or an empty slice if `idx` is out of range.
    #[inline]
    #[must_use]
    pub fn get(&self, idx: usize) -> &'a [u8] {
        self.ranges.get(idx).and_then(|range| self.input.get(range.clone())).unwrap_or_default()
    }

    /// Parses argument `idx` as a signed 64-bit integer.
    pub fn integer(&self, idx: usize) -> Result<i64, Failure> {
        parse_i64(self.get(idx)).ok_or(Failure::NOT_INTEGER)
    }

    /// Returns the indices of the arguments that are keys of `command`, in order.
    ///
    /// All key extraction in this crate goes through this method.
    pub fn key_idxs(self, command: &Command) -> impl Iterator<Item = usize> {
        let after_keyword = if command.id.has_store_option() {
            self.store_idx(command.id).map_or(0..0, |idx| idx..idx + 1)
        } else {
            command.stream_key_idxs(self.len(), |idx, keyword| self.is(idx, keyword))
        };
        command
            .key_idxs(self.len(), move |idx| usize::try_from(parse_i64(self.get(idx))?).ok())
            .chain(after_keyword)
    }

    /// Returns the index of the key after the option `STORE`, if command `id` has one.
    #[cold]
    #[must_use]
    pub fn store_idx(self, id: CommandId) -> Option<usize> {
        if id == CommandId::Sort { sort::store_idx(self) } else { geo::store_idx(id, self) }
    }

    /// Returns the arguments that are keys of `command`, in order.
    pub fn keys(self, command: &Command) -> impl Iterator<Item = &'a [u8]> {
        self.key_idxs(command).map(move |idx| self.get(idx))
    }

    /// Returns the arguments starting at index `idx`.
    #[must_use]
    pub fn from(&self, idx: usize) -> Self {
        Self { input: self.input, ranges: self.ranges.get(idx..).unwrap_or_default() }
    }

    /// Returns whether argument `idx` equals `keyword`, ignoring ASCII case.
    #[must_use]
    #[inline]
    pub fn is(&self, idx: usize, keyword: &str) -> bool {
        idx < self.len() && self.get(idx).eq_ignore_ascii_case(keyword.as_bytes())
    }
}

/// Returns the position of each argument in the concatenation of `argv`.
pub fn ranges_of(argv: &[&[u8]]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    argv.iter().map(move |arg| {
        end += arg.len();
        end - arg.len()..end
    })
}
