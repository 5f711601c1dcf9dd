//! `BITOP`, `PFCOUNT` and `PFMERGE`, which read several strings and write at most one.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, Group};

use super::{Sources, destination_idx};
use crate::commands::entry::ValueType;
use crate::commands::request_limits::admit_string_work;
use crate::commands::strings::editor::Write;
use crate::commands::strings::{bitmaps, hyperloglog};
use crate::commands::{Call, CommandResult};

/// The result of a command.
pub(crate) struct Computed {
    /// The value for the destination, if the command has one.
    pub(crate) value: Vec<u8>,
    /// The encoded reply, which is the same in both protocol versions.
    pub(crate) reply: Vec<u8>,
    work: usize,
}

/// Returns whether the sources of a gathering command are strings.
pub(crate) fn are_sources_of(id: CommandId) -> bool {
    matches!(id.command().group, Group::Bitmap | Group::HyperLogLog)
}

pub(crate) fn compute(
    id: CommandId,
    args: Args<'_>,
    sources: &dyn Sources,
) -> Result<Computed, Failure> {
    let mut reply = Vec::new();
    let mut encoder = Encoder::new(&mut reply, Protocol::Two);
    if id == CommandId::BitOp {
        let (value, work) = bitmaps::combine(args, sources)?;
        encoder.unsigned(value.len() as u64);
        return Ok(Computed { value, reply, work });
    }
    let keys = args.from(1);
    let work = keys.len() * hyperloglog::SKETCH_WORK;
    admit_string_work(work)?;
    if id == CommandId::PfCount {
        encoder.unsigned(hyperloglog::count(keys, sources)?);
        return Ok(Computed { value: Vec::new(), reply, work });
    }
    encoder.ok();
    Ok(Computed { value: hyperloglog::merge(keys, sources)?, reply, work })
}

/// Runs a command whose keys are locked.
pub(super) fn run(id: CommandId, call: &mut Call<'_, '_>) -> CommandResult {
    let Computed { mut value, reply, work } = compute(id, call.args, call)?;
    call.access.record_copy(work);
    call.out.bytes.extend(reply);
    let Some(idx) = destination_idx(id, call.args) else { return Ok(()) };
    let write = if id == CommandId::PfMerge { Write::Update } else { Write::Replace };
    // Only a patch is decided twice.
    call.edit_string(idx, ValueType::Any, &mut |_| Ok(write(std::mem::take(&mut value))))
}
