//! Selects the members of a source that another node needs for its command.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::Key;
use ringhold_store::collection::{Delta, DeltaWriter, Element, Kind, Operand};
use ringhold_wire::resp::table::find;

use crate::commands::Call;
use crate::commands::collections::Task;

/// The part of an entry to export. `count` is the size of the whole source.
pub(crate) enum Selection {
    All,
    Some { members: DeltaWriter, count: usize },
    TooMany { count: usize },
}

/// Applies the `options` of `CLUSTER KEY-EXPORT` to `key`, whose shard is locked.
pub(crate) fn select(
    call: &mut Call<'_, '_>,
    key: Key<'_>,
    options: Args<'_>,
) -> Result<Selection, Failure> {
    if options.len() == 0 {
        return Ok(Selection::All);
    } else if options.is(0, "result") {
        return compute(options.from(1), call);
    }
    let view = call.locked_entry(key)?.and_then(|(_, view)| view);
    let Some(view) = view.filter(|it| matches!(it.kind(), Kind::Set | Kind::SortedSet)) else {
        // The header tells the coordinator that the type is wrong.
        return Ok(Selection::Some { members: DeltaWriter::new(Kind::Set), count: 0 });
    };
    let (count, seed) = (view.len(), &call.node.hash_seed);
    if options.is(0, "max") {
        let fits = count <= options.count(1, 0).ok_or(Failure::SYNTAX)?;
        return Ok(if fits { Selection::All } else { Selection::TooMany { count } });
    }
    let kinds = [("set", Kind::Set), ("zset", Kind::SortedSet)];
    let kind = kinds.into_iter().find(|it| options.is(0, it.0)).ok_or(Failure::SYNTAX)?.1;
    let wanted = Operand::Received(Delta::parse(kind, options.get(1)).ok_or(Failure::SYNTAX)?);
    let (mut finder, no_reply) =
        (Operand::Stored(view).finder(seed, wanted.count()), &mut Vec::new());
    let mut task = Task::new(view.kind(), no_reply, call.state.protocol, call.limits());
    task.search(wanted.count())?;
    wanted.try_for_each(
        seed,
        #[inline(always)]
        |member| match finder.score(&member) {
            Some(score) => task.put(Element { score, ..Element::named(&member.name) }),
            None => Ok(()),
        },
    )?;
    call.access.add_work(task.work());
    Ok(Selection::Some { members: task.into_edits(), count })
}

/// Returns what the command `args` would store.
fn compute(args: Args<'_>, call: &mut Call<'_, '_>) -> Result<Selection, Failure> {
    let id = find(args.get(0))
        .filter(|&id| {
            id.command().accepts_arity(args.len()) && super::stores_part_of_source(id, args)
        })
        .ok_or(Failure::SYNTAX)?;
    let no_reply = &mut Vec::new();
    let mut task = Task::new(super::result_kind(id), no_reply, call.state.protocol, call.limits());
    super::compute(id, args, call, &mut task)?;
    call.access.add_work(task.work());
    Ok(Selection::Some { members: task.into_edits(), count: 0 })
}
