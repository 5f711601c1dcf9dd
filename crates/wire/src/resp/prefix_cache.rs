//! Fast path for commands that start with the same bytes as a recent command.
//!
//! A client sends the same few commands repeatedly, so the argument count and the name are the same
//! bytes each time. This prefix is matched in a single comparison, and only the remaining arguments
//! are parsed.

use alloc::vec::Vec;
use core::ops::Range;

use super::decode::{Limits, bulk};
use super::table::CommandId;

/// Maximum length of a cached prefix in bytes. This is enough for `EXPIRE`.
const PREFIX_LEN_MAX: usize = 16;
/// Number of cached prefixes. Cache clients typically use two commands: a read, and a write after a
/// miss.
const PREFIX_COUNT: usize = 2;

/// The prefixes of a connection's most recent commands.
#[derive(Clone, Debug, Default)]
pub struct PrefixCache {
    prefixes: [Option<Prefix>; PREFIX_COUNT],
}

/// A command's prefix: the array header and the name.
#[derive(Clone, Copy, Debug)]
struct Prefix {
    /// The prefix bytes, padded with zeros.
    bytes: u128,
    /// Mask that selects the prefix bytes.
    mask: u128,
    len: u8,
    /// Offset of the name within the prefix.
    name_at: u8,
    command: CommandId,
    /// Number of arguments including the name. At least two.
    args: u32,
}

impl PrefixCache {
    /// Creates an empty cache.
    #[must_use]
    pub const fn new() -> Self {
        Self { prefixes: [None; PREFIX_COUNT] }
    }

    /// Caches the prefix of `command`, which starts at `input[at]` and whose `args` are ranges of
    /// `input`. Ignores a command that has no arguments besides its name, or whose prefix is too
    /// long.
    pub fn remember(&mut self, input: &[u8], at: usize, args: &[Range<usize>], command: CommandId) {
        let [name, _, ..] = args else { return };
        let Some(prefix) = input.get(at..name.end.saturating_add(2)) else { return };
        let mut bytes = [0; PREFIX_LEN_MAX];
        let Some(kept) = bytes.get_mut(..prefix.len()) else { return };
        kept.copy_from_slice(prefix);
        let (Ok(len), Ok(name_at)) =
            (u8::try_from(prefix.len()), u8::try_from(name.start.saturating_sub(at)))
        else {
            return;
        };
        let Ok(args) = u32::try_from(args.len()) else { return };
        let beyond = u128::BITS.saturating_sub(u32::from(len).saturating_mul(8));
        let (bytes, mask) = (u128::from_le_bytes(bytes), u128::MAX.wrapping_shr(beyond));
        let prefix = Prefix { bytes, mask, len, name_at, command, args };
        self.prefixes = [Some(prefix), self.prefixes[0]];
    }

    /// Decodes the command at `input[at]` if it is complete and has a cached prefix. Appends its
    /// arguments to `args` as ranges of `input`, and returns its id and the offset of the next
    /// command.
    #[inline]
    pub fn decode(
        &self,
        input: &[u8],
        at: usize,
        limits: Limits,
        args: &mut Vec<Range<usize>>,
    ) -> Option<(CommandId, usize)> {
        let bytes = u128::from_le_bytes(*input.get(at..)?.first_chunk()?);
        let mut prefixes = self.prefixes.iter().flatten();
        let prefix = prefixes.find(|prefix| (bytes ^ prefix.bytes) & prefix.mask == 0)?;
        let count = usize::try_from(prefix.args).ok().filter(|count| *count <= limits.args_max)?;
        // The whole prefix is within the input, so these offsets cannot wrap.
        let start = at.wrapping_add(usize::from(prefix.len));
        let name = at.wrapping_add(usize::from(prefix.name_at))..start.wrapping_sub(2);
        let (first, mut next) = bulk(input, start, limits).ok()??;
        let before = args.len();
        args.extend([name, first]);
        for _ in 2..count {
            let Ok(Some((range, end))) = bulk(input, next, limits) else {
                args.truncate(before);
                return None;
            };
            args.push(range);
            next = end;
        }
        Some((prefix.command, next))
    }
}
