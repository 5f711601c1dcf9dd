//! Decodes a command that a node has encoded.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_wire::resp::decode::{Decoded, Decoder, limits};
use ringhold_wire::resp::table::{CommandId, find};

const ARG_COUNT_TYPICAL: usize = 8;

/// The first command in some RESP bytes.
pub(crate) struct Parsed<'a> {
    pub(crate) id: CommandId,
    input: &'a [u8],
    ranges: Vec<Range<usize>>,
}

impl<'a> Parsed<'a> {
    pub(crate) fn of(input: &'a [u8]) -> Result<Self, Failure> {
        let mut ranges = Vec::with_capacity(ARG_COUNT_TYPICAL);
        let decoded = Decoder::new().decode(input, limits(VALUE_LEN_CEILING), &mut ranges);
        let id = find(Args { input, ranges: &ranges }.get(0))
            .filter(|id| id.command().accepts_arity(ranges.len()))
            .filter(|_| decoded.is_ok_and(|it| !matches!(it, Decoded::Incomplete)));
        let failure =
            Failure::limit_text("ERR a command is too large to send to another node: split it");
        Ok(Self { id: id.ok_or(failure)?, input, ranges })
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args { input: self.input, ranges: &self.ranges }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        let idxs = self.args().key_idxs(self.id.resolve(self.args().get(1)));
        idxs.filter_map(|idx| self.input.get(self.ranges.get(idx)?.clone()))
    }

    /// Returns the bytes after the command.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.ranges.last().and_then(|last| self.input.get(last.end + 2..)).unwrap_or_default()
    }
}
