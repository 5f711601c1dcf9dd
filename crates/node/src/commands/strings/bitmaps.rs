//! The commands that count, search and combine the bits of strings. Bit 0 is the highest bit of the
//! first byte.

use std::ops::Range;

use multiversion::multiversion;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::entry::RawValue;
use ringhold_store::entry::ValueRef;

use super::editor::{chunk_at, chunks};
use super::ranges::range;
use crate::commands::collections::gather::Sources;
use crate::commands::{Call, CommandResult};

/// `BITOP` computes its result in blocks of this many bytes, which stay in the CPU's first cache.
const BLOCK_LEN: usize = 16 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
}

/// The optional arguments `start [end [BYTE | BIT]]`.
#[derive(Clone, Copy)]
struct Bounds {
    start: i64,
    end: Option<i64>,
    unit_bits: usize,
}

impl Bounds {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let unit_bits = match args.len() {
            ..=2 => 8,
            3 if args.is(2, "byte") => 8,
            3 if args.is(2, "bit") => 1,
            _ => return Err(Failure::SYNTAX),
        };
        let number = |idx| (idx < args.len()).then(|| args.integer(idx)).transpose();
        Ok(Self { start: number(0)?.unwrap_or(0), end: number(1)?, unit_bits })
    }

    /// Returns the selected bits of a string of `len` bytes.
    fn bits(self, len: usize) -> Range<usize> {
        let units = range(8 * len / self.unit_bits, self.start, self.end.unwrap_or(-1));
        units.start * self.unit_bits..units.end * self.unit_bits
    }
}

/// Splits `bits` into the bits before the first whole byte, the whole bytes, and the bits after.
fn split(bits: &Range<usize>) -> [Range<usize>; 3] {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let end = (bits.end / 8 * 8).max(start);
    [bits.start..start, start / 8..end / 8, end..bits.end]
}

fn is_set(value: ValueRef<'_>, bit: usize) -> bool {
    chunk_at(value, bit / 8).first().is_some_and(|byte| byte & 0x80 >> (bit % 8) != 0)
}

/// `BITCOUNT key [start [end [BYTE | BIT]]]`
pub(crate) fn bitcount(call: &mut Call<'_, '_>) -> CommandResult {
    let (bounds, mut count) = (Bounds::parse(call.args.from(2))?, 0);
    call.read_string(&mut |value| {
        let [before, bytes, after] = split(&bounds.bits(value.len()));
        count = before.chain(after).filter(|&bit| is_set(value, bit)).count();
        count += chunks(value, bytes.clone()).map(|(_, chunk)| count_ones(chunk)).sum::<usize>();
        bytes.len()
    })?;
    call.reply_count(count)
}

#[multiversion(targets("x86_64+avx512vpopcntdq", "x86_64+avx2+popcnt", "x86_64+popcnt"))]
fn count_ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks();
    let counts = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    // A check for overflow would keep the loop from using vector instructions.
    counts.chain(rest.iter().map(|byte| byte.count_ones() as usize)).fold(0, usize::wrapping_add)
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
pub(crate) fn bitpos(call: &mut Call<'_, '_>) -> CommandResult {
    let bit @ 0..=1 = call.args.integer(2)? else {
        return Err(Failure::text("ERR The bit argument must be 1 or 0."));
    };
    let (bounds, wants_one) = (Bounds::parse(call.args.from(3))?, bit == 1);
    let mut found = (!wants_one).then_some(0);
    call.read_string(&mut |value| {
        // Unlike other ranges, two reversed bounds before the start select the first unit.
        let unit_count = (8 * value.len() / bounds.unit_bits) as u64;
        let is_before = bounds.start.saturating_add_unsigned(unit_count) <= 0;
        let bits = if is_before { Bounds { start: 0, ..bounds } } else { bounds }.bits(value.len());
        // Without an end, the string counts as padded with zeros.
        let is_padded = !wants_one && bounds.end.is_none() && !bits.is_empty();
        found = find(value, &bits, wants_one).or_else(|| is_padded.then_some(bits.end));
        (found.unwrap_or(bits.end) - bits.start) / 8
    })?;
    call.reply().integer(found.and_then(|bit| bit.try_into().ok()).unwrap_or(-1));
    Ok(())
}

fn find(value: ValueRef<'_>, bits: &Range<usize>, wants_one: bool) -> Option<usize> {
    let [before, bytes, after] = split(bits);
    let skipped = [if wants_one { 0 } else { u8::MAX }; 8];
    let candidates = chunks(value, bytes).flat_map(|(offset, chunk)| {
        let word_count = chunk.as_chunks().0.iter().take_while(|word| **word == skipped).count();
        8 * (offset + word_count * skipped.len())..8 * (offset + chunk.len())
    });
    before.chain(candidates).chain(after).find(|&bit| is_set(value, bit) == wants_one)
}

/// Returns the result of `BITOP operation destination key [key …]`, and its work.
pub(crate) fn combine(args: Args<'_>, sources: &dyn Sources) -> Result<(Vec<u8>, usize), Failure> {
    let operation = match args.get(1).to_ascii_lowercase().as_slice() {
        b"and" => Operation::And,
        b"or" => Operation::Or,
        b"xor" => Operation::Xor,
        b"not" if args.len() == 4 => Operation::Not,
        b"not" => {
            return Err(Failure::text("ERR BITOP NOT must be called with a single source key."));
        }
        _ => return Err(Failure::SYNTAX),
    };
    let found =
        args.from(3).values().map(|key| sources.string(key)).collect::<Result<Vec<_>, _>>()?;
    let values = Vec::from_iter(
        found.iter().map(|it| it.as_ref().map_or(ValueRef::Bytes(&[]), RawValue::get)),
    );
    let lens = || values.iter().map(ValueRef::len);
    crate::commands::request_limits::admit_string_work(lens().sum())?;
    let len = lens().max().unwrap_or(0);
    let len_computed = if operation == Operation::And { lens().min().unwrap_or(0) } else { len };
    let neutral = if operation == Operation::And { u8::MAX } else { 0 };
    let mut result = Vec::with_capacity(len);
    while result.len() < len_computed {
        let block = result.len()..len_computed.min(result.len() + BLOCK_LEN);
        result.resize(block.end, neutral);
        for (offset, chunk) in values.iter().flat_map(|&value| chunks(value, block.clone())) {
            apply(operation, &mut result[offset..], chunk);
        }
    }
    result.resize(len, 0);
    Ok((result, lens().sum()))
}

#[multiversion(targets("x86_64+avx2"))]
fn apply(operation: Operation, result: &mut [u8], source: &[u8]) {
    let pairs = result.iter_mut().zip(source);
    match operation {
        Operation::And => pairs.for_each(|(byte, other)| *byte &= other),
        Operation::Or => pairs.for_each(|(byte, other)| *byte |= other),
        Operation::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
        Operation::Not => pairs.for_each(|(byte, other)| *byte = !other),
    }
}
