//! `PFADD`, `PFCOUNT` and `PFMERGE`: approximate counts of distinct elements.
//!
//! `PFCOUNT` uses a valid cached count but never stores one, so that it stays a read.

mod estimate;
mod format;

use std::cell::Cell;

use estimate::{Histogram, estimate, register_of};
pub(crate) use format::DENSE_LEN;
use format::{REGISTER_COUNT, REGISTER_MAX, Register, Sketch, Values};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::entry::ValueRef;
use ringhold_store::hash::HashSeed;
use smallvec::SmallVec;

use super::editor::{Draft, Write};
use crate::commands::collections::gather::Sources;
use crate::commands::entry::ValueType;
use crate::commands::{Call, CommandResult};

/// The work of reading one sketch, in bytes of copying that take as long.
pub(crate) const SKETCH_WORK: usize = 4 * REGISTER_COUNT;

/// Number of counts that a thread remembers.
const MEMO_COUNT: usize = 128;

thread_local! {
    /// The hashes of recently counted sketches, and their counts. A count depends only on the
    /// sketch, so this affects only speed.
    static MEMOS: [Cell<Option<(u64, u64)>>; MEMO_COUNT] =
        const { [const { Cell::new(None) }; MEMO_COUNT] };
}

/// `PFADD key [element …]`
pub(crate) fn pfadd(call: &mut Call<'_, '_>) -> CommandResult {
    let added: SmallVec<_, 4> = call.args.from(2).values().map(register_of).collect();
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
        Some(sparse) => sparse.visit_sparse(|register| registers.push(register))?,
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
    if keys.len() > 1 {
        let mut values = [0; _];
        unite(keys, sources, &mut values)?;
        return Ok(estimate(&histogram_of(&values)));
    }
    let Some(value) = sources.string(keys.get(0))? else { return Ok(0) };
    let sketch = Sketch::parse(value.get())?;
    sketch.cached_count.map_or_else(|| count_of(sketch, sources.seed()), Ok)
}

/// Counts one sketch. Hashing it is many times faster than reading its registers.
fn count_of(sketch: Sketch<'_>, seed: &HashSeed) -> Result<u64, Failure> {
    let hash = seed.hash(sketch.body) ^ u64::from(sketch.is_dense);
    let idx = usize::from(hash.to_le_bytes()[0]) % MEMO_COUNT;
    if let Some((_, count)) = MEMOS.with(|memos| memos[idx].get()).filter(|it| it.0 == hash) {
        return Ok(count);
    }
    let mut histogram = [0; _];
    if sketch.is_dense {
        let mut values = [0; _];
        sketch.merge_into(&mut values)?;
        histogram = histogram_of(&values);
    } else {
        sketch.visit_sparse(|register| histogram[usize::from(register.value)] += 1)?;
    }
    let count = estimate(&histogram);
    MEMOS.with(|memos| memos[idx].set(Some((hash, count))));
    Ok(count)
}

fn histogram_of(values: &Values) -> Histogram {
    // Neighbors are often equal, and increments of one counter would wait for each other.
    let mut parts: [Histogram; 8] = [[0; _]; _];
    for (_, group) in nonzero_groups(values) {
        for (part, value) in parts.iter_mut().zip(group) {
            part[usize::from(value & REGISTER_MAX)] += 1;
        }
    }
    std::array::from_fn(|value| parts.iter().map(|part| part[value]).sum())
}

/// Iterates over the groups of eight registers that are not all zero, each with its first index.
fn nonzero_groups(values: &Values) -> impl Iterator<Item = (usize, [u8; 8])> {
    let groups = values.as_chunks().0.iter().enumerate();
    groups.filter(|(_, group)| **group != [0; 8]).map(|(idx, group)| (8 * idx, *group))
}

/// Returns the sketch that `PFMERGE` stores for `keys`, which include the destination.
pub(crate) fn merge(keys: Args<'_>, sources: &dyn Sources) -> Result<Vec<u8>, Failure> {
    let mut values = [0; _];
    if unite(keys, sources, &mut values)? {
        return Ok(format::encode_dense(&values));
    }
    let candidates = nonzero_groups(&values).flat_map(|(first, group)| (first..).zip(group));
    let registers = candidates.map(|(idx, value)| Register { idx, value });
    Ok(format::encode(&Vec::from_iter(registers.filter(|register| register.value > 0))))
}

/// Merges the sketches of `keys` into `values`. Returns whether any of them is dense.
fn unite(keys: Args<'_>, sources: &dyn Sources, values: &mut Values) -> Result<bool, Failure> {
    let mut is_dense = false;
    for value in keys.values().filter_map(|key| sources.string(key).transpose()) {
        let value = value?;
        let sketch = Sketch::parse(value.get())?;
        is_dense |= sketch.is_dense;
        sketch.merge_into(values)?;
    }
    Ok(is_dense)
}
