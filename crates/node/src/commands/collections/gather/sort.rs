//! `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE key]`
//!
//! `ALPHA` compares bytes, as Redis does in the C locale.

use std::borrow::Cow;

use ringhold_request::args::Args;
use ringhold_request::args::collection::End;
use ringhold_request::args::sort::Options;
use ringhold_request::error::Failure;
use ringhold_request::score;
use ringhold_store::collection::{Element, Kind, Stored, Text, View};
use ringhold_wire::resp::table::CommandId;

use super::Sources;
use crate::commands::CommandResult;
use crate::commands::collections::Task;

/// Work charged per byte of a sort key, which is compared many times and may be a copy.
const KEY_BYTE_WORK: usize = 16;

/// The number and the bytes by which an element is sorted, and its name. The bytes are `None` if
/// they are missing, or if all rows are sorted by name.
type Row<'v> = (f64, Option<Cow<'v, [u8]>>, Text<'v>);

pub(super) fn compute(
    id: CommandId,
    args: Args<'_>,
    sources: &dyn Sources,
    task: &mut Task<'_>,
) -> CommandResult {
    let mut options = Options::parse(id, args)?;
    let view = sources.typed(args.get(1), &[Kind::List, Kind::Set, Kind::SortedSet])?;
    let is_unsorted = |options: &Options<'_>| options.by.is_some_and(|it| !it.contains(&b'*'));
    // The order of a set differs between nodes, and a script or a `STORE` must not depend on it.
    if is_unsorted(&options) && view.kind() == Kind::Set {
        (options.by, options.is_alpha) = (None, true);
    }
    let names = if is_unsorted(&options) {
        let from = options.from;
        let ranks = from.ranks(0..view.len(), options.window.clone());
        task.search(ranks.len())?;
        task.allocate::<Text<'_>>(ranks.len())?;
        from.iter(view, ranks).map(|element| element.name).collect()
    } else {
        sorted(view, &options, sources, task)?
    };
    if options.gets.is_empty() {
        options.gets.push(b"#");
    }
    task.visit(names.len() * options.gets.len())?;
    if options.store_idx.is_none() {
        task.reply().array(names.len() * options.gets.len());
    }
    for name in names {
        for pattern in &options.gets {
            let value = follow(pattern, name, sources, task)?;
            match options.store_idx {
                Some(_) => task.put(Element::named(&value.unwrap_or_default()))?,
                None => task.bulk_or_null(value.as_deref())?,
            }
        }
    }
    Ok(())
}

/// Returns the names in the options' window, in sorted order.
fn sorted<'v>(
    view: View<'v>,
    options: &Options<'_>,
    sources: &'v dyn Sources,
    task: &mut Task<'_>,
) -> Result<Vec<Text<'v>>, Failure> {
    task.search(view.len())?;
    task.allocate::<Row<'_>>(view.len())?;
    let mut rows: Vec<Row<'_>> = Vec::with_capacity(view.len());
    let is_by_name = !options.is_alpha || options.by.is_none();
    for Stored { name, .. } in view.iter() {
        let key = follow(options.by.unwrap_or(b"#"), name, sources, task)?;
        task.touch(KEY_BYTE_WORK * key.as_deref().map_or(0, <[u8]>::len))?;
        if let Some(Cow::Owned(copy)) = &key {
            task.allocate::<u8>(if is_by_name { 0 } else { copy.len() })?;
        }
        let number = match key.as_deref().filter(|_| !options.is_alpha) {
            Some(text) => score::parse(text)
                .ok_or(Failure::text("ERR One or more scores can't be converted into double"))?,
            None => 0.0,
        };
        // Adding zero makes both zeros equal. Equal numbers are ordered by name.
        rows.push((number + 0.0, key.filter(|_| !is_by_name), name));
    }
    rows.sort_by(|one, other| {
        let by_bytes = || if is_by_name { one.2.cmp(&other.2) } else { one.1.cmp(&other.1) };
        let order = one.0.total_cmp(&other.0).then_with(by_bytes);
        if options.from == End::Front { order } else { order.reverse() }
    });
    let window = End::Front.ranks(0..rows.len(), options.window.clone());
    Ok(rows[window].iter().map(|row| row.2).collect())
}

/// Returns the value that `pattern` refers to for one element: the element for `#`, or else the
/// string at `prefix*suffix` or the hash field at `prefix*suffix->field`.
fn follow<'v>(
    pattern: &[u8],
    name: Text<'v>,
    sources: &'v dyn Sources,
    task: &mut Task<'_>,
) -> Result<Option<Cow<'v, [u8]>>, Failure> {
    if pattern == b"#" {
        return Ok(Some(name.into()));
    }
    // A field may take a scan of a packed hash.
    task.search(4)?;
    task.touch(KEY_BYTE_WORK * (pattern.len() + name.len()))?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = rest.windows(3).position(|bytes| bytes.starts_with(b"->"));
    let (suffix, field) = arrow.map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 2..])));
    sources.follow(&[prefix, &name, suffix].concat(), field)
}
