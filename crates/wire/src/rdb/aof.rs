//! Logs of commands: append-only files with their manifests, and the replication stream.
//!
//! A log is a sequence of RESP arrays. A file may have annotations, which are lines that start with
//! `#`. The commands between `MULTI` and `EXEC` count only once the `EXEC` is there.

use alloc::vec::Vec;
use core::ops::Range;

use super::reader::parse;
use super::{RdbError, require};
use crate::resp::decode::{self, Decoded, LINE_LEN_MAX, Limits};
use crate::resp::inline::split_args;
use ringhold_types::text::content_lines;

/// The caller bounds the input instead, because a server logs commands of any size.
const LIMITS: Limits = Limits { args_max: usize::MAX, arg_len_max: usize::MAX };
const INVALID: RdbError = RdbError::Invalid("command");

/// A command of a log.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The encoded command.
    pub bytes: &'a [u8],
    ranges: &'a [Range<usize>],
}

impl<'a> Command<'a> {
    /// Returns the number of arguments, which include the name.
    #[must_use]
    pub fn arg_count(self) -> usize {
        self.ranges.len()
    }

    /// Returns an argument, or an empty string if there are fewer.
    #[must_use]
    pub fn arg(self, idx: usize) -> &'a [u8] {
        self.ranges.get(idx).and_then(|range| self.bytes.get(range.clone())).unwrap_or_default()
    }

    /// Returns whether an argument is `word`, ignoring case.
    #[must_use]
    pub fn is(self, idx: usize, word: &str) -> bool {
        self.arg(idx).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Parses an argument as a number.
    #[must_use]
    pub fn number<T: core::str::FromStr>(self, idx: usize) -> Option<T> {
        parse(self.arg(idx)).ok()
    }

    pub fn args(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.arg_count()).map(move |idx| self.arg(idx))
    }
}

/// A command, a transaction without its `MULTI` and `EXEC`, or an annotation, which has no command.
#[derive(Clone, Copy, Debug)]
pub struct Unit<'a> {
    /// The number of bytes that it takes in the log.
    pub len: usize,
    input: &'a [u8],
    decoder: &'a Decoder,
}

impl<'a> Unit<'a> {
    pub fn commands(self) -> impl Iterator<Item = Command<'a>> {
        self.decoder.commands.iter().map(move |[bytes, args]| Command {
            bytes: self.input.get(bytes.clone()).unwrap_or_default(),
            ranges: self.decoder.args.get(args.clone()).unwrap_or_default(),
        })
    }
}

/// Decodes a log. It keeps its position within an incomplete unit.
#[derive(Clone, Debug, Default)]
pub struct Decoder {
    resp: decode::Decoder,
    /// The length of the complete commands of the open transaction, or 0 outside of one.
    queued_len: usize,
    /// The range of each command in the input, and of its arguments in `args`.
    commands: Vec<[Range<usize>; 2]>,
    /// Ranges of the commands' own bytes.
    args: Vec<Range<usize>>,
}

impl Decoder {
    /// Decodes the unit at the start of `input`.
    ///
    /// # Errors
    ///
    /// After [`RdbError::Truncated`], the next call must pass the same bytes followed by more.
    /// [`RdbError::Invalid`] is final.
    pub fn decode<'a>(&'a mut self, input: &'a [u8]) -> Result<Unit<'a>, RdbError> {
        if self.queued_len == 0 {
            self.commands.clear();
            self.args.clear();
        }
        loop {
            let (start, first) = (self.queued_len, self.args.len());
            let rest = input.get(start..).unwrap_or_default();
            let (bytes, _) = rest.split_at(self.next_len(rest)?);
            let (len, ranges) = (start.saturating_add(bytes.len()), self.args.split_at(first).1);
            let command = Command { bytes, ranges };
            let is_open = if command.is(0, "multi") {
                true
            } else if command.is(0, "exec") {
                false
            } else {
                if !ranges.is_empty() {
                    self.commands.push([start..len, first..self.args.len()]);
                }
                start > 0
            };
            self.queued_len = if is_open { len } else { 0 };
            if !is_open {
                return Ok(Unit { len, input, decoder: self });
            }
        }
    }

    /// Returns the length of the command or annotation at the start of `input`, and appends its
    /// arguments.
    fn next_len(&mut self, input: &[u8]) -> Result<usize, RdbError> {
        match input.first().ok_or(RdbError::Truncated)? {
            b'#' => match input.iter().take(LINE_LEN_MAX).position(|byte| *byte == b'\n') {
                Some(end) => Ok(end.saturating_add(1)),
                None if input.len() < LINE_LEN_MAX => Err(RdbError::Truncated),
                None => Err(RdbError::Invalid("annotation")),
            },
            b'*' => {
                let first = self.args.len();
                match self.resp.decode(input, LIMITS, &mut self.args).map_err(|_| INVALID)? {
                    Decoded::Command { used } => {
                        // Nothing else shows that a length is damaged, since a log has no checksum.
                        let is_ended = |arg: &Range<usize>| {
                            input.get(arg.end..).is_some_and(|it| it.starts_with(b"\r\n"))
                        };
                        let args = self.args.split_at(first).1;
                        require(!args.is_empty() && args.iter().all(is_ended), "command")?;
                        Ok(used)
                    }
                    Decoded::Incomplete => Err(RdbError::Truncated),
                    Decoded::Inline { .. } => Err(INVALID),
                }
            }
            _ => Err(INVALID),
        }
    }
}

/// Returns the names of the files that a manifest lists, in the order in which they are loaded.
///
/// # Errors
///
/// [`RdbError::Invalid`] if a line is malformed, if a name is a path, or if there is no file or
/// more than one base file.
pub fn manifest_files(manifest: &str) -> Result<Vec<Vec<u8>>, RdbError> {
    const INVALID: RdbError = RdbError::Invalid("manifest");
    let (mut base, mut increments) = (None, Vec::new());
    for (_, line) in content_lines(manifest) {
        let (mut text, mut ranges) = (Vec::new(), Vec::new());
        split_args(line.as_bytes(), &mut text, &mut ranges).map_err(|_| INVALID)?;
        let words = Command { bytes: &text, ranges: &ranges };
        let value = |name| {
            let idx = (0..ranges.len()).step_by(2).find(|idx| words.is(*idx, name));
            idx.map(|idx| words.arg(idx.saturating_add(1))).ok_or(INVALID)
        };
        let name = value("file")?.to_vec();
        require(!name.is_empty() && !name.contains(&b'/') && !name.contains(&0), "manifest")?;
        match value("type")? {
            b"b" => require(base.replace(name).is_none(), "manifest")?,
            b"i" => increments.push(name),
            // A rewrite has replaced this file.
            b"h" => {}
            _ => return Err(INVALID),
        }
    }
    let files = Vec::from_iter(base.into_iter().chain(increments));
    require(!files.is_empty(), "manifest").map(|()| files)
}
