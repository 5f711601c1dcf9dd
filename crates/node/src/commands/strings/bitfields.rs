//! The commands that read and write integers of 1 to 64 bits at any bit offset of a string.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number::parse_i64;

use super::editor::Draft;
use crate::commands::entry::ValueType;
use crate::commands::{Call, CommandResult};
use crate::encoding::elements;

/// Maximum number of operations in one `BITFIELD`, which holds its shard's lock throughout.
const OPERATIONS_MAX: usize = 100_000;
const BAD_OFFSET: Failure = Failure::text("ERR bit offset is not an integer or out of range");
const BAD_TYPE: Failure = Failure::text(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

/// The place and type of an integer. The offset and the width are in bits.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    width: usize,
    is_signed: bool,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy)]
struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

/// Parses a number of units of `unit_bits`, and returns it in bits.
fn parse_offset(text: &[u8], unit_bits: u8) -> Result<usize, Failure> {
    let bits = parse_i64(text).and_then(|it| u32::try_from(it).ok()?.checked_mul(unit_bits.into()));
    bits.map(|bits| bits as usize).ok_or(BAD_OFFSET)
}

impl Field {
    fn bit(offset: &[u8]) -> Result<Self, Failure> {
        Ok(Self { offset: parse_offset(offset, 1)?, width: 1, is_signed: false })
    }

    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Self, Failure> {
        let (sign, digits) = encoding.split_first().ok_or(BAD_TYPE)?;
        let (is_signed, width) = match (sign, parse_i64(digits).map(u8::try_from)) {
            (b'i', Some(Ok(width @ 1..=64))) => (true, width),
            (b'u', Some(Ok(width @ 1..=63))) => (false, width),
            _ => return Err(BAD_TYPE),
        };
        let (offset, unit_bits) = offset.strip_prefix(b"#").map_or((offset, 1), |it| (it, width));
        Ok(Self { offset: parse_offset(offset, unit_bits)?, width: width.into(), is_signed })
    }

    fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    /// Returns the bytes that hold the field as one number, and the field's shift within it.
    fn window(self, draft: &Draft<'_>) -> (i128, usize) {
        let window = self.bytes().fold(0, |window, at| window << 8 | i128::from(draft.get(at)));
        (window, 8 * self.bytes().end - self.offset - self.width)
    }

    fn mask(self) -> i128 {
        (1 << self.width) - 1
    }

    fn min(self) -> i128 {
        -i128::from(self.is_signed) << (self.width - 1)
    }

    fn wrap(self, number: i128) -> i128 {
        ((number - self.min()) & self.mask()) + self.min()
    }
}

impl Operation {
    /// Returns the reply, which is null after an overflow that fails.
    fn run(self, draft: &mut Draft<'_>) -> Option<i64> {
        let (field, (window, shift)) = (self.field, self.field.window(draft));
        let old = field.wrap(window >> shift);
        let exact = match self.action {
            Action::Get => return old.try_into().ok(),
            Action::Set(value) if field.is_signed => value.into(),
            // As in Redis, a negative value overflows an unsigned field upward.
            Action::Set(value) => value.cast_unsigned().into(),
            Action::Add(increment) => old + i128::from(increment),
        };
        let new = match self.overflow {
            Overflow::Wrap => field.wrap(exact),
            Overflow::Saturate => exact.clamp(field.min(), field.min() + field.mask()),
            Overflow::Fail => Some(exact).filter(|it| field.wrap(*it) == *it)?,
        };
        let window = window ^ ((old ^ new) & field.mask()) << shift;
        field.bytes().rev().zip(window.to_le_bytes()).for_each(|(at, byte)| draft.set(at, byte));
        if let Action::Set(_) = self.action { old } else { new }.try_into().ok()
    }
}

fn parse_operations(mut args: Args<'_>) -> Result<Vec<Operation>, Failure> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    while args.len() > 0 {
        if args.is(0, "overflow") && args.len() > 1 {
            let all =
                [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
            let found = all.into_iter().find(|(name, _)| args.is(1, name));
            overflow = found.ok_or(Failure::text("ERR Invalid OVERFLOW type specified"))?.1;
            args = args.from(2);
            continue;
        }
        let field = || Field::parse(args.get(1), args.get(2));
        let (field, action, len) = match args.len() {
            3.. if args.is(0, "get") => (field()?, Action::Get, 3),
            4.. if args.is(0, "set") => (field()?, Action::Set(args.integer(3)?), 4),
            4.. if args.is(0, "incrby") => (field()?, Action::Add(args.integer(3)?), 4),
            _ => return Err(Failure::SYNTAX),
        };
        if operations.len() == OPERATIONS_MAX {
            return Err(Failure::text(
                "ERR BITFIELD takes 100000 operations: use several commands",
            ));
        }
        operations.push(Operation { field, action, overflow });
        args = args.from(len);
    }
    Ok(operations)
}

/// Returns the length that covers all written fields, or `None` if there are only reads.
fn len_for(operations: &[Operation]) -> Option<usize> {
    operations.iter().filter(|it| it.action != Action::Get).map(|it| it.field.bytes().end).max()
}

/// Returns whether a `BITFIELD` with this reply has written a field. A write that fails on overflow
/// only extends the string.
pub(crate) fn has_written(args: Args<'_>, reply: &[u8]) -> bool {
    let operations = parse_operations(args.from(2)).unwrap_or_default();
    let mut results = operations.iter().zip(elements(reply));
    results.any(|(it, result)| it.action != Action::Get && result.starts_with(b":"))
}

/// Runs the operations and appends one reply for each.
fn run(call: &mut Call<'_, '_>, operations: &[Operation]) -> CommandResult {
    let mut replies = vec![Some(0); operations.len()];
    let mut run_all = |draft: &mut Draft<'_>| {
        replies.iter_mut().zip(operations).for_each(|(reply, it)| *reply = it.run(draft));
    };
    match len_for(operations) {
        Some(len) => call.edit_string(1, ValueType::String, &mut |value| {
            let mut draft = Draft::of(value);
            run_all(&mut draft);
            Ok(draft.finish(len))
        })?,
        None => call.read_string(&mut |value| {
            run_all(&mut Draft::of(Some(value)));
            size_of_val(operations)
        })?,
    }
    for reply in replies {
        match reply {
            Some(number) => call.reply().integer(number),
            None => call.reply().null(),
        }
    }
    Ok(())
}

/// `GETBIT key offset`
pub(crate) fn getbit(call: &mut Call<'_, '_>) -> CommandResult {
    let field = Field::bit(call.args.get(2))?;
    run(call, &[Operation { field, action: Action::Get, overflow: Overflow::Wrap }])
}

/// `SETBIT key offset value`
pub(crate) fn setbit(call: &mut Call<'_, '_>) -> CommandResult {
    let field = Field::bit(call.args.get(2))?;
    let Ok(bit @ 0..=1) = call.args.integer(3) else {
        return Err(Failure::text("ERR bit is not an integer or out of range"));
    };
    run(call, &[Operation { field, action: Action::Set(bit), overflow: Overflow::Wrap }])
}

/// `BITFIELD key [GET … | SET … | INCRBY … | OVERFLOW …] …`, and `BITFIELD_RO`
pub(crate) fn bitfield(call: &mut Call<'_, '_>) -> CommandResult {
    let operations = parse_operations(call.args.from(2))?;
    if call.args.is(0, "bitfield_ro") && len_for(&operations).is_some() {
        return Err(Failure::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    call.reply().array(operations.len());
    run(call, &operations)
}
