//! `LCS`: the longest common subsequence of two strings.
//!
//! The table of lengths is kept as one bit per cell and computed 64 cells at a time (M. Crochemore
//! and others, "A fast and practical bit-vector algorithm for the longest common subsequence
//! problem", 2001). The largest allowed input takes a few milliseconds.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use crate::commands::atomic::LockScope;
use crate::commands::entry::{Usage, ValueType};
use crate::commands::{Call, CommandResult};

/// Maximum size of the table in 64-bit words (20 MiB). It admits the longest strings of equal
/// length that Redis does by default.
const TABLE_WORDS_MAX: usize = (20 << 20) / 8;

/// The form of the reply.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "one for each option of the command")]
pub(crate) struct LcsOptions {
    is_len: bool,
    is_idx: bool,
    has_match_lens: bool,
    match_len_min: usize,
}

/// A run of bytes that is contiguous in both strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    starts: [usize; 2],
    len: usize,
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
pub(crate) fn lcs(call: &mut Call<'_, '_>) -> CommandResult {
    let values = call.atomically(LockScope::Command(CommandId::Lcs), |call| {
        [1, 2].map(|idx| {
            call.read(call.target(idx, ValueType::String), Usage::Touch, |entry, _, _| {
                entry.value().map(|it| it.into_bytes().into_owned())
            })
        })
    });
    let [Ok(one), Ok(other)] = values else {
        return Err(Failure::text("ERR The specified keys must contain string values"));
    };
    let (one, other) =
        (one.transpose()?.unwrap_or_default(), other.transpose()?.unwrap_or_default());
    call.access.record_copy(one.len() + other.len() + one.len().saturating_mul(other.len()) / 8);
    LcsOptions::parse(call.args)?.reply(&one, &other, &mut call.reply())
}

impl LcsOptions {
    /// Parses the arguments after the keys.
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let (mut options, mut idx) = (Self::default(), 3);
        while idx < args.len() {
            match args.get(idx).to_ascii_lowercase().as_slice() {
                b"len" => options.is_len = true,
                b"idx" => options.is_idx = true,
                b"withmatchlen" => options.has_match_lens = true,
                b"minmatchlen" if idx + 1 < args.len() => {
                    idx += 1;
                    let len = number::parse_i64(args.get(idx)).ok_or(Failure::NOT_INTEGER)?;
                    options.match_len_min = usize::try_from(len).unwrap_or(0);
                }
                _ => return Err(Failure::SYNTAX),
            }
            idx += 1;
        }
        if options.is_len && options.is_idx {
            return Err(Failure::text(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }

    /// Appends the reply for two strings. Appends nothing if they are too long.
    pub(crate) fn reply(self, one: &[u8], other: &[u8], reply: &mut Encoder<'_>) -> CommandResult {
        if one.len().saturating_mul(other.len().div_ceil(64)) > TABLE_WORDS_MAX {
            return Err(Failure::limit_text(
                "ERR the strings are too long for LCS: the product of their lengths must be below \
                 160 million",
            ));
        }
        let mut matches = matches(one, other);
        let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let len = signed(matches.iter().map(|found| found.len).sum());
        if self.is_len {
            reply.integer(len);
        } else if self.is_idx {
            matches.retain(|found| found.len >= self.match_len_min);
            reply.map(2);
            reply.bulk(b"matches");
            reply.array(matches.len());
            for Match { starts, len } in matches {
                reply.array(2 + usize::from(self.has_match_lens));
                for start in starts {
                    reply.array(2);
                    reply.integer(signed(start));
                    reply.integer(signed(start + len - 1));
                }
                if self.has_match_lens {
                    reply.integer(signed(len));
                }
            }
            reply.bulk(b"len");
            reply.integer(len);
        } else {
            let runs = matches.iter().rev().map(|found| &one[found.starts[0]..][..found.len]);
            reply.bulk(&runs.collect::<Vec<_>>().concat());
        }
        Ok(())
    }
}

/// Returns the runs of a longest common subsequence, last first. Of several such subsequences it
/// picks the one that Redis does.
fn matches(one: &[u8], other: &[u8]) -> Vec<Match> {
    let (table, words) = (table(one, other), other.len().div_ceil(64));
    let mut matches: Vec<Match> = Vec::new();
    let (mut row, mut column) = (one.len(), other.len());
    while row > 0 && column > 0 {
        let starts @ [above, left] = [row - 1, column - 1];
        if one[above] == other[left] {
            match matches.last_mut().filter(|last| last.starts == [row, column]) {
                Some(last) => *last = Match { starts, len: last.len + 1 },
                None => matches.push(Match { starts, len: 1 }),
            }
            (row, column) = (above, left);
        } else if table[above * words + left / 64] >> (left % 64) & 1 == 1 {
            column = left;
        } else {
            row = above;
        }
    }
    matches
}

/// Returns one row of bits for each byte of `one`. Bit j of row i is 0 if `other[j]` lengthens the
/// longest common subsequence of `one[..=i]` and `other[..j]`.
fn table(one: &[u8], other: &[u8]) -> Vec<u64> {
    let words = other.len().div_ceil(64);
    // The positions in `other` of each byte that occurs in `one`.
    let mut positions = vec![Vec::new(); 256];
    one.iter().for_each(|&byte| positions[usize::from(byte)].resize(words, 0_u64));
    for (idx, &byte) in other.iter().enumerate() {
        if let Some(word) = positions[usize::from(byte)].get_mut(idx / 64) {
            *word |= 1 << (idx % 64);
        }
    }
    let (mut table, mut row) = (Vec::with_capacity(one.len() * words), vec![u64::MAX; words]);
    for &byte in one {
        let mut carry = false;
        for (word, mask) in row.iter_mut().zip(&positions[usize::from(byte)]) {
            let sum;
            (sum, carry) = word.carrying_add(*word & mask, carry);
            *word = sum | *word & !mask;
        }
        table.extend_from_slice(&row);
    }
    table
}

#[cfg(test)]
mod tests {
    use ringhold_types::prng::Prng;

    use super::matches;

    /// Returns the matched positions, last first, from a table of lengths.
    fn naive(one: &[u8], other: &[u8]) -> Vec<[usize; 2]> {
        let mut lens = vec![vec![0; other.len() + 1]; one.len() + 1];
        for (i, j) in (0..one.len()).flat_map(|i| (0..other.len()).map(move |j| (i, j))) {
            let skipped = lens[i][j + 1].max(lens[i + 1][j]);
            lens[i + 1][j + 1] = if one[i] == other[j] { lens[i][j] + 1 } else { skipped };
        }
        let (mut i, mut j, mut found) = (one.len(), other.len(), Vec::new());
        while i > 0 && j > 0 {
            let (is_equal, is_up) = (one[i - 1] == other[j - 1], lens[i - 1][j] > lens[i][j - 1]);
            found.extend(is_equal.then(|| [i - 1, j - 1]));
            i -= usize::from(is_equal || is_up);
            j -= usize::from(is_equal || !is_up);
        }
        found
    }

    #[test]
    fn bit_table_agrees_with_a_table_of_lengths() {
        let mut prng = Prng::new(1);
        for alphabet in (1..=8).cycle().take(400) {
            let [one, other] = [(); 2].map(|()| {
                let len = prng.below(200);
                Vec::from_iter((0..len).map(|_| u8::try_from(prng.below(alphabet)).unwrap()))
            });
            let runs = matches(&one, &other).into_iter();
            let found =
                runs.flat_map(|it| (0..it.len).rev().map(move |at| it.starts.map(|s| s + at)));
            assert_eq!(Vec::from_iter(found), naive(&one, &other));
        }
    }
}
