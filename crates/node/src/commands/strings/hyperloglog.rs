//! `PFADD`, `PFCOUNT` and `PFMERGE`: approximate counts of distinct elements.
//!
//! `PFCOUNT` uses a valid cached count but never stores one, so that it stays a read.

mod estimate;
mod format;

use estimate::{Histogram, estimate, register_of};
pub(crate) use format::DENSE_LEN;
use format::{REGISTER_COUNT, Register, Sketch};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::entry::ValueRef;

use super::editor::{Draft, Write};
use crate::commands::collections::gather::Sources;
use crate::commands::entry::ValueType;
use crate::commands::{Call, CommandResult};

/// The work of reading one sketch, in bytes of copying that take as long.
pub(crate) const SKETCH_WORK: usize = 4 * REGISTER_COUNT;

/// `PFADD key [element …]`
pub(crate) fn pfadd(call: &mut Call<'_, '_>) -> CommandResult {
    let added: Vec<_> = call.args.from(2).values().map(register_of).collect();
    let mut is_changed = false;
    call.edit_string(1, ValueType::String, &mut |value| {
        add(value, &added).inspect(|write| is_changed = !matches!(write, Write::Nothing))
    })?;
    call.reply_count(is_changed.into())
}

fn add(value: Option<ValueRef<'_>>, added: &[Register]) -> Result<Write, Failure> {
    let mut registers = Vec::new();
    match value.map(Sketch::parse).transpose()? {
        Some(sketch) if sketch.is_dense || added.is_empty() => {
            let mut draft = Draft::of(value);
            added.iter().for_each(|register| register.raise_in(&mut draft));
            return Ok(if draft.is_changed() { draft.finish(DENSE_LEN) } else { Write::Nothing });
        }
        Some(sparse) => sparse.visit(|register| registers.push(register))?,
        None => {}
    }
    let mut is_changed = value.is_none();
    for &new in added {
        match registers.binary_search_by_key(&new.idx, |it| it.idx) {
            Ok(at) if registers[at].value >= new.value => continue,
            Ok(at) => registers[at] = new,
            Err(at) => registers.insert(at, new),
        }
        is_changed = true;
    }
    Ok(if is_changed { Write::Update(format::encode(&registers)) } else { Write::Nothing })
}

/// Returns the result of `PFCOUNT` for `keys`.
pub(crate) fn count(keys: Args<'_>, sources: &dyn Sources) -> Result<u64, Failure> {
    let mut histogram: Histogram = [0; _];
    let tally = |register: Register| histogram[usize::from(register.value)] += 1;
    if keys.len() > 1 {
        union(keys, sources)?.0.into_iter().for_each(tally);
    } else if let Some(sketch) = sources.string(keys.get(0))?.map(Sketch::parse).transpose()? {
        match sketch.cached_count {
            Some(count) => return Ok(count),
            None => sketch.visit(tally)?,
        }
    }
    Ok(estimate(&histogram))
}

/// Returns the sketch that `PFMERGE` stores for `keys`, which include the destination.
pub(crate) fn merge(keys: Args<'_>, sources: &dyn Sources) -> Result<Vec<u8>, Failure> {
    let (registers, is_dense) = union(keys, sources)?;
    Ok(if is_dense { format::encode_dense(&registers) } else { format::encode(&registers) })
}

/// Returns the nonzero registers of the union, and whether any sketch is dense.
fn union(keys: Args<'_>, sources: &dyn Sources) -> Result<(Vec<Register>, bool), Failure> {
    let (mut values, mut is_dense) = (vec![0; REGISTER_COUNT], false);
    for value in keys.values().filter_map(|key| sources.string(key).transpose()) {
        let sketch = Sketch::parse(value?)?;
        is_dense |= sketch.is_dense;
        sketch.visit(|Register { idx, value }| values[idx] = value.max(values[idx]))?;
    }
    let registers = values.into_iter().enumerate().map(|(idx, value)| Register { idx, value });
    Ok((registers.filter(|it| it.value > 0).collect(), is_dense))
}
