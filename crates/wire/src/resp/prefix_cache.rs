//! Commands that begin as one before them.
//!
//! A client sends the same few commands again and again: how many arguments they have, and their names, are the same
//! bytes each time. Those are compared at once, and only the other arguments are read.

use alloc::vec::Vec;
use core::ops::Range;

use super::decode::{Limits, bulk};
use super::table::CommandId;

/// The longest beginning that is kept, in bytes: that of `EXPIRE`.
const HEAD_LEN_MAX: usize = 16;
/// How many are kept: a cache is read, and written where it lacked something.
const KEPT: usize = 2;

/// The beginnings of a connection's last commands.
#[derive(Clone, Debug, Default)]
pub struct Repeat {
    heads: [Option<Head>; KEPT],
}

/// A command up to its second argument.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// Its bytes, and zeros.
    bytes: u128,
    /// The bits that count.
    mask: u128,
    len: u8,
    /// Where its name begins.
    name_at: u8,
    command: CommandId,
    /// The number of its arguments, its name among them: two at the least.
    args: u32,
}

impl Repeat {
    /// Before the first command.
    #[must_use]
    pub const fn new() -> Self {
        Self { heads: [None; KEPT] }
    }

    /// Remembers how `command` was sent, which begins at `at` of `input`; its arguments are ranges of that. One that has only
    /// its name, or a longer beginning than is kept, is not remembered.
    pub fn remember(&mut self, input: &[u8], at: usize, args: &[Range<usize>], command: CommandId) {
        let [name, _, ..] = args else { return };
        let Some(head) = input.get(at..name.end.saturating_add(2)) else { return };
        let mut bytes = [0; HEAD_LEN_MAX];
        let Some(kept) = bytes.get_mut(..head.len()) else { return };
        kept.copy_from_slice(head);
        let (Ok(len), Ok(name_at)) =
            (u8::try_from(head.len()), u8::try_from(name.start.saturating_sub(at)))
        else {
            return;
        };
        let Ok(args) = u32::try_from(args.len()) else { return };
        let beyond = u128::BITS.saturating_sub(u32::from(len).saturating_mul(8));
        let (bytes, mask) = (u128::from_le_bytes(bytes), u128::MAX.wrapping_shr(beyond));
        let head = Head { bytes, mask, len, name_at, command, args };
        self.heads = [Some(head), self.heads[0]];
    }

    /// The command at `at` of `input`, if it is whole and begins as one that is remembered: which it is, and where the next
    /// begins. Its arguments are appended to `args`, as ranges of `input`.
    #[inline]
    pub fn decode(
        &self,
        input: &[u8],
        at: usize,
        limits: Limits,
        args: &mut Vec<Range<usize>>,
    ) -> Option<(CommandId, usize)> {
        let bytes = u128::from_le_bytes(*input.get(at..)?.first_chunk()?);
        let mut heads = self.heads.iter().flatten();
        let head = heads.find(|head| (bytes ^ head.bytes) & head.mask == 0)?;
        let count = usize::try_from(head.args).ok().filter(|count| *count <= limits.args_max)?;
        // The whole head is in the input.
        let start = at.wrapping_add(usize::from(head.len));
        let name = at.wrapping_add(usize::from(head.name_at))..start.wrapping_sub(2);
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
        Some((head.command, next))
    }
}
